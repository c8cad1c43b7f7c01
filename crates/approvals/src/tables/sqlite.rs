//! The tables of approvals in SQLite: native statements, without a decision.
//!
//! Ids are blobs of 16 bytes, hashes of 32, and times are microseconds since 1970.

use std::collections::BTreeSet;

use bowline_store::tables::sqlite::{fixed, hash, moment, signed, unsigned};
use bowline_types::{AgentId, TenantId, Timestamp};
use bowline_ves::Hash;
use rusqlite::Error::{FromSqlConversionFailure, ToSqlConversionFailure};
use rusqlite::types::{Type, Value};
use rusqlite::{Connection, OptionalExtension as _, Result, Row, params_from_iter};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use super::{Due, Entry, EntryKind, Listing, Staffing, Timers};

/// The rows that a listing asks for, without those of certain readers.
const LISTED: &str = "SELECT body FROM approval_entries WHERE tenant_id = ?1 AND kind = ?2
     AND (?3 IS NULL OR status = ?3) AND (?4 IS NULL OR workflow_id = ?4) AND (?5 IS NULL OR requester_id = ?5)
     AND (?6 IS NULL OR (status <> 'DRAFT' AND entry_id IN (
         SELECT entry_id FROM approval_places WHERE tenant_id = ?1 AND who = ?6 AND is_awaited = 1)))
     AND (?7 IS NULL OR entry_id IN (
         SELECT entry_id FROM approval_places WHERE tenant_id = ?1 AND who = ?7 AND is_awaited = 0))
     AND (?8 = 0 OR fingerprint IS NOT NULL)
     AND first_number < ?11 AND (?12 = 0 OR status IN ('PENDING_APPROVAL', 'ESCALATED'))";

/// Only those of certain readers.
const OF_READERS: &str = "AND entry_id IN (SELECT entry_id FROM approval_places WHERE tenant_id = ?1
     AND is_awaited = ?13 AND who IN (SELECT value FROM json_each(?14)))";

const IN_ORDER: &str = "ORDER BY first_number DESC LIMIT ?9 OFFSET ?10";

fn text(row: &Row<'_>) -> Result<String> {
    row.get(0)
}

fn blob(id: &[u8; 16]) -> Value {
    Value::Blob(id.to_vec())
}

pub(super) fn body(
    connection: &Connection,
    tenant_id: TenantId,
    kind: EntryKind,
    id: Uuid,
) -> Result<Option<String>> {
    let sql = "SELECT body FROM approval_entries WHERE tenant_id = ?1 AND kind = ?2 AND entry_id = ?3";
    let mut select = connection.prepare_cached(sql)?;
    select.query_row((tenant_id.as_bytes(), kind as i64, id.as_bytes()), text).optional()
}

pub(super) fn bodies(
    connection: &Connection,
    tenant_id: TenantId,
    kind: EntryKind,
    ids: &[Uuid],
) -> Result<Vec<String>> {
    let sql = "SELECT body FROM approval_entries WHERE tenant_id = ?1 AND kind = ?2 AND entry_id = ?3";
    let mut select = connection.prepare_cached(sql)?;
    let mut bodies = Vec::with_capacity(ids.len());
    for id in ids {
        let row = (tenant_id.as_bytes(), kind as i64, id.as_bytes());
        bodies.extend(select.query_row(row, text).optional()?);
    }
    Ok(bodies)
}

pub(super) fn of_fingerprint(
    connection: &Connection,
    tenant_id: TenantId,
    fingerprint: Hash,
) -> Result<Option<Uuid>> {
    let sql = "SELECT entry_id FROM approval_entries WHERE tenant_id = ?1 AND fingerprint = ?2 LIMIT 1";
    let mut select = connection.prepare_cached(sql)?;
    let found = select.query_row((tenant_id.as_bytes(), fingerprint.as_bytes()), |row| {
        Ok(Uuid::from_bytes(fixed(row, 0)?))
    });
    found.optional()
}

pub(super) fn counts(
    connection: &Connection,
    tenant_id: TenantId,
    readers: Option<&[String]>,
) -> Result<Vec<(String, u64)>> {
    let sql = "SELECT status, count(*) FROM approval_entries WHERE tenant_id = ?1 AND kind = 1
         AND (?2 IS NULL OR first_number IN (SELECT first_number FROM approval_places
             WHERE tenant_id = ?1 AND is_awaited = 0 AND who IN (SELECT value FROM json_each(?2))))
         GROUP BY status";
    let readers = readers.map(|readers| serde_json::Value::from(readers).to_string());
    let mut select = connection.prepare_cached(sql)?;
    select.query_map((tenant_id.as_bytes(), readers), |row| Ok((row.get(0)?, unsigned(row, 1)?)))?.collect()
}

