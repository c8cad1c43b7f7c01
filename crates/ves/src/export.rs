//! Writes a range of a stream as a self-contained file that anyone can verify offline.
//!
//! The file is UTF-8, with one JSON object per line and each line terminated by a line feed:
//!
//! 1. `{"bowline_export":5, tenant_id, store_id, sequence_start, sequence_end, event_count, exported_at,
//!    sequencer_keys:[{key_version, sequencer_id, public_key}], key_successions}`
//! 2. optionally, `{"checkpoint":{…}}`
//! 3. `{"agent_key":{agent_id, agent_key_id, public_key}}`, anywhere before the first event that uses the key
//! 4. `{"event":{…},"receipt":{…}}`, in sequence order with no gaps; `{"erasure":{…}}` precedes an erased event
//! 5. `{"commitment":{…}}`, directly after the last event that it covers, and only if the file has all of its
//!    events. A correction follows its predecessor in the chain. With a checkpoint, `{"inclusion":{…}}` follows
//! 6. with a checkpoint, `{"erasure_proof":{…}}` for each erasure event that comes after the range
//! 7. `{"end":{event_count, head_sequence, content_hash, signature}}`, where the hash is the SHA-256 of all
//!    preceding bytes, and the signature is the sequencer's
//!
//! This crate passes the checkpoint and its proofs through without verifying them.
//!
//! The writer rejects lines that would make the file unverifiable: a gap, a repeated sequence number, a
//! misplaced commitment, or an end line before the last event.

use std::io::{self, Write};

use bowline_types::{AgentId, StoreId, StreamId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use crate::commitment::Commitment;
use crate::envelope::Envelope;
use crate::hash::{Hash, Signature};
use crate::hybrid::{MlDsaPublicKey, MlDsaSignature};
use crate::keys::{AgentPublicKey, SecretKey};
use crate::receipt::Receipt;
use crate::succession::KeySuccession;

/// The version of new files. The verifier also reads all lower ones.
pub const EXPORT_VERSION: u32 = 5;

/// The first version with hybrid signatures.
pub(crate) const HYBRID_EXPORT_VERSION: u32 = 2;
/// The first version with erasures and key successions.
pub(crate) const EXPORT_VERSION_3: u32 = 3;
/// The first version with a checkpoint and a signed end line.
pub(crate) const CHECKPOINT_EXPORT_VERSION: u32 = 4;
/// The first version with erasure proofs.
pub(crate) const ERASURE_PROOF_EXPORT_VERSION: u32 = 5;

/// One of the sequencer's public keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SequencerKeyRecord {
    /// The key's version, starting at 1.
    pub key_version: u32,
    /// The sequencer that owns the key.
    pub sequencer_id: Uuid,
    /// The 32-byte public key, serialized as `0x`-prefixed hex.
    pub public_key: AgentPublicKey,
}

/// The content of an `agent_key` line, with or without a hybrid key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExportedKey {
    /// The agent that owns the key.
    pub agent_id: AgentId,
    /// The key's ID.
    pub agent_key_id: u32,
    /// The Ed25519 key.
    pub public_key: AgentPublicKey,
    /// The other half of a hybrid key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ml_dsa_65_public_key: Option<MlDsaPublicKey>,
}

/// The first line of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportHeader {
    /// Tenant and store.
    pub stream: StreamId,
    /// The first sequence number in the file, at least 1.
    pub sequence_start: u64,
    /// Last sequence number; `sequence_start - 1` if the file has no events.
    pub sequence_end: u64,
    /// The time at which the file was written.
    pub exported_at: Timestamp,
    /// Every key that signed a receipt in the file.
    pub sequencer_keys: Vec<SequencerKeyRecord>,
}

impl ExportHeader {
    /// Returns `sequence_end - sequence_start + 1`, or `None` if the range is invalid.
    pub fn event_count(&self) -> Option<u64> {
        let count = self.sequence_end.checked_add(1)?.checked_sub(self.sequence_start)?;
        (self.sequence_start > 0).then_some(count)
    }
}

