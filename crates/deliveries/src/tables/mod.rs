//! The contract of jobs: the table is the truth, also if another engine hands jobs to workers.
//!
//! A job's row says whether it waits, who has it and how it ended. An engine that hands jobs out faster (Redis) only
//! carries ids: a worker has a job when the row says so.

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

use async_trait::async_trait;
use bowline_store::{ChangeKind, Changes, Engine, StoreError, SubsystemMigrations, migrations};
use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

use crate::JobOwner;

pub use self::enqueue::{
    TagLock, cancel_retracted, cancel_waiting, forget_breaker, insert, insert_handed, lock_tags,
    take_back_sent, try_lock_tags,
};
pub(crate) use self::facts::DESTINATION;
pub use self::facts::{ActionFacts, DestinationFacts, OpenBreaker, QueueFacts};
pub use self::records::{
    ActionRecord, AttemptRecord, AttemptStatus, BreakerKey, BreakerRecord, BreakerReport, BreakerSettings,
    BreakerState, Claim, ClaimedJob, JobEnd, JobFilter, JobRecord, JobReport, JobState, NewJob, PRIORITY_MAX,
    PRIORITY_MIN, QueueDepth,
};

/// The epoch that workers wait on: it grows when jobs may be due, but for those that their owner pushes to Redis.
pub const JOBS: ChangeKind = ChangeKind::new("jobs");

/// The circuit breakers before deliveries.
pub const BREAKERS: ChangeKind = ChangeKind::new("breakers");

/// Attempts at one job that are read at most: a receiver's owner may have it sent again as often as he likes.
pub const ATTEMPTS_SHOWN_MAX: i64 = 50;

/// The tables of jobs, attempts and breakers.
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

/// The jobs' tables in that database.
pub fn open(engine: &Engine) -> Arc<dyn JobStore> {
    Arc::new(jobs::Jobs(engine.clone()))
}

