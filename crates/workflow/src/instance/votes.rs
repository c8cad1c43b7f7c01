//! Who may vote for a transition, and when the votes take effect.
//!
//! Transitions between the same two states are alternative rules. A vote counts toward each rule that its voter satisfies, and
//! the request moves when one rule has its quorum. Votes for different rules are never added up.

use std::collections::BTreeSet;

use bowline_types::AgentId;
use serde::{Deserialize, Serialize};

use super::{EventPosition, Instance};
use crate::NODE_AGENT;
use crate::definition::{Approvers, Outcome, Transition};
use crate::objection::Objection;
use crate::record::{Affiliation, Record, Roles};

/// One vote toward a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Vote {
    /// The target state of the vote.
    pub to_state: u8,
    /// The voter, and the absent person that the voter represents.
    pub people: BTreeSet<AgentId>,
    /// The voter's name.
    pub name: String,
    /// The sequence number of the vote's event, which identifies the vote when it is withdrawn.
    #[serde(default)]
    pub number: u64,
    /// The indexes of the workflow's transitions toward whose quorum it counts.
    #[serde(default)]
    pub rules: BTreeSet<usize>,
    /// Those of `rules` that the voter matches only through a reassignment that lists no rules.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) unlisted: BTreeSet<usize>,
}

/// A state that the request has passed through, and the people who advanced it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tier {
    pub(super) state: u8,
    approvers: BTreeSet<AgentId>,
    names: Vec<String>,
    /// The sequence number of the event that advanced the request.
    #[serde(default)]
    pub number: u64,
    /// The manager or department on whose authority the request advanced, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<Affiliation>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) concerns: Vec<String>,
}

/// A person who votes, in their own name or as a delegate.
#[derive(Debug, Clone, Copy)]
pub struct Voter<'v> {
    /// The person who acts.
    pub actor: AgentId,
    /// The person whose rights count, and to whom the roles and the affiliation belong.
    pub principal: AgentId,
    /// The principal's roles.
    pub roles: &'v Roles,
    /// The principal's manager and department.
    pub affiliation: Option<&'v Affiliation>,
    /// Earlier releases did not reserve any transition for the requester.
    is_legacy: bool,
}

impl<'v> Voter<'v> {
    /// A person who votes in their own name.
    pub fn new(id: AgentId, roles: &'v Roles, affiliation: Option<&'v Affiliation>) -> Self {
        Self { actor: id, principal: id, roles, affiliation, is_legacy: false }
    }

    /// The voter of a record.
    pub fn of(record: &'v Record) -> Self {
        let voter = Self::new(record.principal(), record.roles(), record.affiliation.as_ref());
        Self { is_legacy: record.is_legacy(), ..voter.represented_by(record.actor.id) }
    }

    /// The same principal, represented by a delegate.
    pub fn represented_by(self, actor: AgentId) -> Self {
        Self { actor, ..self }
    }

    pub(super) fn department(self) -> Option<&'v str> {
        self.affiliation?.department.as_deref()
    }

    pub(super) fn is_among(self, people: &BTreeSet<AgentId>) -> bool {
        people.contains(&self.actor) || people.contains(&self.principal)
    }
}

impl Instance {
    /// The indexes of the rules toward which a vote would count; never empty.
    pub fn matching_rules(&self, to_state: u8, voter: Voter<'_>) -> Result<BTreeSet<usize>, Objection> {
        let mut matching = BTreeSet::new();
        let mut objections = Vec::new();
        for (index, rule) in self.definition.transitions.iter().enumerate() {
            if (rule.from_state, rule.to_state) == (self.state, to_state) {
                match self.check_vote(rule, voter) {
                    Ok(()) => matching.extend([index]),
                    Err(objection) => objections.push((rule, objection)),
                }
            }
        }
        if !matching.is_empty() {
            return Ok(matching);
        }
        // The most helpful reason comes from a rule that applies to this request, and to this person.
        let closest = objections.into_iter().min_by_key(|(rule, objection)| {
            (!self.applies(rule), matches!(objection, Objection::Role { .. }))
        });
        Err(closest.map_or(Objection::NoTransition(to_state), |(_, objection)| objection))
    }

