//! Tests that the cost of the routine queue queries of workers and upkeep is independent of the number of
//! jobs.
//!
//! Two queries are excluded: queue counts, which are capped at 100,000 jobs, and lists of cancelled jobs,
//! which have no index.

use std::sync::Arc;
use std::time::Duration;

use bowline_conformance::{TestDatabase, TestEngine};
use bowline_deliveries::tables::traces::traces_of;
use bowline_deliveries::tables::{
    AttemptRecord, AttemptStatus, BreakerKey, BreakerReport, BreakerSettings, JobClaimRequest, JobFilter,
    JobOutcome, JobReport, JobState,
};
use bowline_deliveries::{JobOwner, OwnerKind};
use bowline_store::EventLogStore;
use bowline_types::{EventId, TenantId};
use uuid::Uuid;

use crate::jobs::{
    BLOCKING_BREAKER, TestJobQueue, UNREGISTERED_OWNER, at, insert, new_job, new_jobs, report_outcome,
};

const LEASE: Duration = Duration::from_secs(60);

/// A queue with thousands of waiting, delivered and dead jobs of one tenant.
async fn fill_queue(database: &TestDatabase) -> TenantId {
    let store = database.open().await;
    let tenant_id = TenantId::random();
    insert(&TestJobQueue::from_store(&store), &[new_job(tenant_id)]).await;
    store.close().await;
    let jobs = [
        ("job_id", "{id}"),
        ("event_id", "{id}"),
        ("occurrence", "{id}"),
        ("tag", "tag + n"),
        ("created_at", "created_at + {micros}"),
        ("state", "CASE n % 4 WHEN 0 THEN 'waiting' WHEN 1 THEN 'dead' ELSE 'succeeded' END"),
        ("ended_at", "CASE n % 4 WHEN 0 THEN NULL ELSE created_at + {micros} END"),
    ];
    database.fill("action_jobs", &jobs).await;
    tenant_id
}

pub(crate) async fn worker_cycle_cost_is_independent_of_queue_size(database: Arc<TestDatabase>) {
    let tenant_id = fill_queue(&database).await;
    let work = move |store: Arc<dyn EventLogStore>| async move {
        let queue = TestJobQueue::from_store(&store);
        let claimed =
            queue.claim_jobs(JobClaimRequest::Next { limit: 10 }, "one", LEASE, at(60)).await.unwrap();
        let claims: Vec<_> = claimed.iter().map(|job| (job.job_id, job.claim)).collect();
        assert_eq!(queue.extend_claims(claims, LEASE, at(61)).await.unwrap().len(), 10);
        report_outcome(&queue, &claimed, JobOutcome::Succeeded).await;
        insert(&queue, &new_jobs(tenant_id, 10)).await;
        queue.retract(vec![Uuid::new_v4()], at(60)).await;
    };
    database.assert_bounded_reads("a worker", work).await;
    let hand_over = move |store: Arc<dyn EventLogStore>| async move {
        let queue = TestJobQueue::from_store(&store);
        assert_eq!(queue.hand_over(10, at(60)).await.unwrap().len(), 10);
        assert_eq!(queue.handed_over_jobs(at(100), None, 50).await.unwrap().len(), 10);
        assert_eq!(queue.clear_handover(None).await.unwrap(), 10);
    };
    database.assert_bounded_reads("the relay to Redis", hand_over).await;
    let run_maintenance = move |store: Arc<dyn EventLogStore>| async move {
        let queue = TestJobQueue::from_store(&store);
        let long_ago = at(-1_000);
        assert_eq!(queue.reclaim_jobs(at(60)).await.unwrap(), 0);
        assert!(queue.dead_letter_crashed(at(60)).await.unwrap().is_empty());
        assert!(queue.dead_letter_blocked(long_ago, at(60)).await.unwrap().is_empty());
        assert!(queue.half_open_breakers(at(60)).await.unwrap().is_empty());
        assert_eq!(queue.purge_finished_jobs(long_ago, 1_000).await.unwrap(), 0);
        assert_eq!(queue.purge_dead_letters(long_ago, 1_000).await.unwrap(), 0);
    };
    database.assert_bounded_reads("upkeep", run_maintenance).await;
}

