//! The part of an event's life after its jobs were made: each attempt, and how each job ended.
//! It shows a viewer nothing of another organization's jobs.

use std::sync::Arc;

use async_trait::async_trait;
use bowline_causation::{DeliveryIndex, DeliveryStatus};
use bowline_line::explain::{Chapter, ChapterSource, Subject};
use bowline_store::{LineStore, StoreError};
use bowline_types::{EventId, StreamId, TenantId};
use uuid::Uuid;

use crate::tables::{self, AttemptRecord, AttemptStatus, JobFilter, JobRecord, JobState, JobStore};

/// Jobs that are told of at most.
const JOBS_MAX: usize = 100;

/// Jobs whose every attempt is told.
const JOBS_WITH_ATTEMPTS_MAX: usize = 20;

/// The chapters of deliveries.
#[derive(Debug)]
pub struct DeliveryChapters {
    jobs: Arc<dyn JobStore>,
}

impl DeliveryChapters {
    /// Those of the jobs in `store`.
    pub fn new(store: &Arc<dyn LineStore>) -> Self {
        Self { jobs: tables::open(&store.engine()) }
    }
}

#[async_trait]
impl ChapterSource for DeliveryChapters {
    async fn tell(&self, subject: &Subject) -> Result<Vec<Chapter>, StoreError> {
        let filter = JobFilter {
            tenant_id: subject.viewer,
            event_id: Some(subject.event.envelope.event_id),
            limit: JOBS_MAX,
            ..JobFilter::default()
        };
        let mut chapters = Vec::new();
        let mut jobs = self.jobs.jobs(filter).await?;
        jobs.retain(|record| record.job.stream == subject.event.envelope.stream);
        for (index, job) in jobs.iter().rev().enumerate() {
            if index < JOBS_WITH_ATTEMPTS_MAX {
                let attempts = self.jobs.attempts(job.job_id).await?;
                chapters.extend(attempts.iter().map(attempted));
            }
            chapters.push(delivered(job));
        }
        Ok(chapters)
    }
}

#[async_trait]
impl DeliveryIndex for DeliveryChapters {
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

    async fn of_event(
        &self,
        tenant_id: TenantId,
        event_id: EventId,
    ) -> Result<Vec<DeliveryStatus>, StoreError> {
        let (tenant_id, event_id) = (Some(tenant_id), Some(event_id));
        let filter =
            JobFilter { tenant_id, event_id, limit: JOBS_MAX, without_events: true, ..JobFilter::default() };
        let status = |record: JobRecord| DeliveryStatus {
            id: record.job.job_id,
            stream: record.job.stream,
            action_type: record.job.action_type,
            state: record.state.as_str(),
            error: record.last_error.filter(|_| record.state != JobState::Succeeded),
        };
        Ok(self.jobs.jobs(filter).await?.into_iter().rev().map(status).collect())
    }
}

fn attempted(attempt: &AttemptRecord) -> Chapter {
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
    // A failed attempt is done, not wrong: the chapter of its job says whether the delivery failed.
    Chapter::done("attempted", Some(*executed_at), text)
        .with("job_id", &attempt.job_id)
        .with("attempt", *number)
        .with("status", attempt.status.as_str())
        .with("worker", &attempt.worker)
}

fn delivered(record: &JobRecord) -> Chapter {
    let kind = &record.job.action_type;
    let why = record.last_error.as_deref().unwrap_or("no reason was recorded");
    let chapter = match record.state {
        JobState::Waiting => Chapter::pending("delivered", format!("the {kind} job is waiting")),
        JobState::Parked => Chapter::pending(
            "delivered",
            format!("the {kind} job is parked until its {} is enabled", record.job.owner.kind),
        ),
        JobState::Running => Chapter::pending("delivered", format!("the {kind} job is running")),
        JobState::Succeeded => {
            Chapter::done("delivered", record.ended_at, format!("the {kind} job was delivered"))
        }
        JobState::Dead => {
            Chapter::wrong("delivered", record.ended_at, format!("the {kind} job is a dead letter: {why}"))
        }
        JobState::Cancelled => {
            Chapter::done("delivered", record.ended_at, format!("the {kind} job was cancelled: {why}"))
        }
    };
    chapter
        .with("job_id", &record.job.job_id)
        .with(&format!("{}_id", record.job.owner.kind), &record.job.owner.id)
        .with("action_id", &record.job.action_id)
        .with("state", record.state.as_str())
        .with("attempts", record.attempts)
}
