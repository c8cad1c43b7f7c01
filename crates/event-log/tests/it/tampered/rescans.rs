//! Forwards the fault-injecting store's rescan calls to SQLite unchanged.

use std::ops::Range;

use bowline_runtime::async_trait;
use bowline_store::{RescanStore, SourceRescan, StoreError, StoredEvent};
use bowline_types::{EventId, StreamId};

use super::FaultInjectingStore;

#[async_trait]
impl RescanStore for FaultInjectingStore {
    async fn request_rescan(&self, rescan: SourceRescan) -> Result<(), StoreError> {
        self.store.request_rescan(rescan).await
    }

    async fn advance_rescan(&self, rescan: SourceRescan) -> Result<(), StoreError> {
        self.store.advance_rescan(rescan).await
    }

    async fn rescans(&self) -> Result<Vec<SourceRescan>, StoreError> {
        self.store.rescans().await
    }

    async fn events_between(
        &self,
        stream: StreamId,
        ids: Range<EventId>,
        limit: usize,
    ) -> Result<Vec<StoredEvent>, StoreError> {
        self.store.events_between(stream, ids, limit).await
    }
}
