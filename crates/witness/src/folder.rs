//! The witness's folder, with one SQLite file that holds its key and everything that it has seen.
//!
//! The key is in the same file as the checkpoints, so a witness that loses its state also loses its identity.
//! Several processes may open the folder, because every change is one exclusive transaction.

use std::fs::{DirBuilder, OpenOptions};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bowline_tlog::{KeyKind, NoteKey, NoteSigner, SignedCheckpoint};
use bowline_ves::SecretKey;
use rusqlite::{Connection, OptionalExtension as _, TransactionBehavior};
use serde::Serialize;

const FILE: &str = "witness.db";
const FORMAT: i64 = 1;

const SCHEMA: &str = "
    CREATE TABLE identity (name TEXT NOT NULL, seed BLOB NOT NULL) STRICT;
    CREATE TABLE logs (origin TEXT PRIMARY KEY, cosigned TEXT, monitored TEXT) STRICT;
    CREATE TABLE entries (
        origin TEXT, entry_index INTEGER, tag BLOB NOT NULL, entry BLOB NOT NULL, hashes BLOB NOT NULL, statement TEXT,
        PRIMARY KEY (origin, entry_index)
    ) STRICT, WITHOUT ROWID;
    CREATE INDEX entries_by_tag ON entries (tag, origin, entry_index);
    CREATE TABLE tags (origin TEXT, tag BLOB, checked INTEGER NOT NULL, PRIMARY KEY (origin, tag)) STRICT, WITHOUT ROWID;
    CREATE TABLE chains (
        origin TEXT, tag BLOB, chain_position INTEGER, entry_index INTEGER NOT NULL, committed_end INTEGER NOT NULL,
        PRIMARY KEY (origin, tag, chain_position)
    ) STRICT, WITHOUT ROWID;
    CREATE TABLE alarms (
        id INTEGER PRIMARY KEY, origin TEXT NOT NULL, kind TEXT NOT NULL, subject TEXT NOT NULL, message TEXT NOT NULL,
        raised_at INTEGER NOT NULL, is_accepted INTEGER NOT NULL
    ) STRICT;
    PRAGMA user_version = 1";

/// An error of the witness.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request is not valid for this folder.
    #[error("{0}")]
    Usage(String),
    /// The node could not be read.
    #[error("{0}")]
    Source(String),
    /// The database failed.
    #[error("the witness's database failed: {0}")]
    Database(#[from] rusqlite::Error),
    /// A file or a record in the folder cannot be used.
    #[error("the witness's folder is unusable: {0}")]
    Folder(String),
}

/// An open folder; cheap to clone.
#[derive(Debug, Clone)]
pub struct WitnessFolder {
    connection: Arc<Mutex<Connection>>,
    pub(crate) path: PathBuf,
    pub(crate) signer: Arc<NoteSigner>,
}

/// The witness's progress on one log.
#[derive(Debug, Serialize)]
pub struct WitnessedLog {
    /// The log's name.
    pub origin: String,
    /// The size that it cosigned last.
    pub cosigned_size: Option<u64>,
    /// The entries that the monitor has downloaded and verified.
    pub monitored_size: Option<u64>,
}

/// One transaction.
pub(crate) struct WitnessTransaction<'t> {
    pub(crate) sql: &'t Connection,
    pub(crate) folder: &'t WitnessFolder,
    /// The origin of the log that the transaction operates on.
    pub(crate) origin: &'t str,
}

impl Error {
    pub(crate) fn folder(cause: impl ToString) -> Self {
        Self::Folder(cause.to_string())
    }
}

