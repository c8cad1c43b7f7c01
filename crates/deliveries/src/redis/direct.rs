//! New jobs that their owner puts into Redis itself, past the relay.
//!
//! Their rows are inserted as handed over ([`crate::tables::insert_handed`]), which spares each a second write, and workers
//! hear of them right after the commit. A job that does not arrive is handed over by the relay, like one that Redis lost.

use bowline_runtime::BreakerState;
use redis::AsyncCommands;

use super::{QueueError, RELAYING, RedisQueue};
use crate::tables::{JobRecord, JobStore};

/// Milliseconds after its last comparison in which a relay counts as running.
const RELAYING_MS: u64 = 5_000;

impl RedisQueue {
    /// Whether owners may hand new jobs over themselves: Redis answers, and a relay runs, which repairs and empties the queue.
    /// A Redis that is known to be unavailable is not asked.
    pub async fn takes_new_jobs(&self) -> bool {
        if self.0.breaker.state() != BreakerState::Closed {
            return false;
        }
        let runs: Result<bool, QueueError> =
            self.call(async |connection| connection.exists(RELAYING).await).await;
        runs.unwrap_or(false)
    }

    /// Pushes jobs that were inserted as handed over, after the commit. If Redis does not take them, the relay does so later.
    pub async fn push_new(&self, store: &dyn JobStore, jobs: &[JobRecord]) {
        let Err(error) = self.push(jobs).await else { return };
        tracing::debug!(component = "triggers", %error, "New jobs are left to the relay");
        let ids = jobs.iter().map(|job| job.job_id).collect();
        // If this fails too, a later comparison finds the jobs that did not arrive.
        drop(store.take_back(Some(ids)).await);
    }

    /// Shows that a relay runs.
    pub(super) async fn show_relay(&self) -> Result<(), QueueError> {
        self.call(async |connection| connection.pset_ex(RELAYING, 1, RELAYING_MS).await).await
    }
}
