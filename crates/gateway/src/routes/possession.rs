//! Proofs that the owner of an agent's new key holds its secret half.
//!
//! A proof is good for one entry of the registry: it names what it is for, the tenant, the agent, the key's id and a time. The
//! id is used once, since it is bound to one key for ever, so a proof that comes again finds its own key there. The proof of VES
//! v1 names the key alone, so a copy of it can register the key as another agent's. Where a proof is required,
//! it is therefore not enough.

use bowline_http::ApiError;
use bowline_types::{AgentId, Code, TenantId, Timestamp};
use bowline_ves::{
    AgentPublicKey, PossessionClaim, PossessionPurpose, Signature, bound_possession_hash, key_possession_hash,
};

use crate::state::Api;

/// Seconds between a proof's time and the server's, either way.
const PROOF_AGE_SECS_MAX: i64 = 300;

/// A new key with its proof, as a request gives them.
#[derive(Debug, Clone, Copy)]
pub(super) struct NewKey<'a> {
    pub(super) purpose: PossessionPurpose,
    pub(super) tenant_id: TenantId,
    pub(super) agent_id: AgentId,
    /// None if the server chooses it.
    pub(super) key_id: Option<u32>,
    pub(super) public_key: &'a str,
    pub(super) proof: Option<&'a str>,
    /// The proof's time as its signer wrote it; none for a proof of VES v1.
    pub(super) proof_time: Option<&'a str>,
}

impl NewKey<'_> {
    /// The public key, with its proof checked if there is one or must be one.
    ///
    /// # Errors
    /// `INVALID_PUBLIC_KEY`, `INVALID_SIGNATURE`, `MISSING_REQUIRED_FIELD`, or `INVALID_FIELD_VALUE` for one of the node's agents.
    pub(super) fn proven(self, api: &Api) -> Result<AgentPublicKey, ApiError> {
        if bowline_line::authorship::is_node_agent(self.agent_id) {
            return Err(ApiError::field("agentId", "is reserved for the node's own events"));
        }
        let key = AgentPublicKey::parse_hex(self.public_key)
            .map_err(|error| ApiError::new(Code::InvalidPublicKey, format!("publicKey: {error}")))?;
        let is_required = api.config.require_proof_of_possession;
        let Some(proof) = self.proof else {
            return if is_required { Err(missing("proofOfPossession")) } else { Ok(key) };
        };
        let signature = Signature::parse_hex(proof).map_err(|error| refuse(error.to_string()))?;
        let (signed, message) = match self.proof_time {
            Some(time) => {
                check_time(time, api.line.clock.now())?;
                let Self { purpose, tenant_id, agent_id, key_id, .. } = self;
                let claim = PossessionClaim { purpose, tenant_id, agent_id, key_id, time };
                (bound_possession_hash(&claim, &key), BOUND)
            }
            None => (key_possession_hash(&key.to_bytes()), PLAIN),
        };
        if !key.verify(signed.as_bytes(), &signature) {
            return Err(refuse(format!("it is not this key's signature over the 32 bytes {message}")));
        }
        if is_required && self.proof_time.is_none() {
            return Err(missing("proofTime"));
        }
        Ok(key)
    }
}

/// The signed text of a proof with a time.
const BOUND: &str = "SHA-256(\"BOWLINE_POP_V2\" ‖ purpose ‖ tenant ‖ agent ‖ key id ‖ proofTime ‖ publicKey), as specified in docs/reference/wire.md";

/// The signed text of a proof without a time.
const PLAIN: &str = "SHA-256(\"VES_POP_V1\" ‖ publicKey)";

fn missing(field: &str) -> ApiError {
    let message = format!("{field}: this server registers a key only with its signature over {BOUND}");
    ApiError::new(Code::MissingRequiredField, message)
}

fn refuse(problem: String) -> ApiError {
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
        return Err(refuse(problem));
    }
    Ok(())
}