/// The wire format of the header line.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WireExportHeader {
    pub(crate) bowline_export: u32,
    pub(crate) tenant_id: TenantId,
    pub(crate) store_id: StoreId,
    pub(crate) sequence_start: u64,
    pub(crate) sequence_end: u64,
    pub(crate) event_count: u64,
    pub(crate) exported_at: Timestamp,
    pub(crate) sequencer_keys: Vec<SequencerKeyRecord>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) key_successions: Option<Vec<KeySuccession>>,
}

/// The wire format of the end line's object.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct WireExportEnd {
    pub(crate) event_count: u64,
    pub(crate) head_sequence: u64,
    pub(crate) content_hash: Hash,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) signature: Option<Signature>,
}

impl WireExportEnd {
    /// Returns the hash that the sequencer signs.
    pub(crate) fn signing_hash(&self) -> [u8; 32] {
        let hasher = Sha256::new_with_prefix("BOWLINE_EXPORT_V1").chain_update(self.content_hash.as_bytes());
        hasher.chain_update(self.head_sequence.to_be_bytes()).finalize().into()
    }
}

/// Writes an export line by line. Errors from the sink are propagated. Incorrect use returns `InvalidInput`
/// and writes nothing.
pub struct ExportWriter<W> {
    sink: W,
    has_checkpoint: bool,
    content_hasher: Sha256,
    stream: StreamId,
    sequence_start: u64,
    sequence_end: u64,
    /// The sequence number that the next event must have.
    next_sequence: u64,
    /// The sequence number after the last commitment, or 0 if there is none yet.
    committed_next: u64,
    line: Vec<u8>,
}

impl<W: Write> ExportWriter<W> {
    /// Starts a file with its header, and with `checkpoint`, which is one line of JSON.
    pub fn new(
        sink: W,
        header: &ExportHeader,
        successions: &[KeySuccession],
        checkpoint: Option<&str>,
    ) -> io::Result<Self> {
        let event_count =
            header.event_count().ok_or_else(|| invalid_input("the header's range is invalid"))?;
        let mut writer = Self {
            sink,
            has_checkpoint: checkpoint.is_some(),
            content_hasher: Sha256::new(),
            stream: header.stream,
            sequence_start: header.sequence_start,
            sequence_end: header.sequence_end,
            next_sequence: header.sequence_start,
            committed_next: 0,
            line: Vec::new(),
        };
        serde_json::to_writer(
            &mut writer.line,
            &WireExportHeader {
                bowline_export: EXPORT_VERSION,
                tenant_id: header.stream.tenant_id,
                store_id: header.stream.store_id,
                sequence_start: header.sequence_start,
                sequence_end: header.sequence_end,
                event_count,
                exported_at: header.exported_at,
                sequencer_keys: header.sequencer_keys.clone(),
                key_successions: Some(successions.to_vec()),
            },
        )?;
        writer.write_line()?;
        if let Some(checkpoint) = checkpoint {
            write!(writer.line, "{{\"checkpoint\":{checkpoint}}}")?;
            writer.write_line()?;
        }
        Ok(writer)
    }

    /// Writes an agent's key; must come before the first event that names it.
    pub fn agent_key(&mut self, key: &ExportedKey) -> io::Result<()> {
        self.line.extend_from_slice(b"{\"agent_key\":");
        serde_json::to_writer(&mut self.line, key)?;
        self.line.push(b'}');
        self.write_line()
    }

    /// Writes the erasure event of the next event.
    pub fn erasure(&mut self, erasure: &Envelope) -> io::Result<()> {
        if self.next_sequence > self.sequence_end {
            return Err(invalid_input("an erasure requires a following event"));
        }
        write!(self.line, "{{\"erasure\":{}}}", erasure.to_json())?;
        self.write_line()
    }

