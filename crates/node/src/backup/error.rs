//! Why a backup could not be created, found or restored.
//!
//! Each variant has one remedy, so that the command line can suggest it.

use std::io;
use std::path::PathBuf;

use bowline_store::{RestoreObstacle, StoreError};

use crate::audit::StoreAuditFindings;
use crate::data::DataFolderError;

/// An error of a backup operation. The live store is unchanged in every case.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The destination is not a valid folder or bucket.
    #[error("the destination `{given}`: {problem}")]
    Destination {
        /// The destination as it was given.
        given: String,
        /// The problem.
        problem: String,
    },
    /// The bucket returned an error or is unavailable.
    #[error("the bucket: {}", super::describe_bucket_error(.0))]
    Bucket(#[from] object_store::Error),
    /// An operation on a file or folder failed.
    #[error("{path}: {cause}")]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The operating system's error.
        cause: io::Error,
    },
    /// There is no backup with that ID, or no backup at all.
    #[error("there is no backup{}", .0.as_ref().map(|id| format!(" {id}")).unwrap_or_default())]
    Missing(Option<String>),
    /// No backup was specified, and the destination holds backups of several installations.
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
    /// The database has tables of a subsystem that this binary was built without, so the backup would omit
    /// them.
    #[error("the database has tables of `{part}`, which this build of bowline does not include")]
    NotBuilt {
        /// The subsystem.
        part: &'static str,
    },
    /// A subsystem's files cannot be copied or read.
    #[error("the files of `{part}`: {problem}")]
    Part {
        /// The subsystem.
        part: &'static str,
        /// The problem.
        problem: String,
    },
    /// A running node holds the data folder and did not provide its subsystems' files.
    #[error("the node running in {data} could not provide its files: {problem}")]
    NotHandedOver {
        /// The data folder.
        data: PathBuf,
        /// The problem.
        problem: String,
    },
    /// A file differs from the one that was written.
    #[error("{file} of the backup is damaged: {problem}")]
    Damaged {
        /// The file.
        file: String,
        /// The expected and actual values.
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
    Findings(StoreAuditFindings),
    /// A newer release wrote the backup.
    #[error("the backup was written by a newer release, so upgrade bowline to read it: {0}")]
    Newer(String),
    /// The recipients of a new backup are invalid.
    #[error("the backup cannot be encrypted: {0}")]
    Recipients(String),
    /// The identity for an encrypted backup is missing, unreadable or wrong.
    #[error("the backup is encrypted: {0}")]
    Identity(String),
    /// The backup's key files are needed, and their recovery key is not available.
    #[error(
        "the backup's key files are encrypted to the recovery key {public_key}, which is not in {searched}"
    )]
    RecoveryKey {
        /// The public half of that key.
        public_key: String,
        /// The files that were tried.
        searched: String,
    },
    /// The caller cancelled the backup.
    #[error("the backup was interrupted")]
    Interrupted,
    /// The backup is of a different engine than the target.
    #[error("the backup is of a {found} store, and the target is {wanted}")]
    Engine {
        /// The backup's engine.
        found: String,
        /// The target's engine.
        wanted: &'static str,
    },
    /// The target already contains a store.
    #[error("a store already exists: {0}")]
    Occupied(String),
    /// Nodes are using the target.
    #[error(transparent)]
    InUse(RestoreObstacle),
    /// An operation on the data folder failed.
    #[error(transparent)]
    Data(#[from] DataFolderError),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The caller aborted the restore.
    #[error("the restore was aborted at step {0}")]
    Ended(String),
}

impl BackupError {
    /// Returns a function for `map_err` that attaches a path to an I/O error.
    pub(super) fn io(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        move |cause| Self::Io { path, cause }
    }

    /// Whether the error is caused by the backup itself, as opposed to its environment.
    pub fn is_backup_defect(&self) -> bool {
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
