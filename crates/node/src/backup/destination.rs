//! Where backups are stored: a folder or an S3-compatible bucket.
//!
//! In a folder, a file is synced before it is renamed into place, and then the folder is synced. In a bucket,
//! a file is uploaded in parts and appears once the last one is complete. Bucket credentials come from the
//! standard `AWS_…` variables.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bowline_store::archive::FileRevision;
use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::path::Path as Key;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::idle_timeout::IdleTimeoutConnector;
use super::upload::{BucketUpload, abort_if_marker};
use super::{BackupError, BackupId, RetryingS3Bucket, VersionSelection};
use crate::config::sends_checksums;

/// The default of `backup.idle_timeout_secs`.
pub(crate) const IDLE_TIMEOUT_SECS: u64 = 30;
/// The largest idle timeout.
const IDLE_TIMEOUT_SECS_MAX: u64 = 3_600;
/// Immediate retries of one request; [`super::bucket::RetryingS3Bucket`] retries transfers beyond these.
const RETRIES_MAX: usize = 5;
/// Bytes read from a file at a time.
const READ_BYTES: usize = 256 << 10;
/// The maximum size of a manifest.
const MANIFEST_BYTES_MAX: u64 = 512 << 20;

/// The configuration of a destination.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupDestinationOptions {
    /// A folder, or `s3://BUCKET/PREFIX`.
    pub location: String,
    /// The endpoint of an S3-compatible server other than Amazon's.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// Seconds without progress after which a request to the bucket fails; 30 if absent.
    pub idle_timeout_secs: Option<u64>,
}

/// Where backups are stored.
#[derive(Debug, Clone)]
pub enum BackupStorageLocation {
    /// A folder, in which each backup is a subfolder.
    Folder(PathBuf),
    /// A bucket, in which each backup is a key prefix below `prefix`.
    Bucket {
        /// The bucket.
        bucket: RetryingS3Bucket,
        /// The key prefix of all backups.
        prefix: Key,
    },
}

/// A file that is being written to a destination.
pub(super) enum BackupFileSink {
    File { file: tokio::fs::File, temporary: PathBuf, path: PathBuf },
    Upload(Box<BucketUpload>),
}

impl BackupStorageLocation {
    /// Opens the configured destination without contacting it.
    ///
    /// # Errors
    /// The location is neither a folder nor a bucket, or a bucket setting is missing.
    pub fn open(options: &BackupDestinationOptions) -> Result<Self, BackupError> {
        let location = options.location.trim();
        let destination_error =
            |problem: String| BackupError::Destination { given: location.to_owned(), problem };
        let Some(rest) = location.strip_prefix("s3://") else {
            return match location {
                "" => Err(destination_error("specify a folder or s3://BUCKET/PREFIX".to_owned())),
                _ if location.contains("://") => {
                    Err(destination_error("only s3:// URLs and folders are supported".to_owned()))
                }
                folder => Ok(Self::Folder(PathBuf::from(folder))),
            };
        };
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if name.is_empty() {
            return Err(destination_error("the bucket name is missing".to_owned()));
        }
        let idle = match options.idle_timeout_secs.unwrap_or(IDLE_TIMEOUT_SECS) {
            secs @ 1..=IDLE_TIMEOUT_SECS_MAX => Duration::from_secs(secs),
            _ => {
                return Err(destination_error(format!(
                    "backup.idle_timeout_secs must be 1 to {IDLE_TIMEOUT_SECS_MAX}"
                )));
            }
        };
        // The HTTP client panics without a provider. This fails only if one is already installed.
        drop(rustls::crypto::ring::default_provider().install_default());
        let mut builder = AmazonS3Builder::from_env().with_bucket_name(name).with_retry(RetryConfig {
            max_retries: RETRIES_MAX,
            retry_timeout: idle,
            ..RetryConfig::default()
        });
        if let Some(endpoint) = &options.endpoint {
            // This key takes precedence over both `AWS_ENDPOINT_URL` and `AWS_ENDPOINT_URL_S3`.
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
        }
        let endpoint = builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint);
        let endpoint = endpoint.or_else(|| builder.get_config_value(&AmazonS3ConfigKey::Endpoint));
        // An `http://` endpoint means that TLS was omitted on purpose.
        if endpoint.is_some_and(|endpoint| endpoint.starts_with("http://")) {
            builder = builder.with_allow_http(true);
        }
        // A bucket with Object Lock rejects an upload that has no checksum.
        if builder.get_config_value(&AmazonS3ConfigKey::Checksum).is_none() && sends_checksums() {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        if let Some(region) = &options.region {
            builder = builder.with_region(region);
        }
        let connector = IdleTimeoutConnector::new(idle);
        let bucket = builder
            .with_http_connector(connector.clone())
            .build()
            .map_err(|error| destination_error(error.to_string()))?;
        let http = connector
            .last_client()
            .ok_or_else(|| destination_error("the bucket has no HTTP client".to_owned()))?;
        let prefix =
            Key::parse(prefix.trim_matches('/')).map_err(|error| destination_error(error.to_string()))?;
        Ok(Self::Bucket { bucket: RetryingS3Bucket::new(bucket, http, idle), prefix })
    }

