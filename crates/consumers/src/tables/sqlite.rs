//! The consumers' table in SQLite: native statements, without a decision.
//!
//! Ids are blobs of 16 bytes, and times are microseconds since 1970.

use bowline_store::EntityFilter;
use bowline_store::tables::sqlite::{fixed, moment, optional, signed, stream_columns, unsigned};
use bowline_types::{StreamId, TenantId, Timestamp};
use rusqlite::{Connection, OptionalExtension as _, Params, Result, Row};
use uuid::Uuid;

use super::{
    BatchRecord, Claim, Claimed, ConsumerKey, ConsumerRecord, CursorMove, Figures, Insertion, NewConsumer,
    Passage, Selection,
};

/// The time of the first local event behind a cursor. An event's position is its stream's number times 2^40 and its own number.
const WAITING_SINCE: &str = "(SELECT e.sequenced_at FROM ves_events e
         WHERE e.position > s.stream_no * 1099511627776 + c.acknowledged AND e.position < (s.stream_no + 1) * 1099511627776
         ORDER BY e.position LIMIT 1)";

const TABLES: &str = "consumers c
     LEFT JOIN streams s ON s.tenant_id = c.stream_tenant_id AND s.store_id = c.store_id
     LEFT JOIN sequence_counters n ON n.stream_no = s.stream_no";

/// Consumers as [`record`] reads them; `?1` is the time now.
fn records(connection: &Connection, condition: &str, params: impl Params) -> Result<Vec<ConsumerRecord>> {
    let mut select = connection.prepare_cached(&format!(
        "SELECT c.tenant_id, c.name, c.stream_tenant_id, c.store_id, c.event_type, c.entity_type, c.entity_id,
             c.acknowledged, c.created_at, c.moved_at, c.deliveries, c.batch_end, c.lease_until,
             coalesce(c.lease_until > ?1, 0), coalesce(n.current_sequence, 0), {WAITING_SINCE} AS waiting_since,
             c.lease_token
         FROM {TABLES} WHERE {condition}"
    ))?;
    select.query_map(params, record)?.collect()
}

fn record(row: &Row<'_>) -> Result<ConsumerRecord> {
    let entity_type: Option<String> = row.get(5)?;
    let entity_id = row.get(6)?;
    let batch = match (optional(row, 11)?, time(row, 12)?) {
        (Some(last), Some(until)) => {
            let token = Uuid::from_bytes(fixed(row, 16)?);
            Some(BatchRecord { token, last, until, is_held: row.get(13)? })
        }
        _ => None,
    };
    Ok(ConsumerRecord {
        key: ConsumerKey { tenant_id: TenantId::from_bytes(fixed(row, 0)?), name: row.get(1)? },
        selection: Selection {
            stream: stream_columns(row, 2)?,
            event_types: Selection::types_of(row.get(4)?),
            entity: entity_type.map(|entity_type| EntityFilter { entity_type, entity_id }),
        },
        acknowledged: unsigned(row, 7)?,
        created_at: moment(row, 8)?,
        moved_at: moment(row, 9)?,
        deliveries: row.get(10)?,
        batch,
        head: unsigned(row, 14)?,
        waiting_since: time(row, 15)?,
    })
}

fn time(row: &Row<'_>, column: usize) -> Result<Option<Timestamp>> {
    Ok(row.get::<_, Option<i64>>(column)?.map(Timestamp::from_micros))
}

pub(super) fn find(
    connection: &Connection,
    key: &ConsumerKey,
    now: Timestamp,
) -> Result<Option<ConsumerRecord>> {
    let of = (now.micros(), key.tenant_id.as_bytes(), &key.name);
    Ok(records(connection, "c.tenant_id = ?2 AND c.name = ?3", of)?.pop())
}

pub(super) fn list(
    connection: &Connection,
    tenant_id: TenantId,
    now: Timestamp,
) -> Result<Vec<ConsumerRecord>> {
    records(connection, "c.tenant_id = ?2 ORDER BY c.name", (now.micros(), tenant_id.as_bytes()))
}

