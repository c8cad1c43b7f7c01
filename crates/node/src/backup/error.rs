//! Why a backup was not made, not found, or not brought back.
//!
//! Each variant has one remedy, so the command line can name it.

use std::io;
use std::path::PathBuf;

use bowline_store::{RestoreObstacle, StoreError};

use crate::audit::Findings;
use crate::data::DataError;

/// A backup's refusal. Whatever it is, the live store is as it was.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The destination is no folder and no bucket.
    #[error("the destination `{given}`: {problem}")]
    Destination {
        /// As it was given.
        given: String,
        /// The problem.
        problem: String,
    },
    /// The bucket refused, or is unavailable.
    #[error("the bucket: {}", super::describe_bucket_error(.0))]
    Bucket(#[from] object_store::Error),
    /// A file or folder.
    #[error("{path}: {cause}")]
    Io {
        /// Which.
        path: PathBuf,
        /// The system's reason.
        cause: io::Error,
    },
    /// There is none of that id, or none at all.
    #[error("there is no backup{}", .0.as_ref().map(|id| format!(" {id}")).unwrap_or_default())]
    Missing(Option<String>),
    /// No backup was named, and the destination has those of several installations.
    #[error(
        "the newest backup, {newest}, is of an installation that began after backup {earlier} was created"
    )]
    Ambiguous {
        /// The backup that would have been restored.
        newest: String,
        /// The last backup from before that installation.
        earlier: String,
    },
    /// A manifest that this binary can't read.
    #[error("the manifest of backup {id}: {problem}")]
    Manifest {
        /// The backup.
        id: String,
        /// The problem.
        problem: String,
    },
    /// The database has tables of a part that this binary was built without, and would be backed up without them.
    #[error("the database has tables of `{part}`, which this build of bowline does not include")]
    NotBuilt {
        /// The part.
        part: &'static str,
    },
    /// A part's files can't be copied or read.
    #[error("the files of `{part}`: {problem}")]
    Part {
        /// The part.
        part: &'static str,
        /// The problem.
        problem: String,
    },
    /// A node has the data folder, and does not hand over the files of its parts.
    #[error("the node running in {data} could not provide its files: {problem}")]
    NotHandedOver {
        /// The data folder.
        data: PathBuf,
        /// The problem.
        problem: String,
    },
    /// A file is not the one that was written.
    #[error("{file} of the backup is damaged: {problem}")]
    Damaged {
        /// The file.
        file: String,
        /// The expected and the found value.
        problem: String,
    },
    /// The store that was to be backed up has unreadable pages.
    #[error("the store's file is damaged, and was not backed up: {0}")]
    DamagedStore(String),
    /// The backup's content differs from its manifest, or has faults.
    #[error("the backup holds a store with faults: {0}")]
    Faulty(String),
    /// The audit of the backup has findings, and the caller did not accept them.
    #[error("the backup holds a store with faults ({} in total), and nothing was restored", .0.total())]
    Findings(Findings),
    /// A newer release wrote the backup.
    #[error("the backup was written by a newer release, so upgrade bowline to read it: {0}")]
    Newer(String),
    /// The recipients of a new backup are invalid.
    #[error("the backup cannot be encrypted: {0}")]
    Recipients(String),
    /// The identity for an encrypted backup is missing, unreadable or wrong.
    #[error("the backup is encrypted: {0}")]
    Identity(String),
    /// The caller cancelled the backup.
    #[error("the backup was interrupted")]
    Interrupted,
    /// The store is another engine's.
    #[error("the backup is of a {found} store, and the target is {wanted}")]
    Engine {
        /// The backup's.
        found: String,
        /// The target's.
        wanted: &'static str,
    },
    /// A store is there already.
    #[error("a store already exists: {0}")]
    Occupied(String),
    /// Nodes use the target.
    #[error(transparent)]
    InUse(RestoreObstacle),
    /// The data folder.
    #[error(transparent)]
    Data(#[from] DataError),
    /// The store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The caller ended the restore.
    #[error("the restore was aborted at step {0}")]
    Ended(String),
}

impl BackupError {
    /// The error of a file, for `map_err`.
    pub(super) fn io(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |cause| Self::Io { path, cause }
    }

    /// Whether the backup itself, and not what is around it, is why.
    pub fn is_verdict(&self) -> bool {
        matches!(
            self,
            Self::Damaged { .. }
                | Self::Faulty(_)
                | Self::Findings(_)
                | Self::Manifest { .. }
                | Self::Missing(_)
        )
    }
}
