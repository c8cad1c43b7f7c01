//! The approval proof file that the node produces: every event with its receipt and its Merkle path to a
//! commitment.
//!
//! `bowline-verify` verifies these files.

mod page;

use std::collections::BTreeMap;

use bowline_http::schemas::{ProvenCommitment, SequencedEvent};
use bowline_types::BatchId;
pub use bowline_verify::approval::{
    Anchored, Flaw, Pins, Proven, ProvenAction, UNPROVEN, hash_of_document, verify,
};
use bowline_ves::{AgentPublicKey, Hash};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;
use uuid::Uuid;

pub use self::page::page;

/// An approval proof file.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ApprovalProof)]
pub struct ApprovalProofDocument {
    /// `bowline-approval-proof/3`.
    pub format: String,
    /// The approval.
    pub approval_id: Uuid,
    /// All of the approval's events, in order.
    pub events: Vec<ProvenEvent>,
    /// The commitments that cover them.
    #[schema(value_type = Vec<ProvenCommitment>)]
    pub commitments: Vec<Box<RawValue>>,
    /// The anchors of those commitments on external chains, if any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub anchors: Vec<Anchored>,
    /// The signed records of the restores that concern the approval, if any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<Object>)]
    pub restores: Vec<Box<RawValue>>,
    /// The keys of the sequencers that signed the receipts, by version.
    #[schema(value_type = BTreeMap<String, String>)]
    pub sequencer_keys: BTreeMap<u32, AgentPublicKey>,
    /// A checkpoint with an inclusion proof for each commitment, if one was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub checkpoint: Option<Box<RawValue>>,
}

/// An event with its inclusion proof.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ProvenApprovalEvent)]
pub struct ProvenEvent {
    /// The event as it was signed, with its receipt.
    #[schema(value_type = SequencedEvent)]
    pub event: Box<RawValue>,
    /// The commitment.
    #[schema(value_type = String, format = "uuid")]
    pub batch_id: BatchId,
    /// The leaf's index in the commitment.
    pub leaf_index: u64,
    /// The siblings from the leaf to the root.
    #[schema(value_type = Vec<String>)]
    pub path: Vec<Hash>,
}
