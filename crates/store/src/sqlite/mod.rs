//! The embedded store: one SQLite file in WAL mode, `synchronous=FULL`.
//!
//! One thread owns the only connection that writes, so a write waits for its turn in a queue instead of on
//! a busy database; reads use a small pool of their own connections and never block it. The file belongs to
//! one process, the one that holds the data folder's lock (the node sees to that).

pub(crate) mod compaction;
pub(crate) mod copy;
pub(crate) mod execution;
pub(crate) mod pool;
pub(crate) mod private;
pub(crate) mod rows;
mod wal;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bowline_runtime::Background;
use rusqlite::Connection;

use self::execution::Execution;
use self::pool::{Failure, Readers, Writer};
use self::private::make_private;
use self::wal::WriteConnection;
use crate::archive::SegmentReader;
use crate::continuity::Gate;
use crate::engine::GroupCommit;
use crate::events::prepared::Unwritten;
use crate::events::sqlite::id_filter::IdFilter;
use crate::features::{FEATURES_SINCE, FeatureGate, inherit_on_sqlite};
use crate::migrations::{AppliedMigration, History, Schema};
use crate::{Changes, Engine, LineStore, StoreError, Tail, WriteGate, metrics};

/// How long a write waits for another process's lock.
const BUSY_TIMEOUT: Duration = Duration::from_secs(10);

/// Where the file is and how it is opened.
#[derive(Debug, Clone)]
pub struct SqliteConfig {
    /// The database file; its folder exists.
    pub path: PathBuf,
    /// Connections that read.
    pub readers: usize,
    /// Whether missing migrations are applied.
    pub migrate: bool,
    /// The tables that are to be there.
    pub schema: Schema,
    /// Where calls run.
    pub execution: Execution,
    /// The length of the write-ahead log, in pages of 4 KiB, at which it is checkpointed.
    pub checkpoint_pages: u32,
}

impl SqliteConfig {
    /// That file, with four readers, migrated as needed, with the line's tables alone, on threads of its own.
    pub fn at(path: impl Into<PathBuf>) -> Self {
        Self {
            path: path.into(),
            readers: 4,
            migrate: true,
            schema: Schema::default(),
            execution: Execution::default(),
            checkpoint_pages: 4_000,
        }
    }
}

/// The embedded store; cheap to clone.
#[derive(Debug, Clone)]
pub struct SqliteStore {
    writer: Writer,
    pub(crate) groups: Arc<GroupCommit>,
    readers: Readers,
    /// The connection on which batches are decided ahead, so that no reader keeps them waiting.
    pub(crate) deciding: Readers,
    /// The batches that are decided and not written yet.
    pub(crate) unwritten: Unwritten,
    pub(crate) id_filter: IdFilter,
    pub(crate) archive: Arc<SegmentReader>,
    pub(crate) features: Arc<FeatureGate>,
    pub(crate) continuity: Arc<Gate>,
    pub(crate) tail: Tail,
    pub(crate) changes: Changes,
    pub(crate) gate: WriteGate,
    pub(crate) schema: Schema,
}

impl SqliteStore {
    /// Opens the file, creates it if it is not there, and applies missing migrations.
    ///
    /// # Errors
    /// The file can't be opened or written, or its schema is newer or older than `config` allows.
    pub async fn open(config: SqliteConfig) -> Result<(Self, Vec<AppliedMigration>), StoreError> {
        metrics::declare();
        let execution = config.execution;
        let readers = Readers::new(config.path.clone(), config.readers, execution.clone());
        let deciding = Readers::new(config.path.clone(), 1, execution.clone());
        let changes = Changes::default();
        let (known, schema) = (changes.clone(), config.schema.clone());
        let all_readers = [readers.clone(), deciding.clone()];
        let opened = execution.run(move || {
            let mut connection = WriteConnection::open(config.path, all_readers, config.checkpoint_pages)?;
            let applied = migrate(connection.writable()?, &config.schema, config.migrate)?;
            crate::changes::sqlite::load(connection.writable()?, &known).map_err(|e| pool::refuse(&e))?;
            Ok::<_, StoreError>((connection, applied))
        });
        let (connection, applied) = opened.await.map_err(|e| StoreError::Internal(e.to_string()))??;
        let gate = WriteGate::default();
        let writer = Writer::start(connection, gate.clone(), execution)?;
        let (tail, unwritten, id_filter) = (Tail::default(), Unwritten::default(), IdFilter::default());
        let (groups, archive) = (Arc::default(), Arc::default());
        let store = Self {
            writer,
            groups,
            readers,
            deciding,
            unwritten,
            id_filter,
            archive,
            features: Arc::default(),
            continuity: Arc::default(),
            tail,
            changes,
            gate,
            schema,
        };
        Ok((store, applied))
    }
}

impl SqliteStore {
    /// Runs `work` on a connection that reads, beside the writer and other readers.
    ///
    /// # Errors
    /// Those of `work`, and [`StoreError::Unavailable`] once the store is closed.
    pub async fn with_reader<T, F>(&self, work: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Connection) -> Result<T, Failure> + Send + 'static,
    {
        self.continuity.pass()?;
        self.readers.run(work).await
    }

