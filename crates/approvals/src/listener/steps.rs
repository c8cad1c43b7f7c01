//! Actions that a client requests by intent instead of by target state: submit and resubmit.
//!
//! Each takes the single transition with that intent that is available to the caller. If there are several,
//! the node does not guess: the error lists them, and the client must specify the state.

use axum::extract::State;
use bowline_http::{AccessControl, JsonBody, LongWorkKind, PathParams, routes};
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use uuid::Uuid;

use super::approval::Approval;
#[cfg(test)]
use super::description::WorkflowActionErrorResponses;
use super::instances::if_match::IfMatch;
#[cfg(test)]
use super::instances::if_match::IfMatchHeader;
use super::response::{ApprovalApiResult, SuccessResponse, success_response};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::customer;
use crate::instance::{Instance, Intent};
use crate::objection::Objection;
use crate::record::Action;
use crate::service::ApprovalService;

pub(super) fn routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new().routes(routes!(submit).into()).routes(routes!(resubmit).into())
}

/// The reason for an action.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = StepReason)]
pub(super) struct StepReasonBody {
    /// The reason. Also called `reason`.
    #[serde(alias = "reason")]
    pub(super) comment: Option<String>,
    /// The version that the caller reviewed. If the request has another one, the response is 409 `VERSION_CONFLICT`.
    pub(super) version: Option<u64>,
}

/// Submit a draft for review. This never approves a request.
#[utoipa::path(post, path = "/{id}/submit", operation_id = "submit_approval", tag = "approvals",
    request_body = StepReasonBody,
    params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn submit(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    JsonBody(StepReasonBody { comment, version }): JsonBody<StepReasonBody>,
) -> ApprovalApiResult<Approval> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let reason = StepReasonBody { comment, version: if_match.or(version)? };
    let instance = service.instance_at_version(&caller, id, reason.version).await?;
    let instance =
        Box::pin(take_transition_by_intent(&service, &caller, instance, reason, &[Intent::Submit])).await?;
    Ok(success_response(Approval::detailed(&caller, instance)))
}

/// The body of a call that resubmits a rejected request.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Resubmission)]
struct ResubmissionRequest {
    /// The complete new data. If omitted, the data is unchanged.
    data: Option<Value>,
    /// If present, even if empty, the draft is also submitted for review with this comment.
    comment: Option<String>,
    /// The version that the caller reviewed. If the request has another one, the response is 409 `VERSION_CONFLICT`.
    version: Option<u64>,
}

/// Reopen a rejected request as a draft, and with `comment` submit it again.
///
/// If the workflow has been changed or retired, the response is 409 `WORKFLOW_NOT_PUBLISHED`.
#[utoipa::path(post, path = "/{id}/resubmit", operation_id = "resubmit_approval", tag = "approvals",
    request_body = ResubmissionRequest,
    params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn resubmit(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    JsonBody(ResubmissionRequest { data, comment, version }): JsonBody<ResubmissionRequest>,
) -> ApprovalApiResult<Approval> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let version = if_match.or(version)?;
    let mut instance =
        Box::pin(service.act_at_version(&caller, id, Action::Resubmit { data }, version)).await?;
    if let Some(comment) = comment {
        let reason = StepReasonBody { comment: (!comment.is_empty()).then_some(comment), version: None };
        instance =
            Box::pin(take_transition_by_intent(&service, &caller, instance, reason, &[Intent::Submit]))
                .await?;
    }
    Ok(success_response(Approval::detailed(&caller, instance)))
}

/// Takes the transition for the first of `intents` that is available to the caller. Fails if there is none,
/// or if several transitions have that intent.
pub(super) async fn take_transition_by_intent(
    service: &ApprovalService,
    caller: &Caller,
    instance: Instance,
    StepReasonBody { comment, version }: StepReasonBody,
    intents: &[Intent],
) -> Result<Instance, ApprovalApiError> {
    let allowed = service.with_customer_rights(caller, &instance).await?.allowed_transitions(&instance);
    let intent = intents.iter().find(|intent| allowed.iter().any(|transition| transition.intent == **intent));
    let meant = allowed.iter().filter(|transition| Some(&transition.intent) == intent);
    let targets: Vec<u8> = meant.map(|transition| transition.to_state).collect();
    let reject = |message: &str| {
        ApprovalApiError::new(409, "TRANSITION_NOT_ALLOWED", message)
            .with_details(json!({ "allowedTransitions": allowed }))
    };
    match targets[..] {
        [to_state] => {
            service.act_on_instance(caller, instance, Action::Transition { to_state, comment }, version).await
        }
        [] => Err(match instance.hold() {
            Some(hold) => ApprovalApiError::from_objection(&hold, &allowed),
            None if customer::awaited_customer(&instance).is_some() && !caller.is_customer_of(&instance) => {
                ApprovalApiError::from_objection(&Objection::RestrictedTo("the assigned customer"), &allowed)
            }
            None => reject("no transition for this action is currently available to the caller"),
        }),
        _ => Err(reject("several transitions match this action; specify the state with `…/transition`")),
    }
}