pub(super) fn of_stream(
    connection: &Connection,
    stream: StreamId,
    owner: Option<TenantId>,
    limit: usize,
) -> Result<Vec<ConsumerRecord>> {
    let owner = owner.map(|owner| *owner.as_bytes());
    let of = (0, stream.tenant_id.as_bytes(), stream.store_id.as_bytes(), owner, signed(limit as u64));
    let condition = "c.stream_tenant_id = ?2 AND c.store_id = ?3 AND (?4 IS NULL OR c.tenant_id = ?4)
         ORDER BY c.tenant_id, c.name LIMIT ?5";
    records(connection, condition, of)
}

pub(super) fn insert(connection: &Connection, new: &NewConsumer, per_tenant_max: u64) -> Result<Insertion> {
    let tenant = new.key.tenant_id.as_bytes();
    let count = "SELECT count(*), coalesce(max(name = ?2), 0) FROM consumers WHERE tenant_id = ?1";
    let found = connection
        .query_row(count, (tenant, &new.key.name), |row| Ok((unsigned(row, 0)?, row.get::<_, bool>(1)?)));
    let (consumers, is_there) = found?;
    if is_there {
        return Ok(Insertion::Exists);
    }
    if consumers >= per_tenant_max {
        return Ok(Insertion::TooMany);
    }
    let entity = new.selection.entity.as_ref();
    let insert =
        "INSERT INTO consumers (tenant_id, name, stream_tenant_id, store_id, event_type, entity_type,
             entity_id, acknowledged, created_at, moved_at)
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?9)";
    connection.execute(
        insert,
        (
            tenant,
            &new.key.name,
            new.selection.stream.tenant_id.as_bytes(),
            new.selection.stream.store_id.as_bytes(),
            new.selection.types_column(),
            entity.map(|entity| &entity.entity_type),
            entity.and_then(|entity| entity.entity_id.as_ref()),
            signed(new.acknowledged),
            new.now.micros(),
        ),
    )?;
    Ok(Insertion::Written)
}

pub(super) fn delete(connection: &Connection, key: &ConsumerKey) -> Result<bool> {
    let delete = "DELETE FROM consumers WHERE tenant_id = ?1 AND name = ?2";
    Ok(connection.execute(delete, (key.tenant_id.as_bytes(), &key.name))? == 1)
}

pub(super) fn claim(connection: &Connection, claim: &Claim) -> Result<Option<Claimed>> {
    let mut update = connection.prepare_cached(
        "UPDATE consumers SET lease_token = ?5, lease_secs = ?6, lease_until = ?7 + ?6 * 1000000, batch_end = ?8,
             deliveries = deliveries + 1
         WHERE tenant_id = ?1 AND name = ?2 AND created_at = ?3 AND acknowledged = ?4
             AND (lease_until IS NULL OR lease_until <= ?7)
         RETURNING deliveries, lease_until",
    )?;
    let values = (
        claim.key.tenant_id.as_bytes(),
        &claim.key.name,
        claim.created_at.micros(),
        signed(claim.acknowledged),
        claim.token.as_bytes(),
        signed(claim.lease_secs),
        claim.now.micros(),
        signed(claim.last),
    );
    let claimed = |row: &Row<'_>| Ok(Claimed { deliveries: row.get(0)?, until: moment(row, 1)? });
    update.query_row(values, claimed).optional()
}

