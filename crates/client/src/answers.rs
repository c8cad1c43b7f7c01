//! The API's answers as types.
//!
//! Unknown fields are ignored, so that answers of a newer server parse. Times are RFC 3339 texts, as the server wrote
//! them. Nothing here verifies an answer: `bowline-ves` checks proofs, receipts and exports from their own bytes.

use std::any::{Any, TypeId};

use bowline_types::{EventId, Secret, StoreId, StreamId, TenantId, json_value};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::ApiError;

/// Parses an answer. A `Value` has the members that the text has, also one with the name that `serde_json` reserves.
///
/// # Errors
/// [`ApiError::Unexpected`] if it is not the JSON of a `T`.
pub fn parse<T: DeserializeOwned + 'static>(text: &str) -> Result<T, ApiError> {
    let unexpected = |error: serde_json::Error| ApiError::Unexpected { problem: error.to_string() };
    // The name can't be refused here: any payload may have it, and a page with that payload could not be read.
    if TypeId::of::<T>() == TypeId::of::<Value>() {
        let value: Box<dyn Any> = Box::new(json_value(text).map_err(unexpected)?);
        if let Ok(value) = value.downcast::<T>() {
            return Ok(*value);
        }
    }
    serde_json::from_str(text).map_err(unexpected)
}

/// One sequenced event.
#[derive(Debug, Deserialize)]
pub struct Event {
    /// Its number in the stream, from 1.
    pub sequence_number: u64,
    /// The time at which it got its number.
    pub sequenced_at: String,
    /// Its id, chosen by its author.
    pub event_id: EventId,
    /// The type of the event, such as `order.created`.
    pub event_type: String,
    /// The type of the entity that it is about.
    pub entity_type: String,
    /// The id of that entity.
    pub entity_id: String,
    /// The payload as it was signed, which may be `null`; none if it is encrypted. A pruned or erased payload is `null`.
    #[serde(default, deserialize_with = "present")]
    pub payload: Option<Box<RawValue>>,
}

fn present<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Box::<RawValue>::deserialize(deserializer).map(Some)
}

impl Event {
    /// Type and id of the entity: `order/o-1`.
    pub fn entity(&self) -> String {
        format!("{}/{}", self.entity_type, self.entity_id)
    }
}

/// A page of events, each as the server wrote it.
#[derive(Debug, Deserialize)]
pub struct RawPage {
    /// The events in their order.
    pub events: Vec<Box<RawValue>>,
    /// The first number of the next page; none at the head.
    pub next: Option<u64>,
}

/// A page of events.
#[derive(Debug, Deserialize)]
pub struct Page {
    /// The events in their order.
    pub events: Vec<Event>,
    /// The first number of the next page; none at the head.
    pub next: Option<u64>,
    /// The number of the stream's last event.
    pub head_sequence: u64,
}

/// The head of one stream.
#[derive(Debug, Deserialize)]
pub struct Head {
    /// The stream's tenant.
    pub tenant_id: TenantId,
    /// The stream's store.
    pub store_id: StoreId,
    /// The number of its last event; 0 if it has none.
    pub head_sequence: u64,
    /// The last event that a commitment covers; 0 if none does.
    #[serde(default)]
    pub committed_sequence: u64,
    /// The time of the last event.
    pub updated_at: Option<String>,
}

impl Head {
    /// The stream whose head it is.
    pub fn stream(&self) -> StreamId {
        StreamId::new(self.tenant_id, self.store_id)
    }
}

/// Every stream that the key may see.
#[derive(Debug, Deserialize)]
pub struct Streams {
    /// One entry a stream.
    pub data: Vec<Head>,
}

/// Commitments of a stream.
#[derive(Debug, Deserialize)]
pub struct Commitments {
    /// Each as the server wrote it, for `bowline_ves::Commitment::from_json`.
    pub commitments: Vec<Box<RawValue>>,
    /// The `cursor` of the next page; none on the last one.
    #[serde(default)]
    pub next: Option<String>,
}

/// A proof, as far as its table needs it.
#[derive(Debug, Deserialize)]
pub struct Proof {
    /// The event's number.
    pub sequence_number: u64,
    /// The commitment.
    pub batch_id: String,
    /// Its root, 32 bytes of hex.
    pub merkle_root: String,
    /// The event's leaf, 32 bytes of hex.
    pub leaf_hash: String,
    /// The leaf's index, from 0.
    pub leaf_index: u64,
    /// The siblings from the leaf to the root, 32 bytes of hex each.
    pub proof_path: Vec<String>,
}

/// Agents' registered keys.
#[derive(Debug, Deserialize)]
pub struct AgentKeys {
    /// One entry a key.
    pub data: Vec<AgentKey>,
    /// The `cursor` of the next page; none on the last one.
    pub next: Option<String>,
}

/// One of them.
#[derive(Debug, Deserialize)]
pub struct AgentKey {
    /// The agent that owns the key.
    pub agent_id: String,
    /// The key's number among the agent's keys.
    pub key_id: u32,
    /// 32 bytes of hex.
    pub public_key: String,
    /// `active`, `expired` or `revoked`.
    pub status: String,
    /// The first moment at which it may sign.
    pub valid_from: Option<String>,
    /// The last moment at which it may sign.
    pub valid_to: Option<String>,
    /// End of its grace period after a rotation.
    #[serde(default)]
    pub grace_until: Option<String>,
    /// The time of its revocation.
    #[serde(default)]
    pub revoked_at: Option<String>,
    /// The reason of its revocation.
    #[serde(default)]
    pub revoked_reason: Option<String>,
}

