//! Explains the lifecycle of one event as a series of steps: created, sequenced, verified, committed and
//! proven. The API calls these steps chapters.
//!
//! Each subsystem that handles events adds its own steps through [`LifecycleStepSource`], and [`EventLogLifecycleSource`]
//! provides those of the event log. A step is verified against the stored bytes as it is built, and is
//! marked as wrong if verification fails. Nothing is modified.

use std::fmt::Debug;
use std::sync::Arc;

use bowline_runtime::async_trait;
use bowline_store::{AgentKeyRecord, EventLogStore, SequencerKeyRecord, StoreError, StoredEvent};
use bowline_types::{TenantId, Timestamp};
use bowline_ves::erasure::{Erasure, ErasureError};
use bowline_ves::{
    AgentPublicKey, Payload, check_signature, check_stored_hashes, event_signing_hash, leaf_hash,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::ErasureRecords;
use crate::commitments::{CommitmentService, ProveError};

/// The event that is explained.
#[derive(Debug, Clone)]
pub struct ExplainedEvent {
    /// The stored event.
    pub event: StoredEvent,
    /// The tenant that is viewing the event. Data of other organizations is omitted. `None` shows everything.
    pub viewer: Option<TenantId>,
}

/// The state of a lifecycle step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LifecycleStepStatus {
    /// The step happened and passes verification.
    Done,
    /// The step has not happened yet.
    Pending,
    /// The step failed, or does not pass verification.
    Wrong,
}

/// One step in an event's lifecycle.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LifecycleStep {
    /// Its name: `created`, `sequenced`, `verified`, `committed`, `proven`, …
    pub name: &'static str,
    /// Its state.
    pub status: LifecycleStepStatus,
    /// Its time, if known.
    pub at: Option<Timestamp>,
    /// A one-sentence, human-readable summary.
    pub told: String,
    /// Machine-readable details.
    pub details: Map<String, Value>,
}

impl LifecycleStep {
    fn new(
        name: &'static str,
        status: LifecycleStepStatus,
        at: Option<Timestamp>,
        summary: impl Into<String>,
    ) -> Self {
        Self { name, status, at, told: summary.into(), details: Map::new() }
    }

    /// Creates a step that has happened, with its time if that is known.
    pub fn done(name: &'static str, at: Option<Timestamp>, summary: impl Into<String>) -> Self {
        Self::new(name, LifecycleStepStatus::Done, at, summary)
    }

    /// Creates a step that has not happened yet.
    pub fn pending(name: &'static str, summary: impl Into<String>) -> Self {
        Self::new(name, LifecycleStepStatus::Pending, None, summary)
    }

    /// Creates a step that failed, or that does not pass verification.
    pub fn failed(name: &'static str, at: impl Into<Option<Timestamp>>, summary: impl Into<String>) -> Self {
        Self::new(name, LifecycleStepStatus::Wrong, at.into(), summary)
    }

    /// Adds an entry to `details`.
    #[must_use]
    pub fn with_detail(mut self, name: &str, value: impl Into<LifecycleStepDetail>) -> Self {
        self.details.insert(name.to_owned(), value.into().0);
        self
    }
}

/// A value in a step's details. Numbers stay numbers, and everything else becomes a string.
#[derive(Debug, Clone, PartialEq)]
pub struct LifecycleStepDetail(Value);

impl From<u64> for LifecycleStepDetail {
    fn from(number: u64) -> Self {
        Self(number.into())
    }
}

impl From<u32> for LifecycleStepDetail {
    fn from(number: u32) -> Self {
        Self(number.into())
    }
}

impl<T: std::fmt::Display + ?Sized> From<&T> for LifecycleStepDetail {
    fn from(text: &T) -> Self {
        Self(text.to_string().into())
    }
}

/// Provides the lifecycle steps that one subsystem adds to an event's explanation.
#[async_trait]
pub trait LifecycleStepSource: Debug + Send + Sync + 'static {
    /// Returns the subsystem's steps for the event, in order. The list is empty if the event does not
    /// concern the subsystem.
    async fn lifecycle_steps(&self, subject: &ExplainedEvent) -> Result<Vec<LifecycleStep>, StoreError>;
}

/// Provides the lifecycle steps of the event log itself.
#[derive(Debug)]
pub struct EventLogLifecycleSource {
    store: Arc<dyn EventLogStore>,
    commitments: CommitmentService,
}

impl EventLogLifecycleSource {
    /// Creates the step source for the event log in `store`.
    pub fn new(store: Arc<dyn EventLogStore>, commitments: CommitmentService) -> Self {
        Self { store, commitments }
    }

