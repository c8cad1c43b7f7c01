//! Test fixtures: empty databases and processes that run matching on them.
//!
//! Without a PostgreSQL server, the PostgreSQL tests fail with instructions for getting one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use bowline_conformance::{TestDatabase as TestStore, wait_until_described as until};
use bowline_deliveries::tables::{ActionRecord, JobFilter, JobRecord, JobState};
use bowline_deliveries::{
    ActionSettingsProcessor, ActionValidationContext, SealedActionConfig, SecretRotation,
};
use bowline_runtime::{Clock, ShutdownSignal, SystemClock, TaskSupervisor};
use bowline_store::EventLogStore;
use bowline_triggers::{Config, FieldProblem, Handle, MatchingConfig, TriggerDependencies, TriggerService};
use bowline_types::TenantId;
use serde_json::Value;
use sqlx::{AssertSqlSafe, Connection, PgConnection};
use uuid::Uuid;

use crate::tables::TestTables;

/// Timeout for an expected state, generous enough for a busy machine.
const STATE_SECS_MAX: u64 = 60;

/// Locks a table exclusively until the returned connection is closed. PostgreSQL only.
pub(crate) async fn lock_table(database: &TestStore, table: &str) -> PgConnection {
    let mut connection = database.connect().await;
    let lock = format!("BEGIN; LOCK TABLE {table} IN ACCESS EXCLUSIVE MODE");
    sqlx::raw_sql(AssertSqlSafe(lock)).execute(&mut connection).await.unwrap();
    connection
}

/// Counts the connections that are waiting for a lock in a statement containing `text`. PostgreSQL only.
pub(crate) async fn count_lock_waiters(database: &TestStore, text: &str) -> i64 {
    let mut connection = database.connect().await;
    let waiting = sqlx::query_scalar(
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()
                 AND wait_event_type = 'Lock' AND position($1 in query) > 0",
    );
    let waiting = waiting.bind(text).fetch_one(&mut connection).await.unwrap();
    connection.close().await.unwrap();
    waiting
}

/// Stub action rules that accept only `rest` actions with a `url`.
#[derive(Debug)]
struct StubActionRules;

impl ActionSettingsProcessor for StubActionRules {
    fn check(
        &self,
        _: ActionValidationContext<'_>,
        action_type: &str,
        config: &Value,
        _: Option<&ActionRecord>,
    ) -> Vec<FieldProblem> {
        match (action_type, config.get("url")) {
            ("rest", Some(_)) => Vec::new(),
            ("rest", None) => vec![FieldProblem::new("config.url", "is missing")],
            _ => vec![FieldProblem::new("action_type", "takes rest")],
        }
    }

    fn seal(
        &self,
        _: ActionValidationContext<'_>,
        _: Uuid,
        config: &Value,
        _: Option<&ActionRecord>,
    ) -> Result<SealedActionConfig, String> {
        Ok(SealedActionConfig { config: config.to_string(), sealed: None })
    }

    fn with_secret(
        &self,
        _: TenantId,
        action: &ActionRecord,
        rotation: SecretRotation<'_>,
    ) -> Result<SealedActionConfig, String> {
        let mut config: Value = serde_json::from_str(&action.config).unwrap();
        config["signing_secrets"] = serde_json::json!([rotation.secret, "old"]);
        Ok(SealedActionConfig { config: config.to_string(), sealed: None })
    }

    fn masked(&self, action: &ActionRecord) -> Value {
        serde_json::from_str(&action.config).unwrap()
    }
}

/// A simulated node process.
pub(crate) struct TestProcess {
    pub(crate) handle: Handle,
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) tables: TestTables,
    tasks: TaskSupervisor,
}

/// Returns matching settings with short intervals, so that tests finish quickly.
pub(crate) fn fast_config() -> MatchingConfig {
    MatchingConfig { page_events: 20, poll_ms: 100, lease_secs: 1, ..MatchingConfig::default() }
}

impl TestProcess {
    /// Creates a process that serves requests but does not match.
    pub(crate) async fn without_matching(database: &TestStore) -> Self {
        Self::idle_on_store(database.open().await, MatchingConfig::default())
    }

    /// Starts a matching process.
    pub(crate) async fn start_matching(database: &TestStore, matching: MatchingConfig) -> Self {
        Self::start(database.open().await, matching)
    }

    /// Starts a matching process on an open store.
    pub(crate) fn start(store: Arc<dyn EventLogStore>, matching: MatchingConfig) -> Self {
        Self::start_with_clock(store, matching, Arc::new(SystemClock))
    }

    /// Like `start`, but with a custom clock.
    pub(crate) fn start_with_clock(
        store: Arc<dyn EventLogStore>,
        matching: MatchingConfig,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let (process, service) = Self::build(store, matching, clock);
        service.spawn_matching(&process.tasks);
        process
    }

    fn idle_on_store(store: Arc<dyn EventLogStore>, matching: MatchingConfig) -> Self {
        Self::build(store, matching, Arc::new(SystemClock)).0
    }

    /// Like `idle`, but with `bytes_max` of trigger memory for all organizations.
    pub(crate) async fn with_memory(database: &TestStore, bytes_max: u64) -> Self {
        Self::build_with_config(
            database.open().await,
            Config { bytes_max, ..Config::default() },
            Arc::new(SystemClock),
        )
        .0
    }

    fn build(
        store: Arc<dyn EventLogStore>,
        matching: MatchingConfig,
        clock: Arc<dyn Clock>,
    ) -> (Self, TriggerService) {
        Self::build_with_config(store, Config { matching, per_tenant_max: 100, ..Config::default() }, clock)
    }

    fn build_with_config(
        store: Arc<dyn EventLogStore>,
        config: Config,
        clock: Arc<dyn Clock>,
    ) -> (Self, TriggerService) {
        let dependencies = TriggerDependencies {
            ports: Default::default(),
            store: Arc::clone(&store),
            clock,
            actions: Arc::new(StubActionRules),
            redis: None,
            instance: "test".to_owned(),
            indexed_registries: Arc::new(BTreeMap::from([(
                "shop".to_owned(),
                ["Sold", "Unknown"].map(str::to_owned).into(),
            )])),
        };
        let (service, handle) = TriggerService::build(&config, dependencies).unwrap();
        let tables = TestTables::new(Arc::clone(&store));
        (Self { handle, store, tables, tasks: TaskSupervisor::new(ShutdownSignal::new()) }, service)
    }

    /// Shuts down gracefully, as on a signal.
    pub(crate) async fn stop(self) {
        self.tasks.shutdown().begin();
        self.tasks.join(Duration::from_secs(STATE_SECS_MAX)).await.unwrap();
    }

    pub(crate) async fn jobs(&self, state: Option<JobState>) -> Vec<JobRecord> {
        self.tables.jobs.jobs(JobFilter { state, limit: 100_000, ..JobFilter::default() }).await.unwrap()
    }
}
