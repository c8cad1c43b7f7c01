//! Tests the job claims of a live process. It keeps them despite clock skew and long store outages, never
//! starts a job whose claim it has lost, and stops if it can no longer renew claims or report results.

use std::backtrace::Backtrace;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bowline_conformance::free_port;
use bowline_deliveries::tables::{BreakerKey, ClaimedJob, JobClaimRequest, JobOutcome, JobReport, JobState};
use bowline_deliveries::{Config, DeliveryDependencies, DeliveryService, JobOwners};
use bowline_runtime::{Clock, ManualClock, SystemClock};
use bowline_types::{TenantId, Timestamp};
use serde_json::json;
use sqlx::Connection;
use tokio::sync::watch;
use uuid::Uuid;

use crate::jobs::BLOCKING_BREAKER;
use crate::receiver::{MockReceiver, MockReply};
use crate::rig::{DeliveryFixture, RunningWorkers, config, deliveries_with_clock, on_both, wait_until};
use crate::test_store::TestEngine;

on_both! {
    live_worker_keeps_claims_through_long_store_outage,
    abandoned_job_is_marked_before_it_is_retried,
    job_with_lost_claim_is_not_started,
    workers_stop_when_the_report_writer_panics,
    workers_stop_when_claim_renewal_panics,
    job_blocked_too_long_is_dead_lettered,
    jobs_are_left_to_workers_that_have_the_key,
}

const LEASE: Duration = Duration::from_secs(60);

/// Creates a job with an expired claim that belongs to no process. The upkeep task will requeue it.
async fn create_abandoned_job(rig: &DeliveryFixture) -> Uuid {
    let url = format!("http://127.0.0.1:{}/", free_port());
    let trigger =
        rig.create_owner_with(TenantId::random(), "rest", json!({ "url": url }), Default::default()).await;
    // The job must be claimed before a worker takes it. If a worker wins, retry with a new job.
    loop {
        let job_id = rig.enqueue_jobs(&trigger, 1).await[0];
        let these = JobClaimRequest::These(vec![job_id]);
        let claimed = rig.queue.claim_jobs(these, "nobody", Duration::ZERO, rig.clock.now()).await.unwrap();
        if !claimed.is_empty() {
            return job_id;
        }
    }
}

/// Waits until a process has renewed its own leases and then reclaimed the expired ones.
async fn wait_for_maintenance_round(rig: &DeliveryFixture) {
    let job_id = create_abandoned_job(rig).await;
    wait_until("a worker asks for jobs", || async {
        let record = rig.job(job_id).await;
        record.state != JobState::Running || record.attempts > 1
    })
    .await;
}

async fn live_worker_keeps_claims_through_long_store_outage(engine: TestEngine) {
    let rig = DeliveryFixture::new(engine).await;
    let (release, released) = watch::channel(false);
    let receiver = MockReceiver::start_held(released).await;
    let trigger = rig.create_owner("rest", json!({ "url": receiver.url("/"), "timeout_seconds": 300 })).await;
    let running = RunningWorkers::start(&rig.deliveries(config(), "one"));
    let job = rig.enqueue_jobs(&trigger, 1).await[0];
    wait_until("it is under way", || async { receiver.count() == 1 }).await;
    // Simulate an outage in which no process could renew for longer than the lease.
    rig.age_leases(LEASE * 2).await;
    // A process that starts at this moment, unaware of the outage, must not take the job either.
    let late = RunningWorkers::start(&rig.deliveries(config(), "late"));
    wait_for_maintenance_round(&rig).await;
    assert_eq!((rig.job(job).await.state, rig.job(job).await.attempts), (JobState::Running, 1));
    release.send(true).unwrap();
    rig.wait_for_state(job, JobState::Succeeded).await;
    assert_eq!(receiver.count(), 1);
    for running in [running, late] {
        running.stop().await;
    }
    rig.close().await;
}

async fn abandoned_job_is_marked_before_it_is_retried(engine: TestEngine) {
    let rig = DeliveryFixture::new(engine).await;
    let (release, released) = watch::channel(false);
    let receiver = MockReceiver::start_held(released).await;
    let trigger = rig.create_owner("rest", json!({ "url": receiver.url("/"), "timeout_seconds": 300 })).await;
    let job = rig.enqueue_jobs(&trigger, 1).await[0];
    let these = JobClaimRequest::These(vec![job]);
    let claimed = rig.queue.claim_jobs(these, "gone", Duration::ZERO, rig.clock.now()).await.unwrap();
    assert_eq!(claimed.len(), 1);
    let running = RunningWorkers::start(&rig.deliveries(config(), "one"));
    wait_until("it is under way", || async { receiver.count() == 1 }).await;
    // If this process also died, the job would be dead-lettered.
    rig.age_leases(LEASE * 2).await;
    let later = Timestamp::from_micros(rig.clock.now().micros() + 600_000_000);
    let given_up = rig.queue.dead_letter_crashed(later).await.unwrap();
    assert_eq!(given_up.iter().map(|record| record.job.job_id).collect::<Vec<_>>(), [job]);
    release.send(true).unwrap();
    running.stop().await;
    rig.close().await;
}

