//! Lets many readers of a stream share its pages in memory.
//!
//! An event can be tens of megabytes, and a thousand readers may be waiting for it. To bound memory, the most
//! recently read events are cached for all readers, a large event is held only once, and only a few pages are
//! read concurrently. A reader never gets a page whose read began before it joined, because any process may
//! have erased a payload since then.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bowline_store::{ReadQuery, StoreError, StoredEvent};
use bowline_types::{StreamId, public_tenant};
use tokio::sync::Semaphore;

use crate::reader::{EventLogReader, StreamGrowthWatcher, TAIL_PAGE_BYTES, TAIL_PAGE_EVENTS};

/// The maximum number of concurrent page reads. Each read holds its own copies of events until they are
/// deduplicated against those already in memory.
const READS_MAX: usize = 8;
/// How many readers resume at a time after a wake-up. A thousand at once would fill the runtime's queue, and
/// each step of the next append would wait behind all of them.
const CONCURRENT_WAKEUPS_MAX: usize = 16;
/// The payload size at or above which an event is shared between pages.
const LARGE_EVENT_BYTES: usize = 64 << 10;

/// Events with their sequence numbers, in ascending order.
pub type SharedPage<T> = VecDeque<(u64, Arc<T>)>;

/// The pages of one stream, with each event in the form that its readers need; cheap to clone.
#[derive(Debug)]
pub struct StreamPageCache<T>(Arc<StreamPageCacheInner<T>>);

#[derive(Debug)]
struct StreamPageCacheInner<T> {
    reader: EventLogReader,
    stream: StreamId,
    convert: fn(StoredEvent) -> T,
    reads: Semaphore,
    waking: Semaphore,
    /// Increases when a reader joins.
    generation: AtomicU64,
    last: Mutex<RecentEventWindow<T>>,
    /// The large events currently in memory, by sequence number.
    large: Mutex<HashMap<u64, Weak<T>>>,
}

/// The most recently read page, preceded by as many earlier events as fit within one page. Readers of a live
/// stream are typically a few events apart.
#[derive(Debug)]
struct RecentEventWindow<T> {
    events: SharedPage<T>,
    /// The payload size of each event, in bytes.
    bytes: VecDeque<usize>,
    /// The generation in which they were read.
    generation: u64,
}

impl<T> RecentEventWindow<T> {
    /// Returns the cached events starting at `from`, or `None` if that event is not cached or was read before
    /// the reader joined.
    fn page(&self, from: u64, joined: u64) -> Option<SharedPage<T>> {
        if self.generation < joined {
            return None;
        }
        let at = self.events.binary_search_by_key(&from, |(number, _)| *number).ok()?;
        Some(self.events.range(at..).cloned().collect())
    }

    /// Caches a page that was read starting at `from`.
    fn store_page(&mut self, from: u64, page: &SharedPage<T>, bytes: Vec<usize>, generation: u64) {
        let before = self.events.binary_search_by_key(&from.saturating_sub(1), |(number, _)| *number);
        let kept = if generation == self.generation { before.map_or(0, |at| at + 1) } else { 0 };
        self.generation = generation;
        self.events.truncate(kept);
        self.bytes.truncate(kept);
        self.events.extend(page.iter().cloned());
        self.bytes.extend(bytes);
        let mut total: usize = self.bytes.iter().sum();
        while self.events.len() > page.len()
            && (self.events.len() > TAIL_PAGE_EVENTS || total > TAIL_PAGE_BYTES)
        {
            self.events.pop_front();
            total -= self.bytes.pop_front().unwrap_or_default();
        }
    }
}

impl<T> Clone for StreamPageCache<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> StreamPageCache<T> {
    /// Creates the shared pages of a stream. The given function converts an event to the representation that
    /// readers share.
    pub fn new(reader: EventLogReader, stream: StreamId, convert: fn(StoredEvent) -> T) -> Self {
        let last = Mutex::new(RecentEventWindow {
            events: SharedPage::new(),
            bytes: VecDeque::new(),
            generation: 0,
        });
        let reads = Semaphore::new(READS_MAX);
        let waking = Semaphore::new(CONCURRENT_WAKEUPS_MAX);
        Self(Arc::new(StreamPageCacheInner {
            reader,
            stream,
            convert,
            reads,
            waking,
            generation: AtomicU64::new(0),
            last,
            large: Mutex::default(),
        }))
    }

    /// Creates a reader that starts at sequence number `from`.
    pub fn reader(&self, from: u64) -> SharedTailReader<T> {
        let growth = self.0.reader.watch_growth(self.0.stream);
        SharedTailReader {
            pages: self.clone(),
            growth,
            joined_generation: self.join(),
            next: from.max(1),
            ready: SharedPage::new(),
        }
    }

    /// Reads one page of events starting at `from`. The page is empty at the end of the stream.
    ///
    /// # Errors
    /// The store failed.
    pub async fn read(&self, from: u64) -> Result<SharedPage<T>, StoreError> {
        self.read_since(from, self.join()).await
    }

