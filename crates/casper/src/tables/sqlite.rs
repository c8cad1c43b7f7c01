//! The index of a network's stream in SQLite: native SQL, and nothing else.
//!
//! `tables` explains the index.

use std::ops::RangeInclusive;

use bowline_store::tables::sqlite::{Failure, fixed, payloads_removed, signed, unsigned};
use bowline_types::{StoreId, StreamId, public_tenant};
use rusqlite::{Connection, OptionalExtension as _};

use super::{Extent, GAPS_MAX, Heights, Kind, Mark, block_heights, gap};

/// The rows that `casper_run_starts` should have, by a look at every block. Blocks are of kind 0.
pub(super) const RUN_STARTS: &str =
    "SELECT DISTINCT store_id, number AS height FROM casper_index i WHERE kind = 0 AND NOT EXISTS (
    SELECT 1 FROM casper_index b WHERE b.store_id = i.store_id AND b.kind = 0 AND b.number = i.number - 1)";

pub(super) fn add(connection: &Connection, store_id: StoreId, marks: &[Mark]) -> Result<(), rusqlite::Error> {
    let mut insert = connection.prepare_cached("INSERT INTO casper_index VALUES (?1, ?2, ?3, ?4)")?;
    for Mark { kind, number, sequence_number } in marks {
        insert.execute((store_id.as_bytes(), *kind as i64, signed(*number), signed(*sequence_number)))?;
    }
    let mut join =
        connection.prepare_cached("DELETE FROM casper_run_starts WHERE store_id = ?1 AND height = ?2")?;
    let mut start = connection.prepare_cached(
        "INSERT OR IGNORE INTO casper_run_starts SELECT ?1, ?2
         WHERE NOT EXISTS (SELECT 1 FROM casper_index WHERE store_id = ?1 AND kind = ?3 AND number = ?2 - 1)",
    )?;
    for height in block_heights(marks).map(signed) {
        join.execute((store_id.as_bytes(), height.checked_add(1)))?;
        start.execute((store_id.as_bytes(), height, Kind::Block as i64))?;
    }
    Ok(())
}

pub(super) fn stores(connection: &Connection) -> Result<Vec<StoreId>, Failure> {
    let mut select = connection.prepare("SELECT DISTINCT store_id FROM casper_index")?;
    let stores = select.query_map([], |row| Ok(StoreId::from_bytes(fixed(row, 0)?)))?;
    Ok(stores.collect::<Result<_, _>>()?)
}

pub(super) fn clear(connection: &Connection) -> Result<(), Failure> {
    for store_id in stores(connection)? {
        let removed = payloads_removed(connection, StreamId::new(public_tenant(), store_id))?;
        let delete = "DELETE FROM casper_index WHERE store_id = ?1 AND sequence_number > ?2";
        connection.execute(delete, (store_id.as_bytes(), signed(removed)))?;
    }
    connection.execute("DELETE FROM casper_run_starts", ())?;
    connection.execute(&format!("INSERT INTO casper_run_starts {RUN_STARTS}"), ())?;
    Ok(())
}