    /// Whether the request's data meets the rule's conditions.
    pub(super) fn applies(&self, rule: &Transition) -> bool {
        rule.conditions.iter().all(|condition| condition.holds(&self.data))
    }

    /// The vote that counts for a person in this state.
    pub fn vote_of(&self, person: AgentId) -> Option<&Vote> {
        self.votes.iter().find(|vote| vote.people.contains(&person))
    }

    /// The people who passed each tier of an approved request; empty for any other request.
    pub fn approver_names(&self) -> Vec<&str> {
        if self.outcome() != Some(Outcome::Approved) {
            return Vec::new();
        }
        self.tiers.iter().flat_map(|tier| &tier.names).map(String::as_str).collect()
    }

    pub(super) fn votes_for(&self, rule: usize) -> usize {
        self.votes.iter().filter(|vote| vote.rules.contains(&rule)).count()
    }

    pub(super) fn has_approved_tier(&self) -> bool {
        self.tiers.iter().any(|tier| !tier.approvers.is_empty())
    }

    /// Checks a vote for a rule, which may belong to a later state.
    pub(super) fn check_vote(&self, rule: &Transition, voter: Voter<'_>) -> Result<(), Objection> {
        let is_current = rule.from_state == self.state;
        let is_reassigned = self.reassigned_to.iter().any(|person| person.id == voter.principal);
        if !(is_current && is_reassigned && self.is_open_to_stand_ins(rule))
            || self.analysis().is_cancellation(rule)
        {
            self.check_entitlement(rule, voter)?;
        }
        if !self.is_own_step(rule, voter) {
            if self.violates_separation_of_duties(rule, voter) {
                return Err(Objection::FourEyes);
            }
            let has_approved = || self.tiers.iter().any(|tier| voter.is_among(&tier.approvers));
            if self.definition.has_distinct_approvers() && self.advances(rule) && has_approved() {
                return Err(Objection::EarlierTier);
            }
        }
        if is_current
            && self.votes.iter().any(|vote| vote.to_state == rule.to_state && voter.is_among(&vote.people))
        {
            return Err(Objection::Counted);
        }
        self.check_conditions(rule)
    }

    pub(super) fn check_conditions(&self, rule: &Transition) -> Result<(), Objection> {
        match rule.conditions.iter().find(|condition| !condition.holds(&self.data)) {
            Some(condition) => Err(Objection::Condition(condition.explain_failure(&self.data))),
            None => Ok(()),
        }
    }

    pub(super) fn check_without_wallet(&self, to_state: u8, record: &Record) -> Result<(), Objection> {
        let matching = self.matching_rules(to_state, Voter::of(record))?;
        let rules = matching.into_iter().map(|index| &self.definition.transitions[index]);
        match rules.min_by_key(|rule| rule.needs_wallet) {
            Some(rule) if rule.needs_wallet => Err(Objection::NeedsWallet(rule.name.clone())),
            _ => Ok(()),
        }
    }

    /// Whether a role of the rule, or the absence of roles, entitles only the requester.
    pub(super) fn is_reserved(&self, rule: &Transition, role: Option<&str>) -> bool {
        let analysis = self.analysis();
        // An integration that cannot submit its drafts prepares them for people.
        let is_shared =
            self.requester.id == NODE_AGENT && !analysis.machines_submit && rule.requester_only.is_none();
        !is_shared && analysis.is_reserved(rule, role)
    }

    /// The requester's manager, unless an administrator has reassigned the rule's state.
    pub(super) fn manager_for(&self, rule: &Transition) -> Option<AgentId> {
        let is_replaced = rule.from_state == self.state && self.is_manager_replaced();
        if is_replaced {
            return None;
        }
        self.affiliation.as_ref()?.manager
    }

    pub(super) fn department(&self) -> Option<&str> {
        self.affiliation.as_ref()?.department.as_deref()
    }

    /// Whether the rule leads to an approval or to a state that the request has not passed.
    pub(super) fn advances(&self, rule: &Transition) -> bool {
        matches!(
            self.analysis().outcome(rule.to_state),
            None | Some(Outcome::Approved | Outcome::Undetermined)
        ) && self.tiers.iter().all(|tier| tier.state != rule.to_state)
    }

