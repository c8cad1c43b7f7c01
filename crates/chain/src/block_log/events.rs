//! Encodes blocks, the start of a chain and handovers as events for the event log.
//!
//! A block is written in one step: the chunks of its transactions, its contract events, and then its header.
//! An event's ID is derived from its position in the chain, so IDs are unique and increase with the blocks.
//! Any contract event can be written: data that is not valid JSON appears only as hex. This file does not
//! access a store.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_types::{AgentId, EventId, StreamId, Timestamp};
use bowline_ves::{Draft, Hash, Rejection, SecretKey, VerifiedEvent, sign_events};
use rayon::prelude::*;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::genesis::Genesis;
use super::payloads::{
    BlockPayload, ChainOriginPayload, ContractEventPayload, HandoverPayload, JsonSafeNumber,
    TransactionsChunkPayload, TriggerFields, contract_data_fields, json,
};
use crate::config::ChainRules;
use crate::model::{
    Account, Block, ChainId, ContractEvent, Height, Receipt, SignedHeader, SignedTransaction,
};

pub(super) const GENESIS: &str = "Genesis";
pub(super) const SNAPSHOT: &str = "Snapshot";
pub(super) const TRANSACTIONS: &str = "BlockTransactions";
pub(super) const CONTRACT_EVENT: &str = "ContractEvent";
pub(super) const BLOCK: &str = "Block";
pub(super) const PROMOTED: &str = "Promoted";
pub(super) const YIELDED: &str = "Yielded";
/// The event type that retracts an event of an abandoned block.
pub(super) const RETRACTED: &str = "Retracted";

/// The entity type of all events needed to read a block back. The entity ID is the height.
pub(super) const BLOCK_ENTITY: &str = "block";
/// The entity type of handovers. The entity ID is the chain ID.
pub(crate) const CHAIN_ENTITY: &str = "chain";
const CONTRACT_ENTITY: &str = "contract";

/// Maximum bytes of a block's transactions in one event, which is 512 KiB in base64.
const TRANSACTIONS_CHUNK_BYTES: usize = 384 << 10;

/// Maximum number of contract events that one block writes to the event log. Further events are only counted
/// in the block's event, but remain in their receipts.
const CONTRACT_EVENTS_MAX: usize = 100_000;

/// Maximum bytes of contract event data that one block writes to the event log. Further events are likewise
/// only counted.
const CONTRACT_EVENT_BYTES_MAX: usize = 64 << 20;

/// Number of events in a batch that one core signs.
const SIGNING_BATCH_EVENTS: usize = 128;

/// An entry that advances the chain's tip in the event log.
#[derive(Debug, Clone)]
pub enum ChainLogEntry {
    /// The chain's genesis block.
    Genesis(Arc<Genesis>),
    /// The first entry of a node that started from a snapshot of this block.
    Snapshot {
        /// The block's header.
        header: Box<SignedHeader>,
        /// The chain's rules.
        rules: ChainRules,
    },
    /// A block.
    Block {
        /// The block.
        block: Arc<Block>,
        /// Its receipts, in the order of its transactions.
        receipts: Arc<[Receipt]>,
    },
}

/// A change of the sequencer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SequencerHandover {
    /// The new epoch.
    pub epoch: u64,
    /// The last block before the handover.
    pub height: Height,
    /// The key that produces blocks from now on.
    pub sequencer: Account,
    /// Whether the nodes that use this event log produce the blocks. If not, they follow.
    #[serde(skip)]
    pub is_here: bool,
}

impl ChainLogEntry {
    pub(super) fn header(&self) -> &SignedHeader {
        match self {
            Self::Genesis(genesis) => &genesis.header,
            Self::Snapshot { header, .. } => header,
            Self::Block { block, .. } => &block.header,
        }
    }
}

/// The signer and the stream of the events.
#[derive(Debug, Clone)]
pub(super) struct ChainEventAuthor {
    pub(super) chain: ChainId,
    pub(super) stream: StreamId,
    pub(super) agent: AgentId,
    pub(super) key_id: u32,
    /// Whether contract events are written.
    pub(super) with_contract_events: bool,
}

/// The values that the drafts of one step share.
struct ChainEventDraftBuilder<'a> {
    author: &'a ChainEventAuthor,
    height: Height,
    hash: Hash,
    generation: u64,
    /// The block's time as text; `timestamp` is the same in seconds since 1970.
    created_at: String,
    timestamp: i64,
    drafts: Vec<Draft>,
}

