//! Routes to list, retrieve, rotate, update and revoke registered agent keys.
//!
//! An agent's key is valid in every store of its tenant, so only administrators of the whole tenant may
//! change one. A rotation or revocation responds only once no process can still write an event that was
//! verified under the key's previous state. These routes never handle private keys.

mod rotation;

use axum::Json;
use axum::extract::State;
use bowline_http::{ApiError, JsonBody, PathParams, Principal, QueryStringParams, ResponseBudget};
use bowline_store::{
    AgentKeyChange, AgentKeyFilter, AgentKeyIdentifier, AgentKeyRecord, AgentKeyStatus, KeyChangeOutcome,
    KeyRotationOutcome, Permission,
};
use bowline_types::{AgentId, Code, TenantId, Timestamp};
use bowline_ves::Hash;
use metrics::counter;
use serde::{Deserialize, Deserializer, Serialize};
use utoipa::{IntoParams, ToSchema};

use self::rotation::parse_rotation;
use super::keys_in_use::check_change;
use crate::metrics::{AGENT_KEYS, AGENT_KEYS_REVOKED};
use crate::state::GatewayState;

/// The maximum number of keys per page.
const KEYS_LISTED_MAX: usize = 1_000;

/// The memory reserved per listed key, including its revocation reason.
const BYTES_PER_LISTED_KEY: usize = 1 << 10;

/// The maximum length of a revocation reason.
const REASON_CHARS_MAX: usize = 512;

/// Key filters.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct KeysQuery {
    /// The tenant.
    #[param(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// Filter by agent.
    #[param(value_type = Option<String>, format = "uuid")]
    agent_id: Option<AgentId>,
    /// Filter by status: `active`, `expired` or `revoked`.
    status: Option<String>,
    /// Page size. The default and maximum are 1,000.
    limit: Option<usize>,
    /// The `next` value from the previous page.
    cursor: Option<String>,
}

/// An agent's signing key.
#[derive(Debug, Clone, Serialize, ToSchema)]
pub(super) struct AgentKey {
    /// The agent's tenant.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The agent.
    #[schema(value_type = String, format = "uuid")]
    agent_id: AgentId,
    /// The key's ID, unique per agent.
    key_id: u32,
    /// Ed25519 public key, `0x` and 64 hex digits.
    public_key: String,
    /// `active`, `expired` or `revoked`.
    status: &'static str,
    /// Whether it is active.
    active: bool,
    /// The start of the validity period.
    #[schema(value_type = Option<String>, format = "date-time")]
    valid_from: Option<Timestamp>,
    /// The end of the validity period.
    #[schema(value_type = Option<String>, format = "date-time")]
    valid_to: Option<Timestamp>,
    /// The end of the grace period for events created before the key expired.
    #[schema(value_type = Option<String>, format = "date-time")]
    grace_until: Option<Timestamp>,
    /// The time of its revocation.
    #[schema(value_type = Option<String>, format = "date-time")]
    revoked_at: Option<Timestamp>,
    /// The reason for revocation.
    revoked_reason: Option<String>,
    /// The time of its registration.
    #[schema(value_type = String, format = "date-time")]
    created_at: Timestamp,
}

/// A page of a tenant's keys.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct AgentKeyList {
    /// The keys.
    data: Vec<AgentKey>,
    /// The `cursor` for the next page; null on the last page.
    next: Option<String>,
}

/// An agent's new key, and those that it replaces.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = RotatedKeys)]
pub(super) struct AgentKeyRotationResponse {
    /// `true`.
    success: bool,
    /// The agent's tenant.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The agent.
    #[schema(value_type = String, format = "uuid")]
    agent_id: AgentId,
    /// The new key's ID.
    key_id: u32,
    /// 1: Ed25519.
    key_algorithm: i64,
    /// A human-readable message.
    message: String,
    /// The new key.
    key: AgentKey,
    /// The keys that expire or are revoked.
    retired: Vec<AgentKey>,
}

