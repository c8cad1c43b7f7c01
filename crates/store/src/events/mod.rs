//! Events: how they get their numbers, and how they are read.
//!
//! `sequencing` decides the order (pure, shared by both engines), `prepared` does so ahead of the writing; `sqlite` and
//! `postgres` write and read it in native SQL. This module guards invariants 1 to 4: durable before the answer, dense numbers,
//! replays, bytes as signed.

pub(crate) mod backlogs;
pub(crate) mod postgres;
pub(crate) mod prepared;
pub(crate) mod receipts;
pub(crate) mod records;
pub(crate) mod sequencing;
pub(crate) mod sqlite;

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use bowline_types::{EventId, StreamId, Timestamp};
use bowline_ves::{Hash, SequencerSigner};

use self::prepared::PreparedBatch;
use self::records::{AppendReport, HeadsQuery, Page, ReadQuery, StoredEvent, StreamHead, VerifiedBatch};
use crate::{Engine, StoreError};

/// Where events live, in the order that they got.
#[async_trait]
pub trait EventStore: Debug + Send + Sync + 'static {
    /// Gives a batch its numbers and receipts as far as that can be done ahead, while batches that were prepared before it are
    /// being written. It changes nothing: a prepared batch that is dropped never was. One that [`PreparedBatch::is_outdated`]
    /// is best prepared again, or the batches behind it are decided twice, too.
    async fn prepare(
        &self,
        batch: VerifiedBatch,
        signer: Arc<SequencerSigner>,
        now: Timestamp,
    ) -> PreparedBatch;

    /// Writes a prepared batch in one transaction, in its order.
    ///
    /// - MUST be durable before it returns; on an error nothing of the batch is visible, unless the error is
    ///   [`StoreError::OutcomeUnknown`].
    /// - Whatever was written since the batch was prepared, its outcomes are those of the moment of writing. Batches are
    ///   best written in the order in which they were prepared: in any other they are decided twice.
    /// - Sequence numbers of a stream are dense from 1. `sequenced_at` is `now`, or the stream's last
    ///   `sequenced_at` if the clock went back.
    /// - An event whose id the stream knows is replayed if signing hash and signature are equal, and
    ///   rejected as `duplicate_event_id` otherwise; also within one batch. Then `command_id` and
    ///   `base_version` are checked against the stream and the events before it in the batch.
    /// - The id of an archived event is always rejected as `duplicate_event_id`. [`Self::event`] shows whether it was a replay.
    /// - A batch of which an event would be written is refused with [`StoreError::KeysChanged`] if agent keys
    ///   have changed since it was verified. The epoch MUST be read where no change of a key can be answered
    ///   between the reading and the commit.
    /// - Round trips do not grow with the number of events.
    async fn write(&self, prepared: PreparedBatch) -> Result<AppendReport, StoreError>;

    /// Prepares a batch and writes it.
    async fn append(
        &self,
        batch: VerifiedBatch,
        signer: Arc<SequencerSigner>,
        now: Timestamp,
    ) -> Result<AppendReport, StoreError> {
        self.write(self.prepare(batch, signer, now).await).await
    }

    /// One page of events, ascending and without a gap among those that match.
    async fn read(&self, query: ReadQuery) -> Result<Page, StoreError>;

    /// The event of that id in the stream.
    async fn event(&self, stream: StreamId, event_id: EventId) -> Result<Option<StoredEvent>, StoreError>;

    /// The stream's head; none if it has never had an event.
    async fn head(&self, stream: StreamId) -> Result<Option<StreamHead>, StoreError>;

    /// Every stream, ascending by id. For tasks of the node: a tenant may have tens of thousands.
    async fn streams(&self) -> Result<Vec<StreamHead>, StoreError>;

    /// One page of streams, ascending by id; a page that is not full is the last one.
    async fn heads(&self, query: HeadsQuery) -> Result<Vec<StreamHead>, StoreError>;

    /// The stored Merkle leaves of `start..=end`, which all exist.
    ///
    /// # Errors
    /// [`StoreError::Internal`] if one is missing.
    async fn leaves(&self, stream: StreamId, start: u64, end: u64) -> Result<Vec<Hash>, StoreError>;
}

impl Engine {
    /// A page of the database's rows, and the last archived number. The page is valid only if the query starts after that.
    pub(crate) async fn local_page(&self, query: ReadQuery) -> Result<(Page, u64), StoreError> {
        match self {
            Self::Sqlite(store) => store.local_page(query).await,
            Self::Postgres(store) => store.local_page(&query).await,
        }
    }
}
