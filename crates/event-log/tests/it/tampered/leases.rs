//! Forwards the fault-injecting store's lease calls to SQLite unchanged. The store's own test suite covers
//! leases.

use std::time::Duration;

use bowline_runtime::async_trait;
use bowline_store::{Lease, LeaseStore, StoreError};
use bowline_types::Timestamp;
use uuid::Uuid;

use super::FaultInjectingStore;

#[async_trait]
impl LeaseStore for FaultInjectingStore {
    async fn acquire_lease(
        &self,
        name: &str,
        holder: Uuid,
        ttl: Duration,
        now: Timestamp,
    ) -> Result<Option<Lease>, StoreError> {
        self.store.acquire_lease(name, holder, ttl, now).await
    }

    async fn release_lease(&self, lease: &Lease) -> Result<(), StoreError> {
        self.store.release_lease(lease).await
    }

    async fn lease(&self, name: &str) -> Result<Option<Lease>, StoreError> {
        self.store.lease(name).await
    }
}
