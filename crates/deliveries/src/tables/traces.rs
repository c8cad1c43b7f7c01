//! The traces of events: for each event that came in a trace, the context of its request.
//!
//! Matching and deliveries go on in that trace, also in other processes. A request without a trace writes nothing here.

use std::collections::HashMap;

use bowline_runtime::TraceContext;
use bowline_store::tables::postgres::{Pool, refuse};
use bowline_store::tables::sqlite::Failure;
use bowline_store::{Engine, StoreError, TxConnection};
use bowline_types::{EventId, TenantId, Timestamp};
use rusqlite::{Connection, OptionalExtension as _};
use sqlx::PgConnection;
use uuid::Uuid;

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
    let ids: Vec<Uuid> = events.iter().map(|event_id| event_id.uuid()).collect();
    let insert = insert.bind(tenant_id.uuid()).bind(ids).bind(context).bind(now.to_chrono());
    insert.execute(connection).await?;
    Ok(())
}

/// The contexts of those of the events that came in a trace.
///
/// # Errors
/// The store's.
pub async fn traces_of(
    engine: &Engine,
    events: Vec<(TenantId, EventId)>,
) -> Result<HashMap<(TenantId, EventId), TraceContext>, StoreError> {
    if events.is_empty() {
        return Ok(HashMap::new());
    }
    let found = match engine {
        Engine::Sqlite(store) => {
            store.with_reader(move |connection| Ok(find_in_file(connection, events)?)).await?
        }
        Engine::Postgres(store) => {
            find_in_server(store.connections()?, events).await.map_err(|error| refuse(&error))?
        }
    };
    Ok(found.into_iter().filter_map(|(event, text)| Some((event, TraceContext::parse(&text)?))).collect())
}

/// Events with their `traceparent`.
type Found = Vec<((TenantId, EventId), String)>;

fn find_in_file(connection: &mut Connection, events: Vec<(TenantId, EventId)>) -> rusqlite::Result<Found> {
    let transaction = connection.transaction()?;
    let mut select = transaction
        .prepare_cached("SELECT traceparent FROM event_traces WHERE tenant_id = ?1 AND event_id = ?2")?;
    let mut found = Vec::new();
    for (tenant_id, event_id) in events {
        let text =
            select.query_row((tenant_id.as_bytes(), event_id.as_bytes()), |row| row.get(0)).optional()?;
        found.extend(text.map(|text| ((tenant_id, event_id), text)));
    }
    Ok(found)
}

async fn find_in_server(pool: &Pool, events: Vec<(TenantId, EventId)>) -> sqlx::Result<Found> {
    let (tenants, ids): (Vec<Uuid>, Vec<Uuid>) =
        events.into_iter().map(|(tenant_id, event_id)| (tenant_id.uuid(), event_id.uuid())).unzip();
    let select = sqlx::query_as(
        "SELECT k.tenant_id, k.event_id, t.traceparent FROM UNNEST((SELECT $1::uuid[]), $2::uuid[]) AS k (tenant_id, event_id)
         CROSS JOIN LATERAL (
             SELECT traceparent FROM event_traces WHERE tenant_id = k.tenant_id AND event_id = k.event_id LIMIT 1) AS t",
    );
    let rows: Vec<(Uuid, Uuid, String)> = select.bind(tenants).bind(ids).fetch_all(pool).await?;
    Ok(rows.into_iter().map(|(tenant, id, text)| ((TenantId::new(tenant), EventId::new(id)), text)).collect())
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
