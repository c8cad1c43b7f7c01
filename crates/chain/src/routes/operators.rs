//! Operator routes: promote the node, write and list snapshots, and retry the bridge's dead letters.
//!
//! Each requires permissions over the whole node. Any failure leaves the chain unchanged, and the error says
//! so.

use axum::Json;
use axum::extract::State;
use bowline_http::{
    ApiError, EmptyJsonBody, ListResponse, Principal, QueryStringParams, RawBody, ResponseBudget, limit,
    parse_json,
};
use bowline_runtime::compute;
use bowline_types::Code;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::{IntoParams, ToSchema};

use super::ChainRouteState;
use crate::bridge::OutboxRowId;
use crate::promotion::{PromotionError, PromotionOutcome};
use crate::rpc::ChainRpcError;
use crate::state::{SnapshotError, SnapshotManifest};

/// Response bytes to reserve for each dead letter on a page.
const DEAD_LETTER_BYTES: usize = 2 << 10;

/// Promotion options.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = PromotionRequest)]
pub(super) struct PromoteNodeRequest {
    /// Whether to take over even if the current sequencer does not yield. Blocks that only it has are lost.
    force: bool,
}

/// Promote this node to sequencer. The current sequencer yields, and this node continues after its last block.
#[utoipa::path(post, path = "/api/v1/chain/promote", operation_id = "promote_chain_node", tag = "chain", request_body = PromoteNodeRequest, responses(
    (status = 200, description = "The node is now the sequencer", body = PromotionOutcome),
    (status = 409, description = "`ALREADY_EXISTS`: the node is already the sequencer"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain"),
    (status = 503, description = "Nothing was changed: the node is behind or not listed, or the current sequencer did not yield")))]
pub(super) async fn promote(
    State(state): State<ChainRouteState>,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<Json<PromotionOutcome>, ApiError> {
    principal.require_global_admin()?;
    let chain = state.chain()?;
    let PromoteNodeRequest { force } = parse_json(&body)?;
    let handle = chain.handle.clone();
    // Run in a separate task, so that the promotion continues if the client disconnects: the current
    // sequencer may already have yielded.
    let promoted = bowline_runtime::spawn(async move { Box::pin(handle.promote(force)).await });
    promoted.await.map_err(ChainRpcError::from)?.map(Json).map_err(promotion_error)
}

fn promotion_error(error: PromotionError) -> ApiError {
    let code = match error {
        PromotionError::IsSequencer => Code::AlreadyExists,
        _ => Code::ServiceUnavailable,
    };
    let refusal = ApiError::new(code, error.to_string());
    match error {
        PromotionError::IsSequencer => {
            let fix =
                "to change the sequencer, promote a follower; `bowline chain status` shows a node's mode";
            refusal.without_retry_after().with_details(json!({ "fix": fix }))
        }
        PromotionError::NotListed(_) => {
            let fix = "set chain.sequencers on every node, restart them, and promote again";
            refusal.without_retry_after().with_details(json!({ "fix": fix }))
        }
        PromotionError::Forked { .. } | PromotionError::NotYielded(_) => {
            let fix = "`bowline chain promote --force`, if losing the other node's blocks is acceptable";
            refusal.without_retry_after().with_details(json!({ "fix": fix }))
        }
        PromotionError::Behind(_) | PromotionError::NotCaughtUp(_) | PromotionError::Ledger(_) => refusal,
        _ => refusal.without_retry_after(),
    }
}

/// A snapshot of the chain's state.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ChainSnapshot)]
pub struct ChainSnapshotResponse {
    /// The last block included in the snapshot.
    pub height: u64,
    /// The hash of that block's header.
    pub block_hash: String,
    /// The state root.
    pub state_root: String,
    /// The key that signed the header.
    pub sequencer: String,
    /// Number of state entries.
    pub entries: u64,
    /// Snapshot size in bytes.
    pub bytes: u64,
}

impl ChainSnapshotResponse {
    fn from_manifest(manifest: &SnapshotManifest) -> Self {
        let header = &manifest.header.header;
        Self {
            height: manifest.height,
            block_hash: header.hash().to_string(),
            state_root: header.state_root.to_string(),
            sequencer: header.sequencer.to_string(),
            entries: manifest.entries,
            bytes: manifest.chunks.iter().map(|chunk| chunk.bytes).sum(),
        }
    }
}

/// List this node's state snapshots, oldest first.
#[utoipa::path(get, path = "/api/v1/chain/snapshots", operation_id = "chain_snapshots", tag = "chain", responses(
    (status = 200, description = "The snapshots", body = ListResponse<ChainSnapshotResponse>),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn snapshots(
    State(state): State<ChainRouteState>,
    principal: Principal,
) -> Result<Json<ListResponse<ChainSnapshotResponse>>, ApiError> {
    principal.require_global_admin()?;
    let snapshots = state.chain()?.handle.ledger().snapshots.clone();
    let read = move || -> Result<Vec<ChainSnapshotResponse>, SnapshotError> {
        let heights = snapshots.list()?;
        let manifests = heights.into_iter().map(|height| snapshots.manifest(height));
        // A snapshot may have been pruned since it was listed.
        let present = manifests.filter(|manifest| !matches!(manifest, Err(SnapshotError::Missing(_))));
        present.map(|manifest| Ok(ChainSnapshotResponse::from_manifest(&manifest?))).collect()
    };
    let data = compute(read).await.map_err(ChainRpcError::from)?.map_err(|error| {
        tracing::warn!(component = "chain", %error, "Snapshots can't be listed");
        ApiError::new(Code::ServiceUnavailable, "cannot read the snapshots; see the node's log")
    })?;
    Ok(Json(ListResponse { data }))
}

/// Create a state snapshot at the latest block. The chain keeps running, and old snapshots are removed.
#[utoipa::path(post, path = "/api/v1/chain/snapshots", operation_id = "write_chain_snapshot", tag = "chain", request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "The snapshot", body = ChainSnapshotResponse),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain"),
    (status = 503, description = "A snapshot is already being written, or the disk is full")))]