/// A rotation's result.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rotated {
    /// The new key's number.
    pub key_id: u32,
    /// The new key.
    pub key: AgentKey,
    /// The keys that expire or are revoked.
    pub retired: Vec<AgentKey>,
}

/// The result of a change, in words.
#[derive(Debug, Deserialize)]
pub struct Message {
    /// One line.
    pub message: String,
}

/// An API key that was just made.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MadeApiKey {
    /// The key itself; no later answer contains it.
    pub api_key: Secret,
    /// The prefix of its hash, which names it from now on.
    pub key_hash_prefix: String,
    /// Its permissions.
    pub permissions: String,
    /// The time at which it expires.
    #[serde(default)]
    pub expires_at: Option<String>,
    /// Units a minute; none for the server's own limit.
    #[serde(default)]
    pub rate_limit: Option<u32>,
}

/// API keys of a tenant.
#[derive(Debug, Deserialize)]
pub struct ApiKeys {
    /// One entry a key.
    pub data: Vec<ApiKey>,
    /// The `cursor` of the next page; none on the last one.
    pub next: Option<String>,
}

/// One of them, without its secret.
#[derive(Debug, Deserialize)]
pub struct ApiKey {
    /// The prefix of its hash, which names it.
    pub key_prefix: String,
    /// The agent that it is bound to, if any.
    pub agent_id: Option<String>,
    /// Its permissions.
    pub permissions: Vec<String>,
    /// The stores that it opens; all if empty.
    pub store_ids: Vec<String>,
    /// `active`, `expired` or `revoked`.
    pub status: String,
    /// The prefix of the key that it was made with, if any.
    #[serde(default)]
    pub made_with: Option<String>,
    /// The time of its creation.
    pub created_at: String,
    /// The time at which it expires.
    pub expires_at: Option<String>,
    /// The time of its revocation.
    pub revoked_at: Option<String>,
    /// Units a minute; none for the server's own limit.
    #[serde(default)]
    pub rate_limit: Option<u32>,
}

/// The sequencer's published keys.
#[derive(Debug, Deserialize)]
pub struct SequencerKeys {
    /// The version of the key that signs now.
    pub current_key_version: u32,
    /// One entry a key.
    pub keys: Vec<SequencerKey>,
}

/// One of them.
#[derive(Debug, Deserialize)]
pub struct SequencerKey {
    /// Its version.
    pub key_version: u32,
    /// The sequencer that owns the key.
    pub sequencer_id: String,
    /// 32 bytes of hex.
    pub public_key: String,
}

/// Ingest's answer for one batch.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Ingested {
    /// Events that this request added to the stream.
    pub events_accepted: u64,
    /// Events that were rejected; events that are in neither count were on the line before.
    pub events_rejected: u64,
    /// The number of the stream's last event.
    pub head_sequence: Option<u64>,
    /// The reasons, one entry a rejected event.
    #[serde(default)]
    pub rejections: Option<Vec<Rejection>>,
}

/// The other part of that answer: the events that are on the line now.
#[derive(Debug, Deserialize)]
pub struct IngestReceipts {
    /// One entry an event, also for events that were on the line before.
    #[serde(default)]
    pub receipts: Vec<Numbered>,
}

/// A receipt, as far as it names an event and its number; `bowline_ves::Receipt` has all of it.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Numbered {
    /// The event.
    pub event_id: EventId,
    /// Its number in the stream.
    pub sequence_number: u64,
}

/// One rejected event.
#[derive(Debug, Deserialize)]
pub struct Rejection {
    /// The event, if its id could be read.
    #[serde(default)]
    pub event_id: Option<String>,
    /// The stable code.
    pub reason: String,
    /// The message for people.
    #[serde(default)]
    pub message: String,
    /// The event's index in the request, from 0.
    #[serde(default)]
    pub index: Option<usize>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_stays_as_it_was_sent() {
        let id = "64527dd3-a654-4410-9327-e58a1492ce77";
        let event: Event = parse(&format!(
            r#"{{"ves_version":1,"event_id":"{id}","event_type":"order.created","entity_type":"order","entity_id":"o-1",
                "payload":{{"amount":1.50}},"sequence_number":7,"sequenced_at":"2025-01-01T00:00:00+00:00","receipt":{{}}}}"#
        ))
        .unwrap();
        assert_eq!((event.sequence_number, event.entity().as_str()), (7, "order/o-1"));
        assert_eq!(event.payload.unwrap().get(), r#"{"amount":1.50}"#);
    }

    #[test]
    fn a_member_of_an_answer_is_no_instruction() {
        let text = r#"{"payload":{"$serde_json::private::RawValue":"5"}}"#;
        assert_eq!(parse::<Value>(text).unwrap().to_string(), text);
        assert_eq!(parse::<Box<RawValue>>(text).unwrap().get(), text);
    }

    #[test]
    fn rejections_may_be_absent_or_null() {
        for rejections in ["", r#","rejections":null"#, r#","rejections":[]"#] {
            let text = format!(r#"{{"eventsAccepted":1,"eventsRejected":0,"headSequence":5{rejections}}}"#);
            let ingested: Ingested = parse(&text).unwrap();
            assert_eq!(ingested.rejections.unwrap_or_default().len(), 0);
        }
    }
}
