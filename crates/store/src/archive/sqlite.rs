//! The archive's catalog in SQLite.
//!
//! Event IDs and Merkle leaves have their own tables here, so they stay where they are when the events' rows are deleted.

use bowline_types::{EventId, StreamId};
use bowline_ves::Hash;
use rusqlite::{Connection, OptionalExtension as _, Result, Row};
use uuid::Uuid;

use super::{ArchivedStream, IndexEntry, IndexKey, Policy, Replacement, Segment};
use crate::CursorRecord;
use crate::entities::EntityPosition;
use crate::events::sqlite::leaves;
use crate::sqlite::rows::{fixed, hash, optional, position, signed, stream_columns, stream_no, unsigned};

const STREAMS: &str = "SELECT tenant_id, store_id, archived_through, keep_secs, keep_bytes, source_limit
    FROM archive_streams CROSS JOIN streams USING (stream_no)";

/// The last archived event of the stream with that number; 0 if there is none.
pub(crate) fn through(connection: &Connection, number: i64) -> Result<u64> {
    connection
        .prepare_cached(
            "SELECT coalesce((SELECT archived_through FROM archive_streams WHERE stream_no = ?1), 0)",
        )?
        .query_row([number], |row| unsigned(row, 0))
}

pub(crate) fn last_entry(connection: &Connection, key: IndexKey) -> Result<Option<EntityPosition>> {
    connection
        .prepare_cached(
            "SELECT sequence_number, entity_version FROM archive_keys WHERE key = ?1
             ORDER BY sequence_number DESC LIMIT 1",
        )?
        .query_row([key.0.as_bytes()], |row| {
            Ok(EntityPosition { sequence_number: unsigned(row, 0)?, version: unsigned(row, 1)? })
        })
        .optional()
}

pub(super) fn first_entry(
    connection: &Connection,
    key: IndexKey,
    from: u64,
    version: u64,
) -> Result<Option<u64>> {
    connection
        .prepare_cached(
            "SELECT sequence_number FROM archive_keys WHERE key = ?1 AND sequence_number >= ?2 AND entity_version >= ?3
             ORDER BY sequence_number LIMIT 1",
        )?
        .query_row((key.0.as_bytes(), signed(from), signed(version)), |row| unsigned(row, 0))
        .optional()
}

pub(super) fn streams(connection: &Connection) -> Result<Vec<ArchivedStream>> {
    connection.prepare_cached(&format!("{STREAMS} ORDER BY 1, 2"))?.query_map((), stream_row)?.collect()
}

pub(super) fn entry(connection: &Connection, stream: StreamId) -> Result<Option<ArchivedStream>> {
    let mut select = connection.prepare_cached(&format!("{STREAMS} WHERE stream_no = ?1"))?;
    select.query_row([stream_no(connection, stream)?], stream_row).optional()
}

fn stream_row(row: &Row<'_>) -> Result<ArchivedStream> {
    Ok(ArchivedStream {
        stream: stream_columns(row, 0)?,
        through: unsigned(row, 2)?,
        policy: Policy { keep_secs: optional(row, 3)?, keep_bytes: optional(row, 4)? },
        source_limit: optional(row, 5)?,
    })
}

pub(super) fn totals(connection: &Connection, stream: StreamId) -> Result<(u64, u64)> {
    connection.query_row(
        "SELECT count(*), coalesce(sum(bytes), 0) FROM archive_segments WHERE stream_no = ?1 AND bytes > 0",
        [stream_no(connection, stream)?],
        |row| Ok((unsigned(row, 0)?, unsigned(row, 1)?)),
    )
}

pub(super) fn file_names(connection: &Connection, stream: StreamId) -> Result<Vec<String>> {
    let mut select = connection.prepare("SELECT name FROM archive_segments WHERE stream_no = ?1")?;
    select.query_map([stream_no(connection, stream)?], |row| row.get(0))?.collect()
}

pub(super) fn set_policy(connection: &Connection, stream: StreamId, policy: Policy) -> Result<()> {
    let sql = "INSERT INTO archive_streams (stream_no, keep_secs, keep_bytes) VALUES (?1, ?2, ?3)
               ON CONFLICT DO UPDATE SET keep_secs = ?2, keep_bytes = ?3";
    let values = (existing(connection, stream)?, policy.keep_secs.map(signed), policy.keep_bytes.map(signed));
    connection.execute(sql, values).map(drop)
}

pub(super) fn set_source_limit(connection: &Connection, stream: StreamId, limit: u64) -> Result<()> {
    let sql = "INSERT INTO archive_streams (stream_no, source_limit) VALUES (?1, ?2)
               ON CONFLICT DO UPDATE SET source_limit = ?2";
    connection.execute(sql, (existing(connection, stream)?, signed(limit))).map(drop)
}

pub(super) fn lowest_cursor(connection: &Connection, stream: StreamId) -> Result<Option<CursorRecord>> {
    let sql = "SELECT sequence_number, follower, NULL FROM follower_cursors WHERE stream_no = ?1
               UNION ALL SELECT sequence_number, NULL, agent_id FROM agent_cursors WHERE tenant_id = ?2 AND store_id = ?3
               ORDER BY 1 LIMIT 1";
    let values = (stream_no(connection, stream)?, stream.tenant_id.as_bytes(), stream.store_id.as_bytes());
    let cursor = |row: &Row<'_>| {
        let follower = match row.get::<_, Option<String>>(1)? {
            Some(name) => format!("follower {name}"),
            None => format!("agent {}", Uuid::from_bytes(fixed(row, 2)?)),
        };
        Ok(CursorRecord { follower, stream, sequence_number: unsigned(row, 0)? })
    };
    connection.query_row(sql, values, cursor).optional()
}

