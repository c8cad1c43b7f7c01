//! Routes for a single approval: creating it, deciding on it and commenting on it.
//!
//! Each route that changes an approval appends one signed event. A forbidden action returns 409, or 403 if
//! another person could take it. The error lists the allowed transitions.

mod customers;
pub(super) mod if_match;
mod interventions;

use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse;
use axum::{Extension, Json};
use bowline_http::schemas::Envelope;
use bowline_http::{
    AccessControl, EmptyJsonBody, JsonBody, LongWorkKind, PathParams, RawBody, ResponseBudget, routes,
};
use bowline_types::AgentId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use uuid::Uuid;

use self::if_match::IfMatch;
#[cfg(test)]
use self::if_match::IfMatchHeader;
use super::approval::Approval;
#[cfg(test)]
use super::description::WorkflowActionErrorResponses;
use super::passkeys::PasskeyDecision;
use super::response::{
    ApprovalApiResult, FullListResponse, SuccessResponse, full_list_response, success_response,
};
use super::{NoQueryParamsMarker, documents, lists, passkeys, steps};
use crate::api_error::ApprovalApiError;
use crate::caller::{AllowedTransition, Caller};
use crate::customer;
use crate::objection::Objection;
use crate::record::Action;
use crate::service::{ApprovalService, NewApprovalInstance, SignedChallenge};

/// The estimated maximum size of an approval in bytes, including its data and the names of its documents.
const APPROVAL_RESPONSE_BYTES: usize = 256 << 10;

pub(super) fn routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new()
        .routes(routes!(one).into())
        .routes(routes!(allowed).into())
        .routes(routes!(decide).into())
        .routes(routes!(text_for_wallet).into())
        // A transition signed by the person is handled like any other signed event.
        .routes(routes!(submit_transition).into())
        .routes(routes!(withdraw_one).into())
        .routes(routes!(withdraw).into())
        .merge(interventions::routes())
        .merge(passkeys::decision_routes())
        .routes(routes!(change, change_by_patch).into())
        .routes(routes!(assign).into())
        .merge(customers::routes())
        .routes(routes!(comment).into())
        .routes(routes!(submit).into())
        .merge(steps::routes())
        .layer(Extension(NoQueryParamsMarker))
        .routes(routes!(lists::list, start).into())
        .merge(documents::routes())
        .merge(lists::routes())
}

/// A new approval request.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct NewApproval {
    /// The workflow, which legacy clients call the template.
    #[serde(alias = "templateId", alias = "workflowTemplateId")]
    workflow_id: Uuid,
    /// The request's title.
    title: String,
    /// The data that conditions are evaluated against.
    #[serde(default)]
    data: Value,
    /// The customer who must confirm the draft, as with `…/assign-customer`.
    #[schema(value_type = Option<String>, format = "uuid")]
    assigned_customer_id: Option<AgentId>,
}

/// Create an approval request as a draft in the workflow's initial state.
#[utoipa::path(post, path = "/", operation_id = "request_approval", tag = "approvals",
    request_body = NewApproval,
    params(("Idempotency-Key" = Option<String>, Header, min_length = 1, max_length = 255, nullable = false,
        description = "Repeating a call with the same key returns the existing request in its current state. With \
            different content, the response is 409 `IDEMPOTENCY_KEY_REUSED`. Keys do not expire.")), responses(
    (status = 201, description = "The approval. `Idempotent-Replayed: true` marks a repeat.", body = SuccessResponse<Approval>),
    WorkflowActionErrorResponses))]
