//! Finds the receivers of a draft: the agent of a name or id, agents with a capability, a client, or the sender of the
//! message that is answered.
//!
//! Nothing is reserved here, and an agent that was found may refuse later. A receiver is always of the sender's
//! organization. This file refuses to guess: an unknown name is an error, and similar capabilities are only mentioned
//! in it.

use std::collections::HashSet;
use std::sync::Arc;

use bowline_runtime::RateLimit;
use bowline_types::{AgentId, TenantId};

use super::Origin;
use super::conversations::PARTICIPANTS_MAX;
use super::network::{Directory, Receiver};
use super::rules;
use super::selection::{self, Turns};
use crate::model::{AgentState, Capability, Draft, FailureReason, Party, Recipient, Selection, SendError};

/// The beginning of a client's address. No agent's name has a colon.
pub(super) const CLIENT: &str = "client:";

/// Similar capabilities that an error mentions.
const NEAR_MAX: usize = 5;

/// Searches for similar capabilities in a second.
const SEARCHES_PER_SEC: u32 = 100;

/// The receivers of a draft.
#[derive(Debug)]
pub(super) enum Receivers<A> {
    /// The agent that it names.
    Agent(A),
    /// The first one that takes it, in this order.
    FirstOf(Vec<A>),
    /// Each one that takes it.
    All(Vec<A>),
    /// A client.
    Client(Party),
}

/// Finds receivers.
#[derive(Debug)]
pub(super) struct Addressing {
    turns: Turns,
    searches: RateLimit,
}

impl Addressing {
    pub(super) fn new() -> Self {
        Self { turns: Turns::default(), searches: RateLimit::per_second(SEARCHES_PER_SEC) }
    }

    /// The receivers of a draft. A draft that names none answers the message in hand.
    pub(super) fn receivers<D: Directory>(
        &self,
        directory: &D,
        origin: &Origin,
        draft: &Draft,
    ) -> Result<Receivers<D::Agent>, SendError> {
        match draft.recipient() {
            Some(Recipient::Agent(address)) => named(directory, origin, address),
            Some(Recipient::Capability(capability, selection)) => {
                let is_news = selection == Selection::Broadcast && !draft.performative.wants_reply();
                self.able(directory, origin, capability, selection, is_news)
            }
            None if draft.to.is_none() => answered(directory, origin),
            None => Err(invalid("specify either `to` or `capability`, not both")),
        }
    }

    /// Agents with the capability, without the sender. A broadcast that wants no answer also goes to subscribers.
    pub(super) fn able<D: Directory>(
        &self,
        directory: &D,
        origin: &Origin,
        capability: &Capability,
        selection: Selection,
        is_news: bool,
    ) -> Result<Receivers<D::Agent>, SendError> {
        let sender = origin.sender.agent();
        let mut agents = directory.offering(origin.tenant_id, capability);
        if is_news {
            let able: HashSet<AgentId> = agents.iter().map(Receiver::id).collect();
            let subscribers = directory.subscribed(origin.tenant_id, capability);
            agents.extend(subscribers.into_iter().filter(|agent| !able.contains(&agent.id())));
        }
        agents.retain(|agent| Some(agent.id()) != sender);
        if agents.is_empty() {
            return Err(self.unknown(directory, origin.tenant_id, capability));
        }
        if selection == Selection::Broadcast {
            // The sender is a party of the conversation, too.
            if agents.len() >= PARTICIPANTS_MAX {
                let problem = format!(
                    "{} agents have the capability `{capability}`, which is too many for one message",
                    agents.len()
                );
                return Err(SendError::new(FailureReason::NotAllowed, problem));
            }
            return Ok(Receivers::All(agents));
        }
        selection::arrange(&mut agents, selection, || self.turns.next(origin.tenant_id, capability));
        Ok(Receivers::FirstOf(agents))
    }

    /// The error for a capability that no other agent has, with the most similar ones that exist.
    fn unknown<D: Directory>(&self, directory: &D, tenant_id: TenantId, wanted: &Capability) -> SendError {
        let mut problem = format!("no other agent has the capability `{wanted}`");
        if self.searches.admits() {
            let near = nearest(wanted, directory.capabilities(tenant_id));
            if !near.is_empty() {
                problem.push_str("; available capabilities include ");
                problem.push_str(&near.join(", "));
            }
        }
        SendError::new(FailureReason::AgentNotFound, problem)
    }
}

