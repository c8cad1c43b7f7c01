//! The composition root, which assembles all subsystems from one configuration and one data folder.
//!
//! [`Node::build`] constructs the subsystems in order. [`Node::run`] starts them and stops them in reverse
//! order. The subsystems on top of the event log are listed in [`default_subsystems`], which the rest of this crate
//! iterates over. [`NodeCore`] is a node without a data folder, listener or monitors, for use in simulations.
//! This crate contains no event-processing logic.

mod archive;
mod audit;
mod backup;
pub mod checks;
#[cfg(feature = "agents")]
mod cluster;
mod config;
mod continuity;
mod data;
mod disk;
#[cfg(feature = "approvals")]
mod documents;
mod encryption;
mod metrics;
mod node;
mod optional;
mod original_database;
mod process;
mod store;
mod store_metrics;
mod subsystem_list;
mod traces;
mod upgrade;

pub use archive::open_archive;
pub use audit::{
    AuditFindingKind, AuditReport, AuditScope, FINDINGS_MAX, StoreAuditFinding, StoreAuditFindings, audit,
};
pub use backup::{
    BackupDestinationOptions, BackupError, BackupFile, BackupFileRole, BackupId, BackupManifest,
    BackupPruneScope, BackupSource, BackupStorageLocation, BackupStreamHead, BackupVerifyOptions,
    CreateBackupOptions, RestoreDestination, RestoreOptions, RestoreReport, RestoreStep, RestoreStepCallback,
    RestoredSubsystem, RetryingS3Bucket, SubsystemBackupStatus, SubsystemFileSource, VerifiedBackup,
    audit_files, create_backup, create_backup_until, list as list_backups, newest as newest_backup,
    prune as prune_backups, restore_backup, restore_member_backup, verify_backup,
};
pub use bowline_gateway::listen_address;
pub use bowline_subsystem::ProcessRole;
#[cfg(feature = "chain")]
pub use config::{AccumenConfigLoadMetadata, AccumenOverrides};
pub use config::{
    BackupConfig, Config, ConfigError, DiskConfig, EnvironmentVariableMapping, LegacySettingsStartupEffects,
    LogConfig, LogFormatSetting, LogOutput, OriginalSettingsTable, ProcessRoles, SequencerConfig,
    StoreConfig, environment, original_tables, original_variables, unrecognized_variables,
};
#[cfg(feature = "agents")]
pub use config::{CaxtonOverrides, SettingDrift, expand_variables, read_tables};
pub use continuity::restore_rules;
pub use data::{DataFolder, DataFolderError};
pub use node::{Error, Node, NodeCore, NodeCoreResources, RunningNode, local_sequencer_keys};
pub use store::{StoreOpenError, open_store};
pub use subsystem_list::{
    NetworkOverrides, default_subsystems, openapi_json, schema, schema_of, subsystems_with_network,
};
pub use upgrade::{UpgradeNoticeCallback, open_and_upgrade_store};
