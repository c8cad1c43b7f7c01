//! Creates a backup while nodes continue to write. It is a complete snapshot of the store, with the manifest
//! written last.
//!
//! An SQLite file is first copied to the destination's folder or a temporary one, and packed from there. A
//! PostgreSQL database's tables are packed as they are streamed. The snapshot of the subsystems' files is
//! taken first, and agents stay paused until the store's snapshot is open. A failed backup is removed, and a
//! killed one has no manifest.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use bowline_store::continuity::{CONTINUITY_SINCE, epochs};
use bowline_store::{PostgresSnapshot, SqliteSnapshot, StoreError, StoreSnapshot, TableLayout, copy_sqlite};
use bowline_types::{Secret, Timestamp};
use futures_util::TryStreamExt;

use super::destination::sync_folder;
use super::files::SubsystemFileSource;
use super::manifest::MANIFEST_FILE;
use super::transfer::{BackupFileWriter, BackupWriteTarget};
use super::{
    BackupError, BackupFile, BackupFileRole, BackupId, BackupManifest, BackupProgressCallback,
    BackupStorageLocation, BackupStreamHead, recovery_key,
};
use crate::data::DataFolder;
use crate::encryption::AgeRecipients;
use crate::optional;
use crate::subsystem_list::schema;

/// The name of the database file within a backup.
const DATABASE_ENTRY: &str = "bowline.db.gz";
/// The maximum size of a key file.
const KEY_BYTES_MAX: usize = 64 << 10;

/// The store that is backed up.
#[derive(Debug, Clone)]
pub enum BackupSource {
    /// An SQLite file.
    Sqlite(PathBuf),
    /// A PostgreSQL database, by its URL.
    Postgres(Secret),
}

/// The options for a new backup.
#[derive(Debug, Clone)]
pub struct CreateBackupOptions {
    /// The store.
    pub source: BackupSource,
    /// The data folder, whose key files are included.
    pub data: PathBuf,
    /// Whether a backup without recipients has its key files in clear, instead of encrypted to the recovery key.
    pub has_clear_keys: bool,
    /// Whether the node's schedule creates it, and may therefore prune it.
    pub is_scheduled: bool,
    /// The source of the files that subsystems keep outside the store. If `None`, the backup does not mention
    /// them.
    pub files: Option<SubsystemFileSource>,
    /// The age public keys to encrypt to; empty for an unencrypted backup.
    pub recipients: Vec<String>,
    /// The backup's creation time.
    pub now: Timestamp,
}

/// The open snapshot of the store.
enum OpenStoreSnapshot {
    Sqlite(SqliteCopy),
    Postgres(Box<PostgresSnapshot>),
}

/// A copy that is being made in the background.
struct SqliteCopy {
    _scratch: tempfile::TempDir,
    path: PathBuf,
    progress_reports: tokio::sync::mpsc::UnboundedReceiver<(u64, u64)>,
    task: bowline_runtime::BlockingTask<Result<(), StoreError>>,
}

/// Creates a backup and returns its manifest.
///
/// # Errors
/// See [`BackupError`]. No backup exists after an error.
pub async fn create_backup(
    destination: &BackupStorageLocation,
    options: &CreateBackupOptions,
    progress: BackupProgressCallback<'_>,
) -> Result<BackupManifest, BackupError> {
    create_backup_until(destination, options, progress, std::future::pending()).await
}

/// Like [`create_backup`], but gives up and removes the partial backup when `interrupt` resolves.
///
/// # Errors
/// See [`BackupError`]. No backup exists after an error.
pub async fn create_backup_until(
    destination: &BackupStorageLocation,
    options: &CreateBackupOptions,
    progress: BackupProgressCallback<'_>,
    interrupt: impl Future<Output = ()>,
) -> Result<BackupManifest, BackupError> {
    let recipients = AgeRecipients::parse(&options.recipients).map_err(BackupError::Recipients)?;
    let target = BackupWriteTarget { destination, recipients };
    let mut random = [0; 4];
    getrandom::fill(&mut random).map_err(|error| StoreError::Internal(error.to_string()))?;
    let id = BackupId::new(options.now, random);
    let result = tokio::select! {
        made = Box::pin(write_backup(&target, options, id.clone(), progress)) => made,
        () = interrupt => Err(BackupError::Interrupted),
    };
    if result.is_err() {
        // Report the original error. Anything that cannot be removed now has no manifest, so `prune` removes
        // it later.
        drop(destination.remove(&id, MANIFEST_FILE).await);
    }
    result
}