impl ChainEventAuthor {
    /// Builds and signs the events of an entry, in order.
    pub(super) fn build_events(
        &self,
        entry: &ChainLogEntry,
        generation: u64,
        key: &SecretKey,
    ) -> Result<Vec<VerifiedEvent>, Rejection> {
        let mut step = ChainEventDraftBuilder::new(self, entry.header(), generation);
        match entry {
            ChainLogEntry::Genesis(genesis) => {
                step.add_origin(GENESIS, &genesis.encode(), genesis.rules, genesis.accounts.len());
            }
            ChainLogEntry::Snapshot { header, rules } => {
                step.add_origin(SNAPSHOT, &header.encode(), *rules, 0)
            }
            ChainLogEntry::Block { block, receipts } => step.add_block(block, receipts),
        }
        sign(step.drafts, key)
    }

    /// Builds and signs the event of a handover that follows the block `last`.
    pub(super) fn build_handover_event(
        &self,
        handover: &SequencerHandover,
        last: &SignedHeader,
        generation: u64,
        key: &SecretKey,
    ) -> Result<Vec<VerifiedEvent>, Rejection> {
        let mut step = ChainEventDraftBuilder::new(self, last, generation);
        let event_type = if handover.is_here { PROMOTED } else { YIELDED };
        let parts: [&[u8]; 3] = [event_type.as_bytes(), &handover.epoch.to_be_bytes(), step.hash.as_bytes()];
        let payload = json(&HandoverPayload { common: step.trigger_fields(event_type, &parts), handover });
        step.add(CHAIN_ENTITY, self.chain.to_string(), event_type, payload);
        sign(step.drafts, key)
    }
}

impl<'a> ChainEventDraftBuilder<'a> {
    fn new(author: &'a ChainEventAuthor, header: &SignedHeader, generation: u64) -> Self {
        let header = &header.header;
        let created_at = Timestamp::from_micros(header.time_ns.div_euclid(1_000)).to_string();
        Self {
            author,
            height: header.height,
            hash: header.hash(),
            generation,
            created_at,
            timestamp: header.time_ns.div_euclid(1_000_000_000),
            drafts: Vec::new(),
        }
    }

    /// The fields that triggers need in an event. `parts` distinguish it from other events of its kind.
    fn trigger_fields<'c>(&'c self, event_type: &'c str, parts: &[&[u8]]) -> TriggerFields<'c> {
        TriggerFields::new(&self.author.chain, event_type, self.timestamp, parts)
    }

    fn add_origin(&mut self, event_type: &str, data: &[u8], rules: ChainRules, accounts: usize) {
        let payload = json(&ChainOriginPayload {
            common: self.trigger_fields(event_type, &[event_type.as_bytes(), self.hash.as_bytes()]),
            accounts,
            data: STANDARD.encode(data),
            hash: self.hash,
            height: self.height,
            rules,
        });
        self.add(BLOCK_ENTITY, self.height.to_string(), event_type, payload);
    }

    fn add_block(&mut self, block: &Block, receipts: &[Receipt]) {
        let author = self.author;
        let entity = self.height.to_string();
        let body = if block.transactions.is_empty() { Vec::new() } else { block.encode_body() };
        let parts = body.chunks(TRANSACTIONS_CHUNK_BYTES).len();
        for (part, data) in body.chunks(TRANSACTIONS_CHUNK_BYTES).enumerate() {
            let data = STANDARD.encode(data);
            let height = self.height;
            let payload =
                json(&TransactionsChunkPayload { chain_id: &author.chain, data, height, part, parts });
            self.add(BLOCK_ENTITY, entity.clone(), TRANSACTIONS, payload);
        }
        let (written, omitted) = match author.with_contract_events {
            true => self.add_contract_events(block, receipts),
            false => (0, 0),
        };
        let header = &block.header.header;
        let payload = json(&BlockPayload {
            common: self.trigger_fields(BLOCK, &[BLOCK.as_bytes(), self.hash.as_bytes()]),
            contract_events: written,
            contract_events_omitted: omitted,
            epoch: JsonSafeNumber(header.epoch),
            events: self.drafts.len() + 1,
            gas_used: JsonSafeNumber(header.gas_used),
            hash: self.hash,
            header: hex::encode(block.header.encode()),
            height: self.height,
            parts,
            previous: header.previous,
            receipts_root: header.receipts_root,
            sequencer: header.sequencer,
            state_root: header.state_root,
            time: &self.created_at,
            transactions: header.transactions,
            transactions_root: header.transactions_root,
        });
        self.add(BLOCK_ENTITY, entity, BLOCK, payload);
    }

