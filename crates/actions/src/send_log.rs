//! The calls that this node has sent, in a file outside the database that no restore replaces.
//!
//! An attempt is synced to this file before it is sent. The file is append-only, and is read a page at a time
//! after data loss, so memory use does not grow with it. It is created when the node first needs it.

use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use bowline_causation::calls::CallState;
use bowline_store::StoreError;
use bowline_store::sql::StatementError;
use bowline_types::Timestamp;
use rusqlite::Connection;
use tokio::sync::Notify;
use uuid::Uuid;

use crate::evidence::CallEvidence;
use crate::group_commit::{GroupCommitQueue, lock};

const FILE: &str = "calls.db";
/// The file's format, kept as its `user_version`.
const FORMAT: i64 = 1;
const PAGE_ENTRIES: i64 = 500;

/// Times are in microseconds. `scanned_loss` is the latest loss after which the whole file was compared with the database.
const SCHEMA: &str = "
    CREATE TABLE sends (
        position INTEGER PRIMARY KEY, call_id BLOB NOT NULL, created_at INTEGER NOT NULL, revision INTEGER NOT NULL,
        changed_at INTEGER NOT NULL, sent_since INTEGER NOT NULL, has_succeeded INTEGER NOT NULL
    ) STRICT;
    CREATE TABLE sender (sender_id BLOB NOT NULL, scanned_loss INTEGER) STRICT;";

#[derive(Debug)]
pub(crate) struct SendLog {
    path: PathBuf,
    connection: Arc<Mutex<Option<Connection>>>,
    attempts: GroupCommitQueue<CallEvidence>,
    /// Successes only make a message more precise, so they are buffered until the next write.
    successes: Mutex<Vec<CallEvidence>>,
    pub(crate) has_successes: Notify,
}

/// Identifies the data folder that contains the send log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SendLogIdentity {
    pub(crate) id: Uuid,
    pub(crate) scanned_loss: Option<Timestamp>,
}

impl SendLog {
    pub(crate) fn in_folder(folder: &Path) -> Self {
        Self {
            path: folder.join(FILE),
            connection: Arc::default(),
            attempts: GroupCommitQueue::new(),
            successes: Mutex::default(),
            has_successes: Notify::new(),
        }
    }

    /// Returns once the attempt is durable.
    pub(crate) async fn record_attempt(&self, attempt: CallEvidence) -> Result<(), StoreError> {
        let write = |group: Vec<CallEvidence>| async move {
            let written = vec![true; group.len()];
            self.append(group).await.map(|()| written)
        };
        self.attempts.submit(&attempt, write).await.map(drop)
    }

    pub(crate) fn buffer_success(&self, success: CallEvidence) {
        lock(&self.successes).push(success);
        self.has_successes.notify_one();
    }

    /// Writes the successes that are waiting.
    pub(crate) async fn flush(&self) -> Result<(), StoreError> {
        self.append(Vec::new()).await
    }

    /// Releases the file, which a node that restarts within its process opens again.
    pub(crate) fn close(&self) {
        lock(&self.connection).take();
    }

    pub(crate) async fn set_scanned_loss(&self, loss: Option<Timestamp>) -> Result<(), StoreError> {
        let micros = loss.map(Timestamp::micros);
        self.run(move |connection| {
            connection.execute("UPDATE sender SET scanned_loss = ?1", [micros]).map(drop)
        })
        .await
    }

    /// Whether the file exists. If that cannot be determined, opening the file reports the error.
    pub(crate) fn exists(&self) -> bool {
        self.path.try_exists().unwrap_or(true)
    }

    pub(crate) async fn identity(&self) -> Result<SendLogIdentity, StoreError> {
        let read = self.run(|connection| {
            connection.query_row("SELECT sender_id, scanned_loss FROM sender", (), |row| {
                let scanned_loss: Option<i64> = row.get(1)?;
                Ok(SendLogIdentity {
                    id: Uuid::from_bytes(row.get(0)?),
                    scanned_loss: scanned_loss.map(Timestamp::from_micros),
                })
            })
        });
        read.await
    }

