//! Clears a large SQLite index for a rebuild, in transactions small enough for other writes to run between them.
//!
//! Only the projector calls it, so no rows are added meanwhile. Rows of pruned payloads cannot be rebuilt and are kept.
//! PostgreSQL has no single writer and clears the index in one transaction.

use bowline_store::tables::sqlite::{StatementError, payloads_removed, signed};
use bowline_store::{Engine, EventLogStore, StoreError};
use bowline_types::{StreamId, public_tenant};
use rusqlite::{Connection, OptionalExtension as _};

use super::EXPECTED_RUN_STARTS_SQL;
use super::sqlite::stores;

/// Rows that one transaction examines.
pub(super) const BATCH_ROWS: i64 = 5_000;

/// A row's kind, number and sequence number.
type IndexRowKey = (i64, i64, i64);

/// Whether the index is too large to clear in one transaction.
pub(super) fn is_large(connection: &Connection) -> rusqlite::Result<bool> {
    connection.prepare("SELECT 1 FROM casper_index LIMIT 1 OFFSET ?1")?.exists([BATCH_ROWS])
}

/// Clears the index of every network in which `follower` has no cursor.
pub(crate) async fn clear_indexes_without_cursor(
    store: &dyn EventLogStore,
    follower: &str,
) -> Result<(), StoreError> {
    let Engine::Sqlite(file) = store.engine() else { return Ok(()) };
    for store_id in file.with_reader(|connection| stores(connection)).await? {
        let stream = StreamId::new(public_tenant(), store_id);
        if store.cursor(follower, stream).await? > 0 {
            continue;
        }
        let mut next = Some((i64::MIN, 0, 0));
        while let Some(from) = next {
            next = file.with_writer(move |connection| clear_batch(connection, stream, from)).await?;
        }
        let heights = file.with_reader(move |connection| run_starts(connection, stream)).await?;
        file.with_writer(move |connection| add_run_starts(connection, stream, &heights)).await?;
    }
    Ok(())
}

/// Returns the first key of the next batch, if there is one.
fn clear_batch(
    connection: &mut Connection,
    stream: StreamId,
    from: IndexRowKey,
) -> Result<Option<IndexRowKey>, StatementError> {
    let transaction = connection.transaction()?;
    let store_id = stream.store_id.as_bytes();
    let next: Option<IndexRowKey> = transaction
        .query_row(
            "SELECT kind, number, sequence_number FROM casper_index
             WHERE store_id = ?1 AND (kind, number, sequence_number) >= (?2, ?3, ?4)
             ORDER BY kind, number, sequence_number LIMIT 1 OFFSET ?5",
            (store_id, from.0, from.1, from.2, BATCH_ROWS),
            |row| row.try_into(),
        )
        .optional()?;
    let end = next.unwrap_or((i64::MAX, 0, 0));
    let pruned = signed(payloads_removed(&transaction, stream)?);
    transaction.execute(
        "DELETE FROM casper_index WHERE store_id = ?1 AND (kind, number, sequence_number) >= (?2, ?3, ?4)
         AND (kind, number, sequence_number) < (?5, ?6, ?7) AND sequence_number > ?8",
        (store_id, from.0, from.1, from.2, end.0, end.1, end.2, pruned),
    )?;
    // After a restart, networks are found through their index rows, so run starts must not outlive the last
    // index row.
    transaction.execute("DELETE FROM casper_run_starts WHERE store_id = ?1", [store_id])?;
    transaction.commit()?;
    Ok(next)
}

fn run_starts(connection: &Connection, stream: StreamId) -> Result<Vec<i64>, StatementError> {
    let mut select = connection.prepare(&format!("{EXPECTED_RUN_STARTS_SQL} AND store_id = ?1"))?;
    let heights = select.query_map([stream.store_id.as_bytes()], |row| row.get(1))?;
    Ok(heights.collect::<Result<_, _>>()?)
}

fn add_run_starts(
    connection: &mut Connection,
    stream: StreamId,
    heights: &[i64],
) -> Result<(), StatementError> {
    let transaction = connection.transaction()?;
    for height in heights {
        let sql = "INSERT OR REPLACE INTO casper_run_starts VALUES (?1, ?2)";
        transaction.execute(sql, (stream.store_id.as_bytes(), height))?;
    }
    Ok(transaction.commit()?)
}
