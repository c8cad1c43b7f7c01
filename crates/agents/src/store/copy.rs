//! A copy of the store's file as it is at one moment, made while the store works.
//!
//! A read transaction sees the last write and none after it, and blocks no writer. Tables are copied one after the
//! other, in writes of a bounded size, so that a large file takes no more memory than a small one. This file refuses to
//! know what a record is.

use std::path::Path;

use redb::{
    Builder, Database, Key, Range, ReadOnlyTable, ReadTransaction, ReadableDatabase as _, ReadableTable as _,
    Table, TableDefinition, TableError, Value,
};

use super::code::CodeFolder;
use super::records::StoreFault;
use super::{CODE, FILE, tables};

/// Memory for pages of the copy.
pub(super) const CACHE_BYTES: usize = 16 << 20;

/// The approximate bytes of one write, and the bytes of a row beside its value.
const WRITE_BYTES: usize = 16 << 20;
const ROW_BYTES: usize = 64;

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
    let to = Builder::new().set_cache_size(CACHE_BYTES).create(path);
    let to = to.map_err(|error| fault(path, error))?;
    let copier = Copier { from, to, path, halted };
    tables::copy(&copier)?;
    copier.to.close().map_err(|error| fault(path, error))
}

/// Copies a store that no process has open into an empty folder. False if there is none.
pub(crate) fn archive_at_rest(dir: &Path, folder: &Path) -> Result<bool, StoreFault> {
    let path = dir.join(FILE);
    if !path.exists() {
        return Ok(false);
    }
    let database = tables::database(&path).map_err(|error| fault(&path, error))?;
    let from = database.begin_read().map_err(|error| fault(&path, error))?;
    let found = tables::format_of(&from).map_err(|error| fault(&path, error))?;
    if found > tables::FORMAT {
        return Err(StoreFault::Format { path, found, known: tables::FORMAT });
    }
    copy_file(&from, &folder.join(FILE), &|| None)?;
    CodeFolder::open(dir.join(CODE))?.copy(&folder.join(CODE))?;
    Ok(true)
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

fn fault(path: &Path, error: impl Into<redb::Error>) -> StoreFault {
    StoreFault::File { path: path.to_owned(), problem: error.into().to_string() }
}

impl Copier<'_> {
    /// Copies one table.
    pub(super) fn table<K: Key + 'static, V: Value + 'static>(
        &self,
        definition: TableDefinition<'static, K, V>,
    ) -> Result<(), StoreFault> {
        match self.rows(definition) {
            Ok(None) => Ok(()),
            Ok(Some(halt)) => Err(halt),
            Err(error) => Err(fault(self.path, error)),
        }
    }

    /// Copies a table's rows, or returns the reason why it ended early.
    fn rows<K: Key + 'static, V: Value + 'static>(
        &self,
        definition: TableDefinition<'static, K, V>,
    ) -> Result<Option<StoreFault>, redb::Error> {
        let Some(source) = present(self.from, definition)? else { return Ok(None) };
        let mut rows = source.iter()?;
        loop {
            if let Some(halt) = (self.halted)() {
                return Ok(Some(halt));
            }
            let transaction = self.to.begin_write()?;
            let is_done = {
                let mut table = transaction.open_table(definition)?;
                fill(&mut table, &mut rows)?
            };
            transaction.commit()?;
            if is_done {
                return Ok(None);
            }
        }
    }
}

/// Copies the next rows; true if there are no more.
fn fill<K: Key + 'static, V: Value + 'static>(
    table: &mut Table<'_, K, V>,
    rows: &mut Range<'_, K, V>,
) -> Result<bool, redb::Error> {
    let mut bytes = 0;
    while bytes < WRITE_BYTES {
        let Some(row) = rows.next() else { return Ok(true) };
        let (key, record) = row?;
        let value = record.value();
        bytes += ROW_BYTES + V::as_bytes(&value).as_ref().len();
        table.insert(key.value(), value)?;
    }
    Ok(false)
}
