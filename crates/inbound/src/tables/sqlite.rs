//! The table of sources in SQLite.
//!
//! IDs are blobs of 16 bytes.

use bowline_store::tables::sqlite::stream_columns;
use bowline_types::TenantId;
use rusqlite::{Connection, Result, Row, params};

use super::SOURCES_MAX;
use crate::source::Source;

pub(super) fn list(connection: &Connection, tenant_id: TenantId, name: Option<&str>) -> Result<Vec<Source>> {
    let mut select = connection.prepare_cached(
        "SELECT tenant_id, store_id, name, format, sealed_key FROM inbound_sources
         WHERE tenant_id = ?1 AND name = coalesce(?2, name) ORDER BY name",
    )?;
    select.query_map(params![tenant_id.as_bytes(), name], source)?.collect()
}

pub(super) fn put(connection: &Connection, source: &Source) -> Result<bool> {
    let Source { stream, name, format, sealed_key } = source;
    let rows = connection.execute(
        "INSERT INTO inbound_sources (tenant_id, store_id, name, format, sealed_key)
         SELECT ?1, ?2, ?3, ?4, ?5 WHERE (SELECT count(*) FROM inbound_sources WHERE tenant_id = ?1 AND name <> ?3) < ?6
         ON CONFLICT (tenant_id, name) DO UPDATE
         SET store_id = excluded.store_id, format = excluded.format, sealed_key = excluded.sealed_key",
        params![stream.tenant_id.as_bytes(), stream.store_id.as_bytes(), name, format, sealed_key, SOURCES_MAX],
    )?;
    Ok(rows > 0)
}

pub(super) fn delete(connection: &Connection, tenant_id: TenantId, name: &str) -> Result<bool> {
    let delete = "DELETE FROM inbound_sources WHERE tenant_id = ?1 AND name = ?2";
    Ok(connection.execute(delete, params![tenant_id.as_bytes(), name])? > 0)
}

fn source(row: &Row<'_>) -> Result<Source> {
    Ok(Source {
        stream: stream_columns(row, 0)?,
        name: row.get(2)?,
        format: row.get(3)?,
        sealed_key: row.get(4)?,
    })
}
