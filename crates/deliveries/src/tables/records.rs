//! What a store keeps of jobs: what is to be delivered, every attempt, and the circuit breakers before destinations.
//! A job's row is the truth about it, also if Redis handed the job to a worker.
//!
//! [`ClaimedJob`] dereferences to [`JobRecord`] and that to [`NewJob`], so every field is read directly: `claimed.job_id`.

use std::ops::Deref;
use std::sync::Arc;

use bowline_types::{EventId, StreamId, TenantId, Timestamp};
use uuid::Uuid;

use crate::JobOwner;

/// The lowest priority of a job; what is kept of a lower one counts as this.
pub const PRIORITY_MIN: i32 = -10;

/// The highest priority of a job; what is kept of a higher one counts as this.
pub const PRIORITY_MAX: i32 = 10;

/// An action as it was given. Secrets are not in `config`.
#[derive(Debug, Clone, PartialEq)]
pub struct ActionRecord {
    /// Its name.
    pub action_id: Uuid,
    /// Its type, such as `rest`.
    pub action_type: String,
    /// Higher goes first.
    pub priority: i32,
    /// JSON text of an object.
    pub config: String,
    /// Its secrets, encrypted; the store has no key.
    pub sealed: Option<Vec<u8>>,
}

/// A job to be: one action of one owner for one occurrence. Its owner makes its id of these three, and it is the
/// idempotency key of every delivery.
#[derive(Debug, Clone, PartialEq)]
pub struct NewJob {
    /// Its id.
    pub job_id: Uuid,
    /// The owner.
    pub tenant_id: TenantId,
    /// The owner. The tables keep its id in `trigger_id`, the name that operators know.
    pub owner: JobOwner,
    /// The owner's action.
    pub action_id: Uuid,
    /// Its type, such as `rest`.
    pub action_type: String,
    /// Higher goes first among its tenant's, [`PRIORITY_MIN`] to [`PRIORITY_MAX`].
    pub priority: i32,
    /// The event's stream.
    pub stream: StreamId,
    /// Its number.
    pub sequence_number: u64,
    /// The event.
    pub event_id: EventId,
    /// The occurrence: the same for an event that comes back in another block after a reorganization.
    pub occurrence: Uuid,
    /// What templates may name, as JSON text of an object, which the jobs of one event share. A list in its place is
    /// the owner's: it names a large event, of which [`crate::JobOwners::event`] tells the text.
    pub event: Arc<str>,
}

/// Where a job is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum JobState {
    /// No worker has it; it may be due later.
    Waiting,
    /// A worker has it.
    Running,
    /// It was delivered.
    Succeeded,
    /// It was given up: a dead letter, until it is delivered again or purged.
    Dead,
    /// It will not be delivered: its event was taken back, or its owner deleted.
    Cancelled,
    /// Its owner is disabled: it waits again once the owner is enabled.
    Parked,
}

impl JobState {
    /// All of them.
    pub const ALL: [Self; 6] =
        [Self::Waiting, Self::Running, Self::Succeeded, Self::Dead, Self::Cancelled, Self::Parked];

    /// The word in the database and on the wire.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Dead => "dead",
            Self::Cancelled => "cancelled",
            Self::Parked => "parked",
        }
    }

    /// The state of that word.
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.as_str() == word)
    }
}

/// A job as it is kept.
#[derive(Debug, Clone, PartialEq)]
pub struct JobRecord {
    /// What it is.
    pub job: NewJob,
    /// Where it is.
    pub state: JobState,
    /// Its place among all jobs: lower goes first; among equal ones higher priority does.
    pub tag: u64,
    /// Attempts that were begun.
    pub attempts: u32,
    /// Attempts before its last redelivery: only later ones count against a limit.
    pub attempts_before: u32,
    /// Not before.
    pub due_at: Timestamp,
    /// When it was made.
    pub created_at: Timestamp,
    /// When it ended.
    pub ended_at: Option<Timestamp>,
    /// The last error, or the reason of its cancellation.
    pub last_error: Option<String>,
}

impl Deref for JobRecord {
    type Target = NewJob;

    fn deref(&self) -> &Self::Target {
        &self.job
    }
}

