//! Verifies a proof bundle offline.
//!
//! The verifier checks the manifest and each step's signature, receipt, inclusion proof and link to its
//! cause. Approvals are replayed under their workflows' rules, calls are replayed under their definitions,
//! and transaction receipts are checked against their blocks.
#![doc(hidden)]

mod content;
mod format;
mod report;
mod summary;

use bowline_records::{Link, names};
use bowline_types::{EventId, Timestamp, public_tenant};
use bowline_ves::erasure::{self, Erasure};
use bowline_ves::{
    AgentPublicKey, Commitment, Envelope, InclusionProof, NewerFormat, Receipt, check_hashes,
    check_signature, event_signing_hash, leaf_hash,
};
use serde::Deserialize;
use serde_json::value::RawValue;

use self::content::BundleContentCheck;
pub use self::format::{Anchor, Bundle, FORMAT, Manifest, ManifestStep, ProvenEvent, manifest_hash};
pub use self::summary::Narrator;
pub(crate) use self::summary::request_line;
use crate::approval::Proven;
use crate::call::{ActionDefinitionIndex, CallReplay, CallReport, SequencedEvent};
use crate::erasures::ErasureInclusionCheck;
use crate::report::{ProvenEventPosition, position_of};
use crate::restore::{self, VerifiedRestoreRecord};
use crate::times::ReceiptTimeCheck;
use crate::{Error, Policy, Report};

/// What a valid bundle does not prove.
pub const UNPROVEN: &str = "who owns the keys, that nothing else happened, that a trigger or agent decided correctly, \
    what a receiver did, and that anchors are on their chains";

/// A bundle that passed [`verify`].
#[derive(Debug, Clone)]
pub struct VerifiedBundle {
    /// The manifest.
    pub manifest: Manifest,
    /// The key that signed it.
    pub sequencer_key: AgentPublicKey,
    /// The steps, in the order of the manifest.
    pub steps: Vec<VerifiedStep>,
    /// The state of each approval after its last step in the bundle.
    pub approvals: Vec<Proven>,
    /// The definitions of the actions that the steps call, in the order of the manifest.
    pub definitions: Vec<VerifiedStep>,
    pub(crate) calls: Vec<CallReplay>,
    times: ReceiptTimeCheck,
    erasures: ErasureInclusionCheck,
    commitments: Vec<Commitment>,
    restores: Vec<VerifiedRestoreRecord>,
    checkpoint: Option<bowline_tlog::Evidence>,
}

/// A verified event.
#[derive(Debug, Clone)]
pub struct VerifiedStep {
    position: ProvenEventPosition,
    /// The version of the sequencer key that signed its receipt.
    key_version: u32,
    erasure_event: Option<Envelope>,
    /// The event.
    pub envelope: Envelope,
    /// When it was sequenced.
    pub at: Timestamp,
    /// A one-sentence summary of the event.
    pub summary: String,
    /// The erasure of the event's payload, if it was erased.
    pub erasure: Option<Erasure>,
}

/// The reason a bundle failed verification.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BundleError {
    /// The file is not a bundle.
    #[error("not a proof bundle: {0}")]
    Unreadable(String),
    /// The file needs a newer verifier.
    #[error(transparent)]
    NewerFormat(NewerFormat),
    /// The manifest is invalid.
    #[error("the manifest is invalid: {0}")]
    Manifest(String),
    /// A step is invalid.
    #[error("step {number} ({name}) is invalid: {problem}")]
    Step {
        /// The step's position, starting at 1.
        number: usize,
        /// The type and ID of the step's event.
        name: String,
        /// What is wrong with it.
        problem: String,
    },
}

impl From<BundleError> for Error {
    fn from(error: BundleError) -> Self {
        match error {
            BundleError::Unreadable(_) => Self::unreadable(error),
            BundleError::NewerFormat(newer) => newer.into(),
            BundleError::Manifest(_) | BundleError::Step { .. } => Self::invalid(error),
        }
    }
}

