//! Watches of events, and what follows them, in SQLite.
//!
//! The caller moves the cursor before, in the same transaction. Without statistics the planner can't tell that few rows have one
//! occurrence or one subject: a plus takes the stream's columns out of the choice.

use bowline_store::tables::sqlite::{Failure, fixed, signed, unsigned};
use bowline_types::{EventId, StreamId, TenantId, public_tenant};
use rusqlite::types::Value;
use rusqlite::{Connection, OptionalExtension, Row, params, params_from_iter};
use uuid::Uuid;

use crate::tables::watches::OPEN_MAX;
use crate::tables::{Follow, MatchCommit, Watch, Watching};

/// That a follow `f` ends a watch `w`.
const FOLLOWS: &str = "f.trigger_id = w.trigger_id AND f.subject = w.subject AND +f.tenant_id = w.tenant_id
     AND +f.store_id = w.store_id AND f.sequence_number > w.sequence_number
     AND f.happened_at BETWEEN w.happened_at AND w.ends_at";

/// Writes a step's changes.
pub(crate) fn write(connection: &Connection, step: &MatchCommit) -> Result<(), Failure> {
    if step.retracted.is_empty() && step.watching == Watching::default() {
        return Ok(());
    }
    for occurrence in &step.retracted {
        take_back(connection, step, *occurrence)?;
    }
    for watch in &step.watching.begun {
        begin(connection, step.stream, watch)?;
    }
    for follow in &step.watching.follows {
        end_followed(connection, step.stream, follow)?;
    }
    let mut end = connection.prepare_cached(
        "DELETE FROM event_watches WHERE tenant_id = ?1 AND store_id = ?2 AND trigger_id = ?3 AND occurrence = ?4",
    )?;
    let StreamId { tenant_id, store_id } = step.stream;
    for (trigger_id, occurrence) in &step.watching.ended {
        end.execute((
            tenant_id.as_bytes(),
            store_id.as_bytes(),
            trigger_id.as_bytes(),
            occurrence.as_bytes(),
        ))?;
    }
    Ok(())
}

/// An event is gone: it is watched no more, and ends no watch. Those that it alone had ended are open again.
fn take_back(connection: &Connection, step: &MatchCommit, occurrence: Uuid) -> Result<(), Failure> {
    const OF: &str = "occurrence = ?1 AND +tenant_id = ?2 AND +store_id = ?3 AND organization_id = coalesce(?4, organization_id)";
    let StreamId { tenant_id, store_id } = step.stream;
    let (tenant, store) = (tenant_id.as_bytes(), store_id.as_bytes());
    let of = step.behind.map(|tenant_id| tenant_id.as_bytes().to_vec());
    connection.prepare_cached(&format!("DELETE FROM event_watches WHERE {OF}"))?.execute(params![
        occurrence.as_bytes(),
        tenant,
        store,
        of
    ])?;
    let mut delete = connection
        .prepare_cached(&format!("DELETE FROM event_follows WHERE {OF} RETURNING trigger_id, subject"))?;
    let subject = |row: &Row<'_>| Ok((fixed::<16>(row, 0)?, row.get::<_, String>(1)?));
    let followed = delete.query_map(params![occurrence.as_bytes(), tenant, store, of], subject)?;
    let followed = followed.collect::<rusqlite::Result<Vec<_>>>()?;
    let mut open = connection.prepare_cached(&format!(
        "UPDATE event_watches AS w SET is_followed = 0
         WHERE trigger_id = ?1 AND subject = ?2 AND +tenant_id = ?3 AND +store_id = ?4 AND is_followed
             AND NOT EXISTS (SELECT 1 FROM event_follows f WHERE {FOLLOWS})"
    ))?;
    for (trigger_id, subject) in followed {
        open.execute((trigger_id, subject, tenant, store))?;
    }
    Ok(())
}

/// Those of the triggers that have too many open watches.
pub(crate) fn crowded(connection: &Connection, triggers: Vec<Uuid>) -> Result<Vec<Uuid>, Failure> {
    let mut count = connection.prepare_cached(&format!(
        "SELECT count(*) FROM (SELECT 1 FROM event_watches WHERE trigger_id = ?1 AND NOT is_followed LIMIT {OPEN_MAX})"
    ))?;
    let mut crowded = Vec::new();
    for trigger_id in triggers {
        let open: i64 = count.query_row([trigger_id.as_bytes()], |row| row.get(0))?;
        if open >= OPEN_MAX {
            crowded.push(trigger_id);
        }
    }
    Ok(crowded)
}

/// Opens a watch.
fn begin(connection: &Connection, stream: StreamId, watch: &Watch) -> Result<(), Failure> {
    // An event that comes back in another block takes the place of the one that was there.
    connection
        .prepare_cached(
            "INSERT OR REPLACE INTO event_watches (tenant_id, store_id, trigger_id, occurrence, condition_id, organization_id,
                 subject, event_id, sequence_number, happened_at, ends_at, is_followed)
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, 0)",
        )?
        .execute(params![
            stream.tenant_id.as_bytes(),
            stream.store_id.as_bytes(),
            watch.trigger_id.as_bytes(),
            watch.occurrence.as_bytes(),
            watch.condition_id.as_bytes(),
            watch.organization_id.as_bytes(),
            watch.subject,
            watch.event_id.as_bytes(),
            signed(watch.sequence_number),
            watch.happened_at,
            watch.ends_at,
        ])?;
    Ok(())
}

