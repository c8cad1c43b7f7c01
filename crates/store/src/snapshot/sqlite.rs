//! A snapshot of an SQLite file: a read transaction on a read-only connection.
//!
//! In WAL mode, readers and the writer never block each other, even across processes, so a snapshot needs
//! neither the data folder's lock nor a stopped node. While the transaction is open, the write-ahead log
//! cannot be reused and grows. A file on read-only media that has no write-ahead log is opened as immutable.

mod read_only;

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use bowline_runtime::async_trait;
use bowline_types::{AgentId, StreamId, TenantId};
use bowline_ves::Hash;
use rusqlite::{Connection, OptionalExtension, Row};
use uuid::Uuid;

pub(crate) use self::read_only::open_read_only;
use crate::diagnostics::sqlite::damage;
use crate::events::sqlite::{ids, leaves};
use crate::keys::sequencers;
use crate::migrations::{CORRECTIONS_SINCE, DatabaseSchema, TILES_SINCE};
use crate::snapshot::{
    DatabaseIntegrityProblem, EntityVersionGap, RepeatedId, SnapshotCommitmentRow, SnapshotConnection,
    SnapshotEventRow, SnapshotStreamSummary, StoreSnapshot, UndecodableRow,
};
use crate::sql::{decode, sql};
use crate::sqlite::pool::{StatementError, to_store_error};
use crate::sqlite::rows::{
    COMMITMENT_COLUMN_COUNT, COMMITMENT_COLUMNS, COMMITMENT_STATUS_COLUMNS, EVENT_COLUMNS, FixedLengthBlob,
    commitment, fixed_bytes, hash, position, sequence_of, signed, stored_event, stream_columns, stream_no,
    unsigned,
};
use crate::sqlite::{applied_versions, file_schema_version};
use crate::{CursorRecord, SequencerKeyRecord, SnapshotSourceRows, StoreError, sources};

/// A read transaction on a store's file.
#[derive(Debug)]
pub struct SqliteSnapshot {
    connection: Arc<Mutex<Connection>>,
    schema_version: i64,
}

impl SqliteSnapshot {
    /// Opens the file and takes the snapshot.
    ///
    /// # Errors
    /// The file does not exist, contains no store, or has a newer schema than this binary.
    pub async fn open(path: impl Into<PathBuf>, schema: &DatabaseSchema) -> Result<Self, StoreError> {
        let path = path.into();
        let opened = bowline_runtime::spawn_blocking(move || {
            let connection = open_read_only(&path)?;
            let applied = applied_versions(&connection).map_err(|e| to_store_error(&e))?;
            Ok::<_, StoreError>((connection, applied))
        });
        let (connection, applied) = opened.await.map_err(|e| StoreError::Internal(e.to_string()))??;
        match schema.database_version(&applied) {
            0 => Err(StoreError::Internal("the file contains no event store".to_owned())),
            found => {
                schema.reject_newer(&applied)?;
                Ok(Self { connection: Arc::new(Mutex::new(connection)), schema_version: found })
            }
        }
    }

    /// Returns SQLite's description of the first damage in the file, or `None` if every page is intact.
    ///
    /// # Errors
    /// The file cannot be read.
    pub async fn damage(&self) -> Result<Option<String>, StoreError> {
        self.run(|connection| Ok(damage(connection)?)).await
    }

    /// Runs `work` within the snapshot's transaction.
    ///
    /// # Errors
    /// `work` failed.
    pub async fn run<T, F>(&self, work: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&Connection) -> Result<T, StatementError> + Send + 'static,
    {
        let connection = Arc::clone(&self.connection);
        let read = move || work(&connection.lock().unwrap_or_else(PoisonError::into_inner));
        let joined = bowline_runtime::spawn_blocking(read).await;
        joined.map_err(|e| StoreError::Internal(e.to_string()))?.map_err(StoreError::from)
    }
}

/// The path of a database's companion file with the suffix `ending`.
pub(crate) fn companion_path(path: &Path, ending: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(ending);
    name.into()
}

