//! The errors of the JSON-RPC interface, with the original sidecar's codes.
//!
//! The code says what failed, and the data says why. HTTP-level errors are not handled here.

use casper_binary_port::ErrorCode;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::port::BinaryPortError;

/// The maximum number of characters in an error's reason. The reason may echo the caller's input, which can
/// be megabytes long.
const REASON_CHARS_MAX: usize = 1_000;

/// An error code. Those from -32600 down are defined by JSON-RPC, and those starting at -32000 by the
/// sidecar.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(i32)]
pub(super) enum SidecarRpcErrorCode {
    Parse = -32_700,
    InvalidRequest = -32_600,
    MethodNotFound = -32_601,
    InvalidParams = -32_602,
    Internal = -32_603,
    NoSuchDeploy = -32_000,
    NoSuchBlock = -32_001,
    FailedToParseQueryKey = -32_002,
    QueryFailed = -32_003,
    QueryFailedToExecute = -32_004,
    FailedToParseGetBalanceURef = -32_005,
    InvalidDeploy = -32_008,
    NoSuchAccount = -32_009,
    FailedToGetDictionaryURef = -32_010,
    NoSuchStateRoot = -32_012,
    NoSuchTransaction = -32_014,
    VariantMismatch = -32_015,
    InvalidTransaction = -32_016,
    NodeRequestFailed = -32_018,
    FunctionIsDisabled = -32_019,
    NoSuchAddressableEntity = -32_020,
    AccountMigratedToEntity = -32_021,
    NoRewardsFound = -32_022,
    SwitchBlockNotFound = -32_023,
    SwitchBlockParentNotFound = -32_024,
    UnsupportedRewardsV1Request = -32_025,
    PurseNotFound = -32_026,
}

impl SidecarRpcErrorCode {
    const fn message(self) -> &'static str {
        match self {
            Self::Parse => "Parse error",
            Self::InvalidRequest => "Invalid Request",
            Self::MethodNotFound => "Method not found",
            Self::InvalidParams => "Invalid params",
            Self::Internal => "Internal error",
            Self::NoSuchDeploy => "No such deploy",
            Self::NoSuchBlock => "No such block",
            Self::FailedToParseQueryKey => "Failed to parse query key",
            Self::QueryFailed => "Query failed",
            Self::QueryFailedToExecute => "Query failed to execute",
            Self::FailedToParseGetBalanceURef => "Failed to parse the purse's URef",
            Self::InvalidDeploy => "Invalid deploy",
            Self::NoSuchAccount => "No such account",
            Self::FailedToGetDictionaryURef => "Failed to get the dictionary's URef",
            Self::NoSuchStateRoot => "No such state root",
            Self::NoSuchTransaction => "No such transaction",
            Self::VariantMismatch => "Variant mismatch",
            Self::InvalidTransaction => "Invalid transaction",
            Self::NodeRequestFailed => "Node request failed",
            Self::FunctionIsDisabled => "Function is disabled",
            Self::NoSuchAddressableEntity => "No such addressable entity",
            Self::AccountMigratedToEntity => "Account migrated to an addressable entity",
            Self::NoRewardsFound => "No rewards found",
            Self::SwitchBlockNotFound => "Switch block not found",
            Self::SwitchBlockParentNotFound => "Switch block's parent not found",
            Self::UnsupportedRewardsV1Request => "Rewards of protocol 1.x are not served",
            Self::PurseNotFound => "Purse not found",
        }
    }
}

impl Serialize for SidecarRpcErrorCode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_i32(*self as i32)
    }
}

/// The error of a call.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(super) struct RpcCallError {
    pub(super) code: SidecarRpcErrorCode,
    message: &'static str,
    /// The reason: a string, or an object for a missing block or an undecodable response.
    data: Value,
    /// Whether no node responded.
    #[serde(skip)]
    pub(super) is_away: bool,
    /// Whether a node responded with a value that this version cannot decode.
    #[serde(skip)]
    pub(super) is_undecodable: bool,
}

impl RpcCallError {
    pub(super) fn new(code: SidecarRpcErrorCode, data: impl Into<Value>) -> Self {
        let data: Value = data.into();
        let data = match data {
            Value::String(reason) => Value::String(bowline_types::abbreviate(&reason, REASON_CHARS_MAX)),
            data => data,
        };
        Self { code, message: code.message(), data, is_away: false, is_undecodable: false }
    }

    /// Converts a port error, using `code_mapping` to map the node's error codes whose meaning depends on
    /// the method.
    pub(super) fn from_port_error(
        error: BinaryPortError,
        code_mapping: &[(ErrorCode, SidecarRpcErrorCode)],
    ) -> Self {
        let known = |refused: u16| {
            code_mapping.iter().find(|(node, _)| *node as u16 == refused).map(|(_, code)| *code)
        };
        match &error {
            BinaryPortError::Refused(refused) => match known(*refused) {
                Some(code) => Self::new(code, error.to_string()),
                None => error.into(),
            },
            _ => error.into(),
        }
    }
}

impl From<BinaryPortError> for RpcCallError {
    fn from(error: BinaryPortError) -> Self {
        let code = match &error {
            BinaryPortError::Refused(code) => match ErrorCode::try_from(*code) {
                Ok(ErrorCode::FunctionDisabled) => SidecarRpcErrorCode::FunctionIsDisabled,
                Ok(ErrorCode::NotFound) => SidecarRpcErrorCode::QueryFailed,
                Ok(ErrorCode::RootNotFound) => SidecarRpcErrorCode::NoSuchStateRoot,
                Ok(ErrorCode::FailedQuery) => SidecarRpcErrorCode::QueryFailedToExecute,
                Ok(ErrorCode::DictionaryURefNotFound) => SidecarRpcErrorCode::FailedToGetDictionaryURef,
                Ok(ErrorCode::PurseNotFound) => SidecarRpcErrorCode::PurseNotFound,
                Ok(ErrorCode::SwitchBlockNotFound) => SidecarRpcErrorCode::SwitchBlockNotFound,
                Ok(ErrorCode::SwitchBlockParentNotFound) => SidecarRpcErrorCode::SwitchBlockParentNotFound,
                Ok(ErrorCode::UnsupportedRewardsV1Request) => {
                    SidecarRpcErrorCode::UnsupportedRewardsV1Request
                }
                _ => SidecarRpcErrorCode::NodeRequestFailed,
            },
            BinaryPortError::Undecodable { response_type, payload, .. } => {
                let data = json!({ "message": error.to_string(), "response_type": response_type, "payload": payload });
                return Self {
                    is_undecodable: true,
                    ..Self::new(SidecarRpcErrorCode::NodeRequestFailed, data)
                };
            }
            BinaryPortError::Request(_) => SidecarRpcErrorCode::InvalidParams,
            BinaryPortError::Unreachable { .. }
            | BinaryPortError::Lost { .. }
            | BinaryPortError::Unreadable(_) => SidecarRpcErrorCode::NodeRequestFailed,
        };
        Self {
            is_away: matches!(error, BinaryPortError::Unreachable { .. }),
            ..Self::new(code, error.to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_error_reason_is_truncated() {
        let error_data = |reason: &str| RpcCallError::new(SidecarRpcErrorCode::MethodNotFound, reason).data;
        assert_eq!(error_data("ä is no method"), "ä is no method");
        assert_eq!(error_data(&"ä".repeat(1 << 20)), "ä".repeat(REASON_CHARS_MAX) + "…");
    }
}
