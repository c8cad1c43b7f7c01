//! Forwards the fault-injecting store's source calls to SQLite unchanged.

use std::sync::Arc;

use bowline_runtime::async_trait;
use bowline_store::{
    SourceBlock, SourceCheckpoint, SourceCheckpointAdvance, SourceStore, StoreError, VerifiedBatch,
};
use bowline_types::{SourceName, Timestamp};
use bowline_ves::SequencerSigner;

use super::FaultInjectingStore;

#[async_trait]
impl SourceStore for FaultInjectingStore {
    async fn append_from_source(
        &self,
        advance: SourceCheckpointAdvance,
        batch: VerifiedBatch,
        signer: Arc<SequencerSigner>,
        now: Timestamp,
    ) -> Result<u64, StoreError> {
        self.store.append_from_source(advance, batch, signer, now).await
    }

    async fn source_checkpoint(&self, source: &SourceName) -> Result<Option<SourceCheckpoint>, StoreError> {
        self.store.source_checkpoint(source).await
    }

    async fn source_checkpoints(&self) -> Result<Vec<SourceCheckpoint>, StoreError> {
        self.store.source_checkpoints().await
    }

    async fn source_blocks(&self, source: &SourceName) -> Result<Vec<SourceBlock>, StoreError> {
        self.store.source_blocks(source).await
    }
}
