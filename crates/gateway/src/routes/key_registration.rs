//! Registers an agent's Ed25519, hybrid or encryption key.
//!
//! A key ID is bound to one key and one algorithm permanently, so a hybrid key cannot be downgraded. An encryption key never signs.

use axum::Json;
use axum::extract::State;
use bowline_event_log::SecurityProfile;
use bowline_http::{ApiError, JsonBody, Principal};
use bowline_store::key_bundles::{self, ENCRYPTION_KEYS_MAX};
use bowline_store::{
    AGENT_RECORDS_MAX, AgentKeyIdentifier, AgentKeyRecord, AgentKeyStatus, KeyRegistrationOutcome, Permission,
};
use bowline_types::{AgentId, Code, TenantId, Timestamp};
use bowline_ves::{
    AgentPublicKey, MlDsaPublicKey, MlDsaSignature, PossessionPurpose, Signature, key_possession_hash,
};
use metrics::counter;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::agent_keys::{key_id_conflict_error, revoked_key_error};
use super::key_bundle::{PossessionBundle, PublicKeyBundle};
use super::possession::UnverifiedAgentKey;
use crate::metrics::AGENT_KEYS;
use crate::state::GatewayState;

/// Values of `keyAlgorithm`.
pub(super) const ED25519: i64 = 1;
const X25519: i64 = 2;
const HYBRID: i64 = 5;

/// A key to register.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct RegisterRequest {
    /// The agent's tenant.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The agent.
    #[schema(value_type = String, format = "uuid")]
    agent_id: AgentId,
    /// The key's ID, unique per agent and permanently bound to one key.
    key_id: u32,
    /// The Ed25519 or X25519 public key, 32 bytes in hex.
    public_key: String,
    /// The start of the validity period, RFC 3339.
    #[schema(value_type = Option<String>, format = "date-time")]
    valid_from: Option<Timestamp>,
    /// The end of the validity period, RFC 3339.
    #[schema(value_type = Option<String>, format = "date-time")]
    valid_to: Option<Timestamp>,
    /// 1 or absent for a signing key, 2 for an encryption key.
    key_type: Option<i64>,
    /// The parts of a hybrid or encryption key; ignored for Ed25519.
    #[schema(value_type = Option<PublicKeyBundle>)]
    public_key_bundle: Option<Value>,
    /// The proof for a hybrid key. A server that requires proofs also needs `proofOfPossession` and `proofTime`.
    #[schema(value_type = Option<PossessionBundle>)]
    proof_of_possession_bundle: Option<Value>,
    /// For signing: 1 (Ed25519, the default) or 5 (with ML-DSA-65). For encryption: 2 (X25519, the default), 4 (ML-KEM-768) or 6 (both).
    key_algorithm: Option<i64>,
    /// The key's signature, 64 bytes in hex; the server may require it. With `proofTime` it covers SHA-256(`BOWLINE_POP_V2` ‖ purpose
    /// ‖ tenant ‖ agent ‖ key id ‖ `proofTime` ‖ public key) and is valid only for this registration. Otherwise it covers
    /// SHA-256(`VES_POP_V1` ‖ public key), which is not sufficient when a proof is required.
    proof_of_possession: Option<String>,
    /// The proof's timestamp, RFC 3339; valid for 5 minutes.
    proof_time: Option<String>,
}

/// A key that was registered.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct RegisteredKey {
    /// `true`.
    success: bool,
    /// The agent's tenant.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The agent.
    #[schema(value_type = String, format = "uuid")]
    agent_id: AgentId,
    /// The key's ID, unique per agent.
    key_id: u32,
    /// The key's algorithm, as in the request.
    key_algorithm: i64,
    /// A human-readable message.
    message: &'static str,
}

/// Register an agent's key. Registering the same key again changes nothing; another key under the same id is
/// a conflict.
#[utoipa::path(post, path = "/api/v1/agents/keys", operation_id = "register_agent_key", tag = "keys", request_body = RegisterRequest, responses(
    (status = 200, description = "The key is registered", body = RegisteredKey),
    (status = 400, description = "`INVALID_PUBLIC_KEY` or `INVALID_SIGNATURE`"),
    (status = 409, description = "`ALREADY_EXISTS`: another key has the id, or the key was revoked. `TOO_MANY_AGENTS`: too many encryption keys")))]
