//! The catalog of archived events, and transparent reads of them.
//!
//! A stream's events up to some sequence number live in segments: compressed exports outside the database.
//! The database keeps what an append or a proof needs (event IDs, command IDs, entity versions and Merkle
//! leaves), so neither waits for the archive. One transaction moves the boundary, indexes a segment and
//! deletes its rows. This module does not decide what is archived.

mod catalog;
mod keys;
mod organizations;
pub(crate) mod postgres;
mod reader;
mod segment;
pub(crate) mod sqlite;
mod upload;

use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_types::StreamId;
use bowline_ves::Hash;

use self::keys::IndexEntry;
pub(crate) use self::keys::IndexKey;
pub use self::organizations::{organization_policies, organization_policy, set_organization_policy};
pub(crate) use self::reader::{EventLocation, SegmentReader, entity_at, entity_latest, read_page, resolve};
pub use self::reader::{attach, erasure_record, files, has_current_erasures, verify};
use self::segment::SegmentContents;
pub use self::segment::{Segment, compress};
pub use self::upload::PreparedUpload;
use crate::postgres::error::to_store_error;
use crate::sql::{decode, single_row};
use crate::{
    CursorRecord, Engine, Lease, SnapshotConnection, StoreError, StoreSnapshot, StoredEvent, TxConnection,
    reading,
};

/// The schema version that introduced the catalog.
pub(crate) const ARCHIVE_SINCE: i64 = 83;

/// The storage of segments. Errors are messages for the operator.
#[async_trait]
pub trait ArchiveFileStore: Debug + Send + Sync + 'static {
    /// The extension of new files, which determines whether they are encrypted.
    fn extension(&self) -> &'static str;

    /// The file's current revision.
    async fn revision(&self, name: &str) -> Result<FileRevision, String>;

    /// Creates or replaces a file, unless its revision is no longer `expected`. It MUST be atomic, and durable when it returns.
    async fn put(&self, name: &str, content: Vec<u8>, expected: FileRevision) -> Result<(), String>;

    /// Deletes the previous versions of a file that the storage has retained. It MUST fail if one remains.
    async fn delete_previous_versions(&self, name: &str) -> Result<(), String>;

    /// Returns a file's content. A missing file is an error.
    async fn get(&self, name: &str) -> Result<Vec<u8>, String>;

    /// Succeeds if the file exists.
    async fn probe(&self, name: &str) -> Result<(), String>;

    /// The names of the files and folders directly in a folder, in any order. A missing folder is empty, but a missing root
    /// (`""`) MUST be an error.
    async fn list(&self, folder: &str) -> Result<Vec<String>, String>;
}

/// The state of a file that a write expects to replace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileRevision {
    /// The storage cannot compare revisions.
    Unknown,
    /// There is no such file.
    Absent,
    /// The file has this entity tag.
    Tagged(String),
}

/// How much of a stream stays in the database. An event is due for archival once it exceeds either limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ArchivalPolicy {
    /// The maximum age of local events.
    pub keep_secs: Option<u64>,
    /// The maximum total size of local events.
    pub keep_bytes: Option<u64>,
}

/// A stream's entry in the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ArchivedStream {
    /// The stream.
    pub stream: StreamId,
    /// The last archived sequence number; 0 if there is none.
    pub archived_through: u64,
    /// The stream's policy. If it has no limits, nothing more is archived.
    pub policy: ArchivalPolicy,
    /// For a chain's stream, the last event that a retained snapshot makes unnecessary.
    pub source_limit: Option<u64>,
}

/// A segment that was read back and verified.
#[derive(Debug)]
pub struct VerifiedSegment {
    segment: Segment,
    file: Vec<u8>,
    events: Vec<StoredEvent>,
    /// The sequence numbers of the events that have an erasure in the file, ascending.
    erased: Vec<u64>,
}

impl VerifiedSegment {
    fn new(segment: Segment, file: Vec<u8>, contents: SegmentContents) -> Self {
        Self { segment, file, events: contents.events, erased: contents.erasures.into_keys().collect() }
    }

    /// The compressed size.
    pub fn bytes(&self) -> u64 {
        self.file.len() as u64
    }
}

/// The rows that replace a segment's events.
struct SegmentCatalogRows {
    segment: Segment,
    bytes: u64,
    local_copy: Option<Vec<u8>>,
    index: Vec<IndexEntry>,
}

