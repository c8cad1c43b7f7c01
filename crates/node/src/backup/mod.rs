//! Creates, verifies, lists and restores backups of a store. Backups can be taken while nodes are writing.
//!
//! A backup is a set of compressed files in a folder or an S3-compatible bucket. Its manifest is written
//! last, and without one the backup does not exist. Nothing replaces a store until it has been read
//! completely, compared with its manifest and audited. A backup includes the files that subsystems keep
//! outside the store, and restores them in one step with it.

mod background;
mod bucket;
mod checkpoint_log;
mod create;
mod database_files;
mod destination;
mod error;
mod files;
mod handover;
mod idle_timeout;
mod keep;
mod keys;
mod manifest;
mod member;
pub(crate) mod recovery_key;
mod restore;
mod rows;
mod schedule;
mod staged;
mod surroundings;
mod tolerance;
mod transfer;
mod upload;
mod verify;
mod versions;

pub(crate) use self::bucket::describe_bucket_error;
pub(crate) use self::versions::VersionSelection;

pub(crate) use self::background::BackgroundBackups;
pub use self::bucket::RetryingS3Bucket;
pub use self::create::{BackupSource, CreateBackupOptions, create_backup, create_backup_until};
pub(crate) use self::destination::IDLE_TIMEOUT_SECS;
pub use self::destination::{BackupDestinationOptions, BackupStorageLocation};
pub use self::error::BackupError;
pub use self::files::{SubsystemFileSource, audit_files};
pub(crate) use self::handover::FileCopyServer;
pub(crate) use self::keep::remove;
pub use self::keep::{BackupPruneScope, list, newest, prune};
pub use self::manifest::{
    BackupFile, BackupFileRole, BackupId, BackupManifest, BackupStreamHead, SubsystemBackupStatus,
};
pub use self::restore::{
    RestoreDestination, RestoreOptions, RestoreReport, RestoreStep, RestoreStepCallback, restore_backup,
    restore_member_backup,
};
pub(crate) use self::schedule::BackupSchedule;
pub use self::staged::RestoredSubsystem;
pub(crate) use self::staged::finish_interrupted_restores;
pub use self::verify::{BackupVerifyOptions, VerifiedBackup, verify_backup};

/// A callback that receives the number of bytes done, and the total if it is known.
pub(crate) type BackupProgressCallback<'p> = &'p mut (dyn FnMut(u64, Option<u64>) + Send);
