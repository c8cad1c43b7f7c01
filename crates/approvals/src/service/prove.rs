//! Assembles an approval's proof from the event log alone.
//!
//! An event cannot be proven until a commitment covers it. If the caller asks for that, the stream is committed first.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bowline_causation::restores;
use bowline_event_log::{
    CheckpointError, CheckpointKind, CommitError, CommitRange, CommittedEventProof, ProveError, event_json,
};
use bowline_store::{CommitmentOrigin, ReadQuery, StoreError};
use bowline_types::{Code, StreamId};
use bowline_verify::approval::FORMAT;
use bowline_ves::{AgentPublicKey, Hash};
use serde_json::value::RawValue;
use uuid::Uuid;

use super::{ApprovalService, WRITE_ATTEMPTS_MAX};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::entity::{ApprovalStreamEntity as _, approvals_stream};
use crate::instance::Instance;
use crate::proof::{Anchored, ApprovalProofDocument, ProvenEvent};
use crate::tables;

impl ApprovalService {
    /// Returns the proof of an approval that the caller may read. If `commits` is set, any uncommitted events are
    /// committed first.
    ///
    /// # Errors
    /// The approval does not exist, an event is not yet committed, or the store failed.
    pub async fn prove(
        &self,
        caller: &Caller,
        id: Uuid,
        commits: bool,
    ) -> Result<ApprovalProofDocument, ApprovalApiError> {
        // This fails unless the caller may read the request.
        self.instance(caller, id).await?;
        let stream = approvals_stream(caller.tenant_id);
        let events = self.line().with_receipts(self.history(caller.tenant_id, id).await?).await?;
        let mut commitments = BTreeMap::new();
        let mut anchors = Vec::new();
        let mut proven = Vec::with_capacity(events.len());
        let numbers: Vec<u64> = events.iter().map(|event| event.receipt.sequence_number).collect();
        for (event, answer) in events.iter().zip(self.inclusion_proofs(stream, &numbers, commits).await?) {
            let number = answer.sequence_number;
            let batch_id = answer.commitment.batch_id;
            proven.push(ProvenEvent {
                event: raw_json(event_json(event, true))?,
                batch_id,
                leaf_index: answer.proof.leaf_index,
                path: answer.proof.path,
            });
            if let Entry::Vacant(entry) = commitments.entry(batch_id) {
                entry.insert(raw_json(answer.commitment.to_json().to_string())?);
                let covering = self.line().store.commitment_covering(stream, number).await?;
                let mark = covering.filter(|found| found.commitment.batch_id == batch_id);
                anchors.extend(mark.and_then(|found| found.anchor).map(|mark| Anchored {
                    batch_id,
                    merkle_root: answer.commitment.merkle_root,
                    chain_id: mark.chain_id,
                    tx_hash: mark.tx_hash,
                    block_number: mark.block_number,
                }));
            }
        }
        let keys = self.line().store.sequencer_keys().await?;
        let keys = keys
            .iter()
            .filter_map(|key| Some((key.key_version, AgentPublicKey::from_bytes(&key.public_key).ok()?)));
        let restores = restores::relevant_records(self.line().store.as_ref(), &events).await?;
        Ok(ApprovalProofDocument {
            format: FORMAT.to_owned(),
            approval_id: id,
            events: proven,
            commitments: commitments.into_values().collect(),
            anchors,
            restores,
            sequencer_keys: keys.collect(),
            checkpoint: None,
        })
    }

    /// Adds a checkpoint that includes the proof's commitments.
    pub(crate) async fn with_checkpoint(
        &self,
        proof: ApprovalProofDocument,
        kind: Option<CheckpointKind>,
    ) -> Result<ApprovalProofDocument, ApprovalApiError> {
        let Some(kind) = kind else { return Ok(proof) };
        let batches: BTreeSet<_> = proof.events.iter().map(|event| event.batch_id).collect();
        match self
            .line()
            .checkpoints
            .prove(&Vec::from_iter(batches), kind)
            .await
            .map_err(CheckpointError::into_response)
        {
            Ok(checkpoint) => Ok(ApprovalProofDocument { checkpoint: Some(checkpoint), ..proof }),
            Err(Ok((code, message))) => Err(ApprovalApiError::new(
                if code == Code::SubsystemDisabled { 501 } else { 503 },
                code.as_str(),
                message,
            )),
            Err(Err(error)) => Err(error.into()),
        }
    }