pub(super) fn find(
    connection: &Connection,
    store_id: StoreId,
    kind: Kind,
    number: Option<u64>,
) -> Result<Vec<u64>, Failure> {
    let mut select = connection.prepare_cached(
        "SELECT sequence_number FROM casper_index WHERE store_id = ?1 AND kind = ?2 AND number =
         coalesce(?3, (SELECT max(number) FROM casper_index WHERE store_id = ?1 AND kind = ?2))
         ORDER BY sequence_number",
    )?;
    let of = (store_id.as_bytes(), kind as i64, number.map(signed));
    let rows = select.query_map(of, |row| unsigned(row, 0))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

pub(super) fn newest(
    connection: &Connection,
    store_id: StoreId,
    (kind, number): (Kind, u64),
    before: u64,
    limit: usize,
) -> Result<Vec<u64>, Failure> {
    let mut select = connection.prepare_cached(
        "SELECT sequence_number FROM casper_index WHERE store_id = ?1 AND kind = ?2 AND number = ?3
         AND sequence_number < ?4 ORDER BY sequence_number DESC LIMIT ?5",
    )?;
    let of = (store_id.as_bytes(), kind as i64, signed(number), signed(before), signed(limit as u64));
    let rows = select.query_map(of, |row| unsigned(row, 0))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

pub(super) fn blocks(
    connection: &Connection,
    store_id: StoreId,
    heights: RangeInclusive<u64>,
    limit: usize,
) -> Result<Vec<(u64, u64)>, Failure> {
    let mut select = connection.prepare_cached(
        "SELECT number, min(sequence_number) FROM casper_index WHERE store_id = ?1 AND kind = ?2
         AND number BETWEEN ?3 AND ?4 GROUP BY number ORDER BY number DESC LIMIT ?5",
    )?;
    let (from, to) = heights.into_inner();
    let of = (store_id.as_bytes(), Kind::Block as i64, signed(from), signed(to), signed(limit as u64));
    let rows = select.query_map(of, |row| Ok((unsigned(row, 0)?, unsigned(row, 1)?)))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

pub(super) fn heights(connection: &Connection, store_id: StoreId) -> Result<Heights, Failure> {
    let of = (store_id.as_bytes(), Kind::Block as i64);
    // SQLite reads every row for a `min` and a `max` in one `SELECT`.
    let ends = "SELECT (SELECT min(number) FROM casper_index WHERE store_id = ?1 AND kind = ?2),
                       (SELECT max(number) FROM casper_index WHERE store_id = ?1 AND kind = ?2)";
    let (lowest, highest): (Option<i64>, Option<i64>) =
        connection.query_row(ends, of, |row| Ok((row.get(0)?, row.get(1)?)))?;
    let mut select = connection.prepare_cached(
        "SELECT below, above FROM (SELECT height AS above,
             (SELECT max(number) FROM casper_index WHERE store_id = ?1 AND kind = ?2 AND number < height) AS below
             FROM casper_run_starts WHERE store_id = ?1) AS pairs
         WHERE above > below + 1 ORDER BY above LIMIT ?3",
    )?;
    let (store, kind) = of;
    let rows = select
        .query_map((store, kind, signed(GAPS_MAX)), |row| Ok(gap((unsigned(row, 0)?, unsigned(row, 1)?))))?;
    Ok(Heights {
        lowest: lowest.map(i64::unsigned_abs),
        highest: highest.map(i64::unsigned_abs),
        gaps: rows.collect::<Result<_, _>>()?,
    })
}

pub(super) fn extent(
    connection: &Connection,
    stream: StreamId,
    cursor: u64,
    limit: usize,
) -> Result<Extent, Failure> {
    let (store_id, removed) = (stream.store_id, payloads_removed(connection, stream)?);
    let count = "SELECT count(*) FROM casper_index WHERE store_id = ?1 AND sequence_number BETWEEN ?2 AND ?3";
    let read = (store_id.as_bytes(), signed(removed + 1), signed(cursor));
    let rows = connection.query_row(count, read, |row| unsigned(row, 0))?;
    let mut select = connection.prepare(
        "SELECT DISTINCT sequence_number FROM casper_index WHERE store_id = ?1 AND sequence_number NOT BETWEEN 1 AND ?2
         ORDER BY sequence_number LIMIT ?3",
    )?;
    let known = (store_id.as_bytes(), signed(cursor.max(removed)), signed(limit as u64));
    let strays = select.query_map(known, |row| Ok(row.get::<_, i64>(0)?.unsigned_abs()))?;
    Ok(Extent { removed, rows, strays: strays.collect::<Result<_, _>>()? })
}

pub(super) fn wrong_run_start(connection: &Connection, store_id: StoreId) -> Result<Option<i64>, Failure> {
    let select = format!(
        "SELECT height FROM ({RUN_STARTS} UNION ALL SELECT store_id, height FROM casper_run_starts) AS starts
         WHERE store_id = ?1 GROUP BY height HAVING count(*) = 1 ORDER BY height LIMIT 1"
    );
    Ok(connection.query_row(&select, [store_id.as_bytes()], |row| row.get(0)).optional()?)
}

pub(super) fn lacking(
    connection: &Connection,
    store_id: StoreId,
    marks: &[Mark],
) -> Result<Vec<u64>, Failure> {
    let mut find = connection.prepare_cached(
        "SELECT 1 FROM casper_index WHERE store_id = ?1 AND kind = ?2 AND number = ?3 AND sequence_number = ?4",
    )?;
    let mut lacking = Vec::new();
    for Mark { kind, number, sequence_number } in marks {
        let row = (store_id.as_bytes(), *kind as i64, signed(*number), signed(*sequence_number));
        if !find.exists(row)? {
            lacking.push(*sequence_number);
        }
    }
    Ok(lacking)
}
