//! The ledger: an SQLite file of continuity entries, stored outside the database that they describe.
//!
//! Every write is synced. Reading needs no write, so a node also starts on a full disk.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::TryStreamExt as _;
use rusqlite::Connection;
use sqlx::Connection as _;

use super::entries::{PAGE_ENTRIES, sqlite};
use super::inbox::advance_page_cursor;
use super::{CarryOverTable, ContinuityEntry};
use crate::postgres::error::to_store_error;
use crate::sqlite::pool::StatementError;
use crate::{Diagnostics, DiagnosticsReader, StoreError};

/// The file's format version, stored as its `user_version`.
const FORMAT_VERSION: i64 = 1;

/// An open ledger; cheap to clone.
#[derive(Debug, Clone)]
pub struct ContinuityLedger(Arc<Mutex<Connection>>);

impl ContinuityLedger {
    /// Opens or creates the file, and checks its structure. This blocks the thread.
    pub fn open(path: &Path) -> Result<Self, StoreError> {
        crate::sqlite::private::make_private(path);
        Ok(Self::connect(path)?)
    }

    /// A ledger that spills into a temporary file, and is deleted when it is dropped.
    pub fn temporary() -> Result<Self, StoreError> {
        Ok(Self::connect(&PathBuf::new())?)
    }

    /// Adds entries. On equal versions, the new entry wins.
    pub async fn merge(&self, kind: &'static str, entries: Vec<ContinuityEntry>) -> Result<(), StoreError> {
        self.run(move |connection| write(connection, kind, &entries, false)).await
    }

    /// Deletes entries.
    pub async fn remove(&self, kind: &'static str, keys: Vec<String>) -> Result<(), StoreError> {
        let removed = self.run(move |connection| {
            let transaction = connection.transaction()?;
            for key in keys {
                transaction
                    .execute("DELETE FROM continuity_entries WHERE kind = ?1 AND key = ?2", (kind, key))?;
            }
            Ok(transaction.commit()?)
        });
        removed.await
    }

    /// Deletes the entries of a kind whose version is lower than `version`.
    pub async fn remove_older(&self, kind: &'static str, version: i64) -> Result<(), StoreError> {
        const SQL: &str = "DELETE FROM continuity_entries WHERE kind = ?1 AND version < ?2";
        self.run(move |connection| Ok(connection.execute(SQL, (kind, version)).map(drop)?)).await
    }

    /// Merges a table's rows into the ledger, and replaces the table's unversioned entries. A damaged row is
    /// reported after the intact rows have been copied.
    pub async fn copy_table(&self, store: &dyn Diagnostics, table: CarryOverTable) -> Result<(), StoreError> {
        let mut copy =
            TableCopy { ledger: self.clone(), table, rows: Vec::new(), is_first_page: true, damage: None };
        match store.reader().await? {
            DiagnosticsReader::Sqlite(file) => {
                let read = file.run(move |connection| {
                    for row in connection.prepare(table.sqlite)?.query_map((), |row| row.get(0))? {
                        copy.rows.push(row?);
                        if copy.rows.len() >= PAGE_ENTRIES {
                            copy = copy.flush()?;
                        }
                    }
                    Ok(copy)
                });
                copy = read.await?;
            }
            DiagnosticsReader::Postgres(mut connection) => {
                let mut transaction = connection.begin().await.map_err(|error| to_store_error(&error))?;
                let unhurried =
                    sqlx::query("SET LOCAL statement_timeout = 0").execute(&mut *transaction).await;
                unhurried.map_err(|error| to_store_error(&error))?;
                let mut rows = sqlx::query_scalar::<_, String>(table.postgres).fetch(&mut *transaction);
                while let Some(row) = rows.try_next().await.map_err(|error| to_store_error(&error))? {
                    copy.rows.push(row);
                    if copy.rows.len() >= PAGE_ENTRIES {
                        copy = run_blocking(|| copy.flush()).await?;
                    }
                }
                drop(rows);
                transaction.commit().await.map_err(|error| to_store_error(&error))?;
            }
        }
        run_blocking(|| copy.flush()).await?.damage.map_or(Ok(()), Err)
    }

