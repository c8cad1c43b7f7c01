//! Routes for approval proofs: listing them, fetching one by approval or by decision hash, downloading one,
//! and verifying proofs and documents.
//!
//! Anyone who can read an approval may get its proof. Proofs are not stored; each request builds one from the
//! event log.

use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use axum::{Extension, Json};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_http::{
    AccessControl, EmptyJsonBody, JsonBody, LongWorkKind, PathParams, QueryStringParams, RawBody,
    ResponseBudget, routes,
};
use bowline_runtime::compute;
use bowline_types::{JSON_TREE_BYTES_MAX, Timestamp, json_tree_bytes};
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use uuid::Uuid;

use super::page::{PageRequest, PagedListResponse};
use super::response::{ApprovalApiResult, SuccessResponse, success_response};
use super::{NoQueryParamsMarker, validate_search_text};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::instance::Instance;
use crate::objects::objects;
use crate::proof::{ApprovalProofDocument, Pins, ProvenAction, hash_of_document, verify};
use crate::registration::{Registration, ShownRegistration};
use crate::service::{ApprovalRowFilter, ApprovalService, HISTORY_BYTES_MAX};
use crate::tables::ApprovalListQuery;

/// The maximum size of an approval's history in bytes. The inclusion proofs of its events add little to that.
pub(super) const HISTORY_BYTES: usize = HISTORY_BYTES_MAX;

/// The estimated size in bytes of one page of the list, which contains only names and hashes.
const LIST_BYTES: usize = 256 << 10;

pub(super) fn routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new()
        .routes(routes!(proof).into())
        .routes(routes!(of_hash).into())
        .routes(routes!(file).into())
        .routes(routes!(check).into())
        .routes(routes!(check_documents).into())
        .layer(Extension(NoQueryParamsMarker))
        .routes(routes!(commit_and_prove).into())
        .routes(routes!(list).into())
}

/// A proof in the list.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = ApprovalProofSummary)]
struct ProofListEntry {
    /// The approval.
    instance_id: Uuid,
    /// The decision hash, as also recorded on chain.
    #[schema(value_type = String)]
    proof_hash: Hash,
    /// `APPROVED`, `REJECTED`, `CANCELLED`, `EXPIRED` or `UNDETERMINED`.
    status: &'static str,
    /// When the approval ended.
    #[schema(value_type = String, format = "date-time")]
    ended_at: Timestamp,
    /// Its registration on a chain.
    registration: Option<ShownRegistration>,
    /// A summary of the approval.
    instance: ProofApprovalSummary,
}

/// A summary of an approval.
#[derive(Serialize, ToSchema)]
#[schema(as = ProvenApproval)]
struct ProofApprovalSummary {
    /// The unique ID.
    id: Uuid,
    /// The request's title.
    title: String,
    /// The workflow that it was created from.
    template: ProofWorkflowSummary,
}

/// A summary of a workflow.
#[derive(Serialize, ToSchema)]
#[schema(as = ProvenApprovalWorkflow)]
struct ProofWorkflowSummary {
    /// The unique ID.
    id: Uuid,
    /// The display name.
    name: String,
}

impl From<Instance> for ProofListEntry {
    fn from(instance: Instance) -> Self {
        let template =
            ProofWorkflowSummary { id: instance.workflow_id, name: instance.definition.name.clone() };
        Self {
            instance_id: instance.id,
            proof_hash: instance.fingerprint(),
            status: instance.status(),
            ended_at: instance.entered_at,
            registration: instance.registration.as_ref().map(Registration::shown),
            instance: ProofApprovalSummary { id: instance.id, title: instance.title, template },
        }
    }
}

/// Filters for listing proofs.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ProofListQuery {
    /// The `next` value from the previous page.
    cursor: Option<u64>,
    /// The page number, starting at 1, as an alternative to `cursor`.
    page: Option<u64>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// Only proofs with this outcome: `APPROVED`, `REJECTED`, `CANCELLED`, `EXPIRED` or `UNDETERMINED`.
    status: Option<String>,
}

/// List approvals that have ended and therefore have a provable decision.
#[utoipa::path(get, path = "/", operation_id = "list_approval_proofs", tag = "proofs", params(ProofListQuery), responses(
    (status = 200, description = "A page of proofs", body = PagedListResponse<ProofListEntry>)))]
async fn list(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<ProofListQuery>,
) -> Result<Json<PagedListResponse<ProofListEntry>>, ApprovalApiError> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    budget.reserve(LIST_BYTES).await?;
    let place = PageRequest::new(query.cursor, query.page, query.limit)?;
    let listing = ApprovalListQuery {
        status: validate_search_text("status", query.status)?,
        is_ended: true,
        ..ApprovalListQuery::default()
    };
    let (found, before) = place.instances(&service, &caller, listing, ApprovalRowFilter::default()).await?;
    Ok(place.into_response_page(found.into_iter().map(|item| item.instance.into()).collect(), before))
}

