//! Routes to create, change and list an organization's endpoints and to rotate their signing secrets.
//!
//! Validation happens in the layer below. These routes only determine the organization and render the
//! response. `endpoints` covers the per-address circuit breakers, and `endpoint_deliveries` covers the
//! messages sent.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use bowline_deliveries::{ReceiverLink, TestSendAction};
use bowline_http::{
    AccessControl, ApiError, ItemResponse, LongWorkKind, OrganizationPrincipal, PageQuery, PaginatedResponse,
    PathParams, QueryStringParams, ResponseBudget, data,
};
use bowline_store::Permission;
use bowline_types::{Code, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use uuid::Uuid;

use super::trials::{ActionTestResult, TestActionRequest};
use super::triggers::{audit_action_name, expected_revision};
use super::written::TriggerRequestBody;
use super::{TriggerRoutes, author_of};
use crate::{
    EndpointChanges, EndpointInput, EndpointView, EndpointWithSecret, TriggerError, TriggerListQuery,
    trigger_owner,
};

/// The default time for which previous secrets keep signing after a rotation: one day.
const DEFAULT_OVERLAP_SECS: u64 = 86_400;

/// The default lifetime of a link: one day.
const DEFAULT_LINK_SECS: u64 = 86_400;

/// The maximum lifetime of a link: 30 days.
const LINK_SECS_MAX: u64 = 2_592_000;

/// The maximum size of one endpoint's settings.
const ENDPOINT_BYTES: usize = 64 << 10;

/// Endpoint filters.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct EndpointListQuery {
    /// Filter by whether the endpoint is enabled.
    enabled: Option<bool>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// The `next` value from the previous page, or the number of items to skip. Alias: `offset`.
    #[serde(default, alias = "offset")]
    cursor: u64,
}

/// A new signing secret.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = SecretRotationRequest)]
pub(super) struct RotateSecretRequest {
    /// The secret: `whsec_` followed by 24 to 64 bytes in base64. Randomly generated if omitted.
    secret: Option<String>,
    /// Seconds for which previous secrets also sign deliveries, up to 30 days. Defaults to one day.
    overlap_secs: Option<u64>,
}

/// A link to create.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = ReceiverLinkRequest)]
pub(super) struct CreateReceiverLinkRequest {
    /// The link's lifetime in seconds, up to 30 days. Defaults to one day.
    valid_secs: Option<u64>,
}

/// A link for the receiver's owner.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ReceiverLink)]
pub struct ReceiverLinkResponse {
    /// The page's path on this node.
    pub path: String,
    /// When the link expires.
    #[schema(value_type = String, format = "date-time")]
    pub ends_at: Timestamp,
}

/// An endpoint with its organization.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = WebhookEndpoint)]
pub struct EndpointResponse {
    /// The endpoint.
    #[serde(flatten)]
    pub view: EndpointView,
    /// The organization.
    #[schema(value_type = String, format = "uuid")]
    pub organization_id: TenantId,
    /// The new signing secret, shown only once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signing_secret: Option<String>,
}

/// Create an endpoint. If its settings omit `signing_secrets`, a secret is generated and returned only in this response.
#[utoipa::path(post, path = "/api/v1/endpoints", operation_id = "create_endpoint", tag = "triggers",
    params(("X-Organization-ID" = Option<String>, Header, description = "The organization (tenant) ID. Defaults to the credential's own; required if the credential covers all tenants")),
    request_body = EndpointInput,
    responses(
    (status = 201, description = "The endpoint; other secrets are masked", body = ItemResponse<EndpointResponse>),
    (status = 400, description = "`INVALID_TRIGGER`: `details` are `[{\"field\",\"problem\"}]`"),
    (status = 409, description = "`TOO_MANY_TRIGGERS`: endpoints count as triggers")))]
pub(super) async fn create(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    written: TriggerRequestBody<EndpointInput>,
) -> Result<(StatusCode, Json<ItemResponse<EndpointResponse>>), ApiError> {
    let organization = member.require_single_organization(Permission::Write)?;
    let input = written.for_organization(organization)?;
    let created = state.triggers_as(&member).create_endpoint(organization, input).await?;
    state.record_audit_entry(&member, organization, "endpoint.created", created.endpoint.id).await;
    tracing::info!(component = "api", endpoint_id = %created.endpoint.id, by = member.actor_name(), "Endpoint created");
    Ok((StatusCode::CREATED, data(to_response_with_secret(organization, created))))
}

/// List an organization's endpoints, oldest first.
#[utoipa::path(get, path = "/api/v1/endpoints", operation_id = "list_endpoints", tag = "triggers", params(EndpointListQuery), responses(
    (status = 200, description = "The page", body = PaginatedResponse<EndpointResponse>)))]