/// A job in a worker's hands. What the worker writes about it names the claim, and counts only while it is the
/// job's last one.
#[derive(Debug, Clone, PartialEq)]
pub struct ClaimedJob {
    /// The job.
    pub job: JobRecord,
    /// The claim's number within the job, from 1.
    pub claim: u32,
    /// Whether a process ended that had this job: the next one says so before it begins the job.
    pub is_unfinished: bool,
}

impl Deref for ClaimedJob {
    type Target = JobRecord;

    fn deref(&self) -> &Self::Target {
        &self.job
    }
}

/// Which jobs a worker wants.
#[derive(Debug, Clone)]
pub enum Claim {
    /// Those that are due, tenants in turns, each one's higher priority first: `limit` at most.
    Next {
        /// How many at most.
        limit: usize,
    },
    /// The same without the jobs of actions that the worker can't do.
    NextBut {
        /// How many at most.
        limit: usize,
        /// The actions.
        actions: Vec<Uuid>,
    },
    /// The same for jobs of some action types only.
    OfTypes {
        /// How many at most.
        limit: usize,
        /// The action types.
        types: Vec<&'static str>,
        /// The actions that the worker cannot perform.
        excluded: Vec<Uuid>,
    },
    /// The jobs of other tenants whose turn is near: the workers have these tenants' jobs in hand and can't begin them.
    Overtaking {
        /// How many at most.
        limit: usize,
        /// The tenants that are overtaken.
        tenants: Vec<TenantId>,
    },
    /// These, if they wait.
    These(Vec<Uuid>),
}

/// How an attempt ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptStatus {
    /// The receiver took it.
    Succeeded,
    /// It did not.
    Failed,
}

impl AttemptStatus {
    /// The word in the database and on the wire.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Succeeded => "success",
            Self::Failed => "failed",
        }
    }
}

/// One attempt at a delivery.
#[derive(Debug, Clone, PartialEq)]
pub struct AttemptRecord {
    /// The job.
    pub job_id: Uuid,
    /// Its number within the job, from 1.
    pub attempt: u32,
    /// How it ended.
    pub status: AttemptStatus,
    /// When it began.
    pub executed_at: Timestamp,
    /// Milliseconds that it took.
    pub duration_ms: u64,
    /// The HTTP status, if there was one.
    pub http_status: Option<u16>,
    /// The error, without secrets.
    pub error_message: Option<String>,
    /// The beginning of what the receiver answered.
    pub response_data: Option<String>,
    /// Host and port, or another short name of the receiver.
    pub destination: String,
    /// The worker that delivered.
    pub worker: String,
}

/// The end of a claim: the job's next state.
#[derive(Debug, Clone, PartialEq)]
pub enum JobEnd {
    /// It was delivered.
    Succeeded,
    /// It waits again, until then.
    Retry {
        /// Not before.
        due_at: Timestamp,
        /// Whether an attempt was made, and counts.
        counts: bool,
    },
    /// A circuit breaker kept the attempt from being made: it waits again, until then or until that breaker closes, and no
    /// attempt counts.
    Barred {
        /// Not before, unless the breaker closes.
        due_at: Timestamp,
        /// The breaker.
        by: BreakerKey,
    },
    /// It is a dead letter now.
    Dead,
    /// It will not be delivered.
    Cancelled,
}

/// A worker's report on one claimed job.
#[derive(Debug, Clone, PartialEq)]
pub struct JobReport {
    /// The job.
    pub job_id: Uuid,
    /// The claim.
    pub claim: u32,
    /// The new state.
    pub end: JobEnd,
    /// The attempt, if one was made.
    pub attempt: Option<AttemptRecord>,
    /// Why, if it did not succeed.
    pub error: Option<String>,
}

/// Which jobs to list or to act on.
#[derive(Debug, Clone, Default)]
pub struct JobFilter {
    /// Only of that organization.
    pub tenant_id: Option<TenantId>,
    /// Only in that state.
    pub state: Option<JobState>,
    /// Only of that owner.
    pub owner: Option<JobOwner>,
    /// Only for that event.
    pub event_id: Option<EventId>,
    /// Only that one.
    pub job_id: Option<Uuid>,
    /// Only made before that moment and id (descending order): where the page before ended.
    pub before: Option<(Timestamp, Uuid)>,
    /// Lists in the order of matching instead of newest first, after this creation time, sequence number and ID.
    pub after: Option<(Timestamp, u64, Uuid)>,
    /// Only made at that moment or later.
    pub since: Option<Timestamp>,
    /// How many at most.
    pub limit: usize,
    /// Without what templates may name, which may be large: `event` is empty.
    pub without_events: bool,
}

