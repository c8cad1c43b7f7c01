//! What a back-test of a trigger with `not_followed_by` remembers: events that nothing may follow, and what came after them.
//!
//! Time is that of the events that are read. An event is judged only once the chain can take back nothing of what followed it, so
//! nothing is judged twice. It decides which events fire, and counts none.

use std::collections::{HashMap, VecDeque};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::backtest::Fired;
use crate::rules::{Facts, FieldCache, Following, Rule};
use crate::tables::watches::{KEPT_SECS, OPEN_MAX};

/// Bytes of memory of an event that waits, with its texts and its share of the tables, about.
const FIRST_BYTES: usize = 512;

/// An event that fires the trigger if nothing follows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct First {
    pub(super) occurrence: Uuid,
    pub(super) happened_at: i64,
    pub(super) fired: Fired,
    subject: String,
}

/// An event that may follow others.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Second {
    occurrence: Uuid,
    happened_at: i64,
    sequence_number: u64,
}

/// What is remembered between two events; a cursor takes it along.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Remembered {
    firsts: HashMap<Uuid, First>,
    /// The order in which they came.
    order: VecDeque<Uuid>,
    /// What came after the first events of a subject, and how many of those there are.
    seconds: HashMap<String, (usize, VecDeque<Second>)>,
    /// The time of the last event, in seconds.
    time: i64,
}

impl Remembered {
    /// Events in it.
    pub(super) fn len(&self) -> usize {
        self.firsts.len() + self.seconds.values().map(|(_, seconds)| seconds.len()).sum::<usize>()
    }
}

/// The memory, and what it is of.
#[derive(Debug)]
pub(super) struct Unfollowed {
    following: Following,
    rule: Rule,
    pub(super) remembered: Remembered,
}

impl Unfollowed {
    pub(super) fn new((following, rule): (Following, Rule)) -> Self {
        Self { following, rule, remembered: Remembered::default() }
    }

    /// Seconds after an event in which something may follow it.
    pub(super) fn window_secs(&self) -> i64 {
        self.following.window_secs
    }

    /// Bytes of memory that the events take that wait, about.
    pub(super) fn bytes(&self) -> usize {
        self.remembered.firsts.len() * FIRST_BYTES
    }

    /// Takes notice of an event, and returns those before it that nothing followed.
    pub(super) fn look_at(&mut self, facts: &Facts, sequence_number: u64) -> Vec<First> {
        let Self { following, rule, remembered } = self;
        if !facts.retracts {
            remembered.time = remembered.time.max(facts.happened_at);
        }
        let subject = following.subject(&FieldCache::new(facts));
        if let Some((_, seconds)) = subject.and_then(|subject| remembered.seconds.get_mut(&subject)) {
            let (occurrence, happened_at) = (facts.occurrence, facts.happened_at);
            if facts.retracts {
                seconds.retain(|second| second.occurrence != occurrence);
            } else if rule.passes(facts) {
                // An organization's events are never taken back, so the last answer of a second serves for all of them.
                if facts.tenant_id.is_some()
                    && seconds.back().is_some_and(|last| last.happened_at == happened_at)
                {
                    seconds.pop_back();
                }
                seconds.push_back(Second { occurrence, happened_at, sequence_number });
            }
        }
        self.judged(self.remembered.time.saturating_sub(KEPT_SECS))
    }

    /// Waits for what follows an event that satisfies the trigger's other conditions, unless it waits for too many, as matching does.
    pub(super) fn wait(&mut self, facts: &Facts, fired: Fired) {
        let Some(subject) = self.following.subject(&FieldCache::new(facts)) else { return };
        self.take_back(facts.occurrence);
        if self.remembered.firsts.len() as i64 >= OPEN_MAX {
            return;
        }
        let Remembered { firsts, order, seconds, .. } = &mut self.remembered;
        seconds.entry(subject.clone()).or_default().0 += 1;
        order.push_back(facts.occurrence);
        let (occurrence, happened_at) = (facts.occurrence, facts.happened_at);
        firsts.insert(occurrence, First { occurrence, happened_at, fired, subject });
    }

    /// The chain took an event back. Returns whether the trigger had fired on it by then.
    pub(super) fn take_back(&mut self, occurrence: Uuid) -> bool {
        let Some((first, is_followed)) = self.forget(occurrence) else { return false };
        let Remembered { order, time, .. } = &mut self.remembered;
        if let Some(place) = order.iter().rposition(|known| *known == occurrence) {
            order.remove(place);
        }
        !is_followed && first.happened_at.saturating_add(self.following.window_secs) < *time
    }

    /// The stream ends here, at that time if it is known: what is left is judged, or forgotten if its time is not over.
    pub(super) fn end(&mut self, time: Option<i64>) -> Vec<First> {
        let fired = self.judged(time.unwrap_or(self.remembered.time).max(self.remembered.time));
        self.remembered = Remembered::default();
        fired
    }

    /// Ends the wait for events whose time was over before `until`; returns those that nothing followed.
    fn judged(&mut self, until: i64) -> Vec<First> {
        let mut fired = Vec::new();
        while let Some(occurrence) = self.remembered.order.front().copied() {
            let first = self.remembered.firsts.get(&occurrence);
            let ends_at = first.map(|first| first.happened_at.saturating_add(self.following.window_secs));
            if ends_at.is_some_and(|ends_at| ends_at >= until) {
                break;
            }
            // No event that waits is older than this one, so the answers before it serve none.
            if let Some(first) = first
                && let Some((_, seconds)) = self.remembered.seconds.get_mut(&first.subject)
            {
                let spent =
                    seconds.partition_point(|second| second.sequence_number <= first.fired.sequence_number);
                seconds.drain(..spent);
            }
            self.remembered.order.pop_front();
            let judged = self.forget(occurrence);
            fired.extend(judged.filter(|(_, is_followed)| !is_followed).map(|(first, _)| first));
        }
        fired
    }

    /// Forgets an event; returns it, and whether something followed it.
    fn forget(&mut self, occurrence: Uuid) -> Option<(First, bool)> {
        let first = self.remembered.firsts.remove(&occurrence)?;
        let window = first.happened_at..=first.happened_at.saturating_add(self.following.window_secs);
        let Some((waiting, seconds)) = self.remembered.seconds.get_mut(&first.subject) else {
            return Some((first, false));
        };
        let is_followed = seconds.iter().any(|second| {
            second.sequence_number > first.fired.sequence_number && window.contains(&second.happened_at)
        });
        // A cursor that a client made up may count none.
        *waiting = waiting.saturating_sub(1);
        if *waiting == 0 {
            self.remembered.seconds.remove(&first.subject);
        }
        Some((first, is_followed))
    }
}
