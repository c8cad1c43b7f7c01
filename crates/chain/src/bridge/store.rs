//! The bridge's file: pending rows, dead letters, finished rows and the block cursor.
//!
//! Rows and the cursor commit together, and reading a block again adds no duplicate rows. After a failed write the next
//! call reopens the file, so recovery from a full disk needs no restart. A failed sync or a damaged record stops all
//! writes until a restart. This module makes no decisions about rows.

mod reconciliation;
mod sharing;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock, PoisonError};

use bowline_accumulate::AccountUrl;
use bowline_durable::IntegrityCheck;
use bowline_types::Timestamp;
use bowline_ves::Hash;
use redb::{
    Database, ReadableDatabase as _, ReadableTable as _, ReadableTableMetadata as _, TableDefinition,
    WriteTransaction,
};
use serde::{Deserialize, Serialize};

use self::reconciliation::{CHECKPOINTS, EFFECTS};
use super::budget::DailyCreditSpending;
use super::row::{OutboxRow, OutboxRowId, OutboxRowKey, OutboxRowKind};
use crate::model::Height;
use crate::rebuild::BRIDGE;

pub(super) use self::reconciliation::{
    AcceptedBridgeOperation, BridgeCheckpoint, BridgeResumePoint, SignatureCursor,
};
pub(super) use self::sharing::OutcomeTable;

/// The version of the record format. A file with another version is rejected.
const FORMAT: u64 = 1;

/// The size of the file's page cache.
const CACHE_BYTES: usize = 16 << 20;

const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
const ROWS: TableDefinition<'_, OutboxRowKey, &[u8]> = TableDefinition::new("rows");
const DEAD_LETTERS: TableDefinition<'_, OutboxRowKey, &[u8]> = TableDefinition::new("letters");
const HISTORY: TableDefinition<'_, OutboxRowKey, &[u8]> = TableDefinition::new("history");

const META_FORMAT: &str = "format";
const META_PROGRESS: &str = "progress";

/// An error in the bridge's storage.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BridgeStoreError {
    /// An operation on the file failed.
    #[error("the bridge's file {path}: {problem}")]
    File {
        /// The file's path.
        path: PathBuf,
        /// The cause.
        problem: String,
    },
    /// A page or a record is corrupt.
    #[error("the bridge's file is damaged: {0}")]
    Damaged(String),
    /// The records that the nodes share through PostgreSQL are unavailable.
    #[error("the bridge's shared records: {0}")]
    Shared(String),
    /// The file has a format version that this build does not support.
    #[error("the bridge's file {path} has format {found}, and this build knows {FORMAT}: upgrade bowline")]
    Format {
        /// The file's path.
        path: PathBuf,
        /// The file's format version.
        found: u64,
    },
}

/// The bridge's progress, stored as one record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BridgeProgress {
    /// The last block whose rows are stored; `None` before the first start.
    pub(super) read: Option<Height>,
    /// The highest timestamp that this node signed with.
    pub(super) timestamp: u64,
    /// Another node may have sent rows up to this block, so the submitter looks them up before it sends them.
    #[serde(default)]
    pub(super) asks_through: Height,
    /// The last header that was anchored on the network.
    pub(super) anchor: Option<AnchoredHeader>,
    #[serde(default)]
    pub(super) spending: DailyCreditSpending,
    #[serde(default)]
    pub(super) signatures: SignatureCursor,
    /// Whether this file's records have been imported into the database.
    #[serde(default)]
    pub(super) is_imported: bool,
}

/// A block header that is anchored on the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnchoredHeader {
    /// The block's height.
    pub height: Height,
    /// The network's ID for the transaction that contains the header.
    pub transaction: String,
    /// When the bridge observed that the transaction had executed.
    pub time: Timestamp,
}

/// The network transaction that finished a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ExecutedBridgeWrite {
    pub(super) hash: Hash,
    pub(super) account: AccountUrl,
}

