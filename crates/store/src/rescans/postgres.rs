//! Rescans in PostgreSQL: one row a source. Whether a rescan is done is decided by its record; here are the rows, and the
//! events of a range of ids.

use std::ops::Range;

use async_trait::async_trait;
use bowline_types::{EventId, StreamId};
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, Row as _};

use crate::archive::{self, Location};
use crate::postgres::PostgresStore;
use crate::postgres::error::{refuse, refuse_commit};
use crate::postgres::rows::{EVENT_COLUMNS, corrupt, moment, signed, stored_event, unsigned};
use crate::{LineStore as _, RescanStore, SourceRescan, StoreError, StoredEvent};

#[async_trait]
impl RescanStore for PostgresStore {
    async fn ask_rescan(&self, rescan: SourceRescan) -> Result<(), StoreError> {
        let asked = sqlx::query(
            "INSERT INTO source_rescans
                 (name, rescan_id, first_height, last_height, next_height, added, retracted, problem, asked_at)
             VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)
             ON CONFLICT (name) DO UPDATE SET rescan_id = excluded.rescan_id, first_height = excluded.first_height,
                 last_height = excluded.last_height, next_height = excluded.next_height, added = excluded.added,
                 retracted = excluded.retracted, problem = excluded.problem, asked_at = excluded.asked_at",
        )
        .bind(rescan.source.as_str())
        .bind(rescan.rescan_id)
        .bind(signed(rescan.from))
        .bind(signed(rescan.to))
        .bind(signed(rescan.next))
        .bind(signed(rescan.added))
        .bind(signed(rescan.retracted))
        .bind(&rescan.problem)
        .bind(rescan.asked_at.to_chrono())
        .execute(self.pool()?)
        .await;
        self.counted(asked.map(drop).map_err(|e| refuse_commit(&e)))
    }

    async fn advance_rescan(&self, rescan: SourceRescan) -> Result<(), StoreError> {
        let advanced = sqlx::query(
            "UPDATE source_rescans SET next_height = $3, added = $4, retracted = $5, problem = $6
             WHERE name = $1 AND rescan_id = $2",
        )
        .bind(rescan.source.as_str())
        .bind(rescan.rescan_id)
        .bind(signed(rescan.next))
        .bind(signed(rescan.added))
        .bind(signed(rescan.retracted))
        .bind(&rescan.problem)
        .execute(self.pool()?)
        .await;
        self.counted(advanced.map(drop).map_err(|e| refuse_commit(&e)))
    }

    async fn rescans(&self) -> Result<Vec<SourceRescan>, StoreError> {
        let found = sqlx::query("SELECT * FROM source_rescans ORDER BY name COLLATE \"C\"");
        let found = found.fetch_all(self.pool()?).await;
        let found = found.and_then(|rows| rows.iter().map(rescan_row).collect());
        self.counted(found.map_err(|e| refuse(&e)))
    }

    async fn events_between(
        &self,
        stream: StreamId,
        ids: Range<EventId>,
        limit: usize,
    ) -> Result<Vec<StoredEvent>, StoreError> {
        let sql = format!(
            "SELECT {EVENT_COLUMNS} FROM ves_events WHERE event_id >= $1 AND event_id < $2
                 AND tenant_id = $3 AND store_id = $4 ORDER BY event_id LIMIT $5"
        );
        let found = sqlx::query(AssertSqlSafe(sql))
            .bind(ids.start.uuid())
            .bind(ids.end.uuid())
            .bind(stream.tenant_id.uuid())
            .bind(stream.store_id.uuid())
            .bind(signed(limit as u64))
            .fetch_all(self.pool()?)
            .await;
        let found = found.and_then(|rows| rows.iter().map(stored_event).collect());
        let mut events: Vec<StoredEvent> = self.counted(found.map_err(|e| refuse(&e)))?;
        // The catalog is read second, so an event that is archived in between is found twice instead of being missed.
        let archived = archive::postgres::numbers_between(self.connections()?, stream, ids, limit).await;
        for number in self.counted(archived.map_err(|e| refuse(&e)))? {
            events.extend(archive::resolve(|| self.engine(), stream, Location::Archived(number)).await?);
        }
        events.sort_by_key(|event| event.envelope.event_id.uuid());
        events.dedup_by_key(|event| event.envelope.event_id);
        events.truncate(limit);
        Ok(events)
    }
}

fn rescan_row(row: &PgRow) -> sqlx::Result<SourceRescan> {
    let name: &str = row.try_get("name")?;
    Ok(SourceRescan {
        source: name.parse().map_err(|_| corrupt("name", "invalid source name"))?,
        rescan_id: row.try_get("rescan_id")?,
        from: unsigned(row, "first_height")?,
        to: unsigned(row, "last_height")?,
        next: unsigned(row, "next_height")?,
        added: unsigned(row, "added")?,
        retracted: unsigned(row, "retracted")?,
        problem: row.try_get("problem")?,
        asked_at: moment(row, "asked_at")?,
    })
}