    /// Adds the block's contract events. Returns how many were written and how many were omitted.
    fn add_contract_events(&mut self, block: &Block, receipts: &[Receipt]) -> (usize, usize) {
        let events = receipts.iter().flat_map(|receipt| {
            receipt.events.iter().enumerate().map(move |(event_index, event)| (receipt, event_index, event))
        });
        let mut bytes = 0;
        let fitting = events.clone().take(CONTRACT_EVENTS_MAX).take_while(|(_, _, event)| {
            bytes += event.data.len();
            bytes <= CONTRACT_EVENT_BYTES_MAX
        });
        let written: Vec<_> = fitting.collect();
        let payload = |&(receipt, event_index, event): &(&Receipt, usize, &ContractEvent)| {
            let sender = block.transactions.get(receipt.index as usize).map(SignedTransaction::sender);
            self.contract_event_payload(sender, receipt, event_index, event)
        };
        let payloads: Vec<Box<str>> =
            written.par_iter().with_min_len(SIGNING_BATCH_EVENTS).map(payload).collect();
        for ((_, _, event), payload) in written.iter().zip(payloads) {
            self.add(CONTRACT_ENTITY, event.contract.to_string(), CONTRACT_EVENT, payload);
        }
        (written.len(), events.count() - written.len())
    }

    /// The payload of a contract's event.
    fn contract_event_payload(
        &self,
        sender: Option<Account>,
        receipt: &Receipt,
        event_index: usize,
        event: &ContractEvent,
    ) -> Box<str> {
        // Include the event's content, because the transaction may appear again in another block and emit
        // different events there.
        let parts: [&[u8]; 6] = [
            CONTRACT_EVENT.as_bytes(),
            receipt.id.0.as_bytes(),
            &(event_index as u64).to_be_bytes(),
            event.contract.as_str().as_bytes(),
            event.event_type.as_bytes(),
            &event.data,
        ];
        json(&ContractEventPayload {
            common: self.trigger_fields(&event.event_type, &parts),
            contract: event.contract.as_str(),
            data: hex::encode(&event.data),
            event_index,
            height: self.height,
            sender,
            transaction: receipt.id,
            transaction_index: receipt.index,
            members: contract_data_fields(&event.data),
        })
    }

    fn add(&mut self, entity_type: &str, entity_id: String, event_type: &str, payload: Box<str>) {
        self.drafts.push(Draft {
            stream: self.author.stream,
            event_id: event_id(self.height, self.drafts.len(), self.generation, &self.hash),
            source_agent_id: self.author.agent,
            agent_key_id: self.author.key_id,
            entity_type: entity_type.to_owned(),
            entity_id,
            event_type: event_type.to_owned(),
            created_at: self.created_at.clone(),
            payload,
            command_id: None,
            base_version: None,
        });
    }
}

/// Signs the drafts in parallel on all cores.
pub(super) fn sign(drafts: Vec<Draft>, key: &SecretKey) -> Result<Vec<VerifiedEvent>, Rejection> {
    let signed: Vec<Vec<VerifiedEvent>> = drafts
        .into_par_iter()
        .chunks(SIGNING_BATCH_EVENTS)
        .map(|drafts| sign_events(drafts, key))
        .collect::<Result<_, _>>()?;
    Ok(signed.into_iter().flatten().collect())
}

/// Builds an event ID, a version 8 UUID (RFC 9562 §5.8). It holds 40 bits of the height, 20 bits of the index
/// within the step and, after the variant, 16 bits of the generation and 46 bits of the block's hash.
fn event_id(height: Height, index: usize, generation: u64, hash: &Hash) -> EventId {
    let index = (u128::from(height) & 0xff_ffff_ffff) << 20 | index as u128 & 0xf_ffff;
    let [a, b, c, d, e, f, ..] = *hash.as_bytes();
    let hash = u128::from(u64::from_be_bytes([0, 0, a, b, c, d, e, f]) >> 2);
    let rest = (u128::from(generation) & 0xffff) << 46 | hash;
    EventId::new(Uuid::from_u128((index >> 12) << 80 | 8 << 76 | (index & 0xfff) << 64 | 2 << 62 | rest))
}

#[cfg(test)]
mod tests {
    use bowline_types::{source_agent, source_stream};
    use serde_json::{Value, json};

    use super::*;
    use crate::model::{Address, TxId, test_header};

    fn author() -> ChainEventAuthor {
        let source = "accumen/test".parse().unwrap();
        let stream = source_stream(&source);
        let agent = source_agent(&source);
        ChainEventAuthor {
            chain: "test".parse().unwrap(),
            stream,
            agent,
            key_id: 1,
            with_contract_events: true,
        }
    }

