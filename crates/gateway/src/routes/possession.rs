//! Proofs of possession, which show that whoever registers an agent's key holds its private half.
//!
//! A proof is valid for a single registry entry, because it covers the purpose, tenant, agent, key ID and a
//! timestamp. A key ID is permanently bound to one key, so a replayed proof only finds its own key already
//! there. A VES v1 proof covers only the key, so a copy of it could register that key for another agent. It
//! is therefore not sufficient when a proof is required.

use bowline_http::ApiError;
use bowline_types::{AgentId, Code, TenantId, Timestamp};
use bowline_ves::{
    AgentPublicKey, PossessionClaim, PossessionPurpose, Signature, bound_possession_hash, key_possession_hash,
};

use crate::state::GatewayState;

/// The maximum difference between a proof's time and the server's, in either direction.
const PROOF_AGE_SECS_MAX: i64 = 300;

/// A new key and its proof, as supplied in a request.
#[derive(Debug, Clone, Copy)]
pub(super) struct UnverifiedAgentKey<'a> {
    pub(super) purpose: PossessionPurpose,
    pub(super) tenant_id: TenantId,
    pub(super) agent_id: AgentId,
    /// `None` if the server chooses the ID.
    pub(super) key_id: Option<u32>,
    pub(super) public_key: &'a str,
    pub(super) proof: Option<&'a str>,
    /// The proof's time exactly as it was signed. `None` for a VES v1 proof.
    pub(super) proof_time: Option<&'a str>,
}

impl UnverifiedAgentKey<'_> {
    /// Returns the public key after verifying its proof, if one is given or required.
    ///
    /// # Errors
    /// `INVALID_PUBLIC_KEY`, `INVALID_SIGNATURE`, `MISSING_REQUIRED_FIELD`, or `INVALID_FIELD_VALUE` for one
    /// of the node's own agents.
    pub(super) fn verify_possession(self, api: &GatewayState) -> Result<AgentPublicKey, ApiError> {
        if bowline_event_log::authorship::is_node_agent(self.agent_id) {
            return Err(ApiError::field("agentId", "is reserved for the node's own events"));
        }
        let key = AgentPublicKey::parse_hex(self.public_key)
            .map_err(|error| ApiError::new(Code::InvalidPublicKey, format!("publicKey: {error}")))?;
        let is_required = api.config.require_proof_of_possession;
        let Some(proof) = self.proof else {
            return if is_required { Err(missing_field_error("proofOfPossession")) } else { Ok(key) };
        };
        let signature =
            Signature::parse_hex(proof).map_err(|error| invalid_proof_error(error.to_string()))?;
        let (signed, message) = match self.proof_time {
            Some(time) => {
                check_time(time, api.line.clock.now())?;
                let Self { purpose, tenant_id, agent_id, key_id, .. } = self;
                let claim = PossessionClaim { purpose, tenant_id, agent_id, key_id, time };
                (bound_possession_hash(&claim, &key), TIMESTAMPED_PROOF_HINT)
            }
            None => (key_possession_hash(&key.to_bytes()), LEGACY_PROOF_HINT),
        };
        if !key.verify(signed.as_bytes(), &signature) {
            return Err(invalid_proof_error(format!(
                "it is not this key's signature over the 32 bytes {message}"
            )));
        }
        if is_required && self.proof_time.is_none() {
            return Err(missing_field_error("proofTime"));
        }
        Ok(key)
    }
}

/// Describes what a timestamped proof signs, for error messages.
const TIMESTAMPED_PROOF_HINT: &str = "SHA-256(\"BOWLINE_POP_V2\" ‖ purpose ‖ tenant ‖ agent ‖ key id ‖ proofTime ‖ publicKey), as specified in docs/reference/wire.md";

/// Describes what a proof without a timestamp signs, for error messages.
const LEGACY_PROOF_HINT: &str = "SHA-256(\"VES_POP_V1\" ‖ publicKey)";

fn missing_field_error(field: &str) -> ApiError {
    let message =
        format!("{field}: this server registers a key only with its signature over {TIMESTAMPED_PROOF_HINT}");
    ApiError::new(Code::MissingRequiredField, message)
}

fn invalid_proof_error(problem: String) -> ApiError {
    ApiError::new(Code::InvalidSignature, format!("proofOfPossession: {problem}"))
}

fn check_time(text: &str, now: Timestamp) -> Result<(), ApiError> {
    let time: Timestamp = text
        .parse()
        .map_err(|error| ApiError::new(Code::InvalidFieldValue, format!("proofTime: {error}")))?;
    if now.micros().abs_diff(time.micros()) > PROOF_AGE_SECS_MAX.unsigned_abs() * 1_000_000 {
        let problem = format!(
            "the proof is dated {text}, more than {PROOF_AGE_SECS_MAX} s from the server time {now}: sign a new one"
        );
        return Err(invalid_proof_error(problem));
    }
    Ok(())
}
