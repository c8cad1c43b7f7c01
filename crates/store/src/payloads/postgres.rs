//! Payload pruning in PostgreSQL. `autovacuum` makes the space of removed payloads available to later writes.
//!
//! The `payloads` module decides which payloads may be removed. This module runs the queries.

use bowline_runtime::async_trait;
use bowline_types::{StreamId, Timestamp};
use chrono::{DateTime, Utc};
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, PgConnection, Row as _};

use super::{
    PayloadFacts, PayloadRange, PayloadStore, PayloadTotals, PrunablePayloads, check_stream,
    estimate_total_bytes, prunable_range, sample_sequence_numbers,
};
use crate::events::postgres::read;
use crate::postgres::PostgresStore;
use crate::postgres::cancelled_waits::detect_cancelled_wait;
use crate::postgres::error::{to_commit_error, to_store_error};
use crate::postgres::rows::{signed, timestamp, unsigned};
use crate::{CursorRecord, StoreError};

#[async_trait]
impl PayloadStore for PostgresStore {
    async fn payload_facts(&self, stream: StreamId) -> Result<PayloadFacts, StoreError> {
        let mut reading = self.read_connection().await?;
        let found = facts(&mut reading, stream).await;
        reading.finish();
        self.observe_result(found)
    }

    async fn payloads_removed_through(&self, stream: StreamId) -> Result<u64, StoreError> {
        let mut reading = self.read_connection().await?;
        let found = removed_through(&mut reading, stream).await;
        reading.finish();
        self.observe_result(found)
    }

    async fn prunable_payloads(
        &self,
        stream: StreamId,
        before: Timestamp,
    ) -> Result<PrunablePayloads, StoreError> {
        let mut reading = self.read_connection().await?;
        let found = prunable_payloads(&mut reading, stream, before).await;
        reading.finish();
        self.observe_result(found)
    }

    async fn sum_payloads(&self, range: PayloadRange) -> Result<PayloadTotals, StoreError> {
        let sql = format!(
            "{CHUNK_CTE} SELECT count(*) FILTER (WHERE bytes > 0) AS events, coalesce(sum(bytes), 0)::bigint AS bytes,
             {CHUNK_LAST_COLUMN} FROM part"
        );
        let mut reading = self.read_connection().await?;
        let found = query_chunk_totals(&mut reading, sql, &range).await.map_err(|e| to_store_error(&e));
        reading.finish();
        self.observe_result(found)
    }

    async fn remove_payloads(&self, range: PayloadRange) -> Result<PayloadTotals, StoreError> {
        check_stream(range.stream)?;
        // If two calls run concurrently, the second sees what the first removed and does not count it again.
        let sql = format!(
            "{CHUNK_CTE}, gone AS (
                 UPDATE ves_events e SET payload = '' FROM part
                 WHERE e.tenant_id = $1 AND e.store_id = $2 AND e.sequence_number = part.sequence_number
                     AND part.bytes > 0 AND octet_length(e.payload) > 0
                 RETURNING part.bytes)
             SELECT (SELECT count(*) FROM gone) AS events, (SELECT coalesce(sum(bytes), 0)::bigint FROM gone) AS bytes,
             {CHUNK_LAST_COLUMN} FROM part"
        );
        let mut connection = self.pool()?.acquire().await.map_err(|e| to_store_error(&e))?;
        let removed = detect_cancelled_wait(query_chunk_totals(&mut connection, sql, &range)).await;
        self.observe_result(removed.map_err(|e| to_commit_error(&e)))
    }
}

/// Selects the first events of a range, up to the event or byte limit.
const CHUNK_CTE: &str = "WITH part AS MATERIALIZED (
         SELECT sequence_number, bytes FROM (
             SELECT sequence_number, bytes, coalesce(sum(bytes) OVER (
                 ORDER BY sequence_number ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0) AS bytes_before
             FROM (SELECT sequence_number,
                          CASE payload_kind WHEN 0 THEN octet_length(payload) ELSE 0 END::bigint AS bytes
                   FROM ves_events WHERE tenant_id = $1 AND store_id = $2 AND sequence_number > $3
                       AND sequence_number <= $4
                   ORDER BY sequence_number LIMIT $5) AS page) AS counted
         WHERE bytes_before <= $6)";

/// Selects the last sequence number among the events of [`CHUNK_CTE`], or the end of the range if there are
/// none.
const CHUNK_LAST_COLUMN: &str = "coalesce(max(sequence_number), $4) AS last";

async fn query_chunk_totals(
    connection: &mut PgConnection,
    sql: String,
    range: &PayloadRange,
) -> sqlx::Result<PayloadTotals> {
    let row = sqlx::query(AssertSqlSafe(sql))
        .bind(range.stream.tenant_id.uuid())
        .bind(range.stream.store_id.uuid())
        .bind(signed(range.after))
        .bind(signed(range.through))
        .bind(signed(range.events_max as u64))
        .bind(signed(range.bytes_max))
        .fetch_one(connection)
        .await?;
    Ok(PayloadTotals {
        events: unsigned(&row, "events")?,
        bytes: unsigned(&row, "bytes")?,
        last: unsigned(&row, "last")?,
    })
}