struct VerifiedErasure {
    erasure: Erasure,
    event: Envelope,
}

#[derive(Deserialize)]
struct BundleFormatMarker {
    format: String,
}

#[derive(Deserialize)]
struct BundleEventSequencing {
    receipt: Box<RawValue>,
    sequence_number: u64,
    sequenced_at: Timestamp,
    erasure: Option<Box<RawValue>>,
}

/// What a bundle must contain.
#[derive(Clone, Copy)]
enum BundleScope<'d> {
    /// A story starting at its root cause, with the definitions of its calls.
    Story,
    /// An excerpt embedded in an audit file. The audit file supplies the definitions, and the events that led
    /// to a call are omitted.
    Excerpt(&'d ActionDefinitionIndex),
}

impl VerifiedBundle {
    /// Applies the witness policy to the bundle's checkpoint, times and erasures. Call this after setting the
    /// report's `details`.
    pub(crate) fn check_inclusion(&self, report: &mut Report, policy: &Policy) -> Result<(), Error> {
        report.add_checkpoint(self.checkpoint.as_ref(), policy)?;
        report.add_times(&self.times, policy)?;
        report.add_erasures(&self.erasures, policy)
    }

    /// Returns what the bundle proves about each call.
    pub fn calls(&self) -> Vec<CallReport> {
        self.calls.iter().cloned().map(CallReplay::finish).collect()
    }
}

impl VerifiedStep {
    pub(crate) fn event(&self) -> SequencedEvent<'_> {
        SequencedEvent { envelope: &self.envelope, number: self.position.number, at: self.at }
    }
}

impl Manifest {
    /// Creates an error for the step at the zero-based `position`.
    fn step_error(&self, position: usize, problem: String) -> BundleError {
        let step = self.steps.get(position);
        let name = step
            .map_or_else(|| "unlisted".to_owned(), |step| format!("{} {}", step.event_type, step.event_id));
        BundleError::Step { number: position + 1, name, problem }
    }
}

/// Verifies a bundle. The manifest must be signed by one of the `trusted` keys. If `trusted` is empty, the
/// keys in the file are used.
///
/// # Errors
/// Returns the first problem found.
pub fn verify(text: &str, trusted: &[AgentPublicKey]) -> Result<VerifiedBundle, BundleError> {
    verify_with_scope(BundleScope::Story, text, trusted)
}

/// Verifies a bundle embedded in an audit file, given the definitions read from that file so far.
pub(crate) fn verify_excerpt(
    text: &str,
    trusted: &[AgentPublicKey],
    definitions: &ActionDefinitionIndex,
) -> Result<VerifiedBundle, BundleError> {
    verify_with_scope(BundleScope::Excerpt(definitions), text, trusted)
}

