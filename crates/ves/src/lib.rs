//! The VES (Verifiable Event Sync) format: which bytes are hashed and signed, and how a third party verifies
//! them offline.
//!
//! The crate covers canonical JSON, envelopes, preimages, Ed25519 signatures, Merkle trees, commitments,
//! receipts, exports and the offline verifier, all as functions of their arguments. It performs no I/O except
//! through `BufRead` and `Write` parameters, and has no clock, async code or key registry. The caller
//! supplies resolved keys and the time.

mod attestation;
mod batch;
mod canonical;
mod canonical_object;
mod chain;
mod check;
mod commitment;
mod curve;
mod encrypted;
mod envelope;
pub mod erasure;
mod export;
mod export_error;
mod export_lines;
mod export_report;
mod fields;
mod format;
mod hash;
mod history;
mod hybrid;
mod keys;
mod literal;
mod merkle;
mod pending_leaves;
mod preimage;
mod prepared;
mod proof;
mod receipt;
mod rejection;
mod sha256;
mod sign;
mod signing;
mod stateset_payload;
mod succession;
mod tiled;
mod trust;
mod verify_export;
mod wire;

pub use attestation::Attestation;
pub use batch::{SignedHash, verify_batch};
pub use canonical::{CanonicalError, canonicalize};
pub use canonical_object::CanonicalObject;
pub use chain::Corrected;
pub use check::{
    Rejected, VerifiedEvent, VerifyKey, check_hashes, check_scheme, check_signature, verify, verify_all,
};
pub use commitment::{Commitment, CommitmentError};
pub use encrypted::{EncryptedError, EncryptedPayload, Recipient};
pub use envelope::{EVENT_TYPE_BYTES_MAX, Envelope, Malformed, Payload};
pub use export::{EXPORT_VERSION, ExportHeader, ExportWriter, ExportedKey, SequencerKeyRecord};
pub use export_error::ExportError;
pub use export_lines::{EXPORT_LINE_BYTES_MAX, ExportItem, ExportVerifier, verify_export};
pub use export_report::{AMBIGUOUS_PAYLOAD, ERASED_PAYLOAD, ExportReport, UNPROVEN};
pub use format::NewerFormat;
pub use hash::{Hash, HexError, Signature};
pub use history::check_stored_hashes;
pub use hybrid::{HYBRID_SCHEME, MlDsaPublicKey, MlDsaSignature};
pub use keys::{AgentPublicKey, KeyError, SecretKey};
pub use merkle::{Tree, padded_leaf_count, root, tree_depth};
pub use preimage::{
    PossessionClaim, PossessionPurpose, attestation_hash, attestation_node_hash, bound_possession_hash,
    event_signing_hash, key_directory_hash, key_possession_hash, leaf_hash, node_hash, pad_leaf, payload_aad,
    payload_plain_hash, receipt_hash, state_root, stream_hash,
};
pub use prepared::{PreparedKey, Verification};
pub use proof::{InclusionProof, PROOF_PATH_MAX, ProofError, Tile, verify_proofs};
pub use receipt::{Placement, Receipt, ReceiptError, SequencerSigner};
pub use rejection::{KeyObjection, Rejection};
pub use sha256::sha256_all;
pub use sign::{Draft, sign_envelope, sign_envelope_v2, sign_events, sign_objects};
pub use succession::{KEY_SUCCESSIONS_MAX, KeySuccession, SuccessionError, follow_successions};
pub use tiled::TiledTree;
pub use trust::{AGENT_KEYS_MAX, TrustedKeys};
