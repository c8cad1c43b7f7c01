//! Dead letters: kept, listed, retried and swept.
//!
//! Every change is one transaction on the thread that writes, so room is never given away twice.

use std::collections::HashSet;

use async_trait::async_trait;
use bowline_types::{EventId, LetterId, Timestamp};
use rusqlite::types::Value;
use rusqlite::{Connection, OptionalExtension, Row, Transaction, TransactionBehavior, params_from_iter};

use crate::letters::records::{Arrived, LetterKey, LetterScope, Room, Taken, store_list};
use crate::sqlite::SqliteStore;
use crate::sqlite::pool::Failure;
use crate::sqlite::rows::{fixed, moment, signed, stream_columns, unsigned};
use crate::{
    DeadLetter, DeadLetterStore, LetterAges, LetterFilter, LetterLimits, LetterOrder, LetterReason,
    LetterStatus, LettersKept, LettersSwept, NewDeadLetter, RetryEnd, StoreError,
};

const COLUMNS: &str = "id, event_id, tenant_id, store_id, event_type, reason, status, error_message, retry_count, \
     max_retries, last_retry_at, created_at, coalesce(metadata, '{}'), follower, sequence_number, seen_count, \
     last_seen_at, payload";

/// The status of a letter whose retry was undone or broken off.
const AT_REST: &str = "CASE WHEN retry_count >= max_retries THEN 'failed' ELSE 'pending' END";

fn keep(
    connection: &mut Connection,
    mut letters: Vec<NewDeadLetter>,
    limits: LetterLimits,
    now: Timestamp,
) -> Result<LettersKept, Failure> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let events = letters.iter().map(|letter| (letter.stream, letter.event_id)).collect();
    let erased = crate::erasures::sqlite::fence(&transaction, &events)?;
    letters.retain(|letter| !erased.contains(&(letter.stream, letter.event_id)));
    let mut arrived = Arrived::of(letters);
    let known = known(&transaction, &arrived)?;
    let (mut held, mut evicted) = (taken(&transaction, &arrived)?, 0);
    for (scope, count) in arrived.evicted(&known, &held, limits) {
        evicted += evict(&transaction, scope, count)?;
    }
    if evicted > 0 {
        held = taken(&transaction, &arrived)?;
    }
    let kept = arrived.fit(&known, held, limits);
    for (letter, count) in &arrived.letters {
        write(&transaction, letter, *count, limits.retries_max, now)?;
    }
    transaction.commit()?;
    Ok(kept)
}

fn known(transaction: &Transaction<'_>, arrived: &Arrived) -> Result<HashSet<LetterKey>, Failure> {
    let mut statement = transaction.prepare_cached(
        "SELECT 1 FROM dead_letter_events WHERE tenant_id = ?1 AND store_id = ?2 AND event_id = ?3 AND follower = ?4",
    )?;
    let mut known = HashSet::new();
    for (letter, _) in &arrived.letters {
        let (tenant, store) = (letter.stream.tenant_id, letter.stream.store_id);
        let key = (tenant.as_bytes(), store.as_bytes(), letter.event_id.as_bytes(), &letter.follower);
        if statement.exists(key)? {
            known.insert(letter.key());
        }
    }
    Ok(known)
}

fn taken(transaction: &Transaction<'_>, arrived: &Arrived) -> Result<Taken, Failure> {
    let room = |row: &Row<'_>| Ok(Room { letters: unsigned(row, 0)?, bytes: unsigned(row, 1)? });
    let all = transaction
        .prepare_cached("SELECT count(*), coalesce(sum(payload_bytes), 0) FROM dead_letter_events")?
        .query_row((), room)?;
    let mut taken = Taken { all, ..Taken::default() };
    for tenant_id in arrived.tenants() {
        let held = transaction
            .prepare_cached(
                "SELECT count(*), coalesce(sum(payload_bytes), 0) FROM dead_letter_events WHERE tenant_id = ?1",
            )?
            .query_row([tenant_id.as_bytes()], room)?;
        taken.tenants.insert(tenant_id, held);
    }
    for stream in arrived.streams() {
        let held = transaction
            .prepare_cached("SELECT count(*) FROM dead_letter_events WHERE tenant_id = ?1 AND store_id = ?2")?
            .query_row((stream.tenant_id.as_bytes(), stream.store_id.as_bytes()), |row| unsigned(row, 0))?;
        taken.streams.insert(stream, held);
    }
    Ok(taken)
}