    async fn sequencer_key(
        &self,
        subject: &ExplainedEvent,
    ) -> Result<Option<SequencerKeyRecord>, StoreError> {
        let receipt = &subject.event.receipt;
        let keys = self.store.sequencer_keys().await?;
        let signed = |key: &SequencerKeyRecord| {
            key.key_version == receipt.key_version && key.sequencer_id == receipt.sequencer_id
        };
        Ok(keys.into_iter().find(signed))
    }
}

#[async_trait]
impl LifecycleStepSource for EventLogLifecycleSource {
    async fn lifecycle_steps(&self, subject: &ExplainedEvent) -> Result<Vec<LifecycleStep>, StoreError> {
        let envelope = &subject.event.envelope;
        let stream = envelope.stream;
        let key =
            self.store.agent_key(stream.tenant_id, envelope.source_agent_id, envelope.agent_key_id).await?;
        let sequencer_key = self.sequencer_key(subject).await?;
        let erasure = ErasureRecords::verify(self.store.as_ref(), &subject.event).await?;
        let mut steps = vec![
            created_step(subject),
            sequenced_step(subject, sequencer_key.as_ref()),
            verified_step(subject, key.as_ref(), matches!(erasure, Some(Ok(_)))),
        ];
        let number = subject.event.receipt.sequence_number;
        let Some(record) = self.store.commitment_covering(stream, number).await? else {
            steps.push(LifecycleStep::pending("committed", "no commitment covers it yet"));
            steps.extend(erasure.map(erased_step));
            return Ok(steps);
        };
        let commitment = &record.commitment;
        let start = commitment.sequence_start;
        let end = commitment.sequence_end;
        let by = record.origin.as_str();
        let summary = format!("events {start} to {end} were committed, requested by: {by}");
        steps.push(
            LifecycleStep::done("committed", Some(commitment.committed_at), summary)
                .with_detail("batch_id", &commitment.batch_id)
                .with_detail("sequence_start", start)
                .with_detail("sequence_end", end)
                .with_detail("merkle_root", &commitment.merkle_root)
                .with_detail("new_state_root", &commitment.new_state_root)
                .with_detail("origin", by),
        );
        steps.push(match self.commitments.prove(stream, number, Some(commitment.batch_id)).await {
            Ok(event_proof) => proven_step(subject, &event_proof),
            Err(ProveError::Store(error)) => return Err(error),
            Err(error) => LifecycleStep::failed("proven", None, format!("there is no proof: {error}")),
        });
        steps.extend(erasure.map(erased_step));
        Ok(steps)
    }
}

fn created_step(subject: &ExplainedEvent) -> LifecycleStep {
    let envelope = &subject.event.envelope;
    let agent = envelope.source_agent_id;
    let key = envelope.agent_key_id;
    let summary = format!("agent {agent} created it and signed it with key {key}");
    // The signature covers this text, whether or not it parses as a time.
    LifecycleStep::done("created", envelope.created_at.parse().ok(), summary)
        .with_detail("created_at", &envelope.created_at)
        .with_detail("event_type", &envelope.event_type)
        .with_detail("entity_type", &envelope.entity_type)
        .with_detail("entity_id", &envelope.entity_id)
        .with_detail("agent_id", &agent)
        .with_detail("agent_key_id", key)
}

fn sequenced_step(subject: &ExplainedEvent, key: Option<&SequencerKeyRecord>) -> LifecycleStep {
    let StoredEvent { receipt, signing_hash, entity_version, .. } = &subject.event;
    let number = receipt.sequence_number;
    let at = Some(receipt.sequenced_at);
    let public_key = key.and_then(|key| AgentPublicKey::from_bytes(&key.public_key).ok());
    let done = |under: &str| {
        LifecycleStep::done(
            "sequenced",
            at,
            format!("it was assigned sequence number {number}, with {under}"),
        )
    };
    let wrong = |problem: &str| {
        LifecycleStep::failed("sequenced", at, format!("it has sequence number {number}, but {problem}"))
    };
    let step = match (&public_key, receipt.to_signed()) {
        (_, None) if receipt.matches_event(signing_hash) => done("a receipt that is signed on request"),
        (_, None) => wrong("its receipt belongs to another event"),
        (None, Some(_)) => wrong("the sequencer's key is not known"),
        (Some(public_key), Some(signed)) => match signed.verify(Some(signing_hash), public_key) {
            Ok(()) => done("a signed receipt"),
            Err(error) => wrong(&format!("its receipt is invalid: {error}")),
        },
    };
    let step = step
        .with_detail("sequence_number", number)
        .with_detail("entity_version", *entity_version)
        .with_detail("receipt_hash", &receipt.receipt_hash)
        .with_detail("sequencer_id", &receipt.sequencer_id)
        .with_detail("sequencer_key_version", receipt.key_version);
    match &public_key {
        Some(public_key) => step.with_detail("sequencer_public_key", public_key),
        None => step,
    }
}

