//! Writes segments.
//!
//! A segment is recorded, uploaded, downloaded again and verified, and only then are its rows deleted. After a crash at any of
//! these steps, the next run uploads the same range under the same name.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bowline_line::export::Export;
use bowline_runtime::compute;
use bowline_store::archive::{self, Segment, VerifiedSegment};
use bowline_store::{CursorRecord, Engine, Lease, ReadQuery, StoreError, StoredEvent};
use bowline_types::{StreamId, public_tenant};
use futures_util::future::BoxFuture;
use metrics::counter;

use crate::Config;
use crate::lock::StreamLocks;

/// The payload bytes after which a segment ends. Reading one event downloads its whole segment.
pub(crate) const SEGMENT_PAYLOAD_BYTES: usize = 8 << 20;

/// Returns the lowest cursor that a subsystem keeps for a stream in its own tables.
pub type CursorSource = fn(Engine, StreamId) -> BoxFuture<'static, Result<Option<CursorRecord>, StoreError>>;

/// Moves events to the archive that is attached to the store.
pub struct Archiver {
    pub(crate) line: bowline_line::Handle,
    pub(crate) config: Config,
    pub(crate) cursor_sources: Vec<CursorSource>,
    locks: StreamLocks,
    failures: Mutex<BTreeMap<StreamId, String>>,
}

impl std::fmt::Debug for Archiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Archiver").finish_non_exhaustive()
    }
}

impl Archiver {
    /// An archiver that does nothing until it is called.
    pub fn new(line: bowline_line::Handle, config: Config, cursor_sources: Vec<CursorSource>) -> Self {
        Self {
            locks: StreamLocks::new(line.clone()),
            line,
            config,
            cursor_sources,
            failures: Mutex::default(),
        }
    }

    /// Archives the next segment that the stream's policy allows. Returns its event count and file size, or `None` if nothing is due.
    pub async fn step(&self, stream: StreamId) -> Result<Option<(u64, u64)>, StoreError> {
        let moved =
            self.locks.with(stream, Box::new(move |lease| Box::pin(self.step_locked(stream, lease)))).await?;
        self.failures().remove(&stream);
        Ok(moved)
    }

    /// Rewrites the files that contain these events, without the payloads that have been erased. It waits for an upload in
    /// progress, so no file has those payloads afterwards. It is idempotent.
    pub async fn rewrite(&self, stream: StreamId, mut numbers: Vec<u64>) -> Result<(), StoreError> {
        numbers.sort_unstable();
        let work = move |lease: Lease| async move {
            let mut done = 0;
            for number in numbers {
                if number <= done {
                    continue;
                }
                let Some(segment) = archive::segment_at(&self.engine(), stream, number).await? else { break };
                done = segment.end;
                self.upload(&segment, lease.clone()).await?;
            }
            Ok(())
        };
        self.locks.with(stream, Box::new(|lease| Box::pin(work(lease)))).await
    }

    pub(crate) fn engine(&self) -> Engine {
        self.line.store.engine()
    }

    /// The error of each stream whose last automatic run in this process failed.
    pub(crate) fn failures(&self) -> MutexGuard<'_, BTreeMap<StreamId, String>> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn step_locked(&self, stream: StreamId, lease: Lease) -> Result<Option<(u64, u64)>, StoreError> {
        let engine = self.engine();
        let plan = self.plan(&archive::stream(&engine, stream).await?).await?;
        let start = plan.archived + 1;
        let unfinished = archive::segment_at(&engine, stream, start).await?;
        if plan.through < unfinished.as_ref().map_or(start, |segment| segment.end) {
            return Ok(None);
        }
        let files = archive::files(&engine)?;
        // An unmounted volume, or a folder that other nodes do not share, would otherwise split the archive.
        if let Some(previous) = self.existing_segment(stream, plan.archived).await? {
            files.probe(&previous.name).await.map_err(|problem| previous.unavailable(problem))?;
        }
        let query = match &unfinished {
            Some(segment) => ReadQuery::from(stream, start, segment.event_count() as usize),
            None => ReadQuery {
                to: Some(plan.through),
                bytes_max: SEGMENT_PAYLOAD_BYTES,
                ..ReadQuery::from(stream, start, self.config.segment_events)
            },
        };
        let events = self.line.with_receipts(self.line.store.read(query).await?.events).await?;
        let mut segment = Segment::of(&events, files.extension())
            .filter(|segment| (segment.start, segment.event_count()) == (start, events.len() as u64))
            .ok_or_else(|| StoreError::damaged(format!("stream {stream} has a gap from event {start} on")))?;
        let keeps_copy = events.iter().any(is_needed_at_startup);
        drop(events);
        if let Some(unfinished) = unfinished {
            segment.name = unfinished.name;
        }
        archive::begin(&engine, lease.clone(), segment.clone()).await?;
        let verified = self.upload(&segment, lease.clone()).await?;
        let bytes = verified.bytes();
        archive::finish(&engine, lease, verified, keeps_copy).await?;
        counter!(crate::metrics::EVENTS).increment(segment.event_count());
        Ok(Some((segment.event_count(), bytes)))
    }

    /// The stream's last finished segment, or another stream's if it has none.
    async fn existing_segment(
        &self,
        mut stream: StreamId,
        mut through: u64,
    ) -> Result<Option<Segment>, StoreError> {
        if through == 0
            && let Some(other) = self.entries().await?.iter().find(|entry| entry.through > 0)
        {
            (stream, through) = (other.stream, other.through);
        }
        archive::segment_at(&self.engine(), stream, through).await
    }

    async fn upload(&self, segment: &Segment, lease: Lease) -> Result<VerifiedSegment, StoreError> {
        let (engine, stream) = (self.engine(), segment.stream);
        let head = self.line.store.head(stream).await?.map_or(0, |head| head.head);
        let mut export = Export::begin(self.line.clone(), stream, segment.start..=segment.end, head).await?;
        let mut text = Vec::new();
        while let Some(piece) = export.next_piece().await? {
            text.extend(piece);
        }
        let is_only_copy = segment.end <= archive::stream(&engine, stream).await?.through;
        let expected = segment.clone();
        let compress = move || {
            let file = archive::compress(&text).map_err(|error| expected.unavailable(error))?;
            if is_only_copy {
                expected.check(&file)?;
            }
            Ok::<_, StoreError>(file)
        };
        let file = compute(compress).await.map_err(|error| StoreError::Internal(error.to_string()))??;
        // A process that stalled must not overwrite a file from which another one has since erased a payload.
        engine.transact(move |tx| Box::pin(async move { tx.hold(&lease).await })).await?;
        archive::files(&engine)?
            .put(&segment.name, file)
            .await
            .map_err(|problem| segment.unavailable(problem))?;
        archive::verify(&engine, segment).await
    }
}

/// A contract chain reads its first event and its changes of sequencer before it produces blocks.
fn is_needed_at_startup(event: &StoredEvent) -> bool {
    event.envelope.stream.tenant_id == public_tenant()
        && (event.receipt.sequence_number == 1 || event.envelope.entity_type == "chain")
}
