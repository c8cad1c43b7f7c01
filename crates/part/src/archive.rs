//! The result of copying a part's files for a backup.
//!
//! Only the process that has files open copies them, since only it knows a moment at which they are consistent. The
//! part knows their contents; the backup adds hashes, names and places.

use std::fmt;
use std::pin::Pin;

type Step<'p, T> = Pin<Box<dyn Future<Output = Result<T, ArchiveError>> + Send + 'p>>;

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