fn verify_with_scope(
    scope: BundleScope<'_>,
    text: &str,
    trusted: &[AgentPublicKey],
) -> Result<VerifiedBundle, BundleError> {
    let bundle = parse(text)?;
    let (manifest, sequencer_key) = verify_manifest(&bundle, trusted).map_err(BundleError::Manifest)?;
    let commitments: Result<Vec<_>, _> =
        manifest.commitments.iter().map(|text| parse_commitment(text)).collect();
    let commitments = commitments.map_err(BundleError::Manifest)?;
    let sequencer_keys: Vec<_> = manifest.sequencer_keys.values().chain(trusted).copied().collect();
    let mut narrator = Narrator::with_sequencer_keys(sequencer_keys.clone());
    let mut times = ReceiptTimeCheck::default();
    let mut verify_step = |proven: &ProvenEvent, listed: &ManifestStep| {
        let (envelope, receipt, erasure) = verify_event(proven, listed, &manifest)?;
        let commitment = commitments.iter().find(|commitment| commitment.batch_id == proven.batch_id);
        let commitment = commitment.ok_or("its commitment is missing")?;
        proven.verify_inclusion(&envelope, receipt.sequence_number, Some(commitment))?;
        times.add_event(&envelope, &receipt);
        times.add_commitment(commitment);
        let (erasure, erasure_event) = erasure.map(|verified| (verified.erasure, verified.event)).unzip();
        let step = VerifiedStep {
            key_version: receipt.key_version,
            erasure_event,
            position: position_of(&receipt),
            summary: narrator.summarize(&envelope),
            envelope,
            at: receipt.sequenced_at,
            erasure,
        };
        Ok::<_, String>((step, receipt))
    };

    let mut rules = ActionDefinitionIndex::default();
    let mut definitions = Vec::new();
    let invalid = |problem: String| BundleError::Manifest(format!("a definition is invalid: {problem}"));
    if bundle.definitions.len() != manifest.definitions.len() {
        return Err(invalid("it was added or removed".to_owned()));
    }
    for (proven, listed) in bundle.definitions.iter().zip(&manifest.definitions) {
        let (definition, _) = verify_step(proven, listed).map_err(invalid)?;
        let change = rules.add(definition.event()).map_err(invalid)?;
        require(change.is_some(), "it is another kind of event").map_err(invalid)?;
        definitions.push(definition);
    }

    let mut events = bundle.events.iter();
    let mut steps = Vec::new();
    let mut content = BundleContentCheck::default();
    for (position, listed) in manifest.steps.iter().enumerate() {
        let invalid = |problem: String| manifest.step_error(position, problem);
        let proven = events.next().ok_or_else(|| invalid("it was removed".to_owned()))?;
        let (step, receipt) = verify_step(proven, listed).map_err(invalid)?;
        let starts_excerpt =
            matches!(scope, BundleScope::Excerpt(_)) && position == 0 && listed.cause.is_none();
        if !starts_excerpt {
            verify_link(&step.envelope, listed.cause, &steps).map_err(invalid)?;
        }
        content.check(position, listed, &step.envelope, &receipt).map_err(invalid)?;
        rules.add(step.event()).map_err(invalid)?;
        steps.push(step);
    }
    if events.next().is_some() {
        return Err(manifest.step_error(steps.len(), "it was added".to_owned()));
    }
    let mut approvals = content.into_approvals();
    for approval in &mut approvals {
        approval.attribute_signatures(&sequencer_keys);
    }
    let rules = match scope {
        BundleScope::Story => &rules,
        BundleScope::Excerpt(definitions) => definitions,
    };
    let calls = content::calls::replay(&manifest, &steps, rules, &approvals)?;
    let keys: Vec<_> = manifest.sequencer_keys.values().copied().collect();
    let restores = restore::verify_all(&manifest.restores, &keys).map_err(BundleError::Manifest)?;
    let checkpoint = crate::witnessed::verify_member(bundle.checkpoint.as_deref(), commitments.iter());
    let checkpoint = checkpoint.map_err(BundleError::Manifest)?;
    let erasures =
        verify_erasures(steps.iter().chain(&definitions), &bundle.erasure_proofs, checkpoint.as_ref());
    Ok(VerifiedBundle {
        erasures: erasures.map_err(BundleError::Manifest)?,
        times,
        checkpoint,
        manifest,
        sequencer_key,
        steps,
        approvals,
        definitions,
        calls,
        commitments,
        restores,
    })
}

fn verify_erasures<'s>(
    steps: impl Iterator<Item = &'s VerifiedStep>,
    proofs: &[Box<RawValue>],
    checkpoint: Option<&bowline_tlog::Evidence>,
) -> Result<ErasureInclusionCheck, String> {
    let mut erasures = ErasureInclusionCheck::default();
    for step in steps {
        if let Some(erasure) = &step.erasure_event {
            erasures.add_erasure(step.position.number, erasure);
        }
    }
    for proof in proofs {
        erasures.verify_proof(proof.get(), checkpoint)?;
    }
    Ok(erasures)
}

