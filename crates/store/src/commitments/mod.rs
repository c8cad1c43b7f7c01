//! Storage for commitments. Each covers a range of events and is chained to its predecessor.
//!
//! A commitment is inserted only after the stream's last one, and is never deleted (invariant 8).

pub(crate) mod corrections;
pub(crate) mod postgres;
pub(crate) mod records;
pub(crate) mod sqlite;

use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_types::{BatchId, StreamId};
use bowline_ves::Commitment;

use self::records::{CommitmentFilter, CommitmentInsertOutcome, CommitmentOrigin, CommitmentRecord};
use crate::StoreError;

/// Storage for commitments.
#[async_trait]
pub trait CommitmentStore: Debug + Send + Sync + 'static {
    /// Appends a commitment to the stream's chain, provided that its predecessor is still the last one. That
    /// holds if `sequence_start` follows the highest committed number and `prev_state_root` is the last
    /// commitment's state root, or if there is no commitment yet and the root is zero.
    ///
    /// # Errors
    /// [`StoreError::Internal`] if the commitment's range extends past the stream's head.
    async fn insert_commitment(
        &self,
        commitment: Commitment,
        upper_levels: Vec<u8>,
        origin: CommitmentOrigin,
    ) -> Result<CommitmentInsertOutcome, StoreError>;

    /// Looks up a commitment by its batch ID.
    async fn commitment(&self, batch_id: BatchId) -> Result<Option<CommitmentRecord>, StoreError>;

    /// The stream's last commitment: the last one of its chain, which may be a correction.
    async fn last_commitment(&self, stream: StreamId) -> Result<Option<CommitmentRecord>, StoreError>;

    /// Returns the commitment whose range contains the sequence number. If that commitment was corrected,
    /// returns its latest correction instead.
    async fn commitment_covering(
        &self,
        stream: StreamId,
        sequence_number: u64,
    ) -> Result<Option<CommitmentRecord>, StoreError>;

    /// Lists a stream's commitments in ascending order of range. A correction follows the commitment that it
    /// corrects.
    async fn commitments(&self, filter: CommitmentFilter) -> Result<Vec<CommitmentRecord>, StoreError>;

    /// The upper tree levels that were stored with a commitment.
    async fn commitment_upper_levels(&self, batch_id: BatchId) -> Result<Option<Vec<u8>>, StoreError>;
}
