//! Documents outside of the database: an object store that the node opens, since this crate knows none.
//!
//! A document's key is its organization and the SHA-256 of its bytes, so an object is written once and never changed. Documents
//! that were kept in the database before stay there and are found.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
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

/// An object store.
#[async_trait]
pub trait DocumentArchive: Debug + Send + Sync {
    /// Keeps an object. It MUST be durable before this returns; an object of that key has the same bytes.
    ///
    /// # Errors
    /// The store's own words. The object may be there.
    async fn put(&self, key: &str, content: Vec<u8>) -> Result<(), String>;

    /// The bytes of an object; none if there is no such key.
    ///
    /// # Errors
    /// The store's own words.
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
pub(crate) fn key_of(tenant_id: TenantId, sha256: Hash) -> String {
    format!("{tenant_id}/{sha256}")
}

/// Opens the object store of these settings without a call to it; the error names the faulty setting.
pub type OpenArchive = fn(&DocumentsConfig) -> Result<Arc<dyn DocumentArchive>, String>;