fn parse(text: &str) -> Result<Bundle, BundleError> {
    const FORMAT_PREFIX: &str = "bowline-proof-bundle/";
    const FORMAT_VERSION_MAX: u64 = 4;
    let unreadable = |error: serde_json::Error| BundleError::Unreadable(error.to_string());
    let BundleFormatMarker { format } = serde_json::from_str(text).map_err(unreadable)?;
    let version = format.strip_prefix(FORMAT_PREFIX).and_then(|version| version.parse().ok());
    let newer = version.and_then(|version| NewerFormat::of("proof bundle", version, FORMAT_VERSION_MAX));
    if let Some(newer) = newer.or_else(|| NewerFormat::find(text)) {
        return Err(BundleError::NewerFormat(newer));
    }
    require(
        (1..=FORMAT_VERSION_MAX).any(|version| format == format!("{FORMAT_PREFIX}{version}")),
        &format!("its format is not {FORMAT_PREFIX}1 to {FORMAT_VERSION_MAX}"),
    )
    .map_err(BundleError::Unreadable)?;
    serde_json::from_str(text).map_err(unreadable)
}

fn verify_manifest(
    bundle: &Bundle,
    trusted: &[AgentPublicKey],
) -> Result<(Manifest, AgentPublicKey), String> {
    let manifest: Manifest =
        serde_json::from_str(bundle.manifest.get()).map_err(|error| error.to_string())?;
    let key = *manifest.sequencer_keys.get(&manifest.key_version).ok_or("it lacks the key that signed it")?;
    require(
        trusted.is_empty() || trusted.contains(&key),
        "it was not signed with the trusted sequencer key",
    )?;
    let hash = manifest_hash(&bundle.manifest).map_err(|error| error.to_string())?;
    require(key.verify(&hash, &bundle.signature), "it was changed after the node signed it")?;
    require(
        manifest.steps.iter().any(|step| step.event_id == manifest.subject),
        "it does not list its subject",
    )?;
    Ok((manifest, key))
}

fn parse_commitment(text: &RawValue) -> Result<Commitment, String> {
    let commitment = Commitment::from_json(text.get()).map_err(|error| error.to_string())?;
    commitment.check().map_err(|error| error.to_string())?;
    Ok(commitment)
}

fn verify_event(
    proven: &ProvenEvent,
    listed: &ManifestStep,
    manifest: &Manifest,
) -> Result<(Envelope, Receipt, Option<VerifiedErasure>), String> {
    let text = proven.event.get();
    let envelope = Envelope::parse_stored(text).map_err(|error| error.to_string())?;
    require(envelope.event_id == listed.event_id, "it was removed or moved; another event is in its place")?;
    require(
        event_signing_hash(&envelope) == listed.hash && envelope.event_type == listed.event_type,
        "it was changed",
    )?;
    let is_public = envelope.stream.tenant_id == public_tenant();
    require(
        is_public || envelope.stream.tenant_id == manifest.tenant_id,
        "it belongs to another organization",
    )?;
    let sequenced: BundleEventSequencing = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let mut erasure = None;
    if let Some(record) = &sequenced.erasure {
        let keys = manifest.sequencer_keys.values();
        let verified = erasure::verify(record.get(), &envelope, sequenced.sequence_number, keys);
        erasure = Some(VerifiedErasure {
            erasure: verified.map_err(|error| error.to_string())?,
            event: Envelope::parse(record.get()).map_err(|error| error.to_string())?,
        });
    }
    require(is_public || erasure.is_some() || !envelope.payload.is_removed(), "its payload was removed")?;
    if let Some(name) = Envelope::unproven_members(text).into_iter().find(|name| match name.as_str() {
        "receipt" => false,
        "payload_removed" => !envelope.payload.is_removed(),
        "erasure" => erasure.is_none(),
        _ => true,
    }) {
        return Err(format!("it has a member `{name}`, which no signature covers"));
    }
    check_signature(&envelope, &listed.hash, &listed.public_key).map_err(|rejection| rejection.message())?;
    if envelope.stream.store_id == names::JOURNAL_STORE || envelope.source_agent_id == names::DERIVED_SIGNER {
        let is_of_node = manifest.sequencer_keys.values().any(|key| *key == listed.public_key);
        require(is_of_node, "it claims to be derived by the node, but another key signed it")?;
    }
    let receipt = Receipt::parse(sequenced.receipt.get()).map_err(|error| error.to_string())?;
    let key = manifest.sequencer_keys.get(&receipt.key_version).ok_or("its receipt names an unknown key")?;
    receipt.verify(Some(&listed.hash), key).map_err(|error| format!("its receipt is invalid: {error}"))?;
    let stated = (envelope.stream, envelope.event_id, sequenced.sequence_number, sequenced.sequenced_at);
    let signed = (receipt.stream, receipt.event_id, receipt.sequence_number, receipt.sequenced_at);
    require(stated == signed, "its position or time differs from its receipt")?;
    if erasure.is_none() {
        check_hashes(&envelope)
            .map_err(|rejection| format!("its payload is not the signed one: {}", rejection.message()))?;
    }
    Ok((envelope, receipt, erasure))
}