/// Verifies the event again from its stored bytes. Ingest made the same check before it assigned the sequence
/// number.
fn verified_step(subject: &ExplainedEvent, key: Option<&AgentKeyRecord>, is_erased: bool) -> LifecycleStep {
    let StoredEvent { envelope, signing_hash, receipt, .. } = &subject.event;
    let at = Some(receipt.sequenced_at);
    let public_key = key.and_then(|key| AgentPublicKey::from_bytes(&key.public_key).ok());
    let Some(public_key) = public_key else {
        let agent = envelope.source_agent_id;
        let id = envelope.agent_key_id;
        return LifecycleStep::failed(
            "verified",
            at,
            format!("key {id} of agent {agent} is no longer registered"),
        );
    };
    let attestation = receipt.signatures.as_ref().map(|signed| &signed.attestation);
    let hashes = if is_erased { Ok(None) } else { check_stored_hashes(envelope, attestation) };
    let checked = hashes
        .and_then(|warning| {
            check_signature(envelope, &event_signing_hash(envelope), &public_key).map(|()| warning)
        })
        .map_err(|rejection| rejection.message());
    let same_hash = event_signing_hash(envelope) == *signing_hash;
    let step = match checked {
        Ok(Some(warning)) if same_hash => LifecycleStep::done(
            "verified",
            at,
            format!("it is valid under the rules of an earlier release; warning: {warning}"),
        ),
        Ok(None) if same_hash && is_erased => LifecycleStep::done(
            "verified",
            at,
            "its agent's signature is valid; only the hash of its payload remains",
        ),
        Ok(None) if same_hash && envelope.payload == Payload::Removed => {
            let summary =
                "its agent's signature is valid; its old payload was removed, and only the hash remains";
            LifecycleStep::done("verified", at, summary)
        }
        Ok(None) if same_hash => {
            LifecycleStep::done("verified", at, "its hashes and its agent's signature are valid")
        }
        Ok(_) => LifecycleStep::failed("verified", at, "the stored signing hash does not match the event"),
        Err(problem) => {
            LifecycleStep::failed("verified", at, format!("the stored event does not verify: {problem}"))
        }
    };
    let step = step
        .with_detail("algorithm", "ed25519")
        .with_detail("public_key", &public_key)
        .with_detail("signing_hash", signing_hash);
    match key {
        Some(key) => step.with_detail("key_status", key.status.as_str()),
        None => step,
    }
}

fn erased_step(erasure: Result<Erasure, ErasureError>) -> LifecycleStep {
    match erasure {
        Ok(Erasure { erasure_event_id, erased_at, reason, requested_by, .. }) => {
            let summary = format!("its payload was erased at the request of {requested_by}: {reason}");
            LifecycleStep::done("erased", erased_at.parse().ok(), summary.replace(char::is_control, " "))
                .with_detail("erasure_event_id", &erasure_event_id)
                .with_detail("reason", &reason)
                .with_detail("requested_by", &requested_by)
        }
        Err(error) => LifecycleStep::failed("erased", None, error.to_string()),
    }
}

fn proven_step(subject: &ExplainedEvent, event_proof: &crate::CommittedEventProof) -> LifecycleStep {
    let StoredEvent { envelope, signing_hash, receipt, .. } = &subject.event;
    let leaf = leaf_hash(envelope.stream, receipt.sequence_number, signing_hash, &envelope.agent_signature);
    let at = Some(event_proof.commitment.committed_at);
    let holds = leaf == event_proof.proof.leaf_hash
        && event_proof.proof.verify(&event_proof.commitment.merkle_root).is_ok();
    let step = match holds {
        true => LifecycleStep::done(
            "proven",
            at,
            "its inclusion proof was just verified against the commitment's Merkle root",
        ),
        false => LifecycleStep::failed("proven", at, "the leaf in the commitment does not match this event"),
    };
    step.with_detail("leaf_hash", &leaf)
        .with_detail("leaf_index", event_proof.proof.leaf_index)
        .with_detail("path_hashes", event_proof.proof.path.len() as u64)
}