/// Deletes so many of the resolved letters, the oldest first; returns how many there were.
fn evict(transaction: &Transaction<'_>, scope: LetterScope, count: u64) -> Result<usize, Failure> {
    let (tenant, store) = scope.ids();
    let deleted = transaction
        .prepare_cached(
            "DELETE FROM dead_letter_events WHERE id IN (
                 SELECT id FROM dead_letter_events WHERE status = 'resolved'
                     AND (?1 IS NULL OR tenant_id = ?1) AND (?2 IS NULL OR store_id = ?2)
                 ORDER BY last_seen_at LIMIT ?3)",
        )?
        .execute((
            tenant.as_ref().map(|id| id.as_bytes()),
            store.as_ref().map(|id| id.as_bytes()),
            signed(count),
        ))?;
    Ok(deleted)
}

fn write(
    transaction: &Transaction<'_>,
    letter: &NewDeadLetter,
    count: u32,
    retries_max: u32,
    now: Timestamp,
) -> Result<(), Failure> {
    transaction
        .prepare_cached(
            "INSERT INTO dead_letter_events (id, event_id, tenant_id, store_id, event_type, reason, error_message,
                 max_retries, created_at, metadata, follower, sequence_number, seen_count, last_seen_at, payload_bytes,
                 payload)
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?9, ?14, ?15)
             ON CONFLICT (tenant_id, store_id, event_id, follower) DO UPDATE SET
                 event_type = excluded.event_type, reason = excluded.reason, error_message = excluded.error_message,
                 status = CASE WHEN status = 'resolved' THEN 'pending' ELSE status END,
                 metadata = excluded.metadata, seen_count = seen_count + excluded.seen_count,
                 last_seen_at = excluded.last_seen_at, payload_bytes = excluded.payload_bytes,
                 payload = excluded.payload
             -- Another agent's event of that id changes nothing, nor does any while the letter is tried again.
             WHERE status <> 'retrying'
               AND json_extract(metadata, '$.source_agent_id') IS json_extract(excluded.metadata, '$.source_agent_id')",
        )?
        .execute(rusqlite::params![
            LetterId::random().as_bytes(),
            letter.event_id.as_bytes(),
            letter.stream.tenant_id.as_bytes(),
            letter.stream.store_id.as_bytes(),
            letter.event_type,
            letter.reason.as_str(),
            letter.error_message,
            retries_max,
            now.micros(),
            letter.metadata,
            letter.follower,
            letter.sequence_number.map(signed),
            count,
            signed(letter.payload.len() as u64),
            letter.payload,
        ])?;
    Ok(())
}

/// That a letter fits a filter, with its parameters: conditions for those of its parts that are given, so that the planner
/// finds an index.
fn fits(filter: &LetterFilter) -> (String, Vec<Value>) {
    let mut conditions = vec!["true".to_owned()];
    if filter.follower.as_ref().is_some_and(|follower| !follower.is_empty()) {
        // The condition of the followers' index: SQLite uses it only where that stands.
        conditions.push("follower <> ''".to_owned());
    }
    let mut values = Vec::new();
    let text = |word: &str| Value::Text(word.to_owned());
    for (column, value) in [
        ("tenant_id", filter.tenant_id.map(|id| Value::Blob(id.as_bytes().to_vec()))),
        ("reason", filter.reason.map(|reason| text(reason.as_str()))),
        ("status", filter.status.map(|status| text(status.as_str()))),
        ("follower", filter.follower.as_deref().map(text)),
    ] {
        if let Some(value) = value {
            values.push(value);
            conditions.push(format!("{column} = ?{}", values.len()));
        }
    }
    if !filter.store_ids.is_empty() {
        values.push(Value::Text(store_list(filter)));
        conditions.push(format!("instr(?{}, hex(store_id)) > 0", values.len()));
    }
    (conditions.join(" AND "), values)
}

