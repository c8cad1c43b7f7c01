//! The table of sources in PostgreSQL.
//!
//! An advisory lock keeps concurrent inserts within the limit.

use bowline_store::tables::postgres::Pool;
use bowline_types::{StoreId, StreamId, TenantId};
use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Result, Row as _};

use super::SOURCES_MAX;
use crate::source::Source;

const LIMIT_LOCK: i64 = i64::from_be_bytes(*b"inbounds");

pub(super) async fn list(pool: &Pool, tenant_id: TenantId, name: Option<&str>) -> Result<Vec<Source>> {
    let select = sqlx::query(
        "SELECT tenant_id, store_id, name, format, sealed_key FROM inbound_sources
         WHERE tenant_id = $1 AND name = coalesce($2, name) ORDER BY name",
    );
    select.bind(tenant_id.uuid()).bind(name).fetch_all(pool).await?.iter().map(source).collect()
}

pub(super) async fn put(connection: &mut PgConnection, source: &Source) -> Result<bool> {
    sqlx::query("SELECT pg_advisory_xact_lock($1)").bind(LIMIT_LOCK).execute(&mut *connection).await?;
    let Source { stream, name, format, sealed_key } = source;
    let upsert = sqlx::query(
        "INSERT INTO inbound_sources (tenant_id, store_id, name, format, sealed_key)
         SELECT $1, $2, $3, $4, $5 WHERE (SELECT count(*) FROM inbound_sources WHERE tenant_id = $1 AND name <> $3) < $6
         ON CONFLICT (tenant_id, name) DO UPDATE
         SET store_id = excluded.store_id, format = excluded.format, sealed_key = excluded.sealed_key",
    );
    let upsert = upsert.bind(stream.tenant_id.uuid()).bind(stream.store_id.uuid()).bind(name).bind(format);
    Ok(upsert.bind(sealed_key).bind(SOURCES_MAX).execute(connection).await?.rows_affected() > 0)
}

pub(super) async fn delete(connection: &mut PgConnection, tenant_id: TenantId, name: &str) -> Result<bool> {
    let delete = sqlx::query("DELETE FROM inbound_sources WHERE tenant_id = $1 AND name = $2");
    Ok(delete.bind(tenant_id.uuid()).bind(name).execute(connection).await?.rows_affected() > 0)
}

fn source(row: &PgRow) -> Result<Source> {
    Ok(Source {
        stream: StreamId::new(
            TenantId::new(row.try_get("tenant_id")?),
            StoreId::new(row.try_get("store_id")?),
        ),
        name: row.try_get("name")?,
        format: row.try_get("format")?,
        sealed_key: row.try_get("sealed_key")?,
    })
}
