//! Routes for passkeys: sign-in, enrolment, revocation, reset by an administrator, and challenges for
//! decisions.
//!
//! Binary values are encoded as base64url without padding, as in WebAuthn's JSON formats.

use axum::Extension;
use axum::extract::State;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bowline_http::{AccessControl, ClientAddress, EmptyJsonBody, JsonBody, LongWorkKind, PathParams, routes};
use bowline_types::{AgentId, Timestamp};
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use uuid::Uuid;

use super::NoQueryParamsMarker;
use super::auth::{SignInSessionResponse, session_response};
#[cfg(test)]
use super::description::{SignInErrorResponses, WorkflowActionErrorResponses};
use super::instances::UnsignedDecision;
use super::instances::if_match::IfMatch;
#[cfg(test)]
use super::instances::if_match::IfMatchHeader;
use super::response::{ApprovalApiResult, SuccessResponse, success_response};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::passkey::{Assertion, Credential};
use crate::record::Action;
use crate::service::{ApprovalService, DecisionChallenge, NewPasskey, user_handle};

/// The routes under `/auth`.
pub(super) fn sign_in_routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new().routes(routes!(begin_sign_in).into()).routes(routes!(sign_in).into())
}

/// The routes under `/users`.
pub(super) fn person_routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new()
        .routes(routes!(list).into())
        .routes(routes!(begin_enrolment).into())
        .routes(routes!(enrol).into())
        .routes(routes!(revoke).into())
        .routes(routes!(reset, cancel_reset).into())
        .layer(Extension(NoQueryParamsMarker))
}

/// The routes under `/workflow-instances`.
pub(super) fn decision_routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new().routes(routes!(begin_decision).into())
}

/// The options for `navigator.credentials.get()` at sign-in.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct PasskeySignInChallenge {
    /// The challenge. It can be used once, within ten minutes.
    challenge: String,
    /// The relying party's ID.
    rp_id: String,
}

/// Get a challenge with which to sign in with a passkey.
#[utoipa::path(post, path = "/passkey/challenge", operation_id = "begin_passkey_sign_in", tag = "sign-in", security(()),
    request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "The challenge", body = SuccessResponse<PasskeySignInChallenge>),
    (status = 400, description = "`VALIDATION_ERROR`: the request has a member or a parameter"),
    (status = 409, description = "`PASSKEYS_UNAVAILABLE`: `approvals.public_url` is not set")))]
async fn begin_sign_in(
    State(service): State<ApprovalService>,
    _: EmptyJsonBody,
) -> ApprovalApiResult<PasskeySignInChallenge> {
    Ok(success_response(PasskeySignInChallenge {
        rp_id: service.relying_party()?.id,
        challenge: service.sign_in_challenge()?,
    }))
}

/// A sign-in challenge that a passkey has signed.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct PasskeySignIn {
    /// The challenge.
    challenge: String,
    /// The user handle that the authenticator returned.
    user_handle: String,
    /// The signature.
    assertion: Assertion,
}

/// Sign in with a passkey.
#[utoipa::path(post, path = "/passkey", operation_id = "sign_in_with_passkey", tag = "sign-in", security(()),
    request_body = PasskeySignIn, responses(
    (status = 409, description = "`BUSY`"),
    (status = 200, description = "The session", body = SuccessResponse<SignInSessionResponse>), SignInErrorResponses))]
async fn sign_in(
    State(service): State<ApprovalService>,
    ClientAddress(address): ClientAddress,
    JsonBody(PasskeySignIn { challenge, user_handle, assertion }): JsonBody<PasskeySignIn>,
) -> ApprovalApiResult<SignInSessionResponse> {
    Ok(session_response(&service.sign_in_with_passkey(&challenge, &user_handle, &assertion, address).await?))
}

/// A person's passkeys.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PasskeyList {
    /// The relying party's ID; null if the node's settings allow no passkeys.
    pub rp_id: Option<String>,
    /// The `user.id` for `navigator.credentials.create()`.
    pub user_handle: String,
    /// Whether the person's decisions need a passkey. It stays true if all are revoked.
    pub is_enrolled: bool,
    /// When a pending reset by an administrator will remove the passkeys.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub resets_at: Option<Timestamp>,
    /// The passkeys, oldest first.
    pub passkeys: Vec<EnrolledPasskey>,
}

/// One passkey.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct EnrolledPasskey {
    /// The authenticator's ID for it.
    pub credential_id: String,
    /// The SHA-256 of its public key, by which verifiers pin it.
    #[schema(value_type = String)]
    pub fingerprint: Hash,
    /// The name that the person gave it.
    pub name: String,
    /// When it was enrolled.
    #[schema(value_type = String, format = "date-time")]
    pub created_at: Timestamp,
    /// When it was revoked.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub revoked_at: Option<Timestamp>,
}

