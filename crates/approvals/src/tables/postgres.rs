//! The tables of approvals in PostgreSQL: native statements, without a decision.
//!
//! Reads use the pool, writes the connection of a transaction.

use bowline_store::tables::postgres::{Pool, hash, moment, signed, unsigned};
use bowline_types::{AgentId, TenantId, Timestamp};
use bowline_ves::Hash;
use sha2::{Digest as _, Sha256};
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, PgConnection, Result, Row as _};
use uuid::Uuid;

use super::{Due, Entry, EntryKind, Listing, Staffing, Timers};

/// The rows that a listing asks for, without those of certain readers.
const LISTED: &str = "SELECT body FROM approval_entries WHERE tenant_id = $1 AND kind = $2
     AND ($3::text IS NULL OR status = $3) AND ($4::uuid IS NULL OR workflow_id = $4)
     AND ($5::uuid IS NULL OR requester_id = $5)
     AND ($6::text IS NULL OR (status <> 'DRAFT' AND entry_id IN (
         SELECT entry_id FROM approval_places WHERE tenant_id = $1 AND who = $6 AND is_awaited)))
     AND ($7::text IS NULL OR entry_id IN (
         SELECT entry_id FROM approval_places WHERE tenant_id = $1 AND who = $7 AND NOT is_awaited))
     AND (NOT $8 OR fingerprint IS NOT NULL)
     AND first_number < $11 AND (NOT $12 OR status IN ('PENDING_APPROVAL', 'ESCALATED'))";

/// Only those of certain readers.
const OF_READERS: &str = "AND entry_id IN (SELECT entry_id FROM approval_places WHERE tenant_id = $1
     AND is_awaited = $13 AND who = ANY($14))";

const IN_ORDER: &str = "ORDER BY first_number DESC LIMIT $9 OFFSET $10";

/// A page of the readers' entries, merged from each reader's newest ones.
const NEWEST: &str =
    "SELECT body FROM approval_entries WHERE tenant_id = $1 AND kind = $2 AND first_number = ANY(ARRAY(
         SELECT DISTINCT newest.first_number FROM unnest($3::text[]) AS reader (name) CROSS JOIN LATERAL (
             SELECT place.first_number FROM approval_places AS place
             WHERE place.tenant_id = $1 AND place.who = reader.name AND place.is_awaited = $4
             AND place.first_number < $8 ORDER BY place.first_number DESC LIMIT $7
         ) AS newest
         ORDER BY newest.first_number DESC LIMIT $5 OFFSET $6))
     ORDER BY first_number DESC";

/// Documents that are read at a time: each may have megabytes.
const DOCUMENTS_AT_ONCE: i64 = 8;

pub(super) async fn body(
    pool: &Pool,
    tenant_id: TenantId,
    kind: EntryKind,
    id: Uuid,
) -> Result<Option<String>> {
    let select = sqlx::query_scalar(
        "SELECT body FROM approval_entries WHERE tenant_id = $1 AND kind = $2 AND entry_id = $3",
    );
    select.bind(tenant_id.uuid()).bind(kind as i64).bind(id).fetch_optional(pool).await
}

pub(super) async fn bodies(
    pool: &Pool,
    tenant_id: TenantId,
    kind: EntryKind,
    ids: &[Uuid],
) -> Result<Vec<String>> {
    let select = sqlx::query_scalar(
        "SELECT body FROM approval_entries WHERE tenant_id = $1 AND kind = $2 AND entry_id = ANY($3)",
    );
    select.bind(tenant_id.uuid()).bind(kind as i64).bind(ids.to_vec()).fetch_all(pool).await
}

pub(super) async fn of_fingerprint(
    pool: &Pool,
    tenant_id: TenantId,
    fingerprint: Hash,
) -> Result<Option<Uuid>> {
    let select = sqlx::query_scalar(
        "SELECT entry_id FROM approval_entries WHERE tenant_id = $1 AND fingerprint = $2 LIMIT 1",
    );
    select.bind(tenant_id.uuid()).bind(fingerprint.as_bytes().to_vec()).fetch_optional(pool).await
}

pub(super) async fn counts(
    pool: &Pool,
    tenant_id: TenantId,
    readers: Option<&[String]>,
) -> Result<Vec<(String, u64)>> {
    let select = sqlx::query(
        "SELECT status, count(*) AS count FROM approval_entries WHERE tenant_id = $1 AND kind = 1
         AND ($2::text[] IS NULL OR first_number IN (SELECT first_number FROM approval_places
             WHERE tenant_id = $1 AND NOT is_awaited AND who = ANY($2)))
         GROUP BY status",
    );
    let select = select.bind(tenant_id.uuid()).bind(readers.map(<[String]>::to_vec));
    let rows = select.fetch_all(pool).await?;
    rows.iter().map(|row| Ok((row.try_get("status")?, unsigned(row, "count")?))).collect()
}

