//! The statements of the chain's tables on SQLite.
//!
//! Functions that write run inside the caller's transaction.

use bowline_store::tables::sqlite::{signed, unsigned};
use rusqlite::{Connection, OptionalExtension as _, Result};

use super::{AbandonedBlock, DROPPED_MAX};
use crate::pool::Dropped;
use crate::{Height, LinePlace, TxId};

pub(super) fn exist(connection: &Connection) -> Result<bool> {
    connection.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'chain_pending'")?.exists([])
}

pub(super) fn record_dropped(
    connection: &Connection,
    chain: &str,
    dropped: &[(TxId, Dropped)],
) -> Result<()> {
    let batch: i64 = connection
        .prepare_cached("SELECT coalesce(max(batch), 0) + 1 FROM chain_dropped WHERE chain_id = ?1")?
        .query_row([chain], |row| row.get(0))?;
    let mut insert =
        connection.prepare_cached("INSERT OR REPLACE INTO chain_dropped VALUES (?1, ?2, ?3, ?4, ?5)")?;
    for (id, Dropped { reason, message }) in dropped {
        insert.execute((chain, id.0.as_bytes(), reason, message, batch))?;
    }
    let prune = "DELETE FROM chain_dropped WHERE chain_id = ?1 AND batch <
        (SELECT batch FROM chain_dropped WHERE chain_id = ?1 ORDER BY batch DESC LIMIT 1 OFFSET ?2)";
    connection.prepare_cached(prune)?.execute((chain, DROPPED_MAX)).map(drop)
}

pub(super) fn dropped(connection: &Connection, chain: &str, id: TxId) -> Result<Option<Dropped>> {
    connection
        .prepare_cached("SELECT reason, message FROM chain_dropped WHERE chain_id = ?1 AND id = ?2")?
        .query_row((chain, id.0.as_bytes()), |row| Ok(Dropped { reason: row.get(0)?, message: row.get(1)? }))
        .optional()
}

pub(super) fn record_abandoned(
    connection: &Connection,
    chain: &str,
    blocks: &[AbandonedBlock],
) -> Result<()> {
    let mut insert =
        connection.prepare("INSERT INTO chain_abandoned VALUES (?1, ?2, ?3, ?4) ON CONFLICT DO NOTHING")?;
    for AbandonedBlock { height, place } in blocks {
        insert.execute((chain, signed(place.first), signed(place.last), signed(*height)))?;
    }
    Ok(())
}

pub(super) fn abandoned(connection: &Connection, chain: &str) -> Result<Vec<AbandonedBlock>> {
    let sql = "SELECT first_event, last_event, height FROM chain_abandoned WHERE chain_id = ?1 ORDER BY 1";
    connection
        .prepare_cached(sql)?
        .query_map([chain], |row| {
            let place = LinePlace { first: unsigned(row, 0)?, last: unsigned(row, 1)? };
            Ok(AbandonedBlock { height: unsigned(row, 2)?, place })
        })?
        .collect()
}

pub(super) fn delete_abandoned(connection: &Connection, chain: &str, block: AbandonedBlock) -> Result<()> {
    let sql = "DELETE FROM chain_abandoned WHERE chain_id = ?1 AND first_event = ?2";
    connection.execute(sql, (chain, signed(block.place.first))).map(drop)
}

pub(super) fn final_height(connection: &Connection, chain: &str) -> Result<Height> {
    connection
        .prepare_cached("SELECT coalesce(max(height), 0) FROM chain_finality WHERE chain_id = ?1")?
        .query_row([chain], |row| unsigned(row, 0))
}

pub(super) fn raise_final_height(connection: &Connection, chain: &str, height: Height) -> Result<()> {
    let sql = "INSERT INTO chain_finality VALUES (?1, ?2) ON CONFLICT DO UPDATE SET height = max(height, ?2)";
    connection.prepare_cached(sql)?.execute((chain, signed(height))).map(drop)
}

pub(super) fn lower_final_height(connection: &Connection, chain: &str, height: Height) -> Result<()> {
    let sql = "UPDATE chain_finality SET height = ?2 WHERE chain_id = ?1 AND height > ?2";
    connection.execute(sql, (chain, signed(height))).map(drop)
}
