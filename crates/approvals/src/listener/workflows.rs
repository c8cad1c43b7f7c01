//! Routes for workflows. Everyone in the organization can read them, and administrators publish and retire
//! them.
//!
//! `definition` validates a workflow's rules. An approval keeps the workflow version that it was created
//! with.

mod template;

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use bowline_http::{
    AccessControl, JsonBody, LongWorkKind, PathParams, QueryStringParams, ResponseBudget, WriteCheck, routes,
    snake_case,
};
use bowline_types::Timestamp;
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use uuid::Uuid;

use self::template::WorkflowTemplateBody;
#[cfg(test)]
use super::description::WorkflowActionErrorResponses;
use super::instances::if_match::IfMatch;
#[cfg(test)]
use super::instances::if_match::IfMatchHeader;
use super::page::{PageRequest, PagedListResponse};
use super::response::{ApprovalApiResult, SuccessResponse, success_response};
use super::{NoQueryParamsMarker, validate_search_text};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::definition::{Definition, InferredOutcome, Problem, State as WorkflowState, Transition};
use crate::entity::Workflow;
use crate::fields::Field;
use crate::instance::Named;
use crate::recording::RecordingResponse;
use crate::service::ApprovalService;
use crate::tables::ApprovalListQuery;

/// The maximum size of a workflow in bytes.
const WORKFLOW_BYTES: usize = 128 << 10;

pub(super) fn routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new()
        .routes(routes!(check).into())
        .routes(routes!(check_publication).into())
        .routes(routes!(stats).into())
        .routes(routes!(one, publish_next, change, retire).into())
        .layer(Extension(NoQueryParamsMarker))
        .routes(routes!(list, publish).into())
}

/// The latest version of a workflow, with its definition, publisher and publication time.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = Workflow)]
pub struct WorkflowResponse {
    /// The workflow ID.
    pub id: Uuid,
    /// The version, starting at 1.
    pub version: u32,
    /// `PUBLISHED`, or `DEPRECATED` if it no longer accepts new requests.
    pub status: String,
    /// The hash of the definition, which every approval event references.
    #[schema(value_type = String)]
    pub hash: Hash,
    /// The display name.
    pub name: String,
    /// The workflow's description.
    pub description: String,
    /// Its states.
    pub states: Vec<WorkflowState>,
    /// Its transitions.
    pub transitions: Vec<Transition>,
    /// Days allowed in each state before a request is overdue.
    pub sla_days: u32,
    /// Days in a state before a request escalates, if the state has an escalation target.
    pub escalation_days: u32,
    /// Whether approved requests are registered on the node's Casper chain; absent if they are not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub on_chain: bool,
    /// The call that records this version in the contract. Reported when one workflow is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recording: Option<RecordingResponse>,
    /// The fields of a request's data.
    #[serde(default)]
    #[schema(required = true)]
    pub fields: Vec<Field>,
    /// Whether every decision must state the version that the approver reviewed.
    #[serde(default)]
    #[schema(required = true)]
    pub require_version: bool,
    /// Whether one person is barred from approving two tiers.
    #[serde(default)]
    #[schema(required = true)]
    pub distinct_approvers: bool,
    /// Whether every decision must be signed with a passkey.
    #[serde(default)]
    #[schema(required = true)]
    pub require_passkey: bool,
    /// Roles that may attach documents, in addition to the requester.
    #[serde(default)]
    #[schema(required = true)]
    pub document_roles: BTreeSet<String>,
    /// The outcomes that the template did not declare.
    #[serde(default)]
    #[schema(required = true)]
    pub inferred_outcomes: Vec<InferredOutcome>,
    /// Likely mistakes, such as a reused name. Empty except in the response to a publication.
    #[serde(default)]
    #[schema(required = true)]
    pub warnings: Vec<Problem>,
    /// Who published this version.
    pub published_by: Named,
    /// When this version was published.
    #[schema(value_type = String, format = "date-time")]
    pub published_at: Timestamp,
}

