//! Provides the delivery steps ("chapters") in the history of an event: each attempt made for its jobs, and
//! how each job ended. A viewer never sees another organization's jobs.

use std::sync::Arc;

use bowline_causation::calls::ACTION_INITIATOR;
use bowline_causation::work::{StoryWorkItem, WorkListPosition, WorkState};
use bowline_causation::{DeliveryIndex, DeliveryStatus};
use bowline_event_log::explain::{ExplainedEvent, LifecycleStep, LifecycleStepSource};
use bowline_runtime::async_trait;
use bowline_store::{Engine, EventLogStore, StoreError};
use bowline_types::{EventId, StreamId, TenantId, Timestamp};
use uuid::Uuid;

use crate::tables::{self, AttemptRecord, AttemptStatus, JobFilter, JobRecord, JobState, JobStore};

/// The maximum number of jobs reported for one event.
const JOBS_MAX: usize = 100;

/// The maximum number of jobs whose individual attempts are reported.
const JOBS_WITH_ATTEMPTS_MAX: usize = 20;

/// Provides the delivery steps of an event's history.
#[derive(Debug)]
pub struct DeliveryHistorySource {
    jobs: Arc<dyn JobStore>,
    engine: Engine,
}

impl DeliveryHistorySource {
    /// Creates the source for the jobs in `store`.
    pub fn new(store: &Arc<dyn EventLogStore>) -> Self {
        Self { jobs: tables::open(&store.engine()), engine: store.engine() }
    }
}

#[async_trait]
impl LifecycleStepSource for DeliveryHistorySource {
    async fn lifecycle_steps(&self, subject: &ExplainedEvent) -> Result<Vec<LifecycleStep>, StoreError> {
        let filter = JobFilter {
            tenant_id: subject.viewer,
            event_id: Some(subject.event.envelope.event_id),
            limit: JOBS_MAX,
            ..JobFilter::default()
        };
        let mut steps = Vec::new();
        let mut jobs = self.jobs.jobs(filter).await?;
        jobs.retain(|record| record.job.stream == subject.event.envelope.stream);
        for (index, job) in jobs.iter().rev().enumerate() {
            if index < JOBS_WITH_ATTEMPTS_MAX {
                let attempts = self.jobs.attempts(job.job_id).await?;
                steps.extend(attempts.iter().map(attempt_step));
            }
            steps.extend((!is_call_job(job)).then(|| delivery_step(job)));
        }
        Ok(steps)
    }
}

#[async_trait]
impl DeliveryIndex for DeliveryHistorySource {
    async fn event_of(&self, job_id: Uuid) -> Result<Option<(TenantId, StreamId, EventId)>, StoreError> {
        let filter =
            JobFilter { job_id: Some(job_id), limit: 1, without_events: true, ..JobFilter::default() };
        Ok(self
            .jobs
            .jobs(filter)
            .await?
            .pop()
            .map(|JobRecord { job, .. }| (job.tenant_id, job.stream, job.event_id)))
    }

    async fn jobs_for_event(
        &self,
        tenant_id: TenantId,
        event_id: EventId,
    ) -> Result<Vec<DeliveryStatus>, StoreError> {
        let tenant_id = Some(tenant_id);
        let event_id = Some(event_id);
        let filter =
            JobFilter { tenant_id, event_id, limit: JOBS_MAX, without_events: true, ..JobFilter::default() };
        let status = |record: JobRecord| DeliveryStatus {
            executes_call: is_call_job(&record),
            id: record.job.job_id,
            stream: record.job.stream,
            action_type: record.job.action_type,
            state: record.state.as_str(),
            error: if record.state != JobState::Succeeded { record.last_error } else { None },
        };
        Ok(self.jobs.jobs(filter).await?.into_iter().rev().map(status).collect())
    }

    async fn work_for_event(
        &self,
        tenant_id: TenantId,
        event_id: EventId,
    ) -> Result<Vec<StoryWorkItem>, StoreError> {
        let tenant_id = Some(tenant_id);
        let event_id = Some(event_id);
        let filter =
            JobFilter { tenant_id, event_id, limit: JOBS_MAX, without_events: true, ..JobFilter::default() };
        Ok(self.jobs.jobs(filter).await?.into_iter().map(to_work_item).collect())
    }

