//! Routes to request an anchor, to commit and anchor in one step, and to verify an anchor against the chain.
//!
//! The anchoring process makes the decisions and sends the transactions. These routes record a request, wait
//! briefly for the outcome, and render it. An administrator's key applies only to its own tenant's streams.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use bowline_event_log::{CommitRange, CommitmentService};
use bowline_http::{AccessControl, ApiError, JsonBody, PathParams, Principal, readable_commitment};
use bowline_store::{CommitmentOrigin, CommitmentRecord, Permission};
use bowline_types::{BatchId, EvmAddress, EvmHash, StoreId, StreamId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{AnchorRoutes, rows};
use crate::{AnchorContractKind, AnchorError, AnchorOutcome, AnchorProgress};

/// Maximum number of seconds that a request waits for its anchor.
const WAIT_SECS_MAX: u64 = 20;

/// Seconds of the request timeout that are reserved for sending the response.
const RESPONSE_RESERVE_SECS: u64 = 5;

/// Default maximum number of events in a commitment created for anchoring.
const EVENTS_DEFAULT: u64 = 1_024;

/// The commitment to anchor.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AnchorRequest {
    /// The commitment.
    #[schema(value_type = String, format = "uuid")]
    batch_id: BatchId,
}

/// The range to commit and anchor.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = CommitRequest)]
pub(super) struct CommitAndAnchorRequest {
    /// The tenant.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The store.
    #[schema(value_type = String, format = "uuid")]
    store_id: StoreId,
    /// The first sequence number; after the last commitment if absent.
    sequence_start: Option<u64>,
    /// The last sequence number; the head if absent, but no more than `max_events`.
    sequence_end: Option<u64>,
    /// The maximum number of events. Defaults to 1,024.
    max_events: Option<u64>,
}

/// A commitment and its anchor. Roots are unprefixed hex.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AnchorAnswer)]
pub struct AnchorResponse {
    /// The commitment.
    #[schema(value_type = String, format = "uuid")]
    pub batch_id: BatchId,
    /// `anchored`, `already_anchored`, `mined`, `sent` or `pending`.
    pub status: String,
    /// The stream's tenant.
    #[schema(value_type = String, format = "uuid")]
    pub tenant_id: TenantId,
    /// The stream's store.
    #[schema(value_type = String, format = "uuid")]
    pub store_id: StoreId,
    /// The first sequence number.
    pub sequence_start: u64,
    /// The last sequence number.
    pub sequence_end: u64,
    /// The number of events in the commitment.
    pub event_count: u32,
    /// The root over the events.
    pub merkle_root: String,
    /// The state root before the commitment.
    pub prev_state_root: String,
    /// The state root after the commitment.
    pub new_state_root: String,
    /// The external chain.
    pub chain_id: Option<u64>,
    /// The anchor transaction.
    #[schema(value_type = Option<String>)]
    pub chain_tx_hash: Option<EvmHash>,
    /// The transaction's block.
    pub chain_block_number: Option<u64>,
    /// Confirmations required for finality.
    pub confirmations_needed: u64,
    /// When it became final.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub anchored_at: Option<Timestamp>,
}

/// A commitment compared with the chain.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AnchorCheck)]
pub struct AnchorVerificationResponse {
    /// The commitment.
    #[schema(value_type = String, format = "uuid")]
    pub batch_id: BatchId,
    /// Whether this exact commitment is on the chain.
    pub anchored_on_chain: bool,
    /// The chain.
    pub chain_id: u64,
    /// The contract.
    #[schema(value_type = String)]
    pub contract: EvmAddress,
    /// The contract's interface: `bowline` or `original`.
    #[schema(value_type = String)]
    pub contract_kind: AnchorContractKind,
    /// The block that contains it.
    pub block_number: Option<u64>,
    /// The number of confirmations (later blocks).
    pub confirmations: Option<u64>,
    /// The chain's last block.
    pub head_block: u64,
    /// Whether this node has recorded it as anchored.
    pub is_anchored: bool,
}

/// Anchor a commitment now, along with all earlier pending ones. Waits up to 20 s for a block; if the anchor is not final by then,
/// anchoring continues in the background.
#[utoipa::path(post, path = "/api/v1/ves/anchor", operation_id = "anchor_commitment", tag = "anchor", request_body = AnchorRequest, responses(
    (status = 200, description = "The anchor is final", body = AnchorResponse),
    (status = 202, description = "Anchoring is in progress: `status` is `mined`, `sent` or `pending`", body = AnchorResponse),
    (status = 404, description = "`BATCH_NOT_FOUND`"),
    (status = 502, description = "`ANCHOR_FAILED`: `details` contains the cause's `code` and `fix`. The commitment stays valid and is anchored once \
     the cause is resolved"),
    (status = 503, description = "`ANCHOR_NOT_CONFIGURED`")))]
pub(super) async fn anchor(
    State(state): State<AnchorRoutes>,
    access: AccessControl,
    principal: Principal,
    JsonBody(AnchorRequest { batch_id }): JsonBody<AnchorRequest>,
) -> Result<(StatusCode, Json<AnchorResponse>), ApiError> {
    principal.require(Permission::Admin)?;
    let record = readable_commitment(state.line.store.as_ref(), &principal, batch_id).await?;
    principal.require_stream(Permission::Admin, record.commitment.stream)?;
    let (status, answer) = request_anchor(&state, &access, batch_id).await?;
    Ok((status, Json(answer)))
}

