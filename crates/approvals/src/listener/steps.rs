//! Steps that a client of the former backend names by their meaning: submit, and a customer's confirmation or rejection.
//!
//! Each takes the one transition that the caller may take and that has this meaning. If there are several, nothing is guessed: the
//! refusal lists them, and the client names the state.

use axum::extract::State;
use bowline_http::{Access, JsonBody, PathParams, Work, routes};
use serde::Deserialize;
use serde_json::json;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use uuid::Uuid;

use super::answer::{Answer, Done, done};
use super::approval::Approval;
#[cfg(test)]
use super::description::StepRefusals;
use super::instances::if_match::IfMatch;
#[cfg(test)]
use super::instances::if_match::IfMatchHeader;
use crate::caller::{AllowedTransition, Caller};
use crate::desk::Desk;
use crate::instance::{Instance, Intent};
use crate::record::Action;
use crate::refusal::Refusal;

pub(super) fn routes() -> OpenApiRouter<Desk> {
    OpenApiRouter::new()
        .routes(routes!(lead_on).into())
        .routes(routes!(confirm).into())
        .routes(routes!(reject).into())
}

/// The reason for an action.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = StepReason)]
struct Reason {
    /// The reason.
    comment: Option<String>,
    /// The version that the caller reviewed. If the request has another one, the response is 409 `VERSION_CONFLICT`.
    version: Option<u64>,
}

/// Take the only transition that advances or approves the request.
#[utoipa::path(post, path = "/{id}/submit", operation_id = "submit_approval", tag = "approvals",
    request_body = Reason,
    params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The updated approval", body = Done<Approval>), StepRefusals))]
async fn lead_on(
    State(desk): State<Desk>,
    caller: Caller,
    access: Access,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    JsonBody(Reason { comment, version }): JsonBody<Reason>,
) -> Answer<Approval> {
    let _turn = access.turn(Work::Computes, caller.tenant_id).await?;
    take(&desk, &caller, id, Reason { comment, version: if_match.or(version)? }, onward).await
}

/// Legacy alias of `submit`.
#[utoipa::path(post, path = "/{id}/customer/confirm", operation_id = "confirm_approval",
    tag = "approvals", request_body = Reason,
    params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The updated approval", body = Done<Approval>), StepRefusals))]
async fn confirm(
    desk: State<Desk>,
    caller: Caller,
    access: Access,
    id: PathParams<Uuid>,
    if_match: IfMatch,
    reason: JsonBody<Reason>,
) -> Answer<Approval> {
    lead_on(desk, caller, access, id, if_match, reason).await
}

/// Take the only transition that rejects the request.
#[utoipa::path(post, path = "/{id}/customer/reject", operation_id = "reject_approval", tag = "approvals",
    request_body = Reason,
    params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The updated approval", body = Done<Approval>), StepRefusals))]
async fn reject(
    State(desk): State<Desk>,
    caller: Caller,
    access: Access,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    JsonBody(Reason { comment, version }): JsonBody<Reason>,
) -> Answer<Approval> {
    let _turn = access.turn(Work::Computes, caller.tenant_id).await?;
    take(&desk, &caller, id, Reason { comment, version: if_match.or(version)? }, rejecting).await
}

/// The states to which the caller can move the request on. An escalation or a return is never a substitute for an approval.
fn onward(instance: &Instance, allowed: &[AllowedTransition]) -> Vec<u8> {
    let is_onward = |intent: Intent| matches!(intent, Intent::Submit | Intent::Approve);
    let has_onward = instance.intents().into_values().any(is_onward);
    let meant = allowed.iter().filter(|transition| {
        if has_onward { is_onward(transition.intent) } else { transition.outcome.is_none() }
    });
    meant.map(|transition| transition.to_state).collect()
}

fn rejecting(_: &Instance, allowed: &[AllowedTransition]) -> Vec<u8> {
    allowed
        .iter()
        .filter(|transition| transition.intent == Intent::Reject)
        .map(|transition| transition.to_state)
        .collect()
}

/// Takes the transition to the state that `meant` selects, if it selects exactly one.
async fn take(
    desk: &Desk,
    caller: &Caller,
    id: Uuid,
    Reason { comment, version }: Reason,
    meant: fn(&Instance, &[AllowedTransition]) -> Vec<u8>,
) -> Answer<Approval> {
    let instance = desk.instance_at(caller, id, version).await?;
    let allowed = caller.allowed(&instance);
    let refuse = |message: &str| {
        Refusal::new(409, "TRANSITION_NOT_ALLOWED", message).with(json!({ "allowedTransitions": allowed }))
    };
    let action = match meant(&instance, &allowed)[..] {
        [to_state] => Action::Transition { to_state, comment },
        [] => {
            let hold = instance.hold().map(|hold| Refusal::objected(&hold, &allowed));
            return Err(hold.unwrap_or_else(|| {
                refuse("no transition for this action is currently available to the caller")
            }));
        }
        _ => {
            return Err(refuse(
                "several transitions match this action; specify the state with `…/transition`",
            ));
        }
    };
    Ok(done(Approval::detailed(caller, desk.act_on(caller, instance, action, version).await?)))
}
