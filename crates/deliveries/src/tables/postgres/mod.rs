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
use bowline_store::tables::postgres::{refuse, refuse_commit};
use bowline_store::{Changes, LineStore, PostgresStore, StoreError};
use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

use crate::JobOwner;
use crate::tables::queueing::{DEAD, OVER};
use crate::tables::{
    AttemptRecord, BreakerKey, BreakerRecord, BreakerReport, Claim, ClaimedJob, JobFilter, JobRecord,
    JobReport, JobStore, QueueDepth,
};

/// Jobs' tables in PostgreSQL.
#[derive(Debug, Clone)]
pub(super) struct PostgresJobs(pub(super) PostgresStore);

#[async_trait]
impl JobStore for PostgresJobs {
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
        let claimed =
            claims::claim(self.0.connections()?, self.0.changes(), &claim, worker, lease, now).await;
        self.0.counted(claimed.map_err(|e| refuse_commit(&e)))
    }

    async fn report_jobs(&self, reports: Vec<JobReport>, now: Timestamp) -> Result<Vec<Uuid>, StoreError> {
        let reported = claims::report(self.0.connections()?, self.0.changes(), &reports, now).await;
        self.0.counted(reported.map_err(|e| refuse_commit(&e)))
    }

    async fn extend_claims(
        &self,
        claims: Vec<(Uuid, u32)>,
        lease: Duration,
        _now: Timestamp,
    ) -> Result<Vec<(Uuid, u32)>, StoreError> {
        let extended = claims::extend(self.0.connections()?, &claims, lease).await;
        self.0.counted(extended.map_err(|e| refuse_commit(&e)))
    }

    async fn reclaim_jobs(&self, now: Timestamp) -> Result<u64, StoreError> {
        let reclaimed = claims::reclaim(self.0.connections()?, self.0.changes(), now).await;
        self.0.counted(reclaimed.map_err(|e| refuse_commit(&e)))
    }

    async fn begin_unfinished(&self, job_id: Uuid, claim: u32) -> Result<bool, StoreError> {
        let begun = claims::begin_unfinished(self.0.connections()?, job_id, claim).await;
        self.0.counted(begun.map_err(|e| refuse_commit(&e)))
    }

    async fn give_up_unfinished(&self, now: Timestamp) -> Result<Vec<JobRecord>, StoreError> {
        let given_up = giving_up::unfinished(self.0.connections()?, now).await;
        self.0.counted(given_up.map_err(|e| refuse_commit(&e)))
    }

    async fn give_up_barred(&self, before: Timestamp, now: Timestamp) -> Result<Vec<JobRecord>, StoreError> {
        let given_up = giving_up::barred(self.0.connections()?, before, now).await;
        self.0.counted(given_up.map_err(|e| refuse_commit(&e)))
    }

    async fn give_up_excess(&self, waiting_max: u64, now: Timestamp) -> Result<Vec<JobRecord>, StoreError> {
        let given_up = giving_up::excess(self.0.connections()?, waiting_max, now).await;
        self.0.counted(given_up.map_err(|e| refuse_commit(&e)))
    }

    async fn hand_over(&self, limit: usize, now: Timestamp) -> Result<Vec<JobRecord>, StoreError> {
        let handed = keeping::hand_over(self.0.connections()?, self.0.changes(), limit, now).await;
        self.0.counted(handed.map_err(|e| refuse_commit(&e)))
    }

    async fn take_back(&self, jobs: Option<Vec<Uuid>>) -> Result<u64, StoreError> {
        let taken = keeping::take_back(self.0.connections()?, self.0.changes(), jobs.as_deref()).await;
        self.0.counted(taken.map_err(|e| refuse_commit(&e)))
    }

    async fn handed(
        &self,
        before: Timestamp,
        after: Option<(Timestamp, Uuid)>,
        limit: usize,
    ) -> Result<Vec<(Timestamp, Uuid)>, StoreError> {
        self.0.counted(
            keeping::handed(self.0.connections()?, before, after, limit).await.map_err(|e| refuse(&e)),
        )
    }

    async fn still_handed(&self, jobs: Vec<Uuid>) -> Result<Vec<Uuid>, StoreError> {
        self.0.counted(keeping::still_handed(self.0.connections()?, &jobs).await.map_err(|e| refuse(&e)))
    }

    async fn backlogs(&self) -> Result<Vec<(TenantId, u64)>, StoreError> {
        self.0.counted(keeping::backlogs(self.0.connections()?).await.map_err(|e| refuse(&e)))
    }

    async fn waiting_jobs(&self) -> Result<u64, StoreError> {
        self.0.counted(keeping::waiting(self.0.connections()?).await.map_err(|e| refuse(&e)))
    }

    async fn queue_depth(&self, now: Timestamp) -> Result<QueueDepth, StoreError> {
        self.0.counted(
            keeping::depth(self.0.connections()?, self.0.changes(), now).await.map_err(|e| refuse(&e)),
        )
    }

    async fn depth_of_tenant(&self, tenant_id: TenantId, now: Timestamp) -> Result<QueueDepth, StoreError> {
        self.0.counted(keeping::depth_of(self.0.connections()?, tenant_id, now).await.map_err(|e| refuse(&e)))
    }

    async fn jobs(&self, filter: JobFilter) -> Result<Vec<JobRecord>, StoreError> {
        self.0.counted(keeping::list(self.0.connections()?, &filter).await.map_err(|e| refuse(&e)))
    }

    async fn attempts(&self, job_id: Uuid) -> Result<Vec<AttemptRecord>, StoreError> {
        self.0.counted(keeping::attempts(self.0.connections()?, job_id).await.map_err(|e| refuse(&e)))
    }

    async fn attempts_at(&self, jobs: Vec<Uuid>) -> Result<Vec<AttemptRecord>, StoreError> {
        self.0.counted(keeping::attempts_at(self.0.connections()?, &jobs).await.map_err(|e| refuse(&e)))
    }

    async fn park_jobs(&self, owner: JobOwner) -> Result<u64, StoreError> {
        self.0.counted(keeping::park(self.0.connections()?, owner).await.map_err(|e| refuse_commit(&e)))
    }

    async fn parked_owners(&self) -> Result<Vec<JobOwner>, StoreError> {
        self.0.counted(keeping::parked_owners(self.0.connections()?).await.map_err(|e| refuse(&e)))
    }

    async fn redeliver(&self, filter: JobFilter, now: Timestamp) -> Result<Vec<Uuid>, StoreError> {
        let redelivered = keeping::redeliver(self.0.connections()?, self.0.changes(), &filter, now).await;
        self.0.counted(redelivered.map_err(|e| refuse_commit(&e)))
    }

    async fn purge_jobs(&self, filter: JobFilter) -> Result<Vec<Uuid>, StoreError> {
        self.0.counted(keeping::purge(self.0.connections()?, &filter).await.map_err(|e| refuse_commit(&e)))
    }

    async fn forget_jobs(&self, before: Timestamp, limit: u64) -> Result<u64, StoreError> {
        self.0.counted(
            keeping::forget(self.0.connections()?, OVER, before, limit).await.map_err(|e| refuse_commit(&e)),
        )
    }

    async fn forget_dead(&self, before: Timestamp, limit: u64) -> Result<u64, StoreError> {
        self.0.counted(
            keeping::forget(self.0.connections()?, DEAD, before, limit).await.map_err(|e| refuse_commit(&e)),
        )
    }

    async fn breakers(&self, keys: Option<Vec<BreakerKey>>) -> Result<Vec<BreakerRecord>, StoreError> {
        self.0.counted(breakers::list(self.0.connections()?, keys).await.map_err(|e| refuse(&e)))
    }

    async fn report_deliveries(
        &self,
        reports: Vec<BreakerReport>,
        now: Timestamp,
    ) -> Result<Vec<BreakerRecord>, StoreError> {
        let turned = breakers::report(self.0.connections()?, self.0.changes(), &reports, now).await;
        self.0.counted(turned.map_err(|e| refuse_commit(&e)))
    }

    async fn half_open_breakers(&self, now: Timestamp) -> Result<Vec<BreakerRecord>, StoreError> {
        let turned = breakers::half_open(self.0.connections()?, self.0.changes(), now).await;
        self.0.counted(turned.map_err(|e| refuse_commit(&e)))
    }

    async fn take_probe(&self, key: &BreakerKey, now: Timestamp) -> Result<bool, StoreError> {
        self.0.counted(
            breakers::take_probe(self.0.connections()?, key, now).await.map_err(|e| refuse_commit(&e)),
        )
    }

    async fn return_probe(&self, key: &BreakerKey) -> Result<(), StoreError> {
        self.0
            .counted(breakers::return_probe(self.0.connections()?, key).await.map_err(|e| refuse_commit(&e)))
    }

    async fn try_endpoints(&self, owner: JobOwner) -> Result<(), StoreError> {
        let tried = breakers::try_endpoints(self.0.connections()?, self.0.changes(), owner).await;
        self.0.counted(tried.map_err(|e| refuse_commit(&e)))
    }

    async fn release_barred(&self, key: &BreakerKey, now: Timestamp) -> Result<u64, StoreError> {
        let released = keeping::release(self.0.connections()?, self.0.changes(), key, now).await;
        self.0.counted(released.map_err(|e| refuse_commit(&e)))
    }

    async fn forget_breakers(&self, untried: Timestamp, closed: Timestamp) -> Result<(), StoreError> {
        let forgotten = breakers::forget_unused(self.0.connections()?, untried, closed).await;
        self.0.counted(forgotten.map_err(|e| refuse_commit(&e)))
    }

    async fn reset_breaker(&self, key: &BreakerKey, _now: Timestamp) -> Result<bool, StoreError> {
        let reset = breakers::reset(self.0.connections()?, self.0.changes(), key).await;
        self.0.counted(reset.map_err(|e| refuse_commit(&e)))
    }
}
