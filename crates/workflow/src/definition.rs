//! The definition of a workflow: states, transitions between them, the roles that may take each, and deadlines.
//!
//! A definition is checked as a whole before it is published: each state must be reachable and have an exit, and each transition
//! needs enough people with its roles. Once an approval has begun, its definition is in its first event and never changes.

mod analysis;
mod outcome;
mod validation;
mod warnings;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use bowline_ves::{Hash, canonicalize};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

pub use self::analysis::Analysis;
pub(crate) use self::analysis::AnalysisCache;
pub use self::outcome::{InferredOutcome, Outcome};
use crate::condition::Condition;
use crate::fields::Field;
use crate::objects::objects;
use crate::record::Roles;

/// The maximum length of a name, in characters.
pub(crate) const NAME_CHARS_MAX: usize = 200;

/// An example workflow in JSON: a purchase with one approver, escalation to a senior approver, and
/// cancellation transitions.
pub const EXAMPLE: &str = include_str!("purchase.json");

/// A state of an approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = WorkflowState)]
pub struct State {
    /// The state's number, unique in the workflow.
    pub id: u8,
    /// The display name.
    pub name: String,
    /// Whether this is the initial state, in which a request is its requester's draft.
    #[serde(default, alias = "is_initial")]
    pub is_initial: bool,
    /// Whether this is a terminal state.
    #[serde(default, alias = "is_terminal")]
    pub is_terminal: bool,
    /// The outcome of a request that ends here; meaningless for a state that is not terminal. It is required unless the state
    /// is named Approved, Rejected or Cancelled, or is the only terminal state.
    #[serde(default)]
    pub outcome: Outcome,
    /// The state that a request escalates to after `escalationHours` or `escalationDays` in this state.
    #[serde(default, alias = "escalate_to", skip_serializing_if = "Option::is_none")]
    pub escalate_to: Option<u8>,
    /// Hours until a request in this state is overdue. Overrides `slaDays`.
    #[serde(default, alias = "sla_hours", skip_serializing_if = "Option::is_none")]
    pub sla_hours: Option<u32>,
    /// Hours until a request in this state moves to `escalateTo`. Overrides `escalationDays`.
    #[serde(default, alias = "escalation_hours", skip_serializing_if = "Option::is_none")]
    pub escalation_hours: Option<u32>,
}

/// Approvers who depend on the requester.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = WorkflowApprovers)]
pub enum Approvers {
    /// The requester's manager.
    Manager,
    /// Members of the requester's department.
    Department,
}

/// A transition between two states.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = WorkflowTransition)]
pub struct Transition {
    /// The source state.
    #[serde(alias = "from_state")]
    pub from_state: u8,
    /// The target state. Multiple transitions between the same states are alternative rules.
    #[serde(alias = "to_state")]
    pub to_state: u8,
    /// The display name, such as `Approve`.
    pub name: String,
    /// The caller must have one of these roles. If empty, any participant in the request, such as an assignee, may take the
    /// transition.
    #[serde(default, alias = "required_roles")]
    #[schema(value_type = Vec<String>)]
    pub required_roles: Roles,
    /// Conditions on the approval's data.
    #[serde(default, deserialize_with = "objects")]
    pub conditions: Vec<Condition>,
    /// The number of votes required for the transition to take effect.
    #[serde(default = "one")]
    pub quorum: u32,
    /// Whether the requester and people who changed the request are excluded. This does not apply in the initial state, because a
    /// draft belongs to its author.
    #[serde(default = "yes", alias = "four_eyes")]
    pub four_eyes: bool,
    /// Whether the transition requires a signature from the person's wallet in addition to their event signing key. This prevents the
    /// node from acting on their behalf.
    #[serde(default, alias = "needs_wallet", skip_serializing_if = "is_not")]
    pub needs_wallet: bool,
    /// Restricts it to the requester's manager or department, in addition to `requiredRoles`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approvers: Option<Approvers>,
    /// Whether only the requester may take it. By default, a role that submits requests can submit and cancel only its own.
    #[serde(default, alias = "requester_only", skip_serializing_if = "Option::is_none")]
    pub requester_only: Option<bool>,
}

