//! The error of every administrative operation.
//!
//! It crosses the network unchanged, so a client gets the same code from whichever node it asks.

use std::io;

use bowline_cluster::{CallError, ClusterError, WorkloadError};
use bowline_http::ApiError;
use bowline_store::StoreError;
use bowline_types::Code;
use serde::{Deserialize, Serialize};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error(transparent)]
pub struct Error(#[from] ClusterError);

impl Error {
    pub(crate) fn invalid(problem: impl ToString) -> Self {
        Self(ClusterError::Invalid(problem.to_string()))
    }

    pub(crate) fn conflict(problem: impl ToString) -> Self {
        Self(ClusterError::Conflict(problem.to_string()))
    }

    /// A failure of storage or of another component.
    pub fn failed(problem: impl ToString) -> Self {
        Self(ClusterError::Failed(problem.to_string()))
    }
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        Self(match error {
            CallError::Unreachable(cause) => ClusterError::Unreachable(cause),
            CallError::OutcomeUnknown(cause) => ClusterError::OutcomeUnknown(cause),
            CallError::Failed(cause) => ClusterError::Failed(cause),
        })
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::failed(error)
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::failed(error)
    }
}

impl From<WorkloadError> for Error {
    fn from(error: WorkloadError) -> Self {
        Self::conflict(error)
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Self {
        tracing::warn!(component = "cluster", %error, "Store operation failed");
        Self::failed("the database failed; see the node's log")
    }
}

impl From<Error> for ApiError {
    fn from(Error(error): Error) -> Self {
        let (code, reason, fix) = match error {
            ClusterError::NoQuorum => (Code::ServiceUnavailable, "no_quorum", "use a node in the majority"),
            ClusterError::OutcomeUnknown(_) => {
                (Code::OutcomeUnknown, "outcome_unknown", "repeat the request")
            }
            ClusterError::UnknownNode(_) => (Code::ResourceNotFound, "unknown_node", "check the node's name"),
            ClusterError::Unreachable(_) => {
                (Code::ServiceUnavailable, "unreachable", "check that the node runs and is reachable")
            }
            ClusterError::Refused(_) | ClusterError::Conflict(_) => {
                (Code::AgentStateConflict, "cluster_conflict", "check `cluster status` and `cluster members`")
            }
            ClusterError::Invalid(_) => (Code::InvalidFieldValue, "invalid", "correct the request"),
            ClusterError::Failed(_) => (Code::InternalError, "failed", "see the node's log"),
        };
        Self::new(code, error.to_string()).with_details(serde_json::json!({ "reason": reason, "fix": fix }))
    }
}
