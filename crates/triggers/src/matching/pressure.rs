//! Back-pressure: a queue that workers do not empty must not grow without end.
//!
//! From the critical depth on nothing more is matched for the organizations that have more than their share of the queue,
//! and nothing is marked as matched for them, so nothing is lost either. The others go on. Jobs of an organization that are
//! blocked or were tried, and that are too many, become dead letters first.

use std::collections::HashSet;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use bowline_deliveries::tables::JobStore;
use bowline_deliveries::{GiveUpReason, GiveUpTally};
use bowline_runtime::Shutdown;
use bowline_types::{TenantId, Timestamp};
use metrics::gauge;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::shares::above_share;
use crate::config::MatchingConfig;
use crate::metrics::{HELD, QUEUE_DEPTH};

/// Between two lines of the same warning.
const REPEATED: Duration = Duration::from_secs(60);

/// After a look for organizations that have too many waiting jobs, if there was nothing to give up.
const CROWDED_PERIOD: Duration = Duration::from_secs(3);

/// Calls of one such look at most; what is left over is the next one's.
const CALLS_MAX: u32 = 100;

/// Organizations that one log names at most.
const NAMED_MAX: usize = 20;

/// Which warning is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Normal,
    High,
    Critical,
}

/// How full the queue is, as far as this process knows.
#[derive(Debug)]
pub(crate) struct Pressure {
    high: u64,
    critical: u64,
    of_tenant: u64,
    /// Jobs that this process has written.
    added: AtomicU64,
    /// Waiting jobs at the last look, without what was written before it: what is written during a look is not lost.
    others: AtomicI64,
    /// Waiting jobs from which on matching waits for the next look.
    ceiling: AtomicU64,
    /// Organizations that have more than their share of a full queue.
    held: RwLock<Arc<HashSet<TenantId>>>,
    looked: Notify,
    /// Wakes the task that looks when the queue becomes full.
    filled: Notify,
    /// Whether that was said since the queue was not full.
    is_filled: AtomicBool,
    held_said: Mutex<Option<Instant>>,
    said: Mutex<(Level, Option<Instant>)>,
    /// The next look for organizations that have too many waiting jobs.
    crowded_from: Mutex<Option<Instant>>,
    given_up: GiveUpTally,
}

impl Pressure {
    pub(crate) fn new(config: &MatchingConfig) -> Self {
        Self {
            high: config.queue_high_depth,
            critical: config.queue_critical_depth,
            of_tenant: config.tenant_depth(),
            added: AtomicU64::new(0),
            others: AtomicI64::new(0),
            ceiling: AtomicU64::new(config.queue_critical_depth),
            held: RwLock::default(),
            looked: Notify::new(),
            filled: Notify::new(),
            is_filled: AtomicBool::new(false),
            held_said: Mutex::new(None),
            said: Mutex::new((Level::Normal, None)),
            crowded_from: Mutex::new(None),
            given_up: GiveUpTally::new(GiveUpReason::TenantQueueFull),
        }
    }

    /// Counts the waiting jobs, decides who is held, logs a change of level, and wakes the lanes that were held.
    pub(crate) async fn look(&self, jobs: &dyn JobStore, now: Timestamp) {
        let added = self.added.load(Ordering::Relaxed);
        match jobs.waiting_jobs().await {
            Ok(found) => {
                let waiting = found.saturating_sub(self.make_room(jobs, found, now).await);
                self.hold_largest(jobs, waiting).await;
                self.others.store(waiting.cast_signed() - added.cast_signed(), Ordering::Relaxed);
                QUEUE_DEPTH.into_iter().for_each(|name| gauge!(name).set(waiting as f64));
                self.say(waiting);
            }
            Err(error) => tracing::debug!(component = "triggers", %error, "Queue not looked at"),
        }
        self.looked.notify_waiters();
    }

    /// Jobs that may wait when the queue was full, before an organization that is held goes on.
    fn room(&self) -> u64 {
        self.critical - self.critical / 5
    }

    /// Holds the organizations whose backlogs do not fit into a full queue, until there is room again.
    async fn hold_largest(&self, jobs: &dyn JobStore, waiting: u64) {
        let was_held = !self.held().is_empty();
        let is_full = waiting >= self.critical || (was_held && waiting >= self.room());
        let held = if is_full {
            match jobs.backlogs().await {
                Ok(backlogs) => {
                    let held = above_share(&backlogs, self.room());
                    self.say_held(&backlogs, &held);
                    held
                }
                // As before: the next look finds out.
                Err(error) => {
                    tracing::debug!(component = "triggers", %error, "Backlogs not looked at");
                    return;
                }
            }
        } else {
            HashSet::new()
        };
        let ceiling =
            if is_full { waiting.saturating_add((self.critical / 5).max(1)) } else { self.critical };
        self.ceiling.store(ceiling, Ordering::Relaxed);
        self.is_filled.store(is_full, Ordering::Relaxed);
        *self.held.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(held);
    }

