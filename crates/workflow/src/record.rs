//! The payload of approval events: the actor, the absent person they represent, the action, and the state
//! that it was signed against.
//!
//! The person's key signs the payload. The payload identifies the approval's version, workflow, data,
//! documents and previous record, so the signature cannot be reused for another state or history. This module
//! does not decide whether an action is allowed.

use std::collections::BTreeSet;

use bowline_types::AgentId;
use bowline_ves::{AgentPublicKey, Hash};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::definition::{Definition, InferredOutcome, Outcome};
use crate::instance::Named;
use crate::passkey::Countersignature;
use crate::registration::{Sent, Settled};
use crate::wallet::WalletSignature;

/// Names of roles, such as `APPROVER`.
pub type Roles = BTreeSet<String>;

/// How the node authenticated the actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = SignInMethod)]
pub enum Method {
    /// By a password; the node holds the signing key.
    Password,
    /// By a password, and by a signing key that only the person has.
    OwnKey,
    /// By a signature of a Casper wallet; the node holds the signing key.
    Wallet,
    /// By an OpenID provider; the node holds the signing key.
    OpenId,
    /// By a passkey; the node holds the signing key.
    Passkey,
    /// By a node API key, used by a program.
    ApiKey,
    /// The node itself, for a deadline that has passed.
    Clock,
    /// The node itself, for registrations on a chain and their results.
    Node,
}

impl Method {
    /// Returns the method's name as shown in human-readable files.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Password => "password",
            Self::OwnKey => "own_key",
            Self::Wallet => "wallet",
            Self::OpenId => "open_id",
            Self::Passkey => "passkey",
            Self::ApiKey => "api_key",
            Self::Clock => "clock",
            Self::Node => "node",
        }
    }
}

/// The actor, as the node knew the person at that time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Actor {
    /// The person, which is also the agent that signs.
    pub id: AgentId,
    /// The name at that time.
    pub name: String,
    /// The roles at that time.
    pub roles: Roles,
    /// The key that signs.
    pub key: AgentPublicKey,
    /// The method by which the node identified the person.
    pub method: Method,
}

/// An absent person, whom the actor represents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = AbsentPerson)]
pub struct Absent {
    /// The person.
    #[schema(value_type = String, format = "uuid")]
    pub id: AgentId,
    /// The name at that time.
    pub name: String,
    /// The roles at that time.
    #[schema(value_type = Vec<String>)]
    pub roles: Roles,
}

/// A person's position in the organization.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Affiliation {
    /// The person's manager.
    pub manager: Option<AgentId>,
    /// The person's department, normalized for comparison.
    pub department: Option<String>,
}

/// The state of the approval that an action was signed against.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ReviewedState {
    /// The number of the approval's events before this one.
    pub version: u64,
    /// The number of states entered so far. Returning to a state counts as another visit.
    pub visit: u32,
    /// The workflow's hash.
    pub workflow: Hash,
    /// The documents' hashes, in the order of their names.
    pub documents: Vec<Hash>,
    /// The hash of the previous record. Records form a hash chain, so the signature covers the whole history,
    /// including data and comments. It is all zeros in the first record, and absent in approvals started by
    /// an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub head: Option<Hash>,
    /// The SHA-256 of the data's canonical JSON. It is absent in the first record, which contains the data, and in records of
    /// earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Hash>,
}

