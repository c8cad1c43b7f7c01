//! Writes segments.
//!
//! A segment is recorded, verified, uploaded and read back, and only then are its rows deleted. After a crash
//! at any of these steps, the next run uploads the same range under the same name.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bowline_event_log::authorship::is_node_store;
use bowline_event_log::export::StreamExport;
use bowline_event_log::{CommitError, CommitRange};
use bowline_records::names;
use bowline_store::archive::{self, PreparedUpload, Segment, VerifiedSegment};
use bowline_store::{CommitmentOrigin, CursorRecord, Engine, Lease, ReadQuery, StoreError, StoredEvent};
use bowline_types::{StreamId, public_tenant};
use futures_util::future::BoxFuture;
use metrics::counter;

use crate::Config;
use crate::lock::StreamLocks;

/// The payload size in bytes at which a segment ends. Reading one event downloads its whole segment.
pub(crate) const SEGMENT_PAYLOAD_BYTES: usize = 8 << 20;

/// Returns the lowest cursor that a subsystem keeps for a stream in its own tables.
pub type CursorSource = fn(Engine, StreamId) -> BoxFuture<'static, Result<Option<CursorRecord>, StoreError>>;

/// Lets a subsystem prepare for the removal of a segment's events from the database. It MUST be idempotent, and harmless if
/// the removal does not follow.
pub type BeforeRemovalHook = for<'e> fn(Engine, &'e [StoredEvent]) -> BoxFuture<'e, Result<(), StoreError>>;

/// Moves events to the archive that is attached to the store.
pub struct Archiver {
    pub(crate) line: bowline_event_log::EventLogHandle,
    pub(crate) config: Config,
    pub(crate) cursor_sources: Vec<CursorSource>,
    before_removal: Vec<BeforeRemovalHook>,
    locks: StreamLocks,
    failures: Mutex<BTreeMap<StreamId, String>>,
}

impl std::fmt::Debug for Archiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Archiver").finish_non_exhaustive()
    }
}

impl Archiver {
    /// Creates an archiver. It starts no background work.
    pub fn new(
        line: bowline_event_log::EventLogHandle,
        config: Config,
        cursor_sources: Vec<CursorSource>,
    ) -> Self {
        Self {
            locks: StreamLocks::new(line.clone()),
            line,
            config,
            cursor_sources,
            before_removal: Vec::new(),
            failures: Mutex::default(),
        }
    }

    #[must_use]
    pub(crate) fn with_hooks(self, before_removal: Vec<BeforeRemovalHook>) -> Self {
        Self { before_removal, ..self }
    }

    /// Archives the next segment that the stream's policy allows. Returns its event count and file size, or `None` if nothing is due.
    pub async fn archive_next_segment(&self, stream: StreamId) -> Result<Option<(u64, u64)>, StoreError> {
        let moved = self
            .locks
            .with_lock(
                stream,
                Box::new(move |lease| Box::pin(self.archive_next_segment_locked(stream, lease))),
            )
            .await?;
        self.failures().remove(&stream);
        Ok(moved)
    }

    /// Rewrites the files that contain these events, without the payloads that have been erased. It waits for an upload in
    /// progress, so no file has those payloads afterwards. It is idempotent.
    pub async fn rewrite_after_erasure(
        &self,
        stream: StreamId,
        mut numbers: Vec<u64>,
    ) -> Result<(), StoreError> {
        numbers.sort_unstable();
        let work = move |lease: Lease| async move {
            let mut done = 0;
            let mut result = Ok(());
            for number in numbers {
                if number <= done {
                    continue;
                }
                let Some(segment) = archive::segment_at(&self.engine(), stream, number).await? else { break };
                done = segment.end;
                // Skip unnecessary uploads, because a bucket with locked versions would retain each one.
                if !archive::has_current_erasures(&self.engine(), &segment).await? {
                    self.upload(&segment, lease.clone()).await?;
                }
                let deleted = archive::files(&self.engine())?.delete_previous_versions(&segment.name).await;
                result = result.and(deleted.map_err(StoreError::Unavailable));
            }
            result
        };
        self.locks.with_lock(stream, Box::new(|lease| Box::pin(work(lease)))).await
    }

    pub(crate) fn engine(&self) -> Engine {
        self.line.store.engine()
    }

