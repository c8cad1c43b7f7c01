//! Verifies approval proofs. A proof is a single file with all of an approval's events, their receipts and
//! their inclusion proofs.
//!
//! [`verify`] needs neither a node nor a network. It replays the events under the workflow's rules, so it
//! detects a forbidden vote as well as a modified byte. It rejects JSON members that no signature covers. The
//! result lists what a file cannot prove: that no later event exists, who owns the keys, and the state of
//! external chains.
#![doc(hidden)]

pub(crate) mod passkeys;
pub(crate) mod replay;
mod report;
pub(crate) mod signer;

use std::collections::BTreeMap;

use bowline_types::{AgentId, BatchId, EventId, EvmHash, TenantId, Timestamp};
use bowline_ves::{
    AgentPublicKey, CanonicalError, Commitment, Envelope, Hash, NewerFormat, Receipt, canonicalize,
    check_hashes, check_signature, event_signing_hash,
};
use bowline_workflow::key_owners::KeyOwners;
use bowline_workflow::{Instance, Method, Record, Roles};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::bundle::ProvenEvent;
use crate::report::ProvenEventPosition;
use crate::restore::{self, VerifiedRestoreRecord};
use crate::times::ReceiptTimeCheck;
use crate::{Error, Policy};

/// The format of new proofs.
pub const FORMAT: &str = "bowline-approval-proof/3";
/// The format's name without its version. All versions have the same layout and rules.
const FORMAT_PREFIX: &str = "bowline-approval-proof/";
const FORMAT_VERSION_MAX: u64 = 3;

/// The claims that no file can prove.
pub const UNPROVEN: &str = "that no event came later, which people own the keys, keys that signed nothing, when commitments were made, \
    and what the file says of outside chains";

/// Event members that the agent does not sign, and that are instead checked against signed values.
const CROSS_CHECKED_MEMBERS: [&str; 2] = ["receipt", "base_version"];

/// The maximum number of events in a proof.
const EVENTS_MAX: usize = 10_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WireApprovalProof {
    format: String,
    approval_id: Uuid,
    events: Vec<ProvenEvent>,
    commitments: Vec<Box<RawValue>>,
    #[serde(default)]
    anchors: Vec<Anchored>,
    #[serde(default)]
    restores: Vec<Box<RawValue>>,
    sequencer_keys: BTreeMap<u32, AgentPublicKey>,
    checkpoint: Option<Box<RawValue>>,
}

/// A commitment's anchor on an external chain, as reported by the node. Only that chain can prove it: a verifier reads the
/// commitment's root there and then trusts it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AnchoredCommitment)]
pub struct Anchored {
    /// The commitment.
    #[schema(value_type = String, format = "uuid")]
    pub batch_id: BatchId,
    /// Its Merkle root.
    #[schema(value_type = String)]
    pub merkle_root: Hash,
    /// The chain.
    pub chain_id: u64,
    /// The transaction, if it is known.
    #[schema(value_type = Option<String>)]
    pub tx_hash: Option<EvmHash>,
    /// The block, if it is known.
    pub block_number: Option<u64>,
}

impl From<&Policy> for Pins {
    fn from(policy: &Policy) -> Self {
        Self { sequencer_keys: policy.sequencer_keys.clone(), roots: policy.roots.clone() }
    }
}

/// Keys and roots that the verifier obtained independently of the proof file.
#[derive(Debug, Clone, Default)]
pub struct Pins {
    /// Trusted sequencer keys. If empty, the keys in the proof file are used.
    pub sequencer_keys: Vec<AgentPublicKey>,
    /// Trusted Merkle roots. If empty, the roots in the proof file are used.
    pub roots: Vec<Hash>,
}

/// Returns the hash by which an approval refers to a document: the SHA-256 of its bytes.
pub fn hash_of_document(content: &[u8]) -> Hash {
    Hash::new(Sha256::digest(content).into())
}

/// One action, proven by its event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = ProvenApprovalAction)]
pub struct ProvenAction {
    /// The event's number in the stream.
    pub number: u64,
    /// When the event was sequenced.
    #[schema(value_type = String, format = "date-time")]
    pub at: Timestamp,
    /// The actor's name.
    pub actor: String,
    /// The actor's id.
    #[schema(value_type = String, format = "uuid")]
    pub actor_id: AgentId,
    /// The roles under which the action was taken: the actor's at that time, or those of the absent person.
    #[schema(value_type = Vec<String>)]
    pub roles: Roles,
    /// How the node authenticated the actor.
    pub method: Method,
    /// The key that signed.
    #[schema(value_type = String)]
    pub key: AgentPublicKey,
    /// Who holds that key: for example `the node for Alice`, or `a key that the node attributes to Alice`.
    pub key_holder: String,
    /// Who signed the action: `a passkey of Alice` or `the wallet of Alice` if one did, and otherwise `key_holder`.
    pub signed_by: String,
    /// The public key of the actor's wallet, if the wallet also signed.
    pub wallet: Option<String>,
    /// The fingerprint of the actor's passkey, if one also signed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub passkey: Option<Hash>,
    /// The absent person that the actor represented, if any.
    pub on_behalf_of: Option<String>,
    /// A description of the action.
    pub told: String,
    /// The event.
    #[schema(value_type = String, format = "uuid")]
    pub event_id: EventId,
}

