//! The errors of the cluster.
//!
//! Each variant says whether the operation may have taken effect. Errors cross the network, so new variants go last.

use std::io;

use serde::{Deserialize, Serialize};

/// Why a member could not start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The settings are invalid or contradict the folder.
    #[error("invalid cluster settings: {0}")]
    Settings(String),
    /// The certificates or the key are unusable.
    #[error("{0}")]
    Tls(String),
    /// The port is unavailable.
    #[error("cannot listen for cluster peers on {0}: {1}")]
    Bind(std::net::SocketAddr, io::Error),
    /// The state does not belong to the member's log. See [`crate::reset_member`].
    #[error(
        "the agents' store does not belong to this member's log, as after a restore; run `cluster start --verify` to found a new cluster from it"
    )]
    RestoredState,
    /// The stored state belongs to a cluster member, but that member's identity file is missing.
    #[error(
        "the agents' store belongs to a cluster, but the member's identity is missing; run `cluster remove --force` for this node, then join with an empty data folder"
    )]
    MissingIdentity,
    /// The disk failed.
    #[error("cannot open the cluster's files: {0}")]
    Storage(#[from] io::Error),
    /// Bootstrapping or joining a cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
}

/// Why a cluster operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ClusterError {
    /// This node cannot reach a majority. Nothing changed.
    #[error("this node cannot reach a majority of the cluster; see `cluster status`")]
    NoQuorum,
    /// The operation may still take effect.
    #[error("the outcome is unknown: {0}")]
    OutcomeUnknown(String),
    /// No member has this name.
    #[error("the cluster has no member named `{0}`; see `cluster members`")]
    UnknownNode(String),
    /// The node could not be reached, so the request was not executed.
    #[error("{0}")]
    Unreachable(String),
    /// A node was not admitted. Nothing changed.
    #[error(transparent)]
    Refused(#[from] AdmissionRejection),
    /// The cluster's state does not allow the operation. Nothing changed.
    #[error("{0}")]
    Conflict(String),
    /// The parameters are invalid. Nothing changed.
    #[error("{0}")]
    Invalid(String),
    /// Storage, consensus or a handler failed.
    #[error("{0}")]
    Failed(String),
}

/// Why a call to another node failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The call was not executed.
    #[error("{0}")]
    Unreachable(String),
    /// The call may have been executed.
    #[error("the outcome is unknown: {0}")]
    OutcomeUnknown(String),
    /// The handler returned an error.
    #[error("{0}")]
    Failed(String),
}

/// A rejected connection or join.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct AdmissionRejection {
    /// The stable code.
    pub reason: AdmissionRejectionReason,
    /// The cause and the next step.
    pub message: String,
}

/// The stable code of a [`AdmissionRejection`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AdmissionRejectionReason {
    /// The peer has another storage level.
    Version,
    /// A certificate is not a node certificate from a trusted authority.
    UntrustedCertificate,
    /// A certificate has expired or is not valid yet.
    ExpiredCertificate,
    /// Another node listens at the address.
    WrongNode,
    /// A running member has the same name.
    DuplicateName,
    /// The peer is a member of another cluster.
    OtherCluster,
    /// A member came back without its data.
    WipedMember,
    /// The member was removed.
    Removed,
    /// The joining node has agents of its own.
    NotEmpty,
    /// A frame is oversized or malformed.
    MalformedFrame,
}

impl AdmissionRejectionReason {
    pub(crate) fn into_error(self, message: impl Into<String>) -> ClusterError {
        AdmissionRejection { reason: self, message: message.into() }.into()
    }
}

impl ClusterError {
    pub(crate) fn failed(error: impl ToString) -> Self {
        Self::Failed(error.to_string())
    }

    pub(crate) fn unexpected_response() -> Self {
        Self::OutcomeUnknown("the peer sent an unexpected response".to_owned())
    }

    pub(crate) fn is_removal(&self) -> bool {
        matches!(self, Self::Refused(AdmissionRejection { reason: AdmissionRejectionReason::Removed, .. }))
    }

    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Self::NoQuorum | Self::OutcomeUnknown(_) | Self::Unreachable(_))
    }
}

impl From<ClusterError> for CallError {
    fn from(error: ClusterError) -> Self {
        match error {
            ClusterError::OutcomeUnknown(cause) => Self::OutcomeUnknown(cause),
            ClusterError::Failed(cause) => Self::Failed(cause),
            ClusterError::NoQuorum
            | ClusterError::UnknownNode(_)
            | ClusterError::Unreachable(_)
            | ClusterError::Refused(_)
            | ClusterError::Conflict(_)
            | ClusterError::Invalid(_) => Self::Unreachable(error.to_string()),
        }
    }
}