    async fn work(
        &self,
        tenant_id: Option<TenantId>,
        has_failed: bool,
        before: Option<WorkListPosition>,
        limit: usize,
    ) -> Result<Vec<StoryWorkItem>, StoreError> {
        let states: &[JobState] = if has_failed {
            &[JobState::Dead]
        } else {
            &[JobState::Parked, JobState::Waiting, JobState::Running]
        };
        let mut work = Vec::new();
        for state in states {
            let filter = JobFilter {
                tenant_id,
                state: Some(*state),
                before,
                limit,
                without_events: true,
                ..JobFilter::default()
            };
            work.extend(self.jobs.jobs(filter).await?.into_iter().map(to_work_item));
        }
        Ok(work)
    }

    async fn cancel_job(&self, job_id: Uuid, now: Timestamp) -> Result<bool, StoreError> {
        tables::control::skip(&self.engine, job_id, now).await
    }
}

/// Whether the job belongs to a call of a named action. A call's state is separate from its job's.
fn is_call_job(record: &JobRecord) -> bool {
    record.owner.kind.to_string() == ACTION_INITIATOR
}

fn to_work_item(record: JobRecord) -> StoryWorkItem {
    let id = record.job_id;
    let state = match record.state {
        _ if is_call_job(&record) => WorkState::Settled,
        JobState::Succeeded | JobState::Cancelled => WorkState::Settled,
        JobState::Waiting | JobState::Running | JobState::Parked => WorkState::Running,
        JobState::Dead => WorkState::Failed {
            message: format!(
                "{}: {}",
                record.action_type,
                record.last_error.as_deref().unwrap_or("no reason was recorded")
            ),
            fix: format!("bowline deliveries retry {id}"),
        },
    };
    let tenant_id = Some(record.tenant_id);
    let event = Some((record.stream, record.event_id));
    StoryWorkItem {
        kind: "delivery",
        id: id.to_string(),
        list_position: (record.created_at, id),
        tenant_id,
        event,
        call_id: None,
        state,
    }
}

fn attempt_step(attempt: &AttemptRecord) -> LifecycleStep {
    let AttemptRecord { attempt: number, destination, duration_ms, executed_at, .. } = attempt;
    let status = attempt.http_status.map(|status| format!(", HTTP {status}")).unwrap_or_default();
    let text = match attempt.status {
        AttemptStatus::Succeeded => {
            format!("attempt {number} to {destination} took {duration_ms} ms{status}")
        }
        AttemptStatus::Failed => {
            let why = attempt.error_message.as_deref().unwrap_or("no reason was recorded");
            format!("attempt {number} to {destination} failed after {duration_ms} ms{status}: {why}")
        }
    };
    // A failed attempt is reported as `done`, not `wrong`, because the job's step says whether the
    // delivery failed.
    LifecycleStep::done("attempted", Some(*executed_at), text)
        .with_detail("job_id", &attempt.job_id)
        .with_detail("attempt", *number)
        .with_detail("status", attempt.status.as_str())
        .with_detail("worker", &attempt.worker)
}

fn delivery_step(record: &JobRecord) -> LifecycleStep {
    let kind = &record.job.action_type;
    let why = record.last_error.as_deref().unwrap_or("no reason was recorded");
    let step = match record.state {
        JobState::Waiting => LifecycleStep::pending("delivered", format!("the {kind} job is waiting")),
        JobState::Parked => LifecycleStep::pending(
            "delivered",
            format!("the {kind} job is parked until its {} is enabled", record.job.owner.kind),
        ),
        JobState::Running => LifecycleStep::pending("delivered", format!("the {kind} job is running")),
        JobState::Succeeded => {
            LifecycleStep::done("delivered", record.ended_at, format!("the {kind} job was delivered"))
        }
        JobState::Dead => LifecycleStep::failed(
            "delivered",
            record.ended_at,
            format!("the {kind} job is a dead letter: {why}"),
        ),
        JobState::Cancelled => {
            LifecycleStep::done("delivered", record.ended_at, format!("the {kind} job was cancelled: {why}"))
        }
    };
    step.with_detail("job_id", &record.job.job_id)
        .with_detail(&format!("{}_id", record.job.owner.kind), &record.job.owner.id)
        .with_detail("action_id", &record.job.action_id)
        .with_detail("state", record.state.as_str())
        .with_detail("attempts", record.attempts)
}
