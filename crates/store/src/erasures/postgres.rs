//! Erasures in PostgreSQL.
//!
//! An advisory lock per tenant orders holds and requests. The table lock on `erased_events` orders removals and copies:
//! `FOR KEY SHARE` takes it in `ROW SHARE` mode even if no row matches, which conflicts with a removal's `EXCLUSIVE` mode.
//! Plain reads and backups conflict with neither.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bowline_types::{EventId, StreamId, TenantId};
use sqlx::postgres::{PgArguments, PgRow};
use sqlx::query::Query;
use sqlx::{PgConnection, Postgres, Result, Row as _};
use uuid::Uuid;

use super::{EventKey, HOLDS_MAX, Removal, Request, Stage, Subject};
use crate::payloads::ERASED;
use crate::postgres::pool::Pool;
use crate::postgres::rows::{self, moment, signed, unsigned};

/// The first half of the advisory lock's key; the second is the tenant's hash.
const HOLDS_LOCK: i32 = i32::from_be_bytes(*b"hold");

const HOLDS: &str = "SELECT details FROM legal_holds WHERE tenant_id = $1";

type Statement = Query<'static, Postgres, PgArguments>;

pub(super) async fn records(
    pool: &Pool,
    stream: StreamId,
    range: RangeInclusive<u64>,
    limit: i64,
) -> Result<BTreeMap<u64, String>> {
    select_records(stream, range, limit).fetch_all(pool).await?.iter().map(record_of).collect()
}

pub(super) async fn records_in(
    connection: &mut PgConnection,
    stream: StreamId,
    range: RangeInclusive<u64>,
) -> Result<BTreeMap<u64, String>> {
    let exists: bool = sqlx::query_scalar("SELECT to_regclass('erased_events') IS NOT NULL")
        .fetch_one(&mut *connection)
        .await?;
    if !exists {
        return Ok(BTreeMap::new());
    }
    select_records(stream, range, i64::MAX).fetch_all(connection).await?.iter().map(record_of).collect()
}

pub(super) async fn erasure_event_id(pool: &Pool, stream: StreamId, number: u64) -> Result<EventId> {
    let sql = "SELECT erasure_event_id FROM erased_events WHERE tenant_id = $1 AND store_id = $2 AND sequence_number = $3";
    let row = of_stream(sql, stream).bind(signed(number)).fetch_one(pool).await?;
    Ok(EventId::new(row.try_get("erasure_event_id")?))
}

pub(super) async fn remove(
    connection: &mut PgConnection,
    stream: StreamId,
    removals: &[Removal],
) -> Result<()> {
    // Trigger matching queues behind this lock, so a frozen process must neither hold it nor make it wait for long.
    for sql in [
        "SET LOCAL lock_timeout = '2s'",
        "SET LOCAL idle_in_transaction_session_timeout = '5s'",
        "LOCK TABLE erased_events IN EXCLUSIVE MODE",
    ] {
        sqlx::query(sql).execute(&mut *connection).await?;
    }
    let numbers: Vec<i64> = removals.iter().map(|removal| signed(removal.sequence_number)).collect();
    let texts: Vec<String> = removals.iter().map(|removal| removal.record.clone()).collect();
    let sql = "WITH recorded AS (
             UPDATE erased_events SET record = ($4::text[])[array_position($3::bigint[], sequence_number)]
             WHERE tenant_id = $1 AND store_id = $2 AND sequence_number = ANY($3) RETURNING sequence_number)
         UPDATE ves_events SET payload = $5
         WHERE tenant_id = $1 AND store_id = $2 AND sequence_number = ANY(ARRAY(SELECT sequence_number FROM recorded))";
    of_stream(sql, stream).bind(numbers).bind(texts).bind(ERASED).execute(&mut *connection).await?;
    let events: Vec<EventId> = removals.iter().map(|removal| removal.event_id).collect();
    delete_letters(connection, stream, &events).await
}

