//! Bounded, read-only queries for matching statistics in an embedded store. The health checks interpret the
//! results.

use bowline_store::tables::sqlite::{database_time, unsigned};
use bowline_types::Timestamp;
use rusqlite::{Connection, Row, params};

use crate::tables::FOLLOWER;
use crate::tables::facts::{COUNTED_MAX, MATCHED_MINUTES, MatchingFacts};

/// Microseconds per minute.
const MICROS_PER_MINUTE: i64 = 60 * 1_000_000;

/// Counts the events that follower `?1` has yet to process, including those of chains for which it has no
/// cursor yet.
pub(crate) const LAG_SQL: &str =
    "SELECT coalesce(sum(max(c.current_sequence - coalesce(f.sequence_number, 0), 0)), 0) AS behind
     FROM (SELECT s.stream_no FROM checkpoints JOIN streams s USING (tenant_id, store_id)
           UNION SELECT stream_no FROM follower_cursors WHERE follower = ?1) AS followed
     JOIN sequence_counters c USING (stream_no)
     LEFT JOIN follower_cursors f ON f.follower = ?1 AND f.stream_no = c.stream_no";

pub(crate) fn matching_facts(connection: &Connection) -> rusqlite::Result<MatchingFacts> {
    let now = database_time(connection)?.micros();
    let mut statement = connection.prepare(&format!(
        "SELECT (SELECT count(*) FROM triggers WHERE enabled AND deleted_at IS NULL),
                ({LAG_SQL}),
                (SELECT max(processed_at) FROM processed_events),
                (SELECT count(*) FROM (SELECT 1 FROM processed_events WHERE processed_at > ?2 LIMIT ?4)),
                (SELECT count(*) FROM (SELECT problem FROM processed_events WHERE processed_at > ?3 LIMIT ?4)
                 WHERE problem IS NOT NULL)",
    ))?;
    let recent = now - MATCHED_MINUTES * MICROS_PER_MINUTE;
    let hour = now - 60 * MICROS_PER_MINUTE;
    statement.query_row(params![FOLLOWER, recent, hour, COUNTED_MAX], |row| {
        Ok(MatchingFacts {
            triggers: unsigned(row, 0)?,
            lag_events: unsigned(row, 1)?,
            last_matched_at: timestamp_column(row, 2)?,
            matched: unsigned(row, 3)?,
            set_aside: unsigned(row, 4)?,
        })
    })
}

fn timestamp_column(row: &Row<'_>, column: usize) -> rusqlite::Result<Option<Timestamp>> {
    Ok(row.get::<_, Option<i64>>(column)?.map(Timestamp::from_micros))
}
