//! One stream with its checkpoint log, as an operator who holds the sequencer's key and the log's key can present it.
//!
//! Each event has its own commitment. The witness is honest: it cosigns the true log at the true time.

use std::collections::BTreeSet;

use bowline_tlog::{
    Evidence, Frontier, Inclusion, KeyKind, NoteSigner, Query, SignedCheckpoint, Statement, StoredHashes,
};
use bowline_types::{AgentId, BatchId, EventId, StoreId, StreamId, Timestamp};
use bowline_verify::bundle::manifest_hash;
use bowline_ves::erasure::{self, ErasureRequest};
use bowline_ves::{
    AgentPublicKey, Commitment, Draft, Envelope, ExportHeader, ExportedKey, Hash, Placement, Receipt,
    SecretKey, SequencerKeyRecord, SequencerSigner, Tree, event_signing_hash, leaf_hash, sign_envelope,
};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::call_operator::{TENANT, sequencer, time};
use crate::earlier_export::VersionedExportWriter;

const ORIGIN: &str = "shop.example/log";
const COSIGNED_AT_SECS: u64 = 1_800_000_600;

#[derive(Clone)]
pub(crate) struct SignedStreamFixture {
    stream: StreamId,
    events: Vec<LoggedEvent>,
    /// Added to the time of every receipt. Nothing that the log covers changes.
    pub(crate) receipt_shift_secs: i64,
}

#[derive(Clone)]
struct LoggedEvent {
    envelope: Envelope,
    key: AgentPublicKey,
    commitment: Commitment,
    erasure: Option<Envelope>,
}

impl SignedStreamFixture {
    pub(crate) fn new(store_id: StoreId) -> Self {
        Self { stream: StreamId::new(TENANT, store_id), events: Vec::new(), receipt_shift_secs: 0 }
    }

    /// The next event, with key ID 1.
    pub(crate) fn draft(&self, author: AgentId, event_type: &str, payload: &Value) -> Draft {
        let number = self.head() + 1;
        Draft {
            stream: self.stream,
            event_id: EventId::new(Uuid::from_u128(1 << 96 | u128::from(number))),
            source_agent_id: author,
            agent_key_id: 1,
            entity_type: "order".to_owned(),
            entity_id: format!("o-{number}"),
            event_type: event_type.to_owned(),
            created_at: true_time(number).to_string(),
            payload: payload.to_string().into(),
            command_id: None,
            base_version: None,
        }
    }

    pub(crate) fn append(&mut self, draft: Draft, key: &SecretKey) -> Envelope {
        let envelope = sign_envelope(draft, key).unwrap();
        self.commit(envelope.clone(), key.public());
        envelope
    }

    /// Erases a payload as a node does, with an erasure event in the stream.
    pub(crate) fn erase(&mut self, number: u64) {
        let erasure = self.erase_without_logging(number);
        self.commit(erasure, sequencer().public());
    }

    /// Signs an erasure that is never appended.
    pub(crate) fn erase_without_logging(&mut self, number: u64) -> Envelope {
        let request = ErasureRequest {
            event_id: EventId::new(Uuid::from_u128(1 << 100 | u128::from(number))),
            agent_key_id: 1,
            reason: "on request".to_owned(),
            requested_by: "administrator".to_owned(),
            at: true_time(self.head() + 1),
        };
        let event = &mut self.events[number as usize - 1];
        let erasure = sign_envelope(erasure::draft(&event.envelope, number, &request), &sequencer()).unwrap();
        event.erasure = Some(erasure.clone());
        event.envelope.payload = event.envelope.payload.erased();
        erasure
    }

    pub(crate) fn head(&self) -> u64 {
        self.events.len() as u64
    }

    /// Returns the stream's head as a monitor would have recorded it.
    pub(crate) fn monitored_head(&self) -> Value {
        let last = &self.event(self.head()).commitment;
        json!({
            "tenant_id": TENANT, "store_id": self.stream.store_id, "sequence_end": last.sequence_end,
            "state_root": last.new_state_root,
        })
    }

    /// An export of all events, without a checkpoint.
    pub(crate) fn export(&self) -> String {
        let mut writer = VersionedExportWriter::new(3, &self.header(self.head()), &[], None).unwrap();
        self.write_events(&mut writer, self.head(), &[]);
        String::from_utf8(writer.finish(self.head()).unwrap().0).unwrap()
    }