    /// Returns the generation for a new reader. It is always 0 for public chain streams, whose payloads are
    /// never erased.
    fn join(&self) -> u64 {
        match self.0.stream.tenant_id == public_tenant() {
            true => 0,
            false => self.0.generation.fetch_add(1, Ordering::SeqCst) + 1,
        }
    }

    async fn read_since(&self, from: u64, joined: u64) -> Result<SharedPage<T>, StoreError> {
        let StreamPageCacheInner { reader, stream, reads, last, .. } = &*self.0;
        let known = || lock(last).page(from, joined);
        if let Some(known) = known() {
            return Ok(known);
        }
        // The semaphore is never closed.
        let _permit = reads.acquire().await.ok();
        if let Some(known) = known() {
            return Ok(known);
        }
        let mut query = ReadQuery::from(*stream, from, TAIL_PAGE_EVENTS);
        query.bytes_max = TAIL_PAGE_BYTES;
        let generation = self.0.generation.load(Ordering::SeqCst);
        let read = reader.read(query).await?;
        let bytes = read.events.iter().map(|event| event.envelope.payload.text().len()).collect();
        let page: SharedPage<T> = read.events.into_iter().map(|event| self.share_event(event)).collect();
        if !page.is_empty() {
            lock(last).store_page(from, &page, bytes, generation);
        }
        Ok(page)
    }

    /// Converts an event to its shared form, reusing the copy in memory if the event is large.
    fn share_event(&self, event: StoredEvent) -> (u64, Arc<T>) {
        let number = event.receipt.sequence_number;
        let is_large = event.envelope.payload.text().len() >= LARGE_EVENT_BYTES;
        let held = || lock(&self.0.large).get(&number).and_then(Weak::upgrade);
        if is_large && let Some(held) = held() {
            return (number, held);
        }
        let formed = Arc::new((self.0.convert)(event));
        if !is_large {
            return (number, formed);
        }
        let mut large = lock(&self.0.large);
        large.retain(|_, held| held.strong_count() > 0);
        // Another page read may have loaded the event in the meantime.
        if let Some(held) = large.get(&number).and_then(Weak::upgrade) {
            return (number, held);
        }
        large.insert(number, Arc::downgrade(&formed));
        (number, formed)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A cursor that follows a stream indefinitely, one event at a time.
#[derive(Debug)]
pub struct SharedTailReader<T> {
    pages: StreamPageCache<T>,
    growth: StreamGrowthWatcher,
    joined_generation: u64,
    next: u64,
    ready: SharedPage<T>,
}

impl<T> SharedTailReader<T> {
    /// Waits for the next event. This method is cancel safe.
    ///
    /// # Errors
    /// The store failed. The position is unchanged, and the call may be retried.
    pub async fn next(&mut self) -> Result<Arc<T>, StoreError> {
        // Wait first when at the head, or each of a thousand readers would query the store for an empty page.
        if self.ready.is_empty() && self.growth.is_known_end(self.next) {
            self.wait().await;
        }
        loop {
            if let Some((number, event)) = self.ready.pop_front() {
                self.next = number + 1;
                return Ok(event);
            }
            self.growth.clear_wakeup();
            self.ready = self.pages.read_since(self.next, self.joined_generation).await?;
            if self.ready.is_empty() {
                self.wait().await;
            }
        }
    }

    /// Waits until the stream may have grown, and then for a permit to resume.
    async fn wait(&mut self) {
        self.growth.wait().await;
        let _permit = self.pages.0.waking.acquire().await;
        tokio::task::yield_now().await;
    }
}

/// The pages of all streams that have readers now.
#[derive(Debug)]
pub struct StreamPageCacheRegistry<T> {
    reader: EventLogReader,
    convert: fn(StoredEvent) -> T,
    streams: Mutex<HashMap<StreamId, Weak<StreamPageCacheInner<T>>>>,
}

impl<T> StreamPageCacheRegistry<T> {
    /// Creates an empty registry. The given function converts an event to the representation that readers
    /// share.
    pub fn new(reader: EventLogReader, convert: fn(StoredEvent) -> T) -> Self {
        Self { reader, convert, streams: Mutex::default() }
    }

    /// Creates a reader of `stream` that starts at sequence number `from`.
    pub fn reader(&self, stream: StreamId, from: u64) -> SharedTailReader<T> {
        let mut streams = lock(&self.streams);
        let held = streams.get(&stream).and_then(Weak::upgrade).map(StreamPageCache);
        let pages = held.unwrap_or_else(|| {
            streams.retain(|_, pages| pages.strong_count() > 0);
            let pages = StreamPageCache::new(self.reader.clone(), stream, self.convert);
            streams.insert(stream, Arc::downgrade(&pages.0));
            pages
        });
        pages.reader(from)
    }
}
