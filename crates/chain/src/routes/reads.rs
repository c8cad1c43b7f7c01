//! The chain's read routes on the node's main listener: statistics, blocks, receipts, a transaction's
//! lifecycle, and the live stream.
//!
//! The read permission covers everything, because a chain has no tenants. Memory for a large response is
//! reserved before it is built. Nothing here changes the chain or waits for a block.

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use bowline_http::{
    ApiError, EventSource, PathParams, Principal, QueryStringParams, ResponseBudget, StreamEnd,
    StreamingClient, limit,
};
use bowline_runtime::compute;
use bowline_store::Permission;
use bowline_types::Code;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::ChainRouteState;
use crate::explain::{self, TransactionLifecycle};
use crate::feed::{ChainFeedSubscriber, FeedQuery, last_event_id};
use crate::node_status::{self, BridgeStats, ChainNodeStats, ChainStatusOverview, ExecutionStats};
use crate::pool::PoolStats;
use crate::receipts::{self, ReceiptListResponse, ReceiptSearchParams};
use crate::rpc::ChainRpcError;
use crate::views::{ChainHeaderResponse, ChainReceiptResponse};

/// Response bytes to reserve for each header on a page.
const HEADER_BYTES: usize = 2 << 10;

/// Get the chain's full status and metrics on this node.
#[utoipa::path(get, path = "/api/v1/chain/status", operation_id = "chain_status", tag = "chain", responses(
    (status = 200, description = "The state of the chain", body = ChainStatusOverview),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn status(
    State(state): State<ChainRouteState>,
    principal: Principal,
) -> Result<Json<ChainStatusOverview>, ApiError> {
    principal.require(Permission::Read)?;
    Ok(Json(node_status::overview(state.chain()?).await))
}

/// Get summary statistics for this chain node.
#[utoipa::path(get, path = "/stats", operation_id = "chain_stats", tag = "chain", responses(
    (status = 200, description = "The statistics", body = ChainNodeStats),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn stats(
    State(state): State<ChainRouteState>,
    principal: Principal,
) -> Result<Json<ChainNodeStats>, ApiError> {
    principal.require(Permission::Read)?;
    Ok(Json(node_status::stats(state.chain()?).await))
}

/// The transaction pool.
#[utoipa::path(get, path = "/mempool/stats", operation_id = "chain_pool_stats", tag = "chain", responses(
    (status = 200, description = "The statistics", body = PoolStats),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn pool(
    State(state): State<ChainRouteState>,
    principal: Principal,
) -> Result<Json<PoolStats>, ApiError> {
    principal.require(Permission::Read)?;
    Ok(Json(state.chain()?.handle.pool().stats()))
}

/// Contract execution metrics.
#[utoipa::path(get, path = "/execution/stats", operation_id = "chain_execution_stats", tag = "chain", responses(
    (status = 200, description = "The statistics", body = ExecutionStats),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn execution(
    State(state): State<ChainRouteState>,
    principal: Principal,
) -> Result<Json<ExecutionStats>, ApiError> {
    principal.require(Permission::Read)?;
    Ok(Json(node_status::execution_stats(state.chain()?)))
}

/// The bridge to the external ledger.
#[utoipa::path(get, path = "/bridge/stats", operation_id = "chain_bridge_stats", tag = "chain", responses(
    (status = 200, description = "The statistics", body = BridgeStats),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn bridge(
    State(state): State<ChainRouteState>,
    principal: Principal,
) -> Result<Json<BridgeStats>, ApiError> {
    principal.require(Permission::Read)?;
    Ok(Json(node_status::bridge_stats(state.chain()?).await))
}

/// Parameters for listing blocks.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct BlocksQuery {
    /// Only blocks below this height; use `next` from the previous page. If omitted, the list starts at the latest block.
    cursor: Option<u64>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
}

/// Block headers, newest first.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ChainBlocks)]
pub struct BlockHeaderPage {
    /// The headers.
    pub data: Vec<ChainHeaderResponse>,
    /// `cursor` of the next page; null at the first block that this node has.
    pub next: Option<u64>,
}

/// List blocks, newest first.
#[utoipa::path(get, path = "/api/v1/chain/blocks", operation_id = "chain_blocks", tag = "chain", params(BlocksQuery), responses(
    (status = 200, description = "A page of results", body = BlockHeaderPage),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn blocks(
    State(state): State<ChainRouteState>,
    principal: Principal,
    response_budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<BlocksQuery>,
) -> Result<Json<BlockHeaderPage>, ApiError> {
    principal.require(Permission::Read)?;
    let chain = state.chain()?;
    chain.prepare_read().await?;
    let state = chain.handle.state().clone();
    let limit = limit(query.limit)?;
    response_budget.reserve(limit * HEADER_BYTES).await?;
    let read = move || {
        let end = query.cursor.unwrap_or(u64::MAX).min(state.view().height().saturating_add(1));
        let headers = (0..end).rev().map_while(|height| state.header_at(height));
        let data: Vec<ChainHeaderResponse> =
            headers.take(limit).map(|header| ChainHeaderResponse::from_header(&header)).collect();
        let last = data.last().map_or(0, |block| block.height);
        let next = (data.len() == limit && last > 0).then_some(last);
        BlockHeaderPage { data, next }
    };
    let blocks = compute(read).await.map_err(ChainRpcError::from)?;
    // Check for a state fault, because a damaged header would look like the end of the list.
    chain.require_complete_state()?;
    Ok(Json(blocks))
}

