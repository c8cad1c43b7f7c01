//! Proves that an erasure event is itself in the checkpoint log.
//!
//! A signed erasure alone would let the operator hide a payload from one reader, and show it to all others. Nothing here
//! commits a stream or waits for a checkpoint.

use std::ops::RangeInclusive;

use bowline_store::{EntityFilter, ReadQuery, StoreError, StoredEvent};
use bowline_types::{BatchId, StreamId};
use bowline_ves::{Hash, Signature, erasure};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::{RawValue, to_raw_value};

use crate::{CheckpointLog, CommittedEventProof, EventLogHandle, ProveError};

/// Erasure events per page. Their proofs take about 2 KiB each.
const PAGE_EVENTS: usize = 100;

/// The inclusion proof of an erasure event in its commitment.
#[derive(Debug)]
pub struct ErasureProof {
    signing_hash: Hash,
    agent_signature: Signature,
    event_proof: CommittedEventProof,
}

/// Reads, in pages, the erasure events that concern a range and come after it.
#[derive(Debug)]
pub struct RangeErasureEventReader {
    stream: StreamId,
    range: RangeInclusive<u64>,
    next: Option<u64>,
    last: u64,
}

#[derive(Deserialize)]
struct ErasedEvent {
    sequence_number: u64,
}

impl ErasureProof {
    /// Creates the proof for an erasure event from the event and its inclusion proof.
    pub fn new(event: &StoredEvent, event_proof: CommittedEventProof) -> Self {
        Self {
            signing_hash: event.signing_hash,
            agent_signature: event.envelope.agent_signature,
            event_proof,
        }
    }

    /// The proofs of committed erasure events of one stream.
    pub(crate) async fn prove_all(
        line: &EventLogHandle,
        stream: StreamId,
        events: &[StoredEvent],
    ) -> Result<Vec<Self>, StoreError> {
        let numbers: Vec<u64> = events.iter().map(|event| event.receipt.sequence_number).collect();
        let answers = match line.commitments.prove_all(stream, &numbers).await {
            Ok(answers) => answers,
            Err(ProveError::Store(error)) => return Err(error),
            Err(error) => return Err(StoreError::Internal(format!("cannot prove an erasure: {error}"))),
        };
        Ok(events.iter().zip(answers).map(|(event, event_proof)| Self::new(event, event_proof)).collect())
    }

    /// The commitment that the checkpoint must include.
    pub fn batch_id(&self) -> BatchId {
        self.event_proof.commitment.batch_id
    }

    /// Renders the proof in the form used in exported files, against the log's checkpoint of `size` entries.
    pub async fn to_json(&self, log: &dyn CheckpointLog, size: u64) -> Result<Box<RawValue>, StoreError> {
        let inclusion = log.inclusion_proof(self.batch_id(), size).await?;
        let proof = json!({
            "sequence_number": self.event_proof.sequence_number,
            "signing_hash": self.signing_hash,
            "agent_signature": self.agent_signature,
            "path": self.event_proof.proof.path,
            "commitment": self.event_proof.commitment.to_json(),
            "inclusion": inclusion,
        });
        to_raw_value(&proof).map_err(|error| StoreError::Internal(error.to_string()))
    }
}

impl RangeErasureEventReader {
    /// Searches the stream from the end of `range` up to the event `last`.
    pub fn new(stream: StreamId, range: RangeInclusive<u64>, last: u64) -> Self {
        let next = (*range.end() < last).then(|| range.end() + 1);
        Self { stream, range, next, last }
    }

    /// Returns the next page of events, which may be empty, or `None` after the last page.
    pub async fn next_page(&mut self, line: &EventLogHandle) -> Result<Option<Vec<StoredEvent>>, StoreError> {
        let Some(from) = self.next else { return Ok(None) };
        let mut query = ReadQuery::from(self.stream, from, PAGE_EVENTS);
        query.to = Some(self.last);
        query.entity = Some(EntityFilter { entity_type: erasure::ENTITY_TYPE.to_owned(), entity_id: None });
        let mut page = line.reader.read(query).await?;
        self.next = page.next;
        page.events.retain(|event| self.concerns_range(event));
        Ok(Some(page.events))
    }

    fn concerns_range(&self, event: &StoredEvent) -> bool {
        let erased = serde_json::from_str::<ErasedEvent>(event.envelope.payload.text());
        erasure::is_erasure(&event.envelope)
            && erased.is_ok_and(|erased| self.range.contains(&erased.sequence_number))
    }
}
