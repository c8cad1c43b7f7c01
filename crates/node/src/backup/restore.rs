//! Restores a backup. It is unpacked alongside the live store, and replaces it only once it is complete and
//! verified.
//!
//! On SQLite, the file is unpacked and audited in the data folder under a temporary name. The old file is
//! checkpointed and hard-linked to a second name, and one rename puts the new file in its place. On
//! PostgreSQL, everything happens in one transaction. If the restore is killed at any point, the folder or
//! database holds either the old store or the new one.
//!
//! Keys that the old store had revoked are revoked in the new one before the swap. Subsystem files follow the
//! store, whose state determines whether they are used ([`StagedRestoreFiles`]).

use std::fmt;
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bowline_store::continuity::inbox;
use bowline_store::{
    PostgresInspector, PostgresRestore, RestoreObstacle, RestoreTarget, RevocationCarryOver, SqliteInspector,
    StoreError, StoreSnapshot, carry_over_sqlite_key_revocations, checkpoint_and_close_sqlite,
    sqlite_companion_paths,
};
use bowline_types::{Secret, Timestamp};

use super::checkpoint_log::CheckpointLogRestoreFindings;
use super::database_files::{TemporaryDatabaseFile, remove_database, remove_file};
use super::destination::sync_folder;
use super::files::unpack_subsystem_files;
use super::keys::{KeyRestoreOutcome, install_key_files, read_keys};
use super::staged::{RestoredSubsystem, StagedRestoreFiles, finish_interrupted_restores, restoring_path};
use super::surroundings::RestoreTargetContext;
use super::tolerance::DefectTolerance;
use super::verify::{BackupReadState, audit_restored_store, compare_streams, load, open_migrated, unpack};
use super::{BackupError, BackupId, BackupManifest, BackupProgressCallback, BackupStorageLocation, keep};
use crate::audit::{AuditReport, AuditScope, StoreAuditFindings};
use crate::config::application_names;
use crate::data::{DataFolder, SECRETS_FILE, SEQUENCER_FILE};
use crate::subsystem_list::schema;

/// Where a store is restored to.
#[derive(Debug, Clone)]
pub enum RestoreDestination {
    /// The data folder given in [`RestoreOptions::data`].
    DataFolder,
    /// A PostgreSQL database.
    Database {
        /// Its URL.
        url: Secret,
        /// The name that nodes show in `pg_stat_activity`.
        application_name: String,
    },
}

/// The backup to restore, and its target.
#[derive(Debug, Clone)]
pub struct RestoreOptions {
    /// The backup to restore. Defaults to the newest.
    pub id: Option<BackupId>,
    /// Where the store goes.
    pub to: RestoreDestination,
    /// The data folder, which receives the SQLite file and any keys in the backup.
    pub data: PathBuf,
    /// Whether an existing store may be moved aside and replaced.
    pub replace: bool,
    /// Whether to restore a backup whose audit has findings.
    pub accept_findings: bool,
    /// Whether to migrate the store. If not, the release that made the backup can open it.
    pub migrate: bool,
    /// The age identity file, which is read only if something in the backup is encrypted.
    pub identity_file: Option<PathBuf>,
    /// Whether the node's settings supply its keys or accept new ones, so that it starts without the backup's key files.
    pub starts_without_key_files: bool,
    /// The current time, which becomes part of the old store's new name.
    pub now: Timestamp,
}

/// The step of a restore that has just completed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestoreStep {
    /// The backup was read and matches its manifest.
    Unpacked,
    /// The store in the backup passed the audit.
    Audited,
    /// The keys that the data folder lacked have been added.
    KeysPlaced,
    /// The old file's write-ahead log has been checkpointed into it.
    LogFolded,
    /// The old file has been linked under its second name.
    PutAside,
    /// The new store has been swapped in.
    Swapped,
}

impl fmt::Display for RestoreStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unpacked => "unpacked",
            Self::Audited => "audited",
            Self::KeysPlaced => "keys placed",
            Self::LogFolded => "log folded",
            Self::PutAside => "put aside",
            Self::Swapped => "swapped",
        })
    }
}

/// Called after every step. It may abort the restore, which leaves the same state as a kill at that point.
pub type RestoreStepCallback<'w> = &'w mut (dyn FnMut(RestoreStep) -> ControlFlow<()> + Send);