/// The result of a key update.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ChangedAgentKey)]
pub(super) struct AgentKeyUpdateResponse {
    /// `true`.
    success: bool,
    /// A human-readable message.
    message: &'static str,
    /// The updated key.
    key: AgentKey,
}

/// List a tenant's agent keys, oldest first.
#[utoipa::path(get, path = "/api/v1/agents/keys", operation_id = "list_agent_keys", tag = "keys", params(KeysQuery), responses(
    (status = 200, description = "The keys", body = AgentKeyList)))]
pub(super) async fn list_keys(
    State(api): State<GatewayState>,
    principal: Principal,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<KeysQuery>,
) -> Result<Json<AgentKeyList>, ApiError> {
    principal.require_tenant(Permission::Read, query.tenant_id)?;
    let status = match query.status.as_deref() {
        None => None,
        Some(text) => Some(AgentKeyStatus::parse(text).ok_or_else(|| {
            ApiError::field("status", format!("unknown status `{text}`; expected active, expired or revoked"))
        })?),
    };
    let limit = query.limit.unwrap_or(KEYS_LISTED_MAX).clamp(1, KEYS_LISTED_MAX);
    let filter = AgentKeyFilter {
        tenant_id: query.tenant_id,
        agent_id: query.agent_id,
        status: status.map(|status| (status, api.line.clock.now())),
        after: query.cursor.as_deref().map(parse_page_cursor).transpose()?,
        // Fetch one extra row to learn whether another page follows.
        limit: limit + 1,
    };
    budget.reserve(2 * limit * BYTES_PER_LISTED_KEY).await?;
    let mut keys = api.line.store.agent_keys(filter).await?;
    let has_more = keys.len() > limit;
    keys.truncate(limit);
    let next = if has_more { keys.last().map(page_cursor) } else { None };
    let data: Vec<_> = keys.iter().map(|key| to_response(&api, key)).collect();
    Ok(Json(AgentKeyList { data, next }))
}

/// The pagination cursor for a key's position in its tenant's list.
fn page_cursor(key: &AgentKeyRecord) -> String {
    format!("{}-{}-{}", key.created_at.micros(), key.agent_id.uuid().simple(), key.key_id)
}

fn parse_page_cursor(text: &str) -> Result<(Timestamp, AgentId, u32), ApiError> {
    let parse = || {
        let (rest, key_id) = text.rsplit_once('-')?;
        let (micros, agent_id) = rest.rsplit_once('-')?;
        let created_at = Timestamp::from_micros(micros.parse().ok()?);
        Some((created_at, agent_id.parse().ok()?, key_id.parse().ok()?))
    };
    parse().ok_or_else(|| ApiError::field("cursor", "must be the `next` value of a previous page"))
}

/// The tenant of the key.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct TenantQuery {
    /// The tenant.
    #[param(value_type = String, format = "uuid")]
    pub(super) tenant_id: TenantId,
}

/// Retrieve an agent key.
#[utoipa::path(get, path = "/api/v1/agents/{agent_id}/keys/{key_id}", operation_id = "get_agent_key", tag = "keys",
    params(("agent_id" = String, Path, description = "The agent"), ("key_id" = u32, Path, description = "The key ID"),
        TenantQuery),
    responses((status = 200, description = "The key, as in the list", body = AgentKey),
        (status = 404, description = "`AGENT_KEY_NOT_FOUND`")))]
pub(super) async fn get_key(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams((agent_id, key_id)): PathParams<(AgentId, u32)>,
    QueryStringParams(query): QueryStringParams<TenantQuery>,
) -> Result<Json<AgentKey>, ApiError> {
    principal.require_tenant(Permission::Read, query.tenant_id)?;
    let key = api.line.store.agent_key(query.tenant_id, agent_id, key_id).await?;
    key.map(|key| Json(to_response(&api, &key))).ok_or_else(|| not_found_error(agent_id, key_id))
}