async fn write_backup(
    target: &BackupWriteTarget<'_>,
    options: &CreateBackupOptions,
    id: BackupId,
    progress: BackupProgressCallback<'_>,
) -> Result<BackupManifest, BackupError> {
    let mut parts = Vec::new();
    let mut files = Vec::new();
    let mut opened = None;
    if let Some(from) = &options.files {
        let scratch = scratch_folder(target, &id).await?;
        let cut = Box::pin(async {
            opened = Some(open_store(target, &options.source, &id).await?);
            Ok(())
        });
        let fetched = Box::pin(from.fetch(scratch.path(), cut)).await?;
        files = fetched.pack(target, &id, &mut *progress).await?;
        parts = fetched.statuses;
    }
    let before: u64 = files.iter().map(|file| file.unpacked_size).sum();
    let mut onward = |done: u64, all: Option<u64>| progress(before + done, all.map(|all| before + all));
    let opened = match opened {
        Some(opened) => opened,
        None => open_store(target, &options.source, &id).await?,
    };
    let mut manifest = match opened {
        OpenStoreSnapshot::Sqlite(copy) => write_sqlite(target, copy, id, options.now, &mut onward).await?,
        OpenStoreSnapshot::Postgres(snapshot) => {
            write_postgres(target, *snapshot, id, options.now, &mut onward).await?
        }
    };
    manifest.add_subsystem_files(parts, files);
    manifest.is_scheduled = options.is_scheduled;
    write_keys(target, options, &mut manifest).await?;
    // The duration of a subsystem's pause is reported to the caller, but is not part of the stored format.
    let mut stored = manifest.clone();
    for mark in &mut stored.parts {
        mark.paused_ms = None;
    }
    let text = serde_json::to_vec_pretty(&stored)
        .map_err(|error| BackupError::Manifest { id: manifest.id.to_string(), problem: error.to_string() })?;
    target.destination.put(&manifest.id, MANIFEST_FILE, text).await?;
    Ok(manifest)
}

async fn write_sqlite(
    target: &BackupWriteTarget<'_>,
    mut copying: SqliteCopy,
    id: BackupId,
    now: Timestamp,
    progress: BackupProgressCallback<'_>,
) -> Result<BackupManifest, BackupError> {
    // Copying counts as the first half of the reported progress.
    while let Some((done, all)) = copying.progress_reports.recv().await {
        progress(done, Some(2 * all));
    }
    copying.task.await.map_err(|error| StoreError::Internal(error.to_string()))??;
    let copy = copying.path;
    let mut snapshot = SqliteSnapshot::open(&copy, &schema()).await?;
    // A copy of a damaged file would become the newest backup, and the good ones would be pruned.
    if let Some(damage) = snapshot.damage().await? {
        return Err(BackupError::DamagedStore(damage));
    }
    let mut manifest = BackupManifest::new(id, "sqlite", snapshot.schema_version(), now);
    describe_store(&mut snapshot, &mut manifest).await?;
    drop(snapshot);
    let all = tokio::fs::metadata(&copy).await.map_err(BackupError::io(&copy))?.len();
    let mut writer = BackupFileWriter::create(target, &manifest.id, DATABASE_ENTRY, false).await?;
    let mut done = all;
    let mut count = |bytes: u64| {
        done += bytes;
        progress(done, Some(2 * all));
    };
    writer.write_from(&copy, &mut count).await?;
    manifest.files.push(writer.finish(BackupFileRole::Database).await?);
    Ok(manifest)
}

