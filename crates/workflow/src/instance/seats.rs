//! Stand-ins, which are substitute approvers. Each fills one seat of one approval rule.
//!
//! The node chooses the rules when it writes a reassignment, and the record lists them. A record without a
//! list lets stand-ins vote under every rule of the state. Earlier releases always wrote such records. This
//! release does so only when there is no choice to make.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Instance, Intent, Named, Voter};
use crate::definition::{Approvers, Transition, reachable_states};
use crate::record::Action;

/// A rule that moves the request forward, under which a stand-in can vote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = ApprovalSeat)]
pub struct Seat {
    /// The rule's index in the workflow's `transitions`.
    pub rule: usize,
    /// Its name, quorum and approvers.
    pub description: String,
    /// Whether a reassignment without `rule` selects it.
    pub is_default: bool,
    /// Whether the current stand-ins vote under it.
    pub is_reassigned: bool,
}

impl Instance {
    /// The approval rules (seats) that a reassignment can choose from.
    pub fn seats(&self) -> Vec<Seat> {
        let default = self.default_seat();
        let seat = |(index, rule): (usize, &Transition)| Seat {
            rule: index,
            description: rule.description(),
            is_default: default == Some(index),
            is_reassigned: !self.reassigned_to.is_empty() && self.is_open_to_stand_ins(rule),
        };
        self.applicable_rules().filter(|(_, rule)| self.advances(rule)).map(seat).collect()
    }

    /// Returns the `rules` to record for a new reassignment to `seat`, which is one of [`Self::seats`]. If
    /// `seat` is `None`, the default seat is used.
    pub fn rules_for_stand_ins(&self, seat: Option<usize>) -> Option<BTreeSet<usize>> {
        let default = self.rules_of_seat(self.default_seat());
        let rules = if seat.is_some() { self.rules_of_seat(seat) } else { default.clone() };
        // A draft's data can still change, and with it the rules that apply.
        let possible = self.decisions().filter(|rule| self.is_draft() || self.applies(rule)).count();
        (rules != default || rules.len() < possible).then_some(rules)
    }

    pub(super) fn reassign(&mut self, approvers: &[Named], rules: Option<&BTreeSet<usize>>) {
        self.reassigned_to = approvers.to_vec();
        self.reassigned_rules = rules.cloned();
        let Some(rules) = rules else { return };
        self.votes.retain_mut(|vote| {
            let unlisted = std::mem::take(&mut vote.unlisted);
            vote.rules.retain(|index| rules.contains(index) || !unlisted.contains(index));
            !vote.rules.is_empty()
        });
    }

    pub(super) fn has_valid_seats(&self, action: &Action) -> bool {
        let Action::Reassign { rules: Some(rules), .. } = action else { return true };
        let mut targets = BTreeSet::new();
        rules.iter().all(|index| {
            let rule = self.definition.transitions.get(*index);
            rule.is_some_and(|rule| rule.from_state == self.state && targets.insert(rule.to_state))
        })
    }

    /// `rule` must be borrowed from this request's workflow, in which two rules can be equal.
    pub(super) fn is_open_to_stand_ins(&self, rule: &Transition) -> bool {
        self.reassigned_rules.is_none() || self.listed_rules().any(|listed| std::ptr::eq(listed, rule))
    }

    pub(super) fn is_manager_replaced(&self) -> bool {
        let is_managers =
            |rule: &Transition| rule.approvers == Some(Approvers::Manager) && self.advances(rule);
        !self.reassigned_to.is_empty()
            && (self.reassigned_rules.is_none() || self.listed_rules().any(is_managers))
    }

    /// Returns the given rules that the voter matches only through a reassignment that lists no rules.
    pub(super) fn rules_via_unlisted_reassignment(
        &self,
        rules: &BTreeSet<usize>,
        voter: Voter<'_>,
    ) -> BTreeSet<usize> {
        let is_unlisted = |index: &usize| {
            self.reassigned_rules.is_none()
                && self.check_entitlement(&self.definition.transitions[*index], voter).is_err()
        };
        rules.iter().copied().filter(is_unlisted).collect()
    }

    /// Whether a vote completes a quorum only because stand-ins count outside the default seat.
    pub(super) fn needs_extra_seats(&self, rules: &BTreeSet<usize>, voter: Voter<'_>) -> bool {
        if self.reassigned_to.is_empty() {
            return false;
        }
        let proper = self.rules_of_seat(self.default_seat());
        let own = self.rules_via_unlisted_reassignment(rules, voter);
        let mut completed = self.rules_completed_by_vote(rules).peekable();
        completed.peek().is_some()
            && completed.all(|index| {
                !proper.contains(&index)
                    && (own.contains(&index) || self.votes.iter().any(|vote| vote.unlisted.contains(&index)))
            })
    }

    /// Returns the given rules that need exactly one more vote to reach their quorum.
    pub(super) fn rules_completed_by_vote(&self, rules: &BTreeSet<usize>) -> impl Iterator<Item = usize> {
        rules
            .iter()
            .copied()
            .filter(|index| self.votes_for(*index) + 1 >= self.definition.transitions[*index].quorum as usize)
    }

    fn listed_rules(&self) -> impl Iterator<Item = &Transition> {
        self.reassigned_rules.iter().flatten().filter_map(|index| self.definition.transitions.get(*index))
    }

    fn applicable_rules(&self) -> impl Iterator<Item = (usize, &Transition)> {
        self.definition.transitions.iter().enumerate().filter(|(_, rule)| {
            rule.from_state == self.state
                && self.outcome().is_none()
                && self.applies(rule)
                && !self.analysis().is_cancellation(rule)
        })
    }

    /// Returns the approval rule in which one vote has the least weight: the one with the highest quorum,
    /// then the one with the most states remaining.
    fn default_seat(&self) -> Option<usize> {
        let intents = self.intents();
        let later = self
            .definition
            .transitions
            .iter()
            .filter(|rule| rule.from_state != self.state && self.advances(rule));
        let edges: Vec<(u8, u8)> = later.map(|rule| (rule.from_state, rule.to_state)).collect();
        let strictest =
            self.applicable_rules().filter(|(_, rule)| self.advances(rule)).max_by_key(|(index, rule)| {
                let approves = matches!(intents.get(index), Some(Intent::Approve | Intent::Submit));
                let ahead = reachable_states([rule.to_state].into_iter(), &edges).len();
                (approves, rule.quorum, ahead, rule.approvers == Some(Approvers::Manager), Reverse(*index))
            });
        strictest.map(|(index, _)| index)
    }

    /// A seat's rule, the other choices of the same approvers, and one rule for each way to reject, return or escalate.
    fn rules_of_seat(&self, seat: Option<usize>) -> BTreeSet<usize> {
        let intents = self.intents();
        let held = seat.and_then(|index| self.definition.transitions.get(index));
        let mut by_target = BTreeMap::new();
        for (index, rule) in self.applicable_rules() {
            let is_same_people = held.is_some_and(|held| {
                held.approvers == rule.approvers
                    && held.required_roles.is_subset(&rule.required_roles)
                    && held.required_roles.is_empty() == rule.required_roles.is_empty()
            });
            if is_same_people
                || !self.advances(rule)
                || matches!(intents.get(&index), Some(Intent::Return | Intent::Escalate))
            {
                let rank = (seat == Some(index), is_same_people, rule.quorum, Reverse(index));
                let best = by_target.entry(rule.to_state).or_insert(rank);
                *best = rank.max(*best);
            }
        }
        by_target.into_values().map(|(.., Reverse(index))| index).collect()
    }
}