pub(super) fn acknowledge(connection: &Connection, step: &CursorMove, token: Uuid) -> Result<bool> {
    let mut update = connection.prepare_cached(
        "UPDATE consumers SET acknowledged = ?4, moved_at = ?5,
             deliveries = CASE WHEN ?4 < batch_end THEN 1 ELSE 0 END,
             lease_token = CASE WHEN ?4 < batch_end THEN lease_token END,
             lease_secs = CASE WHEN ?4 < batch_end THEN lease_secs END,
             lease_until = CASE WHEN ?4 < batch_end THEN ?5 + lease_secs * 1000000 END,
             batch_end = CASE WHEN ?4 < batch_end THEN batch_end END
         WHERE tenant_id = ?1 AND name = ?2 AND lease_token = ?3 AND acknowledged < ?4 AND batch_end >= ?4",
    )?;
    let CursorMove { key, to, now } = step;
    let of = (key.tenant_id.as_bytes(), &key.name, token.as_bytes(), signed(*to), now.micros());
    Ok(update.execute(of)? == 1)
}

pub(super) fn give_back(connection: &Connection, key: &ConsumerKey, token: Uuid) -> Result<bool> {
    let update =
        "UPDATE consumers SET lease_token = NULL, lease_secs = NULL, lease_until = NULL, batch_end = NULL
         WHERE tenant_id = ?1 AND name = ?2 AND lease_token = ?3";
    Ok(connection.execute(update, (key.tenant_id.as_bytes(), &key.name, token.as_bytes()))? == 1)
}

pub(super) fn reset(connection: &Connection, step: &CursorMove) -> Result<bool> {
    let update = "UPDATE consumers SET acknowledged = ?3, moved_at = ?4, deliveries = 0, lease_token = NULL,
             lease_secs = NULL, lease_until = NULL, batch_end = NULL
         WHERE tenant_id = ?1 AND name = ?2";
    let of = (step.key.tenant_id.as_bytes(), &step.key.name, signed(step.to), step.now.micros());
    Ok(connection.execute(update, of)? == 1)
}

pub(super) fn pass(connection: &Connection, passage: &Passage) -> Result<bool> {
    let mut update = connection.prepare_cached(
        "UPDATE consumers SET acknowledged = ?5, moved_at = ?6
         WHERE tenant_id = ?1 AND name = ?2 AND created_at = ?3 AND acknowledged = ?4 AND batch_end IS NULL",
    )?;
    let Passage { key, created_at, from, to, now } = passage;
    let of =
        (key.tenant_id.as_bytes(), &key.name, created_at.micros(), signed(*from), signed(*to), now.micros());
    Ok(update.execute(of)? == 1)
}

pub(super) fn figures(connection: &Connection) -> Result<Figures> {
    let sql = format!(
        "SELECT count(*), coalesce(max(lag), 0), min(since) FROM (
             SELECT max(coalesce(n.current_sequence, 0) - c.acknowledged, 0) AS lag, {WAITING_SINCE} AS since
             FROM {TABLES})"
    );
    connection.prepare_cached(&sql)?.query_row((), |row| {
        Ok(Figures { consumers: unsigned(row, 0)?, lag_max: unsigned(row, 1)?, waiting_since: time(row, 2)? })
    })
}

pub(super) fn standing(
    connection: &Connection,
    before: Timestamp,
    limit: usize,
) -> Result<Vec<ConsumerRecord>> {
    let condition = format!(
        "c.moved_at <= ?1 AND {WAITING_SINCE} <= ?1 ORDER BY waiting_since, c.tenant_id, c.name LIMIT ?2"
    );
    records(connection, &condition, (before.micros(), signed(limit as u64)))
}

pub(super) fn misplaced(
    connection: &Connection,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<ConsumerRecord>> {
    let condition = "(c.acknowledged > coalesce(n.current_sequence, 0) OR c.batch_end <= c.acknowledged
             OR c.batch_end > coalesce(n.current_sequence, 0))
         AND (?2 IS NULL OR (c.stream_tenant_id = ?2 AND c.store_id = ?3))
         ORDER BY c.tenant_id, c.name LIMIT ?4";
    let tenant = of.map(|stream| *stream.tenant_id.as_bytes());
    let store = of.map(|stream| *stream.store_id.as_bytes());
    records(connection, condition, (0, tenant, store, signed(limit as u64)))
}