    fn block(data: &[&[u8]]) -> ChainLogEntry {
        let contract: Address = "acc://counter.acme".parse().unwrap();
        let event = |data: &&[u8]| ContractEvent {
            contract: contract.clone(),
            event_type: "changed\0".to_owned(),
            data: data.to_vec(),
        };
        let receipt = Receipt {
            id: TxId(Hash::new([1; 32])),
            index: 0,
            gas_used: 1,
            fee: 1,
            outcome: Ok(Vec::new()),
            events: data.iter().map(event).collect(),
            operations: Vec::new(),
        };
        let key = SecretKey::from_seed([2; 32]);
        let header = SignedHeader::sign(test_header(7), &key);
        ChainLogEntry::Block {
            block: Arc::new(Block { header, transactions: Vec::new() }),
            receipts: [receipt].into(),
        }
    }

    fn payloads(events: &[VerifiedEvent]) -> Vec<Value> {
        events.iter().map(|event| serde_json::from_str(event.envelope.payload.text()).unwrap()).collect()
    }

    #[test]
    fn any_contract_event_data_can_be_signed_and_json_fields_enter_the_payload() {
        let nested = format!("{{\"a\":{}{}}}", "[".repeat(126), "]".repeat(126));
        let data: [&[u8]; 8] = [
            b"",
            b"\xff\x00",
            br#"{"amount": 5, "height": "high"}"#,
            br#"{"a":1,"a":2}"#,
            br#"{"a":12345678901234567890123}"#,
            br#"{"a":{"$serde_json::private::RawValue":"no JSON"}}"#,
            br#"{"arg_registry":1,"registry":"line"}"#,
            nested.as_bytes(),
        ];
        let events = author().build_events(&block(&data), 0, &SecretKey::from_seed([1; 32])).unwrap();
        let payloads = payloads(&events);
        assert_eq!(events.len(), data.len() + 1);
        let amount = &payloads[2];
        assert_eq!(
            (&amount["amount"], &amount["height"], &amount["arg_height"]),
            (&json!(5), &json!(7), &json!("high"))
        );
        let odd = &payloads[6];
        assert_eq!(
            (&odd["registry"], &odd["arg_registry"], &odd["arg_registry_"]),
            (&json!("chain"), &json!(1), &json!("line"))
        );
        assert!(
            payloads.iter().all(|payload| payload.get("a").is_none()),
            "a payload has no value that it can't hold"
        );
        assert_eq!(payloads[8]["events"], 9);
        assert_eq!(events[8].envelope.event_type, BLOCK);
    }

    #[test]
    fn all_events_except_transactions_have_trigger_fields() {
        let key = SecretKey::from_seed([1; 32]);
        let rules = ChainRules { pages_max: 64, unsigned: false };
        let header = SignedHeader::sign(test_header(7), &key);
        let handover = SequencerHandover { epoch: 3, height: 7, sequencer: Account([5; 32]), is_here: true };
        let beginning = ChainLogEntry::Snapshot { header: Box::new(header.clone()), rules };
        let write = |generation| {
            let mut events = author().build_events(&block(&[b"{}", b"{}"]), generation, &key).unwrap();
            events.extend(author().build_events(&beginning, generation, &key).unwrap());
            events.extend(author().build_handover_event(&handover, &header, generation, &key).unwrap());
            payloads(&events)
        };
        let first = write(0);
        let second = write(1);
        let types: Vec<&str> = first.iter().filter_map(|payload| payload["event_type"].as_str()).collect();
        assert_eq!(types, ["changed\0", "changed\0", BLOCK, SNAPSHOT, PROMOTED]);
        for payload in &first {
            assert_eq!((&payload["registry"], &payload["chain_id"]), (&json!("chain"), &json!("test")));
            assert_eq!((&payload["timestamp"], &payload["height"]), (&json!(-1), &json!(7)));
        }
        // Occurrence IDs are the same wherever and whenever they are written, and are all distinct.
        let occurrences = |payloads: &[Value]| -> Vec<Uuid> {
            payloads.iter().map(|payload| payload["occurrence"].as_str().unwrap().parse().unwrap()).collect()
        };
        let mut all = occurrences(&first);
        assert_eq!(all, occurrences(&second));
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), 5);
    }

    #[test]
    fn event_ids_sort_by_height_and_position_and_are_unique_per_block_generation() {
        let hash = Hash::new([0xff; 32]);
        let id = |height, place, generation| event_id(height, place, generation, &hash).uuid();
        let ascending =
            [id(0, 0, 0), id(0, 1, 0), id(0, 4_096, 0), id(0, (1 << 20) - 1, 9), id(1, 0, 0), id(1, 0, 1)];
        assert!(
            ascending.is_sorted() && ascending.windows(2).all(|pair| pair[0] != pair[1]),
            "{ascending:?}"
        );
        assert!(
            ascending
                .iter()
                .all(|id| id.get_version_num() == 8 && id.get_variant() == uuid::Variant::RFC4122)
        );
        assert_ne!(event_id(5, 0, 0, &Hash::ZERO), event_id(5, 0, 0, &hash));
    }
}
