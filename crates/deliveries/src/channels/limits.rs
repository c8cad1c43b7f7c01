//! Rate limits for receivers, shared by all workers in all processes. Each limit sets a minimum interval
//! between messages to one bot or chat.
//!
//! A limit is a row in the rate budget table that holds the earliest time for the next message. To send, a
//! worker advances that time by the limit's spacing with a compare-and-swap, and waits for its slot. If the
//! wait would be long, the worker returns the job to the queue instead. A reserved slot stays reserved if its
//! process dies. Each message costs two round trips per limit, which is acceptable for limits of a few dozen
//! messages per second and needs nothing but the store.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bowline_runtime::Clock;
use bowline_store::{BudgetRecord, EventLogStore, StoreError};
use bowline_types::Timestamp;
use metrics::counter;

use crate::metrics::RATE_LIMIT_HITS;
use crate::retry::{add_duration, random};

/// The longest time that a worker waits for its slot.
const WAIT_MAX: Duration = Duration::from_millis(1_100);

/// The maximum number of attempts to update a limit's row while other processes are changing it.
const TRIES_MAX: u32 = 20;

/// The maximum number of limits tracked for spreading deferred jobs. Beyond this, the map is cleared.
const DEFERRED_LIMITS_MAX: usize = 10_000;

/// A rate limit for one receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReceiverRateLimit {
    /// The limit's name in the store.
    pub(crate) name: String,
    /// The minimum interval between two messages.
    pub(crate) spacing: Duration,
}

/// Enforces receivers' rate limits through the store.
#[derive(Debug)]
pub(crate) struct ReceiverRateLimiter {
    store: Arc<dyn EventLogStore>,
    clock: Arc<dyn Clock>,
    /// For each limit, when its most recently deferred job is due. The next deferred job is scheduled after
    /// it.
    last_deferred_due_at: Mutex<HashMap<String, Timestamp>>,
}

/// The next slot of a limit.
enum RateLimitSlot {
    /// The caller has reserved the slot at this time.
    At(Timestamp),
    /// The next slot is at this time, which is too far away, so it was not reserved.
    TooFar(Timestamp),
}

impl ReceiverRateLimiter {
    pub(crate) fn new(store: Arc<dyn EventLogStore>, clock: Arc<dyn Clock>) -> Self {
        Self { store, clock, last_deferred_due_at: Mutex::default() }
    }

    /// Waits until all limits allow a message and returns `None`. If the wait would be too long, returns the
    /// delay after which to retry.
    ///
    /// # Errors
    /// Fails if the store fails.
    pub(crate) async fn wait_for(
        &self,
        limits: &[ReceiverRateLimit],
    ) -> Result<Option<Duration>, StoreError> {
        let mut from = self.clock.now();
        for limit in limits {
            match self.reserve_slot(limit, from).await? {
                RateLimitSlot::At(moment) => from = from.max(moment),
                RateLimitSlot::TooFar(moment) => {
                    counter!(RATE_LIMIT_HITS).increment(1);
                    return Ok(Some(self.deferral_delay(limit, moment)));
                }
            }
        }
        let wait = duration_between(self.clock.now(), from);
        if !wait.is_zero() {
            counter!(RATE_LIMIT_HITS).increment(1);
            tokio::time::sleep(wait).await;
        }
        Ok(None)
    }

    /// Blocks a limit for the time that its receiver requested.
    pub(crate) async fn block_for(&self, limit: &ReceiverRateLimit, wait: Duration) {
        counter!(RATE_LIMIT_HITS).increment(1);
        let until = add_duration(self.clock.now(), wait);
        for _ in 0..TRIES_MAX {
            match self.try_block_until(limit, until).await {
                Ok(true) => return,
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(component = "triggers", %error, "Failed to store a receiver's Retry-After");
                    return;
                }
            }
        }
    }

    async fn try_block_until(&self, limit: &ReceiverRateLimit, until: Timestamp) -> Result<bool, StoreError> {
        let (next, version) = self.read_limit(limit).await?;
        if next.is_some_and(|next| next >= until) {
            return Ok(true);
        }
        self.set_next_slot(limit, until, version).await
    }

    async fn reserve_slot(
        &self,
        limit: &ReceiverRateLimit,
        from: Timestamp,
    ) -> Result<RateLimitSlot, StoreError> {
        for tried in 0..TRIES_MAX {
            let (next, version) = self.read_limit(limit).await?;
            let slot = next.map_or(from, |next| next.max(from));
            if duration_between(self.clock.now(), slot) > WAIT_MAX {
                return Ok(RateLimitSlot::TooFar(slot));
            }
            if self.set_next_slot(limit, add_duration(slot, limit.spacing), version).await? {
                return Ok(RateLimitSlot::At(slot));
            }
            tokio::time::sleep(Duration::from_millis(random() % (5 << tried.min(5)))).await;
        }
        Err(StoreError::Unavailable("too many processes are sending to one destination at once".to_owned()))
    }

    async fn read_limit(
        &self,
        limit: &ReceiverRateLimit,
    ) -> Result<(Option<Timestamp>, Option<u64>), StoreError> {
        let record = self.store.budget(&limit.name).await?;
        let version = record.as_ref().map(|record| record.version);
        let next = record.and_then(|record| record.charges.parse().ok()).map(Timestamp::from_micros);
        Ok((next, version))
    }

    async fn set_next_slot(
        &self,
        limit: &ReceiverRateLimit,
        next: Timestamp,
        expected: Option<u64>,
    ) -> Result<bool, StoreError> {
        let now = self.clock.now();
        // Using the clock ensures that a row that is deleted and recreated gets a higher version than it had
        // before.
        let version = expected.map_or(0, |version| version + 1).max(now.micros().unsigned_abs());
        let expires_at = add_duration(next, Duration::from_secs(1));
        let record = BudgetRecord {
            name: limit.name.clone(),
            version,
            charges: next.micros().to_string(),
            expires_at,
        };
        self.store.swap_budget(record, expected, now).await
    }

    /// Returns the delay for a deferred job. Each job is scheduled one spacing after the previous one, so
    /// that a thousand messages to one chat are not all claimed again every second.
    fn deferral_delay(&self, limit: &ReceiverRateLimit, slot: Timestamp) -> Duration {
        let now = self.clock.now();
        let mut spread = self.last_deferred_due_at.lock().unwrap_or_else(PoisonError::into_inner);
        if spread.len() >= DEFERRED_LIMITS_MAX {
            spread.retain(|_, last| *last > now);
        }
        if spread.len() >= DEFERRED_LIMITS_MAX {
            spread.clear();
        }
        let last = spread.entry(limit.name.clone()).or_insert(slot);
        let due = slot.max(*last);
        *last = add_duration(due, limit.spacing);
        duration_between(now, due)
    }
}

/// Returns the time from `from` to `to`, or zero if `to` is earlier.
fn duration_between(from: Timestamp, to: Timestamp) -> Duration {
    Duration::from_micros(u64::try_from(to.micros().saturating_sub(from.micros())).unwrap_or(0))
}
