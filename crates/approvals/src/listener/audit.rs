//! Routes for the audit trail: paginated, as a file export, as an event stream, and for a single approval.
//!
//! Anyone who can read an approval may read its entries. Only administrators and auditors may read the whole
//! trail.

use axum::extract::State;
use axum::http::{HeaderName, header};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use bowline_http::schemas::SequencedEvent;
use bowline_http::{
    AccessControl, LongPollLimit, LongWorkKind, PathParams, QueryStringParams, ResponseBudget, limit, routes,
};
use bowline_types::BatchId;
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use uuid::Uuid;

use super::page::{PagedListResponse, cursor_page_response};
use super::proofs::{HISTORY_BYTES, ProofVerificationResponse, prove, serialize_proof, verify_proof};
use super::response::{
    ApprovalApiResult, FullListResponse, SuccessResponse, full_list_response, success_response,
};
use super::{NoQueryParamsMarker, stream};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::entity::approvals_stream;
use crate::proof::ApprovalProofDocument;
use crate::service::ApprovalService;
use crate::spreadsheet::CsvDelimiter;
use crate::trail::{AuditTrailEntry, csv, excel_csv};

/// The maximum number of entries in one export. The `x-next-cursor` header says where the next export begins.
const EXPORT_ENTRIES_MAX: usize = 5_000;

/// The estimated size in bytes of the event behind one entry. An approval's first event contains its whole
/// workflow.
const ENTRY_BYTES_ESTIMATE: usize = 64 << 10;

/// The maximum size in bytes of the events in one export.
const EXPORT_BYTES: usize = 16 << 20;

pub(super) fn routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new()
        .routes(routes!(stream_status).into())
        .routes(routes!(of_instance).into())
        .routes(routes!(proof).into())
        .routes(routes!(of_event).into())
        .routes(routes!(verified).into())
        .layer(Extension(NoQueryParamsMarker))
        .routes(routes!(list).into())
        .routes(routes!(export).into())
        .routes(routes!(stream::follow).into())
        .routes(routes!(poll).into())
        .layer(Extension(LongPollLimit::new(stream::OPEN_STREAMS_MAX)))
        .layer(Extension(stream::OpenAuditStreamCounts::default()))
}

/// Pagination parameters for the audit trail.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct AuditTrailPageQuery {
    /// The `next` value from the previous page: the number of the last event scanned.
    #[serde(default)]
    cursor: u64,
    /// Page size, 1 to 100. Defaults to 20. A short page is not necessarily the last.
    limit: Option<usize>,
}

/// List the organization's audit trail, oldest first.
#[utoipa::path(get, path = "/", operation_id = "list_trail", tag = "trail", params(AuditTrailPageQuery), responses(
    (status = 200, description = "A page of audit entries", body = PagedListResponse<AuditTrailEntry>)))]
async fn list(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<AuditTrailPageQuery>,
) -> Result<Json<PagedListResponse<AuditTrailEntry>>, ApprovalApiError> {
    caller.require_read_all()?;
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let limit = limit(query.limit)?;
    budget.reserve(limit * ENTRY_BYTES_ESTIMATE).await?;
    let (lines, next) = service.audit_trail(caller.tenant_id, query.cursor, limit).await?;
    Ok(cursor_page_response(lines, next))
}

/// Poll the audit trail from the last event number, for clients that cannot use event streams.
#[utoipa::path(get, path = "/poll", operation_id = "poll_trail", tag = "trail", params(AuditTrailPageQuery), responses(
    (status = 200, description = "A page of audit entries", body = PagedListResponse<AuditTrailEntry>)))]
async fn poll(
    service: State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    behind: QueryStringParams<AuditTrailPageQuery>,
) -> Result<Json<PagedListResponse<AuditTrailEntry>>, ApprovalApiError> {
    list(service, caller, access, budget, behind).await
}

