//! Verifies that a backup would restore what was backed up, by checking every byte and the store that those
//! bytes form.
//!
//! An SQLite backup is unpacked into a scratch folder and audited there. A PostgreSQL backup is loaded into a
//! scratch database within a transaction, audited and rolled back. Without such a database, its rows are only
//! counted and their content is not checked.

use std::path::{Path, PathBuf};

use bowline_store::{
    PostgresRestore, RestoreTarget, SqliteConfig, SqliteSnapshot, SqliteStore, StoreError, StoreSnapshot,
    TableLayout,
};
use bowline_types::Secret;
use tokio::io::AsyncWriteExt;

use super::create::{private_folder, stream_heads};
use super::files::unpack_subsystem_files;
use super::keys::read_keys;
use super::rows::CopyRowCounter;
use super::tolerance::DefectTolerance;
use super::transfer::read_file;
use super::{
    BackupError, BackupFile, BackupFileRole, BackupId, BackupManifest, BackupProgressCallback,
    BackupStorageLocation, keep,
};
use crate::audit::{AuditReport, AuditScope, StoreAuditFindings, audit};
use crate::data::DataFolder;
use crate::encryption::AgeIdentities;
use crate::subsystem_list::{default_subsystems, schema};

/// Where a backup is unpacked for verification, and with which key.
#[derive(Debug, Clone, Default)]
pub struct BackupVerifyOptions {
    /// A folder with enough space for an unpacked SQLite file. Defaults to the system's temporary folder.
    pub folder: Option<PathBuf>,
    /// The PostgreSQL database in which the backup is opened. Nothing is left in it, and its nodes keep running.
    pub database: Option<Secret>,
    /// The age identity file, which is read only if something in the backup is encrypted.
    pub identity_file: Option<PathBuf>,
    /// The data folder, which may have the recovery key.
    pub data: PathBuf,
}

/// The result of a verification.
#[derive(Debug, Clone)]
pub struct VerifiedBackup {
    /// The backup.
    pub manifest: BackupManifest,
    /// The audit of the store in the backup, or `None` if the store was not opened.
    pub audit: Option<AuditReport>,
    /// Faults in the subsystems' files.
    pub files: StoreAuditFindings,
    /// What the subsystems would be missing if they started from this backup alone. Checked only if the store
    /// was opened.
    pub missing: StoreAuditFindings,
}

impl VerifiedBackup {
    /// Whether the check found no fault.
    pub fn is_clean(&self) -> bool {
        self.files.total() == 0
            && self.missing.total() == 0
            && self.audit.as_ref().is_none_or(AuditReport::is_clean)
    }
}

/// Reads and verifies the whole of the given backup, or of the newest.
///
/// # Errors
/// [`BackupError::is_backup_defect`] distinguishes a bad backup from one that could not be read. Faults that the
/// store already had when it was backed up appear in the audit report and are not errors.
pub async fn verify_backup(
    destination: &BackupStorageLocation,
    id: Option<&BackupId>,
    scratch: &BackupVerifyOptions,
    scope: AuditScope,
    progress: BackupProgressCallback<'_>,
) -> Result<VerifiedBackup, BackupError> {
    let manifest = keep::find(destination, id).await?;
    let mut meter =
        BackupReadState::new(&manifest, scratch.identity_file.as_deref(), &scratch.data, progress)?;
    read_keys(destination, &manifest, &mut meter, &mut DefectTolerance::default()).await?;
    let parent = scratch.folder.clone().unwrap_or_else(std::env::temp_dir);
    let folder = private_folder(&parent)?;
    let tolerance = &mut DefectTolerance::default();
    let files =
        Box::pin(unpack_subsystem_files(destination, &manifest, folder.path(), &mut meter, tolerance))
            .await?;
    let audit_result = match (manifest.engine.as_str(), &scratch.database) {
        ("sqlite", _) => {
            let file = folder.path().join("bowline.db");
            unpack(destination, &manifest, &file, &mut meter).await?;
            let mut snapshot = open_migrated(&file).await?;
            compare_streams(&mut snapshot, &manifest).await?;
            Some(audit_restored_store(&mut snapshot, folder.path(), scope).await?)
        }
        (_, Some(url)) => {
            let mut restore = scratch_tables(&manifest, url).await?;
            load(destination, &manifest, &mut restore, &mut meter).await?;
            compare_streams(restore.snapshot(), &manifest).await?;
            let audit_result = audit_restored_store(restore.snapshot(), folder.path(), scope).await;
            restore.roll_back().await?;
            Some(audit_result?)
        }
        (_, None) => {
            count_rows(destination, &manifest, &mut meter).await?;
            None
        }
    };
    let (audit, missing) = audit_result.unzip();
    Ok(VerifiedBackup { manifest, audit, files, missing: missing.unwrap_or_default() })
}