/// Opens the store's snapshot. Returns as soon as it is established, regardless of the store's size.
async fn open_store(
    target: &BackupWriteTarget<'_>,
    source: &BackupSource,
    id: &BackupId,
) -> Result<OpenStoreSnapshot, BackupError> {
    let source = match source {
        BackupSource::Sqlite(path) => path.clone(),
        BackupSource::Postgres(url) => {
            let snapshot = PostgresSnapshot::open(url.reveal(), "bowline backup", &schema()).await?;
            return Ok(OpenStoreSnapshot::Postgres(Box::new(snapshot)));
        }
    };
    let scratch = scratch_folder(target, id).await?;
    let path = scratch.path().join("bowline.db");
    let copy = path.clone();
    let (report, mut reports) = tokio::sync::mpsc::unbounded_channel();
    let task = bowline_runtime::spawn_blocking(move || {
        copy_sqlite(&source, &copy, &mut |done, all| {
            // A closed channel only means that progress is not shown.
            let _ = report.send((done, all));
        })
    });
    reports.recv().await;
    Ok(OpenStoreSnapshot::Sqlite(SqliteCopy { _scratch: scratch, path, progress_reports: reports, task }))
}

/// Creates a temporary folder for the copy, which is deleted when dropped. It is on the backups' disk if the
/// destination is a local folder and the backup is unencrypted.
async fn scratch_folder(
    target: &BackupWriteTarget<'_>,
    id: &BackupId,
) -> Result<tempfile::TempDir, BackupError> {
    let parent = target.destination.folder(id).and_then(|folder| folder.parent().map(Path::to_owned));
    let parent = parent.unwrap_or_else(std::env::temp_dir);
    let parent = std::path::absolute(&parent).map_err(BackupError::io(&parent))?;
    let created: Vec<&Path> = parent.ancestors().take_while(|folder| !folder.exists()).collect();
    tokio::fs::create_dir_all(&parent).await.map_err(BackupError::io(&parent))?;
    for folder in created {
        sync_folder(folder.parent()).await?;
    }
    // The copy is plaintext, which the destination of an encrypted backup must never hold.
    private_folder(&if target.recipients.is_empty() { parent } else { std::env::temp_dir() })
}

/// A temporary folder that only this user can read.
pub(super) fn private_folder(parent: &Path) -> Result<tempfile::TempDir, BackupError> {
    let permissions = Permissions::from_mode(0o700);
    tempfile::Builder::new()
        .prefix(".copy-")
        .permissions(permissions)
        .tempdir_in(parent)
        .map_err(BackupError::io(parent))
}

async fn write_postgres(
    target: &BackupWriteTarget<'_>,
    mut snapshot: PostgresSnapshot,
    id: BackupId,
    now: Timestamp,
    progress: BackupProgressCallback<'_>,
) -> Result<BackupManifest, BackupError> {
    let applied = snapshot.applied_migrations().await?;
    if let Some(missing) =
        optional::omitted_subsystems().find(|part| part.migrations.iter().any(|n| applied.contains(n)))
    {
        return Err(BackupError::NotBuilt { part: missing.name });
    }
    let mut manifest = BackupManifest::new(id, "postgres", snapshot.schema_version(), now);
    describe_store(&mut snapshot, &mut manifest).await?;
    let mut done = 0;
    for table in snapshot.tables(&schema()).await? {
        let mut count = |bytes| {
            done += bytes;
            progress(done, None);
        };
        let file = write_table(target, &manifest.id, &mut snapshot, table, &mut count).await?;
        manifest.files.push(file);
    }
    Ok(manifest)
}

