//! Waits for, cancels and retries a story.
//!
//! A cancellation is durable before anything else happens, and every action checks for it before it starts. Work that passed
//! that check is reported as in flight. The remaining steps are idempotent, so repeating the request completes them.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use bowline_causation::calls::{ActionCallService, CallError, CallFilter, CallState, NamedActionCall};
use bowline_causation::{
    ActionKind, AutomationRegistry, CausationJournal, CausedBy, NewJournalEvent, STORY_IS_CANCELLED, names,
};
use bowline_http::{
    ApiError, AuditAction, EmptyJsonBody, JsonBody, LongPollLimit, OrganizationPrincipal, PathParams,
    ResponseBudget,
};
use bowline_runtime::ShutdownSignal;
use bowline_store::Permission;
use bowline_store::continuity::LastingChange;
use bowline_types::{Code, EventId, TenantId, public_tenant};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::carry::CANCELLATIONS;
use crate::status::{PAGE_CALLS, StoryProgress, StoryProgressReader, StoryStatus, open_approvals};
use crate::story::{PAYLOAD_BYTES_MAX, Story};

const REASON_BYTES_MAX: usize = 500;
const WAITING_MAX: usize = 256;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// A request to cancel a story.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = CancelStory)]
pub(crate) struct CancelStoryRequest {
    /// Up to 500 bytes. It is stored permanently.
    reason: Option<String>,
}

/// A story after its cancellation.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct CancelledStory {
    /// The ID of the first event.
    #[schema(value_type = String, format = "uuid")]
    pub id: EventId,
    /// The status.
    pub status: StoryStatus,
    /// The calls, deliveries and tool calls that may still take effect.
    pub in_flight: Vec<String>,
}

/// A story after its failed calls were requeued.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct RetriedStory {
    /// The ID of the first event.
    #[schema(value_type = String, format = "uuid")]
    pub id: EventId,
    /// The status.
    pub status: StoryStatus,
    /// The calls.
    pub retried: Vec<String>,
}

/// Tracks the requests that are long-polling a story.
#[derive(Clone)]
pub(crate) struct StoryWaiters {
    requests: LongPollLimit,
    /// Ends the waits at shutdown.
    pub(crate) shutdown: Arc<OnceLock<ShutdownSignal>>,
}

impl StoryWaiters {
    pub(crate) fn new() -> Self {
        Self { requests: LongPollLimit::new(WAITING_MAX), shutdown: Arc::default() }
    }

    /// Polls until the story has nothing pending or `time_max` has elapsed. No events are held between polls.
    pub(crate) async fn wait(
        &self,
        automation: &AutomationRegistry,
        viewer: Option<TenantId>,
        id: &str,
        budget: &ResponseBudget,
        time_max: Duration,
    ) -> Result<(), ApiError> {
        let _permit = self.requests.admit(viewer.unwrap_or(TenantId::NIL)).ok_or_else(|| {
            ApiError::new(
                Code::ServiceUnavailable,
                "this organization has too many requests waiting for stories",
            )
        })?;
        let shutdown = self.shutdown.get().cloned().unwrap_or_else(ShutdownSignal::new);
        let deadline = Instant::now() + time_max;
        let mut interval = POLL_INTERVAL_MIN;
        let mut previous = None;
        while Instant::now() < deadline && !shutdown.has_begun() {
            budget.reserve(PAYLOAD_BYTES_MAX).await?;
            let began = Instant::now();
            let (story, progress) = read(automation, viewer, id).await?;
            let status = progress.status();
            let steps = story.steps.len();
            let is_pending = status.is_pending() || (status == StoryStatus::Idle && progress.is_recent);
            drop((story, progress));
            budget.release();
            if is_pending {
                // A large story is polled less often.
                let wake = deadline.min(Instant::now() + interval.max(began.elapsed() * 4));
                tokio::time::timeout_at(wake, shutdown.begun()).await.ok();
                interval = POLL_INTERVAL_MAX.min(interval * 3 / 2);
                previous = None;
            } else if status != StoryStatus::Idle || previous.replace(steps) == Some(steps) {
                // Work can add a step and finish between the two reads of a poll, so a second poll must
                // confirm `idle`.
                break;
            }
        }
        Ok(())
    }
}