#[async_trait]
impl StoreSnapshot for SqliteSnapshot {
    fn engine(&self) -> &'static str {
        "sqlite"
    }

    fn schema_version(&self) -> i64 {
        self.schema_version
    }

    async fn engine_problems(&mut self, limit: usize) -> Result<Vec<DatabaseIntegrityProblem>, StoreError> {
        self.run(move |connection| engine_problems(connection, limit)).await
    }

    async fn streams(&mut self) -> Result<Vec<SnapshotStreamSummary>, StoreError> {
        self.run(streams).await
    }

    async fn events(
        &mut self,
        stream: StreamId,
        from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<SnapshotEventRow>, StoreError> {
        self.run(move |connection| events(connection, stream, from, limit, bytes_max)).await
    }

    async fn commitments(
        &mut self,
        stream: StreamId,
        after: (u64, u64),
        limit: usize,
    ) -> Result<Vec<SnapshotCommitmentRow>, StoreError> {
        let what = "upper_levels FROM ves_commitments WHERE stream_no = ?1 AND (sequence_start, chain_position) > (?2, ?3)
                    ORDER BY sequence_start, chain_position LIMIT ?4";
        self.run(move |connection| commitments(connection, stream, what, after, limit)).await
    }

    async fn chain(
        &mut self,
        stream: StreamId,
        after: u64,
        limit: usize,
    ) -> Result<Vec<SnapshotCommitmentRow>, StoreError> {
        let what = "x'' FROM ves_commitments WHERE stream_no = ?1 AND chain_position > ?3 AND ?2 = 0
                    ORDER BY chain_position LIMIT ?4";
        self.run(move |connection| commitments(connection, stream, what, (0, after), limit)).await
    }

    async fn last_state_root(&mut self, stream: StreamId) -> Result<Option<Hash>, StoreError> {
        let last = move |connection: &Connection| {
            let Some(number) = stream_no(connection, stream)? else { return Ok(None) };
            // Before corrections were introduced, chain order was the same as sequence order.
            let is_older = file_schema_version(connection)? < CORRECTIONS_SINCE;
            let order = if is_older { "sequence_start" } else { "chain_position" };
            let sql = format!(
                "SELECT new_state_root FROM ves_commitments WHERE stream_no = ?1 ORDER BY {order} DESC LIMIT 1"
            );
            Ok(connection.query_row(&sql, [number], |row| hash(row, 0)).optional()?)
        };
        self.run(last).await
    }

    async fn entity_version_gaps(
        &mut self,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<EntityVersionGap>, StoreError> {
        self.run(move |connection| entity_version_gaps(connection, of, limit)).await
    }

    async fn repeated_ids(
        &mut self,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<RepeatedId>, StoreError> {
        let both = move |connection: &Connection| {
            let mut found = repeated_ids(connection, "event_id", of, limit)?;
            found.extend(repeated_ids(connection, "command_id", of, limit)?);
            Ok(found)
        };
        self.run(both).await
    }

    fn connection(&mut self) -> SnapshotConnection<'_> {
        SnapshotConnection::Sqlite(self)
    }

    async fn cursors(&mut self) -> Result<Vec<CursorRecord>, StoreError> {
        self.run(cursors).await
    }

    async fn sources(&mut self) -> Result<Vec<SnapshotSourceRows>, StoreError> {
        self.run(sources::sqlite::read_snapshot_rows).await
    }

    async fn agent_key(
        &mut self,
        tenant_id: TenantId,
        agent_id: AgentId,
        key_id: u32,
    ) -> Result<Option<[u8; 32]>, StoreError> {
        let read = move |connection: &Connection| {
            let found = connection
                .prepare_cached(
                    "SELECT public_key FROM agent_keys WHERE tenant_id = ?1 AND agent_id = ?2 AND key_id = ?3",
                )?
                .query_row((tenant_id.as_bytes(), agent_id.as_bytes(), key_id), |row| fixed_bytes(row, 0))
                .optional()?;
            Ok(found)
        };
        self.run(read).await
    }

    async fn sequencer_keys(&mut self) -> Result<Vec<SequencerKeyRecord>, StoreError> {
        decode(&sql(sequencers::SELECT_ALL_SQL).read_in_snapshot(self).await?, sequencers::record_from_row)
    }
}

fn engine_problems(
    connection: &Connection,
    limit: usize,
) -> Result<Vec<DatabaseIntegrityProblem>, StatementError> {
    let mut problems = Vec::new();
    let mut add = |check, expected: &str, found| {
        problems.push(DatabaseIntegrityProblem { stream: None, check, expected: expected.to_owned(), found });
    };
    let mut statement = connection.prepare(&format!("PRAGMA integrity_check({})", limit.max(1)))?;
    for message in statement.query_map((), |row| row.get::<_, String>(0))? {
        match message {
            Ok(message) if message == "ok" => {}
            Ok(message) => add("integrity_check", "ok", message),
            // An unreadable page ends the check with an error, which is reported as its finding.
            Err(error) => add("integrity_check", "ok", error.to_string()),
        }
    }
    let mut statement = connection.prepare("PRAGMA foreign_key_check")?;
    let mut rows = statement.query(())?;
    while let Some(row) = rows.next()? {
        let table: String = row.get(0)?;
        let row_id: Option<i64> = row.get(1)?;
        let parent: String = row.get(2)?;
        let found = format!("row {} of {table} refers to a missing row", row_id.unwrap_or_default());
        add("foreign_key_check", &format!("a row of {parent}"), found);
    }
    for table in ["ves_events"].iter().chain(leaf_tables(connection)?) {
        // One lookup per stream: skip from each stream number to the next one that has rows.
        let sql = format!(
            "WITH RECURSIVE present (no) AS (
                 SELECT min(position) >> 40 FROM {table}
                 UNION ALL
                 SELECT (SELECT min(position) >> 40 FROM {table} WHERE position >= (no + 1) << 40)
                 FROM present WHERE no IS NOT NULL)
             SELECT no FROM present WHERE no IS NOT NULL AND no NOT IN (SELECT stream_no FROM streams)"
        );
        let mut statement = connection.prepare(&sql)?;
        for no in statement.query_map((), |row| row.get::<_, i64>(0))? {
            add("streams", "a row of streams", format!("{table} has rows of stream number {}", no?));
        }
    }
    // Skip this check if there are other problems, because a damaged page would make it fail and lose those
    // findings.
    if problems.is_empty() {
        let expected = "one entry for each event (runbook: \"The index of ids is wrong\")";
        let problem = |found| DatabaseIntegrityProblem {
            stream: None,
            check: "event_ids",
            expected: expected.to_owned(),
            found,
        };
        problems.extend(ids::find_inconsistencies(connection, limit)?.into_iter().map(problem));
    }
    problems.truncate(limit);
    Ok(problems)
}