impl WitnessFolder {
    /// Opens a folder. With a name, it creates a missing one with a new key.
    pub fn open(path: &Path, name: Option<&str>) -> Result<Self, Error> {
        let file = path.join(FILE);
        let nameless = || Error::Usage(format!("{} has no witness; a new one needs a name", path.display()));
        let secret = SecretKey::random().map_err(Error::folder)?;
        if let Some(name) = name {
            NoteKey::new(name, KeyKind::Witness, secret.public())
                .map_err(|error| Error::Usage(error.to_string()))?;
        }
        if !file.exists() {
            name.ok_or_else(nameless)?;
            DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(Error::folder)?;
            OpenOptions::new().append(true).create(true).mode(0o600).open(&file).map_err(Error::folder)?;
            bowline_durable::sync_folder(path).map_err(Error::folder)?;
        }
        let mut connection = Connection::open(&file)?;
        connection.busy_timeout(Duration::from_secs(10))?;
        connection.execute_batch("PRAGMA journal_mode = TRUNCATE; PRAGMA synchronous = FULL")?;
        let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
        match transaction.query_row("PRAGMA user_version", (), |row| row.get(0))? {
            0 => {
                transaction.execute_batch(SCHEMA)?;
                transaction.execute(
                    "INSERT INTO identity VALUES (?1, ?2)",
                    (name.ok_or_else(nameless)?, secret.seed()),
                )?;
            }
            FORMAT => {}
            _ => return Err(Error::folder("a newer release has written it")),
        }
        transaction.execute_batch(crate::streams::SCHEMA)?;
        let (stored, seed): (String, _) =
            transaction.query_row("SELECT name, seed FROM identity", (), |row| row.try_into())?;
        transaction.commit()?;
        if name.is_some_and(|name| name != stored) {
            return Err(Error::Usage(format!(
                "the witness in {} is named {stored}; another name needs another folder",
                path.display()
            )));
        }
        let signer =
            NoteSigner::new(&stored, KeyKind::Witness, SecretKey::from_seed(seed)).map_err(Error::folder)?;
        Ok(Self {
            connection: Arc::new(Mutex::new(connection)),
            path: path.to_owned(),
            signer: Arc::new(signer),
        })
    }

    /// The key that logs and verifiers need.
    pub fn key(&self) -> &NoteKey {
        self.signer.key()
    }

    /// Returns the logs that the witness has seen.
    pub async fn logs(&self) -> Result<Vec<WitnessedLog>, Error> {
        let listed = self.transact("", |tx| {
            let mut select =
                tx.sql.prepare("SELECT origin, cosigned, monitored FROM logs ORDER BY origin")?;
            let size =
                |note| Ok::<_, Error>(parse_checkpoint(note)?.map(|checkpoint| checkpoint.head().size));
            let log = |row: rusqlite::Result<(String, _, _)>| {
                let (origin, cosigned, monitored) = row?;
                Ok(WitnessedLog { origin, cosigned_size: size(cosigned)?, monitored_size: size(monitored)? })
            };
            select.query_map((), |row| row.try_into())?.map(log).collect()
        });
        listed.await
    }

    /// Runs `work` in a transaction, which is durable once this returns. It completes even if the caller is dropped.
    pub(crate) async fn transact<T: Send + 'static>(
        &self,
        origin: &str,
        work: impl FnOnce(&WitnessTransaction<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let folder = self.clone();
        let origin = origin.to_owned();
        let task = bowline_runtime::spawn_blocking(move || {
            let mut connection = folder.connection.lock().unwrap_or_else(PoisonError::into_inner);
            let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
            let result = work(&WitnessTransaction { sql: &transaction, folder: &folder, origin: &origin })?;
            transaction.commit()?;
            Ok(result)
        });
        task.await.map_err(Error::folder)?
    }
}

/// The columns of `logs` that hold a checkpoint.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CheckpointColumn {
    Cosigned,
    Monitored,
}

impl WitnessTransaction<'_> {
    pub(crate) fn latest_checkpoint(
        &self,
        which: CheckpointColumn,
    ) -> Result<Option<SignedCheckpoint>, Error> {
        let select = format!("SELECT {which:?} FROM logs WHERE origin = ?1");
        parse_checkpoint(self.sql.query_row(&select, [self.origin], |row| row.get(0)).optional()?.flatten())
    }

    /// The largest checkpoint that was cosigned or monitored.
    pub(crate) fn largest_checkpoint(&self) -> Result<Option<SignedCheckpoint>, Error> {
        let known = [
            self.latest_checkpoint(CheckpointColumn::Monitored)?,
            self.latest_checkpoint(CheckpointColumn::Cosigned)?,
        ];
        Ok(known.into_iter().flatten().max_by_key(|checkpoint| checkpoint.head().size))
    }

    pub(crate) fn set_latest_checkpoint(
        &self,
        which: CheckpointColumn,
        checkpoint: &SignedCheckpoint,
    ) -> Result<(), Error> {
        let upsert = format!(
            "INSERT INTO logs (origin, {which:?}) VALUES (?1, ?2) ON CONFLICT (origin) DO UPDATE SET {which:?} = ?2"
        );
        Ok(self.sql.execute(&upsert, (self.origin, checkpoint.to_string())).map(drop)?)
    }
}

fn parse_checkpoint(note: Option<String>) -> Result<Option<SignedCheckpoint>, Error> {
    note.map(|note| note.parse()).transpose().map_err(Error::folder)
}