/// Get an approval's audit trail, including state names.
#[utoipa::path(get, path = "/instance/{id}", operation_id = "list_approval_trail", tag = "trail",
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The audit entries", body = FullListResponse<AuditTrailEntry>),
    (status = 404, description = "`NOT_FOUND`: it does not exist, or the caller cannot read it")))]
async fn of_instance(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    PathParams(id): PathParams<Uuid>,
) -> Result<Json<FullListResponse<AuditTrailEntry>>, ApprovalApiError> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    budget.reserve(HISTORY_BYTES).await?;
    Ok(full_list_response(service.approval_audit_trail(&caller, id).await?))
}

/// The same proof as `/api/v1/compliance-proofs/instance/{id}`.
#[utoipa::path(get, path = "/instance/{id}/proof", operation_id = "get_proof_of_trail", tag = "trail",
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The proof", body = SuccessResponse<ApprovalProofDocument>),
    (status = 404, description = "`NOT_FOUND`: it does not exist, or the caller cannot read it"),
    (status = 409, description = "`NOT_COMMITTED`: an event is not covered by a commitment yet")))]
async fn proof(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    PathParams(id): PathParams<Uuid>,
) -> ApprovalApiResult<ApprovalProofDocument> {
    prove(&service, &caller, &access, &budget, id, false).await
}

/// The format of an audit trail export.
#[derive(Clone, Copy, Default, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = Format)]
enum AuditExportFormat {
    #[default]
    Csv,
    Json,
    Excel,
}

/// The range and format of an audit trail export.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct AuditTrailExportQuery {
    /// The `x-next-cursor` value from the previous export.
    #[serde(default)]
    cursor: u64,
    /// The file format. Defaults to `csv`. `excel` is CSV with a byte order mark and times that a
    /// spreadsheet recognizes.
    #[serde(default)]
    #[param(inline)]
    format: AuditExportFormat,
    /// The field delimiter, which applies only to the `excel` format. Defaults to `comma`.
    #[param(inline)]
    delimiter: Option<CsvDelimiter>,
}

/// Export up to 5,000 audit entries as a file. The `x-next-cursor` header contains the cursor for the next file, and is empty for the
/// last one.
#[utoipa::path(get, path = "/export", operation_id = "export_trail", tag = "trail", params(AuditTrailExportQuery), responses(
    (status = 200, description = "The file", content((Vec<AuditTrailEntry> = "application/json"), (String = "text/csv")))))]
async fn export(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<AuditTrailExportQuery>,
) -> Result<impl IntoResponse, ApprovalApiError> {
    caller.require_read_all()?;
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    if query.delimiter.is_some() && !matches!(query.format, AuditExportFormat::Excel) {
        return Err(ApprovalApiError::invalid_field("delimiter", "requires `format=excel`"));
    }
    budget.reserve(EXPORT_BYTES).await?;
    let (lines, next) = service.audit_trail(caller.tenant_id, query.cursor, EXPORT_ENTRIES_MAX).await?;
    let next = next.map(|next| next.to_string()).unwrap_or_default();
    let (kind, name, text) = match query.format {
        AuditExportFormat::Csv => ("text/csv; charset=utf-8", "approvals.csv", csv(&lines).into_bytes()),
        AuditExportFormat::Excel => (
            "text/csv; charset=utf-8",
            "approvals.csv",
            excel_csv(&lines, query.delimiter.unwrap_or_default()),
        ),
        AuditExportFormat::Json => {
            let text = serde_json::to_vec(&lines);
            let text =
                text.map_err(|error| ApprovalApiError::new(500, "INTERNAL_ERROR", error.to_string()))?;
            ("application/json", "approvals.json", text)
        }
    };
    let headers = [
        (header::CONTENT_TYPE, kind.to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
        (HeaderName::from_static("x-next-cursor"), next),
    ];
    Ok((headers, text))
}

/// Verify an approval's stored events, receipts and commitments.
#[utoipa::path(get, path = "/verify/{id}", operation_id = "verify_approval", tag = "trail",
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The verification result", body = SuccessResponse<ProofVerificationResponse>),
    (status = 404, description = "`NOT_FOUND`"),
    (status = 409, description = "`NOT_COMMITTED`: an event is not covered by a commitment yet")))]