pub(super) fn segment_from(
    connection: &Connection,
    stream: StreamId,
    number: u64,
) -> Result<Option<Segment>> {
    connection
        .prepare_cached(
            "SELECT sequence_start, sequence_end, name, digest, entity_versions FROM archive_segments
             WHERE stream_no = ?1 AND sequence_end >= ?2 ORDER BY sequence_end LIMIT 1",
        )?
        .query_row((stream_no(connection, stream)?, signed(number)), |row| {
            let (start, end) = (unsigned(row, 0)?, unsigned(row, 1)?);
            Ok(Segment {
                stream,
                start,
                end,
                name: row.get(2)?,
                digest: hash(row, 3)?,
                entity_versions: row.get(4)?,
            })
        })
        .optional()
}

pub(super) fn segment_with_leaves(
    connection: &Connection,
    stream: StreamId,
    start: u64,
) -> Result<Option<(Segment, Vec<Hash>)>> {
    let Some(segment) = segment_from(connection, stream, start)? else { return Ok(None) };
    let runs =
        leaves::runs(connection, &leaves::TABLES, existing(connection, stream)?, &(start..=segment.end))?;
    Ok(Some((segment, runs.into_iter().flat_map(|run| run.leaves).collect())))
}

pub(super) fn local_copy(connection: &Connection, stream: StreamId, end: u64) -> Result<Option<Vec<u8>>> {
    let sql = "SELECT local_copy FROM archive_segments WHERE stream_no = ?1 AND sequence_end = ?2";
    connection.query_row(sql, (existing(connection, stream)?, signed(end)), |row| row.get(0))
}

pub(super) fn missing_entries(
    connection: &Connection,
    stream: StreamId,
    ids: &[(EventId, u64)],
    index: &[IndexEntry],
) -> Result<u64> {
    let (number, mut missing) = (existing(connection, stream)?, 0);
    let mut select = connection.prepare(
        "SELECT 1 FROM ves_event_ids WHERE event_id = ?1 AND stream_no = ?2 AND sequence_number = ?3",
    )?;
    for (id, sequence_number) in ids {
        missing += u64::from(!select.exists((id.as_bytes(), number, signed(*sequence_number)))?);
    }
    let mut select = connection.prepare(
        "SELECT 1 FROM archive_keys WHERE key = ?1 AND sequence_number = ?2 AND entity_version = ?3",
    )?;
    for (key, last) in index {
        missing += u64::from(!select.exists((
            key.0.as_bytes(),
            signed(last.sequence_number),
            signed(last.version),
        ))?);
    }
    Ok(missing)
}

pub(super) fn begin(connection: &Connection, segment: &Segment) -> Result<()> {
    let sql = "INSERT INTO archive_segments (stream_no, sequence_end, sequence_start, name, digest, entity_versions)
               VALUES (?1, ?2, ?3, ?4, ?5, ?6) ON CONFLICT DO UPDATE SET digest = ?5 WHERE bytes = 0";
    let Segment { stream, start, end, name, digest, entity_versions } = segment;
    let values = (
        existing(connection, *stream)?,
        signed(*end),
        signed(*start),
        name,
        digest.as_bytes(),
        entity_versions,
    );
    connection.execute(sql, values).map(drop)
}

/// Returns the number of deleted events.
pub(super) fn finish(connection: &Connection, replacement: &Replacement) -> Result<u64> {
    let Replacement { segment, bytes, local_copy, index } = replacement;
    let (number, end) = (existing(connection, segment.stream)?, signed(segment.end));
    let moved = connection.execute(
        "UPDATE archive_streams SET archived_through = ?3 WHERE stream_no = ?1 AND archived_through + 1 = ?2
           AND ?3 < (SELECT current_sequence FROM sequence_counters WHERE stream_no = ?1)
           AND NOT EXISTS (SELECT 1 FROM follower_cursors WHERE stream_no = ?1 AND sequence_number < ?3)",
        (number, signed(segment.start), end),
    )?;
    let recorded = connection.execute(
        "UPDATE archive_segments SET bytes = ?4, local_copy = ?5 WHERE stream_no = ?1 AND sequence_end = ?2 AND digest = ?3",
        (number, end, segment.digest.as_bytes(), signed(*bytes), local_copy),
    )?;
    if (moved, recorded) != (1, 1) {
        return Ok(0);
    }
    let mut insert = connection.prepare_cached("INSERT INTO archive_keys VALUES (?1, ?2, ?3)")?;
    for (key, last) in index {
        insert.execute((key.0.as_bytes(), signed(last.sequence_number), signed(last.version)))?;
    }
    let range = (position(number, segment.start), position(number, segment.end));
    Ok(connection.execute("DELETE FROM ves_events WHERE position BETWEEN ?1 AND ?2", range)? as u64)
}

fn existing(connection: &Connection, stream: StreamId) -> Result<i64> {
    stream_no(connection, stream)?.ok_or(rusqlite::Error::QueryReturnedNoRows)
}
