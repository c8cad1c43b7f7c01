//! The storage contract for jobs. The table is the source of truth, even if a queue engine distributes jobs
//! to workers.
//!
//! A job's row records whether it is waiting, which worker has it and how it ended. A faster queue engine
//! (Redis) carries only IDs, and a worker owns a job only when the row says so.

pub(crate) mod audit;
mod breaking;
pub mod control;
mod enqueue;
mod facts;
mod jobs;
mod lanes;
pub mod ordering;
pub(crate) mod partial_emails;
pub(crate) mod postgres;
mod queueing;
mod records;
pub(crate) mod sqlite;
mod surveys;
pub mod traces;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bowline_outbound::owner::JobOwner;
use bowline_runtime::async_trait;
use bowline_store::{ChangeEpochs, ChangeKind, Engine, StoreError, SubsystemMigrations, migrations};
use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

pub use self::enqueue::{
    FairQueueTagLock, cancel_retracted, cancel_waiting, delete_breaker, insert, insert_handed_over,
    lock_tags, retract_sent, try_lock_tags,
};
pub(crate) use self::facts::DESTINATION;
pub use self::facts::{DestinationFacts, JobQueueFacts, OpenBreaker, QueueFacts};
pub use self::records::{
    ActionRecord, AttemptRecord, AttemptStatus, BreakerKey, BreakerRecord, BreakerReport, BreakerSettings,
    BreakerState, ClaimedJob, JobClaimRequest, JobFilter, JobOutcome, JobRecord, JobReport, JobState, NewJob,
    PRIORITY_MAX, PRIORITY_MIN, QueueDepth,
};

/// The change epoch that workers wait on. It advances when jobs may have become due, except for jobs that
/// their owner pushes to Redis.
pub const JOBS: ChangeKind = ChangeKind::new("jobs");

/// The change epoch of the circuit breakers that guard deliveries.
pub const BREAKERS: ChangeKind = ChangeKind::new("breakers");

/// The maximum number of attempts read for one job. A receiver's owner can request any number of
/// redeliveries.
pub const ATTEMPTS_SHOWN_MAX: i64 = 50;

/// The migrations for the tables of jobs, attempts and breakers.
pub const MIGRATIONS: SubsystemMigrations = SubsystemMigrations {
    subsystem: "deliveries",
    migrations: migrations![
        13 "0013_jobs",
        15 "0015_queue_order",
        16 "0016_stalled_jobs",
        17 "0017_job_owners",
        21 "0021_unfinished_jobs",
        35 "0035_jobs_of_tenant",
        36 "0036_barred_by",
        46 "0046_event_traces",
        59 "0059_breaker_successes",
        72 "0072_parked_by_owner",
        78 "0078_delivery_order_min_75",
    ],
};

/// Returns the job store for a database.
pub fn open(engine: &Engine) -> Arc<dyn JobStore> {
    Arc::new(jobs::SqlJobStore(engine.clone()))
}

