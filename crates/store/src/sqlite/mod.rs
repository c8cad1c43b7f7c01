//! The embedded store: one SQLite file in WAL mode with `synchronous=FULL`.
//!
//! One thread owns the only write connection, so writes wait in a queue instead of on a busy database. Reads
//! use a small pool of separate connections and never block the writer. The file belongs to the one process
//! that holds the data folder's lock, which the node enforces.

pub(crate) mod compaction;
pub(crate) mod copy;
pub(crate) mod execution;
pub(crate) mod pool;
pub(crate) mod private;
pub(crate) mod rows;
mod wal;

use std::collections::BTreeSet;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{BackgroundRuntime, OpaqueArc, async_trait};
use rusqlite::Connection;

use self::execution::SqliteExecutionMode;
use self::pool::{SqliteReaderPool, SqliteWriter, StatementError};
use self::private::make_private;
use self::wal::WriteConnection;
use crate::archive::SegmentReader;
use crate::continuity::ContinuityGate;
use crate::engine::GroupCommit;
use crate::events::prepared::UnwrittenBatches;
use crate::events::sqlite::id_filter::EventIdFilter;
use crate::migrations::{AppliedMigration, DatabaseSchema, MigrationHistory};
use crate::{ChangeEpochs, Engine, EventLogStore, StoreError, StreamHeadNotifier, WriteGate, metrics};

/// How long a write waits for another process's lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);

/// Where the file is and how it is opened.
#[derive(Debug, Clone)]
pub struct SqliteConfig {
    /// The database file. Its folder must exist.
    pub path: PathBuf,
    /// The number of read connections.
    pub readers: usize,
    /// Whether missing migrations are applied.
    pub migrate: bool,
    /// The expected schema.
    pub schema: DatabaseSchema,
    /// Whether calls run on threads or as tasks.
    pub execution: SqliteExecutionMode,
    /// The length of the write-ahead log, in pages of 4 KiB, at which it is checkpointed.
    pub checkpoint_pages: u32,
}

impl SqliteConfig {
    /// The default configuration for this file: four readers, automatic migration, only the event log's
    /// tables, and execution on threads.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            readers: 4,
            migrate: true,
            schema: DatabaseSchema::default(),
            execution: SqliteExecutionMode::default(),
            checkpoint_pages: 4_000,
        }
    }
}

/// The embedded store; cheap to clone.
#[derive(Debug, Clone)]
pub struct SqliteStore(OpaqueArc<SqliteStoreState>);

impl Deref for SqliteStore {
    type Target = SqliteStoreState;

    fn deref(&self) -> &SqliteStoreState {
        &self.0
    }
}

/// The state that the clones of a [`SqliteStore`] share.
#[derive(Debug, Clone)]
pub struct SqliteStoreState {
    writer: SqliteWriter,
    pub(crate) groups: Arc<GroupCommit>,
    readers: SqliteReaderPool,
    /// A dedicated connection for sequencing batches in advance, so that they never wait for other readers.
    pub(crate) sequencing_reader: SqliteReaderPool,
    /// The batches that have been sequenced but not yet written.
    pub(crate) unwritten: UnwrittenBatches,
    pub(crate) id_filter: EventIdFilter,
    pub(crate) archive: Arc<SegmentReader>,
    pub(crate) continuity: Arc<ContinuityGate>,
    pub(crate) tail: StreamHeadNotifier,
    pub(crate) changes: ChangeEpochs,
    pub(crate) gate: WriteGate,
    pub(crate) schema: DatabaseSchema,
}

