//! Decisions about jobs that both stores share: limits, the states that a change applies to, and texts that a row can hold.
//! Where a new job stands among those that wait is decided in `lanes`.

use bowline_types::Timestamp;

use crate::tables::records::{JobEnd, JobFilter, JobRecord, JobState};

/// Tags before and behind the highest claimed one among which a claim looks for jobs that overtake. A tenant's first job gets
/// the next tag, so no backlog is read.
pub(crate) const OVERTAKING_TAGS: i64 = 64;

/// Jobs whose time has come that one call makes ready at most.
pub(crate) const READIED_MAX: i64 = 1_000;

/// Jobs whose lease has run out that one call lets wait again at most.
pub(crate) const RECLAIMED_MAX: i64 = 1_000;

/// Jobs that one call gives up at most.
pub(crate) const GIVEN_UP_MAX: i64 = 1_000;

/// Jobs behind a breaker that closed which one call lets ask again at most.
pub(crate) const RELEASED_MAX: i64 = 5_000;

/// Jobs that are counted at most.
pub(crate) const COUNTED_MAX: i64 = 100_000;

/// Why a job waits again whose worker is gone.
pub(crate) const LEASE_RAN_OUT: &str = "the worker's lease ran out";

/// Why a job was given up whose organization has too many waiting ones.
pub(crate) fn tenant_queue_full(waiting_max: u64) -> String {
    format!("TENANT_QUEUE_FULL: the organization has more than {waiting_max} waiting jobs")
}

/// Why a job was given up that no circuit breaker let pass.
pub(crate) const BARRED_TOO_LONG: &str = "BARRED_TOO_LONG: its circuit breaker stayed open for too long";

/// Why a job was given up on which two processes ended.
pub(crate) const WORKER_DIED: &str =
    "WORKER_DIED: two consecutive processes exited or lost their database connection while running the job";

/// When new jobs are inserted, and whether they count as handed over from then on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Insertion {
    pub(crate) now: Timestamp,
    pub(crate) is_handed: bool,
}

/// The state that a report leads to.
pub(crate) fn state_after(end: &JobEnd) -> JobState {
    match end {
        JobEnd::Succeeded => JobState::Succeeded,
        JobEnd::Retry { .. } | JobEnd::Barred { .. } => JobState::Waiting,
        JobEnd::Dead => JobState::Dead,
        JobEnd::Cancelled => JobState::Cancelled,
    }
}

/// The states, as a list in SQL, whose jobs may be delivered again.
pub(crate) fn redelivered(filter: &JobFilter) -> &'static str {
    match (filter.state, filter.job_id) {
        (Some(JobState::Parked), _) => "'parked'",
        (Some(JobState::Succeeded), _) => "'succeeded'",
        (_, Some(_)) => "'dead', 'cancelled', 'succeeded'",
        (_, None) => "'dead', 'cancelled'",
    }
}

/// The states, as a list in SQL, of jobs that are over.
pub(crate) const ENDED: &str = "'succeeded', 'dead', 'cancelled'";

/// Of them, in SQL and as an index finds the oldest ones, those that are forgotten soon, and dead letters.
pub(crate) const OVER: [&str; 2] = ["state IN ('succeeded', 'cancelled')", "ended_at"];
pub(crate) const DEAD: [&str; 2] = ["state = 'dead'", "created_at"];

/// Sorts jobs as they are claimed.
pub(crate) fn in_order_of_claims(jobs: &mut [JobRecord]) {
    jobs.sort_by_key(claim_order);
}

/// Where a job stands among those that wait.
pub(crate) fn claim_order(record: &JobRecord) -> (u64, std::cmp::Reverse<i32>, uuid::Uuid) {
    (record.tag, std::cmp::Reverse(record.job.priority), record.job.job_id)
}

/// A report's changes of its job's row, beside the state.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Wait {
    /// When the job is due again; none if it is over.
    pub(crate) due_at: Option<Timestamp>,
    /// Whether the attempt that began with the claim does not count.
    pub(crate) is_given_back: bool,
    /// Whether a circuit breaker kept it from being made.
    pub(crate) is_barred: bool,
}

impl Wait {
    pub(crate) fn of(end: &JobEnd) -> Self {
        let over = Self { due_at: None, is_given_back: false, is_barred: false };
        match end {
            JobEnd::Retry { due_at, counts } => {
                Self { due_at: Some(*due_at), is_given_back: !counts, ..over }
            }
            JobEnd::Barred { due_at, .. } => {
                Self { due_at: Some(*due_at), is_given_back: true, is_barred: true }
            }
            JobEnd::Succeeded | JobEnd::Dead | JobEnd::Cancelled => over,
        }
    }
}

/// The breaker for which a job waits after a report, as its row names it.
pub(crate) fn barred_by(end: &JobEnd) -> Option<String> {
    match end {
        JobEnd::Barred { by, .. } => Some(by.name()),
        JobEnd::Succeeded | JobEnd::Retry { .. } | JobEnd::Dead | JobEnd::Cancelled => None,
    }
}

/// A text without what PostgreSQL can't keep: receivers answer with any bytes.
pub(crate) fn kept_text(text: &str) -> String {
    text.replace('\0', "\u{fffd}")
}