/// Claims one job and reports a failed attempt to the queue and to the breakers of its owner and its
/// endpoint.
async fn fail_one(queue: &TestJobQueue, claim: JobClaimRequest, endpoint: &BreakerKey) {
    let claimed = queue.claim_jobs(claim, "one", LEASE, at(60)).await.unwrap().pop().unwrap();
    let job_id = claimed.job_id;
    let attempt = AttemptRecord {
        job_id,
        attempt: 1,
        status: AttemptStatus::Failed,
        executed_at: at(60),
        duration_ms: 1,
        http_status: Some(500),
        error_message: None,
        response_data: None,
        destination: "https://h".to_owned(),
        worker: "one".to_owned(),
    };
    let end = JobOutcome::Retry { due_at: at(600), counts: true };
    let report =
        JobReport { job_id, claim: claimed.claim, outcome: end, attempt: Some(attempt), error: None };
    assert_eq!(queue.report_jobs(vec![report], at(60)).await.unwrap(), [job_id]);
    assert!(!queue.attempts_of_jobs(vec![job_id]).await.unwrap().is_empty());
    let failed = |key| BreakerReport { key, succeeded: false, settings: BreakerSettings::default() };
    let turned =
        queue.report_deliveries(vec![failed(BLOCKING_BREAKER), failed(endpoint.clone())], at(60)).await;
    assert!(turned.unwrap().is_empty());
}

pub(crate) async fn attempt_cost_is_independent_of_table_sizes(database: Arc<TestDatabase>) {
    let tenant_id = fill_queue(&database).await;
    let store = database.open().await;
    let endpoint = BreakerKey::endpoint(tenant_id, "https://h");
    fail_one(&TestJobQueue::from_store(&store), JobClaimRequest::Next { limit: 1 }, &endpoint).await;
    store.close().await;
    drop(store);
    let owner = match database.engine() {
        TestEngine::Sqlite => "trigger_id || n",
        TestEngine::Postgres => "{id}",
    };
    database.fill("circuit_breaker_state", &[("trigger_id", owner)]).await;
    database.fill("destination_breakers", &[("destination", "destination || n")]).await;
    database.fill("action_results", &[("job_id", "{id}")]).await;
    database.fill("job_tags", &[("tenant_id", "{id}")]).await;
    database
        .execute("INSERT INTO event_traces SELECT tenant_id, event_id, '', created_at FROM action_jobs")
        .await;

    let attempt = move |store: Arc<dyn EventLogStore>| async move {
        let queue = TestJobQueue::from_store(&store);
        fail_one(&queue, JobClaimRequest::NextBut { limit: 1, actions: vec![Uuid::new_v4()] }, &endpoint)
            .await;
        let overtaking = JobClaimRequest::Overtaking { limit: 10, tenants: vec![tenant_id] };
        assert!(queue.claim_jobs(overtaking, "one", LEASE, at(60)).await.unwrap().is_empty());
        insert(&queue, &[new_job(TenantId::random())]).await;
        assert!(traces_of(&queue.engine, vec![(tenant_id, EventId::random())]).await.unwrap().is_empty());
        for key in [BLOCKING_BREAKER, endpoint] {
            assert!(!queue.acquire_probe(&key, at(60)).await.unwrap());
            assert_eq!(queue.release_blocked(&key, at(60)).await.unwrap(), 0);
        }
        assert!(queue.half_open_breakers(at(60)).await.unwrap().is_empty());
        assert!(queue.breakers(None).await.unwrap().is_empty());
        queue.purge_unused_breakers(at(-1_000), at(-1_000)).await.unwrap();
    };
    database.assert_bounded_reads("an attempt and its breakers", attempt).await;
}