/// Where jobs live.
///
/// `now` is the time that rows get. Leases go by the store's own clock, so that a worker whose clock is wrong neither
/// loses jobs nor gets others': PostgreSQL's is the server's; SQLite is one process's, and `now` is its clock.
#[async_trait]
pub trait JobStore: Debug + Send + Sync + 'static {
    /// The epochs that this process has heard of, [`JOBS`] and [`BREAKERS`] among them.
    fn changes(&self) -> &Changes;

    /// Gives waiting jobs to `worker` for `lease`, in one transaction; several workers never get the same one.
    ///
    /// A tenant with many jobs of any priority does not hold up the others: at insertion a job gets a tag, one
    /// more than the larger of its tenant's last tag of that priority or a higher one and the highest tag that was
    /// claimed, and claims go by tag and then by priority (`lanes`).
    async fn claim_jobs(
        &self,
        claim: Claim,
        worker: &str,
        lease: Duration,
        now: Timestamp,
    ) -> Result<Vec<ClaimedJob>, StoreError>;

    /// Writes what became of claimed jobs, with their attempts, in one transaction. A report under a claim that is not
    /// the job's last one changes nothing but that its attempt is kept. Returns the jobs whose reports counted.
    async fn report_jobs(&self, reports: Vec<JobReport>, now: Timestamp) -> Result<Vec<Uuid>, StoreError>;

    /// Prolongs those of these claims that are still held and have half of `lease` left or less, and returns all that
    /// are still held. A claim that is not returned is lost: its job may be in another worker's hands.
    async fn extend_claims(
        &self,
        claims: Vec<(Uuid, u32)>,
        lease: Duration,
        now: Timestamp,
    ) -> Result<Vec<(Uuid, u32)>, StoreError>;

    /// Lets jobs whose worker's lease has run out wait again, but for those that [`Self::give_up_unfinished`] takes;
    /// returns how many. The attempt counts, since it may have been begun.
    async fn reclaim_jobs(&self, now: Timestamp) -> Result<u64, StoreError>;

    /// Says that a claimed job is begun which an earlier process left unfinished; false if the claim is lost.
    async fn begin_unfinished(&self, job_id: Uuid, claim: u32) -> Result<bool, StoreError>;

    /// Gives up jobs whose worker's lease has run out after [`Self::begin_unfinished`]: two processes ended while they
    /// had such a job, and no third one is to. A thousand at most; they are dead letters from now on, with that reason.
    /// Returns them.
    async fn give_up_unfinished(&self, now: Timestamp) -> Result<Vec<JobRecord>, StoreError>;

    /// Gives up jobs that have waited behind open circuit breakers since before that moment, the oldest first: a
    /// thousand at most. They are dead letters from now on, with that reason. Returns them.
    ///
    /// A job that is due is not given up: it asks its breaker first. The time in which it was due and no worker took it
    /// does not count, and a wait for another reason than a breaker resets that time.
    async fn give_up_barred(&self, before: Timestamp, now: Timestamp) -> Result<Vec<JobRecord>, StoreError>;

    /// Gives up waiting jobs of each tenant that has more than `waiting_max` of them, as many as are too many: those that
    /// circuit breakers bar and that are not due, or that were tried before, the oldest first; never one that is due for
    /// its first attempt. A thousand at most; they are dead letters from now on, with that reason. Returns them.
    async fn give_up_excess(&self, waiting_max: u64, now: Timestamp) -> Result<Vec<JobRecord>, StoreError>;

    /// Jobs that are due and were not handed to the engine yet, in the order of claims; they count as handed over from
    /// now on, until they wait again.
    async fn hand_over(&self, limit: usize, now: Timestamp) -> Result<Vec<JobRecord>, StoreError>;

    /// Forgets that jobs were handed over: the engine has lost them. All that wait, or these.
    async fn take_back(&self, jobs: Option<Vec<Uuid>>) -> Result<u64, StoreError>;

    /// Waiting jobs that were handed over before `before`, with when: ascending by time and id, after that place,
    /// `limit` at most.
    async fn handed(
        &self,
        before: Timestamp,
        after: Option<(Timestamp, Uuid)>,
        limit: usize,
    ) -> Result<Vec<(Timestamp, Uuid)>, StoreError>;

    /// Which of these wait and count as handed over.
    async fn still_handed(&self, jobs: Vec<Uuid>) -> Result<Vec<Uuid>, StoreError>;

    /// How many jobs wait of each tenant that has some.
    async fn backlogs(&self) -> Result<Vec<(TenantId, u64)>, StoreError>;

    /// How many jobs wait, counted up to a hundred thousand.
    async fn waiting_jobs(&self) -> Result<u64, StoreError>;

    /// How full the queue is. It counts jobs of several states, up to a hundred thousand each: too much for every
    /// second.
    async fn queue_depth(&self, now: Timestamp) -> Result<QueueDepth, StoreError>;

    /// The same of one tenant's jobs.
    async fn depth_of_tenant(&self, tenant_id: TenantId, now: Timestamp) -> Result<QueueDepth, StoreError>;

    /// Jobs, the newest first.
    async fn jobs(&self, filter: JobFilter) -> Result<Vec<JobRecord>, StoreError>;

    /// The last [`ATTEMPTS_SHOWN_MAX`] attempts at a job, the first one first.
    async fn attempts(&self, job_id: Uuid) -> Result<Vec<AttemptRecord>, StoreError>;

    /// The last [`ATTEMPTS_SHOWN_MAX`] attempts at each of these jobs, the first one of a job first.
    async fn attempts_at(&self, jobs: Vec<Uuid>) -> Result<Vec<AttemptRecord>, StoreError>;

    /// Parks the waiting jobs of an owner that is disabled; returns how many are parked now, counted up to 100,000.
    async fn park_jobs(&self, owner: JobOwner) -> Result<u64, StoreError>;

    /// The owners that have parked jobs.
    async fn parked_owners(&self) -> Result<Vec<JobOwner>, StoreError>;

    /// Dead or cancelled (or, by id or by state, delivered; or, by state, parked) jobs wait again, under the same ids:
    /// `filter.limit` at most. Returns them. The job of a call is left to that call.
    async fn redeliver(&self, filter: JobFilter, now: Timestamp) -> Result<Vec<Uuid>, StoreError>;

    /// Deletes ended jobs that match, with their attempts: `filter.limit` at most. Returns them.
    async fn purge_jobs(&self, filter: JobFilter) -> Result<Vec<Uuid>, StoreError>;

    /// Deletes delivered and cancelled jobs that ended before `before`, with their attempts: `limit` at most.
    async fn forget_jobs(&self, before: Timestamp, limit: u64) -> Result<u64, StoreError>;

    /// Deletes dead letters that were given up before `before`, with their attempts: `limit` at most.
    async fn forget_dead(&self, before: Timestamp, limit: u64) -> Result<u64, StoreError>;

    /// Circuit breakers that are not closed, or were asked for by key.
    async fn breakers(&self, keys: Option<Vec<BreakerKey>>) -> Result<Vec<BreakerRecord>, StoreError>;

    /// Counts deliveries, in order, and returns the breakers whose state changed, as they are now. Raises
    /// [`BREAKERS`] if one did.
    ///
    /// Closed: a success forgets the failures, and so many failures in a row open it. Half open: a success closes it, a
    /// failure opens it. Open: nothing changes but the last failure or success.
    async fn report_deliveries(
        &self,
        reports: Vec<BreakerReport>,
        now: Timestamp,
    ) -> Result<Vec<BreakerRecord>, StoreError>;

    /// Makes breakers half open whose time has come, and returns them.
    async fn half_open_breakers(&self, now: Timestamp) -> Result<Vec<BreakerRecord>, StoreError>;

    /// Takes one of the places for trying a half-open breaker out; false if all are taken, or if it is not half open.
    /// A place that was taken and never reported on is free again when the breaker's time has passed once more.
    async fn take_probe(&self, key: &BreakerKey, now: Timestamp) -> Result<bool, StoreError>;

    /// Gives back a place of [`Self::take_probe`] whose attempt told nothing of the breaker.
    async fn return_probe(&self, key: &BreakerKey) -> Result<(), StoreError>;

    /// Makes the breakers of endpoints half open for which jobs of an owner wait, before their time: the owner's own breaker
    /// closed, so that the endpoints may be well again.
    async fn try_endpoints(&self, owner: JobOwner) -> Result<(), StoreError>;

    /// Lets jobs ask again at once that wait for a breaker: for this one, or, if it is an owner's, for any before that
    /// owner's jobs. Returns how many, 5,000 at most. Raises [`JOBS`] if there are any.
    async fn release_barred(&self, key: &BreakerKey, now: Timestamp) -> Result<u64, StoreError>;

    /// Forgets breakers of endpoints for which no job asks: half-open ones that have had no probe since `untried`, and
    /// closed ones without a failure since `closed`.
    async fn forget_breakers(&self, untried: Timestamp, closed: Timestamp) -> Result<(), StoreError>;

    /// Closes a breaker and forgets its failures; false if there was nothing to do.
    async fn reset_breaker(&self, key: &BreakerKey, now: Timestamp) -> Result<bool, StoreError>;
}