    /// The error of each stream whose last automatic run in this process failed.
    pub(crate) fn failures(&self) -> MutexGuard<'_, BTreeMap<StreamId, String>> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn archive_next_segment_locked(
        &self,
        stream: StreamId,
        lease: Lease,
    ) -> Result<Option<(u64, u64)>, StoreError> {
        let engine = self.engine();
        let plan = self.plan(&self.entry(stream).await?).await?;
        let start = plan.archived_through + 1;
        let unfinished = archive::segment_at(&engine, stream, start).await?;
        if plan.ready_through < unfinished.as_ref().map_or(start, |segment| segment.end) {
            return Ok(None);
        }
        let files = archive::files(&engine)?;
        archive::register(&engine, stream).await?;
        if is_node_store(stream.store_id) {
            self.commit_through(stream, plan.ready_through).await?;
        }
        // Check that an earlier segment's file is visible. An unmounted volume, or a folder that other nodes
        // do not share, would otherwise split the archive across two locations.
        if let Some(previous) = self.existing_segment(stream, plan.archived_through).await? {
            files.probe(&previous.name).await.map_err(|problem| previous.unavailable_error(problem))?;
        }
        let query = match &unfinished {
            Some(segment) => ReadQuery::from(stream, start, segment.event_count() as usize),
            None => ReadQuery {
                to: Some(plan.ready_through),
                bytes_max: SEGMENT_PAYLOAD_BYTES,
                ..ReadQuery::from(stream, start, self.config.segment_events)
            },
        };
        let events = self.line.with_receipts(self.line.store.read(query).await?.events).await?;
        let mut segment = Segment::from_events(&events, files.extension())
            .filter(|segment| (segment.start, segment.event_count()) == (start, events.len() as u64))
            .ok_or_else(|| StoreError::damaged(format!("stream {stream} has a gap from event {start} on")))?;
        let keeps_copy = events.iter().any(is_always_needed);
        for prepare in &self.before_removal {
            prepare(engine.clone(), &events).await?;
        }
        drop(events);
        if let Some(unfinished) = unfinished {
            segment.name = unfinished.name;
        }
        archive::begin_segment(&engine, lease.clone(), segment.clone()).await?;
        let verified = self.upload(&segment, lease.clone()).await?;
        let bytes = verified.bytes();
        archive::finish_segment(&engine, lease, verified, keeps_copy).await?;
        counter!(crate::metrics::EVENTS).increment(segment.event_count());
        Ok(Some((segment.event_count(), bytes)))
    }

    /// Commits a stream through `number`. The node's internal streams need this because no client commits
    /// them.
    async fn commit_through(&self, stream: StreamId, number: u64) -> Result<(), StoreError> {
        while self.line.store.head(stream).await?.is_some_and(|head| head.committed < number) {
            match self
                .line
                .commitments
                .commit(stream, CommitRange::default(), CommitmentOrigin::Automatic)
                .await
            {
                Ok(_) | Err(CommitError::NothingToCommit { .. } | CommitError::Raced) => {}
                Err(error) => {
                    return Err(StoreError::Unavailable(format!("cannot commit stream {stream}: {error}")));
                }
            }
        }
        Ok(())
    }

    /// The stream's last finished segment, or another stream's if it has none.
    async fn existing_segment(
        &self,
        mut stream: StreamId,
        mut through: u64,
    ) -> Result<Option<Segment>, StoreError> {
        if through == 0
            && let Some(other) = self.entries().await?.iter().find(|entry| entry.archived_through > 0)
        {
            stream = other.stream;
            through = other.archived_through;
        }
        archive::segment_at(&self.engine(), stream, through).await
    }

    async fn upload(&self, segment: &Segment, lease: Lease) -> Result<VerifiedSegment, StoreError> {
        let engine = self.engine();
        let stream = segment.stream;
        let files = archive::files(&engine)?;
        // The revision is read before the events, so that a concurrent rewrite for a later erasure makes this
        // upload fail.
        let revision =
            files.revision(&segment.name).await.map_err(|problem| segment.unavailable_error(problem))?;
        let head = self.line.store.head(stream).await?.map_or(0, |head| head.head);
        let mut export =
            StreamExport::begin(self.line.clone(), stream, segment.start..=segment.end, head).await?;
        let mut text = Vec::new();
        while let Some(piece) = export.next_chunk().await? {
            text.extend(piece);
        }
        let prepared = PreparedUpload::new(&engine, segment, text).await?;
        // A process that stalled must not overwrite a file from which another one has since erased a payload.
        engine.transact(move |tx| Box::pin(async move { tx.hold_lease(&lease).await })).await?;
        prepared.upload(&engine, revision).await
    }
}

/// Returns whether new work needs the event, so that a local copy must be kept. This applies to a contract
/// chain's first event and sequencer changes, restore records and import marks.
fn is_always_needed(StoredEvent { envelope, receipt, .. }: &StoredEvent) -> bool {
    match envelope.stream.store_id {
        _ if envelope.stream.tenant_id == public_tenant() => {
            receipt.sequence_number == 1 || envelope.entity_type == "chain"
        }
        names::JOURNAL_STORE => {
            envelope.event_type == names::RESTORED || envelope.entity_type == names::IMPORT
        }
        _ => false,
    }
}
