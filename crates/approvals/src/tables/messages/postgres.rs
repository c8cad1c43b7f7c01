//! The tables of messages about approvals in PostgreSQL: native statements, without a decision.
//!
//! Reads use the pool, writes the connection of a transaction.

use bowline_store::tables::postgres::{Pool, moment, signed, unsigned};
use bowline_types::{AgentId, TenantId, Timestamp};
use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Result, Row as _};
use uuid::Uuid;

use super::{DigestRow, NEWS_MAX};

pub(super) async fn sender(pool: &Pool, tenant_id: TenantId) -> Result<Option<(String, u64)>> {
    let select = sqlx::query("SELECT sender, told_number FROM approval_senders WHERE tenant_id = $1");
    let row = select.bind(tenant_id.uuid()).fetch_optional(pool).await?;
    row.map(|row| Ok((row.try_get("sender")?, unsigned(&row, "told_number")?))).transpose()
}

pub(super) async fn put_sender(
    connection: &mut PgConnection,
    tenant_id: TenantId,
    sender: Option<&str>,
    head: u64,
) -> Result<()> {
    let Some(sender) = sender else {
        for delete in [
            "DELETE FROM approval_senders WHERE tenant_id = $1",
            "DELETE FROM approval_digests WHERE tenant_id = $1",
            "DELETE FROM approval_news WHERE tenant_id = $1",
        ] {
            sqlx::query(delete).bind(tenant_id.uuid()).execute(&mut *connection).await?;
        }
        return Ok(());
    };
    let upsert = sqlx::query(
        "INSERT INTO approval_senders (tenant_id, sender, told_number) VALUES ($1, $2, $3)
         ON CONFLICT (tenant_id) DO UPDATE SET sender = excluded.sender",
    );
    upsert.bind(tenant_id.uuid()).bind(sender).bind(signed(head)).execute(connection).await.map(drop)
}

pub(super) async fn add_news(
    connection: &mut PgConnection,
    tenant_id: TenantId,
    to: u64,
    news: &[(u64, String)],
) -> Result<()> {
    let mark = sqlx::query("UPDATE approval_senders SET told_number = $2 WHERE tenant_id = $1");
    let marked = mark.bind(tenant_id.uuid()).bind(signed(to)).execute(&mut *connection).await?;
    // An organization that has ended its messages meanwhile has no news.
    if marked.rows_affected() == 0 || news.is_empty() {
        return Ok(());
    }
    let insert = sqlx::query(
        "INSERT INTO approval_news (tenant_id, number, news)
         SELECT $1, * FROM unnest($2::bigint[], $3::text[]) ON CONFLICT DO NOTHING",
    );
    let numbers: Vec<i64> = news.iter().map(|(number, _)| signed(*number)).collect();
    let texts: Vec<&str> = news.iter().map(|(_, text)| text.as_str()).collect();
    insert.bind(tenant_id.uuid()).bind(numbers).bind(texts).execute(&mut *connection).await?;
    let forget = sqlx::query(
        "DELETE FROM approval_news WHERE tenant_id = $1 AND number <= (
             SELECT number FROM approval_news WHERE tenant_id = $1 ORDER BY number DESC LIMIT 1 OFFSET $2)",
    );
    forget.bind(tenant_id.uuid()).bind(signed(NEWS_MAX)).execute(connection).await.map(drop)
}

pub(super) async fn tenants_with_news(pool: &Pool, limit: usize) -> Result<Vec<TenantId>> {
    let select = sqlx::query_scalar::<_, Uuid>("SELECT DISTINCT tenant_id FROM approval_news LIMIT $1");
    let tenants = select.bind(signed(limit as u64)).fetch_all(pool).await?;
    Ok(tenants.into_iter().map(TenantId::new).collect())
}

