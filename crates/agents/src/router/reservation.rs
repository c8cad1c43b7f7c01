//! Makes a message for each receiver, and reserves its slot.
//!
//! Either each returned message has its slot, or nothing is reserved. A dropped message gives its slot back. This
//! file refuses to deliver anything.

use std::sync::Arc;

use super::Routed;
use super::addressing::{Receivers, refusal};
use super::network::{Receiver, Transport};
use crate::model::{Delivery, FailureReason, Message, Party, SendError};

/// The messages of one draft. `message` has all of the draft's fields; its receiver is replaced here.
pub(super) fn reserve<A: Receiver, T: Transport<A>>(
    transport: &T,
    receivers: Receivers<A>,
    message: Message,
) -> Result<Vec<Routed<T::Slot>>, SendError> {
    match receivers {
        Receivers::Agent(agent) => reserve_first(transport, &[agent], message),
        Receivers::FirstOf(agents) => reserve_first(transport, &agents, message),
        Receivers::All(agents) => reserve_all(transport, &agents, message),
        Receivers::Client(receiver) => {
            // A client has no mailbox, so its messages can't be durable.
            let message = Message { receiver, delivery: Delivery::AtMostOnce, ..message };
            Ok(vec![Routed { message: Arc::new(message), slot: None }])
        }
    }
}

/// One message, for the first agent that takes it.
fn reserve_first<A: Receiver, T: Transport<A>>(
    transport: &T,
    agents: &[A],
    message: Message,
) -> Result<Vec<Routed<T::Slot>>, SendError> {
    let bytes = message.bytes();
    let mut refused = None;
    for agent in agents {
        match transport.reserve(agent, bytes) {
            Ok(slot) => return Ok(vec![addressed(message, agent, slot)]),
            Err(reason) => refused = refused.or_else(|| Some(refusal(agent, reason))),
        }
    }
    Err(refused.unwrap_or_else(no_agent))
}

/// A message for each agent that takes it, with an id of its own. Answers name the draft's id, which the sender knows.
fn reserve_all<A: Receiver, T: Transport<A>>(
    transport: &T,
    agents: &[A],
    mut message: Message,
) -> Result<Vec<Routed<T::Slot>>, SendError> {
    message.reply_with = Some(message.reply_key());
    let (mut routed, mut refused) = (Vec::with_capacity(agents.len()), None);
    for agent in agents {
        match transport.reserve(agent, message.bytes()) {
            Ok(slot) => {
                let copy = Message { id: message.id.for_receiver(agent.id()), ..message.clone() };
                routed.push(addressed(copy, agent, slot));
            }
            Err(reason) => refused = refused.or_else(|| Some(refusal(agent, reason))),
        }
    }
    if routed.is_empty() { Err(refused.unwrap_or_else(no_agent)) } else { Ok(routed) }
}

fn addressed<A: Receiver, P>(message: Message, agent: &A, slot: P) -> Routed<P> {
    let message = Message { receiver: Party::Agent(agent.id()), ..message };
    Routed { message: Arc::new(message), slot: Some(slot) }
}

fn no_agent() -> SendError {
    SendError::new(FailureReason::AgentNotFound, "there is no agent for the message")
}
