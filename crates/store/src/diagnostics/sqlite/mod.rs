//! Gathers facts about an embedded store for operators, using bounded, read-only statements.
//!
//! They run on one of the node's reader connections, or on that of an inspector that opened the file
//! read-only. Facts that only a server has, such as locks between processes, are reported as not applicable.

mod actions;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bowline_runtime::{Fact, async_trait};
use bowline_types::{EngineKind, EventId, StreamId, Timestamp};
use rusqlite::{Connection, ErrorCode, OpenFlags, Row, params};

use crate::Diagnostics;
use crate::StoreError;
use crate::archive;
use crate::dead_letters::records::LetterStatus;
use crate::diagnostics::reader::{DiagnosticsReader, SqliteDiagnosticsReader, SqliteReaderSource};
use crate::diagnostics::records::{
    CommitmentChainFacts, DeadLetterCount, DeadLetterFacts, DiagnosisScope, IndexFacts, ROWS_MAX,
    STREAMS_MAX, SchemaFacts, StoreFacts, StreamFacts, TableFacts, TenantLoad, expected_indexes,
};
use crate::events::sqlite::ids;
use crate::migrations::DatabaseSchema;
use crate::sqlite::SqliteStore;
use crate::sqlite::history;
use crate::sqlite::pool::{StatementError, to_store_error};
use crate::sqlite::rows::{
    COMMITMENT_COLUMNS, COMMITMENT_STATUS_COLUMNS, commitment, fixed_bytes, position, sequence_of, signed,
    stream_columns, timestamp, unsigned,
};

/// The reason given for facts that only a database server has.
pub(super) const NOT_A_SERVER_REASON: &str =
    "the embedded store is one file with one writer: it has no server and no locks between processes";

/// One hour, in microseconds.
const HOUR_MICROS: i64 = 3_600 * 1_000_000;

/// Inspects a database file read-only, independently of the node that uses it.
#[derive(Debug)]
pub struct SqliteInspector {
    path: PathBuf,
    schema: DatabaseSchema,
}

impl SqliteInspector {
    /// Opens the file. `schema` is the expected schema, which the file may not match.
    ///
    /// # Errors
    /// The file does not exist or cannot be read.
    pub async fn open(path: &Path, schema: DatabaseSchema) -> Result<Arc<dyn Diagnostics>, StoreError> {
        let inspector = Self { path: path.to_owned(), schema };
        inspector.run(|connection| Ok(connection.query_row("SELECT 1", (), |_| Ok(()))?)).await?;
        Ok(Arc::new(inspector))
    }

    pub(super) async fn run<T, F>(&self, work: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Connection) -> Result<T, StatementError> + Send + 'static,
    {
        let path = self.path.clone();
        let read = move || {
            let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
            let mut connection = Connection::open_with_flags(path, flags).map_err(|e| to_store_error(&e))?;
            connection.execute_batch("PRAGMA busy_timeout = 10000").map_err(|e| to_store_error(&e))?;
            work(&mut connection).map_err(StoreError::from)
        };
        bowline_runtime::spawn_blocking(read).await.map_err(|e| StoreError::Internal(e.to_string()))?
    }
}

macro_rules! diagnostics {
    ($store:ty, $reader:ident, $owner:ident) => {
        #[async_trait]
        impl Diagnostics for $store {
            async fn reader(&self) -> Result<DiagnosticsReader<'_>, StoreError> {
                Ok(DiagnosticsReader::Sqlite(SqliteDiagnosticsReader(SqliteReaderSource::$owner(self))))
            }

            async fn database_time(&self) -> Result<Timestamp, StoreError> {
                self.$reader(|connection| Ok(database_time(connection)?)).await
            }

            async fn diagnose(&self, scope: DiagnosisScope) -> Result<StoreFacts, StoreError> {
                let schema = self.schema.clone();
                self.$reader(move |connection| Ok(diagnose(connection, &schema, scope))).await
            }

            async fn streams_of_event(&self, event_id: EventId) -> Result<Vec<StreamId>, StoreError> {
                self.$reader(move |connection| Ok(streams_of_event(connection, event_id)?)).await
            }

            async fn dead_letters_of_event(
                &self,
                event_id: EventId,
            ) -> Result<Vec<DeadLetterFacts>, StoreError> {
                self.$reader(move |connection| Ok(dead_letters_of_event(connection, event_id)?)).await
            }
        }
    };
}

diagnostics!(SqliteInspector, run, Inspector);
diagnostics!(SqliteStore, with_reader, Store);