/// Search receipts by contract, sender, event type and height.
#[utoipa::path(get, path = "/api/v1/chain/receipts", operation_id = "chain_receipts", tag = "chain", params(ReceiptSearchParams), responses(
    (status = 200, description = "A page of results", body = ReceiptListResponse),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn receipts(
    State(state): State<ChainRouteState>,
    principal: Principal,
    response_budget: ResponseBudget,
    QueryStringParams(params): QueryStringParams<ReceiptSearchParams>,
) -> Result<Json<ReceiptListResponse>, ApiError> {
    principal.require(Permission::Read)?;
    let chain = state.chain()?;
    chain.prepare_read().await?;
    response_budget.reserve(receipts::RESPONSE_BYTES).await?;
    Ok(Json(receipts::list(chain, params).await?))
}

/// The outcome of a transaction.
#[utoipa::path(get, path = "/api/v1/chain/receipts/{id}", operation_id = "chain_receipt", tag = "chain",
    params(("id" = String, Path, description = "The transaction's id, 64 hex digits")), responses(
    (status = 200, description = "The receipt", body = ChainReceiptResponse),
    (status = 404, description = "`RESOURCE_NOT_FOUND`: the transaction is not in any block, or its receipt was pruned"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn receipt(
    State(state): State<ChainRouteState>,
    principal: Principal,
    response_budget: ResponseBudget,
    PathParams(id): PathParams<String>,
) -> Result<Json<ChainReceiptResponse>, ApiError> {
    principal.require(Permission::Read)?;
    let chain = state.chain()?;
    chain.prepare_read().await?;
    response_budget.reserve(receipts::RESPONSE_BYTES).await?;
    Ok(Json(receipts::get_by_id(chain, &id).await?))
}

/// Get a transaction's lifecycle (received, included, executed, in the event log, on the external ledger) and what it is waiting for.
#[utoipa::path(get, path = "/api/v1/chain/transactions/{id}/explain", operation_id = "explain_transaction", tag = "chain",
    params(("id" = String, Path, description = "The transaction's id, 64 hex digits")), responses(
    (status = 200, description = "The transaction's lifecycle", body = TransactionLifecycle),
    (status = 404, description = "`RESOURCE_NOT_FOUND`: the transaction is neither pending on this node nor in a block"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn explain(
    State(state): State<ChainRouteState>,
    principal: Principal,
    response_budget: ResponseBudget,
    PathParams(id): PathParams<String>,
) -> Result<Json<TransactionLifecycle>, ApiError> {
    principal.require(Permission::Read)?;
    let chain = state.chain()?;
    chain.prepare_read().await?;
    // The response is small, but building it loads the whole receipt.
    response_budget.reserve(receipts::RESPONSE_BYTES).await?;
    Ok(Json(
        explain::transaction_lifecycle(chain, &id)
            .await
            .map_err(|refusal| chain.prefer_state_fault(refusal))?,
    ))
}

/// Stream matching receipts, followed by their block, as `text/event-stream`.
///
/// Every block is sent. `id:` is the height of a completed block, and `event:` is `receipt`, `block` or `reverted`. Before closing
/// the connection, the server sends `event: error` with `{"code","message"}`.
#[utoipa::path(get, path = "/api/v1/chain/events", operation_id = "follow_chain", tag = "chain", params(FeedQuery,
        ("last-event-id" = Option<u64>, Header, description = "The last block that the client received")),
    responses((status = 200, description = "The stream", content_type = "text/event-stream", body = String),
        (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain"),
        (status = 503, description = "Too many open streams, or draining")))]
pub(super) async fn events(
    State(state): State<ChainRouteState>,
    reader: StreamingClient,
    QueryStringParams(params): QueryStringParams<FeedQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    reader.principal.require(Permission::Read)?;
    let (chain, streams) = state.chain_and_streams()?;
    let subscriber = ChainFeedSubscriber::new(chain, params, last_event_id(&headers)).await?;
    streams.open(reader, ChainEventSource(subscriber))
}

/// Adapts a chain subscriber to an event stream source.
struct ChainEventSource(ChainFeedSubscriber);

impl EventSource for ChainEventSource {
    async fn next(&mut self) -> Result<Bytes, StreamEnd> {
        let ended =
            |refusal: ChainRpcError| StreamEnd { code: Code::ServiceUnavailable, message: refusal.message };
        self.0.next().await.map(|message| message.frame).map_err(ended)
    }

    fn authorize(&self, principal: &Principal) -> Result<(), ApiError> {
        principal.require(Permission::Read)
    }
}
