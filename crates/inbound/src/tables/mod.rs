//! The table of sources.
//!
//! Nothing is cached, so a changed or deleted source takes effect at once in every process.

use bowline_runtime::RotatingKey;
use bowline_store::continuity::LastingChange;
use bowline_store::sealed_columns::{ReencryptionStatements, SealedColumn};
use bowline_store::sql::{Statement, StatementError, decode, sql};
use bowline_store::{Engine, Migration, StoreError, Tx, migrations};
use bowline_types::TenantId;

use crate::carry::SOURCES;
use crate::source::InboundSourceRecord;

pub(crate) const MIGRATIONS: &[Migration] = migrations![77 "0077_inbound_sources_min_75"];

/// The maximum number of sources per organization.
pub(crate) const SOURCES_MAX: i64 = 100;
/// Serializes inserts so that they cannot exceed `SOURCES_MAX`.
const LIMIT_LOCK: i64 = i64::from_be_bytes(*b"inbounds");

/// Describes the encrypted column, so that a rotation of the secrets key can re-encrypt it.
pub(crate) fn sealed_keys(key: RotatingKey) -> SealedColumn {
    SealedColumn {
        table: "inbound_sources",
        sqlite: ReencryptionStatements {
            page: "SELECT tenant_id, CAST(name AS BLOB), tenant_id, sealed_key FROM inbound_sources
                 WHERE (tenant_id, name) > (?1, CAST(?2 AS TEXT)) ORDER BY 1, name LIMIT 200",
            replace: "UPDATE inbound_sources SET sealed_key = ?4 WHERE tenant_id = ?1 AND name = CAST(?2 AS TEXT) AND sealed_key = ?3",
        },
        postgres: ReencryptionStatements {
            page: "SELECT tenant_id, convert_to(name, 'UTF8'), tenant_id, sealed_key FROM inbound_sources
                 WHERE (tenant_id, convert_to(name, 'UTF8')) > ($1, $2) ORDER BY 1, 2 LIMIT 200",
            replace: "UPDATE inbound_sources SET sealed_key = $4 WHERE tenant_id = $1 AND convert_to(name, 'UTF8') = $2 AND sealed_key = $3",
        },
        key,
        reseal: crate::source::reseal,
    }
}

/// Returns a tenant's sources ordered by name, or only the one called `name`.
pub(crate) async fn list(
    engine: &Engine,
    tenant_id: TenantId,
    name: Option<String>,
) -> Result<Vec<InboundSourceRecord>, StoreError> {
    let select =
        sql("SELECT * FROM inbound_sources WHERE tenant_id = $1 AND name = coalesce($2, name) ORDER BY name");
    decode(&select.bind(tenant_id).bind(name).read(engine).await?, |row| {
        Ok(InboundSourceRecord {
            stream: row.stream()?,
            name: row.get("name")?,
            format: row.get("format")?,
            sealed_key: row.get("sealed_key")?,
        })
    })
}

/// Creates or replaces a source. Returns `false` if the tenant already has [`SOURCES_MAX`] other sources.
pub(crate) async fn put(engine: &Engine, source: InboundSourceRecord) -> Result<bool, StoreError> {
    let change = LastingChange::new(source.stream.tenant_id, &source.name, ());
    put_as(engine, source, change).await
}

/// Like [`put`], with the change to record.
pub(crate) async fn put_as(
    engine: &Engine,
    source: InboundSourceRecord,
    change: LastingChange,
) -> Result<bool, StoreError> {
    let upsert = "INSERT INTO inbound_sources (tenant_id, store_id, name, format, sealed_key)
         SELECT $1, $2, $3, $4, $5 WHERE (SELECT count(*) FROM inbound_sources WHERE tenant_id = $1 AND name <> $3) < $6
         ON CONFLICT (tenant_id, name) DO UPDATE
         SET store_id = excluded.store_id, format = excluded.format, sealed_key = excluded.sealed_key";
    let InboundSourceRecord { stream, name, format, sealed_key } = source;
    let upsert = sql(upsert).bind_stream(stream).bind(name).bind(format).bind(sealed_key).bind(SOURCES_MAX);
    let changed = engine.transact(move |tx| {
        Box::pin(async move {
            tx.lock(LIMIT_LOCK).await?;
            write(tx, upsert, change).await
        })
    });
    changed.await
}

/// Deletes a source. Returns `false` if it did not exist.
pub(crate) async fn delete(engine: &Engine, tenant_id: TenantId, name: String) -> Result<bool, StoreError> {
    delete_as(engine, LastingChange::new(tenant_id, name, ())).await
}

/// Like [`delete`], with the change to record.
pub(crate) async fn delete_as(engine: &Engine, change: LastingChange) -> Result<bool, StoreError> {
    let delete = sql("DELETE FROM inbound_sources WHERE tenant_id = $1 AND name = $2");
    let delete = delete.bind(change.tenant_id).bind(&change.name);
    engine.transact(move |tx| Box::pin(write(tx, delete, change))).await
}

/// Runs a statement, and records the change if it affected a source.
async fn write(tx: &mut Tx<'_>, statement: Statement, change: LastingChange) -> Result<bool, StatementError> {
    if statement.execute(tx).await? == 0 {
        return Ok(false);
    }
    change.record(tx, SOURCES).await.map(|()| true)
}
