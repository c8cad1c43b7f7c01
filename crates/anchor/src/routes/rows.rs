//! Routes that list a stream's commitments with their anchors and show all attempts for one commitment.
//!
//! Rows are flat so that they can be plotted directly. Numeric values are JSON numbers, and missing values
//! are null.

use axum::Json;
use axum::extract::State;
use bowline_event_log::commitment_json;
use bowline_http::{
    ApiError, PathParams, Principal, QueryStringParams, ResponseBudget, readable_commitment, schemas,
};
use bowline_store::Permission;
use bowline_types::{BatchId, EvmAddress, EvmHash, StoreId, StreamId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};
use uuid::Uuid;

use super::AnchorRoutes;
use crate::tables::{AnchorFilter, AnchorRow, AnchorSend, AnchorSendState, AnchorTransaction};

/// Default page size.
const LIST_DEFAULT: usize = 100;

/// Maximum page size.
const LIST_MAX: usize = 1_000;

/// Estimated size of a listed commitment and its send, in bytes.
const LIST_ITEM_BYTES: usize = 2 << 10;

/// List parameters.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ListAnchorsQuery {
    /// The tenant.
    #[param(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The store.
    #[param(value_type = String, format = "uuid")]
    store_id: StoreId,
    /// Return commitments after this chain position: the `next` value from the previous page.
    cursor: Option<u64>,
    /// Page size, up to 1,000. Defaults to 100.
    limit: Option<usize>,
}

/// A page of a stream's commitments, in the order of their chain.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AnchorPage {
    /// The stream's tenant.
    #[schema(value_type = String, format = "uuid")]
    pub tenant_id: TenantId,
    /// The stream's store.
    #[schema(value_type = String, format = "uuid")]
    pub store_id: StoreId,
    /// The commitments.
    pub data: Vec<CommitmentAnchor>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<u64>,
}

/// A commitment and its anchor.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CommitmentAnchor {
    /// Its position in the stream's chain, from 1.
    pub position: u64,
    /// The commitment.
    #[schema(value_type = String, format = "uuid")]
    pub batch_id: BatchId,
    /// The commitment that it replaces.
    #[schema(value_type = Option<String>, format = "uuid")]
    pub corrects: Option<BatchId>,
    /// The commitment that replaces it.
    #[schema(value_type = Option<String>, format = "uuid")]
    pub corrected_by: Option<BatchId>,
    /// The first sequence number.
    pub sequence_start: u64,
    /// The last sequence number.
    pub sequence_end: u64,
    /// The number of events covered.
    pub count: u32,
    /// When it was created.
    #[schema(value_type = String, format = "date-time")]
    pub committed_at: Timestamp,
    /// `pending`, `sent`, `mined` or `anchored`.
    pub state: String,
    /// The external chain.
    pub chain_id: Option<u64>,
    /// The anchor contract.
    #[schema(value_type = Option<String>)]
    pub contract: Option<EvmAddress>,
    /// The anchor transaction.
    #[schema(value_type = Option<String>)]
    pub tx_hash: Option<EvmHash>,
    /// The transaction's block.
    pub block_number: Option<u64>,
    /// Gas used by the whole transaction.
    pub gas_used: Option<u64>,
    /// Commitments in the transaction.
    pub shared_by: u64,
    /// Gas per commitment.
    pub gas_share: Option<u64>,
    /// The gas price in wei.
    pub gas_price_wei: Option<String>,
    /// When it became final.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub anchored_at: Option<Timestamp>,
    /// Seconds from commitment to finality.
    pub seconds_to_anchor: Option<f64>,
}

/// A commitment with every transaction that was sent for it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AnchorHistory {
    /// The commitment.
    #[serde(flatten)]
    #[schema(value_type = schemas::Commitment)]
    pub commitment: Value,
    /// `pending`, `sent`, `mined` or `anchored`.
    pub state: String,
    /// The attempts, oldest first.
    pub attempts: Vec<AnchorAttempt>,
}

