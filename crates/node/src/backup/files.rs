//! Backs up and restores the files that subsystems keep outside the store.
//!
//! Each subsystem copies and checks its own files. This module fetches them from the process that has them
//! open, packs them and unpacks them, without interpreting their contents. If a subsystem's files are not
//! available, the backup records the subsystem and the reason.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_store::StoreError;
use bowline_subsystem::{BackupCopyOutcome, BackupFilesError, PendingBackupCopy, Subsystem};
use futures_util::future::{BoxFuture, join_all};
use tokio::net::UnixStream;

use super::destination::sync_folder;
use super::staged::{finish_interrupted_restores, is_pending};
use super::tolerance::DefectTolerance;
use super::transfer::{BackupFileWriter, BackupWriteTarget};
use super::verify::{BackupReadState, unpack_file};
use super::{
    BackupError, BackupFile, BackupFileRole, BackupId, BackupManifest, BackupProgressCallback,
    BackupStorageLocation, SubsystemBackupStatus, handover,
};
use crate::audit::{FINDINGS_MAX, StoreAuditFindings};
use crate::config::Config;
use crate::data::{DataFolder, DataFolderError};
use crate::{optional, subsystem_list};

/// How long subsystems may stay paused while the store's snapshot opens.
const SUBSYSTEM_PAUSE_MAX: Duration = Duration::from_secs(15);

/// Opens the store's snapshot. It runs after every subsystem has fixed the point in time of its copy, and
/// before the subsystems resume.
pub(super) type StoreSnapshotFuture<'c> = BoxFuture<'c, Result<(), BackupError>>;

/// Where the subsystems' files come from.
#[derive(Debug, Clone)]
pub enum SubsystemFileSource {
    /// The subsystems of this process.
    Own {
        /// The running subsystems.
        parts: Arc<Vec<Box<dyn Subsystem>>>,
        /// The data folder, which this process has locked.
        data: PathBuf,
    },
    /// The data folder in these settings. If a node is running there, it is asked for the files. Otherwise
    /// they are read directly.
    Folder(Box<Config>),
}

/// Copies of the subsystems' files, each in a folder named after its subsystem.
pub(super) struct SubsystemFileCopies {
    pub(super) folder: PathBuf,
    pub(super) statuses: Vec<SubsystemBackupStatus>,
    /// The connection to the node, which removes its copy when this is dropped.
    pub(super) _node: Option<UnixStream>,
}