    /// Returns the event with this sequence number and its inclusion proof, if it belongs to an approval that the
    /// caller may read.
    pub(crate) async fn prove_event(
        &self,
        caller: &Caller,
        number: u64,
    ) -> Result<(Box<RawValue>, CommittedEventProof), ApprovalApiError> {
        let unknown = || ApprovalApiError::not_found("approval event");
        let stream = approvals_stream(caller.tenant_id);
        let mut events = self.line().reader.read(ReadQuery::from(stream, number, 1)).await?.events;
        events.retain(|event| {
            event.receipt.sequence_number == number && event.envelope.entity_type == Instance::TYPE
        });
        let id = events.first().and_then(|event| event.envelope.entity_id.parse::<Uuid>().ok());
        self.instance(caller, id.ok_or_else(unknown)?).await?;
        let answer = self.inclusion_proofs(stream, &[number], false).await?.pop().ok_or_else(unknown)?;
        let events = self.line().with_receipts(events).await?;
        let event = events.first().ok_or_else(unknown)?;
        Ok((raw_json(event_json(event, true))?, answer))
    }

    /// Finds a decided approval by its fingerprint, if the caller may read it. An approval that has since been reopened
    /// is not found.
    pub(crate) async fn find_by_fingerprint(
        &self,
        caller: &Caller,
        fingerprint: Hash,
    ) -> Result<Instance, ApprovalApiError> {
        let unknown = || ApprovalApiError::not_found("proof");
        let found = tables::find_by_fingerprint(&self.0.engine, caller.tenant_id, fingerprint).await?;
        let instance = self.instance(caller, found.ok_or_else(unknown)?).await?;
        let is_of_it = instance.outcome().is_some() && instance.fingerprint() == fingerprint;
        if is_of_it { Ok(instance) } else { Err(unknown()) }
    }

    async fn inclusion_proofs(
        &self,
        stream: StreamId,
        numbers: &[u64],
        commits: bool,
    ) -> Result<Vec<CommittedEventProof>, ApprovalApiError> {
        let commitments = &self.line().commitments;
        for _ in 0..WRITE_ATTEMPTS_MAX {
            match commitments.prove_all(stream, numbers).await {
                Ok(answers) => return Ok(answers),
                Err(ProveError::Store(error)) => return Err(error.into()),
                Err(ProveError::NotCommitted(_)) if commits => {}
                Err(error @ ProveError::NotCommitted(_)) => {
                    let message = format!(
                        "{error}; `POST /api/v1/compliance-proofs/instance/ID` commits the stream first"
                    );
                    return Err(ApprovalApiError::new(409, "NOT_COMMITTED", message));
                }
                Err(error) => return Err(ApprovalApiError::new(500, "INTERNAL_ERROR", error.to_string())),
            }
            match commitments.commit(stream, CommitRange::default(), CommitmentOrigin::Automatic).await {
                // The next attempt also finds commitments that were made concurrently.
                Ok(_) | Err(CommitError::NothingToCommit { .. } | CommitError::Raced) => {}
                Err(CommitError::Store(error)) => return Err(error.into()),
                Err(error) => return Err(ApprovalApiError::new(500, "INTERNAL_ERROR", error.to_string())),
            }
        }
        Err(ApprovalApiError::new(
            503,
            Code::ServiceUnavailable.as_str(),
            "the stream is being committed; try again",
        ))
    }
}

/// Wraps JSON text so that it is serialized verbatim.
fn raw_json(text: String) -> Result<Box<RawValue>, StoreError> {
    RawValue::from_string(text).map_err(|error| StoreError::Internal(error.to_string()))
}
