//! JSON-RPC on the node's main address, for callers with a credential of the node.
//!
//! A read-only credential may call only the reading methods. The methods are those of the chain's own
//! address.

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use bowline_http::{AnswerRoom, ApiError, ClientAddress, Principal, RawBody};
use bowline_store::Permission;
use bowline_types::TenantId;
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::ChainRoutes;
use crate::execution::Asker;
use crate::listeners::network;
use crate::metrics;
use crate::rpc::{Caller, Request, refuse};

/// One call, or a list of up to 1,000.
#[derive(Serialize, ToSchema)]
#[schema(as = RpcRequest)]
#[serde(untagged)]
#[allow(dead_code, reason = "it describes a body that is read as text")]
enum Described {
    One(Call),
    Batch(Vec<Call>),
}

/// A call of JSON-RPC 2.0.
#[derive(Serialize, ToSchema)]
#[schema(as = RpcCall)]
#[allow(dead_code, reason = "it describes a body that is read as text")]
struct Call {
    /// `2.0`; it may be missing.
    jsonrpc: Option<String>,
    /// A text or a finite number, which the answer repeats.
    id: Option<Value>,
    /// Such as `accumen.status`.
    method: String,
    /// The method's parameters by their names.
    params: Option<Value>,
}

/// The answer to one call, or the list of answers to a batch.
#[derive(Serialize, ToSchema)]
#[schema(as = RpcResponse)]
#[serde(untagged)]
#[allow(dead_code, reason = "it describes a body that is written as text")]
enum Answered {
    One(Box<Answer>),
    Batch(Vec<Answer>),
}

/// An answer of JSON-RPC 2.0: a result or an error.
#[derive(Serialize, ToSchema)]
#[schema(as = RpcAnswer)]
#[allow(dead_code, reason = "it describes a body that is written as text")]
struct Answer {
    /// `2.0`.
    jsonrpc: String,
    /// That of the call.
    id: Value,
    /// What the method answers.
    result: Option<Value>,
    /// Why there is no result.
    error: Option<Failure>,
}

/// Why a call has no result.
#[derive(Serialize, ToSchema)]
#[schema(as = RpcFailure)]
#[allow(dead_code, reason = "it describes a body that is written as text")]
struct Failure {
    /// The reason as a number, such as -32602.
    code: i32,
    /// The reason for people.
    message: String,
    /// The code's name as `name`, and more for programs.
    data: Value,
}

/// Call a method of the chain, or several in one request. What needs a transaction needs the permission to write.
#[utoipa::path(post, path = "/rpc", operation_id = "chain_rpc", tag = "chain", request_body = Described, responses(
    (status = 200, description = "The answers, also of refused calls", body = Answered),
    (status = 204, description = "No call wanted an answer"),
    (status = 400, description = "The body is no JSON, or no list of calls", body = Answer),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn call(
    State(state): State<ChainRoutes>,
    principal: Principal,
    ClientAddress(address): ClientAddress,
    room: AnswerRoom,
    RawBody(body): RawBody,
) -> Result<Response, ApiError> {
    principal.require(Permission::Read)?;
    let chain = state.chain()?;
    let request = match Request::parse(&body) {
        Ok(request) => request,
        Err(refusal) => {
            metrics::count_api_error();
            return Ok(refuse(StatusCode::BAD_REQUEST, &refusal));
        }
    };
    room.reserve(request.answer_bytes()).await?;
    // Where the node asks for no credential, everybody acts for all tenants.
    let asker = match principal.tenant_id == TenantId::NIL {
        true => Asker::Address(network(address)),
        false => Asker::Tenant(principal.tenant_id),
    };
    let may_write = principal.require(Permission::Write).is_ok();
    Ok(request.answer(chain, Caller { asker, may_write }).await)
}
