//! Lets one task of one process change a stream's archive at a time.
//!
//! The lease is held only during the work, so a node that does not archive never writes it.

use std::sync::Arc;
use std::time::Duration;

use bowline_projection::{LeaderElection, LeaderTask};
use bowline_runtime::{FairSemaphore, ShutdownSignal, async_trait};
use bowline_store::{Lease, StoreError};
use bowline_types::StreamId;
use futures_util::future::BoxFuture;
use uuid::Uuid;

const LEASE_TTL: Duration = Duration::from_secs(12);

type StreamLockCallback<'w, T> = Box<dyn FnOnce(Lease) -> BoxFuture<'w, Result<T, StoreError>> + Send + 'w>;

pub(crate) struct StreamLocks {
    line: bowline_event_log::EventLogHandle,
    holder: Uuid,
    local: FairSemaphore<StreamId>,
}

impl StreamLocks {
    pub(crate) fn new(line: bowline_event_log::EventLogHandle) -> Self {
        Self { line, holder: Uuid::new_v4(), local: FairSemaphore::per_key(1) }
    }

    /// Waits for the lock and runs `work`, which is cancelled if the lease is lost.
    pub(crate) async fn with_lock<T: Send>(
        &self,
        stream: StreamId,
        work: StreamLockCallback<'_, T>,
    ) -> Result<T, StoreError> {
        let _permit = self.local.acquire(stream).await;
        let name = format!("archive/{stream}");
        let done = ShutdownSignal::new();
        let mut term = OneShotLeaderTask {
            work: Some(work),
            result: Err(StoreError::LeaseLost(name.clone())),
            done: done.clone(),
        };
        let store = Arc::clone(&self.line.store);
        let clock = Arc::clone(&self.line.clock);
        LeaderElection::new(store, clock, name, self.holder, LEASE_TTL).run(&mut term, &done).await;
        term.result
    }
}

struct OneShotLeaderTask<'w, T> {
    work: Option<StreamLockCallback<'w, T>>,
    result: Result<T, StoreError>,
    done: ShutdownSignal,
}

#[async_trait]
impl<T: Send> LeaderTask for OneShotLeaderTask<'_, T> {
    async fn lead(&mut self, lease: &Lease) {
        if let Some(work) = self.work.take() {
            self.result = work(lease.clone()).await;
        }
        // A leader releases its lease only if it is shut down while it still leads, so request the shutdown
        // and never return.
        self.done.begin();
        std::future::pending().await
    }

    fn on_term_end(&mut self, _: &Lease) {
        self.done.begin();
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        self.result = Err(error.clone());
        self.done.begin();
    }
}
