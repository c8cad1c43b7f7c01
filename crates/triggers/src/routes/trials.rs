//! Routes for trying out triggers: dry runs on one event, back-tests on past events, test sends, and
//! inspection of condition state.
//!
//! None of them changes a trigger or its state, and only a test send contacts a receiver.

use axum::Json;
use axum::extract::State;
use bowline_deliveries::TestSendResult;
use bowline_http::{
    AccessControl, ApiError, ItemResponse, ListResponse, LongWorkKind, OrganizationPrincipal, PathParams,
    ResponseBudget, data, schemas,
};
use bowline_store::Permission;
use bowline_types::{Code, EventId, StoreId, StreamId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;
use uuid::Uuid;

use super::written::TriggerRequestBody;
use super::{TriggerRoutes, author_of};
use crate::rules;
use crate::{
    Backtest, BacktestQuery, ConditionState, DryRunEvent, DryRunTrigger, Explanation, TestSendAction,
    TriggerError, TriggerInput, trigger_owner,
};

/// The maximum number of state entries returned.
const STATE_ENTRIES_MAX: usize = 1_000;

/// The memory reserved for those entries once parsed. A state can contain many numbers.
const STATE_BYTES: usize = 4 << 20;

/// A stream, identified by its tenant and store.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
struct StreamSelector {
    tenant_id: TenantId,
    store_id: StoreId,
}

/// The event for a dry run, and the trigger if it is unsaved.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = DryRunRequest)]
pub(super) struct DryRunRequestBody {
    /// An unsaved trigger definition.
    trigger: Option<Box<TriggerInput>>,
    /// An event in the event log.
    #[schema(value_type = Option<String>, format = "uuid")]
    event_id: Option<EventId>,
    /// The event's stream. If omitted, all streams that could contain it are searched.
    #[schema(value_type = Option<schemas::StreamIdSchema>)]
    stream: Option<StreamSelector>,
    /// The payload of a custom test event.
    #[schema(value_type = Option<Object>)]
    event: Option<Value>,
}

/// The result of a dry run.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DryRunResult {
    /// Whether the trigger would fire, and why.
    #[serde(flatten)]
    pub explanation: Explanation,
    /// Conditions that can never match. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The past events for a back-test, and the trigger if it is unsaved.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct BacktestRequest {
    /// An unsaved trigger definition.
    trigger: Option<Box<TriggerInput>>,
    /// The stream. Defaults to the trigger's chain, or to all chains if it has none.
    #[schema(value_type = Option<schemas::StreamIdSchema>)]
    stream: Option<StreamSelector>,
    /// Only events since that time.
    #[schema(value_type = Option<String>, format = "date-time")]
    since: Option<Timestamp>,
    /// Only events until that time.
    #[schema(value_type = Option<String>, format = "date-time")]
    until: Option<Timestamp>,
    /// The maximum number of events to scan.
    events_max: Option<u64>,
    /// The maximum number of firings to list.
    fired_max: Option<usize>,
    /// The `cursor` value from the previous response.
    cursor: Option<String>,
}

/// An event to test an action with.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ActionTestRequest)]
pub(super) struct TestActionRequest {
    /// The payload of a custom test event. Defaults to a sample event.
    #[schema(value_type = Option<Object>)]
    pub(super) event: Option<Value>,
}

/// The outcome of a test of an action.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ActionTest)]
pub struct ActionTestResult {
    /// `success` or `failed`.
    pub status: String,
    /// A stable error code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The error message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The receiver's HTTP status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http_status: Option<u16>,
    /// The beginning of the receiver's response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response: Option<String>,
    /// The receiver's short name.
    pub destination: String,
    /// The duration in milliseconds.
    pub duration_ms: u64,
    /// The ID sent to the receiver.
    pub job_id: Uuid,
}

/// Check whether a trigger would fire on an event, and explain why.
#[utoipa::path(post, path = "/api/v1/triggers/{id}/dry-run", operation_id = "dry_run_trigger", tag = "triggers",
    params(("id" = String, Path, description = "The trigger")),
    request_body = DryRunRequestBody, responses(
    (status = 200, description = "Whether it would fire, and why", body = ItemResponse<DryRunResult>),
    (status = 404, description = "`TRIGGER_NOT_FOUND` or `EVENT_NOT_FOUND`")))]
