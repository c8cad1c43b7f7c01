//! Identifies events that the node itself wrote.
//!
//! Clients choose their events' types, entities and IDs, so none of those shows who wrote an event. The
//! node's store and signer IDs do: they lie in a reserved range, which [`check_unreserved`] denies to clients
//! regardless of which subsystems a process runs. The store and signer of `append_event` are exempt, because
//! users choose that content and `import` must be able to copy it.

use bowline_types::{AgentId, StoreId};
use bowline_ves::{Envelope, Rejection, erasure};

/// `626f776c-696e-8000-8000-`.
const RESERVED_PREFIX: &[u8] = b"bowlin\x80\0\x80\0";

/// Whether the node wrote an event of an organization. That includes approval steps, which it validates before it appends them.
pub fn is_node_event(envelope: &Envelope) -> bool {
    is_node_store(envelope.stream.store_id) || erasure::is_erasure(envelope)
}

/// Whether only the node writes to a store.
pub fn is_node_store(store_id: StoreId) -> bool {
    is_reserved(store_id.as_bytes())
}

/// Whether only the node signs as an agent.
pub fn is_node_agent(agent_id: AgentId) -> bool {
    is_reserved(agent_id.as_bytes()) || agent_id == erasure::agent_id()
}

/// Checks that an event with user-supplied content uses nothing that is reserved for the node.
///
/// # Errors
/// The event uses one of the node's stores or signers, or the one event type that the node writes to clients'
/// stores.
pub fn check_unreserved(envelope: &Envelope) -> Result<(), Rejection> {
    let (field, action) = if is_node_store(envelope.stream.store_id) {
        ("store_id", "write events to this store")
    } else if is_node_agent(envelope.source_agent_id) {
        ("source_agent_id", "sign as this agent")
    } else if envelope.event_type == erasure::EVENT_TYPE {
        ("event_type", "write events of this type")
    } else {
        return Ok(());
    };
    Err(Rejection::MalformedEvent { field, problem: format!("only the node itself can {action}") })
}

fn is_reserved(id: &[u8; 16]) -> bool {
    id.strip_prefix(RESERVED_PREFIX).is_some_and(|name| name != b"derive")
}
