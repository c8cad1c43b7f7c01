//! A wrapper of the embedded store with hooks that let a test block, alter or fail calls.
//!
//! Other calls are forwarded to SQLite unchanged. The store's contract still holds, because an intercepted
//! call either fails before it reaches the store or derives its result from the store's.

mod audit_log;
mod leases;
mod letters;
mod payloads;
mod registries;
mod rescans;
mod sessions;
mod sources;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bowline_runtime::async_trait;
use bowline_store::{
    AppendReport, ChangeEpochs, CommitmentFilter, CommitmentInsertOutcome, CommitmentOrigin,
    CommitmentRecord, CommitmentStore, CursorLag, CursorRecord, CursorStore, Engine, EventLogStore,
    EventStore, HeadsQuery, PreparedBatch, ReadQuery, SqliteStore, StoreError, StoredEvent, StoredEventPage,
    StreamHead, StreamHeadNotifier, VerifiedBatch,
};
use bowline_types::{BatchId, EventId, StreamId, Timestamp};
use bowline_ves::{Commitment, Hash, SequencerSigner};
use tokio::sync::watch;

use crate::support::within_deadline;

type FaultHook<A> = Mutex<Option<Box<dyn FnMut(A) -> Option<StoreError> + Send>>>;

/// A store with fault injection.
pub(crate) struct FaultInjectingStore {
    pub(crate) store: SqliteStore,
    /// While this is false, appends wait.
    open: watch::Sender<bool>,
    append_sizes: watch::Sender<Vec<usize>>,
    /// The number of appends whose prepared sequence numbers were outdated, so that their outcomes were
    /// computed twice.
    pub(crate) outdated_appends: AtomicUsize,
    on_append: FaultHook<Vec<EventId>>,
    on_read: FaultHook<u64>,
    pub(crate) reads: AtomicUsize,
    /// The number of times that all streams were listed, which is once per reconciler pass.
    pub(crate) listings: AtomicUsize,
    pub(crate) key_lookups: AtomicUsize,
    /// Whether every agent key appears revoked, without a change notification.
    pub(crate) revoked: AtomicBool,
    pub(crate) keys_unavailable: AtomicBool,
    pub(crate) dead_letters_unavailable: AtomicBool,
    /// Whether wake-ups and change notifications are dropped.
    pub(crate) drops_notifications: AtomicBool,
    silent_notifier: StreamHeadNotifier,
    frozen_epochs: ChangeEpochs,
    /// The stream whose leaves can't be read.
    pub(crate) unreadable_leaves_stream: Mutex<Option<StreamId>>,
    /// The streams whose leaves were read, in that order.
    pub(crate) leaves_read: Mutex<Vec<StreamId>>,
    pub(crate) upper_levels_reads: AtomicUsize,
    /// Whether upper levels are read with every bit flipped.
    pub(crate) upper_levels_damaged: AtomicBool,
}

impl std::fmt::Debug for FaultInjectingStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TamperedStore").field("store", &self.store).finish_non_exhaustive()
    }
}

impl FaultInjectingStore {
    pub(crate) fn new(store: SqliteStore) -> Self {
        Self {
            store,
            open: watch::Sender::new(true),
            append_sizes: watch::Sender::default(),
            outdated_appends: AtomicUsize::default(),
            on_append: FaultHook::default(),
            on_read: FaultHook::default(),
            reads: AtomicUsize::default(),
            listings: AtomicUsize::default(),
            key_lookups: AtomicUsize::default(),
            revoked: AtomicBool::default(),
            keys_unavailable: AtomicBool::default(),
            dead_letters_unavailable: AtomicBool::default(),
            drops_notifications: AtomicBool::default(),
            silent_notifier: StreamHeadNotifier::default(),
            frozen_epochs: ChangeEpochs::default(),
            unreadable_leaves_stream: Mutex::default(),
            leaves_read: Mutex::default(),
            upper_levels_reads: AtomicUsize::default(),
            upper_levels_damaged: AtomicBool::default(),
        }
    }

    /// Blocks all appends from now on.
    pub(crate) fn hold_appends(&self) {
        self.open.send_replace(false);
    }

    /// Unblocks waiting and future appends.
    pub(crate) fn release_appends(&self) {
        self.open.send_replace(true);
    }

    /// Returns the number of events in each append, whether or not it succeeded.
    pub(crate) fn append_sizes(&self) -> Vec<usize> {
        self.append_sizes.borrow().clone()
    }

    /// Waits until that many appends have reached the store.
    pub(crate) async fn wait_for_appends(&self, count: usize) {
        within_deadline(self.append_sizes.subscribe().wait_for(|sizes| sizes.len() >= count)).await.unwrap();
    }

    /// Installs a hook that receives each append's event IDs and may fail it.
    pub(crate) fn on_append(&self, hook: impl FnMut(Vec<EventId>) -> Option<StoreError> + Send + 'static) {
        *self.on_append.lock().unwrap() = Some(Box::new(hook));
    }

    /// Installs a hook that receives each read's first sequence number and may fail it.
    pub(crate) fn on_read(&self, hook: impl FnMut(u64) -> Option<StoreError> + Send + 'static) {
        *self.on_read.lock().unwrap() = Some(Box::new(hook));
    }
}

