//! Builds the proof bundle of a story.
//!
//! Uncommitted events are committed first if the caller has write permission. A bundle is verified before it
//! is returned.

use std::collections::BTreeSet;
use std::sync::Arc;

use bowline_causation::{names, restores};
use bowline_event_log::{
    CheckpointKind, CommitError, CommitRange, CommittedEventProof, ErasureProof, ErasureRecords,
    EventLogHandle, ProveError,
};
use bowline_http::ApiError;
use bowline_store::{CommitmentOrigin, StoredEvent};
use bowline_types::Code;
use bowline_verify::bundle::{Anchor, Bundle, FORMAT, Manifest, ManifestStep, ProvenEvent, manifest_hash};
use bowline_ves::{AgentPublicKey, Envelope};
use serde_json::value::{RawValue, to_raw_value};

use crate::definitions;
use crate::story::{PAYLOAD_BYTES_MAX, STEPS_MAX, Story};

/// Maximum number of commitments created to cover one event, which may be far past the last commitment.
const COMMITS_MAX: usize = 16;

/// What a bundle contains in addition to its steps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProofBundleKind {
    /// The relevant definitions and restore records.
    Story,
    /// Neither definitions nor restore records, because the enclosing audit file contains both.
    Excerpt,
}

/// Builds and verifies a story's bundle, and returns it as JSON.
pub(crate) async fn prove(
    line: &EventLogHandle,
    story: Story,
    may_commit: bool,
    checkpoint: Option<CheckpointKind>,
) -> Result<String, ApiError> {
    if let Some(first) = story.orphan() {
        return Err(imported_event_error(first));
    }
    if !story.is_complete {
        let mib = PAYLOAD_BYTES_MAX >> 20;
        return Err(ApiError::field(
            "id",
            format!("has a story of more than {STEPS_MAX} steps or {mib} MiB; prove a later step"),
        ));
    }
    let text = assemble(line, story, ProofBundleKind::Story, may_commit, checkpoint).await?;
    bowline_runtime::compute(move || bowline_verify::bundle::verify(&text, &[]).map(|_| text))
        .await
        .map_err(internal_error)?
        .map_err(internal_error)
}

/// Builds a bundle from arbitrary steps without verifying it.
pub(crate) async fn assemble(
    line: &EventLogHandle,
    story: Story,
    extent: ProofBundleKind,
    may_commit: bool,
    checkpoint: Option<CheckpointKind>,
) -> Result<String, ApiError> {
    let signer = line.current_signer();
    let keys = line.store.sequencer_keys().await?.into_iter();
    let keys =
        keys.map(|key| AgentPublicKey::from_bytes(&key.public_key).map(|public| (key.key_version, public)));
    let (mut stored, mut causes): (Vec<_>, Vec<_>) = story.steps.into_iter().unzip();
    let step_count = stored.len();
    let mut definitions = Vec::new();
    let mut restores = Vec::new();
    if extent == ProofBundleKind::Story {
        definitions = definitions::for_calls(line, &stored).await?;
        restores = restores::relevant_records(line.store.as_ref(), &stored).await?;
    }
    let mut manifest = Manifest {
        tenant_id: story.tenant_id,
        subject: story.subject,
        created_at: line.clock.now(),
        key_version: signer.key_version,
        sequencer_keys: keys.collect::<Result<_, _>>().map_err(internal_error)?,
        steps: Vec::new(),
        definitions: Vec::new(),
        commitments: Vec::new(),
        anchors: Vec::new(),
        restores,
    };
    // A definition is proven like a step, and is moved to its own list afterwards.
    stored.extend(definitions);
    causes.resize(stored.len(), None);
    let mut erasure_proofs = Vec::new();
    let mut events = Vec::new();
    let mut batches = BTreeSet::new();
    for (mut event, cause) in
        EventLogHandle::with_receipts_signed_by(Arc::clone(&signer), stored).await?.into_iter().zip(causes)
    {
        let CommittedEventProof { commitment, proof, .. } = inclusion_proof(line, &event, may_commit).await?;
        let batch_id = commitment.batch_id;
        if batches.insert(batch_id) {
            manifest.commitments.push(to_raw_value(&commitment.to_json()).map_err(internal_error)?);
            let record = line.store.commitment_covering(commitment.stream, commitment.sequence_start).await?;
            let mark = record
                .filter(|record| record.commitment.batch_id == batch_id)
                .and_then(|record| record.anchor);
            manifest.anchors.extend(mark.map(|mark| Anchor {
                batch_id,
                chain_id: mark.chain_id,
                tx_hash: mark.tx_hash,
                block_number: mark.block_number,
            }));
        }
        let public_key = signer_key(line, &event.envelope).await?;
        if event.envelope.source_agent_id == names::DERIVED_SIGNER
            && !manifest.sequencer_keys.values().any(|key| *key == public_key)
        {
            return Err(imported_event_error(&event));
        }
        manifest.steps.push(ManifestStep {
            event_id: event.envelope.event_id,
            event_type: event.envelope.event_type.clone(),
            hash: event.signing_hash,
            public_key,
            cause,
        });
        if !event.envelope.signs_controls() {
            event.envelope.command_id = None;
            event.envelope.base_version = None;
        }
        let erasures =
            ErasureRecords::load_for_verifiers(line.store.as_ref(), std::slice::from_ref(&event)).await?;
        if let Some((record, kind)) = erasures.get(&event).zip(checkpoint) {
            erasure_proofs.extend(Box::pin(erasure_proof(line, record, may_commit, kind)).await?);
        }
        let event = RawValue::from_string(erasures.event_json(&event, true)).map_err(internal_error)?;
        events.push(ProvenEvent { event, batch_id, leaf_index: proof.leaf_index, path: proof.path });
    }
    manifest.definitions = manifest.steps.split_off(step_count);
    let definitions = events.split_off(step_count);
    let checkpoint = match checkpoint {
        Some(kind) => {
            Some(line.checkpoints.prove_with_erasures(&Vec::from_iter(batches), &erasure_proofs, kind).await)
        }
        None => None,
    };
    let checkpoint =
        checkpoint.transpose().map_err(|error| ApiError::from_subsystem_error(error.into_response()))?;
    let (checkpoint, erasure_proofs) = match checkpoint {
        Some(proven) => (Some(proven.checkpoint), proven.erasure_proofs),
        None => (None, Vec::new()),
    };
    let manifest = to_raw_value(&manifest).map_err(internal_error)?;
    let signature = signer.key.sign(&manifest_hash(&manifest).map_err(internal_error)?);
    let bundle = Bundle {
        format: FORMAT.to_owned(),
        manifest,
        signature,
        events,
        definitions,
        checkpoint,
        erasure_proofs,
    };
    serde_json::to_string(&bundle).map_err(internal_error)
}