/// Durable storage for jobs, their attempts and circuit breakers.
///
/// `now` is the timestamp written to rows. Leases use the store's own clock, so that a worker with a wrong
/// clock neither loses its jobs nor takes those of others. For PostgreSQL that is the server's clock. SQLite
/// is used by a single process, and `now` is its clock.
#[async_trait]
pub trait JobStore: Debug + Send + Sync + 'static {
    /// Returns the change epochs that this process has observed, including [`JOBS`] and [`BREAKERS`].
    fn changes(&self) -> &ChangeEpochs;

    /// Leases waiting jobs to `worker` for `lease`, in one transaction. Two workers never get the same job.
    ///
    /// A tenant with many jobs, of any priority, does not delay other tenants. On insertion a job gets a tag
    /// that is one more than the larger of two values: its tenant's last tag at that priority or higher, and
    /// the highest tag claimed so far. Jobs are claimed by tag and then by priority (`lanes`).
    async fn claim_jobs(
        &self,
        claim: JobClaimRequest,
        worker: &str,
        lease: Duration,
        now: Timestamp,
    ) -> Result<Vec<ClaimedJob>, StoreError>;

    /// Records the outcomes of claimed jobs and their attempts, in one transaction. If a report's claim is
    /// not the job's latest, only its attempt is stored. Returns the jobs whose reports were applied.
    async fn report_jobs(&self, reports: Vec<JobReport>, now: Timestamp) -> Result<Vec<Uuid>, StoreError>;

    /// Extends those claims that are still held and have at most half of `lease` left, and returns all claims
    /// that are still held. A claim that is not returned has been lost, and another worker may have its job.
    async fn extend_claims(
        &self,
        claims: Vec<(Uuid, u32)>,
        lease: Duration,
        now: Timestamp,
    ) -> Result<Vec<(Uuid, u32)>, StoreError>;

    /// Returns jobs with an expired lease to the waiting state, except those that
    /// [`Self::dead_letter_crashed`] handles, and returns their number. The attempt is counted, because it may
    /// have started.
    async fn reclaim_jobs(&self, now: Timestamp) -> Result<u64, StoreError>;

    /// Records the start of an attempt at a claimed job that an earlier process left unfinished. Returns
    /// `false` if the claim has been lost.
    async fn mark_recovery_attempt(&self, job_id: Uuid, claim: u32) -> Result<bool, StoreError>;

    /// Dead-letters the jobs whose lease expired after [`Self::mark_recovery_attempt`]. Two processes have died
    /// while running such a job, so it is not given to a third. Handles at most 1,000 jobs, records the
    /// reason, and returns them.
    async fn dead_letter_crashed(&self, now: Timestamp) -> Result<Vec<JobRecord>, StoreError>;

    /// Dead-letters the jobs that have been blocked by open circuit breakers since before `before`, oldest
    /// first. Handles at most 1,000 jobs, records the reason, and returns them.
    ///
    /// A job that is due is skipped, so that it checks its breaker first. Time during which the job was due
    /// but unclaimed does not count, and waiting for any reason other than a breaker resets the time.
    async fn dead_letter_blocked(
        &self,
        before: Timestamp,
        now: Timestamp,
    ) -> Result<Vec<JobRecord>, StoreError>;

    /// Dead-letters the excess waiting jobs of each tenant that has more than `waiting_max`, oldest first. A
    /// job qualifies if it is blocked by a circuit breaker and not due, or if it has been attempted before. A
    /// job that is due for its first attempt never qualifies. Handles at most 1,000 jobs, records the reason,
    /// and returns them.
    async fn dead_letter_excess(
        &self,
        waiting_max: u64,
        now: Timestamp,
    ) -> Result<Vec<JobRecord>, StoreError>;

    /// Returns due jobs that have not yet been handed to the queue engine, in claim order. They are marked as
    /// handed over until they return to the waiting state.
    async fn hand_over(&self, limit: usize, now: Timestamp) -> Result<Vec<JobRecord>, StoreError>;

    /// Clears the handed-over mark of jobs that the queue engine has lost: the given jobs, or all waiting
    /// jobs if `jobs` is `None`.
    async fn clear_handover(&self, jobs: Option<Vec<Uuid>>) -> Result<u64, StoreError>;

    /// Returns up to `limit` waiting jobs that were handed over before `before`, with their hand-over times.
    /// They are ordered by time and ID, starting after `after`.
    async fn handed_over_jobs(
        &self,
        before: Timestamp,
        after: Option<(Timestamp, Uuid)>,
        limit: usize,
    ) -> Result<Vec<(Timestamp, Uuid)>, StoreError>;

    /// Returns those of `jobs` that are waiting and marked as handed over.
    async fn still_handed_over(&self, jobs: Vec<Uuid>) -> Result<Vec<Uuid>, StoreError>;

    /// Returns the number of waiting jobs for each tenant that has any.
    async fn backlogs(&self) -> Result<Vec<(TenantId, u64)>, StoreError>;

    /// Counts the waiting jobs, up to 100,000.
    async fn waiting_jobs(&self) -> Result<u64, StoreError>;

    /// Returns the queue depth. This counts jobs in several states, up to 100,000 each, so it is too
    /// expensive to call every second.
    async fn queue_depth(&self, now: Timestamp) -> Result<QueueDepth, StoreError>;

    /// Returns the queue depth for one tenant's jobs.
    async fn tenant_queue_depth(&self, tenant_id: TenantId, now: Timestamp)
    -> Result<QueueDepth, StoreError>;

    /// Lists the jobs that match `filter`, newest first.
    async fn jobs(&self, filter: JobFilter) -> Result<Vec<JobRecord>, StoreError>;

    /// Returns a job's last [`ATTEMPTS_SHOWN_MAX`] attempts, oldest first.
    async fn attempts(&self, job_id: Uuid) -> Result<Vec<AttemptRecord>, StoreError>;

    /// Returns the last [`ATTEMPTS_SHOWN_MAX`] attempts of each job, oldest first within a job.
    async fn attempts_of_jobs(&self, jobs: Vec<Uuid>) -> Result<Vec<AttemptRecord>, StoreError>;

    /// Parks the waiting jobs of a disabled owner. Returns how many of its jobs are now parked, counted up to
    /// 100,000.
    async fn park_jobs(&self, owner: JobOwner) -> Result<u64, StoreError>;

    /// The owners that have parked jobs.
    async fn parked_owners(&self) -> Result<Vec<JobOwner>, StoreError>;

    /// Returns up to `filter.limit` dead or cancelled jobs to the waiting state under the same IDs, and
    /// returns those IDs. Delivered jobs are included if selected by ID or state, and parked jobs if selected
    /// by state. A call's job is skipped, because its call controls it.
    async fn redeliver(&self, filter: JobFilter, now: Timestamp) -> Result<Vec<Uuid>, StoreError>;

    /// Deletes up to `filter.limit` matching ended jobs with their attempts, and returns their IDs.
    async fn purge_jobs(&self, filter: JobFilter) -> Result<Vec<Uuid>, StoreError>;

    /// Deletes up to `limit` delivered or cancelled jobs that ended before `before`, with their attempts.
    async fn purge_finished_jobs(&self, before: Timestamp, limit: u64) -> Result<u64, StoreError>;

    /// Deletes up to `limit` jobs that became dead letters before `before`, with their attempts.
    async fn purge_dead_letters(&self, before: Timestamp, limit: u64) -> Result<u64, StoreError>;

    /// Returns the circuit breakers with the given keys or, if `keys` is `None`, all that are not closed.
    async fn breakers(&self, keys: Option<Vec<BreakerKey>>) -> Result<Vec<BreakerRecord>, StoreError>;

    /// Applies delivery results in order, and returns the current rows of the breakers whose state changed.
    /// Raises [`BREAKERS`] if any did.
    ///
    /// - Closed: a success resets the failure count, and reaching the threshold of consecutive failures opens
    ///   the breaker.
    /// - Half-open: a success closes it, and a failure opens it.
    /// - Open: only the time of the last failure or success changes.
    async fn report_deliveries(
        &self,
        reports: Vec<BreakerReport>,
        now: Timestamp,
    ) -> Result<Vec<BreakerRecord>, StoreError>;

    /// Moves the open breakers whose recovery time has passed to half-open, and returns them.
    async fn half_open_breakers(&self, now: Timestamp) -> Result<Vec<BreakerRecord>, StoreError>;

    /// Takes one of a half-open breaker's probe slots. Returns `false` if all are taken or the breaker is not
    /// half-open. A slot whose result is never reported becomes free after another recovery period.
    async fn acquire_probe(&self, key: &BreakerKey, now: Timestamp) -> Result<bool, StoreError>;

    /// Frees a slot from [`Self::acquire_probe`] whose attempt yielded no result for the breaker.
    async fn release_probe(&self, key: &BreakerKey) -> Result<(), StoreError>;

    /// Moves the breakers of the endpoints that block an owner's jobs to half-open early. The owner's own
    /// breaker has closed, so the endpoints may have recovered.
    async fn half_open_endpoints(&self, owner: JobOwner) -> Result<(), StoreError>;

    /// Makes the jobs that this breaker blocks due immediately. For an owner's breaker, this covers all of
    /// the owner's jobs that any breaker blocks. Returns their number, at most 5,000, and raises [`JOBS`] if
    /// there are any.
    async fn release_blocked(&self, key: &BreakerKey, now: Timestamp) -> Result<u64, StoreError>;

    /// Deletes the endpoint breakers that are no longer used: half-open ones with no probe since `untried`,
    /// and closed ones with no failure since `closed`.
    async fn purge_unused_breakers(&self, untried: Timestamp, closed: Timestamp) -> Result<(), StoreError>;

    /// Closes a breaker and resets its failure count. Returns `false` if there was nothing to change.
    async fn reset_breaker(&self, key: &BreakerKey, now: Timestamp) -> Result<bool, StoreError>;
}
