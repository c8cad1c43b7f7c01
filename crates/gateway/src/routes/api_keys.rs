//! Routes to list, retrieve and revoke API keys. A key is identified by a prefix of its hash, and the key
//! itself is never stored.
//!
//! A credential restricted to specific stores can see and revoke only keys whose scope is within its own.
//! Revoking a key also revokes the keys that were created with it, because an attacker could otherwise keep
//! access through a key of their own. The exception is a rotation, in which a key revokes one of its
//! ancestors.

use axum::Json;
use axum::extract::State;
use bowline_http::{ApiError, PathParams, Principal, QueryStringParams, ResponseBudget};
use bowline_store::{
    ApiKeyAncestor, ApiKeyFilter, ApiKeyRecord, DescendantKeyPolicy, HashPrefix, Permission, RevokedApiKey,
};
use bowline_types::{AgentId, Code, StoreId, TenantId, Timestamp};
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::state::GatewayState;

/// The maximum number of keys per page.
const KEYS_LISTED_MAX: usize = 1_000;

/// The memory reserved for a page, which suffices unless many keys list many stores.
const LIST_BYTES: usize = 1 << 20;

/// The number of leading hash digits that identify a key.
const HASH_PREFIX_CHARS: usize = 16;

/// The tenant of the keys.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ApiKeysQuery {
    /// The tenant. Defaults to the caller's; required with the bootstrap key.
    #[param(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
}

/// Pagination of a tenant's keys.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ApiKeyPageQuery {
    /// The tenant. Defaults to the caller's; required with the bootstrap key.
    #[param(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
    /// Page size. The default and maximum are 1,000.
    limit: Option<usize>,
    /// The `next` value from the previous page.
    cursor: Option<String>,
}

/// The revoked key's tenant, and how to handle keys created with it.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RevokeQuery {
    /// The tenant. Defaults to the caller's; required with the bootstrap key.
    #[param(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
    /// Whether the API keys that were created with this one stay valid. The default is `false`, unless the request's own key is
    /// one of them (a rotation). A key that revokes itself cannot pass `true`.
    keep_made: Option<bool>,
}

/// An API key, without its secret.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(super) struct ApiKey {
    /// The hash prefix that identifies the key.
    key_prefix: String,
    /// Its tenant.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The agent that it is bound to.
    #[schema(value_type = Option<String>, format = "uuid")]
    agent_id: Option<AgentId>,
    /// The granted permissions: any of `read`, `write`, `admin` and `call`.
    permissions: Vec<&'static str>,
    /// The stores that it can access; all of the tenant's if empty.
    #[schema(value_type = Vec<String>)]
    store_ids: Vec<StoreId>,
    /// `active`, `expired` or `revoked`.
    status: &'static str,
    /// Whether it is active.
    active: bool,
    /// When the key expires.
    #[schema(value_type = Option<String>, format = "date-time")]
    expires_at: Option<Timestamp>,
    /// Requests and events per minute; null if the tenant's limit applies.
    rate_limit: Option<u32>,
    /// The prefix of the key that created it.
    made_with: Option<String>,
    /// The time of its revocation.
    #[schema(value_type = Option<String>, format = "date-time")]
    revoked_at: Option<Timestamp>,
    /// The time of its creation.
    #[schema(value_type = String, format = "date-time")]
    created_at: Timestamp,
}

/// A page of a tenant's API keys.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ApiKeyList {
    /// The keys. Keys for stores that the credential cannot access are omitted, so a page may be shorter than the limit.
    data: Vec<ApiKey>,
    /// The `cursor` for the next page; null on the last page.
    next: Option<String>,
}

/// A page of an agent's API keys, with the members that StateSet's clients read.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct AgentApiKeyList {
    #[serde(flatten)]
    page: ApiKeyList,
    /// The same items as `data`.
    keys: Vec<ApiKey>,
}

/// An API key after its revocation.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = RevokedKey)]
pub(super) struct RevokedApiKeyResponse {
    /// `true`.
    success: bool,
    /// A human-readable message.
    message: String,
    /// The revoked key.
    key: ApiKey,
    /// Keys created with this key that were also revoked.
    made_revoked: u64,
}