pub(crate) async fn fence(
    connection: &mut PgConnection,
    events: &BTreeSet<EventKey>,
) -> Result<BTreeSet<EventKey>> {
    let ids: Vec<Uuid> = events.iter().map(|(_, id)| id.uuid()).collect();
    let sql = "SELECT tenant_id, store_id, event_id FROM erased_events
         WHERE event_id = ANY($1) AND record IS NOT NULL FOR KEY SHARE";
    let mut erased = BTreeSet::new();
    for row in sqlx::query(sql).bind(ids).fetch_all(connection).await? {
        let key = (rows::stream(&row)?, EventId::new(row.try_get("event_id")?));
        if events.contains(&key) {
            erased.insert(key);
        }
    }
    Ok(erased)
}

pub(super) async fn rejected_events(
    pool: &Pool,
    stream: StreamId,
    from: Uuid,
) -> Result<Vec<(Uuid, String)>> {
    let sql = "SELECT event_id, payload FROM dead_letter_events
         WHERE tenant_id = $1 AND store_id = $2 AND event_id >= $3 AND follower = '' ORDER BY event_id LIMIT 32";
    sqlx::query_as(sql)
        .bind(stream.tenant_id.uuid())
        .bind(stream.store_id.uuid())
        .bind(from)
        .fetch_all(pool)
        .await
}

pub(super) async fn delete_letters(
    connection: &mut PgConnection,
    stream: StreamId,
    events: &[EventId],
) -> Result<()> {
    let ids: Vec<Uuid> = events.iter().map(|id| id.uuid()).collect();
    let sql = "DELETE FROM dead_letter_events WHERE tenant_id = $1 AND store_id = $2 AND event_id = ANY($3)";
    of_stream(sql, stream).bind(ids).execute(connection).await.map(drop)
}

pub(super) async fn holds(pool: &Pool, tenant: TenantId) -> Result<Vec<String>> {
    sqlx::query_scalar(HOLDS).bind(tenant.uuid()).fetch_all(pool).await
}

pub(super) async fn locked_holds(connection: &mut PgConnection, tenant: TenantId) -> Result<Vec<String>> {
    lock_holds(connection, tenant).await?;
    sqlx::query_scalar(HOLDS).bind(tenant.uuid()).fetch_all(connection).await
}

pub(super) async fn place_hold(
    connection: &mut PgConnection,
    stream: StreamId,
    id: Uuid,
    json: &str,
) -> Result<bool> {
    lock_holds(connection, stream.tenant_id).await?;
    let sql = "INSERT INTO legal_holds (tenant_id, store_id, hold_id, details)
         SELECT $1, $2, $3, $4 WHERE (SELECT count(*) FROM legal_holds WHERE tenant_id = $1) < $5";
    let insert = of_stream(sql, stream).bind(id).bind(json.to_owned()).bind(HOLDS_MAX);
    Ok(insert.execute(connection).await?.rows_affected() > 0)
}

pub(super) async fn release_hold(connection: &mut PgConnection, stream: StreamId, id: Uuid) -> Result<bool> {
    let sql = "DELETE FROM legal_holds WHERE tenant_id = $1 AND store_id = $2 AND hold_id = $3";
    lock_holds(connection, stream.tenant_id).await?;
    let is_released = of_stream(sql, stream).bind(id).execute(&mut *connection).await?.rows_affected() > 0;
    if is_released {
        record_release(connection, stream, id).await?;
    }
    Ok(is_released)
}

pub(super) async fn record_release(connection: &mut PgConnection, stream: StreamId, id: Uuid) -> Result<()> {
    let sql = "INSERT INTO released_holds VALUES ($1, $2, $3) ON CONFLICT DO NOTHING";
    of_stream(sql, stream).bind(id).execute(connection).await.map(drop)
}

pub(super) async fn reinstate_hold(
    connection: &mut PgConnection,
    stream: StreamId,
    id: Uuid,
    json: &str,
) -> Result<()> {
    lock_holds(connection, stream.tenant_id).await?;
    let sql = "INSERT INTO legal_holds SELECT $1, $2, $3, $4
         WHERE NOT EXISTS (SELECT FROM released_holds WHERE hold_id = $3) ON CONFLICT DO NOTHING";
    of_stream(sql, stream).bind(id).bind(json.to_owned()).execute(connection).await.map(drop)
}