impl SqliteStore {
    /// Opens the file, creating it if necessary, and applies pending migrations.
    ///
    /// # Errors
    /// The file cannot be opened or written, or its schema is newer or older than `config` allows.
    pub async fn open(config: SqliteConfig) -> Result<(Self, Vec<AppliedMigration>), StoreError> {
        metrics::declare();
        let execution = config.execution;
        let readers = SqliteReaderPool::new(config.path.clone(), config.readers, execution.clone());
        let deciding = SqliteReaderPool::new(config.path.clone(), 1, execution.clone());
        let changes = ChangeEpochs::default();
        let known = changes.clone();
        let schema = config.schema.clone();
        let all_readers = [readers.clone(), deciding.clone()];
        let opened = execution.run(move || {
            let mut connection = WriteConnection::open(config.path, all_readers, config.checkpoint_pages)?;
            let applied = migrate(connection.writable()?, &config.schema, config.migrate)?;
            crate::changes::sqlite::load(connection.writable()?, &known)
                .map_err(|e| pool::to_store_error(&e))?;
            Ok::<_, StoreError>((connection, applied))
        });
        let (connection, applied) = opened.await.map_err(|e| StoreError::Internal(e.to_string()))??;
        let gate = WriteGate::default();
        let writer = SqliteWriter::start(connection, gate.clone(), execution)?;
        let tail = StreamHeadNotifier::default();
        let unwritten = UnwrittenBatches::default();
        let id_filter = EventIdFilter::default();
        let groups = Arc::default();
        let archive = Arc::default();
        let state = SqliteStoreState {
            writer,
            groups,
            readers,
            sequencing_reader: deciding,
            unwritten,
            id_filter,
            archive,
            continuity: Arc::default(),
            tail,
            changes,
            gate,
            schema,
        };
        Ok((Self(OpaqueArc::new(state)), applied))
    }

    /// A view of the same connections with a continuity gate that is always open.
    pub(crate) fn bypassing_gate(&self) -> Self {
        let shared = SqliteStoreState::clone(self);
        Self(OpaqueArc::new(SqliteStoreState { continuity: Arc::default(), ..shared }))
    }
}

impl SqliteStore {
    /// Runs `work` on a read connection, concurrently with the writer and other readers.
    ///
    /// # Errors
    /// Any error of `work`, or [`StoreError::Unavailable`] once the store is closed.
    pub async fn with_reader<T, F>(&self, work: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Connection) -> Result<T, StatementError> + Send + 'static,
    {
        self.continuity.ensure_open()?;
        self.readers.run(work).await
    }

    /// Runs `work` on the write connection, after all previously submitted work. Work that changes more than
    /// one row must begin its own transaction. It runs to completion even if the caller's future is dropped.
    ///
    /// # Errors
    /// Any error of `work`, or [`StoreError::Unavailable`] once the store is closed.
    pub async fn with_writer<T, F>(&self, work: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Connection) -> Result<T, StatementError> + Send + 'static,
    {
        self.continuity.ensure_open()?;
        self.writer.run(work).await
    }
}

pub(crate) fn connect(path: &Path) -> Result<Connection, StoreError> {
    // An existing file may belong to another program, so do not modify it before checking.
    let exists = std::fs::metadata(path).is_ok_and(|found| found.len() > 0);
    if !exists {
        make_private(path);
    }
    let connection = Connection::open(path).map_err(|e| pool::to_store_error(&e))?;
    connection.busy_timeout(BUSY_TIMEOUT).map_err(|e| pool::to_store_error(&e))?;
    if exists {
        reject_unrelated_database(&connection, path)?;
        make_private(path);
    }
    connection
        .execute_batch(
            "PRAGMA journal_mode = WAL;
             PRAGMA synchronous = FULL;
             PRAGMA foreign_keys = ON;
             PRAGMA temp_store = MEMORY;
             PRAGMA cache_size = -32768;
             PRAGMA wal_autocheckpoint = 0;
             PRAGMA journal_size_limit = 67108864;",
        )
        .map_err(|e| pool::to_store_error(&e))?;
    pool::disable_statement_replanning(&connection)?;
    Ok(connection)
}

/// Rejects a database that has tables but none of our migrations.
fn reject_unrelated_database(connection: &Connection, path: &Path) -> Result<(), StoreError> {
    let is_unrelated = connection.query_row(
        "SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%')
            AND NOT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'schema_migrations')",
        (),
        |row| row.get(0),
    );
    match is_unrelated.map_err(|e| pool::to_store_error(&e))? {
        true => Err(StoreError::Unfit(format!("{} holds the tables of another program", path.display()))),
        false => Ok(()),
    }
}