impl JobFilter {
    /// The columns of a listed job.
    pub(crate) fn columns(&self, all: &str) -> String {
        match self.without_events {
            true => all.replace(" event,", " '' AS event,"),
            false => all.to_owned(),
        }
    }
}

/// How full the queue is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueueDepth {
    /// Jobs that wait, due or not; counted up to a hundred thousand.
    pub waiting: u64,
    /// Jobs that are due.
    pub due: u64,
    /// Jobs in workers' hands.
    pub running: u64,
    /// Dead letters.
    pub dead: u64,
    /// When the job that has been due longest became due.
    pub oldest_due_at: Option<Timestamp>,
}

/// The separator of endpoint and organization in a breaker's key.
const OF: &str = " of ";

/// The destination or owner that a circuit breaker guards.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum BreakerKey {
    /// The deliveries of an owner.
    Owner(JobOwner),
    /// The deliveries of an organization's owners to an endpoint: [`BreakerKey::endpoint`] makes its text. Rows of earlier
    /// releases have a host in the endpoint's place.
    Destination(String),
}

impl BreakerKey {
    /// The breaker before an endpoint. Each organization has its own, so that one organization's failures block no other
    /// one.
    pub fn endpoint(tenant_id: TenantId, endpoint: &str) -> Self {
        Self::Destination(format!("{endpoint}{OF}{tenant_id}"))
    }

    /// The endpoint and its organization; none for an owner's breaker.
    pub fn as_endpoint(&self) -> Option<(&str, TenantId)> {
        let Self::Destination(text) = self else { return None };
        let (endpoint, tenant_id) = text.rsplit_once(OF)?;
        Some((endpoint, tenant_id.parse().ok()?))
    }

    /// Its name in the row of a job that it bars: `trigger:UUID`, or the endpoint and its organization.
    pub(crate) fn name(&self) -> String {
        match self {
            Self::Owner(owner) => format!("{}:{}", owner.kind, owner.id),
            Self::Destination(text) => text.clone(),
        }
    }
}

/// A circuit breaker's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum BreakerState {
    /// Everything passes.
    Closed,
    /// Nothing passes.
    Open,
    /// A few pass, to try it out.
    HalfOpen,
}

impl BreakerState {
    /// The word in the database and on the wire.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Open => "open",
            Self::HalfOpen => "half_open",
        }
    }

    /// The state of that word.
    pub fn parse(word: &str) -> Option<Self> {
        [Self::Closed, Self::Open, Self::HalfOpen].into_iter().find(|state| state.as_str() == word)
    }
}

/// A circuit breaker as it is kept. One that is closed without a failure may have no row.
#[derive(Debug, Clone, PartialEq)]
pub struct BreakerRecord {
    /// The destination or owner that it guards.
    pub key: BreakerKey,
    /// Its state.
    pub state: BreakerState,
    /// Failures in a row.
    pub failure_count: u32,
    /// The last one.
    pub last_failure_at: Option<Timestamp>,
    /// The last success that was written. Each success after a failure is written; others may not be.
    pub last_success_at: Option<Timestamp>,
    /// Since when it is open.
    pub opened_at: Option<Timestamp>,
    /// Deliveries that are trying it out.
    pub probes: u32,
    /// When it opens and closes.
    pub settings: BreakerSettings,
}

/// When a circuit breaker opens and closes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BreakerSettings {
    /// Failures in a row that open it, 1 to 1,000.
    pub failure_threshold: u32,
    /// Seconds until it is half open, 60 to 604,800.
    pub recovery_secs: u32,
    /// Deliveries that try out a half-open one, 1 to 10.
    pub half_open_calls_max: u32,
}

impl Default for BreakerSettings {
    fn default() -> Self {
        Self { failure_threshold: 10, recovery_secs: 60, half_open_calls_max: 1 }
    }
}

/// The effect of a delivery on a circuit breaker.
#[derive(Debug, Clone, PartialEq)]
pub struct BreakerReport {
    /// Which.
    pub key: BreakerKey,
    /// How the delivery ended.
    pub succeeded: bool,
    /// When it opens and closes, from now on.
    pub settings: BreakerSettings,
}