impl Transition {
    /// Describes the rule, for example as "`Approve` (2 of FINANCE)".
    pub fn description(&self) -> String {
        let roles = self.required_roles.iter().map(String::as_str).collect::<Vec<_>>().join(" or ");
        let roles = if roles.is_empty() { "the participants" } else { &roles };
        let Self { name, quorum, .. } = self;
        match self.approvers {
            Some(Approvers::Manager) => format!("`{name}` (the requester's manager)"),
            Some(Approvers::Department) => {
                format!("`{name}` ({quorum} of {roles} in the requester's department)")
            }
            None => format!("`{name}` ({quorum} of {roles})"),
        }
    }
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

/// A workflow definition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = WorkflowDefinition)]
pub struct Definition {
    /// The display name.
    pub name: String,
    /// The workflow's description.
    #[serde(default)]
    pub description: String,
    /// Its states.
    #[serde(deserialize_with = "objects")]
    pub states: Vec<State>,
    /// Its transitions.
    #[serde(deserialize_with = "objects")]
    pub transitions: Vec<Transition>,
    /// Days allowed in each state before a request is overdue.
    #[serde(default = "sla_days", alias = "sla_days")]
    pub sla_days: u32,
    /// Days in a state before a request escalates, if the state has an escalation target.
    #[serde(default = "escalation_days", alias = "escalation_days")]
    pub escalation_days: u32,
    /// Whether approved requests are registered on the node's Casper chain.
    #[serde(default, alias = "on_chain", skip_serializing_if = "is_not")]
    pub on_chain: bool,
    /// The fields of a request's data.
    #[serde(default, deserialize_with = "objects", skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<Field>,
    /// Whether every decision must state the version of the request that the approver reviewed.
    #[serde(default, alias = "require_version", skip_serializing_if = "is_not")]
    pub require_version: bool,
    /// Whether a person who approved one tier is excluded from approving a later one. It is true if a submitted workflow
    /// omits it, and false if a stored one does.
    #[serde(default, alias = "distinct_approvers", skip_serializing_if = "is_not_set")]
    pub distinct_approvers: Option<bool>,
    /// Whether every decision must be signed with a passkey.
    #[serde(default, alias = "require_passkey", skip_serializing_if = "is_not")]
    pub require_passkey: bool,
    /// Roles that may attach and replace documents, in addition to the requester. They can read drafts.
    #[serde(default, alias = "document_roles", skip_serializing_if = "Roles::is_empty")]
    #[schema(value_type = Vec<String>)]
    pub document_roles: Roles,
    /// Set by the node if a declared outcome `approved` could otherwise be mistaken for the default of earlier releases.
    #[serde(default, alias = "explicit_outcomes", skip_serializing_if = "is_not")]
    pub explicit_outcomes: bool,
}

/// The SHA-256 of a value's canonical JSON.
pub fn hash_of(value: &impl Serialize) -> Hash {
    // Neither step can fail for values made of names, numbers and strings.
    let text = serde_json::to_string(value).unwrap_or_default();
    let canonical = canonicalize(&text).unwrap_or_else(|_| text.into_bytes());
    Hash::new(Sha256::digest(canonical).into())
}

/// A problem in a part of a definition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = FieldProblem)]
pub struct Problem {
    /// The part, such as `states[2]`.
    pub path: String,
    /// A description of the problem.
    pub message: String,
}

impl Problem {
    /// A problem at a path.
    pub fn new(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { path: path.into(), message: message.into() }
    }
}

/// Returns the reason that `name` is invalid, if any.
pub fn problem_of_name(name: &str) -> Option<String> {
    let is_plain = !name.trim().is_empty() && !name.chars().any(char::is_control);
    (!is_plain || name.chars().count() > NAME_CHARS_MAX)
        .then(|| format!("must have 1 to {NAME_CHARS_MAX} characters, without control characters"))
}

#[allow(clippy::ref_option, clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_not_set(flag: &Option<bool>) -> bool {
    *flag != Some(true)
}

