//! Reading the line, and following its end without a gap and without a duplicate.
//!
//! History and live are one loop: read from the cursor; at the end, wait for a wake-up or for the poll timer. There
//! is no hand-over between two sources that could lose or repeat an event.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bowline_store::{HeadsQuery, LineStore, Page, ReadQuery, StoreError, StoredEvent, StreamHead};
use bowline_types::{EventId, StreamId};
use tokio::sync::watch;

/// Events of one read by a tail.
pub(crate) const TAIL_PAGE_EVENTS: usize = 256;

/// Payload bytes of one read by a tail: the memory of one waiting reader. Its last event may exceed that.
pub(crate) const TAIL_PAGE_BYTES: usize = 128 << 10;

/// Reads streams; cheap to clone.
#[derive(Debug, Clone)]
pub struct LineReader {
    store: Arc<dyn LineStore>,
    poll: Duration,
}

impl LineReader {
    pub(crate) fn new(store: Arc<dyn LineStore>, poll: Duration) -> Self {
        Self { store, poll }
    }

    /// One page of events.
    ///
    /// # Errors
    /// The store's.
    pub async fn read(&self, query: ReadQuery) -> Result<Page, StoreError> {
        self.store.read(query).await
    }

    /// One event.
    ///
    /// # Errors
    /// The store's.
    pub async fn event(
        &self,
        stream: StreamId,
        event_id: EventId,
    ) -> Result<Option<StoredEvent>, StoreError> {
        self.store.event(stream, event_id).await
    }

    /// The head of a stream.
    ///
    /// # Errors
    /// The store's.
    pub async fn head(&self, stream: StreamId) -> Result<Option<StreamHead>, StoreError> {
        self.store.head(stream).await
    }

    /// Every stream.
    ///
    /// # Errors
    /// The store's.
    pub async fn streams(&self) -> Result<Vec<StreamHead>, StoreError> {
        self.store.streams().await
    }

    /// One page of streams, ascending by id.
    ///
    /// # Errors
    /// The store's.
    pub async fn heads(&self, query: HeadsQuery) -> Result<Vec<StreamHead>, StoreError> {
        self.store.heads(query).await
    }

    /// Waits for a stream to grow, for readers that read pages of their own.
    pub fn growth(&self, stream: StreamId) -> Growth {
        Growth { grown: self.store.tail().watch(stream), poll: self.poll }
    }

    /// Follows a stream from a sequence number on.
    pub fn tail(&self, stream: StreamId, from: u64) -> TailReader {
        TailReader {
            store: Arc::clone(&self.store),
            growth: self.growth(stream),
            next: from.max(1),
            stream,
            ready: VecDeque::new(),
        }
    }
}

/// The growth of one stream.
#[derive(Debug)]
pub struct Growth {
    grown: watch::Receiver<u64>,
    poll: Duration,
}

impl Growth {
    /// Forgets what has grown so far. It MUST be called before the read whose emptiness leads to [`Growth::wait`], so that a
    /// write after the read ends the wait.
    pub fn forget(&mut self) {
        self.grown.borrow_and_update();
    }

    /// Whether the last wake-up told that the stream ends before that number. Like [`Growth::forget`], it may precede a wait.
    pub(crate) fn is_known_end(&mut self, next: u64) -> bool {
        let head = *self.grown.borrow_and_update();
        head > 0 && head + 1 == next
    }

    /// Waits until the stream may have grown. A wake-up may be lost, so it ends after a while in any case.
    pub async fn wait(&mut self) {
        drop(tokio::time::timeout(self.poll, self.grown.changed()).await);
    }
}

/// A position in a stream that moves forward, event by event, for ever.
#[derive(Debug)]
pub struct TailReader {
    store: Arc<dyn LineStore>,
    growth: Growth,
    stream: StreamId,
    next: u64,
    ready: VecDeque<StoredEvent>,
}

impl TailReader {
    /// The next event; waits until there is one. Dropping the future loses nothing.
    ///
    /// # Errors
    /// The store's; the position stays, and the call may be repeated.
    pub async fn next(&mut self) -> Result<StoredEvent, StoreError> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                self.next = event.receipt.sequence_number + 1;
                return Ok(event);
            }
            self.growth.forget();
            let mut query = ReadQuery::from(self.stream, self.next, TAIL_PAGE_EVENTS);
            query.bytes_max = TAIL_PAGE_BYTES;
            self.ready = self.store.read(query).await?.events.into();
            if self.ready.is_empty() {
                self.growth.wait().await;
            }
        }
    }
}
