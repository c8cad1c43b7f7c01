//! Finds the calls that a new call may duplicate: those with the same arguments, and the latest calls from
//! the same credential to the same server.
//!
//! These index entries are written in the transaction that inserts a call's row.

use std::collections::BTreeMap;

use bowline_store::sql::{StatementError, by_engine, decode, sql};
use bowline_store::{Engine, StoreError, Tx};
use bowline_types::Timestamp;
use uuid::Uuid;

use crate::lifecycle::CallRecord;

/// The indexed fields of a new call.
#[derive(Debug, Clone, Copy)]
pub(super) struct CallIndexEntry {
    pub(super) id: Uuid,
    created_at: Timestamp,
    digest: Uuid,
    session_id: Option<Uuid>,
    is_keyless: bool,
}

/// What the tool responses about a call have told its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallReport {
    /// No response left the call open.
    Immediate,
    /// The last response left it open.
    Awaited,
    /// A response had its outcome at this time, after an earlier one had left it open.
    ReportedAt(Timestamp),
}

/// The number of identical calls, from all callers, among which a caller's own are found.
const IDENTICAL_CALLS_MAX: usize = 10_000;

impl CallIndexEntry {
    /// Returns the index entry for a call, or `None` unless this is the call's first revision.
    pub(super) fn from_call(call: &CallRecord) -> Option<Self> {
        if call.revision != 1 {
            return None;
        }
        Some(Self {
            id: call.id,
            created_at: call.created_at,
            digest: call.digest?,
            session_id: call.session_id,
            is_keyless: call.is_keyless,
        })
    }
}

pub(super) async fn insert(tx: &mut Tx<'_>, calls: &[CallIndexEntry]) -> Result<(), StatementError> {
    if calls.is_empty() {
        return Ok(());
    }
    let digests = by_engine(|dialect| {
        let lists = dialect.list_table(1, "digest, created_at, call_id");
        format!("INSERT INTO call_digests SELECT * FROM {lists} WHERE true ON CONFLICT DO NOTHING")
    });
    digests
        .bind_each(calls.iter().map(|call| call.digest))
        .bind_each(calls.iter().map(|call| call.created_at.micros()))
        .bind_each(calls.iter().map(|call| call.id))
        .execute(tx)
        .await?;
    // Sorted, so that concurrent groups cannot deadlock.
    let latest: BTreeMap<Uuid, CallIndexEntry> =
        calls.iter().filter_map(|call| Some((call.session_id?, *call))).collect();
    if latest.is_empty() {
        return Ok(());
    }
    let upsert = by_engine(|dialect| {
        format!(
            "INSERT INTO latest_calls SELECT k.*, 0, 0 FROM {} WHERE true ON CONFLICT (session_id) DO UPDATE
             SET call_id = excluded.call_id, digest = excluded.digest",
            dialect.list_table(1, "session_id, call_id, digest")
        )
    });
    let upsert = upsert
        .bind_each(latest.keys().copied())
        .bind_each(latest.values().map(|call| call.id))
        .bind_each(latest.values().map(|call| call.digest));
    upsert.execute(tx).await?;
    insert_keyless(tx, calls).await
}

async fn insert_keyless(tx: &mut Tx<'_>, calls: &[CallIndexEntry]) -> Result<(), StatementError> {
    let latest: BTreeMap<(Uuid, Uuid), Uuid> = calls
        .iter()
        .filter(|call| call.is_keyless)
        .filter_map(|call| Some(((call.session_id?, call.digest), call.id)))
        .collect();
    if latest.is_empty() {
        return Ok(());
    }
    let upsert = by_engine(|dialect| {
        format!(
            "INSERT INTO keyless_calls SELECT * FROM {} WHERE true
             ON CONFLICT (session_id, digest) DO UPDATE SET call_id = excluded.call_id",
            dialect.list_table(1, "session_id, digest, call_id")
        )
    });
    let upsert = upsert
        .bind_each(latest.keys().map(|(session_id, _)| *session_id))
        .bind_each(latest.keys().map(|(_, digest)| *digest))
        .bind_each(latest.values().copied());
    upsert.execute(tx).await.map(drop)
}

