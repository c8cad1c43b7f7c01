//! A connection of the pool that one statement keeps between its calls, for a short time.
//!
//! The pool hands out the connection that has waited longest, and pings each one that comes back. A statement that runs hundreds of
//! times a second would pay a second round trip for each call, and meet a server's process whose caches are cold.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sqlx::pool::PoolConnection;
use sqlx::{PgPool, Postgres};
use tokio::time::Instant;

use super::guard::Guard;

/// After this time a connection goes back to the pool, so no other caller waits longer for it.
const KEPT_MAX: Duration = Duration::from_millis(100);

/// The place of such a connection; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionSlot {
    guard: Guard,
    kept: Arc<Mutex<Option<TakenConnection>>>,
}

/// A connection in use. Dropped, as after a failure or in the middle of a call, it goes back to the pool, which tests it.
#[derive(Debug)]
pub(crate) struct TakenConnection {
    pub(crate) connection: PoolConnection<Postgres>,
    since: Instant,
}

/// Gives a connection back when its task ends, also with the runtime: sqlx panics if one is dropped after that.
struct Expiry {
    slot: ConnectionSlot,
    since: Instant,
}

impl Drop for Expiry {
    fn drop(&mut self) {
        let expired = self.slot.kept().take_if(|taken| taken.since <= self.since);
        drop(expired);
    }
}

impl ConnectionSlot {
    pub(crate) fn new(guard: Guard) -> Self {
        Self { guard, kept: Arc::default() }
    }

    /// The kept connection, unless anything went wrong since it left the pool; otherwise one of the pool.
    pub(crate) async fn acquire(&self, pool: &PgPool) -> sqlx::Result<TakenConnection> {
        let is_sound = |taken: &TakenConnection| {
            self.guard.may_use(taken.since.elapsed()) && !self.guard.is_suspect(taken.since.elapsed())
        };
        let kept = self.kept().take();
        if let Some(taken) = kept.filter(is_sound) {
            return Ok(taken);
        }
        let since = Instant::now();
        let connection = pool.acquire().await?;
        let expiry = Expiry { slot: self.clone(), since };
        tokio::spawn(async move {
            tokio::time::sleep_until(since + KEPT_MAX).await;
            drop(expiry);
        });
        Ok(TakenConnection { connection, since })
    }

    /// Keeps a connection whose statement has succeeded, while the pool has another one for the next caller.
    pub(crate) fn keep(&self, pool: &PgPool, taken: TakenConnection) {
        let has_spare = pool.num_idle() > 0 || pool.size() < pool.options().get_max_connections();
        // The time is read under the lock, so the task that gives it back comes after this.
        let mut kept = self.kept();
        if has_spare && taken.since.elapsed() < KEPT_MAX {
            *kept = Some(taken);
        }
    }

    /// Connections that wait here for the next call: one or none.
    pub(crate) fn idle(&self) -> usize {
        usize::from(self.kept().is_some())
    }

    fn kept(&self) -> MutexGuard<'_, Option<TakenConnection>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
