//! The consumers' table in PostgreSQL: native statements, without a decision.
//!
//! The database's clock alone says when a lease has run out, since several processes share it; what callers pass as the time
//! now stands in the columns that people read.

use bowline_store::EntityFilter;
use bowline_store::tables::postgres::{Pool, moment, optional, signed, small, unsigned};
use bowline_types::{StoreId, StreamId, TenantId, Timestamp};
use chrono::{DateTime, Utc};
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, PgConnection, Result, Row as _};
use uuid::Uuid;

use super::{
    BatchRecord, Claim, Claimed, ConsumerKey, ConsumerRecord, CursorMove, Figures, Insertion, NewConsumer,
    Passage, Selection,
};

/// Any number that no other user of the database takes for its advisory lock.
const LIMIT_LOCK: i64 = 0x636f_6e73_756d_6572;

/// The time of the first local event behind a cursor.
const WAITING_SINCE: &str = "(SELECT e.sequenced_at FROM ves_events e WHERE e.tenant_id = c.stream_tenant_id
         AND e.store_id = c.store_id AND e.sequence_number > c.acknowledged ORDER BY e.sequence_number LIMIT 1)";

const TABLES: &str = "consumers c LEFT JOIN sequence_counters n
         ON n.tenant_id = c.stream_tenant_id AND n.store_id = c.store_id";

/// Consumers as [`record`] reads them.
fn select(condition: &str) -> AssertSqlSafe<String> {
    AssertSqlSafe(format!(
        "SELECT c.*, coalesce(c.lease_until > clock_timestamp(), false) AS is_held,
             coalesce(n.current_sequence, 0) AS head, {WAITING_SINCE} AS waiting_since
         FROM {TABLES} WHERE {condition}"
    ))
}

fn record(row: &PgRow) -> Result<ConsumerRecord> {
    let entity_type: Option<String> = row.try_get("entity_type")?;
    let entity_id = row.try_get("entity_id")?;
    let batch = match (optional(row, "batch_end")?, time(row, "lease_until")?) {
        (Some(last), Some(until)) => {
            let (token, is_held) = (row.try_get("lease_token")?, row.try_get("is_held")?);
            Some(BatchRecord { token, last, until, is_held })
        }
        _ => None,
    };
    let stream_tenant = TenantId::new(row.try_get("stream_tenant_id")?);
    Ok(ConsumerRecord {
        key: ConsumerKey { tenant_id: TenantId::new(row.try_get("tenant_id")?), name: row.try_get("name")? },
        selection: Selection {
            stream: StreamId::new(stream_tenant, StoreId::new(row.try_get("store_id")?)),
            event_types: Selection::types_of(row.try_get("event_type")?),
            entity: entity_type.map(|entity_type| EntityFilter { entity_type, entity_id }),
        },
        acknowledged: unsigned(row, "acknowledged")?,
        created_at: moment(row, "created_at")?,
        moved_at: moment(row, "moved_at")?,
        deliveries: small(row, "deliveries")?,
        batch,
        head: unsigned(row, "head")?,
        waiting_since: time(row, "waiting_since")?,
    })
}

fn time(row: &PgRow, column: &str) -> Result<Option<Timestamp>> {
    Ok(row.try_get::<Option<DateTime<Utc>>, _>(column)?.map(Timestamp::from_chrono))
}

pub(super) async fn find(pool: &Pool, key: &ConsumerKey, _now: Timestamp) -> Result<Option<ConsumerRecord>> {
    let select = sqlx::query(select("c.tenant_id = $1 AND c.name = $2"));
    let row = select.bind(key.tenant_id.uuid()).bind(&key.name).fetch_optional(pool).await?;
    row.as_ref().map(record).transpose()
}

pub(super) async fn list(pool: &Pool, tenant_id: TenantId, _now: Timestamp) -> Result<Vec<ConsumerRecord>> {
    let select = sqlx::query(select("c.tenant_id = $1 ORDER BY c.name"));
    select.bind(tenant_id.uuid()).fetch_all(pool).await?.iter().map(record).collect()
}