/// The leaf tables that this file has. A backup also reads files of older schema versions.
fn leaf_tables(connection: &Connection) -> rusqlite::Result<&'static [&'static str]> {
    let has_tiles = applied_versions(connection)?.contains(&TILES_SINCE);
    Ok(if has_tiles { &leaves::TABLES } else { &leaves::TABLES[..1] })
}

fn streams(connection: &Connection) -> Result<Vec<SnapshotStreamSummary>, StatementError> {
    let tables = leaf_tables(connection)?;
    let mut statement = connection.prepare(
        "SELECT s.tenant_id, s.store_id, c.current_sequence,
                coalesce((SELECT max(position) FROM ves_events
                          WHERE position BETWEEN s.stream_no << 40 AND (s.stream_no << 40) | 1099511627775), 0),
                s.stream_no
         FROM streams s LEFT JOIN sequence_counters c USING (stream_no) ORDER BY s.tenant_id, s.store_id",
    )?;
    let traces = statement.query_map((), |row| {
        Ok(SnapshotStreamSummary {
            stream: stream_columns(row, 0)?,
            counter: row.get::<_, Option<i64>>(2)?.map(i64::unsigned_abs),
            last_event: sequence_of(row.get(3)?),
            last_leaf: leaves::last_leaf_number(connection, tables, row.get(4)?)?,
            rows: None,
        })
    })?;
    Ok(traces.collect::<Result<_, _>>()?)
}

