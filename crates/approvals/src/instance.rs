//! An approval, folded from its events, and the only code that decides whether an action on it is allowed.
//!
//! [`Instance::judge`] runs before an event is written, in the projection, and in the offline verifier, so all three decide
//! alike. It reads no clock and no table: the event has the person and the person's roles.

use std::collections::{BTreeMap, BTreeSet};

use bowline_types::{AgentId, Timestamp};
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::definition::{Definition, Outcome, State, Transition};
use crate::objection::Objection;
use crate::record::{Action, Method, Record, ReviewedState};
use crate::registration::Registration;

const DOCUMENTS_MAX: usize = 100;
const ASSIGNEES_MAX: usize = 32;
/// Events after which there are only steps: a proof has all of them.
const EVENTS_MAX: u64 = 1_000;
const DAY_MICROS: i64 = 86_400_000_000;

/// An event's position in its approval and in the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventPosition {
    /// Events of the approval up to this one.
    pub version: u64,
    /// The event's number in the stream.
    pub number: u64,
    /// When it got its number.
    pub at: Timestamp,
    /// The hash of its payload, as the line has it.
    pub payload: Hash,
    /// Bytes of its payload.
    pub bytes: u64,
}

/// A person with the name of that time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = NamedPerson)]
pub struct Named {
    /// The person.
    #[schema(value_type = String, format = "uuid")]
    pub id: AgentId,
    /// The name.
    pub name: String,
}

/// One of a quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Vote {
    /// The state that it is for.
    pub to_state: u8,
    /// The voter, and the absent person that the voter represents.
    pub people: BTreeSet<AgentId>,
    /// The voter's name.
    pub name: String,
    /// The number of its event in the stream, by which it is taken back.
    #[serde(default)]
    pub number: u64,
}

/// A document by its hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = ApprovalDocument)]
pub struct Document {
    /// The SHA-256 of its bytes.
    #[schema(value_type = String)]
    pub sha256: Hash,
    /// How many bytes it has.
    pub bytes: u64,
}

/// An approval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Instance {
    /// Its id.
    pub id: Uuid,
    /// The workflow that it began with.
    pub workflow_id: Uuid,
    /// The version of the workflow.
    pub workflow_version: u32,
    /// The workflow's hash.
    pub workflow_hash: Hash,
    /// The workflow.
    pub definition: Definition,
    /// Its subject, in words.
    pub title: String,
    /// The data that conditions are checked on.
    pub data: Value,
    /// The person who requested it.
    pub requester: Named,
    /// The requester, and people who changed it.
    pub authors: BTreeSet<AgentId>,
    /// People who were asked for a decision in this state.
    pub assignees: Vec<Named>,
    /// Roles whose people were asked to look at it in this state.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub assigned_roles: BTreeSet<String>,
    /// Other people who acted on it.
    pub others: BTreeSet<AgentId>,
    /// The present state.
    pub state: u8,
    /// How many states it has entered.
    pub visit: u32,
    /// When it entered the present one.
    pub entered_at: Timestamp,
    /// The votes for transitions out of this state.
    pub votes: Vec<Vote>,
    /// Its documents by name.
    pub documents: BTreeMap<String, Document>,
    /// Whether a transition was decided since it was a draft.
    pub is_decided: bool,
    /// Whether the time for this state is over.
    pub is_late: bool,
    /// Whether it was escalated into this state.
    pub is_escalated: bool,
    /// Its events so far.
    pub version: u64,
    /// The number of its first event in the stream.
    pub first_number: u64,
    /// The number of its last event in the stream.
    pub number: u64,
    /// When it began.
    pub created_at: Timestamp,
    /// The time of its last event.
    pub updated_at: Timestamp,
    /// Bytes of its events' payloads; events that a former build wrote don't count.
    #[serde(default)]
    pub bytes: u64,
    /// The hash of its last event's payload, which the next signature covers; none if a former build began it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<Hash>,
    /// Its registration on a chain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registration: Option<Registration>,
}

impl Instance {
    /// The approval that an event begins.
    ///
    /// # Errors
    /// The event begins none.
    pub fn begin(id: Uuid, record: &Record, position: EventPosition) -> Result<Self, Objection> {
        let Action::Start { workflow_id, workflow_version, definition, title, data } = &record.action else {
            return Err(Objection::NotBegun);
        };
        let workflow_hash = definition.hash();
        let mut unseen = Self::unseen(workflow_hash);
        unseen.head = unseen.head.filter(|_| record.seen.head.is_some());
        if record.seen != unseen || position.version != 1 || record.wallet.is_some() {
            return Err(Objection::Stale);
        }
        let state = definition.initial().ok_or(Objection::NotBegun)?.id;
        Ok(Self {
            id,
            workflow_id: *workflow_id,
            workflow_version: *workflow_version,
            workflow_hash,
            definition: Definition::clone(definition),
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
        })
    }