/// The proven state and actions of an approval.
#[derive(Debug, Clone, PartialEq)]
pub struct Proven {
    positions: Vec<ProvenEventPosition>,
    restores: Vec<VerifiedRestoreRecord>,
    checkpoint: Option<Box<bowline_tlog::Evidence>>,
    passkeys: passkeys::PasskeyEvidence,
    key_owners: KeyOwners,
    /// The signer of each step.
    signers: Vec<signer::ApprovalStepSigner>,
    /// The sequence numbers of events that present a sequencer key as a person's own key.
    mislabelled: Vec<u64>,
    /// The Merkle roots of an approval proof's commitments. A bundle tracks its roots and times separately.
    roots: Vec<Hash>,
    times: ReceiptTimeCheck,
    /// The organization.
    pub tenant_id: TenantId,
    /// The keys that signed the receipts.
    pub sequencer_keys: Vec<AgentPublicKey>,
    /// The approval's state after its last event.
    pub instance: Instance,
    /// The actions, in order.
    pub steps: Vec<ProvenAction>,
    /// The anchors on external chains that the file lists. They cannot be verified offline.
    pub anchors: Vec<Anchored>,
}

/// The reason an approval proof is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// The file is not an approval proof.
    #[error("not a valid approval proof: {0}")]
    Unreadable(String),
    /// The file requires a newer verifier.
    #[error(transparent)]
    NewerFormat(NewerFormat),
    /// A commitment is invalid or untrusted.
    #[error("a commitment in the proof is invalid: {0}")]
    Commitment(String),
    /// A restore record is invalid or untrusted.
    #[error("{0}")]
    Restore(String),
    /// An event is invalid.
    #[error("event {place} of the proof is invalid: {problem}")]
    Event {
        /// The event's position in the proof, starting at 1.
        place: usize,
        /// The problem.
        problem: String,
    },
}

impl From<Flaw> for Error {
    fn from(flaw: Flaw) -> Self {
        match flaw {
            Flaw::Unreadable(_) => Self::unreadable(flaw),
            Flaw::NewerFormat(newer) => newer.into(),
            Flaw::Commitment(_) | Flaw::Restore(_) | Flaw::Event { .. } => Self::invalid(flaw),
        }
    }
}

/// The members of an event that its agent has not signed.
#[derive(Deserialize)]
struct UnsignedEventMembers<'a> {
    #[serde(borrow)]
    receipt: &'a RawValue,
    sequence_number: u64,
    sequenced_at: Timestamp,
}

/// Verifies a proof using only its own contents and the trusted keys and roots.
///
/// # Errors
/// Returns the first problem found.
pub fn verify(text: &str, trusted: &Pins) -> Result<Proven, Flaw> {
    verify_supported(text, trusted).map_err(|flaw| {
        newer_format(text).or_else(|| NewerFormat::find(text)).map_or(flaw, Flaw::NewerFormat)
    })
}

fn newer_format(text: &str) -> Option<NewerFormat> {
    #[derive(Deserialize)]
    struct ApprovalFormatMarker {
        format: String,
    }
    let ApprovalFormatMarker { format } = serde_json::from_str(text).ok()?;
    NewerFormat::of("approval proof", format.strip_prefix(FORMAT_PREFIX)?.parse().ok()?, FORMAT_VERSION_MAX)
}

fn verify_supported(text: &str, trusted: &Pins) -> Result<Proven, Flaw> {
    let proof: WireApprovalProof =
        serde_json::from_str(text).map_err(|error| Flaw::Unreadable(error.to_string()))?;
    let is_known =
        (1..=FORMAT_VERSION_MAX).any(|version| proof.format == format!("{FORMAT_PREFIX}{version}"));
    if !is_known || proof.events.len() > EVENTS_MAX {
        return Err(Flaw::Unreadable(format!(
            "expected the format {FORMAT_PREFIX}1 to {FORMAT_VERSION_MAX}, and at most {EVENTS_MAX} events"
        )));
    }
    if let Err(twice @ CanonicalError::DuplicateName { .. }) = canonicalize(text) {
        return Err(Flaw::Unreadable(twice.to_string()));
    }
    let mut commitments = BTreeMap::new();
    for commitment in &proof.commitments {
        let commitment = parse_commitment(commitment.get()).map_err(Flaw::Commitment)?;
        if !trusted.roots.is_empty() && !trusted.roots.contains(&commitment.merkle_root) {
            return Err(Flaw::Commitment(format!(
                "its root {} is not one of the trusted roots",
                commitment.merkle_root
            )));
        }
        commitments.insert(commitment.batch_id, commitment);
    }
    let is_of_file = |anchor: &Anchored| {
        commitments.get(&anchor.batch_id).is_some_and(|found| found.merkle_root == anchor.merkle_root)
    };
    if !proof.anchors.iter().all(is_of_file) {
        return Err(Flaw::Unreadable("an anchor does not match any commitment in the file".to_owned()));
    }
    let mut history = None;
    for (index, event) in proof.events.iter().enumerate() {
        let after = check_event(event, &proof, &commitments, trusted, history.take());
        history = Some(after.map_err(|problem| Flaw::Event { place: index + 1, problem })?);
    }
    let mut proven = history.ok_or_else(|| Flaw::Unreadable("it has no events".to_owned()))?;
    let sequencer_keys: Vec<_> =
        proof.sequencer_keys.values().chain(&trusted.sequencer_keys).copied().collect();
    proven.attribute_signatures(&sequencer_keys);
    let restores = restore::verify_all(&proof.restores, &trusted.sequencer_keys).map_err(Flaw::Restore)?;
    let checkpoint = crate::witnessed::verify_member(proof.checkpoint.as_deref(), commitments.values());
    let checkpoint = checkpoint.map_err(Flaw::Commitment)?.map(Box::new);
    Ok(Proven { anchors: proof.anchors, restores, checkpoint, ..proven })
}

