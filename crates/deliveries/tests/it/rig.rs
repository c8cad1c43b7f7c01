//! The test fixture: a store with owners and jobs, and workers to run on it. Owners are kept in memory, and
//! jobs need no stored events.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use bowline_conformance::wait_until_true;
use bowline_deliveries::tables::{
    ActionRecord, AttemptRecord, BreakerSettings, JobFilter, JobRecord, JobState, NewJob,
};
use bowline_deliveries::{
    ActionValidationContext, AllowedTemplateVariables, Config, DeliveryDependencies, DeliveryService,
    JobOwner, JobOwnerRecord, JobOwners, RedisQueue,
};
use bowline_runtime::{Clock, ManualClock, ShutdownSignal, SystemClock, TaskSupervisor};
use bowline_store::EventLogStore;
use bowline_types::{EventId, StoreId, StreamId, TenantId, Timestamp};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::jobs::TestJobQueue;
use crate::owners::TestOwners;
use crate::test_store::{TestDatabase, TestEngine, new_database};

/// The longest a test waits. It is shorter than the longest poll interval, so that polling cannot hide a lost
/// wake-up.
pub(crate) const DEADLINE: Duration = Duration::from_secs(45);

/// Returns settings that allow deliveries to loopback and retry after one second.
pub(crate) fn config() -> Config {
    let allow = vec!["127.0.0.1/32".to_owned()];
    Config { allow, retry_secs: vec![1], attempts_max: 5, poll_ms: 20, drain_secs: 5, ..Config::default() }
}

/// Builds a deliveries instance that uses the system clock, as a separate process would.
pub(crate) fn deliveries(store: Arc<dyn EventLogStore>, config: Config) -> DeliveryService {
    deliveries_with_clock(store, Arc::default(), config, Arc::new(SystemClock), None, "worker-1")
}

pub(crate) fn deliveries_with_clock(
    store: Arc<dyn EventLogStore>,
    owners: Arc<TestOwners>,
    config: Config,
    clock: Arc<dyn Clock>,
    queue: Option<RedisQueue>,
    instance: &str,
) -> DeliveryService {
    let owners: Vec<Arc<dyn JobOwners>> = vec![owners];
    let instance = instance.to_owned();
    let dependencies = DeliveryDependencies { store, clock, queue, owners, secrets_key: [7; 32], instance };
    DeliveryService::build(&config, dependencies).unwrap()
}

/// Polls until `holds` returns true. Panics after `DEADLINE`, because the test suite's common deadline is
/// long enough to hide a lost wake-up.
pub(crate) async fn wait_until<F: Future<Output = bool>>(what: &str, holds: impl FnMut() -> F) {
    let in_time =
        tokio::time::timeout(DEADLINE, bowline_conformance::wait_until_described(what, holds)).await;
    assert!(in_time.is_ok(), "{what}: not within {DEADLINE:?}");
}

/// Awaits a future. Panics after `DEADLINE`, for the same reason as `until`.
pub(crate) async fn with_deadline<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, what).await.expect("what must come soon did not come")
}

/// Runs a test on both stores.
macro_rules! on_both {
    ($($name:ident),* $(,)?) => {
        mod sqlite {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $name() {
                Box::pin(super::$name(crate::test_store::TestEngine::Sqlite)).await;
            })*
        }

        mod postgres {
            $(#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $name() {
                Box::pin(super::$name(crate::test_store::TestEngine::Postgres)).await;
            })*
        }
    };
}
pub(crate) use on_both;

/// An owner with one action.
#[derive(Debug, Clone)]
pub(crate) struct FixtureOwner {
    pub(crate) owner: JobOwner,
    pub(crate) tenant_id: TenantId,
    pub(crate) action: ActionRecord,
}

/// A store with a clock that advances only when a test moves it.
pub(crate) struct DeliveryFixture {
    pub(crate) database: TestDatabase,
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) queue: TestJobQueue,
    pub(crate) owners: Arc<TestOwners>,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) tenant_id: TenantId,
    stream: StreamId,
    next: std::sync::atomic::AtomicU64,
}

impl DeliveryFixture {
    pub(crate) async fn new(engine: TestEngine) -> Self {
        let place = new_database(engine).await;
        let store = place.open().await;
        let clock = Arc::new(ManualClock::at(SystemClock.now()));
        let stream = StreamId::new(TenantId::random(), StoreId::random());
        let queue = TestJobQueue::from_store(&store);
        let owners = Arc::default();
        let tenant_id = TenantId::random();
        Self { database: place, store, queue, owners, clock, tenant_id, stream, next: 0.into() }
    }

    pub(crate) fn deliveries(&self, config: Config, instance: &str) -> DeliveryService {
        let clock = Arc::clone(&self.clock) as Arc<dyn Clock>;
        deliveries_with_clock(
            Arc::clone(&self.store),
            Arc::clone(&self.owners),
            config,
            clock,
            None,
            instance,
        )
    }

