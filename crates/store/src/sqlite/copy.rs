//! Copies a store's file while its node writes, and makes a file ready to be put in another's place.
//!
//! The copy is made by SQLite's backup interface within one read transaction, so it is of one moment however
//! long it takes, and the writer neither waits nor makes the copy start over. Measured beside a writer (330 MB),
//! neither this nor `VACUUM INTO` changed a commit's median or 99th percentile; this took 0.7 s and that 1.5 s, and
//! for as long the write-ahead log can't be reused.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rusqlite::backup::{Backup, StepResult};
use rusqlite::{Connection, OpenFlags};

use super::pool::refuse;
use super::private::make_private;
use crate::StoreError;
use crate::snapshot::sqlite::{beside, open_reading};

/// Pages copied between two reports of progress: 8 MiB.
const STEP_PAGES: i32 = 2_048;
/// Pause before a step is retried that another connection kept from its lock.
const BUSY_WAIT: Duration = Duration::from_millis(20);
/// Such retries in a row: ten seconds.
const BUSY_TRIES_MAX: u32 = 500;

/// Copies the store of `source` as of one moment into the new file `target`, durably. `progress` is told how many
/// bytes of how many are copied, first as soon as the moment is fixed. This blocks its thread.
///
/// # Errors
/// A file can't be read or written; what there is of `target` is then of no use.
pub fn copy_sqlite(
    source: &Path,
    target: &Path,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(), StoreError> {
    let from = open_reading(source)?;
    progress(0, 0);
    make_private(target);
    let mut to = Connection::open(target).map_err(|e| refuse(&e))?;
    // The copy has no reader before it is whole, so a journal would only cost time; it is synced at its end.
    to.execute_batch("PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF").map_err(|e| refuse(&e))?;
    let page_bytes: u64 =
        from.query_row("PRAGMA page_size", (), |row| row.get::<_, u32>(0)).map_err(|e| refuse(&e))?.into();
    let backup = Backup::new(&from, &mut to).map_err(|e| refuse(&e))?;
    let mut busy = 0;
    loop {
        match backup.step(STEP_PAGES).map_err(|e| refuse(&e))? {
            StepResult::Done => break,
            StepResult::More => busy = 0,
            _ if busy >= BUSY_TRIES_MAX => {
                return Err(StoreError::Unavailable("the file stayed locked".to_owned()));
            }
            _ => {
                busy += 1;
                std::thread::sleep(BUSY_WAIT);
            }
        }
        let done = backup.progress();
        let all = u64::try_from(done.pagecount).unwrap_or(0);
        let left = u64::try_from(done.remaining).unwrap_or(0);
        progress(all.saturating_sub(left) * page_bytes, all * page_bytes);
    }
    drop(backup);
    to.close().map_err(|(_, e)| refuse(&e))?;
    let synced = File::open(target).and_then(|file| file.sync_all());
    synced.map_err(|e| StoreError::Internal(format!("{}: {e}", target.display())))
}

/// Folds a file's write-ahead log into it and closes it, so that the one file is the whole store.
/// No other connection may have the file open.
///
/// # Errors
/// The file is no database, or is in use.
pub fn fold_sqlite_log(path: &Path) -> Result<(), StoreError> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags).map_err(|e| refuse(&e))?;
    let busy: i64 = connection
        .query_row("PRAGMA wal_checkpoint(TRUNCATE)", (), |row| row.get(0))
        .map_err(|e| refuse(&e))?;
    connection.close().map_err(|(_, e)| refuse(&e))?;
    match busy {
        0 => Ok(()),
        _ => Err(StoreError::Unavailable("another process is reading the file".to_owned())),
    }
}

/// The files that SQLite keeps beside a database: its log and the log's index.
pub fn sqlite_companions(path: &Path) -> [PathBuf; 2] {
    [beside(path, "-wal"), beside(path, "-shm")]
}
