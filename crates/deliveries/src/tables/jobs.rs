//! The implementation of [`JobStore`], which dispatches each operation to shared or engine-specific
//! statements.
//!
//! Writes are engine-specific. On PostgreSQL most of them commit without `BEGIN` and `COMMIT`, which
//! `bowline_store::sql` cannot do, and process a batch in one statement where SQLite loops.

use std::time::Duration;

use bowline_outbound::owner::JobOwner;
use bowline_runtime::async_trait;
use bowline_store::tables::postgres::{to_commit_error, to_store_error};
use bowline_store::{ChangeEpochs, Engine, EventLogStore, StoreError};
use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

use super::queueing::{DEAD_LETTERS, FINISHED_JOBS};
use super::{
    AttemptRecord, BreakerKey, BreakerRecord, BreakerReport, ClaimedJob, JobClaimRequest, JobFilter,
    JobRecord, JobReport, JobStore, QueueDepth, postgres, sqlite, surveys,
};

/// Calls the named read-only function in the current engine's module.
macro_rules! reading {
    ($jobs:expr, $module:ident::$name:ident($($argument:expr),*)) => {
        match &$jobs.0 {
            Engine::Sqlite(store) => {
                store.with_reader(move |connection| sqlite::$module::$name(connection, $($argument),*)).await
            }
            Engine::Postgres(store) => {
                let result = postgres::$module::$name(store.connections()?, $($argument),*).await;
                store.observe_result(result.map_err(|error| to_store_error(&error)))
            }
        }
    };
}

/// Calls the named function in the current engine's module. The function commits its own writes.
macro_rules! writing {
    ($jobs:expr, $module:ident::$name:ident($($argument:expr),*)) => {
        match &$jobs.0 {
            Engine::Sqlite(store) => {
                store.with_writer(move |connection| sqlite::$module::$name(connection, $($argument),*)).await
            }
            Engine::Postgres(store) => {
                let result = postgres::$module::$name(store.connections()?, $($argument),*).await;
                store.observe_result(result.map_err(|error| to_commit_error(&error)))
            }
        }
    };
}

fn lease_expiry(now: Timestamp, lease: Duration) -> Timestamp {
    let micros = i64::try_from(lease.as_micros()).unwrap_or(i64::MAX);
    Timestamp::from_micros(now.micros().saturating_add(micros))
}

/// The job tables of one database.
#[derive(Debug, Clone)]
pub(super) struct SqlJobStore(pub(super) Engine);

#[async_trait]
impl JobStore for SqlJobStore {
    fn changes(&self) -> &ChangeEpochs {
        match &self.0 {
            Engine::Sqlite(store) => store.changes(),
            Engine::Postgres(store) => store.changes(),
        }
    }

    async fn claim_jobs(
        &self,
        claim: JobClaimRequest,
        worker: &str,
        lease: Duration,
        now: Timestamp,
    ) -> Result<Vec<ClaimedJob>, StoreError> {
        match &self.0 {
            Engine::Sqlite(store) => {
                let changes = store.changes().clone();
                let worker = worker.to_owned();
                let until = lease_expiry(now, lease);
                store
                    .with_writer(move |connection| {
                        sqlite::claims::claim(connection, &changes, &claim, &worker, until, now)
                    })
                    .await
            }
            Engine::Postgres(store) => {
                let written = postgres::claims::claim(
                    store.connections()?,
                    store.changes(),
                    &claim,
                    worker,
                    lease,
                    now,
                )
                .await;
                store.observe_result(written.map_err(|error| to_commit_error(&error)))
            }
        }
    }

    async fn report_jobs(&self, reports: Vec<JobReport>, now: Timestamp) -> Result<Vec<Uuid>, StoreError> {
        let changes = self.changes().clone();
        writing!(self, claims::report(&changes, &reports, now))
    }

    async fn extend_claims(
        &self,
        claims: Vec<(Uuid, u32)>,
        lease: Duration,
        now: Timestamp,
    ) -> Result<Vec<(Uuid, u32)>, StoreError> {
        match &self.0 {
            Engine::Sqlite(store) => {
                let half = lease_expiry(now, lease / 2);
                let until = lease_expiry(now, lease);
                store
                    .with_writer(move |connection| sqlite::claims::extend(connection, &claims, half, until))
                    .await
            }
            Engine::Postgres(store) => {
                let written = postgres::claims::extend(store.connections()?, &claims, lease).await;
                store.observe_result(written.map_err(|error| to_commit_error(&error)))
            }
        }
    }