    /// Builds a deliveries instance that dies with the runtime `process`, along with its database
    /// connections. An SQLite store belongs to the test process and survives.
    pub(crate) async fn deliveries_on_runtime(
        &self,
        process: &tokio::runtime::Runtime,
        config: Config,
    ) -> DeliveryService {
        let store = match self.database.engine() {
            TestEngine::Sqlite => Arc::clone(&self.store),
            TestEngine::Postgres => {
                let place = self.database.clone();
                process.spawn(async move { place.open().await }).await.unwrap()
            }
        };
        let clock = Arc::clone(&self.clock) as Arc<dyn Clock>;
        deliveries_with_clock(store, Arc::clone(&self.owners), config, clock, None, "doomed")
    }

    /// Advances the clock.
    pub(crate) fn advance_clock(&self, time: Duration) {
        let micros = i64::try_from(time.as_micros()).unwrap();
        self.clock.set(Timestamp::from_micros(self.clock.now().micros() + micros));
    }

    /// Ages all job leases by `time`, on the clock that the engine uses.
    pub(crate) async fn age_leases(&self, time: Duration) {
        match self.database.engine() {
            TestEngine::Sqlite => self.advance_clock(time),
            TestEngine::Postgres => {
                let micros = time.as_micros();
                let sql = format!(
                    "UPDATE action_jobs SET lease_until = lease_until - {micros} * interval '1 microsecond'"
                );
                self.database.execute(&sql).await;
            }
        }
    }

    /// Creates an owner with one action in the fixture's organization.
    pub(crate) async fn create_owner(&self, kind: &str, config: Value) -> FixtureOwner {
        self.create_owner_with(self.tenant_id, kind, config, BreakerSettings::default()).await
    }

    pub(crate) async fn create_owner_with(
        &self,
        tenant_id: TenantId,
        kind: &str,
        settings: Value,
        breaker: BreakerSettings,
    ) -> FixtureOwner {
        let actions = self.deliveries(config(), "api").action_rules();
        let scope = ActionValidationContext { tenant_id, template_names: AllowedTemplateVariables::Any };
        assert_eq!(actions.check(scope, kind, &settings, None), Vec::new());
        let action_id = Uuid::new_v4();
        let sealed = actions.seal(scope, action_id, &settings, None).unwrap();
        let action = ActionRecord {
            action_id,
            action_type: kind.to_owned(),
            priority: 0,
            config: sealed.config,
            sealed: sealed.sealed,
        };
        let name = "a trigger".to_owned();
        let record =
            JobOwnerRecord { tenant_id, name, is_enabled: true, breaker, actions: vec![action.clone()] };
        FixtureOwner { owner: self.owners.put(record), tenant_id, action }
    }

    /// Enqueues `count` jobs for an owner's action.
    pub(crate) async fn enqueue_jobs(&self, of: &FixtureOwner, count: u64) -> Vec<Uuid> {
        let from = self.next.fetch_add(count, std::sync::atomic::Ordering::SeqCst);
        let job = |number: u64| NewJob {
            job_id: Uuid::new_v4(),
            tenant_id: of.tenant_id,
            owner: of.owner,
            action_id: of.action.action_id,
            action_type: of.action.action_type.clone(),
            priority: of.action.priority,
            stream: self.stream,
            sequence_number: number,
            event_id: EventId::new(Uuid::new_v4()),
            occurrence: Uuid::new_v4(),
            event: json!({"agent_id": "398", "score": 87, "tag1": "a.b", "number": number})
                .to_string()
                .into(),
        };
        let jobs: Vec<NewJob> = (from + 1..=from + count).map(job).collect();
        let ids = jobs.iter().map(|job| job.job_id).collect();
        self.queue.enqueue(jobs, self.clock.now()).await;
        ids
    }

    pub(crate) async fn job(&self, job_id: Uuid) -> JobRecord {
        let filter = JobFilter { job_id: Some(job_id), limit: 1, ..JobFilter::default() };
        self.queue.jobs(filter).await.unwrap().remove(0)
    }

    pub(crate) async fn count(&self, state: JobState) -> usize {
        let filter = JobFilter { state: Some(state), limit: 10_000, ..JobFilter::default() };
        self.queue.jobs(filter).await.unwrap().len()
    }

    pub(crate) async fn attempts(&self, job_id: Uuid) -> Vec<AttemptRecord> {
        self.queue.attempts(job_id).await.unwrap()
    }

    /// Waits until the job reaches `state`.
    pub(crate) async fn wait_for_state(&self, job_id: Uuid, state: JobState) {
        wait_until(state.as_str(), || async { self.job(job_id).await.state == state }).await;
    }

    pub(crate) async fn close(self) {
        self.store.close().await;
        self.database.remove().await;
    }
}

/// A set of running workers.
pub(crate) struct RunningWorkers(TaskSupervisor);

impl RunningWorkers {
    pub(crate) fn start(deliveries: &DeliveryService) -> Self {
        let tasks = TaskSupervisor::new(ShutdownSignal::new());
        deliveries.spawn_workers(&tasks);
        Self(tasks)
    }

    /// Waits for a task to fail, and returns its name and the cause.
    pub(crate) async fn failure(self) -> (&'static str, String) {
        tokio::time::timeout(DEADLINE, self.0.shutdown().begun()).await.expect("no task ended");
        let failure = self.0.join(DEADLINE).await.unwrap_err();
        (failure.task, failure.cause)
    }

    pub(crate) async fn stop(self) {
        self.0.shutdown().begin();
        self.0.join(DEADLINE).await.unwrap();
    }
}
