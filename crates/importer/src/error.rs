//! Why an import stopped.
//!
//! A damaged row is not an error: it is named in the report, and the import continues with what does not depend on it.

use bowline_causation::ActionError;
use bowline_store::StoreError;

/// An import could not continue.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The source or the settings do not fit the command.
    #[error("{0}")]
    Usage(String),
    /// The source is unreachable, or a query failed.
    #[error("cannot read the source: {0}")]
    Source(String),
    /// The node did not start, or failed.
    #[error(transparent)]
    Node(Box<bowline_node::Error>),
    /// The node's store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Another part of the node failed.
    #[error("{0}")]
    Target(String),
}

impl From<bowline_node::Error> for ImportError {
    fn from(error: bowline_node::Error) -> Self {
        Self::Node(Box::new(error))
    }
}

impl From<sqlx::Error> for ImportError {
    fn from(error: sqlx::Error) -> Self {
        Self::Source(error.to_string())
    }
}

impl From<ActionError> for ImportError {
    fn from(error: ActionError) -> Self {
        Self::Target(format!("cannot write the record of the import: {error}"))
    }
}
