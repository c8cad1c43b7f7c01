//! Decisions that a passkey countersigns.
//!
//! The challenge and the decision are built from the same record, so after any other event of the request the signature no
//! longer matches. A person who has enrolled a passkey cannot decide through a session alone.

use bowline_types::{EventId, Timestamp};
use bowline_ves::Hash;
use uuid::Uuid;

use super::ApprovalService;
use super::actions::{require_version, unsigned_event};
use super::passkeys::{invalid_passkey_error, no_passkey_error};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::instance::Instance;
use crate::objection::Objection;
use crate::passkey::{Assertion, Countersignature, PasskeyError};
use crate::record::{Action, Record};

/// What a passkey must sign for a decision.
#[derive(Debug, Clone)]
pub struct DecisionChallenge {
    /// The bytes to sign.
    pub challenge: Hash,
    /// The nonce, which the decision must include unchanged.
    pub nonce: Uuid,
    /// The challenge's expiry time, which the decision must include unchanged.
    pub expires_at: Timestamp,
}

/// A passkey's response to a [`DecisionChallenge`].
pub struct SignedChallenge {
    /// The challenge's nonce, unchanged.
    pub nonce: Uuid,
    /// The challenge's expiry time, unchanged.
    pub expires_at: Timestamp,
    /// The passkey's signature over the challenge.
    pub assertion: Assertion,
}

impl ApprovalService {
    /// Returns the challenge for a transition on one version of a request, without casting a vote.
    ///
    /// # Errors
    /// The action is not allowed, or the caller has no passkey.
    pub async fn decision_challenge(
        &self,
        caller: &Caller,
        id: Uuid,
        version: Option<u64>,
        action: Action,
    ) -> Result<DecisionChallenge, ApprovalApiError> {
        let (_, record) = self.unsigned_decision(caller, id, version, action).await?;
        caller.passkeys.active().next().ok_or_else(no_passkey_error)?;
        let nonce = Uuid::new_v4();
        let expires_at = self.challenge_expiry();
        let challenge = self.countersignature(caller, nonce, expires_at).challenge(id, &record);
        Ok(DecisionChallenge { challenge, nonce, expires_at })
    }

    /// Takes a transition that the caller's passkey has signed.
    ///
    /// # Errors
    /// The signature does not match this action on the request's current state, or the action is not allowed.
    pub async fn act_with_passkey(
        &self,
        caller: &Caller,
        id: Uuid,
        version: Option<u64>,
        action: Action,
        signed: SignedChallenge,
    ) -> Result<Instance, ApprovalApiError> {
        let SignedChallenge { nonce, expires_at, assertion } = signed;
        let (instance, mut record) = self.unsigned_decision(caller, id, version, action).await?;
        let proof = caller
            .passkeys
            .proof_of(&assertion)
            .ok_or_else(|| invalid_passkey_error(PasskeyError::UnknownCredential))?;
        let unsigned = self.countersignature(caller, nonce, expires_at);
        record.passkey = Some(Box::new(Countersignature { proof: Some(proof), ..unsigned }));
        instance.judge(&record).map_err(|objection| caller.objection_error(&objection, &instance))?;
        let statement = unsigned_event(id, &record);
        self.admit_step(caller, &instance, &record, statement.payload.len()).await?;
        match self.sign_and_append(caller, EventId::random(), statement).await? {
            Some(written) => self.apply_appended_event(caller, instance, &record, &written).await,
            None => Err(caller.objection_error(&Objection::Stale, &self.instance(caller, id).await?)),
        }
    }

    /// Checks what the workflow's rules cannot know: who is enrolled, which passkeys are active, the current
    /// time and the epoch (the time of the last restore). People with their own signing key submit whole
    /// records, so nothing in the record is trusted.
    pub(super) fn validate_passkey_use(
        &self,
        caller: &Caller,
        instance: &Instance,
        record: &Record,
    ) -> Result<(), ApprovalApiError> {
        let Some(signed) = &record.passkey else {
            return match record.wallet.is_none() && caller.needs_passkey(instance, &record.action) {
                true => Err(caller.objection_error(&Objection::NeedsPasskey, instance)),
                false => Ok(()),
            };
        };
        self.require_unexpired(signed.expires_at)?;
        let proof = signed.proof.as_ref().and_then(|proof| caller.passkeys.proof_of(&proof.assertion));
        let expected =
            Countersignature { proof, ..self.countersignature(caller, signed.nonce, signed.expires_at) };
        match expected.proof.is_some() && expected == **signed {
            true => Ok(()),
            false => Err(invalid_passkey_error(PasskeyError::UnknownCredential)),
        }
    }

    fn countersignature(&self, caller: &Caller, nonce: Uuid, expires_at: Timestamp) -> Countersignature {
        Countersignature {
            organization: caller.tenant_id,
            nonce,
            expires_at,
            epoch: self.restored_at(),
            proof: None,
        }
    }

    async fn unsigned_decision(
        &self,
        caller: &Caller,
        id: Uuid,
        version: Option<u64>,
        action: Action,
    ) -> Result<(Instance, Record), ApprovalApiError> {
        self.validate_action(caller, &action).await?;
        let instance = self.instance_at_version(caller, id, version).await?;
        let voter = self.with_customer_rights(caller, &instance).await?;
        let record = voter
            .build_record(&instance, action)
            .map_err(|objection| voter.objection_error(&objection, &instance))?;
        require_version(&instance, &record, version)?;
        Ok((instance, record))
    }
}
