//! Provides an empty database for each test: a temporary directory for SQLite, or a dedicated database for
//! PostgreSQL.
//!
//! [`run`] gives a test its database and a deadline, and removes the database even if the test fails. Tests
//! are never skipped. Without a PostgreSQL server, the test fails with instructions for starting one.

use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bowline_store::{
    AppliedMigration, DatabaseSchema, EventLogStore, PostgresConfig, PostgresSnapshot, PostgresStore,
    SqliteConfig, SqliteSnapshot, SqliteStore, StoreError, StoreSnapshot,
};
use sqlx::{Connection, PgConnection};
use tempfile::TempDir;

use crate::PostgresTestDatabase;
use crate::waiting::DEADLINE;

/// Timeout for a whole test in seconds, allowing for a busy machine.
const TEST_SECS_MAX: u64 = 300;

type BoxedTest<'t> = Box<dyn FnOnce(Arc<TestDatabase>) -> Pin<Box<dyn Future<Output = ()> + Send>> + 't>;

/// The engine that a test runs on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TestEngine {
    /// SQLite in a temporary directory.
    Sqlite,
    /// A database on a PostgreSQL server.
    Postgres,
}

/// The database of one test, and its tables. Clones refer to the same database.
#[derive(Debug, Clone)]
pub struct TestDatabase {
    location: TestDatabaseLocation,
    schema: DatabaseSchema,
}

#[derive(Debug, Clone)]
enum TestDatabaseLocation {
    Folder(Arc<TempDir>),
    Database(PostgresTestDatabase),
}

/// Runs a test on an engine with its own database.
pub fn run<F, T>(engine: TestEngine, test: F)
where
    F: FnOnce(Arc<TestDatabase>) -> T,
    T: Future<Output = ()> + Send + 'static,
{
    run_with(engine, DatabaseSchema::default(), test);
}

/// Like [`run`], for a store that also has a subsystem's tables.
pub fn run_with<F, T>(engine: TestEngine, schema: DatabaseSchema, test: F)
where
    F: FnOnce(Arc<TestDatabase>) -> T,
    T: Future<Output = ()> + Send + 'static,
{
    run_boxed(engine, schema, Box::new(|database| Box::pin(test(database))));
}

/// This is not generic, so that the runtime's code is compiled once and not for every test.
fn run_boxed(engine: TestEngine, schema: DatabaseSchema, test: BoxedTest<'_>) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async {
        let database = Arc::new(TestDatabase::new(engine, schema).await);
        let deadline = Duration::from_secs(TEST_SECS_MAX);
        let test = tokio::spawn(tokio::time::timeout(deadline, test(Arc::clone(&database))));
        let ended = test.await;
        database.remove().await;
        match ended {
            Ok(in_time) => in_time.expect("the test took too long"),
            Err(failed) => std::panic::resume_unwind(failed.into_panic()),
        }
    });
}

impl TestDatabase {
    /// Creates a database, which the caller must [remove](Self::remove).
    pub async fn new(engine: TestEngine, schema: DatabaseSchema) -> Self {
        let location = match engine {
            TestEngine::Sqlite => TestDatabaseLocation::Folder(tempfile::tempdir().unwrap().into()),
            TestEngine::Postgres => {
                TestDatabaseLocation::Database(PostgresTestDatabase::migrated(&schema).await)
            }
        };
        Self { location, schema }
    }

    /// Like [`Self::new`], but without tables until the store is opened.
    pub async fn unmigrated(engine: TestEngine, schema: DatabaseSchema) -> Self {
        match engine {
            TestEngine::Sqlite => Self::new(engine, schema).await,
            TestEngine::Postgres => {
                Self { location: TestDatabaseLocation::Database(PostgresTestDatabase::empty().await), schema }
            }
        }
    }

    /// Creates a copy of a closed store.
    pub async fn copy(&self) -> Self {
        if let TestDatabaseLocation::Database(database) = &self.location {
            return Self {
                location: TestDatabaseLocation::Database(database.copy().await),
                schema: self.schema.clone(),
            };
        }
        let copy = Self::new(TestEngine::Sqlite, self.schema.clone()).await;
        std::fs::copy(self.sqlite_config().path, copy.sqlite_config().path).unwrap();
        copy
    }

    /// Drops a PostgreSQL database. An SQLite directory is deleted when the last clone is dropped.
    pub async fn remove(&self) {
        if let TestDatabaseLocation::Database(database) = &self.location {
            database.remove().await;
        }
    }

