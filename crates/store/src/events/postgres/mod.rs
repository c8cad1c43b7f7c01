//! Events in PostgreSQL.
//!
//! Reads of archived events are passed on to the archive, after the connection has been returned.

pub(crate) mod append;
mod known;
pub(crate) mod read;

use std::sync::Arc;
use std::time::Instant;

use bowline_runtime::async_trait;
use bowline_types::{EventId, StreamId, Timestamp};
use bowline_ves::{Hash, SequencerSigner};

use crate::events::postgres::append::PostgresAppend;
use crate::events::prepared::PreparedBatch;
use crate::events::records::{
    AppendReport, HeadsQuery, ReadQuery, StoredEvent, StoredEventPage, StreamHead, VerifiedBatch,
};
use crate::events::sequencing::BatchOrigin;
use crate::metrics::record_append;
use crate::postgres::PostgresStore;
use crate::{ChangeKind, EventLogStore as _, EventStore, StoreError, archive};

#[async_trait]
impl EventStore for PostgresStore {
    async fn prepare(
        &self,
        VerifiedBatch { events, keys_epoch }: VerifiedBatch,
        signer: Arc<SequencerSigner>,
        now: Timestamp,
    ) -> PreparedBatch {
        let events = Arc::new(events);
        let now = self.continuity.receipt_time(now);
        let gate = Arc::clone(&self.continuity);
        let append = PostgresAppend {
            batch: Arc::clone(&events),
            keys_epoch,
            signer,
            now,
            origin: BatchOrigin::Client,
            gate,
        };
        let plan = match self.pool() {
            Ok(pool) if !self.contention.should_lock_first() => {
                append.plan(pool, &self.append_read_slot, &self.unwritten).await
            }
            // Defer to the write, which either locks the counters first or reports the error.
            _ => self.unwritten.defer_sequencing(&events, false),
        };
        PreparedBatch { events, keys_epoch, signer: append.signer, now, origin: BatchOrigin::Client, plan }
    }

    async fn write(&self, prepared: PreparedBatch) -> Result<AppendReport, StoreError> {
        let began = Instant::now();
        let PreparedBatch { events, keys_epoch, signer, now, origin: source, plan } = prepared;
        let gate = Arc::clone(&self.continuity);
        let append = PostgresAppend { batch: events, keys_epoch, signer, now, origin: source, gate };
        let appended = append.run(self.pool()?, &self.append_write_slot, plan, &self.contention).await;
        if let Err(StoreError::KeysChanged { epoch }) = &appended {
            self.changes.observe(ChangeKind::AGENT_KEYS, *epoch);
        }
        let report = self.observe_result(appended)?;
        self.continuity.acknowledge_report(&report);
        record_append(began.elapsed(), report.written_count());
        self.analyze_if_due(report.outcomes.len() as u64);
        self.wake_followers(&report.heads);
        Ok(report)
    }

    async fn read(&self, query: ReadQuery) -> Result<StoredEventPage, StoreError> {
        match self.local_page(&query).await? {
            (page, through) if query.from.max(1) > through => Ok(page),
            (_, through) => Box::pin(archive::read_page(&self.engine(), query, through)).await,
        }
    }

    async fn event(&self, stream: StreamId, event_id: EventId) -> Result<Option<StoredEvent>, StoreError> {
        let mut reading = self.read_connection().await?;
        let read = read::event(&mut reading, stream, event_id).await;
        reading.finish();
        archive::resolve(|| self.engine(), stream, self.observe_result(read)?).await
    }

    async fn head(&self, stream: StreamId) -> Result<Option<StreamHead>, StoreError> {
        let mut reading = self.read_connection().await?;
        let read = read::head(&mut reading, stream).await;
        reading.finish();
        self.observe_result(read)
    }

    async fn streams(&self) -> Result<Vec<StreamHead>, StoreError> {
        let mut reading = self.read_connection().await?;
        let read = read::streams(&mut reading).await;
        reading.finish();
        self.observe_result(read)
    }

    async fn heads(&self, query: HeadsQuery) -> Result<Vec<StreamHead>, StoreError> {
        let mut reading = self.read_connection().await?;
        let read = read::heads(&mut reading, query).await;
        reading.finish();
        self.observe_result(read)
    }

    async fn leaves(&self, stream: StreamId, start: u64, end: u64) -> Result<Vec<Hash>, StoreError> {
        let mut reading = self.read_connection().await?;
        let read = read::leaves(&mut reading, stream, start, end).await;
        reading.finish();
        self.observe_result(read)
    }
}

impl PostgresStore {
    pub(crate) async fn local_page(&self, query: &ReadQuery) -> Result<(StoredEventPage, u64), StoreError> {
        let mut reading = self.read_connection().await?;
        let read = read::local_page(&mut reading, query).await;
        reading.finish();
        self.observe_result(read)
    }
}