/// The state of reading one backup: its progress, and its keys if it is encrypted.
pub(super) struct BackupReadState<'p> {
    pub(super) total_bytes: u64,
    pub(super) done_bytes: u64,
    pub(super) progress: BackupProgressCallback<'p>,
    pub(super) identities: Option<AgeIdentities>,
    /// The files in which the recovery key was looked for.
    pub(super) recovery_key_files: Vec<PathBuf>,
}

impl<'p> BackupReadState<'p> {
    pub(super) fn new(
        manifest: &BackupManifest,
        identity_file: Option<&Path>,
        data: &Path,
        progress: BackupProgressCallback<'p>,
    ) -> Result<Self, BackupError> {
        let recovery_key_files: Vec<_> = identity_file
            .map(Path::to_owned)
            .into_iter()
            .chain([data.join(DataFolder::RECOVERY_KEY_FILE)])
            .collect();
        let identities = match (manifest.is_encrypted(), identity_file) {
            _ if manifest.recovery_key.is_some() => {
                Some(AgeIdentities::read_existing(&recovery_key_files).map_err(BackupError::Identity)?)
            }
            (false, _) => None,
            (true, Some(path)) => Some(AgeIdentities::read(path).map_err(BackupError::Identity)?),
            (true, None) => return Err(BackupError::Identity("backup.identity_file is not set".to_owned())),
        };
        Ok(Self { total_bytes: manifest.size(), done_bytes: 0, progress, identities, recovery_key_files })
    }

    pub(super) fn advance(&mut self, bytes: usize) {
        self.done_bytes += bytes as u64;
        (self.progress)(self.done_bytes, Some(self.total_bytes));
    }
}

/// Unpacks the database's file, durably.
pub(super) async fn unpack(
    destination: &BackupStorageLocation,
    manifest: &BackupManifest,
    to: &Path,
    meter: &mut BackupReadState<'_>,
) -> Result<(), BackupError> {
    let database = manifest.files.iter().find(|file| file.role == BackupFileRole::Database);
    let database = database.ok_or_else(|| BackupError::Manifest {
        id: manifest.id.to_string(),
        problem: "it lists no database file".to_owned(),
    })?;
    unpack_file(destination, manifest, database, to, meter).await
}

/// Unpacks a file, durably.
pub(super) async fn unpack_file(
    destination: &BackupStorageLocation,
    manifest: &BackupManifest,
    packed: &BackupFile,
    to: &Path,
    meter: &mut BackupReadState<'_>,
) -> Result<(), BackupError> {
    let mut options = tokio::fs::OpenOptions::new();
    options.create(true).truncate(true).write(true).mode(0o600);
    let mut file = options.open(to).await.map_err(BackupError::io(to))?;
    read_file(destination, &manifest.id, packed, meter, async |bytes| {
        file.write_all(bytes).await.map_err(BackupError::io(to))
    })
    .await?;
    file.flush().await.map_err(BackupError::io(to))?;
    file.sync_all().await.map_err(BackupError::io(to))?;
    Ok(())
}

/// Opens an unpacked file for the audit, which needs the current schema. An older file is migrated in place.
pub(super) async fn open_migrated(file: &Path) -> Result<SqliteSnapshot, BackupError> {
    let unusable = |error| match error {
        StoreError::NewerSchema { .. } => BackupError::Store(error),
        error => BackupError::Faulty(format!("it can't be opened: {error}")),
    };
    let mut snapshot = SqliteSnapshot::open(file, &schema()).await.map_err(unusable)?;
    if snapshot.schema_version() < schema().version() {
        drop(snapshot);
        let config = SqliteConfig { readers: 1, schema: schema(), ..SqliteConfig::new(file) };
        let (store, _) = SqliteStore::open(config).await.map_err(unusable)?;
        bowline_store::EventLogStore::close(&store).await;
        snapshot = SqliteSnapshot::open(file, &schema()).await.map_err(unusable)?;
    }
    Ok(snapshot)
}

