//! Verifies a row of StateSet's event table and preserves its receipt.
//!
//! An event is imported only if its hashes and agent signatures are valid, regardless of the key's current
//! status. StateSet does not store its sequencer's public key, so receipt signatures are copied without
//! verification.

use std::collections::HashMap;

use bowline_event_log::authorship::check_unreserved;
use bowline_store::history::OriginalPosition;
use bowline_types::{AgentId, CommandId, EventId, StoreId, StreamId, TenantId, Timestamp};
use bowline_ves::{
    Envelope, Hash, MlDsaSignature, Payload, PreparedKey, Signature, VerifiedEvent, check_hashes,
    check_scheme, event_signing_hash, receipt_hash,
};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use uuid::Uuid;

use super::agent_keys::{AgentVerifyingKeys, ImportedAgentKeyMap};
use super::large_numbers::{self, RoundedNumber};
use crate::source::{ByteaValue, SourceJsonRow};

pub(super) const TABLE: &str = "ves_events";
pub(super) const COLUMNS: &[&str] = &[
    "event_id",
    "command_id",
    "ves_version",
    "tenant_id",
    "store_id",
    "source_agent_id",
    "agent_key_id",
    "entity_type",
    "entity_id",
    "event_type",
    "created_at",
    "created_at_str",
    "sequenced_at",
    "payload_kind",
    "payload",
    "payload_encrypted",
    "payload_plain_hash",
    "payload_cipher_hash",
    "event_signing_hash",
    "agent_signature",
    "sequence_number",
    "base_version",
    "agent_signature_scheme",
    "agent_signature_bundle",
];
pub(super) const KEY: &[&str] = &["tenant_id", "store_id", "sequence_number", "event_id"];

pub(super) const RECEIPTS_TABLE: &str = "ves_sequencer_receipts";
pub(super) const RECEIPT_COLUMNS: &[&str] = &[
    "event_id",
    "sequencer_id",
    "sequence_number",
    "sequenced_at",
    "receipt_hash",
    "sequencer_signature",
    "sequencer_key_version",
    "receipt_signature_scheme",
    "receipt_signature_bundle",
];

/// The minimum number of events signed by one key in a page for which precomputing the key's multiples pays
/// off.
const PREPARED_KEY_EVENTS_MIN: usize = 32;

/// A verified event with its position and receipt from StateSet.
#[derive(Debug)]
pub(super) struct VerifiedStateSetEvent {
    pub(super) event: VerifiedEvent,
    pub(super) ml_dsa: Option<MlDsaSignature>,
    pub(super) position: OriginalPosition,
    pub(super) receipt: OriginalReceipt,
    /// Set if StateSet's receipt does not match the event, and explains why.
    pub(super) receipt_problem: Option<String>,
}

/// An entry of an `import.events` record.
#[derive(Debug, Serialize)]
pub(super) struct OriginalReceipt {
    pub(super) sequence_number: u64,
    /// The timestamp from the event's row.
    sequenced_at: Timestamp,
    /// Null if the source has no receipt for the event.
    pub(super) receipt: Option<StateSetReceiptCopy>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) rounded_numbers: Vec<RoundedNumber>,
}

/// A copy of StateSet's receipt. `signature` is null if the receipt was unsigned.
#[derive(Debug, Serialize)]
pub(super) struct StateSetReceiptCopy {
    sequencer_id: Uuid,
    key_version: i64,
    sequenced_at: Timestamp,
    receipt_hash: String,
    pub(super) signature: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ml_dsa_65_signature: Option<String>,
}

#[derive(Deserialize)]
struct StateSetEventRow<'r> {
    event_id: EventId,
    command_id: Option<CommandId>,
    ves_version: u32,
    tenant_id: TenantId,
    store_id: StoreId,
    source_agent_id: AgentId,
    agent_key_id: u32,
    entity_type: String,
    entity_id: String,
    event_type: String,
    created_at: String,
    created_at_str: Option<String>,
    sequenced_at: Timestamp,
    payload_kind: u32,
    #[serde(borrow)]
    payload: &'r RawValue,
    #[serde(borrow)]
    payload_encrypted: &'r RawValue,
    payload_plain_hash: ByteaValue,
    payload_cipher_hash: ByteaValue,
    event_signing_hash: Option<ByteaValue>,
    agent_signature: ByteaValue,
    sequence_number: u64,
    base_version: Option<u64>,
    agent_signature_scheme: Option<u32>,
    agent_signature_bundle: Option<ByteaValue>,
    receipt: Option<ReceiptRow>,
}

