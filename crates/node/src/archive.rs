//! The storage of archive files: a folder or a bucket, optionally encrypted.
//!
//! A file's name says whether it is encrypted, so changing the recipients never affects reading older files.

use std::sync::Arc;
use std::time::Duration;

use bowline_archive::Config;
use bowline_runtime::{async_trait, compute};
use bowline_store::archive::{ArchiveFileStore, FileRevision};

use crate::backup::{BackupDestinationOptions, BackupStorageLocation};
use crate::encryption::{AgeIdentities, AgeRecipients};

const PLAIN: &str = "ndjson.gz";
const ENCRYPTED: &str = "ndjson.gz.age";

/// Without a timeout, a hung mount would hold a stream's lock forever.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(120);
/// The timeout for requests that transfer no content. Archiving a file begins with one, so `archive run`
/// reports storage that does not respond before its own request times out.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug)]
struct ArchiveStorage {
    destination: BackupStorageLocation,
    recipients: AgeRecipients,
    identities: Option<AgeIdentities>,
}

/// Opens the configured archive without contacting it. Returns `None` if no destination is set.
///
/// # Errors
/// A setting is invalid.
pub fn open_archive(config: &Config) -> Result<Option<Arc<dyn ArchiveFileStore>>, String> {
    let Config { destination: Some(location), endpoint, region, .. } = config.clone() else {
        return Ok(None);
    };
    let options = BackupDestinationOptions { location, endpoint, region, idle_timeout_secs: None };
    let destination =
        BackupStorageLocation::open(&options).map_err(|error| format!("archive.destination: {error}"))?;
    let recipients =
        AgeRecipients::parse(&config.recipients).map_err(|error| format!("archive.recipients: {error}"))?;
    let identities = config.identity_file.as_deref().map(AgeIdentities::read).transpose();
    let identities = identities.map_err(|error| format!("archive.identity_file: {error}"))?;
    // An erasure replaces the only copy of a file, which the node must still be able to read.
    if !recipients.is_empty()
        && let Some(identities) = identities.as_ref()
        && recipients.encrypt(&[]).and_then(|file| identities.decrypt(&file)).is_err()
    {
        return Err("archive.recipients must include a key from archive.identity_file".to_owned());
    }
    Ok(Some(Arc::new(ArchiveStorage { destination, recipients, identities })))
}

#[async_trait]
impl ArchiveFileStore for ArchiveStorage {
    fn extension(&self) -> &'static str {
        if self.recipients.is_empty() { PLAIN } else { ENCRYPTED }
    }

    async fn revision(&self, name: &str) -> Result<FileRevision, String> {
        with_lookup_timeout(self.destination.revision(name)).await
    }

    async fn delete_previous_versions(&self, name: &str) -> Result<(), String> {
        with_transfer_timeout(self.destination.delete_previous_versions(name)).await
    }

    async fn put(&self, name: &str, mut content: Vec<u8>, expected: FileRevision) -> Result<(), String> {
        if name.ends_with(ENCRYPTED) {
            if self.recipients.is_empty() {
                return Err("the file is encrypted, and archive.recipients is not set".to_owned());
            }
            let recipients = self.recipients.clone();
            content = compute(move || recipients.encrypt(&content))
                .await
                .map_err(error_text)?
                .map_err(error_text)?;
        }
        with_transfer_timeout(self.destination.put_path(name, content, expected)).await
    }

    async fn get(&self, name: &str) -> Result<Vec<u8>, String> {
        let content =
            with_transfer_timeout(self.destination.get_path(name)).await?.ok_or("the file is missing")?;
        if !name.ends_with(ENCRYPTED) {
            return Ok(content);
        }
        let identities =
            self.identities.clone().ok_or("the file is encrypted, and archive.identity_file is not set")?;
        compute(move || identities.decrypt(&content)).await.map_err(error_text)?.map_err(error_text)
    }

    async fn probe(&self, name: &str) -> Result<(), String> {
        // The content is requested but not read.
        with_lookup_timeout(self.destination.read_path(name))
            .await?
            .map(drop)
            .ok_or_else(|| "the file is missing".to_owned())
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, String> {
        with_transfer_timeout(self.destination.list_path(folder)).await
    }
}

async fn with_transfer_timeout<T, E: std::fmt::Display>(
    transfer: impl Future<Output = Result<T, E>>,
) -> Result<T, String> {
    tokio::time::timeout(TRANSFER_TIMEOUT, transfer)
        .await
        .map_err(|_| "the transfer timed out")?
        .map_err(error_text)
}

async fn with_lookup_timeout<T, E: std::fmt::Display>(
    lookup: impl Future<Output = Result<T, E>>,
) -> Result<T, String> {
    tokio::time::timeout(LOOKUP_TIMEOUT, lookup)
        .await
        .map_err(|_| "the storage did not respond")?
        .map_err(error_text)
}

fn error_text(error: impl std::fmt::Display) -> String {
    error.to_string()
}