impl From<Workflow> for WorkflowResponse {
    fn from(workflow: Workflow) -> Self {
        let Workflow { id, version, is_retired, definition, hash, published_by, published_at, .. } = workflow;
        Self {
            id,
            version,
            status: if is_retired { "DEPRECATED" } else { "PUBLISHED" }.to_owned(),
            hash,
            inferred_outcomes: [workflow.inferred_outcomes, definition.corrected_outcomes()].concat(),
            states: definition.effective_states(),
            name: definition.name,
            description: definition.description,
            transitions: definition.transitions,
            sla_days: definition.sla_days,
            escalation_days: definition.escalation_days,
            on_chain: definition.on_chain,
            recording: None,
            fields: definition.fields,
            require_version: definition.require_version,
            distinct_approvers: definition.distinct_approvers == Some(true),
            require_passkey: definition.require_passkey,
            document_roles: definition.document_roles,
            warnings: Vec::new(),
            published_by,
            published_at,
        }
    }
}

/// Publishes the version that follows `before`, or a new workflow if `before` is `None`, and adds the
/// warnings to the response.
async fn publish_after(
    service: &ApprovalService,
    caller: &Caller,
    before: Option<Workflow>,
    definition: Definition,
) -> ApprovalApiResult<WorkflowResponse> {
    caller.require_admin()?;
    let warnings = service
        .workflow_warnings(caller.tenant_id, before.as_ref().map(|known| known.id), &definition)
        .await?;
    Ok(success_response(WorkflowResponse {
        warnings,
        ..service.publish_after(caller, before, definition).await?.into()
    }))
}

/// Filters for listing workflows.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct WorkflowListQuery {
    /// The `next` value from the previous page.
    cursor: Option<u64>,
    /// The page number, starting at 1, as an alternative to `cursor`.
    page: Option<u64>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// Filter by status: `PUBLISHED` or `DEPRECATED`.
    status: Option<String>,
}

/// List the organization's workflows, newest first.
#[utoipa::path(get, path = "/", operation_id = "list_workflows", tag = "workflows", params(WorkflowListQuery), responses(
    (status = 200, description = "A page of workflows", body = PagedListResponse<WorkflowResponse>)))]
async fn list(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<WorkflowListQuery>,
) -> Result<Json<PagedListResponse<WorkflowResponse>>, ApprovalApiError> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let place = PageRequest::new(query.cursor, query.page, query.limit)?;
    budget.reserve(place.limit * WORKFLOW_BYTES).await?;
    let listing = ApprovalListQuery {
        status: validate_search_text("status", query.status)?,
        ..ApprovalListQuery::default()
    };
    let (found, before) = service.workflows(caller.tenant_id, place.apply_to(listing)).await?;
    Ok(place.into_response_page(found.into_iter().map(WorkflowResponse::from).collect(), before))
}

/// Get a workflow.
#[utoipa::path(get, path = "/{id}", operation_id = "get_workflow", tag = "workflows",
    params(("id" = Uuid, Path, description = "The workflow")), responses(
    (status = 200, description = "The workflow", body = SuccessResponse<WorkflowResponse>),
    (status = 404, description = "`NOT_FOUND`")))]
async fn one(
    State(service): State<ApprovalService>,
    caller: Caller,
    budget: ResponseBudget,
    PathParams(id): PathParams<Uuid>,
) -> ApprovalApiResult<WorkflowResponse> {
    budget.reserve(WORKFLOW_BYTES).await?;
    let workflow = service.workflow(caller.tenant_id, id).await?;
    let recording = service.template_recording(caller.tenant_id, &workflow).await?;
    Ok(success_response(WorkflowResponse { recording, ..workflow.into() }))
}

/// Approval counts by status. Field names follow the legacy backend, which calls approvals workflows.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = ApprovalCounts)]
struct ApprovalStatusCounts {
    /// Total number of requests.
    total_workflows: u64,
    /// Number of pending requests, including overdue ones.
    pending_workflows: u64,
    /// The same as `approvedWorkflows`.
    completed_workflows: u64,
    /// Number of approved requests.
    approved_workflows: u64,
    /// Number of rejected requests.
    rejected_workflows: u64,
    /// Number of overdue or escalated requests.
    escalated_workflows: u64,
    /// Counts keyed by status.
    by_status: BTreeMap<String, u64>,
}

/// Count the approvals that the caller may read, by status.
#[utoipa::path(get, path = "/stats", operation_id = "count_approvals", tag = "workflows", responses(
    (status = 200, description = "The counts", body = SuccessResponse<ApprovalStatusCounts>)))]