impl ExecutedBridgeWrite {
    /// The network's ID for the transaction, `acc://HASH@ACCOUNT`.
    pub(super) fn id(&self) -> String {
        format!("acc://{}@{}", self.hash, self.account.as_str().trim_start_matches("acc://"))
    }
}

/// The bridge's redb file.
#[derive(Debug)]
pub(super) struct BridgeStore {
    path: PathBuf,
    /// `None` after a failed write, until the next call reopens the file.
    database: Mutex<Option<Database>>,
    history_max: u64,
    corruption: OnceLock<BridgeStoreError>,
}

/// The error of an operation on the file.
enum BridgeFileError {
    Failed(String),
    Damaged(String),
}

impl BridgeFileError {
    fn with_path(self, path: &Path) -> BridgeStoreError {
        match self {
            Self::Failed(problem) => BridgeStoreError::File { path: path.to_owned(), problem },
            Self::Damaged(problem) => BridgeStoreError::Damaged(problem),
        }
    }
}

/// Implements `From` for each of redb's error types.
macro_rules! from_engine {
    ($($name:ident),+) => {
        $(impl From<redb::$name> for BridgeFileError {
            fn from(error: redb::$name) -> Self {
                let error = redb::Error::from(error);
                let kind = if bowline_durable::is_corruption(&error) { Self::Damaged } else { Self::Failed };
                kind(error.to_string())
            }
        })+
    };
}

from_engine!(CommitError, DatabaseError, StorageError, TableError, TransactionError);

type BridgeFileResult<T> = Result<T, BridgeFileError>;

impl BridgeStore {
    /// Opens the bridge's file in `dir`, creating it if necessary.
    pub(super) fn open(dir: &Path, history_max: u64) -> Result<Self, BridgeStoreError> {
        let path = dir.join(BRIDGE.name);
        let fault = |problem: String| BridgeStoreError::File { path: path.clone(), problem };
        fs::create_dir_all(dir).map_err(|problem| fault(problem.to_string()))?;
        let database = Mutex::new(Some(open_database(&path, IntegrityCheck::Verify)?));
        let store = Self { path: path.clone(), database, history_max, corruption: OnceLock::new() };
        let found = store.write(|transaction| {
            let mut meta = transaction.open_table(META)?;
            let found = meta.get(META_FORMAT)?.map(|format| format.value().to_vec());
            if found.is_none() {
                meta.insert(META_FORMAT, FORMAT.to_be_bytes().as_slice())?;
            }
            transaction.open_table(ROWS)?;
            transaction.open_table(DEAD_LETTERS)?;
            transaction.open_table(HISTORY)?;
            transaction.open_table(CHECKPOINTS)?;
            transaction.open_table(EFFECTS)?;
            Ok(found)
        })?;
        match found.map(|bytes| <[u8; 8]>::try_from(bytes).map(u64::from_be_bytes)) {
            None | Some(Ok(FORMAT)) => store.check().map(|()| store),
            Some(Ok(found)) => Err(BridgeStoreError::Format { path, found }),
            Some(Err(_)) => Err(BridgeStoreError::Damaged("its format can't be read".to_owned())),
        }
    }

    /// Checks that the progress, rows, dead letters and history can all be decoded.
    fn check(&self) -> Result<(), BridgeStoreError> {
        self.progress()?;
        self.read(|transaction| {
            for table in [ROWS, DEAD_LETTERS] {
                transaction
                    .open_table(table)?
                    .iter()?
                    .try_for_each(|entry| decode_row_entry(entry?).map(drop))?;
            }
            transaction
                .open_table(HISTORY)?
                .iter()?
                .try_for_each(|entry| decode_history_entry(entry?).map(drop))
        })
    }

    /// The corruption that stopped this store, if any.
    pub(super) fn corruption(&self) -> Option<BridgeStoreError> {
        self.corruption.get().cloned()
    }

    /// Runs `work` while writes to the file are blocked.
    pub(super) fn with_writes_blocked<T>(&self, work: impl FnOnce() -> T) -> T {
        let _database = self.database.lock().unwrap_or_else(PoisonError::into_inner);
        work()
    }

