//! Organizations that are behind a stream's cursor, and events that were begun alone.
//! The caller has the transaction, and checks lease and cursor in it.

use bowline_store::StoreError;
use bowline_store::tables::postgres::{Pool, refuse, signed, unsigned};
use bowline_types::{StreamId, TenantId};
use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Row};
use uuid::Uuid;

pub(crate) async fn behind(pool: &Pool, stream: StreamId) -> sqlx::Result<Vec<(TenantId, u64)>> {
    let rows = sqlx::query(
        "SELECT tenant_id, sequence_number FROM held_matching WHERE stream_tenant_id = $1 AND stream_store_id = $2",
    )
    .bind(stream.tenant_id.uuid())
    .bind(stream.store_id.uuid())
    .fetch_all(pool)
    .await?;
    let place =
        |row: &PgRow| Ok((TenantId::new(row.try_get("tenant_id")?), unsigned(row, "sequence_number")?));
    rows.iter().map(place).collect()
}

pub(crate) async fn leave_behind(
    connection: &mut PgConnection,
    stream: StreamId,
    at: u64,
    tenants: &[TenantId],
) -> sqlx::Result<()> {
    sqlx::query("INSERT INTO held_matching SELECT $1, $2, t, $4 FROM UNNEST($3::uuid[]) AS t")
        .bind(stream.tenant_id.uuid())
        .bind(stream.store_id.uuid())
        .bind(tenants.iter().map(|tenant_id| tenant_id.uuid()).collect::<Vec<_>>())
        .bind(signed(at))
        .execute(connection)
        .await
        .map(drop)
}

/// Moves an organization that is behind from where a step begins to where it ends; refuses if it is elsewhere.
pub(crate) async fn step(
    connection: &mut PgConnection,
    stream: StreamId,
    tenant_id: TenantId,
    [from, to]: [u64; 2],
) -> Result<(), StoreError> {
    let moved = sqlx::query(
        "UPDATE held_matching SET sequence_number = $5
         WHERE stream_tenant_id = $1 AND stream_store_id = $2 AND tenant_id = $3 AND sequence_number = $4",
    )
    .bind(stream.tenant_id.uuid())
    .bind(stream.store_id.uuid())
    .bind(tenant_id.uuid())
    .bind(signed(from))
    .bind(signed(to))
    .execute(connection)
    .await
    .map_err(|error| refuse(&error))?;
    // The true place is not read: a faster process has moved it, and `to` stands for it.
    let elsewhere = StoreError::CursorMoved { at: to, expected: from };
    if moved.rows_affected() == 1 { Ok(()) } else { Err(elsewhere) }
}

pub(crate) async fn take_back(
    connection: &mut PgConnection,
    stream: StreamId,
    at: u64,
    tenant_id: TenantId,
) -> sqlx::Result<bool> {
    let gone = sqlx::query(
        "DELETE FROM held_matching
         WHERE stream_tenant_id = $1 AND stream_store_id = $2 AND tenant_id = $3 AND sequence_number = $4",
    )
    .bind(stream.tenant_id.uuid())
    .bind(stream.store_id.uuid())
    .bind(tenant_id.uuid())
    .bind(signed(at))
    .execute(connection)
    .await?;
    Ok(gone.rows_affected() == 1)
}

pub(crate) async fn begin_event(
    connection: &mut PgConnection,
    stream: StreamId,
    sequence_number: u64,
    holder: Uuid,
) -> sqlx::Result<u32> {
    let times: i32 = sqlx::query_scalar(
        "INSERT INTO begun_events AS b VALUES ($1, $2, $3, $4, 1) ON CONFLICT (tenant_id, store_id) DO UPDATE SET
             times = CASE WHEN b.sequence_number = excluded.sequence_number
                 THEN b.times + (b.holder <> excluded.holder)::integer ELSE 1 END,
             sequence_number = excluded.sequence_number, holder = excluded.holder
         RETURNING times",
    )
    .bind(stream.tenant_id.uuid())
    .bind(stream.store_id.uuid())
    .bind(signed(sequence_number))
    .bind(holder)
    .fetch_one(connection)
    .await?;
    Ok(times.unsigned_abs())
}
