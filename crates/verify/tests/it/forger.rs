//! A sequencer that signs anything, so that only the verifier's rules can reject its files.
//!
//! Its output is deterministic, because the corpus is checked in.

use bowline_types::{BatchId, EventId, Timestamp};
use bowline_verify::bundle::manifest_hash;
use bowline_ves::{
    Commitment, Draft, Envelope, ExportHeader, ExportedKey, Hash, Payload, Placement, Receipt, SecretKey,
    SequencerKeyRecord, SequencerSigner, Tree, event_signing_hash, leaf_hash, sign_envelope,
};
use serde_json::{Value, json};

use crate::earlier_export::VersionedExportWriter;

pub(crate) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
pub(crate) const RELEASED: &str = "fixtures/5031aad3/sqlite";

pub(crate) fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{ROOT}/{path}")).unwrap()
}

pub(crate) fn released(name: &str) -> Value {
    serde_json::from_str(&read(&format!("{RELEASED}/proofs/{name}.json"))).unwrap()
}

pub(crate) fn key() -> SecretKey {
    SecretKey::from_seed([9; 32])
}

fn sign(event: &Value) -> Envelope {
    let Envelope {
        stream,
        event_id,
        source_agent_id,
        agent_key_id,
        entity_type,
        entity_id,
        event_type,
        created_at,
        ..
    } = Envelope::parse_stored(&event.to_string()).unwrap();
    let payload = event["payload"].to_string().into();
    let command_id = None;
    let base_version = None;
    let draft = Draft {
        stream,
        event_id,
        source_agent_id,
        agent_key_id,
        entity_type,
        entity_id,
        event_type,
        created_at,
        payload,
        command_id,
        base_version,
    };
    sign_envelope(draft, &key()).unwrap()
}

/// Seals one event as a node does today, or as the first release did.
fn seal(
    envelope: &Envelope,
    sequence_number: u64,
    sequenced_at: Timestamp,
    is_first_release: bool,
) -> Receipt {
    let signer = SequencerSigner { sequencer_id: uuid::Uuid::nil(), key_version: 9, key: key() };
    let Envelope { stream, event_id, .. } = *envelope;
    let signing_hash = &event_signing_hash(envelope);
    let placements = [Placement { stream, event_id, signing_hash, sequence_number, sequenced_at }];
    if is_first_release { signer.seal_each(&placements) } else { signer.seal_all(&placements) }.remove(0)
}

/// Signs, sequences and commits an edited step, and adds the key and the commitment to its proof or manifest.
fn reissue(step: &mut Value, holder: &mut Value) -> Envelope {
    let old = Receipt::parse(&step["event"]["receipt"].to_string()).unwrap();
    let envelope = sign(&step["event"]);
    let number = old.sequence_number;
    let at = old.sequenced_at;
    let tree = Tree::new(vec![leaf_hash(
        envelope.stream,
        number,
        &event_signing_hash(&envelope),
        &envelope.agent_signature,
    )]);
    let batch_id = BatchId::new(envelope.event_id.uuid());
    let commitment =
        Commitment::seal(batch_id, envelope.stream, &tree, number, number, Hash::ZERO, at).unwrap();
    holder["commitments"].as_array_mut().unwrap().push(commitment.to_json());
    holder["sequencer_keys"]["9"] = json!(key().public());
    let mut event: Value = serde_json::from_str(&envelope.to_json()).unwrap();
    event["receipt"] = seal(&envelope, number, at, false).to_json();
    event["sequence_number"] = json!(number);
    event["sequenced_at"] = json!(at);
    *step = json!({ "event": event, "batch_id": batch_id, "leaf_index": 0, "path": [] });
    envelope
}

/// An approval of two events, of which those from `first` on are edited and signed again.
pub(crate) fn approval(first: usize, pointer: &str, value: Value) -> String {
    let mut proof = released("approval-2");
    let mut head = None;
    let mut steps = proof["events"].take();
    for step in &mut steps.as_array_mut().unwrap()[first..] {
        step["event"]["payload"]["actor"]["key"] = json!(key().public());
        if let Some(head) = head {
            step["event"]["payload"]["seen"]["head"] = json!(head);
        }
        *step["event"].pointer_mut(pointer).unwrap() = value.clone();
        head = Some(reissue(step, &mut proof).payload_plain_hash);
    }
    proof["events"] = steps;
    proof.to_string()
}

/// Returns the purchase bundle up to its first event of this type, which is edited and signed again.
pub(crate) fn bundle(event_type: &str, pointer: &str, value: Value) -> String {
    let mut bundle = released("bundle-finished");
    let mut manifest = bundle["manifest"].take();
    let steps = bundle["events"].as_array_mut().unwrap();
    let last = steps.iter().position(|step| step["event"]["event_type"] == event_type).unwrap();
    steps.truncate(last + 1);
    *steps[last]["event"].pointer_mut(pointer).unwrap() = value;
    let envelope = reissue(&mut steps[last], &mut manifest);
    manifest["steps"].as_array_mut().unwrap().truncate(last + 1);
    let listed = &mut manifest["steps"][last];
    listed["hash"] = json!(event_signing_hash(&envelope));
    listed["public_key"] = json!(key().public());
    listed["event_type"] = json!(envelope.event_type);
    manifest["key_version"] = json!(9);
    manifest["subject"] = json!(envelope.event_id);
    bundle["signature"] =
        json!(key().sign(&manifest_hash(&serde_json::value::to_raw_value(&manifest).unwrap()).unwrap()));
    bundle["manifest"] = manifest;
    bundle.to_string()
}

/// Builds an export of events that were all signed as `{"a":1}`. Each entry gives the payload text to export,
/// and whether the receipt uses the first release's format.
pub(crate) fn export(events: &[(&str, bool)]) -> String {
    let mut event = released("event");
    let at = Timestamp::from_micros(1_800_000_000_000_000);
    event["payload"] = json!({ "a": 1 });
    let Envelope { stream, source_agent_id: agent_id, agent_key_id, .. } = sign(&event);
    let public_key = key().public();
    let count = events.len() as u64;
    let sequencer_keys =
        vec![SequencerKeyRecord { key_version: 9, sequencer_id: uuid::Uuid::nil(), public_key }];
    let header =
        ExportHeader { stream, sequence_start: 1, sequence_end: count, exported_at: at, sequencer_keys };
    let mut writer = VersionedExportWriter::new(1, &header, &[], None).unwrap();
    for (number, (text, is_first_release)) in (1_u8..).zip(events) {
        writer
            .agent_key(&ExportedKey { agent_id, agent_key_id, public_key, ml_dsa_65_public_key: None })
            .unwrap();
        event["event_id"] = json!(EventId::from_bytes([number; 16]));
        let envelope = Envelope { payload: Payload::Plain((*text).into()), ..sign(&event) };
        writer.event(&envelope, &seal(&envelope, number.into(), at, *is_first_release)).unwrap();
    }
    String::from_utf8(writer.finish(count).unwrap().0).unwrap()
}