pub(super) async fn list(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<EndpointListQuery>,
) -> Result<Json<PaginatedResponse<EndpointResponse>>, ApiError> {
    let page = PageQuery::new(query.limit, query.cursor);
    let (limit, offset) = page.bounds()?;
    let organization = member.require_organization_or_all(Permission::Read)?;
    budget.reserve(limit * ENDPOINT_BYTES).await?;
    let list = TriggerListQuery { enabled: query.enabled, chain_id: None, offset, limit };
    let PaginatedResponse { data, pagination, next } =
        state.triggers.endpoint_page(organization, list).await?;
    let data = data.into_iter().map(|(organization, view)| to_response(organization, view)).collect();
    Ok(Json(PaginatedResponse { data, pagination, next }))
}

/// Retrieve an endpoint.
#[utoipa::path(get, path = "/api/v1/endpoints/{id}", operation_id = "get_endpoint", tag = "triggers",
    params(("id" = String, Path, description = "The endpoint")), responses(
    (status = 200, description = "The endpoint, with its revision in the `ETag` header", body = ItemResponse<EndpointResponse>),
    (status = 404, description = "`ENDPOINT_NOT_FOUND`")))]
pub(super) async fn get(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    PathParams(id): PathParams<Uuid>,
) -> Result<([(header::HeaderName, String); 1], Json<ItemResponse<EndpointResponse>>), ApiError> {
    let organization = state.organization_of_endpoint(&member, Permission::Read, id).await?;
    let view = state.triggers.endpoint(organization, id).await?;
    Ok(([(header::ETAG, format!("\"{}\"", view.revision))], data(to_response(organization, view))))
}

/// Update an endpoint. Omitted fields are unchanged. `config` replaces all settings, except secrets that are sent back masked.
/// Deliveries to a disabled endpoint are parked until it is enabled.
#[utoipa::path(put, path = "/api/v1/endpoints/{id}", operation_id = "update_endpoint", tag = "triggers", request_body = EndpointChanges,
    params(("id" = String, Path, description = "The endpoint"),
        ("If-Match" = Option<String>, Header, description = "The expected current revision")), responses(
    (status = 200, description = "The updated endpoint", body = ItemResponse<EndpointResponse>),
    (status = 400, description = "`INVALID_TRIGGER`: `details` are `[{\"field\",\"problem\"}]`"),
    (status = 404, description = "`ENDPOINT_NOT_FOUND`"),
    (status = 409, description = "`TRIGGER_CHANGED`: the revision does not match `If-Match`")))]
pub(super) async fn update(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    PathParams(id): PathParams<Uuid>,
    headers: HeaderMap,
    written: TriggerRequestBody<EndpointChanges>,
) -> Result<Json<ItemResponse<EndpointResponse>>, ApiError> {
    let organization = state.authorize_endpoint_change(&member, id).await?;
    let changes = written.for_organization(organization)?;
    let switch = EndpointChanges { enabled: changes.enabled, ..EndpointChanges::default() };
    let enabled = if switch == changes { switch.enabled } else { None };
    let done = audit_action_name(enabled, ["endpoint.changed", "endpoint.enabled", "endpoint.disabled"]);
    let view = state
        .triggers_as(&member)
        .change_endpoint(organization, id, changes, expected_revision(&headers)?)
        .await?;
    state.record_audit_entry(&member, organization, done, id).await;
    tracing::info!(component = "api", endpoint_id = %id, by = member.actor_name(), "Endpoint changed");
    Ok(data(to_response(organization, view)))
}

/// Delete an endpoint. Deliveries to it that have not started are cancelled, as are those from triggers that still reference it.
#[utoipa::path(delete, path = "/api/v1/endpoints/{id}", operation_id = "delete_endpoint", tag = "triggers",
    params(("id" = String, Path, description = "The endpoint")), responses(
    (status = 204, description = "The endpoint was deleted"),
    (status = 404, description = "`ENDPOINT_NOT_FOUND`")))]
pub(super) async fn delete(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    PathParams(id): PathParams<Uuid>,
) -> Result<StatusCode, ApiError> {
    let organization = state.authorize_endpoint_change(&member, id).await?;
    state.triggers.delete_endpoint(organization, id).await?;
    state.record_audit_entry(&member, organization, "endpoint.deleted", id).await;
    tracing::info!(component = "api", endpoint_id = %id, by = member.actor_name(), "Endpoint deleted");
    Ok(StatusCode::NO_CONTENT)
}

/// Rotate an endpoint's signing secret. Previous secrets also sign during an overlap period, so that the receiver has time to switch.
#[utoipa::path(post, path = "/api/v1/endpoints/{id}/rotate-secret", operation_id = "rotate_endpoint_secret", tag = "triggers",
    params(("id" = String, Path, description = "The endpoint")), request_body = RotateSecretRequest, responses(
    (status = 200, description = "The endpoint, with the secret if this request generated it", body = ItemResponse<EndpointResponse>),
    (status = 400, description = "`INVALID_TRIGGER`: `details` are `[{\"field\",\"problem\"}]`"),
    (status = 404, description = "`ENDPOINT_NOT_FOUND`")))]
