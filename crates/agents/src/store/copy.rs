//! A copy of the store's file as it is at one moment, made while the store works.
//!
//! A read transaction sees the last write and none after it, and blocks no writer. Tables are copied one after the
//! other, in writes of a bounded size, so that a large file takes no more memory than a small one. This file refuses to
//! know what a record is.

use std::path::Path;

use bowline_durable::{Integrity, copy_table};
use redb::{
    Builder, Database, Key, ReadOnlyTable, ReadTransaction, ReadableDatabase as _, TableDefinition,
    TableError, Value,
};

use super::code::{CODE, CodeFolder};
use super::records::StoreFault;
use super::tables::{self, CLUSTER, FILE, META, PLACEMENTS, REPLICA, TableVisitor, UNSYNCED_MARKER};

/// Memory for pages of the copy.
pub(super) const CACHE_BYTES: usize = 16 << 20;

/// A copy that is being made.
pub(super) struct Copier<'c> {
    from: &'c ReadTransaction,
    to: Database,
    path: &'c Path,
    halted: &'c dyn Fn() -> Option<StoreFault>,
}

/// Copies the tables that a transaction sees into a new file. It ends early if `halted` returns a reason.
pub(super) fn copy_file(
    from: &ReadTransaction,
    path: &Path,
    halted: &dyn Fn() -> Option<StoreFault>,
) -> Result<(), StoreFault> {
    let mut copier = Copier::create(from, path, halted)?;
    tables::visit_all(&mut copier)?;
    copier.finish()
}

/// Copies a store that no process has open into an empty folder. False if there is none.
pub(crate) fn archive_at_rest(dir: &Path, folder: &Path) -> Result<bool, StoreFault> {
    let path = dir.join(FILE);
    if !path.try_exists().map_err(|error| fault(&path, error))? {
        return Ok(false);
    }
    // A byte copy keeps the page checksums, so that the check of the copy finds damage of the original.
    std::fs::copy(&path, folder.join(FILE)).map_err(|error| fault(&path, error))?;
    match detach(&folder.join(FILE)) {
        Ok(true) if dir.join(UNSYNCED_MARKER).exists() => {
            let problem = "this cluster member did not stop cleanly, and its latest writes are only in its log; start it, or back up another member";
            return Err(StoreFault::File { path, problem: problem.to_owned() });
        }
        Ok(_) => {}
        // The check of the copy rejects it, and describes the damage.
        Err(error) => {
            tracing::warn!(component = "agents", %error, "The copy of the agents' store cannot be opened")
        }
    }
    CodeFolder::open(dir.join(CODE))?.copy(&folder.join(CODE))?;
    Ok(true)
}

/// Turns a copy of a member's file into an unclustered store. Returns false for any other store, which stays as it is.
pub(super) fn detach(path: &Path) -> Result<bool, redb::Error> {
    // Writing to damaged pages would give them valid checksums.
    let database = bowline_durable::open(path, CACHE_BYTES, Integrity::Verify)?;
    let is_replica = tables::format_of(&database.begin_read()?)? == tables::REPLICA_FORMAT;
    if is_replica {
        let transaction = database.begin_write()?;
        transaction.delete_table(CLUSTER)?;
        transaction.delete_table(REPLICA)?;
        transaction.delete_table(PLACEMENTS)?;
        transaction.open_table(META)?.insert("format", tables::FORMAT)?;
        transaction.commit()?;
    }
    database.close()?;
    Ok(is_replica)
}

/// A table, if the file has it: a former build may not have known it.
pub(super) fn present<K: Key + 'static, V: Value + 'static>(
    from: &ReadTransaction,
    definition: TableDefinition<'static, K, V>,
) -> Result<Option<ReadOnlyTable<K, V>>, redb::Error> {
    match from.open_table(definition) {
        Ok(table) => Ok(Some(table)),
        Err(TableError::TableDoesNotExist(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn fault(path: &Path, error: impl Into<redb::Error>) -> StoreFault {
    StoreFault::File { path: path.to_owned(), problem: error.into().to_string() }
}

impl<'c> Copier<'c> {
    pub(super) fn create(
        from: &'c ReadTransaction,
        path: &'c Path,
        halted: &'c dyn Fn() -> Option<StoreFault>,
    ) -> Result<Self, StoreFault> {
        let to = Builder::new().set_cache_size(CACHE_BYTES).create(path);
        Ok(Self { from, to: to.map_err(|error| fault(path, error))?, path, halted })
    }

    pub(super) fn finish(self) -> Result<(), StoreFault> {
        self.to.close().map_err(|error| fault(self.path, error))
    }
}

impl TableVisitor for Copier<'_> {
    type Error = StoreFault;

    fn visit<K: Key + 'static, V: Value + 'static>(
        &mut self,
        definition: TableDefinition<'static, K, V>,
    ) -> Result<(), StoreFault> {
        let failed = |error| fault(self.path, error);
        let Some(source) = present(self.from, definition).map_err(failed)? else { return Ok(()) };
        match copy_table(&source, &self.to, definition, &|| (self.halted)().is_some()).map_err(failed)? {
            true => Ok(()),
            false => Err((self.halted)()
                .unwrap_or_else(|| StoreFault::Stuck("a write failed during the copy".to_owned()))),
        }
    }
}