impl SubsystemFileSource {
    /// Obtains copies of the files, either below `scratch` or in a folder that the running node provides.
    pub(super) async fn fetch(
        &self,
        scratch: &Path,
        cut: StoreSnapshotFuture<'_>,
    ) -> Result<SubsystemFileCopies, BackupError> {
        let config = match self {
            Self::Own { parts, data } => return fetched(parts, data, scratch, cut).await,
            Self::Folder(config) => config,
        };
        let parts = subsystem_list::configured_subsystems(config);
        let data = &config.data;
        let is_empty = !parts
            .iter()
            .any(|part| part.backup_files().is_some() && may_have_database(&data.join(part.name())));
        if is_empty && !is_pending(data)? {
            return fetched(&parts, data, scratch, cut).await;
        }
        match DataFolder::open(data) {
            // While this process holds the folder's lock, no node can start on the files that are being read.
            Ok(folder) => {
                finish_interrupted_restores::<BackupError>(&folder, config.store.url.as_ref()).await?;
                fetched(&parts, data, scratch, cut).await
            }
            Err(DataFolderError::InUse(_)) => {
                let mut fetched = handover::request_file_copies(data, cut).await?;
                for part in parts.iter().filter(|part| {
                    part.backup_files().is_some() && may_have_database(&data.join(part.name()))
                }) {
                    // A failed join leaves a cluster log behind, which no backup needs.
                    if part.name() != "cluster"
                        && !fetched.statuses.iter().any(|mark| mark.part == part.name())
                    {
                        let absent =
                            "the running node did not provide these files; stop it and repeat the backup";
                        fetched.statuses.push(SubsystemBackupStatus {
                            part: part.name().to_owned(),
                            absent: Some(absent.to_owned()),
                            paused_ms: None,
                        });
                    }
                }
                Ok(fetched)
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Whether a subsystem may have run in this folder. The folder's existence is not enough, because the command
/// line also keeps keys in `agents`.
fn may_have_database(folder: &Path) -> bool {
    let is_other = |entry: fs::DirEntry| entry.path().extension().is_none_or(|extension| extension != "redb");
    match fs::read_dir(folder) {
        Ok(mut entries) => !entries.all(|entry| entry.is_ok_and(is_other)),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

async fn fetched(
    parts: &[Box<dyn Subsystem>],
    data: &Path,
    scratch: &Path,
    cut: StoreSnapshotFuture<'_>,
) -> Result<SubsystemFileCopies, BackupError> {
    let marks = copy_into(parts, data, scratch, cut).await?;
    Ok(SubsystemFileCopies { folder: scratch.to_owned(), statuses: marks, _node: None })
}

/// Has each subsystem copy its files into a folder named after it.
pub(super) async fn copy_into(
    parts: &[Box<dyn Subsystem>],
    data: &Path,
    into: &Path,
    cut: StoreSnapshotFuture<'_>,
) -> Result<Vec<SubsystemBackupStatus>, BackupError> {
    let mut marks = Vec::new();
    let mut sharing = Vec::new();
    // Go in reverse, so that the snapshots of the other members' event logs are taken while the agents are
    // paused.
    for part in parts.iter().rev() {
        let Some(files) = part.backup_files() else { continue };
        let folder = into.join(part.name());
        // The copy may be in the system's temporary folder, which all users can read.
        fs::DirBuilder::new().mode(0o700).create(&folder).map_err(BackupError::io(&folder))?;
        if files.needs_store_snapshot_point() {
            sharing.push((part.name(), files, folder));
        } else {
            marks.extend(subsystem_status(part.name(), files.archive(&folder).await, None)?);
        }
    }
    let began = Instant::now();
    let mut pending = Vec::new();
    let mut copies = Vec::new();
    for (name, files, folder) in sharing {
        pending.push((name, files.begin_archive(folder).await.map_err(subsystem_files_error(name))?));
    }
    let late =
        |_| StoreError::Unavailable(format!("its snapshot did not open within {SUBSYSTEM_PAUSE_MAX:?}"));
    tokio::time::timeout(SUBSYSTEM_PAUSE_MAX, cut).await.map_err(late)??;
    for (name, PendingBackupCopy { resume, copy }) in pending {
        let mut paused_ms = None;
        if let Some(resume) = resume {
            resume.await.map_err(subsystem_files_error(name))?;
            paused_ms = u64::try_from(began.elapsed().as_millis()).ok();
        }
        copies.push(async move { subsystem_status(name, copy.await, paused_ms) });
    }
    for copied in join_all(copies).await {
        marks.extend(copied?);
    }
    let left_out = optional::omitted_subsystems()
        .filter(|part| part.has_files && has_subsystem_files(&data.join(part.name)));
    marks.extend(left_out.map(|part| {
        let absent = format!("this build of bowline does not include `{}` and cannot copy them", part.name);
        SubsystemBackupStatus { part: part.name.to_owned(), absent: Some(absent), paused_ms: None }
    }));
    marks.sort_by(|one, other| one.part.cmp(&other.part));
    Ok(marks)
}

fn subsystem_status(
    part: &'static str,
    archived: Result<BackupCopyOutcome, BackupFilesError>,
    paused_ms: Option<u64>,
) -> Result<Option<SubsystemBackupStatus>, BackupError> {
    let absent = match archived.map_err(subsystem_files_error(part))? {
        BackupCopyOutcome::Copied => None,
        BackupCopyOutcome::Absent(reason) => Some(reason),
        BackupCopyOutcome::Unused => return Ok(None),
    };
    Ok(Some(SubsystemBackupStatus { part: part.to_owned(), absent, paused_ms }))
}

/// Whether a subsystem with this name keeps its own files, in this build or in another.
pub(super) fn keeps_files(name: &str) -> bool {
    subsystem_list::default_subsystems()
        .iter()
        .any(|part| part.backup_files().is_some() && part.name() == name)
        || optional::omitted_subsystems().any(|part| part.has_files && part.name == name)
}

impl SubsystemFileCopies {
    /// Packs all files into a backup.
    pub(super) async fn pack(
        &self,
        target: &BackupWriteTarget<'_>,
        id: &BackupId,
        progress: BackupProgressCallback<'_>,
    ) -> Result<Vec<BackupFile>, BackupError> {
        let mut packed = Vec::new();
        let mut done = 0;
        for SubsystemBackupStatus { part, .. } in self.statuses.iter().filter(|mark| mark.absent.is_none()) {
            let folder = self.folder.join(part);
            for path in files_below(&folder)? {
                let name = format!("part.{part}.{}.gz", path.replace('/', "."));
                let mut writer = BackupFileWriter::create(target, id, &name, false).await?;
                let mut count = |bytes: u64| {
                    done += bytes;
                    progress(done, None);
                };
                writer.write_from(&folder.join(&path), &mut count).await?;
                packed.push(writer.finish(BackupFileRole::Part { part: part.clone(), path }).await?);
            }
        }
        Ok(packed)
    }
}

/// The relative paths of all files below a folder, in ascending order.
fn files_below(folder: &Path) -> Result<Vec<String>, BackupError> {
    let mut files = Vec::new();
    let mut folders = vec![String::new()];
    while let Some(within) = folders.pop() {
        let at = folder.join(&within);
        for entry in fs::read_dir(&at).map_err(BackupError::io(&at))? {
            let entry = entry.map_err(BackupError::io(&at))?;
            let path = format!("{within}{}", entry.file_name().to_string_lossy());
            match entry.file_type().map_err(BackupError::io(&at))?.is_dir() {
                true => folders.push(format!("{path}/")),
                false => files.push(path),
            }
        }
    }
    files.sort_unstable();
    Ok(files)
}

/// Unpacks each subsystem's files into a folder named after it, and has each subsystem audit its own.
pub(super) async fn unpack_subsystem_files(
    destination: &BackupStorageLocation,
    manifest: &BackupManifest,
    into: &Path,
    meter: &mut BackupReadState<'_>,
    tolerance: &mut DefectTolerance,
) -> Result<StoreAuditFindings, BackupError> {
    let mut folders = BTreeSet::from([into.to_owned()]);
    for file in &manifest.files {
        let BackupFileRole::Part { part, path } = &file.role else { continue };
        let to = into.join(part).join(path);
        if let Some(folder) = to.parent() {
            fs::create_dir_all(folder).map_err(BackupError::io(folder))?;
            folders.extend(folder.ancestors().take_while(|above| *above != into).map(Path::to_owned));
        }
        if !tolerance.is_intact(unpack_file(destination, manifest, file, &to, meter).await)? {
            fs::remove_file(&to).map_err(BackupError::io(&to))?;
        }
    }
    for folder in &folders {
        sync_folder(Some(folder)).await?;
    }
    audit_subsystem_files(&manifest.included_subsystems(), into).await
}

/// Audits the copies in `folder`, which has one subfolder per subsystem.
async fn audit_subsystem_files(
    names: &BTreeSet<&str>,
    folder: &Path,
) -> Result<StoreAuditFindings, BackupError> {
    let mut findings = StoreAuditFindings::default();
    // A build without the subsystem can only check the files' hashes, which has already been done.
    for part in subsystem_list::default_subsystems().iter().filter(|part| names.contains(part.name())) {
        let Some(files) = part.backup_files() else { continue };
        let found = files.audit_archive(&folder.join(part.name()), FINDINGS_MAX).await;
        found
            .map_err(subsystem_files_error(part.name()))?
            .into_iter()
            .for_each(|fault| findings.add_subsystem_fault(fault));
    }
    Ok(findings)
}

/// Audits the files that subsystems keep in a data folder. This also works while a node is running.
///
/// # Errors
/// The files cannot be copied or read.
pub async fn audit_files(data: &Path) -> Result<StoreAuditFindings, BackupError> {
    let scratch = tempfile::tempdir().map_err(BackupError::io(std::env::temp_dir()))?;
    let config = Config { data: data.to_owned(), ..Config::default() };
    let fetched = Box::pin(
        SubsystemFileSource::Folder(Box::new(config)).fetch(scratch.path(), Box::pin(async { Ok(()) })),
    )
    .await?;
    let copied = fetched.statuses.iter().filter(|mark| mark.absent.is_none());
    audit_subsystem_files(&copied.map(|mark| mark.part.as_str()).collect(), &fetched.folder).await
}

/// Whether a subsystem has left files in its folder. A folder that cannot be read counts as having some.
///
/// The command line saves its signing keys as JSON files in `agents`, also on a node that has never hosted an agent.
fn has_subsystem_files(folder: &Path) -> bool {
    let is_signing_key = |entry: &fs::DirEntry| entry.path().extension().is_some_and(|kind| kind == "json");
    match fs::read_dir(folder) {
        Ok(mut entries) => !entries.all(|entry| entry.as_ref().is_ok_and(is_signing_key)),
        Err(error) => error.kind() != std::io::ErrorKind::NotFound,
    }
}

fn subsystem_files_error(part: &'static str) -> impl FnOnce(BackupFilesError) -> BackupError {
    move |error| BackupError::Part { part, problem: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signing_keys_are_not_the_files_of_hosted_agents() {
        let folder = tempfile::tempdir().unwrap();
        assert!(!has_subsystem_files(&folder.path().join("absent")));
        fs::write(folder.path().join("default.json"), "{}").unwrap();
        assert!(!has_subsystem_files(folder.path()));
        fs::write(folder.path().join("agents.redb"), "").unwrap();
        assert!(has_subsystem_files(folder.path()));
    }
}
