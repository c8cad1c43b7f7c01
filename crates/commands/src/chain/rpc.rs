//! The client for the chain's JSON-RPC API, either at the node's main address with the user's credential, or
//! at the chain's own listener.
//!
//! An error carries the chain's numeric code and name, and advice where there is any. This client never
//! retries, because only the sender of a transaction knows whether that is safe.

use bowline_chain::ChainCode;
use bowline_client::{ApiError, Call, Client, Url};
use bowline_runtime::ErrorReasonCode;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode};
use bowline_terminal::output::sanitize;
use bowline_terminal::program;
use bowline_types::{Secret, parse_foreign};
use bowline_wire::rpc_client;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The maximum number of characters shown of a node's error message.
pub(super) const MESSAGE_CHARS_MAX: usize = 1_000;

/// The maximum number of calls that the node accepts in one batch request.
const BATCH_CALLS_MAX: usize = 1_000;

/// The path of JSON-RPC on the node's main address.
const MAIN_PATH: &[&str] = &["rpc"];

/// A JSON-RPC client for one node.
#[derive(Debug, Clone)]
pub struct ChainRpcClient {
    client: Client,
    path: &'static [&'static str],
    /// The API key that the chain's own listeners require.
    listener_key: Option<Secret>,
}

/// A JSON-RPC error response.
#[derive(Debug, Clone, Deserialize)]
pub struct ChainRpcErrorResponse {
    /// The number of a [`ChainCode`].
    pub(crate) code: i32,
    pub(crate) message: String,
    #[serde(default)]
    data: Value,
}

impl ChainRpcErrorResponse {
    /// Returns the name of the error code, or its number if the code is unknown.
    pub fn name(&self) -> String {
        ChainCode::of_number(self.code).map_or_else(|| self.code.to_string(), |code| code.name().to_owned())
    }
}

type ChainRpcResponse = rpc_client::JsonRpcResponse<Value, ChainRpcErrorResponse>;

/// The reason why a call produced no result.
#[derive(Debug)]
pub enum ChainRpcCallError {
    /// The request failed, or the response was malformed.
    Api(ApiError),
    /// The node returned a JSON-RPC error.
    Refused(ChainRpcErrorResponse),
}

impl ChainRpcClient {
    /// Creates a client for the node selected by the global options.
    pub(crate) fn from_context(context: &CommandContext) -> Result<Self, CommandError> {
        Ok(Self::from_client(context.client()?))
    }

    /// Creates a client that uses a node's main address.
    pub fn from_client(client: Client) -> Self {
        Self { client, path: MAIN_PATH, listener_key: None }
    }

    /// Creates a client for the chain's own listener at `url`.
    pub fn for_listener(url: Url, listener_key: Option<Secret>) -> Result<Self, CommandError> {
        Ok(Self { client: Client::new(url, None)?, path: &[], listener_key })
    }

    /// Calls a method. `method` omits the `accumen.` prefix.
    pub async fn call<T: DeserializeOwned>(&self, method: &str, params: Value) -> Result<T, CommandError> {
        Ok(self.try_call(method, params).await?)
    }

    /// Like `call`, but returns a typed error for callers that handle specific codes.
    pub async fn try_call<T: DeserializeOwned>(
        &self,
        method: &str,
        params: Value,
    ) -> Result<T, ChainRpcCallError> {
        let text = match self.client.text(&self.request(method, params)?).await {
            // The listener also reports rate limit and credential errors with an HTTP error status, but the
            // body is still a JSON-RPC response.
            Err(ApiError::Refused { message, .. }) if message.starts_with('{') => message,
            result => result?,
        };
        into_result(parse_foreign(text.as_bytes()).map_err(unexpected_response)?)
    }

