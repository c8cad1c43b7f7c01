//! Forwards the fault-injecting store's payload calls to SQLite unchanged.

use bowline_runtime::async_trait;
use bowline_store::{PayloadFacts, PayloadRange, PayloadStore, PayloadTotals, PrunablePayloads, StoreError};
use bowline_types::{StreamId, Timestamp};

use super::FaultInjectingStore;

#[async_trait]
impl PayloadStore for FaultInjectingStore {
    async fn payload_facts(&self, stream: StreamId) -> Result<PayloadFacts, StoreError> {
        self.store.payload_facts(stream).await
    }

    async fn payloads_removed_through(&self, stream: StreamId) -> Result<u64, StoreError> {
        self.store.payloads_removed_through(stream).await
    }

    async fn prunable_payloads(
        &self,
        stream: StreamId,
        before: Timestamp,
    ) -> Result<PrunablePayloads, StoreError> {
        self.store.prunable_payloads(stream, before).await
    }

    async fn sum_payloads(&self, range: PayloadRange) -> Result<PayloadTotals, StoreError> {
        self.store.sum_payloads(range).await
    }

    async fn remove_payloads(&self, range: PayloadRange) -> Result<PayloadTotals, StoreError> {
        self.store.remove_payloads(range).await
    }
}
