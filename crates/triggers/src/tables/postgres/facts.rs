//! Bounded, read-only queries for matching statistics in PostgreSQL. The health checks interpret the results.

use bowline_store::tables::postgres::unsigned;
use bowline_types::Timestamp;
use chrono::{DateTime, Utc};
use sqlx::{AssertSqlSafe, postgres::PgRow};
use sqlx::{PgConnection, Row};

use crate::tables::FOLLOWER;
use crate::tables::facts::{COUNTED_MAX, MATCHED_MINUTES, MatchingFacts};

/// Counts the events that follower `$1` has yet to process, including those of chains for which it has no
/// cursor yet.
pub(crate) const LAG_SQL: &str =
    "SELECT coalesce(sum(greatest(c.current_sequence - coalesce(f.sequence_number, 0), 0)), 0)::bigint AS behind
     FROM (SELECT tenant_id, store_id FROM checkpoints
           UNION SELECT tenant_id, store_id FROM follower_cursors WHERE follower = $1) AS followed
     JOIN sequence_counters c USING (tenant_id, store_id)
     LEFT JOIN LATERAL (SELECT sequence_number FROM follower_cursors
                        WHERE follower = $1 AND tenant_id = c.tenant_id AND store_id = c.store_id LIMIT 1) f ON true";

pub(crate) async fn matching_facts(connection: &mut PgConnection) -> sqlx::Result<MatchingFacts> {
    let row = sqlx::query(AssertSqlSafe(format!(
        "SELECT (SELECT count(*) FROM triggers WHERE enabled AND deleted_at IS NULL) AS triggers,
                ({LAG_SQL}) AS behind,
                (SELECT max(processed_at) FROM processed_events) AS last_at,
                (SELECT count(*) FROM (SELECT 1 FROM processed_events
                    WHERE processed_at > now() - make_interval(mins => $2) LIMIT $3) recent) AS matched,
                (SELECT count(*) FROM (SELECT problem FROM processed_events
                    WHERE processed_at > now() - interval '1 hour' LIMIT $3) recent
                 WHERE problem IS NOT NULL) AS set_aside",
    )))
    .bind(FOLLOWER)
    .bind(i32::try_from(MATCHED_MINUTES).unwrap_or(i32::MAX))
    .bind(i64::from(COUNTED_MAX))
    .fetch_one(connection)
    .await?;
    Ok(MatchingFacts {
        triggers: unsigned(&row, "triggers")?,
        lag_events: unsigned(&row, "behind")?,
        last_matched_at: timestamp_column(&row, "last_at")?,
        matched: unsigned(&row, "matched")?,
        set_aside: unsigned(&row, "set_aside")?,
    })
}

fn timestamp_column(row: &PgRow, column: &str) -> sqlx::Result<Option<Timestamp>> {
    Ok(row.try_get::<Option<DateTime<Utc>>, _>(column)?.map(Timestamp::from_chrono))
}
