//! The index of a network's stream in SQLite: native SQL, and nothing else.
//!
//! `tables` explains the index.

use std::ops::RangeInclusive;

use bowline_store::tables::sqlite::{Failure, fixed, payloads_removed, signed, unsigned};
use bowline_types::{StoreId, StreamId, public_tenant};
use rusqlite::Connection;

use super::{Extent, GAPS_MAX, Heights, Kind, Mark, gap};

pub(super) fn add(connection: &Connection, store_id: StoreId, marks: &[Mark]) -> Result<(), rusqlite::Error> {
    let mut insert = connection.prepare_cached("INSERT INTO casper_index VALUES (?1, ?2, ?3, ?4)")?;
    for Mark { kind, number, sequence_number } in marks {
        insert.execute((store_id.as_bytes(), *kind as i64, signed(*number), signed(*sequence_number)))?;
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

pub(super) fn heights(connection: &Connection, store_id: StoreId, since: u64) -> Result<Heights, Failure> {
    let of = (store_id.as_bytes(), Kind::Block as i64);
    // SQLite reads every row for a `min` and a `max` in one `SELECT`.
    let ends = "SELECT (SELECT min(number) FROM casper_index WHERE store_id = ?1 AND kind = ?2),
                       (SELECT max(number) FROM casper_index WHERE store_id = ?1 AND kind = ?2)";
    let (lowest, highest): (Option<i64>, Option<i64>) =
        connection.query_row(ends, of, |row| Ok((row.get(0)?, row.get(1)?)))?;
    let mut select = connection.prepare_cached(
        "SELECT below, above FROM (SELECT number AS below, lead(number) OVER (ORDER BY number) AS above
         FROM casper_index WHERE store_id = ?1 AND kind = ?2 AND number >= ?4)
         WHERE above > below + 1 ORDER BY below LIMIT ?3",
    )?;
    let (store, kind) = of;
    let rows = select.query_map((store, kind, signed(GAPS_MAX), signed(since)), |row| {
        Ok(gap((unsigned(row, 0)?, unsigned(row, 1)?)))
    })?;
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
