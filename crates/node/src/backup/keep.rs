//! Lists backups, finds the newest and prunes old ones.
//!
//! A backup exists only if it has a manifest. A folder without one is never listed, and is removed once it is
//! too old to be still in progress.

use std::collections::HashMap;

use bowline_types::Timestamp;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use uuid::Uuid;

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

/// The backups that pruning may remove.
#[derive(Debug, Clone, Copy)]
pub enum BackupPruneScope {
    /// Those of every installation, each counted separately.
    All,
    /// Those that the schedule of this installation created.
    Scheduled(Option<Uuid>),
}

/// What pruning has kept of one installation so far.
#[derive(Default)]
struct KeptBackups {
    count: usize,
    has_keys: bool,
}

/// Removes all but the `keep` newest backups in `scope`, and unfinished backups that were started more than a day before
/// `now`. An installation's newest backup with key files always stays. Returns the removed IDs.
///
/// # Errors
/// The destination cannot be read or modified.
pub async fn prune(
    destination: &BackupStorageLocation,
    keep: usize,
    scope: BackupPruneScope,
    now: Timestamp,
) -> Result<Vec<BackupId>, BackupError> {
    let oldest_unfinished = now.to_chrono() - chrono::TimeDelta::hours(UNFINISHED_HOURS);
    let mut kept: HashMap<Option<Uuid>, KeptBackups> = HashMap::new();
    let mut installation = None;
    let mut removed = Vec::new();
    for id in destination.ids().await?.into_iter().rev() {
        let is_due = match manifest(destination, &id).await {
            Ok(None) => id.started_at().is_some_and(|started_at| started_at.to_chrono() < oldest_unfinished),
            Ok(Some(manifest)) if scope.includes(&manifest) => {
                // A backup from an earlier release counts towards the installation of the next newer one.
                installation = manifest.installation.or(installation);
                let kept = kept.entry(installation).or_default();
                let is_due = kept.count >= keep && (kept.has_keys || !manifest.has_keys());
                kept.count += 1;
                kept.has_keys |= manifest.has_keys();
                is_due
            }
            // A backup that this binary cannot read must neither go nor take the place of a good one.
            Ok(Some(_)) | Err(BackupError::Manifest { .. } | BackupError::Newer(_)) => false,
            Err(error) => return Err(error),
        };
        if is_due {
            destination.remove(&id, MANIFEST_FILE).await?;
            removed.push(id);
        }
    }
    removed.reverse();
    Ok(removed)
}

impl BackupPruneScope {
    fn includes(self, manifest: &BackupManifest) -> bool {
        match self {
            Self::All => true,
            Self::Scheduled(installation) => manifest.is_scheduled && manifest.installation == installation,
        }
    }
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