impl ProvenEvent {
    pub(crate) fn verify_inclusion(
        &self,
        envelope: &Envelope,
        number: u64,
        commitment: Option<&Commitment>,
    ) -> Result<(), String> {
        let commitment = commitment.ok_or("its commitment is missing")?;
        let is_covered = commitment.stream == envelope.stream
            && number <= commitment.sequence_end
            && number.checked_sub(commitment.sequence_start) == Some(self.leaf_index);
        require(is_covered, "its commitment does not cover it")?;
        let leaf_hash =
            leaf_hash(envelope.stream, number, &event_signing_hash(envelope), &envelope.agent_signature);
        let proof = InclusionProof { leaf_hash, leaf_index: self.leaf_index, path: self.path.clone() };
        proof
            .verify(&commitment.merkle_root)
            .map_err(|error| format!("its inclusion proof is invalid: {error}"))
    }
}

fn verify_link(envelope: &Envelope, cause: Option<usize>, earlier: &[VerifiedStep]) -> Result<(), String> {
    // If the link was in an erased payload, the signed manifest is the only evidence for it.
    let is_erased =
        |event: &Envelope| event.payload.is_removed() && event.stream.tenant_id != public_tenant();
    let follows = |cause: &Envelope| match Link::of(envelope) {
        None if Link::joins(cause, envelope) => true,
        None => is_erased(envelope) && listed_cause(envelope).is_none_or(|id| id == cause.event_id),
        Some(Link::Transaction(_)) if is_erased(cause) => cause.stream.store_id == names::JOURNAL_STORE,
        Some(_) => Link::joins(cause, envelope),
    };
    let is_linked = match cause {
        Some(cause) => earlier.get(cause).is_some_and(|cause| follows(&cause.envelope)),
        None => earlier.is_empty() && matches!(Link::of(envelope), None | Some(Link::Transaction(_))),
    };
    require(is_linked, "the cause that it names does not precede it")
}

/// Returns the cause under which the journal lists an event. This value is signed and survives erasure of the
/// payload.
fn listed_cause(envelope: &Envelope) -> Option<EventId> {
    let is_listed = envelope.stream.store_id == names::JOURNAL_STORE && envelope.entity_type == names::CAUSE;
    envelope.entity_id.parse().ok().filter(|id| is_listed && *id != envelope.event_id)
}

fn require(holds: bool, problem: &str) -> Result<(), String> {
    if holds { Ok(()) } else { Err(problem.to_owned()) }
}