/// Cancel a story: its open approvals, unsent calls and waiting deliveries end, and no further action or tool call starts.
#[utoipa::path(post, path = "/api/v1/stories/{id}/cancel", operation_id = "cancel_story", tag = "stories",
    params(("id" = String, Path, description = "The ID of any step or call")), request_body = CancelStoryRequest, responses(
    (status = 200, description = "The cancelled story", body = CancelledStory),
    (status = 404, description = "`EVENT_NOT_FOUND`")))]
pub(crate) async fn cancel(
    State(automation): State<AutomationRegistry>,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    PathParams(id): PathParams<String>,
    JsonBody(CancelStoryRequest { reason }): JsonBody<CancelStoryRequest>,
) -> Result<Json<CancelledStory>, ApiError> {
    let viewer = member.require_organization_or_all(Permission::Admin)?;
    let journal = automation.journal();
    if reason
        .as_ref()
        .is_some_and(|reason| reason.len() > REASON_BYTES_MAX || reason.contains(char::is_control))
    {
        return Err(ApiError::field(
            "reason",
            format!("must be one line of at most {REASON_BYTES_MAX} bytes"),
        ));
    }
    budget.reserve(PAYLOAD_BYTES_MAX).await?;
    let story = Box::pin(Story::find_whole(&automation, viewer, &id)).await?;
    let tenant_id = story.tenant_id;
    let first = story.first().clone();
    if tenant_id == public_tenant() {
        return Err(ApiError::field("id", "is a public event; name the organization whose story to cancel"));
    }
    let payload = json!({ "story_id": story.id(), "reason": reason, "by": member.actor_name() });
    let event = NewJournalEvent::entry(
        (tenant_id, CausationJournal::cancellation_id(&first)),
        names::STORY_CANCELLED,
        &CausedBy::event(&first),
        payload,
    );
    journal.mark_cancellation(tenant_id).await?;
    journal.append(event).await.map_err(interrupted_error)?;
    let change = LastingChange::new(tenant_id, story.id(), (first.envelope.stream, first.envelope.event_id));
    change.save(&journal.line().store.engine(), CANCELLATIONS).await?;
    record_audit_action(journal, &member, &story, names::STORY_CANCELLED).await;
    drop(story);

    let story = Box::pin(Story::load_from_root(journal, tenant_id, first)).await?;
    let reason = reason
        .map_or_else(|| STORY_IS_CANCELLED.to_owned(), |reason| format!("{STORY_IS_CANCELLED}: {reason}"));
    let mut in_flight = Box::pin(cancel_pending_work(&automation, &story, &reason)).await?;
    let progress = StoryProgressReader::new(&automation, Some(tenant_id)).read(&story).await?;
    let tool_calls = progress.work.iter().filter(|work| work.kind == "tool_call" && work.call_id.is_none());
    in_flight.extend(tool_calls.map(|work| work.id.clone()));
    Ok(Json(CancelledStory {
        id: story.id(),
        status: progress.status(),
        in_flight: Vec::from_iter(in_flight),
    }))
}

/// Requeue a story's failed calls. Its other problems name their own remedies.
#[utoipa::path(post, path = "/api/v1/stories/{id}/retry", operation_id = "retry_story", tag = "stories",
    params(("id" = String, Path, description = "The ID of any step or call")),
    request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "The story", body = RetriedStory),
    (status = 400, description = "The story is cancelled"),
    (status = 404, description = "`EVENT_NOT_FOUND`")))]
pub(crate) async fn retry(
    State(automation): State<AutomationRegistry>,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    PathParams(id): PathParams<String>,
    _: EmptyJsonBody,
) -> Result<Json<RetriedStory>, ApiError> {
    let viewer = member.require_organization_or_all(Permission::Admin)?;
    budget.reserve(PAYLOAD_BYTES_MAX).await?;
    let (story, progress) = read(&automation, viewer, &id).await?;
    if progress.is_cancelled {
        return Err(ApiError::field("id", "belongs to a cancelled story, which cannot be retried"));
    }
    let mut retried = Vec::new();
    if let Some(calls) = automation.calls() {
        for call in calls_in(calls.as_ref(), &story, &[CallState::Failed]).await?.into_iter().rev() {
            match calls.retry(story.tenant_id, call.id).await {
                Ok(call) => retried.push(call.id.to_string()),
                Err(CallError::Interrupted(problem)) => return Err(interrupted_error(problem)),
                // Either the call has changed since it was listed, or it is still reported among the story's
                // problems.
                Err(_) => {}
            }
        }
    }
    record_audit_action(automation.journal(), &member, &story, "story.retried").await;
    let progress = StoryProgressReader::new(&automation, Some(story.tenant_id)).read(&story).await?;
    Ok(Json(RetriedStory { id: story.id(), status: progress.status(), retried }))
}

