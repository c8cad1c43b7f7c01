//! Facts of matching for operators. Nothing here judges.
//!
//! The reader may be another process than the node, with a connection that can't write.

use bowline_store::{Diagnostics, Reader, StoreError};
use bowline_types::Timestamp;

use super::{postgres, sqlite};

/// Rows that are counted at most: more are told as so many.
pub(crate) const COUNTED_MAX: u32 = 100_000;
/// Minutes that count as recent, which the runbook asks for.
pub(crate) const MATCHED_MINUTES: i64 = 5;

/// Events that were matched since the store was made: the sum of the cursors.
pub(crate) async fn matched_events(store: &dyn Diagnostics) -> Result<u64, StoreError> {
    match store.reader().await? {
        Reader::Sqlite(file) => file.run(|connection| Ok(sqlite::facts::matched_events(connection)?)).await,
        Reader::Postgres(mut connection) => postgres::facts::matched_events(&mut connection)
            .await
            .map_err(|error| bowline_store::tables::postgres::refuse(&error)),
    }
}

/// Events that wait for matching; none while no trigger is enabled.
pub(crate) async fn unmatched_events(store: &dyn Diagnostics) -> Result<u64, StoreError> {
    match store.reader().await? {
        Reader::Sqlite(file) => file.run(|connection| Ok(sqlite::facts::unmatched_events(connection)?)).await,
        Reader::Postgres(mut connection) => postgres::facts::unmatched_events(&mut connection)
            .await
            .map_err(|error| bowline_store::tables::postgres::refuse(&error)),
    }
}

/// Triggers that matched an event, and jobs that came of that: the sums of all processes.
pub(crate) async fn match_totals(store: &dyn Diagnostics) -> Result<[u64; 2], StoreError> {
    match store.reader().await? {
        Reader::Sqlite(file) => file.run(|connection| Ok(sqlite::facts::match_totals(connection)?)).await,
        Reader::Postgres(mut connection) => postgres::facts::match_totals(&mut connection)
            .await
            .map_err(|error| bowline_store::tables::postgres::refuse(&error)),
    }
}

/// How matching is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MatchingFacts {
    /// Triggers that are matched.
    pub triggers: u64,
    /// Events of the chains' streams, and of others that are matched, that were not matched yet.
    pub behind_events: u64,
    /// When the last event was matched.
    pub last_at: Option<Timestamp>,
    /// Events matched in the last five minutes, counted up to 100,000.
    pub matched: u64,
    /// Of those of the last hour, the ones that were set aside.
    pub set_aside: u64,
}

impl MatchingFacts {
    /// Reads them.
    ///
    /// # Errors
    /// The database can't be asked.
    pub async fn of(inspector: &dyn Diagnostics) -> Result<Self, StoreError> {
        match inspector.reader().await? {
            Reader::Sqlite(file) => file.run(|connection| Ok(sqlite::facts::matching(connection)?)).await,
            Reader::Postgres(mut connection) => postgres::facts::matching(&mut connection)
                .await
                .map_err(|error| bowline_store::tables::postgres::refuse(&error)),
        }
    }
}