/// An attempt to anchor commitments together.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct AnchorAttempt {
    /// Its id.
    pub send_id: Uuid,
    /// `open`, `mined`, `anchored` or `void`.
    pub state: String,
    /// `own`; `adopted` if it was found on the chain; or `reported` by an external anchoring service.
    pub origin: String,
    /// The chain.
    pub chain_id: u64,
    /// The contract.
    #[schema(value_type = String)]
    pub contract: EvmAddress,
    /// The account that pays.
    #[schema(value_type = String)]
    pub sender: EvmAddress,
    /// The account's nonce.
    pub nonce: Option<u64>,
    /// The number of commitments.
    pub commitments: usize,
    /// The time at which it was recorded.
    #[schema(value_type = String, format = "date-time")]
    pub created_at: Timestamp,
    /// The transaction that was mined, or the newest.
    #[schema(value_type = Option<String>)]
    pub tx_hash: Option<EvmHash>,
    /// Its block.
    pub block_number: Option<u64>,
    /// The block's hash.
    #[schema(value_type = Option<String>)]
    pub block_hash: Option<EvmHash>,
    /// The gas limit.
    pub gas_limit: u64,
    /// Gas that it used.
    pub gas_used: Option<u64>,
    /// The gas price in wei.
    pub gas_price_wei: Option<String>,
    /// When it became final or void.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub settled_at: Option<Timestamp>,
    /// The reason why it is void.
    pub reason: Option<String>,
    /// The transactions that were signed for it.
    pub transactions: Vec<SignedAnchorTransaction>,
}

/// A signed transaction.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = SignedTransaction)]
pub struct SignedAnchorTransaction {
    /// Its hash.
    #[schema(value_type = String)]
    pub tx_hash: EvmHash,
    /// The maximum fee per gas, in wei.
    pub fee_max_wei: String,
    /// The priority fee per gas, in wei.
    pub tip_wei: String,
    /// The time of the signature.
    #[schema(value_type = String, format = "date-time")]
    pub signed_at: Timestamp,
}

/// List a stream's commitments in chain order, with their anchors.
#[utoipa::path(get, path = "/api/v1/anchors", operation_id = "list_anchors", tag = "anchor", params(ListAnchorsQuery), responses(
    (status = 200, description = "The page", body = AnchorPage)))]
pub(super) async fn list(
    State(state): State<AnchorRoutes>,
    principal: Principal,
    response_budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<ListAnchorsQuery>,
) -> Result<Json<AnchorPage>, ApiError> {
    let stream = StreamId::new(query.tenant_id, query.store_id);
    principal.require_stream(Permission::Read, stream)?;
    let limit = query.limit.unwrap_or(LIST_DEFAULT).clamp(1, LIST_MAX);
    response_budget.reserve(2 * limit * LIST_ITEM_BYTES).await?;
    let rows = state.anchors.rows(AnchorFilter { stream, after: query.cursor.unwrap_or(0), limit }).await?;
    let last = if rows.len() == limit { rows.last() } else { None };
    let next = last.map(|row| row.commitment.chain.position);
    let StreamId { tenant_id, store_id } = stream;
    Ok(Json(AnchorPage { tenant_id, store_id, data: rows.iter().map(to_commitment_anchor).collect(), next }))
}

/// Retrieve a commitment and every transaction sent for it.
#[utoipa::path(get, path = "/api/v1/anchors/{batch_id}", operation_id = "get_anchor", tag = "anchor",
    params(("batch_id" = String, Path, description = "The commitment")), responses(
    (status = 200, description = "The commitment with its anchor", body = AnchorHistory),
    (status = 404, description = "`BATCH_NOT_FOUND`")))]
pub(super) async fn get(
    State(state): State<AnchorRoutes>,
    principal: Principal,
    PathParams(batch_id): PathParams<BatchId>,
) -> Result<Json<AnchorHistory>, ApiError> {
    principal.require(Permission::Read)?;
    let record = readable_commitment(state.line.store.as_ref(), &principal, batch_id).await?;
    let sends = state.anchors.sends_of(batch_id).await?;
    let attempts = sends.iter().map(to_attempt).collect();
    let is_anchored = record.anchor.is_some();
    let live = crate::current_send(sends, is_anchored);
    let state = state_name(is_anchored, live.as_ref()).to_owned();
    Ok(Json(AnchorHistory { commitment: commitment_json(&record), state, attempts }))
}

