//! The state's errors: a message for operators and a variant for programs.
//!
//! The engine's own error types are not exposed; each case that a caller must tell apart is a variant.

use bowline_ves::Hash;

use crate::model::{DecodeError, Height};

/// A failed call of the state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StateError {
    /// The file or its disk failed. After a failed write the state takes no further one until it is opened again; what was committed
    /// before is kept.
    #[error("the chain's state can't be read or written: {0}")]
    Storage(String),
    /// Bytes of the file are not what was written.
    #[error(
        "the chain's state is damaged: {0}; restore a snapshot, or remove the state file to rebuild it from the line"
    )]
    Damaged(String),
    /// Another process has the file open.
    #[error("another process has the chain's state open")]
    Locked,
    /// A newer build wrote the file.
    #[error("the chain's state has format {found}, but this build supports {known}; upgrade bowline")]
    Format {
        /// The format's number in the file.
        found: u64,
        /// The newest number of this build.
        known: u64,
    },
    /// A key or a value is longer than its limit.
    #[error("a state entry is {found} bytes; the limit is {max}")]
    TooLarge {
        /// Bytes of the key or of the value.
        found: usize,
        /// The limit.
        max: usize,
    },
    /// The block does not follow the state's last one, or its changes were made for another state.
    #[error("block {found} does not follow the state, which is at block {at}")]
    OutOfOrder {
        /// The block's height.
        found: Height,
        /// The state's height.
        at: Height,
    },
    /// The receipts are not those of the block's transactions.
    #[error("the block has {expected} transactions but {found} receipts")]
    Receipts {
        /// Receipts that were given.
        found: usize,
        /// Transactions of the block.
        expected: usize,
    },
    /// The header names another root than the changes lead to.
    #[error("the header's state root is {header}, but the computed root is {computed}")]
    RootDiffers {
        /// The header's.
        header: Hash,
        /// The computed one.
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
            other if bowline_durable::is_damage(&other) => Self::Damaged(other.to_string()),
            other => Self::Storage(other.to_string()),
        }
    }
}

/// Each call of the engine has an error type of its own.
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
