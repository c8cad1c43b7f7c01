//! An approval, folded from its events, and the only code that decides whether an action on it is allowed.
//!
//! [`Instance::judge`] runs before an event is written, in the projection, and in the offline verifier, so
//! all three reach the same decision. It reads no clock and no table, because the event itself identifies
//! the person and the person's roles.

mod audience;
mod blocked;
mod concerns;
mod deadlines;
mod intent;
mod overview;
mod passkeys;
mod position;
mod seats;
mod standing;
mod summary;
mod votes;

use std::collections::{BTreeMap, BTreeSet};

use bowline_types::{AgentId, Timestamp};
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

pub use self::audience::{of_person, of_role};
pub use self::blocked::Candidate;
pub use self::intent::Intent;
pub use self::position::EventPosition;
pub use self::seats::Seat;
pub use self::standing::Standing;
pub use self::summary::SummaryLine;
pub use self::votes::{Tier, Vote, Voter};
use crate::definition::{Analysis, AnalysisCache, Definition, Outcome, State, Transition, hash_of};
use crate::objection::Objection;
use crate::record::{Action, Affiliation, Method, Record, ReviewedState};
use crate::registration::Registration;
use crate::{ADMIN, NODE_AGENT};

const DOCUMENTS_MAX: usize = 100;
/// The maximum number of assignees, and separately of stand-ins (substitute approvers).
pub const ASSIGNEES_MAX: usize = 32;
/// The event count at which comments, edits and similar actions are rejected, to bound a proof's size.
const EVENTS_MAX: u64 = 1_000;
/// The version of the stored row. An earlier release drops the marker when it rewrites a row.
pub const ROW_FORMAT: u32 = 3;

/// A person and their name at the time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = NamedPerson)]
pub struct Named {
    /// The person.
    #[schema(value_type = String, format = "uuid")]
    pub id: AgentId,
    /// The name.
    pub name: String,
}

/// A document, identified by its hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = ApprovalDocument)]
pub struct Document {
    /// The SHA-256 of its bytes.
    #[schema(value_type = String)]
    pub sha256: Hash,
    /// The size in bytes.
    pub bytes: u64,
}

/// The current state of an approval request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Instance {
    /// [`ROW_FORMAT`] in a current row. It must stay the first member, because queries match the start of the JSON.
    #[serde(default)]
    pub row_format: u32,
    /// The approval's ID.
    pub id: Uuid,
    /// The workflow that it began with.
    pub workflow_id: Uuid,
    /// The version of the workflow.
    pub workflow_version: u32,
    /// The workflow's hash.
    pub workflow_hash: Hash,
    /// The workflow.
    pub definition: Definition,
    /// A human-readable title.
    pub title: String,
    /// The data against which conditions are evaluated.
    pub data: Value,
    /// The person who requested it.
    pub requester: Named,
    /// The requester, and people who changed it.
    pub authors: BTreeSet<AgentId>,
    /// People who were asked for a decision in this state.
    pub assignees: Vec<Named>,
    /// Roles that were asked to review it in this state.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub assigned_roles: BTreeSet<String>,
    /// Other people who acted on it.
    pub others: BTreeSet<AgentId>,
    /// The ID of the current state.
    pub state: u8,
    /// How many states it has entered.
    pub visit: u32,
    /// When it entered the current state.
    pub entered_at: Timestamp,
    /// The votes for transitions out of this state.
    pub votes: Vec<Vote>,
    /// Its documents by name.
    pub documents: BTreeMap<String, Document>,
    /// Whether a transition was decided since it was a draft.
    pub is_decided: bool,
    /// Whether the deadline for this state has passed.
    pub is_late: bool,
    /// Whether it was escalated into this state.
    pub is_escalated: bool,
    /// The number of its events so far.
    pub version: u64,
    /// The sequence number of its first event.
    pub first_number: u64,
    /// The sequence number of its last event.
    pub number: u64,
    /// When it began.
    pub created_at: Timestamp,
    /// The time of its last event.
    pub updated_at: Timestamp,
    /// The total payload size in bytes, excluding events written by an earlier release.
    #[serde(default)]
    pub bytes: u64,
    /// The last event's payload hash, which the next signature covers. `None` if an earlier release began it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<Hash>,
    /// Its registration on a chain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registration: Option<Registration>,
    /// People whom an administrator named as approvers in this state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reassigned_to: Vec<Named>,
    /// The requester's manager and department, if the workflow uses them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affiliation: Option<Affiliation>,
    #[serde(default)]
    data_hash: Option<Hash>,
    /// The states on the path from the draft to this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tiers: Vec<Tier>,
    /// The number of the last event that submitted, reopened or edited it.
    #[serde(default)]
    pub submitted_number: u64,
    /// What the node knows beyond the history. Replay ignores it.
    #[serde(skip)]
    pub standing: Standing,
    /// The rules under which stand-ins vote, if the reassignment lists them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reassigned_rules: Option<BTreeSet<usize>>,
    /// An API key that changed it, although another key or a trigger requested it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    foreign_editor: Option<String>,
    /// Whether an administrator cancelled it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_cancelled: bool,
    #[serde(skip)]
    analysis: AnalysisCache,
}

