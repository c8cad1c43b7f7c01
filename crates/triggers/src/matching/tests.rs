//! Tests of failures within a step: panics, slow events and shutdown.
//!
//! These run the matcher on the embedded store. Behaviour that both stores must share is tested in `tests/it`.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bowline_conformance::wait_until_mut as until;
use bowline_deliveries::tables::{ActionRecord, BreakerSettings, JobFilter};
use bowline_deliveries::{
    ActionSettingsProcessor, ActionValidationContext, SealedActionConfig, SecretRotation,
};
use bowline_runtime::SystemClock;
use bowline_store::{DatabaseSchema, SqliteConfig, SqliteStore};
use bowline_types::TenantId;
use serde_json::{Value, json};
use tokio::task::{Id, JoinHandle};

use super::lagging::LaggingTenants;
use super::page::{PageContext, evaluate_events};
use super::state_cache::ConditionStateCache;
use super::*;
use crate::FieldProblem;
use crate::rules::IndexLookupBuffers;
use crate::tables::{ConditionRecord, TriggerQuota, TriggerRecord};

#[path = "../../tests/it/events.rs"]
#[allow(dead_code, reason = "the integration tests use all of it")]
mod events;

use self::events::{append, feedback, test_chain_stream};

/// The deadline for an expected state.
const WAIT_SECS_MAX: u64 = 60;

/// A clock that, once armed, panics in the next lane that reads it.
#[derive(Debug, Default)]
struct PanickingClock {
    is_armed: AtomicBool,
    /// The supervisor task, in which the clock never panics.
    exempt_task: Mutex<Option<Id>>,
}

impl Clock for PanickingClock {
    fn now(&self) -> Timestamp {
        let task = tokio::task::try_id();
        let is_lane = task.is_some() && task != *self.exempt_task.lock().unwrap();
        assert!(!(is_lane && self.is_armed.swap(false, Ordering::SeqCst)), "by design");
        SystemClock.now()
    }
}

#[derive(Debug)]
struct StubActionRules;

impl ActionSettingsProcessor for StubActionRules {
    fn check(
        &self,
        _: ActionValidationContext<'_>,
        _: &str,
        _: &Value,
        _: Option<&ActionRecord>,
    ) -> Vec<FieldProblem> {
        Vec::new()
    }

    fn seal(
        &self,
        _: ActionValidationContext<'_>,
        _: Uuid,
        _: &Value,
        _: Option<&ActionRecord>,
    ) -> Result<SealedActionConfig, String> {
        Err("nothing is sealed here".to_owned())
    }

    fn with_secret(
        &self,
        _: TenantId,
        _: &ActionRecord,
        _: SecretRotation<'_>,
    ) -> Result<SealedActionConfig, String> {
        Err("nothing is sealed here".to_owned())
    }

    fn masked(&self, _: &ActionRecord) -> Value {
        Value::Null
    }
}

/// A test fixture: a store, and the matcher's clock and settings.
struct MatcherFixture {
    folder: tempfile::TempDir,
    store: Arc<dyn EventLogStore>,
    clock: Arc<PanickingClock>,
    config: MatchingConfig,
}

/// A running matcher task.
struct RunningMatcher {
    context: Arc<MatchingContext>,
    shutdown: ShutdownSignal,
    task: JoinHandle<Result<(), StoreError>>,
}

/// Configures a store with the tables that matching writes.
fn sqlite_config(folder: &tempfile::TempDir) -> SqliteConfig {
    let schema = DatabaseSchema::with(&[bowline_deliveries::tables::MIGRATIONS, crate::tables::MIGRATIONS]);
    SqliteConfig { schema, ..SqliteConfig::new(folder.path().join("line.db")) }
}

impl MatcherFixture {
    fn tables(&self) -> Arc<dyn TriggerStore> {
        tables::open(&self.store.engine())
    }

