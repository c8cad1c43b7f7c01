//! The interface through which a backup copies and verifies a subsystem's files.
//!
//! Only the process that has the files open copies them, because only it knows when they are consistent. The
//! subsystem understands their contents; the backup adds hashes, names and locations.

use std::fmt;
use std::path::{Path, PathBuf};
use std::pin::Pin;

use bowline_runtime::async_trait;
use bowline_store::{StoreError, StoreSnapshot};

use crate::AuditFault;

type BackupStepFuture<'p, T> = Pin<Box<dyn Future<Output = Result<T, BackupFilesError>> + Send + 'p>>;

/// The files of a subsystem that backups include.
#[async_trait]
pub trait BackupFiles: Send + Sync {
    /// Files in the subsystem's directory that a backup currently omits, and that therefore need no free
    /// space for a copy.
    fn unarchived_files(&self) -> &'static [&'static str] {
        &[]
    }

    /// Copies the files into `folder`, which is empty. The copy MUST be a consistent snapshot, even though
    /// the subsystem keeps working. In the process that runs the subsystem, this copies its open files; it is
    /// called in any other process only when no process has them open.
    ///
    /// # Errors
    /// Fails if the files cannot be read or the copy cannot be written. The contents of `folder` are unusable
    /// in that case.
    async fn archive(&self, folder: &Path) -> Result<BackupCopyOutcome, BackupFilesError>;

    /// Whether the files must be captured at the same point in time as the store. Other subsystems are copied
    /// before the store.
    fn needs_store_snapshot_point(&self) -> bool {
        false
    }

    /// Replaces [`Self::archive`] for a subsystem whose files [must match the store's
    /// snapshot](Self::needs_store_snapshot_point). It MUST establish its snapshot in a time that does not depend on the
    /// store's size. The store's snapshot is opened before the subsystem resumes.
    ///
    /// # Errors
    /// The same as for [`Self::archive`].
    async fn begin_archive<'p>(&'p self, folder: PathBuf) -> Result<PendingBackupCopy<'p>, BackupFilesError> {
        Ok(PendingBackupCopy { resume: None, copy: Box::pin(async move { self.archive(&folder).await }) })
    }

    /// Checks a copy made by [`Self::archive`], and returns at most `limit` faults. The check may modify the
    /// files, but not the records in them.
    ///
    /// # Errors
    /// Fails if the directory cannot be read at all.
    async fn audit_archive(&self, folder: &Path, limit: usize) -> Result<Vec<AuditFault>, BackupFilesError> {
        let _ = (folder, limit);
        Ok(Vec::new())
    }

    /// Reports what the subsystem would be missing if it were started from the backup alone. `folder` holds
    /// its files, and does not exist if the backup has none.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    async fn missing_from_backup(
        &self,
        snapshot: &mut dyn StoreSnapshot,
        folder: &Path,
    ) -> Result<Vec<AuditFault>, StoreError> {
        let _ = (snapshot, folder);
        Ok(Vec::new())
    }
}

/// A copy whose snapshot has been established. Dropping it resumes the subsystem.
pub struct PendingBackupCopy<'p> {
    /// Resumes the subsystem, if it is paused. This fails if the pause has ended early.
    pub resume: Option<BackupStepFuture<'p, ()>>,
    /// Completes the copy.
    pub copy: BackupStepFuture<'p, BackupCopyOutcome>,
}

impl fmt::Debug for PendingBackupCopy<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingArchive").finish_non_exhaustive()
    }
}

/// The outcome of archiving a subsystem's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupCopyOutcome {
    /// The directory contains a consistent copy.
    Copied,
    /// There is nothing to copy here. The text gives the reason, so that the backup can report it.
    Absent(String),
    /// The subsystem is not configured and has no files, so the backup does not mention it.
    Unused,
}

/// A subsystem's files could not be copied or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BackupFilesError(pub String);