    /// The state that the first event of an approval is signed for.
    pub(crate) fn unseen(workflow: Hash) -> ReviewedState {
        ReviewedState { version: 0, visit: 0, workflow, documents: Vec::new(), head: Some(Hash::ZERO) }
    }

    /// The present state, for which the next action is signed.
    pub fn seen(&self) -> ReviewedState {
        let documents = self.documents.values().map(|document| document.sha256).collect();
        let Self { version, visit, workflow_hash: workflow, head, .. } = *self;
        ReviewedState { version, visit, workflow, documents, head }
    }

    /// The present state; none is there only in a row that was damaged.
    pub fn here(&self) -> Option<&State> {
        self.definition.state(self.state)
    }

    /// How it ended, if it has.
    pub fn outcome(&self) -> Option<Outcome> {
        self.here().filter(|state| state.is_terminal).map(|state| state.outcome)
    }

    fn is_draft(&self) -> bool {
        self.here().is_some_and(|state| state.is_initial)
    }

    /// The word for lists.
    pub fn status(&self) -> &'static str {
        match self.outcome() {
            Some(Outcome::Approved) => "APPROVED",
            Some(Outcome::Rejected) => "REJECTED",
            Some(Outcome::Cancelled) => "CANCELLED",
            None if self.is_draft() => "DRAFT",
            None if self.is_late || self.is_escalated => "ESCALATED",
            None => "PENDING_APPROVAL",
        }
    }

    /// The next deadline.
    pub fn due_at(&self) -> Option<Timestamp> {
        let state = self.here().filter(|state| !state.is_initial && !state.is_terminal)?;
        let days = match (self.is_late, state.escalate_to) {
            (false, _) => self.definition.sla_days,
            (true, Some(_)) => self.definition.escalation_days,
            (true, None) => return None,
        };
        let micros = i64::from(days) * DAY_MICROS;
        Some(Timestamp::from_micros(self.entered_at.micros().saturating_add(micros)))
    }

    /// The effect of the next deadline.
    pub(crate) fn next_of_time(&self) -> Option<Action> {
        self.due_at()?;
        match (self.is_late, self.here()?.escalate_to) {
            (false, _) => Some(Action::Breach),
            (true, to) => to.map(|to_state| Action::Escalate { to_state }),
        }
    }

    /// The transitions that leave the present state.
    pub fn transitions(&self) -> impl Iterator<Item = &Transition> {
        self.definition.transitions.iter().filter(|transition| transition.from_state == self.state)
    }

    /// The transitions that the approval waits for. It never waits for a cancellation.
    pub(crate) fn decisions(&self) -> impl Iterator<Item = &Transition> {
        let gives_up = |transition: &Transition| {
            let to = self.definition.state(transition.to_state);
            to.is_some_and(|state| state.is_terminal && state.outcome == Outcome::Cancelled)
        };
        self.transitions().filter(move |transition| !gives_up(transition))
    }

    /// Decides whether an event is allowed now: its action, and the signature of a wallet where it has or needs one.
    ///
    /// # Errors
    /// The reason why it is not.
    pub fn judge(&self, record: &Record) -> Result<(), Objection> {
        self.judge_action(record)?;
        let taken = match record.action {
            Action::Transition { to_state, .. } => self.definition.transition(self.state, to_state),
            _ => None,
        };
        match (&record.wallet, taken) {
            (Some(wallet), Some(_)) if wallet.is_of(self.id, record) => Ok(()),
            (Some(_), _) => Err(Objection::Wallet),
            (None, Some(taken)) if taken.needs_wallet => Err(Objection::NeedsWallet(taken.name.clone())),
            (None, _) => Ok(()),
        }
    }

    /// Decides whether an event's action is allowed now, before a wallet has signed it.
    pub(crate) fn judge_action(&self, record: &Record) -> Result<(), Objection> {
        if record.seen != self.seen() {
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
            Action::Send(_) | Action::Settle { .. } => self.judge_registration(record),
            Action::Resubmit { .. } => {
                require(self.outcome() == Some(Outcome::Rejected), Objection::WrongState)?;
                require(is_requester, Objection::NotRequester)
            }
            _ if self.outcome().is_some() => Err(Objection::Ended),
            Action::Transition { to_state, .. } => {
                let transition = self.definition.transition(self.state, *to_state);
                self.judge_transition(transition.ok_or(Objection::NoTransition(*to_state))?, record)
            }
            Action::Withdraw => require(self.vote_of(record.actor.id).is_some(), Objection::NoVote),
            Action::Document { name, .. } => {
                require(!self.is_decided, Objection::Decided)?;
                let has_room = self.documents.len() < DOCUMENTS_MAX || self.documents.contains_key(name);
                require(has_room, Objection::Full("100 documents"))
            }
            Action::Assign { .. } | Action::AssignRole { .. } => {
                let asked = self.assignees.len() + self.assigned_roles.len();
                require(asked < ASSIGNEES_MAX, Objection::Full("32 people and roles that were asked"))
            }
            Action::Change { .. } => {
                require(self.is_draft(), Objection::WrongState)?;
                require(is_requester, Objection::NotRequester)
            }
        }
    }

    fn judge_transition(&self, transition: &Transition, record: &Record) -> Result<(), Objection> {
        let Transition { required_roles, conditions, four_eyes, name, to_state, .. } = transition;
        if !required_roles.is_empty() && record.roles().is_disjoint(required_roles) {
            let roles: Vec<&str> = required_roles.iter().map(String::as_str).collect();
            return Err(Objection::Role { transition: name.clone(), roles: roles.join(", ") });
        }
        if *four_eyes && !self.is_draft() && record.people().any(|person| self.authors.contains(&person)) {
            return Err(Objection::FourEyes);
        }
        let is_counted = |vote: &Vote| {
            vote.to_state == *to_state && record.people().any(|person| vote.people.contains(&person))
        };
        if self.votes.iter().any(is_counted) {
            return Err(Objection::Counted);
        }
        match conditions.iter().find(|condition| !condition.holds(&self.data)) {
            Some(condition) => Err(Objection::Condition(condition.field.clone())),
            None => Ok(()),
        }
    }

    /// Applies an event.
    ///
    /// # Errors
    /// Its action is not allowed; nothing is changed.
    pub fn take(&mut self, record: &Record, position: EventPosition) -> Result<(), Objection> {
        self.judge(record)?;
        match &record.action {
            Action::Start { .. } | Action::Comment { .. } => {}
            Action::Transition { to_state, .. } => self.vote(*to_state, record, position),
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
            Action::Change { data } => self.data = data.clone(),
            Action::Resubmit { data } => {
                if let Some(data) = data {
                    self.data = data.clone();
                }
                if let Some(initial) = self.definition.initial().map(|state| state.id) {
                    self.enter(initial, position);
                }
            }
            Action::Breach => self.is_late = true,
            Action::Escalate { to_state } => {
                self.enter(*to_state, position);
                self.is_escalated = true;
            }
            Action::Send(sent) => self.sent(sent.clone()),
            Action::Settle { settled, .. } => self.settled(settled.clone(), position),
        }
        self.others.extend(record.people());
        self.pass(position);
        Ok(())
    }

    /// Notes an event that changed nothing.
    pub(crate) fn pass(&mut self, position: EventPosition) {
        (self.version, self.number, self.updated_at) = (position.version, position.number, position.at);
        self.bytes = self.bytes.saturating_add(position.bytes);
        self.head = self.head.map(|_| position.payload);
    }

    /// The vote that counts for a person in this state.
    pub(crate) fn vote_of(&self, person: AgentId) -> Option<&Vote> {
        self.votes.iter().find(|vote| vote.people.contains(&person))
    }

    fn vote(&mut self, to_state: u8, record: &Record, position: EventPosition) {
        let people: BTreeSet<AgentId> = record.people().collect();
        // A person's last vote counts.
        self.votes.retain(|vote| vote.people.is_disjoint(&people));
        let (name, number) = (record.actor.name.clone(), position.number);
        self.votes.push(Vote { to_state, people, name, number });
        let count = self.votes.iter().filter(|vote| vote.to_state == to_state).count();
        let quorum = self.definition.transition(self.state, to_state).map_or(1, |taken| taken.quorum);
        if count >= quorum as usize {
            self.is_decided = !self.is_draft();
            self.enter(to_state, position);
        }
    }

    fn enter(&mut self, state: u8, position: EventPosition) {
        (self.state, self.entered_at) = (state, position.at);
        self.visit = self.visit.saturating_add(1);
        (self.is_late, self.is_escalated) = (false, false);
        self.votes.clear();
        self.assignees.clear();
        self.assigned_roles.clear();
        if self.is_draft() {
            self.is_decided = false;
        }
    }

    /// Its readers, as `user:ID` and `role:NAME`.
    pub(crate) fn readers(&self) -> BTreeSet<String> {
        let roles = self.definition.transitions.iter().flat_map(|transition| &transition.required_roles);
        let roles = roles.chain(&self.assigned_roles);
        let assignees = self.assignees.iter().map(|named| &named.id);
        let people = self.authors.iter().chain(&self.others).chain(assignees);
        people.map(|id| of_person(*id)).chain(roles.map(|role| of_role(role))).collect()
    }

    /// People and roles whose decision it waits for.
    pub(crate) fn awaited(&self) -> BTreeSet<String> {
        if self.outcome().is_some() {
            return BTreeSet::new();
        }
        if self.is_draft() {
            return BTreeSet::from([of_person(self.requester.id)]);
        }
        let roles = self.decisions().flat_map(|transition| &transition.required_roles);
        let roles = roles.chain(&self.assigned_roles);
        let assignees = self.assignees.iter().map(|named| of_person(named.id));
        assignees.chain(roles.map(|role| of_role(role))).collect()
    }
}

/// A person among readers.
pub(crate) fn of_person(id: AgentId) -> String {
    format!("user:{id}")
}

/// A role among readers.
pub(crate) fn of_role(role: &str) -> String {
    format!("role:{role}")
}