    async fn reclaim_jobs(&self, now: Timestamp) -> Result<u64, StoreError> {
        let changes = self.changes().clone();
        writing!(self, claims::reclaim(&changes, now))
    }

    async fn mark_recovery_attempt(&self, job_id: Uuid, claim: u32) -> Result<bool, StoreError> {
        writing!(self, claims::mark_recovery_attempt(job_id, claim))
    }

    async fn dead_letter_crashed(&self, now: Timestamp) -> Result<Vec<JobRecord>, StoreError> {
        match &self.0 {
            Engine::Sqlite(store) => {
                let is_any = store
                    .with_reader(move |connection| sqlite::giving_up::has_crashed_jobs(connection, now))
                    .await?;
                if !is_any {
                    return Ok(Vec::new());
                }
                store
                    .with_writer(move |connection| sqlite::giving_up::dead_letter_crashed(connection, now))
                    .await
            }
            Engine::Postgres(store) => {
                let written = postgres::giving_up::dead_letter_crashed(store.connections()?, now).await;
                store.observe_result(written.map_err(|error| to_commit_error(&error)))
            }
        }
    }

    async fn dead_letter_blocked(
        &self,
        before: Timestamp,
        now: Timestamp,
    ) -> Result<Vec<JobRecord>, StoreError> {
        match &self.0 {
            Engine::Sqlite(store) => {
                let is_any = store
                    .with_reader(move |connection| {
                        sqlite::giving_up::has_blocked_jobs(connection, before, now)
                    })
                    .await?;
                if !is_any {
                    return Ok(Vec::new());
                }
                store
                    .with_writer(move |connection| {
                        sqlite::giving_up::dead_letter_blocked(connection, before, now)
                    })
                    .await
            }
            Engine::Postgres(store) => {
                let written =
                    postgres::giving_up::dead_letter_blocked(store.connections()?, before, now).await;
                store.observe_result(written.map_err(|error| to_commit_error(&error)))
            }
        }
    }

    async fn dead_letter_excess(
        &self,
        waiting_max: u64,
        now: Timestamp,
    ) -> Result<Vec<JobRecord>, StoreError> {
        match &self.0 {
            Engine::Sqlite(store) => {
                let crowded = store
                    .with_reader(move |connection| {
                        sqlite::giving_up::tenants_over_limit(connection, waiting_max)
                    })
                    .await?;
                if crowded.is_empty() {
                    return Ok(Vec::new());
                }
                store
                    .with_writer(move |connection| {
                        sqlite::giving_up::dead_letter_excess(connection, waiting_max, now)
                    })
                    .await
            }
            Engine::Postgres(store) => {
                let written =
                    postgres::giving_up::dead_letter_excess(store.connections()?, waiting_max, now).await;
                store.observe_result(written.map_err(|error| to_commit_error(&error)))
            }
        }
    }

    async fn hand_over(&self, limit: usize, now: Timestamp) -> Result<Vec<JobRecord>, StoreError> {
        let changes = self.changes().clone();
        writing!(self, keeping::hand_over(&changes, limit, now))
    }

    async fn clear_handover(&self, jobs: Option<Vec<Uuid>>) -> Result<u64, StoreError> {
        match &self.0 {
            Engine::Sqlite(store) => {
                let changes = store.changes().clone();
                store
                    .with_writer(move |connection| {
                        sqlite::keeping::clear_handover(connection, &changes, jobs)
                    })
                    .await
            }
            Engine::Postgres(store) => {
                let written =
                    postgres::keeping::clear_handover(store.connections()?, store.changes(), jobs.as_deref())
                        .await;
                store.observe_result(written.map_err(|error| to_commit_error(&error)))
            }
        }
    }

    async fn handed_over_jobs(
        &self,
        before: Timestamp,
        after: Option<(Timestamp, Uuid)>,
        limit: usize,
    ) -> Result<Vec<(Timestamp, Uuid)>, StoreError> {
        surveys::handed_over_jobs(&self.0, before, after, limit).await
    }

    async fn still_handed_over(&self, jobs: Vec<Uuid>) -> Result<Vec<Uuid>, StoreError> {
        reading!(self, keeping::still_handed_over(&jobs))
    }

    async fn backlogs(&self) -> Result<Vec<(TenantId, u64)>, StoreError> {
        surveys::backlogs(&self.0).await
    }

    async fn waiting_jobs(&self) -> Result<u64, StoreError> {
        surveys::count_waiting(&self.0).await
    }

