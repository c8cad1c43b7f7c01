//! Routes to list deliveries and their attempts, and to retry or purge them.
//!
//! A delivery is a job in the queue. These routes only read and update rows and deliver nothing themselves.
//! Redis, if configured, only mirrors the rows, so it is allowed to lag or be unavailable.

use axum::Json;
use axum::extract::State;
use bowline_deliveries::tables::ordering::HELD_UNTIL;
use bowline_deliveries::tables::{AttemptRecord, JobFilter, JobRecord, JobState};
use bowline_http::{
    ApiError, EmptyJsonBody, ItemResponse, JsonBody, OrganizationPrincipal, PathParams, QueryStringParams,
    ReadScope, ResponseBudget, data, json_or_text, limit, schemas,
};
use bowline_store::Permission;
use bowline_types::{Code, EventId, StreamId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};
use uuid::Uuid;

use super::TriggerRoutes;
use super::delivery_outcome::flag_execution;
use super::delivery_request::DeliveryRequest;
use crate::matching::load_event_text;
use crate::trigger_owner;

/// The default and maximum number of deliveries that one request retries or deletes.
pub(super) const BULK_DELIVERIES_MAX: usize = 1_000;

/// The memory reserved per listed delivery, which excludes its event.
pub(super) const LISTED_BYTES: usize = 4 << 10;

/// The memory reserved for one delivery with its event and attempts.
const DETAIL_BYTES: usize = 1 << 20;

/// Delivery filters.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DeliveryListQuery {
    /// Filter by state: waiting, running, succeeded, dead, cancelled or parked.
    state: Option<String>,
    /// Filter by trigger.
    trigger_id: Option<Uuid>,
    /// Filter by event.
    #[param(value_type = Option<String>, format = "uuid")]
    event_id: Option<EventId>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// The `next` value from the previous page.
    cursor: Option<String>,
}

/// The finished deliveries to retry or delete.
#[derive(Debug, Default, Deserialize, IntoParams, ToSchema)]
#[into_params(parameter_in = Query)]
#[serde(default, deny_unknown_fields)]
#[schema(as = DeliverySelection)]
pub(super) struct BulkDeliveryFilter {
    /// Filter by state: dead (the default), cancelled or succeeded.
    state: Option<String>,
    /// Filter by trigger.
    trigger_id: Option<Uuid>,
    /// Filter by event.
    #[param(value_type = Option<String>)]
    #[schema(value_type = Option<String>, format = "uuid")]
    event_id: Option<EventId>,
    /// The maximum number of deliveries. Defaults to 1,000.
    limit: Option<usize>,
}

/// A delivery: one action of a trigger for one occurrence.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Delivery {
    /// Its id, which is its idempotency key.
    pub id: Uuid,
    /// The organization.
    #[schema(value_type = String, format = "uuid")]
    pub organization_id: TenantId,
    /// The trigger, or the destination endpoint.
    pub trigger_id: Uuid,
    /// The action.
    pub action_id: Uuid,
    /// Its type, such as `rest`.
    pub action_type: String,
    /// Priority among the organization's deliveries; higher values run first.
    pub priority: i32,
    /// `waiting`, `running`, `succeeded`, `dead`, `cancelled` or `parked`.
    pub state: String,
    /// The number of attempts started.
    pub attempts: u32,
    /// The time of the next attempt.
    #[schema(value_type = String, format = "date-time")]
    pub due_at: Timestamp,
    /// The time at which the trigger fired.
    #[schema(value_type = String, format = "date-time")]
    pub created_at: Timestamp,
    /// When it finished.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub ended_at: Option<Timestamp>,
    /// The last error, or the reason for cancellation.
    pub last_error: Option<String>,
    /// Whether a dead or cancelled delivery may nevertheless have taken effect, so that its outcome is unknown.
    #[serde(default)]
    pub may_have_executed: bool,
    /// Whether it sends a named action's call, which has the same `id`. `trigger_id` then identifies no trigger.
    #[serde(default)]
    pub is_call: bool,
    /// The event.
    #[schema(value_type = String, format = "uuid")]
    pub event_id: EventId,
    /// The event's stream.
    #[schema(value_type = schemas::StreamIdSchema)]
    pub stream: StreamId,
    /// The event's sequence number.
    pub sequence_number: u64,
    /// An identifier that stays the same if the event reappears after a reorg.
    pub occurrence: Uuid,
    /// The event's fields for templates; absent in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<serde_json::Value>)]
    pub event: Option<Box<RawValue>>,
    /// The last 50 attempts; absent in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<Vec<DeliveryAttemptView>>,
    /// The reconstructed request; absent in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request: Option<DeliveryRequest>,
}