pub(super) async fn register_key(
    State(api): State<GatewayState>,
    principal: Principal,
    JsonBody(request): JsonBody<RegisterRequest>,
) -> Result<Json<RegisteredKey>, ApiError> {
    let RegisterRequest { tenant_id, agent_id, key_id, key_type, .. } = request;
    principal.require_whole_tenant(Permission::Admin, tenant_id)?;
    let default = if key_type == Some(2) { X25519 } else { ED25519 };
    let key_algorithm = request.key_algorithm.filter(|algorithm| *algorithm != 0).unwrap_or(default);
    if matches!(key_algorithm, ED25519 | X25519) {
        check_classical_key_allowed(&api)?;
    }
    let (registered, action) = match key_type {
        None | Some(0 | 1) => {
            (request.register_signing_key(&api, key_algorithm).await, "agent_key.registered")
        }
        Some(2) => (request.register_encryption_key(&api, key_algorithm).await, "encryption_key.registered"),
        Some(_) => {
            return Err(
                ApiError::field("keyType", "must be 1 (signing) or 2 (encryption)").in_agents_format()
            );
        }
    };
    let message = match registered.map_err(ApiError::in_agents_format)? {
        KeyRegistrationOutcome::Created => {
            api.record_audit_action(&principal, tenant_id, action, format!("{agent_id}/{key_id}")).await;
            "key registered"
        }
        KeyRegistrationOutcome::Unchanged => "the same key is already registered",
        KeyRegistrationOutcome::Conflict => return Err(key_id_conflict_error(agent_id, key_id)),
        KeyRegistrationOutcome::Revoked => return Err(revoked_key_error(agent_id, key_id)),
    };
    counter!(AGENT_KEYS).increment(1);
    Ok(Json(RegisteredKey { success: true, tenant_id, agent_id, key_id, key_algorithm, message }))
}

/// Fails if the security profile requires post-quantum keys.
pub(super) fn check_classical_key_allowed(api: &GatewayState) -> Result<(), ApiError> {
    match api.line.verifier.security_profile() {
        SecurityProfile::Legacy => Ok(()),
        SecurityProfile::Hybrid => {
            let problem = "the hybrid security profile requires a post-quantum key: register a signing key with algorithm 5, or an \
                           encryption key with 4 or 6";
            Err(ApiError::field("keyAlgorithm", problem).in_agents_format())
        }
    }
}

impl RegisterRequest {
    async fn register_signing_key(
        &self,
        api: &GatewayState,
        algorithm: i64,
    ) -> Result<KeyRegistrationOutcome, ApiError> {
        let ml_dsa = match algorithm {
            ED25519 if self.key_algorithm != Some(ED25519) && self.has_ml_dsa_key() => {
                return Err(ApiError::field(
                    "keyAlgorithm",
                    "must be 5 to register the ML-DSA-65 key in publicKeyBundle, or 1 to ignore it",
                ));
            }
            ED25519 => None,
            HYBRID => Some(self.ml_dsa_key(api)?),
            _ => {
                return Err(ApiError::field(
                    "keyAlgorithm",
                    "a signing key must be Ed25519 (1) or Ed25519 with ML-DSA-65 (5)",
                ));
            }
        };
        let key = self.record(api, ml_dsa.is_some())?;
        let engine = api.line.store.engine();
        if let Some(ml_dsa) = &ml_dsa
            && key_bundles::insert_hybrid_key(&engine, key.clone(), ml_dsa.clone()).await?
        {
            return Ok(KeyRegistrationOutcome::Created);
        }
        // A hybrid key gets here only if its insert was rejected. This call then inserts nothing and only
        // reports the reason, because a taken ID and a revocation are permanent.
        let registered = api.line.store.register_agent_key(key).await?;
        if registered == KeyRegistrationOutcome::Unchanged
            && key_bundles::ml_dsa_key(&engine, self.name()).await? != ml_dsa
        {
            return Ok(KeyRegistrationOutcome::Conflict);
        }
        Ok(registered)
    }

    async fn register_encryption_key(
        &self,
        api: &GatewayState,
        algorithm: i64,
    ) -> Result<KeyRegistrationOutcome, ApiError> {
        if self.valid_to.is_some() {
            return Err(ApiError::field("validTo", "encryption keys have no validity period"));
        }
        let parts: PublicKeyBundle = parse_bundle("publicKeyBundle", self.public_key_bundle.as_ref())?;
        let key = parts.encryption_key(algorithm, &self.public_key)?;
        key_bundles::register_encryption_key(&api.line.store.engine(), self.name(), key).await?.ok_or_else(|| {
            let message = format!("the limit is {ENCRYPTION_KEYS_MAX} encryption keys per agent and {AGENT_RECORDS_MAX} per tenant");
            ApiError::new(Code::TooManyAgents, message)
        })
    }