pub(crate) async fn claim_by_id_stays_cheap_with_stale_statistics(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let tenant_id = TenantId::random();
    insert(&TestJobQueue::from_store(&store), &[new_job(tenant_id)]).await;
    store.close().await;
    let ended =
        [("job_id", "{id}"), ("tag", "tag + n"), ("state", "'succeeded'"), ("ended_at", "created_at")];
    database.fill("action_jobs", &ended).await;
    database.execute("UPDATE action_jobs SET state = 'waiting', ended_at = NULL").await;
    let by_id = move |store: Arc<dyn EventLogStore>| async move {
        let queue = TestJobQueue::from_store(&store);
        let handed = queue.hand_over(10, at(60)).await.unwrap();
        let ids: Vec<Uuid> = handed.iter().map(|record| record.job.job_id).collect();
        assert_eq!(queue.still_handed_over(ids.clone()).await.unwrap().len(), 10);
        let claimed = queue.claim_jobs(JobClaimRequest::These(ids), "one", LEASE, at(60)).await.unwrap();
        assert_eq!(claimed.len(), 10);
        report_outcome(&queue, &claimed, JobOutcome::Succeeded).await;
        queue.retract(vec![Uuid::new_v4()], at(60)).await;
    };
    database.assert_bounded_reads("a worker behind Redis", by_id).await;
}

pub(crate) async fn job_listing_cost_is_independent_of_queue_size(database: Arc<TestDatabase>) {
    let filled = fill_queue(&database).await;
    for (state, found) in
        [(JobState::Waiting, 50), (JobState::Running, 0), (JobState::Succeeded, 50), (JobState::Dead, 50)]
    {
        for (tenant_id, found) in [(filled, found), (TenantId::random(), 0)] {
            let list = move |store: Arc<dyn EventLogStore>| async move {
                let tenant_id = Some(tenant_id);
                let state = Some(state);
                let filter = JobFilter { tenant_id, state, limit: 50, ..JobFilter::default() };
                assert_eq!(
                    TestJobQueue::from_store(&store).jobs(filter).await.unwrap().len(),
                    found,
                    "{state:?}"
                );
            };
            database.assert_bounded_reads(state.as_str(), list).await;
        }
    }
    let of_event = move |store: Arc<dyn EventLogStore>| async move {
        let tenant_id = Some(filled);
        let event_id = Some(EventId::random());
        let filter = JobFilter { tenant_id, event_id, limit: 50, ..JobFilter::default() };
        assert!(TestJobQueue::from_store(&store).jobs(filter).await.unwrap().is_empty());
    };
    database.assert_bounded_reads("an event's jobs", of_event).await;
}

pub(crate) async fn owner_listing_cost_is_independent_of_parked_jobs(database: Arc<TestDatabase>) {
    let store = database.open().await;
    insert(&TestJobQueue::from_store(&store), &[new_job(TenantId::random())]).await;
    assert!(TestJobQueue::from_store(&store).parked_owners().await.unwrap().is_empty());
    assert_eq!(TestJobQueue::from_store(&store).park_jobs(UNREGISTERED_OWNER).await.unwrap(), 1);
    store.close().await;
    drop(store);
    // Three owners have one job each. The rest belong to two owners with the same ID and different kinds.
    let jobs = [
        ("job_id", "{id}"),
        ("tag", "tag + n"),
        ("created_at", "created_at + {micros}"),
        ("trigger_id", "CASE WHEN n <= 3 THEN {id} ELSE trigger_id END"),
        ("owner_kind", "CASE n % 2 WHEN 0 THEN owner_kind ELSE 'person' END"),
    ];
    database.fill("action_jobs", &jobs).await;
    let list = |store: Arc<dyn EventLogStore>| async move {
        let owners = TestJobQueue::from_store(&store).parked_owners().await.unwrap();
        let person = JobOwner { kind: OwnerKind::new("person"), ..UNREGISTERED_OWNER };
        assert_eq!(owners.len(), 5);
        assert!(owners.contains(&UNREGISTERED_OWNER) && owners.contains(&person), "{owners:?}");
    };
    database.assert_bounded_reads("owners of parked jobs", list).await;
}