    pub(super) fn progress(&self) -> Result<BridgeProgress, BridgeStoreError> {
        self.read(|transaction| read_progress(&transaction.open_table(META)?))
    }

    /// Returns all pending rows.
    pub(super) fn rows(&self) -> Result<Vec<(OutboxRowId, OutboxRow)>, BridgeStoreError> {
        self.read(|transaction| {
            let table = transaction.open_table(ROWS)?;
            table.iter()?.map(|entry| decode_row_entry(entry?)).collect()
        })
    }

    /// Returns the pending row with this ID.
    pub(super) fn row(&self, id: OutboxRowId) -> Result<Option<OutboxRow>, BridgeStoreError> {
        self.read(|transaction| {
            let table = transaction.open_table(ROWS)?;
            table.get(id.key())?.map(|bytes| decode(id, bytes.value())).transpose()
        })
    }

    /// Stores new rows and advances the cursor to `read`. Returns the rows that were not known before.
    pub(super) fn add(
        &self,
        rows: Vec<(OutboxRowId, OutboxRow)>,
        read: Option<Height>,
        checkpoints: &[BridgeCheckpoint],
    ) -> Result<Vec<(OutboxRowId, OutboxRow)>, BridgeStoreError> {
        self.write(|transaction| {
            let mut table = transaction.open_table(ROWS)?;
            let dead_letters = transaction.open_table(DEAD_LETTERS)?;
            let history = transaction.open_table(HISTORY)?;
            let mut added = Vec::with_capacity(rows.len());
            for (id, row) in rows {
                let key = id.key();
                // A maintenance row may recur under the same ID, so only rows from blocks can be done already.
                let is_done = id.item.is_from_block()
                    && (dead_letters.get(key)?.is_some() || history.get(key)?.is_some());
                let is_known = is_done || table.get(key)?.is_some();
                if !is_known {
                    table.insert(key, encode(&row)?.as_slice())?;
                    added.push((id, row));
                }
            }
            reconciliation::add_checkpoints(transaction, checkpoints)?;
            if read.is_some() {
                update_progress(transaction, |progress| progress.read = progress.read.max(read))?;
            }
            Ok(added)
        })
    }

    /// Stores a row's new state, together with its signature's timestamp and, if given, the day's new spending.
    pub(super) fn save(
        &self,
        id: OutboxRowId,
        row: &OutboxRow,
        spending: Option<DailyCreditSpending>,
    ) -> Result<(), BridgeStoreError> {
        self.write(|transaction| {
            transaction.open_table(ROWS)?.insert(id.key(), encode(row)?.as_slice())?;
            let signed = row.signature.as_ref().map_or(0, |signature| signature.timestamp);
            update_progress(transaction, |progress| {
                progress.timestamp = progress.timestamp.max(signed);
                progress.spending = spending.unwrap_or(progress.spending);
            })
        })
    }

    /// Moves a row to the history, once the network has executed it.
    pub(super) fn finish(
        &self,
        id: OutboxRowId,
        finished: &ExecutedBridgeWrite,
        now: Timestamp,
    ) -> Result<(), BridgeStoreError> {
        self.write(|transaction| {
            transaction.open_table(ROWS)?.remove(id.key())?;
            let mut history = transaction.open_table(HISTORY)?;
            let record = [finished.hash.as_bytes().as_slice(), finished.account.as_str().as_bytes()].concat();
            history.insert(id.key(), record.as_slice())?;
            while history.len()? > self.history_max && history.pop_first()?.is_some() {}
            if id.item != OutboxRowKind::Anchor {
                return Ok(());
            }
            update_progress(transaction, |progress| {
                if progress.anchor.as_ref().is_none_or(|anchor| anchor.height < id.height) {
                    let transaction = finished.id();
                    progress.anchor = Some(AnchoredHeader { height: id.height, transaction, time: now });
                }
            })
        })
    }