pub(super) fn list(
    connection: &Connection,
    tenant_id: TenantId,
    kind: EntryKind,
    listing: &Listing,
) -> Result<Vec<String>> {
    if let Some(readers) = listing.of_readers_alone() {
        return newest(connection, tenant_id, kind, readers, listing);
    }
    let Listing { status, workflow_id, requester_id, assignee, party, is_ended, who, limit, offset, .. } =
        listing;
    let mut values = vec![
        blob(tenant_id.as_bytes()),
        Value::Integer(kind as i64),
        status.clone().map_or(Value::Null, Value::Text),
        workflow_id.map_or(Value::Null, |id| blob(id.as_bytes())),
        requester_id.map_or(Value::Null, |id| blob(id.as_bytes())),
        assignee.clone().map_or(Value::Null, Value::Text),
        party.clone().map_or(Value::Null, Value::Text),
        Value::Integer(i64::from(*is_ended)),
        Value::Integer(signed(*limit as u64)),
        Value::Integer(signed(*offset)),
        Value::Integer(listing.upper_bound()),
        Value::Integer(i64::from(listing.is_pending)),
    ];
    let sql = match who {
        None => format!("{LISTED} {IN_ORDER}"),
        Some((who, is_awaited)) => {
            values.push(Value::Integer(i64::from(*is_awaited)));
            values.push(Value::Text(serde_json::Value::from(who.as_slice()).to_string()));
            format!("{LISTED} {OF_READERS} {IN_ORDER}")
        }
    };
    let mut select = connection.prepare_cached(&sql)?;
    select.query_map(params_from_iter(values), text)?.collect()
}

/// A page of the readers' entries, merged from each reader's newest ones.
fn newest(
    connection: &Connection,
    tenant_id: TenantId,
    kind: EntryKind,
    (who, is_awaited): (&[String], bool),
    listing: &Listing,
) -> Result<Vec<String>> {
    let offset = usize::try_from(listing.offset).unwrap_or(usize::MAX);
    let count_max = signed(offset.saturating_add(listing.limit) as u64);
    let mut of_one = connection.prepare_cached(
        "SELECT first_number FROM approval_places WHERE tenant_id = ?1 AND who = ?2 AND is_awaited = ?3
         AND first_number < ?5 ORDER BY first_number DESC LIMIT ?4",
    )?;
    let mut numbers = BTreeSet::new();
    for reader in who {
        let found = (tenant_id.as_bytes(), reader, i64::from(is_awaited), count_max, listing.upper_bound());
        for number in of_one.query_map(found, |row| row.get::<_, i64>(0))? {
            numbers.insert(number?);
        }
    }
    let mut body = connection.prepare_cached(
        "SELECT body FROM approval_entries WHERE tenant_id = ?1 AND kind = ?2 AND first_number = ?3",
    )?;
    // A missing row is an error: a short page would read as the end of the list.
    let page = numbers.into_iter().rev().skip(offset).take(listing.limit);
    page.map(|number| body.query_row((tenant_id.as_bytes(), kind as i64, number), text)).collect()
}

pub(super) fn due(
    connection: &Connection,
    is_approved: bool,
    now: Timestamp,
    after: Due,
    limit: usize,
) -> Result<Vec<Due>> {
    let sql = "SELECT due_at, tenant_id, entry_id FROM approval_entries
         WHERE due_at <= ?1 AND (status = 'APPROVED') = ?2 AND (due_at, tenant_id, entry_id) > (?3, ?4, ?5)
         ORDER BY due_at, tenant_id, entry_id LIMIT ?6";
    let mut select = connection.prepare_cached(sql)?;
    let Due { at, tenant_id, id } = after;
    let behind = (at.micros(), tenant_id.as_bytes(), id.as_bytes());
    let page = (now.micros(), is_approved, behind.0, behind.1, behind.2, signed(limit as u64));
    let rows = select.query_map(page, |row| {
        let (tenant_id, id) = (TenantId::from_bytes(fixed(row, 1)?), Uuid::from_bytes(fixed(row, 2)?));
        Ok(Due { at: moment(row, 0)?, tenant_id, id })
    })?;
    rows.collect()
}

pub(super) fn timers(connection: &Connection, missed_before: Timestamp) -> Result<Timers> {
    let sql = "SELECT count(*), coalesce(sum(due_at < ?1), 0) FROM approval_entries
         WHERE due_at IS NOT NULL AND status <> 'APPROVED'";
    connection.query_row(sql, [missed_before.micros()], |row| {
        Ok(Timers { waiting: unsigned(row, 0)?, missed: unsigned(row, 1)? })
    })
}

