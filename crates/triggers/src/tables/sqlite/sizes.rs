//! The sizes of changed triggers in SQLite, by the index of revisions.

use bowline_store::tables::sqlite::{fixed, signed, unsigned};
use bowline_types::TenantId;
use rusqlite::Connection;
use uuid::Uuid;

use crate::tables::sizes::{TenantUsage, TriggerSize};

pub(in crate::tables) fn changed(
    connection: &Connection,
    after: u64,
    limit: usize,
) -> rusqlite::Result<Vec<TriggerSize>> {
    let mut statement = connection.prepare_cached(
        "SELECT trigger_id, tenant_id, iif((enabled OR is_endpoint) AND deleted_at IS NULL, bytes, 0), revision FROM triggers
         WHERE revision > ?1 ORDER BY revision LIMIT ?2",
    )?;
    let sizes = statement.query_map((signed(after), signed(limit as u64)), |row| {
        Ok(TriggerSize {
            trigger_id: Uuid::from_bytes(fixed(row, 0)?),
            tenant_id: TenantId::from_bytes(fixed(row, 1)?),
            bytes: unsigned(row, 2)?,
            revision: unsigned(row, 3)?,
        })
    })?;
    sizes.collect()
}

pub(in crate::tables) fn usage(
    connection: &Connection,
    tenant_id: TenantId,
    trigger_id: Uuid,
) -> rusqlite::Result<TenantUsage> {
    let mut statement = connection.prepare_cached(
        "SELECT count(*), coalesce(sum(bytes), 0), coalesce(sum(bytes) FILTER (WHERE trigger_id = ?2), 0)
         FROM triggers WHERE tenant_id = ?1 AND deleted_at IS NULL",
    )?;
    statement.query_row((tenant_id.as_bytes(), trigger_id.as_bytes()), |row| {
        Ok(TenantUsage {
            count: unsigned(row, 0)?,
            bytes: unsigned(row, 1)?,
            trigger_bytes: unsigned(row, 2)?,
        })
    })
}
