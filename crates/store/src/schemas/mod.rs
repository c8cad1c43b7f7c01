//! The storage contract for payload schemas, which have increasing version numbers and an epoch for cache
//! invalidation.
//!
//! Every change that makes a cached schema stale raises the epoch of [`crate::ChangeKind::SCHEMAS`] in the
//! same transaction.

pub(crate) mod records;
mod tables;

use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_types::{SchemaId, TenantId, Timestamp};

use crate::{
    InsertSchemaOutcome, SchemaFilter, SchemaHead, SchemaRecord, SchemaStatus, StoreError, TenantSchemaQuota,
};

/// Storage for payload schemas.
#[async_trait]
pub trait SchemaStore: Debug + Send + Sync + 'static {
    /// Stores a schema under its version number, unless that number was already used or the tenant's quota
    /// would be exceeded.
    async fn insert_schema(
        &self,
        schema: SchemaRecord,
        quota: TenantSchemaQuota,
    ) -> Result<InsertSchemaOutcome, StoreError>;

    /// Looks up a schema by its ID. Returns `None` if it does not exist or was deleted.
    async fn schema(&self, schema_id: SchemaId) -> Result<Option<SchemaRecord>, StoreError>;

    /// Lists a page of a tenant's schemas, excluding deleted ones. The page ends with the schema whose text
    /// exceeds the byte limit.
    async fn schemas(&self, filter: SchemaFilter) -> Result<Vec<SchemaRecord>, StoreError>;

    /// Returns the newest active schema of an event type, which is the one that validates its payloads.
    async fn active_schema(
        &self,
        tenant_id: TenantId,
        event_type: &str,
    ) -> Result<Option<SchemaRecord>, StoreError>;

    /// Returns the last assigned version number and the current schema of an event type.
    async fn schema_head(&self, tenant_id: TenantId, event_type: &str) -> Result<SchemaHead, StoreError>;

    /// Changes a schema's status, and returns whether the schema exists.
    async fn set_schema_status(
        &self,
        schema_id: SchemaId,
        status: SchemaStatus,
        now: Timestamp,
    ) -> Result<bool, StoreError>;

    /// Deletes a schema but keeps its version number reserved. Returns whether it existed.
    async fn delete_schema(&self, schema_id: SchemaId, now: Timestamp) -> Result<bool, StoreError>;
}