/// Parses and validates a commitment from the file, rejecting unknown members.
fn parse_commitment(text: &str) -> Result<Commitment, String> {
    let commitment = Commitment::from_json(text).map_err(|error| error.to_string())?;
    commitment.check().map_err(|error| error.to_string())?;
    let known = commitment.to_json();
    let given = serde_json::from_str::<BTreeMap<String, IgnoredAny>>(text);
    let given = given.map_err(|error| error.to_string())?;
    match given.keys().find(|name| known.get(name.as_str()).is_none()) {
        Some(name) => Err(format!("it has no member `{name}`")),
        None => Ok(commitment),
    }
}

/// Returns the event's receipt after checking all unsigned members against the signed values.
fn checked_receipt(text: &str, envelope: &Envelope, record: &Record) -> Result<Receipt, String> {
    let unsigned: UnsignedEventMembers<'_> = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let receipt = Receipt::parse(unsigned.receipt.get()).map_err(|error| error.to_string())?;
    if (receipt.stream, receipt.event_id) != (envelope.stream, envelope.event_id) {
        return Err("the receipt belongs to another event".to_owned());
    }
    if (unsigned.sequence_number, unsigned.sequenced_at) != (receipt.sequence_number, receipt.sequenced_at)
        || envelope.base_version.is_some_and(|version| version != record.seen.version)
    {
        return Err("its number, time or version differs from the signed value".to_owned());
    }
    let mut members = Envelope::unproven_members(text).into_iter();
    match members.find(|name| !CROSS_CHECKED_MEMBERS.contains(&name.as_str())) {
        Some(name) => Err(format!("it has a member `{name}`, which no signature covers")),
        None => Ok(receipt),
    }
}

/// Verifies one event and returns the history with that event applied.
fn check_event(
    event: &ProvenEvent,
    proof: &WireApprovalProof,
    commitments: &BTreeMap<BatchId, Commitment>,
    trusted: &Pins,
    before: Option<Proven>,
) -> Result<Proven, String> {
    let text = event.event.get();
    let envelope = Envelope::parse_stored(text).map_err(|error| error.to_string())?;
    check_hashes(&envelope).map_err(|rejection| rejection.message())?;
    let record = replay::parse_record(&envelope)?;
    let signing_hash = event_signing_hash(&envelope);
    check_signature(&envelope, &signing_hash, &record.actor.key).map_err(|rejection| rejection.message())?;
    let receipt = checked_receipt(text, &envelope, &record)?;
    let of_file = proof.sequencer_keys.get(&receipt.key_version);
    let pinned = of_file.filter(|key| trusted.sequencer_keys.contains(key));
    let key =
        pinned.or(trusted.sequencer_keys.first()).or(of_file).ok_or("the sequencer's key is missing")?;
    if let Some(other) =
        of_file.filter(|other| *other != key && receipt.verify(Some(&signing_hash), *other).is_ok())
    {
        return Err(format!(
            "it was signed with the sequencer key {other}, which is not one of the trusted keys"
        ));
    }
    receipt.verify(Some(&signing_hash), key).map_err(|error| error.to_string())?;
    if of_file.is_some_and(|of_file| of_file != key) {
        return Err("the sequencer key in the file differs from the key that signed".to_owned());
    }
    let commitment = commitments.get(&event.batch_id).ok_or("its commitment is missing")?;
    event.verify_inclusion(&envelope, receipt.sequence_number, Some(commitment))?;
    let mut proven = replay::apply(before, proof.approval_id, &envelope, &receipt, record)?;
    proven.times.add_event(&envelope, &receipt);
    proven.times.add_commitment(commitment);
    proven.roots.push(commitment.merkle_root);
    if !proven.sequencer_keys.contains(key) {
        proven.sequencer_keys.push(*key);
    }
    Ok(proven)
}
