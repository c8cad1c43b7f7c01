//! Routes to create, list and retrieve commitments.
//!
//! The event log decides which range may be committed. These routes only parse requests and render responses.

use axum::Json;
use axum::extract::State;
use bowline_event_log::{CommitRange, commitment_json};
use bowline_http::{
    ApiError, JsonBody, PathParams, Principal, QueryStringParams, ResponseBudget, readable_commitment,
    schemas,
};
use bowline_store::{CommitmentFilter, CommitmentOrigin, CommitmentRecord, Permission};
use bowline_types::{BatchId, StoreId, StreamId, TenantId};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::{IntoParams, ToSchema};

use crate::state::GatewayState;

/// The default and maximum page size.
const LIST_DEFAULT: usize = 1_000;

/// The memory reserved per listed commitment, as JSON values.
const BYTES_PER_LISTED_COMMITMENT: usize = 2 << 10;

/// The range to commit.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = CreateRequest)]
pub(super) struct CreateCommitmentRequest {
    /// The tenant.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The store.
    #[schema(value_type = String, format = "uuid")]
    store_id: StoreId,
    /// The first sequence number; after the last commitment if absent.
    sequence_start: Option<u64>,
    /// The last sequence number; the head if absent.
    sequence_end: Option<u64>,
}

/// Commitment filters.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct CommitmentListQuery {
    /// The tenant.
    #[param(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The store.
    #[param(value_type = String, format = "uuid")]
    store_id: StoreId,
    /// Include anchored commitments.
    all: Option<bool>,
    /// Only commitments that begin at this sequence number or later.
    from: Option<u64>,
    /// Page size. The default and maximum are 1,000.
    limit: Option<usize>,
    /// The `next` value from the previous page.
    cursor: Option<String>,
}

/// A page of a stream's commitments.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct CommitmentList {
    /// The number of commitments on the page.
    count: usize,
    /// The `cursor` for the next page; null on the last page.
    next: Option<String>,
    /// The commitments, oldest first.
    #[schema(value_type = Vec<schemas::Commitment>)]
    commitments: Vec<Value>,
}

/// Commit a range of a stream: a Merkle root over its events, chained to the previous commitment by the state root.
/// Repeating the request for the same range gives the same commitment.
#[utoipa::path(post, path = "/api/v1/ves/commitments", operation_id = "create_commitment", tag = "prove", request_body = CreateCommitmentRequest, responses(
    (status = 200, description = "The commitment", body = schemas::Commitment),
    (status = 400, description = "`SEQUENCE_GAP`: the range does not continue the chain, or is incomplete")))]
pub(super) async fn create(
    State(api): State<GatewayState>,
    principal: Principal,
    JsonBody(request): JsonBody<CreateCommitmentRequest>,
) -> Result<Json<Value>, ApiError> {
    let stream = StreamId::new(request.tenant_id, request.store_id);
    principal.require_stream(Permission::Write, stream)?;
    let range = CommitRange { sequence_start: request.sequence_start, sequence_end: request.sequence_end };
    let record = api
        .line
        .commitments
        .commit(stream, range, CommitmentOrigin::Client)
        .await
        .map_err(|error| ApiError::from_subsystem_error(error.into_client_error()))?;
    Ok(Json(commitment_json(&record)))
}

/// List a stream's commitments, oldest first: either unanchored ones or all.
#[utoipa::path(get, path = "/api/v1/ves/commitments", operation_id = "list_commitments", tag = "prove", params(CommitmentListQuery), responses(
    (status = 200, description = "The commitments", body = CommitmentList)))]
pub(super) async fn list(
    State(api): State<GatewayState>,
    principal: Principal,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<CommitmentListQuery>,
) -> Result<Json<CommitmentList>, ApiError> {
    let stream = StreamId::new(query.tenant_id, query.store_id);
    principal.require_stream(Permission::Read, stream)?;
    let limit = query.limit.unwrap_or(LIST_DEFAULT).clamp(1, LIST_DEFAULT);
    let unanchored_only = !query.all.unwrap_or(false);
    // A correction starts at the same sequence number as the commitment that it replaces, so the cursor also
    // holds the chain position.
    let (from, after) =
        query.cursor.as_deref().map_or(Ok((query.from.unwrap_or(0), 0)), parse_page_cursor)?;
    // Fetch one extra row to learn whether another page follows.
    let filter = CommitmentFilter { stream, from, after, unanchored_only, limit: limit + 1 };
    budget.reserve(limit * BYTES_PER_LISTED_COMMITMENT).await?;
    let mut records = api.line.commitments.list(filter).await?;
    let has_more = records.len() > limit;
    records.truncate(limit);
    let mark_of =
        |last: &CommitmentRecord| format!("{}-{}", last.commitment.sequence_start, last.chain.position);
    let next = if has_more { records.last().map(mark_of) } else { None };
    let commitments: Vec<Value> = records.iter().map(commitment_json).collect();
    Ok(Json(CommitmentList { count: commitments.len(), next, commitments }))
}

fn parse_page_cursor(text: &str) -> Result<(u64, u64), ApiError> {
    let parts =
        text.split_once('-').and_then(|(from, after)| Some((from.parse().ok()?, after.parse().ok()?)));
    parts.ok_or_else(|| ApiError::field("cursor", "must be the `next` value of a previous page"))
}

/// Retrieve a commitment.
#[utoipa::path(get, path = "/api/v1/ves/commitments/{batch_id}", operation_id = "get_commitment", tag = "prove",
    params(("batch_id" = String, Path, description = "The commitment")), responses(
    (status = 200, description = "The commitment", body = schemas::Commitment),
    (status = 404, description = "`BATCH_NOT_FOUND`")))]
pub(super) async fn get(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams(batch_id): PathParams<BatchId>,
) -> Result<Json<Value>, ApiError> {
    principal.require(Permission::Read)?;
    Ok(Json(commitment_json(&readable_commitment(api.line.store.as_ref(), &principal, batch_id).await?)))
}
