//! Rules of the audit for jobs, attempts and circuit breakers, as SQL conditions for both engines.
//!
//! Each condition names rows that break a rule; it judges no delivery. A rule is one that every write keeps in one
//! transaction, so that a store in use has no such row either.

use bowline_types::StreamId;

/// Which rule is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum QueueFault {
    /// A job's state is unknown, or the rest of its row contradicts it: a waiting job with an end, a claim without a worker.
    State,
    /// A delivered job has no success on record since it was last delivered again.
    NoSuccess,
    /// An attempt belongs to no job, or its number is above its job's count.
    StrayAttempt,
    /// A job or a breaker names an owner of a kind that can't be one.
    Owner,
    /// A circuit breaker's row tells something else than its state.
    Breaker,
}

impl QueueFault {
    /// The expected state of the row, for the finding.
    pub const fn expected(self) -> &'static str {
        match self {
            Self::State => "a state consistent with the rest of the job's row",
            Self::NoSuccess => "a success among the attempts of a delivered job",
            Self::StrayAttempt => "an attempt that a job has begun",
            Self::Owner => "an owner kind of 1 to 20 lower-case letters",
            Self::Breaker => "a circuit breaker state consistent with its row",
        }
    }
}

/// A row that breaks a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueBreak {
    /// Which rule.
    pub fault: QueueFault,
    /// The job's stream and the number of its event; none of an attempt without a job, and of a breaker.
    pub place: Option<(StreamId, u64)>,
    /// Which row, for people.
    pub subject: String,
    /// The state that the row has.
    pub found: String,
}

/// Jobs `j` that break a rule.
pub(crate) const JOBS: [(QueueFault, &str); 2] = [
    (
        QueueFault::State,
        "j.state NOT IN ('waiting', 'running', 'succeeded', 'dead', 'cancelled', 'parked')
         OR (j.state IN ('succeeded', 'dead', 'cancelled')) <> (j.ended_at IS NOT NULL)
         OR (j.state = 'running' AND (j.worker IS NULL OR j.lease_until IS NULL OR j.claim < 1))
         OR j.attempts < 0 OR j.attempts_before < 0 OR j.attempts_before > j.attempts",
    ),
    (
        QueueFault::NoSuccess,
        "j.state = 'succeeded' AND NOT EXISTS (
             SELECT 1 FROM action_results r
             WHERE r.job_id = j.job_id AND r.status = 'success' AND r.attempt > j.attempts_before)",
    ),
];

/// Attempts `r`, with their job `j` if there is one, that break a rule.
pub(crate) const ATTEMPTS: &str = "j.job_id IS NULL OR r.attempt < 1 OR r.attempt > j.attempts";

/// Circuit breakers `b` that break a rule; `LARGER` is the engine's word for the larger of two.
pub(crate) const BREAKERS: &str =
    "b.state NOT IN ('closed', 'open', 'half_open') OR b.failure_count < 0 OR b.probes < 0
     OR (b.state = 'closed' AND b.opened_at IS NOT NULL)
     OR b.probes > (CASE WHEN b.state = 'half_open' THEN LARGER(b.half_open_calls_max, 1) ELSE 0 END)";
