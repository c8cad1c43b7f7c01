//! Erasures in SQLite.
//!
//! The single writer orders removals, holds and copies, so nothing here takes a lock.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bowline_types::{EventId, StreamId, TenantId};
use rusqlite::{Connection, OptionalExtension as _, Result, Row};
use uuid::Uuid;

use super::{EventKey, HOLDS_MAX, Removal, Request, Stage, Subject};
use crate::payloads::ERASED;
use crate::sqlite::rows::{fixed, moment, position, signed, stream_columns, stream_no, unsigned};

const REQUESTS: &str =
    "SELECT request_id, tenant_id, store_id, requested_at, stage, revision, details FROM erasure_requests";

pub(super) fn records(
    connection: &Connection,
    stream: StreamId,
    range: RangeInclusive<u64>,
    limit: i64,
) -> Result<BTreeMap<u64, String>> {
    let (tenant, store) = ids(&stream);
    let mut select = connection.prepare_cached(
        "SELECT sequence_number, record FROM erased_events
         WHERE tenant_id = ?1 AND store_id = ?2 AND sequence_number BETWEEN ?3 AND ?4 AND record IS NOT NULL LIMIT ?5",
    )?;
    let values = (tenant, store, signed(*range.start()), signed(*range.end()), limit);
    select.query_map(values, |row| Ok((unsigned(row, 0)?, row.get(1)?)))?.collect()
}

pub(super) fn records_in(
    connection: &Connection,
    stream: StreamId,
    range: RangeInclusive<u64>,
) -> Result<BTreeMap<u64, String>> {
    let exists =
        connection.prepare_cached("SELECT 1 FROM sqlite_schema WHERE name = 'erased_events'")?.exists(())?;
    if exists { records(connection, stream, range, i64::MAX) } else { Ok(BTreeMap::new()) }
}

pub(super) fn erasure_event_id(connection: &Connection, stream: StreamId, number: u64) -> Result<EventId> {
    let (tenant, store) = ids(&stream);
    let sql = "SELECT erasure_event_id FROM erased_events WHERE tenant_id = ?1 AND store_id = ?2 AND sequence_number = ?3";
    connection.query_row(sql, (tenant, store, signed(number)), |row| uuid(row).map(EventId::new))
}

pub(super) fn remove(connection: &Connection, stream: StreamId, removals: &[Removal]) -> Result<()> {
    let (tenant, store) = ids(&stream);
    let stream_number = stream_no(connection, stream)?.ok_or(rusqlite::Error::QueryReturnedNoRows)?;
    let mut record = connection.prepare(
        "UPDATE erased_events SET record = ?4 WHERE tenant_id = ?1 AND store_id = ?2 AND sequence_number = ?3",
    )?;
    let mut blank = connection.prepare("UPDATE ves_events SET payload = ?2 WHERE position = ?1")?;
    for removal in removals {
        if record.execute((tenant, store, signed(removal.sequence_number), &removal.record))? > 0 {
            blank.execute((position(stream_number, removal.sequence_number), ERASED))?;
        }
    }
    let events: Vec<EventId> = removals.iter().map(|removal| removal.event_id).collect();
    delete_letters(connection, stream, &events)
}

pub(crate) fn fence(connection: &Connection, events: &BTreeSet<EventKey>) -> Result<BTreeSet<EventKey>> {
    let mut select = connection.prepare_cached(
        "SELECT 1 FROM erased_events WHERE tenant_id = ?1 AND store_id = ?2 AND event_id = ?3 AND record IS NOT NULL",
    )?;
    let mut erased = BTreeSet::new();
    for (stream, event_id) in events {
        let (tenant, store) = ids(stream);
        if select.exists((tenant, store, event_id.as_bytes()))? {
            erased.insert((*stream, *event_id));
        }
    }
    Ok(erased)
}

pub(super) fn rejected_events(
    connection: &Connection,
    stream: StreamId,
    from: Uuid,
) -> Result<Vec<(Uuid, String)>> {
    let (tenant, store) = ids(&stream);
    let mut select = connection.prepare(
        "SELECT event_id, payload FROM dead_letter_events
         WHERE tenant_id = ?1 AND store_id = ?2 AND event_id >= ?3 AND follower = '' ORDER BY event_id LIMIT 32",
    )?;
    select.query_map((tenant, store, from.as_bytes()), |row| Ok((uuid(row)?, row.get(1)?)))?.collect()
}

pub(super) fn delete_letters(connection: &Connection, stream: StreamId, events: &[EventId]) -> Result<()> {
    let (tenant, store) = ids(&stream);
    let mut delete = connection
        .prepare("DELETE FROM dead_letter_events WHERE tenant_id = ?1 AND store_id = ?2 AND event_id = ?3")?;
    events.iter().try_for_each(|id| delete.execute((tenant, store, id.as_bytes())).map(drop))
}

pub(super) fn holds(connection: &Connection, tenant: TenantId) -> Result<Vec<String>> {
    let mut select = connection.prepare("SELECT details FROM legal_holds WHERE tenant_id = ?1")?;
    select.query_map([tenant.as_bytes()], |row| row.get(0))?.collect()
}

