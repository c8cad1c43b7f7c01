//! Why a node did not start, or ended badly.

use bowline_part::{KeyFileError, PartError};
use bowline_runtime::{TaskError, TelemetryError};
use bowline_store::StoreError;

use crate::config::ConfigError;
use crate::data::DataError;
use crate::store::StoreOpenError;

/// The node could not start, or ended badly.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The settings.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data folder.
    #[error(transparent)]
    Data(#[from] DataError),
    /// The store was restored, and the node lacks these keys of it.
    #[error("the store was used with keys that this node does not have: {}", .0.join(", "))]
    Identity(Vec<&'static str>),
    /// The store, when it was opened.
    #[error(transparent)]
    Open(#[from] StoreOpenError),
    /// The store, later.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Metrics.
    #[error(transparent)]
    Telemetry(#[from] TelemetryError),
    /// A listener.
    #[error(transparent)]
    Http(#[from] bowline_http::Error),
    /// The parts do not fit together, which is a defect.
    #[error(transparent)]
    Port(bowline_causation::PortError),
    /// A task that must not end ended.
    #[error(transparent)]
    Task(#[from] TaskError),
}

impl From<PartError> for Error {
    fn from(error: PartError) -> Self {
        match error {
            PartError::Setting(problem) => ConfigError::Problems(vec![problem]).into(),
            PartError::Key(KeyFileError { path, problem }) => DataError::Key { path, problem }.into(),
            PartError::Listen(error) => error.into(),
            PartError::Port(error) => Self::Port(error),
        }
    }
}
