//! A page stores a few hundred consecutive hops as bytes. Recording a hop writes a few adjacent cache lines,
//! and keeps no reference to its message.
//!
//! The fields that searches filter on are in an [`HopIndexEntry`] for each hop, so only the hops that are returned
//! need to be decoded. The age of a hop is measured with the monotonic clock.

use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_types::{AgentId, TenantId, Timestamp};

use super::hop::{HopOutcome, MessageHop};
use crate::model::{ConversationId, MessageId, Performative};
use crate::store::{decode_message, write_message};

/// The average number of bytes that a page reserves per hop for the receiver's name and the message.
const TEXT_BYTES: usize = 320;

/// A sequence of hops in order of arrival.
#[derive(Debug, Clone, Default)]
pub(super) struct HopPage {
    /// A page number that is unique within the process.
    pub(super) number: u64,
    entries: Vec<HopIndexEntry>,
    /// For each hop, the length of its receiver's name, the name, and the encoded message.
    texts: Vec<u8>,
    /// The outcomes other than [`HopOutcome::Handled`].
    outcomes: Vec<HopOutcome>,
}

/// The part of a hop that can be read without decoding it.
#[derive(Debug, Clone)]
pub(super) struct HopIndexEntry {
    pub(super) id: MessageId,
    pub(super) cause: Option<MessageId>,
    pub(super) depth: u32,
    pub(super) tenant_id: TenantId,
    pub(super) sender: Option<AgentId>,
    pub(super) receiver: Option<AgentId>,
    /// The [`conversation_hash`] of its conversation.
    pub(super) conversation: u32,
    pub(super) at: Timestamp,
    pub(super) recorded_at: Instant,
    pub(super) call: HopCallStats,
    /// The hop's offset in the page's `texts`, followed by its index in `outcomes`.
    text: u32,
    outcome: Option<u16>,
}

/// The statistics of one hop at its receiver.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HopCallStats {
    /// The message's intent.
    pub(crate) performative: Performative,
    /// The time spent in the mailbox.
    pub(crate) queued: Duration,
    /// The duration of the call.
    pub(crate) handled: Duration,
    /// The gas used by the call.
    pub(crate) gas_used: u64,
    /// The number of host calls that the agent made.
    pub(crate) host_calls: u32,
    /// Whether the message was not handled.
    pub(crate) has_failed: bool,
}

/// A reference to a hop in its page.
#[derive(Debug, Clone, Copy)]
pub(super) struct StoredHopRef<'p> {
    page: &'p HopPage,
    entry: &'p HopIndexEntry,
}

/// A short hash of a conversation ID. Collisions are possible but rare.
pub(super) fn conversation_hash(conversation: &ConversationId) -> u32 {
    std::hash::BuildHasher::hash_one(&foldhash::fast::FixedState::default(), conversation) as u32
}

impl HopPage {
    /// Creates an empty page with capacity for `hops` hops of typical size.
    pub(super) fn new(number: u64, hops: usize) -> Self {
        let entries = Vec::with_capacity(hops);
        let texts = Vec::with_capacity(hops * TEXT_BYTES);
        Self { number, entries, texts, outcomes: Vec::new() }
    }

    /// Adds a hop whose texts are truncated.
    pub(super) fn push(&mut self, recorded_at: Instant, hop: &MessageHop) {
        let message = &*hop.message;
        let outcome = (hop.outcome != HopOutcome::Handled).then(|| {
            self.outcomes.push(hop.outcome.clone());
            (self.outcomes.len() - 1) as u16
        });
        self.entries.push(HopIndexEntry {
            id: message.id,
            cause: message.cause,
            depth: message.depth,
            tenant_id: message.tenant_id,
            sender: message.sender.agent(),
            receiver: message.receiver.agent(),
            conversation: conversation_hash(&message.conversation_id),
            at: hop.at,
            recorded_at,
            call: HopCallStats::from_hop(hop),
            text: self.texts.len() as u32,
            outcome,
        });
        // A name has 1 to 64 bytes.
        self.texts.push(hop.agent_name().len() as u8);
        self.texts.extend_from_slice(hop.agent_name().as_bytes());
        write_message(&mut self.texts, message);
    }

    /// Whether another hop of typical size would exceed the page's capacity.
    pub(super) fn is_full(&self) -> bool {
        self.entries.len() == self.entries.capacity()
            || self.texts.len() + 2 * TEXT_BYTES > self.texts.capacity()
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The approximate size of the page in memory, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let problems = self.outcomes.iter().filter_map(HopOutcome::failure).map(|(_, problem)| problem.len());
        let outcomes = self.outcomes.capacity() * size_of::<HopOutcome>() + problems.sum::<usize>();
        self.entries.capacity() * size_of::<HopIndexEntry>() + self.texts.capacity() + outcomes
    }

    pub(super) fn hops(&self) -> impl DoubleEndedIterator<Item = StoredHopRef<'_>> {
        self.entries.iter().map(|entry| StoredHopRef { page: self, entry })
    }
}

impl HopCallStats {
    pub(crate) fn from_hop(hop: &MessageHop) -> Self {
        Self {
            performative: hop.message.performative,
            queued: hop.queued,
            handled: hop.handled,
            gas_used: hop.gas_used,
            host_calls: hop.host_calls,
            has_failed: hop.outcome.failure().is_some(),
        }
    }
}

impl StoredHopRef<'_> {
    /// Decodes the hop as it was recorded. Returns `None` only if the message encoding has a bug.
    pub(super) fn decode(self) -> Option<MessageHop> {
        let Self { page, entry } = self;
        let (length, rest) = page.texts.get(entry.text as usize..)?.split_first()?;
        let (name, message) = rest.split_at_checked(usize::from(*length))?;
        let outcome = entry.outcome.and_then(|position| page.outcomes.get(usize::from(position)));
        Some(MessageHop {
            message: Arc::new(decode_message(message)?),
            receiver_name: str::from_utf8(name).ok().and_then(|name| name.parse().ok()),
            queued: entry.call.queued,
            handled: entry.call.handled,
            gas_used: entry.call.gas_used,
            host_calls: entry.call.host_calls,
            outcome: outcome.cloned().unwrap_or(HopOutcome::Handled),
            at: entry.at,
        })
    }
}

impl Deref for StoredHopRef<'_> {
    type Target = HopIndexEntry;

    fn deref(&self) -> &HopIndexEntry {
        self.entry
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traces::tests::{HopFields, hop, page};

    #[test]
    fn hops_round_trip_through_a_page() {
        let failed = HopFields {
            failed: Some("no"),
            cause: Some(1),
            content: r#"{"a": "ö"}"#,
            ..HopFields::default()
        };
        let answered =
            MessageHop { receiver_name: None, outcome: HopOutcome::Answered, ..hop(3, HopFields::default()) };
        let hops = [hop(1, HopFields::default()), hop(2, failed), answered];
        let decoded: Vec<MessageHop> = page(&hops).hops().filter_map(StoredHopRef::decode).collect();
        assert_eq!(decoded, hops);
    }
}
