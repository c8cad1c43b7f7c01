//! HTTP routes for rescans, which compare already indexed blocks with the chain again.
//!
//! These routes only store the request. It is carried out by whichever process indexes the chain.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use bowline_http::{ApiError, ItemResponse, JsonBody, ListResponse, Principal, data};
use bowline_store::{Permission, SourceRescan};
use bowline_types::{Timestamp, chain_source, source_chain};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::IndexerRoutes;
use crate::checkpoint;

/// The blocks to rescan.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RescanRequest {
    /// The EIP-155 chain ID.
    chain_id: u64,
    /// The first block.
    from: u64,
    /// The last block. Defaults to the last indexed block.
    to: Option<u64>,
}

/// A rescan, which compares a chain's blocks with the indexed events.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Rescan)]
pub struct RescanResponse {
    /// Its id.
    pub rescan_id: Uuid,
    /// The chain.
    pub chain_id: u64,
    /// The first block.
    pub from: u64,
    /// The last block.
    pub to: u64,
    /// The next block to scan.
    pub next: u64,
    /// Missing events that were added.
    pub added: u64,
    /// Events that the chain no longer has.
    pub retracted: u64,
    /// Whether the rescan is complete.
    pub is_done: bool,
    /// Why the rescan is stalled.
    pub problem: Option<String>,
    /// The time of the request.
    #[schema(value_type = String, format = "date-time")]
    pub asked_at: Timestamp,
}

/// Rescan a range of blocks. Events that an endpoint had omitted are added and marked with `found_late`; existing events are kept,
/// and nothing is delivered twice. Replaces the chain's previous rescan.
#[utoipa::path(post, path = "/api/v1/indexer/rescans", operation_id = "rescan_chain", tag = "chains", request_body = RescanRequest, responses(
    (status = 202, description = "The rescan was requested", body = ItemResponse<RescanResponse>),
    (status = 400, description = "`INVALID_FIELD_VALUE`: the chain is not indexed, or its blocks are not in the event log yet")))]
pub(super) async fn rescan(
    State(state): State<IndexerRoutes>,
    principal: Principal,
    JsonBody(request): JsonBody<RescanRequest>,
) -> Result<(StatusCode, Json<ItemResponse<RescanResponse>>), ApiError> {
    principal.require_global_admin()?;
    let RescanRequest { chain_id, from, to } = request;
    let store = state.line.store.as_ref();
    let last = checkpoint::checkpoint(store, chain_id).await?.and_then(|checkpoint| checkpoint.block);
    let last =
        last.ok_or_else(|| ApiError::field("chain_id", "no blocks of that chain have been indexed"))?;
    let to = to.unwrap_or(last.number);
    if to > last.number {
        let problem = format!("is {to}, but the chain is only indexed up to block {}", last.number);
        return Err(ApiError::field("to", problem));
    }
    if from > to {
        return Err(ApiError::field("from", format!("is {from}, which is above the last block, {to}")));
    }
    let rescan = SourceRescan {
        rescan_id: Uuid::new_v4(),
        source: chain_source(chain_id),
        from,
        to,
        next: from,
        added: 0,
        retracted: 0,
        problem: None,
        requested_at: state.line.clock.now(),
    };
    let shown = to_response(chain_id, &rescan);
    store.request_rescan(rescan).await?;
    Ok((StatusCode::ACCEPTED, data(shown)))
}

/// List each chain's latest rescan and its progress.
#[utoipa::path(get, path = "/api/v1/indexer/rescans", operation_id = "rescans", tag = "chains", responses(
    (status = 200, description = "The rescans", body = ListResponse<RescanResponse>)))]
pub(super) async fn rescans(
    State(state): State<IndexerRoutes>,
    principal: Principal,
) -> Result<Json<ListResponse<RescanResponse>>, ApiError> {
    principal.require(Permission::Read)?;
    let found = state.line.store.rescans().await?;
    let shown = found.iter().filter_map(|rescan| Some(to_response(source_chain(&rescan.source)?, rescan)));
    Ok(Json(ListResponse { data: shown.collect() }))
}

fn to_response(chain_id: u64, rescan: &SourceRescan) -> RescanResponse {
    RescanResponse {
        rescan_id: rescan.rescan_id,
        chain_id,
        from: rescan.from,
        to: rescan.to,
        next: rescan.next,
        added: rescan.added,
        retracted: rescan.retracted,
        is_done: rescan.is_done(),
        problem: rescan.problem.clone(),
        asked_at: rescan.requested_at,
    }
}
