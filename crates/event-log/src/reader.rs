//! Reads the event log, and follows its tail without gaps or duplicates.
//!
//! Historical and live events come from one loop, which reads from the cursor and, at the end of the stream,
//! waits for a wake-up or the poll timer. There is no handover between two sources that could lose or repeat
//! an event.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bowline_store::{
    EventLogStore, HeadsQuery, ReadQuery, StoreError, StoredEvent, StoredEventPage, StreamHead,
};
use bowline_types::{EventId, StreamId};
use tokio::sync::watch;

/// The maximum number of events in one read by a tail reader.
pub(crate) const TAIL_PAGE_EVENTS: usize = 256;

/// The payload byte limit of one read by a tail reader, which bounds the memory of a waiting reader. The last
/// event of a page may exceed it.
pub(crate) const TAIL_PAGE_BYTES: usize = 128 << 10;

/// Reads streams; cheap to clone.
#[derive(Debug, Clone)]
pub struct EventLogReader {
    store: Arc<dyn EventLogStore>,
    poll: Duration,
}

impl EventLogReader {
    pub(crate) fn new(store: Arc<dyn EventLogStore>, poll: Duration) -> Self {
        Self { store, poll }
    }

    /// Reads one page of events.
    ///
    /// # Errors
    /// The store failed.
    pub async fn read(&self, query: ReadQuery) -> Result<StoredEventPage, StoreError> {
        self.store.read(query).await
    }

    /// Looks up an event by its ID.
    ///
    /// # Errors
    /// The store failed.
    pub async fn event(
        &self,
        stream: StreamId,
        event_id: EventId,
    ) -> Result<Option<StoredEvent>, StoreError> {
        self.store.event(stream, event_id).await
    }

    /// Returns the head of a stream.
    ///
    /// # Errors
    /// The store failed.
    pub async fn head(&self, stream: StreamId) -> Result<Option<StreamHead>, StoreError> {
        self.store.head(stream).await
    }

    /// Lists the heads of all streams.
    ///
    /// # Errors
    /// The store failed.
    pub async fn streams(&self) -> Result<Vec<StreamHead>, StoreError> {
        self.store.streams().await
    }

    /// Lists one page of stream heads, in ascending order of ID.
    ///
    /// # Errors
    /// The store failed.
    pub async fn heads(&self, query: HeadsQuery) -> Result<Vec<StreamHead>, StoreError> {
        self.store.heads(query).await
    }

    /// Returns a watcher for new events in a stream, for readers that fetch their own pages.
    pub fn watch_growth(&self, stream: StreamId) -> StreamGrowthWatcher {
        StreamGrowthWatcher { grown: self.store.tail().watch(stream), poll: self.poll }
    }

    /// Follows a stream from a sequence number on.
    pub fn tail(&self, stream: StreamId, from: u64) -> TailReader {
        TailReader {
            store: Arc::clone(&self.store),
            growth: self.watch_growth(stream),
            next: from.max(1),
            stream,
            ready: VecDeque::new(),
        }
    }
}

/// Watches one stream for new events.
#[derive(Debug)]
pub struct StreamGrowthWatcher {
    grown: watch::Receiver<u64>,
    poll: Duration,
}

impl StreamGrowthWatcher {
    /// Clears any pending wake-up. It MUST be called before the read whose empty result leads to
    /// [`StreamGrowthWatcher::wait`], so that a write after that read ends the wait.
    pub fn clear_wakeup(&mut self) {
        self.grown.borrow_and_update();
    }

    /// Whether the last wake-up reported that the stream ends just before `next`. Like [`StreamGrowthWatcher::clear_wakeup`], it
    /// clears the pending wake-up, so a wait may follow it.
    pub(crate) fn is_known_end(&mut self, next: u64) -> bool {
        let head = *self.grown.borrow_and_update();
        head > 0 && head + 1 == next
    }

    /// Waits until the stream may have grown. Wake-ups can be lost, so the wait also ends after the poll
    /// interval.
    pub async fn wait(&mut self) {
        drop(tokio::time::timeout(self.poll, self.grown.changed()).await);
    }
}

/// A cursor that follows a stream indefinitely, one event at a time.
#[derive(Debug)]
pub struct TailReader {
    store: Arc<dyn EventLogStore>,
    growth: StreamGrowthWatcher,
    stream: StreamId,
    next: u64,
    ready: VecDeque<StoredEvent>,
}

impl TailReader {
    /// Waits for the next event. This method is cancel safe.
    ///
    /// # Errors
    /// The store failed. The position is unchanged, and the call may be retried.
    pub async fn next(&mut self) -> Result<StoredEvent, StoreError> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                self.next = event.receipt.sequence_number + 1;
                return Ok(event);
            }
            self.growth.clear_wakeup();
            let mut query = ReadQuery::from(self.stream, self.next, TAIL_PAGE_EVENTS);
            query.bytes_max = TAIL_PAGE_BYTES;
            self.ready = self.store.read(query).await?.events.into();
            if self.ready.is_empty() {
                self.growth.wait().await;
            }
        }
    }
}
