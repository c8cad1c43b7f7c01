//! Rows of matching beside a stream's cursor: organizations that are behind it, and events that are matched alone.
//!
//! An organization that is left behind has a place of its own in the stream from then on. Every change of who is behind is
//! made under the lane's lease, so that no process matches a page without an organization that another one has taken back.

use bowline_store::sql::{Dialect, Failure, by_engine, decode, only, sql};
use bowline_store::{CursorStep, Engine, Lease, StoreError, Tx};
use bowline_types::{StreamId, TenantId};
use uuid::Uuid;

use super::FOLLOWER;

/// The row of the organization `$3` in a stream.
const HELD: &str = "stream_tenant_id = $1 AND stream_store_id = $2 AND tenant_id = $3";

/// The organizations that are behind a stream's cursor, each with its place.
pub(super) async fn behind(engine: &Engine, stream: StreamId) -> Result<Vec<(TenantId, u64)>, StoreError> {
    let select = "SELECT tenant_id, sequence_number FROM held_matching WHERE stream_tenant_id = $1 AND stream_store_id = $2";
    let rows = sql(select).bind_stream(stream).read(engine).await?;
    decode(&rows, |row| Ok((row.get("tenant_id")?, row.get("sequence_number")?)))
}

/// Leaves organizations behind at the place where the stream's cursor is.
pub(super) async fn leave_behind(
    tx: &mut Tx<'_>,
    lease: Lease,
    stream: StreamId,
    at: u64,
    tenants: Vec<TenantId>,
) -> Result<(), Failure> {
    tx.hold(&lease).await?;
    tx.move_cursor(&CursorStep { follower: FOLLOWER, stream, from: at, to: at }).await?;
    if tx.dialect() == Dialect::Postgres {
        let tenants: Vec<Uuid> = tenants.iter().map(|tenant_id| tenant_id.uuid()).collect();
        let insert = sql("INSERT INTO held_matching SELECT $1, $2, t, $4 FROM UNNEST($3::uuid[]) AS t");
        return insert.bind_stream(stream).bind(tenants).bind(at).execute(tx).await.map(drop);
    }
    for tenant_id in tenants {
        let insert = sql("INSERT INTO held_matching VALUES ($1, $2, $3, $4)");
        insert.bind_stream(stream).bind(tenant_id).bind(at).execute(tx).await?;
    }
    Ok(())
}

/// Moves an organization that is behind from where a step begins to where it ends; refuses if it is elsewhere.
pub(super) async fn step(
    tx: &mut Tx<'_>,
    stream: StreamId,
    tenant_id: TenantId,
    [from, to]: [u64; 2],
) -> Result<(), Failure> {
    if tx.dialect() == Dialect::Sqlite {
        let select = sql(format!("SELECT sequence_number FROM held_matching WHERE {HELD}"));
        let rows = select.bind_stream(stream).bind(tenant_id).query(tx).await?;
        let at = decode(&rows, |row| row.get::<u64>("sequence_number"))?.pop();
        if at != Some(from) {
            return Err(StoreError::CursorMoved { at: at.unwrap_or(0), expected: from }.into());
        }
    }
    let update =
        sql(format!("UPDATE held_matching SET sequence_number = $5 WHERE {HELD} AND sequence_number = $4"));
    let moved = update.bind_stream(stream).bind(tenant_id).bind(from).bind(to).execute(tx).await?;
    // On PostgreSQL the true place is not read: a faster process has moved it, and `to` stands for it.
    if moved == 1 { Ok(()) } else { Err(StoreError::CursorMoved { at: to, expected: from }.into()) }
}

/// Takes an organization back that has come to where the stream's cursor is.
pub(super) async fn take_back(
    tx: &mut Tx<'_>,
    lease: Lease,
    stream: StreamId,
    at: u64,
    tenant_id: TenantId,
) -> Result<(), Failure> {
    tx.hold(&lease).await?;
    tx.move_cursor(&CursorStep { follower: FOLLOWER, stream, from: at, to: at }).await?;
    let delete = sql(format!("DELETE FROM held_matching WHERE {HELD} AND sequence_number = $4"));
    let gone = delete.bind_stream(stream).bind(tenant_id).bind(at).execute(tx).await?;
    if gone == 1 { Ok(()) } else { Err(StoreError::CursorMoved { at, expected: at }.into()) }
}

/// Writes down that a process begins an event alone; returns how many have, since the event before it was matched.
pub(super) async fn begin_event(
    engine: &Engine,
    stream: StreamId,
    sequence_number: u64,
    holder: Uuid,
) -> Result<u32, StoreError> {
    let upsert = by_engine(|dialect| {
        format!(
            "INSERT INTO begun_events AS b VALUES ($1, $2, $3, $4, 1) ON CONFLICT (tenant_id, store_id) DO UPDATE SET
                 times = CASE WHEN b.sequence_number = excluded.sequence_number
                     THEN b.times + (b.holder <> excluded.holder){} ELSE 1 END,
                 sequence_number = excluded.sequence_number, holder = excluded.holder
             RETURNING times",
            dialect.pick("", "::integer")
        )
    });
    only(upsert.bind_stream(stream).bind(sequence_number).bind(holder).write(engine).await?)?.get("times")
}