pub(super) async fn of_stream(
    pool: &Pool,
    stream: StreamId,
    owner: Option<TenantId>,
    limit: usize,
) -> Result<Vec<ConsumerRecord>> {
    let select = sqlx::query(select(
        "c.stream_tenant_id = $1 AND c.store_id = $2 AND ($3::uuid IS NULL OR c.tenant_id = $3)
         ORDER BY c.tenant_id, c.name LIMIT $4",
    ));
    let select = select.bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid());
    let select = select.bind(owner.map(TenantId::uuid)).bind(signed(limit as u64));
    select.fetch_all(pool).await?.iter().map(record).collect()
}

pub(super) async fn insert(
    connection: &mut PgConnection,
    new: &NewConsumer,
    per_tenant_max: u64,
) -> Result<Insertion> {
    // Two that are made at once would both find the last free place.
    let lock = sqlx::query("SELECT pg_advisory_xact_lock($1)").bind(LIMIT_LOCK);
    lock.execute(&mut *connection).await?;
    let tenant = new.key.tenant_id.uuid();
    let count = sqlx::query(
        "SELECT count(*) AS consumers, coalesce(bool_or(name = $2), false) AS is_there
         FROM consumers WHERE tenant_id = $1",
    );
    let found = count.bind(tenant).bind(&new.key.name).fetch_one(&mut *connection).await?;
    let is_there: bool = found.try_get("is_there")?;
    if is_there {
        return Ok(Insertion::Exists);
    }
    if unsigned(&found, "consumers")? >= per_tenant_max {
        return Ok(Insertion::TooMany);
    }
    let insert = sqlx::query(
        "INSERT INTO consumers (tenant_id, name, stream_tenant_id, store_id, event_type, entity_type, entity_id,
             acknowledged, created_at, moved_at)
         VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $9)",
    );
    let (event_types, Selection { stream, entity, .. }) = (new.selection.types_column(), &new.selection);
    let insert = insert.bind(tenant).bind(&new.key.name);
    let insert = insert.bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid()).bind(event_types);
    let insert = insert.bind(entity.as_ref().map(|entity| entity.entity_type.as_str()));
    let insert = insert.bind(entity.as_ref().and_then(|entity| entity.entity_id.as_deref()));
    let insert = insert.bind(signed(new.acknowledged)).bind(new.now.to_chrono());
    insert.execute(connection).await?;
    Ok(Insertion::Written)
}

pub(super) async fn delete(connection: &mut PgConnection, key: &ConsumerKey) -> Result<bool> {
    let delete = sqlx::query("DELETE FROM consumers WHERE tenant_id = $1 AND name = $2");
    let deleted = delete.bind(key.tenant_id.uuid()).bind(&key.name).execute(connection).await?;
    Ok(deleted.rows_affected() == 1)
}

pub(super) async fn claim(connection: &mut PgConnection, claim: &Claim) -> Result<Option<Claimed>> {
    let update = sqlx::query(
        "UPDATE consumers SET lease_token = $5, lease_secs = $6, batch_end = $7, deliveries = deliveries + 1,
             lease_until = clock_timestamp() + $6::bigint * interval '1 second'
         WHERE tenant_id = $1 AND name = $2 AND created_at = $3 AND acknowledged = $4
             AND (lease_until IS NULL OR lease_until <= clock_timestamp())
         RETURNING deliveries, lease_until",
    );
    let update = update.bind(claim.key.tenant_id.uuid()).bind(&claim.key.name);
    let update = update.bind(claim.created_at.to_chrono()).bind(signed(claim.acknowledged));
    let update = update.bind(claim.token).bind(signed(claim.lease_secs)).bind(signed(claim.last));
    let Some(row) = update.fetch_optional(connection).await? else { return Ok(None) };
    Ok(Some(Claimed { deliveries: small(&row, "deliveries")?, until: moment(&row, "lease_until")? }))
}

pub(super) async fn acknowledge(
    connection: &mut PgConnection,
    step: &CursorMove,
    token: Uuid,
) -> Result<bool> {
    let update = sqlx::query(
        "UPDATE consumers SET acknowledged = $4, moved_at = $5,
             deliveries = CASE WHEN $4 < batch_end THEN 1 ELSE 0 END,
             lease_token = CASE WHEN $4 < batch_end THEN lease_token END,
             lease_secs = CASE WHEN $4 < batch_end THEN lease_secs END,
             lease_until = CASE WHEN $4 < batch_end THEN clock_timestamp() + lease_secs * interval '1 second' END,
             batch_end = CASE WHEN $4 < batch_end THEN batch_end END
         WHERE tenant_id = $1 AND name = $2 AND lease_token = $3 AND acknowledged < $4 AND batch_end >= $4",
    );
    let update = update.bind(step.key.tenant_id.uuid()).bind(&step.key.name).bind(token);
    let moved = update.bind(signed(step.to)).bind(step.now.to_chrono()).execute(connection).await?;
    Ok(moved.rows_affected() == 1)
}

