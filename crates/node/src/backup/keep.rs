//! Lists backups, finds the newest and prunes old ones.
//!
//! A backup exists only if it has a manifest. A folder without one is never listed, and is removed once it is
//! too old to be still in progress.

use bowline_types::Timestamp;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::manifest::MANIFEST_FILE;
use super::{BackupError, BackupId, BackupManifest, BackupStorageLocation};

/// The number of manifests read concurrently.
const READS_MAX: usize = 8;
/// Hours after which a backup without a manifest is considered abandoned.
const UNFINISHED_HOURS: i64 = 24;

/// Lists every backup that has a manifest, oldest first.
///
/// # Errors
/// The destination cannot be read, or holds a manifest that this binary cannot parse.
pub async fn list(destination: &BackupStorageLocation) -> Result<Vec<BackupManifest>, BackupError> {
    let ids = destination.ids().await?;
    let manifests = stream::iter(ids).map(async |id| manifest(destination, &id).await).buffered(READS_MAX);
    manifests.try_filter_map(async |found| Ok(found)).try_collect().await
}

/// The newest backup, if there is one.
///
/// # Errors
/// As for [`list`].
pub async fn newest(destination: &BackupStorageLocation) -> Result<Option<BackupManifest>, BackupError> {
    for id in destination.ids().await?.iter().rev() {
        if let Some(manifest) = manifest(destination, id).await? {
            return Ok(Some(manifest));
        }
    }
    Ok(None)
}

/// The newest backup that was begun before `time`.
pub(super) async fn newest_before(
    destination: &BackupStorageLocation,
    time: Timestamp,
) -> Result<Option<BackupId>, BackupError> {
    for id in destination.ids().await?.into_iter().rev() {
        if id.started_at().is_some_and(|started_at| started_at < time)
            && destination.get(&id, MANIFEST_FILE).await?.is_some()
        {
            return Ok(Some(id));
        }
    }
    Ok(None)
}

/// Applies `convert` to up to `count` of the newest backups, newest first. Only one manifest is in
/// memory at a time.
pub(super) async fn map_newest<T>(
    destination: &BackupStorageLocation,
    count: usize,
    convert: fn(&BackupManifest) -> T,
) -> Result<Vec<T>, BackupError> {
    let mut found = Vec::new();
    for id in destination.ids().await?.iter().rev() {
        if found.len() == count {
            break;
        }
        found.extend(manifest(destination, id).await?.as_ref().map(convert));
    }
    Ok(found)
}

/// Removes all but the `keep` newest backups, and unfinished backups that were started more than a day before
/// `now`. Returns the removed IDs.
///
/// # Errors
/// The destination cannot be read or modified.
pub async fn prune(
    destination: &BackupStorageLocation,
    keep: usize,
    now: Timestamp,
) -> Result<Vec<BackupId>, BackupError> {
    let oldest_unfinished = now.to_chrono() - chrono::TimeDelta::hours(UNFINISHED_HOURS);
    let mut kept = 0;
    let mut removed = Vec::new();
    for id in destination.ids().await?.into_iter().rev() {
        let is_whole = destination.get(&id, MANIFEST_FILE).await?.is_some();
        let is_due = match is_whole {
            true => kept >= keep,
            false => id.started_at().is_some_and(|started_at| started_at.to_chrono() < oldest_unfinished),
        };
        if is_due {
            destination.remove(&id, MANIFEST_FILE).await?;
            removed.push(id);
        } else if is_whole {
            kept += 1;
        }
    }
    removed.reverse();
    Ok(removed)
}

/// Removes one backup.
pub(crate) async fn remove(destination: &BackupStorageLocation, id: &BackupId) -> Result<(), BackupError> {
    destination.remove(id, MANIFEST_FILE).await
}

/// The manifest of the named backup, or of the newest.
pub(super) async fn find(
    destination: &BackupStorageLocation,
    id: Option<&BackupId>,
) -> Result<BackupManifest, BackupError> {
    let found = match id {
        Some(id) => manifest(destination, id).await?,
        None => newest(destination).await?,
    };
    found.ok_or_else(|| BackupError::Missing(id.map(ToString::to_string)))
}

async fn manifest(
    destination: &BackupStorageLocation,
    id: &BackupId,
) -> Result<Option<BackupManifest>, BackupError> {
    let bytes = destination.get(id, MANIFEST_FILE).await?;
    bytes.map(|bytes| BackupManifest::parse(id, &bytes)).transpose()
}
