//! Syncs files and folders, and remembers every failure for the life of the process.
//!
//! The record is global because the state that it describes, the kernel's page cache, outlives any file handle.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{PoisonError, RwLock};

static FAILURES: RwLock<BTreeMap<PathBuf, String>> = RwLock::new(BTreeMap::new());

/// Describes a failed sync of `folder` or of anything below it.
pub fn sync_failure(folder: &Path) -> Option<String> {
    let failures = FAILURES.read().unwrap_or_else(PoisonError::into_inner);
    let (path, error) = failures.iter().find(|(path, _)| path.starts_with(folder))?;
    let name = path.file_name().unwrap_or_default().display();
    Some(format!("syncing {name} failed: {error}; repair the disk and restart the node"))
}

/// Writes and syncs a file. After an error the file is removed, since its cached contents may not be on the disk.
pub fn write_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    let written = file.write_all(bytes).and_then(|()| record_sync_result(path, file.sync_all()));
    written.inspect_err(|_| drop(fs::remove_file(path)))
}

/// Replaces a file atomically and durably. Only the owner can read the new file.
///
/// The temporary file has a fixed name, so a crash leaves no more than one. Calls for the same path must not overlap.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(bytes)?;
    move_into_place(&file, &temporary, path)
}

/// Renames the complete `file` from `temporary` to `path`, atomically and durably.
///
/// Pass the handle that wrote the file, because a handle that is opened later may not report a failed write.
pub fn move_into_place(file: &File, temporary: &Path, path: &Path) -> io::Result<()> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // Sync before the rename, so that a crash never leaves an incomplete file under the final name.
    record_sync_result(path, file.sync_all())?;
    fs::rename(temporary, path)?;
    sync_folder(folder)
}

/// Syncs a folder, which makes its directory entries durable.
pub fn sync_folder(path: &Path) -> io::Result<()> {
    record_sync_result(path, File::open(path)?.sync_all())
}

/// Passes on the result of a sync, and records it if it is a failure.
pub(crate) fn record_sync_result(path: &Path, result: io::Result<()>) -> io::Result<()> {
    result.inspect_err(|error| {
        tracing::error!(component = "disk", path = %path.display(), %error, "Sync failed; writes are stopped until the node restarts");
        FAILURES.write().unwrap_or_else(PoisonError::into_inner).insert(path.to_owned(), error.to_string());
    })
}

/// Fails if a sync has failed in the folder that contains `file`.
#[cfg(feature = "redb")]
pub(crate) fn ensure_writable(file: &Path) -> io::Result<()> {
    file.parent().and_then(sync_failure).map_or(Ok(()), |failure| Err(io::Error::other(failure)))
}
