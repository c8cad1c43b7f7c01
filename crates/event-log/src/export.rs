//! Writes a range of a stream as an export, one page at a time, for the gateway and the archive.
//!
//! If an erasure during the export is signed with a key that the header lacks, the export fails and can be repeated.

use std::collections::HashSet;
use std::fmt;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};

use bowline_store::{AgentKeyIdentifier, ReadQuery, StoreError, StoredEvent, key_bundles, key_successions};
use bowline_tlog::Evidence;
use bowline_types::{AgentId, StreamId};
use bowline_ves::erasure::{self, ErasureError};
use bowline_ves::{
    AgentPublicKey, Envelope, ExportHeader, ExportWriter, ExportedKey, SequencerKeyRecord, SequencerSigner,
};

use crate::export_chain::CommitmentChainReader;
use crate::{CheckpointLog, ErasureProof, ErasureRecords, EventLogHandle, RangeErasureEventReader};

/// The limits of one chunk of the export. They equal those of the HTTP server's long responses.
const CHUNK_ITEMS_MAX: usize = 500;
const CHUNK_BYTES_MAX: usize = 256 << 10;

/// An export in progress.
pub struct StreamExport {
    line: EventLogHandle,
    /// The signer of receipts. It is fixed for the whole file, because the header cannot list a later key.
    signer: Arc<SequencerSigner>,
    /// The keys that may have signed erasures in this file.
    erasure_keys: Vec<AgentPublicKey>,
    stream: StreamId,
    /// The sequence number of the first event of the next chunk.
    next: u64,
    end: u64,
    head: u64,
    sink: ExportChunkBuffer,
    /// `None` after the last line or an error.
    writer: Option<ExportWriter<ExportChunkBuffer>>,
    chain: CommitmentChainReader,
    known_keys: HashSet<(AgentId, u32)>,
    /// The log and the size of the file's checkpoint, if it has one.
    checkpoint: Option<(Arc<dyn CheckpointLog>, u64)>,
    /// The erasure events whose proofs follow the last event, or `None` if none remain.
    later_erasures: Option<RangeErasureEventReader>,
}

/// The checkpoint of an export.
#[derive(Debug)]
pub struct ExportCheckpoint {
    /// The log.
    pub log: Arc<dyn CheckpointLog>,
    /// The checkpoint, which MUST include the commitments of the range and of the events up to
    /// `last_erasure`.
    pub evidence: Evidence,
    /// The number of the last erasure event to prove, if one comes after the range.
    pub last_erasure: Option<u64>,
}

impl fmt::Debug for StreamExport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Export").finish_non_exhaustive()
    }
}

/// Why an export failed.
#[derive(Debug, thiserror::Error)]
enum ExportWriteFailure {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Write(#[from] io::Error),
    #[error("the receipt of event {0} was not signed")]
    Unsigned(u64),
    #[error("the stored key {1} of agent {0} is missing or invalid")]
    Key(AgentId, u32),
    #[error("event {0} is missing")]
    Missing(u64),
}

impl From<ExportWriteFailure> for StoreError {
    fn from(broken: ExportWriteFailure) -> Self {
        match broken {
            ExportWriteFailure::Store(error) => error,
            defect => Self::Internal(defect.to_string()),
        }
    }
}

impl StreamExport {
    /// Starts the export of `range`, which must end at or before `head`, the stream's last sequence number.
    pub async fn begin(
        line: EventLogHandle,
        stream: StreamId,
        range: RangeInclusive<u64>,
        head: u64,
    ) -> Result<Self, StoreError> {
        Self::begin_with_checkpoint(line, stream, range, head, None).await
    }

    /// Like [`Self::begin`], with an optional checkpoint.
    pub async fn begin_with_checkpoint(
        line: EventLogHandle,
        stream: StreamId,
        range: RangeInclusive<u64>,
        head: u64,
        checkpoint: Option<ExportCheckpoint>,
    ) -> Result<Self, StoreError> {
        let signer = line.current_signer();
        let engine = line.store.engine();
        let sink = ExportChunkBuffer::default();
        let next = *range.start();
        let end = *range.end();
        let mut sequencer_keys = Vec::new();
        for key in line.store.sequencer_keys().await? {
            let public_key = AgentPublicKey::from_bytes(&key.public_key).map_err(StoreError::damaged)?;
            sequencer_keys.push(SequencerKeyRecord {
                key_version: key.key_version,
                sequencer_id: key.sequencer_id,
                public_key,
            });
        }
        let exported_at = line.clock.now();
        let header =
            ExportHeader { stream, sequence_start: next, sequence_end: end, exported_at, sequencer_keys };
        let successions = key_successions::list(&engine).await?;
        let last_erasure = checkpoint.as_ref().and_then(|checkpoint| checkpoint.last_erasure);
        let later_erasures =
            last_erasure.map(|last| RangeErasureEventReader::new(stream, range.clone(), last));
        let chain = CommitmentChainReader::open(Arc::clone(&line.store), stream, range).await?;
        let erasure_keys = header.sequencer_keys.iter().map(|key| key.public_key).collect();
        let evidence =
            checkpoint.as_ref().map(|checkpoint| serde_json::json!(checkpoint.evidence).to_string());
        let writer = ExportWriter::new(sink.clone(), &header, &successions, evidence.as_deref());
        let writer = Some(writer.map_err(ExportWriteFailure::from)?);
        let known_keys = HashSet::new();
        let checkpoint = checkpoint.map(|checkpoint| (checkpoint.log, checkpoint.evidence.note.head().size));
        Ok(Self {
            line,
            signer,
            erasure_keys,
            stream,
            next,
            end,
            head,
            sink,
            writer,
            chain,
            known_keys,
            checkpoint,
            later_erasures,
        })
    }

