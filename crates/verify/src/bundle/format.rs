//! The file format of a proof bundle.
//!
//! Each event carries its own signature, receipt and inclusion proof. The node signs the manifest, which lists the events in
//! order, so that removing the last step is detected as well. Signatures cover canonical JSON, so reformatting is harmless.
#![doc(hidden)]

use std::collections::BTreeMap;

use bowline_types::{BatchId, EventId, EvmHash, TenantId, Timestamp};
use bowline_ves::{AgentPublicKey, CanonicalError, Hash, Signature, canonicalize};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

/// The format of new bundles. Versions 1 to 3 have the same rules, and lack some optional members.
pub const FORMAT: &str = "bowline-proof-bundle/4";

/// A story with everything that is needed to verify it offline.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ProofBundle)]
pub struct Bundle {
    /// `bowline-proof-bundle/4`.
    pub format: String,
    /// The list of steps, with the keys, commitments and anchors.
    #[schema(value_type = Object)]
    pub manifest: Box<RawValue>,
    /// The sequencer's signature of the manifest.
    #[schema(value_type = String)]
    pub signature: Signature,
    /// Each step's event with its receipt and inclusion proof, in the order of the manifest.
    #[schema(value_type = Vec<Object>)]
    pub events: Vec<ProvenEvent>,
    /// The signed definitions of the actions that the steps call, in the order of the manifest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>)]
    pub definitions: Vec<ProvenEvent>,
    /// A checkpoint with an inclusion proof for each commitment, if one was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub checkpoint: Option<Box<RawValue>>,
    /// For each erasure, the proof that the checkpoint includes its event.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>)]
    pub erasure_proofs: Vec<Box<RawValue>>,
}

/// The node's signed description of a bundle.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// The organization.
    pub tenant_id: TenantId,
    /// The event whose causes and effects the bundle contains.
    pub subject: EventId,
    /// When the bundle was created. Later effects are not included.
    pub created_at: Timestamp,
    /// The version of the sequencer key that signed the manifest.
    pub key_version: u32,
    /// The sequencer's keys by version.
    pub sequencer_keys: BTreeMap<u32, AgentPublicKey>,
    /// The steps, causes first.
    pub steps: Vec<ManifestStep>,
    /// The definitions of the actions that the steps call. They have no cause.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub definitions: Vec<ManifestStep>,
    /// The commitments that cover the events.
    pub commitments: Vec<Box<RawValue>>,
    /// The commitments that were anchored on an EVM chain.
    pub anchors: Vec<Anchor>,
    /// The envelopes of the restore records that concern the story.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub restores: Vec<Box<RawValue>>,
}

/// One step in a manifest.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ManifestStep {
    /// The event's ID.
    pub event_id: EventId,
    /// The event's type.
    pub event_type: String,
    /// The event's signing hash.
    pub hash: Hash,
    /// The key that was registered for the event's signer.
    pub public_key: AgentPublicKey,
    /// The zero-based position of the step's cause, or null for the first step.
    pub cause: Option<usize>,
}

/// An event with the proof that a commitment includes it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProvenEvent {
    /// The sequenced event with its receipt.
    pub event: Box<RawValue>,
    /// The commitment.
    pub batch_id: BatchId,
    /// The event's index in the commitment.
    pub leaf_index: u64,
    /// The Merkle path.
    pub path: Vec<Hash>,
}

/// Where a commitment was anchored, according to the node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Anchor {
    /// The commitment.
    pub batch_id: BatchId,
    /// The EVM chain.
    pub chain_id: u64,
    /// The anchoring transaction.
    pub tx_hash: Option<EvmHash>,
    /// The block that contains the transaction.
    pub block_number: Option<u64>,
}

/// Returns the manifest hash that the sequencer signs.
pub fn manifest_hash(manifest: &RawValue) -> Result<[u8; 32], CanonicalError> {
    Ok(Sha256::new_with_prefix("BOWLINE_PROOF_BUNDLE_V1")
        .chain_update(canonicalize(manifest.get())?)
        .finalize()
        .into())
}