async fn start(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    headers: HeaderMap,
    JsonBody(NewApproval { workflow_id, title, data, assigned_customer_id }): JsonBody<NewApproval>,
) -> Result<impl IntoResponse, ApprovalApiError> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let new = NewApprovalInstance { workflow_id, title, data };
    if let Some(customer) = assigned_customer_id {
        service.check_new_customer(&caller, &new, customer).await?;
    }
    let (mut instance, is_repeat) = match headers.get("idempotency-key") {
        Some(key) => service.start_idempotent(&caller, new, key.as_bytes()).await?,
        None => (service.start(&caller, new).await?, false),
    };
    // Creating the draft and assigning the customer are two events. If the first call stopped between them, a
    // repeated call completes the assignment.
    if let Some(customer) = assigned_customer_id
        && instance.version == 1
    {
        let assigned = Box::pin(service.assign_customer(&caller, instance.id, customer)).await;
        instance = assigned.map_err(|refusal| refusal.with_details(json!({ "draftId": instance.id })))?;
    }
    let replayed = is_repeat.then_some([("idempotent-replayed", "true")]);
    Ok((StatusCode::CREATED, replayed, success_response(Approval::detailed(&caller, instance))))
}

/// Get an approval. The `ETag` header contains its version.
#[utoipa::path(get, path = "/{id}", operation_id = "get_approval", tag = "approvals",
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The approval", body = SuccessResponse<Approval>),
    (status = 404, description = "`NOT_FOUND`: it does not exist, or the caller cannot read it")))]
async fn one(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    PathParams(id): PathParams<Uuid>,
) -> Result<impl IntoResponse, ApprovalApiError> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    budget.reserve(APPROVAL_RESPONSE_BYTES).await?;
    let instance = service.instance(&caller, id).await?;
    let blocked_reason = service.blocked_reason(caller.tenant_id, &instance).await?;
    let warnings = service.call_warnings(caller.tenant_id, &instance).await;
    let recording = Box::pin(service.approval_recording(caller.tenant_id, &instance)).await?;
    let caller = service.with_customer_rights(&caller, &instance).await?;
    let etag = [(header::ETAG, format!("\"{}\"", instance.version))];
    Ok((
        etag,
        success_response(
            Approval::detailed(&caller, instance)
                .with_warnings(&warnings)
                .with_recording(recording)
                .with_blocked_reason(blocked_reason)
                .with_restore(service.restored_at()),
        ),
    ))
}

/// The transitions that the caller may take now.
#[utoipa::path(get, path = "/{id}/available-transitions", operation_id = "list_allowed_transitions",
    tag = "approvals",
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The transitions", body = FullListResponse<AllowedTransition>),
    (status = 404, description = "`NOT_FOUND`: it does not exist, or the caller cannot read it")))]
async fn allowed(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
) -> Result<Json<FullListResponse<AllowedTransition>>, ApprovalApiError> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let instance = service.instance(&caller, id).await?;
    let caller = service.with_customer_rights(&caller, &instance).await?;
    Ok(full_list_response(caller.allowed_transitions(&instance)))
}

/// Applies an action and responds with the updated approval.
pub(super) async fn apply_action(
    service: &ApprovalService,
    caller: &Caller,
    id: Uuid,
    action: Action,
) -> ApprovalApiResult<Approval> {
    apply_action_at_version(service, caller, id, action, None).await
}

async fn apply_action_at_version(
    service: &ApprovalService,
    caller: &Caller,
    id: Uuid,
    action: Action,
    version: Option<u64>,
) -> ApprovalApiResult<Approval> {
    Ok(success_response(Approval::detailed(
        caller,
        service.act_at_version(caller, id, action, version).await?,
    )))
}

/// A decision.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = ApprovalDecision)]
struct DecisionRequest {
    /// The target state, as listed in `availableTransitions`.
    to_state: u8,
    /// The reason for the decision.
    comment: Option<String>,
    /// The signature of the person's wallet over the text of `…/transition/text`.
    wallet_signature: Option<String>,
    /// The signature of the person's passkey over the challenge of `…/transition/challenge`.
    passkey: Option<PasskeyDecision>,
    /// The version that the caller reviewed. If the request has another one, the response is 409 `VERSION_CONFLICT`.
    version: Option<u64>,
}