/// A key rotation request.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RotateRequest {
    /// The agent's tenant.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The agent.
    #[schema(value_type = String, format = "uuid")]
    agent_id: AgentId,
    /// The new key's ID. Defaults to the agent's highest key ID plus one.
    new_key_id: Option<u32>,
    /// The new Ed25519 public key, 32 bytes in hex.
    public_key: String,
    /// The new key's signature, 64 bytes in hex, as for a registration with the purpose `rotate`.
    proof_of_possession: Option<String>,
    /// The proof's time, RFC 3339.
    proof_time: Option<String>,
    /// When the new key expires, RFC 3339.
    #[schema(value_type = Option<String>, format = "date-time")]
    valid_to: Option<Timestamp>,
    /// The key to retire. Defaults to all of the agent's keys that are in use.
    old_key_id: Option<u32>,
    /// Seconds for which the older keys stay valid; 3,600 if absent.
    overlap_secs: Option<u64>,
    /// Revoke the older keys immediately instead.
    #[serde(default)]
    revoke_old: bool,
    /// The reason, if they are revoked.
    reason: Option<String>,
}

/// Register an agent's next key and retire the older ones in one step. The request is idempotent.
#[utoipa::path(post, path = "/api/v1/agents/keys/rotate", operation_id = "rotate_agent_key", tag = "keys", request_body = RotateRequest, responses(
    (status = 200, description = "The new key and the older ones", body = AgentKeyRotationResponse),
    (status = 400, description = "`INVALID_PUBLIC_KEY`, `INVALID_SIGNATURE` or an invalid field"),
    (status = 404, description = "`AGENT_KEY_NOT_FOUND`: `oldKeyId`"), (status = 409, description = "`ALREADY_EXISTS`")))]
pub(super) async fn rotate_key(
    State(api): State<GatewayState>,
    principal: Principal,
    JsonBody(request): JsonBody<RotateRequest>,
) -> Result<Json<AgentKeyRotationResponse>, ApiError> {
    principal.require_whole_tenant(Permission::Admin, request.tenant_id)?;
    // A rotation registers an Ed25519 key.
    super::key_registration::check_classical_key_allowed(&api)?;
    let agent_id = request.agent_id;
    let rotation = parse_rotation(&api, request).map_err(ApiError::in_agents_format)?;
    let outcome = api.line.store.rotate_agent_key(rotation).await;
    let (key, retired) = match outcome.map_err(|error| ApiError::from(error).in_agents_format())? {
        KeyRotationOutcome::Rotated { key, retired } => (key, retired),
        KeyRotationOutcome::Conflict(id) => return Err(key_id_conflict_error(agent_id, id)),
        KeyRotationOutcome::Revoked(id) => return Err(revoked_key_error(agent_id, id)),
        KeyRotationOutcome::Outdated(id) => {
            let message = format!(
                "key {id} of agent {agent_id} has expired or been superseded; rotation requires a new key"
            );
            return Err(ApiError::new(Code::AlreadyExists, message).in_agents_format());
        }
        KeyRotationOutcome::UnknownOld(id) => return Err(not_found_error(agent_id, id).in_agents_format()),
    };
    counter!(AGENT_KEYS).increment(1);
    let revoked = retired.iter().filter(|key| key.status == AgentKeyStatus::Revoked).count();
    counter!(AGENT_KEYS_REVOKED).increment(revoked as u64);
    api.record_audit_action(
        &principal,
        key.tenant_id,
        "agent_key.rotated",
        format!("{agent_id}/{}", key.key_id),
    )
    .await;
    Ok(Json(AgentKeyRotationResponse {
        success: true,
        tenant_id: key.tenant_id,
        agent_id: key.agent_id,
        key_id: key.key_id,
        key_algorithm: super::key_registration::ED25519,
        message: format!("key {} is registered; {} older keys are being retired", key.key_id, retired.len()),
        key: to_response(&api, &key),
        retired: retired.iter().map(|key| to_response(&api, key)).collect(),
    }))
}

