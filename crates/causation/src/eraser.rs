//! The interface through which an erasure reaches data that subsystems store outside the event log.

use bowline_runtime::async_trait;
use bowline_store::{StoreError, StoredEvent};
use bowline_types::{StreamId, TenantId};
use bowline_ves::Hash;
use serde_json::Value;
use uuid::Uuid;

/// Erases a subsystem's copies. Every method MUST be idempotent; after an error it is called again.
#[async_trait]
pub trait ErasedPayloadCopyRemover: Send + Sync {
    /// Erases copies that can be found only through the payloads, which are about to be removed.
    async fn before_removal(&self, _stream: StreamId, _events: &[StoredEvent]) -> Result<(), StoreError> {
        Ok(())
    }

    /// Erases the copies of payloads that have been removed. It MUST fail while a copy remains or can still
    /// appear.
    async fn erase_copies(&self, _stream: StreamId, _events: &[StoredEvent]) -> Result<(), StoreError> {
        Ok(())
    }

    /// Returns the summary that is retained for an approval that has ended and may therefore be erased
    /// entirely. Only the approvals subsystem implements this.
    async fn summarize_approval(&self, _tenant_id: TenantId, _id: Uuid) -> Result<Option<Value>, StoreError> {
        Ok(None)
    }

    /// Prevents further steps of an approval that is about to be erased. The summary is from the time of the request.
    async fn close_approval(
        &self,
        _tenant_id: TenantId,
        _id: Uuid,
        _summary: &Value,
    ) -> Result<(), StoreError> {
        Ok(())
    }

    /// Deletes the bytes of an approval's document.
    async fn erase_document(&self, _tenant_id: TenantId, _sha256: Hash) -> Result<(), StoreError> {
        Ok(())
    }
}
