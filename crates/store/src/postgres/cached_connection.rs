//! Lets a frequent statement keep its pooled connection between calls for a short time.
//!
//! The pool hands out the connection that has been idle longest, and pings each one that is returned. A
//! statement that runs hundreds of times per second would pay for a second round trip on every call, and
//! would reach a server process with cold caches.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sqlx::pool::PoolConnection;
use sqlx::{PgPool, Postgres};
use tokio::time::Instant;

use super::guard::DatabaseAvailabilityGuard;

/// A connection returns to the pool after this time, which bounds how long other callers wait for it.
const CACHE_DURATION_MAX: Duration = Duration::from_millis(100);

/// Caches one pooled connection between the calls of a frequent statement. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct CachedConnectionSlot {
    guard: DatabaseAvailabilityGuard,
    cached: Arc<Mutex<Option<CheckedOutConnection>>>,
}

/// A connection in use. If it is dropped, as after a failure or in the middle of a call, it returns to the
/// pool, which tests it.
#[derive(Debug)]
pub(crate) struct CheckedOutConnection {
    pub(crate) connection: PoolConnection<Postgres>,
    since: Instant,
}

/// Returns a connection to the pool when the expiry task ends, including at runtime shutdown. sqlx panics if
/// a connection is dropped after that.
struct ConnectionExpiryGuard {
    slot: CachedConnectionSlot,
    since: Instant,
}

impl Drop for ConnectionExpiryGuard {
    fn drop(&mut self) {
        let expired = self.slot.lock_cached().take_if(|taken| taken.since <= self.since);
        drop(expired);
    }
}

impl CachedConnectionSlot {
    pub(crate) fn new(guard: DatabaseAvailabilityGuard) -> Self {
        Self { guard, cached: Arc::default() }
    }

    /// Returns the kept connection, unless a failure has occurred since it left the pool. Otherwise takes one
    /// from the pool.
    pub(crate) async fn acquire(&self, pool: &PgPool) -> sqlx::Result<CheckedOutConnection> {
        let is_sound = |taken: &CheckedOutConnection| {
            self.guard.may_use(taken.since.elapsed()) && !self.guard.needs_ping(taken.since.elapsed())
        };
        let kept = self.lock_cached().take();
        if let Some(taken) = kept.filter(is_sound) {
            return Ok(taken);
        }
        let since = Instant::now();
        let connection = pool.acquire().await?;
        let expiry = ConnectionExpiryGuard { slot: self.clone(), since };
        bowline_runtime::spawn(async move {
            tokio::time::sleep_until(since + CACHE_DURATION_MAX).await;
            drop(expiry);
        });
        Ok(CheckedOutConnection { connection, since })
    }

    /// Keeps a connection whose statement succeeded, provided that the pool has another one for the next
    /// caller.
    pub(crate) fn cache(&self, pool: &PgPool, taken: CheckedOutConnection) {
        let has_spare = pool.num_idle() > 0 || pool.size() < pool.options().get_max_connections();
        // Check the time under the lock, so that the expiry task runs after the connection is stored.
        let mut kept = self.lock_cached();
        if has_spare && taken.since.elapsed() < CACHE_DURATION_MAX {
            *kept = Some(taken);
        }
    }

    /// The number of connections waiting in this slot, which is 0 or 1.
    pub(crate) fn idle_count(&self) -> usize {
        usize::from(self.lock_cached().is_some())
    }

    fn lock_cached(&self) -> MutexGuard<'_, Option<CheckedOutConnection>> {
        self.cached.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