async fn job_with_lost_claim_is_not_started(engine: TestEngine) {
    let rig = DeliveryFixture::new(engine).await;
    let (release, released) = watch::channel(false);
    let receiver = MockReceiver::start_held(released).await;
    let trigger = rig.create_owner("rest", json!({ "url": receiver.url("/"), "timeout_seconds": 300 })).await;
    // Allow one delivery at a time, so that the other jobs wait inside the process while claimed.
    let jobs = rig.enqueue_jobs(&trigger, 3).await;
    let settings = Config { workers: 3, tenant_in_flight_max: 1, ..config() };
    let running = RunningWorkers::start(&rig.deliveries(settings, "one"));
    wait_until("all are claimed", || async {
        rig.count(JobState::Running).await == 3 && receiver.count() == 1
    })
    .await;
    // Another process finds that the leases have expired and claims the jobs.
    wait_until("they are reclaimed", || async {
        rig.age_leases(LEASE * 2).await;
        rig.queue.reclaim_jobs(rig.clock.now()).await.unwrap() == 3
    })
    .await;
    let claimed = rig
        .queue
        .claim_jobs(JobClaimRequest::These(jobs.clone()), "other", LEASE, rig.clock.now())
        .await
        .unwrap();
    assert_eq!(claimed.len(), 3);
    wait_for_maintenance_round(&rig).await;
    release.send(true).unwrap();
    // The worker moves on to other tenants' jobs once it has finished with these.
    let other = MockReceiver::start(|_, _| MockReply::status(200)).await;
    let quick = rig
        .create_owner_with(TenantId::random(), "rest", json!({ "url": other.url("/") }), Default::default())
        .await;
    let fresh = rig.enqueue_jobs(&quick, 1).await[0];
    rig.wait_for_state(fresh, JobState::Succeeded).await;
    running.stop().await;
    assert_eq!(receiver.count(), 1, "a job was begun that is another worker's");
    for job in jobs {
        assert_eq!(rig.job(job).await.state, JobState::Running, "what one says about another's claim counts");
    }
    rig.close().await;
}

/// A clock that, once broken, panics when it is called from one part of the program.
#[derive(Debug)]
struct PanickingClock {
    within: &'static str,
    is_broken: AtomicBool,
}

impl Clock for PanickingClock {
    fn now(&self) -> Timestamp {
        if self.is_broken.load(Ordering::SeqCst)
            && Backtrace::force_capture().to_string().contains(self.within)
        {
            panic!("the clock is broken");
        }
        SystemClock.now()
    }
}

/// Makes one task of a process panic, either during a delivery or when its result is reported, and checks
/// that the workers stop.
async fn assert_workers_stop_on_panic(
    engine: TestEngine,
    within: &'static str,
    expected_text: &str,
    reports: bool,
) {
    let rig = DeliveryFixture::new(engine).await;
    let (release, released) = watch::channel(false);
    let receiver = MockReceiver::start_held(released).await;
    let clock = Arc::new(PanickingClock { within, is_broken: AtomicBool::new(false) });
    let of_process = Arc::clone(&clock) as Arc<dyn Clock>;
    let settings = Config { lease_secs: 3, ..config() };
    let deliveries = deliveries_with_clock(
        Arc::clone(&rig.store),
        Arc::clone(&rig.owners),
        settings,
        of_process,
        None,
        "one",
    );
    let running = RunningWorkers::start(&deliveries);
    let trigger = rig.create_owner("rest", json!({ "url": receiver.url("/"), "timeout_seconds": 300 })).await;
    rig.enqueue_jobs(&trigger, 1).await;
    wait_until("it is under way", || async { receiver.count() == 1 }).await;
    clock.is_broken.store(true, Ordering::SeqCst);
    if reports {
        release.send(true).unwrap();
    }
    let (task, cause) = running.failure().await;
    assert_eq!(task, "workers");
    assert!(cause.contains(expected_text) && cause.contains("panicked"), "{cause}");
    rig.close().await;
}

async fn workers_stop_when_the_report_writer_panics(engine: TestEngine) {
    assert_workers_stop_on_panic(engine, "workers::reports::ReportWriter", "report writer", true).await;
}

async fn workers_stop_when_claim_renewal_panics(engine: TestEngine) {
    assert_workers_stop_on_panic(engine, "workers::upkeep::renew_leases::", "claim renewal", false).await;
}