/// Every stream in the catalog, ascending.
pub async fn streams(engine: &Engine) -> Result<Vec<ArchivedStream>, StoreError> {
    decode(&catalog::select_streams(None).read(engine).await?, catalog::stream_from_row)
}

/// Returns a stream's catalog entry, or an empty entry if the stream is not in the catalog.
pub async fn stream(engine: &Engine, stream: StreamId) -> Result<ArchivedStream, StoreError> {
    let empty =
        ArchivedStream { stream, archived_through: 0, policy: ArchivalPolicy::default(), source_limit: None };
    catalog::select_streams(Some(stream))
        .read_one(engine)
        .await?
        .as_ref()
        .map_or(Ok(empty), catalog::stream_from_row)
}

/// The number and compressed size of a stream's finished segments.
pub async fn segment_totals(engine: &Engine, stream: StreamId) -> Result<(u64, u64), StoreError> {
    let columns = "count(*) AS segments, CAST(coalesce(sum(bytes), 0) AS bigint) AS total";
    let row = single_row(catalog::select_segments(stream, columns, "AND bytes > 0").read(engine).await?)?;
    Ok((row.get("segments")?, row.get("total")?))
}

/// Replaces the policy of a stream that has events.
pub async fn set_policy(engine: &Engine, stream: StreamId, policy: ArchivalPolicy) -> Result<(), StoreError> {
    catalog::upsert_stream_columns(
        engine,
        stream,
        "keep_secs, keep_bytes",
        &[policy.keep_secs, policy.keep_bytes],
    )
    .await
}

/// Adds a stream to the catalog without changing its policy.
pub async fn register(engine: &Engine, stream: StreamId) -> Result<(), StoreError> {
    if catalog::select_streams(Some(stream)).read_one(engine).await?.is_some() {
        return Ok(());
    }
    set_policy(engine, stream, ArchivalPolicy::default()).await
}

/// Sets [`ArchivedStream::source_limit`].
pub async fn set_source_limit(engine: &Engine, stream: StreamId, limit: u64) -> Result<(), StoreError> {
    catalog::upsert_stream_columns(engine, stream, "source_limit", &[Some(limit)]).await
}

/// Returns the cursor of the follower or syncing agent that is furthest behind in the stream.
pub async fn lowest_cursor(engine: &Engine, stream: StreamId) -> Result<Option<CursorRecord>, StoreError> {
    catalog::lowest_cursor(engine, stream).await
}

/// The segment that contains an event, including an unfinished upload.
pub async fn segment_at(
    engine: &Engine,
    stream: StreamId,
    number: u64,
) -> Result<Option<Segment>, StoreError> {
    let rows = catalog::select_segment(stream, number).read(engine).await?;
    Ok(decode(&rows, |row| catalog::segment_from_row(stream, row))?
        .pop()
        .filter(|segment| segment.start <= number))
}

/// The paths of a stream's files, including an unfinished upload.
pub async fn file_names(engine: &Engine, stream: StreamId) -> Result<Vec<String>, StoreError> {
    decode(&catalog::select_segments(stream, "name", "").read(engine).await?, |row| row.get("name"))
}

/// Records a segment before its upload, so that no crash leaves a file that an erasure would miss.
pub async fn begin_segment(engine: &Engine, lease: Lease, segment: Segment) -> Result<(), StoreError> {
    let recorded = engine.transact(move |tx| {
        Box::pin(async move {
            tx.hold_lease(&lease).await?;
            catalog::insert_segment(segment).execute(tx).await.map(drop)
        })
    });
    recorded.await
}

