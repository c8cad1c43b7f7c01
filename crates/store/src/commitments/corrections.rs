//! Storage types for corrections and for a commitment's position in its chain.
//!
//! An invalid commitment stays in place. Only its metadata records that it was corrected, and by which
//! commitment.

use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_types::{BatchId, StreamId};
use bowline_ves::Commitment;

use crate::{CommitmentInsertOutcome, CommitmentOrigin, CommitmentRecord, StoreError};

/// A commitment's position in its chain, and its correction status.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CommitmentChainPosition {
    /// The position among the stream's commitments and corrections, starting at 1.
    pub position: u64,
    /// The ID of the correction that replaces this commitment, if it was corrected.
    pub corrected_by: Option<BatchId>,
    /// Why the commitment was corrected or, for a correction, why it was created.
    pub reason: Option<String>,
}

/// A correction to insert.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewCorrection {
    /// The correcting commitment, which refers to the commitment that it corrects.
    pub commitment: Commitment,
    /// The tree's upper levels.
    pub upper_levels: Vec<u8>,
    /// The origin of the corrected commitment.
    pub origin: CommitmentOrigin,
    /// A human-readable reason.
    pub reason: String,
}

/// Selects a part of a chain, in chain order.
#[derive(Debug, Clone, Copy)]
pub struct CommitmentChainQuery {
    /// The stream.
    pub stream: StreamId,
    /// Only entries after this position.
    pub after: u64,
    /// Only corrections.
    pub corrections_only: bool,
    /// The maximum number of entries to return.
    pub limit: usize,
}

/// Storage for corrections.
#[async_trait]
pub trait CorrectionStore: Debug + Send + Sync + 'static {
    /// Appends a correction to the stream's chain and marks the commitment that it corrects, in one
    /// transaction. The insert is superseded if the predecessor is no longer last in the chain, or if the
    /// commitment has already been corrected.
    ///
    /// # Errors
    /// [`StoreError::Internal`] if it does not refer to a commitment with the same stream and range.
    async fn insert_correction(&self, new: NewCorrection) -> Result<CommitmentInsertOutcome, StoreError>;

    /// A part of a stream's chain: ordinary commitments and corrections, each after its predecessor.
    async fn chain(&self, query: CommitmentChainQuery) -> Result<Vec<CommitmentRecord>, StoreError>;
}
