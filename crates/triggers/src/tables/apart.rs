//! Rows of matching beside a stream's cursor: organizations that are behind it, and events that are matched alone.
//!
//! An organization that is left behind has a place of its own in the stream from then on. Every change of who is behind is
//! made under the lane's lease, so that no process matches a page without an organization that another one has taken back.

use bowline_store::tables::postgres::refuse;
use bowline_store::tables::sqlite::Failure;
use bowline_store::{CursorStep, Engine, Lease, StoreError, TxConnection};
use bowline_types::{StreamId, TenantId};
use uuid::Uuid;

use super::{FOLLOWER, postgres, sqlite};

fn refused(error: sqlx::Error) -> Failure {
    refuse(&error).into()
}

/// Leaves organizations behind at the place where the stream's cursor is.
pub(super) async fn leave_behind(
    engine: &Engine,
    lease: Lease,
    stream: StreamId,
    at: u64,
    tenants: Vec<TenantId>,
) -> Result<(), StoreError> {
    let work = engine.transact(move |tx| {
        Box::pin(async move {
            tx.hold(&lease).await?;
            tx.move_cursor(&CursorStep { follower: FOLLOWER, stream, from: at, to: at }).await?;
            match tx.connection() {
                TxConnection::Sqlite(connection) => {
                    sqlite::apart::leave_behind(connection, stream, at, &tenants)
                }
                TxConnection::Postgres(connection) => {
                    postgres::apart::leave_behind(connection, stream, at, &tenants).await.map_err(refused)
                }
            }
        })
    });
    work.await
}

/// Takes an organization back that has come to where the stream's cursor is.
pub(super) async fn take_back(
    engine: &Engine,
    lease: Lease,
    stream: StreamId,
    at: u64,
    tenant_id: TenantId,
) -> Result<(), StoreError> {
    let work = engine.transact(move |tx| {
        Box::pin(async move {
            tx.hold(&lease).await?;
            tx.move_cursor(&CursorStep { follower: FOLLOWER, stream, from: at, to: at }).await?;
            let is_there = match tx.connection() {
                TxConnection::Sqlite(connection) => {
                    sqlite::apart::take_back(connection, stream, at, tenant_id)?
                }
                TxConnection::Postgres(connection) => {
                    postgres::apart::take_back(connection, stream, at, tenant_id).await.map_err(refused)?
                }
            };
            let moved = StoreError::CursorMoved { at, expected: at };
            if is_there { Ok(()) } else { Err(moved.into()) }
        })
    });
    work.await
}

/// Writes down that a process begins an event alone; returns how many have, since the event before it was matched.
pub(super) async fn begin_event(
    engine: &Engine,
    stream: StreamId,
    sequence_number: u64,
    holder: Uuid,
) -> Result<u32, StoreError> {
    let work = engine.transact(move |tx| {
        Box::pin(async move {
            match tx.connection() {
                TxConnection::Sqlite(connection) => {
                    sqlite::apart::begin_event(connection, stream, sequence_number, holder)
                }
                TxConnection::Postgres(connection) => {
                    let begun = postgres::apart::begin_event(connection, stream, sequence_number, holder);
                    begun.await.map_err(refused)
                }
            }
        })
    });
    work.await
}