    /// Returns the page of entries after the key `after`, and advances `after` to the last of them. Returns
    /// `None` at the end.
    pub async fn page(
        &self,
        kind: &str,
        after: &mut String,
    ) -> Result<Option<Vec<ContinuityEntry>>, StoreError> {
        let kind = kind.to_owned();
        let start = after.clone();
        Ok(advance_page_cursor(
            self.run(move |connection| Ok(sqlite::page(connection, &kind, &start)?)).await?,
            after,
        ))
    }

    /// Looks up an entry by kind and key.
    pub async fn get(&self, kind: &'static str, key: String) -> Result<Option<ContinuityEntry>, StoreError> {
        self.run(move |connection| Ok(sqlite::select(connection, "AND key = ?2", (kind, key))?.pop())).await
    }

    /// The entries with the highest versions, descending.
    pub async fn newest(&self, kind: &'static str, limit: usize) -> Result<Vec<ContinuityEntry>, StoreError> {
        self.run(move |connection| {
            Ok(sqlite::select(connection, "ORDER BY version DESC LIMIT ?2", (kind, limit as i64))?)
        })
        .await
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Connection) -> Result<T, StatementError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let connection = Arc::clone(&self.0);
        run_blocking(move || work(&mut connection.lock().unwrap_or_else(PoisonError::into_inner))).await
    }

    fn connect(path: &Path) -> Result<Self, StatementError> {
        let connection = Connection::open(path)?;
        connection.execute_batch(
            "PRAGMA journal_mode = TRUNCATE; PRAGMA synchronous = FULL; PRAGMA cache_size = -512",
        )?;
        let verdict: String = connection.query_row("PRAGMA quick_check(1)", (), |row| row.get(0))?;
        match connection.query_row("PRAGMA user_version", (), |row| row.get(0))? {
            _ if verdict != "ok" => return Err(StoreError::damaged(verdict).into()),
            0 => connection.execute_batch(&format!(
                "BEGIN; PRAGMA user_version = {FORMAT_VERSION};
                 CREATE TABLE continuity_entries (
                     kind TEXT, key TEXT, version INTEGER NOT NULL, value TEXT NOT NULL, PRIMARY KEY (kind, key)
                 ) STRICT, WITHOUT ROWID; COMMIT"
            ))?,
            FORMAT_VERSION => {}
            found => return Err(StoreError::NewerSchema { found, known: FORMAT_VERSION }.into()),
        }
        Ok(Self(Arc::new(Mutex::new(connection))))
    }
}

struct TableCopy {
    ledger: ContinuityLedger,
    table: CarryOverTable,
    rows: Vec<String>,
    is_first_page: bool,
    damage: Option<StoreError>,
}

impl TableCopy {
    fn flush(mut self) -> Result<Self, StatementError> {
        let kind = self.table.kind;
        let mut entries = Vec::new();
        for row in self.rows.drain(..) {
            match (self.table.parse_entry)(&row) {
                Ok(entry) => entries.push(entry),
                Err(error) => {
                    self.damage = Some(StoreError::Internal(format!(
                        "a record of the kind `{kind}` is damaged: {error}"
                    )))
                }
            }
        }
        let drops_unversioned = std::mem::take(&mut self.is_first_page);
        write(
            &mut self.ledger.0.lock().unwrap_or_else(PoisonError::into_inner),
            kind,
            &entries,
            drops_unversioned,
        )?;
        Ok(self)
    }
}

fn write(
    connection: &mut Connection,
    kind: &str,
    entries: &[ContinuityEntry],
    drops_unversioned: bool,
) -> Result<(), StatementError> {
    let transaction = connection.transaction()?;
    if drops_unversioned {
        transaction.execute(
            "DELETE FROM continuity_entries WHERE kind = ?1 AND version = ?2",
            (kind, ContinuityEntry::UNVERSIONED),
        )?;
    }
    sqlite::merge(&transaction, kind, entries, true)?;
    Ok(transaction.commit()?)
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, StatementError> + Send + 'static,
) -> Result<T, StoreError> {
    Ok(bowline_runtime::spawn_blocking(work)
        .await
        .map_err(|error| StoreError::Internal(error.to_string()))??)
}