    /// The entries before a position, newest first, each with its position.
    pub(crate) async fn page(&self, before: i64) -> Result<Vec<(i64, CallEvidence)>, StoreError> {
        const SQL: &str =
            "SELECT position, call_id, created_at, revision, changed_at, sent_since, has_succeeded
            FROM sends WHERE position < ?1 ORDER BY position DESC LIMIT ?2";
        let read = self.run(move |connection| {
            let mut select = connection.prepare_cached(SQL)?;
            let rows = select.query_map((before, PAGE_ENTRIES), |row| {
                let evidence = CallEvidence {
                    call_id: Uuid::from_bytes(row.get(1)?),
                    created_at: Timestamp::from_micros(row.get(2)?),
                    revision: row.get(3)?,
                    changed_at: Timestamp::from_micros(row.get(4)?),
                    sent_since: Some(Timestamp::from_micros(row.get(5)?)),
                    state: if row.get(6)? { CallState::Succeeded } else { CallState::Running },
                };
                Ok((row.get(0)?, evidence))
            })?;
            rows.collect()
        });
        read.await
    }

    async fn append(&self, attempts: Vec<CallEvidence>) -> Result<(), StoreError> {
        let mut entries = std::mem::take(&mut *lock(&self.successes));
        entries.extend(attempts);
        if entries.is_empty() {
            return Ok(());
        }
        let written = self.run(move |connection| {
            let transaction = connection.transaction()?;
            for entry in entries {
                transaction
                    .prepare_cached("INSERT INTO sends VALUES (NULL, ?1, ?2, ?3, ?4, ?5, ?6)")?
                    .execute((
                        entry.call_id.as_bytes(),
                        entry.created_at.micros(),
                        entry.revision,
                        entry.changed_at.micros(),
                        entry.sent_since.unwrap_or(entry.created_at).micros(),
                        entry.state == CallState::Succeeded,
                    ))?;
            }
            transaction.commit()
        });
        written.await
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let slot = Arc::clone(&self.connection);
        let path = self.path.clone();
        let worked = bowline_runtime::spawn_blocking(move || {
            let mut slot = lock(&slot);
            // After an error the connection is dropped, so the next write finds a repaired or replaced file.
            let mut connection = slot.take().map_or_else(|| open(&path), Ok)?;
            let result = work(&mut connection)?;
            *slot = Some(connection);
            Ok::<_, StatementError>(result)
        });
        let worked = worked.await.map_err(|error| StoreError::Internal(error.to_string()))?;
        worked.map_err(|failure| {
            StoreError::Unfit(format!(
                "{}: {}; if it is damaged, move it away to continue without this node's record of sent calls",
                self.path.display(),
                StoreError::from(failure)
            ))
        })
    }
}

fn open(path: &Path) -> Result<Connection, StatementError> {
    create_private(path).map_err(|error| StoreError::Internal(error.to_string()))?;
    let connection = Connection::open(path)?;
    // With an exclusive lock, SQLite needs no shared memory file, so a node also starts on a full disk.
    connection.execute_batch(
        "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA cache_size = -512",
    )?;
    match connection.query_row("PRAGMA user_version", (), |row| row.get(0))? {
        0 => connection.execute_batch(&format!(
            "BEGIN; PRAGMA user_version = {FORMAT}; {SCHEMA} INSERT INTO sender VALUES (x'{}', NULL); COMMIT",
            Uuid::new_v4().simple()
        ))?,
        FORMAT => {}
        found => return Err(StoreError::NewerSchema { found, known: FORMAT }.into()),
    }
    Ok(connection)
}

fn create_private(path: &Path) -> std::io::Result<()> {
    let folder = path.parent().unwrap_or(Path::new("."));
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    // Closing a descriptor of an existing file would release the locks that SQLite holds on it in this process.
    match std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path) {
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|_| std::fs::File::open(folder)?.sync_all()),
    }
}