    /// The organizations for which nothing more is matched until they have fewer waiting jobs.
    pub(crate) fn held(&self) -> Arc<HashSet<TenantId>> {
        Arc::clone(&self.held.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Waits until the queue is full that was not.
    pub(crate) async fn filled(&self) {
        self.filled.notified().await;
    }

    /// If matching would be held, gives up the jobs that organizations have too many of; returns how many.
    async fn make_room(&self, jobs: &dyn JobStore, waiting: u64, now: Timestamp) -> u64 {
        let from = *self.crowded_from.lock().unwrap_or_else(PoisonError::into_inner);
        let is_full = waiting >= self.critical || !self.held().is_empty();
        if !is_full || from.is_some_and(|from| Instant::now() < from) {
            self.given_up.add(&[]);
            return 0;
        }
        let mut count = 0;
        for _ in 0..CALLS_MAX {
            match jobs.give_up_excess(self.of_tenant, now).await {
                Ok(jobs) if jobs.is_empty() => break,
                Ok(jobs) => {
                    count += jobs.len() as u64;
                    self.given_up.add(&jobs);
                }
                Err(error) => {
                    tracing::debug!(component = "triggers", %error, "Full queues not looked at");
                    break;
                }
            }
        }
        let next = (count == 0).then(|| Instant::now() + CROWDED_PERIOD);
        *self.crowded_from.lock().unwrap_or_else(PoisonError::into_inner) = next;
        count
    }

    /// Jobs that came on top since the last look.
    pub(crate) fn add(&self, jobs: usize) {
        self.added.fetch_add(jobs as u64, Ordering::Relaxed);
    }

    /// Waiting jobs, as far as this process knows.
    fn waiting(&self) -> u64 {
        let added = self.added.load(Ordering::Relaxed).cast_signed();
        (self.others.load(Ordering::Relaxed) + added).max(0).cast_unsigned()
    }

    /// Waits while nothing may be matched: until the next look if the queue has just become full, and on an organization's
    /// own stream while that one is held.
    pub(crate) async fn pass(&self, line_of: Option<TenantId>, shutdown: &Shutdown) {
        loop {
            let looked = self.looked.notified();
            if self.admits(line_of) || shutdown.has_begun() {
                return;
            }
            if !self.has_room() && !self.is_filled.swap(true, Ordering::Relaxed) {
                self.filled.notify_one();
            }
            tokio::select! { () = looked => {}, () = shutdown.begun() => {} }
        }
    }

    /// Whether [`Self::pass`] would not wait.
    pub(crate) fn admits(&self, line_of: Option<TenantId>) -> bool {
        self.has_room() && line_of.is_none_or(|tenant_id| !self.held().contains(&tenant_id))
    }

    fn has_room(&self) -> bool {
        self.waiting() < self.ceiling.load(Ordering::Relaxed)
    }

    /// Names those that are held, the largest first, once a minute.
    fn say_held(&self, backlogs: &[(TenantId, u64)], held: &HashSet<TenantId>) {
        let mut said = self.held_said.lock().unwrap_or_else(PoisonError::into_inner);
        if held.is_empty() || said.is_some_and(|at| at.elapsed() < REPEATED) {
            return;
        }
        *said = Some(Instant::now());
        drop(said);
        let mut named: Vec<_> = backlogs.iter().filter(|(tenant_id, _)| held.contains(tenant_id)).collect();
        named.sort_by_key(|(_, jobs)| std::cmp::Reverse(*jobs));
        for (tenant_id, waiting) in named.into_iter().take(NAMED_MAX) {
            tracing::warn!(
                component = "triggers",
                %tenant_id,
                waiting,
                organizations = held.len(),
                code = "TENANT_MATCHING_HELD",
                "TENANT_MATCHING_HELD: an organization has more than its share of waiting jobs; nothing more is matched \
                 for it until workers have delivered some"
            );
        }
    }

    fn say(&self, waiting: u64) {
        let level = match waiting {
            _ if waiting >= self.critical || !self.held().is_empty() => Level::Critical,
            _ if waiting >= self.high => Level::High,
            _ => Level::Normal,
        };
        gauge!(HELD).set(f64::from(u8::from(level == Level::Critical)));
        let mut said = self.said.lock().unwrap_or_else(PoisonError::into_inner);
        let (before, at) = *said;
        let is_due = at.is_none_or(|at| at.elapsed() >= REPEATED);
        if level == before && (level == Level::Normal || !is_due) {
            return;
        }
        // A queue that swings about a limit is worth a line a minute.
        if level < before && level == Level::High {
            tracing::warn!(component = "triggers", waiting, "Queue is draining; matching resumed");
        } else {
            match level {
                Level::Normal => tracing::info!(component = "triggers", waiting, "Queue is normal again"),
                Level::High => tracing::warn!(
                    component = "triggers",
                    waiting,
                    limit = self.high,
                    code = "QUEUE_HIGH_DEPTH",
                    "QUEUE_HIGH_DEPTH: many jobs wait"
                ),
                Level::Critical => tracing::error!(
                    component = "triggers",
                    waiting,
                    limit = self.critical,
                    code = "QUEUE_CRITICAL_DEPTH",
                    "QUEUE_CRITICAL_DEPTH: for the organizations with the most waiting jobs nothing more is matched until \
                     workers have emptied the queue below the limit"
                ),
            }
        }
        *said = (level, Some(Instant::now()));
    }
}
