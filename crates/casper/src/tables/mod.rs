//! The numeric index of a network's stream: block heights, fault eras, and digests of the names under which
//! transactions are listed.
//!
//! Lookups of blocks and transactions by hash use the event log's entity index instead. Digests can collide,
//! so every event found through a digest is compared with the name.
//!
//! A *run* is a sequence of blocks with consecutive heights. `casper_run_starts` holds the first height of
//! each run, so there is a gap below every run except the lowest.

mod postgres;
pub(crate) mod reset;
mod sqlite;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use bowline_store::sql::{StatementError, decode, single_row, sql};
use bowline_store::tables::postgres::to_store_error;
use bowline_store::{
    Engine, SnapshotConnection, StoreError, StoreSnapshot, SubsystemMigrations, Tx, TxConnection, migrations,
};
use bowline_types::{StoreId, StreamId};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use utoipa::ToSchema;

/// The migrations of the sidecar.
pub const MIGRATIONS: SubsystemMigrations = SubsystemMigrations {
    subsystem: "casper",
    migrations: migrations![30 "0030_casper_index", 31 "0031_casper_lists", 73 "0073_casper_run_starts"],
};

/// The kind of an indexed number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CasperIndexKind {
    /// A block's height.
    Block = 0,
    /// A fault's era.
    Fault = 1,
    /// How a transaction ended: an [`TransactionEndStatus`].
    Ending = 2,
    /// The block of an executed transaction, as a [`digest`].
    TransactionBlock = 3,
    /// The account that sent an executed transaction, as a [`digest`] of its hash.
    Sender = 4,
    /// The topic of a contract's message, as a [`digest`].
    Topic = 5,
    /// The contract of a message, as a [`digest`].
    Contract = 6,
    /// A transaction that moved tokens. The indexed number is always 0.
    Transfer = 7,
    /// The account that received tokens, as a [`digest`] of its hash.
    Recipient = 8,
}

/// How a transaction ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = Ending)]
pub(crate) enum TransactionEndStatus {
    /// It was executed.
    Succeeded = 0,
    /// It was executed and failed.
    Failed = 1,
    /// It expired before being included in a block.
    Expired = 2,
}

/// The number under which a name is indexed: 63 bits of its SHA-256.
pub(crate) fn digest(name: &str) -> u64 {
    let digest: [u8; 32] = Sha256::digest(name.as_bytes()).into();
    let first = digest.first_chunk().copied().unwrap_or_default();
    u64::from_be_bytes(first) >> 1
}

/// An index row, which maps a number of some kind to an event's sequence number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CasperIndexRow {
    pub(crate) kind: CasperIndexKind,
    pub(crate) number: u64,
    pub(crate) sequence_number: u64,
}

/// The heights of a network's blocks in the event log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Heights)]
pub struct StoredBlockHeights {
    /// The lowest height, if there are any blocks.
    pub lowest: Option<u64>,
    /// The highest height.
    pub highest: Option<u64>,
    /// Up to 100 ranges of missing heights between the two, lowest first.
    pub gaps: Vec<BlockHeightRange>,
}

/// A range of consecutive heights.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Gap)]
pub struct BlockHeightRange {
    /// The first height.
    pub from: u64,
    /// The last height.
    pub to: u64,
}

/// Maximum number of gaps reported.
const GAPS_MAX: u64 = 100;

/// Computes the expected rows of `casper_run_starts` by scanning every block. Kind 0 is a block.
const EXPECTED_RUN_STARTS_SQL: &str =
    "SELECT DISTINCT store_id, number AS height FROM casper_index i WHERE kind = 0 AND NOT EXISTS (
    SELECT 1 FROM casper_index b WHERE b.store_id = i.store_id AND b.kind = 0 AND b.number = i.number - 1)";

