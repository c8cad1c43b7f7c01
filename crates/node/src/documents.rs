//! Object storage for approval documents, using the same kind of bucket as backups.
//!
//! The approvals subsystem chooses the keys. A local folder is rejected as the location, because documents
//! are stored in the database when no bucket is configured.

use std::sync::Arc;

use bowline_approvals::{DocumentArchive, DocumentsConfig};
use bowline_runtime::async_trait;
use object_store::ObjectStoreExt as _;
use object_store::path::Path as Key;

use crate::backup::{
    self, BackupDestinationOptions, BackupStorageLocation, VersionSelection, describe_bucket_error,
};

#[derive(Debug)]
struct DocumentBucket {
    bucket: backup::RetryingS3Bucket,
    prefix: Key,
}

/// Opens the configured bucket without sending a request.
pub(crate) fn open(config: &DocumentsConfig) -> Result<Arc<dyn DocumentArchive>, String> {
    let DocumentsConfig { location, endpoint, region } = config.clone();
    let options = BackupDestinationOptions {
        location: location.unwrap_or_default(),
        endpoint,
        region,
        idle_timeout_secs: None,
    };
    match BackupStorageLocation::open(&options) {
        Ok(BackupStorageLocation::Bucket { bucket, prefix }) => {
            Ok(Arc::new(DocumentBucket { bucket, prefix }))
        }
        Ok(BackupStorageLocation::Folder(_)) => Err("must be s3://BUCKET/PREFIX".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

impl DocumentBucket {
    /// Returns the object path for a key whose segments are separated by slashes.
    fn object(&self, key: &str) -> Key {
        key.split('/').fold(self.prefix.clone(), |object, part| object.join(part))
    }
}

#[async_trait]
impl DocumentArchive for DocumentBucket {
    async fn put(&self, key: &str, content: Vec<u8>) -> Result<(), String> {
        let written = self.bucket.store.put(&self.object(key), content.into()).await;
        written.map(drop).map_err(|error| error.to_string())
    }

    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String> {
        let found = match self.bucket.store.get(&self.object(key)).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            found => found.map_err(|error| describe_bucket_error(&error))?,
        };
        let content = found.bytes().await.map_err(|error| error.to_string())?;
        Ok(Some(content.into()))
    }

    async fn delete(&self, key: &str) -> Result<(), String> {
        self.bucket.delete_versions(&self.object(key), VersionSelection::All).await?;
        match self.bucket.store.delete(&self.object(key)).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }
}