pub(super) async fn list(
    pool: &Pool,
    tenant_id: TenantId,
    kind: EntryKind,
    listing: &Listing,
) -> Result<Vec<String>> {
    let (limit, offset) = (signed(listing.limit as u64), signed(listing.offset));
    if let Some((who, is_awaited)) = listing.of_readers_alone() {
        let select = sqlx::query_scalar(NEWEST).bind(tenant_id.uuid()).bind(kind as i64);
        let select = select.bind(who.to_vec()).bind(is_awaited).bind(limit).bind(offset);
        return select.bind(limit.saturating_add(offset)).bind(listing.upper_bound()).fetch_all(pool).await;
    }
    let Listing { status, workflow_id, requester_id, assignee, party, is_ended, who, .. } = listing;
    let readers = if who.is_some() { OF_READERS } else { "" };
    let select = sqlx::query_scalar(AssertSqlSafe(format!("{LISTED} {readers} {IN_ORDER}")));
    let select = select.bind(tenant_id.uuid()).bind(kind as i64).bind(status.clone()).bind(*workflow_id);
    let select = select.bind(requester_id.map(AgentId::uuid)).bind(assignee.clone());
    let select = select.bind(party.clone()).bind(*is_ended).bind(limit).bind(offset);
    let select = select.bind(listing.upper_bound()).bind(listing.is_pending);
    match who {
        None => select.fetch_all(pool).await,
        Some((who, is_awaited)) => select.bind(*is_awaited).bind(who.clone()).fetch_all(pool).await,
    }
}

pub(super) async fn due(
    pool: &Pool,
    is_approved: bool,
    now: Timestamp,
    after: Due,
    limit: usize,
) -> Result<Vec<Due>> {
    let select = sqlx::query(
        "SELECT due_at, tenant_id, entry_id FROM approval_entries
         WHERE due_at <= $1 AND (status = 'APPROVED') = $2 AND (due_at, tenant_id, entry_id) > ($3, $4, $5)
         ORDER BY due_at, tenant_id, entry_id LIMIT $6",
    );
    let select = select.bind(now.to_chrono()).bind(is_approved).bind(after.at.to_chrono());
    let select = select.bind(after.tenant_id.uuid()).bind(after.id).bind(signed(limit as u64));
    let rows = select.fetch_all(pool).await?;
    let due = |row: &PgRow| {
        let tenant_id = TenantId::new(row.try_get("tenant_id")?);
        Ok(Due { at: moment(row, "due_at")?, tenant_id, id: row.try_get("entry_id")? })
    };
    rows.iter().map(due).collect()
}

pub(super) async fn timers(connection: &mut PgConnection, missed_before: Timestamp) -> Result<Timers> {
    let select = sqlx::query(
        "SELECT count(*) AS waiting, count(*) FILTER (WHERE due_at < $1) AS missed
         FROM approval_entries WHERE due_at IS NOT NULL AND status <> 'APPROVED'",
    );
    let row = select.bind(missed_before.to_chrono()).fetch_one(&mut *connection).await?;
    let (waiting, missed) = (unsigned(&row, "waiting")?, unsigned(&row, "missed")?);
    Ok(Timers { waiting, missed })
}

pub(super) async fn staffing(connection: &mut PgConnection) -> Result<Staffing> {
    let select =
        sqlx::query("SELECT tenant_id, body FROM approval_entries WHERE kind = 0 AND status = 'PUBLISHED'");
    let workflows = select.fetch_all(&mut *connection).await?;
    let workflow = |row: &PgRow| Ok((TenantId::new(row.try_get("tenant_id")?), row.try_get("body")?));
    let select = sqlx::query(
        "SELECT tenant_id, login, (person::jsonb->'roles')::text AS roles FROM approval_people
         WHERE (person::jsonb->>'is_active')::boolean",
    );
    let people = select.fetch_all(connection).await?;
    let person = |row: &PgRow| {
        Ok((TenantId::new(row.try_get("tenant_id")?), row.try_get("login")?, row.try_get("roles")?))
    };
    Ok(Staffing {
        workflows: workflows.iter().map(workflow).collect::<Result<_>>()?,
        people: people.iter().map(person).collect::<Result<_>>()?,
    })
}

/// One column of rows.
fn column<'e, T>(entries: &'e [Entry], value: impl Fn(&'e Entry) -> T) -> Vec<T> {
    entries.iter().map(value).collect()
}

