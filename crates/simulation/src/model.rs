//! The clients' knowledge in a run: the events that they sent, and the answers that they got.
//!
//! It is the measure for the checks, and knows nothing of how a node works.

use std::collections::BTreeMap;

use bowline_types::{AgentId, EventId, StoreId, StreamId, TenantId};
use bowline_ves::{Envelope, Receipt, SecretKey, event_signing_hash};

use crate::invariant::{Invariant, Violation};
use crate::node::sequencer_key;
use crate::rng::Rng;

/// Streams of a run; the first two are of one tenant.
const STREAMS: usize = 3;

/// An agent and its keys.
#[derive(Debug)]
pub(crate) struct Agent {
    pub(crate) tenant_id: TenantId,
    pub(crate) id: AgentId,
    pub(crate) key_id: u32,
    pub(crate) key: SecretKey,
    /// Keys whose revocation was answered.
    pub(crate) revoked: Vec<(u32, SecretKey)>,
}

/// A client's knowledge of an event that it sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Told {
    /// Nothing, or an unknown outcome: the event may be stored.
    Nothing,
    /// That nothing was done.
    Refused,
    /// Its receipt, as it came.
    Receipt(String),
}

/// An event that an agent signed and a client sent.
#[derive(Debug)]
pub(crate) struct Sent {
    pub(crate) envelope: Envelope,
    pub(crate) told: Told,
}

/// All that the clients know.
#[derive(Debug)]
pub(crate) struct Model {
    pub(crate) streams: Vec<StreamId>,
    pub(crate) agents: Vec<Agent>,
    pub(crate) sent: BTreeMap<(StreamId, EventId), Sent>,
    /// In the order of the answers.
    pub(crate) acknowledged: Vec<(StreamId, EventId, u64)>,
    /// Of these so many are known to be durable.
    pub(crate) checked: usize,
    /// Which event has which number.
    pub(crate) numbers: BTreeMap<(StreamId, u64), EventId>,
    /// The durable events of a stream in their order, as of the last check.
    pub(crate) durable: BTreeMap<StreamId, Vec<EventId>>,
}

impl Model {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        let tenants = [TenantId::from_bytes(rng.bytes()), TenantId::from_bytes(rng.bytes())];
        let streams = (0..STREAMS).map(|n| StreamId::new(tenants[n / 2], StoreId::from_bytes(rng.bytes())));
        let streams: Vec<StreamId> = streams.collect();
        let agents = [0, 0, 1].map(|tenant: usize| Agent {
            tenant_id: tenants[tenant],
            id: AgentId::from_bytes(rng.bytes()),
            key_id: 1,
            key: SecretKey::from_seed(rng.bytes()),
            revoked: Vec::new(),
        });
        Self {
            durable: streams.iter().map(|stream| (*stream, Vec::new())).collect(),
            streams,
            agents: agents.into(),
            sent: BTreeMap::new(),
            acknowledged: Vec::new(),
            checked: 0,
            numbers: BTreeMap::new(),
        }
    }

    /// A short name for the log.
    pub(crate) fn name(&self, stream: StreamId) -> String {
        let index = self.streams.iter().position(|known| *known == stream);
        index.map_or_else(|| "an unknown stream".to_owned(), |index| format!("stream {index}"))
    }

    /// Takes a receipt for an event that was sent; whether it is the first one.
    pub(crate) fn take_receipt(&mut self, text: &str) -> Result<bool, Violation> {
        let receipt = Receipt::parse(text)
            .map_err(|error| Violation::new(Invariant::Signed, format!("a receipt that is none: {error}")))?;
        let (stream, event_id, number) = (receipt.stream, receipt.event_id, receipt.sequence_number);
        let name = self.name(stream);
        let Some(sent) = self.sent.get_mut(&(stream, event_id)) else {
            let seen = format!("{name}: a receipt for an event that no agent signed, with number {number}");
            return Violation::of(Invariant::Signed, seen);
        };
        if let Told::Receipt(before) = &sent.told {
            if before == text {
                return Ok(false);
            }
            let seen = format!("{name}: the receipt of event {number} was\n{before}\nand is now\n{text}");
            return Violation::of(Invariant::Replay, seen);
        }
        if let Err(error) =
            receipt.verify(Some(&event_signing_hash(&sent.envelope)), &sequencer_key().public())
        {
            let seen = format!("{name}: the receipt of event {number} does not verify: {error}");
            return Violation::of(Invariant::Signed, seen);
        }
        sent.told = Told::Receipt(text.to_owned());
        if let Some(other) = self.numbers.insert((stream, number), event_id)
            && other != event_id
        {
            let seen = format!("{name}: number {number} was given to {other} and to {event_id}");
            return Violation::of(Invariant::Dense, seen);
        }
        self.acknowledged.push((stream, event_id, number));
        Ok(true)
    }
}