async fn passkey_list_response(
    service: &ApprovalService,
    caller: &Caller,
    id: AgentId,
) -> ApprovalApiResult<PasskeyList> {
    let stored = service.passkeys(caller, id).await?;
    let is_enrolled = stored.is_enrolled();
    let resets_at = stored.resets_at;
    let passkeys = stored.enrolled.into_iter().map(|passkey| EnrolledPasskey {
        fingerprint: passkey.enrolment.passkey.fingerprint(),
        credential_id: passkey.enrolment.passkey.credential_id,
        name: passkey.name,
        created_at: passkey.created_at,
        revoked_at: passkey.revoked_at,
    });
    let rp_id = service.relying_party().ok().map(|site| site.id);
    let user_handle = user_handle(caller.tenant_id, id);
    Ok(success_response(PasskeyList {
        rp_id,
        user_handle,
        is_enrolled,
        resets_at,
        passkeys: passkeys.collect(),
    }))
}

/// List a person's passkeys, as that person or an administrator.
#[utoipa::path(get, path = "/{id}/passkeys", operation_id = "list_passkeys", tag = "people",
    params(("id" = Uuid, Path, description = "The person")), responses(
    (status = 200, description = "The passkeys", body = SuccessResponse<PasskeyList>),
    (status = 404, description = "`NOT_FOUND`")))]
async fn list(
    State(service): State<ApprovalService>,
    caller: Caller,
    PathParams(id): PathParams<AgentId>,
) -> ApprovalApiResult<PasskeyList> {
    passkey_list_response(&service, &caller, id).await
}

/// A passkey that `navigator.credentials.create()` has made.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CreatedPasskey {
    /// Its ID and public key.
    passkey: Credential,
}

/// The challenge that the new passkey must sign. If the person already has passkeys, one of them must
/// sign it too.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct PasskeyEnrolmentChallenge {
    /// The challenge.
    challenge: String,
    /// When the challenge expires. Send this value back with the signatures.
    #[schema(value_type = String, format = "date-time")]
    expires_at: Timestamp,
}

/// Get the challenge with which the caller enrols a passkey.
#[utoipa::path(post, path = "/me/passkeys/challenge", operation_id = "begin_passkey_enrolment", tag = "people",
    request_body = CreatedPasskey, responses(
    (status = 200, description = "The challenge", body = SuccessResponse<PasskeyEnrolmentChallenge>),
    (status = 409, description = "`PASSKEYS_UNAVAILABLE`: `approvals.public_url` is not set")))]
async fn begin_enrolment(
    State(service): State<ApprovalService>,
    caller: Caller,
    JsonBody(CreatedPasskey { passkey }): JsonBody<CreatedPasskey>,
) -> ApprovalApiResult<PasskeyEnrolmentChallenge> {
    let (challenge, expires_at) = service.enrolment_challenge(&caller, &passkey)?;
    Ok(success_response(PasskeyEnrolmentChallenge {
        challenge: URL_SAFE_NO_PAD.encode(challenge.as_bytes()),
        expires_at,
    }))
}

/// A passkey with the signatures of its challenge.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct PasskeyEnrolment {
    /// A name such as `Work phone`.
    name: String,
    /// The passkey.
    passkey: Credential,
    /// The challenge's `expiresAt`.
    #[schema(value_type = String, format = "date-time")]
    expires_at: Timestamp,
    /// The new passkey's signature.
    assertion: Assertion,
    /// An enrolled passkey's signature, required for all but the first.
    endorsement: Option<Assertion>,
}

/// Enrol a passkey. From then on, the caller's decisions need one.
#[utoipa::path(post, path = "/me/passkeys", operation_id = "enrol_passkey", tag = "people", request_body = PasskeyEnrolment, responses(
    (status = 200, description = "The passkeys", body = SuccessResponse<PasskeyList>),
    (status = 404, description = "`NOT_FOUND`: the caller is not a person"),
    (status = 409, description = "`PASSKEY_INVALID`, `CHALLENGE_EXPIRED`, `DUPLICATE_ENTRY`, `TOO_MANY_PASSKEYS`, `PASSKEYS_UNAVAILABLE` or `BUSY`")))]
async fn enrol(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    JsonBody(given): JsonBody<PasskeyEnrolment>,
) -> ApprovalApiResult<PasskeyList> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let PasskeyEnrolment { name, passkey, expires_at, assertion, endorsement } = given;
    service.enrol_passkey(&caller, NewPasskey { name, passkey, expires_at, assertion, endorsement }).await?;
    passkey_list_response(&service, &caller, caller.actor.id).await
}