/// The last sequence number of the stream whose payload was removed, or 0 if none was.
pub async fn removed_through(connection: &mut PgConnection, stream: StreamId) -> Result<u64, StoreError> {
    let Some(head) = read::head(connection, stream).await? else { return Ok(0) };
    last_matching(connection, stream, head.head, "octet_length(payload) = 0", None)
        .await
        .map_err(|e| to_store_error(&e))
}

/// Finds by binary search the last sequence number for which `condition` holds. The condition must hold for a
/// prefix of the stream and for nothing after it.
async fn last_matching(
    connection: &mut PgConnection,
    stream: StreamId,
    head: u64,
    condition: &str,
    value: Option<DateTime<Utc>>,
) -> sqlx::Result<u64> {
    let sql = format!(
        "WITH RECURSIVE search (low, high) AS (
             SELECT 1::bigint, $3::bigint + 1
             UNION ALL
             SELECT CASE WHEN holds THEN (low + high) / 2 + 1 ELSE low END,
                    CASE WHEN holds THEN high ELSE (low + high) / 2 END
             FROM search CROSS JOIN LATERAL (SELECT coalesce((
                 SELECT {condition} FROM ves_events
                 WHERE tenant_id = $1 AND store_id = $2 AND sequence_number = (low + high) / 2), false) AS holds) AS looked
             WHERE low < high)
         SELECT max(low) - 1 AS last FROM search"
    );
    let search = sqlx::query(AssertSqlSafe(sql))
        .bind(stream.tenant_id.uuid())
        .bind(stream.store_id.uuid())
        .bind(signed(head));
    let search = match value {
        Some(value) => search.bind(value),
        None => search,
    };
    unsigned(&search.fetch_one(connection).await?, "last")
}

async fn prunable_payloads(
    connection: &mut PgConnection,
    stream: StreamId,
    before: Timestamp,
) -> Result<PrunablePayloads, StoreError> {
    let Some(head) = read::head(connection, stream).await? else { return Ok(PrunablePayloads::default()) };
    let removed = removed_through(connection, stream).await?;
    let old =
        last_matching(connection, stream, head.head, "sequenced_at < $4", Some(before.to_chrono())).await;
    let lowest = sqlx::query(
        "SELECT follower, sequence_number FROM follower_cursors WHERE tenant_id = $1 AND store_id = $2
         ORDER BY sequence_number, follower COLLATE \"C\" LIMIT 1",
    );
    let lowest = lowest.bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid());
    let lowest = lowest.fetch_optional(connection).await.map_err(|e| to_store_error(&e))?;
    let cursor = |row: &PgRow| {
        let sequence_number = unsigned(row, "sequence_number")?;
        Ok(CursorRecord { follower: row.try_get("follower")?, stream, sequence_number })
    };
    let lowest = lowest.as_ref().map(cursor).transpose().map_err(|e: sqlx::Error| to_store_error(&e))?;
    Ok(prunable_range(removed, old.map_err(|e| to_store_error(&e))?, head.committed, lowest))
}

async fn facts(connection: &mut PgConnection, stream: StreamId) -> Result<PayloadFacts, StoreError> {
    let Some(head) = read::head(connection, stream).await? else { return Ok(PayloadFacts::default()) };
    let removed = removed_through(connection, stream).await?;
    let head = head.head;
    let numbers = sample_sequence_numbers(removed, head);
    let sampled: Vec<i64> = numbers.iter().copied().map(signed).collect();
    let found = sqlx::query(
        "SELECT coalesce(sum(octet_length(payload)), 0)::bigint AS bytes FROM ves_events
         WHERE tenant_id = $1 AND store_id = $2 AND sequence_number = ANY($3)",
    );
    let found = found.bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid()).bind(sampled);
    let found = found.fetch_one(&mut *connection).await;
    let bytes = found.and_then(|row| unsigned(&row, "bytes")).map_err(|e| to_store_error(&e))?;
    let oldest = sqlx::query(
        "SELECT sequenced_at FROM ves_events WHERE tenant_id = $1 AND store_id = $2 AND sequence_number = $3",
    );
    let oldest = oldest.bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid()).bind(signed(removed + 1));
    let oldest = oldest.fetch_optional(connection).await.map_err(|e| to_store_error(&e))?;
    let oldest_at = oldest.as_ref().map(|row| timestamp(row, "sequenced_at")).transpose();
    let bytes_about = estimate_total_bytes(bytes, numbers.len(), removed, head);
    Ok(PayloadFacts {
        removed_through: removed,
        oldest_at: oldest_at.map_err(|e| to_store_error(&e))?,
        estimated_bytes: bytes_about,
    })
}
