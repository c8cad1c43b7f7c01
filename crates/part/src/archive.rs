//! How a backup copies and checks a part's files.
//!
//! Only the process that has files open copies them, since only it knows a moment at which they are consistent. The
//! part knows their contents; the backup adds hashes, names and places.

use std::fmt;
use std::path::{Path, PathBuf};
use std::pin::Pin;

use async_trait::async_trait;
use bowline_store::{Snapshot, StoreError};

use crate::Fault;

type Step<'p, T> = Pin<Box<dyn Future<Output = Result<T, ArchiveError>> + Send + 'p>>;

/// The files of a part that backups include.
#[async_trait]
pub trait BackupFiles: Send + Sync {
    /// Files in its folder that a backup currently omits, and that therefore need no free space for a copy.
    fn unarchived_files(&self) -> &'static [&'static str] {
        &[]
    }

    /// Copies the files into `folder`, which is empty. The copy MUST show one moment, although the part goes on
    /// working. In the process that runs the part, it copies its open files; in any other process, no process has them
    /// open.
    ///
    /// # Errors
    /// The files can't be read, or the copy can't be written. The contents of `folder` are of no use then.
    async fn archive(&self, folder: &Path) -> Result<Archived, ArchiveError>;

    /// Whether the files must show the same moment as the store. Other parts are copied before the store.
    fn shares_cut(&self) -> bool {
        false
    }

    /// Replaces [`Self::archive`] for a part that [shares the cut](Self::shares_cut). It MUST fix the copy's moment in a time
    /// that does not depend on the store's size. The store's snapshot opens before the part resumes.
    ///
    /// # Errors
    /// As [`Self::archive`].
    async fn begin_archive<'p>(&'p self, folder: PathBuf) -> Result<PendingArchive<'p>, ArchiveError> {
        Ok(PendingArchive { resume: None, copy: Box::pin(async move { self.archive(&folder).await }) })
    }

    /// Faults in such a copy, `limit` at most. The check may change the files, but not the records in them.
    ///
    /// # Errors
    /// The folder can't be read at all.
    async fn audit_archive(&self, folder: &Path, limit: usize) -> Result<Vec<Fault>, ArchiveError> {
        let _ = (folder, limit);
        Ok(Vec::new())
    }

    /// What the part lacks to start from a backup alone. `folder` has its files, and does not exist if the backup has none.
    ///
    /// # Errors
    /// The store can't be read.
    async fn missing_from_backup(
        &self,
        snapshot: &mut dyn Snapshot,
        folder: &Path,
    ) -> Result<Vec<Fault>, StoreError> {
        let _ = (snapshot, folder);
        Ok(Vec::new())
    }
}

/// A copy whose moment is fixed. Dropping it resumes the part.
pub struct PendingArchive<'p> {
    /// Resumes the part, if it is paused. It fails if the pause has ended early.
    pub resume: Option<Step<'p, ()>>,
    /// Completes the copy.
    pub copy: Step<'p, Archived>,
}

impl fmt::Debug for PendingArchive<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingArchive").finish_non_exhaustive()
    }
}

/// The outcome for a part whose files were asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Archived {
    /// A copy of one moment is in the folder.
    Copied,
    /// There is nothing to copy here; the text says why, so that a backup can tell.
    Absent(String),
    /// The part is not configured and has no files, so the backup does not mention it.
    Unused,
}

/// A part's files can't be copied or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ArchiveError(pub String);
