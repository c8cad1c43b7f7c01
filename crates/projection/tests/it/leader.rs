//! Tests that only one leader works at a time and that another takes over.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bowline_conformance::{TestDatabase, TestEngine, wait_until_true, within_deadline};
use bowline_projection::{LeaderElection, LeaderTask};
use bowline_runtime::{ShutdownSignal, SystemClock, async_trait};
use bowline_store::{EventLogStore, Lease, StoreError};
use uuid::Uuid;

#[derive(Debug, Default)]
struct LeaderCallbackCounts {
    led: AtomicUsize,
    stood_by: AtomicUsize,
    ended: AtomicUsize,
}

/// Counts its callbacks. It leads until the term ends, or returns immediately if `is_short` is set.
struct CountingLeaderTask {
    counts: Arc<LeaderCallbackCounts>,
    is_short: bool,
}

#[async_trait]
impl LeaderTask for CountingLeaderTask {
    async fn lead(&mut self, _lease: &Lease) {
        self.counts.led.fetch_add(1, Ordering::SeqCst);
        if !self.is_short {
            std::future::pending::<()>().await;
        }
    }

    async fn on_standby(&mut self) {
        self.counts.stood_by.fetch_add(1, Ordering::SeqCst);
    }

    fn on_term_end(&mut self, _lease: &Lease) {
        self.counts.ended.fetch_add(1, Ordering::SeqCst);
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        panic!("{error}");
    }
}

fn start(
    store: &Arc<dyn EventLogStore>,
    is_short: bool,
) -> (Arc<LeaderCallbackCounts>, ShutdownSignal, tokio::task::JoinHandle<()>) {
    let counts = Arc::<LeaderCallbackCounts>::default();
    let shutdown = ShutdownSignal::new();
    let ttl = Duration::from_millis(300);
    let leader = LeaderElection::new(Arc::clone(store), Arc::new(SystemClock), "work", Uuid::new_v4(), ttl);
    let mut work = CountingLeaderTask { counts: Arc::clone(&counts), is_short };
    let signal = shutdown.clone();
    let task = tokio::spawn(async move { leader.run(&mut work, &signal).await });
    (counts, shutdown, task)
}

pub(crate) async fn standby_process_takes_over_from_the_leader(database: Arc<TestDatabase>) {
    if database.engine() == TestEngine::Sqlite {
        // A SQLite file belongs to one process, so a second holder may take the lease on the assumption that
        // the first is dead.
        let store = database.open().await;
        let (first, ..) = start(&store, false);
        wait_until_true(async || first.led.load(Ordering::SeqCst) == 1).await;
        let (second, ..) = start(&store, false);
        wait_until_true(async || second.led.load(Ordering::SeqCst) >= 1).await;
        wait_until_true(async || first.ended.load(Ordering::SeqCst) >= 1).await;
        return;
    }
    let [one, two] = database.open_two().await;
    let (first, shutdown, task) = start(&one, false);
    wait_until_true(async || first.led.load(Ordering::SeqCst) == 1).await;
    let (second, _, other) = start(&two, false);
    wait_until_true(async || second.stood_by.load(Ordering::SeqCst) >= 2).await;
    assert_eq!((second.led.load(Ordering::SeqCst), first.ended.load(Ordering::SeqCst)), (0, 0));
    // A graceful shutdown releases the lease. After a crash, the lease expires.
    shutdown.begin();
    within_deadline(task).await.unwrap();
    wait_until_true(async || second.led.load(Ordering::SeqCst) == 1).await;
    other.abort();
    let (third, ..) = start(&one, false);
    wait_until_true(async || third.led.load(Ordering::SeqCst) == 1).await;
}

pub(crate) async fn leadership_ends_when_the_leader_task_returns(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let (counts, shutdown, task) = start(&store, true);
    wait_until_true(async || {
        counts.led.load(Ordering::SeqCst) >= 2 && counts.ended.load(Ordering::SeqCst) >= 2
    })
    .await;
    shutdown.begin();
    within_deadline(task).await.unwrap();
}
