//! The tables of messages about approvals in SQLite: native statements, without a decision.
//!
//! Ids are blobs of 16 bytes, and times are microseconds since 1970.

use bowline_store::tables::sqlite::{fixed, signed, unsigned};
use bowline_types::{AgentId, TenantId, Timestamp};
use rusqlite::{Connection, OptionalExtension as _, Result, Row};

use super::{DigestRow, NEWS_MAX};

pub(super) fn sender(connection: &Connection, tenant_id: TenantId) -> Result<Option<(String, u64)>> {
    let sql = "SELECT sender, told_number FROM approval_senders WHERE tenant_id = ?1";
    let mut select = connection.prepare_cached(sql)?;
    select.query_row([tenant_id.as_bytes()], |row| Ok((row.get(0)?, unsigned(row, 1)?))).optional()
}

pub(super) fn put_sender(
    connection: &Connection,
    tenant_id: TenantId,
    sender: Option<&str>,
    head: u64,
) -> Result<()> {
    let tenant = tenant_id.as_bytes();
    let Some(sender) = sender else {
        for table in ["approval_senders", "approval_digests", "approval_news"] {
            connection.execute(&format!("DELETE FROM {table} WHERE tenant_id = ?1"), [tenant])?;
        }
        return Ok(());
    };
    let sql = "INSERT INTO approval_senders (tenant_id, sender, told_number) VALUES (?1, ?2, ?3)
         ON CONFLICT (tenant_id) DO UPDATE SET sender = excluded.sender";
    connection.execute(sql, (tenant, sender, signed(head))).map(drop)
}

pub(super) fn add_news(
    connection: &Connection,
    tenant_id: TenantId,
    to: u64,
    news: &[(u64, String)],
) -> Result<()> {
    let tenant = tenant_id.as_bytes();
    let mut mark =
        connection.prepare_cached("UPDATE approval_senders SET told_number = ?2 WHERE tenant_id = ?1")?;
    // An organization that has ended its messages meanwhile has no news.
    if mark.execute((tenant, signed(to)))? == 0 || news.is_empty() {
        return Ok(());
    }
    let mut insert = connection.prepare_cached(
        "INSERT INTO approval_news (tenant_id, number, news) VALUES (?1, ?2, ?3) ON CONFLICT DO NOTHING",
    )?;
    for (number, text) in news {
        insert.execute((tenant, signed(*number), text))?;
    }
    let mut forget = connection.prepare_cached(
        "DELETE FROM approval_news WHERE tenant_id = ?1 AND number <= (
             SELECT number FROM approval_news WHERE tenant_id = ?1 ORDER BY number DESC LIMIT 1 OFFSET ?2)",
    )?;
    forget.execute((tenant, signed(NEWS_MAX))).map(drop)
}

pub(super) fn tenants_with_news(connection: &Connection, limit: usize) -> Result<Vec<TenantId>> {
    let mut select = connection.prepare_cached("SELECT DISTINCT tenant_id FROM approval_news LIMIT ?1")?;
    let tenants = select.query_map([signed(limit as u64)], |row| Ok(TenantId::from_bytes(fixed(row, 0)?)))?;
    tenants.collect()
}

pub(super) fn news(connection: &Connection, tenant_id: TenantId, limit: usize) -> Result<Vec<(u64, String)>> {
    let sql = "SELECT number, news FROM approval_news WHERE tenant_id = ?1 ORDER BY number LIMIT ?2";
    let mut select = connection.prepare_cached(sql)?;
    let found = (tenant_id.as_bytes(), signed(limit as u64));
    select.query_map(found, |row| Ok((unsigned(row, 0)?, row.get(1)?)))?.collect()
}

/// A row of the columns `tenant_id, person_id, digest, due_at`.
fn digest(row: &Row<'_>) -> Result<DigestRow> {
    Ok(DigestRow {
        tenant_id: TenantId::from_bytes(fixed(row, 0)?),
        person_id: AgentId::from_bytes(fixed(row, 1)?),
        digest: row.get(2)?,
        due_at: row.get::<_, Option<i64>>(3)?.map(Timestamp::from_micros),
    })
}

pub(super) fn digests(connection: &Connection, tenant_id: TenantId) -> Result<Vec<DigestRow>> {
    let sql = "SELECT tenant_id, person_id, digest, due_at FROM approval_digests WHERE tenant_id = ?1";
    let mut select = connection.prepare_cached(sql)?;
    select.query_map([tenant_id.as_bytes()], digest)?.collect()
}

pub(super) fn due(connection: &Connection, now: Timestamp, limit: usize) -> Result<Vec<DigestRow>> {
    let sql = "SELECT tenant_id, person_id, digest, due_at FROM approval_digests
         WHERE due_at <= ?1 ORDER BY due_at LIMIT ?2";
    let mut select = connection.prepare_cached(sql)?;
    select.query_map((now.micros(), signed(limit as u64)), digest)?.collect()
}

pub(super) fn put_digests(
    connection: &Connection,
    digests: &[DigestRow],
    told: Option<(TenantId, u64)>,
) -> Result<()> {
    let mut upsert = connection.prepare_cached(
        "INSERT INTO approval_digests (person_id, tenant_id, digest, due_at) VALUES (?1, ?2, ?3, ?4)
         ON CONFLICT (person_id) DO UPDATE SET digest = excluded.digest, due_at = excluded.due_at",
    )?;
    for DigestRow { tenant_id, person_id, digest, due_at } in digests {
        let due = due_at.map(Timestamp::micros);
        upsert.execute((person_id.as_bytes(), tenant_id.as_bytes(), digest, due))?;
    }
    if let Some((tenant_id, to)) = told {
        let sql = "DELETE FROM approval_news WHERE tenant_id = ?1 AND number <= ?2";
        connection.execute(sql, (tenant_id.as_bytes(), signed(to)))?;
    }
    Ok(())
}

pub(super) fn person(connection: &Connection, id: AgentId) -> Result<Option<(TenantId, String)>> {
    let sql = "SELECT tenant_id, person FROM approval_people WHERE person_id = ?1 LIMIT 1";
    let mut select = connection.prepare_cached(sql)?;
    let found =
        select.query_row([id.as_bytes()], |row| Ok((TenantId::from_bytes(fixed(row, 0)?), row.get(1)?)));
    found.optional()
}

pub(super) fn receivers(connection: &Connection) -> Result<u64> {
    let sql = "SELECT count(*) FROM approval_people WHERE json_extract(person, '$.mailbox') IS NOT NULL";
    connection.query_row(sql, [], |row| unsigned(row, 0))
}
