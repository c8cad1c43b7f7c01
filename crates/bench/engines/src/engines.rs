//! The two engines behind one interface, each with the cache of a chain's state and otherwise as by default.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Result;
use fjall::{KeyspaceCreateOptions, PersistMode};
use redb::{Durability, ReadableDatabase as _, TableDefinition};

/// The default of `chain.state.cache_mib`.
const CACHE_BYTES: usize = 256 << 20;

/// The tables: entries, pages of the tree, places of transactions.
const NAMES: [&str; 3] = ["entries", "pages", "transactions"];

/// Keys with values, for each table.
pub(crate) type Rows = [BTreeMap<Vec<u8>, Vec<u8>>; NAMES.len()];

/// A key-value engine.
pub(crate) trait Engine: Sized {
    fn open(folder: &Path) -> Result<Self>;

    /// The number of these keys that are there.
    fn read(&self, rows: &Rows) -> Result<usize>;

    /// Writes all rows or none. If they are durable, so are all before them.
    fn commit(&self, rows: &Rows, is_durable: bool) -> Result<()>;
}

pub(crate) struct Redb(redb::Database);

fn table(name: &str) -> TableDefinition<'_, &'static [u8], &'static [u8]> {
    TableDefinition::new(name)
}

impl Engine for Redb {
    fn open(folder: &Path) -> Result<Self> {
        Ok(Self(redb::Builder::new().set_cache_size(CACHE_BYTES).create(folder.join("state.redb"))?))
    }

    fn read(&self, rows: &Rows) -> Result<usize> {
        let (view, mut found) = (self.0.begin_read()?, 0);
        for (name, rows) in NAMES.into_iter().zip(rows) {
            let table = view.open_table(table(name))?;
            for key in rows.keys() {
                found += usize::from(table.get(key.as_slice())?.is_some());
            }
        }
        Ok(found)
    }

    fn commit(&self, rows: &Rows, is_durable: bool) -> Result<()> {
        let mut transaction = self.0.begin_write()?;
        transaction.set_durability(if is_durable { Durability::Immediate } else { Durability::None })?;
        transaction.set_quick_repair(is_durable);
        for (name, rows) in NAMES.into_iter().zip(rows) {
            let mut table = transaction.open_table(table(name))?;
            for (key, value) in rows {
                table.insert(key.as_slice(), value.as_slice())?;
            }
        }
        Ok(transaction.commit()?)
    }
}

pub(crate) struct Fjall {
    tables: Vec<fjall::Keyspace>,
    database: fjall::Database,
}

impl Engine for Fjall {
    fn open(folder: &Path) -> Result<Self> {
        let database = fjall::Database::builder(folder).cache_size(CACHE_BYTES as u64).open()?;
        let tables = NAMES.iter().map(|name| database.keyspace(name, KeyspaceCreateOptions::default));
        Ok(Self { tables: tables.collect::<Result<_, _>>()?, database })
    }

    fn read(&self, rows: &Rows) -> Result<usize> {
        let mut found = 0;
        for (table, rows) in self.tables.iter().zip(rows) {
            for key in rows.keys() {
                found += usize::from(table.get(key)?.is_some());
            }
        }
        Ok(found)
    }

    fn commit(&self, rows: &Rows, is_durable: bool) -> Result<()> {
        let mut batch = self.database.batch().durability(is_durable.then_some(PersistMode::SyncData));
        for (table, rows) in self.tables.iter().zip(rows) {
            for (key, value) in rows {
                batch.insert(table, key.as_slice(), value.as_slice());
            }
        }
        Ok(batch.commit()?)
    }
}
