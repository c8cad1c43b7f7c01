//! Errors that terminate the event log's tasks.

use bowline_store::StoreError;

/// A permanent failure of one of the event log's tasks.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The store failed permanently; a retry does not help.
    #[error(transparent)]
    Store(#[from] StoreError),
}