/// A delivery attempt.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Attempt)]
pub struct DeliveryAttemptView {
    /// Its number, from 1.
    pub attempt: u32,
    /// `success` or `failed`.
    pub status: String,
    /// When it started.
    #[schema(value_type = String, format = "date-time")]
    pub executed_at: Timestamp,
    /// The duration in milliseconds.
    pub duration_ms: u64,
    /// The receiver's HTTP status.
    pub http_status: Option<u16>,
    /// The error, with secrets removed.
    pub error_message: Option<String>,
    /// The beginning of the receiver's response.
    pub response_data: Option<String>,
    /// The receiver's short name.
    pub destination: String,
    /// The worker.
    pub worker: String,
}

/// A page of deliveries, the newest first.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DeliveryPage {
    /// The deliveries.
    pub data: Vec<Delivery>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
}

/// The requeued deliveries.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct RedeliveredJobs {
    /// Their ids.
    pub redelivered: Vec<Uuid>,
    /// The number of deliveries.
    pub count: usize,
    /// Whether there may be more.
    pub has_more: bool,
}

/// Deliveries that were deleted.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PurgedJobs {
    /// Their ids.
    pub purged: Vec<Uuid>,
    /// The number of deliveries.
    pub count: usize,
    /// Whether there may be more.
    pub has_more: bool,
}

/// List deliveries, newest first.
#[utoipa::path(get, path = "/api/v1/deliveries", operation_id = "list_deliveries", tag = "triggers", params(DeliveryListQuery), responses(
    (status = 200, description = "The page", body = DeliveryPage)))]
pub(super) async fn list(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<DeliveryListQuery>,
) -> Result<Json<DeliveryPage>, ApiError> {
    let tenant_id = member.require_organization_or_all(Permission::Read)?;
    let limit = limit(query.limit)?;
    budget.reserve(limit * LISTED_BYTES).await?;
    let filter = JobFilter {
        tenant_id,
        state: query.state.as_deref().map(parse_state).transpose()?,
        owner: query.trigger_id.map(trigger_owner),
        event_id: query.event_id,
        before: query.cursor.as_deref().map(parse_cursor).transpose()?,
        // Fetch one extra row to learn whether another page follows.
        limit: limit + 1,
        without_events: true,
        ..JobFilter::default()
    };
    page_of(&state, filter, limit, member.principal.scope).await.map(Json)
}

/// A page of jobs. The filter must ask for one more than `limit`. Jobs of other stores are omitted, so the page may be short.
pub(super) async fn page_of(
    state: &TriggerRoutes,
    filter: JobFilter,
    limit: usize,
    scope: ReadScope,
) -> Result<DeliveryPage, ApiError> {
    let mut jobs = state.triggers.jobs().jobs(filter).await?;
    let has_more = jobs.len() > limit;
    jobs.truncate(limit);
    let next = if has_more { jobs.last().map(format_cursor) } else { None };
    jobs.retain(|record| scope.includes_store(record.job.stream.store_id));
    let mut data: Vec<Delivery> = jobs.iter().map(delivery_summary).collect();
    for delivery in &mut data {
        flag_execution(state, delivery).await?;
    }
    Ok(DeliveryPage { data, next })
}

/// Retrieve a delivery, including the event as passed to templates and its last 50 attempts.
#[utoipa::path(get, path = "/api/v1/deliveries/{id}", operation_id = "get_delivery", tag = "triggers",
    params(("id" = String, Path, description = "The delivery ID, which is its idempotency key")), responses(
    (status = 200, description = "As in the list, with `event`, `log` and `request`", body = ItemResponse<Delivery>),
    (status = 404, description = "`DELIVERY_NOT_FOUND`")))]
pub(super) async fn get(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    PathParams(id): PathParams<Uuid>,
) -> Result<Json<ItemResponse<Delivery>>, ApiError> {
    let tenant_id = member.require_organization_or_all(Permission::Read)?;
    budget.reserve(DETAIL_BYTES).await?;
    let job = find(&state, tenant_id, id).await?;
    if !member.principal.scope.includes_store(job.stream.store_id) {
        return Err(ApiError::new(
            Code::DeliveryNotFound,
            format!("delivery {id} is not for an event of that store"),
        ));
    }
    let attempts = state.triggers.jobs().attempts(id).await?;
    let event = load_event_text(state.line.store.as_ref(), &job.job).await?;
    let event = Some(json_or_text(event.as_deref().unwrap_or(&job.event)));
    let log = Some(attempts.iter().map(attempt_view).collect());
    let mut delivery = delivery_summary(&job);
    let last = attempts.iter().max_by_key(|record| record.attempt);
    flag_execution(&state, &mut delivery).await?;
    let view = Box::pin(state.deliveries.reconstruct_request(job, last)).await?;
    let request = Some(DeliveryRequest::new(view, last.is_some()));
    Ok(data(Delivery { event, log, request, ..delivery }))
}