/// The result of a restore.
#[derive(Debug, Clone)]
pub struct RestoreReport {
    /// The backup.
    pub manifest: BackupManifest,
    /// The audit of the restored store.
    pub audit: AuditReport,
    /// All findings that were accepted, including those of the audit.
    pub findings: StoreAuditFindings,
    /// What the subsystems would be missing if they started from this backup alone. These findings do not
    /// prevent a restore.
    pub missing: StoreAuditFindings,
    /// Where the old store is, if there was one: a file, or a schema of the database.
    pub previous_store: Option<String>,
    /// The outcome of carrying over revocations made after the backup.
    pub revocations: RevocationCarryOver,
    /// Why the replaced store's other restrictions could not all be read.
    pub carry_over_problem: Option<String>,
    /// Key files that were put into the data folder.
    pub keys: Vec<String>,
    /// Key files of the data folder that were kept although they differ from the backup's.
    pub differing_keys: Vec<String>,
    /// The subsystems whose files were restored to the data folder.
    pub subsystems: Vec<RestoredSubsystem>,
    pub(super) log_forecast: CheckpointLogRestoreFindings,
}

/// Restores a backup.
///
/// # Errors
/// See [`BackupError`]. The live store is then unchanged.
pub async fn restore_backup(
    destination: &BackupStorageLocation,
    options: &RestoreOptions,
    progress: BackupProgressCallback<'_>,
    watch: RestoreStepCallback<'_>,
) -> Result<RestoreReport, BackupError> {
    Box::pin(restore_member_backup(destination, options, None, progress, watch)).await
}

/// Like [`restore_backup`], with the name of the cluster member whose event log is restored. The default is
/// the member that owns the data folder, or else the one that made the backup.
///
/// # Errors
/// See [`BackupError`]. The live store is then unchanged.
pub async fn restore_member_backup(
    destination: &BackupStorageLocation,
    options: &RestoreOptions,
    member: Option<&str>,
    progress: BackupProgressCallback<'_>,
    watch: RestoreStepCallback<'_>,
) -> Result<RestoreReport, BackupError> {
    let manifest = keep::find(destination, options.id.as_ref()).await?;
    let wanted = match options.to {
        RestoreDestination::DataFolder => "sqlite",
        RestoreDestination::Database { .. } => "postgres",
    };
    if manifest.engine != wanted {
        return Err(BackupError::Engine { found: manifest.engine, wanted });
    }
    let mut meter =
        BackupReadState::new(&manifest, options.identity_file.as_deref(), &options.data, progress)?;
    let mut random = [0; 4];
    getrandom::fill(&mut random).map_err(|error| StoreError::Internal(error.to_string()))?;
    let label = BackupId::new(options.now, random);
    let tolerance =
        DefectTolerance { accepts_findings: options.accept_findings, ..DefectTolerance::default() };
    let job = RestoreJob { destination, manifest, label, on_step: watch, tolerance, member };
    match &options.to {
        RestoreDestination::DataFolder => job.restore_into_folder(options, &mut meter).await,
        RestoreDestination::Database { url, application_name } => {
            let names = application_names().map(str::to_owned).chain([application_name.clone()]);
            let target = RestoreTarget {
                schema: schema(),
                url: url.reveal().to_owned(),
                schema_version: job.manifest.schema_version,
                label: job.label.label(),
                node_application_names: names.collect(),
            };
            job.restore_into_database(target, options, &mut meter).await
        }
    }
}

/// The state of one restore.
struct RestoreJob<'r> {
    destination: &'r BackupStorageLocation,
    manifest: BackupManifest,
    /// The suffix of replaced and of unfinished files.
    label: BackupId,
    on_step: RestoreStepCallback<'r>,
    tolerance: DefectTolerance,
    member: Option<&'r str>,
}

