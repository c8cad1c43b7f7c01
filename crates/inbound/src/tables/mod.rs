//! The table of sources, in native SQL on each engine.
//!
//! Nothing is cached, so a changed or deleted source takes effect at once in every process.

mod postgres;
mod sqlite;

use bowline_runtime::RotatingKey;
use bowline_store::features::{self, Feature};
use bowline_store::sealed_columns::{SealedColumn, Statements};
use bowline_store::{Engine, Migration, StoreError, migrations, reading, writing};
use bowline_types::TenantId;

use crate::source::Source;

pub(crate) const MIGRATIONS: &[Migration] = migrations![77 "0077_inbound_sources_min_75"];

/// The maximum number of sources per organization.
pub(crate) const SOURCES_MAX: i64 = 100;

/// The shared keys, for a rotation of the secrets key.
pub(crate) fn sealed_keys(key: RotatingKey) -> SealedColumn {
    SealedColumn {
        table: "inbound_sources",
        sqlite: Statements {
            page: "SELECT tenant_id, CAST(name AS BLOB), tenant_id, sealed_key FROM inbound_sources
                 WHERE (tenant_id, name) > (?1, CAST(?2 AS TEXT)) ORDER BY 1, name LIMIT 200",
            replace: "UPDATE inbound_sources SET sealed_key = ?4 WHERE tenant_id = ?1 AND name = CAST(?2 AS TEXT) AND sealed_key = ?3",
        },
        postgres: Statements {
            page: "SELECT tenant_id, convert_to(name, 'UTF8'), tenant_id, sealed_key FROM inbound_sources
                 WHERE (tenant_id, convert_to(name, 'UTF8')) > ($1, $2) ORDER BY 1, 2 LIMIT 200",
            replace: "UPDATE inbound_sources SET sealed_key = $4 WHERE tenant_id = $1 AND convert_to(name, 'UTF8') = $2 AND sealed_key = $3",
        },
        key,
        reseal: crate::source::reseal,
    }
}

/// A tenant's sources in order of name, or only the named one.
pub(crate) async fn list(
    engine: &Engine,
    tenant_id: TenantId,
    name: Option<String>,
) -> Result<Vec<Source>, StoreError> {
    reading!(engine, list(tenant_id, name.as_deref()))
}

/// Creates or replaces a source; `false` if the tenant has [`SOURCES_MAX`] others.
pub(crate) async fn put(engine: &Engine, source: Source) -> Result<bool, StoreError> {
    features::require(engine, Feature::INBOUND_SOURCES).await?;
    writing!(engine, put(&source))
}

/// Deletes a source; `false` if there was none.
pub(crate) async fn delete(engine: &Engine, tenant_id: TenantId, name: String) -> Result<bool, StoreError> {
    writing!(engine, delete(tenant_id, &name))
}