    /// Calls a method once for each set of parameters, in order, using as few batch requests as the node
    /// allows.
    pub async fn batch<T: DeserializeOwned>(
        &self,
        method: &str,
        all: &[Value],
    ) -> Result<Vec<Result<T, ChainRpcCallError>>, ChainRpcCallError> {
        let mut outcomes = Vec::with_capacity(all.len());
        for params in all.chunks(BATCH_CALLS_MAX) {
            let calls: Vec<Value> = params.iter().map(|params| request_body(method, params)).collect();
            let text = self.client.text(&self.post(&calls)?).await?;
            let answers: Vec<ChainRpcResponse> =
                parse_foreign(text.as_bytes()).map_err(unexpected_response)?;
            if answers.len() != params.len() {
                let problem = format!("{} calls returned {} responses", params.len(), answers.len());
                return Err(ChainRpcCallError::Api(ApiError::Unexpected { problem }));
            }
            outcomes.extend(answers.into_iter().map(into_result));
        }
        Ok(outcomes)
    }

    /// With `--curl`: prints the call and returns true.
    pub(crate) fn print_if_curl(
        &self,
        context: &CommandContext,
        method: &str,
        params: Value,
    ) -> Result<bool, CommandError> {
        Ok(context.is_curl_mode() && context.print_if_curl(&self.client, &self.request(method, params)?))
    }

    fn request(&self, method: &str, params: Value) -> Result<Call, ApiError> {
        self.post(&request_body(method, &params))
    }

    fn post<T: Serialize>(&self, body: &T) -> Result<Call, ApiError> {
        let call = Call::post(self.path, body)?;
        Ok(match &self.listener_key {
            Some(key) => call.header("x-api-key", key.reveal()),
            None => call,
        })
    }
}

/// Builds one JSON-RPC request, adding the `accumen.` prefix to the method name.
fn request_body(method: &str, params: &Value) -> Value {
    rpc_client::request(&format!("accumen.{method}"), params)
}

fn into_result<T: DeserializeOwned>(response: ChainRpcResponse) -> Result<T, ChainRpcCallError> {
    let result = response.outcome().map_err(unexpected_response)?.map_err(ChainRpcCallError::Refused)?;
    serde_json::from_value(result).map_err(unexpected_response)
}

fn unexpected_response(error: serde_json::Error) -> ChainRpcCallError {
    ChainRpcCallError::Api(ApiError::Unexpected { problem: error.to_string() })
}

impl From<ApiError> for ChainRpcCallError {
    fn from(error: ApiError) -> Self {
        Self::Api(error)
    }
}

impl ChainRpcCallError {
    /// Whether the node was unreachable or unavailable, so that the outcome is unknown.
    pub(crate) fn is_transient(&self) -> bool {
        self.has_code(ChainCode::Unavailable) || matches!(self, Self::Api(error) if error.retryable())
    }

    /// Whether the node returned this error code.
    pub fn has_code(&self, code: ChainCode) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.code == code.number())
    }
}

impl From<ChainRpcCallError> for CommandError {
    fn from(error: ChainRpcCallError) -> Self {
        match error {
            ChainRpcCallError::Api(error) => error.into(),
            ChainRpcCallError::Refused(ChainRpcErrorResponse { code, message, data }) => {
                rpc_failure(code, data["reason"].as_str(), &message)
            }
        }
    }
}

/// Builds the failure for a JSON-RPC error or a failed transaction, which use the same codes.
pub(crate) fn rpc_failure(number: i32, reason: Option<&str>, message: &str) -> CommandError {
    let code = ChainCode::of_number(number);
    let name = code.map_or("unknown", ChainCode::name);
    let message = sanitize(message, MESSAGE_CHARS_MAX);
    let failure = CommandError {
        code: Some(name.to_owned()),
        ..CommandError::new(
            code.map_or(CommandExitCode::No, exit_code),
            format!("the chain returned an error ({number} {name}): {message}"),
        )
    };
    match code.and_then(|code| advice_for(code, reason)) {
        Some(step) => failure.with_hint(step),
        None => failure,
    }
}