    /// The folder of a backup, or `None` if the destination is a bucket.
    pub(super) fn folder(&self, id: &BackupId) -> Option<PathBuf> {
        match self {
            Self::Folder(folder) => Some(folder.join(id.as_str())),
            Self::Bucket { .. } => None,
        }
    }

    /// Starts writing a new file of a backup.
    pub(super) async fn create(
        &self,
        id: &BackupId,
        name: &str,
        secret: bool,
    ) -> Result<BackupFileSink, BackupError> {
        match self {
            Self::Folder(folder) => {
                let folder = folder.join(id.as_str());
                make_folder(&folder).await?;
                BackupFileSink::file(folder.join(name), folder.join(format!(".{name}.part")), secret).await
            }
            Self::Bucket { bucket, prefix } => {
                Ok(BackupFileSink::Upload(Box::new(BucketUpload::new(bucket.clone(), key(prefix, id, name)))))
            }
        }
    }

    /// Writes a small file in one call.
    pub(super) async fn put(&self, id: &BackupId, name: &str, bytes: Vec<u8>) -> Result<(), BackupError> {
        let mut sink = self.create(id, name, false).await?;
        sink.write(&bytes).await?;
        sink.finish().await
    }

    /// Streams a file of a backup in chunks. Returns `None` if it does not exist.
    pub(super) async fn read(
        &self,
        id: &BackupId,
        name: &str,
    ) -> Result<Option<BoxStream<'static, Result<Bytes, BackupError>>>, BackupError> {
        self.read_path(&format!("{id}/{name}")).await
    }

    /// Any file below the destination, in chunks; `None` if it does not exist.
    pub(crate) async fn read_path(
        &self,
        path: &str,
    ) -> Result<Option<BoxStream<'static, Result<Bytes, BackupError>>>, BackupError> {
        match self {
            Self::Folder(folder) => {
                let path = folder.join(path);
                match tokio::fs::File::open(&path).await {
                    Ok(file) => Ok(Some(file_chunks(file, path))),
                    Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                    Err(cause) => Err(BackupError::Io { path, cause }),
                }
            }
            Self::Bucket { bucket, prefix } => {
                match bucket.download(path.split('/').fold(prefix.clone(), Key::join)).await {
                    Ok(found) => Ok(Some(found.map_err(BackupError::from).boxed())),
                    Err(object_store::Error::NotFound { .. }) => Ok(None),
                    Err(error) => Err(error.into()),
                }
            }
        }
    }

    /// Reads a small file of a backup into memory.
    pub(super) async fn get(&self, id: &BackupId, name: &str) -> Result<Option<Vec<u8>>, BackupError> {
        self.get_path(&format!("{id}/{name}")).await
    }

    /// Atomically creates or replaces a small file below the destination. A folder destination must already
    /// exist, since it may be a mount point.
    pub(crate) async fn put_path(
        &self,
        name: &str,
        bytes: Vec<u8>,
        expected: FileRevision,
    ) -> Result<(), BackupError> {
        match self {
            Self::Folder(root) => {
                tokio::fs::metadata(root).await.map_err(BackupError::io(root))?;
                let (folders, name) = name.rsplit_once('/').unwrap_or(("", name));
                let mut folder = root.clone();
                for part in folders.split('/') {
                    folder.push(part);
                    make_folder(&folder).await?;
                }
                // Removing an earlier attempt deletes its data, and makes its rename fail if it is still running.
                let attempts = folder.join(format!(".{name}.part"));
                if let Err(cause) = tokio::fs::remove_dir_all(&attempts).await
                    && cause.kind() != ErrorKind::NotFound
                {
                    return Err(BackupError::Io { path: attempts, cause });
                }
                make_folder(&attempts).await?;
                let mut sink = BackupFileSink::file(
                    folder.join(name),
                    attempts.join(uuid::Uuid::new_v4().to_string()),
                    false,
                )
                .await?;
                sink.write(&bytes).await?;
                sink.finish().await?;
                tokio::fs::remove_dir(&attempts).await.map_err(BackupError::io(&attempts))
            }
            Self::Bucket { bucket, prefix } => Ok(bucket
                .put_if(&name.split('/').fold(prefix.clone(), Key::join), bytes.into(), expected)
                .await?),
        }
    }

    /// The revision that [`Self::put_path`] compares before it replaces this file.
    pub(crate) async fn revision(&self, name: &str) -> Result<FileRevision, BackupError> {
        match self {
            Self::Folder(_) => Ok(FileRevision::Unknown),
            Self::Bucket { bucket, prefix } => {
                Ok(bucket.revision(&name.split('/').fold(prefix.clone(), Key::join)).await?)
            }
        }
    }

    /// Deletes the previous versions of a file that a versioned bucket has retained.
    pub(crate) async fn delete_previous_versions(&self, name: &str) -> Result<(), String> {
        match self {
            Self::Folder(_) => Ok(()),
            Self::Bucket { bucket, prefix } => {
                bucket
                    .delete_versions(
                        &name.split('/').fold(prefix.clone(), Key::join),
                        VersionSelection::Previous,
                    )
                    .await
            }
        }
    }

    /// Any small file below the destination.
    pub(crate) async fn get_path(&self, name: &str) -> Result<Option<Vec<u8>>, BackupError> {
        let Some(mut pieces) = self.read_path(name).await? else { return Ok(None) };
        let mut bytes = Vec::new();
        while let Some(piece) = pieces.try_next().await? {
            bytes.extend_from_slice(&piece);
            if bytes.len() as u64 > MANIFEST_BYTES_MAX {
                let problem = format!("it has more than {MANIFEST_BYTES_MAX} bytes");
                return Err(BackupError::Damaged { file: name.to_owned(), problem });
            }
        }
        Ok(Some(bytes))
    }

    /// The names of the files and folders directly below a path. The destination's own folder must exist.
    pub(crate) async fn list_path(&self, path: &str) -> Result<Vec<String>, BackupError> {
        match self {
            Self::Folder(root) => {
                tokio::fs::metadata(root).await.map_err(BackupError::io(root))?;
                names_in(&root.join(path)).await
            }
            Self::Bucket { bucket, prefix } => {
                let key = path.split_terminator('/').fold(prefix.clone(), Key::join);
                let listed = bucket.retry(|| bucket.store.list_with_delimiter(Some(&key))).await?;
                let keys =
                    listed.objects.iter().map(|object| &object.location).chain(&listed.common_prefixes);
                Ok(keys.filter_map(Key::filename).map(str::to_owned).collect())
            }
        }
    }

    /// Lists every name that is a valid backup ID, oldest first, whether or not it has a manifest.
    pub(super) async fn ids(&self) -> Result<Vec<BackupId>, BackupError> {
        let mut ids: Vec<BackupId> = match self {
            Self::Folder(folder) => {
                names_in(folder).await?.iter().filter_map(|name| name.parse().ok()).collect()
            }
            Self::Bucket { bucket, prefix } => {
                let listed = bucket.retry(|| bucket.store.list_with_delimiter(Some(prefix))).await?;
                listed.common_prefixes.iter().filter_map(|found| found.filename()?.parse().ok()).collect()
            }
        };
        ids.sort_unstable();
        Ok(ids)
    }

    /// Removes a backup. The manifest goes first, so that a partly removed backup does not count as one.
    pub(super) async fn remove(&self, id: &BackupId, manifest: &str) -> Result<(), BackupError> {
        match self {
            Self::Folder(folder) => {
                let folder = folder.join(id.as_str());
                match tokio::fs::remove_file(folder.join(manifest)).await {
                    Err(error) if error.kind() != ErrorKind::NotFound => {
                        return Err(BackupError::Io { path: folder, cause: error });
                    }
                    _ => {}
                }
                tokio::fs::remove_dir_all(&folder).await.map_err(BackupError::io(&folder))
            }
            Self::Bucket { bucket, prefix } => {
                match bucket.store.delete(&key(prefix, id, manifest)).await {
                    Err(object_store::Error::NotFound { .. }) | Ok(()) => {}
                    Err(error) => return Err(error.into()),
                }
                let files: Vec<_> =
                    bucket.store.list(Some(&prefix.clone().join(id.as_str()))).try_collect().await?;
                for file in files {
                    abort_if_marker(bucket, &file).await?;
                    bucket.store.delete(&file.location).await?;
                }
                Ok(())
            }
        }
    }
}

