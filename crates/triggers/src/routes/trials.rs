//! Trying triggers out: on one event, on the events of the past; and what they remember.
//!
//! Nothing here changes anything; only the test of an action calls a receiver.

use axum::Json;
use axum::extract::State;
use bowline_deliveries::TestAttempt;
use bowline_http::{Access, AnswerRoom, ApiError, Data, List, Member, PathParams, Work, data, schemas};
use bowline_store::Permission;
use bowline_types::{Code, EventId, StoreId, StreamId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;
use uuid::Uuid;

use super::TriggerRoutes;
use super::written::Written;
use crate::{
    Backtest, BacktestQuery, ConditionState, EventRef, Explanation, Rule, TestSend, TriggerError,
    TriggerInput, trigger_owner,
};

/// Things that a trigger remembers, as far as they are shown.
const STATE_MAX: usize = 1_000;

/// Bytes of them as values: a state has many numbers.
const STATE_BYTES: usize = 4 << 20;

/// A stream by its two ids.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(deny_unknown_fields)]
struct Named {
    tenant_id: TenantId,
    store_id: StoreId,
}

/// An event to try a trigger on, and the trigger if it is not there yet.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = DryRunRequest)]
pub(super) struct DryRun {
    /// A trigger that is not there yet.
    trigger: Option<Box<TriggerInput>>,
    /// An event of the line.
    #[schema(value_type = Option<String>, format = "uuid")]
    event_id: Option<EventId>,
    /// Its stream; all that may hold it are searched if absent.
    #[schema(value_type = Option<schemas::Stream>)]
    stream: Option<Named>,
    /// The payload of a made-up event.
    #[schema(value_type = Option<Object>)]
    event: Option<Value>,
}

/// Events of the past to try a trigger on, and the trigger if it is not there yet.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct BacktestRequest {
    /// A trigger that is not there yet.
    trigger: Option<Box<TriggerInput>>,
    /// Only that stream; by default the trigger's chain, and without one every chain.
    #[schema(value_type = Option<schemas::Stream>)]
    stream: Option<Named>,
    /// Only events since that time.
    #[schema(value_type = Option<String>, format = "date-time")]
    since: Option<Timestamp>,
    /// Only events until that time.
    #[schema(value_type = Option<String>, format = "date-time")]
    until: Option<Timestamp>,
    /// Events to look at, at most.
    events_max: Option<u64>,
    /// Firings to list, at most.
    fired_max: Option<usize>,
    /// `cursor` of the answer before.
    cursor: Option<String>,
}

/// An event to test an action with.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ActionTestRequest)]
pub(super) struct Trial {
    /// The payload of a made-up event; a sample of one if absent.
    #[schema(value_type = Option<Object>)]
    pub(super) event: Option<Value>,
}

/// The outcome of a test of an action.
#[derive(Debug, Serialize, ToSchema)]
pub struct ActionTest {
    /// `success` or `failed`.
    pub status: String,
    /// A stable word for the fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// The fault.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The receiver's HTTP status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http_status: Option<u16>,
    /// The beginning of the receiver's answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response: Option<String>,
    /// The receiver's short name.
    pub destination: String,
    /// Milliseconds that it took.
    pub duration_ms: u64,
    /// The id that the receiver saw.
    pub job_id: Uuid,
}

/// Whether a trigger would fire on an event, and why or why not.
#[utoipa::path(post, path = "/api/v1/triggers/{id}/dry-run", operation_id = "dry_run_trigger", tag = "triggers",
    params(("id" = String, Path, description = "The trigger")),
    request_body = DryRun, responses(
    (status = 200, description = "Whether it would fire, and why", body = Data<Explanation>),
    (status = 404, description = "`TRIGGER_NOT_FOUND` or `EVENT_NOT_FOUND`")))]