/// Waits until a process has dead-lettered the jobs that were blocked for too long. A job blocked for two
/// hours serves as the marker.
async fn wait_for_cleanup_round(rig: &DeliveryFixture) {
    let url = format!("http://127.0.0.1:{}/", free_port());
    let trigger =
        rig.create_owner_with(TenantId::random(), "rest", json!({ "url": url }), Default::default()).await;
    let after = |hours: i64| Timestamp::from_micros(rig.clock.now().micros() + hours * 3_600_000_000);
    // The job must be claimed before a worker takes it. If a worker wins, retry with a new job.
    loop {
        let job_id = rig.enqueue_jobs(&trigger, 1).await[0];
        let these = JobClaimRequest::These(vec![job_id]);
        let claimed = rig.queue.claim_jobs(these, "nobody", LEASE, rig.clock.now()).await.unwrap();
        let Some(ClaimedJob { claim, .. }) = claimed.first() else { continue };
        let end = JobOutcome::Blocked { due_at: after(1), by: BLOCKING_BREAKER };
        let report = JobReport { job_id, claim: *claim, outcome: end, attempt: None, error: None };
        rig.queue.report_jobs(vec![report], after(-2)).await.unwrap();
        return rig.wait_for_state(job_id, JobState::Dead).await;
    }
}

async fn job_blocked_too_long_is_dead_lettered(engine: TestEngine) {
    let rig = DeliveryFixture::new(engine).await;
    let receiver = MockReceiver::start(|_, _| MockReply::status(500)).await;
    let breaker = bowline_deliveries::tables::BreakerSettings {
        failure_threshold: 1,
        recovery_secs: 604_800,
        half_open_calls_max: 1,
    };
    let hook = json!({ "url": receiver.url("/"), "max_attempts": 20 });
    let trigger = rig.create_owner_with(rig.tenant_id, "rest", hook, breaker).await;
    let settings = Config { breaker_wait_hours_max: 1, ..config() };
    let running = RunningWorkers::start(&rig.deliveries(settings, "one"));
    rig.enqueue_jobs(&trigger, 1).await;
    wait_until("it was tried", || async { receiver.count() == 1 }).await;
    let key = BreakerKey::Owner(trigger.owner);
    wait_until("the breaker is open", || async {
        let found = rig.queue.breakers(Some(vec![key.clone()])).await.unwrap();
        found.first().is_some_and(|record| record.state == bowline_deliveries::tables::BreakerState::Open)
    })
    .await;
    let job = rig.enqueue_jobs(&trigger, 1).await[0];
    let blocked_again = || {
        wait_until("it is barred", || async {
            let record = rig.job(job).await;
            let is_blocked = record.state == JobState::Waiting && record.due_at > rig.clock.now();
            is_blocked || record.state == JobState::Dead
        })
    };
    blocked_again().await;
    // Time during which no worker checked the job's breaker does not count.
    rig.advance_clock(Duration::from_secs(24 * 60 * 60));
    blocked_again().await;
    wait_for_cleanup_round(&rig).await;
    assert_ne!(rig.job(job).await.state, JobState::Dead);
    // The job checks its breaker every two minutes for an hour.
    for _ in 0..25 {
        rig.advance_clock(Duration::from_secs(122));
        blocked_again().await;
    }
    wait_for_cleanup_round(&rig).await;
    assert_ne!(rig.job(job).await.state, JobState::Dead);
    for _ in 0..7 {
        rig.advance_clock(Duration::from_secs(122));
        blocked_again().await;
    }
    rig.wait_for_state(job, JobState::Dead).await;
    let dead = rig.job(job).await;
    assert!(dead.last_error.unwrap().starts_with("BARRED_TOO_LONG: "));
    assert_eq!(dead.attempts, 0);
    running.stop().await;
    rig.close().await;
}