/// Take a transition, or vote for it if it requires a quorum.
#[utoipa::path(post, path = "/{id}/transition", operation_id = "take_transition", tag = "approvals",
    request_body = DecisionRequest,
    params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn decide(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    JsonBody(DecisionRequest { to_state, comment, wallet_signature, passkey, version }): JsonBody<
        DecisionRequest,
    >,
) -> ApprovalApiResult<Approval> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let action = Action::Transition { to_state, comment };
    let version = if_match.or(version)?;
    match (wallet_signature, passkey) {
        (Some(_), Some(_)) => {
            Err(ApprovalApiError::invalid_field("passkey", "cannot be combined with walletSignature"))
        }
        (None, Some(PasskeyDecision { nonce, expires_at, assertion })) => {
            let signed = SignedChallenge { nonce, expires_at, assertion };
            let decided = service.act_with_passkey(&caller, id, version, action, signed);
            Ok(success_response(Approval::detailed(&caller, Box::pin(decided).await?)))
        }
        (Some(signature), None) => {
            service.instance_at_version(&caller, id, version).await?;
            Ok(success_response(Approval::detailed(
                &caller,
                service.act_with_wallet(&caller, id, action, signature).await?,
            )))
        }
        (None, None) => apply_action_at_version(&service, &caller, id, action, version).await,
    }
}

/// A decision to be signed by a wallet or a passkey.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = IntendedDecision)]
pub(super) struct UnsignedDecision {
    /// The target state.
    pub(super) to_state: u8,
    /// The reason. The decision must use the same text.
    pub(super) comment: Option<String>,
    /// The version that the caller reviewed. If the request has another one, the response is 409 `VERSION_CONFLICT`.
    pub(super) version: Option<u64>,
}

/// The message for a wallet to sign.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = WalletText)]
struct WalletSigningMessage {
    /// The public key of the caller's wallet.
    public_key: String,
    /// The text to sign. Send the signature as the decision's `walletSignature`.
    text: String,
}

/// Get the text that the caller's wallet must sign for a transition. This casts no vote.
#[utoipa::path(post, path = "/{id}/transition/text", operation_id = "write_transition_text", tag = "approvals",
    request_body = UnsignedDecision, params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The text", body = SuccessResponse<WalletSigningMessage>), WorkflowActionErrorResponses))]
async fn text_for_wallet(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    JsonBody(UnsignedDecision { to_state, comment, version }): JsonBody<UnsignedDecision>,
) -> ApprovalApiResult<WalletSigningMessage> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let action = Action::Transition { to_state, comment };
    let (public_key, text) =
        service.wallet_signing_text_at_version(&caller, id, action, if_match.or(version)?).await?;
    Ok(success_response(WalletSigningMessage { public_key, text }))
}

/// Withdraw the caller's pending vote.
#[utoipa::path(post, path = "/{id}/withdraw", operation_id = "withdraw_decision", tag = "approvals",
    request_body = ref("#/components/schemas/NoMembers"),
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn withdraw(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    _: EmptyJsonBody,
) -> ApprovalApiResult<Approval> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    apply_action(&service, &caller, id, Action::Withdraw).await
}

/// Withdraw the caller's pending vote by its event number, as listed in `votes`.
#[utoipa::path(post, path = "/{id}/transition/{number}/cancel", operation_id = "withdraw_numbered_decision",
    tag = "approvals",
    request_body = ref("#/components/schemas/NoMembers"), params(("id" = Uuid, Path, description = "The approval"),
        ("number" = u64, Path, description = "The number of the decision's event")), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn withdraw_one(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams((id, number)): PathParams<(Uuid, u64)>,
    _: EmptyJsonBody,
) -> ApprovalApiResult<Approval> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let instance = service.instance_at_version(&caller, id, None).await?;
    match instance.vote_of(caller.actor.id).is_some_and(|vote| vote.number == number) {
        true => Ok(success_response(Approval::detailed(
            &caller,
            service.act_on_instance(&caller, instance, Action::Withdraw, None).await?,
        ))),
        false => Err(caller.objection_error(&Objection::NoVote, &instance)),
    }
}

/// Replacement data for an approval.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewApprovalData)]
struct ApprovalDataUpdate {
    /// The complete data that conditions are evaluated against.
    data: Option<Value>,
    /// The version that the caller reviewed. If the request has another one, the response is 409 `VERSION_CONFLICT`.
    version: Option<u64>,
}