    async fn queue_depth(&self, now: Timestamp) -> Result<QueueDepth, StoreError> {
        match &self.0 {
            Engine::Sqlite(store) => {
                let (depth, is_due) =
                    store.with_reader(move |connection| sqlite::keeping::depth(connection, now)).await?;
                if is_due {
                    let changes = store.changes().clone();
                    store
                        .with_writer(move |connection| {
                            sqlite::keeping::mark_ready_and_wake(connection, &changes, now)
                        })
                        .await?;
                }
                Ok(depth)
            }
            Engine::Postgres(store) => {
                let depth = postgres::keeping::depth(store.connections()?, store.changes(), now).await;
                store.observe_result(depth.map_err(|error| to_store_error(&error)))
            }
        }
    }

    async fn tenant_queue_depth(
        &self,
        tenant_id: TenantId,
        now: Timestamp,
    ) -> Result<QueueDepth, StoreError> {
        surveys::tenant_queue_depth(&self.0, tenant_id, now).await
    }

    async fn jobs(&self, filter: JobFilter) -> Result<Vec<JobRecord>, StoreError> {
        reading!(self, keeping::list(&filter))
    }

    async fn attempts(&self, job_id: Uuid) -> Result<Vec<AttemptRecord>, StoreError> {
        reading!(self, keeping::attempts(job_id))
    }

    async fn attempts_of_jobs(&self, jobs: Vec<Uuid>) -> Result<Vec<AttemptRecord>, StoreError> {
        reading!(self, keeping::attempts_of_jobs(&jobs))
    }

    async fn park_jobs(&self, owner: JobOwner) -> Result<u64, StoreError> {
        writing!(self, keeping::park(owner))
    }

    async fn parked_owners(&self) -> Result<Vec<JobOwner>, StoreError> {
        surveys::parked_owners(&self.0).await
    }

    async fn redeliver(&self, filter: JobFilter, now: Timestamp) -> Result<Vec<Uuid>, StoreError> {
        let changes = self.changes().clone();
        writing!(self, keeping::redeliver(&changes, &filter, now))
    }

    async fn purge_jobs(&self, filter: JobFilter) -> Result<Vec<Uuid>, StoreError> {
        writing!(self, keeping::purge(&filter))
    }

    async fn purge_finished_jobs(&self, before: Timestamp, limit: u64) -> Result<u64, StoreError> {
        writing!(self, keeping::purge_ended(FINISHED_JOBS, before, limit))
    }

    async fn purge_dead_letters(&self, before: Timestamp, limit: u64) -> Result<u64, StoreError> {
        writing!(self, keeping::purge_ended(DEAD_LETTERS, before, limit))
    }

    async fn breakers(&self, keys: Option<Vec<BreakerKey>>) -> Result<Vec<BreakerRecord>, StoreError> {
        reading!(self, breakers::list(keys))
    }

    async fn report_deliveries(
        &self,
        reports: Vec<BreakerReport>,
        now: Timestamp,
    ) -> Result<Vec<BreakerRecord>, StoreError> {
        let changes = self.changes().clone();
        writing!(self, breakers::report(&changes, &reports, now))
    }

    async fn half_open_breakers(&self, now: Timestamp) -> Result<Vec<BreakerRecord>, StoreError> {
        let changes = self.changes().clone();
        writing!(self, breakers::half_open(&changes, now))
    }

    async fn acquire_probe(&self, key: &BreakerKey, now: Timestamp) -> Result<bool, StoreError> {
        let key = key.clone();
        writing!(self, breakers::acquire_probe(&key, now))
    }

    async fn release_probe(&self, key: &BreakerKey) -> Result<(), StoreError> {
        let key = key.clone();
        writing!(self, breakers::release_probe(&key))
    }

    async fn half_open_endpoints(&self, owner: JobOwner) -> Result<(), StoreError> {
        let changes = self.changes().clone();
        writing!(self, breakers::half_open_endpoints(&changes, owner))
    }

    async fn release_blocked(&self, key: &BreakerKey, now: Timestamp) -> Result<u64, StoreError> {
        let changes = self.changes().clone();
        let key = key.clone();
        writing!(self, keeping::release(&changes, &key, now))
    }

    async fn purge_unused_breakers(&self, untried: Timestamp, closed: Timestamp) -> Result<(), StoreError> {
        writing!(self, breakers::purge_unused(untried, closed))
    }

    async fn reset_breaker(&self, key: &BreakerKey, _now: Timestamp) -> Result<bool, StoreError> {
        let changes = self.changes().clone();
        let key = key.clone();
        writing!(self, breakers::reset(&changes, &key))
    }
}
