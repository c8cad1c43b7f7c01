//! IDs that the node derives, so that handling a message again after a restore gives its effects the same
//! IDs.
//!
//! These IDs are predictable and durable messages are deduplicated by ID, so clients may not use the reserved
//! range: version 8 UUIDs of the form `xxxxxxxx-xxxx-8b0e-911e-…`. The marker is `911f` instead if a timer is
//! among the message's causes.

use bowline_causation::EventRef;
use bowline_types::AgentId;
use uuid::Uuid;

use super::{Message, MessageId};

const RESERVED_MARKER: [u8; 4] = [0x8b, 0x0e, 0x91, 0x1e];
const TIMER_MARKER: [u8; 4] = [0x8b, 0x0e, 0x91, 0x1f];
const SINGLE_ATTEMPT_MARKER: [u8; 4] = [0x8b, 0x0e, 0x91, 0x20];

impl MessageId {
    /// The ID of the message that the `send_to_agent` action sends for this idempotency key.
    pub(crate) fn of_action(key: Uuid) -> Self {
        Self::with_marker(Uuid::new_v5(&key, b"message"), RESERVED_MARKER)
    }

    /// The ID of the message that represents a timer.
    pub(crate) fn of_timer(agent: AgentId, timer: u64) -> Self {
        Self::with_marker(Uuid::new_v5(&agent.uuid(), &timer.to_be_bytes()), TIMER_MARKER)
    }

    /// The reserved ID of an effect of this message.
    pub(crate) fn derive(self, name: impl AsRef<[u8]>) -> Self {
        Self::with_marker(
            Uuid::new_v5(&self.uuid(), name.as_ref()),
            if self.is_caused_by_timer() { TIMER_MARKER } else { RESERVED_MARKER },
        )
    }

    /// The ID of a copy of this message. It is in the reserved range if this ID is.
    pub(crate) fn of_copy(self, name: &[u8]) -> Self {
        if self.is_reserved() { self.derive(name) } else { Self::new(Uuid::new_v5(&self.uuid(), name)) }
    }

    pub(crate) fn is_reserved(self) -> bool {
        self.uuid().as_bytes()[6..10] == RESERVED_MARKER || self.is_caused_by_timer()
    }

    pub(crate) fn is_caused_by_timer(self) -> bool {
        self.uuid().as_bytes()[6..10] == TIMER_MARKER
    }

    /// A random ID for a durable message that is not retried after a failure, because its sender waits to be told.
    pub(crate) fn for_single_attempt() -> Self {
        Self::with_marker(Self::random().uuid(), SINGLE_ATTEMPT_MARKER)
    }

    pub(crate) fn allows_retries(self) -> bool {
        self.uuid().as_bytes()[6..10] != SINGLE_ATTEMPT_MARKER
    }

    fn with_marker(id: Uuid, mark: [u8; 4]) -> Self {
        let mut bytes = id.into_bytes();
        bytes[6..10].copy_from_slice(&mark);
        Self::new(Uuid::from_bytes(bytes))
    }
}

impl Message {
    /// The seed from which the IDs of this message's effects in `agent` are derived; `None` if they are
    /// random.
    pub(crate) fn seed(&self, agent: AgentId) -> Option<MessageId> {
        if self.id.is_reserved() {
            return Some(self.id.derive(agent.as_bytes()));
        }
        // The creation time is included because a client may reuse an ID once the store has expired it.
        self.delivery.is_durable().then(|| self.id.derive(format!("{agent}/{}", self.created_at.micros())))
    }

    /// The journal event that started this message's conversation.
    pub(crate) fn causal_root(&self) -> Option<EventRef> {
        EventRef::of_conversation(self.tenant_id, self.conversation_id.as_str())
    }
}