/// The agent or client with this address.
fn named<D: Directory>(
    directory: &D,
    origin: &Origin,
    address: &str,
) -> Result<Receivers<D::Agent>, SendError> {
    if let Some(name) = address.strip_prefix(CLIENT) {
        return match origin.sender {
            Party::Agent(_) => Ok(Receivers::Client(client(origin, name))),
            Party::Client(_) | Party::Tool(_) | Party::Router => {
                Err(SendError::new(FailureReason::NotAllowed, "only agents can send messages to clients"))
            }
        };
    }
    let agent = directory.find(origin.tenant_id, address).ok_or_else(|| {
        let shown: String = address.chars().take(64).collect();
        SendError::new(FailureReason::AgentNotFound, format!("there is no agent `{shown}`"))
    })?;
    if origin.sender == Party::Agent(agent.id())
        && !rules::may_message_itself(agent.id(), origin.cause.as_deref())
    {
        let problem = format!("`{}` cannot send a message to itself; use a timer instead", agent.name());
        return Err(SendError::new(FailureReason::NotAllowed, problem));
    }
    Ok(Receivers::Agent(agent))
}

/// The sender of the message in hand.
fn answered<D: Directory>(directory: &D, origin: &Origin) -> Result<Receivers<D::Agent>, SendError> {
    let Some(cause) = &origin.cause else {
        return Err(invalid("specify either `to` or `capability`"));
    };
    match &cause.sender {
        Party::Agent(id) => directory.agent(origin.tenant_id, *id).map(Receivers::Agent).ok_or_else(|| {
            SendError::new(FailureReason::AgentNotFound, "the agent that sent the message no longer exists")
        }),
        Party::Client(_) => Ok(Receivers::Client(cause.sender.clone())),
        Party::Tool(_) | Party::Router => {
            Err(SendError::new(FailureReason::NotAllowed, "tools and the router do not accept replies"))
        }
    }
}

/// A client by its name; mostly the one that sent the message in hand.
fn client(origin: &Origin, name: &str) -> Party {
    match origin.cause.as_ref().map(|cause| &cause.sender) {
        Some(Party::Client(known)) if **known == *name => Party::Client(Arc::clone(known)),
        _ => Party::Client(name.into()),
    }
}

/// The capabilities that are most like the wanted one, the nearest first.
fn nearest(wanted: &Capability, known: impl IntoIterator<Item = Capability>) -> Vec<String> {
    let likeness = |known: &Capability| strsim::jaro_winkler(wanted.as_str(), known.as_str());
    let mut scored: Vec<(f64, Capability)> =
        known.into_iter().map(|known| (likeness(&known), known)).collect();
    scored.sort_by(|(one, _), (other, _)| other.total_cmp(one));
    scored.into_iter().take(NEAR_MAX).map(|(_, known)| format!("`{known}`")).collect()
}

fn invalid(problem: &str) -> SendError {
    SendError::new(FailureReason::InvalidMessage, problem)
}

/// The error for an agent that gave no slot.
pub(super) fn refusal<A: Receiver>(agent: &A, reason: FailureReason) -> SendError {
    let name = agent.name();
    let problem = match reason {
        FailureReason::QueueFull => format!("the mailbox of `{name}` is full; try again later"),
        FailureReason::AgentNotRunning => closed(agent),
        FailureReason::MessageTooLarge => format!("the message is larger than the mailbox of `{name}`"),
        other => format!("`{name}` cannot accept the message: {}", other.as_str()),
    };
    SendError::new(reason, problem)
}

/// Why an agent takes no messages, with the command that changes that.
fn closed<A: Receiver>(agent: &A) -> String {
    let name = agent.name();
    match agent.state() {
        AgentState::Failed => format!(
            "`{name}` has failed; see `bowline agent logs {name}`, then run `bowline agent restart {name}`"
        ),
        AgentState::Stopped => format!("`{name}` is stopped; start it with `bowline agent resume {name}`"),
        AgentState::Draining => format!("`{name}` is draining and does not accept new messages"),
        // Its state has changed since.
        state => format!("`{name}` was not accepting messages, but is now {}; try again", state.as_str()),
    }
}
