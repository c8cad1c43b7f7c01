//! The chain's state: the data of accounts and contracts, with one root per block and proofs.
//!
//! The line is the truth and this is a projection of it, in a file of its own below `data/chain`: it can be removed and made again by
//! executing the line, or restored from a snapshot. This module refuses to execute transactions and to write the line.

mod error;
mod history;
pub mod keys;
mod receipts;
mod snapshot;
mod store;
mod tables;
mod tree;
mod view;

use std::collections::BTreeMap;
use std::sync::Arc;

use bowline_ves::Hash;

pub use bowline_records::chain::{ProofError, StateProof};
pub use error::StateError;
pub use receipts::{RECEIPT_PAGE_MAX, ReceiptPage, ReceiptPosition, ReceiptQuery, StateFigures};
pub use snapshot::{Chunk, Incoming, Manifest, SnapshotError, Snapshots, StateAudit};
pub use store::{State, StateSettings};
pub use view::View;

/// The name of an entry, as [`keys`] makes it.
pub type Key = Vec<u8>;

/// A key with its value.
pub(crate) type Entry = (Key, Arc<[u8]>);

/// New values by key; none removes an entry.
pub type Writes = BTreeMap<Key, Option<Arc<[u8]>>>;

/// A block's events on the line: the numbers of the first and the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LinePlace {
    /// The first event's sequence number.
    pub first: u64,
    /// The last event's.
    pub last: u64,
}

/// Changes that are computed and not written: a root, and the tree's pages that lead to it.
#[derive(Debug)]
pub struct Pending {
    /// The last block of the state that they were computed for.
    base: Option<Hash>,
    root: Hash,
    pages: tree::ChangedPages,
    writes: Writes,
}

impl Pending {
    /// The state's root after the changes.
    pub fn root(&self) -> Hash {
        self.root
    }
}