/// Writes all rows by three statements, since each is a round trip to the server.
pub(super) async fn put(connection: &mut PgConnection, tenant_id: TenantId, entries: &[Entry]) -> Result<()> {
    if entries.is_empty() {
        return Ok(());
    }
    let tenant = tenant_id.uuid();
    let upsert = sqlx::query(
        "INSERT INTO approval_entries
         (tenant_id, kind, entry_id, first_number, status, workflow_id, requester_id, due_at, fingerprint, body)
         SELECT $1, * FROM unnest($2::bigint[], $3::uuid[], $4::bigint[], $5::text[], $6::uuid[], $7::uuid[],
             $8::timestamptz[], $9::bytea[], $10::text[])
         ON CONFLICT (tenant_id, kind, entry_id) DO UPDATE SET status = excluded.status, due_at = excluded.due_at,
             fingerprint = excluded.fingerprint, body = excluded.body",
    );
    let upsert = upsert.bind(tenant).bind(column(entries, |entry| entry.kind as i64));
    let upsert = upsert.bind(column(entries, |entry| entry.id));
    let upsert = upsert.bind(column(entries, |entry| signed(entry.first_number)));
    let upsert = upsert.bind(column(entries, |entry| entry.status));
    let upsert = upsert.bind(column(entries, |entry| entry.workflow_id));
    let upsert = upsert.bind(column(entries, |entry| entry.requester_id.uuid()));
    let upsert = upsert.bind(column(entries, |entry| entry.due_at.map(Timestamp::to_chrono)));
    let fingerprints = column(entries, |entry| entry.fingerprint.map(|hash| hash.as_bytes().to_vec()));
    let upsert = upsert.bind(fingerprints).bind(column(entries, |entry| entry.body.as_str()));
    upsert.execute(&mut *connection).await?;

    let leave = sqlx::query("DELETE FROM approval_places WHERE tenant_id = $1 AND entry_id = ANY($2)");
    leave.bind(tenant).bind(column(entries, |entry| entry.id)).execute(&mut *connection).await?;
    let places = || entries.iter().flat_map(|entry| entry.places.iter().map(move |place| (entry, place)));
    let enter = sqlx::query(
        "INSERT INTO approval_places (tenant_id, entry_id, first_number, who, is_awaited)
         SELECT $1, * FROM unnest($2::uuid[], $3::bigint[], $4::text[], $5::boolean[])",
    );
    let enter = enter.bind(tenant).bind(places().map(|(entry, _)| entry.id).collect::<Vec<_>>());
    let enter = enter.bind(places().map(|(entry, _)| signed(entry.first_number)).collect::<Vec<_>>());
    let enter = enter.bind(places().map(|(_, (who, _))| who.as_str()).collect::<Vec<_>>());
    let enter = enter.bind(places().map(|(_, (_, is_awaited))| *is_awaited).collect::<Vec<_>>());
    enter.execute(connection).await.map(drop)
}

pub(super) async fn person(pool: &Pool, tenant_id: TenantId, id: AgentId) -> Result<Option<String>> {
    let select =
        sqlx::query_scalar("SELECT person FROM approval_people WHERE tenant_id = $1 AND person_id = $2");
    select.bind(tenant_id.uuid()).bind(id.uuid()).fetch_optional(pool).await
}

pub(super) async fn people(
    pool: &Pool,
    tenant_id: TenantId,
    after: &str,
    limit: usize,
) -> Result<Vec<String>> {
    let select = sqlx::query_scalar(
        "SELECT person FROM approval_people WHERE tenant_id = $1 AND login > $2 ORDER BY login LIMIT $3",
    );
    select.bind(tenant_id.uuid()).bind(after).bind(signed(limit as u64)).fetch_all(pool).await
}

pub(super) async fn people_count(pool: &Pool, tenant_id: TenantId) -> Result<u64> {
    let select = sqlx::query("SELECT count(*) AS people FROM approval_people WHERE tenant_id = $1");
    unsigned(&select.bind(tenant_id.uuid()).fetch_one(pool).await?, "people")
}

pub(super) async fn delegators(pool: &Pool, tenant_id: TenantId, id: AgentId) -> Result<Vec<String>> {
    let select = sqlx::query_scalar(
        "SELECT person FROM approval_people WHERE tenant_id = $1 AND delegate_id = $2 ORDER BY login",
    );
    select.bind(tenant_id.uuid()).bind(id.uuid()).fetch_all(pool).await
}