/// List a tenant's API keys, oldest first, including revoked and expired ones.
#[utoipa::path(get, path = "/api/v1/api-keys", operation_id = "list_api_keys", tag = "keys", params(ApiKeyPageQuery), responses(
    (status = 200, description = "The keys", body = ApiKeyList)))]
pub(super) async fn list_all(
    State(api): State<GatewayState>,
    principal: Principal,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<ApiKeyPageQuery>,
) -> Result<Json<ApiKeyList>, ApiError> {
    list(&api, &principal, &budget, query, None).await
}

/// List an agent's API keys, oldest first, including revoked and expired ones.
#[utoipa::path(get, path = "/api/v1/agents/{agent_id}/api-keys", operation_id = "list_agent_api_keys", tag = "keys",
    params(("agent_id" = String, Path, description = "The agent that the keys are bound to"), ApiKeyPageQuery),
    responses((status = 200, description = "The keys", body = AgentApiKeyList)))]
pub(super) async fn list_of_agent(
    State(api): State<GatewayState>,
    principal: Principal,
    budget: ResponseBudget,
    PathParams(agent_id): PathParams<AgentId>,
    QueryStringParams(query): QueryStringParams<ApiKeyPageQuery>,
) -> Result<Json<AgentApiKeyList>, ApiError> {
    let Json(page) = list(&api, &principal, &budget, query, Some(agent_id)).await?;
    Ok(Json(AgentApiKeyList { keys: page.data.clone(), page }))
}

/// Retrieve an API key by the first 16 or more hex digits of its hash.
#[utoipa::path(get, path = "/api/v1/agents/{agent_id}/api-keys/{key_prefix}", operation_id = "get_agent_api_key", tag = "keys",
    params(("agent_id" = String, Path, description = "The agent that the key is bound to"),
        ("key_prefix" = String, Path, description = "16 to 64 hex digits"), ApiKeysQuery),
    responses((status = 200, description = "The key, as in the list", body = ApiKey),
        (status = 404, description = "`RESOURCE_NOT_FOUND`")))]
pub(super) async fn get_of_agent(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams((agent_id, key_prefix)): PathParams<(AgentId, String)>,
    QueryStringParams(query): QueryStringParams<ApiKeysQuery>,
) -> Result<Json<ApiKey>, ApiError> {
    let key = find(&api, &principal, query.tenant_id, Some(agent_id), &key_prefix).await?;
    Ok(Json(to_response(&api, &key)))
}

/// Retrieve a tenant's API key by its hash prefix.
#[utoipa::path(get, path = "/api/v1/api-keys/{key_prefix}", operation_id = "get_api_key", tag = "keys",
    params(("key_prefix" = String, Path, description = "16 to 64 hex digits of the key's hash"), ApiKeysQuery),
    responses((status = 200, description = "The key, as in the list", body = ApiKey),
        (status = 404, description = "`RESOURCE_NOT_FOUND`")))]
pub(super) async fn get_any(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams(key_prefix): PathParams<String>,
    QueryStringParams(query): QueryStringParams<ApiKeysQuery>,
) -> Result<Json<ApiKey>, ApiError> {
    let key = find(&api, &principal, query.tenant_id, None, &key_prefix).await?;
    Ok(Json(to_response(&api, &key)))
}

/// Permanently revoke an agent's API key and, depending on `keep_made`, the keys that it created. Takes effect immediately in this
/// process and within a second in all others.
#[utoipa::path(delete, path = "/api/v1/agents/{agent_id}/api-keys/{key_prefix}", operation_id = "revoke_agent_api_key", tag = "keys",
    params(("agent_id" = String, Path, description = "The agent that the key is bound to"),
        ("key_prefix" = String, Path, description = "16 to 64 hex digits of the key's hash"), RevokeQuery),
    responses((status = 200, description = "The revoked key", body = RevokedApiKeyResponse),
        (status = 404, description = "`RESOURCE_NOT_FOUND`")))]
pub(super) async fn revoke_of_agent(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams((agent_id, key_prefix)): PathParams<(AgentId, String)>,
    QueryStringParams(query): QueryStringParams<RevokeQuery>,
) -> Result<Json<RevokedApiKeyResponse>, ApiError> {
    revoke(&api, &principal, query, Some(agent_id), &key_prefix).await
}