/// The current time according to the database's clock.
///
/// # Errors
/// The query failed.
pub fn database_time(connection: &Connection) -> rusqlite::Result<Timestamp> {
    // SQLite's clock has only millisecond resolution.
    let millis: f64 =
        connection.query_row("SELECT (julianday('now') - 2440587.5) * 86400000.0", (), |row| row.get(0))?;
    Ok(Timestamp::from_micros((millis * 1_000.0) as i64))
}

fn diagnose(
    connection: &mut Connection,
    expected_schema: &DatabaseSchema,
    scope: DiagnosisScope,
) -> StoreFacts {
    let none = || NOT_A_SERVER_REASON.to_owned();
    let mut tracker = DamageTracker::default();
    StoreFacts {
        engine: EngineKind::Sqlite,
        schema: tracker.record_fact(schema(connection, expected_schema)),
        streams: tracker.record_fact(streams(connection, scope.events_per_stream)),
        chains: tracker.record_fact(chains(connection, scope.commitments_per_stream)),
        dead_letters: tracker.record_fact(dead_letters(connection)),
        tables: tracker.record_fact(tables(connection)),
        indexes: tracker.record_fact(indexes(connection, expected_schema)),
        connections: Err(none()),
        activity: Err(none()),
        counter_locks: Err(none()),
        busiest_tenants: tracker.record_fact(busiest_tenants(connection, scope.events_per_stream)),
        sources: tracker.record_fact(actions::sources(connection)),
        // Evaluated last, because any of the other queries may encounter a damaged page.
        damage: tracker.damage(connection, scope),
    }
}

/// Collects facts, and records whether any query encountered a damaged page.
#[derive(Default)]
struct DamageTracker {
    damage: Option<String>,
}

impl DamageTracker {
    fn record_fact<T>(&mut self, fact: rusqlite::Result<T>) -> Fact<T> {
        fact.map_err(|error| {
            if is_damage(&error) {
                self.damage = Some(error.to_string());
            }
            to_store_error(&error).to_string()
        })
    }

    fn damage(&mut self, connection: &Connection, scope: DiagnosisScope) -> Fact<Option<String>> {
        match self.damage.take() {
            Some(damage) => Ok(Some(damage)),
            None if scope.check_pages => {
                damage(connection).map_err(|error| to_store_error(&error).to_string())
            }
            None => Err("use --deep to check the whole file".to_owned()),
        }
    }
}

fn is_damage(error: &rusqlite::Error) -> bool {
    matches!(error.sqlite_error_code(), Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase))
}

/// Returns SQLite's description of the first damage in the file, or `None` if every page is intact. This
/// reads the whole file.
pub(crate) fn damage(connection: &Connection) -> rusqlite::Result<Option<String>> {
    let output = connection.query_row("PRAGMA quick_check(1)", (), |row| row.get::<_, String>(0));
    match output {
        Ok(output) if output == "ok" => Ok(None),
        Ok(output) => Ok(Some(output)),
        Err(error) if is_damage(&error) => Ok(Some(error.to_string())),
        Err(error) => Err(error),
    }
}

fn schema(connection: &Connection, expected_schema: &DatabaseSchema) -> rusqlite::Result<SchemaFacts> {
    Ok(SchemaFacts::from_history(expected_schema, &history(connection)?))
}

/// The most recently appended streams, as internal stream number, ID, head and time of the last append.
fn counters(connection: &Connection) -> rusqlite::Result<Vec<(i64, StreamId, u64, Timestamp)>> {
    let mut statement = connection.prepare(
        "SELECT c.stream_no, s.tenant_id, s.store_id, c.current_sequence, c.updated_at
         FROM sequence_counters c JOIN streams s USING (stream_no)
         WHERE c.current_sequence > 0 ORDER BY c.updated_at DESC LIMIT ?1",
    )?;
    let counter =
        |row: &Row<'_>| Ok((row.get(0)?, stream_columns(row, 1)?, unsigned(row, 3)?, timestamp(row, 4)?));
    statement.query_map([STREAMS_MAX], counter)?.collect()
}