pub(super) async fn save(
    connection: &mut PgConnection,
    request: &Request,
    added: &[Subject],
) -> Result<bool> {
    let sql = "INSERT INTO erasure_requests AS r (tenant_id, store_id, request_id, requested_at, stage, revision, details)
         VALUES ($1, $2, $3, $4, $5, $6 + 1, $7)
         ON CONFLICT (request_id) DO UPDATE SET stage = $5, revision = $6 + 1, details = $7 WHERE r.revision = $6";
    let upsert = of_stream(sql, request.stream)
        .bind(request.id)
        .bind(request.requested_at.to_chrono())
        .bind(request.stage.as_str())
        .bind(request.revision)
        .bind(request.details.clone());
    if upsert.execute(&mut *connection).await?.rows_affected() == 0 {
        return Ok(false);
    }
    let (mut stores, mut numbers, mut ids) = (Vec::new(), Vec::new(), Vec::new());
    for subject in added {
        let Some((event_id, number)) = subject.event else { continue };
        stores.push(subject.stream.store_id.uuid());
        numbers.push(signed(number));
        ids.push(event_id.uuid());
    }
    let sql = "INSERT INTO erased_events (tenant_id, store_id, sequence_number, event_id, erasure_event_id)
         SELECT $1, k.*, gen_random_uuid() FROM UNNEST($2::uuid[], $3::bigint[], $4::uuid[]) AS k (s, n, e)
         ON CONFLICT DO NOTHING";
    let reserve = sqlx::query(sql).bind(request.stream.tenant_id.uuid()).bind(stores).bind(numbers).bind(ids);
    reserve.execute(connection).await?;
    Ok(true)
}

pub(super) async fn request(pool: &Pool, id: Uuid) -> Result<Option<Request>> {
    let sql =
        "SELECT request_id, tenant_id, store_id, requested_at, stage, revision, details FROM erasure_requests
         WHERE request_id = $1";
    sqlx::query(sql).bind(id).fetch_optional(pool).await?.as_ref().map(request_of).transpose()
}

pub(super) async fn requests(
    pool: &Pool,
    stream: StreamId,
    limit: usize,
    offset: u64,
) -> Result<Vec<Request>> {
    let sql =
        "SELECT request_id, tenant_id, store_id, requested_at, stage, revision, details FROM erasure_requests
         WHERE tenant_id = $1 AND store_id = $2 ORDER BY requested_at, request_id LIMIT $3 OFFSET $4";
    let select = of_stream(sql, stream).bind(signed(limit as u64)).bind(signed(offset));
    select.fetch_all(pool).await?.iter().map(request_of).collect()
}

pub(super) async fn pending(pool: &Pool) -> Result<Vec<(Uuid, String)>> {
    let sql =
        "SELECT request_id, stage FROM erasure_requests WHERE stage <> 'complete' ORDER BY requested_at";
    sqlx::query_as(sql).fetch_all(pool).await
}

async fn lock_holds(connection: &mut PgConnection, tenant: TenantId) -> Result<()> {
    let lock = sqlx::query("SELECT pg_advisory_xact_lock($1, hashtext($2::text))");
    lock.bind(HOLDS_LOCK).bind(tenant.uuid()).execute(connection).await.map(drop)
}

/// A statement whose first two parameters are the tenant and the store.
fn of_stream(sql: &'static str, stream: StreamId) -> Statement {
    sqlx::query(sql).bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid())
}

fn select_records(stream: StreamId, range: RangeInclusive<u64>, limit: i64) -> Statement {
    let sql = "SELECT sequence_number, record FROM erased_events
         WHERE tenant_id = $1 AND store_id = $2 AND sequence_number BETWEEN $3 AND $4 AND record IS NOT NULL LIMIT $5";
    of_stream(sql, stream).bind(signed(*range.start())).bind(signed(*range.end())).bind(limit)
}

fn record_of(row: &PgRow) -> Result<(u64, String)> {
    Ok((unsigned(row, "sequence_number")?, row.try_get("record")?))
}

fn request_of(row: &PgRow) -> Result<Request> {
    Ok(Request {
        id: row.try_get("request_id")?,
        stream: rows::stream(row)?,
        requested_at: moment(row, "requested_at")?,
        stage: Stage::stored(row.try_get::<&str, _>("stage")?),
        revision: row.try_get("revision")?,
        details: row.try_get("details")?,
    })
}
