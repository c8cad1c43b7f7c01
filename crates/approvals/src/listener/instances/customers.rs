//! Routes for the customer step: assignment, confirmation and rejection.
//!
//! Only the assigned customer can confirm or reject a draft, and only while it is waiting for them. A
//! confirmation submits the draft for review and never approves it.

use axum::extract::State;
use bowline_http::{AccessControl, JsonBody, LongWorkKind, PathParams, routes};
use utoipa_axum::router::OpenApiRouter;
use uuid::Uuid;

use super::AssignmentRequest;
use super::if_match::IfMatch;
#[cfg(test)]
use super::if_match::IfMatchHeader;
use crate::caller::Caller;
use crate::instance::Intent;
use crate::listener::approval::Approval;
#[cfg(test)]
use crate::listener::description::WorkflowActionErrorResponses;
use crate::listener::response::{ApprovalApiResult, SuccessResponse, success_response};
use crate::listener::steps::{StepReasonBody, take_transition_by_intent};
use crate::objection::Objection;
use crate::service::ApprovalService;

pub(super) fn routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new()
        .routes(routes!(assign).into())
        .routes(routes!(confirm).into())
        .routes(routes!(reject).into())
}

/// Send a draft to a customer. From then on, only their confirmation submits it.
///
/// The person needs the role `CUSTOMER` or `USER`. A `role` is only asked to review it, as with `assign-approver`.
#[utoipa::path(post, path = "/{id}/assign-customer", operation_id = "ask_customer", tag = "approvals",
    request_body = AssignmentRequest,
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn assign(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    JsonBody(assignment): JsonBody<AssignmentRequest>,
) -> ApprovalApiResult<Approval> {
    let AssignmentRequest { user_id: Some(customer_id), role: None } = assignment else {
        return super::assign(State(service), caller, access, PathParams(id), JsonBody(assignment)).await;
    };
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let instance = Box::pin(service.assign_customer(&caller, id, customer_id)).await?;
    Ok(success_response(Approval::detailed(&caller, instance)))
}

/// Confirm a draft as its customer, which submits it for review.
#[utoipa::path(post, path = "/{id}/customer/confirm", operation_id = "confirm_approval",
    tag = "approvals", request_body = StepReasonBody,
    params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn confirm(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    JsonBody(StepReasonBody { comment, version }): JsonBody<StepReasonBody>,
) -> ApprovalApiResult<Approval> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let reason = StepReasonBody { comment, version: if_match.or(version)? };
    Box::pin(respond(&service, &caller, id, reason, &[Intent::Submit])).await
}

/// Reject a draft as its customer. If the workflow has no rejection of a draft, this cancels it.
#[utoipa::path(post, path = "/{id}/customer/reject", operation_id = "reject_approval", tag = "approvals",
    request_body = StepReasonBody,
    params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn reject(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    JsonBody(StepReasonBody { comment, version }): JsonBody<StepReasonBody>,
) -> ApprovalApiResult<Approval> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let reason = StepReasonBody { comment, version: if_match.or(version)? };
    Box::pin(respond(&service, &caller, id, reason, &[Intent::Reject, Intent::Cancel])).await
}

async fn respond(
    service: &ApprovalService,
    caller: &Caller,
    id: Uuid,
    reason: StepReasonBody,
    intents: &[Intent],
) -> ApprovalApiResult<Approval> {
    let instance = service.instance_at_version(caller, id, reason.version).await?;
    if !caller.is_customer_of(&instance) {
        let objection = Objection::RestrictedTo("the customer whom the draft waits for");
        return Err(caller.objection_error(&objection, &instance));
    }
    let instance = take_transition_by_intent(service, caller, instance, reason, intents).await?;
    Ok(success_response(Approval::detailed(caller, instance)))
}
