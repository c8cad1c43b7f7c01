//! The traces of events: for each event that came in a trace, the context of its request.
//!
//! Matching and deliveries go on in that trace, also in other processes. A request without a trace writes nothing here.

use bowline_runtime::TraceContext;
use bowline_store::tables::postgres::refuse;
use bowline_store::tables::sqlite::Failure;
use bowline_store::{Engine, StoreError, TxConnection};
use bowline_types::{EventId, TenantId, Timestamp};
use rusqlite::{Connection, OptionalExtension as _};
use sqlx::PgConnection;

/// Rows that are deleted at a time.
const FORGOTTEN_AT_ONCE: i64 = 5_000;

/// Notes the context in which events come. The first one of an event stays.
///
/// # Errors
/// The store's.
pub(crate) async fn keep(
    engine: &Engine,
    tenant_id: TenantId,
    events: Vec<EventId>,
    context: TraceContext,
    now: Timestamp,
) -> Result<(), StoreError> {
    engine.check_room()?;
    let context = context.to_string();
    engine
        .transact(move |tx| {
            Box::pin(async move {
                match tx.connection() {
                    TxConnection::Sqlite(connection) => {
                        Ok::<_, Failure>(keep_in_file(connection, tenant_id, &events, &context, now)?)
                    }
                    TxConnection::Postgres(connection) => {
                        let kept = keep_in_server(connection, tenant_id, &events, &context, now).await;
                        Ok(kept.map_err(|error| refuse(&error))?)
                    }
                }
            })
        })
        .await
}

fn keep_in_file(
    connection: &Connection,
    tenant_id: TenantId,
    events: &[EventId],
    context: &str,
    now: Timestamp,
) -> rusqlite::Result<()> {
    let mut insert = connection.prepare_cached(
        "INSERT OR IGNORE INTO event_traces (tenant_id, event_id, traceparent, created_at) VALUES (?1, ?2, ?3, ?4)",
    )?;
    for event_id in events {
        insert.execute((tenant_id.as_bytes(), event_id.as_bytes(), context, now.micros()))?;
    }
    Ok(())
}

async fn keep_in_server(
    connection: &mut PgConnection,
    tenant_id: TenantId,
    events: &[EventId],
    context: &str,
    now: Timestamp,
) -> sqlx::Result<()> {
    let insert = sqlx::query(
        "INSERT INTO event_traces (tenant_id, event_id, traceparent, created_at)
         SELECT $1, e.id, $3, $4 FROM UNNEST($2::uuid[]) AS e (id) ORDER BY e.id ON CONFLICT DO NOTHING",
    );
    let ids: Vec<uuid::Uuid> = events.iter().map(|event_id| event_id.uuid()).collect();
    let insert = insert.bind(tenant_id.uuid()).bind(ids).bind(context).bind(now.to_chrono());
    insert.execute(connection).await?;
    Ok(())
}

/// The context in which an event came.
///
/// # Errors
/// The store's.
pub async fn trace_of(
    engine: &Engine,
    tenant_id: TenantId,
    event_id: EventId,
) -> Result<Option<TraceContext>, StoreError> {
    let found: Option<String> = match engine {
        Engine::Sqlite(store) => {
            store
                .with_reader(move |connection| {
                    let select =
                        "SELECT traceparent FROM event_traces WHERE tenant_id = ?1 AND event_id = ?2";
                    let mut select = connection.prepare_cached(select)?;
                    let of = (tenant_id.as_bytes(), event_id.as_bytes());
                    Ok(select.query_row(of, |row| row.get(0)).optional()?)
                })
                .await?
        }
        Engine::Postgres(store) => {
            let select = "SELECT traceparent FROM event_traces WHERE tenant_id = $1 AND event_id = $2";
            let select = sqlx::query_scalar(select).bind(tenant_id.uuid()).bind(event_id.uuid());
            select.fetch_optional(store.pool()?).await.map_err(|error| refuse(&error))?
        }
    };
    Ok(found.and_then(|found| TraceContext::parse(&found)))
}

/// Deletes old rows, some at a time.
///
/// # Errors
/// The store's.
pub(crate) async fn forget(engine: &Engine, before: Timestamp) -> Result<(), StoreError> {
    engine
        .transact(move |tx| {
            Box::pin(async move {
                match tx.connection() {
                    TxConnection::Sqlite(connection) => {
                        let delete = "DELETE FROM event_traces WHERE (tenant_id, event_id) IN (
                             SELECT tenant_id, event_id FROM event_traces WHERE created_at < ?1 ORDER BY created_at LIMIT ?2)";
                        connection.execute(delete, (before.micros(), FORGOTTEN_AT_ONCE))?;
                    }
                    TxConnection::Postgres(connection) => {
                        let delete = sqlx::query(
                            "DELETE FROM event_traces WHERE (tenant_id, event_id) IN (
                                 SELECT tenant_id, event_id FROM event_traces WHERE created_at < $1
                                 ORDER BY created_at LIMIT $2 FOR UPDATE SKIP LOCKED)",
                        );
                        let delete = delete.bind(before.to_chrono()).bind(FORGOTTEN_AT_ONCE);
                        delete.execute(connection).await.map_err(|error| refuse(&error))?;
                    }
                }
                Ok::<_, Failure>(())
            })
        })
        .await
}
