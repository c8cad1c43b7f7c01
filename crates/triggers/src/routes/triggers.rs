//! Routes to create, change, list and delete triggers. Conditions and actions, circuit breakers and test runs
//! have their own modules.
//!
//! The `rules` module decides which definitions are valid. These routes check permissions and render the
//! response.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bowline_http::{
    ApiError, ItemResponse, OrganizationPrincipal, PageQuery, PaginatedResponse, PathParams,
    QueryStringParams, ResponseBudget, StreamingClient, data,
};
use bowline_store::Permission;
use bowline_types::TenantId;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use uuid::Uuid;

use super::trigger_pages::TriggerPageStreamer;
use super::written::TriggerRequestBody;
use super::{TriggerRoutes, authorize_actions};
use crate::rules;
use crate::{TriggerChanges, TriggerInput, TriggerListQuery, TriggerView};

/// The approximate maximum size of one trigger's conditions and actions.
pub(super) const TRIGGER_BYTES: usize = 1 << 20;

/// Trigger filters.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ListTriggersParams {
    /// Filter by whether the trigger is enabled.
    enabled: Option<bool>,
    /// Filter by chain.
    chain_id: Option<u64>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// The `next` value from the previous page, or the number of items to skip. Alias: `offset`.
    #[serde(default, alias = "offset")]
    cursor: u64,
}

/// Create a trigger with its conditions and actions.
#[utoipa::path(post, path = "/api/v1/triggers", operation_id = "create_trigger", tag = "triggers",
    params(("X-Organization-ID" = Option<String>, Header, description = "The organization (tenant) ID. Defaults to the credential's own; required if the credential covers all tenants")),
    request_body = TriggerInput,
    responses(
    (status = 201, description = "The trigger; secrets are masked", body = ItemResponse<TriggerResponse>),
    (status = 400, description = "`INVALID_TRIGGER`: `details` are `[{\"field\",\"problem\"}]`"),
    (status = 409, description = "`TOO_MANY_TRIGGERS`")))]
pub(super) async fn create(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    written: TriggerRequestBody<TriggerInput>,
) -> Result<(StatusCode, Json<ItemResponse<TriggerResponse>>), ApiError> {
    let organization = member.require_single_organization(Permission::Write)?;
    let input = written.for_organization(organization)?;
    authorize_actions(&member, &input.actions)?;
    let view = state.triggers_as(&member).create(organization, input).await?;
    state.record_audit_entry(&member, organization, "trigger.created", view.id).await;
    Ok((StatusCode::CREATED, data(to_response_with_warnings(organization, view))))
}

/// List an organization's triggers, oldest first.
#[utoipa::path(get, path = "/api/v1/triggers", operation_id = "list_triggers", tag = "triggers", params(ListTriggersParams), responses(
    (status = 200, description = "The page", body = PaginatedResponse<TriggerResponse>)))]
pub(super) async fn list(
    State(state): State<TriggerRoutes>,
    reader: StreamingClient,
    QueryStringParams(query): QueryStringParams<ListTriggersParams>,
) -> Result<Response, ApiError> {
    let page = PageQuery::new(query.limit, query.cursor);
    let (limit, offset) = page.bounds()?;
    let list = TriggerListQuery { enabled: query.enabled, chain_id: query.chain_id, offset, limit };
    let organization = OrganizationPrincipal::from_streaming_client(&reader)?
        .require_organization_or_all(Permission::Read)?;
    let triggers = reader.into_streaming_body(TriggerPageStreamer::new(state, organization, list)).await?;
    Ok(([(header::CONTENT_TYPE, "application/json")], triggers).into_response())
}

/// Retrieve a trigger.
#[utoipa::path(get, path = "/api/v1/triggers/{id}", operation_id = "get_trigger", tag = "triggers",
    params(("id" = String, Path, description = "The trigger")), responses(
    (status = 200, description = "The trigger, with its revision in the `ETag` header", body = ItemResponse<TriggerResponse>),
    (status = 404, description = "`TRIGGER_NOT_FOUND`")))]
pub(super) async fn get(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    PathParams(id): PathParams<Uuid>,
) -> Result<([(header::HeaderName, String); 1], Json<ItemResponse<TriggerResponse>>), ApiError> {
    budget.reserve(TRIGGER_BYTES).await?;
    let organization = state.organization_of(&member, Permission::Read, id).await?;
    let view = state.triggers.get(organization, id).await?;
    Ok(([(header::ETAG, format!("\"{}\"", view.revision))], data(to_response(organization, view))))
}

