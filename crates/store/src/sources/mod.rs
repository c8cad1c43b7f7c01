//! The storage contract for sources. A source's events, checkpoint and time are written in one transaction.
//!
//! A source is a chain of any kind, keyed by its name. Its position is a height and a 32-byte hash, and this
//! module is independent of the kind of chain. It belongs to the store and not to a subsystem, because a step
//! is an ordinary append with a checkpoint in the same transaction, and because several subsystems act as
//! sources.

mod checkpoints;
pub(crate) mod postgres;
pub(crate) mod records;
pub(crate) mod sqlite;
pub(crate) mod times;

use std::fmt::Debug;
use std::sync::Arc;

use bowline_runtime::async_trait;
use bowline_types::{SourceName, Timestamp};
use bowline_ves::SequencerSigner;

use crate::StoreError;
use crate::events::records::VerifiedBatch;
use crate::sources::records::{SourceBlock, SourceCheckpoint, SourceCheckpointAdvance};

/// Storage for the checkpoints of sources.
#[async_trait]
pub trait SourceStore: Debug + Send + Sync + 'static {
    /// Appends a batch, which may be empty, and moves the source's checkpoint in the same transaction.
    /// Returns the stream's new head. Receipts are stored unsigned, and only record the identity of `signer`.
    ///
    /// - Fails with [`StoreError::SourceMoved`], writing nothing, if the stored checkpoint is not the
    ///   expected one. Either another process is reading the source, or an earlier call from this process
    ///   succeeded after all.
    /// - Every event of the batch MUST be new, and is written in the given order. An existing event fails the
    ///   call with [`StoreError::Internal`], and nothing is written.
    /// - Otherwise it behaves like [`crate::EventStore::append`], including waking tail readers.
    /// - The newest 1,024 blocks of a source are retained, which always includes the newest one.
    async fn append_from_source(
        &self,
        advance: SourceCheckpointAdvance,
        batch: VerifiedBatch,
        signer: Arc<SequencerSigner>,
        now: Timestamp,
    ) -> Result<u64, StoreError>;

    /// The checkpoint of a source, or `None` if the source has never been read.
    async fn source_checkpoint(&self, source: &SourceName) -> Result<Option<SourceCheckpoint>, StoreError>;

    /// The checkpoints of all sources, in ascending order of name.
    async fn source_checkpoints(&self) -> Result<Vec<SourceCheckpoint>, StoreError>;

    /// The retained blocks of a source, highest first.
    async fn source_blocks(&self, source: &SourceName) -> Result<Vec<SourceBlock>, StoreError>;
}
