//! Routes to create API keys and to list the sequencer's public keys.
//!
//! These routes never handle private signing keys, and an API key is stored only as its hash.

use axum::Json;
use axum::extract::State;
use bowline_http::{ApiError, ApiKeySecret, JsonBody, PathParams, Principal};
use bowline_store::{ApiKeyRecord, Permission, SequencerKeyRecord, key_successions};
use bowline_types::{AgentId, Code, StoreId, TenantId, Timestamp};
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::api_keys::{drop_revoked_ancestor, hash_prefix};
use crate::state::GatewayState;

/// The maximum number of ancestors of an API key: the key that created it, the key that created that one, and
/// so on. Every request counts against the limits of all of them.
const KEY_ANCESTORS_MAX: usize = 8;

/// The maximum number of stores in one API key's scope. Key listings include them all.
const KEY_STORES_MAX: usize = 100;

/// An API key to create.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct ApiKeyRequest {
    /// The tenant. Defaults to the caller's; required with the bootstrap key.
    #[schema(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
    /// Up to 100 stores that the key can access; all of the tenant's if omitted or empty.
    #[schema(value_type = Vec<String>)]
    #[serde(default)]
    store_ids: Vec<StoreId>,
    /// Grant only the `read` permission.
    #[serde(default)]
    read_only: bool,
    /// Also grant the `admin` permission for the tenant.
    #[serde(default)]
    admin: bool,
    /// Grant only the `call` permission: the key can call the named actions that list its agent, and nothing else.
    #[serde(default)]
    call_only: bool,
    /// When the key expires, RFC 3339. Defaults to the expiry of the creating credential, and cannot be later.
    #[schema(value_type = Option<String>, format = "date-time")]
    expires_at: Option<Timestamp>,
    /// Requests and events per minute, at least 1. Defaults to the tenant's limit. Usage also counts against the limits of the
    /// creating API key.
    rate_limit: Option<u32>,
}

/// A newly created API key.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = MadeApiKey)]
pub(super) struct CreatedApiKeyResponse {
    /// `true`.
    success: bool,
    /// The agent that it is bound to.
    #[schema(value_type = String, format = "uuid")]
    agent_id: AgentId,
    /// Its tenant.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The secret key, returned only in this response.
    api_key: String,
    /// The hash prefix that identifies the key.
    key_hash_prefix: String,
    /// The permissions, comma-separated.
    permissions: String,
    /// When the key expires.
    #[schema(value_type = Option<String>, format = "date-time")]
    expires_at: Option<Timestamp>,
    /// Requests and events per minute; null if the tenant's limit applies.
    rate_limit: Option<u32>,
    /// A human-readable message.
    message: &'static str,
}

/// Create an API key for an agent. The key is shown once and stored only as a hash. It cannot exceed the permissions or lifetime of
/// the credential that creates it.
#[utoipa::path(post, path = "/api/v1/agents/{agent_id}/api-keys", tag = "keys",
    params(("agent_id" = String, Path, description = "The agent that the key is bound to")), request_body = ApiKeyRequest,
    responses((status = 200, description = "The key", body = CreatedApiKeyResponse)))]