fn exit_code(code: ChainCode) -> CommandExitCode {
    match code {
        ChainCode::Parse
        | ChainCode::InvalidRequest
        | ChainCode::MethodNotFound
        | ChainCode::InvalidParams
        | ChainCode::InvalidAddress
        | ChainCode::Validation
        | ChainCode::Determinism => CommandExitCode::Usage,
        ChainCode::Unauthorized | ChainCode::Forbidden => CommandExitCode::NotAllowed,
        ChainCode::Internal
        | ChainCode::RateLimited
        | ChainCode::MempoolFull
        | ChainCode::State
        | ChainCode::Unavailable => CommandExitCode::Unreachable,
        ChainCode::NotFound
        | ChainCode::Authority
        | ChainCode::Paused
        | ChainCode::Credits
        | ChainCode::ContractNotFound
        | ChainCode::TransactionFailed
        | ChainCode::Gas
        | ChainCode::Nonce
        | ChainCode::Version
        | ChainCode::Migration
        | ChainCode::UpgradeNotAllowed
        | ChainCode::Namespace => CommandExitCode::No,
    }
}

fn advice_for(code: ChainCode, reason: Option<&str>) -> Option<String> {
    let step = match code {
        ChainCode::MethodNotFound if reason == Some(ErrorReasonCode::NoFaucet.code()) => {
            "send tokens from a funded account with `bowline chain transfer`"
        }
        ChainCode::MethodNotFound if reason == Some(ErrorReasonCode::Follower.code()) => {
            "a follower does not accept transactions: send them to the sequencer"
        }
        ChainCode::Unauthorized | ChainCode::Forbidden => {
            return Some(format!("set {}", program::running().api_key));
        }
        ChainCode::RateLimited | ChainCode::MempoolFull | ChainCode::Unavailable => {
            "try again in a few seconds; `bowline chain status` shows the cause"
        }
        ChainCode::Credits => {
            "see `bowline chain account`; on a development chain, get tokens with `bowline chain faucet`"
        }
        ChainCode::ContractNotFound => "`bowline chain contracts` lists the contracts",
        ChainCode::Gas => "set a different limit with --gas",
        ChainCode::Nonce => "send it again: the next nonce is looked up each time",
        ChainCode::Determinism => "`accucli audit-wasm --wasm FILE` reports the instruction and its location",
        ChainCode::Version => "`bowline chain contracts ADDRESS` lists the versions",
        // This code has two causes, and the advice covers both. A receipt is part of its block, so a reason
        // that distinguishes them cannot be added to it.
        ChainCode::Authority => {
            "use the account that deployed the contract; for a bridge operation, see `bowline chain bind --help`"
        }
        ChainCode::UpgradeNotAllowed => "use the account that deployed the contract",
        ChainCode::NotFound if reason == Some("not_final") => {
            "`bowline doctor --check chain_finality` lists the followers"
        }
        // With any other reason, the transaction was dropped, and the message says why.
        ChainCode::NotFound if reason.is_none() => {
            "check the hash or the height, and that the transaction is in a block"
        }
        _ => return None,
    };
    Some(step.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rpc_error_includes_cause_and_advice() {
        let failure = rpc_failure(-33005, None, "acc://x is \u{1b}[2Jno contract");
        assert_eq!(
            (failure.exit, failure.code.as_deref()),
            (CommandExitCode::No, Some("contract_not_found"))
        );
        assert_eq!(
            failure.cause,
            "the chain returned an error (-33005 contract_not_found): acc://x is \\u{1b}[2Jno contract"
        );
        assert!(failure.hint.unwrap().contains("bowline chain contracts"));
        let unknown = rpc_failure(-1, None, "x");
        assert_eq!((unknown.exit, unknown.hint), (CommandExitCode::No, None));
    }

    #[test]
    fn advice_depends_on_error_reason_not_message_text() {
        let advice = |code: ChainCode, reason: &str| {
            let error =
                serde_json::json!({"code": code.number(), "message": "reworded", "data": {"reason": reason}});
            CommandError::from(ChainRpcCallError::Refused(serde_json::from_value(error).unwrap()))
                .hint
                .unwrap_or_default()
        };
        assert!(advice(ChainCode::MethodNotFound, "no_faucet").contains("chain transfer"));
        assert!(advice(ChainCode::MethodNotFound, "follower").contains("to the sequencer"));
        assert!(advice(ChainCode::NotFound, "not_final").contains("chain_finality"));
        assert_eq!(advice(ChainCode::NotFound, "evicted"), "");
    }
}