pub(super) fn staffing(connection: &Connection) -> Result<Staffing> {
    let sql = "SELECT tenant_id, body FROM approval_entries WHERE kind = 0 AND status = 'PUBLISHED'";
    let mut select = connection.prepare(sql)?;
    let workflow = |row: &Row<'_>| Ok((TenantId::from_bytes(fixed(row, 0)?), row.get(1)?));
    let workflows = select.query_map([], workflow)?.collect::<Result<_>>()?;
    let sql = "SELECT tenant_id, login, json_extract(person, '$.roles') FROM approval_people
         WHERE json_extract(person, '$.is_active')";
    let mut select = connection.prepare(sql)?;
    let person = |row: &Row<'_>| Ok((TenantId::from_bytes(fixed(row, 0)?), row.get(1)?, row.get(2)?));
    Ok(Staffing { workflows, people: select.query_map([], person)?.collect::<Result<_>>()? })
}

pub(super) fn put(connection: &Connection, tenant_id: TenantId, entries: &[Entry]) -> Result<()> {
    if entries.is_empty() {
        return Ok(());
    }
    let mut insert = connection.prepare_cached(
        "INSERT INTO approval_entries
         (tenant_id, kind, entry_id, first_number, status, workflow_id, requester_id, due_at, fingerprint, body, places)
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11) ON CONFLICT (tenant_id, kind, entry_id) DO NOTHING",
    )?;
    let mut places_of = connection.prepare_cached(
        "SELECT places FROM approval_entries WHERE tenant_id = ?1 AND kind = ?2 AND entry_id = ?3",
    )?;
    let mut update = connection.prepare_cached(
        "UPDATE approval_entries SET status = ?4, due_at = ?5, fingerprint = ?6, body = ?7, places = ?8
         WHERE tenant_id = ?1 AND kind = ?2 AND entry_id = ?3",
    )?;
    let mut leave = connection.prepare_cached(
        "DELETE FROM approval_places WHERE tenant_id = ?1 AND who = ?2 AND is_awaited = ?3 AND first_number = ?4",
    )?;
    let mut enter = connection.prepare_cached(
        "INSERT OR IGNORE INTO approval_places (tenant_id, who, is_awaited, first_number, entry_id) VALUES (?1, ?2, ?3, ?4, ?5)",
    )?;
    let tenant = tenant_id.as_bytes();
    for entry in entries {
        let (kind, id, due_at) =
            (entry.kind as i64, entry.id.as_bytes(), entry.due_at.map(Timestamp::micros));
        let (number, fingerprint) =
            (signed(entry.first_number), entry.fingerprint.as_ref().map(Hash::as_bytes));
        let places =
            serde_json::to_string(&entry.places).map_err(|error| ToSqlConversionFailure(error.into()))?;
        let inserted = insert.execute((
            tenant,
            kind,
            id,
            number,
            entry.status,
            entry.workflow_id.as_bytes(),
            entry.requester_id.as_bytes(),
            due_at,
            fingerprint,
            &entry.body,
            &places,
        ))?;
        let mut before = Vec::new();
        if inserted == 0 {
            before = places_of.query_row((tenant, kind, id), places_in)?;
            update.execute((tenant, kind, id, entry.status, due_at, fingerprint, &entry.body, &places))?;
        }
        for (who, is_awaited) in before.iter().filter(|place| !entry.places.contains(place)) {
            leave.execute((tenant, who, is_awaited, number))?;
        }
        for (who, is_awaited) in entry.places.iter().filter(|place| !before.contains(place)) {
            enter.execute((tenant, who, is_awaited, number, id))?;
        }
    }
    Ok(())
}

fn places_in(row: &Row<'_>) -> Result<Vec<(String, bool)>> {
    serde_json::from_str(&text(row)?).map_err(|error| FromSqlConversionFailure(0, Type::Text, error.into()))
}

pub(super) fn person(connection: &Connection, tenant_id: TenantId, id: AgentId) -> Result<Option<String>> {
    let sql = "SELECT person FROM approval_people WHERE tenant_id = ?1 AND person_id = ?2";
    let mut select = connection.prepare_cached(sql)?;
    select.query_row((tenant_id.as_bytes(), id.as_bytes()), text).optional()
}

pub(super) fn people(
    connection: &Connection,
    tenant_id: TenantId,
    after: &str,
    limit: usize,
) -> Result<Vec<String>> {
    let sql =
        "SELECT person FROM approval_people WHERE tenant_id = ?1 AND login > ?2 ORDER BY login LIMIT ?3";
    let mut select = connection.prepare_cached(sql)?;
    select.query_map((tenant_id.as_bytes(), after, signed(limit as u64)), text)?.collect()
}

