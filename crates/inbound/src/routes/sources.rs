//! Creates, lists and deletes an organization's sources.
//!
//! A source lets a third party append events, so changes require the `admin` permission. No response contains a secret.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use bowline_http::{
    ApiError, AuditAction, ItemResponse, JsonBody, ListResponse, OrganizationPrincipal, PathParams,
    QuotaDemand, WriteCheck, data,
};
use bowline_store::Permission;
use bowline_types::{AgentId, Code, Secret, StoreId, StreamId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::InboundRoutes;
use crate::formats::InboundFormat;
use crate::shared_keys::SourceSharedKeys;
use crate::source::{InboundSourceRecord, agent_id};
use crate::tables::{self, SOURCES_MAX};

const NAME_BYTES_MAX: usize = 64;
const OVERLAP_SECS_MAX: u32 = 30 * 86_400;

/// A source's definition.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct InboundSourceRequest {
    /// `cloudevents`, `standard_webhooks`, `github` or `stripe`.
    format: String,
    /// The sender's signing secret, or the bearer token for `cloudevents`: 16 to 512 bytes.
    #[schema(value_type = String)]
    secret: Secret,
    /// The store that receives the events. Defaults to the source's current store; a new source gets its own.
    #[schema(value_type = Option<String>, format = "uuid")]
    store_id: Option<StoreId>,
    /// Seconds for which the replaced secret stays valid, up to 30 days. By default it stops working at once.
    #[serde(default)]
    keep_previous_secs: u32,
}

/// A source of inbound events.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct InboundSource {
    /// The name, which is also the prefix of its event types.
    pub name: String,
    /// The sender's format.
    pub format: String,
    /// The path on this node that the sender posts to.
    pub path: String,
    /// The organization.
    #[schema(value_type = String, format = "uuid")]
    pub organization_id: TenantId,
    /// The store that receives the events.
    #[schema(value_type = String, format = "uuid")]
    pub store_id: StoreId,
    /// The `source_agent_id` of its events.
    #[schema(value_type = String, format = "uuid")]
    pub agent_id: AgentId,
}

impl From<InboundSourceRecord> for InboundSource {
    fn from(source: InboundSourceRecord) -> Self {
        Self {
            path: format!("/api/v1/inbound/{}/{}", source.stream.tenant_id, source.name),
            organization_id: source.stream.tenant_id,
            store_id: source.stream.store_id,
            agent_id: source.agent_id(),
            name: source.name,
            format: source.format,
        }
    }
}

