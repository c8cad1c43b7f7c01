//! The index of a network's stream in PostgreSQL: native SQL, and nothing else.
//!
//! `tables` explains the index.

use std::ops::RangeInclusive;

use bowline_store::StoreError;
use bowline_store::tables::postgres::{Pool, payloads_removed, refuse, signed, unsigned};
use bowline_types::{StoreId, StreamId, public_tenant};
use sqlx::{AssertSqlSafe, PgConnection, Row};
use uuid::Uuid;

use super::{Extent, GAPS_MAX, Heights, Kind, Mark, block_heights, gap};

/// The rows that `casper_run_starts` should have, by a look at every block. Blocks are of kind 0.
const RUN_STARTS: &str =
    "SELECT DISTINCT store_id, number AS height FROM casper_index i WHERE kind = 0 AND NOT EXISTS (
    SELECT 1 FROM casper_index b WHERE b.store_id = i.store_id AND b.kind = 0 AND b.number = i.number - 1)";

pub(super) async fn add(
    connection: &mut PgConnection,
    store_id: StoreId,
    marks: &[Mark],
) -> sqlx::Result<()> {
    let (kinds, numbers, places) = columns(marks);
    let insert = sqlx::query(
        "INSERT INTO casper_index (store_id, kind, number, sequence_number)
         SELECT $1, * FROM unnest($2::smallint[], $3::bigint[], $4::bigint[])",
    );
    insert.bind(store_id.uuid()).bind(kinds).bind(numbers).bind(places).execute(&mut *connection).await?;
    let heights: Vec<i64> = block_heights(marks).map(signed).collect();
    if heights.is_empty() {
        return Ok(());
    }
    let next: Vec<i64> = heights.iter().filter_map(|height| height.checked_add(1)).collect();
    // With `NOT EXISTS` the planner might join all of the index.
    let runs = sqlx::query(
        "WITH joined AS (DELETE FROM casper_run_starts WHERE store_id = $1 AND height = ANY($4))
         INSERT INTO casper_run_starts SELECT $1, height FROM unnest($3::bigint[]) AS height
         WHERE (SELECT true FROM casper_index WHERE store_id = $1 AND kind = $2 AND number = height - 1 LIMIT 1) IS NULL
         ON CONFLICT DO NOTHING",
    );
    runs.bind(store_id.uuid())
        .bind(Kind::Block as i16)
        .bind(heights)
        .bind(next)
        .execute(connection)
        .await
        .map(drop)
}

/// Kinds, numbers and sequence numbers.
fn columns(marks: &[Mark]) -> (Vec<i16>, Vec<i64>, Vec<i64>) {
    (
        marks.iter().map(|mark| mark.kind as i16).collect(),
        marks.iter().map(|mark| signed(mark.number)).collect(),
        marks.iter().map(|mark| signed(mark.sequence_number)).collect(),
    )
}

pub(super) async fn stores(connection: &mut PgConnection) -> sqlx::Result<Vec<StoreId>> {
    let stores = sqlx::query_scalar("SELECT DISTINCT store_id FROM casper_index");
    let stores: Vec<Uuid> = stores.fetch_all(connection).await?;
    Ok(stores.into_iter().map(StoreId::new).collect())
}

pub(super) async fn clear(connection: &mut PgConnection) -> Result<(), StoreError> {
    for store_id in stores(connection).await.map_err(|error| refuse(&error))? {
        let removed = payloads_removed(connection, StreamId::new(public_tenant(), store_id)).await?;
        let delete = sqlx::query("DELETE FROM casper_index WHERE store_id = $1 AND sequence_number > $2");
        let deleted = delete.bind(store_id.uuid()).bind(signed(removed)).execute(&mut *connection).await;
        deleted.map_err(|error| refuse(&error))?;
    }
    for sql in
        ["DELETE FROM casper_run_starts".to_owned(), format!("INSERT INTO casper_run_starts {RUN_STARTS}")]
    {
        sqlx::query(AssertSqlSafe(sql)).execute(&mut *connection).await.map_err(|error| refuse(&error))?;
    }
    Ok(())
}

pub(super) async fn find(
    pool: &Pool,
    store_id: StoreId,
    kind: Kind,
    number: Option<u64>,
) -> sqlx::Result<Vec<u64>> {
    let select = sqlx::query(
        "SELECT sequence_number FROM casper_index WHERE store_id = $1 AND kind = $2 AND number =
         coalesce($3, (SELECT max(number) FROM casper_index WHERE store_id = $1 AND kind = $2))
         ORDER BY sequence_number",
    );
    let bound = select.bind(store_id.uuid()).bind(kind as i16).bind(number.map(signed));
    bound.fetch_all(pool).await?.iter().map(|row| unsigned(row, "sequence_number")).collect()
}

pub(super) async fn newest(
    pool: &Pool,
    store_id: StoreId,
    (kind, number): (Kind, u64),
    before: u64,
    limit: usize,
) -> sqlx::Result<Vec<u64>> {
    let select = sqlx::query(
        "SELECT sequence_number FROM casper_index WHERE store_id = $1 AND kind = $2 AND number = $3
         AND sequence_number < $4 ORDER BY sequence_number DESC LIMIT $5",
    );
    let bound = select.bind(store_id.uuid()).bind(kind as i16).bind(signed(number)).bind(signed(before));
    let rows = bound.bind(signed(limit as u64)).fetch_all(pool).await?;
    rows.iter().map(|row| unsigned(row, "sequence_number")).collect()
}