impl BackupFileSink {
    async fn file(path: PathBuf, temporary: PathBuf, secret: bool) -> Result<Self, BackupError> {
        let mut options = tokio::fs::OpenOptions::new();
        options.create(true).truncate(true).write(true).mode(if secret { 0o600 } else { 0o640 });
        let file = options.open(&temporary).await.map_err(BackupError::io(&temporary))?;
        Ok(Self::File { file, temporary, path })
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        match self {
            Self::File { file, temporary, .. } => {
                file.write_all(bytes).await.map_err(BackupError::io(&*temporary))
            }
            Self::Upload(upload) => Ok(upload.write(bytes).await?),
        }
    }

    /// Completes the file. Once this returns, the whole file is durably in place.
    pub(super) async fn finish(self) -> Result<(), BackupError> {
        match self {
            Self::File { mut file, temporary, path } => {
                file.flush().await.map_err(BackupError::io(&temporary))?;
                file.sync_all().await.map_err(BackupError::io(&temporary))?;
                tokio::fs::rename(&temporary, &path).await.map_err(BackupError::io(&path))?;
                sync_folder(path.parent()).await
            }
            Self::Upload(upload) => Ok(upload.finish().await?),
        }
    }
}

fn key(prefix: &Key, id: &BackupId, name: &str) -> Key {
    prefix.clone().join(id.as_str()).join(name)
}