/// Permanently revoke any of a tenant's API keys and, depending on `keep_made`, the keys that it created.
#[utoipa::path(delete, path = "/api/v1/api-keys/{key_prefix}", operation_id = "revoke_api_key", tag = "keys",
    params(("key_prefix" = String, Path, description = "16 to 64 hex digits of the key's hash"), RevokeQuery),
    responses((status = 200, description = "The revoked key", body = RevokedApiKeyResponse),
        (status = 404, description = "`RESOURCE_NOT_FOUND`")))]
pub(super) async fn revoke_any(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams(key_prefix): PathParams<String>,
    QueryStringParams(query): QueryStringParams<RevokeQuery>,
) -> Result<Json<RevokedApiKeyResponse>, ApiError> {
    revoke(&api, &principal, query, None, &key_prefix).await
}

async fn list(
    api: &GatewayState,
    principal: &Principal,
    budget: &ResponseBudget,
    query: ApiKeyPageQuery,
    agent_id: Option<AgentId>,
) -> Result<Json<ApiKeyList>, ApiError> {
    let tenant_id = resolve_tenant(principal, query.tenant_id)?;
    let limit = query.limit.unwrap_or(KEYS_LISTED_MAX).clamp(1, KEYS_LISTED_MAX);
    let after = query.cursor.as_deref().map(parse_page_cursor).transpose()?;
    // Fetch one extra row to learn whether another page follows.
    let filter = ApiKeyFilter { tenant_id, agent_id, hashes: None, after, limit: limit + 1 };
    budget.reserve(2 * LIST_BYTES).await?;
    let mut keys = api.line.store.api_keys(filter).await?;
    let has_more = keys.len() > limit;
    keys.truncate(limit);
    let next = if has_more { keys.last().map(page_cursor) } else { None };
    let data: Vec<_> =
        keys.iter().filter(|key| is_within_scope(principal, key)).map(|key| to_response(api, key)).collect();
    Ok(Json(ApiKeyList { data, next }))
}

/// The pagination cursor for a key's position in its tenant's list.
fn page_cursor(key: &ApiKeyRecord) -> String {
    format!("{}-{}", key.created_at.micros(), key.key_hash)
}

fn parse_page_cursor(text: &str) -> Result<(Timestamp, Hash), ApiError> {
    let parse = || {
        let (micros, key_hash) = text.rsplit_once('-')?;
        Some((Timestamp::from_micros(micros.parse().ok()?), Hash::parse_hex(key_hash).ok()?))
    };
    parse().ok_or_else(|| ApiError::field("cursor", "must be the `next` value of a previous page"))
}

async fn revoke(
    api: &GatewayState,
    principal: &Principal,
    query: RevokeQuery,
    agent_id: Option<AgentId>,
    key_prefix: &str,
) -> Result<Json<RevokedApiKeyResponse>, ApiError> {
    let found = find(api, principal, query.tenant_id, agent_id, key_prefix)
        .await
        .map_err(ApiError::in_agents_format)?;
    // 0 for the caller's own key, 1 for the key that created it, and so on.
    let generation = principal.api_keys.iter().rev().position(|key| key.key_hash == found.key_hash);
    let keep_descendants = query.keep_made.unwrap_or(generation > Some(0));
    if keep_descendants && generation == Some(0) {
        let problem = "is not allowed when a key revokes itself; send the request with its replacement";
        return Err(ApiError::field("keep_made", problem).in_agents_format());
    }
    let descendant_policy =
        if keep_descendants { DescendantKeyPolicy::Keep } else { DescendantKeyPolicy::Revoke };
    let now = api.line.clock.now();
    let revoked = match &api.key_registry {
        Some(registry) => registry.revoke(&found, descendant_policy).await,
        None => api
            .line
            .store
            .revoke_api_key(found.key_hash, descendant_policy, now)
            .await
            .map_err(ApiError::from),
    };
    let revoked = revoked.map_err(ApiError::in_agents_format)?;
    let RevokedApiKey { key, descendants_revoked: made_revoked } =
        revoked.ok_or_else(|| not_found_error().in_agents_format())?;
    api.record_audit_action(principal, key.tenant_id, "api_key.revoked", hash_prefix(key.key_hash)).await;
    let mut message =
        if found.active { "the API key is revoked" } else { "the API key was already revoked" }.to_owned();
    if made_revoked > 0 {
        message.push_str(&format!("; {made_revoked} keys created with it were also revoked"));
    } else if keep_descendants {
        message.push_str("; the keys that it created stay valid");
    }
    Ok(Json(RevokedApiKeyResponse { success: true, message, key: to_response(api, &key), made_revoked }))
}

