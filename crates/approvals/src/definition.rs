//! The definition of a workflow: states, transitions between them, the roles that may take each, and deadlines.
//!
//! A definition is checked as a whole before it is published: each state must be reachable and have an exit, and each transition
//! needs enough people with its roles. Once an approval has begun, its definition is in its first event and never changes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bowline_ves::{Hash, canonicalize};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

use crate::condition::Condition;
use crate::objects::objects;
use crate::people::MACHINE;
use crate::record::Roles;

const STATES_MAX: usize = 100;
const TRANSITIONS_MAX: usize = 500;
const CONDITIONS_MAX: usize = 16;
const ROLES_MAX: usize = 16;
const QUORUM_MAX: u32 = 20;
const DAYS_MAX: u32 = 3_650;
/// Bytes of a definition as JSON: each approval has a copy.
const DEFINITION_BYTES_MAX: usize = 128 << 10;
/// Characters of a name.
pub(crate) const NAME_CHARS_MAX: usize = 200;
const DESCRIPTION_CHARS_MAX: usize = 4_000;

/// A workflow to begin with, as JSON: a purchase with one approver, a senior one after an escalation, and ways to cancel.
pub const EXAMPLE: &str = include_str!("purchase.json");

/// How an approval ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = ApprovalOutcome)]
pub enum Outcome {
    /// The request is granted.
    #[default]
    Approved,
    /// It is refused; the requester may submit it again.
    Rejected,
    /// It was given up.
    Cancelled,
}

/// A state of an approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = WorkflowState)]
pub struct State {
    /// Its number, unique in the workflow.
    pub id: u8,
    /// Its name for people.
    pub name: String,
    /// Whether approvals begin there, as drafts of their requesters.
    #[serde(default, alias = "is_initial")]
    pub is_initial: bool,
    /// Whether approvals end there.
    #[serde(default, alias = "is_terminal")]
    pub is_terminal: bool,
    /// How an approval that ends there has ended; of other states it means nothing.
    #[serde(default)]
    pub outcome: Outcome,
    /// Where an approval goes that waited here for `escalationDays`.
    #[serde(default, alias = "escalate_to", skip_serializing_if = "Option::is_none")]
    pub escalate_to: Option<u8>,
}

/// A way from one state to another.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = WorkflowTransition)]
pub struct Transition {
    /// The state that it leaves.
    #[serde(alias = "from_state")]
    pub from_state: u8,
    /// The state that it leads to; there is one transition between two states.
    #[serde(alias = "to_state")]
    pub to_state: u8,
    /// Its name for people, such as `Approve`.
    pub name: String,
    /// Taking it needs one of these roles. Without any, all readers of the approval may take it, such as a person who
    /// was asked to look at it.
    #[serde(default, alias = "required_roles")]
    #[schema(value_type = Vec<String>)]
    pub required_roles: Roles,
    /// Conditions on the approval's data.
    #[serde(default, deserialize_with = "objects")]
    pub conditions: Vec<Condition>,
    /// The number of people who must decide for it before it takes effect.
    #[serde(default = "one")]
    pub quorum: u32,
    /// Whether the requester and people who changed the request are excluded. It applies from the second state on: a draft
    /// is its author's.
    #[serde(default = "yes", alias = "four_eyes")]
    pub four_eyes: bool,
    /// Whether the person's own wallet must sign it, beside the key that signs the person's events: then the node can't take it
    /// in the person's place.
    #[serde(default, alias = "needs_wallet", skip_serializing_if = "is_not")]
    pub needs_wallet: bool,
}

const fn one() -> u32 {
    1
}

const fn yes() -> bool {
    true
}

const fn is_not(value: &bool) -> bool {
    !*value
}

const fn sla_days() -> u32 {
    7
}

const fn escalation_days() -> u32 {
    14
}

/// A workflow as it is published.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = WorkflowDefinition)]
pub struct Definition {
    /// Its name for people.
    pub name: String,
    /// Its purpose.
    #[serde(default)]
    pub description: String,
    /// Its states.
    #[serde(deserialize_with = "objects")]
    pub states: Vec<State>,
    /// Its transitions.
    #[serde(deserialize_with = "objects")]
    pub transitions: Vec<Transition>,
    /// Days that people have in each state before it counts as late.
    #[serde(default = "sla_days")]
    pub sla_days: u32,
    /// Days in a state after which an approval escalates, where the state says to which one.
    #[serde(default = "escalation_days")]
    pub escalation_days: u32,
    /// Whether approved requests are registered on the node's Casper chain.
    #[serde(default, alias = "on_chain", skip_serializing_if = "is_not")]
    pub on_chain: bool,
}

/// The SHA-256 of a value's canonical JSON.
pub(crate) fn hash_of(value: &impl Serialize) -> Hash {
    // Neither fails for names, numbers and texts.
    let text = serde_json::to_string(value).unwrap_or_default();
    let canonical = canonicalize(&text).unwrap_or_else(|_| text.into_bytes());
    Hash::new(Sha256::digest(canonical).into())
}