/// Parses roles as people type them. Commas, semicolons, `|` and line breaks separate roles, and spaces do not:
/// `Office admin` is the one role `OFFICE_ADMIN`.
pub fn parse_roles(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Roles {
    let mut roles = Roles::new();
    for text in texts {
        let names = text
            .as_ref()
            .split([',', ';', '|', '\n'])
            .map(|name| name.split_whitespace().collect::<Vec<_>>());
        // Only ASCII, because the upper case of `ı` is `I`.
        roles.extend(
            names.filter(|words| !words.is_empty()).map(|words| words.join("_").to_ascii_uppercase()),
        );
    }
    roles
}

/// Returns whether `role` is a valid role name: 1 to 32 upper-case letters, digits and underscores.
pub fn is_role(role: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
    (1..=32).contains(&role.len()) && role.bytes().all(is_allowed)
}

impl Definition {
    /// Whether a person who approved one tier is excluded from approving a later one.
    pub fn has_distinct_approvers(&self) -> bool {
        self.distinct_approvers == Some(true)
    }

    /// Converts a submitted workflow to its stored form, with the defaults of new workflows.
    #[must_use]
    pub fn into_stored(self) -> Self {
        let distinct_approvers = self.distinct_approvers.or(Some(true)).filter(|is_set| *is_set);
        Self { distinct_approvers, ..self }.with_parsed_roles()
    }

    /// Parses the roles of a submitted definition with [`parse_roles`]. A stored one MUST stay as it was signed.
    #[must_use]
    pub fn with_parsed_roles(mut self) -> Self {
        for roles in
            self.transitions.iter_mut().map(|rule| &mut rule.required_roles).chain([&mut self.document_roles])
        {
            // Blank names stay, to be rejected, because a step without roles is open to more people.
            if roles.iter().all(|text| !parse_roles([text]).is_empty()) {
                *roles = parse_roles(&*roles);
            }
        }
        self
    }

    /// Returns the SHA-256 of the definition's canonical JSON, which every event of an approval references.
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

    /// Returns the state with the given ID.
    pub fn state(&self, id: u8) -> Option<&State> {
        self.states.iter().find(|state| state.id == id)
    }

    /// The state in which approvals begin.
    pub fn initial(&self) -> Option<&State> {
        self.states.iter().find(|state| state.is_initial)
    }

    /// The first transition between two states.
    pub fn transition(&self, from: u8, to: u8) -> Option<&Transition> {
        self.transitions.iter().find(|taken| (taken.from_state, taken.to_state) == (from, to))
    }

    /// Whether the workflow uses a feature that version 1 of the proof format does not have. The validity of
    /// signed records depends on it, so the list never changes.
    pub fn uses_extensions(&self) -> bool {
        let mut edges = BTreeSet::new();
        self.require_version
            || self.has_distinct_approvers()
            || self.require_passkey
            || self.explicit_outcomes
            || !self.fields.is_empty()
            || !self.document_roles.is_empty()
            || self.states.iter().any(|state| {
                state.sla_hours.or(state.escalation_hours).is_some() || state.outcome == Outcome::Expired
            })
            || self.transitions.iter().any(|rule| {
                rule.approvers.is_some()
                    || rule.requester_only.is_some()
                    || !edges.insert((rule.from_state, rule.to_state))
            })
    }

    /// Whether a transition depends on the requester's manager or department.
    pub fn uses_affiliations(&self) -> bool {
        self.transitions.iter().any(|rule| rule.approvers.is_some())
    }
}

/// Returns the states reachable from `from` via `steps`, including the starting states.
pub(crate) fn reachable_states(from: impl Iterator<Item = u8>, steps: &[(u8, u8)]) -> BTreeSet<u8> {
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
