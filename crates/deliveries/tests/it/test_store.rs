//! An empty store: an SQLite folder, or a PostgreSQL database of its own.
//!
//! Statements past the store show what a delivery does when a table refuses a row; they check nothing.

use std::sync::Arc;

use bowline_conformance::ServerDatabase;
use bowline_store::{LineStore, PostgresConfig, PostgresStore, Schema, SqliteConfig, SqliteStore};
use sqlx::{AssertSqlSafe, Connection, PgConnection};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Engine {
    Sqlite,
    Postgres,
}

#[derive(Debug)]
pub(crate) enum TestStore {
    Folder(tempfile::TempDir),
    Database(ServerDatabase),
}

impl TestStore {
    pub(crate) async fn new(engine: Engine) -> Self {
        match engine {
            Engine::Sqlite => Self::Folder(tempfile::tempdir().unwrap()),
            Engine::Postgres => Self::Database(ServerDatabase::migrated(&schema()).await),
        }
    }

    pub(crate) async fn open(&self) -> Arc<dyn LineStore> {
        match self {
            Self::Folder(folder) => {
                let config =
                    SqliteConfig { schema: schema(), ..SqliteConfig::at(folder.path().join("bowline.db")) };
                Arc::new(SqliteStore::open(config).await.unwrap().0)
            }
            Self::Database(database) => {
                let config = PostgresConfig::at(database.url());
                let config = PostgresConfig { connections_max: 4, schema: schema(), ..config };
                Arc::new(PostgresStore::open(config).await.unwrap().0)
            }
        }
    }

    /// Opens the store as two processes do; an SQLite store belongs to one.
    pub(crate) async fn open_two(&self) -> [Arc<dyn LineStore>; 2] {
        let first = self.open().await;
        let second = match self {
            Self::Folder(_) => Arc::clone(&first),
            Self::Database(_) => self.open().await,
        };
        [first, second]
    }

    /// Runs a statement past the store.
    pub(crate) async fn execute(&self, sql: &str) {
        if let Self::Folder(folder) = self {
            let connection = rusqlite::Connection::open(folder.path().join("bowline.db")).unwrap();
            connection.busy_timeout(std::time::Duration::from_secs(60)).unwrap();
            return connection.execute_batch(sql).unwrap();
        }
        let mut connection = self.connect().await;
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut connection).await.unwrap();
        connection.close().await.unwrap();
    }

    /// A connection of one's own to a server's database.
    pub(crate) async fn connect(&self) -> PgConnection {
        let Self::Database(database) = self else { panic!("{self:?} is no server's") };
        database.connect().await
    }

    pub(crate) async fn remove(self) {
        if let Self::Database(database) = self {
            database.remove().await;
        }
    }
}

/// The line's tables and the queue's.
pub(crate) fn schema() -> Schema {
    Schema::with(&[bowline_deliveries::tables::MIGRATIONS])
}