/// Replace the data of a draft.
#[utoipa::path(post, path = "/{id}/update-data", operation_id = "replace_approval_data",
    tag = "approvals", request_body = ApprovalDataUpdate,
    params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn change(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    JsonBody(ApprovalDataUpdate { data, version }): JsonBody<ApprovalDataUpdate>,
) -> ApprovalApiResult<Approval> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    apply_action_at_version(
        &service,
        &caller,
        id,
        Action::Change { data: data.unwrap_or_default() },
        if_match.or(version)?,
    )
    .await
}

/// Like the POST operation, but the data is unchanged if `data` is omitted.
#[utoipa::path(patch, path = "/{id}/update-data", operation_id = "patch_approval_data",
    tag = "approvals", request_body = ApprovalDataUpdate,
    params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn change_by_patch(
    service: State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    id: PathParams<Uuid>,
    if_match: IfMatch,
    data: JsonBody<ApprovalDataUpdate>,
) -> ApprovalApiResult<Approval> {
    if data.0.data.is_none() {
        let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
        let instance = service.instance_at_version(&caller, id.0, if_match.or(data.0.version)?).await?;
        return Ok(success_response(Approval::detailed(&caller, instance)));
    }
    change(service, caller, access, id, if_match, data).await
}

/// The assignee: a person or a group.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = ApprovalAssignment)]
struct AssignmentRequest {
    /// The person. Also called `approverId` or `customerId`.
    #[serde(alias = "approverId", alias = "customerId")]
    #[schema(value_type = Option<String>, format = "uuid")]
    user_id: Option<AgentId>,
    /// A group: the people with that role.
    role: Option<String>,
}

/// Assign a person or role to decide. Assignees gain read access to the approval.
#[utoipa::path(post, path = "/{id}/assign-approver", operation_id = "ask_approver", tag = "approvals",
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
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let action = match assignment {
        AssignmentRequest { user_id: Some(person), role: None } => {
            let found = service.person(caller.tenant_id, person).await?;
            let name = found.ok_or_else(|| ApprovalApiError::not_found("person"))?.name;
            if customer::strip_customer_suffix(&name).is_some() {
                return Err(ApprovalApiError::invalid_field(
                    "userId",
                    "has a name that would make this person the customer",
                ));
            }
            Action::Assign { person, name }
        }
        AssignmentRequest { user_id: None, role: Some(role) } => Action::AssignRole { role },
        _ => return Err(ApprovalApiError::invalid_field("userId", "specify either a person or a `role`")),
    };
    apply_action(&service, &caller, id, action).await
}

/// A comment on an approval.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ApprovalComment)]
struct CommentRequest {
    /// The comment.
    text: String,
}

/// Comment on an approval, even after it has ended.
#[utoipa::path(post, path = "/{id}/comments", operation_id = "comment_on_approval", tag = "approvals",
    request_body = CommentRequest,
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn comment(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    JsonBody(CommentRequest { text }): JsonBody<CommentRequest>,
) -> ApprovalApiResult<Approval> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    apply_action(&service, &caller, id, Action::Comment { text }).await
}

/// Submit an event signed by the caller, for people whose key the node does not hold.
#[utoipa::path(post, path = "/{id}/events", operation_id = "submit_signed_step", tag = "approvals",
    request_body = Envelope,
    params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn submit(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    RawBody(event): RawBody,
) -> ApprovalApiResult<Approval> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let event = std::str::from_utf8(&event)
        .map_err(|_| ApprovalApiError::invalid_field("event", "is not valid UTF-8 text"))?;
    Ok(success_response(Approval::detailed(&caller, service.submit_signed_event(&caller, id, event).await?)))
}

/// Legacy alias of `events`.
#[utoipa::path(post, path = "/{id}/transition/submit", operation_id = "submit_signed_transition", tag = "approvals",
    request_body = Envelope, params(("id" = Uuid, Path, description = "The approval")), responses(
    (status = 200, description = "The updated approval", body = SuccessResponse<Approval>), WorkflowActionErrorResponses))]
async fn submit_transition(
    service: State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    id: PathParams<Uuid>,
    event: RawBody,
) -> ApprovalApiResult<Approval> {
    submit(service, caller, access, id, event).await
}