/// Revoke a passkey at once, as its owner or an administrator. It ends the owner's sessions.
#[utoipa::path(delete, path = "/{id}/passkeys/{fingerprint}", operation_id = "revoke_passkey", tag = "people",
    params(("id" = Uuid, Path, description = "The person"), ("fingerprint" = String, Path, description = "The passkey")), responses(
    (status = 200, description = "The passkeys", body = SuccessResponse<PasskeyList>),
    (status = 404, description = "`NOT_FOUND`"), (status = 409, description = "`BUSY`")))]
async fn revoke(
    State(service): State<ApprovalService>,
    caller: Caller,
    PathParams((id, fingerprint)): PathParams<(AgentId, String)>,
) -> ApprovalApiResult<PasskeyList> {
    let fingerprint = Hash::parse_hex(&fingerprint).map_err(|_| ApprovalApiError::not_found("passkey"))?;
    service.revoke_passkey(&caller, id, fingerprint).await?;
    passkey_list_response(&service, &caller, id).await
}

/// As an administrator, remove a person's passkeys in 24 hours. The person is notified, and proofs report it.
#[utoipa::path(post, path = "/{id}/passkey-reset", operation_id = "reset_passkeys", tag = "people",
    request_body = ref("#/components/schemas/NoMembers"), params(("id" = Uuid, Path, description = "The person")), responses(
    (status = 200, description = "The passkeys", body = SuccessResponse<PasskeyList>),
    (status = 404, description = "`NOT_FOUND`"), (status = 409, description = "`NO_PASSKEY` or `BUSY`")))]
async fn reset(
    State(service): State<ApprovalService>,
    caller: Caller,
    PathParams(id): PathParams<AgentId>,
    _: EmptyJsonBody,
) -> ApprovalApiResult<PasskeyList> {
    service.reset_passkeys(&caller, id).await?;
    passkey_list_response(&service, &caller, id).await
}

/// Cancel a reset that has not taken effect, as the person or an administrator.
#[utoipa::path(delete, path = "/{id}/passkey-reset", operation_id = "cancel_passkey_reset", tag = "people",
    params(("id" = Uuid, Path, description = "The person")), responses(
    (status = 200, description = "The passkeys", body = SuccessResponse<PasskeyList>),
    (status = 404, description = "`NOT_FOUND`"), (status = 409, description = "`BUSY`")))]
async fn cancel_reset(
    State(service): State<ApprovalService>,
    caller: Caller,
    PathParams(id): PathParams<AgentId>,
) -> ApprovalApiResult<PasskeyList> {
    service.cancel_passkey_reset(&caller, id).await?;
    passkey_list_response(&service, &caller, id).await
}

/// The options for `navigator.credentials.get()` for a decision.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct PasskeyDecisionChallenge {
    /// The hash of the decision, the request's data and documents, and its history.
    challenge: String,
    /// The relying party's ID.
    rp_id: String,
    /// The caller's passkeys.
    credential_ids: Vec<String>,
    /// The challenge's nonce. Send this value back with the signature.
    nonce: Uuid,
    /// When the challenge expires. Send this value back with the signature.
    #[schema(value_type = String, format = "date-time")]
    expires_at: Timestamp,
}

/// A passkey's signature of a decision.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct PasskeyDecision {
    /// The challenge's `nonce`.
    pub(super) nonce: Uuid,
    /// The challenge's `expiresAt`.
    #[schema(value_type = String, format = "date-time")]
    pub(super) expires_at: Timestamp,
    /// The signature.
    pub(super) assertion: Assertion,
}

/// Get the challenge that the caller's passkey must sign for a transition. This casts no vote.
#[utoipa::path(post, path = "/{id}/transition/challenge", operation_id = "begin_passkey_decision", tag = "approvals",
    request_body = UnsignedDecision, params(("id" = Uuid, Path, description = "The approval"), IfMatchHeader), responses(
    (status = 200, description = "The challenge", body = SuccessResponse<PasskeyDecisionChallenge>), WorkflowActionErrorResponses))]
async fn begin_decision(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<Uuid>,
    if_match: IfMatch,
    JsonBody(UnsignedDecision { to_state, comment, version }): JsonBody<UnsignedDecision>,
) -> ApprovalApiResult<PasskeyDecisionChallenge> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let rp_id = service.relying_party()?.id;
    let action = Action::Transition { to_state, comment };
    let DecisionChallenge { challenge, nonce, expires_at } =
        service.decision_challenge(&caller, id, if_match.or(version)?, action).await?;
    let credential_ids = caller.passkeys.active().map(|known| known.passkey.credential_id.clone()).collect();
    let challenge = URL_SAFE_NO_PAD.encode(challenge.as_bytes());
    Ok(success_response(PasskeyDecisionChallenge { challenge, rp_id, credential_ids, nonce, expires_at }))
}
