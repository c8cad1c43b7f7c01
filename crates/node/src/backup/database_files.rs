//! Removes the SQLite files that a restore leaves behind.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bowline_store::sqlite_companion_paths;

use super::BackupError;

/// A temporary database file that is removed on drop unless it has been renamed into place. A killed restore
/// leaves it behind, and the next one removes it.
pub(super) struct TemporaryDatabaseFile(pub(super) PathBuf);

impl Drop for TemporaryDatabaseFile {
    fn drop(&mut self) {
        drop(remove_database(&self.0));
    }
}

pub(super) fn remove_database(path: &Path) -> Result<(), BackupError> {
    remove_file(path)?;
    sqlite_companion_paths(path).iter().try_for_each(|path| remove_file(path))
}

pub(super) fn remove_file(path: &Path) -> Result<(), BackupError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(BackupError::Io { path: path.to_owned(), cause: error })
        }
        _ => Ok(()),
    }
}