async fn verified(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    PathParams(id): PathParams<Uuid>,
) -> ApprovalApiResult<ProofVerificationResponse> {
    caller.require_read_all()?;
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    budget.reserve(HISTORY_BYTES).await?;
    verify_proof(&service, &caller, serialize_proof(&service.prove(&caller, id, false).await?)?).await
}

/// An approval event with its inclusion proof. The members are the input files for `bowline verify proof`.
#[derive(Serialize, ToSchema)]
#[schema(as = ApprovalEventProof)]
struct EventProof {
    /// The event as it was signed, with its receipt.
    #[schema(value_type = SequencedEvent)]
    event: Box<RawValue>,
    /// The inclusion proof.
    proof: ApprovalEventInclusionProof,
}

/// The Merkle path from an event to a commitment's root.
#[derive(Serialize, ToSchema)]
#[schema(as = ApprovalEventInclusion)]
struct ApprovalEventInclusionProof {
    /// The event's number.
    sequence_number: u64,
    /// The commitment.
    #[schema(value_type = String, format = "uuid")]
    batch_id: BatchId,
    /// The commitment's Merkle root.
    #[schema(value_type = String)]
    merkle_root: Hash,
    /// The event's leaf.
    #[schema(value_type = String)]
    leaf_hash: Hash,
    /// The leaf's index in the commitment.
    leaf_index: u64,
    /// The siblings from the leaf to the root.
    #[schema(value_type = Vec<String>)]
    proof_path: Vec<Hash>,
}

/// Get an approval event with its inclusion proof.
#[utoipa::path(get, path = "/transition/{number}/proof", operation_id = "prove_approval_event", tag = "trail",
    params(("number" = u64, Path, description = "The event's number in the trail")), responses(
    (status = 200, description = "The event and its proof", body = SuccessResponse<EventProof>),
    (status = 404, description = "`NOT_FOUND`: no approval that the caller may read has such an event"),
    (status = 409, description = "`NOT_COMMITTED`: the event is not covered by a commitment yet")))]
async fn of_event(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(number): PathParams<u64>,
) -> ApprovalApiResult<EventProof> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let (event, answer) = service.prove_event(&caller, number).await?;
    let proof = ApprovalEventInclusionProof {
        sequence_number: answer.sequence_number,
        batch_id: answer.commitment.batch_id,
        merkle_root: answer.commitment.merkle_root,
        leaf_hash: answer.proof.leaf_hash,
        leaf_index: answer.proof.leaf_index,
        proof_path: answer.proof.path,
    };
    Ok(success_response(EventProof { event, proof }))
}

/// The status of the audit event stream.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = TrailReaders)]
struct AuditStreamStatus {
    /// Always `true`.
    active: bool,
    /// Number of the organization's subscribers connected to this process.
    connected_clients: u64,
    /// The number of the trail's last event.
    last_number: u64,
}

/// Get the audit stream's subscriber count on this process and its latest event number.
#[utoipa::path(get, path = "/stream/status", operation_id = "count_trail_readers", tag = "trail", responses(
    (status = 200, description = "The stream status", body = SuccessResponse<AuditStreamStatus>)))]
async fn stream_status(
    State(service): State<ApprovalService>,
    caller: Caller,
    Extension(streams): Extension<stream::OpenAuditStreamCounts>,
) -> ApprovalApiResult<AuditStreamStatus> {
    caller.require_admin()?;
    let head = service.line().reader.head(approvals_stream(caller.tenant_id)).await?;
    Ok(success_response(AuditStreamStatus {
        active: true,
        connected_clients: streams.count(caller.tenant_id),
        last_number: head.map_or(0, |head| head.head),
    }))
}
