//! Jobs, attempts and circuit breakers.
//! The work is in the files below, in native SQL; what both stores decide alike is in `breaking` and `queueing`.

pub(crate) mod audit;
pub(crate) mod breakers;
mod claims;
pub(crate) mod facts;
mod giving_up;
pub(crate) mod insert;
mod keeping;
pub(crate) mod ordering;
mod rows;

use std::time::Duration;

use async_trait::async_trait;
use bowline_store::{Changes, LineStore, SqliteStore, StoreError};
use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

use crate::JobOwner;
use crate::tables::queueing::{DEAD, OVER};
use crate::tables::{
    AttemptRecord, BreakerKey, BreakerRecord, BreakerReport, Claim, ClaimedJob, JobFilter, JobRecord,
    JobReport, JobStore, QueueDepth,
};

fn after(now: Timestamp, lease: Duration) -> Timestamp {
    let micros = i64::try_from(lease.as_micros()).unwrap_or(i64::MAX);
    Timestamp::from_micros(now.micros().saturating_add(micros))
}

/// Jobs' tables in SQLite.
#[derive(Debug, Clone)]
pub(super) struct SqliteJobs(pub(super) SqliteStore);

#[async_trait]
impl JobStore for SqliteJobs {
    fn changes(&self) -> &Changes {
        self.0.changes()
    }

    async fn claim_jobs(
        &self,
        claim: Claim,
        worker: &str,
        lease: Duration,
        now: Timestamp,
    ) -> Result<Vec<ClaimedJob>, StoreError> {
        let (changes, worker, until) = (self.0.changes().clone(), worker.to_owned(), after(now, lease));
        self.0
            .with_writer(move |connection| claims::claim(connection, &changes, &claim, &worker, until, now))
            .await
    }

    async fn report_jobs(&self, reports: Vec<JobReport>, now: Timestamp) -> Result<Vec<Uuid>, StoreError> {
        let changes = self.0.changes().clone();
        self.0.with_writer(move |connection| claims::report(connection, &changes, &reports, now)).await
    }

    async fn extend_claims(
        &self,
        claims: Vec<(Uuid, u32)>,
        lease: Duration,
        now: Timestamp,
    ) -> Result<Vec<(Uuid, u32)>, StoreError> {
        let (half, until) = (after(now, lease / 2), after(now, lease));
        self.0.with_writer(move |connection| claims::extend(connection, &claims, half, until)).await
    }

    async fn reclaim_jobs(&self, now: Timestamp) -> Result<u64, StoreError> {
        let changes = self.0.changes().clone();
        self.0.with_writer(move |connection| claims::reclaim(connection, &changes, now)).await
    }

    async fn begin_unfinished(&self, job_id: Uuid, claim: u32) -> Result<bool, StoreError> {
        self.0.with_writer(move |connection| claims::begin_unfinished(connection, job_id, claim)).await
    }

    async fn give_up_unfinished(&self, now: Timestamp) -> Result<Vec<JobRecord>, StoreError> {
        let is_any =
            self.0.with_reader(move |connection| giving_up::is_any_unfinished(connection, now)).await?;
        if !is_any {
            return Ok(Vec::new());
        }
        self.0.with_writer(move |connection| giving_up::unfinished(connection, now)).await
    }

    async fn give_up_barred(&self, before: Timestamp, now: Timestamp) -> Result<Vec<JobRecord>, StoreError> {
        let is_any =
            self.0.with_reader(move |connection| giving_up::is_any_barred(connection, before, now)).await?;
        if !is_any {
            return Ok(Vec::new());
        }
        self.0.with_writer(move |connection| giving_up::barred(connection, before, now)).await
    }

    async fn give_up_excess(&self, waiting_max: u64, now: Timestamp) -> Result<Vec<JobRecord>, StoreError> {
        let crowded =
            self.0.with_reader(move |connection| giving_up::crowded(connection, waiting_max)).await?;
        if crowded.is_empty() {
            return Ok(Vec::new());
        }
        self.0.with_writer(move |connection| giving_up::excess(connection, waiting_max, now)).await
    }

    async fn hand_over(&self, limit: usize, now: Timestamp) -> Result<Vec<JobRecord>, StoreError> {
        let changes = self.0.changes().clone();
        self.0.with_writer(move |connection| keeping::hand_over(connection, &changes, limit, now)).await
    }

    async fn take_back(&self, jobs: Option<Vec<Uuid>>) -> Result<u64, StoreError> {
        let changes = self.0.changes().clone();
        self.0.with_writer(move |connection| keeping::take_back(connection, &changes, jobs)).await
    }

    async fn handed(
        &self,
        before: Timestamp,
        after: Option<(Timestamp, Uuid)>,
        limit: usize,
    ) -> Result<Vec<(Timestamp, Uuid)>, StoreError> {
        self.0.with_reader(move |connection| keeping::handed(connection, before, after, limit)).await
    }

    async fn still_handed(&self, jobs: Vec<Uuid>) -> Result<Vec<Uuid>, StoreError> {
        self.0.with_reader(move |connection| keeping::still_handed(connection, &jobs)).await
    }

