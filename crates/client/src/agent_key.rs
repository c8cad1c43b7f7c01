//! The call that registers an agent's public key, with a proof that its owner holds the secret key.
//!
//! The secret key only signs the proof; no call contains it.

use std::time::UNIX_EPOCH;

use bowline_types::{AgentId, TenantId, Timestamp};
use bowline_ves::{
    AgentPublicKey, ExportedKey, PossessionClaim, PossessionPurpose, SecretKey, Signature,
    bound_possession_hash,
};
use serde_json::json;

use crate::{ApiError, Call};

impl Call {
    /// Registers an agent's key with a proof of possession; registering the same key again changes nothing.
    ///
    /// # Errors
    /// [`ApiError::Unwritable`], which these values can't cause.
    pub fn register_agent(
        tenant_id: TenantId,
        agent_id: AgentId,
        key_id: u32,
        key: &SecretKey,
    ) -> Result<Self, ApiError> {
        let purpose = PossessionPurpose::Register;
        let proof = PossessionProof::of(key, purpose, (tenant_id, agent_id, Some(key_id)));
        Self::register_agent_key(tenant_id, agent_id, key_id, (key.public(), proof))
    }

    /// Registers an agent's public key, with a proof of possession if there is one.
    ///
    /// # Errors
    /// [`ApiError::Unwritable`], which these values can't cause.
    pub fn register_agent_key(
        tenant_id: TenantId,
        agent_id: AgentId,
        key_id: u32,
        (public_key, proof): (AgentPublicKey, PossessionProof),
    ) -> Result<Self, ApiError> {
        let body = json!({
            "tenantId": tenant_id, "agentId": agent_id, "keyId": key_id, "publicKey": public_key,
            "proofOfPossession": proof.signature, "proofTime": proof.time,
        });
        Self::post(&["api", "v1", "agents", "keys"], &body)
    }

    /// Registers a key from an export, which may be hybrid, without a proof of possession.
    ///
    /// # Errors
    /// [`ApiError::Unwritable`], which these values can't cause.
    pub fn register_exported_key(tenant_id: TenantId, key: &ExportedKey) -> Result<Self, ApiError> {
        let mut body = json!({
            "tenantId": tenant_id, "agentId": key.agent_id, "keyId": key.agent_key_id, "publicKey": key.public_key,
        });
        if let Some(ml_dsa) = &key.ml_dsa_65_public_key {
            body["keyAlgorithm"] = json!(5);
            body["publicKeyBundle"] = json!({ "mlDsa65PublicKey": ml_dsa });
        }
        Self::post(&["api", "v1", "agents", "keys"], &body)
    }
}

/// A key's signature for one registration or rotation; empty if the client sends none.
#[derive(Debug, Clone, Default)]
pub struct PossessionProof {
    /// 64 bytes.
    pub signature: Option<Signature>,
    /// Its time, as it was signed; none for a proof of VES v1, which names the key alone.
    pub time: Option<String>,
}

impl PossessionProof {
    /// Signs for the agent of that tenant and the key's id, if the server does not choose it; by this machine's clock.
    pub fn of(
        key: &SecretKey,
        purpose: PossessionPurpose,
        (tenant_id, agent_id, key_id): (TenantId, AgentId, Option<u32>),
    ) -> Self {
        let micros =
            UNIX_EPOCH.elapsed().map_or(0, |since| i64::try_from(since.as_micros()).unwrap_or(i64::MAX));
        let time = Timestamp::from_micros(micros).to_string();
        let claim = PossessionClaim { purpose, tenant_id, agent_id, key_id, time: &time };
        let signature = key.sign(bound_possession_hash(&claim, &key.public()).as_bytes());
        Self { signature: Some(signature), time: Some(time) }
    }
}
