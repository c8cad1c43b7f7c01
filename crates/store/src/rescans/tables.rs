//! Reads and writes rescan rows, and looks up the events in a range of event IDs.
//!
//! The engines find archived IDs in different tables, so each has its own search.

use std::ops::Range;

use bowline_runtime::async_trait;
use bowline_types::{EventId, StreamId};
use sqlx::AssertSqlSafe;

use crate::archive::{self, EventLocation};
use crate::events::sqlite::{ids, read};
use crate::postgres::error::to_store_error;
use crate::postgres::rows::{EVENT_COLUMNS, signed, stored_event};
use crate::sql::{EngineBackedStore, Statement, by_engine, decode, sql};
use crate::sqlite::rows::stream_no;
use crate::{Engine, PostgresStore, RescanStore, SourceRescan, SqliteStore, StoreError, StoredEvent};

const COLUMNS: &str =
    "name, rescan_id, next_height, added, retracted, problem, first_height, last_height, asked_at";

#[async_trait]
impl<S: EngineBackedStore> RescanStore for S {
    async fn request_rescan(&self, rescan: SourceRescan) -> Result<(), StoreError> {
        let upsert = sql(format!(
            "INSERT INTO source_rescans ({COLUMNS}) VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)
             ON CONFLICT (name) DO UPDATE SET ({COLUMNS}) = ($1, $2, $3, $4, $5, $6, $7, $8, $9)"
        ));
        bind(upsert, rescan).autocommit(&self.database()).await.map(drop)
    }

    async fn advance_rescan(&self, rescan: SourceRescan) -> Result<(), StoreError> {
        let update =
            sql("UPDATE source_rescans SET next_height = $3, added = $4, retracted = $5, problem = $6
             WHERE name = $1 AND rescan_id = $2");
        bind(update, rescan).autocommit(&self.database()).await.map(drop)
    }

    async fn rescans(&self) -> Result<Vec<SourceRescan>, StoreError> {
        let select = by_engine(|dialect| {
            format!("SELECT {COLUMNS} FROM source_rescans ORDER BY name {}", dialect.binary_collation())
        });
        decode(&select.read(&self.database()).await?, |row| {
            Ok(SourceRescan {
                source: row.get::<String>("name")?.parse().map_err(StoreError::damaged)?,
                rescan_id: row.get("rescan_id")?,
                from: row.get("first_height")?,
                to: row.get("last_height")?,
                next: row.get("next_height")?,
                added: row.get("added")?,
                retracted: row.get("retracted")?,
                problem: row.get("problem")?,
                requested_at: row.get("asked_at")?,
            })
        })
    }

    async fn events_between(
        &self,
        stream: StreamId,
        ids: Range<EventId>,
        limit: usize,
    ) -> Result<Vec<StoredEvent>, StoreError> {
        let engine = self.database();
        let locations = match &engine {
            Engine::Sqlite(store) => events_between_on_sqlite(store, stream, ids, limit).await?,
            Engine::Postgres(store) => events_between_on_postgres(store, stream, ids, limit).await?,
        };
        let mut events = Vec::new();
        for location in locations {
            events.extend(archive::resolve(|| engine.clone(), stream, location).await?);
        }
        events.sort_by_key(|event| event.envelope.event_id.uuid());
        events.dedup_by_key(|event| event.envelope.event_id);
        events.truncate(limit);
        Ok(events)
    }
}

/// Binds [`COLUMNS`].
fn bind(statement: Statement, rescan: SourceRescan) -> Statement {
    let SourceRescan { rescan_id, source, from, to, next, added, retracted, problem, requested_at } = rescan;
    let statement = statement.bind(source.as_str()).bind(rescan_id).bind(next).bind(added).bind(retracted);
    statement.bind(problem).bind(from).bind(to).bind(requested_at)
}

async fn events_between_on_sqlite(
    store: &SqliteStore,
    stream: StreamId,
    ids: Range<EventId>,
    limit: usize,
) -> Result<Vec<EventLocation>, StoreError> {
    let located = store.with_reader(move |connection| {
        let Some(number) = stream_no(connection, stream)? else { return Ok(Vec::new()) };
        let in_range = ids::select_entries_sql("event_id >= ?1 AND event_id < ?2 AND stream_no = ?3");
        let mut entries = connection.prepare_cached(&format!("{in_range} ORDER BY event_id LIMIT ?4"))?;
        let values = (ids.start.as_bytes(), ids.end.as_bytes(), number, signed(limit as u64));
        entries.query_and_then(values, |entry| read::locate(connection, stream, number, entry))?.collect()
    });
    located.await
}

async fn events_between_on_postgres(
    store: &PostgresStore,
    stream: StreamId,
    ids: Range<EventId>,
    limit: usize,
) -> Result<Vec<EventLocation>, StoreError> {
    let select = sqlx::query(AssertSqlSafe(format!(
        "SELECT {EVENT_COLUMNS} FROM ves_events WHERE event_id >= $1 AND event_id < $2
             AND tenant_id = $3 AND store_id = $4 ORDER BY event_id LIMIT $5"
    )));
    let select = select.bind(ids.start.uuid()).bind(ids.end.uuid()).bind(stream.tenant_id.uuid());
    let rows = select.bind(stream.store_id.uuid()).bind(signed(limit as u64)).fetch_all(store.pool()?).await;
    let local = |row| stored_event(row).map(|event| EventLocation::Local(Box::new(event)));
    let rows = store.observe_result(rows.map_err(|error| to_store_error(&error)))?;
    let mut locations =
        rows.iter().map(local).collect::<sqlx::Result<Vec<_>>>().map_err(|error| to_store_error(&error))?;
    // The archive's catalog is read after the live rows, so an event that is archived in between is found
    // twice instead of being missed.
    let archived = archive::postgres::numbers_between(store.connections()?, stream, ids, limit).await;
    locations.extend(
        store
            .observe_result(archived.map_err(|error| to_store_error(&error)))?
            .into_iter()
            .map(EventLocation::Archived),
    );
    Ok(locations)
}