/// Deletes the rows of the stream's next segment. With `keeps_copy`, the database serves that segment without the archive.
///
/// # Errors
/// [`StoreError::Unavailable`] if the segment is not the next one, or a follower has not passed it.
pub async fn finish_segment(
    engine: &Engine,
    lease: Lease,
    verified: VerifiedSegment,
    keeps_copy: bool,
) -> Result<(), StoreError> {
    let bytes = verified.bytes();
    let index = keys::build_index(&verified.events);
    let local_copy = keeps_copy.then_some(verified.file);
    let replacement = SegmentCatalogRows { segment: verified.segment, bytes, local_copy, index };
    let finished = engine.transact(move |tx| {
        Box::pin(async move {
            tx.hold_lease(&lease).await?;
            let deleted = match tx.connection() {
                TxConnection::Sqlite(connection) => sqlite::finish_segment(connection, &replacement)?,
                TxConnection::Postgres(connection) => postgres::finish_segment(connection, &replacement)
                    .await
                    .map_err(|e| to_store_error(&e))?,
            };
            if deleted != replacement.segment.event_count() {
                let problem = "the stream or a follower's cursor changed during archival";
                return Err(StoreError::Unavailable(problem.to_owned()).into());
            }
            Ok(())
        })
    });
    finished.await
}

/// Checks that the database finds a finished segment's events by ID, entity, type and command.
pub async fn verify_index(engine: &Engine, verified: &VerifiedSegment) -> Result<(), StoreError> {
    let stream = verified.segment.stream;
    let index = keys::build_index(&verified.events);
    let ids: Vec<_> = verified
        .events
        .iter()
        .map(|event| (event.envelope.event_id, event.receipt.sequence_number))
        .collect();
    match reading!(engine, count_missing_entries(stream, &ids, &index))? {
        0 => Ok(()),
        count => Err(verified
            .segment
            .unavailable_error(format!("the database lacks {count} of its index entries"))),
    }
}

/// Checks that the database knows every erasure recorded in the segment's file. After a restore, the
/// database may lack some erasures, and may then still contain copies of the erased payloads.
pub async fn verify_erasures(engine: &Engine, verified: &VerifiedSegment) -> Result<(), StoreError> {
    let VerifiedSegment { segment, erased, .. } = verified;
    let known = crate::erasures::erasure_records(engine, segment.stream, segment.start..=segment.end).await?;
    let unknown: Vec<String> =
        erased.iter().filter(|number| !known.contains_key(number)).map(u64::to_string).collect();
    if unknown.is_empty() {
        return Ok(());
    }
    Err(segment.unavailable_error(format!(
        "it has erasures that the database lacks, as after a restore; erase these events again: {}",
        unknown.join(", ")
    )))
}

/// Like [`streams`], for a snapshot of any schema version.
pub async fn streams_in_snapshot(
    snapshot: &mut dyn StoreSnapshot,
) -> Result<Vec<ArchivedStream>, StoreError> {
    if snapshot.schema_version() < ARCHIVE_SINCE {
        return Ok(Vec::new());
    }
    decode(&catalog::select_streams(None).read_in_snapshot(snapshot).await?, catalog::stream_from_row)
}

/// The segment of a snapshot that starts at `start`, with the Merkle leaves that the database has for it.
pub async fn segment_in_snapshot(
    snapshot: &mut dyn StoreSnapshot,
    stream: StreamId,
    start: u64,
) -> Result<Option<(Segment, Vec<Hash>)>, StoreError> {
    let rows = catalog::select_segment(stream, start).read_in_snapshot(snapshot).await?;
    let found = decode(&rows, |row| catalog::segment_from_row(stream, row))?.pop();
    let Some(segment) = found.filter(|segment| segment.start == start) else { return Ok(None) };
    let leaves = match snapshot.connection() {
        SnapshotConnection::Sqlite(file) => {
            let range = start..=segment.end;
            file.run(move |file| Ok(sqlite::leaves_of(file, stream, &range)?)).await?
        }
        SnapshotConnection::Postgres(connection) => {
            postgres::leaves_from(connection, stream, start).await.map_err(|e| to_store_error(&e))?
        }
    };
    Ok(Some((segment, leaves)))
}

/// A stream's first event, if it is archived and the snapshot has a copy of its segment.
pub async fn first_event_in_snapshot(
    snapshot: &mut dyn StoreSnapshot,
    stream: StreamId,
) -> Result<Option<StoredEvent>, StoreError> {
    let Some((segment, _)) = segment_in_snapshot(snapshot, stream, 1).await? else { return Ok(None) };
    let copy = single_row(catalog::select_local_copy(stream, segment.end).read_in_snapshot(snapshot).await?)?;
    let Some(file) = copy.get::<Option<Vec<u8>>>("local_copy")? else { return Ok(None) };
    Ok(segment.decode(&file)?.events.into_iter().next())
}