    /// Runs `work` on the one connection that writes, after all that was handed over before it. Work that changes
    /// more than one row begins a transaction itself; it is finished whole also if the caller's future is dropped.
    ///
    /// # Errors
    /// Those of `work`, and [`StoreError::Unavailable`] once the store is closed.
    pub async fn with_writer<T, F>(&self, work: F) -> Result<T, StoreError>
    where
        T: Send + 'static,
        F: FnOnce(&mut Connection) -> Result<T, Failure> + Send + 'static,
    {
        self.continuity.pass()?;
        self.writer.run(work).await
    }
}

pub(crate) fn connect(path: &Path) -> Result<Connection, StoreError> {
    // A file that is there may be another program's: it is not touched before it was looked at.
    let is_there = std::fs::metadata(path).is_ok_and(|found| found.len() > 0);
    if !is_there {
        make_private(path);
    }
    let connection = Connection::open(path).map_err(|e| pool::refuse(&e))?;
    connection.busy_timeout(BUSY_TIMEOUT).map_err(|e| pool::refuse(&e))?;
    if is_there {
        refuse_foreign(&connection, path)?;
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
        .map_err(|e| pool::refuse(&e))?;
    pool::keep_statements(&connection)?;
    Ok(connection)
}

/// Refuses a database that has tables and never had a migration of ours.
fn refuse_foreign(connection: &Connection, path: &Path) -> Result<(), StoreError> {
    let is_foreign = connection.query_row(
        "SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite%')
            AND NOT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'schema_migrations')",
        (),
        |row| row.get(0),
    );
    match is_foreign.map_err(|e| pool::refuse(&e))? {
        true => Err(StoreError::Unfit(format!("{} holds the tables of another program", path.display()))),
        false => Ok(()),
    }
}

fn migrate(
    connection: &mut Connection,
    schema: &Schema,
    apply: bool,
) -> Result<Vec<AppliedMigration>, StoreError> {
    let known = schema.without_compatible(&history(connection).map_err(|e| pool::refuse(&e))?);
    let pending = schema.pending(&known, apply)?;
    let mut applied = Vec::with_capacity(pending.len());
    for &(subsystem, migration) in &pending {
        // The last commit syncs the others, too: those that a power failure takes before it are applied again.
        let is_last = applied.len() + 1 == pending.len();
        let synchronous = if is_last { "PRAGMA synchronous = FULL" } else { "PRAGMA synchronous = NORMAL" };
        connection.execute_batch(synchronous).map_err(|e| pool::refuse(&e))?;
        let transaction = connection.transaction().map_err(|e| pool::refuse(&e))?;
        transaction
            .execute_batch(
                "CREATE TABLE IF NOT EXISTS schema_migrations (
                     version INTEGER PRIMARY KEY, name TEXT NOT NULL, applied_at TEXT NOT NULL) STRICT",
            )
            .and_then(|()| transaction.execute_batch(migration.sqlite))
            .and_then(|()| match migration.version {
                FEATURES_SINCE => inherit_on_sqlite(&transaction, schema.found(&known)),
                _ => Ok(()),
            })
            .and_then(|()| {
                transaction.execute(
                    "INSERT INTO schema_migrations (version, name, applied_at)
                     VALUES (?1, ?2, strftime('%Y-%m-%dT%H:%M:%fZ', 'now'))",
                    (migration.version, migration.name),
                )
            })
            .and_then(|_| transaction.commit())
            .map_err(|e| pool::refuse(&e))?;
        applied.push(AppliedMigration { version: migration.version, name: migration.name, subsystem });
    }
    Ok(applied)
}

/// The numbers of the migrations that a file has had; none if it holds no store.
pub(crate) fn applied_versions(connection: &Connection) -> rusqlite::Result<BTreeSet<i64>> {
    Ok(history(connection)?.into_keys().collect())
}

/// The same with their names.
pub(crate) fn history(connection: &Connection) -> rusqlite::Result<History> {
    let exists: bool = connection.query_row(
        "SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'schema_migrations')",
        (),
        |row| row.get(0),
    )?;
    if !exists {
        return Ok(History::new());
    }
    let mut statement = connection.prepare("SELECT version, name FROM schema_migrations")?;
    statement.query_map((), |row| Ok((row.get(0)?, row.get(1)?)))?.collect()
}

/// The schema version of a file: its highest number; 0 if it holds no store.
pub(crate) fn found_version(connection: &Connection) -> rusqlite::Result<i64> {
    Ok(applied_versions(connection)?.last().copied().unwrap_or(0))
}

#[async_trait]
impl LineStore for SqliteStore {
    fn engine(&self) -> Engine {
        Engine::Sqlite(self.clone())
    }

    fn schema_version(&self) -> i64 {
        self.schema.version()
    }

    async fn ping(&self) -> Result<(), StoreError> {
        self.continuity.pass()?;
        self.writer.ping().await?;
        self.readers
            .run(|connection| connection.query_row("SELECT 1", (), |_| Ok(())).map_err(Into::into))
            .await
    }

    fn tail(&self) -> &Tail {
        &self.tail
    }

    fn changes(&self) -> &Changes {
        &self.changes
    }

    fn background(&self) -> &Background {
        &self.writer.background
    }

    fn gate(&self) -> Option<&WriteGate> {
        Some(&self.gate)
    }

    async fn close(&self) {
        // The last connection that closes folds the log into the file, so that must be the writer.
        self.readers.close().await;
        self.deciding.close().await;
        self.writer.stop().await;
    }
}