impl Instance {
    /// Creates an approval from its first event.
    ///
    /// # Errors
    /// Fails if the event is not a valid start event.
    pub fn begin(id: Uuid, record: &Record, position: EventPosition) -> Result<Self, Objection> {
        let Action::Start { workflow_id, workflow_version, definition, title, data } = &record.action else {
            return Err(Objection::NotBegun);
        };
        let definition = Definition::clone(definition).into_hashed_form();
        let workflow_hash = definition.hash();
        let mut unseen = Self::unseen(workflow_hash);
        if record.seen.head.is_none() {
            unseen.head = None;
        }
        if record.seen != unseen
            || position.version != 1
            || record.wallet.is_some()
            || record.passkey.is_some()
        {
            return Err(Objection::Stale);
        }
        let state = definition.initial().ok_or(Objection::NotBegun)?.id;
        Ok(Self {
            row_format: ROW_FORMAT,
            id,
            workflow_id: *workflow_id,
            workflow_version: *workflow_version,
            workflow_hash,
            definition,
            title: title.clone(),
            data: data.clone(),
            requester: Named { id: record.actor.id, name: record.actor.name.clone() },
            authors: record.people().collect(),
            assignees: Vec::new(),
            assigned_roles: BTreeSet::new(),
            others: BTreeSet::new(),
            state,
            visit: 1,
            entered_at: position.at,
            votes: Vec::new(),
            documents: BTreeMap::new(),
            is_decided: false,
            is_late: false,
            is_escalated: false,
            version: position.version,
            first_number: position.number,
            number: position.number,
            created_at: position.at,
            updated_at: position.at,
            bytes: position.bytes,
            head: unseen.head.map(|_| position.payload),
            registration: None,
            reassigned_to: Vec::new(),
            affiliation: record.affiliation.clone(),
            data_hash: Some(hash_of(data)),
            tiers: Vec::new(),
            submitted_number: position.number,
            standing: Standing::default(),
            reassigned_rules: None,
            foreign_editor: None,
            is_cancelled: false,
            analysis: AnalysisCache::default(),
        })
    }

    /// Returns the empty reviewed state that an approval's first event is signed against.
    pub fn unseen(workflow: Hash) -> ReviewedState {
        ReviewedState {
            version: 0,
            visit: 0,
            workflow,
            documents: Vec::new(),
            head: Some(Hash::ZERO),
            data: None,
        }
    }

    /// Returns the current reviewed state, which the next action is signed against.
    pub fn seen(&self) -> ReviewedState {
        let documents = self.documents.values().map(|document| document.sha256).collect();
        let Self { version, visit, workflow_hash: workflow, head, .. } = *self;
        ReviewedState { version, visit, workflow, documents, head, data: Some(self.data_hash()) }
    }

    /// The SHA-256 of the data's canonical JSON.
    pub fn data_hash(&self) -> Hash {
        self.data_hash.unwrap_or_else(|| hash_of(&self.data))
    }

    /// Facts derived from the workflow.
    pub fn analysis(&self) -> &Analysis {
        self.analysis.get(&self.definition)
    }

    /// Returns the current workflow state. `None` occurs only in a corrupted row.
    pub fn here(&self) -> Option<&State> {
        self.definition.state(self.state)
    }

    /// The request's outcome, or `None` if it has not ended.
    pub fn outcome(&self) -> Option<Outcome> {
        if self.is_cancelled { Some(Outcome::Cancelled) } else { self.analysis().outcome(self.state) }
    }

