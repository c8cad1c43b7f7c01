//! Deletes a trigger's own rows.
//! The caller cancels its jobs and deletes its circuit breaker in the same transaction.

use bowline_store::tables::postgres::{bump, signed};
use bowline_types::Timestamp;
use sqlx::{AssertSqlSafe, PgConnection};
use uuid::Uuid;

use crate::tables::TRIGGERS;
use crate::tables::records::{DELETED_KEPT, FORGOTTEN_MAX};
use crate::tables::removal::Removal;

/// The epoch of triggers afterwards; none if there is no such trigger.
pub(in crate::tables) async fn remove(
    connection: &mut PgConnection,
    removal: Removal,
) -> sqlx::Result<Option<u64>> {
    // Checked before the epoch is raised, which would tell every process of a change that is none.
    if !is_there(connection, removal).await? {
        return Ok(None);
    }
    // The epoch is raised first: its row is locked until the commit, so one transaction at a time changes triggers.
    let revision = bump(connection, TRIGGERS).await?;
    let Removal { tenant_id, trigger_id, now } = removal;
    let deleted = sqlx::query(
        "UPDATE triggers SET deleted_at = $3, revision = $4
         WHERE trigger_id = $1 AND tenant_id = $2 AND deleted_at IS NULL",
    )
    .bind(trigger_id)
    .bind(tenant_id.uuid())
    .bind(now.to_chrono())
    .bind(signed(revision))
    .execute(&mut *connection)
    .await?;
    if deleted.rows_affected() == 0 {
        // Another process has deleted it meanwhile.
        return Ok(None);
    }
    remove_parts(connection, trigger_id).await?;
    sqlx::query(
        "DELETE FROM triggers WHERE trigger_id IN
         (SELECT trigger_id FROM triggers WHERE deleted_at < $1 LIMIT $2)",
    )
    .bind(Timestamp::from_micros(now.micros() - DELETED_KEPT).to_chrono())
    .bind(FORGOTTEN_MAX)
    .execute(connection)
    .await?;
    Ok(Some(revision))
}

async fn is_there(connection: &mut PgConnection, removal: Removal) -> sqlx::Result<bool> {
    sqlx::query_scalar(
        "SELECT EXISTS (SELECT 1 FROM triggers WHERE trigger_id = $1 AND tenant_id = $2 AND deleted_at IS NULL)",
    )
    .bind(removal.trigger_id)
    .bind(removal.tenant_id.uuid())
    .fetch_one(connection)
    .await
}

/// Conditions, actions, and what the conditions remember: rows that matching writes, too, in its order.
async fn remove_parts(connection: &mut PgConnection, trigger_id: Uuid) -> sqlx::Result<()> {
    sqlx::query(
        "SELECT 1 FROM trigger_state WHERE trigger_id = $1
         ORDER BY trigger_id, condition_id, tenant_id, store_id, subject FOR UPDATE",
    )
    .bind(trigger_id)
    .execute(&mut *connection)
    .await?;
    for table in ["trigger_conditions", "trigger_actions", "trigger_state", "endpoint_outages"] {
        let sql = format!("DELETE FROM {table} WHERE trigger_id = $1");
        sqlx::query(AssertSqlSafe(sql)).bind(trigger_id).execute(&mut *connection).await?;
    }
    Ok(())
}