    /// The next whole lines of the file; `None` after the last. An export cannot continue after an error.
    pub async fn next_chunk(&mut self) -> Result<Option<Vec<u8>>, StoreError> {
        let Some(mut writer) = self.writer.take() else { return Ok(None) };
        if self.next <= self.end {
            Box::pin(self.write_events(&mut writer)).await?;
        } else {
            Box::pin(self.write_erasure_proofs(&mut writer)).await?;
        }
        if self.next > self.end && self.later_erasures.is_none() {
            writer.finish(self.head, &self.signer.key).map_err(ExportWriteFailure::from)?;
        } else {
            self.writer = Some(writer);
        }
        Ok(Some(self.sink.take()))
    }

    /// Whether the export has no more chunks.
    pub fn is_finished(&self) -> bool {
        self.writer.is_none()
    }

    /// Writes the next page of events, with the keys and commitments that accompany them.
    async fn write_events(
        &mut self,
        writer: &mut ExportWriter<ExportChunkBuffer>,
    ) -> Result<(), ExportWriteFailure> {
        let mut query = ReadQuery::from(self.stream, self.next, CHUNK_ITEMS_MAX);
        query.to = Some(self.end);
        query.bytes_max = CHUNK_BYTES_MAX;
        let events = self.line.reader.read(query).await?.events;
        let events = EventLogHandle::with_receipts_signed_by(Arc::clone(&self.signer), events).await?;
        let last = events.last().ok_or(ExportWriteFailure::Missing(self.next))?;
        self.next = last.receipt.sequence_number + 1;
        let signatures = key_bundles::signatures(&self.line.store.engine(), &events).await?;
        let records = ErasureRecords::load_for_verifiers(self.line.store.as_ref(), &events).await?;
        for event in &events {
            self.write_key(writer, event).await?;
            let number = event.receipt.sequence_number;
            let receipt = event.receipt.to_signed().ok_or(ExportWriteFailure::Unsigned(number))?;
            if let Some(record) = records.get(event) {
                writer.erasure(&self.verified_erasure(record, event)?)?;
            }
            writer.event(&event.envelope, &receipt, signatures.get(&event.signing_hash))?;
            while let Some(commitment) = self.chain.next_after_event(number).await? {
                writer.commitment(&commitment)?;
                if let Some((log, size)) = &self.checkpoint {
                    writer.inclusion(
                        &serde_json::json!(log.inclusion_proof(commitment.batch_id, *size).await?)
                            .to_string(),
                    )?;
                }
            }
        }
        Ok(())
    }

    /// Writes the next non-empty page of erasure proofs, so that no chunk is empty.
    async fn write_erasure_proofs(
        &mut self,
        writer: &mut ExportWriter<ExportChunkBuffer>,
    ) -> Result<(), ExportWriteFailure> {
        let (Some(mut erasures), Some((log, size))) = (self.later_erasures.take(), &self.checkpoint) else {
            return Ok(());
        };
        while let Some(events) = erasures.next_page(&self.line).await? {
            for proof in ErasureProof::prove_all(&self.line, self.stream, &events).await? {
                writer.erasure_proof(proof.to_json(log.as_ref(), *size).await?.get())?;
            }
            if !events.is_empty() {
                self.later_erasures = Some(erasures);
                break;
            }
        }
        Ok(())
    }

    /// Verifies an erasure record before it is written. The archive replaces its only copy with this export,
    /// so the export must not contain an invalid erasure.
    fn verified_erasure(&self, record: &str, event: &StoredEvent) -> Result<Envelope, StoreError> {
        let number = event.receipt.sequence_number;
        match erasure::verify(record, &event.envelope, number, &self.erasure_keys) {
            Ok(_) => Envelope::parse(record).map_err(StoreError::damaged),
            Err(ErasureError::Signature) => Err(StoreError::Unavailable(format!(
                "event {number} was erased during the export, or no registered key signed its erasure"
            ))),
            Err(error) => Err(StoreError::damaged(format!("event {number}: {error}"))),
        }
    }

    async fn write_key(
        &mut self,
        writer: &mut ExportWriter<ExportChunkBuffer>,
        event: &StoredEvent,
    ) -> Result<(), ExportWriteFailure> {
        let agent_id = event.envelope.source_agent_id;
        let agent_key_id = event.envelope.agent_key_id;
        if !self.known_keys.insert((agent_id, agent_key_id)) {
            return Ok(());
        }
        let record = self.line.store.agent_key(self.stream.tenant_id, agent_id, agent_key_id).await?;
        let public_key = record.and_then(|record| AgentPublicKey::from_bytes(&record.public_key).ok());
        let public_key = public_key.ok_or(ExportWriteFailure::Key(agent_id, agent_key_id))?;
        let name = AgentKeyIdentifier { tenant_id: self.stream.tenant_id, agent_id, key_id: agent_key_id };
        let ml_dsa_65_public_key = match event.envelope.is_hybrid() {
            true => key_bundles::ml_dsa_key(&self.line.store.engine(), name).await?,
            false => None,
        };
        writer.agent_key(&ExportedKey { agent_id, agent_key_id, public_key, ml_dsa_65_public_key })?;
        Ok(())
    }
}

/// Buffers the writer's lines until the page is sent.
#[derive(Debug, Clone, Default)]
struct ExportChunkBuffer(Arc<Mutex<Vec<u8>>>);

impl ExportChunkBuffer {
    fn take(&self) -> Vec<u8> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Write for ExportChunkBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
