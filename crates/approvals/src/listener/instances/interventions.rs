//! Routes that cancel a request or reassign it to other approvers.
//!
//! An administrator can do both in any open state. The action and its reason are recorded as a signed event
//! of the request.

use std::collections::BTreeSet;

use axum::extract::State;
use bowline_http::{AccessControl, JsonBody, LongWorkKind, PathParams, RawBody, parse_json, routes};
use bowline_types::AgentId;
use serde::Deserialize;
use serde_json::json;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use uuid::Uuid;

use super::if_match::IfMatch;
#[cfg(test)]
use super::if_match::IfMatchHeader;
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::instance::{ASSIGNEES_MAX, Instance, Intent};
use crate::listener::approval::Approval;
#[cfg(test)]
use crate::listener::description::WorkflowActionErrorResponses;
use crate::listener::response::{ApprovalApiResult, SuccessResponse, success_response};
use crate::record::Action;
use crate::service::ApprovalService;

pub(super) fn routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new().routes(routes!(cancel).into()).routes(routes!(reassign).into())
}

/// The optional body of a cancellation.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ApprovalCancellation)]
struct CancellationRequest {
    /// The reason. Required when an administrator overrides the workflow.
    reason: Option<String>,
    /// The version that the caller reviewed. If the request has another one, the response is 409 `VERSION_CONFLICT`.
    version: Option<u64>,
}

/// Cancel a request. The caller takes the workflow's cancelling transition; an administrator can cancel without one.
#[utoipa::path(post, path = "/{id}/cancel", operation_id = "cancel_approval", tag = "approvals",
    request_body = CancellationRequest,
    params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The updated request", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn cancel(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    RawBody(body): RawBody,
) -> ApprovalApiResult<Approval> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let CancellationRequest { reason, version } =
        if body.trim_ascii().is_empty() { CancellationRequest::default() } else { parse_json(&body)? };
    let version = if_match.or(version)?;
    let instance = service.instance_at_version(&caller, id, version).await?;
    let action = cancelling_action(&caller, &instance, reason)?;
    Ok(success_response(Approval::detailed(
        &caller,
        service.act_on_instance(&caller, instance, action, version).await?,
    )))
}

fn cancelling_action(
    caller: &Caller,
    instance: &Instance,
    reason: Option<String>,
) -> Result<Action, ApprovalApiError> {
    let allowed = caller.allowed_transitions(instance);
    let own = allowed
        .iter()
        .find(|transition| transition.intent == Intent::Cancel)
        .map(|transition| transition.to_state);
    if own.is_none() && caller.is_admin() && instance.outcome().is_none() {
        return Ok(Action::Cancel { reason: reason.unwrap_or_default() });
    }
    // If the caller has no cancellation transition, try someone else's, so that the error explains why it is
    // not allowed.
    let any = instance
        .transitions()
        .find(|rule| instance.analysis().is_cancellation(rule))
        .map(|rule| rule.to_state);
    own.or(any).map(|to_state| Action::Transition { to_state, comment: reason }).ok_or_else(|| {
        let message = match instance.outcome() {
            Some(_) => "the request has ended",
            None => "the workflow has no cancelling transition from this state; an administrator can cancel the request",
        };
        ApprovalApiError::new(409, "TRANSITION_NOT_ALLOWED", message).with_details(json!({ "allowedTransitions": allowed }))
    })
}

/// A request to name other approvers for the current state.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = ApprovalReassignment)]
struct ReassignmentRequest {
    /// The IDs of the new approvers: 1 to 32 people.
    #[schema(value_type = Vec<Uuid>)]
    user_ids: BTreeSet<AgentId>,
    /// The reason for the reassignment.
    reason: String,
    /// The `rule` of one of the request's `seats`. Defaults to the approval rule with the highest quorum.
    rule: Option<usize>,
    /// The version that the caller reviewed. If the request has another one, the response is 409 `VERSION_CONFLICT`.
    version: Option<u64>,
}

/// As an administrator, name people who may decide in the current state, whatever their roles.
///
/// Each fills one seat of one rule. They replace any earlier stand-ins, and the requester's manager if the rule is the manager's.
/// Holders of the required roles can still decide. The quorum, the conditions and the separation of duties still apply.
#[utoipa::path(post, path = "/{id}/reassign", operation_id = "reassign_approval", tag = "approvals",
    request_body = ReassignmentRequest,
    params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The updated request", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn reassign(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    JsonBody(ReassignmentRequest { user_ids, reason, rule, version }): JsonBody<ReassignmentRequest>,
) -> ApprovalApiResult<Approval> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    caller.require_admin()?;
    let mut approvers = Vec::new();
    // One more than the limit is enough for the service to reject the list.
    for user_id in user_ids.into_iter().take(ASSIGNEES_MAX + 1) {
        let person = service.person(caller.tenant_id, user_id).await?;
        approvers.push(person.ok_or_else(|| ApprovalApiError::not_found("person"))?.id_and_name());
    }
    let version = if_match.or(version)?;
    let instance = service.instance_at_version(&caller, id, version).await?;
    let seats = instance.seats();
    if instance.outcome().is_none() && rule.is_some_and(|rule| seats.iter().all(|seat| seat.rule != rule)) {
        let choices: Vec<String> =
            seats.iter().map(|seat| format!("{} for {}", seat.rule, seat.description)).collect();
        return Err(ApprovalApiError::invalid_field(
            "rule",
            format!("expected a rule that moves this request forward: [{}]", choices.join(", ")),
        ));
    }
    let action = Action::Reassign { approvers, reason, rules: instance.rules_for_stand_ins(rule) };
    Ok(success_response(Approval::detailed(
        &caller,
        service.act_on_instance(&caller, instance, action, version).await?,
    )))
}