pub(super) async fn dry_run(
    State(state): State<TriggerRoutes>,
    access: Access,
    member: Member,
    PathParams(id): PathParams<Uuid>,
    written: Written<DryRun>,
) -> Result<Json<Data<Explanation>>, ApiError> {
    let organization = state.organization_of(&member, Permission::Read, id).await?;
    let wanted = written.within(organization)?;
    if wanted.trigger.is_some() {
        return Err(needless("trigger", "POST /api/v1/triggers/dry-run"));
    }
    let event = wanted.event(&member)?;
    let _turn = access.turn(Work::Computes, organization).await?;
    Ok(data(state.triggers.dry_run(organization, Rule::Stored(id), event).await?))
}

/// The same for a trigger that is not there yet.
#[utoipa::path(post, path = "/api/v1/triggers/dry-run", operation_id = "dry_run_new_trigger", tag = "triggers",
    request_body = DryRun, responses(
    (status = 200, description = "As for a trigger that is there", body = Data<Explanation>),
    (status = 400, description = "`INVALID_TRIGGER`"),
    (status = 404, description = "`EVENT_NOT_FOUND`")))]
pub(super) async fn dry_run_given(
    State(state): State<TriggerRoutes>,
    access: Access,
    member: Member,
    written: Written<DryRun>,
) -> Result<Json<Data<Explanation>>, ApiError> {
    let organization = member.one(Permission::Read)?;
    let mut wanted = written.within(organization)?;
    let trigger = wanted.trigger.take().ok_or_else(|| missing("trigger"))?;
    let event = wanted.event(&member)?;
    let _turn = access.turn(Work::Computes, organization).await?;
    Ok(data(state.triggers.dry_run(organization, Rule::Given(trigger), event).await?))
}

/// When a trigger would have fired on the events of the past.
#[utoipa::path(post, path = "/api/v1/triggers/{id}/backtest", operation_id = "backtest_trigger", tag = "triggers",
    params(("id" = String, Path, description = "The trigger")),
    request_body = BacktestRequest, responses(
    (status = 200, description = "When it would have fired", body = Data<Backtest>),
    (status = 404, description = "`TRIGGER_NOT_FOUND`"),
    (status = 429, description = "`BACKTESTS_BUSY`: as many run as may at a time; `Retry-After` says when to come back")))]
pub(super) async fn backtest(
    State(state): State<TriggerRoutes>,
    member: Member,
    PathParams(id): PathParams<Uuid>,
    written: Written<BacktestRequest>,
) -> Result<Json<Data<Backtest>>, ApiError> {
    let organization = state.organization_of(&member, Permission::Read, id).await?;
    let wanted = written.within(organization)?;
    if wanted.trigger.is_some() {
        return Err(needless("trigger", "POST /api/v1/triggers/backtest"));
    }
    let query = wanted.query(&member)?;
    Ok(data(state.triggers.backtest(organization, Rule::Stored(id), query).await?))
}

/// The same for a trigger that is not there yet.
#[utoipa::path(post, path = "/api/v1/triggers/backtest", operation_id = "backtest_new_trigger", tag = "triggers",
    request_body = BacktestRequest, responses(
    (status = 200, description = "As for a trigger that is there", body = Data<Backtest>),
    (status = 400, description = "`INVALID_TRIGGER`"),
    (status = 429, description = "`BACKTESTS_BUSY`: as many run as may at a time; `Retry-After` says when to come back")))]
pub(super) async fn backtest_given(
    State(state): State<TriggerRoutes>,
    member: Member,
    written: Written<BacktestRequest>,
) -> Result<Json<Data<Backtest>>, ApiError> {
    let organization = member.one(Permission::Read)?;
    let mut wanted = written.within(organization)?;
    let trigger = wanted.trigger.take().ok_or_else(|| missing("trigger"))?;
    let query = wanted.query(&member)?;
    Ok(data(state.triggers.backtest(organization, Rule::Given(trigger), query).await?))
}

/// Carry an action out once, at once and outside of the queue, and say what became of it. With a made-up event, or
/// with a sample of one.
#[utoipa::path(post, path = "/api/v1/triggers/{id}/actions/{action_id}/test", operation_id = "test_action", tag = "triggers",
    params(("id" = String, Path, description = "The trigger"), ("action_id" = String, Path, description = "The action")),
    request_body = Trial, responses(
    (status = 200, description = "The outcome", body = Data<ActionTest>),
    (status = 404, description = "`TRIGGER_NOT_FOUND` or `TRIGGER_PART_NOT_FOUND`")))]