/// Find an approval by its decision hash.
#[utoipa::path(get, path = "/hash/{hash}", operation_id = "find_approval_proof", tag = "proofs",
    params(("hash" = String, Path, description = "The hash of the decision")), responses(
    (status = 200, description = "The proof summary", body = SuccessResponse<ProofListEntry>),
    (status = 404, description = "`NOT_FOUND`: no decision that the caller may read has this hash")))]
async fn of_hash(
    State(service): State<ApprovalService>,
    caller: Caller,
    PathParams(hash): PathParams<Hash>,
) -> ApprovalApiResult<ProofListEntry> {
    Ok(success_response(service.find_by_fingerprint(&caller, hash).await?.into()))
}

/// Builds the proof of an approval. If `commits` is true, uncommitted events are committed first. The events
/// are copied exactly as they were signed, without being parsed.
pub(super) async fn prove(
    service: &ApprovalService,
    caller: &Caller,
    access: &AccessControl,
    budget: &ResponseBudget,
    id: Uuid,
    commits: bool,
) -> ApprovalApiResult<ApprovalProofDocument> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    budget.reserve(HISTORY_BYTES).await?;
    Ok(success_response(service.prove(caller, id, commits).await?))
}

pub(super) fn serialize_proof(proof: &ApprovalProofDocument) -> Result<String, ApprovalApiError> {
    serde_json::to_string(proof)
        .map_err(|error| ApprovalApiError::new(500, "INTERNAL_ERROR", error.to_string()))
}

/// Get an approval's proof: every event with its receipt and inclusion proof.
#[utoipa::path(get, path = "/instance/{id}", operation_id = "get_approval_proof", tag = "proofs",
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The proof", body = SuccessResponse<ApprovalProofDocument>),
    (status = 404, description = "`NOT_FOUND`: it does not exist, or the caller cannot read it"),
    (status = 409, description = "`NOT_COMMITTED`: an event is not covered by a commitment yet; use POST to create one")))]
async fn proof(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    PathParams(id): PathParams<Uuid>,
) -> ApprovalApiResult<ApprovalProofDocument> {
    prove(&service, &caller, &access, &budget, id, false).await
}

/// Download the proof as a file for `bowline verify approval`.
#[utoipa::path(get, path = "/export/{id}", operation_id = "export_approval_proof", tag = "proofs",
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The file", body = ApprovalProofDocument),
    (status = 404, description = "`NOT_FOUND`: it does not exist, or the caller cannot read it"),
    (status = 409, description = "`NOT_COMMITTED`: an event is not covered by a commitment yet")))]
async fn file(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    PathParams(id): PathParams<Uuid>,
) -> Result<impl IntoResponse, ApprovalApiError> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    budget.reserve(HISTORY_BYTES).await?;
    let text = serialize_proof(&service.prove(&caller, id, false).await?)?;
    let headers = [
        (header::CONTENT_TYPE, "application/json".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"approval-{id}.json\"")),
    ];
    Ok((headers, text))
}

#[derive(serde::Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct ProofQuery {
    /// `signed` or `witnessed`: add a checkpoint that includes the proof's commitments.
    #[param(value_type = Option<String>, pattern = "^(signed|witnessed)$")]
    checkpoint: Option<bowline_event_log::CheckpointKind>,
}

/// Commit any uncommitted events and return the proof.
#[utoipa::path(post, path = "/instance/{id}", operation_id = "commit_and_prove_approval", tag = "proofs",
    request_body = ref("#/components/schemas/NoMembers"),
    params(("id" = Uuid, Path, description = "The approval"), ProofQuery), responses(
    (status = 200, description = "The proof", body = SuccessResponse<ApprovalProofDocument>),
    (status = 404, description = "`NOT_FOUND`: it does not exist, or the caller cannot read it"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: the node has no checkpoint log, or no witnesses"),
    (status = 503, description = "The checkpoint is not ready, or the database is unavailable; retry")))]
async fn commit_and_prove(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    PathParams(id): PathParams<Uuid>,
    QueryStringParams(ProofQuery { checkpoint }): QueryStringParams<ProofQuery>,
    _: EmptyJsonBody,
) -> ApprovalApiResult<ApprovalProofDocument> {
    let permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    budget.reserve(HISTORY_BYTES).await?;
    let proof = service.prove(&caller, id, true).await?;
    drop(permit);
    Ok(success_response(service.with_checkpoint(proof, checkpoint).await?))
}

/// The result of verifying a proof.
#[derive(Default, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = ApprovalProofVerdict)]
pub(super) struct ProofVerificationResponse {
    /// Whether the proof is internally consistent. Anyone can make such a proof with their own key.
    is_valid: bool,
    /// Whether it is valid, belongs to the caller's organization, and was signed with this node's sequencer keys.
    is_verified: bool,
    /// The organization, if the proof is valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    organization_id: Option<Uuid>,
    /// Reasons to doubt the result of a valid proof.
    warnings: Vec<String>,
    /// The approval, if the proof is valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    approval_id: Option<Uuid>,
    /// The approval's status, if the proof is valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    status: Option<&'static str>,
    /// Every proven action, if the proof is valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    steps: Option<Vec<ProvenAction>>,
    /// The first verification failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

/// Verify a proof as `bowline verify approval` does, and compare its keys with this node's.
#[utoipa::path(post, path = "/verify", operation_id = "check_approval_proof", tag = "proofs",
    request_body = ApprovalProofDocument, responses(
    (status = 200, description = "The verification result, even if the input is not a proof", body = SuccessResponse<ProofVerificationResponse>)))]
