//! The census's table: a row for each event type of a stream, in native SQL on each engine.

mod postgres;
mod sqlite;

use bowline_store::tables::postgres::refuse;
use bowline_store::tables::sqlite::Failure;
use bowline_store::{
    Diagnostics, Engine, Reader, StoreError, SubsystemMigrations, Tx, TxConnection, migrations,
};
use bowline_types::StreamId;

/// The migrations of the census.
pub const MIGRATIONS: SubsystemMigrations =
    SubsystemMigrations { subsystem: "census", migrations: migrations![28 "0028_census"] };

/// The events of one type in a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TypeCount {
    /// The type.
    pub event_type: String,
    /// The number of events.
    pub events: u64,
    /// The sequence number of the first one.
    pub first: u64,
    /// The sequence number of the last one.
    pub last: u64,
}

/// The sums that must agree, since counts and cursors commit together.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Totals {
    /// The events of all rows.
    pub counted: u64,
    /// The events up to the cursors of all streams.
    pub projected: u64,
}

impl Totals {
    /// The sums in one moment of a store.
    ///
    /// # Errors
    /// The store's.
    pub async fn of(inspector: &dyn Diagnostics) -> Result<Self, StoreError> {
        match inspector.reader().await? {
            Reader::Sqlite(file) => file.run(|connection| sqlite::totals(connection)).await,
            Reader::Postgres(mut server) => {
                postgres::totals(&mut server).await.map_err(|error| refuse(&error))
            }
        }
    }
}

/// A stream's types after `after`, ascending by name, at most `limit`.
///
/// # Errors
/// The store's.
pub async fn page(
    engine: &Engine,
    stream: StreamId,
    after: String,
    limit: usize,
) -> Result<Vec<TypeCount>, StoreError> {
    match engine {
        Engine::Sqlite(store) => {
            store.with_reader(move |connection| sqlite::page(connection, stream, &after, limit)).await
        }
        Engine::Postgres(store) => {
            postgres::page(store.connections()?, stream, &after, limit).await.map_err(|error| refuse(&error))
        }
    }
}

/// Adds the counts of a page to a stream's rows.
pub(crate) async fn add(tx: &mut Tx<'_>, stream: StreamId, counts: &[TypeCount]) -> Result<(), Failure> {
    match tx.connection() {
        TxConnection::Sqlite(connection) => Ok(sqlite::add(connection, stream, counts)?),
        TxConnection::Postgres(connection) => {
            let added = postgres::add(connection, stream, counts).await;
            Ok(added.map_err(|error| refuse(&error))?)
        }
    }
}

/// Removes every row.
pub(crate) async fn clear(tx: &mut Tx<'_>) -> Result<(), Failure> {
    match tx.connection() {
        TxConnection::Sqlite(connection) => Ok(sqlite::clear(connection)?),
        TxConnection::Postgres(connection) => {
            Ok(postgres::clear(connection).await.map_err(|error| refuse(&error))?)
        }
    }
}