fn run_hook<A>(hook: &FaultHook<A>, argument: A) -> Result<(), StoreError> {
    hook.lock().unwrap().as_mut().and_then(|hook| hook(argument)).map_or(Ok(()), Err)
}

#[async_trait]
impl EventLogStore for FaultInjectingStore {
    fn engine(&self) -> Engine {
        self.store.engine()
    }

    fn schema_version(&self) -> i64 {
        self.store.schema_version()
    }

    async fn ping(&self) -> Result<(), StoreError> {
        self.store.ping().await
    }

    fn background(&self) -> &bowline_runtime::BackgroundRuntime {
        self.store.background()
    }

    fn tail(&self) -> &StreamHeadNotifier {
        if self.drops_notifications.load(Ordering::SeqCst) {
            &self.silent_notifier
        } else {
            self.store.tail()
        }
    }

    fn changes(&self) -> &ChangeEpochs {
        if self.drops_notifications.load(Ordering::SeqCst) {
            &self.frozen_epochs
        } else {
            self.store.changes()
        }
    }

    async fn close(&self) {
        self.store.close().await;
    }
}

#[async_trait]
impl EventStore for FaultInjectingStore {
    async fn prepare(
        &self,
        batch: VerifiedBatch,
        signer: Arc<SequencerSigner>,
        now: Timestamp,
    ) -> PreparedBatch {
        self.store.prepare(batch, signer, now).await
    }

    async fn write(&self, prepared: PreparedBatch) -> Result<AppendReport, StoreError> {
        self.append_sizes.send_modify(|sizes| sizes.push(prepared.events().len()));
        self.open.subscribe().wait_for(|open| *open).await.unwrap();
        run_hook(&self.on_append, crate::events::ids(prepared.events()))?;
        self.outdated_appends.fetch_add(usize::from(prepared.is_outdated()), Ordering::SeqCst);
        self.store.write(prepared).await
    }

    async fn read(&self, query: ReadQuery) -> Result<StoredEventPage, StoreError> {
        self.reads.fetch_add(1, Ordering::SeqCst);
        run_hook(&self.on_read, query.from)?;
        self.store.read(query).await
    }

    async fn event(&self, stream: StreamId, event_id: EventId) -> Result<Option<StoredEvent>, StoreError> {
        self.store.event(stream, event_id).await
    }

    async fn head(&self, stream: StreamId) -> Result<Option<StreamHead>, StoreError> {
        self.store.head(stream).await
    }

    async fn streams(&self) -> Result<Vec<StreamHead>, StoreError> {
        self.listings.fetch_add(1, Ordering::SeqCst);
        self.store.streams().await
    }

    async fn heads(&self, query: HeadsQuery) -> Result<Vec<StreamHead>, StoreError> {
        self.store.heads(query).await
    }

    async fn leaves(&self, stream: StreamId, start: u64, end: u64) -> Result<Vec<Hash>, StoreError> {
        if *self.unreadable_leaves_stream.lock().unwrap() == Some(stream) {
            return Err(StoreError::Internal("a leaf is missing".to_owned()));
        }
        self.leaves_read.lock().unwrap().push(stream);
        self.store.leaves(stream, start, end).await
    }
}

#[async_trait]
impl CommitmentStore for FaultInjectingStore {
    async fn insert_commitment(
        &self,
        commitment: Commitment,
        upper_levels: Vec<u8>,
        origin: CommitmentOrigin,
    ) -> Result<CommitmentInsertOutcome, StoreError> {
        self.store.insert_commitment(commitment, upper_levels, origin).await
    }

    async fn commitment(&self, batch_id: BatchId) -> Result<Option<CommitmentRecord>, StoreError> {
        self.store.commitment(batch_id).await
    }

    async fn last_commitment(&self, stream: StreamId) -> Result<Option<CommitmentRecord>, StoreError> {
        self.store.last_commitment(stream).await
    }

    async fn commitment_covering(
        &self,
        stream: StreamId,
        sequence_number: u64,
    ) -> Result<Option<CommitmentRecord>, StoreError> {
        self.store.commitment_covering(stream, sequence_number).await
    }

    async fn commitments(&self, filter: CommitmentFilter) -> Result<Vec<CommitmentRecord>, StoreError> {
        self.store.commitments(filter).await
    }

    async fn commitment_upper_levels(&self, batch_id: BatchId) -> Result<Option<Vec<u8>>, StoreError> {
        self.upper_levels_reads.fetch_add(1, Ordering::SeqCst);
        let mut levels = self.store.commitment_upper_levels(batch_id).await?;
        if self.upper_levels_damaged.load(Ordering::SeqCst) {
            levels.iter_mut().flatten().for_each(|byte| *byte = !*byte);
        }
        Ok(levels)
    }
}

#[async_trait]
impl CursorStore for FaultInjectingStore {
    async fn cursor(&self, follower: &str, stream: StreamId) -> Result<u64, StoreError> {
        self.store.cursor(follower, stream).await
    }

    async fn advance_cursor(&self, cursor: CursorRecord) -> Result<(), StoreError> {
        self.store.advance_cursor(cursor).await
    }

    async fn lagging_streams(
        &self,
        follower: &str,
        after: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<CursorLag>, StoreError> {
        self.store.lagging_streams(follower, after, limit).await
    }
}