fn migrate(
    connection: &mut Connection,
    schema: &DatabaseSchema,
    apply: bool,
) -> Result<Vec<AppliedMigration>, StoreError> {
    let known = schema.without_compatible(&history(connection).map_err(|e| pool::to_store_error(&e))?);
    let pending = schema.pending(&known, apply)?;
    let mut applied = Vec::with_capacity(pending.len());
    for &(subsystem, migration) in &pending {
        // The last commit also syncs the earlier ones. Migrations lost to a power failure before then are
        // applied again.
        let is_last = applied.len() + 1 == pending.len();
        let synchronous = if is_last { "PRAGMA synchronous = FULL" } else { "PRAGMA synchronous = NORMAL" };
        connection.execute_batch(synchronous).map_err(|e| pool::to_store_error(&e))?;
        let transaction = connection.transaction().map_err(|e| pool::to_store_error(&e))?;
        transaction
            .execute_batch(
                "CREATE TABLE IF NOT EXISTS schema_migrations (
                     version INTEGER PRIMARY KEY, name TEXT NOT NULL, applied_at TEXT NOT NULL) STRICT",
            )
            .and_then(|()| transaction.execute_batch(migration.sqlite))
            .and_then(|()| {
                transaction.execute(
                    "INSERT INTO schema_migrations (version, name, applied_at)
                     VALUES (?1, ?2, strftime('%Y-%m-%dT%H:%M:%fZ', 'now'))",
                    (migration.version, migration.name),
                )
            })
            .and_then(|_| transaction.commit())
            .map_err(|e| pool::to_store_error(&e))?;
        applied.push(AppliedMigration { version: migration.version, name: migration.name, subsystem });
    }
    Ok(applied)
}

/// The versions of the migrations applied to a file. The set is empty if it contains no store.
pub(crate) fn applied_versions(connection: &Connection) -> rusqlite::Result<BTreeSet<i64>> {
    Ok(history(connection)?.into_keys().collect())
}

/// Like [`applied_versions`], with the migrations' names.
pub(crate) fn history(connection: &Connection) -> rusqlite::Result<MigrationHistory> {
    let exists: bool = connection.query_row(
        "SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'schema_migrations')",
        (),
        |row| row.get(0),
    )?;
    if !exists {
        return Ok(MigrationHistory::new());
    }
    let mut statement = connection.prepare("SELECT version, name FROM schema_migrations")?;
    statement.query_map((), |row| Ok((row.get(0)?, row.get(1)?)))?.collect()
}

/// A file's schema version, which is its highest migration, or 0 if it contains no store.
pub(crate) fn file_schema_version(connection: &Connection) -> rusqlite::Result<i64> {
    Ok(applied_versions(connection)?.last().copied().unwrap_or(0))
}

#[async_trait]
impl EventLogStore for SqliteStore {
    fn engine(&self) -> Engine {
        Engine::Sqlite(self.clone())
    }

    fn schema_version(&self) -> i64 {
        self.schema.version()
    }

    async fn ping(&self) -> Result<(), StoreError> {
        self.continuity.ensure_open()?;
        self.writer.ping().await?;
        self.readers
            .run(|connection| connection.query_row("SELECT 1", (), |_| Ok(())).map_err(Into::into))
            .await
    }

    fn tail(&self) -> &StreamHeadNotifier {
        &self.tail
    }

    fn changes(&self) -> &ChangeEpochs {
        &self.changes
    }

    fn background(&self) -> &BackgroundRuntime {
        &self.writer.background
    }

    fn gate(&self) -> Option<&WriteGate> {
        Some(&self.gate)
    }

    async fn close(&self) {
        // The last connection to close checkpoints the write-ahead log into the file, so the writer must
        // close last.
        self.readers.close().await;
        self.sequencing_reader.close().await;
        self.writer.stop().await;
    }
}
