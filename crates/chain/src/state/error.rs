//! The state's errors, each with a message for operators and a variant for callers.
//!
//! The storage engine's own error types are not exposed; each case that a caller must distinguish is a
//! variant.

use bowline_ves::Hash;

use crate::model::{DecodeError, Height};

/// An error from a state operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// The file or its disk failed. After a failed write, the state accepts no more writes until it is
    /// reopened; earlier commits are kept.
    #[error("the chain's state can't be read or written: {0}")]
    Storage(String),
    /// The file is corrupt.
    #[error(
        "the chain's state is damaged: {0}; restore a snapshot, or remove the state file to rebuild it from the event log"
    )]
    Damaged(String),
    /// Another process has the file open.
    #[error("another process has the chain's state open")]
    Locked,
    /// A newer build wrote the file.
    #[error("the chain's state has format {found}, but this build supports {known}; upgrade bowline")]
    Format {
        /// The file's format version.
        found: u64,
        /// The newest format version that this build supports.
        known: u64,
    },
    /// A key or a value is longer than its limit.
    #[error("a state entry is {found} bytes; the limit is {max}")]
    TooLarge {
        /// The size of the key or the value, in bytes.
        found: usize,
        /// The limit.
        max: usize,
    },
    /// The block does not follow the state's last one, or its changes were computed for another state.
    #[error("block {found} does not follow the state, which is at block {at}")]
    OutOfOrder {
        /// The block's height.
        found: Height,
        /// The state's height.
        at: Height,
    },
    /// The number of receipts does not match the block's transactions.
    #[error("the block has {expected} transactions but {found} receipts")]
    Receipts {
        /// The number of receipts given.
        found: usize,
        /// The number of transactions in the block.
        expected: usize,
    },
    /// The header's state root differs from the one that the changes produce.
    #[error("the header's state root is {header}, but the computed root is {computed}")]
    RootDiffers {
        /// The root in the header.
        header: Hash,
        /// The computed root.
        computed: Hash,
    },
}

impl StateError {
    pub(super) fn damaged(what: &str, problem: DecodeError) -> Self {
        Self::Damaged(format!("{what}: {problem}"))
    }
}

impl From<redb::Error> for StateError {
    fn from(error: redb::Error) -> Self {
        match error {
            redb::Error::Corrupted(problem) => Self::Damaged(problem),
            redb::Error::DatabaseAlreadyOpen => Self::Locked,
            other if bowline_durable::is_corruption(&other) => Self::Damaged(other.to_string()),
            other => Self::Storage(other.to_string()),
        }
    }
}

/// Implements `From` for the storage engine's error types, which differ for each operation.
macro_rules! from_engine {
    ($($name:ident),+) => {
        $(impl From<redb::$name> for StateError {
            fn from(error: redb::$name) -> Self {
                redb::Error::from(error).into()
            }
        })+
    };
}

from_engine!(CommitError, DatabaseError, SetDurabilityError, StorageError, TableError, TransactionError);