async fn write_table(
    target: &BackupWriteTarget<'_>,
    id: &BackupId,
    snapshot: &mut PostgresSnapshot,
    table: TableLayout,
    count: &mut (dyn FnMut(u64) + Send),
) -> Result<BackupFile, BackupError> {
    let mut writer = BackupFileWriter::create(target, id, &format!("{}.copy.gz", table.name), false).await?;
    let mut rows = super::rows::CopyRowCounter::new(table.columns.len());
    let mut pieces = snapshot.copy_out(&table).await?;
    while let Some(piece) = pieces.try_next().await? {
        rows.parse_chunk(&piece)
            .map_err(|problem| StoreError::Internal(format!("COPY of {}: {problem}", table.name)))?;
        writer.write(&piece).await?;
        count(piece.len() as u64);
    }
    drop(pieces);
    let rows = rows
        .finish()
        .map_err(|problem| StoreError::Unavailable(format!("COPY of {}: {problem}", table.name)))?;
    writer.finish(BackupFileRole::Table { table: table.name, columns: table.columns, rows }).await
}

async fn write_keys(
    target: &BackupWriteTarget<'_>,
    options: &CreateBackupOptions,
    manifest: &mut BackupManifest,
) -> Result<(), BackupError> {
    let data = &options.data;
    let mut names: Vec<_> =
        DataFolder::key_files().filter(|name| data.join(name).try_exists().unwrap_or(true)).collect();
    let mut recipients = target.recipients.clone();
    if recipients.is_empty() && !options.has_clear_keys {
        if names.is_empty() {
            return Ok(());
        }
        let public_key = recovery_key::public_key(data)?;
        recipients =
            AgeRecipients::parse(std::slice::from_ref(&public_key)).map_err(BackupError::Recipients)?;
        manifest.recovery_key = Some(public_key);
        // A restore puts it back, so that the operator's copy also opens later backups.
        names.push(DataFolder::RECOVERY_KEY_FILE);
    }
    let target = BackupWriteTarget { destination: target.destination, recipients };
    for name in names {
        manifest.files.extend(write_key(&target, &manifest.id, data, name).await?);
    }
    let name = DataFolder::CLI_DEFAULTS_FILE;
    match write_key(&target, &manifest.id, data, name).await {
        // Another user's command may have created the CLI defaults file, and the node does not need it.
        Err(BackupError::Io { path, cause })
            if path == data.join(name) && cause.kind() == std::io::ErrorKind::PermissionDenied =>
        {
            tracing::warn!(component = "backup", path = %path.display(), "The backup omits an unreadable file");
        }
        written => manifest.files.extend(written?),
    }
    Ok(())
}

async fn write_key(
    target: &BackupWriteTarget<'_>,
    id: &BackupId,
    data: &Path,
    name: &str,
) -> Result<Option<BackupFile>, BackupError> {
    let path = data.join(name);
    let bytes = match tokio::fs::read(&path).await {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(cause) => return Err(BackupError::Io { path, cause }),
    };
    if bytes.len() > KEY_BYTES_MAX {
        let cause = std::io::ErrorKind::FileTooLarge.into();
        return Err(BackupError::Io { path, cause });
    }
    let mut writer = BackupFileWriter::create(target, id, &format!("{name}.gz"), true).await?;
    writer.write(&bytes).await?;
    writer.finish(BackupFileRole::Key).await.map(Some)
}

async fn describe_store(
    snapshot: &mut dyn StoreSnapshot,
    manifest: &mut BackupManifest,
) -> Result<(), StoreError> {
    manifest.streams = stream_heads(snapshot).await?;
    if snapshot.schema_version() >= CONTINUITY_SINCE {
        manifest.installation =
            epochs::status_in_snapshot(snapshot).await?.epochs.first().map(|epoch| epoch.id);
    }
    Ok(())
}

/// The head and last state root of every stream.
pub(super) async fn stream_heads(
    snapshot: &mut dyn StoreSnapshot,
) -> Result<Vec<BackupStreamHead>, StoreError> {
    let mut marks = Vec::new();
    for trace in snapshot.streams().await? {
        let stream = trace.stream;
        marks.push(BackupStreamHead {
            tenant_id: stream.tenant_id,
            store_id: stream.store_id,
            head: trace.counter.unwrap_or(0),
            last_state_root: snapshot.last_state_root(stream).await?,
        });
    }
    Ok(marks)
}
