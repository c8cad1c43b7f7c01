//! The payloads of a chain's events: the types that are written, and the fields that readers parse.
//!
//! Every payload except that of transactions begins with the fields that triggers need. Its `occurrence`
//! depends on the content and not on the position in the event log, so it is the same after re-execution, on
//! other nodes, and for a transaction that reappears in another block. Readers ignore unknown fields, so
//! payloads written by previous builds stay readable. This file signs nothing.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_store::StoredEvent;
use bowline_types::parse_foreign;
use bowline_ves::{Hash, canonicalize};
use serde::{Deserialize, Serialize, Serializer};
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use super::events::SequencerHandover;
use crate::config::ChainRules;
use crate::model::{Account, ChainId, Height, SignedHeader, TxId};

/// The registry under which triggers know these events.
const REGISTRY: &str = "chain";

/// The largest integer that every JSON parser represents exactly.
const JSON_SAFE_INTEGER_MAX: u64 = 1 << 53;

/// Names that a field of a contract's data may not have in a payload: the payload's own fields, and those
/// that readers of other events look for.
const RESERVED_FIELD_NAMES: [&str; 14] = [
    "chain_id",
    "contract",
    "data",
    "event_index",
    "event_type",
    "height",
    "occurrence",
    "registry",
    "retracts",
    "sender",
    "sequencer",
    "timestamp",
    "transaction",
    "transaction_index",
];

/// The members of a JSON object, with their values as they were written.
type RawJsonMembers<'a> = BTreeMap<String, &'a RawValue>;

/// The members that triggers need in every event.
#[derive(Serialize)]
pub(super) struct TriggerFields<'a> {
    chain_id: &'a ChainId,
    event_type: &'a str,
    occurrence: Uuid,
    registry: &'static str,
    /// The block's time in seconds since 1970.
    timestamp: i64,
}

#[derive(Serialize)]
pub(super) struct TransactionsChunkPayload<'a> {
    pub(super) chain_id: &'a ChainId,
    pub(super) data: String,
    pub(super) height: Height,
    pub(super) part: usize,
    pub(super) parts: usize,
}

#[derive(Serialize)]
pub(super) struct BlockPayload<'a> {
    #[serde(flatten)]
    pub(super) common: TriggerFields<'a>,
    pub(super) contract_events: usize,
    pub(super) contract_events_omitted: usize,
    pub(super) epoch: JsonSafeNumber,
    pub(super) events: usize,
    pub(super) gas_used: JsonSafeNumber,
    pub(super) hash: Hash,
    pub(super) header: String,
    pub(super) height: Height,
    pub(super) parts: usize,
    pub(super) previous: Hash,
    pub(super) receipts_root: Hash,
    pub(super) sequencer: Account,
    pub(super) state_root: Hash,
    pub(super) time: &'a str,
    pub(super) transactions: u32,
    pub(super) transactions_root: Hash,
}

#[derive(Serialize)]
pub(super) struct ContractEventPayload<'a> {
    #[serde(flatten)]
    pub(super) common: TriggerFields<'a>,
    pub(super) contract: &'a str,
    /// The event's data, in hex.
    pub(super) data: String,
    pub(super) event_index: usize,
    pub(super) height: Height,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) sender: Option<Account>,
    pub(super) transaction: TxId,
    pub(super) transaction_index: u32,
    /// The data again, as fields, if it is a JSON object, so that trigger conditions can refer to them.
    #[serde(flatten)]
    pub(super) members: RawJsonMembers<'a>,
}

#[derive(Serialize)]
pub(super) struct ChainOriginPayload<'a> {
    #[serde(flatten)]
    pub(super) common: TriggerFields<'a>,
    pub(super) accounts: usize,
    pub(super) data: String,
    pub(super) hash: Hash,
    pub(super) height: Height,
    pub(super) rules: ChainRules,
}

#[derive(Serialize)]
pub(super) struct HandoverPayload<'a> {
    #[serde(flatten)]
    pub(super) common: TriggerFields<'a>,
    #[serde(flatten)]
    pub(super) handover: &'a SequencerHandover,
}

/// A number that is written as a string if JSON readers would lose its precision.
pub(super) struct JsonSafeNumber(pub(super) u64);

impl Serialize for JsonSafeNumber {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            exact if exact <= JSON_SAFE_INTEGER_MAX => serializer.serialize_u64(exact),
            large => serializer.collect_str(&large),
        }
    }
}

impl<'a> TriggerFields<'a> {
    /// `parts` distinguish this occurrence from all others on the chain.
    pub(super) fn new(chain: &'a ChainId, event_type: &'a str, timestamp: i64, parts: &[&[u8]]) -> Self {
        let occurrence = occurrence(chain, parts);
        Self { chain_id: chain, event_type, occurrence, registry: REGISTRY, timestamp }
    }
}