pub(super) async fn add_session(
    connection: &mut PgConnection,
    token_hash: Hash,
    tenant_id: TenantId,
    id: AgentId,
    now: Timestamp,
    expires_at: Timestamp,
) -> Result<bool> {
    let forget = sqlx::query("DELETE FROM approval_sessions WHERE expires_at <= $1");
    forget.bind(now.to_chrono()).execute(&mut *connection).await?;
    let insert = sqlx::query(
        "INSERT INTO approval_sessions (token_hash, tenant_id, person_id, expires_at) VALUES ($1, $2, $3, $4)
         ON CONFLICT DO NOTHING",
    );
    let insert = insert.bind(token_hash.as_bytes().to_vec()).bind(tenant_id.uuid()).bind(id.uuid());
    Ok(insert.bind(expires_at.to_chrono()).execute(connection).await?.rows_affected() == 1)
}

pub(super) async fn session(
    pool: &Pool,
    token_hash: Hash,
    now: Timestamp,
) -> Result<Option<(TenantId, AgentId)>> {
    let select = sqlx::query(
        "SELECT tenant_id, person_id FROM approval_sessions WHERE token_hash = $1 AND expires_at > $2",
    );
    let select = select.bind(token_hash.as_bytes().to_vec()).bind(now.to_chrono());
    let Some(row) = select.fetch_optional(pool).await? else { return Ok(None) };
    Ok(Some((TenantId::new(row.try_get("tenant_id")?), AgentId::new(row.try_get("person_id")?))))
}

pub(super) async fn end_sessions(
    connection: &mut PgConnection,
    tenant_id: TenantId,
    id: AgentId,
    token_hash: Option<Hash>,
) -> Result<()> {
    let delete = sqlx::query(
        "DELETE FROM approval_sessions WHERE tenant_id = $1 AND person_id = $2
         AND ($3::bytea IS NULL OR token_hash = $3)",
    );
    let token = token_hash.map(|hash| hash.as_bytes().to_vec());
    delete.bind(tenant_id.uuid()).bind(id.uuid()).bind(token).execute(connection).await.map(drop)
}

pub(super) async fn add_document(
    connection: &mut PgConnection,
    tenant_id: TenantId,
    sha256: Hash,
    content: &[u8],
) -> Result<()> {
    let insert = sqlx::query(
        "INSERT INTO approval_documents (tenant_id, sha256, content) VALUES ($1, $2, $3)
         ON CONFLICT DO NOTHING",
    );
    let insert = insert.bind(tenant_id.uuid()).bind(sha256.as_bytes().to_vec()).bind(content);
    insert.execute(connection).await.map(drop)
}

pub(super) async fn delete_document(
    connection: &mut PgConnection,
    tenant_id: TenantId,
    sha256: Hash,
) -> Result<()> {
    let delete = sqlx::query("DELETE FROM approval_documents WHERE tenant_id = $1 AND sha256 = $2");
    delete.bind(tenant_id.uuid()).bind(sha256.as_bytes().to_vec()).execute(connection).await.map(drop)
}

pub(super) async fn document(pool: &Pool, tenant_id: TenantId, sha256: Hash) -> Result<Option<Vec<u8>>> {
    let select =
        sqlx::query_scalar("SELECT content FROM approval_documents WHERE tenant_id = $1 AND sha256 = $2");
    select.bind(tenant_id.uuid()).bind(sha256.as_bytes().to_vec()).fetch_optional(pool).await
}

pub(super) async fn damaged_documents(
    connection: &mut PgConnection,
    of: Option<TenantId>,
    limit: usize,
) -> Result<Vec<(TenantId, Hash, Hash)>> {
    let mut damaged = Vec::new();
    let mut after: (Uuid, Vec<u8>) = (Uuid::nil(), Vec::new());
    while damaged.len() < limit {
        let select = sqlx::query(
            "SELECT tenant_id, sha256, content FROM approval_documents
             WHERE ($1::uuid IS NULL OR tenant_id = $1) AND (tenant_id, sha256) > ($2, $3)
             ORDER BY tenant_id, sha256 LIMIT $4",
        );
        let select = select.bind(of.map(TenantId::uuid)).bind(after.0).bind(after.1.clone());
        let rows = select.bind(DOCUMENTS_AT_ONCE).fetch_all(&mut *connection).await?;
        let Some(last) = rows.last() else { break };
        after = (last.try_get("tenant_id")?, last.try_get("sha256")?);
        for row in &rows {
            let content: &[u8] = row.try_get("content")?;
            let (kept, found) = (hash(row, "sha256")?, Hash::new(Sha256::digest(content).into()));
            if kept != found {
                damaged.push((TenantId::new(row.try_get("tenant_id")?), kept, found));
            }
        }
    }
    damaged.truncate(limit);
    Ok(damaged)
}