/// Returns the sequence numbers of the events indexed under `number`, in ascending order. `None` selects the
/// highest number.
pub(crate) async fn find(
    engine: &Engine,
    store_id: StoreId,
    kind: CasperIndexKind,
    number: Option<u64>,
) -> Result<Vec<u64>, StoreError> {
    let select = "SELECT sequence_number FROM casper_index WHERE store_id = $1 AND kind = $2 AND number =
         coalesce($3, (SELECT max(number) FROM casper_index WHERE store_id = $1 AND kind = $2))
         ORDER BY sequence_number";
    decode(&sql(select).bind(store_id).bind(kind as i64).bind(number).read(engine).await?, |row| {
        row.get("sequence_number")
    })
}

/// Returns the sequence numbers below `before` of the events indexed under `number`, newest first.
pub(crate) async fn newest(
    engine: &Engine,
    store_id: StoreId,
    list: (CasperIndexKind, u64),
    before: u64,
    limit: usize,
) -> Result<Vec<u64>, StoreError> {
    let (kind, number) = list;
    let select = "SELECT sequence_number FROM casper_index WHERE store_id = $1 AND kind = $2 AND number = $3
         AND sequence_number < $4 ORDER BY sequence_number DESC LIMIT $5";
    let select = sql(select).bind(store_id).bind(kind as i64).bind(number).bind(before).bind(limit);
    decode(&select.read(engine).await?, |row| row.get("sequence_number"))
}

/// Returns the height and sequence number of each block in a range, highest first. If nodes disagree about a
/// height, the block that arrived first is returned.
pub(crate) async fn blocks(
    engine: &Engine,
    store_id: StoreId,
    heights: RangeInclusive<u64>,
    limit: usize,
) -> Result<Vec<(u64, u64)>, StoreError> {
    let select = "SELECT number, min(sequence_number) AS sequence_number FROM casper_index WHERE store_id = $1 AND kind = $2
         AND number BETWEEN $3 AND $4 GROUP BY number ORDER BY number DESC LIMIT $5";
    let select = sql(select)
        .bind(store_id)
        .bind(CasperIndexKind::Block as i64)
        .bind(*heights.start())
        .bind(*heights.end());
    decode(&select.bind(limit).read(engine).await?, |row| {
        Ok((row.get("number")?, row.get("sequence_number")?))
    })
}

/// The heights of a network's blocks, with the gaps among them.
pub(crate) async fn heights(engine: &Engine, store_id: StoreId) -> Result<StoredBlockHeights, StoreError> {
    // Use two subqueries, because SQLite reads every row if `min` and `max` are in one `SELECT`.
    let ends = "SELECT (SELECT min(number) FROM casper_index WHERE store_id = $1 AND kind = $2) AS lowest,
         (SELECT max(number) FROM casper_index WHERE store_id = $1 AND kind = $2) AS highest";
    let gaps = "SELECT below, above FROM (SELECT height AS above,
             (SELECT max(number) FROM casper_index WHERE store_id = $1 AND kind = $2 AND number < height) AS below
             FROM casper_run_starts WHERE store_id = $1) AS pairs
         WHERE above > below + 1 ORDER BY above LIMIT $3";
    let of_blocks = |text| sql(text).bind(store_id).bind(CasperIndexKind::Block as i64);
    let ends = single_row(of_blocks(ends).read(engine).await?)?;
    let gaps = decode(&of_blocks(gaps).bind(GAPS_MAX).read(engine).await?, |row| {
        Ok(BlockHeightRange { from: row.get::<u64>("below")? + 1, to: row.get::<u64>("above")? - 1 })
    })?;
    Ok(StoredBlockHeights { lowest: ends.get("lowest")?, highest: ends.get("highest")?, gaps })
}

pub(crate) async fn add(
    tx: &mut Tx<'_>,
    store_id: StoreId,
    index_rows: &[CasperIndexRow],
) -> Result<(), StatementError> {
    match tx.connection() {
        TxConnection::Sqlite(connection) => Ok(sqlite::add(connection, store_id, index_rows)?),
        TxConnection::Postgres(connection) => Ok(postgres::add(connection, store_id, index_rows)
            .await
            .map_err(|error| to_store_error(&error))?),
    }
}