/// A version 8 UUID (RFC 9562 §5.8), taken from the first bits of a SHA-256 hash of the chain ID and `parts`,
/// each prefixed with its length.
fn occurrence(chain: &ChainId, parts: &[&[u8]]) -> Uuid {
    let mut hash = Sha256::new_with_prefix("BOWLINE_CHAIN_OCCURRENCE_V1");
    for part in [chain.as_str().as_bytes()].iter().chain(parts) {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    let digest: [u8; 32] = hash.finalize().into();
    uuid::Builder::from_custom_bytes(std::array::from_fn(|index| digest[index])).into_uuid()
}

/// The fields of a contract's data, with reserved names renamed. Empty unless the data is a JSON object that
/// a payload can hold.
pub(super) fn contract_data_fields(data: &[u8]) -> RawJsonMembers<'_> {
    let given = parse_nestable_object(data).unwrap_or_default();
    let (taken, mut members): (RawJsonMembers<'_>, RawJsonMembers<'_>) =
        given.into_iter().partition(|(name, _)| RESERVED_FIELD_NAMES.contains(&name.as_str()));
    for (name, value) in taken {
        let mut name = format!("arg_{name}");
        while members.contains_key(&name) {
            name.push('_');
        }
        members.insert(name, value);
    }
    members
}

/// Parses a JSON object, provided that it still has a canonical form when nested one level deeper.
fn parse_nestable_object(data: &[u8]) -> Option<RawJsonMembers<'_>> {
    let text = std::str::from_utf8(data).ok().filter(|text| text.starts_with('{'))?;
    canonicalize(&format!("[{text}]")).ok()?;
    // A field with the name that `serde_json` reserves could make a reader see values that the payload does
    // not contain.
    parse_foreign(text.as_bytes()).ok()
}

/// Serializes a payload. This can't fail, because payloads contain only strings and numbers.
pub(super) fn json(payload: &impl Serialize) -> Box<str> {
    serde_json::to_string(payload).unwrap_or_default().into()
}

/// A chunk of a block's transactions, as stored in the event log.
#[derive(Deserialize)]
pub(super) struct StoredChunkPayload<'a> {
    #[serde(borrow)]
    data: Cow<'a, str>,
    pub(super) part: usize,
}

/// The fields of a block event that are needed to read the block.
#[derive(Deserialize)]
pub(super) struct StoredBlockPayload<'a> {
    pub(super) events: u64,
    #[serde(borrow)]
    header: Cow<'a, str>,
}

/// The fields of a genesis or snapshot event that are needed to read it.
#[derive(Deserialize)]
pub(super) struct StoredOriginPayload<'a> {
    #[serde(borrow)]
    data: Cow<'a, str>,
    pub(super) rules: ChainRules,
}

impl StoredChunkPayload<'_> {
    pub(super) fn bytes(&self) -> Result<Vec<u8>, String> {
        STANDARD.decode(self.data.as_bytes()).map_err(|problem| problem.to_string())
    }
}

impl StoredBlockPayload<'_> {
    pub(super) fn header(&self) -> Result<SignedHeader, String> {
        let bytes = hex::decode(self.header.as_bytes()).map_err(|problem| problem.to_string())?;
        SignedHeader::decode(&bytes).map_err(|problem| problem.to_string())
    }
}

impl StoredOriginPayload<'_> {
    pub(super) fn bytes(&self) -> Result<Vec<u8>, String> {
        STANDARD.decode(self.data.as_bytes()).map_err(|problem| problem.to_string())
    }
}

/// Parses an event's payload.
pub(super) fn parse_payload<'a, T: Deserialize<'a>>(event: &'a StoredEvent) -> Result<T, String> {
    serde_json::from_str(event.envelope.payload.text()).map_err(|problem| problem.to_string())
}

#[cfg(test)]
mod tests {
    use bowline_ves::SecretKey;

    use super::*;
    use crate::model::test_header;

    #[test]
    fn payloads_from_previous_builds_are_readable() {
        let header = SignedHeader::sign(test_header(7), &SecretKey::from_seed([1; 32]));
        let block = format!(
            r#"{{"chain_id":"test","contract_events":1,"events":3,"header":"{}","height":7,"parts":1,"time":"2025-06-15T15:06:40Z"}}"#,
            hex::encode(header.encode())
        );
        let block: StoredBlockPayload<'_> = serde_json::from_str(&block).unwrap();
        assert_eq!((block.events, block.header()), (3, Ok(header)));
        let beginning = r#"{"accounts":0,"chain_id":"test","data":"AQI=","height":7,"rules":{"pages_max":64,"unsigned":false}}"#;
        let beginning: StoredOriginPayload<'_> = serde_json::from_str(beginning).unwrap();
        assert_eq!((beginning.bytes(), beginning.rules.pages_max), (Ok(vec![1, 2]), 64));
        let handover = format!(r#"{{"epoch":2,"height":7,"sequencer":"{}"}}"#, "05".repeat(32));
        let handover: SequencerHandover = serde_json::from_str(&handover).unwrap();
        assert_eq!((handover.epoch, handover.sequencer), (2, Account([5; 32])));
    }
}
