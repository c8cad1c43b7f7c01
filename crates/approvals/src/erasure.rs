//! Deletes the bytes of erased documents. Approvals and their proofs contain only the hashes, and stay valid.

use std::sync::Arc;

use async_trait::async_trait;
use bowline_causation::CopyEraser;
use bowline_store::{Engine, StoreError};
use bowline_types::TenantId;
use bowline_ves::Hash;

use crate::archive::{DocumentArchive, key_of};
use crate::tables;

pub(crate) struct DocumentEraser {
    pub(crate) engine: Engine,
    /// While approvals are disabled, invalid bucket settings fail an erasure instead of the node's start.
    pub(crate) archive: Result<Option<Arc<dyn DocumentArchive>>, String>,
}

#[async_trait]
impl CopyEraser for DocumentEraser {
    async fn erase_document(&self, tenant_id: TenantId, sha256: Hash) -> Result<(), StoreError> {
        tables::delete_document(&self.engine, tenant_id, sha256).await?;
        let deleted = match &self.archive {
            Ok(None) => Ok(()),
            Ok(Some(archive)) => archive.delete(&key_of(tenant_id, sha256)).await,
            Err(problem) => Err(problem.clone()),
        };
        deleted.map_err(|problem| {
            StoreError::Unavailable(format!("the object store for documents failed: {problem}"))
        })
    }
}
