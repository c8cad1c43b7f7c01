//! Finds out when the newest backup was made, in a folder or a bucket.
//!
//! Backups by `bowline backup` record the time in their manifests. A folder may also hold other backups, such
//! as `pg_dump` files, for which only the modification time is known. Whether a backup can be restored is
//! checked by `bowline backup verify`.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use bowline_event_log::checks::BackupFacts;
use bowline_runtime::Fact;
use bowline_types::Timestamp;

use crate::{BackupStorageLocation, newest_backup};

/// The newest backup in a folder or in `s3://BUCKET/PREFIX`.
///
/// # Errors
/// The destination cannot be read.
pub async fn backup_facts(destination: &BackupStorageLocation, location: &str) -> Fact<BackupFacts> {
    let own = newest_backup(destination).await.map_err(|error| error.to_string())?;
    let lacks_keys = own.as_ref().is_some_and(|manifest| manifest.engine == "sqlite" && !manifest.has_keys());
    let needs_recovery_key = own.as_ref().is_some_and(|manifest| manifest.recovery_key.is_some());
    let newest = match (own, destination) {
        (Some(manifest), _) => Some(manifest.created_at),
        (None, BackupStorageLocation::Folder(folder)) => last_written(folder)?,
        (None, BackupStorageLocation::Bucket { .. }) => None,
    };
    Ok(BackupFacts { location: location.to_owned(), newest, lacks_keys, needs_recovery_key })
}

fn last_written(folder: &Path) -> Fact<Option<Timestamp>> {
    let entries = match fs::read_dir(folder) {
        // A missing folder, as on an unmounted disk, has no backups.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        entries => entries.map_err(|error| format!("{}: {error}", folder.display()))?,
    };
    let written = entries.filter_map(|entry| entry.ok()?.metadata().ok()?.modified().ok());
    Ok(written.max().map(to_timestamp))
}

fn to_timestamp(time: SystemTime) -> Timestamp {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp::from_micros(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}