    async fn new(config: MatchingConfig) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (store, _) = SqliteStore::open(sqlite_config(&folder)).await.unwrap();
        Self { folder, store: Arc::new(store), clock: Arc::default(), config }
    }

    fn matcher(&self) -> Matcher {
        let dependencies = TriggerDependencies {
            ports: Default::default(),
            store: Arc::clone(&self.store),
            clock: Arc::clone(&self.clock) as Arc<dyn Clock>,
            actions: Arc::new(StubActionRules),
            redis: None,
            instance: "test".to_owned(),
            indexed_registries: Arc::default(),
        };
        Matcher::new(&self.config, &dependencies, None)
    }

    fn run(&self) -> RunningMatcher {
        let matcher = self.matcher();
        let context = Arc::clone(&matcher.context);
        let shutdown = ShutdownSignal::new();
        let task = tokio::spawn(matcher.run(shutdown.clone()));
        *self.clock.exempt_task.lock().unwrap() = Some(task.id());
        RunningMatcher { context, shutdown, task }
    }

    /// Stores a trigger with these conditions and one action.
    async fn create_trigger(&self, conditions: &[Value]) {
        let text = |value: &Value, key: &str| value[key].as_str().map(str::to_owned);
        let condition = |value: &Value| ConditionRecord {
            condition_id: Uuid::new_v4(),
            condition_type: text(value, "condition_type").unwrap(),
            field: None,
            operator: text(value, "operator"),
            value: Some(value["value"].to_string()),
            config: value.get("config").map(Value::to_string),
        };
        let action = ActionRecord {
            action_id: Uuid::new_v4(),
            action_type: "rest".to_owned(),
            priority: 0,
            config: "{}".to_owned(),
            sealed: None,
        };
        let record = TriggerRecord {
            trigger_id: Uuid::new_v4(),
            tenant_id: TenantId::random(),
            name: "t".to_owned(),
            description: None,
            chain_id: None,
            registry: None,
            enabled: true,
            is_stateful: conditions.iter().any(|condition| condition.get("config").is_some()),
            breaker: BreakerSettings::default(),
            conditions: conditions.iter().map(condition).collect(),
            actions: vec![action],
            created_at: Timestamp::from_micros(0),
            updated_at: Timestamp::from_micros(0),
            revision: 0,
            author: None,
        };
        self.tables()
            .put_trigger(record, None, TriggerQuota { bytes: 1, triggers_max: 10, bytes_max: u64::MAX })
            .await
            .unwrap();
    }

    /// Executes SQL directly on the database file, bypassing the store.
    fn execute_raw_sql(&self, sql: &str) {
        let connection = rusqlite::Connection::open(self.folder.path().join("line.db")).unwrap();
        connection.busy_timeout(Duration::from_secs(WAIT_SECS_MAX)).unwrap();
        connection.execute_batch(sql).unwrap();
    }

    async fn wait_until_matched(&self, number: u64) {
        let reached = async || self.store.cursor(FOLLOWER, test_chain_stream()).await.unwrap() >= number;
        until(reached).await;
    }

    async fn jobs(&self) -> Vec<u64> {
        let jobs = bowline_deliveries::tables::open(&self.store.engine())
            .jobs(JobFilter { limit: 1_000, ..JobFilter::default() })
            .await
            .unwrap();
        let mut numbers: Vec<u64> = jobs.iter().map(|record| record.job.sequence_number).collect();
        numbers.sort_unstable();
        numbers
    }

    async fn problem(&self, event: &bowline_store::StoredEvent) -> Option<String> {
        let row = self.tables().processed_event(test_chain_stream(), event.envelope.event_id).await.unwrap();
        row.unwrap().problem
    }
}

impl RunningMatcher {
    /// Shuts the matcher down gracefully, and returns how long that took.
    async fn stop(self) -> Duration {
        let began = Instant::now();
        self.shutdown.begin();
        let ended = tokio::time::timeout(Duration::from_secs(WAIT_SECS_MAX), self.task).await;
        ended.expect("it ends").expect("it does not panic").expect("it has no error");
        began.elapsed()
    }

    fn counts(&self) -> String {
        self.context.log.summary()
    }
}

