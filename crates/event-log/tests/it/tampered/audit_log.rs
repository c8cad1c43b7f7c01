//! Forwards the fault-injecting store's audit log calls to SQLite unchanged.

use bowline_runtime::async_trait;
use bowline_store::{AuditEntry, AuditQuery, AuditStore, StoreError};

use super::FaultInjectingStore;

#[async_trait]
impl AuditStore for FaultInjectingStore {
    async fn record_action(&self, entry: AuditEntry) -> Result<(), StoreError> {
        self.store.record_action(entry).await
    }

    async fn audit_log(&self, query: AuditQuery) -> Result<Vec<AuditEntry>, StoreError> {
        self.store.audit_log(query).await
    }
}