    /// A witnessed export of the events up to `end`, which states `head` and proves the later erasure events.
    pub(crate) fn witnessed_export(&self, end: u64, head: u64) -> String {
        let mut evidence = self.checkpoint();
        let inclusions = std::mem::take(&mut evidence.inclusions);
        let checkpoint = json!(evidence).to_string();
        let proofs = self.erasure_proofs(end);
        let version = if proofs.is_empty() { 4 } else { 5 };
        let mut writer =
            VersionedExportWriter::new(version, &self.header(end), &[], Some(&checkpoint)).unwrap();
        self.write_events(&mut writer, end, &inclusions);
        for proof in proofs {
            writer.erasure_proof(&proof.to_string()).unwrap();
        }
        String::from_utf8(writer.finish_signed(head, &sequencer()).unwrap().0).unwrap()
    }

    /// Builds a witnessed bundle that contains a single event.
    pub(crate) fn bundle(&self, number: u64) -> Value {
        let LoggedEvent { envelope, key, commitment, .. } = self.event(number);
        let step = json!({
            "event_id": envelope.event_id, "event_type": envelope.event_type, "hash": event_signing_hash(envelope),
            "public_key": key, "cause": null,
        });
        let manifest = json!({
            "tenant_id": TENANT, "subject": envelope.event_id, "created_at": true_time(self.head()), "key_version": 1,
            "sequencer_keys": {"1": sequencer().public()}, "anchors": [], "steps": [step],
            "commitments": [commitment.to_json()],
        });
        let hash = manifest_hash(&serde_json::value::to_raw_value(&manifest).unwrap()).unwrap();
        let mut bundle = json!({
            "format": "bowline-proof-bundle/3", "manifest": manifest, "signature": sequencer().sign(&hash),
            "events": [self.proven_event_json(number)], "checkpoint": self.checkpoint(),
        });
        let proofs = self.erasure_proofs(number);
        if !proofs.is_empty() {
            bundle["format"] = json!("bowline-proof-bundle/4");
            bundle["erasure_proofs"] = json!(proofs);
        }
        bundle
    }

    /// A witnessed proof of an approval that consists of all events.
    pub(crate) fn approval_proof(&self, approval_id: Uuid) -> Value {
        let events: Value = (1..=self.head()).map(|number| self.proven_event_json(number)).collect();
        let commitments: Value = self.events.iter().map(|event| event.commitment.to_json()).collect();
        json!({
            "format": "bowline-approval-proof/3", "approval_id": approval_id, "events": events, "commitments": commitments,
            "sequencer_keys": {"1": sequencer().public()}, "checkpoint": self.checkpoint(),
        })
    }

    fn commit(&mut self, envelope: Envelope, key: AgentPublicKey) {
        let number = self.head() + 1;
        let leaf = leaf_hash(self.stream, number, &event_signing_hash(&envelope), &envelope.agent_signature);
        let previous = self.events.last().map_or(Hash::ZERO, |event| event.commitment.new_state_root);
        let batch_id = BatchId::new(Uuid::from_u128(number.into()));
        let tree = Tree::new(vec![leaf]);
        let commitment =
            Commitment::seal(batch_id, self.stream, &tree, number, number, previous, true_time(number));
        self.events.push(LoggedEvent { envelope, key, commitment: commitment.unwrap(), erasure: None });
    }

    fn event(&self, number: u64) -> &LoggedEvent {
        &self.events[number as usize - 1]
    }

    fn receipt(&self, number: u64) -> Receipt {
        seal(&self.event(number).envelope, number, shifted(true_time(number), self.receipt_shift_secs))
    }

    fn checkpoint(&self) -> Evidence {
        witnessed_checkpoint(self.events.iter().map(|event| event.commitment.clone()))
    }

    fn erasure_proofs(&self, after: u64) -> Vec<Value> {
        let inclusions = self.checkpoint().inclusions;
        let mut proofs = Vec::new();
        for number in after + 1..=self.head() {
            let LoggedEvent { envelope, commitment, .. } = self.event(number);
            if erasure::is_erasure(envelope) {
                proofs.push(json!({
                    "sequence_number": number, "signing_hash": event_signing_hash(envelope),
                    "agent_signature": envelope.agent_signature, "path": [], "commitment": commitment.to_json(),
                    "inclusion": inclusions[number as usize - 1],
                }));
            }
        }
        proofs
    }

    fn header(&self, sequence_end: u64) -> ExportHeader {
        let key = SequencerKeyRecord {
            key_version: 1,
            sequencer_id: Uuid::nil(),
            public_key: sequencer().public(),
        };
        ExportHeader {
            stream: self.stream,
            sequence_start: 1,
            sequence_end,
            exported_at: true_time(self.head()),
            sequencer_keys: vec![key],
        }
    }