/// The session's latest call with this digest that had no key.
pub(crate) async fn latest_keyless(
    engine: &Engine,
    session_id: Uuid,
    digest: Uuid,
) -> Result<Option<Uuid>, StoreError> {
    let select = sql("SELECT call_id FROM keyless_calls WHERE session_id = $1 AND digest = $2");
    let Some(row) = select.bind(session_id).bind(digest).read_one(engine).await? else { return Ok(None) };
    Ok(Some(row.get("call_id")?))
}

/// The newest calls with a digest.
pub(crate) async fn identical_calls(
    engine: &Engine,
    digest: Uuid,
    limit: usize,
) -> Result<Vec<Uuid>, StoreError> {
    let select = sql("SELECT call_id FROM call_digests WHERE digest = $1 ORDER BY created_at DESC LIMIT $2");
    decode(&select.bind(digest).bind(limit).read(engine).await?, |row| row.get("call_id"))
}

/// A caller's calls with a digest: those that are open, `unknown` or awaited, and then the newest others.
pub(crate) async fn identical_calls_of(
    engine: &Engine,
    digest: Uuid,
    caller: &str,
    limit: usize,
) -> Result<Vec<Uuid>, StoreError> {
    const SQL: &str = "SELECT d.call_id
        FROM (SELECT call_id, created_at FROM call_digests WHERE digest = $1 ORDER BY created_at DESC LIMIT $2) d
            JOIN action_calls c ON c.call_id = d.call_id LEFT JOIN call_reports r ON r.call_id = d.call_id
        WHERE c.caller = $3
        ORDER BY (c.state IN ('awaiting_approval', 'waiting', 'running', 'unknown')
            OR (r.call_id IS NOT NULL AND r.reported_at IS NULL)) DESC, d.created_at DESC
        LIMIT $4";
    let select = sql(SQL).bind(digest).bind(IDENTICAL_CALLS_MAX).bind(caller).bind(limit);
    decode(&select.read(engine).await?, |row| row.get("call_id"))
}

/// A credential's latest call to a server.
pub(crate) async fn latest(engine: &Engine, session_id: Uuid) -> Result<Option<Uuid>, StoreError> {
    let select = sql("SELECT call_id FROM latest_calls WHERE session_id = $1").bind(session_id);
    select.read_one(engine).await?.map(|row| row.get("call_id")).transpose()
}

pub(crate) async fn report(engine: &Engine, call_id: Uuid) -> Result<CallReport, StoreError> {
    let select = sql("SELECT reported_at FROM call_reports WHERE call_id = $1").bind(call_id);
    let Some(row) = select.read_one(engine).await? else { return Ok(CallReport::Immediate) };
    Ok(row.get::<Option<Timestamp>>("reported_at")?.map_or(CallReport::Awaited, CallReport::ReportedAt))
}

/// Records that a response left the call open.
pub(crate) async fn mark_awaited(engine: &Engine, call_id: Uuid) -> Result<(), StoreError> {
    const SQL: &str = "INSERT INTO call_reports VALUES ($1, NULL)
        ON CONFLICT (call_id) DO UPDATE SET reported_at = NULL WHERE call_reports.reported_at IS NOT NULL";
    sql(SQL).bind(call_id).autocommit(engine).await.map(drop)
}

/// Records that a response has the outcome of the call, if it was awaited.
pub(crate) async fn mark_reported(engine: &Engine, call_id: Uuid, now: Timestamp) -> Result<(), StoreError> {
    let update = sql("UPDATE call_reports SET reported_at = $2 WHERE call_id = $1 AND reported_at IS NULL");
    update.bind(call_id).bind(now.micros()).autocommit(engine).await.map(drop)
}
