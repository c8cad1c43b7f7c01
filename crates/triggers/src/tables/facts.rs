//! Facts of matching for operators. Nothing here judges.
//!
//! The reader may be another process than the node, with a connection that can't write.

use bowline_store::sql::{by_engine, only, sql};
use bowline_store::{Diagnostics, Reader, StoreError};
use bowline_types::Timestamp;

use super::{FOLLOWER, postgres, sqlite};

/// Rows that are counted at most: more are told as so many.
pub(crate) const COUNTED_MAX: u32 = 100_000;
/// Minutes that count as recent, which the runbook asks for.
pub(crate) const MATCHED_MINUTES: i64 = 5;

/// Events that were matched since the store was made: the sum of the cursors.
pub(crate) async fn matched_events(store: &dyn Diagnostics) -> Result<u64, StoreError> {
    let select = "SELECT CAST(coalesce(sum(sequence_number), 0) AS bigint) AS matched FROM follower_cursors WHERE follower = $1";
    only(sql(select).bind(FOLLOWER).inspect(store).await?)?.get("matched")
}

/// Events that wait for matching; none while no trigger is enabled.
pub(crate) async fn unmatched_events(store: &dyn Diagnostics) -> Result<u64, StoreError> {
    let select = by_engine(|dialect| {
        let behind = dialect.pick(sqlite::facts::BEHIND, postgres::facts::BEHIND);
        format!("{behind} WHERE EXISTS (SELECT 1 FROM triggers WHERE enabled AND deleted_at IS NULL)")
    });
    only(select.bind(FOLLOWER).inspect(store).await?)?.get("behind")
}

/// Triggers that matched an event, and jobs that came of that: the sums of all processes.
pub(crate) async fn match_totals(store: &dyn Diagnostics) -> Result<[u64; 2], StoreError> {
    let select = "SELECT CAST(coalesce(sum(triggers_matched), 0) AS bigint) AS matched,
             CAST(coalesce(sum(actions_enqueued), 0) AS bigint) AS enqueued FROM match_totals";
    let row = only(sql(select).inspect(store).await?)?;
    Ok([row.get("matched")?, row.get("enqueued")?])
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
