//! Forwards the fault-injecting store's budget and schema calls to SQLite unchanged.
//!
//! The event log uses neither, but the store trait requires them.

use bowline_runtime::async_trait;
use bowline_store::{
    BudgetRecord, BudgetStore, InsertSchemaOutcome, SchemaFilter, SchemaHead, SchemaRecord, SchemaStatus,
    SchemaStore, StoreError, TenantSchemaQuota,
};
use bowline_types::{SchemaId, TenantId, Timestamp};

use super::FaultInjectingStore;

#[async_trait]
impl BudgetStore for FaultInjectingStore {
    async fn budget(&self, name: &str) -> Result<Option<BudgetRecord>, StoreError> {
        self.store.budget(name).await
    }

    async fn swap_budget(
        &self,
        budget: BudgetRecord,
        expected: Option<u64>,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        self.store.swap_budget(budget, expected, now).await
    }
}

#[async_trait]
impl SchemaStore for FaultInjectingStore {
    async fn insert_schema(
        &self,
        schema: SchemaRecord,
        quota: TenantSchemaQuota,
    ) -> Result<InsertSchemaOutcome, StoreError> {
        self.store.insert_schema(schema, quota).await
    }

    async fn schema(&self, schema_id: SchemaId) -> Result<Option<SchemaRecord>, StoreError> {
        self.store.schema(schema_id).await
    }

    async fn schemas(&self, filter: SchemaFilter) -> Result<Vec<SchemaRecord>, StoreError> {
        self.store.schemas(filter).await
    }

    async fn active_schema(
        &self,
        tenant_id: TenantId,
        event_type: &str,
    ) -> Result<Option<SchemaRecord>, StoreError> {
        self.store.active_schema(tenant_id, event_type).await
    }

    async fn schema_head(&self, tenant_id: TenantId, event_type: &str) -> Result<SchemaHead, StoreError> {
        self.store.schema_head(tenant_id, event_type).await
    }

    async fn set_schema_status(
        &self,
        schema_id: SchemaId,
        status: SchemaStatus,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        self.store.set_schema_status(schema_id, status, now).await
    }

    async fn delete_schema(&self, schema_id: SchemaId, now: Timestamp) -> Result<bool, StoreError> {
        self.store.delete_schema(schema_id, now).await
    }
}