    /// Moves a row to the dead letters.
    pub(super) fn move_to_dead_letters(
        &self,
        id: OutboxRowId,
        row: &OutboxRow,
    ) -> Result<(), BridgeStoreError> {
        self.write(|transaction| {
            transaction.open_table(ROWS)?.remove(id.key())?;
            transaction.open_table(DEAD_LETTERS)?.insert(id.key(), encode(row)?.as_slice())?;
            Ok(())
        })
    }

    /// Moves a dead letter back to the pending rows. Returns `None` if there is no such dead letter.
    pub(super) fn requeue_dead_letter(&self, id: OutboxRowId) -> Result<Option<OutboxRow>, BridgeStoreError> {
        self.write(|transaction| {
            let removed =
                transaction.open_table(DEAD_LETTERS)?.remove(id.key())?.map(|bytes| bytes.value().to_vec());
            let Some(bytes) = removed else { return Ok(None) };
            let row = decode(id, &bytes)?.reset_for_retry();
            transaction.open_table(ROWS)?.insert(id.key(), encode(&row)?.as_slice())?;
            Ok(Some(row))
        })
    }

    /// Removes a row that is no longer needed.
    pub(super) fn discard(&self, id: OutboxRowId) -> Result<(), BridgeStoreError> {
        self.write(|transaction| {
            transaction.open_table(ROWS)?.remove(id.key())?;
            Ok(())
        })
    }

    /// Returns up to `count` dead letters after `after`, in ID order.
    pub(super) fn dead_letters(
        &self,
        after: Option<OutboxRowId>,
        count: usize,
    ) -> Result<Vec<(OutboxRowId, OutboxRow)>, BridgeStoreError> {
        self.read(|transaction| {
            let table = transaction.open_table(DEAD_LETTERS)?;
            let from = after.map_or((0, 0, 0), OutboxRowId::key);
            let behind = table.range(from..)?.map(|entry| decode_row_entry(entry?));
            let is_behind = |entry: &BridgeFileResult<(OutboxRowId, OutboxRow)>| {
                entry.as_ref().map_or(true, |(id, _)| Some(*id) != after)
            };
            behind.filter(is_behind).take(count).collect()
        })
    }

    pub(super) fn dead_letter(&self, id: OutboxRowId) -> Result<Option<OutboxRow>, BridgeStoreError> {
        self.read(|transaction| {
            let table = transaction.open_table(DEAD_LETTERS)?;
            table.get(id.key())?.map(|bytes| decode(id, bytes.value())).transpose()
        })
    }

    pub(super) fn dead_letter_count(&self) -> Result<u64, BridgeStoreError> {
        self.read(|transaction| Ok(transaction.open_table(DEAD_LETTERS)?.len()?))
    }

    /// The finished rows of a block.
    pub(super) fn finished_rows(
        &self,
        height: Height,
    ) -> Result<Vec<(OutboxRowId, ExecutedBridgeWrite)>, BridgeStoreError> {
        self.read(|transaction| {
            let table = transaction.open_table(HISTORY)?;
            table
                .range((height, 0, 0)..=(height, u8::MAX, u64::MAX))?
                .map(|entry| decode_history_entry(entry?))
                .collect()
        })
    }

    /// Returns the error for a blocking task on this file that did not complete.
    pub(super) fn task_failure<T>(&self, problem: &dyn std::fmt::Display) -> Result<T, BridgeStoreError> {
        Err(BridgeStoreError::File { path: self.path.clone(), problem: problem.to_string() })
    }

    fn read<T>(
        &self,
        work: impl FnOnce(&redb::ReadTransaction) -> BridgeFileResult<T>,
    ) -> Result<T, BridgeStoreError> {
        self.with_database(|database| work(&database.begin_read()?), false)
    }

    fn write<T>(
        &self,
        work: impl FnOnce(&WriteTransaction) -> BridgeFileResult<T>,
    ) -> Result<T, BridgeStoreError> {
        let write = |database: &Database| -> BridgeFileResult<T> {
            let mut transaction = database.begin_write()?;
            // Quick repair stores the allocator state, so that opening the file after a crash does not read all of it.
            transaction.set_quick_repair(true);
            let value = work(&transaction)?;
            transaction.commit()?;
            Ok(value)
        };
        self.with_database(write, true)
    }

