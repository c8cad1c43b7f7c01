//! The statements on people in SQLite.
//!
//! IDs are blobs of 16 bytes.

use bowline_store::tables::sqlite::{fixed, signed};
use bowline_types::{AgentId, TenantId};
use rusqlite::{Connection, Result};

use super::PersonRow;
use crate::tables::sqlite::end_sessions;

pub(super) fn organizations(connection: &Connection) -> Result<Vec<TenantId>> {
    let sql = "WITH RECURSIVE found (id) AS (
             SELECT (SELECT tenant_id FROM approval_people ORDER BY tenant_id LIMIT 1)
             UNION ALL
             SELECT (SELECT tenant_id FROM approval_people WHERE tenant_id > found.id ORDER BY tenant_id LIMIT 1)
             FROM found WHERE id IS NOT NULL)
         SELECT id FROM found WHERE id IS NOT NULL";
    let mut select = connection.prepare_cached(sql)?;
    select.query_map([], |row| fixed(row, 0).map(TenantId::from_bytes))?.collect()
}

pub(super) fn by_login(
    connection: &Connection,
    tenants: &[TenantId],
    [first, second, third]: &[String; 3],
) -> Result<Vec<(TenantId, String)>> {
    let sql = "SELECT person FROM approval_people INDEXED BY approval_people_by_login
         WHERE tenant_id = ?1 AND login IN (?2, ?3, ?4)";
    let mut select = connection.prepare_cached(sql)?;
    let mut found = Vec::new();
    for tenant_id in tenants {
        for person in select.query_map((tenant_id.as_bytes(), first, second, third), |row| row.get(0))? {
            found.push((*tenant_id, person?));
        }
    }
    Ok(found)
}

pub(super) fn similar_logins(connection: &Connection, tenant_id: TenantId, key: &str) -> Result<Vec<String>> {
    let sql =
        "SELECT login FROM approval_people WHERE tenant_id = ?1 AND (login = ?2 OR login GLOB '*[^ -~]*')";
    let mut select = connection.prepare_cached(sql)?;
    select.query_map((tenant_id.as_bytes(), key), |row| row.get(0))?.collect()
}

pub(super) fn page(
    connection: &Connection,
    tenant_id: TenantId,
    (key, id): (&str, AgentId),
    limit: usize,
) -> Result<Vec<String>> {
    let sql = "SELECT person FROM (
             SELECT person, person_id,
                 coalesce(CASE WHEN login LIKE 'openid:%' THEN person ->> 'original_login' END, login) AS sort_key
             FROM approval_people WHERE tenant_id = ?1) AS people
         WHERE (sort_key, person_id) > (?2, ?3) ORDER BY sort_key, person_id LIMIT ?4";
    let mut select = connection.prepare_cached(sql)?;
    select
        .query_map((tenant_id.as_bytes(), key, id.as_bytes(), signed(limit as u64)), |row| row.get(0))?
        .collect()
}

pub(super) fn save(connection: &Connection, row: &PersonRow) -> Result<bool> {
    let sql = "INSERT INTO approval_people (tenant_id, person_id, login, delegate_id, person) VALUES (?1, ?2, ?3, ?4, ?5)
         ON CONFLICT (tenant_id, person_id) DO UPDATE SET login = ?3, delegate_id = ?4, person = ?5
         WHERE approval_people.person = ?6";
    let delegate = row.delegate_id.as_ref().map(AgentId::as_bytes);
    let values =
        (row.tenant_id.as_bytes(), row.id.as_bytes(), &row.login, delegate, &row.json, &row.previous_json);
    let is_saved = connection.execute(sql, values)? == 1;
    if is_saved && row.ends_sessions {
        end_sessions(connection, row.tenant_id, row.id, None)?;
    }
    Ok(is_saved)
}

pub(super) fn end_sessions_except(connection: &Connection, id: AgentId) -> Result<()> {
    connection.execute("DELETE FROM approval_sessions WHERE person_id <> ?1", [id.as_bytes()]).map(drop)
}
