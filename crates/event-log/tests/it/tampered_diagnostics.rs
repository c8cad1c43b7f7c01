//! Forwards the fault-injecting store's diagnostics to the inner store unchanged.

use bowline_runtime::async_trait;
use bowline_store::{
    DeadLetterFacts, DiagnosisScope, Diagnostics, DiagnosticsReader, StoreError, StoreFacts,
};
use bowline_types::{EventId, StreamId, Timestamp};

use crate::tampered::FaultInjectingStore;

#[async_trait]
impl Diagnostics for FaultInjectingStore {
    async fn reader(&self) -> Result<DiagnosticsReader<'_>, StoreError> {
        self.store.reader().await
    }

    async fn database_time(&self) -> Result<Timestamp, StoreError> {
        self.store.database_time().await
    }

    async fn diagnose(&self, scope: DiagnosisScope) -> Result<StoreFacts, StoreError> {
        self.store.diagnose(scope).await
    }

    async fn streams_of_event(&self, event_id: EventId) -> Result<Vec<StreamId>, StoreError> {
        self.store.streams_of_event(event_id).await
    }

    async fn dead_letters_of_event(&self, event_id: EventId) -> Result<Vec<DeadLetterFacts>, StoreError> {
        self.store.dead_letters_of_event(event_id).await
    }
}