/// List an organization's inbound sources, ordered by name.
#[utoipa::path(get, path = "/api/v1/inbound-sources", operation_id = "list_inbound_sources", tag = "inbound",
    params(("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    responses((status = 200, description = "All sources", body = ListResponse<InboundSource>)))]
pub(super) async fn list(
    State(state): State<InboundRoutes>,
    member: OrganizationPrincipal,
) -> Result<Json<ListResponse<InboundSource>>, ApiError> {
    let mut sources =
        tables::list(&state.line.store.engine(), member.require_single_organization(Permission::Read)?, None)
            .await?;
    sources.retain(|source| member.principal.scope.includes_store(source.stream.store_id));
    Ok(Json(ListResponse { data: sources.into_iter().map(InboundSource::from).collect() }))
}

/// Create or update an inbound source. An organization can have 100.
#[utoipa::path(put, path = "/api/v1/inbound-sources/{name}", operation_id = "put_inbound_source", tag = "inbound",
    params(("name" = String, Path, description = "1 to 64 letters, digits, `_` or `-`"),
        ("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    request_body = InboundSourceRequest,
    responses((status = 200, description = "The source", body = ItemResponse<InboundSource>)))]
pub(super) async fn put(
    State(state): State<InboundRoutes>,
    member: OrganizationPrincipal,
    PathParams(name): PathParams<String>,
    JsonBody(request): JsonBody<InboundSourceRequest>,
) -> Result<Json<ItemResponse<InboundSource>>, ApiError> {
    let tenant_id = member.require_single_organization(Permission::Admin)?;
    let shared_key = validate(&name, &request)?;
    let engine = state.line.store.engine();
    let agent_id = agent_id(tenant_id, &name);
    let current = tables::list(&engine, tenant_id, Some(name.clone())).await?.pop();
    let before = current
        .as_ref()
        .filter(|source| source.format == request.format)
        .and_then(|source| state.key.open(source));
    let overlap_micros = i64::from(request.keep_previous_secs) * 1_000_000;
    let overlap_end = (overlap_micros > 0)
        .then(|| Timestamp::from_micros(state.line.clock.now().micros() + overlap_micros));
    let keys = SourceSharedKeys::replacing(before.map(|(keys, _)| keys), shared_key, overlap_end);
    let sealed_key = state
        .key
        .seal(agent_id, &keys)
        .map_err(|error| ApiError::new(Code::InternalError, error.to_string()))?;
    let store_id = request.store_id.or(current.map(|source| source.stream.store_id));
    let stream = StreamId::new(tenant_id, store_id.unwrap_or(StoreId::new(agent_id.uuid())));
    let source = InboundSourceRecord { stream, name, format: request.format, sealed_key };
    if !tables::put(&engine, source.clone()).await? {
        return Err(ApiError::field(
            "name",
            format!("the organization already has {SOURCES_MAX} sources; delete one first"),
        ));
    }
    let action = AuditAction { tenant_id, name: "inbound_source.set", subject: source.name.clone() };
    member.principal.record_audit_entry(state.line.store.as_ref(), state.line.clock.now(), action).await;
    Ok(data(source.into()))
}

/// Validate an inbound source without storing it.
#[utoipa::path(post, path = "/api/v1/inbound-sources/{name}/check", operation_id = "check_inbound_source", tag = "inbound",
    params(("name" = String, Path, description = "The source"),
        ("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    request_body = InboundSourceRequest,
    responses((status = 200, description = "The source can be stored if it fits the quotas", body = ItemResponse<WriteCheck>)))]
pub(super) async fn check(
    State(state): State<InboundRoutes>,
    member: OrganizationPrincipal,
    PathParams(name): PathParams<String>,
    JsonBody(request): JsonBody<InboundSourceRequest>,
) -> Result<Json<ItemResponse<WriteCheck>>, ApiError> {
    let tenant_id = member.require_single_organization(Permission::Admin)?;
    let engine = state.line.store.engine();
    let shared_key = validate(&name, &request)?;
    let sources = tables::list(&engine, tenant_id, None).await?;
    let stored = sources.iter().find(|source| source.name == name);
    let is_new = stored.is_none();
    let stored_keys = stored.and_then(|source| state.key.open(source));
    let changes_settings = stored_keys.is_none_or(|(keys, _)| keys.current != shared_key);
    let count = QuotaDemand::new(
        "inbound sources per organization",
        SOURCES_MAX.unsigned_abs(),
        sources.len() as u64,
    );
    Ok(data(WriteCheck { quotas: vec![count.adding(is_new.into())], changes_settings }))
}

/// Delete an inbound source. Its events remain.
#[utoipa::path(delete, path = "/api/v1/inbound-sources/{name}", operation_id = "delete_inbound_source", tag = "inbound",
    params(("name" = String, Path, description = "The source"),
        ("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    responses((status = 204, description = "The source was deleted"), (status = 404, description = "`RESOURCE_NOT_FOUND`")))]
pub(super) async fn delete(
    State(state): State<InboundRoutes>,
    member: OrganizationPrincipal,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    let tenant_id = member.require_single_organization(Permission::Admin)?;
    if !tables::delete(&state.line.store.engine(), tenant_id, name.clone()).await? {
        return Err(ApiError::new(
            Code::ResourceNotFound,
            "the organization has no inbound source with that name",
        ));
    }
    let action = AuditAction { tenant_id, name: "inbound_source.deleted", subject: name };
    member.principal.record_audit_entry(state.line.store.as_ref(), state.line.clock.now(), action).await;
    Ok(StatusCode::NO_CONTENT)
}

/// Validates a source definition and returns the key shared with the sender.
fn validate(name: &str, request: &InboundSourceRequest) -> Result<Vec<u8>, ApiError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-".contains(&byte);
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(ApiError::field(
            "name",
            format!("must have 1 to {NAME_BYTES_MAX} letters, digits, `_` or `-`"),
        ));
    }
    let format = InboundFormat::parse(&request.format).ok_or_else(|| {
        ApiError::field(
            "format",
            format!("must be one of {}", InboundFormat::ALL.map(InboundFormat::as_str).join(", ")),
        )
    })?;
    if request.keep_previous_secs > OVERLAP_SECS_MAX {
        return Err(ApiError::field("keep_previous_secs", format!("must be at most {OVERLAP_SECS_MAX}")));
    }
    format.decode_key(request.secret.reveal()).map_err(|problem| ApiError::field("secret", problem))
}
