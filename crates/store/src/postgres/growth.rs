//! Notifies other processes that streams have grown.
//!
//! Only one transaction per server can commit a notification at a time, and it holds that lock until it is
//! flushed to disk. Appends therefore send no notifications themselves. A separate statement sends them right
//! afterwards, does not wait for the disk, and covers all streams that have grown in the meantime. If it is
//! lost, the other processes notice at their next poll.

use std::collections::HashMap;
use std::mem;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bowline_types::StreamId;
use sqlx::PgPool;

use super::listen::CHANNEL;

/// The minimum interval between notifying statements, each of which wakes a session of every process. After
/// an idle period, the first is sent immediately.
const NOTIFY_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// Tracks the streams whose growth has not yet been announced to other processes. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct StreamGrowthNotifier(Arc<Mutex<PendingGrowthNotifications>>);

#[derive(Debug, Default)]
struct PendingGrowthNotifications {
    heads: HashMap<StreamId, u64>,
    /// Whether a notifier task is running, which will pick up newly added heads.
    is_task_running: bool,
}

impl StreamGrowthNotifier {
    /// Announces these stream heads shortly, from a background task.
    pub(crate) fn announce(&self, pool: &PgPool, heads: impl IntoIterator<Item = (StreamId, u64)>) {
        let mut untold = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (stream, head) in heads {
            let known = untold.heads.entry(stream).or_default();
            *known = head.max(*known);
        }
        if mem::replace(&mut untold.is_task_running, true) {
            return;
        }
        drop(untold);
        let growth = self.clone();
        let pool = pool.clone();
        bowline_runtime::spawn(async move {
            while let Some(heads) = growth.take_pending() {
                if let Err(error) = notify(&pool, &heads).await {
                    tracing::debug!(component = "store", %error, "Failed to notify other processes; they will poll");
                }
                tokio::time::sleep(NOTIFY_INTERVAL_MIN).await;
            }
        });
    }

    /// Takes the pending heads. If there are none, marks the task as finished and returns `None`.
    fn take_pending(&self) -> Option<HashMap<StreamId, u64>> {
        let mut untold = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        untold.is_task_running = !untold.heads.is_empty();
        untold.is_task_running.then(|| mem::take(&mut untold.heads))
    }
}

/// Sends one notification per stream, with the payload `tenant store head`.
async fn notify(pool: &PgPool, heads: &HashMap<StreamId, u64>) -> sqlx::Result<()> {
    let payloads: Vec<String> = heads
        .iter()
        .map(|(stream, head)| format!("{} {} {head}", stream.tenant_id, stream.store_id))
        .collect();
    sqlx::query(
        "SELECT set_config('synchronous_commit', 'off', true), pg_notify($1, grown) FROM UNNEST($2::text[]) AS grown",
    )
    .bind(CHANNEL)
    .bind(payloads)
    .execute(pool)
    .await
    .map(drop)
}