#[derive(Deserialize)]
struct ReceiptRow {
    sequencer_id: Uuid,
    sequence_number: i64,
    sequenced_at: Timestamp,
    receipt_hash: ByteaValue,
    sequencer_signature: Option<ByteaValue>,
    #[serde(default)]
    sequencer_key_version: i64,
    receipt_signature_bundle: Option<ByteaValue>,
}

/// A signature bundle, which StateSet stores as JSON with byte arrays.
#[derive(Deserialize)]
struct SignatureBundle {
    ml_dsa_65_signature: Option<Vec<u8>>,
}

/// Builds the `SELECT` for a stream's events from sequence number `from` onward, each with its receipt.
pub(super) fn select(stream: StreamId, from: u64) -> String {
    let StreamId { tenant_id, store_id } = stream;
    format!(
        "SELECT e.*, (SELECT row_to_json(r) FROM ves_sequencer_receipts r WHERE r.event_id = e.event_id) AS receipt
         FROM ves_events e WHERE e.tenant_id = '{tenant_id}' AND e.store_id = '{store_id}' AND e.sequence_number >= {from}
         ORDER BY e.sequence_number"
    )
}

/// Verifies rows on the calling thread. Each error explains why its row cannot be imported.
pub(super) fn verify_rows(
    rows: &[SourceJsonRow],
    keys: &ImportedAgentKeyMap,
) -> Vec<Result<VerifiedStateSetEvent, String>> {
    let mut events: Vec<_> = rows.iter().map(read).collect();
    let mut by_key = HashMap::<_, Vec<usize>>::new();
    for (index, original) in events.iter().enumerate() {
        if let Ok(VerifiedStateSetEvent { event: VerifiedEvent { envelope, .. }, .. }) = original {
            let name = (envelope.stream.tenant_id, envelope.source_agent_id, envelope.agent_key_id);
            by_key.entry(name).or_default().push(index);
        }
    }
    for (name, indexes) in by_key {
        let key = keys.get(&name);
        let prepared = match key {
            Some(key) if indexes.len() >= PREPARED_KEY_EVENTS_MIN => Some(PreparedKey::new(key.ed25519)),
            _ => None,
        };
        for index in indexes {
            let Ok(original) = &events[index] else { continue };
            let checked = match key {
                Some(key) => check_signatures(original, key, prepared.as_ref()),
                None => Err(format!("key {} of agent {} is missing or was not imported", name.2, name.1)),
            };
            if let Err(cause) = checked {
                events[index] = Err(cause);
            }
        }
    }
    events
}

/// Parses a row and validates everything except the signatures.
fn read(row: &SourceJsonRow) -> Result<VerifiedStateSetEvent, String> {
    let row: StateSetEventRow<'_> = row.parse()?;
    let (payload, rounded_numbers) = match row.payload_kind {
        0 => {
            let (text, rounded_numbers) = large_numbers::round(row.payload.get());
            (Payload::Plain(text.into()), rounded_numbers)
        }
        1 => (Payload::Encrypted(row.payload_encrypted.get().into()), Vec::new()),
        other => return Err(format!("unknown payload kind {other}")),
    };
    let envelope = envelope(&row, payload)?;
    check_scheme(&envelope).map_err(|rejection| rejection.to_string())?;
    check_unreserved(&envelope).map_err(|rejection| rejection.to_string())?;
    check_hashes(&envelope).map_err(|rejection| rejection.to_string())?;
    let created_at =
        envelope.created_at_timestamp().map_err(|error| format!("column `created_at_str`: {error}"))?;
    let signing_hash = event_signing_hash(&envelope);
    if row.event_signing_hash.as_ref().is_some_and(|stored| stored.0 != signing_hash.as_bytes()) {
        return Err("column `event_signing_hash` does not match the event's fields".to_owned());
    }
    let mut ml_dsa = None;
    if envelope.is_hybrid() {
        let signature = ml_dsa_signature(row.agent_signature_bundle.as_ref());
        let signature = signature.and_then(|bytes| MlDsaSignature::from_slice(&bytes.0));
        ml_dsa = Some(signature.ok_or("column `agent_signature_bundle` has no ML-DSA-65 signature")?);
    }
    let place = OriginalPosition { sequence_number: row.sequence_number, sequenced_at: row.sequenced_at };
    let expected_hash =
        receipt_hash(envelope.stream, envelope.event_id, place.sequence_number, &signing_hash);
    let receipt_problem = row.receipt.as_ref().and_then(|receipt| {
        let fits = u64::try_from(receipt.sequence_number) == Ok(place.sequence_number)
            && receipt.receipt_hash.0 == expected_hash.as_bytes();
        (!fits).then(|| "its number or hash does not match the event; it is kept as it is".to_owned())
    });
    let receipt = OriginalReceipt {
        sequence_number: place.sequence_number,
        sequenced_at: place.sequenced_at,
        receipt: row.receipt.map(copy_receipt),
        rounded_numbers,
    };
    let event = VerifiedEvent { envelope, signing_hash, created_at };
    Ok(VerifiedStateSetEvent { event, ml_dsa, position: place, receipt, receipt_problem })
}