    pub(super) fn apply_vote(
        &mut self,
        to_state: u8,
        record: &Record,
        position: EventPosition,
    ) -> Result<(), Objection> {
        let voter = Voter::of(record);
        let transitions = &self.definition.transitions;
        let mut rules = self.matching_rules(to_state, voter)?;
        rules.retain(|index| record.wallet.is_some() || !transitions[*index].needs_wallet);
        // A person's new vote replaces their earlier one.
        self.votes.retain(|vote| !voter.is_among(&vote.people));
        let has_quorum =
            rules.iter().any(|index| self.votes_for(*index) + 1 >= transitions[*index].quorum as usize);
        let people = record.people().collect();
        let name = record.actor.name.clone();
        let concerns = if has_quorum { self.decision_concerns(&rules, voter, position) } else { Vec::new() };
        let state = self.state;
        let authority = self.decisive_affiliation(&rules, voter);
        let unlisted = self.rules_via_unlisted_reassignment(&rules, voter);
        self.votes.push(Vote { to_state, people, name, number: position.number, rules, unlisted });
        if has_quorum {
            self.is_decided = !self.is_draft();
            self.enter_state(to_state, position);
            if let Some(tier) = self.tiers.last_mut().filter(|tier| tier.state == state) {
                tier.authority = authority;
                tier.concerns = concerns;
            }
        }
        Ok(())
    }

    /// Extends the path as the request leaves its state. Returning to an earlier state voids the tiers from there on.
    pub(super) fn record_tier(&mut self, to_state: u8, position: EventPosition) {
        if let Some(index) = self.tiers.iter().position(|tier| tier.state == to_state) {
            return self.tiers.truncate(index);
        }
        let is_submission = |vote: &Vote| self.is_draft() && vote.people.contains(&self.requester.id);
        let votes = self.votes.iter().filter(|vote| vote.to_state == to_state && !is_submission(vote));
        let names = votes.clone().map(|vote| vote.name.clone()).collect();
        let approvers = votes.flat_map(|vote| &vote.people).copied().collect();
        self.tiers.push(Tier {
            state: self.state,
            approvers,
            names,
            number: position.number,
            authority: None,
            concerns: Vec::new(),
        });
    }

    pub(super) fn check_entitlement(&self, rule: &Transition, voter: Voter<'_>) -> Result<(), Objection> {
        if !rule.required_roles.is_empty() && voter.roles.is_disjoint(&rule.required_roles) {
            let roles: Vec<&str> = rule.required_roles.iter().map(String::as_str).collect();
            return Err(Objection::Role { transition: rule.name.clone(), roles: roles.join(", ") });
        }
        match rule.approvers {
            Some(Approvers::Manager) if self.manager_for(rule) != Some(voter.principal) => {
                let who = if !self.is_manager_replaced() {
                    "the requester's manager"
                } else {
                    "the reassigned approvers"
                };
                Err(Objection::RestrictedTo(who))
            }
            Some(Approvers::Department)
                if self.department().is_none() || self.department() != voter.department() =>
            {
                Err(Objection::RestrictedTo("members of the requester's department"))
            }
            _ if voter.principal != self.requester.id && self.is_reserved_for(rule, voter) => {
                Err(Objection::NotRequester)
            }
            _ => Ok(()),
        }
    }

    /// Whether the voter's roles entitle them to take the rule only on their own requests.
    fn is_reserved_for(&self, rule: &Transition, voter: Voter<'_>) -> bool {
        let mut roles = voter.roles.intersection(&rule.required_roles).peekable();
        !voter.is_legacy
            && match roles.peek() {
                None => self.is_reserved(rule, None),
                Some(_) => roles.all(|role| self.is_reserved(rule, Some(role))),
            }
    }

    /// Whether the requester takes a step that is theirs, to which separation of duties does not apply.
    pub fn is_own_step(&self, rule: &Transition, voter: Voter<'_>) -> bool {
        let mut roles = voter.roles.intersection(&rule.required_roles);
        !voter.is_legacy
            && voter.principal == self.requester.id
            && (self.is_reserved_for(rule, voter) || roles.any(|role| self.is_reserved(rule, Some(role))))
    }

    fn violates_separation_of_duties(&self, rule: &Transition, voter: Voter<'_>) -> bool {
        rule.four_eyes && voter.is_among(&self.authors) && !(rule.from_state == self.state && self.is_draft())
    }
}