pub(super) async fn write_snapshot(
    State(state): State<ChainRouteState>,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<Json<ChainSnapshotResponse>, ApiError> {
    principal.require_global_admin()?;
    let unavailable = |problem: String| ApiError::new(Code::ServiceUnavailable, problem);
    let chain = state.chain()?;
    EmptyJsonBody::parse(&body)?;
    let snapshot_task = chain.handle.ledger().write_snapshot();
    let written = snapshot_task
        .ok_or_else(|| unavailable("a snapshot is being written; try again later".to_owned()))?;
    let manifest = written.await.map_err(ChainRpcError::from)?.map_err(unavailable)?;
    Ok(Json(ChainSnapshotResponse::from_manifest(&manifest)))
}

/// Parameters for listing rejected writes.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct BridgeDeadLetterQuery {
    /// The `next` value from the previous page.
    cursor: Option<String>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
}

/// A write that the external ledger permanently rejected.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = OutsideLetter)]
pub struct BridgeDeadLetterResponse {
    /// The write's ID, used to retry it.
    pub id: String,
    /// The account that it would have changed.
    pub account: String,
    /// The ledger's error message.
    pub problem: String,
}

/// Writes that the external ledger permanently rejected.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = OutsideLetters)]
pub struct BridgeDeadLetterPage {
    /// The writes, in block order.
    pub data: Vec<BridgeDeadLetterResponse>,
    /// `cursor` of the next page; null on the last one.
    pub next: Option<String>,
}

/// List writes that the external ledger permanently rejected.
#[utoipa::path(get, path = "/api/v1/chain/bridge/dead-letters", operation_id = "outside_letters", tag = "chain", params(BridgeDeadLetterQuery), responses(
    (status = 200, description = "A page of writes; empty if the bridge is disabled", body = BridgeDeadLetterPage),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn letters(
    State(state): State<ChainRouteState>,
    principal: Principal,
    response_budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<BridgeDeadLetterQuery>,
) -> Result<Json<BridgeDeadLetterPage>, ApiError> {
    principal.require_global_admin()?;
    let chain = state.chain()?;
    let after = query.cursor.as_deref().map(|cursor| parse_row_id("cursor", cursor)).transpose()?;
    let limit = limit(query.limit)?;
    response_budget.reserve(limit * DEAD_LETTER_BYTES).await?;
    let found = chain.bridge.dead_letters(after, limit).await.map_err(ChainRpcError::from)?;
    let next = if found.len() == limit { found.last().map(|letter| letter.id.to_string()) } else { None };
    let letter = |letter: crate::bridge::BridgeDeadLetter| BridgeDeadLetterResponse {
        id: letter.id.to_string(),
        account: letter.account,
        problem: letter.problem,
    };
    Ok(Json(BridgeDeadLetterPage { data: found.into_iter().map(letter).collect(), next }))
}

fn parse_row_id(field: &str, text: &str) -> Result<OutboxRowId, ApiError> {
    text.parse().map_err(|problem| ApiError::field(field, problem))
}

/// A rejected write.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = OutsideRetryRequest)]
pub(super) struct BridgeRetryRequest {
    /// The write's ID.
    id: String,
}

/// Whether a rejected write will be retried.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = OutsideRetry)]
pub struct BridgeRetryResponse {
    /// `false` if the write no longer exists.
    pub is_sent_again: bool,
}

/// Retry a write that the external ledger rejected. Later writes to the same account may already have been executed.
#[utoipa::path(post, path = "/api/v1/chain/bridge/retry", operation_id = "retry_outside_letter", tag = "chain", request_body = BridgeRetryRequest, responses(
    (status = 200, description = "Whether the write will be retried", body = BridgeRetryResponse),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process runs no chain")))]
pub(super) async fn retry(
    State(state): State<ChainRouteState>,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<Json<BridgeRetryResponse>, ApiError> {
    principal.require_global_admin()?;
    let chain = state.chain()?;
    let BridgeRetryRequest { id } = parse_json(&body)?;
    let id = parse_row_id("id", &id)?;
    let is_standby = chain.bridge.is_shared() && chain.handle.mode() == crate::ChainNodeMode::Sequencer;
    if chain.config.bridge.enable_bridge && !chain.is_producing_blocks() && !is_standby {
        let fix = "retry it on the active sequencer; if only this node lists the dead letter, make this node active first";
        let error = ApiError::new(Code::ServiceUnavailable, "the bridge runs only on the active sequencer");
        return Err(error.without_retry_after().with_details(json!({ "fix": fix })));
    }
    let is_sent_again = chain.bridge.retry(id).await.map_err(ChainRpcError::from)?;
    Ok(Json(BridgeRetryResponse { is_sent_again }))
}
