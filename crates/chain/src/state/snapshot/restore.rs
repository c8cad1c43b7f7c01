//! Restores the state from a snapshot, and audits the whole state against its header.
//!
//! Both rebuild the tree from all entries. A restore is one commit, so a fault leaves the former state. The
//! history up to the snapshot's block stays if it has the same header there, so a rollback keeps earlier
//! blocks. Entries whose root differs from the header's are refused.

use bowline_ves::Hash;
use redb::{ReadableTable, ReadableTableMetadata, TableError, WriteTransaction};

use super::leaves::Leaves;
use super::{Manifest, SnapshotError, Snapshots, chunks, damaged};
use crate::model::Height;
use crate::state::history::History;
use crate::state::store::write_pages;
use crate::state::tables::{
    BLOCKS, ENTRIES, INDEX, META, META_INDEX_BYTES, META_RECEIPT_BYTES, PAGES, RECEIPTS, TRANSACTIONS,
};
use crate::state::{State, StateError, tree};

/// The outcome of an examination of the whole state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateAudit {
    /// The state's last block.
    pub height: Height,
    /// The number of entries.
    pub entries: u64,
    /// The root that the header has.
    pub expected: Hash,
    /// The root of the entries.
    pub computed: Hash,
    /// Pages of the tree that differ from those that the entries give, missing and surplus ones included.
    pub faulty_pages: u64,
}

impl StateAudit {
    /// Whether entries, tree and header fit together.
    pub fn is_sound(&self) -> bool {
        self.expected == self.computed && self.faulty_pages == 0
    }
}

impl State {
    /// Replaces the state by the snapshot of a block. The next block to commit is the one after it.
    ///
    /// # Errors
    /// A file of the snapshot is damaged, which the error names, or the entries have another root than the header. The state is as before
    /// then.
    pub fn restore(&self, snapshots: &Snapshots, height: Height) -> Result<Manifest, SnapshotError> {
        let manifest = snapshots.manifest(height)?;
        let mut engine = self.writer();
        let restored = engine.write(|transaction| -> Result<(), SnapshotError> {
            let of_state = |problem: TableError| SnapshotError::State(problem.into());
            transaction.delete_table(ENTRIES).map_err(of_state)?;
            transaction.delete_table(PAGES).map_err(of_state)?;
            let mut leaves = Leaves::new(self.dir());
            let mut entries = transaction.open_table(ENTRIES).map_err(of_state)?;
            let (mut last, mut count) = (None, 0);
            for index in 0..manifest.chunks.len() {
                let chunk = snapshots.chunk(&manifest, index)?;
                chunks::entries(index, &chunk, &mut last, |key, value| {
                    entries.insert(key, value).map_err(StateError::from)?;
                    count += 1;
                    Ok(leaves.push(key, value)?)
                })?;
            }
            drop(entries);
            if count != manifest.entries {
                let problem = format!("it declares {} entries, but {count} were found", manifest.entries);
                return Err(damaged(super::MANIFEST, problem));
            }
            let computed = tree::build(|first| leaves.take(first), |pages| write_pages(transaction, &pages))?;
            let header = manifest.header.header.state_root;
            if computed != header {
                return Err(StateError::RootDiffers { header, computed }.into());
            }
            Ok(go_back(transaction, &manifest)?)
        });
        if let Err(SnapshotError::State(problem)) = &restored {
            drop(self.noted::<()>(Err(problem.clone())));
        }
        restored?;
        self.noted(self.publish(&engine))?;
        Ok(manifest)
    }

    /// Reads the whole state and holds it against the last header. It costs a minute for some ten million entries, and stops nothing.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn audit(&self) -> Result<StateAudit, StateError> {
        let view = self.view();
        let mut leaves = Leaves::new(self.dir());
        for entry in view.tables().entries.iter()? {
            let (key, value) = entry?;
            leaves.push(key.value(), value.value())?;
        }
        let entries = view.entries()?;
        let (mut pages_count, mut faulty_pages) = (0, 0);
        let computed = tree::build(
            |first| leaves.take(first),
            |pages| {
                for (path, page) in pages {
                    let is_same = match view.tables().pages.get(path.as_slice())? {
                        Some(kept) => Some(kept.value()) == page.as_deref(),
                        // Before genesis there is no root's page.
                        None => entries == 0,
                    };
                    pages_count += 1;
                    faulty_pages += u64::from(!is_same);
                }
                Ok(())
            },
        )?;
        faulty_pages += view.tables().pages.len()?.saturating_sub(pages_count);
        Ok(StateAudit { height: view.height(), entries, expected: view.root(), computed, faulty_pages })
    }
}

/// Makes the snapshot's block the last one.
fn go_back(transaction: &WriteTransaction, manifest: &Manifest) -> Result<(), StateError> {
    let mut history = History::open(transaction)?;
    if history.header(manifest.height)?.as_ref() == Some(&manifest.header) {
        return history.cut_after(manifest.height);
    }
    // Another branch, or a gap: the stored history may not belong to this chain.
    drop(history);
    transaction.delete_table(BLOCKS)?;
    transaction.delete_table(TRANSACTIONS)?;
    transaction.delete_table(RECEIPTS)?;
    transaction.delete_table(INDEX)?;
    let mut meta = transaction.open_table(META)?;
    for name in [META_RECEIPT_BYTES, META_INDEX_BYTES] {
        meta.remove(name)?;
    }
    drop(meta);
    History::open(transaction)?.add_header(manifest.header.clone(), None)
}
