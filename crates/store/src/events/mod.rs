//! Assigns sequence numbers to events, stores them and reads them back.
//!
//! `sequencing` determines the order. It is pure, and shared by both engines. `prepared` runs it ahead of the
//! write, and `sqlite` and `postgres` write and read events in native SQL. This module guards invariants 1 to
//! 4: events are durable before the response, sequence numbers have no gaps, replays are idempotent, and
//! bytes are stored as signed.

pub(crate) mod backlogs;
pub(crate) mod postgres;
pub(crate) mod prepared;
pub(crate) mod receipts;
pub(crate) mod records;
pub(crate) mod sequencing;
pub(crate) mod sqlite;

use std::fmt::Debug;
use std::sync::Arc;

use bowline_runtime::async_trait;
use bowline_types::{EventId, StreamId, Timestamp};
use bowline_ves::{Hash, SequencerSigner};

use self::prepared::PreparedBatch;
use self::records::{
    AppendReport, HeadsQuery, ReadQuery, StoredEvent, StoredEventPage, StreamHead, VerifiedBatch,
};
use crate::{Engine, StoreError};

/// Storage for events in sequence order.
#[async_trait]
pub trait EventStore: Debug + Send + Sync + 'static {
    /// Assigns a batch its sequence numbers and receipts in advance where possible, while previously prepared
    /// batches are being written. Preparing changes nothing, so dropping a prepared batch has no effect. If
    /// [`PreparedBatch::is_outdated`] is true, the batch should be prepared again, or the batches after it
    /// will also be sequenced twice.
    async fn prepare(
        &self,
        batch: VerifiedBatch,
        signer: Arc<SequencerSigner>,
        now: Timestamp,
    ) -> PreparedBatch;

    /// Writes a prepared batch in order, in one transaction.
    ///
    /// - The batch MUST be durable before this returns. On an error, none of it is visible, unless the error
    ///   is [`StoreError::OutcomeUnknown`].
    /// - The outcomes reflect the state at the time of the write, whatever was written since the batch was
    ///   prepared. Batches should be written in the order in which they were prepared, because otherwise they
    ///   are sequenced twice.
    /// - A stream's sequence numbers start at 1 and have no gaps. `sequenced_at` is `now`, or the stream's
    ///   last `sequenced_at` if the clock went backwards.
    /// - An event whose ID already exists in the stream, or earlier in the batch, is a replay if its signing
    ///   hash and signature match, and is otherwise rejected as `duplicate_event_id`. Then `command_id` and
    ///   `base_version` are checked against the stream and the preceding events of the batch.
    /// - The ID of an archived event is always rejected as `duplicate_event_id`. [`Self::event`] shows
    ///   whether it was a replay.
    /// - If the batch would write an event and agent keys have changed since it was verified, it fails with
    ///   [`StoreError::KeysChanged`]. The epoch MUST be read in such a way that no key change can be
    ///   acknowledged between that read and the commit.
    /// - The number of round trips does not grow with the number of events.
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

    /// Reads one page of matching events in ascending order, without skipping any.
    async fn read(&self, query: ReadQuery) -> Result<StoredEventPage, StoreError>;

    /// Looks up an event of the stream by its ID.
    async fn event(&self, stream: StreamId, event_id: EventId) -> Result<Option<StoredEvent>, StoreError>;

    /// Returns the stream's head, or `None` if the stream has never had an event.
    async fn head(&self, stream: StreamId) -> Result<Option<StreamHead>, StoreError>;

    /// Lists every stream in ascending order of ID. This is meant for the node's own tasks, because a tenant
    /// may have tens of thousands of streams.
    async fn streams(&self) -> Result<Vec<StreamHead>, StoreError>;

    /// One page of streams, ascending by id; a page that is not full is the last one.
    async fn heads(&self, query: HeadsQuery) -> Result<Vec<StreamHead>, StoreError>;

    /// Reads the stored Merkle leaves of `start..=end`, which must all exist.
    ///
    /// # Errors
    /// [`StoreError::Internal`] if one is missing.
    async fn leaves(&self, stream: StreamId, start: u64, end: u64) -> Result<Vec<Hash>, StoreError>;
}

impl Engine {
    /// Returns a page of the database's rows, and the last archived sequence number. The page is valid only
    /// if the query starts after that number.
    pub(crate) async fn local_page(&self, query: ReadQuery) -> Result<(StoredEventPage, u64), StoreError> {
        match self {
            Self::Sqlite(store) => store.local_page(query).await,
            Self::Postgres(store) => store.local_page(&query).await,
        }
    }
}
