//! Named values that all processes of one database must agree on.
//!
//! Every write is a compare-and-swap, so of several processes that start at once exactly one decides. Values are opaque
//! here, and keys reach this module only in encrypted form.

use crate::{Engine, StoreError, reading, writing};

/// The records whose names start with `prefix`, as names and values.
pub async fn list(engine: &Engine, prefix: &str) -> Result<Vec<(String, String)>, StoreError> {
    let prefix = prefix.to_owned();
    reading!(engine, list(&prefix))
}

/// The value of one record.
pub async fn get(engine: &Engine, name: &str) -> Result<Option<String>, StoreError> {
    Ok(list(engine, name).await?.into_iter().find(|record| record.0 == name).map(|record| record.1))
}

/// Writes `value` if the record is absent or equals `expected`, and returns the value that it has afterwards.
pub async fn swap(
    engine: &Engine,
    name: &str,
    expected: Option<String>,
    value: String,
) -> Result<String, StoreError> {
    let name = name.to_owned();
    writing!(engine, swap(&name, expected, value))
}

mod sqlite {
    use rusqlite::{Connection, Result};

    pub(super) fn list(connection: &Connection, prefix: &str) -> Result<Vec<(String, String)>> {
        let sql = "SELECT name, value FROM shared_records WHERE substr(name, 1, length(?1)) = ?1";
        connection.prepare_cached(sql)?.query_map([prefix], |row| row.try_into())?.collect()
    }

    pub(super) fn swap(
        connection: &Connection,
        name: &str,
        expected: Option<String>,
        value: String,
    ) -> Result<String> {
        let sql = "INSERT INTO shared_records VALUES (?1, ?3)
             ON CONFLICT (name) DO UPDATE SET value = CASE WHEN value = ?2 THEN ?3 ELSE value END RETURNING value";
        connection.query_row(sql, (name, expected, value), |row| row.get(0))
    }
}

mod postgres {
    use sqlx::{PgConnection, PgExecutor, Result};

    pub(super) async fn list(executor: impl PgExecutor<'_>, prefix: &str) -> Result<Vec<(String, String)>> {
        let sql = "SELECT name, value FROM shared_records WHERE starts_with(name, $1)";
        sqlx::query_as(sql).bind(prefix).fetch_all(executor).await
    }

    pub(super) async fn swap(
        connection: &mut PgConnection,
        name: &str,
        expected: Option<String>,
        value: String,
    ) -> Result<String> {
        let sql = "INSERT INTO shared_records AS r VALUES ($1, $3)
             ON CONFLICT (name) DO UPDATE SET value = CASE WHEN r.value = $2 THEN $3 ELSE r.value END RETURNING value";
        sqlx::query_scalar(sql).bind(name).bind(expected).bind(value).fetch_one(connection).await
    }
}