/// Returns the hash of a send's mined transaction, or otherwise of the most recently signed one.
pub(super) fn tx_hash(send: &AnchorSend) -> Option<EvmHash> {
    let newest = send.transactions.last().map(|transaction| transaction.tx_hash);
    send.mined.map_or(newest, |mined| mined.tx_hash)
}

/// Returns a send's block number, or `None` if the contract only confirms the anchor without a block.
pub(super) fn block_number(send: &AnchorSend) -> Option<u64> {
    send.mined.map(|mined| mined.block_number).filter(|number| *number > 0)
}

fn state_name(is_anchored: bool, send: Option<&AnchorSend>) -> &'static str {
    match (is_anchored, send.map(|send| send.state)) {
        (true, _) => "anchored",
        (false, Some(AnchorSendState::Mined)) => "mined",
        (false, Some(AnchorSendState::Open)) => "sent",
        (false, Some(AnchorSendState::Anchored | AnchorSendState::Void) | None) => "pending",
    }
}

fn to_commitment_anchor(row: &AnchorRow) -> CommitmentAnchor {
    let AnchorRow { commitment: record, send, shared_by } = row;
    let commitment = &record.commitment;
    let mark = record.anchor;
    let send = crate::current_send(send.clone().into_iter().collect(), mark.is_some());
    let send = send.as_ref();
    let gas_used = send.and_then(|send| send.mined?.gas_used);
    let gas_price = send.and_then(|send| send.mined?.gas_price);
    let target = send.map(|send| send.target);
    CommitmentAnchor {
        position: record.chain.position,
        batch_id: commitment.batch_id,
        corrects: commitment.corrects,
        corrected_by: record.chain.corrected_by,
        sequence_start: commitment.sequence_start,
        sequence_end: commitment.sequence_end,
        count: commitment.leaf_count,
        committed_at: commitment.committed_at,
        state: state_name(mark.is_some(), send).to_owned(),
        chain_id: mark.map(|mark| mark.chain_id).or(target.map(|target| target.chain_id)),
        contract: target.map(|target| target.contract),
        tx_hash: mark.and_then(|mark| mark.tx_hash).or(send.and_then(tx_hash)),
        block_number: mark.and_then(|mark| mark.block_number).or(send.and_then(block_number)),
        gas_used,
        shared_by: *shared_by,
        gas_share: gas_used.map(|gas| gas / (*shared_by).max(1)),
        gas_price_wei: gas_price.map(|price| price.to_string()),
        anchored_at: mark.map(|mark| mark.anchored_at),
        seconds_to_anchor: mark.map(|mark| seconds_between(commitment.committed_at, mark.anchored_at)),
    }
}

fn to_attempt(send: &AnchorSend) -> AnchorAttempt {
    let mined = send.mined;
    AnchorAttempt {
        send_id: send.send_id,
        state: send.state.as_str().to_owned(),
        origin: send.origin.as_str().to_owned(),
        chain_id: send.target.chain_id,
        contract: send.target.contract,
        sender: send.sender,
        nonce: send.nonce,
        commitments: send.batch_ids.len(),
        created_at: send.created_at,
        tx_hash: tx_hash(send),
        block_number: block_number(send),
        block_hash: mined.and_then(|mined| mined.block_hash),
        gas_limit: send.gas_limit,
        gas_used: mined.and_then(|mined| mined.gas_used),
        gas_price_wei: mined.and_then(|mined| mined.gas_price).map(|price| price.to_string()),
        settled_at: send.settled_at,
        reason: send.reason.clone(),
        transactions: send.transactions.iter().map(to_signed_transaction).collect(),
    }
}

fn to_signed_transaction(transaction: &AnchorTransaction) -> SignedAnchorTransaction {
    SignedAnchorTransaction {
        tx_hash: transaction.tx_hash,
        fee_max_wei: transaction.fee_max.to_string(),
        tip_wei: transaction.tip.to_string(),
        signed_at: transaction.recorded_at,
    }
}

/// Returns the difference in seconds with millisecond precision. Clocks and blocks are no more precise than
/// that.
fn seconds_between(earlier: Timestamp, later: Timestamp) -> f64 {
    let millis = later.micros().saturating_sub(earlier.micros()).max(0) / 1_000;
    millis as f64 / 1_000.0
}
