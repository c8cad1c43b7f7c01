//! Reads the sidecar's SQLite or PostgreSQL database in a single read-only snapshot.
//!
//! Each event has a row in `event_log` and another in the table for its type. Missing and non-text values are
//! returned as `None`, so that the caller can report the row and continue.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bowline_types::Secret;
use rusqlite::{Connection, OpenFlags};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::ImportError;
use crate::source::{SourceDatabaseSnapshot, SourceQueryCursor};

/// The event tables, each with the column that holds the event's subject.
pub(super) const EVENT_TABLES: [(&str, &str); 7] = [
    ("BlockAdded", "block_hash"),
    ("TransactionAccepted", "transaction_hash"),
    ("TransactionProcessed", "transaction_hash"),
    ("TransactionExpired", "transaction_hash"),
    ("FinalitySignature", "block_hash"),
    ("Fault", "public_key"),
    ("Step", "era"),
];

const PAGE_ROWS_MAX: usize = 1_000;
const PAGE_BYTES: usize = 4 << 20;
const BUSY_TIME_MAX: Duration = Duration::from_secs(30);

/// An open snapshot.
#[derive(Debug)]
pub(super) struct SidecarDatabaseSnapshot {
    engine: SidecarDatabaseEngine,
    name: String,
    /// The columns of each table.
    pub(super) tables: BTreeMap<String, BTreeSet<String>>,
}

#[derive(Debug)]
enum SidecarDatabaseEngine {
    Sqlite(SqliteFile),
    Postgres(Box<SourceDatabaseSnapshot>),
}

#[derive(Debug)]
struct SqliteFile(Arc<Mutex<Connection>>);

/// The read position in a paged scan of the events.
#[derive(Debug)]
pub(super) struct EventScanPosition {
    /// The server-side cursor. Used only on PostgreSQL.
    cursor: Option<SourceQueryCursor>,
    /// The number of rows read so far. Used only on SQLite.
    rows_read: usize,
}

/// An event with the columns of its `event_log` row.
#[derive(Debug, Deserialize)]
pub(super) struct SidecarEventRow {
    /// The index of the event's table in [`EVENT_TABLES`].
    kind: usize,
    pub(super) event_log_id: i64,
    pub(super) subject: Option<String>,
    pub(super) raw: Option<String>,
    pub(super) api_version: Option<String>,
    pub(super) network_name: Option<String>,
    pub(super) inserted_timestamp: Option<String>,
}

#[derive(Deserialize)]
struct TextValueRow {
    value: Option<String>,
}

impl SidecarEventRow {
    pub(super) fn table(&self) -> &'static str {
        EVENT_TABLES[self.kind].0
    }
}

impl SidecarDatabaseSnapshot {
    pub(super) async fn open(source: &Secret) -> Result<Self, ImportError> {
        if source.reveal().contains("://") {
            let source = SourceDatabaseSnapshot::open(source).await?;
            let tables = source.tables().iter().filter(|(_, table)| !table.is_view);
            let tables = tables.map(|(name, table)| (name.clone(), table.columns.clone())).collect();
            return Ok(Self {
                name: source.database().to_owned(),
                tables,
                engine: SidecarDatabaseEngine::Postgres(Box::new(source)),
            });
        }
        let path = Path::new(source.reveal());
        if !path.is_file() {
            // Do not echo the argument, because it may be a connection string with a password.
            return Err(ImportError::Usage(
                "the source must be the sidecar's SQLite file or a PostgreSQL URL".to_owned(),
            ));
        }
        let connection =
            Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY).map_err(source_error)?;
        let file = SqliteFile(Arc::new(Mutex::new(connection)));
        let tables = file.run(begin).await?;
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        Ok(Self { engine: SidecarDatabaseEngine::Sqlite(file), name, tables })
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    pub(super) fn description(&self, schema_version: Option<i64>) -> Value {
        json!({ "database": self.name, "schema_version": schema_version })
    }

    /// Runs a `SELECT` that returns a single text column named `value`.
    pub(super) async fn query_texts(&mut self, select: &str) -> Result<Vec<String>, ImportError> {
        match &mut self.engine {
            SidecarDatabaseEngine::Postgres(source) => Ok(source
                .query::<TextValueRow>(select)
                .await?
                .into_iter()
                .filter_map(|text| text.value)
                .collect()),
            SidecarDatabaseEngine::Sqlite(file) => {
                let select = select.to_owned();
                file.run(move |connection| {
                    let mut statement = connection.prepare(&select)?;
                    statement.query_map([], |row| Ok(text(row, 0)))?.filter_map(Result::transpose).collect()
                })
                .await
            }
        }
    }

    pub(super) async fn count(&mut self, table: &str, condition: &str) -> Result<u64, ImportError> {
        let table = table.replace('"', "\"\"");
        let select = format!("SELECT CAST(count(*) AS TEXT) AS value FROM \"{table}\" WHERE {condition}");
        let count = self.query_texts(&select).await?.concat();
        count.parse().map_err(|_| ImportError::Source(format!("cannot count the rows of `{table}`")))
    }