    /// Removes all tables for migration tests, because a PostgreSQL database otherwise starts out migrated.
    /// Call it before opening the store.
    pub async fn start_unmigrated(&self) {
        if let TestDatabaseLocation::Database(database) = &self.location {
            database.drop_schema().await;
        }
    }

    /// The engine.
    pub fn engine(&self) -> TestEngine {
        match &self.location {
            TestDatabaseLocation::Folder(_) => TestEngine::Sqlite,
            TestDatabaseLocation::Database(_) => TestEngine::Postgres,
        }
    }

    /// Returns the directory of an SQLite store, which can serve as a node's data directory.
    pub fn folder(&self) -> &Path {
        match &self.location {
            TestDatabaseLocation::Folder(folder) => folder.path(),
            TestDatabaseLocation::Database(database) => panic!("{database:?} is not a file"),
        }
    }

    /// Returns the configuration of an SQLite store.
    pub fn sqlite_config(&self) -> SqliteConfig {
        SqliteConfig { schema: self.schema.clone(), ..SqliteConfig::new(self.folder().join("bowline.db")) }
    }

    /// The URL of a PostgreSQL store's database.
    pub fn url(&self) -> String {
        self.postgres_config().url
    }

    /// Returns the configuration of a PostgreSQL store.
    pub fn postgres_config(&self) -> PostgresConfig {
        match &self.location {
            TestDatabaseLocation::Folder(folder) => panic!("{folder:?} is not a database"),
            TestDatabaseLocation::Database(database) => {
                // Use few connections, because many tests share one server.
                let config = PostgresConfig::new(database.url());
                PostgresConfig { connections_max: 6, schema: self.schema.clone(), ..config }
            }
        }
    }

    /// The name of a PostgreSQL store's database.
    pub fn name(&self) -> &str {
        match &self.location {
            TestDatabaseLocation::Folder(folder) => panic!("{folder:?} is not a database"),
            TestDatabaseLocation::Database(database) => database.name(),
        }
    }

    /// Opens the store.
    pub async fn open(&self) -> Arc<dyn EventLogStore> {
        self.try_open(true).await.unwrap().0
    }

    /// Opens the store, with or without permission to migrate. Also returns the migrations that ran.
    pub async fn try_open(
        &self,
        migrate: bool,
    ) -> Result<(Arc<dyn EventLogStore>, Vec<AppliedMigration>), StoreError> {
        match &self.location {
            TestDatabaseLocation::Folder(_) => {
                let opened = SqliteStore::open(SqliteConfig { migrate, ..self.sqlite_config() }).await?;
                Ok((Arc::new(opened.0), opened.1))
            }
            TestDatabaseLocation::Database(_) => {
                let opened =
                    PostgresStore::open(PostgresConfig { migrate, ..self.postgres_config() }).await?;
                Ok((Arc::new(opened.0), opened.1))
            }
        }
    }

    /// Opens two handles to the store. They act as two processes on PostgreSQL, and as two tasks of one
    /// process on SQLite.
    pub async fn open_two(&self) -> [Arc<dyn EventLogStore>; 2] {
        let first = self.open().await;
        let second = match &self.location {
            TestDatabaseLocation::Folder(_) => Arc::clone(&first),
            TestDatabaseLocation::Database(_) => self.open().await,
        };
        [first, second]
    }

    /// Opens a read-only snapshot, as an audit does.
    pub async fn snapshot(&self) -> Box<dyn StoreSnapshot> {
        match self.engine() {
            TestEngine::Sqlite => {
                Box::new(SqliteSnapshot::open(self.sqlite_config().path, &self.schema).await.unwrap())
            }
            TestEngine::Postgres => {
                Box::new(PostgresSnapshot::open(&self.url(), "test", &self.schema).await.unwrap())
            }
        }
    }

    /// Runs SQL directly, bypassing the store. The SQL must be valid for both engines.
    pub async fn execute(&self, sql: &str) {
        match &self.location {
            TestDatabaseLocation::Folder(_) => {
                let connection = rusqlite::Connection::open(self.sqlite_config().path).unwrap();
                connection.busy_timeout(DEADLINE).unwrap();
                connection.execute_batch(sql).unwrap_or_else(|error| panic!("{sql}: {error}"));
            }
            TestDatabaseLocation::Database(database) => database.execute(sql).await,
        }
    }

    /// Opens a separate connection to a PostgreSQL store's database.
    pub async fn connect(&self) -> PgConnection {
        PgConnection::connect(&self.postgres_config().url).await.unwrap()
    }
}