    async fn backlogs(&self) -> Result<Vec<(TenantId, u64)>, StoreError> {
        self.0.with_reader(|connection| keeping::backlogs(connection)).await
    }

    async fn waiting_jobs(&self) -> Result<u64, StoreError> {
        self.0.with_reader(|connection| keeping::waiting(connection)).await
    }

    async fn queue_depth(&self, now: Timestamp) -> Result<QueueDepth, StoreError> {
        let (depth, is_due) = self.0.with_reader(move |connection| keeping::depth(connection, now)).await?;
        if is_due {
            let changes = self.0.changes().clone();
            self.0.with_writer(move |connection| keeping::ready(connection, &changes, now)).await?;
        }
        Ok(depth)
    }

    async fn depth_of_tenant(&self, tenant_id: TenantId, now: Timestamp) -> Result<QueueDepth, StoreError> {
        self.0.with_reader(move |connection| Ok(keeping::depth_of(connection, tenant_id, now)?)).await
    }

    async fn jobs(&self, filter: JobFilter) -> Result<Vec<JobRecord>, StoreError> {
        self.0.with_reader(move |connection| keeping::list(connection, &filter)).await
    }

    async fn attempts(&self, job_id: Uuid) -> Result<Vec<AttemptRecord>, StoreError> {
        self.0.with_reader(move |connection| keeping::attempts(connection, job_id)).await
    }

    async fn attempts_at(&self, jobs: Vec<Uuid>) -> Result<Vec<AttemptRecord>, StoreError> {
        self.0.with_reader(move |connection| keeping::attempts_at(connection, &jobs)).await
    }

    async fn park_jobs(&self, owner: JobOwner) -> Result<u64, StoreError> {
        self.0.with_writer(move |connection| keeping::park(connection, owner)).await
    }

    async fn parked_owners(&self) -> Result<Vec<JobOwner>, StoreError> {
        self.0.with_reader(|connection| keeping::parked_owners(connection)).await
    }

    async fn redeliver(&self, filter: JobFilter, now: Timestamp) -> Result<Vec<Uuid>, StoreError> {
        let changes = self.0.changes().clone();
        self.0.with_writer(move |connection| keeping::redeliver(connection, &changes, &filter, now)).await
    }

    async fn purge_jobs(&self, filter: JobFilter) -> Result<Vec<Uuid>, StoreError> {
        self.0.with_writer(move |connection| keeping::purge(connection, &filter)).await
    }

    async fn forget_jobs(&self, before: Timestamp, limit: u64) -> Result<u64, StoreError> {
        self.0.with_writer(move |connection| keeping::forget(connection, OVER, before, limit)).await
    }

    async fn forget_dead(&self, before: Timestamp, limit: u64) -> Result<u64, StoreError> {
        self.0.with_writer(move |connection| keeping::forget(connection, DEAD, before, limit)).await
    }

    async fn breakers(&self, keys: Option<Vec<BreakerKey>>) -> Result<Vec<BreakerRecord>, StoreError> {
        self.0.with_reader(move |connection| breakers::list(connection, keys)).await
    }

    async fn report_deliveries(
        &self,
        reports: Vec<BreakerReport>,
        now: Timestamp,
    ) -> Result<Vec<BreakerRecord>, StoreError> {
        let changes = self.0.changes().clone();
        self.0.with_writer(move |connection| breakers::report(connection, &changes, &reports, now)).await
    }

    async fn half_open_breakers(&self, now: Timestamp) -> Result<Vec<BreakerRecord>, StoreError> {
        let changes = self.0.changes().clone();
        self.0.with_writer(move |connection| breakers::half_open(connection, &changes, now)).await
    }

    async fn take_probe(&self, key: &BreakerKey, now: Timestamp) -> Result<bool, StoreError> {
        let key = key.clone();
        self.0.with_writer(move |connection| breakers::take_probe(connection, &key, now)).await
    }

    async fn return_probe(&self, key: &BreakerKey) -> Result<(), StoreError> {
        let key = key.clone();
        self.0.with_writer(move |connection| breakers::return_probe(connection, &key)).await
    }

    async fn try_endpoints(&self, owner: JobOwner) -> Result<(), StoreError> {
        let changes = self.0.changes().clone();
        self.0.with_writer(move |connection| breakers::try_endpoints(connection, &changes, owner)).await
    }

    async fn release_barred(&self, key: &BreakerKey, now: Timestamp) -> Result<u64, StoreError> {
        let (changes, key) = (self.0.changes().clone(), key.clone());
        self.0.with_writer(move |connection| keeping::release(connection, &changes, &key, now)).await
    }

    async fn forget_breakers(&self, untried: Timestamp, closed: Timestamp) -> Result<(), StoreError> {
        self.0.with_writer(move |connection| breakers::forget_unused(connection, untried, closed)).await
    }

    async fn reset_breaker(&self, key: &BreakerKey, _now: Timestamp) -> Result<bool, StoreError> {
        let (changes, key) = (self.0.changes().clone(), key.clone());
        self.0.with_writer(move |connection| breakers::reset(connection, &changes, &key)).await
    }
}