    /// Writes the next event with its receipt, and with the second signature of a hybrid event.
    pub fn event(
        &mut self,
        envelope: &Envelope,
        receipt: &Receipt,
        ml_dsa: Option<&MlDsaSignature>,
    ) -> io::Result<()> {
        if envelope.is_hybrid() != ml_dsa.is_some() {
            return Err(invalid_input("exactly the hybrid events have an ML-DSA signature"));
        }
        if receipt.sequence_number != self.next_sequence || self.next_sequence > self.sequence_end {
            return Err(invalid_input("the event is not the next one of the range"));
        }
        if envelope.stream != self.stream || envelope.event_id != receipt.event_id {
            return Err(invalid_input("the event and receipt do not match"));
        }
        self.line.extend_from_slice(b"{\"event\":");
        if let Some(signature) = ml_dsa {
            let mut json = envelope.sequenced_json(receipt.sequence_number, receipt.sequenced_at);
            signature.attach(&mut json, envelope);
            self.line.extend_from_slice(json.as_bytes());
        } else {
            envelope.write_sequenced_json(&mut self.line, receipt.sequence_number, receipt.sequenced_at);
        }
        self.line.extend_from_slice(b",\"receipt\":");
        serde_json::to_writer(&mut self.line, receipt)?;
        self.line.push(b'}');
        self.next_sequence += 1;
        self.write_line()
    }

    /// Writes a commitment. Its last event must be the one just written, and its first event must be in the
    /// file. A correction only needs to end at or before the last event written.
    pub fn commitment(&mut self, commitment: &Commitment) -> io::Result<()> {
        let start = commitment.sequence_start;
        let in_place = match commitment.corrects {
            Some(_) => commitment.sequence_end < self.next_sequence,
            None => {
                start >= self.sequence_start
                    && commitment.sequence_end.checked_add(1) == Some(self.next_sequence)
                    && (self.committed_next == 0 || start == self.committed_next)
            }
        };
        if !in_place || commitment.stream != self.stream {
            return Err(invalid_input("the commitment does not end at the last event or leaves a gap"));
        }
        if commitment.corrects.is_none() {
            self.committed_next = self.next_sequence;
        }
        self.line.extend_from_slice(b"{\"commitment\":");
        serde_json::to_writer(&mut self.line, commitment)?;
        self.line.push(b'}');
        self.write_line()
    }

    /// Writes the proof that the checkpoint includes the commitment that was just written, as one line of JSON.
    pub fn inclusion(&mut self, inclusion: &str) -> io::Result<()> {
        if !self.has_checkpoint {
            return Err(invalid_input("an inclusion proof requires a checkpoint"));
        }
        write!(self.line, "{{\"inclusion\":{inclusion}}}")?;
        self.write_line()
    }

    /// Writes the proof that the checkpoint includes an erasure event after the range, as one line of JSON.
    pub fn erasure_proof(&mut self, proof: &str) -> io::Result<()> {
        if !self.has_checkpoint || self.next_sequence <= self.sequence_end {
            return Err(invalid_input("an erasure proof requires a checkpoint, and follows the last event"));
        }
        write!(self.line, "{{\"erasure_proof\":{proof}}}")?;
        self.write_line()
    }

    /// Writes the end line and flushes. `head_sequence` is the stream's last sequence number at the time of
    /// the export, and `key` must be listed in the header. Returns the sink and the content hash.
    pub fn finish(mut self, head_sequence: u64, key: &SecretKey) -> io::Result<(W, Hash)> {
        if self.next_sequence != self.sequence_end + 1 {
            return Err(invalid_input("events of the range are missing"));
        }
        let content_hash = Hash::new(self.content_hasher.clone().finalize().into());
        let event_count = self.next_sequence - self.sequence_start;
        self.line.extend_from_slice(b"{\"end\":");
        let mut end = WireExportEnd { event_count, head_sequence, content_hash, signature: None };
        end.signature = Some(key.sign(&end.signing_hash()));
        serde_json::to_writer(&mut self.line, &end)?;
        self.line.push(b'}');
        self.write_line()?;
        self.sink.flush()?;
        Ok((self.sink, content_hash))
    }

    fn write_line(&mut self) -> io::Result<()> {
        self.line.push(b'\n');
        self.content_hasher.update(&self.line);
        self.sink.write_all(&self.line)?;
        self.line.clear();
        Ok(())
    }
}

fn invalid_input(problem: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, problem)
}
