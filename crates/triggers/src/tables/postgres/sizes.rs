//! The sizes of changed triggers in PostgreSQL, by the index of revisions.

use bowline_store::tables::postgres::{signed, unsigned};
use bowline_types::TenantId;
use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Row};
use uuid::Uuid;

use crate::tables::sizes::{TenantUsage, TriggerSize};

pub(in crate::tables) async fn changed(
    connection: &mut PgConnection,
    after: u64,
    limit: usize,
) -> sqlx::Result<Vec<TriggerSize>> {
    let rows = sqlx::query(
        "SELECT trigger_id, tenant_id, CASE WHEN (enabled OR is_endpoint) AND deleted_at IS NULL THEN bytes ELSE 0 END AS bytes, revision
         FROM triggers WHERE revision > $1 ORDER BY revision LIMIT $2",
    )
    .bind(signed(after))
    .bind(signed(limit as u64))
    .fetch_all(connection)
    .await?;
    let size = |row: &PgRow| {
        Ok(TriggerSize {
            trigger_id: row.try_get("trigger_id")?,
            tenant_id: TenantId::new(row.try_get("tenant_id")?),
            bytes: unsigned(row, "bytes")?,
            revision: unsigned(row, "revision")?,
        })
    };
    rows.iter().map(size).collect()
}

pub(in crate::tables) async fn usage(
    connection: &mut PgConnection,
    tenant_id: TenantId,
    trigger_id: Uuid,
) -> sqlx::Result<TenantUsage> {
    let row = sqlx::query(
        "SELECT count(*) AS count, coalesce(sum(bytes), 0)::bigint AS bytes,
             coalesce(sum(bytes) FILTER (WHERE trigger_id = $2), 0)::bigint AS trigger_bytes
         FROM triggers WHERE tenant_id = $1 AND deleted_at IS NULL",
    )
    .bind(tenant_id.uuid())
    .bind(trigger_id)
    .fetch_one(connection)
    .await?;
    Ok(TenantUsage {
        count: unsigned(&row, "count")?,
        bytes: unsigned(&row, "bytes")?,
        trigger_bytes: unsigned(&row, "trigger_bytes")?,
    })
}