/// Commit the uncommitted events or a given range, and anchor the commitment.
#[utoipa::path(post, path = "/api/v1/ves/commitments/anchor", tag = "anchor", request_body = CommitAndAnchorRequest, responses(
    (status = 200, description = "The range is committed, and its anchor is final", body = AnchorResponse),
    (status = 202, description = "The range is committed, and anchoring is in progress", body = AnchorResponse),
    (status = 400, description = "`SEQUENCE_GAP`: the range does not continue the chain, or is incomplete"),
    (status = 502, description = "`ANCHOR_FAILED`: the range is committed, and is anchored once the cause in `details` is resolved"),
    (status = 503, description = "`ANCHOR_NOT_CONFIGURED`; nothing was committed")))]
pub(super) async fn commit_and_anchor(
    State(state): State<AnchorRoutes>,
    access: AccessControl,
    principal: Principal,
    JsonBody(request): JsonBody<CommitAndAnchorRequest>,
) -> Result<(StatusCode, Json<AnchorResponse>), ApiError> {
    let stream = StreamId::new(request.tenant_id, request.store_id);
    principal.require_stream(Permission::Admin, stream)?;
    if !state.anchors.is_configured() {
        return Err(AnchorError::NotConfigured.into());
    }
    let events_max = request.max_events.unwrap_or(EVENTS_DEFAULT);
    let events_max = events_max.clamp(1, access.limits().commitment_events_max.max(1));
    let store = Arc::clone(&state.line.store);
    let clock = Arc::clone(&state.line.clock);
    let range = CommitRange { sequence_start: request.sequence_start, sequence_end: request.sequence_end };
    let commitments = CommitmentService::new(store, clock, events_max);
    let record = commitments
        .commit(stream, range, CommitmentOrigin::Client)
        .await
        .map_err(|error| ApiError::from_subsystem_error(error.into_client_error()))?;
    let (status, answer) = request_anchor(&state, &access, record.commitment.batch_id).await?;
    Ok((status, Json(answer)))
}

/// Verify that this exact commitment is on the chain.
#[utoipa::path(get, path = "/api/v1/ves/anchor/{batch_id}/verify", operation_id = "verify_anchor", tag = "anchor",
    params(("batch_id" = String, Path, description = "The commitment")), responses(
    (status = 200, description = "The verification result", body = AnchorVerificationResponse),
    (status = 404, description = "`BATCH_NOT_FOUND`"),
    (status = 502, description = "`ANCHOR_FAILED`: the chain cannot be queried"),
    (status = 503, description = "`ANCHOR_NOT_CONFIGURED`")))]
pub(super) async fn verify(
    State(state): State<AnchorRoutes>,
    principal: Principal,
    PathParams(batch_id): PathParams<BatchId>,
) -> Result<Json<AnchorVerificationResponse>, ApiError> {
    principal.require(Permission::Read)?;
    let record = readable_commitment(state.line.store.as_ref(), &principal, batch_id).await?;
    let found = state.anchors.verify(batch_id).await?;
    Ok(Json(AnchorVerificationResponse {
        batch_id,
        anchored_on_chain: found.on_chain,
        chain_id: found.target.chain_id,
        contract: found.target.contract,
        contract_kind: found.kind,
        block_number: found.block_number,
        confirmations: found.confirmations,
        head_block: found.head_block,
        is_anchored: record.anchor.is_some(),
    }))
}

/// Requests the anchor and waits for the outcome.
async fn request_anchor(
    state: &AnchorRoutes,
    access: &AccessControl,
    batch_id: BatchId,
) -> Result<(StatusCode, AnchorResponse), ApiError> {
    let secs = access.limits().request_secs_max.saturating_sub(RESPONSE_RESERVE_SECS).min(WAIT_SECS_MAX);
    let anchored = state.anchors.anchor(batch_id, Duration::from_secs(secs)).await?;
    let status = match anchored.progress {
        AnchorProgress::AlreadyAnchored | AnchorProgress::Anchored => StatusCode::OK,
        AnchorProgress::Mined | AnchorProgress::Sent | AnchorProgress::Pending => StatusCode::ACCEPTED,
    };
    Ok((status, to_response(&anchored, state.anchors.confirmations_needed())))
}

fn to_response(anchored: &AnchorOutcome, confirmations_needed: u64) -> AnchorResponse {
    let AnchorOutcome { progress, record, send } = anchored;
    let CommitmentRecord { commitment, anchor, .. } = record;
    let (chain_id, tx_hash, block_number) = match (anchor, send) {
        (Some(mark), _) => (Some(mark.chain_id), mark.tx_hash, mark.block_number),
        (None, Some(send)) => (Some(send.target.chain_id), rows::tx_hash(send), rows::block_number(send)),
        (None, None) => (None, None, None),
    };
    AnchorResponse {
        batch_id: commitment.batch_id,
        status: progress.as_str().to_owned(),
        tenant_id: commitment.stream.tenant_id,
        store_id: commitment.stream.store_id,
        sequence_start: commitment.sequence_start,
        sequence_end: commitment.sequence_end,
        event_count: commitment.leaf_count,
        merkle_root: commitment.merkle_root.to_string(),
        prev_state_root: commitment.prev_state_root.to_string(),
        new_state_root: commitment.new_state_root.to_string(),
        chain_id,
        chain_tx_hash: tx_hash,
        chain_block_number: block_number,
        confirmations_needed,
        anchored_at: anchor.map(|mark| mark.anchored_at),
    }
}