    fn write_events(&self, writer: &mut VersionedExportWriter, end: u64, inclusions: &[Inclusion]) {
        let mut written_keys = BTreeSet::new();
        for number in 1..=end {
            let LoggedEvent { envelope, key, commitment, erasure } = self.event(number);
            let Envelope { source_agent_id: agent_id, agent_key_id, .. } = *envelope;
            if written_keys.insert((agent_id, agent_key_id)) {
                writer
                    .agent_key(&ExportedKey {
                        agent_id,
                        agent_key_id,
                        public_key: *key,
                        ml_dsa_65_public_key: None,
                    })
                    .unwrap();
            }
            if let Some(erasure) = erasure {
                writer.erasure(erasure).unwrap();
            }
            writer.event(envelope, &self.receipt(number)).unwrap();
            writer.commitment(commitment).unwrap();
            if let Some(inclusion) = inclusions.get(number as usize - 1) {
                writer.inclusion(&json!(inclusion).to_string()).unwrap();
            }
        }
    }

    fn proven_event_json(&self, number: u64) -> Value {
        let LoggedEvent { envelope, commitment, erasure, .. } = self.event(number);
        let receipt = self.receipt(number);
        let mut event: Value = envelope.sequenced_json(number, receipt.sequenced_at).parse().unwrap();
        event["receipt"] = receipt.to_json();
        if let Some(erasure) = erasure {
            event["erasure"] = erasure.to_json().parse().unwrap();
        }
        json!({"event": event, "batch_id": commitment.batch_id, "leaf_index": 0, "path": []})
    }
}

/// The policy that the checkpoints of this file meet.
pub(crate) fn witness_policy() -> String {
    format!("log {}\nwitness supplier {}\nquorum supplier\n", log_signer().key(), witness().key())
}

/// Adds a witnessed checkpoint to any bundle, and then signs its receipts again with other times.
pub(crate) fn witnessed_bundle(mut bundle: Value, receipt_shift_secs: i64) -> Value {
    let commitments = bundle["manifest"]["commitments"].as_array().unwrap().iter();
    let evidence =
        witnessed_checkpoint(commitments.map(|json| Commitment::from_json(&json.to_string()).unwrap()));
    bundle["checkpoint"] = json!(evidence);
    for list in ["events", "definitions"] {
        for proven in bundle.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
            let event = &mut proven["event"];
            let envelope = Envelope::parse_stored(&event.to_string()).unwrap();
            let original = Receipt::parse(&event["receipt"].to_string()).unwrap();
            let at = shifted(original.sequenced_at, receipt_shift_secs);
            event["receipt"] = seal(&envelope, original.sequence_number, at).to_json();
            event["sequenced_at"] = json!(at);
        }
    }
    bundle
}

pub(crate) fn true_time(number: u64) -> Timestamp {
    time(number.cast_signed())
}

fn shifted(at: Timestamp, secs: i64) -> Timestamp {
    Timestamp::from_micros(at.micros() + secs * 1_000_000)
}

fn seal(envelope: &Envelope, sequence_number: u64, sequenced_at: Timestamp) -> Receipt {
    let signer = SequencerSigner { sequencer_id: Uuid::nil(), key_version: 1, key: sequencer() };
    let signing_hash = &event_signing_hash(envelope);
    let Envelope { stream, event_id, .. } = *envelope;
    signer.seal_all(&[Placement { stream, event_id, signing_hash, sequence_number, sequenced_at }]).remove(0)
}

/// A cosigned checkpoint of a log that consists of these commitments, with the inclusion proof of each.
fn witnessed_checkpoint(commitments: impl Iterator<Item = Commitment>) -> Evidence {
    let mut frontier = Frontier::default();
    let mut rows = StoredHashes::default();
    let mut inclusions = Vec::new();
    for (index, commitment) in (0..).zip(commitments) {
        let chain_position = commitment.sequence_end;
        inclusions.push(Inclusion { batch_id: commitment.batch_id, chain_position, index, path: Vec::new() });
        let entry = Statement::of(chain_position, commitment).entry().unwrap();
        rows.0.insert(index, frontier.append(&entry).unwrap());
    }
    let head = frontier.head().unwrap();
    for inclusion in &mut inclusions {
        inclusion.path =
            Query::Inclusion { index: inclusion.index, size: head.size }.evaluate(&rows).unwrap();
    }
    let mut note = SignedCheckpoint::sign(ORIGIN, head, &[log_signer()]).unwrap();
    note.cosign(&witness(), COSIGNED_AT_SECS).unwrap();
    Evidence { inclusions, ..Evidence::new(note, log_signer().key().clone(), &sequencer()) }
}

fn log_signer() -> NoteSigner {
    NoteSigner::new(ORIGIN, KeyKind::Log, SecretKey::from_seed([20; 32])).unwrap()
}

fn witness() -> NoteSigner {
    NoteSigner::new("supplier.example/w1", KeyKind::Witness, SecretKey::from_seed([21; 32])).unwrap()
}