/// Retry a dead, cancelled or succeeded delivery with the same ID.
#[utoipa::path(post, path = "/api/v1/deliveries/{id}/redeliver", operation_id = "redeliver_delivery", tag = "triggers",
    params(("id" = String, Path, description = "The delivery")), request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "The requeued delivery", body = ItemResponse<Delivery>),
    (status = 404, description = "`DELIVERY_NOT_FOUND`"),
    (status = 409, description = "`DELIVERY_NOT_ENDED`: the delivery is waiting or in flight")))]
pub(super) async fn redeliver(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    PathParams(id): PathParams<Uuid>,
    _: EmptyJsonBody,
) -> Result<Json<ItemResponse<Delivery>>, ApiError> {
    let tenant_id = member.require_organization_or_all(Permission::Write)?;
    if find(&state, tenant_id, id).await?.owner.kind == bowline_deliveries::dispatch::CALL_OWNER {
        return Err(ApiError::field(
            "id",
            format!("belongs to a named action; use `bowline calls retry {id}`"),
        ));
    }
    let filter = JobFilter { tenant_id, job_id: Some(id), limit: 1, ..JobFilter::default() };
    let (again, _) = state.triggers.redeliver(filter).await?;
    if again.is_empty() {
        let message = format!("delivery {id} is waiting or in flight and cannot be retried");
        return Err(ApiError::new(Code::DeliveryNotEnded, message));
    }
    remove_redis_dead_letters(&state, &again).await;
    let job = find(&state, tenant_id, id).await?;
    state.record_audit_entry(&member, job.tenant_id, "delivery.repeated", id).await;
    tracing::info!(component = "api", job_id = %id, by = member.actor_name(), "Delivery requeued");
    Ok(data(delivery_summary(&job)))
}

/// Retry deliveries in bulk.
#[utoipa::path(post, path = "/api/v1/deliveries/redeliver", operation_id = "redeliver_deliveries", tag = "triggers", request_body = BulkDeliveryFilter, responses(
    (status = 200, description = "The requeued deliveries, oldest first", body = ItemResponse<RedeliveredJobs>)))]
pub(super) async fn redeliver_many(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    JsonBody(many): JsonBody<BulkDeliveryFilter>,
) -> Result<Json<ItemResponse<RedeliveredJobs>>, ApiError> {
    let tenant_id = member.require_organization_or_all(Permission::Write)?;
    let filter = many.into_job_filter(tenant_id, &[JobState::Dead, JobState::Cancelled])?;
    let limit = filter.limit;
    let (again, _) = state.triggers.redeliver(filter).await?;
    remove_redis_dead_letters(&state, &again).await;
    let subject = format!("{} deliveries", again.len());
    state
        .record_audit_entry(&member, tenant_id.unwrap_or(TenantId::NIL), "deliveries.repeated", subject)
        .await;
    tracing::info!(component = "api", count = again.len(), by = member.actor_name(), "Deliveries requeued");
    let count = again.len();
    Ok(data(RedeliveredJobs { redelivered: again, count, has_more: count == limit }))
}

/// Delete finished deliveries and their logs. Deleted deliveries cannot be retried.
#[utoipa::path(delete, path = "/api/v1/deliveries", operation_id = "purge_deliveries", tag = "triggers", params(BulkDeliveryFilter), responses(
    (status = 200, description = "The deleted deliveries", body = ItemResponse<PurgedJobs>),
    (status = 403, description = "The `admin` permission is required")))]
pub(super) async fn purge(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    QueryStringParams(many): QueryStringParams<BulkDeliveryFilter>,
) -> Result<Json<ItemResponse<PurgedJobs>>, ApiError> {
    let states = [JobState::Dead, JobState::Cancelled, JobState::Succeeded];
    let tenant_id = member.require_organization_or_all(Permission::Admin)?;
    let filter = many.into_job_filter(tenant_id, &states)?;
    let limit = filter.limit;
    let gone = state.triggers.jobs().purge_jobs(filter).await?;
    remove_redis_dead_letters(&state, &gone).await;
    let subject = format!("{} deliveries", gone.len());
    state.record_audit_entry(&member, tenant_id.unwrap_or(TenantId::NIL), "deliveries.purged", subject).await;
    tracing::info!(component = "api", count = gone.len(), by = member.actor_name(), "Deliveries purged");
    let count = gone.len();
    Ok(data(PurgedJobs { purged: gone, count, has_more: count == limit }))
}

