//! Back-test state for a trigger with `not_followed_by`: the pending events and the follow-up events seen
//! after them.
//!
//! Time advances with the timestamps of the scanned events. An event is decided only once no reorg can
//! retract its follow-ups, so nothing is decided twice. This module determines which events fire and leaves
//! counting them to the caller.

use std::collections::{HashMap, VecDeque};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::backtest::TriggerFiring;
use crate::rules::{EventFacts, FieldCache, NotFollowedByCondition, TriggerRule};
use crate::tables::watches::{FOLLOW_UP_RETENTION_SECS, OPEN_WATCHES_MAX};

/// The approximate memory per pending event, including its strings and its share of the maps.
const PENDING_EVENT_BYTES: usize = 512;

/// An event that fires the trigger if nothing follows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct PendingBacktestEvent {
    pub(super) occurrence: Uuid,
    pub(super) happened_at: i64,
    pub(super) fired: TriggerFiring,
    subject: String,
}

/// A candidate follow-up event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct FollowUpCandidate {
    occurrence: Uuid,
    happened_at: i64,
    sequence_number: u64,
}

/// The state carried from one event to the next, and saved in the cursor.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct FollowUpState {
    firsts: HashMap<Uuid, PendingBacktestEvent>,
    /// The pending events in arrival order.
    order: VecDeque<Uuid>,
    /// For each subject, the number of pending events and the follow-ups seen after them.
    seconds: HashMap<String, (usize, VecDeque<FollowUpCandidate>)>,
    /// The time of the last event, in seconds.
    time: i64,
}

impl FollowUpState {
    /// The total number of pending and follow-up events.
    pub(super) fn len(&self) -> usize {
        self.firsts.len() + self.seconds.values().map(|(_, seconds)| seconds.len()).sum::<usize>()
    }
}

/// A `not_followed_by` condition together with its back-test state.
#[derive(Debug)]
pub(super) struct FollowUpTracker {
    following: NotFollowedByCondition,
    rule: TriggerRule,
    pub(super) state: FollowUpState,
}

impl FollowUpTracker {
    pub(super) fn new(condition: (NotFollowedByCondition, TriggerRule)) -> Self {
        let (following, rule) = condition;
        Self { following, rule, state: FollowUpState::default() }
    }

    /// The length of the follow-up window, in seconds.
    pub(super) fn window_secs(&self) -> i64 {
        self.following.window_secs
    }

    pub(super) fn chooses_signer(&self) -> bool {
        self.following.chooses_signer
    }

    /// The approximate memory used by pending events, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.state.firsts.len() * PENDING_EVENT_BYTES
    }

    /// Processes an event and returns the earlier events that are now known to have no follow-up.
    pub(super) fn process_event(
        &mut self,
        facts: &EventFacts,
        sequence_number: u64,
    ) -> Vec<PendingBacktestEvent> {
        let Self { following, rule, state: remembered } = self;
        if !facts.is_retraction {
            remembered.time = remembered.time.max(facts.happened_at);
        }
        let subject = following.subject(&FieldCache::new(facts));
        if let Some((_, seconds)) = subject.and_then(|subject| remembered.seconds.get_mut(&subject)) {
            let occurrence = facts.occurrence;
            let happened_at = facts.happened_at;
            if facts.is_retraction {
                seconds.retain(|second| second.occurrence != occurrence);
            } else if rule.passes(facts) {
                // An organization's own events are never retracted, so the last follow-up within a second can
                // stand in for all of them.
                if facts.tenant_id.is_some()
                    && seconds.back().is_some_and(|last| last.happened_at == happened_at)
                {
                    seconds.pop_back();
                }
                seconds.push_back(FollowUpCandidate { occurrence, happened_at, sequence_number });
            }
        }
        self.resolve_expired(self.state.time.saturating_sub(FOLLOW_UP_RETENTION_SECS))
    }

    /// Starts waiting for a follow-up to an event that satisfies the trigger's other conditions. As in live
    /// matching, the event is skipped if too many are already pending.
    pub(super) fn await_follow_up(&mut self, facts: &EventFacts, fired: TriggerFiring) {
        let Some(subject) = self.following.subject(&FieldCache::new(facts)) else { return };
        self.retract(facts.occurrence);
        if self.state.firsts.len() as i64 >= OPEN_WATCHES_MAX {
            return;
        }
        let FollowUpState { firsts, order, seconds, .. } = &mut self.state;
        seconds.entry(subject.clone()).or_default().0 += 1;
        order.push_back(facts.occurrence);
        let occurrence = facts.occurrence;
        let happened_at = facts.happened_at;
        firsts.insert(occurrence, PendingBacktestEvent { occurrence, happened_at, fired, subject });
    }

    /// Handles the retraction of an event. Returns whether the trigger had already fired on it.
    pub(super) fn retract(&mut self, occurrence: Uuid) -> bool {
        let Some((first, is_followed)) = self.remove_pending(occurrence) else { return false };
        let FollowUpState { order, time, .. } = &mut self.state;
        if let Some(place) = order.iter().rposition(|known| *known == occurrence) {
            order.remove(place);
        }
        !is_followed && first.happened_at.saturating_add(self.following.window_secs) < *time
    }

    /// Finishes the stream at `time`, if known. Pending events whose window has closed are decided, and the
    /// rest are discarded.
    pub(super) fn finish_stream(&mut self, time: Option<i64>) -> Vec<PendingBacktestEvent> {
        let fired = self.resolve_expired(time.unwrap_or(self.state.time).max(self.state.time));
        self.state = FollowUpState::default();
        fired
    }

    /// Decides the events whose window closed before `until`, and returns those that had no follow-up.
    fn resolve_expired(&mut self, until: i64) -> Vec<PendingBacktestEvent> {
        let mut fired = Vec::new();
        while let Some(occurrence) = self.state.order.front().copied() {
            let first = self.state.firsts.get(&occurrence);
            let ends_at = first.map(|first| first.happened_at.saturating_add(self.following.window_secs));
            if ends_at.is_some_and(|ends_at| ends_at >= until) {
                break;
            }
            // This is the oldest pending event, so follow-ups that precede it are no longer needed.
            if let Some(first) = first
                && let Some((_, seconds)) = self.state.seconds.get_mut(&first.subject)
            {
                let spent =
                    seconds.partition_point(|second| second.sequence_number <= first.fired.sequence_number);
                seconds.drain(..spent);
            }
            self.state.order.pop_front();
            let resolved = self.remove_pending(occurrence);
            fired.extend(resolved.filter(|(_, is_followed)| !is_followed).map(|(first, _)| first));
        }
        fired
    }

    /// Removes a pending event. Returns it and whether it had a follow-up.
    fn remove_pending(&mut self, occurrence: Uuid) -> Option<(PendingBacktestEvent, bool)> {
        let first = self.state.firsts.remove(&occurrence)?;
        let window = first.happened_at..=first.happened_at.saturating_add(self.following.window_secs);
        let Some((waiting, seconds)) = self.state.seconds.get_mut(&first.subject) else {
            return Some((first, false));
        };
        let is_followed = seconds.iter().any(|second| {
            second.sequence_number > first.fired.sequence_number && window.contains(&second.happened_at)
        });
        // The count may already be zero in a cursor that a client forged.
        *waiting = waiting.saturating_sub(1);
        if *waiting == 0 {
            self.state.seconds.remove(&first.subject);
        }
        Some((first, is_followed))
    }
}