/// An action on an approval.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case", rename_all_fields = "camelCase")]
pub enum Action {
    /// An approval was started.
    Start {
        /// The workflow.
        workflow_id: Uuid,
        /// Its version.
        workflow_version: u32,
        /// The workflow definition, which is fixed for the life of this approval.
        definition: Box<Definition>,
        /// A human-readable title.
        title: String,
        /// The data against which conditions are evaluated.
        data: Value,
    },
    /// A person took a transition, alone or as one of a quorum.
    Transition {
        /// The state that it leads to.
        to_state: u8,
        /// An optional explanation.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        comment: Option<String>,
    },
    /// A person withdrew a vote for a transition that has not reached its quorum.
    Withdraw,
    /// A person wrote a comment.
    Comment {
        /// The comment.
        text: String,
    },
    /// A document was added, or replaced the one with the same name.
    Document {
        /// Its name.
        name: String,
        /// The SHA-256 of its bytes.
        sha256: Hash,
        /// Its size in bytes.
        bytes: u64,
    },
    /// A person was asked for a decision.
    Assign {
        /// The person.
        person: AgentId,
        /// The name at that time.
        name: String,
    },
    /// The people with a role were asked for a decision.
    AssignRole {
        /// The role.
        role: String,
    },
    /// A draft's data was changed.
    Change {
        /// The new data.
        data: Value,
    },
    /// A rejected request became a draft again.
    Resubmit {
        /// The new data, or `None` to keep the current data.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        data: Option<Value>,
    },
    /// An administrator named people who may decide in the current state, whatever their roles.
    Reassign {
        /// The people. They replace those of an earlier reassignment, and the requester's manager.
        approvers: Vec<Named>,
        /// The administrator's reason.
        reason: String,
        /// The indexes of the transitions under which they vote, at most one per target state. If absent, all of the state's.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rules: Option<BTreeSet<usize>>,
    },
    /// The node removed the open vote of a person who has been deactivated.
    VoidVote {
        /// The person.
        person: Named,
    },
    /// The node recorded that the requester's manager or department has changed.
    Reroute {
        /// The current manager and department.
        affiliation: Affiliation,
    },
    /// An administrator cancelled the request outside the workflow's transitions.
    Cancel {
        /// The administrator's reason.
        reason: String,
    },
    /// The deadline for a state passed.
    Breach,
    /// An approval was escalated after a deadline without a decision.
    Escalate {
        /// The state.
        to_state: u8,
    },
    /// An approval was submitted to a chain for registration.
    Send(Sent),
    /// The chain reported the result of the registration.
    Settle {
        /// The deploy.
        transaction: Hash,
        /// The result.
        settled: Settled,
    },
}

impl Action {
    /// Returns the type of the event that records this action.
    pub const fn event_type(&self) -> &'static str {
        match self {
            Self::Start { .. } => "approval.started",
            Self::Transition { .. } => "approval.transition",
            Self::Withdraw => "approval.withdrawn",
            Self::Comment { .. } => "approval.commented",
            Self::Document { .. } => "approval.document",
            Self::Assign { .. } | Self::AssignRole { .. } => "approval.assigned",
            Self::Change { .. } => "approval.changed",
            Self::Resubmit { .. } => "approval.resubmitted",
            Self::Reassign { .. } => "approval.reassigned",
            Self::VoidVote { .. } => "approval.vote_voided",
            Self::Reroute { .. } => "approval.rerouted",
            Self::Cancel { .. } => "approval.terminated",
            Self::Breach => "approval.breached",
            Self::Escalate { .. } => "approval.escalated",
            Self::Send(_) => "approval.sent",
            Self::Settle { .. } => "approval.settled",
        }
    }

    /// Returns a human-readable description of the action.
    pub fn told(&self, definition: Option<&Definition>) -> String {
        let state = |id: &u8| {
            let named = definition.and_then(|definition| definition.state(*id));
            named.map_or_else(|| format!("state {id}"), |state| format!("`{}`", state.name))
        };
        match self {
            Self::Start { title, .. } => format!("began `{title}`"),
            Self::Transition { to_state, comment: None } => describe_transition(*to_state, definition),
            Self::Transition { to_state, comment: Some(comment) } => {
                format!("{}: {comment}", describe_transition(*to_state, definition))
            }
            Self::Withdraw => "took the decision back".to_owned(),
            Self::Comment { text } => format!("said: {text}"),
            Self::Document { name, sha256, .. } => format!("put the document `{name}`, SHA-256 {sha256}"),
            Self::Assign { name, .. } => format!("asked {name} to look at it"),
            Self::AssignRole { role } => format!("asked the people with the role {role} to look at it"),
            Self::Change { .. } => "changed the data".to_owned(),
            Self::Resubmit { .. } => "took it up again".to_owned(),
            Self::Reassign { approvers, reason, rules } => {
                let names: Vec<&str> = approvers.iter().map(|person| person.name.as_str()).collect();
                let seats = rules.iter().flatten().filter_map(|index| definition?.transitions.get(*index));
                let seats: String = seats.map(|rule| format!(", under {}", rule.description())).collect();
                format!("reassigned it to {}{seats}: {reason}", names.join(", "))
            }
            Self::VoidVote { person } => format!("voided the vote of {}, who was deactivated", person.name),
            Self::Reroute { .. } => "routed it to the requester's current manager and department".to_owned(),
            Self::Cancel { reason } => format!("cancelled it as an administrator: {reason}"),
            Self::Breach => "found the time for this state over".to_owned(),
            Self::Escalate { to_state } => {
                format!("brought it to {}, since no decision was made in time", state(to_state))
            }
            Self::Send(Sent { chain, transaction, .. }) => {
                format!("sent it to the chain {chain} as the deploy {transaction}")
            }
            Self::Settle { settled, .. } => settled.to_string(),
        }
    }
}