fn events(
    connection: &Connection,
    stream: StreamId,
    from: u64,
    limit: usize,
    bytes_max: usize,
) -> Result<Vec<SnapshotEventRow>, StatementError> {
    let Some(number) = stream_no(connection, stream)? else { return Ok(Vec::new()) };
    let sql = format!(
        "SELECT {EVENT_COLUMNS} FROM ves_events WHERE position BETWEEN ?1 AND ?2 ORDER BY position LIMIT ?3"
    );
    let mut statement = connection.prepare_cached(&sql)?;
    let first = position(number, from);
    let last = position(number, u64::MAX);
    let mut rows = statement.query((first, last, signed(limit as u64)))?;
    let mut traces = Vec::new();
    let mut bytes = 0;
    while let Some(row) = rows.next()? {
        let event = stored_event(row, stream).map_err(|error| UndecodableRow(error.to_string()));
        bytes += event.as_ref().map_or(0, |event| event.envelope.payload.text().len());
        traces.push(SnapshotEventRow { sequence_number: sequence_of(row.get(0)?), leaf: None, event });
        if bytes > bytes_max {
            break;
        }
    }
    // Read leaves for one run of consecutive events at a time, because a damaged stream may have millions of
    // leaves between two events.
    let tables = leaf_tables(connection)?;
    for traces in traces.chunk_by_mut(|one, next| one.sequence_number + 1 == next.sequence_number) {
        let numbers = traces[0].sequence_number..=traces[traces.len() - 1].sequence_number;
        let runs = leaves::read_runs(connection, tables, number, &numbers)?;
        traces.iter_mut().for_each(|trace| trace.leaf = leaves::unique_leaf(&runs, trace.sequence_number));
    }
    Ok(traces)
}

fn commitments(
    connection: &Connection,
    stream: StreamId,
    what: &str,
    after: (u64, u64),
    limit: usize,
) -> Result<Vec<SnapshotCommitmentRow>, StatementError> {
    /// The index of the column that follows [`COMMITMENT_COLUMNS`] and [`COMMITMENT_STATUS_COLUMNS`]. The next two
    /// constants are the indexes of columns within [`COMMITMENT_COLUMNS`].
    const UPPER_LEVELS: usize = COMMITMENT_COLUMN_COUNT;
    const SEQUENCE_START: usize = 8;
    const CHAIN_POSITION: usize = 13;
    let Some(number) = stream_no(connection, stream)? else { return Ok(Vec::new()) };
    let sql = format!("SELECT {COMMITMENT_COLUMNS}, {COMMITMENT_STATUS_COLUMNS}, {what}");
    let mut statement = connection.prepare_cached(&sql)?;
    let read = |row: &Row<'_>| {
        let whole = commitment(row, stream).and_then(|record| Ok((record, row.get(UPPER_LEVELS)?)));
        Ok(SnapshotCommitmentRow {
            sequence_start: row.get::<_, i64>(SEQUENCE_START)?.unsigned_abs(),
            chain_position: row.get::<_, i64>(CHAIN_POSITION)?.unsigned_abs(),
            commitment: whole.map_err(|error| UndecodableRow(error.to_string())),
        })
    };
    let bounds = (number, signed(after.0), signed(after.1), signed(limit as u64));
    let traces = statement.query_map(bounds, read)?;
    Ok(traces.collect::<Result<_, _>>()?)
}