async fn stats(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
) -> ApprovalApiResult<ApprovalStatusCounts> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let counts: BTreeMap<String, u64> = service.counts(&caller).await?.into_iter().collect();
    let of = |statuses: &[&str]| -> u64 { statuses.iter().filter_map(|status| counts.get(*status)).sum() };
    Ok(success_response(ApprovalStatusCounts {
        total_workflows: counts.values().sum(),
        pending_workflows: of(&["PENDING_APPROVAL", "ESCALATED"]),
        completed_workflows: of(&["APPROVED"]),
        approved_workflows: of(&["APPROVED"]),
        rejected_workflows: of(&["REJECTED"]),
        escalated_workflows: of(&["ESCALATED"]),
        by_status: counts,
    }))
}

/// The result of validating a workflow.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = WorkflowVerdict)]
pub struct WorkflowValidationResponse {
    /// Whether the workflow can be published.
    pub is_valid: bool,
    /// The validation errors.
    pub problems: Vec<Problem>,
    /// The outcomes that a valid template does not declare.
    #[serde(default)]
    #[schema(required = true)]
    pub inferred_outcomes: Vec<InferredOutcome>,
    /// Likely mistakes that do not prevent publication.
    #[serde(default)]
    #[schema(required = true)]
    pub warnings: Vec<Problem>,
    /// Why a named action cannot use the workflow for its approval. It does not prevent publication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub call_problem: Option<String>,
}

/// Validate a workflow without publishing it.
#[utoipa::path(post, path = "/check", operation_id = "check_workflow", tag = "workflows",
    request_body(content = Definition, description = "JSON, or YAML with `Content-Type: application/yaml`"),
    responses(
    (status = 200, description = "The validation result", body = SuccessResponse<WorkflowValidationResponse>)))]
async fn check(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    WorkflowTemplateBody(definition): WorkflowTemplateBody,
) -> ApprovalApiResult<WorkflowValidationResponse> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let problems = service.workflow_problems(caller.tenant_id, &definition).await?;
    let warnings = service.workflow_warnings(caller.tenant_id, None, &definition).await?;
    let inferred_outcomes = if problems.is_empty() { definition.inferred_outcomes() } else { Vec::new() };
    let call_problem = service.call_problem(caller.tenant_id, &definition).map(str::to_owned);
    Ok(success_response(WorkflowValidationResponse {
        is_valid: problems.is_empty(),
        problems,
        inferred_outcomes,
        warnings,
        call_problem,
    }))
}

/// Check that the caller can publish a workflow now, without publishing it.
#[utoipa::path(post, path = "/check-publication", operation_id = "check_workflow_publication", tag = "workflows",
    request_body(content = Definition, description = "JSON, or YAML with `Content-Type: application/yaml`"),
    responses(
    (status = 200, description = "The workflow can be published", body = SuccessResponse<WriteCheck>), WorkflowActionErrorResponses))]
async fn check_publication(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    WorkflowTemplateBody(definition): WorkflowTemplateBody,
) -> ApprovalApiResult<WriteCheck> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    service.check_publication(&caller, definition).await?;
    Ok(success_response(WriteCheck::default()))
}

/// Publish a workflow.
#[utoipa::path(post, path = "/", operation_id = "publish_workflow", tag = "workflows",
    request_body(content = Definition, description = "JSON, or YAML with `Content-Type: application/yaml`"),
    responses(
    (status = 201, description = "The workflow", body = SuccessResponse<WorkflowResponse>), WorkflowActionErrorResponses))]
async fn publish(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    WorkflowTemplateBody(definition): WorkflowTemplateBody,
) -> Result<(StatusCode, Json<SuccessResponse<WorkflowResponse>>), ApprovalApiError> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    Ok((StatusCode::CREATED, publish_after(&service, &caller, None, definition).await?))
}

/// Publish a new version of a workflow. Submitted requests keep their version; older drafts can no longer be submitted.
#[utoipa::path(put, path = "/{id}", operation_id = "publish_workflow_version", tag = "workflows",
    request_body(content = Definition, description = "JSON, or YAML with `Content-Type: application/yaml`"),
    params(("id" = Uuid, Path, description = "The workflow"), IfMatchHeader), responses(
    (status = 200, description = "The updated workflow", body = SuccessResponse<WorkflowResponse>), WorkflowActionErrorResponses))]
async fn publish_next(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    WorkflowTemplateBody(definition): WorkflowTemplateBody,
) -> ApprovalApiResult<WorkflowResponse> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let before = service.workflow_to_edit(&caller, id, if_match.or(None)?).await?;
    publish_after(&service, &caller, Some(before), definition).await
}