/// A key's validity period. Omitted fields are unchanged; `null` removes the bound.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct ValidityRequest {
    /// The agent's tenant.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The start of the validity period, RFC 3339.
    #[serde(default, deserialize_with = "deserialize_present")]
    #[schema(value_type = Option<String>, format = "date-time")]
    valid_from: Option<Option<Timestamp>>,
    /// The end of the validity period, RFC 3339.
    #[serde(default, deserialize_with = "deserialize_present")]
    #[schema(value_type = Option<String>, format = "date-time")]
    valid_to: Option<Option<Timestamp>>,
}

/// Distinguishes `null` from an absent field.
fn deserialize_present<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Option<Timestamp>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

/// Change the validity of an agent key.
#[utoipa::path(patch, path = "/api/v1/agents/{agent_id}/keys/{key_id}", operation_id = "change_agent_key", tag = "keys", request_body = ValidityRequest,
    params(("agent_id" = String, Path, description = "The agent"), ("key_id" = u32, Path, description = "The key ID")),
    responses((status = 200, description = "The updated key", body = AgentKeyUpdateResponse),
        (status = 404, description = "`AGENT_KEY_NOT_FOUND`"), (status = 409, description = "The key is revoked")))]
pub(super) async fn change_key(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams((agent_id, key_id)): PathParams<(AgentId, u32)>,
    JsonBody(request): JsonBody<ValidityRequest>,
) -> Result<Json<AgentKeyUpdateResponse>, ApiError> {
    let ValidityRequest { tenant_id, valid_from, valid_to } = request;
    principal.require_whole_tenant(Permission::Admin, tenant_id)?;
    if valid_from.is_none() && valid_to.is_none() {
        return Err(ApiError::field("validTo", "specify validFrom, validTo or both").in_agents_format());
    }
    let name = AgentKeyIdentifier { tenant_id, agent_id, key_id };
    let change = AgentKeyChange::Validity { valid_from, valid_to };
    let (message, key) = match apply_key_change(&api, name, change).await? {
        KeyChangeOutcome::Changed(key) => ("the key's validity period was updated", key),
        KeyChangeOutcome::Unchanged(key) => ("the key already has this validity period", key),
        KeyChangeOutcome::Revoked(_) => {
            let message =
                format!("key {key_id} of agent {agent_id} is permanently revoked; rotate to a new one");
            return Err(ApiError::new(Code::AlreadyExists, message).in_agents_format());
        }
        KeyChangeOutcome::Inverted => {
            return Err(ApiError::field("validTo", "the validity period would end before it starts")
                .in_agents_format());
        }
        KeyChangeOutcome::Unknown => return Err(not_found_error(agent_id, key_id).in_agents_format()),
    };
    api.record_audit_action(&principal, tenant_id, "agent_key.changed", format!("{agent_id}/{key_id}")).await;
    Ok(Json(AgentKeyUpdateResponse { success: true, message, key: to_response(&api, &key) }))
}

/// The reason for a revocation.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RevokeRequest {
    /// The agent's tenant.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// Shown in the key list; up to 512 characters.
    reason: Option<String>,
}

/// Permanently revoke an agent key. After the response, no event signed with it is accepted, regardless of the event's timestamp.
#[utoipa::path(post, path = "/api/v1/agents/{agent_id}/keys/{key_id}/revoke", operation_id = "revoke_agent_key", tag = "keys", request_body = RevokeRequest,
    params(("agent_id" = String, Path, description = "The agent"), ("key_id" = u32, Path, description = "The key ID")),
    responses((status = 200, description = "The revoked key, even if it was already revoked", body = AgentKeyUpdateResponse),
        (status = 404, description = "`AGENT_KEY_NOT_FOUND`")))]
