//! Transitions with the signature of the person's wallet, beside that of the key that signs the person's events.
//!
//! The node keeps nothing between the text and its signature: both are made of the same record. After any other event of the
//! approval the signature is refused, and the person signs a new text.

use bowline_types::EventId;
use uuid::Uuid;

use super::Desk;
use super::acts::{done, require_version, statement};
use crate::caller::Caller;
use crate::instance::Instance;
use crate::objection::Objection;
use crate::record::{Action, Record};
use crate::refusal::Refusal;
use crate::wallet::{WalletSignature, text_of, wallet_key};

impl Desk {
    /// The public key of the caller's wallet, and the text that it signs for an action.
    ///
    /// # Errors
    /// The caller has no wallet, or the action is not allowed.
    pub async fn text_for_wallet(
        &self,
        caller: &Caller,
        id: Uuid,
        action: Action,
    ) -> Result<(String, String), Refusal> {
        self.text_for_wallet_at(caller, id, action, None).await
    }

    /// The same for one version of the request. The signature then binds the decision to that version.
    pub(crate) async fn text_for_wallet_at(
        &self,
        caller: &Caller,
        id: Uuid,
        action: Action,
        version: Option<u64>,
    ) -> Result<(String, String), Refusal> {
        let (instance, record, public_key) = self.prepare(caller, id, action, version).await?;
        require_version(&instance, &record, version)?;
        Ok((public_key, text_of(id, &record)))
    }

    /// Applies an action that the caller's wallet has signed.
    ///
    /// # Errors
    /// The signature is not of this action on the approval as it is now, or the action is not allowed.
    pub async fn act_by_wallet(
        &self,
        caller: &Caller,
        id: Uuid,
        action: Action,
        signature: String,
    ) -> Result<Instance, Refusal> {
        let (instance, record, public_key) = self.prepare(caller, id, action, None).await?;
        let record = Record { wallet: Some(WalletSignature { public_key, signature }), ..record };
        instance.judge(&record).map_err(|objection| caller.objected(&objection, &instance))?;
        let statement = statement(id, &record);
        self.admit_step(caller, &instance, &record, statement.payload.len()).await?;
        match self.write(caller, EventId::random(), statement).await? {
            Some(written) => done(caller, instance, &record, &written),
            None => Err(caller.objected(&Objection::Stale, &self.instance(caller, id).await?)),
        }
    }

    /// The approval, the record of the action without a signature, and the public key of the caller's wallet.
    async fn prepare(
        &self,
        caller: &Caller,
        id: Uuid,
        action: Action,
        version: Option<u64>,
    ) -> Result<(Instance, Record, String), Refusal> {
        self.check(caller, &action).await?;
        let instance = self.instance_at(caller, id, version).await?;
        let record = caller.record(&instance, action);
        let record = record.map_err(|objection| caller.objected(&objection, &instance))?;
        let person = self.person(caller.tenant_id, caller.actor.id).await?;
        let key = person.and_then(|person| wallet_key(&person.login).ok()).ok_or_else(|| {
            let message = "this person has no wallet: their login is not a Casper public key";
            Refusal::new(409, "NO_WALLET", message)
        })?;
        Ok((instance, record, key.to_hex_string()))
    }
}
