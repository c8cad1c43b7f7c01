//! Rescans in SQLite: one row a source. Whether a rescan is done is decided by its record; here are the rows, and the
//! events of a range of ids.

use std::ops::Range;

use async_trait::async_trait;
use bowline_types::{EventId, StreamId};
use rusqlite::types::Type;
use rusqlite::{Connection, Row};
use uuid::Uuid;

use crate::archive::{self, Location};
use crate::events::sqlite::{ids, read};
use crate::sqlite::SqliteStore;
use crate::sqlite::rows::{fixed, moment, signed, stream_no, unsigned};
use crate::{LineStore as _, RescanStore, SourceRescan, StoreError, StoredEvent};

#[async_trait]
impl RescanStore for SqliteStore {
    async fn ask_rescan(&self, rescan: SourceRescan) -> Result<(), StoreError> {
        let ask = move |connection: &mut Connection| {
            connection
                .prepare_cached(
                    "INSERT OR REPLACE INTO source_rescans
                         (name, rescan_id, first_height, last_height, next_height, added, retracted, problem, asked_at)
                     VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)",
                )?
                .execute((
                    rescan.source.as_str(),
                    rescan.rescan_id.as_bytes(),
                    signed(rescan.from),
                    signed(rescan.to),
                    signed(rescan.next),
                    signed(rescan.added),
                    signed(rescan.retracted),
                    &rescan.problem,
                    rescan.asked_at.micros(),
                ))?;
            Ok(())
        };
        self.with_writer(ask).await
    }

    async fn advance_rescan(&self, rescan: SourceRescan) -> Result<(), StoreError> {
        let advance = move |connection: &mut Connection| {
            connection
                .prepare_cached(
                    "UPDATE source_rescans SET next_height = ?3, added = ?4, retracted = ?5, problem = ?6
                     WHERE name = ?1 AND rescan_id = ?2",
                )?
                .execute((
                    rescan.source.as_str(),
                    rescan.rescan_id.as_bytes(),
                    signed(rescan.next),
                    signed(rescan.added),
                    signed(rescan.retracted),
                    &rescan.problem,
                ))?;
            Ok(())
        };
        self.with_writer(advance).await
    }

    async fn rescans(&self) -> Result<Vec<SourceRescan>, StoreError> {
        self.with_reader(|connection| {
            let mut statement = connection.prepare_cached(
                "SELECT name, rescan_id, first_height, last_height, next_height, added, retracted, problem, asked_at
                 FROM source_rescans ORDER BY name",
            )?;
            let found = statement.query_map((), rescan_row)?.collect::<rusqlite::Result<_>>()?;
            Ok(found)
        })
        .await
    }

    async fn events_between(
        &self,
        stream: StreamId,
        ids: Range<EventId>,
        limit: usize,
    ) -> Result<Vec<StoredEvent>, StoreError> {
        let locations: Vec<Location> = self
            .with_reader(move |connection| {
                let Some(number) = stream_no(connection, stream)? else { return Ok(Vec::new()) };
                let in_range = ids::entries("event_id >= ?1 AND event_id < ?2 AND stream_no = ?3");
                let mut entries =
                    connection.prepare_cached(&format!("{in_range} ORDER BY event_id LIMIT ?4"))?;
                let values = (ids.start.as_bytes(), ids.end.as_bytes(), number, signed(limit as u64));
                entries
                    .query_and_then(values, |entry| read::locate(connection, stream, number, entry))?
                    .collect()
            })
            .await?;
        let mut events = Vec::new();
        for location in locations {
            events.extend(archive::resolve(|| self.engine(), stream, location).await?);
        }
        Ok(events)
    }
}

fn rescan_row(row: &Row<'_>) -> rusqlite::Result<SourceRescan> {
    let name: String = row.get(0)?;
    let wrong = |e| rusqlite::Error::FromSqlConversionFailure(0, Type::Text, Box::new(e));
    Ok(SourceRescan {
        source: name.parse().map_err(wrong)?,
        rescan_id: Uuid::from_bytes(fixed(row, 1)?),
        from: unsigned(row, 2)?,
        to: unsigned(row, 3)?,
        next: unsigned(row, 4)?,
        added: unsigned(row, 5)?,
        retracted: unsigned(row, 6)?,
        problem: row.get(7)?,
        asked_at: moment(row, 8)?,
    })
}