pub(super) async fn revoke_key(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams((agent_id, key_id)): PathParams<(AgentId, u32)>,
    JsonBody(request): JsonBody<RevokeRequest>,
) -> Result<Json<AgentKeyUpdateResponse>, ApiError> {
    principal.require_whole_tenant(Permission::Admin, request.tenant_id)?;
    let name = AgentKeyIdentifier { tenant_id: request.tenant_id, agent_id, key_id };
    let reason = checked_reason(request.reason).map_err(ApiError::in_agents_format)?;
    let (message, key) = match apply_key_change(&api, name, AgentKeyChange::Revoke { reason }).await? {
        KeyChangeOutcome::Changed(key) => {
            counter!(AGENT_KEYS_REVOKED).increment(1);
            ("the key is revoked", key)
        }
        KeyChangeOutcome::Unchanged(key) | KeyChangeOutcome::Revoked(key) => {
            ("the key was already revoked", key)
        }
        KeyChangeOutcome::Inverted | KeyChangeOutcome::Unknown => {
            return Err(not_found_error(agent_id, key_id).in_agents_format());
        }
    };
    api.record_audit_action(
        &principal,
        request.tenant_id,
        "agent_key.revoked",
        format!("{agent_id}/{key_id}"),
    )
    .await;
    Ok(Json(AgentKeyUpdateResponse { success: true, message, key: to_response(&api, &key) }))
}

async fn apply_key_change(
    api: &GatewayState,
    name: AgentKeyIdentifier,
    change: AgentKeyChange,
) -> Result<KeyChangeOutcome, ApiError> {
    check_change(api, name, &change).await.map_err(ApiError::in_agents_format)?;
    let changed = api.line.store.change_agent_key(name, change, api.line.clock.now()).await;
    changed.map_err(|error| ApiError::from(error).in_agents_format())
}

fn checked_reason(reason: Option<String>) -> Result<Option<String>, ApiError> {
    let reason = reason.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty());
    match &reason {
        Some(text) if text.chars().count() > REASON_CHARS_MAX => {
            Err(ApiError::field("reason", format!("must be at most {REASON_CHARS_MAX} characters")))
        }
        Some(text) if text.contains('\0') => {
            Err(ApiError::field("reason", "must not contain a NUL character"))
        }
        _ => Ok(reason),
    }
}

fn not_found_error(agent_id: AgentId, key_id: u32) -> ApiError {
    ApiError::new(Code::AgentKeyNotFound, format!("agent {agent_id} has no key {key_id} in this tenant"))
}

/// The error for a key ID that already belongs to a different key.
pub(super) fn key_id_conflict_error(agent_id: AgentId, key_id: u32) -> ApiError {
    let message = format!(
        "agent {agent_id} already has a different key {key_id}; register the new one under the next id"
    );
    ApiError::new(Code::AlreadyExists, message).in_agents_format()
}

/// The error for a revoked key, which cannot be registered again under any ID.
pub(super) fn revoked_key_error(agent_id: AgentId, key_id: u32) -> ApiError {
    let message = format!(
        "this key of agent {agent_id} was revoked (see key {key_id}); make a new key and register it under the next id"
    );
    ApiError::new(Code::AlreadyExists, message).in_agents_format()
}

/// Builds the response for a key, with its current status.
fn to_response(api: &GatewayState, key: &AgentKeyRecord) -> AgentKey {
    let status = key.status_at(api.line.clock.now());
    let grace_micros = i64::try_from(api.line.verifier.grace().as_micros()).unwrap_or(i64::MAX);
    let grace = |end: Timestamp| Timestamp::from_micros(end.micros().saturating_add(grace_micros));
    AgentKey {
        tenant_id: key.tenant_id,
        agent_id: key.agent_id,
        key_id: key.key_id,
        public_key: Hash::new(key.public_key).prefixed(),
        status: status.as_str(),
        active: status == AgentKeyStatus::Active,
        valid_from: key.valid_from,
        valid_to: key.valid_to,
        grace_until: if key.status == AgentKeyStatus::Active { key.valid_to.map(grace) } else { None },
        revoked_at: key.revoked_at,
        revoked_reason: key.revoked_reason.clone(),
        created_at: key.created_at,
    }
}
