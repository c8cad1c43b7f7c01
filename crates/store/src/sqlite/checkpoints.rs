//! Checkpoints of the write-ahead log, mostly beside the writer's thread.
//!
//! A checkpoint copies the log's pages into the file and syncs it, which takes tens of milliseconds. A second thread does that
//! while commits go on. The log starts again from its beginning only after a checkpoint that no commit overtook, so the
//! writer copies the last few pages itself. A failed checkpoint loses nothing: the pages stay in the log.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;

use bowline_runtime::background;
use rusqlite::{Connection, OpenFlags};

/// Pages of the log from which on it is copied: 16 MiB. A page that many commits change is copied once.
const DUE_PAGES: u64 = 4_000;

/// The same while bulky tenants are held to their share. Their pages make a copy longer, and each copy delays a commit or two of the
/// others; the log grows slowly then, so little room is needed above this.
const PACED_DUE_PAGES: u64 = 10_000;

/// Pages of the log from which on SQLite copies it within each commit, since the second thread does not keep up.
const LOG_PAGES_MAX: u64 = 12_000;

/// Pages that the writer copies itself: about a millisecond.
const REST_PAGES_MAX: u64 = 256;

/// Pages by which the log grows before another thread starts: a long read keeps a checkpoint from getting anywhere.
const RETRY_PAGES: u64 = 1_000;

/// Checkpoints of one thread; each copies the pages that were committed during the one before.
const PASSES_MAX: usize = 4;

/// Pages of the log, and those of them that are in the file.
#[derive(Debug, Clone, Copy)]
struct Log {
    pages: u64,
    copied: u64,
}

impl Log {
    fn rest(self) -> u64 {
        self.pages.saturating_sub(self.copied)
    }
}

/// The checkpoints of one database. To be dropped after the writer's connection is closed.
#[derive(Debug)]
pub(super) struct Checkpoints {
    path: PathBuf,
    /// The database's file, opened once and kept: closing any descriptor of a file ends the process's locks on it.
    file: Option<Arc<File>>,
    copying: Option<JoinHandle<()>>,
    /// Pages of the log when the last thread started.
    started_at: u64,
}

impl Checkpoints {
    /// Takes the checkpoints over from the connection that writes `path`.
    pub(super) fn take_over(writer: &Connection, path: PathBuf) -> rusqlite::Result<Self> {
        writer.execute_batch(&format!("PRAGMA wal_autocheckpoint = {LOG_PAGES_MAX}"))?;
        Ok(Self { path, file: None, copying: None, started_at: 0 })
    }

    /// Starts or finishes a checkpoint if one is due; to be called between two transactions.
    pub(super) fn advance(&mut self, writer: &Connection) {
        if self.copying.as_ref().is_some_and(|thread| !thread.is_finished()) {
            return;
        }
        let is_prepared = self.copying.take().is_some();
        let Ok(log) = checkpoint(writer, "PRAGMA wal_checkpoint(NOOP)") else { return };
        if log.pages < DUE_PAGES || log.pages < PACED_DUE_PAGES && background::is_pacing() {
            self.started_at = 0;
        } else if is_prepared || log.rest() <= REST_PAGES_MAX {
            report(copy(writer).map(drop).map_err(Into::into));
        } else if log.pages.abs_diff(self.started_at) >= RETRY_PAGES {
            self.started_at = log.pages;
            report(self.start());
        }
    }

    /// Waits for the second thread, so that the writer's connection is the last one to close.
    pub(super) fn finish(&mut self) {
        drop(self.copying.take().map(JoinHandle::join));
    }

    fn start(&mut self) -> Result<(), Problem> {
        let file = match &self.file {
            Some(file) => Arc::clone(file),
            None => Arc::clone(self.file.insert(Arc::new(File::open(&self.path)?))),
        };
        let path = self.path.clone();
        let thread = std::thread::Builder::new().name("sqlite-checkpoint".to_owned());
        self.copying = Some(thread.spawn(move || {
            // A bulky tenant writes most of the pages, so their copy gives way, too.
            if background::has_bulky_tenant() {
                background::lower_thread();
            }
            report(copy_most(&path, &file));
        })?);
        Ok(())
    }
}

type Problem = Box<dyn std::error::Error>;

/// Copies the log until a small rest is left.
fn copy_most(path: &Path, file: &File) -> Result<(), Problem> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let connection = Connection::open_with_flags(path, flags)?;
    connection.execute_batch("PRAGMA synchronous = FULL")?;
    for _ in 0..PASSES_MAX {
        let log = copy(&connection)?;
        // SQLite syncs the file only after the log's last page, which would leave all of that work to the writer.
        file.sync_data()?;
        let is_held_up = log.rest() > 0;
        if is_held_up || checkpoint(&connection, "PRAGMA wal_checkpoint(NOOP)")?.rest() <= REST_PAGES_MAX {
            break;
        }
    }
    Ok(())
}

/// Copies the pages that no reader needs in the log; waits for no lock.
fn copy(connection: &Connection) -> rusqlite::Result<Log> {
    checkpoint(connection, "PRAGMA wal_checkpoint(PASSIVE)")
}

fn checkpoint(connection: &Connection, sql: &str) -> rusqlite::Result<Log> {
    // Both numbers are -1 while another checkpoint runs.
    let count = |number: i64| u64::try_from(number).unwrap_or_default();
    let mut statement = connection.prepare_cached(sql)?;
    statement.query_row((), |row| Ok(Log { pages: count(row.get(1)?), copied: count(row.get(2)?) }))
}

/// A full or failing disk is reported by the next commit, so this is no warning.
fn report(done: Result<(), Problem>) {
    if let Err(error) = done {
        tracing::debug!(component = "store", %error, "Checkpoint failed, its pages stay in the log");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_starts_again_below_the_limit_of_sqlite() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("test.db");
        let writer = Connection::open(&path).unwrap();
        writer.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE blobs (blob BLOB)").unwrap();
        let mut checkpoints = Checkpoints::take_over(&writer, path.clone()).unwrap();
        let mut pages_max = 0;
        for _ in 0..20 {
            writer.execute_batch("INSERT INTO blobs VALUES (zeroblob(2000000))").unwrap();
            pages_max = checkpoint(&writer, "PRAGMA wal_checkpoint(NOOP)").unwrap().pages.max(pages_max);
            checkpoints.advance(&writer);
            checkpoints.finish();
        }
        assert!((DUE_PAGES..DUE_PAGES + 600).contains(&pages_max), "{pages_max}");
        assert!(checkpoints.file.is_some(), "the writer copied everything itself");
        assert!(std::fs::metadata(&path).unwrap().len() >= 30_000_000);
    }
}
