//! Why a request to the network failed.

use crate::status::Status;

/// A request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// No endpoint gave a usable answer. The network may still execute the transaction.
    #[error("no network endpoint responded: {causes}")]
    Unavailable {
        /// Each endpoint with its cause.
        causes: String,
        /// Milliseconds until an endpoint's breaker lets a call pass, if all of them are open.
        retry_ms: Option<u64>,
    },
    /// The network refused the request.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// The network's refusal of a request or a transaction.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the network rejected the request: {message} ({status})")]
pub struct Refusal {
    /// The kind of refusal; callers branch on this.
    pub status: Status,
    /// The network's message, truncated.
    pub message: String,
}