/// Reads the facts of the most recently appended streams. It uses one transaction, so that counters and
/// events come from the same snapshot.
fn streams(connection: &mut Connection, window: u64) -> rusqlite::Result<Vec<StreamFacts>> {
    let moment_of_all = connection.transaction()?;
    let mut streams = Vec::new();
    let has_catalog = history(&moment_of_all)?.contains_key(&archive::ARCHIVE_SINCE);
    for (number, stream, head, updated_at) in counters(&moment_of_all)? {
        let archived =
            if has_catalog { archive::sqlite::archived_through(&moment_of_all, number)? } else { 0 };
        let scanned_from = head.saturating_sub(window.max(1) - 1).max(archived + 1).min(head);
        let first = position(number, scanned_from);
        let end = position(number, u64::MAX);
        let (present, last) = moment_of_all.query_row(
            "SELECT count(*), coalesce(max(position), 0) FROM ves_events WHERE position BETWEEN ?1 AND ?2",
            (first, end),
            |row| Ok((unsigned(row, 0)?, sequence_of(row.get(1)?))),
        )?;
        let committed = moment_of_all.query_row(
            "SELECT coalesce((SELECT sequence_end FROM ves_commitments WHERE stream_no = ?1
                              ORDER BY sequence_start DESC LIMIT 1), 0)",
            [number],
            |row| unsigned(row, 0),
        )?;
        let since: Option<i64> = moment_of_all.query_row(
            "SELECT (SELECT sequenced_at FROM ves_events WHERE position = ?1)",
            [position(number, committed + 1)],
            |row| row.get(0),
        )?;
        let whole = present == head + 1 - scanned_from && last == head;
        let gaps = if whole { Vec::new() } else { gaps(&moment_of_all, number, scanned_from, head)? };
        let uncommitted_since = since.map(Timestamp::from_micros);
        streams.push(StreamFacts {
            stream,
            head,
            committed,
            updated_at,
            uncommitted_since,
            scanned_from,
            present,
            last,
            gaps,
        });
    }
    Ok(streams)
}

fn gaps(connection: &Connection, number: i64, from: u64, head: u64) -> rusqlite::Result<Vec<(u64, u64)>> {
    let mut statement = connection.prepare(
        "SELECT number + 1, next - 1 FROM (
             SELECT number, lead(number, 1, ?2 + 1) OVER (ORDER BY number) AS next FROM (
                 SELECT ?1 - 1 AS number UNION ALL
                 SELECT position FROM ves_events WHERE position BETWEEN ?1 AND ?2))
         WHERE next > number + 1 ORDER BY number LIMIT ?3",
    )?;
    let gap = |row: &Row<'_>| Ok((sequence_of(row.get(0)?), sequence_of(row.get(1)?)));
    let rows = statement.query_map((position(number, from), position(number, head), ROWS_MAX), gap)?;
    rows.collect()
}

fn chains(connection: &Connection, count: u64) -> rusqlite::Result<Vec<CommitmentChainFacts>> {
    let sql = format!(
        "SELECT {COMMITMENT_COLUMNS}, {COMMITMENT_STATUS_COLUMNS} FROM ves_commitments WHERE stream_no = ?1
         ORDER BY chain_position DESC LIMIT ?2"
    );
    let mut statement = connection.prepare(&sql)?;
    let mut chains = Vec::new();
    for (number, stream, ..) in counters(connection)? {
        let rows = statement.query_map((number, signed(count)), |row| commitment(row, stream))?;
        let mut commitments = rows.collect::<rusqlite::Result<Vec<_>>>()?;
        commitments.reverse();
        if !commitments.is_empty() {
            let whole = (commitments.len() as u64) < count;
            chains.push(CommitmentChainFacts { commitments, is_complete: whole });
        }
    }
    Ok(chains)
}

fn dead_letters(connection: &Connection) -> rusqlite::Result<Vec<DeadLetterCount>> {
    let mut statement = connection
        .prepare("SELECT status, count(*), min(created_at) FROM dead_letter_events GROUP BY status")?;
    let count = |row: &Row<'_>| {
        let status = LetterStatus::parse(&row.get::<_, String>(0)?).unwrap_or(LetterStatus::Pending);
        let oldest = Some(timestamp(row, 2)?);
        Ok(DeadLetterCount { status, count: unsigned(row, 1)?, oldest })
    };
    statement.query_map((), count)?.collect()
}

/// Rows are not counted, because that would read the whole file. The file's size stands for all tables
/// together.
fn tables(connection: &Connection) -> rusqlite::Result<Vec<TableFacts>> {
    let pragma = |name: &str| connection.query_row(&format!("PRAGMA {name}"), (), |row| unsigned(row, 0));
    let page = pragma("page_size")?;
    let pages = pragma("page_count")?;
    let free = pragma("freelist_count")?;
    let file = TableFacts {
        name: "(file)".to_owned(),
        rows: pages,
        dead_rows: free,
        bytes: pages * page,
        analyzed_at: None,
        changed_rows: 0,
    };
    let mut statement = connection
        .prepare("SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite_%'")?;
    let named = |row: &Row<'_>| {
        Ok(TableFacts {
            name: row.get(0)?,
            rows: 0,
            dead_rows: 0,
            bytes: 0,
            analyzed_at: None,
            changed_rows: 0,
        })
    };
    let rows = statement.query_map((), named)?;
    std::iter::once(Ok(file)).chain(rows).collect()
}