/// Loads the whole story that contains `id`, with its progress.
pub(crate) async fn read(
    automation: &AutomationRegistry,
    viewer: Option<TenantId>,
    id: &str,
) -> Result<(Story, StoryProgress), ApiError> {
    let story = Box::pin(Story::find_whole(automation, viewer, id)).await?;
    let progress = StoryProgressReader::new(automation, Some(story.tenant_id)).read(&story).await?;
    Ok((story, progress))
}

/// Cancels calls, queued deliveries and approvals. Returns the work that may still take effect.
async fn cancel_pending_work(
    automation: &AutomationRegistry,
    story: &Story,
    reason: &str,
) -> Result<BTreeSet<String>, ApiError> {
    let journal = automation.journal();
    let tenant_id = story.tenant_id;
    let mut in_flight = BTreeSet::new();
    if let Some(calls) = automation.calls() {
        let states = [CallState::AwaitingApproval, CallState::Waiting, CallState::Running, CallState::Failed];
        for call in calls_in(calls.as_ref(), story, &states).await? {
            let NamedActionCall { id, state, .. } = match calls.cancel(tenant_id, call.id, reason).await {
                // A damaged call must not block the rest of the cancellation. The cancellation check stops it
                // once it is repaired.
                Err(CallError::Damaged(_)) => NamedActionCall { state: CallState::Unknown, ..call },
                cancelled => cancelled.map_err(interrupted_error)?,
            };
            in_flight.extend((state.is_open() || state == CallState::Unknown).then(|| id.to_string()));
        }
    }
    if let Some(deliveries) = automation.deliveries() {
        let cancellation = journal.get(tenant_id, CausationJournal::cancellation_id(story.first())).await?;
        for (step, _) in &story.steps {
            // As in the gate, receivers are still told about the cancellation and its consequences.
            let is_report = cancellation
                .as_ref()
                .is_some_and(|cancellation| step.receipt.sequenced_at >= cancellation.receipt.sequenced_at);
            let mut jobs = deliveries.jobs_for_event(tenant_id, step.envelope.event_id).await?;
            jobs.retain(|job| {
                !job.executes_call
                    && job.stream == step.envelope.stream
                    && ["waiting", "parked", "running"].contains(&job.state)
            });
            for job in jobs {
                if is_report && ActionKind::parse(&job.action_type).is_none() {
                    continue;
                }
                let is_skipped = deliveries.cancel_job(job.id, journal.line().clock.now()).await?;
                if !is_skipped || journal.has_signed(tenant_id, EventId::new(job.id)).await? {
                    in_flight.insert(job.id.to_string());
                }
            }
        }
    }
    if let Some(approvals) = automation.approvals() {
        for id in open_approvals(story) {
            approvals.cancel(tenant_id, id.uuid(), reason).await.map_err(interrupted_error)?;
        }
    }
    Ok(in_flight)
}

async fn calls_in(
    calls: &dyn ActionCallService,
    story: &Story,
    states: &[CallState],
) -> Result<Vec<NamedActionCall>, ApiError> {
    let mut found: Vec<NamedActionCall> = Vec::new();
    loop {
        let before = found.last().map(|call| (call.created_at, call.id));
        let filter = CallFilter {
            states: states.to_vec(),
            story_id: Some(story.id()),
            before,
            limit: PAGE_CALLS,
            ..CallFilter::default()
        };
        let page = calls.list(story.tenant_id, filter).await.map_err(interrupted_error)?;
        let is_last = page.len() < PAGE_CALLS;
        found.extend(page);
        if is_last {
            return Ok(found);
        }
    }
}

async fn record_audit_action(
    journal: &CausationJournal,
    member: &OrganizationPrincipal,
    story: &Story,
    name: &'static str,
) {
    let line = journal.line();
    let action = AuditAction { tenant_id: story.tenant_id, name, subject: story.id().to_string() };
    member.principal.record_audit_entry(line.store.as_ref(), line.clock.now(), action).await;
}

fn interrupted_error(problem: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::OutcomeUnknown, format!("{problem}; repeat the request to complete it"))
}