async fn find(
    api: &GatewayState,
    principal: &Principal,
    tenant_id: Option<TenantId>,
    agent_id: Option<AgentId>,
    key_prefix: &str,
) -> Result<ApiKeyRecord, ApiError> {
    let tenant_id = resolve_tenant(principal, tenant_id)?;
    let hashes = HashPrefix::parse(key_prefix).ok_or_else(|| {
        ApiError::field(
            "key_prefix",
            format!("expected {HASH_PREFIX_CHARS} to 64 hex digits of the key's hash"),
        )
    })?;
    let filter = ApiKeyFilter { tenant_id, agent_id, hashes: Some(hashes), after: None, limit: 2 };
    let mut keys = api.line.store.api_keys(filter).await?;
    if keys.len() > 1 {
        return Err(ApiError::field("key_prefix", "several keys match this prefix; provide more digits"));
    }
    keys.pop().filter(|key| is_within_scope(principal, key)).ok_or_else(not_found_error)
}

fn not_found_error() -> ApiError {
    ApiError::new(Code::ResourceNotFound, "no such API key; list the API keys to see their prefixes")
}

fn resolve_tenant(principal: &Principal, tenant_id: Option<TenantId>) -> Result<TenantId, ApiError> {
    let tenant_id = tenant_id.unwrap_or(principal.tenant_id);
    principal.require_tenant(Permission::Admin, tenant_id)?;
    if tenant_id == TenantId::NIL {
        return Err(ApiError::field("tenant_id", "specify the tenant that owns the keys"));
    }
    Ok(tenant_id)
}

/// Whether the key's scope is within the principal's, and includes the store that the request selects.
fn is_within_scope(principal: &Principal, key: &ApiKeyRecord) -> bool {
    let within = |stores: &[StoreId]| stores.iter().all(|store| principal.store_ids.contains(store));
    if key.store_ids.is_empty() {
        return principal.store_ids.is_empty();
    }
    let is_selected = key.store_ids.iter().any(|store| principal.scope.includes_store(*store));
    is_selected && (principal.store_ids.is_empty() || within(&key.store_ids))
}

/// Removes one revoked key from a full list of ancestors, so that a key can be rotated any number of times.
///
/// The first ancestor is always kept, so revoking it still reaches every descendant. The direct creator and
/// the ancestor with the lowest rate limit are kept too.
pub(super) async fn drop_revoked_ancestor(
    api: &GatewayState,
    ancestors: &mut Vec<ApiKeyAncestor>,
) -> Result<(), ApiError> {
    let lowest = (0..ancestors.len()).min_by_key(|index| ancestors[*index].rate_limit.unwrap_or(u32::MAX));
    for index in (1..ancestors.len().saturating_sub(1)).filter(|index| Some(*index) != lowest) {
        if api.line.store.api_key(ancestors[index].key_hash).await?.is_some_and(|key| !key.active) {
            ancestors.remove(index);
            break;
        }
    }
    Ok(())
}

/// The hash prefix that identifies a key.
pub(super) fn hash_prefix(key_hash: Hash) -> String {
    key_hash.to_string().chars().take(HASH_PREFIX_CHARS).collect()
}

fn to_response(api: &GatewayState, key: &ApiKeyRecord) -> ApiKey {
    let now = api.line.clock.now();
    let status = match key.usable_at(now) {
        true => "active",
        false if key.active => "expired",
        false => "revoked",
    };
    ApiKey {
        key_prefix: hash_prefix(key.key_hash),
        tenant_id: key.tenant_id,
        agent_id: key.agent_id,
        permissions: key.permissions.iter().map(|p| p.as_str()).collect(),
        store_ids: key.store_ids.clone(),
        status,
        active: status == "active",
        expires_at: key.expires_at,
        rate_limit: key.rate_limit,
        made_with: key.ancestors.last().map(|ancestor| hash_prefix(ancestor.key_hash)),
        revoked_at: key.revoked_at,
        created_at: key.created_at,
    }
}