/// Fields to replace in a workflow's latest version.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = WorkflowChange)]
#[allow(dead_code, reason = "it describes members that replace those of a definition by their names")]
struct WorkflowUpdateBody {
    /// The display name.
    name: Option<String>,
    /// The workflow's description.
    description: Option<String>,
    /// All of its states.
    states: Option<Vec<WorkflowState>>,
    /// All of its transitions.
    transitions: Option<Vec<Transition>>,
    /// Days allowed in each state.
    sla_days: Option<u32>,
    /// Days in a state after which an approval escalates.
    escalation_days: Option<u32>,
    /// Whether approved requests are registered on the node's Casper chain.
    on_chain: Option<bool>,
    /// The fields of a request's data.
    fields: Option<Vec<Field>>,
    /// Whether every decision must state the version that the approver reviewed.
    require_version: Option<bool>,
    /// Whether one person is barred from approving two tiers.
    distinct_approvers: Option<bool>,
    /// Whether every decision must be signed with a passkey.
    require_passkey: Option<bool>,
    /// Roles that may attach documents, in addition to the requester.
    document_roles: Option<Vec<String>>,
    /// `PUBLISHED`, `DEPRECATED` or `ARCHIVED`. The last two cannot be combined with other fields.
    status: Option<String>,
}

/// Publish a new version with some fields changed. For legacy clients, sending only `status` retires the workflow.
#[utoipa::path(patch, path = "/{id}", operation_id = "change_workflow", tag = "workflows", request_body = WorkflowUpdateBody,
    params(("id" = Uuid, Path, description = "The workflow"), IfMatchHeader), responses(
    (status = 200, description = "The updated workflow", body = SuccessResponse<WorkflowResponse>), WorkflowActionErrorResponses))]
async fn change(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    JsonBody(mut changes): JsonBody<Map<String, Value>>,
) -> ApprovalApiResult<WorkflowResponse> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let has_status = changes.contains_key("status");
    match changes.remove("status") {
        None => {}
        // Every version is published immediately, so this status needs no special handling.
        Some(status) if status == "PUBLISHED" => {}
        Some(status) if changes.is_empty() && (status == "DEPRECATED" || status == "ARCHIVED") => {
            return Ok(success_response(
                service.retire_at_version(&caller, id, if_match.or(None)?).await?.into(),
            ));
        }
        Some(_) => {
            return Err(ApprovalApiError::invalid_field(
                "status",
                "must be PUBLISHED, or DEPRECATED or ARCHIVED with no other fields",
            ));
        }
    }
    let before = service.workflow_to_edit(&caller, id, if_match.or(None)?).await?;
    if before.is_retired && !has_status {
        let message = "the workflow was retired; to publish it again, also set `status` to PUBLISHED";
        return Err(ApprovalApiError::new(409, "WORKFLOW_NOT_PUBLISHED", message));
    }
    let mut definition =
        json!(Definition { states: before.definition.effective_states(), ..before.definition.clone() });
    for (name, value) in changes {
        let mut names = definition.as_object().into_iter().flat_map(Map::keys);
        let known = names.find(|known| snake_case(known) == snake_case(&name)).cloned();
        definition[known.unwrap_or(name)] = value;
    }
    let definition = Definition::deserialize(definition)
        .map(|patched| {
            Definition { distinct_approvers: patched.distinct_approvers.or(Some(false)), ..patched }
                .into_stored()
        })
        .map_err(|error| ApprovalApiError::invalid_field("workflow", error.to_string()))?;
    publish_after(&service, &caller, Some(before), definition).await
}

/// Retire a workflow. It accepts no new requests, and submitted ones continue.
#[utoipa::path(delete, path = "/{id}", operation_id = "retire_workflow", tag = "workflows",
    params(("id" = Uuid, Path, description = "The workflow"), IfMatchHeader), responses(
    (status = 200, description = "The updated workflow", body = SuccessResponse<WorkflowResponse>), WorkflowActionErrorResponses))]
async fn retire(
    State(service): State<ApprovalService>,
    caller: Caller,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
) -> ApprovalApiResult<WorkflowResponse> {
    Ok(success_response(service.retire_at_version(&caller, id, if_match.or(None)?).await?.into()))
}
