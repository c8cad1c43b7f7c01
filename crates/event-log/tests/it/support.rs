//! A running event log for tests, and helpers that wait for a condition with a deadline.
//!
//! The poll interval is one minute unless a test sets it, so an event that arrives in time must have been
//! signalled by a wake-up.

use std::fmt::Debug;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bowline_event_log::{
    AppendError, CommitRange, Config, EventAppender, EventLogDependencies, EventLogHandle, EventLogService,
};
use bowline_runtime::{ManualClock, ShutdownSignal, TaskSupervisor};
use bowline_store::{
    AppendReport, CommitmentFilter, CommitmentOrigin, CommitmentRecord, EventLogStore, SqliteConfig,
    SqliteStore, VerifiedBatch,
};
use bowline_types::{StreamId, Timestamp};
use bowline_ves::VerifiedEvent;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tempfile::TempDir;
use tokio::task::JoinHandle;

use crate::events::{at, new_events, signer};
use crate::tampered::FaultInjectingStore;

/// The deadline for an expected state, in seconds. It is shorter than [`NEVER`], so that polling cannot mask
/// a lost wake-up.
const STATE_SECS_MAX: u64 = 45;

/// Longer than any test.
pub(crate) const NEVER: Duration = Duration::from_secs(60);

/// An event log with its own store.
pub(crate) struct TestEventLog {
    pub(crate) handle: EventLogHandle,
    pub(crate) store: Arc<FaultInjectingStore>,
    pub(crate) clock: Arc<ManualClock>,
    pub(crate) tasks: TaskSupervisor,
    _folder: TempDir,
}

impl TestEventLog {
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| ()).await
    }

    /// Starts an event log with modified settings.
    pub(crate) async fn start_with(set: impl FnOnce(&mut Config)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (store, _) = SqliteStore::open(SqliteConfig::new(folder.path().join("line.db"))).await.unwrap();
        let store = Arc::new(FaultInjectingStore::new(store));
        let clock = Arc::new(ManualClock::at(at(0)));
        let mut config = Config { poll_ms: u64::try_from(NEVER.as_millis()).unwrap(), ..Config::default() };
        set(&mut config);
        let (service, handle) = EventLogService::build(
            &config,
            EventLogDependencies {
                store: Arc::clone(&store) as Arc<dyn EventLogStore>,
                signer: signer(),
                clock: Arc::clone(&clock) as _,
                payloads: None,
            },
        );
        let tasks = TaskSupervisor::new(ShutdownSignal::new());
        service.spawn(&tasks);
        Self { handle, store, clock, tasks, _folder: folder }
    }

    pub(crate) async fn append(&self, events: Vec<VerifiedEvent>) -> AppendReport {
        within_deadline(self.handle.appender.append(freshly_verified(events))).await.unwrap()
    }

    /// Appends `count` new events, in pages that fit a group.
    pub(crate) async fn append_new_events(&self, stream: StreamId, mut count: usize) {
        while count > 0 {
            let page = count.min(1_000);
            self.append(new_events(stream, page)).await;
            count -= page;
        }
    }

    /// Creates a client commitment, and panics on failure.
    pub(crate) async fn commit(
        &self,
        stream: StreamId,
        start: impl Into<Option<u64>>,
        end: impl Into<Option<u64>>,
    ) -> CommitmentRecord {
        let range = CommitRange { sequence_start: start.into(), sequence_end: end.into() };
        within_deadline(self.handle.commitments.commit(stream, range, CommitmentOrigin::Client))
            .await
            .unwrap()
    }

    /// All commitments of a stream.
    pub(crate) async fn chain(&self, stream: StreamId) -> Vec<CommitmentRecord> {
        let filter = CommitmentFilter { stream, from: 0, after: 0, unanchored_only: false, limit: 10_000 };
        self.handle.commitments.list(filter).await.unwrap()
    }

    /// Returns the current time of the event log's clock.
    pub(crate) fn now(&self) -> Timestamp {
        self.handle.clock.now()
    }

    /// Stops the event log and waits until its tasks have ended.
    pub(crate) async fn stop(&self) {
        self.tasks.shutdown().begin();
        self.tasks.clone().join(Duration::from_secs(STATE_SECS_MAX)).await.unwrap();
    }
}

/// Wraps events in a batch that counts as freshly verified, regardless of any agent key changes.
pub(crate) fn freshly_verified(events: Vec<VerifiedEvent>) -> VerifiedBatch {
    VerifiedBatch { events, keys_epoch: u64::MAX }
}

/// Queues a batch without waiting for its result. The batch is in the queue when this returns.
pub(crate) async fn enqueue(
    appender: &EventAppender,
    events: Vec<VerifiedEvent>,
) -> JoinHandle<Result<AppendReport, AppendError>> {
    enqueue_batch(appender, freshly_verified(events)).await
}

/// Like `enqueue`, but keeps the key epoch at which the batch was verified.
pub(crate) async fn enqueue_batch(
    appender: &EventAppender,
    batch: VerifiedBatch,
) -> JoinHandle<Result<AppendReport, AppendError>> {
    let appender = appender.clone();
    let mut append = Box::pin(async move { appender.append(batch).await });
    match poll_once(append.as_mut()).await {
        Some(answer) => tokio::spawn(std::future::ready(answer)),
        None => tokio::spawn(append),
    }
}

/// The future's result, if it is ready now.
pub(crate) async fn poll_once<F: Future + ?Sized>(mut future: Pin<&mut F>) -> Option<F::Output> {
    std::future::poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => Poll::Ready(None),
    })
    .await
}

/// Awaits a future that must resolve within the deadline.
pub(crate) async fn within_deadline<T>(what: impl Future<Output = T>) -> T {
    let deadline = Duration::from_secs(STATE_SECS_MAX);
    tokio::time::timeout(deadline, what).await.expect("what must come soon did not come")
}

/// Polls a closure until it returns `wanted`. On timeout, the panic shows the last value.
pub(crate) async fn wait_until_eq<T: PartialEq + Debug, F: Future<Output = T>>(
    wanted: T,
    mut probe: impl FnMut() -> F,
) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(STATE_SECS_MAX);
    loop {
        let found = probe().await;
        if found == wanted {
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "still {found:?}, wanted {wanted:?}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Records the calling thread's metrics until the guard is dropped. It works only in single-threaded tests.
pub(crate) fn record_metrics() -> (PrometheusHandle, impl Drop) {
    let recorder = Box::leak(Box::new(PrometheusBuilder::new().build_recorder()));
    let handle = recorder.handle();
    (handle, metrics::set_default_local_recorder(recorder))
}

/// Returns a metric's rendered value, given its name and labels.
pub(crate) fn metric(metrics: &PrometheusHandle, name: &str) -> Option<f64> {
    let rendered = metrics.render();
    let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
    rendered.lines().find_map(value)
}