/// The range of row positions of one stream, or of all streams.
fn position_range(connection: &Connection, of: Option<StreamId>) -> Result<(i64, i64), StatementError> {
    Ok(match of {
        Some(stream) => {
            let number = stream_no(connection, stream)?.unwrap_or(0);
            (position(number, 0), position(number, u64::MAX))
        }
        None => (0, i64::MAX),
    })
}

fn entity_version_gaps(
    connection: &Connection,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<EntityVersionGap>, StatementError> {
    let (first, last) = position_range(connection, of)?;
    let mut statement = connection.prepare(
        "SELECT s.tenant_id, s.store_id, v.position, v.entity_type, v.entity_id, v.before + 1, v.entity_version
         FROM (SELECT position, stream_no, entity_type, entity_id, entity_version,
                      coalesce(lag(entity_version) OVER (
                          PARTITION BY stream_no, entity_type, entity_id ORDER BY position),
                          (SELECT e.entity_version - 1 FROM archive_streams a
                           WHERE a.stream_no = e.stream_no AND a.archived_through > 0), 0) AS before
               FROM ves_events e WHERE position BETWEEN ?1 AND ?2) v
         JOIN streams s USING (stream_no)
         WHERE v.entity_version <> v.before + 1 LIMIT ?3",
    )?;
    let breaks = statement.query_map((first, last, signed(limit as u64)), |row| {
        Ok(EntityVersionGap {
            stream: stream_columns(row, 0)?,
            sequence_number: sequence_of(row.get(2)?),
            entity_type: row.get(3)?,
            entity_id: row.get(4)?,
            expected: row.get::<_, i64>(5)?.unsigned_abs(),
            found: row.get(6)?,
        })
    })?;
    Ok(breaks.collect::<Result<_, _>>()?)
}

fn repeated_ids(
    connection: &Connection,
    kind: &'static str,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<RepeatedId>, StatementError> {
    let (first, last) = position_range(connection, of)?;
    // This check trusts no index, so it reads the rows themselves. Of an archived event, only the index entry is left.
    let archived = match kind {
        "event_id" => {
            "UNION ALL SELECT position, event_id FROM ves_event_ids JOIN archive_streams USING (stream_no)
                       WHERE sequence_number <= archived_through"
        }
        _ => "",
    };
    let sql = format!(
        "SELECT s.tenant_id, s.store_id, r.id, r.first, r.last, r.count
         FROM (SELECT position >> 40 AS stream_no, {kind} AS id, min(position) AS first, max(position) AS last,
                      count(*) AS count
               FROM (SELECT position, {kind} FROM ves_events NOT INDEXED {archived})
               WHERE {kind} IS NOT NULL AND position BETWEEN ?1 AND ?2
               GROUP BY 2, 1 HAVING count(*) > 1 LIMIT ?3) r
         JOIN streams s USING (stream_no)"
    );
    let mut statement = connection.prepare(&sql)?;
    let repeated = statement.query_map((first, last, signed(limit as u64)), |row| {
        Ok(RepeatedId {
            stream: stream_columns(row, 0)?,
            kind,
            id: Uuid::from_bytes(row.get::<_, FixedLengthBlob<16>>(2)?.0),
            first: sequence_of(row.get(3)?),
            last: sequence_of(row.get(4)?),
            count: unsigned(row, 5)?,
        })
    })?;
    Ok(repeated.collect::<Result<_, _>>()?)
}

fn cursors(connection: &Connection) -> Result<Vec<CursorRecord>, StatementError> {
    let mut statement = connection.prepare(
        "SELECT s.tenant_id, s.store_id, f.follower, f.sequence_number
         FROM follower_cursors f JOIN streams s USING (stream_no) ORDER BY f.follower, s.tenant_id, s.store_id",
    )?;
    let cursors = statement.query_map((), |row| {
        Ok(CursorRecord {
            stream: stream_columns(row, 0)?,
            follower: row.get(2)?,
            sequence_number: row.get::<_, i64>(3)?.unsigned_abs(),
        })
    })?;
    Ok(cursors.collect::<Result<_, _>>()?)
}
