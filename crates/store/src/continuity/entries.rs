//! Versioned entries, the common format for all state that must survive the loss or restore of a database.
//!
//! Merging keeps the highest version of each key. Sources can therefore be merged in any order and any number
//! of times, and a rewound database or a stale node cannot undo a restriction such as a key revocation.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{ChangeKind, StoreError};

/// The number of entries read or written at a time.
pub(super) const PAGE_ENTRIES: usize = 256;

/// One versioned fact. Entries are grouped by kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContinuityEntry {
    /// Unique within the kind. Entries are applied in the order of their keys.
    pub key: String,
    /// Grows with every change of the fact, or is [`Self::UNVERSIONED`].
    pub version: i64,
    /// The value, as JSON.
    pub value: String,
}

/// A table whose rows are carried over from the replaced store, because a restore must not undo them.
#[derive(Debug, Clone, Copy)]
pub struct CarryOverTable {
    /// The entry kind used for the table's rows. It is stored, so it must never change.
    pub kind: &'static str,
    /// The schema version that the queries below require.
    pub since_version: i64,
    /// The change counter that every change to the rows MUST raise.
    pub change_kind: ChangeKind,
    /// The SQLite query, which selects each row as one text column.
    pub sqlite: &'static str,
    /// The equivalent PostgreSQL query.
    pub postgres: &'static str,
    /// Converts a selected row's text to an entry.
    pub parse_entry: fn(&str) -> serde_json::Result<ContinuityEntry>,
}

/// What a restore does to some tables. Every table has exactly one rule, which a test of the node enforces.
#[derive(Debug, Clone, Copy)]
pub enum RestoreRule {
    /// They return to the backup's state. No row of them may withdraw access or stop an effect.
    Rewound(&'static [&'static str]),
    /// They return to the backup's state, and then the later changes that these queries select are applied.
    Carried(&'static [&'static str], &'static [CarryOverTable]),
    /// They are emptied.
    Emptied(&'static [&'static str]),
}

impl RestoreRule {
    /// The tables' names.
    pub fn tables(self) -> &'static [&'static str] {
        match self {
            Self::Rewound(tables) | Self::Carried(tables, _) | Self::Emptied(tables) => tables,
        }
    }

    /// What is carried over.
    pub fn carried(self) -> &'static [CarryOverTable] {
        match self {
            Self::Carried(_, carried) => carried,
            Self::Rewound(_) | Self::Emptied(_) => &[],
        }
    }
}

impl ContinuityEntry {
    /// The version of a fact whose age is unknown. Such a fact is carried over only from a source that is
    /// newer than the database.
    pub const UNVERSIONED: i64 = 0;

    /// An entry with a value that serializes to JSON.
    pub fn new(key: impl ToString, version: i64, value: impl Serialize) -> Self {
        Self { key: key.to_string(), version, value: serde_json::json!(value).to_string() }
    }

    /// Decodes the value.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, StoreError> {
        serde_json::from_str(&self.value)
            .map_err(|error| StoreError::damaged(format!("continuity entry {}: {error}", self.key)))
    }
}

/// The statements for the ledger, and for the inbox of an embedded store.
pub(super) mod sqlite {
    use rusqlite::{Connection, Params, Result};

    use super::{ContinuityEntry, PAGE_ENTRIES};

    /// Upserts entries, keeping the higher version. On equal versions, the new entry wins only if
    /// `replaces_equal` is set.
    pub(crate) fn merge(
        connection: &Connection,
        kind: &str,
        entries: &[ContinuityEntry],
        replaces_equal: bool,
    ) -> Result<()> {
        let mut upsert = connection.prepare_cached(
            "INSERT INTO continuity_entries VALUES (?1, ?2, ?3, ?4) ON CONFLICT (kind, key) DO UPDATE SET version = ?3, value = ?4
             WHERE version < ?3 OR (?5 AND version = ?3 AND value <> ?4)",
        )?;
        entries.iter().try_for_each(|entry| {
            upsert.execute((kind, &entry.key, entry.version, &entry.value, replaces_equal)).map(drop)
        })
    }

    pub(crate) fn page(connection: &Connection, kind: &str, after: &str) -> Result<Vec<ContinuityEntry>> {
        select(connection, "AND key > ?2 ORDER BY key LIMIT ?3", (kind, after, PAGE_ENTRIES as i64))
    }

    /// Selects entries of one kind. The kind is bound as the first parameter.
    pub(crate) fn select(
        connection: &Connection,
        sql_suffix: &str,
        parameters: impl Params,
    ) -> Result<Vec<ContinuityEntry>> {
        connection
            .prepare_cached(&format!(
                "SELECT key, version, value FROM continuity_entries WHERE kind = ?1 {sql_suffix}"
            ))?
            .query_map(parameters, |row| {
                Ok(ContinuityEntry { key: row.get(0)?, version: row.get(1)?, value: row.get(2)? })
            })?
            .collect()
    }

    pub(crate) fn kinds(connection: &Connection) -> Result<Vec<String>> {
        connection
            .prepare("SELECT DISTINCT kind FROM continuity_entries")?
            .query_map((), |row| row.get(0))?
            .collect()
    }

    pub(crate) fn clear(connection: &Connection, kind: &str) -> Result<()> {
        connection.execute("DELETE FROM continuity_entries WHERE kind = ?1", [kind]).map(drop)
    }
}

pub(super) mod postgres {
    use sqlx::{PgConnection, Result};

    use super::{ContinuityEntry, PAGE_ENTRIES};
    use crate::postgres::pool::PostgresPool;

    pub(crate) async fn merge(
        connection: &mut PgConnection,
        kind: &str,
        entries: &[ContinuityEntry],
        replaces_equal: bool,
    ) -> Result<()> {
        let upsert = sqlx::query(
            "INSERT INTO continuity_entries AS e
             SELECT $1, * FROM UNNEST($2::text[], $3::bigint[], $4::text[]) AS n (key, version, value) ORDER BY key
             ON CONFLICT (kind, key) DO UPDATE SET version = excluded.version, value = excluded.value
             WHERE e.version < excluded.version OR ($5 AND e.version = excluded.version)",
        )
        .bind(kind)
        .bind(entries.iter().map(|entry| entry.key.clone()).collect::<Vec<_>>())
        .bind(entries.iter().map(|entry| entry.version).collect::<Vec<_>>())
        .bind(entries.iter().map(|entry| entry.value.clone()).collect::<Vec<_>>())
        .bind(replaces_equal);
        upsert.execute(connection).await.map(drop)
    }

    pub(crate) async fn page(pool: &PostgresPool, kind: &str, after: &str) -> Result<Vec<ContinuityEntry>> {
        let sql = "SELECT key, version, value FROM continuity_entries WHERE kind = $1 AND key > $2 ORDER BY key LIMIT $3";
        let rows: Vec<(String, i64, String)> =
            sqlx::query_as(sql).bind(kind).bind(after).bind(PAGE_ENTRIES as i64).fetch_all(pool).await?;
        Ok(rows.into_iter().map(|(key, version, value)| ContinuityEntry { key, version, value }).collect())
    }

    pub(crate) async fn kinds(pool: &PostgresPool) -> Result<Vec<String>> {
        sqlx::query_scalar("SELECT DISTINCT kind FROM continuity_entries").fetch_all(pool).await
    }

    pub(crate) async fn clear(connection: &mut PgConnection, kind: &str) -> Result<()> {
        sqlx::query("DELETE FROM continuity_entries WHERE kind = $1")
            .bind(kind)
            .execute(connection)
            .await
            .map(drop)
    }
}
