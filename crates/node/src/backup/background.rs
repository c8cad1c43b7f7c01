//! Backups that an administrator starts through the API. They are created and verified on a dedicated thread,
//! because packing and auditing would tie up a thread that serves requests.
//!
//! A process runs one backup job at a time. A backup interrupted by a shutdown has no manifest, and `prune`
//! removes it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bowline_event_log::checks::BackupFacts;
use bowline_gateway::{BackupOperation, BackupService, BackupStartError, BackupSummary};
use bowline_runtime::{Clock, Fact, async_trait};

use super::keep::map_newest;
use super::{
    BackupDestinationOptions, BackupError, BackupId, BackupManifest, BackupSource, BackupStorageLocation,
    BackupVerifyOptions, CreateBackupOptions, SubsystemFileSource, create_backup, verify_backup,
};
use crate::audit::{AuditReport, AuditScope};
use crate::config::Config;

/// The maximum number of backups listed.
const LISTED_MAX: usize = 20;

const RUNNING: &str = "running";

/// The backups of a running node.
#[derive(Debug, Clone)]
pub(crate) struct BackgroundBackups {
    options: BackupDestinationOptions,
    recipients: Vec<String>,
    identity_file: Option<PathBuf>,
    data: PathBuf,
    is_scheduled: bool,
    source: BackupSource,
    files: SubsystemFileSource,
    clock: Arc<dyn Clock>,
    work: Arc<Mutex<Option<BackupOperation>>>,
}

impl BackgroundBackups {
    /// Creates the service for the configured destination, or returns `None` if there is none.
    pub(crate) fn from_config(
        config: &Config,
        source: BackupSource,
        files: SubsystemFileSource,
        clock: Arc<dyn Clock>,
    ) -> Option<Self> {
        Some(Self {
            options: config.backup.destination()?,
            recipients: config.backup.recipients.clone(),
            identity_file: config.backup.identity_file.clone(),
            data: config.data.clone(),
            is_scheduled: false,
            source,
            files,
            clock,
            work: Arc::default(),
        })
    }

    /// Marks its backups as scheduled.
    pub(super) fn scheduled(self) -> Self {
        Self { is_scheduled: true, ..self }
    }

    pub(super) fn destination(&self) -> Result<BackupStorageLocation, BackupError> {
        // The bucket client uses the process-wide crypto provider. Installing it a second time fails
        // harmlessly.
        drop(rustls::crypto::ring::default_provider().install_default());
        BackupStorageLocation::open(&self.options)
    }

    fn lock_current_job(&self) -> MutexGuard<'_, Option<BackupOperation>> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs the job and records its outcome.
    fn run(&self, verified: Option<BackupId>) {
        let done = catch_unwind(AssertUnwindSafe(|| self.create_or_verify(verified)));
        let done = done.unwrap_or_else(|_| Err("internal error; see the node's log".to_owned()));
        let ended_at = Some(self.clock.now());
        if let Err(problem) = &done {
            tracing::error!(component = "backup", problem, "Backup failed");
        }
        if let Some(work) = self.lock_current_job().as_mut() {
            work.ended_at = ended_at;
            work.state = if done.is_ok() { "done" } else { "failed" };
            let (backup_id, outcome) = match done {
                Ok((backup_id, summary)) => (Some(backup_id), summary),
                Err(problem) => (work.backup_id.take(), problem),
            };
            work.backup_id = backup_id;
            work.outcome = Some(outcome);
        }
    }