/// A problem in a part of a definition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = FieldProblem)]
pub struct Problem {
    /// The part, such as `states[2]`.
    pub path: String,
    /// The problem, in words.
    pub message: String,
}

impl Problem {
    pub(crate) fn new(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { path: path.into(), message: message.into() }
    }
}

/// Why a text can't be a name, if that is so.
pub(crate) fn problem_of_name(name: &str) -> Option<String> {
    let is_plain = !name.trim().is_empty() && !name.chars().any(char::is_control);
    (!is_plain || name.chars().count() > NAME_CHARS_MAX)
        .then(|| format!("takes 1 to {NAME_CHARS_MAX} characters without control characters"))
}

/// Whether a text is a role: upper-case letters, digits and `_`, 32 at most.
pub(crate) fn is_role(role: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
    (1..=32).contains(&role.len()) && role.bytes().all(is_allowed)
}

impl Definition {
    /// The SHA-256 of its canonical JSON, which every event of an approval names.
    pub fn hash(&self) -> Hash {
        thread_local! {
            /// Most approvals of a page begin with the same definition, and a comparison is much cheaper than the hash.
            static LAST: RefCell<Option<(Definition, Hash)>> = const { RefCell::new(None) };
        }
        LAST.with_borrow_mut(|last| match last {
            Some((definition, hash)) if definition == self => *hash,
            _ => last.insert((self.clone(), hash_of(self))).1,
        })
    }

    /// The state of that number.
    pub fn state(&self, id: u8) -> Option<&State> {
        self.states.iter().find(|state| state.id == id)
    }

    /// The state in which approvals begin.
    pub fn initial(&self) -> Option<&State> {
        self.states.iter().find(|state| state.is_initial)
    }

    /// The transition between two states.
    pub fn transition(&self, from: u8, to: u8) -> Option<&Transition> {
        self.transitions.iter().find(|taken| (taken.from_state, taken.to_state) == (from, to))
    }

    /// Problems that do not depend on the organization's people; empty if there are none.
    pub fn problems(&self) -> Vec<Problem> {
        let sizes = self.problems_of_size();
        if !sizes.is_empty() {
            return sizes;
        }
        let mut problems = self.problems_of_states();
        problems.extend(self.problems_of_transitions());
        if problems.is_empty() {
            problems = self.problems_of_ways();
        }
        problems
    }

    /// Transitions that too few people may take. `staff` has the roles of each person who may sign in, and `with_wallets` those of
    /// the ones with a wallet.
    pub fn problems_of_staff(&self, staff: &[Roles], with_wallets: &[Roles]) -> Vec<Problem> {
        let lacking = self.transitions.iter().enumerate().filter_map(|(index, transition)| {
            let Transition { required_roles, quorum, name, needs_wallet, .. } = transition;
            let (staff, wallet) = if *needs_wallet { (with_wallets, "a wallet and ") } else { (staff, "") };
            let able = staff.iter().filter(|roles| !roles.is_disjoint(required_roles)).count();
            // All API keys together count as one.
            let able = able + usize::from(!needs_wallet && required_roles.contains(MACHINE));
            (!required_roles.is_empty() && able < *quorum as usize).then(|| {
                let roles: Vec<&str> = required_roles.iter().map(String::as_str).collect();
                let message = format!(
                    "`{name}` needs {quorum} people with {wallet}a role of {}, and {able} have one",
                    roles.join(", ")
                );
                Problem::new(format!("transitions[{index}].requiredRoles"), message)
            })
        });
        lacking.collect()
    }

    fn problems_of_size(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        if let Some(problem) = problem_of_name(&self.name) {
            problems.push(Problem::new("name", problem));
        }
        if self.description.chars().count() > DESCRIPTION_CHARS_MAX {
            problems.push(Problem::new("description", format!("takes {DESCRIPTION_CHARS_MAX} characters")));
        }
        if !(2..=STATES_MAX).contains(&self.states.len()) {
            problems.push(Problem::new("states", format!("takes 2 to {STATES_MAX} states")));
        }
        if !(1..=TRANSITIONS_MAX).contains(&self.transitions.len()) {
            problems.push(Problem::new("transitions", format!("takes 1 to {TRANSITIONS_MAX} transitions")));
        }
        if serde_json::to_string(self).is_ok_and(|text| text.len() > DEFINITION_BYTES_MAX) {
            problems.push(Problem::new("transitions", format!("takes {DEFINITION_BYTES_MAX} bytes in all")));
        }
        if !(1..=DAYS_MAX).contains(&self.sla_days) {
            problems.push(Problem::new("slaDays", format!("takes 1 to {DAYS_MAX}")));
        }
        if !(self.sla_days..=DAYS_MAX).contains(&self.escalation_days) {
            problems.push(Problem::new("escalationDays", format!("takes slaDays to {DAYS_MAX}")));
        }
        problems
    }