pub(super) async fn rotate(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    PathParams(id): PathParams<Uuid>,
    written: TriggerRequestBody<RotateSecretRequest>,
) -> Result<Json<ItemResponse<EndpointResponse>>, ApiError> {
    let organization = state.authorize_endpoint_change(&member, id).await?;
    let rotation = written.for_organization(organization)?;
    let overlap = rotation.overlap_secs.unwrap_or(DEFAULT_OVERLAP_SECS);
    let rotated =
        state.triggers_as(&member).rotate_secret(organization, id, rotation.secret, overlap).await?;
    state.record_audit_entry(&member, organization, "endpoint.secret_rotated", id).await;
    tracing::info!(component = "api", endpoint_id = %id, by = member.actor_name(), "Signing secret rotated");
    Ok(data(to_response_with_secret(organization, rotated)))
}

/// Send a custom or sample test event to an endpoint immediately, bypassing the queue, and return the result.
#[utoipa::path(post, path = "/api/v1/endpoints/{id}/test", operation_id = "test_endpoint", tag = "triggers",
    params(("id" = String, Path, description = "The endpoint")), request_body = TestActionRequest, responses(
    (status = 200, description = "The outcome", body = ItemResponse<ActionTestResult>),
    (status = 404, description = "`ENDPOINT_NOT_FOUND`")))]
pub(super) async fn test(
    State(state): State<TriggerRoutes>,
    access: AccessControl,
    member: OrganizationPrincipal,
    PathParams(id): PathParams<Uuid>,
    written: TriggerRequestBody<TestActionRequest>,
) -> Result<Json<ItemResponse<ActionTestResult>>, ApiError> {
    let organization = state.authorize_endpoint_change(&member, id).await?;
    let TestActionRequest { event } = written.for_organization(organization)?;
    state.triggers.endpoint(organization, id).await?;
    let _permit = access.acquire_work_permit(LongWorkKind::Sends, organization).await?;
    let test = TestSendAction::Stored { owner: trigger_owner(id), action_id: id };
    let sent = state.deliveries.test_send_as(author_of(&member), organization, test, event).await;
    state.record_audit_entry(&member, organization, "endpoint.tested", id).await;
    tracing::info!(component = "api", endpoint_id = %id, by = member.actor_name(), "Endpoint tested");
    Ok(data(ActionTestResult::from(sent.map_err(TriggerError::from)?)))
}

/// Create a link to a page where the receiver's owner can view and resend the endpoint's messages without a credential. The only way
/// to revoke it before it expires is to delete the endpoint.
#[utoipa::path(post, path = "/api/v1/endpoints/{id}/link", operation_id = "link_endpoint", tag = "triggers",
    params(("id" = String, Path, description = "The endpoint")), request_body = CreateReceiverLinkRequest, responses(
    (status = 200, description = "The link", body = ItemResponse<ReceiverLinkResponse>),
    (status = 404, description = "`ENDPOINT_NOT_FOUND`")))]
pub(super) async fn link(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    PathParams(id): PathParams<Uuid>,
    written: TriggerRequestBody<CreateReceiverLinkRequest>,
) -> Result<Json<ItemResponse<ReceiverLinkResponse>>, ApiError> {
    let organization = state.authorize_endpoint_change(&member, id).await?;
    let CreateReceiverLinkRequest { valid_secs } = written.for_organization(organization)?;
    state.triggers.endpoint(organization, id).await?;
    let valid_secs = valid_secs.unwrap_or(DEFAULT_LINK_SECS);
    if !(1..=LINK_SECS_MAX).contains(&valid_secs) {
        return Err(ApiError::field("valid_secs", format!("is {valid_secs}; must be 1 to {LINK_SECS_MAX}")));
    }
    let now = state.line.clock.now();
    let ends_at = Timestamp::from_micros(now.micros() + valid_secs.cast_signed() * 1_000_000);
    let token = state.deliveries.seal_link(ReceiverLink { owner_id: id, expires_at: ends_at });
    let token = token.map_err(|problem| ApiError::new(Code::InternalError, problem))?;
    state.record_audit_entry(&member, organization, "endpoint.linked", id).await;
    tracing::info!(component = "api", endpoint_id = %id, %ends_at, by = member.actor_name(), "Link created for a receiver's owner");
    Ok(data(ReceiverLinkResponse { path: format!("/receiver/{token}"), ends_at }))
}

fn to_response(organization_id: TenantId, view: EndpointView) -> EndpointResponse {
    EndpointResponse { view, organization_id, signing_secret: None }
}

fn to_response_with_secret(organization_id: TenantId, created: EndpointWithSecret) -> EndpointResponse {
    EndpointResponse { signing_secret: created.secret, ..to_response(organization_id, created.endpoint) }
}