async fn jobs_are_left_to_workers_that_have_the_key(engine: TestEngine) {
    let rig = DeliveryFixture::new(engine).await;
    let receiver = MockReceiver::start(|_, _| MockReply::status(200)).await;
    let dependencies = DeliveryDependencies {
        store: Arc::clone(&rig.store),
        clock: Arc::clone(&rig.clock) as Arc<dyn Clock>,
        queue: None,
        owners: vec![Arc::clone(&rig.owners) as Arc<dyn JobOwners>],
        secrets_key: [8; 32],
        instance: "without".to_owned(),
    };
    let without = RunningWorkers::start(&DeliveryService::build(&config(), dependencies).unwrap());
    let secret = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
    let signed = json!({ "url": receiver.url("/signed"), "signing_secrets": [secret] });
    let signed = rig.create_owner("rest", signed).await;
    let jobs = rig.enqueue_jobs(&signed, 5).await;
    for job in &jobs {
        wait_until("it is left", || async {
            let record = rig.job(*job).await;
            let has_reason = record.last_error.is_some_and(|error| error.starts_with("SECRETS_UNREADABLE: "));
            has_reason && record.state == JobState::Waiting && record.attempts == 0
        })
        .await;
    }
    // The worker still delivers jobs that need no secret.
    let plain = rig.create_owner("rest", json!({ "url": receiver.url("/plain") })).await;
    let job = rig.enqueue_jobs(&plain, 1).await[0];
    rig.wait_for_state(job, JobState::Succeeded).await;
    let but = JobClaimRequest::NextBut { limit: 10, actions: vec![Uuid::nil(), signed.action.action_id] };
    assert_eq!(rig.queue.claim_jobs(but, "other", LEASE, rig.clock.now()).await.unwrap(), []);
    let with = RunningWorkers::start(&rig.deliveries(config(), "with"));
    for job in jobs {
        rig.wait_for_state(job, JobState::Succeeded).await;
        let workers: Vec<_> = rig.attempts(job).await.into_iter().map(|attempt| attempt.worker).collect();
        assert_eq!(workers, ["with"]);
    }
    for running in [without, with] {
        running.stop().await;
    }
    rig.close().await;
}

/// Runs only on PostgreSQL, because only a database server has its own clock.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clock_skew_does_not_move_claims_between_workers() {
    let rig = DeliveryFixture::new(TestEngine::Postgres).await;
    let (release, released) = watch::channel(false);
    let receiver = MockReceiver::start_held(released).await;
    let trigger = rig.create_owner("rest", json!({ "url": receiver.url("/"), "timeout_seconds": 300 })).await;
    let skewed = |minutes: i64, instance: &str| {
        let now = Timestamp::from_micros(rig.clock.now().micros() + minutes * 60_000_000);
        let clock = Arc::new(ManualClock::at(now)) as Arc<dyn Clock>;
        deliveries_with_clock(
            Arc::clone(&rig.store),
            Arc::clone(&rig.owners),
            config(),
            clock,
            None,
            instance,
        )
    };
    let behind = RunningWorkers::start(&skewed(-10, "behind"));
    let job = rig.enqueue_jobs(&trigger, 1).await[0];
    wait_until("it is under way", || async { receiver.count() == 1 }).await;
    let ahead = RunningWorkers::start(&skewed(10, "ahead"));
    // The worker whose clock is ahead delivers jobs and checks for expired claims.
    let other = MockReceiver::start(|_, _| MockReply::status(200)).await;
    let quick = rig
        .create_owner_with(TenantId::random(), "rest", json!({ "url": other.url("/") }), Default::default())
        .await;
    wait_until("the other one works", || async {
        let one = rig.enqueue_jobs(&quick, 1).await[0];
        rig.wait_for_state(one, JobState::Succeeded).await;
        rig.attempts(one).await[0].worker == "ahead"
    })
    .await;
    wait_for_maintenance_round(&rig).await;
    wait_for_maintenance_round(&rig).await;
    assert_eq!((rig.job(job).await.state, rig.job(job).await.attempts), (JobState::Running, 1));
    release.send(true).unwrap();
    rig.wait_for_state(job, JobState::Succeeded).await;
    assert_eq!(receiver.count(), 1);
    assert_eq!(rig.attempts(job).await[0].worker, "behind");
    for running in [behind, ahead] {
        running.stop().await;
    }
    rig.close().await;
}

/// A claim that waits for a lock would take ten seconds to time out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_database_does_not_delay_shutdown() {
    let rig = DeliveryFixture::new(TestEngine::Postgres).await;
    let mut locking = rig.database.connect().await;
    let mut lock = locking.begin().await.unwrap();
    sqlx::raw_sql("LOCK TABLE action_jobs IN ACCESS EXCLUSIVE MODE").execute(&mut *lock).await.unwrap();
    let running = RunningWorkers::start(&rig.deliveries(Config { drain_secs: 1, ..config() }, "one"));
    let waits = "SELECT count(*) > 0 FROM pg_stat_activity
         WHERE datname = current_database() AND wait_event_type = 'Lock' AND query LIKE '%action_jobs%'";
    wait_until("a statement waits for the table", || async {
        let mut looking = rig.database.connect().await;
        let waits: bool = sqlx::query_scalar(waits).fetch_one(&mut looking).await.unwrap();
        looking.close().await.unwrap();
        waits
    })
    .await;
    let since = std::time::Instant::now();
    running.stop().await;
    assert!(since.elapsed() < Duration::from_secs(9), "{:?}", since.elapsed());
    lock.rollback().await.unwrap();
    rig.close().await;
}