/// Ends the watches that an event follows.
fn end_followed(connection: &Connection, stream: StreamId, follow: &Follow) -> Result<(), Failure> {
    const ENDED: &str = "trigger_id = ?1 AND subject = ?2 AND +tenant_id = ?3 AND +store_id = ?4
         AND sequence_number < ?5 AND ?6 BETWEEN happened_at AND ends_at";
    let StreamId { tenant_id, store_id } = stream;
    let (trigger_id, number) = (follow.trigger_id.as_bytes(), signed(follow.sequence_number));
    let ended =
        (trigger_id, &follow.subject, tenant_id.as_bytes(), store_id.as_bytes(), number, follow.happened_at);
    if tenant_id != public_tenant() {
        // What an organization wrote is never taken back.
        connection.prepare_cached(&format!("DELETE FROM event_watches WHERE {ENDED}"))?.execute(ended)?;
        return Ok(());
    }
    let count = connection
        .prepare_cached(&format!("UPDATE event_watches SET is_followed = 1 WHERE {ENDED}"))?
        .execute(ended)?;
    if count == 0 {
        return Ok(());
    }
    connection
        .prepare_cached(
            "INSERT OR REPLACE INTO event_follows (tenant_id, store_id, trigger_id, occurrence, organization_id, subject,
                 sequence_number, happened_at, kept_until)
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)",
        )?
        .execute(params![
            tenant_id.as_bytes(),
            store_id.as_bytes(),
            trigger_id,
            follow.occurrence.as_bytes(),
            follow.organization_id.as_bytes(),
            follow.subject,
            number,
            follow.happened_at,
            follow.kept_until,
        ])?;
    Ok(())
}

/// When the stream's first open watch ends.
pub(crate) fn next(connection: &Connection, stream: StreamId) -> Result<Option<i64>, Failure> {
    let (tenant_id, store_id) = (stream.tenant_id, stream.store_id);
    let found = connection
        .prepare_cached(
            "SELECT ends_at FROM event_watches WHERE tenant_id = ?1 AND store_id = ?2 AND NOT is_followed
             ORDER BY ends_at LIMIT 1",
        )?
        .query_row((tenant_id.as_bytes(), store_id.as_bytes()), |row| row.get(0))
        .optional()?;
    Ok(found)
}

/// Open watches that ended before a time, the first ones first, but for those of some organizations.
pub(crate) fn ended(
    connection: &Connection,
    stream: StreamId,
    before: i64,
    but: &[TenantId],
    limit: usize,
) -> Result<Vec<Watch>, Failure> {
    let others = vec!["?"; but.len()].join(", ");
    let sql = format!(
        "SELECT trigger_id, condition_id, organization_id, subject, occurrence, event_id, sequence_number, happened_at, ends_at
         FROM event_watches WHERE tenant_id = ? AND store_id = ? AND NOT is_followed AND ends_at < ?
             AND organization_id NOT IN ({others}) ORDER BY ends_at LIMIT ?"
    );
    let blob = |bytes: &[u8; 16]| Value::Blob(bytes.to_vec());
    let mut values =
        vec![blob(stream.tenant_id.as_bytes()), blob(stream.store_id.as_bytes()), Value::Integer(before)];
    values.extend(but.iter().map(|tenant_id| blob(tenant_id.as_bytes())));
    values.push(Value::Integer(signed(limit as u64)));
    let mut statement = connection.prepare(&sql)?;
    let found = statement.query_map(params_from_iter(values), watch)?;
    Ok(found.collect::<rusqlite::Result<_>>()?)
}

fn watch(row: &Row<'_>) -> rusqlite::Result<Watch> {
    Ok(Watch {
        trigger_id: Uuid::from_bytes(fixed(row, 0)?),
        condition_id: Uuid::from_bytes(fixed(row, 1)?),
        organization_id: TenantId::from_bytes(fixed(row, 2)?),
        subject: row.get(3)?,
        occurrence: Uuid::from_bytes(fixed(row, 4)?),
        event_id: EventId::from_bytes(fixed(row, 5)?),
        sequence_number: unsigned(row, 6)?,
        happened_at: row.get(7)?,
        ends_at: row.get(8)?,
    })
}

/// Forgets what was followed before a time, and the watches of triggers that are gone.
pub(crate) fn forget(connection: &Connection, before: i64, limit: u64) -> Result<u64, Failure> {
    let mut forgotten = connection
        .prepare_cached(
            "DELETE FROM event_watches WHERE (tenant_id, store_id, trigger_id, occurrence) IN (
                 SELECT tenant_id, store_id, trigger_id, occurrence FROM event_watches w WHERE ends_at < ?1
                     AND (is_followed OR NOT EXISTS (
                         SELECT 1 FROM triggers t WHERE t.trigger_id = w.trigger_id AND t.deleted_at IS NULL))
                 LIMIT ?2)",
        )?
        .execute((before, signed(limit)))?;
    forgotten += connection
        .prepare_cached(
            "DELETE FROM event_follows WHERE (tenant_id, store_id, trigger_id, occurrence) IN (
                 SELECT tenant_id, store_id, trigger_id, occurrence FROM event_follows WHERE kept_until < ?1 LIMIT ?2)",
        )?
        .execute((before, signed(limit)))?;
    Ok(forgotten as u64)
}