/// Checks that every stream's head and state root match the manifest.
pub(super) async fn compare_streams(
    snapshot: &mut dyn StoreSnapshot,
    manifest: &BackupManifest,
) -> Result<(), BackupError> {
    let found = stream_heads(snapshot).await?;
    if found != manifest.streams {
        let differing = manifest.streams.iter().find(|mark| !found.contains(mark)).map_or_else(
            || "there are more streams than the manifest lists".to_owned(),
            |mark| format!("stream {} is not at {} as the manifest says", mark.stream(), mark.head),
        );
        return Err(BackupError::Faulty(differing));
    }
    Ok(())
}

/// Audits the store, and asks each subsystem what it would be missing if it started from that store and from
/// its files below `files`.
pub(super) async fn audit_restored_store(
    snapshot: &mut dyn StoreSnapshot,
    files: &Path,
    scope: AuditScope,
) -> Result<(AuditReport, StoreAuditFindings), BackupError> {
    let report = audit(snapshot, scope, &mut |_, _| ()).await?;
    let mut missing = StoreAuditFindings::default();
    for part in default_subsystems() {
        let Some(of_part) = part.backup_files() else { continue };
        let faults = of_part.missing_from_backup(snapshot, &files.join(part.name())).await?;
        faults.into_iter().for_each(|fault| missing.add_subsystem_fault(fault));
    }
    Ok((report, missing))
}

async fn scratch_tables(manifest: &BackupManifest, url: &Secret) -> Result<PostgresRestore, StoreError> {
    PostgresRestore::begin_trial(RestoreTarget {
        schema: schema(),
        url: url.reveal().to_owned(),
        schema_version: manifest.schema_version,
        label: manifest.id.label(),
        node_application_names: Vec::new(),
    })
    .await
}

/// Loads the tables of a restore and completes them.
pub(super) async fn load(
    destination: &BackupStorageLocation,
    manifest: &BackupManifest,
    restore: &mut PostgresRestore,
    meter: &mut BackupReadState<'_>,
) -> Result<(), BackupError> {
    let layouts = restore.tables().await?;
    for (file, layout, rows) in tables(manifest) {
        let damaged = |problem: String| BackupError::Damaged { file: file.name.clone(), problem };
        if !layouts.contains(&layout) {
            let version = manifest.schema_version;
            let problem = format!("table {} has different columns in schema version {version}", layout.name);
            return Err(damaged(problem));
        }
        let mut table = restore.load(&layout).await?;
        read_file(destination, &manifest.id, file, meter, async |bytes| Ok(table.send(bytes).await?)).await?;
        let loaded = table.finish().await.map_err(|error| damaged(error.to_string()))?;
        if loaded != rows {
            return Err(damaged(format!("expected {rows} rows, found {loaded}")));
        }
    }
    if let Some(missing) =
        layouts.iter().find(|layout| !tables(manifest).any(|(_, found, _)| found == **layout))
    {
        let problem = format!("it lists no data for table {}", missing.name);
        return Err(BackupError::Manifest { id: manifest.id.to_string(), problem });
    }
    Ok(restore.complete().await?)
}

async fn count_rows(
    destination: &BackupStorageLocation,
    manifest: &BackupManifest,
    meter: &mut BackupReadState<'_>,
) -> Result<(), BackupError> {
    for (file, layout, rows) in tables(manifest) {
        let damaged = |problem: String| BackupError::Damaged { file: file.name.clone(), problem };
        let mut counter = CopyRowCounter::new(layout.columns.len());
        // Report a wrong hash in preference to a format error, so defer the latter until the whole file has
        // been read.
        let mut malformed = None;
        read_file(destination, &manifest.id, file, meter, async |bytes| {
            if malformed.is_none() {
                malformed = counter.parse_chunk(bytes).err();
            }
            Ok(())
        })
        .await?;
        let counted = malformed.map_or_else(|| counter.finish(), Err).map_err(damaged)?;
        if counted != rows {
            return Err(damaged(format!("expected {rows} rows, found {counted}")));
        }
    }
    Ok(())
}

fn tables(manifest: &BackupManifest) -> impl Iterator<Item = (&BackupFile, TableLayout, u64)> {
    manifest.files.iter().filter_map(|file| match &file.role {
        BackupFileRole::Table { table, columns, rows } => {
            Some((file, TableLayout { name: table.clone(), columns: columns.clone() }, *rows))
        }
        BackupFileRole::Database | BackupFileRole::Key | BackupFileRole::Part { .. } => None,
    })
}
