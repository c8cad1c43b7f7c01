//! The statements on people in PostgreSQL.
//!
//! Reads use the pool; writes use the connection of a transaction.

use bowline_store::tables::postgres::{Pool, signed};
use bowline_types::{AgentId, TenantId};
use sqlx::{PgConnection, Result};
use uuid::Uuid;

use super::PersonRow;
use crate::tables::postgres::end_sessions;

pub(super) async fn organizations(pool: &Pool) -> Result<Vec<TenantId>> {
    let sql = "WITH RECURSIVE found (id) AS (
             SELECT (SELECT tenant_id FROM approval_people ORDER BY tenant_id LIMIT 1)
             UNION ALL
             SELECT (SELECT tenant_id FROM approval_people WHERE tenant_id > found.id ORDER BY tenant_id LIMIT 1)
             FROM found WHERE id IS NOT NULL)
         SELECT id FROM found WHERE id IS NOT NULL";
    let ids: Vec<Uuid> = sqlx::query_scalar(sql).fetch_all(pool).await?;
    Ok(ids.into_iter().map(TenantId::new).collect())
}

pub(super) async fn by_login(
    pool: &Pool,
    tenants: &[TenantId],
    spellings: &[String; 3],
) -> Result<Vec<(TenantId, String)>> {
    let sql = "SELECT tenant_id, person FROM approval_people WHERE tenant_id = ANY($1) AND login = ANY($2)";
    let tenants: Vec<Uuid> = tenants.iter().map(|id| id.uuid()).collect();
    let rows: Vec<(Uuid, String)> =
        sqlx::query_as(sql).bind(tenants).bind(spellings.as_slice()).fetch_all(pool).await?;
    Ok(rows.into_iter().map(|(id, person)| (TenantId::new(id), person)).collect())
}

pub(super) async fn similar_logins(pool: &Pool, tenant_id: TenantId, key: &str) -> Result<Vec<String>> {
    let sql = "SELECT login FROM approval_people WHERE tenant_id = $1 AND (login = $2 OR login ~ '[^ -~]')";
    sqlx::query_scalar(sql).bind(tenant_id.uuid()).bind(key).fetch_all(pool).await
}

pub(super) async fn page(
    pool: &Pool,
    tenant_id: TenantId,
    (key, id): (&str, AgentId),
    limit: usize,
) -> Result<Vec<String>> {
    let sql = "SELECT person FROM (
             SELECT person, person_id,
                 coalesce(CASE WHEN login LIKE 'openid:%' THEN person::json ->> 'original_login' END, login) AS sort_key
             FROM approval_people WHERE tenant_id = $1) AS people
         WHERE (sort_key, person_id) > ($2, $3) ORDER BY sort_key, person_id LIMIT $4";
    let select = sqlx::query_scalar(sql).bind(tenant_id.uuid()).bind(key).bind(id.uuid());
    select.bind(signed(limit as u64)).fetch_all(pool).await
}

pub(super) async fn save(connection: &mut PgConnection, row: &PersonRow) -> Result<bool> {
    let sql = "INSERT INTO approval_people (tenant_id, person_id, login, delegate_id, person) VALUES ($1, $2, $3, $4, $5)
         ON CONFLICT (tenant_id, person_id) DO UPDATE SET login = $3, delegate_id = $4, person = $5
         WHERE approval_people.person = $6";
    let upsert = sqlx::query(sql).bind(row.tenant_id.uuid()).bind(row.id.uuid()).bind(&row.login);
    let upsert = upsert.bind(row.delegate_id.map(AgentId::uuid)).bind(&row.json).bind(&row.previous_json);
    let is_saved = upsert.execute(&mut *connection).await?.rows_affected() == 1;
    if is_saved && row.ends_sessions {
        end_sessions(connection, row.tenant_id, row.id, None).await?;
    }
    Ok(is_saved)
}

pub(super) async fn end_sessions_except(connection: &mut PgConnection, id: AgentId) -> Result<()> {
    sqlx::query("DELETE FROM approval_sessions WHERE person_id <> $1")
        .bind(id.uuid())
        .execute(connection)
        .await
        .map(drop)
}