impl RestoreJob<'_> {
    fn report_step(&mut self, step: RestoreStep) -> Result<(), BackupError> {
        match (self.on_step)(step) {
            ControlFlow::Continue(()) => Ok(()),
            ControlFlow::Break(()) => Err(BackupError::Ended(step.to_string())),
        }
    }

    async fn restore_into_folder(
        mut self,
        options: &RestoreOptions,
        meter: &mut BackupReadState<'_>,
    ) -> Result<RestoreReport, BackupError> {
        let folder = DataFolder::open(&options.data)?;
        Box::pin(finish_interrupted_restores::<BackupError>(&folder, None)).await?;
        let live = folder.database();
        self.require_empty_target(options, Some(&live))?;
        let new = TemporaryDatabaseFile(restoring_path(&live));
        remove_database(&new.0)?;
        unpack(self.destination, &self.manifest, &new.0, meter).await?;
        // This is declared after the file, so that it is dropped before the file if the restore ends early.
        let (mut staged, in_files) = Box::pin(self.stage(options, meter)).await?;
        self.report_step(RestoreStep::Unpacked)?;
        let copy = TemporaryDatabaseFile(new.0.with_extension("auditing"));
        remove_database(&copy.0)?;
        let needs_copy = !options.migrate && self.manifest.schema_version < schema().version();
        if needs_copy {
            tokio::fs::copy(&new.0, &copy.0).await.map_err(BackupError::io(&copy.0))?;
        }
        let mut snapshot = open_migrated(if needs_copy { &copy.0 } else { &new.0 }).await?;
        let (audit, missing) = Box::pin(self.audit(&mut snapshot, options, in_files)).await?;
        let mut surroundings = Box::pin(RestoreTargetContext::read(&mut snapshot, &options.data)).await?;
        drop((snapshot, copy));
        // Remove the companion files that the audit's connection left next to the database.
        sqlite_companion_paths(&new.0).iter().try_for_each(|path| remove_file(path))?;
        self.report_step(RestoreStep::Audited)?;
        let keys = Box::pin(self.place_keys(options, &surroundings, &mut staged, meter)).await?;
        self.report_step(RestoreStep::KeysPlaced)?;
        let key_ends = match live.exists() {
            true => carry_over_sqlite_key_revocations(&live, &new.0, options.now)?,
            false => RevocationCarryOver::NoStore,
        };
        let replaced = if live.exists() { Some(SqliteInspector::open(&live, schema()).await) } else { None };
        let replaced = surroundings.read_replaced(replaced, self.manifest.created_at).await?;
        inbox::fill_sqlite(new.0.clone(), &replaced.entries).await?;
        let swapped = self.swap(&live, &new.0).await;
        if !new.0.exists() {
            staged.iter_mut().for_each(StagedRestoreFiles::keep);
        }
        let aside = swapped?.map(|path| path.display().to_string());
        self.report_step(RestoreStep::Swapped)?;
        let parts = install_staged_files(staged)?;
        Ok(RestoreReport {
            manifest: self.manifest,
            audit,
            findings: self.tolerance.findings,
            missing,
            previous_store: aside,
            revocations: if replaced.is_source { key_ends } else { RevocationCarryOver::NoStore },
            carry_over_problem: replaced.problem,
            keys: keys.placed,
            differing_keys: keys.differing,
            subsystems: parts,
            log_forecast: surroundings.log_forecast,
        })
    }

    /// Fails if the target already has a store or files of the backup's subsystems, unless `replace` is set.
    fn require_empty_target(&self, options: &RestoreOptions, live: Option<&Path>) -> Result<(), BackupError> {
        let parts = self.manifest.included_subsystems().into_iter().map(|part| options.data.join(part));
        let mut places = live.map(Path::to_owned).into_iter().chain(parts);
        match places.find(|place| place.exists()) {
            Some(taken) if !options.replace => Err(BackupError::Occupied(taken.display().to_string())),
            _ => Ok(()),
        }
    }

    /// Unpacks the subsystems' files into a staging folder within the data folder. Returns no staging folder
    /// if the backup has no such files.
    async fn stage(
        &mut self,
        options: &RestoreOptions,
        meter: &mut BackupReadState<'_>,
    ) -> Result<(Option<StagedRestoreFiles>, StoreAuditFindings), BackupError> {
        if self.manifest.included_subsystems().is_empty() {
            return Ok((None, StoreAuditFindings::default()));
        }
        let staged = StagedRestoreFiles::new(&options.data, &self.manifest.engine, &self.label)?;
        let findings = unpack_subsystem_files(
            self.destination,
            &self.manifest,
            staged.folder(),
            meter,
            &mut self.tolerance,
        )
        .await?;
        if super::member::prepare(&options.data, staged.folder(), self.member)? {
            // The manifest describes the event log of the member that made the backup, so read the streams
            // again.
            self.manifest.streams = super::member::streams(&options.data).await?;
        }
        Ok((Some(staged), findings))
    }

    /// Audits the store. Its findings and those in `in_files` fail the restore unless they are accepted.
    async fn audit(
        &mut self,
        snapshot: &mut dyn StoreSnapshot,
        options: &RestoreOptions,
        in_files: StoreAuditFindings,
    ) -> Result<(AuditReport, StoreAuditFindings), BackupError> {
        self.tolerance.is_intact(compare_streams(snapshot, &self.manifest).await)?;
        let files = StagedRestoreFiles::path(&options.data, &self.manifest.engine, &self.label);
        let (report, missing) = audit_restored_store(snapshot, &files, AuditScope::default()).await?;
        self.tolerance.accept([report.findings.clone(), in_files])?;
        if options.id.is_none() {
            self.reject_later_installation(snapshot).await?;
        }
        Ok((report, missing))
    }

    /// Rejects the newest backup if older ones belong to an earlier installation. After all data was lost,
    /// the newest may be a backup of the new, empty installation.
    async fn reject_later_installation(
        &mut self,
        snapshot: &mut dyn StoreSnapshot,
    ) -> Result<(), BackupError> {
        let began_at = snapshot.sequencer_keys().await?.iter().map(|key| key.created_at).min();
        let Some(began_at) = began_at.filter(|began_at| *began_at <= self.manifest.created_at) else {
            return Ok(());
        };
        match keep::newest_before(self.destination, began_at).await? {
            Some(earlier) if earlier != self.manifest.id => Err(BackupError::Ambiguous {
                newest: self.manifest.id.to_string(),
                earlier: earlier.to_string(),
            }),
            _ => Ok(()),
        }
    }

    /// Adds the keys that the folder lacks, and stages those that replace the keys of a later installation.
    async fn place_keys(
        &mut self,
        options: &RestoreOptions,
        surroundings: &RestoreTargetContext,
        staged: &mut Option<StagedRestoreFiles>,
        meter: &mut BackupReadState<'_>,
    ) -> Result<KeyRestoreOutcome, BackupError> {
        let has_own_keys = !surroundings.is_folder_of_later_installation
            && [SEQUENCER_FILE, SECRETS_FILE].iter().any(|name| options.data.join(name).exists());
        let keys = match read_keys(self.destination, &self.manifest, meter, &mut self.tolerance).await {
            // The node compares its keys with the store's fingerprints before it serves.
            Err(BackupError::RecoveryKey { .. }) if has_own_keys || options.starts_without_key_files => {
                return Ok(KeyRestoreOutcome::default());
            }
            keys => keys?,
        };
        if keys.is_empty() || !options.replace || !surroundings.is_folder_of_later_installation {
            return install_key_files(&keys, &options.data, None);
        }
        if staged.is_none() {
            *staged = Some(StagedRestoreFiles::new(&options.data, &self.manifest.engine, &self.label)?);
        }
        install_key_files(&keys, &options.data, staged.as_ref().map(StagedRestoreFiles::folder))
    }

    /// Replaces `live` with `new`, and keeps the old data under another name.
    async fn swap(&mut self, live: &Path, new: &Path) -> Result<Option<PathBuf>, BackupError> {
        let aside = PathBuf::from(format!("{}.before-{}", live.display(), self.label));
        let is_there = live.exists();
        if is_there {
            let folded = checkpoint_and_close_sqlite(live);
            self.report_step(RestoreStep::LogFolded)?;
            fs::hard_link(live, &aside).map_err(BackupError::io(&aside))?;
            if folded.is_err() {
                // A store that cannot be opened keeps its write-ahead log, so link that under the new name
                // too. Between the removal below and the rename, only that name has both files.
                for (log, kept) in sqlite_companion_paths(live).iter().zip(sqlite_companion_paths(&aside)) {
                    if log.exists() {
                        fs::hard_link(log, &kept).map_err(BackupError::io(&kept))?;
                    }
                }
            }
            sync_folder(live.parent()).await?;
            self.report_step(RestoreStep::PutAside)?;
        }
        // A leftover write-ahead log would be applied to the new file.
        sqlite_companion_paths(live).iter().try_for_each(|path| remove_file(path))?;
        fs::rename(new, live).map_err(BackupError::io(live))?;
        sync_folder(live.parent()).await?;
        Ok(is_there.then_some(aside))
    }

    async fn restore_into_database(
        mut self,
        target: RestoreTarget,
        options: &RestoreOptions,
        meter: &mut BackupReadState<'_>,
    ) -> Result<RestoreReport, BackupError> {
        let has_files =
            !self.manifest.included_subsystems().is_empty() || (options.replace && self.manifest.has_keys());
        // If there are no files to stage, keys are only added to the folder, so another process may hold its
        // lock.
        let folder = has_files.then(|| DataFolder::open(&options.data)).transpose()?;
        if let Some(folder) = &folder {
            let url = Secret::new(target.url.clone());
            Box::pin(finish_interrupted_restores::<BackupError>(folder, Some(&url))).await?;
            self.require_empty_target(options, None)?;
        }
        let mut restore = PostgresRestore::begin(target.clone()).await?;
        reject_obstacle(restore.obstacle(options.replace).await?)?;
        load(self.destination, &self.manifest, &mut restore, meter).await?;
        let (mut staged, in_files) = Box::pin(self.stage(options, meter)).await?;
        self.report_step(RestoreStep::Unpacked)?;
        let (audit, missing) = Box::pin(self.audit(restore.snapshot(), options, in_files)).await?;
        let mut surroundings =
            Box::pin(RestoreTargetContext::read(restore.snapshot(), &options.data)).await?;
        if !options.migrate {
            restore.undo_migrations().await?;
        }
        self.report_step(RestoreStep::Audited)?;
        let keys = Box::pin(self.place_keys(options, &surroundings, &mut staged, meter)).await?;
        self.report_step(RestoreStep::KeysPlaced)?;
        reject_obstacle(restore.obstacle(options.replace).await?)?;
        let key_ends = restore.carry_over_key_revocations().await?;
        let replaced = if key_ends == RevocationCarryOver::NoStore {
            None
        } else {
            Some(PostgresInspector::connect(&target.url, schema()).await)
        };
        let replaced = surroundings.read_replaced(replaced, self.manifest.created_at).await?;
        inbox::fill_postgres(&mut restore, &replaced.entries).await?;
        // Keep the staged files from here on. The database records whether the restore took place, even if
        // the commit's response is lost.
        staged.iter_mut().for_each(StagedRestoreFiles::keep);
        let aside = restore.publish().await?;
        self.report_step(RestoreStep::Swapped)?;
        let parts = install_staged_files(staged)?;
        Ok(RestoreReport {
            manifest: self.manifest,
            audit,
            findings: self.tolerance.findings,
            missing,
            previous_store: aside.map(|name| format!("schema {name}")),
            revocations: if replaced.is_source { key_ends } else { RevocationCarryOver::NoStore },
            carry_over_problem: replaced.problem,
            keys: keys.placed,
            differing_keys: keys.differing,
            subsystems: parts,
            log_forecast: surroundings.log_forecast,
        })
    }
}

fn install_staged_files(staged: Option<StagedRestoreFiles>) -> Result<Vec<RestoredSubsystem>, BackupError> {
    match staged {
        Some(staged) => {
            let mut parts = staged.move_into_place()?;
            let keys: Vec<_> = DataFolder::backed_up_files().collect();
            parts.retain(|placed| !keys.contains(&placed.part.as_str()));
            Ok(parts)
        }
        None => Ok(Vec::new()),
    }
}

fn reject_obstacle(obstacle: Option<RestoreObstacle>) -> Result<(), BackupError> {
    match obstacle {
        None => Ok(()),
        Some(RestoreObstacle::NotEmpty) => Err(BackupError::Occupied("the database is not empty".to_owned())),
        Some(in_use @ RestoreObstacle::NodesConnected(_)) => Err(BackupError::InUse(in_use)),
    }
}
