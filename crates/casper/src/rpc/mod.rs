//! The JSON-RPC interface to a network's nodes, compatible with wallets and client libraries: `POST /rpc`,
//! with single calls and batches.
//!
//! Calls are forwarded to the nodes. While all of them are unavailable, calls are served from the event log
//! where possible. Immutable results are cached. The only reason to turn away a caller is its rate limit.

mod auction;
mod chain;
mod description;
mod entity;
mod errors;
mod event_log;
mod info;
mod method;
mod reply;
mod state;
mod status;
mod transactions;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::{Body, Bytes};
use axum::extract::rejection::BytesRejection;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use bowline_store::StoreError;
use bowline_wire::rpc_server::{
    JsonRpcRequest, JsonRpcRequestError, RawJsonRpcCall, error_response, result_prefix,
};
use futures_util::stream;
use metrics::{counter, histogram};
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use serde_json::json;
use serde_json::value::RawValue;

pub(crate) use self::description::method_names;
use self::errors::{RpcCallError, SidecarRpcErrorCode};
use self::event_log::RpcFallbackScope;
use self::method::SidecarRpcMethod;
use crate::limits::PerClientRateLimiter;
use crate::metrics::original::record_rpc_call;
use crate::metrics::{ERROR, OK, RPC_CALLS, RPC_SECONDS};
use crate::network::CasperEventReader;
use crate::port::BinaryPortClient;

/// The maximum number of calls in a batch.
const BATCH_CALLS_MAX: usize = 50;
/// The total size of a batch's results after which its remaining calls are not made.
const BATCH_RESULT_BYTES_MAX: usize = 8 << 20;
/// The maximum size of the parameters of a call whose result is cached.
const CACHED_PARAMS_BYTES_MAX: usize = 1_024;
/// The size of the result cache in MiB.
const CACHE_MIB_MAX: u64 = 64;

/// The header that reports a result's source: `node`, `cache`, `line` (the event log, while no node
/// responds), or `sidecar` for its own OpenRPC document.
const SOURCE_HEADER: HeaderName = HeaderName::from_static("bowline-source");

type RpcCacheKey = (SidecarRpcMethod, Box<str>);

/// Where a result came from, as reported in the header.
#[derive(Debug, Clone, Copy)]
enum RpcResultSource {
    Node,
    Cache,
    EventLog,
    Sidecar,
}

impl RpcResultSource {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Cache => "cache",
            Self::EventLog => "line",
            Self::Sidecar => "sidecar",
        }
    }
}

/// A result, and where it came from.
#[derive(Debug, Clone)]
struct RpcResultWithSource {
    result: Bytes,
    at: Instant,
    source: RpcResultSource,
}

#[derive(Debug, Clone)]
struct ResultSizeWeighter;

impl Weighter<RpcCacheKey, RpcResultWithSource> for ResultSizeWeighter {
    fn weight(&self, (_, params): &RpcCacheKey, sourced: &RpcResultWithSource) -> u64 {
        (params.len() + sourced.result.len()) as u64 + 128
    }
}

/// The state of a JSON-RPC interface. It is cheap to clone.
#[derive(Clone)]
pub(crate) struct SidecarRpcService {
    port: BinaryPortClient,
    /// The stored events; `None` in an RPC-only sidecar.
    network: Option<CasperEventReader>,
    limits: Arc<PerClientRateLimiter<SidecarRpcMethod>>,
    cache: Arc<Cache<RpcCacheKey, RpcResultWithSource, ResultSizeWeighter>>,
    is_speculative: bool,
}

impl SidecarRpcService {
    /// Creates the main interface, which serves everything except speculative execution.
    pub(crate) fn new(
        port: BinaryPortClient,
        network: Option<CasperEventReader>,
        requests_per_sec: u32,
    ) -> Self {
        Self {
            port,
            network,
            limits: Arc::new(PerClientRateLimiter::new(requests_per_sec)),
            cache: Arc::new(Cache::with_weighter(10_000, CACHE_MIB_MAX << 20, ResultSizeWeighter)),
            is_speculative: false,
        }
    }

    /// Creates the interface for speculative execution.
    pub(crate) fn speculative(&self, calls_per_sec: u32) -> Self {
        Self {
            is_speculative: true,
            limits: Arc::new(PerClientRateLimiter::new(calls_per_sec)),
            ..self.clone()
        }
    }
}

/// The routes of one interface.
pub(crate) fn router(rpc: SidecarRpcService) -> Router {
    Router::new()
        .route("/rpc", post(handle_request))
        .fallback(async || http_error(StatusCode::NOT_FOUND, "Path not found: requests go to /rpc"))
        .method_not_allowed_fallback(async || {
            http_error(StatusCode::METHOD_NOT_ALLOWED, "HTTP method not allowed: use POST")
        })
        .with_state(rpc)
}

