//! The actions whose secrets this process can't open. Another worker of the store may have their key, so that their jobs are left
//! to it and not claimed here.
//!
//! An action is forgotten after a minute: it may have been saved again since. The next of its jobs finds that out.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;
use uuid::Uuid;

/// Time for which an action's jobs are not claimed.
const KEPT: Duration = Duration::from_secs(60);

/// The same for an action that this process may soon perform again.
const PAUSE: Duration = Duration::from_secs(3);

/// Actions at most: a claim names them all.
const ACTIONS_MAX: usize = 1_000;

/// The actions; shared by the claimer and the attempts.
#[derive(Debug, Default)]
pub(crate) struct UnableActions(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    until: HashMap<Uuid, Instant>,
    logged_at: Option<Instant>,
}

impl UnableActions {
    /// Notes an action; false if there is no room for it.
    pub(crate) fn add(&self, action_id: Uuid, problem: &str, now: Instant) -> bool {
        let mut known = self.known();
        if known.logged_at.is_none_or(|at| now - at >= KEPT) {
            known.logged_at = Some(now);
            tracing::error!(
                component = "triggers",
                %action_id,
                problem,
                "This worker has another secrets key than the process that sealed an action: its jobs are left to other workers"
            );
        }
        drop(known);
        self.exclude(action_id, now)
    }

    /// The same without a log entry, for a native action whose subsystem runs in another process.
    pub(crate) fn exclude(&self, action_id: Uuid, now: Instant) -> bool {
        self.exclude_for(action_id, now, KEPT)
    }

    /// Excludes an action briefly.
    pub(crate) fn pause(&self, action_id: Uuid, now: Instant) -> bool {
        self.exclude_for(action_id, now, PAUSE)
    }

    fn exclude_for(&self, action_id: Uuid, now: Instant, time: Duration) -> bool {
        let mut known = self.known();
        known.until.retain(|_, until| *until > now);
        if known.until.len() >= ACTIONS_MAX && !known.until.contains_key(&action_id) {
            return false;
        }
        known.until.insert(action_id, now + time);
        true
    }

    /// The actions whose jobs are not to be claimed now.
    pub(crate) fn all(&self, now: Instant) -> Vec<Uuid> {
        self.known().until.iter().filter(|(_, until)| **until > now).map(|(id, _)| *id).collect()
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_action_is_left_for_a_minute_and_there_is_a_limit() {
        let (unable, now) = (UnableActions::default(), Instant::now());
        let add = |number: u128, now: Instant| unable.add(Uuid::from_u128(number), "another key", now);
        for number in 0..ACTIONS_MAX as u128 {
            assert!(add(number, now));
        }
        assert!(!add(u128::MAX, now));
        assert!(add(0, now));
        assert_eq!(unable.all(now).len(), ACTIONS_MAX);
        let later = now + KEPT;
        assert_eq!(unable.all(later), Vec::<Uuid>::new());
        assert!(add(u128::MAX, later));
    }
}