async fn signer_key(line: &EventLogHandle, envelope: &Envelope) -> Result<AgentPublicKey, ApiError> {
    let key = line
        .store
        .agent_key(envelope.stream.tenant_id, envelope.source_agent_id, envelope.agent_key_id)
        .await?;
    let key = key.ok_or_else(|| {
        internal_error(format!("the key that signed event {} is not registered", envelope.event_id))
    })?;
    AgentPublicKey::from_bytes(&key.public_key).map_err(internal_error)
}

/// Proves the inclusion of the erasure event itself. Without this proof, the bundle fails every witness
/// policy.
async fn erasure_proof(
    line: &EventLogHandle,
    record: &str,
    may_commit: bool,
    kind: CheckpointKind,
) -> Result<Option<ErasureProof>, ApiError> {
    let Envelope { stream, event_id, .. } = Envelope::parse(record).map_err(internal_error)?;
    // After a restore, the erasure may exist only in an archive file.
    let Some(event) = line.store.event(stream, event_id).await? else { return Ok(None) };
    if !may_commit && kind == CheckpointKind::Signed {
        let covering = line.store.commitment_covering(stream, event.receipt.sequence_number).await?;
        if covering.is_none() {
            return Ok(None);
        }
    }
    let answer = inclusion_proof(line, &event, may_commit).await?;
    Ok(Some(ErasureProof::new(&event, answer)))
}

async fn inclusion_proof(
    line: &EventLogHandle,
    event: &StoredEvent,
    may_commit: bool,
) -> Result<CommittedEventProof, ApiError> {
    let Envelope { stream, event_id, .. } = event.envelope;
    for _ in 0..COMMITS_MAX {
        match line.commitments.prove(stream, event.receipt.sequence_number, None).await {
            Ok(proof) => return Ok(proof),
            Err(ProveError::NotCommitted(_)) if may_commit => {}
            Err(ProveError::NotCommitted(_)) => {
                let message = format!(
                    "no commitment covers event {event_id}; making one requires the `write` permission"
                );
                return Err(ApiError::new(Code::NotCommitted, message));
            }
            Err(ProveError::Store(error)) => return Err(error.into()),
            Err(error) => return Err(internal_error(error)),
        }
        match line.commitments.commit(stream, CommitRange::default(), CommitmentOrigin::Automatic).await {
            Ok(_) | Err(CommitError::NothingToCommit { .. } | CommitError::Raced) => {}
            Err(CommitError::Store(error)) => return Err(error.into()),
            Err(error) => return Err(internal_error(error)),
        }
    }
    Err(ApiError::new(Code::ServiceUnavailable, "the stream is being committed; try again"))
}

fn imported_event_error(event: &StoredEvent) -> ApiError {
    let event_id = event.envelope.event_id;
    ApiError::field(
        "id",
        format!("has the imported step {event_id}; prove the story on the node that derived it"),
    )
}

fn internal_error(problem: impl std::fmt::Display) -> ApiError {
    ApiError::new(Code::InternalError, format!("cannot prove the story: {problem}"))
}
