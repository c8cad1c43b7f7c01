//! Events in SQLite. They are sequenced concurrently with the writer thread, written on it, and read
//! concurrently with both.
//!
//! The statements are in `append`, `ids`, `id_filter`, `leaves` and `read`.

pub(crate) mod append;
pub(crate) mod id_filter;
pub(crate) mod ids;
pub(crate) mod leaves;
pub(crate) mod read;

use std::sync::Arc;
use std::time::Instant;

use bowline_runtime::async_trait;
use bowline_types::{EventId, StreamId, Timestamp};
use bowline_ves::{Hash, SequencerSigner, VerifiedEvent};
use rusqlite::Connection;

use crate::events::prepared::{BatchWritePlan, PreparedBatch};
use crate::events::records::{
    AppendReport, HeadsQuery, ReadQuery, StoredEvent, StoredEventPage, StreamHead, VerifiedBatch,
};
use crate::events::sequencing::BatchOrigin;
use crate::sqlite::SqliteStore;
use crate::{EventLogStore as _, EventStore, StoreError, archive, metrics};

#[async_trait]
impl EventStore for SqliteStore {
    async fn prepare(
        &self,
        VerifiedBatch { events, keys_epoch }: VerifiedBatch,
        signer: Arc<SequencerSigner>,
        now: Timestamp,
    ) -> PreparedBatch {
        let events = Arc::new(events);
        let now = self.continuity.receipt_time(now);
        let plan = self.plan(&events, &signer, now).await;
        PreparedBatch { events, keys_epoch, signer, now, origin: BatchOrigin::Client, plan }
    }

    async fn write(&self, prepared: PreparedBatch) -> Result<AppendReport, StoreError> {
        self.gate.ensure_open().map_err(metrics::count_error)?;
        let tail = self.tail.clone();
        let change_epochs = self.changes.clone();
        let filter = self.id_filter.clone();
        let gate = Arc::clone(&self.continuity);
        let append = move |connection: &mut Connection| {
            let began = Instant::now();
            let report = append::append(connection, &change_epochs, &gate, &filter, prepared)?;
            gate.acknowledge_report(&report);
            metrics::record_append(began.elapsed(), report.written_count());
            // Notify here and not where the result is awaited, because the caller may have been cancelled
            // while followers are still waiting.
            for (stream, head) in &report.heads {
                tail.advance(*stream, *head);
            }
            Ok(report)
        };
        self.with_writer(append).await
    }

    async fn read(&self, query: ReadQuery) -> Result<StoredEventPage, StoreError> {
        match self.local_page(query.clone()).await? {
            (page, through) if query.from.max(1) > through => Ok(page),
            (_, through) => Box::pin(archive::read_page(&self.engine(), query, through)).await,
        }
    }

    async fn event(&self, stream: StreamId, event_id: EventId) -> Result<Option<StoredEvent>, StoreError> {
        let location = self.with_reader(move |connection| read::event(connection, stream, event_id)).await?;
        archive::resolve(|| self.engine(), stream, location).await
    }

    async fn head(&self, stream: StreamId) -> Result<Option<StreamHead>, StoreError> {
        self.with_reader(move |connection| read::head(connection, stream)).await
    }

    async fn streams(&self) -> Result<Vec<StreamHead>, StoreError> {
        self.with_reader(|connection| read::streams(connection)).await
    }

    async fn heads(&self, query: HeadsQuery) -> Result<Vec<StreamHead>, StoreError> {
        self.with_reader(move |connection| read::heads(connection, query)).await
    }

    async fn leaves(&self, stream: StreamId, start: u64, end: u64) -> Result<Vec<Hash>, StoreError> {
        self.with_reader(move |connection| leaves::read(connection, stream, start..=end)).await
    }
}

/// The smallest batch that is sequenced off the writer thread when nothing else is being written. Switching
/// threads costs as much as several signatures.
const OFF_THREAD_SEQUENCING_EVENTS_MIN: usize = 24;

impl SqliteStore {
    pub(crate) async fn local_page(&self, query: ReadQuery) -> Result<(StoredEventPage, u64), StoreError> {
        self.with_reader(move |connection| read::local_page(&*connection.transaction()?, &query)).await
    }

    /// Sequences a batch in advance, off the writer thread, or defers that to the writer.
    async fn plan(
        &self,
        batch: &Arc<Vec<VerifiedEvent>>,
        signer: &Arc<SequencerSigner>,
        now: Timestamp,
    ) -> BatchWritePlan {
        let Some(earlier) = self.unwritten.pending_effects_for(batch) else {
            return self.unwritten.defer_sequencing(batch, true);
        };
        if earlier.is_empty() && batch.len() < OFF_THREAD_SEQUENCING_EVENTS_MIN {
            return self.unwritten.defer_sequencing(batch, false);
        }
        let events = Arc::clone(batch);
        let signer = Arc::clone(signer);
        let unwritten = self.unwritten.clone();
        let filter = self.id_filter.clone();
        let decide = move |connection: &mut Connection| {
            // Read everything in one snapshot, and end the read transaction before signing so that it does
            // not pin the write-ahead log.
            let known = append::read_known_state(
                &connection.transaction()?,
                &events,
                &BatchOrigin::Client,
                Some(&filter),
            )?;
            Ok(unwritten.sequence_in_advance(&events, known, earlier, &signer, now)?)
        };
        match self.sequencing_reader.run(decide).await {
            Ok(decision) => BatchWritePlan::Decided(decision),
            // Defer to the writer, which repeats the read and reports the error if it fails too.
            Err(_) => self.unwritten.defer_sequencing(batch, false),
        }
    }
}
