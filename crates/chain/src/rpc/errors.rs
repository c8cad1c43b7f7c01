//! The error of a call: one of the chain's error codes, and a message.
//!
//! JSON-RPC returns it unchanged; the REST routes translate the code. Internal details go to the log, and the
//! client learns only that the node failed.

use axum::http::StatusCode;
use bowline_http::ApiError;
use bowline_runtime::ErrorReasonCode;
use bowline_types::Code;
use serde::Serialize;
use serde::ser::{SerializeStruct as _, Serializer};
use serde_json::{Value, json};
use tokio::task::JoinError;

use crate::block_log::BlockLogError;
use crate::bridge;
use crate::execution::ExecutionFault;
use crate::model::{ChainCode, DecodeError, Failure, NameError};
use crate::pool::TransactionRejection;
use crate::state::StateError;

/// An error for a client, with its code.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct ChainRpcError {
    pub(crate) code: ChainCode,
    pub(crate) message: String,
    /// Machine-readable details, returned together with the code's name.
    details: Option<Box<Value>>,
}

impl ChainRpcError {
    pub(crate) fn new(code: ChainCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), details: None }
    }

    /// An error for parameters that are invalid for their method.
    pub(crate) fn invalid_params(message: impl Into<String>) -> Self {
        Self::new(ChainCode::InvalidParams, message)
    }

    /// An error with the code `NotFound`.
    pub(crate) fn not_found(message: impl Into<String>) -> Self {
        Self::new(ChainCode::NotFound, message)
    }

    /// The error for a transaction that will not be executed.
    pub(crate) fn dropped(code: ChainCode, dropped: crate::pool::TransactionDropReason) -> Self {
        Self::new(code, dropped.message)
            .with_detail("reason", dropped.reason)
            .with_detail("fix", "it was not executed; send a new transaction if it is still needed")
    }

    /// Adds a machine-readable detail.
    #[must_use]
    pub(crate) fn with_detail(mut self, name: &str, value: impl Into<Value>) -> Self {
        let mut details = self.details.take().map_or_else(|| json!({}), |details| *details);
        details[name] = value.into();
        self.details = Some(Box::new(details));
        self
    }

    /// Adds the reason, for a code that can have several.
    #[must_use]
    pub(crate) fn with_reason(self, reason: ErrorReasonCode) -> Self {
        self.with_detail("reason", reason.code())
    }

    /// The HTTP status of a response that consists only of this error.
    pub(crate) fn status(&self) -> StatusCode {
        StatusCode::from_u16(self.api_code().http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
    }

    /// The corresponding error code of the node's REST routes.
    fn api_code(&self) -> Code {
        match self.code {
            ChainCode::Parse | ChainCode::InvalidRequest => Code::InvalidRequestBody,
            ChainCode::NotFound | ChainCode::ContractNotFound => Code::ResourceNotFound,
            ChainCode::Unauthorized => Code::InvalidApiKey,
            ChainCode::Forbidden => Code::InsufficientPermissions,
            ChainCode::RateLimited => Code::RateLimitExceeded,
            ChainCode::MethodNotFound => Code::SubsystemDisabled,
            ChainCode::Unavailable | ChainCode::MempoolFull | ChainCode::State => Code::ServiceUnavailable,
            ChainCode::Internal => Code::InternalError,
            ChainCode::InvalidParams
            | ChainCode::Authority
            | ChainCode::Paused
            | ChainCode::Determinism
            | ChainCode::Credits
            | ChainCode::InvalidAddress
            | ChainCode::TransactionFailed
            | ChainCode::Gas
            | ChainCode::Nonce
            | ChainCode::Validation
            | ChainCode::Version
            | ChainCode::Migration
            | ChainCode::UpgradeNotAllowed
            | ChainCode::Namespace => Code::InvalidFieldValue,
        }
    }
}

/// Serializes as a JSON-RPC error object.
impl Serialize for ChainRpcError {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut data = self.details.as_deref().cloned().unwrap_or_else(|| json!({}));
        data["name"] = self.code.name().into();
        let mut error = serializer.serialize_struct("Error", 3)?;
        error.serialize_field("code", &self.code.number())?;
        error.serialize_field("message", &self.message)?;
        error.serialize_field("data", &data)?;
        error.end()
    }
}