    /// Whether earlier releases wrongly reported the request as approved, because its final state declares no
    /// outcome.
    pub fn is_status_corrected(&self) -> bool {
        !self.is_cancelled
            && self.outcome().is_some_and(|outcome| self.here().is_some_and(|state| state.outcome != outcome))
    }

    /// Whether the request is open and in the initial state.
    pub fn is_draft(&self) -> bool {
        !self.is_cancelled && self.here().is_some_and(|state| state.is_initial)
    }

    /// Returns the status label shown in lists.
    pub fn status(&self) -> &'static str {
        match self.outcome() {
            Some(outcome) => outcome.status(),
            None if self.is_draft() => "DRAFT",
            None if self.is_late || self.is_escalated => "ESCALATED",
            None => "PENDING_APPROVAL",
        }
    }

    /// Returns the transitions that leave the current state.
    pub fn transitions(&self) -> impl Iterator<Item = &Transition> {
        self.definition.transitions.iter().filter(|transition| transition.from_state == self.state)
    }

    /// Decides whether an event is allowed now: its action, and the signature of a wallet where it has or needs one.
    ///
    /// # Errors
    /// Returns the reason why the event is not allowed.
    pub fn judge(&self, record: &Record) -> Result<(), Objection> {
        self.judge_action(record)?;
        self.check_passkey(record)?;
        match (&record.wallet, &record.action) {
            (Some(wallet), Action::Transition { .. }) if wallet.is_valid_for(self.id, record) => Ok(()),
            (Some(_), _) => Err(Objection::Wallet),
            (None, Action::Transition { to_state, .. }) => self.check_without_wallet(*to_state, record),
            (None, _) => Ok(()),
        }
    }

    /// Decides whether an event's action is allowed now, before a wallet has signed it.
    pub fn judge_action(&self, record: &Record) -> Result<(), Objection> {
        let mut seen = self.seen();
        if record.is_legacy() && !self.definition.uses_extensions() {
            seen.data = None;
        }
        if record.seen != seen {
            return Err(Objection::Stale);
        }
        let require = |holds: bool, objection: Objection| if holds { Ok(()) } else { Err(objection) };
        let is_requester = record.actor.id == self.requester.id;
        match &record.action {
            Action::Start { .. } => Err(Objection::Begun),
            Action::Comment { .. }
            | Action::Document { .. }
            | Action::Assign { .. }
            | Action::AssignRole { .. }
            | Action::Change { .. }
            | Action::Withdraw
                if self.version >= EVENTS_MAX =>
            {
                Err(Objection::Full("1000 events"))
            }
            Action::Comment { .. } => Ok(()),
            Action::Breach | Action::Escalate { .. } => {
                let is_due = self.next_of_time().as_ref() == Some(&record.action);
                require(is_due && record.actor.method == Method::Clock, Objection::WrongState)
            }
            Action::Send(_) | Action::Settle { .. } => self.validate_registration(record),
            Action::Resubmit { .. } => {
                require(self.outcome() == Some(Outcome::Rejected), Objection::WrongState)?;
                require(is_requester, Objection::NotRequester)
            }
            _ if self.outcome().is_some() => Err(Objection::Ended),
            Action::Transition { to_state, .. } => {
                self.matching_rules(*to_state, Voter::of(record)).map(drop)
            }
            Action::Reassign { .. } | Action::Cancel { .. } => {
                // A record does not include the permissions of an API key; the node has checked them.
                let is_admin = record.actor.roles.contains(ADMIN) || record.actor.method == Method::ApiKey;
                require(is_admin, Objection::RestrictedTo("an administrator"))?;
                require(self.has_valid_seats(&record.action), Objection::WrongState)
            }
            Action::VoidVote { person } if self.vote_of(person.id).is_none() => Err(Objection::NoVote),
            Action::Reroute { .. } | Action::VoidVote { .. } => {
                let is_node = record.actor.id == NODE_AGENT && record.actor.method == Method::Node;
                require(is_node, Objection::RestrictedTo("the node"))
            }
            Action::Withdraw => require(self.vote_of(record.actor.id).is_some(), Objection::NoVote),
            Action::Document { name, .. } => {
                if !record.is_legacy() {
                    let has_role = !record.roles().is_disjoint(&self.definition.document_roles);
                    require(is_requester || has_role, Objection::NotRequester)?;
                    require(!self.has_approved_tier(), Objection::Decided)?;
                }
                require(!self.is_decided, Objection::Decided)?;
                let has_capacity = self.documents.len() < DOCUMENTS_MAX || self.documents.contains_key(name);
                require(has_capacity, Objection::Full("100 documents"))
            }
            Action::Assign { .. } | Action::AssignRole { .. } => {
                let assigned = self.assignees.len() + self.assigned_roles.len();
                require(assigned < ASSIGNEES_MAX, Objection::Full("32 assigned people and roles"))
            }
            Action::Change { .. } => {
                require(is_requester, Objection::NotRequester)?;
                require(self.is_draft(), Objection::NotDraft)
            }
        }
    }

    /// Applies an event.
    ///
    /// # Errors
    /// Fails without changing anything if the action is not allowed.
    pub fn take(&mut self, record: &Record, position: EventPosition) -> Result<(), Objection> {
        self.judge(record)?;
        self.record_authorship(record, position);
        let is_requesters_draft = self.is_draft() && record.principal() == self.requester.id;
        match &record.action {
            Action::Start { .. } | Action::Comment { .. } => {}
            Action::Transition { to_state, .. } => self.apply_vote(*to_state, record, position)?,
            Action::Withdraw => self.votes.retain(|vote| !vote.people.contains(&record.actor.id)),
            Action::Document { name, sha256, bytes } => {
                self.documents.insert(name.clone(), Document { sha256: *sha256, bytes: *bytes });
                self.authors.extend(record.people());
                // Earlier votes did not cover this document.
                self.votes.clear();
            }
            Action::Assign { person, name } => {
                self.assignees.retain(|known| known.id != *person);
                self.assignees.push(Named { id: *person, name: name.clone() });
            }
            Action::AssignRole { role } => {
                self.assigned_roles.insert(role.clone());
            }
            Action::Change { data } => {
                self.set_data(data);
                if !record.is_legacy() {
                    self.votes.clear();
                }
            }
            Action::Reassign { approvers, rules, .. } => self.reassign(approvers, rules.as_ref()),
            Action::VoidVote { person } => self.votes.retain(|vote| !vote.people.contains(&person.id)),
            Action::Reroute { affiliation } => self.reroute(affiliation.clone()),
            Action::Cancel { .. } => self.cancel(position),
            Action::Resubmit { data } => {
                if let Some(data) = data {
                    self.set_data(data);
                }
                if let Some(initial) = self.definition.initial().map(|state| state.id) {
                    self.enter_state(initial, position);
                }
            }
            Action::Breach => self.is_late = true,
            Action::Escalate { to_state } => {
                self.enter_state(*to_state, position);
                self.is_escalated = true;
            }
            Action::Send(sent) => self.record_sent(sent.clone()),
            Action::Settle { settled, .. } => self.record_settled(settled.clone(), position),
        }
        if is_requesters_draft {
            self.affiliation.clone_from(&record.affiliation);
        }
        self.others.extend(record.people());
        self.pass(position);
        Ok(())
    }

    /// Advances the version and position past an event without applying its action.
    pub fn pass(&mut self, position: EventPosition) {
        self.version = position.version;
        self.number = position.number;
        self.updated_at = position.at;
        self.bytes = self.bytes.saturating_add(position.bytes);
        self.head = self.head.map(|_| position.payload);
    }

    fn set_data(&mut self, data: &Value) {
        self.data = data.clone();
        self.data_hash = Some(hash_of(data));
    }

    fn cancel(&mut self, position: EventPosition) {
        let mut states = self.definition.states.iter().map(|state| state.id);
        let cancelled = states.find(|state| self.analysis().outcome(*state) == Some(Outcome::Cancelled));
        self.is_cancelled = true;
        self.enter_state(cancelled.unwrap_or(self.state), position);
    }

    fn enter_state(&mut self, state: u8, position: EventPosition) {
        self.record_tier(state, position);
        self.reassigned_rules = None;
        self.reassigned_to.clear();
        self.state = state;
        self.entered_at = position.at;
        self.visit = self.visit.saturating_add(1);
        self.is_late = false;
        self.is_escalated = false;
        self.votes.clear();
        self.assignees.clear();
        self.assigned_roles.clear();
        if self.is_draft() {
            self.is_decided = false;
        }
    }
}
