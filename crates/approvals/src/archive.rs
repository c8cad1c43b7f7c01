//! Storage of documents in an object store instead of the database.
//!
//! The node opens the object store, because this crate has no client for one. A document's key consists of its
//! organization and the SHA-256 of its content, so an object is written once and never changed. Documents that are
//! already in the database stay there and remain readable.

use std::fmt::Debug;
use std::sync::Arc;

use bowline_runtime::async_trait;
use bowline_types::TenantId;
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};

/// The object store for documents. If no location is set, documents are stored in the database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DocumentsConfig {
    /// `s3://BUCKET/PREFIX`; credentials come from the `AWS_…` variables.
    pub location: Option<String>,
    /// The endpoint of an S3-compatible service other than Amazon S3.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
}

/// An object store that holds documents.
#[async_trait]
pub trait DocumentArchive: Debug + Send + Sync {
    /// Stores an object, which MUST be durable before this returns. An existing object with the same key has the same
    /// content.
    ///
    /// # Errors
    /// The store's error message. The object may have been stored despite the error.
    async fn put(&self, key: &str, content: Vec<u8>) -> Result<(), String>;

    /// Returns an object's content, or `None` if the key does not exist.
    ///
    /// # Errors
    /// The store's error message.
    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String>;

    /// Deletes an object if it exists.
    ///
    /// # Errors
    /// The store's error message.
    async fn delete(&self, key: &str) -> Result<(), String> {
        Err(format!("this document store cannot delete {key}"))
    }
}

/// The key of a document in the object store.
pub(crate) fn document_key(tenant_id: TenantId, sha256: Hash) -> String {
    format!("{tenant_id}/{sha256}")
}

/// Creates a client for the configured object store without contacting it. The error names the invalid setting.
pub type DocumentArchiveOpener = fn(&DocumentsConfig) -> Result<Arc<dyn DocumentArchive>, String>;
