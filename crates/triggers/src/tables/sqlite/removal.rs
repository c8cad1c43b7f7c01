//! Deletes a trigger's own rows.
//! The caller cancels its jobs and deletes its circuit breaker in the same transaction.

use bowline_store::tables::sqlite::{Failure, bump, signed};
use rusqlite::Connection;

use crate::tables::TRIGGERS;
use crate::tables::records::{DELETED_KEPT, FORGOTTEN_MAX};
use crate::tables::removal::Removal;

/// The epoch of triggers afterwards; none if there is no such trigger.
pub(in crate::tables) fn remove(connection: &Connection, removal: Removal) -> Result<Option<u64>, Failure> {
    let Removal { tenant_id, trigger_id, now } = removal;
    let id = trigger_id.as_bytes();
    let deleted = connection
        .prepare_cached(
            "UPDATE triggers SET deleted_at = ?3 WHERE trigger_id = ?1 AND tenant_id = ?2 AND deleted_at IS NULL",
        )?
        .execute((id, tenant_id.as_bytes(), now.micros()))?;
    if deleted == 0 {
        return Ok(None);
    }
    for table in ["trigger_conditions", "trigger_actions", "trigger_state", "endpoint_outages"] {
        connection.execute(&format!("DELETE FROM {table} WHERE trigger_id = ?1"), [id])?;
    }
    connection
        .prepare_cached(
            "DELETE FROM triggers WHERE trigger_id IN
             (SELECT trigger_id FROM triggers WHERE deleted_at < ?1 LIMIT ?2)",
        )?
        .execute((now.micros() - DELETED_KEPT, FORGOTTEN_MAX))?;
    let revision = bump(connection, TRIGGERS)?;
    connection
        .prepare_cached("UPDATE triggers SET revision = ?2 WHERE trigger_id = ?1")?
        .execute((id, signed(revision)))?;
    Ok(Some(revision))
}
