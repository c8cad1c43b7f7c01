//! Finds damaged values in text columns whose format the database does not enforce.
//!
//! A row with a damaged status matches no query and would look absent, so only a scan finds it. The scan changes nothing.

use futures_util::TryStreamExt;
use serde_json::value::RawValue;
use sqlx::AssertSqlSafe;
use uuid::Uuid;

use crate::postgres::error::to_store_error;
use crate::{
    AgentKeyStatus, Diagnostics, DiagnosticsReader, LetterStatus, SchemaCompatibility, SchemaStatus,
    SnapshotConnection, StoreError, StoreSnapshot,
};

/// A text column that holds JSON or one of a fixed set of values. It has the same name on both engines.
#[derive(Debug, Clone, Copy)]
pub struct EncodedColumn {
    /// The table.
    pub table: &'static str,
    /// A UUID column that identifies the row's owner.
    pub key: &'static str,
    /// The column. Null values are not checked.
    pub column: &'static str,
    /// Whether a value can be decoded. It MUST accept everything that any release has written.
    pub is_valid: fn(&str) -> bool,
}

/// The result of scanning a column.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ColumnScan {
    /// The number of values that were read.
    pub scanned: u64,
    /// The number of damaged values.
    pub damaged: u64,
    /// The key of the first row with a damaged value.
    pub first_damaged: Option<String>,
}

/// Whether the text is well-formed JSON, of any depth and with any numbers.
pub fn is_json(text: &str) -> bool {
    serde_json::from_str::<&RawValue>(text).is_ok()
}

impl EncodedColumn {
    /// The columns of this crate's tables. Events have their own audit.
    pub const EVENT_LOG_COLUMNS: &[Self] = &[
        Self {
            table: "agent_keys",
            key: "agent_id",
            column: "status",
            is_valid: |word| AgentKeyStatus::parse(word).is_some(),
        },
        Self {
            table: "dead_letter_events",
            key: "id",
            column: "status",
            is_valid: |word| LetterStatus::parse(word).is_some(),
        },
        Self {
            table: "agent_policies",
            key: "agent_id",
            column: "policy",
            is_valid: |json| serde_json::from_str::<crate::policies::AgentPolicy>(json).is_ok(),
        },
        Self { table: "dead_letter_events", key: "id", column: "metadata", is_valid: is_json },
        Self { table: "event_schemas", key: "id", column: "schema_json", is_valid: is_json },
        Self {
            table: "event_schemas",
            key: "id",
            column: "status",
            is_valid: |word| word == "deleted" || SchemaStatus::parse(word).is_some(),
        },
        Self {
            table: "event_schemas",
            key: "id",
            column: "compatibility",
            is_valid: |word| SchemaCompatibility::parse(word).is_some(),
        },
    ];

    /// Checks up to `rows_max` values.
    ///
    /// # Errors
    /// The table cannot be read.
    pub async fn scan(self, inspector: &dyn Diagnostics, rows_max: u32) -> Result<ColumnScan, StoreError> {
        match inspector.reader().await? {
            DiagnosticsReader::Sqlite(file) => {
                file.run(move |connection| Ok(self.scan_sqlite(connection, rows_max)?)).await
            }
            DiagnosticsReader::Postgres(mut connection) => {
                self.scan_postgres(&mut connection, rows_max).await
            }
        }
    }

    /// Checks every value in a snapshot.
    ///
    /// # Errors
    /// The table cannot be read.
    pub async fn scan_snapshot(self, snapshot: &mut dyn StoreSnapshot) -> Result<ColumnScan, StoreError> {
        match snapshot.connection() {
            SnapshotConnection::Sqlite(file) => {
                file.run(move |connection| Ok(self.scan_sqlite(connection, u32::MAX)?)).await
            }
            SnapshotConnection::Postgres(connection) => self.scan_postgres(connection, u32::MAX).await,
        }
    }

    fn scan_sqlite(self, connection: &rusqlite::Connection, rows_max: u32) -> rusqlite::Result<ColumnScan> {
        let Self { table, key, column, is_valid } = self;
        let sql = format!(
            "SELECT CAST({key} AS BLOB), {column} FROM {table} WHERE {column} IS NOT NULL LIMIT {rows_max}"
        );
        let mut statement = connection.prepare(&sql)?;
        let mut rows = statement.query(())?;
        let mut scan = ColumnScan::default();
        while let Some(row) = rows.next()? {
            let key: Vec<u8> = row.get(0)?;
            scan.add(row.get_ref(1)?.as_str().is_ok_and(is_valid), || sqlite_key(&key));
        }
        Ok(scan)
    }

    async fn scan_postgres(
        self,
        connection: &mut sqlx::PgConnection,
        rows_max: u32,
    ) -> Result<ColumnScan, StoreError> {
        let Self { table, key, column, is_valid } = self;
        let sql = format!(
            "SELECT {key}::text, {column}::text FROM {table} WHERE {column} IS NOT NULL LIMIT {rows_max}"
        );
        let mut rows = sqlx::query_as::<_, (String, String)>(AssertSqlSafe(sql)).fetch(connection);
        let mut scan = ColumnScan::default();
        while let Some((key, value)) = rows.try_next().await.map_err(|error| to_store_error(&error))? {
            scan.add(is_valid(&value), || key);
        }
        Ok(scan)
    }
}

impl ColumnScan {
    fn add(&mut self, is_valid: bool, key: impl FnOnce() -> String) {
        self.scanned += 1;
        if !is_valid {
            self.damaged += 1;
            self.first_damaged.get_or_insert_with(key);
        }
    }
}

/// SQLite tables store a UUID as 16 bytes or as text.
fn sqlite_key(key: &[u8]) -> String {
    Uuid::from_slice(key).map_or_else(|_| String::from_utf8_lossy(key).into_owned(), |id| id.to_string())
}