impl BulkDeliveryFilter {
    /// Builds the job filter. The selected state must be one of `states`.
    fn into_job_filter(
        self,
        tenant_id: Option<TenantId>,
        states: &[JobState],
    ) -> Result<JobFilter, ApiError> {
        let state = self.state.as_deref().map(parse_state).transpose()?.unwrap_or(JobState::Dead);
        if !states.contains(&state) {
            let words: Vec<&str> = states.iter().map(|state| state.as_str()).collect();
            return Err(ApiError::field("state", format!("must be one of {}", words.join(", "))));
        }
        let limit = self.limit.unwrap_or(BULK_DELIVERIES_MAX);
        if !(1..=BULK_DELIVERIES_MAX).contains(&limit) {
            return Err(ApiError::field("limit", format!("is {limit}; must be 1 to {BULK_DELIVERIES_MAX}")));
        }
        let owner = self.trigger_id.map(trigger_owner);
        let event_id = self.event_id;
        Ok(JobFilter { tenant_id, state: Some(state), owner, event_id, limit, ..JobFilter::default() })
    }
}

/// Returns the delivery, provided that it belongs to the organization.
pub(super) async fn find(
    state: &TriggerRoutes,
    tenant_id: Option<TenantId>,
    id: Uuid,
) -> Result<JobRecord, ApiError> {
    let filter = JobFilter { tenant_id, job_id: Some(id), limit: 1, ..JobFilter::default() };
    let found = state.triggers.jobs().jobs(filter).await?.pop();
    found.ok_or_else(|| ApiError::new(Code::DeliveryNotFound, format!("there is no delivery {id}")))
}

/// Removes jobs from Redis's mirror of the dead letters. A failure only leaves the mirror out of date.
pub(super) async fn remove_redis_dead_letters(state: &TriggerRoutes, jobs: &[Uuid]) {
    if let (Some(redis), false) = (&state.redis, jobs.is_empty())
        && let Err(cause) = redis.remove_dead_letters(jobs).await
    {
        tracing::warn!(component = "api", %cause, "Redis still lists dead letters that no longer exist");
    }
}

pub(super) fn parse_state(name: &str) -> Result<JobState, ApiError> {
    JobState::parse(name).ok_or_else(|| {
        let words: Vec<&str> = JobState::ALL.iter().map(|state| state.as_str()).collect();
        ApiError::field("state", format!("unknown value `{name}`; expected one of {}", words.join(", ")))
    })
}

pub(super) fn format_cursor(job: &JobRecord) -> String {
    format!("{}-{}", job.created_at.micros(), job.job_id.simple())
}

pub(super) fn parse_cursor(text: &str) -> Result<(Timestamp, Uuid), ApiError> {
    let parts = text.split_once('-').and_then(|(micros, id)| Some((micros.parse().ok()?, id.parse().ok()?)));
    let (micros, id) =
        parts.ok_or_else(|| ApiError::field("cursor", "must be the `next` value of a previous page"))?;
    Ok((Timestamp::from_micros(micros), id))
}

/// A delivery without its event and its attempts.
pub(super) fn delivery_summary(record: &JobRecord) -> Delivery {
    let job = &record.job;
    let is_held = record.due_at == HELD_UNTIL;
    let reason = (is_held && record.state == JobState::Waiting)
        .then(|| "ORDERED: waiting for an earlier delivery with the same ordering key".to_owned());
    Delivery {
        id: job.job_id,
        organization_id: job.tenant_id,
        trigger_id: job.owner.id,
        action_id: job.action_id,
        action_type: job.action_type.clone(),
        priority: job.priority,
        state: record.state.as_str().to_owned(),
        attempts: record.attempts,
        due_at: if is_held { record.created_at } else { record.due_at },
        created_at: record.created_at,
        ended_at: record.ended_at,
        last_error: reason.or_else(|| record.last_error.clone()),
        may_have_executed: false,
        is_call: job.owner.kind == bowline_deliveries::dispatch::CALL_OWNER,
        event_id: job.event_id,
        stream: job.stream,
        sequence_number: job.sequence_number,
        occurrence: job.occurrence,
        event: None,
        log: None,
        request: None,
    }
}

pub(super) fn attempt_view(record: &AttemptRecord) -> DeliveryAttemptView {
    DeliveryAttemptView {
        attempt: record.attempt,
        status: record.status.as_str().to_owned(),
        executed_at: record.executed_at,
        duration_ms: record.duration_ms,
        http_status: record.http_status,
        error_message: record.error_message.clone(),
        response_data: record.response_data.clone(),
        destination: record.destination.clone(),
        worker: record.worker.clone(),
    }
}