pub(super) async fn give_back(connection: &mut PgConnection, key: &ConsumerKey, token: Uuid) -> Result<bool> {
    let update = sqlx::query(
        "UPDATE consumers SET lease_token = NULL, lease_secs = NULL, lease_until = NULL, batch_end = NULL
         WHERE tenant_id = $1 AND name = $2 AND lease_token = $3",
    );
    let update = update.bind(key.tenant_id.uuid()).bind(&key.name).bind(token);
    Ok(update.execute(connection).await?.rows_affected() == 1)
}

pub(super) async fn reset(connection: &mut PgConnection, step: &CursorMove) -> Result<bool> {
    let update = sqlx::query(
        "UPDATE consumers SET acknowledged = $3, moved_at = $4, deliveries = 0, lease_token = NULL,
             lease_secs = NULL, lease_until = NULL, batch_end = NULL
         WHERE tenant_id = $1 AND name = $2",
    );
    let update = update.bind(step.key.tenant_id.uuid()).bind(&step.key.name);
    let moved = update.bind(signed(step.to)).bind(step.now.to_chrono()).execute(connection).await?;
    Ok(moved.rows_affected() == 1)
}

pub(super) async fn pass(connection: &mut PgConnection, passage: &Passage) -> Result<bool> {
    let update = sqlx::query(
        "UPDATE consumers SET acknowledged = $5, moved_at = $6
         WHERE tenant_id = $1 AND name = $2 AND created_at = $3 AND acknowledged = $4 AND batch_end IS NULL",
    );
    let Passage { key, created_at, from, to, now } = passage;
    let update = update.bind(key.tenant_id.uuid()).bind(&key.name).bind(created_at.to_chrono());
    let update = update.bind(signed(*from)).bind(signed(*to)).bind(now.to_chrono());
    Ok(update.execute(connection).await?.rows_affected() == 1)
}

pub(super) async fn figures(pool: &Pool) -> Result<Figures> {
    let select = sqlx::query(AssertSqlSafe(format!(
        "SELECT count(*) AS consumers, coalesce(max(lag), 0) AS lag_max, min(since) AS waiting_since FROM (
             SELECT greatest(coalesce(n.current_sequence, 0) - c.acknowledged, 0) AS lag, {WAITING_SINCE} AS since
             FROM {TABLES}) AS lags"
    )));
    let row = select.fetch_one(pool).await?;
    Ok(Figures {
        consumers: unsigned(&row, "consumers")?,
        lag_max: unsigned(&row, "lag_max")?,
        waiting_since: time(&row, "waiting_since")?,
    })
}

pub(super) async fn standing(
    connection: &mut PgConnection,
    before: Timestamp,
    limit: usize,
) -> Result<Vec<ConsumerRecord>> {
    let condition = format!(
        "c.moved_at <= $1 AND {WAITING_SINCE} <= $1 ORDER BY waiting_since, c.tenant_id, c.name LIMIT $2"
    );
    let select = sqlx::query(select(&condition)).bind(before.to_chrono()).bind(signed(limit as u64));
    select.fetch_all(connection).await?.iter().map(record).collect()
}

pub(super) async fn misplaced(
    connection: &mut PgConnection,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<ConsumerRecord>> {
    let select = sqlx::query(select(
        "(c.acknowledged > coalesce(n.current_sequence, 0) OR c.batch_end <= c.acknowledged
             OR c.batch_end > coalesce(n.current_sequence, 0))
         AND ($1::uuid IS NULL OR (c.stream_tenant_id = $1 AND c.store_id = $2))
         ORDER BY c.tenant_id, c.name LIMIT $3",
    ));
    let select = select.bind(of.map(|stream| stream.tenant_id.uuid()));
    let select = select.bind(of.map(|stream| stream.store_id.uuid())).bind(signed(limit as u64));
    select.fetch_all(connection).await?.iter().map(record).collect()
}