pub(super) fn people_count(connection: &Connection, tenant_id: TenantId) -> Result<u64> {
    let sql = "SELECT count(*) FROM approval_people WHERE tenant_id = ?1";
    connection.query_row(sql, [tenant_id.as_bytes()], |row| unsigned(row, 0))
}

pub(super) fn delegators(connection: &Connection, tenant_id: TenantId, id: AgentId) -> Result<Vec<String>> {
    let sql = "SELECT person FROM approval_people INDEXED BY approval_people_by_delegate
         WHERE tenant_id = ?1 AND delegate_id = ?2 ORDER BY login";
    let mut select = connection.prepare_cached(sql)?;
    select.query_map((tenant_id.as_bytes(), id.as_bytes()), text)?.collect()
}

pub(super) fn add_session(
    connection: &Connection,
    token_hash: Hash,
    tenant_id: TenantId,
    id: AgentId,
    now: Timestamp,
    expires_at: Timestamp,
) -> Result<bool> {
    connection.execute("DELETE FROM approval_sessions WHERE expires_at <= ?1", [now.micros()])?;
    let sql =
        "INSERT INTO approval_sessions (token_hash, tenant_id, person_id, expires_at) VALUES (?1, ?2, ?3, ?4)
         ON CONFLICT DO NOTHING";
    let row = (token_hash.as_bytes(), tenant_id.as_bytes(), id.as_bytes(), expires_at.micros());
    Ok(connection.execute(sql, row)? == 1)
}

pub(super) fn session(
    connection: &Connection,
    token_hash: Hash,
    now: Timestamp,
) -> Result<Option<(TenantId, AgentId)>> {
    let sql = "SELECT tenant_id, person_id FROM approval_sessions WHERE token_hash = ?1 AND expires_at > ?2";
    let mut select = connection.prepare_cached(sql)?;
    let found = select.query_row((token_hash.as_bytes(), now.micros()), |row| {
        Ok((TenantId::from_bytes(fixed(row, 0)?), AgentId::from_bytes(fixed(row, 1)?)))
    });
    found.optional()
}

pub(super) fn end_sessions(
    connection: &Connection,
    tenant_id: TenantId,
    id: AgentId,
    token_hash: Option<Hash>,
) -> Result<()> {
    let sql = "DELETE FROM approval_sessions WHERE tenant_id = ?1 AND person_id = ?2
         AND (?3 IS NULL OR token_hash = ?3)";
    let token = token_hash.map(|hash| Value::Blob(hash.as_bytes().to_vec()));
    connection.execute(sql, (tenant_id.as_bytes(), id.as_bytes(), token)).map(drop)
}

pub(super) fn add_document(
    connection: &Connection,
    tenant_id: TenantId,
    sha256: Hash,
    content: &[u8],
) -> Result<()> {
    let sql = "INSERT INTO approval_documents (tenant_id, sha256, content) VALUES (?1, ?2, ?3)
         ON CONFLICT DO NOTHING";
    connection.execute(sql, (tenant_id.as_bytes(), sha256.as_bytes(), content)).map(drop)
}

pub(super) fn delete_document(connection: &Connection, tenant_id: TenantId, sha256: Hash) -> Result<()> {
    let sql = "DELETE FROM approval_documents WHERE tenant_id = ?1 AND sha256 = ?2";
    connection.execute(sql, (tenant_id.as_bytes(), sha256.as_bytes())).map(drop)
}

pub(super) fn document(
    connection: &Connection,
    tenant_id: TenantId,
    sha256: Hash,
) -> Result<Option<Vec<u8>>> {
    let sql = "SELECT content FROM approval_documents WHERE tenant_id = ?1 AND sha256 = ?2";
    let mut select = connection.prepare_cached(sql)?;
    select.query_row((tenant_id.as_bytes(), sha256.as_bytes()), |row| row.get(0)).optional()
}

pub(super) fn damaged_documents(
    connection: &Connection,
    of: Option<TenantId>,
    limit: usize,
) -> Result<Vec<(TenantId, Hash, Hash)>> {
    let sql = "SELECT tenant_id, sha256, content FROM approval_documents WHERE ?1 IS NULL OR tenant_id = ?1";
    let mut select = connection.prepare(sql)?;
    let rows = select.query_map([of.map(|tenant| blob(tenant.as_bytes()))], |row| {
        let content: Vec<u8> = row.get(2)?;
        let found = Hash::new(Sha256::digest(content).into());
        Ok((TenantId::from_bytes(fixed(row, 0)?), hash(row, 1)?, found))
    })?;
    let is_damaged = |row: &Result<(TenantId, Hash, Hash)>| !row.as_ref().is_ok_and(|row| row.1 == row.2);
    rows.filter(is_damaged).take(limit).collect()
}