fn file_chunks(file: tokio::fs::File, path: PathBuf) -> BoxStream<'static, Result<Bytes, BackupError>> {
    let read = move |mut file: tokio::fs::File| {
        let path = path.clone();
        async move {
            let mut buffer = Vec::with_capacity(READ_BYTES);
            let count = (&mut file).take(READ_BYTES as u64).read_to_end(&mut buffer).await;
            match count.map_err(BackupError::io(path))? {
                0 => Ok(None),
                _ => Ok(Some((Bytes::from(buffer), file))),
            }
        }
    };
    futures_util::stream::try_unfold(file, read).boxed()
}

/// The names of a folder's entries; none if it does not exist.
async fn names_in(folder: &Path) -> Result<Vec<String>, BackupError> {
    let mut entries = match tokio::fs::read_dir(folder).await {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(cause) => return Err(BackupError::Io { path: folder.to_owned(), cause }),
    };
    let mut names = Vec::new();
    while let Some(entry) = entries.next_entry().await.map_err(BackupError::io(folder))? {
        names.push(entry.file_name().to_string_lossy().into_owned());
    }
    Ok(names)
}

async fn make_folder(folder: &Path) -> Result<(), BackupError> {
    let mut builder = tokio::fs::DirBuilder::new();
    builder.recursive(true).mode(0o700);
    builder.create(folder).await.map_err(BackupError::io(folder))?;
    sync_folder(folder.parent()).await
}

/// Syncs a folder, which makes its entries durable.
pub(super) async fn sync_folder(folder: Option<&Path>) -> Result<(), BackupError> {
    let Some(folder) = folder.filter(|folder| !folder.as_os_str().is_empty()) else { return Ok(()) };
    let opened = tokio::fs::File::open(folder).await.map_err(BackupError::io(folder))?;
    opened.sync_all().await.map_err(BackupError::io(folder))
}