fn envelope(row: &StateSetEventRow<'_>, payload: Payload) -> Result<Envelope, String> {
    let envelope = Envelope {
        ves_version: row.ves_version,
        event_id: row.event_id,
        stream: StreamId::new(row.tenant_id, row.store_id),
        source_agent_id: row.source_agent_id,
        agent_key_id: row.agent_key_id,
        entity_type: row.entity_type.clone(),
        entity_id: row.entity_id.clone(),
        event_type: row.event_type.clone(),
        created_at: row.created_at_str.as_ref().unwrap_or(&row.created_at).clone(),
        payload,
        payload_plain_hash: Hash::new(row.payload_plain_hash.to_array("payload_plain_hash")?),
        payload_cipher_hash: Hash::new(row.payload_cipher_hash.to_array("payload_cipher_hash")?),
        agent_signature: Signature::new(row.agent_signature.to_array("agent_signature")?),
        // StateSet stores 0 if the event did not specify a scheme.
        agent_signature_scheme: row.agent_signature_scheme.filter(|scheme| *scheme != 0),
        command_id: row.command_id,
        base_version: row.base_version,
    };
    // Verifiers parse the event from its JSON, so round-trip it to avoid storing an event that they would
    // reject.
    Envelope::parse(&envelope.to_json()).map_err(|malformed| malformed.rejection.to_string())
}

fn check_signatures(
    original: &VerifiedStateSetEvent,
    key: &AgentVerifyingKeys,
    prepared: Option<&PreparedKey>,
) -> Result<(), String> {
    let hash = &original.event.signing_hash;
    let signature = &original.event.envelope.agent_signature;
    let is_signed = match prepared {
        Some(prepared) => prepared.verify(hash.as_bytes(), signature),
        None => key.ed25519.verify(hash.as_bytes(), signature),
    };
    let problem = match (&key.ml_dsa, &original.ml_dsa) {
        _ if !is_signed => "the agent's signature is invalid",
        (None, None) => return Ok(()),
        (Some(key), Some(signature)) if key.verify(hash, signature) => return Ok(()),
        (Some(_), Some(_)) => "the agent's ML-DSA-65 signature is invalid",
        (Some(_), None) => "its key is hybrid, but it has only an Ed25519 signature",
        (None, Some(_)) => "it has a hybrid signature, but its key is an Ed25519 key",
    };
    Err(problem.to_owned())
}

fn ml_dsa_signature(bundle: Option<&ByteaValue>) -> Option<ByteaValue> {
    serde_json::from_slice::<SignatureBundle>(&bundle?.0).ok()?.ml_dsa_65_signature.map(ByteaValue)
}

fn copy_receipt(receipt: ReceiptRow) -> StateSetReceiptCopy {
    StateSetReceiptCopy {
        sequencer_id: receipt.sequencer_id,
        key_version: receipt.sequencer_key_version,
        sequenced_at: receipt.sequenced_at,
        receipt_hash: receipt.receipt_hash.to_prefixed_hex(),
        signature: receipt.sequencer_signature.as_ref().map(ByteaValue::to_prefixed_hex),
        ml_dsa_65_signature: ml_dsa_signature(receipt.receipt_signature_bundle.as_ref())
            .as_ref()
            .map(ByteaValue::to_prefixed_hex),
    }
}
