//! Tells the other processes that streams have grown.
//!
//! Only one transaction of a server at a time can commit a notification, and it holds that lock until it is on the disk. So
//! an append sends none: what has grown is told right after it, in a statement of its own that waits for no disk and tells of
//! all streams that grew meanwhile. If it is lost, the other processes notice at their next poll.

use std::collections::HashMap;
use std::mem;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bowline_types::StreamId;
use sqlx::PgPool;

use super::listen::CHANNEL;

/// Between two statements that notify, each of which wakes a session of every process. After a quiet time the first one goes at once.
const PAUSE: Duration = Duration::from_millis(10);

/// The streams of which other processes have not been told yet; cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct Growth(Arc<Mutex<Untold>>);

#[derive(Debug, Default)]
struct Untold {
    heads: HashMap<StreamId, u64>,
    /// Whether a task is telling, which will find what is added.
    is_told: bool,
}

impl Growth {
    /// Tells of these streams' heads, soon and in the background.
    pub(crate) fn tell(&self, pool: &PgPool, heads: impl IntoIterator<Item = (StreamId, u64)>) {
        let mut untold = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (stream, head) in heads {
            let known = untold.heads.entry(stream).or_default();
            *known = head.max(*known);
        }
        if mem::replace(&mut untold.is_told, true) {
            return;
        }
        drop(untold);
        let (growth, pool) = (self.clone(), pool.clone());
        tokio::spawn(async move {
            while let Some(heads) = growth.take() {
                if let Err(error) = notify(&pool, &heads).await {
                    tracing::debug!(component = "store", %error, "Other processes not notified, they poll");
                }
                tokio::time::sleep(PAUSE).await;
            }
        });
    }

    /// The next message; if there is none, the task ends.
    fn take(&self) -> Option<HashMap<StreamId, u64>> {
        let mut untold = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        untold.is_told = !untold.heads.is_empty();
        untold.is_told.then(|| mem::take(&mut untold.heads))
    }
}

/// One notification a stream: `tenant store head`.
async fn notify(pool: &PgPool, heads: &HashMap<StreamId, u64>) -> sqlx::Result<()> {
    let grown: Vec<String> = heads
        .iter()
        .map(|(stream, head)| format!("{} {} {head}", stream.tenant_id, stream.store_id))
        .collect();
    sqlx::query(
        "SELECT set_config('synchronous_commit', 'off', true), pg_notify($1, grown) FROM UNNEST($2::text[]) AS grown",
    )
    .bind(CHANNEL)
    .bind(grown)
    .execute(pool)
    .await
    .map(drop)
}