pub(super) async fn news(pool: &Pool, tenant_id: TenantId, limit: usize) -> Result<Vec<(u64, String)>> {
    let select =
        sqlx::query("SELECT number, news FROM approval_news WHERE tenant_id = $1 ORDER BY number LIMIT $2");
    let rows = select.bind(tenant_id.uuid()).bind(signed(limit as u64)).fetch_all(pool).await?;
    rows.iter().map(|row| Ok((unsigned(row, "number")?, row.try_get("news")?))).collect()
}

/// A row of the columns `tenant_id, person_id, digest, due_at, is_due`.
fn digest(row: &PgRow) -> Result<DigestRow> {
    let is_due: bool = row.try_get("is_due")?;
    Ok(DigestRow {
        tenant_id: TenantId::new(row.try_get("tenant_id")?),
        person_id: AgentId::new(row.try_get("person_id")?),
        digest: row.try_get("digest")?,
        due_at: is_due.then(|| moment(row, "due_at")).transpose()?,
    })
}

pub(super) async fn digests(pool: &Pool, tenant_id: TenantId) -> Result<Vec<DigestRow>> {
    let select = sqlx::query(
        "SELECT tenant_id, person_id, digest, due_at, due_at IS NOT NULL AS is_due FROM approval_digests
         WHERE tenant_id = $1",
    );
    select.bind(tenant_id.uuid()).fetch_all(pool).await?.iter().map(digest).collect()
}

pub(super) async fn due(pool: &Pool, now: Timestamp, limit: usize) -> Result<Vec<DigestRow>> {
    let select = sqlx::query(
        "SELECT tenant_id, person_id, digest, due_at, true AS is_due FROM approval_digests
         WHERE due_at <= $1 ORDER BY due_at LIMIT $2",
    );
    let select = select.bind(now.to_chrono()).bind(signed(limit as u64));
    select.fetch_all(pool).await?.iter().map(digest).collect()
}

pub(super) async fn put_digests(
    connection: &mut PgConnection,
    digests: &[DigestRow],
    told: Option<(TenantId, u64)>,
) -> Result<()> {
    let upsert = sqlx::query(
        "INSERT INTO approval_digests (person_id, tenant_id, digest, due_at)
         SELECT * FROM unnest($1::uuid[], $2::uuid[], $3::text[], $4::timestamptz[])
         ON CONFLICT (person_id) DO UPDATE SET digest = excluded.digest, due_at = excluded.due_at",
    );
    let upsert = upsert.bind(digests.iter().map(|row| row.person_id.uuid()).collect::<Vec<_>>());
    let upsert = upsert.bind(digests.iter().map(|row| row.tenant_id.uuid()).collect::<Vec<_>>());
    let upsert = upsert.bind(digests.iter().map(|row| row.digest.as_str()).collect::<Vec<_>>());
    let due = digests.iter().map(|row| row.due_at.map(Timestamp::to_chrono));
    upsert.bind(due.collect::<Vec<_>>()).execute(&mut *connection).await?;
    if let Some((tenant_id, to)) = told {
        let forget = sqlx::query("DELETE FROM approval_news WHERE tenant_id = $1 AND number <= $2");
        forget.bind(tenant_id.uuid()).bind(signed(to)).execute(connection).await?;
    }
    Ok(())
}

pub(super) async fn person(pool: &Pool, id: AgentId) -> Result<Option<(TenantId, String)>> {
    let select = sqlx::query("SELECT tenant_id, person FROM approval_people WHERE person_id = $1 LIMIT 1");
    let row = select.bind(id.uuid()).fetch_optional(pool).await?;
    row.map(|row| Ok((TenantId::new(row.try_get("tenant_id")?), row.try_get("person")?))).transpose()
}

pub(super) async fn receivers(connection: &mut PgConnection) -> Result<u64> {
    let select = sqlx::query(
        "SELECT count(*) AS people FROM approval_people WHERE (person::jsonb->'mailbox') IS NOT NULL",
    );
    unsigned(&select.fetch_one(connection).await?, "people")
}