fn list(
    connection: &Connection,
    filter: &LetterFilter,
    order: LetterOrder,
    limit: usize,
) -> Result<Vec<DeadLetter>, Failure> {
    let (compare, mark, sort) = order.sql();
    let (mut condition, mut values) = fits(filter);
    if let Some(mark) = mark {
        values.extend([Value::Integer(mark.created_at.micros()), Value::Blob(mark.id.as_bytes().to_vec())]);
        let last = values.len();
        condition.push_str(&format!(" AND (created_at, id) {compare} (?{}, ?{last})", last - 1));
    }
    values.push(Value::Integer(signed(limit as u64)));
    let columns = filter.columns(COLUMNS);
    let sql = format!(
        "SELECT {columns} FROM dead_letter_events WHERE {condition}
         ORDER BY created_at {sort}, id {sort} LIMIT ?{}",
        values.len()
    );
    let mut statement = connection.prepare_cached(&sql)?;
    let rows = statement.query_map(params_from_iter(values), letter)?;
    Ok(rows.collect::<Result<_, _>>()?)
}

fn one(connection: &Connection, id: LetterId) -> Result<Option<DeadLetter>, Failure> {
    let sql = format!("SELECT {COLUMNS} FROM dead_letter_events WHERE id = ?1");
    Ok(connection.prepare_cached(&sql)?.query_row([id.as_bytes()], letter).optional()?)
}

fn count(connection: &Connection, filter: &LetterFilter) -> Result<u64, Failure> {
    let (condition, values) = fits(filter);
    let sql = format!("SELECT count(*) FROM dead_letter_events WHERE {condition}");
    Ok(connection.prepare_cached(&sql)?.query_row(params_from_iter(values), |row| unsigned(row, 0))?)
}

fn tally(connection: &Connection) -> Result<Vec<(LetterStatus, LetterReason, u64)>, Failure> {
    let mut statement = connection
        .prepare_cached("SELECT status, reason, count(*) FROM dead_letter_events GROUP BY status, reason")?;
    let rows = statement.query_map((), |row| Ok((status(row, 0)?, reason(row, 1)?, unsigned(row, 2)?)))?;
    Ok(rows.collect::<Result<_, _>>()?)
}

fn begin_retries(
    connection: &mut Connection,
    ids: &[LetterId],
    now: Timestamp,
) -> Result<Vec<DeadLetter>, Failure> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let mut begun = Vec::with_capacity(ids.len());
    for id in ids {
        let changed = transaction
            .prepare_cached(
                "UPDATE dead_letter_events SET status = 'retrying', last_retry_at = ?2
                 WHERE id = ?1 AND status IN ('pending', 'failed')",
            )?
            .execute((id.as_bytes(), now.micros()))?;
        if changed == 1 {
            begun.extend(one(&transaction, *id)?);
        }
    }
    transaction.commit()?;
    Ok(begun)
}

fn end_retries(connection: &mut Connection, ends: &[(LetterId, RetryEnd)]) -> Result<(), Failure> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    for (id, end) in ends {
        match end {
            RetryEnd::Taken => {
                transaction
                    .prepare_cached("DELETE FROM dead_letter_events WHERE id = ?1")?
                    .execute([id.as_bytes()])?;
            }
            RetryEnd::Refused(reason, problem) => {
                transaction
                    .prepare_cached(
                        "UPDATE dead_letter_events SET retry_count = retry_count + 1, reason = ?2, error_message = ?3,
                             status = CASE WHEN retry_count + 1 >= max_retries THEN 'failed' ELSE 'pending' END
                         WHERE id = ?1",
                    )?
                    .execute((id.as_bytes(), reason.as_str(), problem))?;
            }
            RetryEnd::Undone => {
                let sql = format!("UPDATE dead_letter_events SET status = {AT_REST} WHERE id = ?1");
                transaction.prepare_cached(&sql)?.execute([id.as_bytes()])?;
            }
        }
    }
    transaction.commit()?;
    Ok(())
}

fn delete(connection: &mut Connection, ids: &[LetterId]) -> Result<u64, Failure> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let mut deleted = 0;
    for id in ids {
        let gone = transaction
            .prepare_cached("DELETE FROM dead_letter_events WHERE id = ?1")?
            .execute([id.as_bytes()])?;
        deleted += gone as u64;
    }
    transaction.commit()?;
    Ok(deleted)
}