pub(super) async fn blocks(
    pool: &Pool,
    store_id: StoreId,
    heights: RangeInclusive<u64>,
    limit: usize,
) -> sqlx::Result<Vec<(u64, u64)>> {
    let select = sqlx::query(
        "SELECT number, min(sequence_number) AS sequence_number FROM casper_index WHERE store_id = $1 AND kind = $2
         AND number BETWEEN $3 AND $4 GROUP BY number ORDER BY number DESC LIMIT $5",
    );
    let (from, to) = heights.into_inner();
    let bound = select.bind(store_id.uuid()).bind(Kind::Block as i16).bind(signed(from)).bind(signed(to));
    let rows = bound.bind(signed(limit as u64)).fetch_all(pool).await?;
    rows.iter().map(|row| Ok((unsigned(row, "number")?, unsigned(row, "sequence_number")?))).collect()
}

pub(super) async fn heights(pool: &Pool, store_id: StoreId) -> sqlx::Result<Heights> {
    let ends = sqlx::query(
        "SELECT min(number) AS lowest, max(number) AS highest FROM casper_index WHERE store_id = $1 AND kind = $2",
    );
    let ends = ends.bind(store_id.uuid()).bind(Kind::Block as i16).fetch_one(pool).await?;
    let gaps = sqlx::query(
        "SELECT below, above FROM (SELECT height AS above,
             (SELECT max(number) FROM casper_index WHERE store_id = $1 AND kind = $2 AND number < height) AS below
             FROM casper_run_starts WHERE store_id = $1) AS pairs
         WHERE above > below + 1 ORDER BY above LIMIT $3",
    );
    let gaps = gaps.bind(store_id.uuid()).bind(Kind::Block as i16).bind(signed(GAPS_MAX));
    let gaps = gaps.fetch_all(pool).await?;
    let end = |column| Ok::<_, sqlx::Error>(ends.try_get::<Option<i64>, _>(column)?.map(i64::unsigned_abs));
    let gaps = gaps.iter().map(|row| Ok(gap((unsigned(row, "below")?, unsigned(row, "above")?))));
    Ok(Heights { lowest: end("lowest")?, highest: end("highest")?, gaps: gaps.collect::<sqlx::Result<_>>()? })
}

pub(super) async fn extent(
    connection: &mut PgConnection,
    stream: StreamId,
    cursor: u64,
    limit: usize,
) -> Result<Extent, StoreError> {
    let (store_id, removed) = (stream.store_id.uuid(), payloads_removed(connection, stream).await?);
    let count = sqlx::query(
        "SELECT count(*) AS rows FROM casper_index WHERE store_id = $1 AND sequence_number BETWEEN $2 AND $3",
    );
    let count = count.bind(store_id).bind(signed(removed + 1)).bind(signed(cursor));
    let rows = count.fetch_one(&mut *connection).await.and_then(|row| unsigned(&row, "rows"));
    let rows = rows.map_err(|error| refuse(&error))?;
    let strays = sqlx::query_scalar(
        "SELECT DISTINCT sequence_number FROM casper_index WHERE store_id = $1
         AND sequence_number NOT BETWEEN 1 AND $2 ORDER BY sequence_number LIMIT $3",
    );
    let strays = strays.bind(store_id).bind(signed(cursor.max(removed))).bind(signed(limit as u64));
    let strays: Vec<i64> = strays.fetch_all(connection).await.map_err(|error| refuse(&error))?;
    Ok(Extent { removed, rows, strays: strays.into_iter().map(i64::unsigned_abs).collect() })
}

pub(super) async fn wrong_run_start(
    connection: &mut PgConnection,
    store_id: StoreId,
) -> sqlx::Result<Option<i64>> {
    let select = format!(
        "SELECT height FROM ({RUN_STARTS} UNION ALL SELECT store_id, height FROM casper_run_starts) AS starts
         WHERE store_id = $1 GROUP BY height HAVING count(*) = 1 ORDER BY height LIMIT 1"
    );
    sqlx::query_scalar(AssertSqlSafe(select)).bind(store_id.uuid()).fetch_optional(connection).await
}

pub(super) async fn lacking(
    connection: &mut PgConnection,
    store_id: StoreId,
    marks: &[Mark],
) -> sqlx::Result<Vec<u64>> {
    let (kinds, numbers, places) = columns(marks);
    let select = sqlx::query(
        "SELECT m.sequence_number FROM unnest($2::smallint[], $3::bigint[], $4::bigint[])
             AS m (kind, number, sequence_number)
         WHERE NOT EXISTS (SELECT 1 FROM casper_index i WHERE i.store_id = $1 AND i.kind = m.kind
             AND i.number = m.number AND i.sequence_number = m.sequence_number)
         ORDER BY m.sequence_number",
    );
    let bound = select.bind(store_id.uuid()).bind(kinds).bind(numbers).bind(places);
    bound.fetch_all(connection).await?.iter().map(|row| unsigned(row, "sequence_number")).collect()
}
