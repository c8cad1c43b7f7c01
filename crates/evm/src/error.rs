//! Why a call failed, one variant for each case that callers tell apart.

use alloy_primitives::Bytes;

use crate::refusals::is_no_method;

/// A call failed without a known effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RpcError {
    /// The endpoints that answer are of another chain.
    #[error("the endpoint's chain is {found}, not {expected}")]
    OtherChain {
        /// The configured chain.
        expected: u64,
        /// The endpoint's chain.
        found: u64,
    },
    /// No endpoint answered.
    #[error("no endpoint of the chain responds: {causes}")]
    Away {
        /// Each endpoint with its cause.
        causes: String,
        /// Milliseconds until an endpoint's breaker lets a call pass, if all of them are open.
        retry_ms: Option<u64>,
    },
    /// An endpoint refused the call.
    #[error("{endpoint} rejected the request: {message} (code {code})")]
    Refused {
        /// The endpoint.
        endpoint: String,
        /// The JSON-RPC code.
        code: i64,
        /// Its message.
        message: String,
        /// The contract's revert data, if a revert is the reason.
        revert: Option<Bytes>,
    },
    /// The answer or the range of blocks is too large: the caller must ask for less at once.
    #[error("the result from {endpoint} is too large: {message}")]
    TooWide {
        /// The endpoint.
        endpoint: String,
        /// The endpoint's message, or ours.
        message: String,
    },
}

impl RpcError {
    /// Whether the endpoint refused because it does not have the method.
    pub fn lacks_method(&self) -> bool {
        matches!(self, Self::Refused { code, message, .. } if is_no_method(*code, message))
    }
}