    /// Starts a scan of the events after `event_log_id`, in the order in which they were stored.
    pub(super) async fn events_after(&mut self, event_log_id: i64) -> Result<EventScanPosition, ImportError> {
        let union = |columns: fn(&str) -> String| {
            let select = |(kind, (table, subject)): (usize, &(&str, &str))| {
                format!(
                    "SELECT {kind} AS kind, CAST(event_log_id AS BIGINT) AS event_log_id, {} FROM \"{table}\"
                     WHERE CAST(event_log_id AS BIGINT) > {event_log_id}",
                    columns(subject)
                )
            };
            EVENT_TABLES.iter().enumerate().map(select).collect::<Vec<_>>().join(" UNION ALL ")
        };
        let cursor = match &mut self.engine {
            SidecarDatabaseEngine::Postgres(source) => {
                let select = format!(
                    "SELECT e.*, l.api_version, l.network_name, l.inserted_timestamp
                     FROM ({}) AS e LEFT JOIN event_log AS l ON l.event_log_id = e.event_log_id ORDER BY e.event_log_id",
                    union(|subject| format!("CAST({subject} AS TEXT) AS subject, raw"))
                );
                Some(source.cursor(&select).await?)
            }
            SidecarDatabaseEngine::Sqlite(file) => {
                // No index covers `event_log_id`. Sorting only the row IDs keeps the events' JSON out of the
                // temporary file.
                let rows = union(|_| "rowid AS source_row".to_owned());
                let create =
                    format!("CREATE TEMP TABLE import_order AS SELECT * FROM ({rows}) ORDER BY event_log_id");
                file.run(move |connection| connection.execute_batch(&create)).await?;
                None
            }
        };
        Ok(EventScanPosition { cursor, rows_read: 0 })
    }

    /// Returns the next page of events, or `None` at the end.
    pub(super) async fn page(
        &mut self,
        pages: &mut EventScanPosition,
    ) -> Result<Option<Vec<SidecarEventRow>>, ImportError> {
        match (&mut self.engine, &mut pages.cursor) {
            (SidecarDatabaseEngine::Postgres(source), Some(cursor)) => {
                let Some(rows) = source.page(cursor).await? else { return Ok(None) };
                rows.iter()
                    .map(|row| row.parse().map_err(ImportError::Source))
                    .collect::<Result<_, _>>()
                    .map(Some)
            }
            (SidecarDatabaseEngine::Postgres(_), None) => Ok(None),
            (SidecarDatabaseEngine::Sqlite(file), _) => {
                let rows_read = pages.rows_read;
                let rows = file.run(move |connection| sqlite_page(connection, rows_read)).await?;
                pages.rows_read += rows.len();
                Ok((!rows.is_empty()).then_some(rows))
            }
        }
    }
}

impl SqliteFile {
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, ImportError> {
        let connection = Arc::clone(&self.0);
        let task = bowline_runtime::spawn_blocking(move || {
            work(&connection.lock().unwrap_or_else(PoisonError::into_inner))
        });
        task.await.map_err(source_error)?.map_err(source_error)
    }
}

/// Begins the snapshot, and lists the tables.
fn begin(connection: &Connection) -> rusqlite::Result<BTreeMap<String, BTreeSet<String>>> {
    connection.busy_timeout(BUSY_TIME_MAX)?;
    connection.execute_batch("PRAGMA temp_store = FILE; BEGIN")?;
    let mut statement = connection.prepare(
        "SELECT t.name, c.name FROM sqlite_master AS t, pragma_table_info(t.name) AS c
         WHERE t.type = 'table' AND substr(t.name, 1, 7) <> 'sqlite_'",
    )?;
    let mut tables = BTreeMap::<String, BTreeSet<String>>::new();
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        tables.entry(row.get(0)?).or_default().insert(row.get(1)?);
    }
    Ok(tables)
}

fn sqlite_page(connection: &Connection, rows_read: usize) -> rusqlite::Result<Vec<SidecarEventRow>> {
    let mut order = connection.prepare(&format!(
        "SELECT o.kind, o.event_log_id, o.source_row, l.api_version, l.network_name, l.inserted_timestamp
         FROM import_order AS o LEFT JOIN event_log AS l ON l.event_log_id = o.event_log_id
         WHERE o.rowid > {rows_read} ORDER BY o.rowid LIMIT {PAGE_ROWS_MAX}"
    ))?;
    let select = |(table, subject): &(&str, &str)| {
        connection.prepare(&format!("SELECT CAST({subject} AS TEXT), raw FROM \"{table}\" WHERE rowid = ?1"))
    };
    let mut payloads = EVENT_TABLES.iter().map(select).collect::<rusqlite::Result<Vec<_>>>()?;
    let mut page = Vec::new();
    let mut bytes = 0;
    let mut rows = order.query([])?;
    while bytes < PAGE_BYTES
        && let Some(row) = rows.next()?
    {
        let kind = usize::from(row.get::<_, u8>(0)?);
        let source_row: i64 = row.get(2)?;
        let (subject, raw) =
            payloads[kind].query_row([source_row], |row| Ok((text(row, 0), text(row, 1))))?;
        bytes += raw.as_ref().map_or(0, String::len);
        page.push(SidecarEventRow {
            kind,
            event_log_id: row.get(1)?,
            subject,
            raw,
            api_version: text(row, 3),
            network_name: text(row, 4),
            inserted_timestamp: text(row, 5),
        });
    }
    Ok(page)
}

fn text(row: &rusqlite::Row<'_>, column: usize) -> Option<String> {
    Some(row.get_ref(column).ok()?.as_str().ok()?.to_owned())
}

fn source_error(error: impl std::fmt::Display) -> ImportError {
    ImportError::Source(error.to_string())
}
