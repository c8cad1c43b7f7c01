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

use super::answer::{Answer, Done};
use super::approval::Approval;
#[cfg(test)]
use super::description::StepRefusals;
use super::instances;
use crate::caller::Caller;
use crate::definition::Outcome;
use crate::desk::Desk;
use crate::record::Action;
use crate::refusal::Refusal;

pub(super) fn routes() -> OpenApiRouter<Desk> {
    OpenApiRouter::new()
        .routes(routes!(lead_on).into())
        .routes(routes!(confirm).into())
        .routes(routes!(reject).into())
}

/// The reason of a step.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = StepReason)]
struct Reason {
    /// Why.
    comment: Option<String>,
}

/// Take the one transition on which the approval goes on or is approved.
#[utoipa::path(post, path = "/{id}/submit", operation_id = "submit_approval", tag = "approvals",
    request_body = Reason,
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The approval after it", body = Done<Approval>), StepRefusals))]
async fn lead_on(
    State(desk): State<Desk>,
    caller: Caller,
    access: Access,
    PathParams(id): PathParams<Uuid>,
    JsonBody(Reason { comment }): JsonBody<Reason>,
) -> Answer<Approval> {
    let _turn = access.turn(Work::Computes, caller.tenant_id).await?;
    take(&desk, &caller, id, comment, |outcome| matches!(outcome, None | Some(Outcome::Approved))).await
}

/// The same as `submit`, by the word of the former backend.
#[utoipa::path(post, path = "/{id}/customer/confirm", operation_id = "confirm_approval",
    tag = "approvals", request_body = Reason,
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The approval after it", body = Done<Approval>), StepRefusals))]
async fn confirm(
    desk: State<Desk>,
    caller: Caller,
    access: Access,
    id: PathParams<Uuid>,
    reason: JsonBody<Reason>,
) -> Answer<Approval> {
    lead_on(desk, caller, access, id, reason).await
}

/// Take the one transition that rejects the approval.
#[utoipa::path(post, path = "/{id}/customer/reject", operation_id = "reject_approval", tag = "approvals",
    request_body = Reason,
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The approval after it", body = Done<Approval>), StepRefusals))]
async fn reject(
    State(desk): State<Desk>,
    caller: Caller,
    access: Access,
    PathParams(id): PathParams<Uuid>,
    JsonBody(Reason { comment }): JsonBody<Reason>,
) -> Answer<Approval> {
    let _turn = access.turn(Work::Computes, caller.tenant_id).await?;
    take(&desk, &caller, id, comment, |outcome| outcome == Some(Outcome::Rejected)).await
}

/// Takes the one transition whose outcome is meant; `None` is the outcome of a state in which the approval goes on.
async fn take(
    desk: &Desk,
    caller: &Caller,
    id: Uuid,
    comment: Option<String>,
    is_meant: fn(Option<Outcome>) -> bool,
) -> Answer<Approval> {
    let instance = desk.instance(caller, id).await?;
    let outcome = |to_state| {
        let state = instance.definition.state(to_state);
        state.filter(|state| state.is_terminal).map(|state| state.outcome)
    };
    let may_take =
        |to_state| caller.record(&instance, Action::Transition { to_state, comment: None }).is_ok();
    let states = instance.transitions().map(|transition| transition.to_state);
    let meant: Vec<u8> =
        states.filter(|to_state| is_meant(outcome(*to_state)) && may_take(*to_state)).collect();
    let refuse = |message: &str| {
        Refusal::new(409, "TRANSITION_NOT_ALLOWED", message)
            .with(json!({ "allowedTransitions": caller.allowed(&instance) }))
    };
    match meant.as_slice() {
        [to_state] => {
            instances::act(desk, caller, id, Action::Transition { to_state: *to_state, comment }).await
        }
        [] => Err(refuse("no transition with this meaning is open to the caller now")),
        _ => Err(refuse("several transitions have this meaning: name the state with `…/transition`")),
    }
}