fn fast_config() -> MatchingConfig {
    MatchingConfig { poll_ms: 100, lease_secs: 1, ..MatchingConfig::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn panicked_lane_is_restarted() {
    let fixture = MatcherFixture::new(fast_config()).await;
    fixture.create_trigger(&[]).await;
    append(&fixture.store, vec![feedback(1, json!({}))]).await;
    let running = fixture.run();
    fixture.wait_until_matched(1).await;
    fixture.clock.is_armed.store(true, Ordering::SeqCst);
    append(&fixture.store, (2..=5).map(|index| feedback(index, json!({}))).collect()).await;
    fixture.wait_until_matched(5).await;
    assert!(!fixture.clock.is_armed.load(Ordering::SeqCst));
    assert_eq!(fixture.jobs().await, [1, 2, 3, 4, 5]);
    until(async || running.counts().ends_with("active=0")).await;
    let counts = running.counts();
    assert!(counts.contains("spawned=6 succeeded=5 failed=0 panicked=1 timeout=0"), "{counts}");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_stream_reports_lag_while_triggers_are_unreadable() {
    let fixture = MatcherFixture::new(fast_config()).await;
    fixture.create_trigger(&[]).await;
    let running = fixture.run();
    let lag = || running.context.lag.load(Ordering::Relaxed);
    fixture.execute_raw_sql("ALTER TABLE triggers RENAME TO unreadable");
    append(&fixture.store, vec![feedback(1, json!({})), feedback(2, json!({}))]).await;
    until(async || lag() == 2).await;
    assert_eq!(fixture.store.cursor(FOLLOWER, test_chain_stream()).await.unwrap(), 0);
    fixture.execute_raw_sql("ALTER TABLE unreadable RENAME TO triggers");
    fixture.wait_until_matched(2).await;
    assert_eq!(fixture.jobs().await, [1, 2]);
    until(async || lag() == 0).await;
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn event_is_set_aside_if_matching_it_or_the_feedback_it_revokes_panics() {
    let fixture = MatcherFixture::new(fast_config()).await;
    // The feedback is processed before the trigger exists, so only its revocation evaluates it against the trigger.
    let trapped = feedback(1, json!({"trap": "panic"}));
    append(&fixture.store, vec![trapped]).await;
    let running = fixture.run();
    fixture.wait_until_matched(1).await;
    let average = json!({
        "condition_type": "ema_threshold", "operator": "<", "value": 1000, "config": {"window_size": 3},
    });
    fixture
        .create_trigger(&[json!({"condition_type": "event_type_equals", "value": "NewFeedback"}), average])
        .await;
    let revocation = feedback(2, json!({"event_type": "FeedbackRevoked", "feedback_index": "1"}));
    let events = vec![revocation, feedback(3, json!({"trap": "panic"})), feedback(4, json!({}))];
    let stored = append(&fixture.store, events).await;
    fixture.wait_until_matched(4).await;
    for event in &stored[..2] {
        assert_eq!(fixture.problem(event).await.as_deref(), Some("panicked: by design"));
    }
    assert_eq!((fixture.problem(&stored[2]).await, fixture.jobs().await), (None, vec![4]));
    until(async || running.counts().ends_with("active=0")).await;
    let counts = running.counts();
    assert!(counts.contains("panicked=2"), "{counts}");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_cancels_page_matching_without_committing_it() {
    let fixture = MatcherFixture::new(fast_config()).await;
    fixture.create_trigger(&[]).await;
    append(&fixture.store, (1..=20).map(|index| feedback(index, json!({"trap": 200}))).collect()).await;
    let running = fixture.run();
    until(async || running.counts().contains("spawned=20 ")).await;
    let context = Arc::clone(&running.context);
    let took = running.stop().await;
    assert!(took < Duration::from_millis(3_500), "{took:?} of a step of 4 s");
    assert_eq!(fixture.store.cursor(FOLLOWER, test_chain_stream()).await.unwrap(), 0);
    assert!(context.log.summary().contains("spawned=0 "), "{}", context.log.summary());
    // The cancelled step left nothing behind: the next matcher processes every event exactly once.
    let running = fixture.run();
    fixture.wait_until_matched(20).await;
    assert_eq!(fixture.jobs().await, (1..=20).collect::<Vec<u64>>());
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timed_out_page_is_matched_in_smaller_pages() {
    let fixture = MatcherFixture::new(MatchingConfig { step_secs_max: 1, ..fast_config() }).await;
    fixture.create_trigger(&[]).await;
    append(&fixture.store, (1..=8).map(|index| feedback(index, json!({"trap": 300}))).collect()).await;
    let running = fixture.run();
    fixture.wait_until_matched(8).await;
    assert_eq!(fixture.jobs().await, (1..=8).collect::<Vec<u64>>());
    until(async || running.counts().ends_with("active=0")).await;
    // The initial page of eight events timed out.
    let counts = running.counts();
    assert!(counts.contains("succeeded=8 failed=0 panicked=0") && !counts.contains("timeout=0"), "{counts}");
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_event_that_keeps_timing_out_is_set_aside() {
    let fixture =
        MatcherFixture::new(MatchingConfig { step_secs_max: 1, tries_max: 2, ..fast_config() }).await;
    fixture.create_trigger(&[]).await;
    let traps = [json!({}), json!({"trap": 1_300}), json!({})];
    let events = traps.into_iter().zip(1..).map(|(trap, index)| feedback(index, trap));
    let stored = append(&fixture.store, events.collect()).await;
    let running = fixture.run();
    fixture.wait_until_matched(3).await;
    let problem = fixture.problem(&stored[1]).await.unwrap();
    assert_eq!(problem, "took more than 1 s on its own, 2 times in a row");
    assert_eq!((fixture.problem(&stored[0]).await, fixture.problem(&stored[2]).await), (None, None));
    assert_eq!(fixture.jobs().await, [1, 3]);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn page_evaluation_stops_early_when_condition_state_cache_is_full() {
    let fixture = MatcherFixture::new(fast_config()).await;
    // These windows take 47 MB when full, so state is loaded for three events at a time.
    let window = json!({
        "condition_type": "rate_limit", "operator": ">", "value": 10_000, "config": {"time_window": "1h"},
    });
    fixture.create_trigger(&vec![window; 64]).await;
    let stored = append(&fixture.store, (1..=4).map(|index| feedback(index, json!({}))).collect()).await;
    let context = fixture.matcher().context;
    context.rules.refresh(context.tables.as_ref()).await.unwrap();
    for (mut cache, taken) in [(ConditionStateCache::default(), 4), (ConditionStateCache::nearly_full(), 3)] {
        let behind = LaggingTenants::default();
        let mut visited = IndexLookupBuffers::default();
        let mut evaluated = Duration::ZERO;
        let audience = behind.audience(None);
        let mut page =
            PageContext { context: &context, stream: test_chain_stream(), audience, visited: &mut visited };
        let outcome = evaluate_events(&mut page, &stored, &mut cache, &mut evaluated).await.unwrap();
        assert_eq!((outcome.processed.len(), cache.take_changes().len()), (taken, 64));
    }
}
