//! The memory that triggers take in processes that match, read by revision: a sum over all would read all rows.

use bowline_store::{Diagnostics, Reader, StoreError};
use bowline_types::TenantId;
use uuid::Uuid;

use super::{postgres, sqlite};

/// The memory of a trigger since its last change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TriggerSize {
    /// The trigger.
    pub(crate) trigger_id: Uuid,
    /// Its organization.
    pub(crate) tenant_id: TenantId,
    /// Bytes of memory; 0 if it is disabled or deleted.
    pub(crate) bytes: u64,
    /// The revision of the change.
    pub(crate) revision: u64,
}

/// The sizes of triggers that changed after a revision, ascending by their own: `limit` at most. As with
/// [`super::TriggerStore::trigger_changes`], deletions are remembered for a week.
pub(crate) async fn changed_sizes(
    store: &dyn Diagnostics,
    after: u64,
    limit: usize,
) -> Result<Vec<TriggerSize>, StoreError> {
    match store.reader().await? {
        Reader::Sqlite(file) => {
            file.run(move |connection| Ok(sqlite::sizes::changed(connection, after, limit)?)).await
        }
        Reader::Postgres(mut connection) => postgres::sizes::changed(&mut connection, after, limit)
            .await
            .map_err(|error| bowline_store::tables::postgres::refuse(&error)),
    }
}

/// What counts towards an organization's quotas, including endpoints and disabled triggers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TenantUsage {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
    /// The part of `bytes` that belongs to the given trigger.
    pub(crate) trigger_bytes: u64,
}

pub(crate) async fn tenant_usage(
    store: &dyn Diagnostics,
    tenant_id: TenantId,
    trigger_id: Uuid,
) -> Result<TenantUsage, StoreError> {
    match store.reader().await? {
        Reader::Sqlite(file) => {
            file.run(move |connection| Ok(sqlite::sizes::usage(connection, tenant_id, trigger_id)?)).await
        }
        Reader::Postgres(mut connection) => postgres::sizes::usage(&mut connection, tenant_id, trigger_id)
            .await
            .map_err(|error| bowline_store::tables::postgres::refuse(&error)),
    }
}