    /// Creates a backup, or verifies the one named by `verified`. Returns the backup's ID and a summary, or
    /// the error message.
    fn create_or_verify(&self, verified: Option<BackupId>) -> Result<(String, String), String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| error.to_string())?;
        let mut progress = |done, all| {
            if let Some(work) = self.lock_current_job().as_mut() {
                work.done_bytes = done;
                work.all_bytes = all;
            }
        };
        runtime.block_on(async {
            let destination = self.destination().map_err(|error| error.to_string())?;
            let Some(id) = verified else {
                let options = CreateBackupOptions {
                    source: self.source.clone(),
                    data: self.data.clone(),
                    has_clear_keys: false,
                    is_scheduled: self.is_scheduled,
                    recipients: self.recipients.clone(),
                    files: Some(self.files.clone()),
                    now: self.clock.now(),
                };
                let created = Box::pin(create_backup(&destination, &options, &mut progress)).await;
                let created = created.map_err(|error| error.to_string())?;
                let parts: Vec<String> = created
                    .parts
                    .iter()
                    .map(|mark| format!("; {}: {}", mark.part, mark.description()))
                    .collect();
                let keep = created.prerequisites(&self.data);
                tracing::info!(component = "backup", id = %created.id, keep, "A backup was created");
                let summary =
                    format!("it has {} events{}; keep {keep}", created.event_count(), parts.concat());
                return Ok((created.id.to_string(), summary));
            };
            // A copy in the system's temporary folder could fill the node's own disk, so use the destination.
            // Decrypted files, however, must never be written there.
            let folder = match &destination {
                BackupStorageLocation::Folder(folder) if self.identity_file.is_none() => Some(folder.clone()),
                BackupStorageLocation::Folder(_) | BackupStorageLocation::Bucket { .. } => None,
            };
            let database = match &self.source {
                BackupSource::Postgres(url) => Some(url.clone()),
                BackupSource::Sqlite(_) => None,
            };
            let identity_file = self.identity_file.clone();
            let scratch = BackupVerifyOptions { folder, database, identity_file, data: self.data.clone() };
            let scope = AuditScope::default();
            let read = Box::pin(verify_backup(&destination, Some(&id), &scratch, scope, &mut progress)).await;
            let read = read.map_err(|error| error.to_string())?;
            if let Some(missing) = read.missing.kept().first() {
                return Err(format!("a subsystem cannot start from it: {}", missing.found));
            }
            match read.files.total() {
                0 => summarize_audit(read.audit.as_ref()).map(|summary| (id.to_string(), summary)),
                faults => Err(format!("its subsystem files have {faults} faults")),
            }
        })
    }
}

/// Summarizes the audit of the store in a backup. Returns an error if it found faults.
fn summarize_audit(audit: Option<&AuditReport>) -> Result<String, String> {
    match audit {
        Some(report) if report.is_clean() => {
            Ok(format!("the store in it is intact: {} events", report.events))
        }
        Some(report) => Err(format!("the store in it has {} faults", report.findings.total())),
        None => {
            Err("it is of PostgreSQL, so only `bowline backup verify --scratch-database-url` can open it"
                .to_owned())
        }
    }
}

fn backup_summary(manifest: &BackupManifest) -> BackupSummary {
    BackupSummary {
        id: manifest.id.to_string(),
        created_at: manifest.created_at,
        engine: manifest.engine.clone(),
        schema_version: manifest.schema_version,
        streams: manifest.streams.len() as u64,
        events: manifest.event_count(),
        bytes: manifest.size(),
        has_keys: manifest.has_keys(),
    }
}

#[async_trait]
impl BackupService for BackgroundBackups {
    async fn facts(&self) -> Fact<BackupFacts> {
        let destination = self.destination().map_err(|error| error.to_string())?;
        crate::checks::backup_facts(&destination, &self.options.location).await
    }

    fn location(&self) -> &str {
        &self.options.location
    }

    async fn list_newest(&self) -> Result<Vec<BackupSummary>, String> {
        let destination = self.destination().map_err(|error| error.to_string())?;
        map_newest(&destination, LISTED_MAX, backup_summary).await.map_err(|error| error.to_string())
    }

    fn current_operation(&self) -> Option<BackupOperation> {
        self.lock_current_job().clone()
    }

    fn begin(&self, verified: Option<&str>) -> Result<BackupOperation, BackupStartError> {
        let id = verified.map(str::parse::<BackupId>).transpose().map_err(BackupStartError::NoId)?;
        let job = BackupOperation {
            kind: if id.is_some() { "verify" } else { "create" },
            backup_id: id.as_ref().map(ToString::to_string),
            state: RUNNING,
            outcome: None,
            done_bytes: 0,
            all_bytes: None,
            begun_at: self.clock.now(),
            ended_at: None,
        };
        let mut present = self.lock_current_job();
        if present.as_ref().is_some_and(|work| work.state == RUNNING) {
            return Err(BackupStartError::Busy);
        }
        let own = self.clone();
        let thread = std::thread::Builder::new().name("backup".to_owned()).spawn(move || own.run(id));
        thread.map_err(|error| BackupStartError::NoThread(error.to_string()))?;
        // The lock is still held, so the thread cannot record progress before this is set.
        *present = Some(job.clone());
        Ok(job)
    }
}
