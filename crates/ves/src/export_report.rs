//! The result of verifying an export.
//!
//! It separates what signatures and roots prove from what the file only claims.

use std::collections::BTreeMap;

use bowline_types::StreamId;

use crate::chain::Corrected;
use crate::commitment::Commitment;
use crate::hash::Hash;

/// The contents of a verified export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportReport {
    /// Tenant and store.
    pub stream: StreamId,
    /// Events verified.
    pub event_count: u64,
    /// First sequence number.
    pub sequence_start: u64,
    /// Last sequence number; `sequence_start - 1` if there are no events.
    pub sequence_end: u64,
    /// The stream's last number at the time of the export, as the file claims.
    pub head_sequence: u64,
    /// Commitments verified.
    pub commitment_count: u64,
    /// Events that one of them covers.
    pub committed_event_count: u64,
    /// The state root after the last of them.
    pub last_state_root: Option<Hash>,
    /// Corrections verified; they are not among the commitments.
    pub correction_count: u64,
    /// Commitments of the file that a correction replaces, each with its fault.
    pub corrected: Vec<Corrected>,
    /// Commitments and corrections in the order of the chain. Those that a correction replaces may be wrong.
    pub commitments: Vec<Commitment>,
    /// Whether the sequencer's keys were pinned; if not, the file vouches for its own receipts.
    pub sequencer_keys_pinned: bool,
    /// Agent keys that were pinned.
    pub agent_keys_pinned: u64,
    /// Agent keys that only the file vouches for.
    pub agent_keys_from_file: u64,
    /// SHA-256 over all bytes before the end line.
    pub content_hash: Hash,
    /// Members of the file that no signature and no root covers, and how many there are of each: the file's author
    /// chose them.
    pub unproven: BTreeMap<&'static str, u64>,
}

/// What no signature and no root of an export covers: the part of the file, and the member. The content hash covers all
/// of it, but only against accidents. `event.payload_removed` counts the events of a chain without their payload: signature,
/// receipt and leaf bind its hash, and the file's author may have left the text out.
pub const UNPROVEN: [&str; 7] = [
    "event.command_id",
    "event.base_version",
    "event.payload_removed",
    "commitment.batch_id",
    "commitment.committed_at",
    "header.exported_at",
    "end.head_sequence",
];

/// The key in [`ExportReport::unproven`] that counts payloads for which [`crate::check_stored_hashes`] warns.
pub const AMBIGUOUS_PAYLOAD: &str = "event.ambiguous_payload";

/// The key in [`ExportReport::unproven`] that counts erased payloads. Each erasure is verified, but the payload's hash cannot be recomputed.
pub const ERASED_PAYLOAD: &str = "event.erased_payload";
