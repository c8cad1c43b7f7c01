//! The statements of the chain's tables on PostgreSQL, except for the shared pool.
//!
//! Functions that write run inside the caller's transaction.

use bowline_store::tables::postgres::{Pool, signed, unsigned};
use sqlx::{PgConnection, Result, query, query_as, query_scalar};

use super::{AbandonedBlock, DROPPED_MAX};
use crate::pool::Dropped;
use crate::{Height, LinePlace, TxId};

pub(super) async fn exist(pool: &Pool) -> Result<bool> {
    query_scalar("SELECT to_regclass('chain_pending') IS NOT NULL").fetch_one(pool).await
}

pub(super) async fn record_dropped(
    connection: &mut PgConnection,
    chain: &str,
    dropped: &[(TxId, Dropped)],
) -> Result<()> {
    let ids: Vec<&[u8]> = dropped.iter().map(|(id, _)| &id.0.as_bytes()[..]).collect();
    let (reasons, messages): (Vec<&str>, Vec<&str>) =
        dropped.iter().map(|(_, dropped)| (dropped.reason.as_str(), dropped.message.as_str())).unzip();
    let insert = "WITH removed AS (DELETE FROM chain_pending WHERE chain_id = $1 AND id = ANY($2))
        INSERT INTO chain_dropped
        SELECT $1, given.*, (SELECT coalesce(max(batch), 0) + 1 FROM chain_dropped WHERE chain_id = $1)
        FROM unnest($2, $3, $4) AS given
        ON CONFLICT (chain_id, id) DO UPDATE SET reason = excluded.reason, message = excluded.message, batch = excluded.batch";
    query(insert).bind(chain).bind(ids).bind(reasons).bind(messages).execute(&mut *connection).await?;
    let prune = "DELETE FROM chain_dropped WHERE chain_id = $1 AND batch <
        (SELECT batch FROM chain_dropped WHERE chain_id = $1 ORDER BY batch DESC LIMIT 1 OFFSET $2)";
    query(prune).bind(chain).bind(i64::from(DROPPED_MAX)).execute(connection).await.map(drop)
}

pub(super) async fn dropped(pool: &Pool, chain: &str, id: TxId) -> Result<Option<Dropped>> {
    // The transaction may have been resent to another process.
    let sql = "SELECT reason, message FROM chain_dropped WHERE chain_id = $1 AND id = $2
        AND NOT EXISTS (SELECT FROM chain_pending WHERE chain_id = $1 AND id = $2)";
    let row = query_as(sql).bind(chain).bind(&id.0.as_bytes()[..]).fetch_optional(pool).await?;
    Ok(row.map(|(reason, message)| Dropped { reason, message }))
}

pub(super) async fn record_abandoned(
    connection: &mut PgConnection,
    chain: &str,
    blocks: &[AbandonedBlock],
) -> Result<()> {
    let column =
        |value: fn(&AbandonedBlock) -> u64| blocks.iter().map(value).map(signed).collect::<Vec<i64>>();
    query("INSERT INTO chain_abandoned SELECT $1, * FROM unnest($2, $3, $4) ON CONFLICT DO NOTHING")
        .bind(chain)
        .bind(column(|block| block.place.first))
        .bind(column(|block| block.place.last))
        .bind(column(|block| block.height))
        .execute(connection)
        .await
        .map(drop)
}

pub(super) async fn abandoned(pool: &Pool, chain: &str) -> Result<Vec<AbandonedBlock>> {
    let sql = "SELECT * FROM chain_abandoned WHERE chain_id = $1 ORDER BY first_event";
    let rows = query(sql).bind(chain).fetch_all(pool).await?;
    rows.iter()
        .map(|row| {
            let place =
                LinePlace { first: unsigned(row, "first_event")?, last: unsigned(row, "last_event")? };
            Ok(AbandonedBlock { height: unsigned(row, "height")?, place })
        })
        .collect()
}

pub(super) async fn delete_abandoned(
    connection: &mut PgConnection,
    chain: &str,
    block: AbandonedBlock,
) -> Result<()> {
    let sql = "DELETE FROM chain_abandoned WHERE chain_id = $1 AND first_event = $2";
    query(sql).bind(chain).bind(signed(block.place.first)).execute(connection).await.map(drop)
}

pub(super) async fn final_height(pool: &Pool, chain: &str) -> Result<Height> {
    let sql = "SELECT coalesce(max(height), 0) AS height FROM chain_finality WHERE chain_id = $1";
    unsigned(&query(sql).bind(chain).fetch_one(pool).await?, "height")
}

pub(super) async fn raise_final_height(
    connection: &mut PgConnection,
    chain: &str,
    height: Height,
) -> Result<()> {
    let sql = "INSERT INTO chain_finality AS stored VALUES ($1, $2)
        ON CONFLICT (chain_id) DO UPDATE SET height = greatest(stored.height, $2)";
    query(sql).bind(chain).bind(signed(height)).execute(connection).await.map(drop)
}

pub(super) async fn lower_final_height(
    connection: &mut PgConnection,
    chain: &str,
    height: Height,
) -> Result<()> {
    let sql = "UPDATE chain_finality SET height = $2 WHERE chain_id = $1 AND height > $2";
    query(sql).bind(chain).bind(signed(height)).execute(connection).await.map(drop)
}