/// Builds an HTTP-level error, which has no JSON-RPC envelope.
fn http_error(status: StatusCode, message: &str) -> Response {
    (status, axum::Json(json!({ "message": message }))).into_response()
}

impl From<JsonRpcRequestError> for RpcCallError {
    fn from(error: JsonRpcRequestError) -> Self {
        match error {
            JsonRpcRequestError::Parse(problem) => Self::new(SidecarRpcErrorCode::Parse, problem),
            JsonRpcRequestError::Invalid(problem) => Self::new(SidecarRpcErrorCode::InvalidRequest, problem),
        }
    }
}

fn require_version(call: RawJsonRpcCall<'_>) -> Result<RawJsonRpcCall<'_>, RpcCallError> {
    match call.jsonrpc.map(RawValue::get) {
        Some(r#""2.0""#) => Ok(call),
        _ => {
            Err(RpcCallError::new(SidecarRpcErrorCode::InvalidRequest, "the member jsonrpc must be \"2.0\""))
        }
    }
}

/// Whether an ID is a string, an integer or null.
fn is_valid_id(id: &str) -> bool {
    id.parse::<i64>().is_ok() || id.parse::<u64>().is_ok() || id == "null" || id.starts_with('"')
}

/// A call's method, and its unescaped name for metrics.
fn method_of(call: &RawJsonRpcCall<'_>) -> Result<(SidecarRpcMethod, String), RpcCallError> {
    let name = call.method()?;
    match SidecarRpcMethod::from_name(&name) {
        Some(method) => Ok((method, name)),
        None => Err(RpcCallError::new(
            SidecarRpcErrorCode::MethodNotFound,
            format!("{name:?} is not a known method"),
        )),
    }
}

/// A result or an error, before it is wrapped in its envelope.
type RpcCallOutcome = Result<RpcResultWithSource, RpcCallError>;

async fn handle_request(
    State(rpc): State<SidecarRpcService>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
    body: Result<Bytes, BytesRejection>,
) -> Response {
    let content_type = headers.get(header::CONTENT_TYPE).map(|value| value.to_str().unwrap_or_default());
    let Some(content_type) = content_type else {
        return http_error(StatusCode::BAD_REQUEST, "The request is missing the content-type header");
    };
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    if !media_type.eq_ignore_ascii_case("application/json") {
        return http_error(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "The request's content-type is not application/json",
        );
    }
    let body = match body {
        Ok(body) => body,
        Err(rejection) => return http_error(rejection.status(), &rejection.body_text()),
    };
    let JsonRpcRequest { calls, is_batch } = match JsonRpcRequest::parse(&body, BATCH_CALLS_MAX) {
        Ok(request) => request,
        Err(error) => return respond(vec![(None, Err(error.into()))], false),
    };
    let calls: Vec<Result<RawJsonRpcCall<'_>, RpcCallError>> =
        calls.into_iter().map(|call| require_version(call?)).collect();
    let is_without_id =
        |call: &Result<RawJsonRpcCall<'_>, RpcCallError>| matches!(call, Ok(RawJsonRpcCall { id: None, .. }));
    if calls.iter().all(is_without_id) {
        return http_error(StatusCode::BAD_REQUEST, "The request is missing the 'id' field");
    }
    let methods = calls.iter().flatten().filter_map(|call| Some(method_of(call).ok()?.0));
    if let Err(wait) = rpc.limits.admit(peer.ip(), methods) {
        let mut response =
            http_error(StatusCode::TOO_MANY_REQUESTS, "Too many requests of this method from this address");
        response.headers_mut().insert(header::RETRY_AFTER, wait.as_secs().max(1).into());
        return response;
    }
    let mut outcomes = Vec::with_capacity(calls.len());
    let mut result_bytes = 0;
    for call in &calls {
        let id = call.as_ref().ok().and_then(|call| call.id).filter(|id| is_valid_id(id.get()));
        let outcome = match call {
            Ok(call) if call.id.is_some() && id.is_none() => Err(RpcCallError::new(
                SidecarRpcErrorCode::InvalidRequest,
                "the member id must be a string, an integer or null",
            )),
            Ok(_) if result_bytes > BATCH_RESULT_BYTES_MAX => Err(RpcCallError::new(
                SidecarRpcErrorCode::InvalidRequest,
                "the batch's results are too large: send this call alone",
            )),
            Ok(call) => rpc.execute_call(call).await,
            Err(refusal) => Err(refusal.clone()),
        };
        // In a batch, a call without an ID is executed and gets no response.
        if is_without_id(call) {
            continue;
        }
        result_bytes += outcome.as_ref().map_or(0, |sourced| sourced.result.len());
        outcomes.push((id, outcome));
    }
    respond(outcomes, is_batch)
}

impl SidecarRpcService {
    async fn execute_call(&self, call: &RawJsonRpcCall<'_>) -> RpcCallOutcome {
        let (method, name) = method_of(call)?;
        if !method.is_served(self.is_speculative) {
            let problem = "this method has an address of its own: the settings name both";
            return Err(RpcCallError::new(SidecarRpcErrorCode::MethodNotFound, problem));
        }
        let began = Instant::now();
        let outcome = self.resolve_result(method, &name, call.params).await;
        let error = outcome.as_ref().err().map(|refusal| refusal.code as i32);
        record_rpc_call(name, call.params.map_or(0, |params| params.get().len()), error, began.elapsed());
        outcome
    }

    /// Gets the result from the cache, from a node, or as a fallback from the event log.
    async fn resolve_result(
        &self,
        method: SidecarRpcMethod,
        name: &str,
        params: Option<&RawValue>,
    ) -> RpcCallOutcome {
        let text = params.map_or("", RawValue::get);
        let may_keep = text.len() <= CACHED_PARAMS_BYTES_MAX;
        let cache_key = (method, text.into());
        if let Some(kept) = may_keep.then(|| self.cache.get(&cache_key)).flatten() {
            return Ok(kept);
        }
        let began = Instant::now();
        let reply = method.call(self.port.clone(), params).await;
        let outcome = if reply.is_ok() { OK } else { ERROR };
        histogram!(RPC_SECONDS, "method" => name.to_owned()).record(began.elapsed());
        counter!(RPC_CALLS, "method" => name.to_owned(), "outcome" => outcome).increment(1);
        let reply = match reply {
            Err(refusal) if refusal.is_away => {
                return self.fallback_result(method, params, RpcFallbackScope::Anything).await.ok_or(refusal);
            }
            Err(refusal) if refusal.is_undecodable => {
                return self
                    .fallback_result(method, params, RpcFallbackScope::ExecutedTransactions)
                    .await
                    .ok_or(refusal);
            }
            reply => reply?,
        };
        let source = if method == SidecarRpcMethod::Discover {
            RpcResultSource::Sidecar
        } else {
            RpcResultSource::Node
        };
        let sourced = RpcResultWithSource { result: reply.result, at: Instant::now(), source };
        if reply.is_cacheable && may_keep {
            self.cache
                .insert(cache_key, RpcResultWithSource { source: RpcResultSource::Cache, ..sourced.clone() });
        }
        Ok(sourced)
    }

    /// Gets the result from the event log. Its age is that of the last event.
    async fn fallback_result(
        &self,
        method: SidecarRpcMethod,
        params: Option<&RawValue>,
        fallback: RpcFallbackScope,
    ) -> Option<RpcResultWithSource> {
        let network = self.network.as_ref()?;
        let CasperEventReader { line, stream, .. } = network;
        let found = async {
            let Some(result) = event_log::result_from_event_log(network, method, params, fallback).await?
            else {
                return Ok(None);
            };
            let head = line.reader.head(*stream).await?;
            let age = head.map_or(0, |head| network.silence_secs(&head).unsigned_abs());
            let at = Instant::now().checked_sub(Duration::from_secs(age));
            let at = at.unwrap_or_else(Instant::now);
            Ok::<_, StoreError>(Some(RpcResultWithSource {
                result: result.into(),
                at,
                source: RpcResultSource::EventLog,
            }))
        };
        found.await.unwrap_or_else(|error| {
            tracing::warn!(component = "casper", %error, "Failed to serve the request from stored events");
            None
        })
    }
}

/// Wraps the outcomes in JSON-RPC envelopes, without copying the results.
fn respond(outcomes: Vec<(Option<&RawValue>, RpcCallOutcome)>, is_batch: bool) -> Response {
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    if let [(_, Ok(sourced))] = &outcomes[..] {
        headers.insert(SOURCE_HEADER, HeaderValue::from_static(sourced.source.as_str()));
        headers.insert(header::AGE, sourced.at.elapsed().as_secs().into());
    }
    let mut parts = Vec::new();
    let mut separator = if is_batch { "[" } else { "" };
    for (id, outcome) in outcomes {
        match outcome {
            Ok(sourced) => {
                parts.push(format!("{separator}{}", result_prefix(id)).into());
                parts.push(sourced.result);
                parts.push(Bytes::from_static(b"}"));
            }
            Err(refusal) => parts.push(format!("{separator}{}", error_response(id, &refusal)).into()),
        }
        separator = ",";
    }
    if is_batch {
        parts.push(Bytes::from_static(b"]"));
    }
    // The listener uses the length to reserve memory for the whole response.
    headers.insert(header::CONTENT_LENGTH, parts.iter().map(Bytes::len).sum::<usize>().into());
    let body = stream::iter(parts.into_iter().map(Ok::<_, std::convert::Infallible>));
    (headers, Body::from_stream(body)).into_response()
}

#[cfg(test)]
mod tests;
