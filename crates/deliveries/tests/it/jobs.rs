//! Helpers for tests of the queue alone: a queue wrapper, and jobs without a registered owner.
//!
//! `owned` tests an owner's operations on its jobs. Nothing here delivers a job.

use std::ops::Deref;
use std::sync::Arc;

use bowline_conformance::TestDatabase;
use bowline_deliveries::tables::{self, BreakerKey, ClaimedJob, JobOutcome, JobReport, JobStore, NewJob};
use bowline_deliveries::{JobOwner, OwnerKind};
use bowline_store::{Engine, EventLogStore};
use bowline_types::{EventId, StoreId, StreamId, TenantId, Timestamp};
use uuid::Uuid;

/// The owner of jobs that are never delivered.
pub(crate) const UNREGISTERED_OWNER: JobOwner =
    JobOwner { kind: OwnerKind::new("trigger"), id: Uuid::from_u128(7) };

/// A breaker that blocks these jobs.
pub(crate) const BLOCKING_BREAKER: BreakerKey = BreakerKey::Owner(UNREGISTERED_OWNER);

/// The queue of a store.
#[derive(Debug, Clone)]
pub(crate) struct TestJobQueue {
    pub(crate) engine: Engine,
    jobs: Arc<dyn JobStore>,
}

impl Deref for TestJobQueue {
    type Target = dyn JobStore;

    fn deref(&self) -> &Self::Target {
        &*self.jobs
    }
}

impl TestJobQueue {
    pub(crate) fn from_store(store: &Arc<dyn EventLogStore>) -> Self {
        let engine = store.engine();
        Self { jobs: tables::open(&engine), engine }
    }

    pub(crate) async fn open(database: &TestDatabase) -> Self {
        Self::from_store(&database.open().await)
    }

    pub(crate) async fn open_two(database: &TestDatabase) -> [Self; 2] {
        database.open_two().await.map(|store| Self::from_store(&store))
    }

    /// Inserts jobs as an owner does, in a transaction of its own.
    pub(crate) async fn enqueue(&self, jobs: Vec<NewJob>, now: Timestamp) -> u64 {
        let enqueued = self.engine.transact(move |tx| {
            Box::pin(async move {
                let tags = tables::lock_tags(tx, &jobs).await?;
                tables::insert(tx, tags, &jobs, now).await
            })
        });
        enqueued.await.unwrap()
    }

    /// Cancels the jobs of occurrences that a chain retracted.
    pub(crate) async fn retract(&self, occurrences: Vec<Uuid>, now: Timestamp) {
        let retracted = self.engine.transact(move |tx| {
            Box::pin(async move { tables::cancel_retracted(tx, None, &occurrences, &[], now).await })
        });
        retracted.await.unwrap();
    }
}

/// Returns the time `seconds` after the tests' fixed start time.
pub(crate) fn at(seconds: i64) -> Timestamp {
    Timestamp::from_micros(1_700_000_000_000_000 + seconds * 1_000_000)
}

/// Builds a new job for the tenant.
pub(crate) fn new_job(tenant_id: TenantId) -> NewJob {
    NewJob {
        job_id: Uuid::new_v4(),
        tenant_id,
        owner: UNREGISTERED_OWNER,
        action_id: Uuid::nil(),
        action_type: "rest".to_owned(),
        priority: 0,
        stream: StreamId::new(tenant_id, StoreId::random()),
        sequence_number: 1,
        event_id: EventId::random(),
        occurrence: Uuid::new_v4(),
        event: "{}".into(),
    }
}

pub(crate) fn new_jobs(tenant_id: TenantId, count: usize) -> Vec<NewJob> {
    (0..count).map(|_| new_job(tenant_id)).collect()
}

pub(crate) fn ids(jobs: &[NewJob]) -> Vec<Uuid> {
    jobs.iter().map(|job| job.job_id).collect()
}

/// Writes jobs.
pub(crate) async fn insert(queue: &TestJobQueue, jobs: &[NewJob]) {
    queue.enqueue(jobs.to_vec(), at(0)).await;
}

/// Reports that claimed jobs ended.
pub(crate) async fn report_outcome(queue: &TestJobQueue, claimed: &[ClaimedJob], end: JobOutcome) {
    let report = |claimed: &ClaimedJob| JobReport {
        job_id: claimed.job_id,
        claim: claimed.claim,
        outcome: end.clone(),
        attempt: None,
        error: None,
    };
    let reports = claimed.iter().map(report).collect();
    assert_eq!(queue.report_jobs(reports, at(5)).await.unwrap().len(), claimed.len());
}
