//! Routes that list an approval's documents with their hashes, upload documents, and download them unchanged.
//!
//! A document is served as an attachment, so that a browser never renders it as a page.

mod upload;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use bowline_http::{
    AccessControl, LongWorkKind, PathParams, QueryStringParams, RawBody, ResponseBudget, routes,
};
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use uuid::Uuid;

use super::NoQueryParamsMarker;
use super::approval::Approval;
#[cfg(test)]
use super::description::WorkflowActionErrorResponses;
use super::instances::if_match::IfMatch;
#[cfg(test)]
use super::instances::if_match::IfMatchHeader;
use super::response::{
    ApprovalApiResult, FullListResponse, SuccessResponse, full_list_response, success_response,
};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::instance::Document;
use crate::service::ApprovalService;

/// The maximum size of a document in bytes, unless the configuration allows larger ones.
const DOCUMENT_BYTES: usize = 4 << 20;

pub(super) fn routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new()
        .routes(routes!(document).into())
        .layer(Extension(NoQueryParamsMarker))
        .routes(routes!(list, add).into())
}

/// A document with its name in the approval.
#[derive(Debug, Serialize, ToSchema)]
struct NamedDocument {
    /// The document's name.
    name: String,
    /// The SHA-256 of its bytes.
    #[schema(value_type = String)]
    sha256: Hash,
    /// The size in bytes.
    bytes: u64,
}

/// The bytes of a document.
#[derive(ToSchema)]
#[schema(as = DocumentContent, value_type = String, format = "binary")]
#[allow(dead_code, reason = "it describes a body that is no JSON")]
struct BinaryDocumentContent(String);

/// A form with exactly one file, in a field of any name.
#[derive(ToSchema)]
#[allow(dead_code, reason = "it describes a body that is not JSON")]
struct DocumentForm {
    /// The document.
    file: BinaryDocumentContent,
    /// The document's name in the approval. Defaults to the file's name.
    name: Option<String>,
}

/// List an approval's documents by name, with their hashes.
#[utoipa::path(get, path = "/{id}/documents", operation_id = "list_approval_documents", tag = "approvals",
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The documents", body = FullListResponse<NamedDocument>),
    (status = 404, description = "`NOT_FOUND`: the approval does not exist, or the caller cannot read it")))]
async fn list(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
) -> Result<Json<FullListResponse<NamedDocument>>, ApprovalApiError> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let documents = service.instance(&caller, id).await?.documents.into_iter();
    let named = |(name, Document { sha256, bytes })| NamedDocument { name, sha256, bytes };
    Ok(full_list_response(documents.map(named).collect()))
}

/// The name of a new document.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct DocumentNameQuery {
    /// Its name in the approval. It replaces a document of the same name. Required unless a form supplies it.
    name: Option<String>,
}

/// Upload a document as the raw body or as the only file in a form. Pending votes are withdrawn because they did not cover it.
#[utoipa::path(post, path = "/{id}/documents", operation_id = "add_approval_document", tag = "approvals",
    request_body(content((BinaryDocumentContent = "application/octet-stream"), (DocumentForm = "multipart/form-data"))),
    params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader, DocumentNameQuery), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
#[allow(clippy::too_many_arguments, reason = "each argument is an extractor")]
async fn add(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    QueryStringParams(DocumentNameQuery { name }): QueryStringParams<DocumentNameQuery>,
    headers: HeaderMap,
    RawBody(body): RawBody,
) -> ApprovalApiResult<Approval> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let (name, content) = upload::read_upload(&headers, name, body).await?;
    Ok(success_response(Approval::detailed(
        &caller,
        service.put_document_at_version(&caller, id, name, content.into(), if_match.or(None)?).await?,
    )))
}

/// Download a document's content.
#[utoipa::path(get, path = "/{id}/documents/{sha256}", operation_id = "get_approval_document", tag = "approvals",
    params(("id" = Uuid, Path, description = "The approval"),
        ("sha256" = String, Path, description = "The document's hash")),
    responses((status = 200, description = "The document's content", content_type = "application/octet-stream", body = BinaryDocumentContent),
    (status = 404, description = "`NOT_FOUND`: the approval has no such document")))]
async fn document(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    PathParams((id, sha256)): PathParams<(Uuid, Hash)>,
) -> Result<impl IntoResponse, ApprovalApiError> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    budget.reserve(DOCUMENT_BYTES).await?;
    let content = service.document(&caller, id, sha256).await?;
    let headers =
        [(header::CONTENT_TYPE, "application/octet-stream"), (header::CONTENT_DISPOSITION, "attachment")];
    Ok((headers, Bytes::from(content)))
}