/// Update a trigger. Omitted fields are unchanged, and `null` removes the chain, registry or description. Conditions and actions, if
/// given, replace the existing lists; entries that include their `id` keep their state and secrets.
#[utoipa::path(put, path = "/api/v1/triggers/{id}", operation_id = "update_trigger", tag = "triggers", request_body = TriggerChanges,
    params(("id" = String, Path, description = "The trigger"),
        ("If-Match" = Option<String>, Header, description = "The expected current revision")), responses(
    (status = 200, description = "The updated trigger", body = ItemResponse<TriggerResponse>),
    (status = 400, description = "`INVALID_TRIGGER`: `details` are `[{\"field\",\"problem\"}]`"),
    (status = 404, description = "`TRIGGER_NOT_FOUND`"),
    (status = 409, description = "`TRIGGER_CHANGED`: the revision does not match `If-Match`")))]
pub(super) async fn update(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    PathParams(id): PathParams<Uuid>,
    headers: HeaderMap,
    written: TriggerRequestBody<TriggerChanges>,
) -> Result<Json<ItemResponse<TriggerResponse>>, ApiError> {
    let organization = state.authorize_change(&member, id).await?;
    let changes = written.for_organization(organization)?;
    authorize_actions(&member, changes.actions.as_deref().unwrap_or_default())?;
    let switch = TriggerChanges { enabled: changes.enabled, ..TriggerChanges::default() };
    let enabled = if switch == changes { switch.enabled } else { None };
    let done = audit_action_name(enabled, ["trigger.changed", "trigger.enabled", "trigger.disabled"]);
    let (view, parked) = state
        .triggers_as(&member)
        .change_and_count(organization, id, changes, expected_revision(&headers)?)
        .await?;
    state.record_audit_entry(&member, organization, done, id).await;
    let mut trigger = to_response_with_warnings(organization, view);
    if trigger.view.enabled {
        trigger.waiting_deliveries = Some(state.triggers.waiting_deliveries(id).await?);
    } else {
        trigger.parked_deliveries = Some(parked);
    }
    Ok(data(trigger))
}

/// Delete a trigger with its conditions' state and its waiting jobs.
#[utoipa::path(delete, path = "/api/v1/triggers/{id}", operation_id = "delete_trigger", tag = "triggers",
    params(("id" = String, Path, description = "The trigger")), responses(
    (status = 204, description = "The trigger was deleted"),
    (status = 404, description = "`TRIGGER_NOT_FOUND`")))]
pub(super) async fn delete(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    PathParams(id): PathParams<Uuid>,
) -> Result<StatusCode, ApiError> {
    let organization = state.authorize_change(&member, id).await?;
    state.triggers.delete(organization, id).await?;
    state.record_audit_entry(&member, organization, "trigger.deleted", id).await;
    tracing::info!(component = "api", trigger_id = %id, by = member.actor_name(), "Trigger deleted");
    Ok(StatusCode::NO_CONTENT)
}

/// A trigger with its organization.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Trigger)]
pub struct TriggerResponse {
    /// The trigger.
    #[serde(flatten)]
    pub view: TriggerView,
    /// The organization.
    #[schema(value_type = String, format = "uuid")]
    pub organization_id: TenantId,
    /// After an update to a disabled trigger: the deliveries parked until it is enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked_deliveries: Option<u64>,
    /// After an update to an enabled trigger: the deliveries that were waiting, up to 1,000. They are sent using this revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_deliveries: Option<u64>,
    /// After a create or update: conditions that can never match. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// Builds the response for a trigger.
pub(super) fn to_response(organization_id: TenantId, view: TriggerView) -> TriggerResponse {
    TriggerResponse {
        view,
        organization_id,
        parked_deliveries: None,
        waiting_deliveries: None,
        warnings: Vec::new(),
    }
}

fn to_response_with_warnings(organization_id: TenantId, view: TriggerView) -> TriggerResponse {
    let warnings = rules::warnings(view.registry.as_deref(), &view.conditions);
    TriggerResponse { warnings, ..to_response(organization_id, view) }
}

/// Chooses the action's name in the audit log. `enabled` is set only if the request changes nothing else, so
/// that an edit is never logged as a mere enable or disable.
pub(super) fn audit_action_name(
    enabled: Option<bool>,
    [changed, on, off]: [&'static str; 3],
) -> &'static str {
    match enabled {
        None => changed,
        Some(true) => on,
        Some(false) => off,
    }
}

/// Parses the expected revision from `If-Match`, if the request has one.
pub(super) fn expected_revision(headers: &HeaderMap) -> Result<Option<u64>, ApiError> {
    let Some(value) = headers.get(header::IF_MATCH) else { return Ok(None) };
    let text = value.to_str().unwrap_or_default().trim();
    if text == "*" {
        return Ok(None);
    }
    let revision = text.trim_start_matches("W/").trim_matches('"').parse();
    revision
        .map(Some)
        .map_err(|_| ApiError::field("If-Match", "is not a valid revision: use the `ETag` value"))
}