    fn has_ml_dsa_key(&self) -> bool {
        let parts = parse_bundle::<PublicKeyBundle>("publicKeyBundle", self.public_key_bundle.as_ref());
        parts
            .ok()
            .and_then(|parts| parts.ml_dsa_65_public_key)
            .is_some_and(|key| MlDsaPublicKey::parse_hex(&key).is_ok())
    }

    fn name(&self) -> AgentKeyIdentifier {
        AgentKeyIdentifier { tenant_id: self.tenant_id, agent_id: self.agent_id, key_id: self.key_id }
    }

    /// The second half of a hybrid key, with the bundle's proofs verified if they are present or required.
    fn ml_dsa_key(&self, api: &GatewayState) -> Result<MlDsaPublicKey, ApiError> {
        let invalid = |problem: String| ApiError::new(Code::InvalidPublicKey, problem);
        let parts: PublicKeyBundle = parse_bundle("publicKeyBundle", self.public_key_bundle.as_ref())?;
        let ed25519 = AgentPublicKey::parse_hex(&self.public_key)
            .map_err(|error| invalid(format!("publicKey: {error}")))?;
        if parts.ed25519_public_key.is_some_and(|text| AgentPublicKey::parse_hex(&text) != Ok(ed25519)) {
            return Err(invalid("publicKeyBundle.ed25519PublicKey must equal publicKey".to_owned()));
        }
        let ml_dsa = MlDsaPublicKey::parse_hex(&parts.ml_dsa_65_public_key.unwrap_or_default())
            .map_err(|error| invalid(format!("publicKeyBundle.mlDsa65PublicKey: {error}")))?;
        if self.proof_of_possession_bundle.is_none() && !api.config.require_proof_of_possession {
            return Ok(ml_dsa);
        }
        let proofs: PossessionBundle =
            parse_bundle("proofOfPossessionBundle", self.proof_of_possession_bundle.as_ref())?;
        let hash = key_possession_hash(&[&ed25519.to_bytes(), ml_dsa.as_bytes()].concat());
        let first = Signature::parse_hex(&proofs.ed25519_pop.unwrap_or_default());
        let second = MlDsaSignature::parse_hex(&proofs.ml_dsa_65_pop.unwrap_or_default());
        if first.is_ok_and(|proof| ed25519.verify(hash.as_bytes(), &proof))
            && second.is_ok_and(|proof| ml_dsa.verify(&hash, &proof))
        {
            return Ok(ml_dsa);
        }
        let message = "proofOfPossessionBundle: ed25519Pop and mlDsa65Pop must sign SHA-256(\"VES_POP_V1\" ‖ Ed25519 key ‖ ML-DSA-65 key)";
        Err(ApiError::new(Code::InvalidSignature, message))
    }

    fn record(&self, api: &GatewayState, is_hybrid: bool) -> Result<AgentKeyRecord, ApiError> {
        if self.valid_from.zip(self.valid_to).is_some_and(|(from, to)| to < from) {
            return Err(ApiError::new(Code::InvalidFieldValue, "validTo is before validFrom"));
        }
        // A verified proof bundle replaces a proof without a timestamp, in which a client may have repeated
        // the bundle's first half.
        let is_replaced = is_hybrid && self.proof_of_possession_bundle.is_some() && self.proof_time.is_none();
        let new_key = UnverifiedAgentKey {
            purpose: PossessionPurpose::Register,
            tenant_id: self.tenant_id,
            agent_id: self.agent_id,
            key_id: Some(self.key_id),
            public_key: &self.public_key,
            proof: if is_replaced { None } else { self.proof_of_possession.as_deref() },
            proof_time: self.proof_time.as_deref(),
        };
        Ok(AgentKeyRecord {
            tenant_id: self.tenant_id,
            agent_id: self.agent_id,
            key_id: self.key_id,
            public_key: new_key.verify_possession(api)?.to_bytes(),
            status: AgentKeyStatus::Active,
            valid_from: self.valid_from,
            valid_to: self.valid_to,
            revoked_at: None,
            revoked_reason: None,
            created_at: api.line.clock.now(),
        })
    }
}

/// Bundles are parsed only where they apply, because clients send placeholders with Ed25519 keys.
fn parse_bundle<T: DeserializeOwned + Default>(
    field: &'static str,
    value: Option<&Value>,
) -> Result<T, ApiError> {
    value
        .map_or_else(|| Ok(T::default()), T::deserialize)
        .map_err(|_| ApiError::field(field, "must be an object of hex strings"))
}
