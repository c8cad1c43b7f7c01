//! Payload pruning in SQLite. Later writes reuse the pages of removed payloads, and the file does not shrink.
//!
//! The `payloads` module decides which payloads may be removed. This module runs the queries.

use bowline_runtime::async_trait;
use bowline_types::{StreamId, Timestamp};
use rusqlite::types::ToSql;
use rusqlite::{Connection, OptionalExtension, TransactionBehavior};

use super::{
    PayloadFacts, PayloadRange, PayloadStore, PayloadTotals, PrunablePayloads, check_stream,
    estimate_total_bytes, prunable_range, sample_sequence_numbers,
};
use crate::events::sqlite::append::commit;
use crate::events::sqlite::read;
use crate::sqlite::SqliteStore;
use crate::sqlite::pool::StatementError;
use crate::sqlite::rows::{position, sequence_of, signed, stream_no, timestamp, unsigned};
use crate::{CursorRecord, StoreError};

#[async_trait]
impl PayloadStore for SqliteStore {
    async fn payload_facts(&self, stream: StreamId) -> Result<PayloadFacts, StoreError> {
        self.with_reader(move |connection| facts(connection, stream)).await
    }

    async fn payloads_removed_through(&self, stream: StreamId) -> Result<u64, StoreError> {
        self.with_reader(move |connection| removed_through(connection, stream)).await
    }

    async fn prunable_payloads(
        &self,
        stream: StreamId,
        before: Timestamp,
    ) -> Result<PrunablePayloads, StoreError> {
        self.with_reader(move |connection| {
            let Some((number, head)) = stream_no(connection, stream)?.zip(read::head(connection, stream)?)
            else {
                return Ok(PrunablePayloads::default());
            };
            let old = last_matching(connection, number, head.head, "sequenced_at < ?2", &[&before.micros()])?;
            let removed = removed_through(connection, stream)?;
            Ok(prunable_range(removed, old, head.committed, lowest_cursor(connection, number, stream)?))
        })
        .await
    }

    async fn sum_payloads(&self, range: PayloadRange) -> Result<PayloadTotals, StoreError> {
        self.with_reader(move |connection| match stream_no(connection, range.stream)? {
            Some(number) => Ok(sum(connection, number, &range)?),
            None => Ok(PayloadTotals { last: range.through, ..PayloadTotals::default() }),
        })
        .await
    }

    async fn remove_payloads(&self, range: PayloadRange) -> Result<PayloadTotals, StoreError> {
        check_stream(range.stream)?;
        self.with_writer(move |connection| remove(connection, &range)).await
    }
}

/// The last sequence number of the stream whose payload was removed, or 0 if none was.
pub fn removed_through(connection: &Connection, stream: StreamId) -> Result<u64, StatementError> {
    let Some((number, head)) = stream_no(connection, stream)?.zip(read::head(connection, stream)?) else {
        return Ok(0);
    };
    last_matching(connection, number, head.head, "octet_length(payload) = 0", &[])
}

/// Finds by binary search the last sequence number for which `condition` holds. The condition must hold for a
/// prefix of the stream and for nothing after it.
fn last_matching(
    connection: &Connection,
    stream_no: i64,
    head: u64,
    condition: &str,
    values: &[&dyn ToSql],
) -> Result<u64, StatementError> {
    let sql = format!("SELECT {condition} FROM ves_events WHERE position = ?1");
    let mut holds = connection.prepare_cached(&sql)?;
    let mut low = 1;
    let mut high = head + 1;
    while low < high {
        let middle = low + (high - low) / 2;
        let at = position(stream_no, middle);
        let mut bound: Vec<&dyn ToSql> = vec![&at];
        bound.extend(values);
        let found: Option<bool> = holds.query_row(bound.as_slice(), |row| row.get(0)).optional()?;
        if found == Some(true) { low = middle + 1 } else { high = middle }
    }
    Ok(low - 1)
}

fn facts(connection: &Connection, stream: StreamId) -> Result<PayloadFacts, StatementError> {
    let Some((number, head)) = stream_no(connection, stream)?.zip(read::head(connection, stream)?) else {
        return Ok(PayloadFacts::default());
    };
    let removed = removed_through(connection, stream)?;
    let head = head.head;
    let oldest_at = connection
        .prepare_cached("SELECT sequenced_at FROM ves_events WHERE position = ?1")?
        .query_row([position(number, removed + 1)], |row| timestamp(row, 0))
        .optional()?;
    let mut bytes_of =
        connection.prepare_cached("SELECT octet_length(payload) FROM ves_events WHERE position = ?1")?;
    let numbers = sample_sequence_numbers(removed, head);
    let mut bytes = 0;
    for sample in &numbers {
        let found = bytes_of.query_row([position(number, *sample)], |row| unsigned(row, 0)).optional()?;
        bytes += found.unwrap_or(0);
    }
    let bytes_about = estimate_total_bytes(bytes, numbers.len(), removed, head);
    Ok(PayloadFacts { removed_through: removed, oldest_at, estimated_bytes: bytes_about })
}

fn lowest_cursor(
    connection: &Connection,
    stream_no: i64,
    stream: StreamId,
) -> Result<Option<CursorRecord>, StatementError> {
    let lowest = connection
        .prepare_cached(
            "SELECT follower, sequence_number FROM follower_cursors WHERE stream_no = ?1
             ORDER BY sequence_number, follower LIMIT 1",
        )?
        .query_row([stream_no], |row| {
            Ok(CursorRecord { follower: row.get(0)?, stream, sequence_number: unsigned(row, 1)? })
        })
        .optional()?;
    Ok(lowest)
}

/// Counts payloads from the beginning of a range, up to the event or byte limit.
fn sum(connection: &Connection, stream_no: i64, range: &PayloadRange) -> rusqlite::Result<PayloadTotals> {
    let mut sum = PayloadTotals { last: range.through, ..PayloadTotals::default() };
    if range.after >= range.through {
        return Ok(sum);
    }
    let first = position(stream_no, range.after + 1);
    let end = position(stream_no, range.through);
    let mut lengths = connection.prepare_cached(
        "SELECT position, iif(payload_kind = 0, octet_length(payload), 0) FROM ves_events
         WHERE position BETWEEN ?1 AND ?2 ORDER BY position LIMIT ?3",
    )?;
    let mut rows = lengths.query((first, end, signed(range.events_max as u64)))?;
    let mut scanned = 0;
    while let Some(row) = rows.next()? {
        let bytes = unsigned(row, 1)?;
        sum.events += u64::from(bytes > 0);
        sum.bytes += bytes;
        scanned += 1;
        if scanned == range.events_max || sum.bytes > range.bytes_max {
            sum.last = sequence_of(row.get(0)?);
            break;
        }
    }
    Ok(sum)
}

fn remove(connection: &mut Connection, range: &PayloadRange) -> Result<PayloadTotals, StatementError> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let Some(number) = stream_no(&transaction, range.stream)? else {
        return Ok(PayloadTotals { last: range.through, ..PayloadTotals::default() });
    };
    let sum = sum(&transaction, number, range)?;
    if sum.events > 0 {
        transaction
            .prepare_cached(
                "UPDATE ves_events SET payload = '' WHERE position BETWEEN ?1 AND ?2 AND payload_kind = 0
                 AND octet_length(payload) > 0",
            )?
            .execute((position(number, range.after + 1), position(number, sum.last)))?;
    }
    commit(transaction)?;
    Ok(sum)
}