impl From<ChainRpcError> for ApiError {
    fn from(rpc_error: ChainRpcError) -> Self {
        let refused = Self::new(rpc_error.api_code(), rpc_error.message);
        match rpc_error.details {
            Some(details) => refused.with_details(*details),
            None => refused,
        }
    }
}

impl From<Failure> for ChainRpcError {
    fn from(failure: Failure) -> Self {
        Self::new(failure.code, failure.message)
    }
}

impl From<TransactionRejection> for ChainRpcError {
    fn from(refused: TransactionRejection) -> Self {
        let rpc_error = Self::new(refused.code, refused.message);
        match refused.code {
            // A submission fails with this code only on a follower.
            ChainCode::MethodNotFound => rpc_error.with_reason(ErrorReasonCode::Follower),
            _ => rpc_error,
        }
    }
}

impl From<NameError> for ChainRpcError {
    fn from(error: NameError) -> Self {
        Self::new(ChainCode::InvalidAddress, error.to_string())
    }
}

impl From<DecodeError> for ChainRpcError {
    fn from(error: DecodeError) -> Self {
        Self::new(ChainCode::Validation, error.to_string())
    }
}

impl From<StateError> for ChainRpcError {
    fn from(error: StateError) -> Self {
        tracing::warn!(component = "api", %error, "Failed to read the chain's state");
        Self::new(ChainCode::State, "cannot read the chain's state; see the node's log")
    }
}

impl From<ExecutionFault> for ChainRpcError {
    fn from(fault: ExecutionFault) -> Self {
        match fault {
            ExecutionFault::State(error) => error.into(),
            ExecutionFault::Busy(_) | ExecutionFault::Compiling => {
                Self::new(ChainCode::Unavailable, fault.to_string())
            }
            ExecutionFault::Record(_)
            | ExecutionFault::Engine(_)
            | ExecutionFault::UnknownRules { .. }
            | ExecutionFault::Invalid { .. }
            | ExecutionFault::Threads(_) => {
                tracing::error!(component = "api", %fault, "The chain failed to serve a request");
                Self::new(ChainCode::Internal, "internal error; see the node's log")
            }
        }
    }
}

impl From<BlockLogError> for ChainRpcError {
    fn from(error: BlockLogError) -> Self {
        tracing::warn!(component = "api", %error, "Failed to read a block from the event log");
        Self::new(ChainCode::Unavailable, "cannot read the chain's blocks; see the node's log")
    }
}

impl From<bridge::BridgeStoreError> for ChainRpcError {
    fn from(error: bridge::BridgeStoreError) -> Self {
        tracing::warn!(component = "bridge", %error, "The bridge's records are unavailable");
        Self::new(ChainCode::Unavailable, "cannot read the bridge's records; see the node's log")
    }
}

impl From<JoinError> for ChainRpcError {
    fn from(error: JoinError) -> Self {
        tracing::error!(component = "api", %error, "A chain response was interrupted");
        Self::new(ChainCode::Internal, "internal error; see the node's log")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_serializes_with_code_number_and_name() {
        let rpc_error =
            ChainRpcError::new(ChainCode::MempoolFull, "the pool is full").with_detail("txHash", "ab");
        let error = json!({
            "code": -33_010, "message": "the pool is full", "data": { "name": "mempool_full", "txHash": "ab" },
        });
        assert_eq!(serde_json::to_value(&rpc_error).unwrap(), error);
        assert_eq!(rpc_error.status(), StatusCode::SERVICE_UNAVAILABLE);
    }

    #[test]
    fn internal_fault_details_are_hidden_from_clients() {
        let rpc_error = ChainRpcError::from(ExecutionFault::Engine("/secret/path".to_owned()));
        assert_eq!(rpc_error.code, ChainCode::Internal);
        assert!(!rpc_error.message.contains("secret"), "{rpc_error}");
    }
}