/// Describes what a person did by taking a transition. The record names only the target state, so that
/// state determines the verb.
fn describe_transition(to_state: u8, definition: Option<&Definition>) -> String {
    let (Some(definition), Some(state)) = (definition, definition.and_then(|known| known.state(to_state)))
    else {
        return format!("chose state {to_state}");
    };
    let name = &state.name;
    let ended = |verb: &str| {
        if name.eq_ignore_ascii_case(verb) { format!("{verb} it") } else { format!("{verb} it (`{name}`)") }
    };
    let initial = definition.initial().map(|state| state.id);
    let incoming = || definition.transitions.iter().filter(|rule| rule.to_state == to_state);
    match definition.outcome_of(to_state) {
        Some(Outcome::Approved) => ended("approved"),
        Some(Outcome::Rejected) => ended("rejected"),
        Some(Outcome::Cancelled) => ended("cancelled"),
        Some(Outcome::Expired | Outcome::Undetermined) => ended("closed"),
        None if incoming().any(|rule| rule.quorum > 1) => format!("voted to move it to `{name}`"),
        None if state.is_initial => format!("sent it back to `{name}`"),
        None if incoming().all(|rule| Some(rule.from_state) == initial) => {
            format!("submitted it to `{name}`")
        }
        None => format!("moved it to `{name}`"),
    }
}

/// The payload of an approval's event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// The actor.
    pub actor: Actor,
    /// The absent person that the actor represents, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub on_behalf_of: Option<Absent>,
    /// The state that the actor signed the action for.
    pub seen: ReviewedState,
    /// The action.
    pub action: Action,
    /// The signature of the actor's wallet, which a transition may have in addition to that of the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wallet: Option<WalletSignature>,
    /// The manager and department of the person for whom the action counts, if the workflow uses them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affiliation: Option<Affiliation>,
    /// The signature of the actor's passkey, which a transition may have in addition to that of the event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passkey: Option<Box<Countersignature>>,
}

impl Record {
    /// A record in the actor's own name.
    pub fn new(actor: Actor, seen: ReviewedState, action: Action) -> Self {
        Self { actor, on_behalf_of: None, seen, action, wallet: None, affiliation: None, passkey: None }
    }

    /// The person whose rights count: the absent person, or else the actor.
    pub fn principal(&self) -> AgentId {
        self.on_behalf_of.as_ref().map_or(self.actor.id, |absent| absent.id)
    }

    /// Whether a record after the first was written by an earlier release, whose rules then apply to it.
    pub fn is_legacy(&self) -> bool {
        self.seen.data.is_none()
    }

    /// The people whom the action counts for: the actor and the absent person.
    pub fn people(&self) -> impl Iterator<Item = AgentId> {
        [self.actor.id].into_iter().chain(self.on_behalf_of.as_ref().map(|absent| absent.id))
    }

    /// The roles that count.
    pub fn roles(&self) -> &Roles {
        self.on_behalf_of.as_ref().map_or(&self.actor.roles, |absent| &absent.roles)
    }
}

/// The payload of a workflow's event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Publication {
    /// The person who published or retired it.
    pub actor: Actor,
    /// The version, starting at 1.
    pub version: u32,
    /// The workflow; none if it was retired.
    pub definition: Option<Definition>,
}

/// A [`Publication`] with the outcomes that the node inferred, which are not part of the workflow's hash.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AnnotatedPublication {
    /// The publication.
    #[serde(flatten)]
    pub publication: Publication,
    /// The outcomes that the template did not declare.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub inferred_outcomes: Vec<InferredOutcome>,
}

impl Publication {
    /// Returns the type of the event that records this publication.
    pub const fn event_type(&self) -> &'static str {
        match self.definition {
            Some(_) => "workflow.published",
            None => "workflow.retired",
        }
    }
}