pub(super) fn place_hold(connection: &Connection, stream: StreamId, id: Uuid, json: &str) -> Result<bool> {
    let (tenant, store) = ids(&stream);
    let sql = "INSERT INTO legal_holds (tenant_id, store_id, hold_id, details)
         SELECT ?1, ?2, ?3, ?4 WHERE (SELECT count(*) FROM legal_holds WHERE tenant_id = ?1) < ?5";
    Ok(connection.execute(sql, (tenant, store, id.as_bytes(), json, HOLDS_MAX))? > 0)
}

pub(super) fn release_hold(connection: &Connection, stream: StreamId, id: Uuid) -> Result<bool> {
    let (tenant, store) = ids(&stream);
    let sql = "DELETE FROM legal_holds WHERE tenant_id = ?1 AND store_id = ?2 AND hold_id = ?3";
    let is_released = connection.execute(sql, (tenant, store, id.as_bytes()))? > 0;
    if is_released {
        record_release(connection, stream, id)?;
    }
    Ok(is_released)
}

pub(super) fn record_release(connection: &Connection, stream: StreamId, id: Uuid) -> Result<()> {
    let (tenant, store) = ids(&stream);
    connection
        .execute(
            "INSERT INTO released_holds VALUES (?1, ?2, ?3) ON CONFLICT DO NOTHING",
            (tenant, store, id.as_bytes()),
        )
        .map(drop)
}

pub(super) fn reinstate_hold(connection: &Connection, stream: StreamId, id: Uuid, json: &str) -> Result<()> {
    let (tenant, store) = ids(&stream);
    let sql = "INSERT INTO legal_holds SELECT ?1, ?2, ?3, ?4
         WHERE NOT EXISTS (SELECT 1 FROM released_holds WHERE hold_id = ?3) ON CONFLICT DO NOTHING";
    connection.execute(sql, (tenant, store, id.as_bytes(), json)).map(drop)
}

pub(super) fn save(connection: &Connection, request: &Request, added: &[Subject]) -> Result<bool> {
    let Request { id, stream, requested_at, stage, revision, details } = request;
    let (tenant, store) = ids(stream);
    let changed = connection.execute(
        "INSERT INTO erasure_requests (request_id, tenant_id, store_id, requested_at, stage, revision, details)
         VALUES (?1, ?2, ?3, ?4, ?5, ?6 + 1, ?7)
         ON CONFLICT (request_id) DO UPDATE SET stage = ?5, revision = ?6 + 1, details = ?7 WHERE revision = ?6",
        (id.as_bytes(), tenant, store, requested_at.micros(), stage.as_str(), revision, details),
    )?;
    if changed == 0 {
        return Ok(false);
    }
    let mut reserve = connection.prepare(
        "INSERT INTO erased_events (tenant_id, store_id, sequence_number, event_id, erasure_event_id)
         VALUES (?1, ?2, ?3, ?4, ?5) ON CONFLICT DO NOTHING",
    )?;
    for subject in added {
        let Some((event_id, number)) = subject.event else { continue };
        let store = subject.stream.store_id.as_bytes();
        reserve.execute((
            tenant,
            store,
            signed(number),
            event_id.as_bytes(),
            EventId::random().as_bytes(),
        ))?;
    }
    Ok(true)
}

pub(super) fn request(connection: &Connection, id: Uuid) -> Result<Option<Request>> {
    connection.query_row(&format!("{REQUESTS} WHERE request_id = ?1"), [id.as_bytes()], request_of).optional()
}

pub(super) fn requests(
    connection: &Connection,
    stream: StreamId,
    limit: usize,
    offset: u64,
) -> Result<Vec<Request>> {
    let (tenant, store) = ids(&stream);
    let mut select = connection.prepare(&format!(
        "{REQUESTS} WHERE tenant_id = ?1 AND store_id = ?2 ORDER BY requested_at, request_id LIMIT ?3 OFFSET ?4"
    ))?;
    select.query_map((tenant, store, signed(limit as u64), signed(offset)), request_of)?.collect()
}

pub(super) fn pending(connection: &Connection) -> Result<Vec<(Uuid, String)>> {
    let mut select = connection.prepare_cached(
        "SELECT request_id, stage FROM erasure_requests WHERE stage <> 'complete' ORDER BY requested_at",
    )?;
    select.query_map((), |row| Ok((uuid(row)?, row.get(1)?)))?.collect()
}

fn request_of(row: &Row<'_>) -> Result<Request> {
    Ok(Request {
        id: uuid(row)?,
        stream: stream_columns(row, 1)?,
        requested_at: moment(row, 3)?,
        stage: Stage::stored(&row.get::<_, String>(4)?),
        revision: row.get(5)?,
        details: row.get(6)?,
    })
}

/// The ID in the first column.
fn uuid(row: &Row<'_>) -> Result<Uuid> {
    fixed(row, 0).map(Uuid::from_bytes)
}

fn ids(stream: &StreamId) -> (&[u8; 16], &[u8; 16]) {
    (stream.tenant_id.as_bytes(), stream.store_id.as_bytes())
}