pub(super) async fn create_api_key(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams(agent_id): PathParams<AgentId>,
    JsonBody(request): JsonBody<ApiKeyRequest>,
) -> Result<Json<CreatedApiKeyResponse>, ApiError> {
    let tenant_id = request.tenant_id.unwrap_or(principal.tenant_id);
    principal.require_tenant(Permission::Admin, tenant_id)?;
    let invalid_field = |message: &str| ApiError::new(Code::InvalidFieldValue, message).in_agents_format();
    if tenant_id == TenantId::NIL {
        return Err(invalid_field("tenantId: specify the key's tenant"));
    }
    if request.read_only && request.admin {
        return Err(invalid_field("readOnly and admin are mutually exclusive"));
    }
    if request.call_only && (request.read_only || request.admin || !request.store_ids.is_empty()) {
        return Err(invalid_field("callOnly cannot be combined with readOnly, admin or storeIds"));
    }
    if request.expires_at.is_some_and(|end| end <= api.line.clock.now()) {
        return Err(invalid_field("expiresAt: the key would already be expired"));
    }
    let expires_at = match (request.expires_at, principal.expires_at) {
        (Some(end), Some(last)) if end > last => {
            return Err(invalid_field(&format!(
                "expiresAt: the creating credential expires at {last}; specify that time or earlier, or use another credential"
            )));
        }
        (end, last) => end.or(last),
    };
    let mut ancestors = principal.api_keys.clone();
    if ancestors.len() > KEY_ANCESTORS_MAX {
        drop_revoked_ancestor(&api, &mut ancestors).await.map_err(ApiError::in_agents_format)?;
    }
    if ancestors.len() > KEY_ANCESTORS_MAX {
        return Err(invalid_field(&format!(
            "this API key ends a chain of {KEY_ANCESTORS_MAX} keys that each created the next; use an earlier key to create another"
        )));
    }
    if request.rate_limit == Some(0) {
        return Err(invalid_field("rateLimit: must be at least 1; omit it for no per-key limit"));
    }
    if request.store_ids.len() > KEY_STORES_MAX {
        return Err(invalid_field(&format!(
            "storeIds: at most {KEY_STORES_MAX} are allowed; create several keys, or one for all of the tenant's stores"
        )));
    }
    // A credential can't grant more than it has.
    for store_id in &request.store_ids {
        principal.require_stream(Permission::Admin, bowline_types::StreamId::new(tenant_id, *store_id))?;
    }
    if request.store_ids.is_empty() && !principal.store_ids.is_empty() {
        return Err(invalid_field(
            "storeIds: the credential is restricted to specific stores; specify which of them the key can access",
        ));
    }
    let permissions = match (request.read_only, request.admin) {
        (true, _) => vec![Permission::Read],
        (_, true) => Permission::ALL.to_vec(),
        _ if request.call_only => vec![Permission::Call],
        _ => vec![Permission::Read, Permission::Write],
    };
    let key = ApiKeySecret::generate(tenant_id)
        .map_err(|error| ApiError::new(Code::InternalError, error.to_string()).in_agents_format())?;
    let rate_limit = request.rate_limit;
    let words = permissions.iter().map(|p| p.as_str()).collect::<Vec<_>>().join(",");
    let record = ApiKeyRecord {
        key_hash: key.hash(),
        tenant_id,
        agent_id: Some(agent_id),
        permissions,
        store_ids: request.store_ids,
        active: true,
        expires_at,
        revoked_at: None,
        rate_limit: request.rate_limit,
        ancestors,
        created_at: api.line.clock.now(),
    };
    let stored = match &api.key_registry {
        Some(registry) => registry.create(record).await,
        None => api.line.store.put_api_key(record).await.map_err(ApiError::from),
    };
    stored.map_err(ApiError::in_agents_format)?;
    api.record_audit_action(&principal, tenant_id, "api_key.created", hash_prefix(key.hash())).await;
    Ok(Json(CreatedApiKeyResponse {
        success: true,
        agent_id,
        tenant_id,
        api_key: key.reveal().to_owned(),
        key_hash_prefix: hash_prefix(key.hash()),
        permissions: words,
        expires_at,
        rate_limit,
        message: "this is the only time that the key is shown",
    }))
}

/// The keys that verify receipts.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct SequencerKeys {
    /// The current sequencer.
    sequencer_id: Uuid,
    /// The current signing key.
    current_key_version: u32,
    /// All current and past signing keys.
    keys: Vec<SequencerKey>,
    /// The signed record of key rotations; absent if there were none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    key_successions: Vec<KeySuccession>,
}

/// The statement by which a sequencer's key names its successor. All values are `0x` and hex digits.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct KeySuccession {
    /// The public key that is replaced.
    previous_key: String,
    /// Its successor.
    next_key: String,
    /// The signature of the previous key.
    previous_signature: String,
    /// The signature of the successor.
    next_signature: String,
}

/// A public key of a sequencer.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct SequencerKey {
    /// The key's version.
    key_version: u32,
    /// The sequencer that signs with it.
    sequencer_id: Uuid,
    /// The public key, `0x` and 64 hex digits.
    public_key: String,
    /// `ed25519`.
    algorithm: &'static str,
    /// The time of its first use.
    #[schema(value_type = String, format = "date-time")]
    created_at: Timestamp,
}

/// List the current and past public keys that verify receipts.
#[utoipa::path(get, path = "/api/v1/sequencer/keys", tag = "keys", security(()), responses(
    (status = 200, description = "The keys", body = SequencerKeys)))]
pub(super) async fn sequencer_keys(State(api): State<GatewayState>) -> Result<Json<SequencerKeys>, ApiError> {
    let signer = api.line.current_signer();
    let keys = api.line.store.sequencer_keys().await?;
    let to_response = |key: SequencerKeyRecord| SequencerKey {
        key_version: key.key_version,
        sequencer_id: key.sequencer_id,
        public_key: Hash::new(key.public_key).prefixed(),
        algorithm: "ed25519",
        created_at: key.created_at,
    };
    let successions = key_successions::list(&api.line.store.engine()).await?;
    let successions = successions.iter().map(|succession| KeySuccession {
        previous_key: format!("0x{}", succession.previous_key),
        next_key: format!("0x{}", succession.next_key),
        previous_signature: succession.previous_signature.prefixed(),
        next_signature: succession.next_signature.prefixed(),
    });
    Ok(Json(SequencerKeys {
        sequencer_id: signer.sequencer_id,
        current_key_version: signer.key_version,
        keys: keys.into_iter().map(to_response).collect(),
        key_successions: successions.collect(),
    }))
}