fn sweep(connection: &mut Connection, ages: LetterAges) -> Result<LettersSwept, Failure> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let freed = transaction.execute(
        &format!(
            "UPDATE dead_letter_events SET status = {AT_REST}
             WHERE status = 'retrying' AND follower = '' AND last_retry_at < ?1"
        ),
        [ages.retried_since.micros()],
    )?;
    let resolved = transaction.execute(
        "UPDATE dead_letter_events AS d SET status = 'resolved', last_seen_at = ?1
         WHERE d.follower = '' AND d.status IN ('pending', 'failed') AND EXISTS (
             SELECT 1 FROM streams s JOIN ves_event_ids e ON e.event_id = d.event_id AND e.stream_no = s.stream_no
             WHERE s.tenant_id = d.tenant_id AND s.store_id = d.store_id)",
        [ages.now.micros()],
    )?;
    let expired = transaction.execute(
        "DELETE FROM dead_letter_events
         WHERE last_seen_at < ?1 OR (status = 'resolved' AND last_seen_at < ?2)",
        (ages.kept_since.micros(), ages.resolved_since.micros()),
    )?;
    transaction.commit()?;
    Ok(LettersSwept { resolved: resolved as u64, expired: expired as u64, freed: freed as u64 })
}

fn status(row: &Row<'_>, column: usize) -> rusqlite::Result<LetterStatus> {
    // A status that this version does not know is read as pending, so that an operator looks at the letter.
    row.get::<_, String>(column).map(|word| LetterStatus::parse(&word).unwrap_or(LetterStatus::Pending))
}

fn reason(row: &Row<'_>, column: usize) -> rusqlite::Result<LetterReason> {
    row.get::<_, String>(column).map(|word| LetterReason::parse(&word).unwrap_or(LetterReason::Unknown))
}

fn letter(row: &Row<'_>) -> rusqlite::Result<DeadLetter> {
    let letter = NewDeadLetter {
        event_id: EventId::from_bytes(fixed(row, 1)?),
        stream: stream_columns(row, 2)?,
        event_type: row.get(4)?,
        reason: reason(row, 5)?,
        error_message: row.get(7)?,
        follower: row.get(13)?,
        sequence_number: row.get::<_, Option<i64>>(14)?.map(i64::unsigned_abs),
        payload: row.get(17)?,
        metadata: row.get(12)?,
    };
    Ok(DeadLetter {
        id: LetterId::from_bytes(fixed(row, 0)?),
        letter,
        status: status(row, 6)?,
        retry_count: row.get(8)?,
        max_retries: row.get(9)?,
        last_retry_at: row.get::<_, Option<i64>>(10)?.map(Timestamp::from_micros),
        created_at: moment(row, 11)?,
        seen_count: row.get(15)?,
        last_seen_at: moment(row, 16)?,
    })
}

#[async_trait]
impl DeadLetterStore for SqliteStore {
    async fn keep_letters(
        &self,
        letters: Vec<NewDeadLetter>,
        limits: LetterLimits,
        now: Timestamp,
    ) -> Result<LettersKept, StoreError> {
        self.with_writer(move |connection| keep(connection, letters, limits, now)).await
    }

    async fn letters(
        &self,
        filter: LetterFilter,
        order: LetterOrder,
        limit: usize,
    ) -> Result<Vec<DeadLetter>, StoreError> {
        self.with_reader(move |connection| list(connection, &filter, order, limit)).await
    }

    async fn letter(&self, id: LetterId) -> Result<Option<DeadLetter>, StoreError> {
        self.with_reader(move |connection| one(connection, id)).await
    }

    async fn count_letters(&self, filter: LetterFilter) -> Result<u64, StoreError> {
        self.with_reader(move |connection| count(connection, &filter)).await
    }

    async fn tally_letters(&self) -> Result<Vec<(LetterStatus, LetterReason, u64)>, StoreError> {
        self.with_reader(|connection| tally(connection)).await
    }

    async fn begin_retries(&self, ids: Vec<LetterId>, now: Timestamp) -> Result<Vec<DeadLetter>, StoreError> {
        self.with_writer(move |connection| begin_retries(connection, &ids, now)).await
    }

    async fn end_retries(&self, ends: Vec<(LetterId, RetryEnd)>) -> Result<(), StoreError> {
        self.with_writer(move |connection| end_retries(connection, &ends)).await
    }

    async fn delete_letters(&self, ids: Vec<LetterId>) -> Result<u64, StoreError> {
        self.with_writer(move |connection| delete(connection, &ids)).await
    }

    async fn sweep_letters(&self, ages: LetterAges) -> Result<LettersSwept, StoreError> {
        self.with_writer(move |connection| sweep(connection, ages)).await
    }
}
