//! Transitions that are countersigned by the person's wallet, in addition to the key that signs their events.
//!
//! The node stores nothing between issuing the text to sign and receiving the signature: both requests build the same
//! record. Any other event on the approval in between invalidates the signature, and the person must sign a new text.

use bowline_types::EventId;
use uuid::Uuid;

use super::ApprovalService;
use super::actions::{require_version, unsigned_event};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::instance::Instance;
use crate::objection::Objection;
use crate::record::{Action, Record};
use crate::wallet::{WalletSignature, text_of, wallet_key};

impl ApprovalService {
    /// Returns the public key of the caller's wallet, and the text that the wallet must sign for an action.
    ///
    /// # Errors
    /// The caller has no wallet, or the action is not allowed.
    pub async fn wallet_signing_text(
        &self,
        caller: &Caller,
        id: Uuid,
        action: Action,
    ) -> Result<(String, String), ApprovalApiError> {
        self.wallet_signing_text_at_version(caller, id, action, None).await
    }

    /// Like [`Self::wallet_signing_text`], but only if the request is at `version`. The signature then binds the decision
    /// to that version.
    pub(crate) async fn wallet_signing_text_at_version(
        &self,
        caller: &Caller,
        id: Uuid,
        action: Action,
        version: Option<u64>,
    ) -> Result<(String, String), ApprovalApiError> {
        let (instance, record, public_key) = self.prepare_wallet_action(caller, id, action, version).await?;
        require_version(&instance, &record, version)?;
        Ok((public_key, text_of(id, &record)))
    }

    /// Applies an action that the caller's wallet has signed.
    ///
    /// # Errors
    /// The signature does not match this action on the approval's current state, or the action is not allowed.
    pub async fn act_with_wallet(
        &self,
        caller: &Caller,
        id: Uuid,
        action: Action,
        signature: String,
    ) -> Result<Instance, ApprovalApiError> {
        let (instance, record, public_key) = self.prepare_wallet_action(caller, id, action, None).await?;
        let record = Record { wallet: Some(WalletSignature { public_key, signature }), ..record };
        instance.judge(&record).map_err(|objection| caller.objection_error(&objection, &instance))?;
        let statement = unsigned_event(id, &record);
        self.admit_step(caller, &instance, &record, statement.payload.len()).await?;
        match self.sign_and_append(caller, EventId::random(), statement).await? {
            Some(written) => self.apply_appended_event(caller, instance, &record, &written).await,
            None => Err(caller.objection_error(&Objection::Stale, &self.instance(caller, id).await?)),
        }
    }

    /// Returns the approval, the action's unsigned record, and the public key of the caller's wallet.
    async fn prepare_wallet_action(
        &self,
        caller: &Caller,
        id: Uuid,
        action: Action,
        version: Option<u64>,
    ) -> Result<(Instance, Record, String), ApprovalApiError> {
        self.validate_action(caller, &action).await?;
        let instance = self.instance_at_version(caller, id, version).await?;
        let record = caller.build_record(&instance, action);
        let record = record.map_err(|objection| caller.objection_error(&objection, &instance))?;
        let person = self.person(caller.tenant_id, caller.actor.id).await?;
        let key = person.and_then(|person| wallet_key(&person.login).ok()).ok_or_else(|| {
            let message = "this person has no wallet: their login is not a Casper public key";
            ApprovalApiError::new(409, "NO_WALLET", message)
        })?;
        Ok((instance, record, key.to_hex_string()))
    }
}