pub(super) async fn dry_run(
    State(state): State<TriggerRoutes>,
    access: AccessControl,
    member: OrganizationPrincipal,
    PathParams(id): PathParams<Uuid>,
    written: TriggerRequestBody<DryRunRequestBody>,
) -> Result<Json<ItemResponse<DryRunResult>>, ApiError> {
    let organization = state.organization_of(&member, Permission::Read, id).await?;
    let wanted = written.for_organization(organization)?;
    if wanted.trigger.is_some() {
        return Err(unexpected_field_error("trigger", "POST /api/v1/triggers/dry-run"));
    }
    let event = wanted.into_event(&member)?;
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, organization).await?;
    let trigger = state.triggers.get(organization, id).await?;
    let warnings = rules::warnings(trigger.registry.as_deref(), &trigger.conditions);
    let explanation = state.triggers.dry_run(organization, DryRunTrigger::Stored(id), event).await?;
    Ok(data(DryRunResult { explanation, warnings }))
}

/// Run this test on an unsaved trigger definition.
#[utoipa::path(post, path = "/api/v1/triggers/dry-run", operation_id = "dry_run_new_trigger", tag = "triggers",
    request_body = DryRunRequestBody, responses(
    (status = 200, description = "The same response as for a saved trigger", body = ItemResponse<DryRunResult>),
    (status = 400, description = "`INVALID_TRIGGER`"),
    (status = 404, description = "`EVENT_NOT_FOUND`")))]
pub(super) async fn dry_run_given(
    State(state): State<TriggerRoutes>,
    access: AccessControl,
    member: OrganizationPrincipal,
    written: TriggerRequestBody<DryRunRequestBody>,
) -> Result<Json<ItemResponse<DryRunResult>>, ApiError> {
    let organization = member.require_single_organization(Permission::Read)?;
    let mut wanted = written.for_organization(organization)?;
    let trigger = wanted.trigger.take().ok_or_else(|| missing_field_error("trigger"))?;
    let event = wanted.into_event(&member)?;
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, organization).await?;
    let trigger = Box::new(trigger.expanded());
    let warnings = rules::warnings(trigger.registry.as_deref(), &trigger.conditions);
    let explanation = state.triggers.dry_run(organization, DryRunTrigger::Given(trigger), event).await?;
    Ok(data(DryRunResult { explanation, warnings }))
}

/// Back-test a trigger to see when it would have fired on past events.
#[utoipa::path(post, path = "/api/v1/triggers/{id}/backtest", operation_id = "backtest_trigger", tag = "triggers",
    params(("id" = String, Path, description = "The trigger")),
    request_body = BacktestRequest, responses(
    (status = 200, description = "When it would have fired", body = ItemResponse<Backtest>),
    (status = 404, description = "`TRIGGER_NOT_FOUND`"),
    (status = 429, description = "`BACKTESTS_BUSY`: the concurrency limit is reached; retry after `Retry-After`")))]
pub(super) async fn backtest(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    PathParams(id): PathParams<Uuid>,
    written: TriggerRequestBody<BacktestRequest>,
) -> Result<Json<ItemResponse<Backtest>>, ApiError> {
    let organization = state.organization_of(&member, Permission::Read, id).await?;
    let wanted = written.for_organization(organization)?;
    if wanted.trigger.is_some() {
        return Err(unexpected_field_error("trigger", "POST /api/v1/triggers/backtest"));
    }
    let query = wanted.into_query(&member)?;
    Ok(data(state.triggers.backtest(organization, DryRunTrigger::Stored(id), query).await?))
}

/// Run this test on an unsaved trigger definition.
#[utoipa::path(post, path = "/api/v1/triggers/backtest", operation_id = "backtest_new_trigger", tag = "triggers",
    request_body = BacktestRequest, responses(
    (status = 200, description = "The same response as for a saved trigger", body = ItemResponse<Backtest>),
    (status = 400, description = "`INVALID_TRIGGER`"),
    (status = 429, description = "`BACKTESTS_BUSY`: the concurrency limit is reached; retry after `Retry-After`")))]
pub(super) async fn backtest_given(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    written: TriggerRequestBody<BacktestRequest>,
) -> Result<Json<ItemResponse<Backtest>>, ApiError> {
    let organization = member.require_single_organization(Permission::Read)?;
    let mut wanted = written.for_organization(organization)?;
    let trigger = wanted.trigger.take().ok_or_else(|| missing_field_error("trigger"))?;
    let query = wanted.into_query(&member)?;
    Ok(data(state.triggers.backtest(organization, DryRunTrigger::Given(trigger), query).await?))
}

/// Run an action once with a custom or sample event, immediately and bypassing the queue, and return the result.
#[utoipa::path(post, path = "/api/v1/triggers/{id}/actions/{action_id}/test", operation_id = "test_action", tag = "triggers",
    params(("id" = String, Path, description = "The trigger"), ("action_id" = String, Path, description = "The action")),
    request_body = TestActionRequest, responses(
    (status = 200, description = "The outcome", body = ItemResponse<ActionTestResult>),
    (status = 404, description = "`TRIGGER_NOT_FOUND` or `TRIGGER_PART_NOT_FOUND`")))]