    /// Runs `work` on the open file. redb accepts no writes after a failed write, so with `closes_on_error` an error
    /// closes the file and the next call reopens it.
    fn with_database<T>(
        &self,
        work: impl FnOnce(&Database) -> BridgeFileResult<T>,
        closes_on_error: bool,
    ) -> Result<T, BridgeStoreError> {
        let mut open = self.database.lock().unwrap_or_else(PoisonError::into_inner);
        self.corruption().map_or(Ok(()), Err)?;
        let database = open.take().map_or_else(|| open_database(&self.path, IntegrityCheck::Trust), Ok)?;
        let result = work(&database);
        if result.is_ok() || !closes_on_error {
            *open = Some(database);
        }
        result.map_err(|problem| match problem.with_path(&self.path) {
            damage @ BridgeStoreError::Damaged(_) => self.corruption.get_or_init(|| damage).clone(),
            error => error,
        })
    }
}

fn open_database(path: &Path, integrity: IntegrityCheck) -> Result<Database, BridgeStoreError> {
    bowline_durable::open(path, CACHE_BYTES, integrity)
        .map_err(|error| BridgeFileError::from(error).with_path(path))
}

fn read_progress(
    meta: &impl redb::ReadableTable<&'static str, &'static [u8]>,
) -> BridgeFileResult<BridgeProgress> {
    let Some(bytes) = meta.get(META_PROGRESS)? else { return Ok(BridgeProgress::default()) };
    serde_json::from_slice(bytes.value())
        .map_err(|problem| BridgeFileError::Damaged(format!("its progress can't be read: {problem}")))
}

fn update_progress(
    transaction: &WriteTransaction,
    change: impl FnOnce(&mut BridgeProgress),
) -> BridgeFileResult<()> {
    let mut meta = transaction.open_table(META)?;
    let before = read_progress(&meta)?;
    let mut progress = before.clone();
    change(&mut progress);
    if progress != before {
        let bytes =
            serde_json::to_vec(&progress).map_err(|problem| BridgeFileError::Failed(problem.to_string()))?;
        meta.insert(META_PROGRESS, bytes.as_slice())?;
    }
    Ok(())
}

type RawRowEntry<'a> = (redb::AccessGuard<'a, OutboxRowKey>, redb::AccessGuard<'a, &'static [u8]>);

fn decode_row_entry((key, bytes): RawRowEntry<'_>) -> BridgeFileResult<(OutboxRowId, OutboxRow)> {
    let id = decode_row_id(key.value())?;
    Ok((id, decode(id, bytes.value())?))
}

fn decode_history_entry(
    (key, record): RawRowEntry<'_>,
) -> BridgeFileResult<(OutboxRowId, ExecutedBridgeWrite)> {
    let id = decode_row_id(key.value())?;
    let finished = record.value().split_at_checked(32).and_then(|(hash, account)| {
        let account = std::str::from_utf8(account).ok()?.parse().ok()?;
        Some(ExecutedBridgeWrite { hash: Hash::from_slice(hash)?, account })
    });
    Ok((
        id,
        finished.ok_or_else(|| BridgeFileError::Damaged(format!("the result of row {id} can't be read")))?,
    ))
}

fn decode_row_id(key: OutboxRowKey) -> BridgeFileResult<OutboxRowId> {
    OutboxRowId::from_key(key)
        .ok_or_else(|| BridgeFileError::Damaged(format!("the row key {key:?} is invalid")))
}

fn encode(row: &OutboxRow) -> BridgeFileResult<Vec<u8>> {
    serde_json::to_vec(row).map_err(|problem| BridgeFileError::Failed(problem.to_string()))
}

fn decode(id: OutboxRowId, bytes: &[u8]) -> BridgeFileResult<OutboxRow> {
    serde_json::from_slice(bytes)
        .map_err(|problem| BridgeFileError::Damaged(format!("row {id} can't be read: {problem}")))
}