    fn problems_of_states(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut ids = BTreeSet::new();
        for (index, state) in self.states.iter().enumerate() {
            let mut add = |message: String| problems.push(Problem::new(format!("states[{index}]"), message));
            if !ids.insert(state.id) {
                add(format!("another state has the id {}", state.id));
            }
            if let Some(problem) = problem_of_name(&state.name) {
                add(format!("the name {problem}"));
            }
            if state.is_initial && state.is_terminal {
                add("a state can't be the first and a last one".to_owned());
            }
            if let Some(to) = state.escalate_to {
                if state.is_initial || state.is_terminal {
                    add("a first or last state waits for no decision, so it can't escalate".to_owned());
                } else if to == state.id || self.state(to).is_none_or(|state| state.is_initial) {
                    add(format!("escalateTo is {to}: take another state, but not the first one"));
                }
            }
        }
        if self.states.iter().filter(|state| state.is_initial).count() != 1 {
            problems.push(Problem::new("states", "exactly one state is the first one (isInitial)"));
        }
        if !self.states.iter().any(|state| state.is_terminal) {
            problems.push(Problem::new("states", "no state is a last one (isTerminal)"));
        }
        problems
    }

    fn problems_of_transitions(&self) -> Vec<Problem> {
        let mut problems = Vec::new();
        let mut ways = BTreeSet::new();
        for (index, transition) in self.transitions.iter().enumerate() {
            let Transition { from_state: from, to_state: to, .. } = *transition;
            let path = format!("transitions[{index}]");
            let mut add = |message: String| problems.push(Problem::new(path.clone(), message));
            if let Some(problem) = problem_of_name(&transition.name) {
                add(format!("the name {problem}"));
            }
            for id in [from, to] {
                if self.state(id).is_none() {
                    add(format!("there is no state {id}"));
                }
            }
            if from == to || !ways.insert((from, to)) {
                add(format!("it is a loop, or the second one from {from} to {to}"));
            }
            if self.state(from).is_some_and(|state| state.is_terminal) {
                add(format!("approvals end in state {from}, so nothing leaves it"));
            }
            if !(1..=QUORUM_MAX).contains(&transition.quorum) {
                add(format!("the quorum is 1 to {QUORUM_MAX}"));
            }
            if transition.required_roles.len() > ROLES_MAX
                || !transition.required_roles.iter().all(|role| is_role(role))
            {
                add(format!("takes {ROLES_MAX} roles at most, each of A-Z, 0-9 and _"));
            }
            if transition.conditions.len() > CONDITIONS_MAX {
                add(format!("takes {CONDITIONS_MAX} conditions at most"));
            }
            for problem in transition.conditions.iter().filter_map(Condition::problem) {
                add(problem.to_owned());
            }
        }
        problems
    }

    /// States that no approval comes to, and states that none can be brought out of.
    fn problems_of_ways(&self) -> Vec<Problem> {
        let taken: Vec<(u8, u8)> =
            self.transitions.iter().map(|transition| (transition.from_state, transition.to_state)).collect();
        let escalated = self.states.iter().filter_map(|state| Some((state.id, state.escalate_to?)));
        let forwards: Vec<(u8, u8)> = taken.iter().copied().chain(escalated).collect();
        // People must be able to end it: time alone is no way out.
        let backwards: Vec<(u8, u8)> = taken.iter().map(|(from, to)| (*to, *from)).collect();
        let of = |is_wanted: fn(&State) -> bool| {
            self.states.iter().filter(move |state| is_wanted(state)).map(|state| state.id)
        };
        let coming = reached(of(|state| state.is_initial), &forwards);
        let ending = reached(of(|state| state.is_terminal), &backwards);
        let mut problems = Vec::new();
        for (index, state) in self.states.iter().enumerate() {
            let mut add = |what: &str| {
                problems.push(Problem::new(format!("states[{index}]"), format!("`{}` {what}", state.name)));
            };
            if !coming.contains(&state.id) {
                add("can't be reached");
            }
            if !ending.contains(&state.id) {
                add("is a dead end: no transition leads from it to a last state");
            }
        }
        problems
    }
}

/// The states that steps lead to from these, themselves included.
fn reached(from: impl Iterator<Item = u8>, steps: &[(u8, u8)]) -> BTreeSet<u8> {
    let mut next: BTreeMap<u8, Vec<u8>> = BTreeMap::new();
    for (from, to) in steps {
        next.entry(*from).or_default().push(*to);
    }
    let mut open: Vec<u8> = from.collect();
    let mut reached = BTreeSet::new();
    while let Some(state) = open.pop() {
        if reached.insert(state) {
            open.extend(next.get(&state).into_iter().flatten());
        }
    }
    reached
}