pub(super) async fn test(
    State(state): State<TriggerRoutes>,
    access: AccessControl,
    member: OrganizationPrincipal,
    PathParams((trigger_id, action_id)): PathParams<(Uuid, Uuid)>,
    written: TriggerRequestBody<TestActionRequest>,
) -> Result<Json<ItemResponse<ActionTestResult>>, ApiError> {
    let organization = state.authorize_change(&member, trigger_id).await?;
    let TestActionRequest { event } = written.for_organization(organization)?;
    // An action that forwards events to an endpoint is sent by that endpoint.
    let (owner_id, sent_id) = state.triggers.sender_of(organization, trigger_id, action_id).await?;
    let test = TestSendAction::Stored { owner: trigger_owner(owner_id), action_id: sent_id };
    let _permit = access.acquire_work_permit(LongWorkKind::Sends, organization).await?;
    let _bulk_permit = access.acquire_bulk_permit(organization).await;
    let sent = state.deliveries.test_send_as(author_of(&member), organization, test, event).await;
    let attempt = sent.map_err(TriggerError::from)?;
    state.record_audit_entry(&member, organization, "trigger.tested", trigger_id).await;
    tracing::info!(component = "api", %trigger_id, %action_id, by = member.actor_name(), "Action tested");
    Ok(data(ActionTestResult::from(attempt)))
}

/// Retrieve a trigger's state, by condition and agent.
#[utoipa::path(get, path = "/api/v1/triggers/{id}/state", operation_id = "trigger_state", tag = "triggers",
    params(("id" = String, Path, description = "The trigger")), responses(
    (status = 200, description = "Up to 1,000 entries; fewer if they exceed 1 MiB", body = ListResponse<ConditionState>),
    (status = 404, description = "`TRIGGER_NOT_FOUND`")))]
pub(super) async fn state(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    PathParams(id): PathParams<Uuid>,
) -> Result<Json<ListResponse<ConditionState>>, ApiError> {
    let organization = state.organization_of(&member, Permission::Read, id).await?;
    budget.reserve(STATE_BYTES).await?;
    Ok(Json(ListResponse { data: state.triggers.trigger_state(organization, id, STATE_ENTRIES_MAX).await? }))
}

impl From<TestSendResult> for ActionTestResult {
    fn from(attempt: TestSendResult) -> Self {
        let TestSendResult { status, code, error, http_status, response, destination, duration_ms, job_id } =
            attempt;
        let status = status.to_owned();
        let code = code.map(str::to_owned);
        Self { status, code, error, http_status, response, destination, duration_ms, job_id }
    }
}

impl DryRunRequestBody {
    fn into_event(self, member: &OrganizationPrincipal) -> Result<DryRunEvent, ApiError> {
        match (self.event_id, self.event) {
            (Some(event_id), None) => {
                Ok(DryRunEvent::Stored { stream: authorize_stream(self.stream, member)?, event_id })
            }
            (None, Some(event)) => Ok(DryRunEvent::Given(event)),
            _ => Err(missing_field_error("event_id")),
        }
    }
}

impl BacktestRequest {
    fn into_query(self, member: &OrganizationPrincipal) -> Result<BacktestQuery, ApiError> {
        let Self { since, until, events_max, fired_max, cursor, .. } = self;
        let stream = authorize_stream(self.stream, member)?;
        Ok(BacktestQuery { stream, since, until, events_max, fired_max, cursor })
    }
}

/// The stream, if the principal may read it; every principal may read the chains' streams.
fn authorize_stream(
    stream: Option<StreamSelector>,
    member: &OrganizationPrincipal,
) -> Result<Option<StreamId>, ApiError> {
    let Some(StreamSelector { tenant_id, store_id }) = stream else { return Ok(None) };
    let stream = StreamId::new(tenant_id, store_id);
    member.principal.require_stream(Permission::Read, stream)?;
    Ok(Some(stream))
}

fn missing_field_error(field: &str) -> ApiError {
    let problem = match field {
        "event_id" => "specify exactly one of `event_id` and `event`",
        _ => "is missing",
    };
    ApiError::new(Code::MissingRequiredField, format!("{field}: {problem}"))
        .with_details(json!([{ "field": field, "problem": problem }]))
}

fn unexpected_field_error(field: &str, instead: &str) -> ApiError {
    let problem = format!("the path already identifies the trigger; for an unsaved trigger, use {instead}");
    ApiError::new(Code::InvalidFieldValue, format!("{field}: {problem}"))
        .with_details(json!([{ "field": field, "problem": problem }]))
}
