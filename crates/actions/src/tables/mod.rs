//! The tables of actions, calls and settings.
//!
//! Nothing is cached, so a change takes effect at once in every process. Both engines accept every statement.

pub(crate) mod access;
pub(crate) mod actions;
pub(crate) mod calls;
pub(crate) mod documents;

use bowline_store::tables::postgres::refuse;
use bowline_store::tables::sqlite::Failure;
use bowline_store::{Engine, Migration, StoreError, Tx, TxConnection, migrations};
use rusqlite::types::Value;
use serde::de::DeserializeOwned;
use sqlx::{AssertSqlSafe, PgExecutor, Row as _};
use uuid::Uuid;

pub(crate) const MIGRATIONS: &[Migration] = migrations![89 "0089_named_actions_min_75"];

enum Bind {
    Id(Uuid),
    Number(i64),
    Text(String),
    Bytes(Option<Vec<u8>>),
}

/// A statement's first column, and its second if it has one.
type Row = (String, Option<Vec<u8>>);

async fn read(engine: &Engine, sql: impl Into<String>, binds: Vec<Bind>) -> Result<Vec<Row>, StoreError> {
    let sql = sql.into();
    match engine {
        Engine::Sqlite(store) => {
            store.with_reader(move |connection| Ok(on_sqlite(connection, &sql, binds)?)).await
        }
        Engine::Postgres(store) => on_postgres(store.connections()?, sql, binds).await,
    }
}

/// Returns whether the statement returned a row.
async fn write(tx: &mut Tx<'_>, sql: &str, binds: Vec<Bind>) -> Result<bool, Failure> {
    Ok(!query(tx, sql, binds).await?.is_empty())
}

async fn query(tx: &mut Tx<'_>, sql: &str, binds: Vec<Bind>) -> Result<Vec<Row>, Failure> {
    Ok(match tx.connection() {
        TxConnection::Sqlite(connection) => on_sqlite(connection, sql, binds)?,
        TxConnection::Postgres(connection) => on_postgres(connection, sql.to_owned(), binds).await?,
    })
}

fn decode<T: DeserializeOwned>((details, _): &Row) -> Result<T, StoreError> {
    serde_json::from_str(details).map_err(StoreError::damaged)
}

fn on_sqlite(connection: &rusqlite::Connection, sql: &str, binds: Vec<Bind>) -> rusqlite::Result<Vec<Row>> {
    let values = binds.into_iter().map(|bind| match bind {
        Bind::Id(id) => Value::Blob(id.as_bytes().to_vec()),
        Bind::Number(number) => number.into(),
        Bind::Text(text) => text.into(),
        Bind::Bytes(bytes) => bytes.into(),
    });
    let mut statement = connection.prepare_cached(&sql.replace('$', "?"))?;
    let has_bytes = statement.column_count() > 1;
    statement
        .query_map(rusqlite::params_from_iter(values), |row| {
            Ok((row.get(0)?, if has_bytes { row.get(1)? } else { None }))
        })?
        .collect()
}

async fn on_postgres(
    executor: impl PgExecutor<'_>,
    sql: String,
    binds: Vec<Bind>,
) -> Result<Vec<Row>, StoreError> {
    let mut query = sqlx::query(AssertSqlSafe(sql));
    for bind in binds {
        query = match bind {
            Bind::Id(id) => query.bind(id),
            Bind::Number(number) => query.bind(number),
            Bind::Text(text) => query.bind(text),
            Bind::Bytes(bytes) => query.bind(bytes),
        };
    }
    let rows = query.fetch_all(executor).await.map_err(|error| refuse(&error))?;
    let rows =
        rows.iter().map(|row| Ok((row.try_get(0)?, if row.len() > 1 { row.try_get(1)? } else { None })));
    rows.collect::<sqlx::Result<_>>().map_err(|error| refuse(&error))
}