pub(super) async fn test(
    State(state): State<TriggerRoutes>,
    access: Access,
    member: Member,
    PathParams((trigger_id, action_id)): PathParams<(Uuid, Uuid)>,
    written: Written<Trial>,
) -> Result<Json<Data<TestAttempt>>, ApiError> {
    let organization = state.organization_of(&member, Permission::Write, trigger_id).await?;
    let Trial { event } = written.within(organization)?;
    // An action that hands events to an endpoint is sent by that one.
    let (owner_id, sent_id) = state.triggers.sender_of(organization, trigger_id, action_id).await?;
    let test = TestSend::Stored { owner: trigger_owner(owner_id), action_id: sent_id };
    let _turn = access.turn(Work::Sends, organization).await?;
    let _bulk_turn = access.bulk_turn(organization).await;
    let sent = state.deliveries.test_send(organization, test, event).await;
    let attempt = sent.map_err(TriggerError::from)?;
    state.record(&member, organization, "trigger.tested", trigger_id).await;
    tracing::info!(component = "api", %trigger_id, %action_id, by = member.who(), "Action tested");
    Ok(data(attempt))
}

/// The state of a trigger, by condition and agent.
#[utoipa::path(get, path = "/api/v1/triggers/{id}/state", operation_id = "trigger_state", tag = "triggers",
    params(("id" = String, Path, description = "The trigger")), responses(
    (status = 200, description = "1,000 at most, and fewer if they have more than a MiB", body = List<ConditionState>),
    (status = 404, description = "`TRIGGER_NOT_FOUND`")))]
pub(super) async fn state(
    State(state): State<TriggerRoutes>,
    member: Member,
    room: AnswerRoom,
    PathParams(id): PathParams<Uuid>,
) -> Result<Json<List<ConditionState>>, ApiError> {
    let organization = state.organization_of(&member, Permission::Read, id).await?;
    room.reserve(STATE_BYTES).await?;
    Ok(Json(List { data: state.triggers.trigger_state(organization, id, STATE_MAX).await? }))
}

impl DryRun {
    fn event(self, member: &Member) -> Result<EventRef, ApiError> {
        match (self.event_id, self.event) {
            (Some(event_id), None) => {
                Ok(EventRef::Stored { stream: readable(self.stream, member)?, event_id })
            }
            (None, Some(event)) => Ok(EventRef::Given(event)),
            _ => Err(missing("event_id")),
        }
    }
}

impl BacktestRequest {
    fn query(self, member: &Member) -> Result<BacktestQuery, ApiError> {
        let Self { since, until, events_max, fired_max, cursor, .. } = self;
        let stream = readable(self.stream, member)?;
        Ok(BacktestQuery { stream, since, until, events_max, fired_max, cursor })
    }
}

/// The stream, if the principal may read it; every principal may read the chains' streams.
fn readable(stream: Option<Named>, member: &Member) -> Result<Option<StreamId>, ApiError> {
    let Some(Named { tenant_id, store_id }) = stream else { return Ok(None) };
    let stream = StreamId::new(tenant_id, store_id);
    member.principal.require_stream(Permission::Read, stream)?;
    Ok(Some(stream))
}

fn missing(field: &str) -> ApiError {
    let problem = match field {
        "event_id" => "name an event by `event_id`, or give one as `event`, and not both",
        _ => "is missing",
    };
    ApiError::new(Code::MissingRequiredField, format!("{field}: {problem}"))
        .with_details(json!([{ "field": field, "problem": problem }]))
}

fn needless(field: &str, instead: &str) -> ApiError {
    let problem = format!("the path names the trigger; one that is not there yet is for {instead}");
    ApiError::new(Code::InvalidFieldValue, format!("{field}: {problem}"))
        .with_details(json!([{ "field": field, "problem": problem }]))
}