/// Deletes the rows that can be rebuilt, which are those of events that still have their payloads. A large
/// SQLite index is left to [`reset`].
pub(crate) async fn clear(tx: &mut Tx<'_>) -> Result<(), StatementError> {
    match tx.connection() {
        TxConnection::Sqlite(connection) if reset::is_large(connection)? => Ok(()),
        TxConnection::Sqlite(connection) => sqlite::clear(connection),
        TxConnection::Postgres(connection) => Ok(postgres::clear(connection).await?),
    }
}

/// A summary of a stream's index rows in one snapshot of the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct IndexRowSummary {
    /// The last event whose payload was removed.
    pub(crate) removed_through: u64,
    /// The number of rows for events after `removed`, up to the cursor.
    pub(crate) rows: u64,
    /// Sequence numbers in rows that refer to events the index has not read.
    pub(crate) stray_sequence_numbers: Vec<u64>,
}

/// Returns the stores that have index rows.
pub(crate) async fn stores(snapshot: &mut dyn StoreSnapshot) -> Result<Vec<StoreId>, StoreError> {
    match snapshot.connection() {
        SnapshotConnection::Sqlite(file) => file.run(sqlite::stores).await,
        SnapshotConnection::Postgres(connection) => {
            postgres::stores(connection).await.map_err(|error| to_store_error(&error))
        }
    }
}

/// Summarizes the rows of a stream that is indexed up to `cursor`. Reports at most `limit` stray rows.
pub(crate) async fn summarize_rows(
    snapshot: &mut dyn StoreSnapshot,
    stream: StreamId,
    cursor: u64,
    limit: usize,
) -> Result<IndexRowSummary, StoreError> {
    match snapshot.connection() {
        SnapshotConnection::Sqlite(file) => {
            file.run(move |connection| sqlite::summarize_rows(connection, stream, cursor, limit)).await
        }
        SnapshotConnection::Postgres(connection) => {
            postgres::summarize_rows(connection, stream, cursor, limit).await
        }
    }
}

/// Returns the sequence numbers of those `index_rows` that are missing from the index. Like
/// `index_rows`, they are in ascending order.
pub(crate) async fn missing_rows(
    snapshot: &mut dyn StoreSnapshot,
    store_id: StoreId,
    index_rows: Vec<CasperIndexRow>,
) -> Result<Vec<u64>, StoreError> {
    match snapshot.connection() {
        SnapshotConnection::Sqlite(file) => {
            file.run(move |connection| sqlite::missing_rows(connection, store_id, &index_rows)).await
        }
        SnapshotConnection::Postgres(connection) => postgres::missing_rows(connection, store_id, &index_rows)
            .await
            .map_err(|error| to_store_error(&error)),
    }
}

/// Returns the lowest height at which `casper_run_starts` has a missing or spurious row.
pub(crate) async fn wrong_run_start(
    snapshot: &mut dyn StoreSnapshot,
    store_id: StoreId,
) -> Result<Option<i64>, StoreError> {
    let select = format!(
        "SELECT height FROM ({EXPECTED_RUN_STARTS_SQL} UNION ALL SELECT store_id, height FROM casper_run_starts) AS starts
         WHERE store_id = $1 GROUP BY height HAVING count(*) = 1 ORDER BY height LIMIT 1"
    );
    Ok(decode(&sql(select).bind(store_id).read_in_snapshot(snapshot).await?, |row| row.get("height"))?.pop())
}

/// The heights of the blocks among these rows.
fn block_heights(index_rows: &[CasperIndexRow]) -> impl Iterator<Item = u64> {
    index_rows.iter().filter(|mark| mark.kind == CasperIndexKind::Block).map(|mark| mark.number)
}
