//! The error type for a node's startup and operation.

use bowline_runtime::{TaskError, TelemetryError};
use bowline_store::StoreError;
use bowline_subsystem::{KeyFileError, SubsystemError};

use crate::config::ConfigError;
use crate::data::DataFolderError;
use crate::store::StoreOpenError;

/// The node failed to start, or stopped with an error.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The settings are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data folder cannot be used.
    #[error(transparent)]
    Data(#[from] DataFolderError),
    /// The store was restored, and the node lacks the listed keys, with which the store was used.
    #[error("the store was used with keys that this node does not have: {}", .0.join(", "))]
    Identity(Vec<&'static str>),
    /// The store could not be opened.
    #[error(transparent)]
    Open(#[from] StoreOpenError),
    /// An operation on the open store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Metrics could not be set up.
    #[error(transparent)]
    Telemetry(#[from] TelemetryError),
    /// A listener failed.
    #[error(transparent)]
    Http(#[from] bowline_http::Error),
    /// The subsystems' ports do not match, which is a bug.
    #[error(transparent)]
    Port(bowline_causation::PortError),
    /// A long-running task ended unexpectedly.
    #[error(transparent)]
    Task(#[from] TaskError),
}

impl From<SubsystemError> for Error {
    fn from(error: SubsystemError) -> Self {
        match error {
            SubsystemError::Setting(problem) => ConfigError::Problems(vec![problem]).into(),
            SubsystemError::Key(KeyFileError { path, problem }) => {
                DataFolderError::Key { path, problem }.into()
            }
            SubsystemError::Listen(error) => error.into(),
            SubsystemError::Port(error) => Self::Port(error),
            SubsystemError::Store(error) => error.into(),
        }
    }
}