async fn check(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    RawBody(body): RawBody,
) -> ApprovalApiResult<ProofVerificationResponse> {
    if json_tree_bytes(&body) > JSON_TREE_BYTES_MAX {
        let message = "the proof is too large to verify on the server; use `bowline verify approval`";
        return Err(ApprovalApiError::new(413, "PAYLOAD_TOO_LARGE", message));
    }
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    verify_proof(
        &service,
        &caller,
        String::from_utf8(body.into())
            .map_err(|_| ApprovalApiError::invalid_field("proof", "is not valid UTF-8 text"))?,
    )
    .await
}

pub(super) async fn verify_proof(
    service: &ApprovalService,
    caller: &Caller,
    text: String,
) -> ApprovalApiResult<ProofVerificationResponse> {
    let own_keys = service.line().store.sequencer_keys().await?;
    let proven = compute(move || verify(&text, &Pins::default())).await;
    let proven = proven.map_err(|error| ApprovalApiError::new(500, "INTERNAL_ERROR", error.to_string()))?;
    Ok(success_response(match proven {
        Ok(proven) => ProofVerificationResponse {
            is_valid: true,
            is_verified: proven.tenant_id == caller.tenant_id
                && proven
                    .sequencer_keys
                    .iter()
                    .all(|key| own_keys.iter().any(|own| own.public_key == key.to_bytes())),
            organization_id: Some(proven.tenant_id.uuid()),
            warnings: proven.instance.concerns(),
            approval_id: Some(proven.instance.id),
            status: Some(proven.instance.status()),
            steps: Some(proven.steps),
            problem: None,
        },
        Err(failure) => ProofVerificationResponse {
            problem: Some(failure.to_string()),
            ..ProofVerificationResponse::default()
        },
    }))
}

/// Documents that are compared with those of a decision.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = ClaimedDocuments)]
struct DocumentComparisonRequest {
    /// The decision hash, as shown in the list of proofs and on chain.
    #[schema(value_type = String)]
    proof_hash: Hash,
    /// The documents.
    #[serde(deserialize_with = "objects")]
    documents: Vec<DocumentToCompare>,
}

/// A document that is compared with those of a decision.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ClaimedDocument)]
struct DocumentToCompare {
    /// Its name in the approval.
    id: String,
    /// Its bytes in base64.
    content: String,
}

/// The comparison of documents with those of a decision.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = DocumentsVerdict)]
struct DocumentComparisonResponse {
    /// Whether all documents match, and there is at least one.
    all_valid: bool,
    /// The approval's status.
    proof_status: &'static str,
    /// The result for each document.
    document_results: Vec<DocumentComparisonResult>,
}

/// Whether a document matches one covered by the decision.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = DocumentVerdict)]
struct DocumentComparisonResult {
    /// Its name in the approval.
    id: String,
    /// Whether it matches.
    valid: bool,
    /// The hash recorded in the approval; null if it has no document with that name.
    #[schema(value_type = Option<String>)]
    expected_hash: Option<Hash>,
    /// The hash of the given bytes.
    #[schema(value_type = String)]
    actual_hash: Hash,
}

/// Compare documents with those of a decision.
#[utoipa::path(post, path = "/verify-documents", operation_id = "check_approval_documents",
    tag = "proofs", request_body = DocumentComparisonRequest,
    responses((status = 200, description = "The comparison result", body = SuccessResponse<DocumentComparisonResponse>),
    (status = 404, description = "`NOT_FOUND`: no decision that the caller may read has that hash")))]
async fn check_documents(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    JsonBody(DocumentComparisonRequest { proof_hash, documents }): JsonBody<DocumentComparisonRequest>,
) -> ApprovalApiResult<DocumentComparisonResponse> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let instance = service.find_by_fingerprint(&caller, proof_hash).await?;
    let compared = compute(move || compare_documents(&instance, documents)).await;
    compared
        .map_err(|error| ApprovalApiError::new(500, "INTERNAL_ERROR", error.to_string()))?
        .map(success_response)
}

fn compare_documents(
    instance: &Instance,
    documents: Vec<DocumentToCompare>,
) -> Result<DocumentComparisonResponse, ApprovalApiError> {
    let mut all_valid = !documents.is_empty();
    let mut results = Vec::with_capacity(documents.len());
    for DocumentToCompare { id, content } in documents {
        let content = STANDARD.decode(content);
        let content = content
            .map_err(|error| ApprovalApiError::invalid_field("documents", format!("{id}: {error}")))?;
        let actual_hash = hash_of_document(&content);
        let expected_hash = instance.documents.get(&id).map(|document| document.sha256);
        let valid = expected_hash == Some(actual_hash);
        all_valid &= valid;
        results.push(DocumentComparisonResult { id, valid, expected_hash, actual_hash });
    }
    Ok(DocumentComparisonResponse { all_valid, proof_status: instance.status(), document_results: results })
}
