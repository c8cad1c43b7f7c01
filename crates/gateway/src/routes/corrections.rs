//! Routes to recompute a commitment and to correct an invalid one.
//!
//! The event log decides whether a commitment is invalid. These routes only parse requests and render
//! responses.

use axum::Json;
use axum::extract::State;
use bowline_event_log::{CorrectionRequest, commitment_json};
use bowline_http::{
    AccessControl, ApiError, JsonBody, LongWorkKind, PathParams, Principal, readable_commitment, schemas,
};
use bowline_store::Permission;
use bowline_types::{BatchId, Code, StoreId, TenantId};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::errors;
use crate::state::GatewayState;

/// A correction and its reason.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = CorrectRequest)]
pub(super) struct CorrectCommitmentRequest {
    /// A human-readable reason, 1 to 1,000 characters; stored with both commitments.
    reason: String,
    /// Correct the commitment even if it is valid.
    #[serde(default)]
    force: bool,
}

/// A commitment compared with the stored events.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CommitmentCheck {
    /// The commitment.
    #[schema(value_type = String, format = "uuid")]
    pub batch_id: BatchId,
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
    /// Whether the commitment is valid.
    pub valid: bool,
    /// Descriptions of the problems found.
    pub problems: Vec<String>,
    /// Its root, in unprefixed hex.
    pub merkle_root: String,
    /// The root of the stored events; null if some are missing.
    pub computed_root: Option<String>,
    /// The commitment that it replaces.
    #[schema(value_type = Option<String>, format = "uuid")]
    pub corrects: Option<BatchId>,
    /// The commitment that replaces it.
    #[schema(value_type = Option<String>, format = "uuid")]
    pub corrected_by: Option<BatchId>,
}

/// Recompute a commitment from the stored events' leaves, and compare its state root and its link to its predecessor.
#[utoipa::path(get, path = "/api/v1/ves/commitments/{batch_id}/check", operation_id = "check_commitment", tag = "prove",
    params(("batch_id" = String, Path, description = "The commitment")), responses(
    (status = 200, description = "The comparison", body = CommitmentCheck),
    (status = 404, description = "`BATCH_NOT_FOUND`")))]
pub(super) async fn check(
    State(api): State<GatewayState>,
    access: AccessControl,
    principal: Principal,
    PathParams(batch_id): PathParams<BatchId>,
) -> Result<Json<CommitmentCheck>, ApiError> {
    principal.require(Permission::Read)?;
    readable_commitment(api.line.store.as_ref(), &principal, batch_id).await?;
    let missing = || ApiError::new(Code::BatchNotFound, format!("there is no commitment {batch_id}"));
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, principal.tenant_id).await?;
    let check = api.line.commitments.check(batch_id).await?.ok_or_else(missing)?;
    let commitment = &check.record.commitment;
    Ok(Json(CommitmentCheck {
        batch_id,
        tenant_id: commitment.stream.tenant_id,
        store_id: commitment.stream.store_id,
        sequence_start: commitment.sequence_start,
        sequence_end: commitment.sequence_end,
        valid: check.problems.is_empty(),
        problems: check.problems,
        merkle_root: commitment.merkle_root.to_string(),
        computed_root: check.computed_root.map(|root| root.to_string()),
        corrects: commitment.corrects,
        corrected_by: check.record.chain.corrected_by,
    }))
}

/// Correct an invalid commitment. A new commitment at the end of the chain covers the same range with the root of the stored events,
/// and the original is marked as corrected. Nothing is deleted.
#[utoipa::path(post, path = "/api/v1/ves/commitments/{batch_id}/correct", operation_id = "correct_commitment", tag = "prove",
    params(("batch_id" = String, Path, description = "The incorrect commitment")), request_body = CorrectCommitmentRequest,
    responses(
    (status = 200, description = "The correction, a commitment with `corrects`", body = schemas::Commitment),
    (status = 400, description = "The reason is missing, or `SEQUENCE_GAP`: the range itself is damaged"),
    (status = 404, description = "`BATCH_NOT_FOUND`"),
    (status = 409, description = "`COMMITMENT_INTACT`, or `COMMITMENT_CORRECTED` if already corrected; see `details.corrected_by`")))]
pub(super) async fn correct(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams(batch_id): PathParams<BatchId>,
    JsonBody(request): JsonBody<CorrectCommitmentRequest>,
) -> Result<Json<Value>, ApiError> {
    principal.require(Permission::Admin)?;
    let record = readable_commitment(api.line.store.as_ref(), &principal, batch_id).await?;
    principal.require_stream(Permission::Admin, record.commitment.stream)?;
    let CorrectCommitmentRequest { reason, force } = request;
    let record = api.line.commitments.correct(CorrectionRequest { batch_id, reason, force }).await;
    let record = record.map_err(errors::from_correction_error)?;
    Ok(Json(commitment_json(&record)))
}