fn indexes(connection: &Connection, expected_schema: &DatabaseSchema) -> rusqlite::Result<Vec<IndexFacts>> {
    let mut statement = connection.prepare("SELECT name, tbl_name, sql LIKE '%UNIQUE%' FROM sqlite_schema WHERE type = 'index' AND sql IS NOT NULL")?;
    let index = |row: &Row<'_>| {
        let name = row.get(0)?;
        let table = row.get(1)?;
        let unique = row.get(2)?;
        Ok(IndexFacts { name, table, scans: None, bytes: 0, usable: true, unique })
    };
    let mut indexes = statement.query_map((), index)?.collect::<rusqlite::Result<Vec<_>>>()?;
    for name in expected_indexes(expected_schema.migrations().map(|(_, migration)| migration.sqlite)) {
        if !indexes.iter().any(|index| index.name == name) {
            let table = String::new();
            indexes.push(IndexFacts { name, table, scans: None, bytes: 0, usable: false, unique: false });
        }
    }
    Ok(indexes)
}

fn busiest_tenants(connection: &Connection, window: u64) -> rusqlite::Result<Vec<TenantLoad>> {
    let since = database_time(connection)?.micros() - HOUR_MICROS;
    let mut loads: Vec<TenantLoad> = Vec::new();
    for (number, stream, head, updated_at) in counters(connection)? {
        if updated_at.micros() <= since {
            continue;
        }
        let first = position(number, head.saturating_sub(window.max(1) - 1).max(1));
        let events = connection.query_row(
            "SELECT count(*) FROM ves_events WHERE position BETWEEN ?1 AND ?2 AND sequenced_at > ?3",
            params![first, position(number, head), since],
            |row| unsigned(row, 0),
        )?;
        match loads.iter_mut().find(|load| load.tenant_id == stream.tenant_id) {
            Some(load) => load.events += events,
            None => loads.push(TenantLoad { tenant_id: stream.tenant_id, events }),
        }
    }
    loads.retain(|load| load.events > 0);
    loads.sort_by_key(|load| std::cmp::Reverse(load.events));
    loads.truncate(5);
    Ok(loads)
}

fn streams_of_event(connection: &Connection, event_id: EventId) -> rusqlite::Result<Vec<StreamId>> {
    let mut statement = connection.prepare_cached(
        "SELECT s.tenant_id, s.store_id FROM ves_event_ids e CROSS JOIN streams s USING (stream_no)
         WHERE e.event_id = ?1 LIMIT ?2",
    )?;
    statement.query_map(params![event_id.as_bytes(), ROWS_MAX], |row| stream_columns(row, 0))?.collect()
}

pub(super) fn events_between(
    connection: &Connection,
    first: EventId,
    last: EventId,
) -> rusqlite::Result<Vec<(EventId, StreamId)>> {
    let mut statement = connection.prepare_cached(&format!(
        "SELECT s.tenant_id, s.store_id, e.event_id
         FROM ({} ORDER BY event_id LIMIT ?3) e CROSS JOIN streams s ON s.stream_no = e.position >> 40
         ORDER BY e.event_id",
        ids::select_entries_sql("event_id BETWEEN ?1 AND ?2")
    ))?;
    let event = |row: &Row<'_>| Ok((EventId::from_bytes(fixed_bytes(row, 2)?), stream_columns(row, 0)?));
    statement.query_map(params![first.as_bytes(), last.as_bytes(), ROWS_MAX], event)?.collect()
}

fn dead_letters_of_event(
    connection: &Connection,
    event_id: EventId,
) -> rusqlite::Result<Vec<DeadLetterFacts>> {
    let mut statement = connection.prepare_cached(
        "SELECT tenant_id, store_id, reason, status, error_message, retry_count, created_at
         FROM dead_letter_events WHERE event_id = ?1 ORDER BY created_at LIMIT ?2",
    )?;
    let letter = |row: &Row<'_>| {
        Ok(DeadLetterFacts {
            event_id,
            stream: stream_columns(row, 0)?,
            reason: row.get(2)?,
            status: row.get(3)?,
            message: row.get(4)?,
            retries: unsigned(row, 5)?,
            created_at: timestamp(row, 6)?,
        })
    };
    statement.query_map(params![event_id.as_bytes(), ROWS_MAX], letter)?.collect()
}
