//! The contract of sources: a source's events, its checkpoint and its time are written in one transaction.
//!
//! A source is a chain of any kind, keyed by its name; its place is a height and a hash of 32 bytes. This subject knows no
//! kind of chain. It lies here and in no subsystem because a step is the line's own append with a checkpoint in the same
//! transaction, and because several subsystems are sources.

mod checkpoints;
pub(crate) mod postgres;
pub(crate) mod records;
pub(crate) mod sqlite;
pub(crate) mod times;

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use bowline_types::{SourceName, Timestamp};
use bowline_ves::SequencerSigner;

use crate::StoreError;
use crate::events::records::VerifiedBatch;
use crate::sources::records::{SourceAdvance, SourceBlock, SourceCheckpoint};

/// Where sources keep their place.
#[async_trait]
pub trait SourceStore: Debug + Send + Sync + 'static {
    /// Appends a batch (it may be empty) and moves a source's checkpoint with it, in one transaction; returns where the
    /// stream is then. Receipts are kept without signatures: `signer` is only named in them.
    ///
    /// - [`StoreError::SourceMoved`] if the stored checkpoint is not the expected one: another process reads that
    ///   source, or an earlier call of this one arrived after all. Nothing was written.
    /// - Every event of the batch MUST be new and is written in the order given; one that is there already fails the
    ///   call with [`StoreError::Internal`], and nothing was written.
    /// - Otherwise as [`crate::LineStore::append`], and readers of the tail are woken alike.
    /// - Of a source's blocks the newest 1,024 are kept, and the newest one always.
    async fn append_from_source(
        &self,
        advance: SourceAdvance,
        batch: VerifiedBatch,
        signer: Arc<SequencerSigner>,
        now: Timestamp,
    ) -> Result<u64, StoreError>;

    /// The checkpoint of a source; none if it was never read.
    async fn source_checkpoint(&self, source: &SourceName) -> Result<Option<SourceCheckpoint>, StoreError>;

    /// Every source, ascending by name.
    async fn source_checkpoints(&self) -> Result<Vec<SourceCheckpoint>, StoreError>;

    /// The blocks that are kept of a source, the highest first.
    async fn source_blocks(&self, source: &SourceName) -> Result<Vec<SourceBlock>, StoreError>;
}
