//! Routes for the people in the caller's organization. Administrators add and update people. Everyone can see
//! names, in order to assign an approval or choose a delegate.

mod delegations;
mod import;

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use bowline_http::{
    AccessControl, EmptyJsonBody, JsonBody, LongWorkKind, PathParams, QueryStringParams, limit, routes,
};
use bowline_types::{AgentId, Timestamp};
use bowline_ves::AgentPublicKey;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;

use super::instances::if_match::IfMatch;
#[cfg(test)]
use super::instances::if_match::IfMatchHeader;
use super::response::{ApprovalApiResult, SuccessResponse, success_response};
use super::{NoQueryParamsMarker, validate_search_text};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::definition::parse_roles;
use crate::messages::NotificationPreferences;
use crate::people::{AffiliationChange, Delegate, NewPerson, Person, PersonChange, deserialize_nullable};
use crate::record::Roles;
use crate::service::ApprovalService;

pub(super) fn routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new()
        .routes(routes!(me).into())
        .merge(delegations::routes())
        .routes(routes!(one, change).into())
        .routes(routes!(invite).into())
        .layer(Extension(NoQueryParamsMarker))
        .routes(routes!(list, add).into())
        .merge(import::routes())
        .merge(super::passkeys::person_routes())
}

/// A person's full profile, visible to that person and to administrators.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
// This applies only to the generated schema, whose variants must be mutually exclusive. Clients accept
// unknown members.
#[cfg_attr(test, serde(deny_unknown_fields))]
#[schema(as = PersonDetails)]
pub struct FullPersonProfile {
    /// The person's ID, which is also the ID of their signing agent.
    #[schema(value_type = String, format = "uuid")]
    pub id: AgentId,
    /// The login name, in lowercase.
    pub login: String,
    /// The display name.
    pub name: String,
    /// The roles.
    #[schema(value_type = Vec<String>)]
    pub roles: Roles,
    /// Whether the person may sign in and act.
    pub is_active: bool,
    /// The key that signs the person's events.
    #[schema(value_type = String)]
    pub public_key: AgentPublicKey,
    /// Whether only the person holds the private key.
    pub holds_own_key: bool,
    /// The person's manager.
    #[schema(value_type = Option<String>, format = "uuid")]
    pub manager_id: Option<AgentId>,
    /// The person's department.
    pub department: Option<String>,
    /// The address that an administrator or the OpenID provider has set.
    pub email: Option<String>,
    /// The person's delegate.
    delegate: Option<Delegate>,
    /// The person's notification address and topics.
    pub mailbox: Option<NotificationPreferences>,
    /// When the person was added.
    #[schema(value_type = String, format = "date-time")]
    pub created_at: Timestamp,
    /// An opaque number that changes with the name, roles, status, manager, department or `email`.
    #[serde(default)]
    #[schema(required = true)]
    pub version: u64,
}

/// A person's basic profile, visible to everyone in the organization.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
// This applies only to the generated schema, whose variants must be mutually exclusive. Clients accept
// unknown members.
#[cfg_attr(test, serde(deny_unknown_fields))]
#[schema(as = PersonName)]
pub struct BasicPersonProfile {
    /// The person's id.
    #[schema(value_type = String, format = "uuid")]
    pub id: AgentId,
    /// The display name.
    pub name: String,
    /// Whether the person may sign in and act.
    pub is_active: bool,
}

/// A person's profile, limited to what the caller may see.
#[derive(Debug, Serialize, ToSchema)]
#[serde(untagged)]
#[schema(as = Person)]
pub enum PersonProfileResponse {
    /// The full profile.
    Whole(Box<FullPersonProfile>),
    /// The basic profile.
    Named(BasicPersonProfile),
}

// A derived implementation would silently read a full profile that it cannot parse as a basic one.
impl<'de> Deserialize<'de> for PersonProfileResponse {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let profile = bowline_types::LiteralValue::deserialize(deserializer)?.0;
        let person = match profile.get("login") {
            Some(_) => Box::<FullPersonProfile>::deserialize(&profile).map(Self::Whole),
            None => BasicPersonProfile::deserialize(&profile).map(Self::Named),
        };
        person.map_err(serde::de::Error::custom)
    }
}

impl From<Person> for FullPersonProfile {
    fn from(person: Person) -> Self {
        Self {
            version: person.version(),
            delegate: person.delegation(),
            id: person.id,
            login: person.login,
            name: person.name,
            roles: person.roles,
            is_active: person.is_active,
            public_key: person.public_key,
            holds_own_key: person.sealed_key.is_none(),
            manager_id: person.manager_id,
            department: person.department,
            email: person.email,
            mailbox: person.mailbox,
            created_at: person.created_at,
        }
    }
}

impl PersonProfileResponse {
    fn for_caller(caller: &Caller, person: Person) -> Self {
        match caller.require_admin().is_ok() || caller.actor.id == person.id {
            true => Self::Whole(Box::new(person.into())),
            false => Self::Named(BasicPersonProfile {
                id: person.id,
                name: person.name,
                is_active: person.is_active,
            }),
        }
    }
}

/// A person to add.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = NewPerson)]
struct NewPersonBody {
    /// The login name; case-insensitive.
    login: String,
    /// The display name.
    name: String,
    /// The roles. `Office admin, finance` is read as `OFFICE_ADMIN` and `FINANCE`.
    #[serde(default)]
    #[schema(value_type = Vec<String>)]
    roles: Roles,
    /// The password; the person can't sign in without one.
    password: Option<String>,
    /// The person's own key. If omitted, the node generates and holds one.
    #[schema(value_type = Option<String>)]
    public_key: Option<AgentPublicKey>,
    /// The person's manager.
    #[schema(value_type = Option<String>, format = "uuid")]
    manager_id: Option<AgentId>,
    /// The person's department; compared without regard to case.
    department: Option<String>,
    /// The person's address. It turns their notifications on.
    email: Option<String>,
}

/// An administrator's update to a person. Omitted fields are unchanged.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = PersonChange)]
struct PersonChangeBody {
    /// The display name.
    name: Option<String>,
    /// The roles.
    #[schema(value_type = Option<Vec<String>>)]
    roles: Option<Roles>,
    /// Whether the person may sign in and act.
    is_active: Option<bool>,
    /// The new password. Setting it ends all of the person's sessions.
    password: Option<String>,
    /// The person's manager; null removes the manager.
    #[serde(default, deserialize_with = "deserialize_nullable")]
    #[schema(value_type = Option<String>, format = "uuid")]
    manager_id: Option<Option<AgentId>>,
    /// The person's department; null removes the department.
    #[serde(default, deserialize_with = "deserialize_nullable")]
    #[schema(value_type = Option<String>)]
    department: Option<Option<String>>,
    /// The person's address. A new one turns their notifications on, and null turns them off.
    #[serde(default, deserialize_with = "deserialize_nullable")]
    #[schema(value_type = Option<String>)]
    email: Option<Option<String>>,
    /// The `version` that the caller read. If it has changed, the response is 409 `VERSION_CONFLICT`.
    version: Option<u64>,
}

/// Parameters for listing people.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct PeopleListQuery {
    /// The `next` value from the previous page, or a login.
    cursor: Option<String>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
}

/// People of the organization.
#[derive(Serialize, ToSchema)]
#[schema(as = PeoplePage)]
struct PeopleListResponse {
    /// Always `true`.
    success: bool,
    /// The people.
    data: Vec<PersonProfileResponse>,
    /// The `cursor` for the next page, or null on the last page.
    next: Option<String>,
}

/// List the people in the organization, ordered by their original login.
#[utoipa::path(get, path = "/", operation_id = "list_people", tag = "people", params(PeopleListQuery), responses(
    (status = 200, description = "A page of people", body = PeopleListResponse)))]
async fn list(
    State(service): State<ApprovalService>,
    caller: Caller,
    QueryStringParams(query): QueryStringParams<PeopleListQuery>,
) -> Result<Json<PeopleListResponse>, ApprovalApiError> {
    let limit = limit(query.limit)?;
    let cursor = validate_search_text("cursor", query.cursor)?.unwrap_or_default();
    // A login can be reused once its owner has moved to OpenID, so the cursor then also carries the ID.
    let after = match cursor.split_once('\t') {
        Some((key, id)) => {
            (key.to_owned(), id.parse().map_err(|_| ApprovalApiError::invalid_field("cursor", "is invalid"))?)
        }
        None => (cursor, AgentId::from_bytes([0xff; 16])),
    };
    let mut people = service.people(caller.tenant_id, after, limit + 1).await?;
    let next = people.get(limit - 1).zip(people.get(limit)).map(|(last, following)| match last.sort_key() {
        key if key == following.sort_key() => format!("{key}\t{}", last.id),
        key => key.to_owned(),
    });
    people.truncate(limit);
    let data = people.into_iter().map(|person| PersonProfileResponse::for_caller(&caller, person)).collect();
    Ok(Json(PeopleListResponse { success: true, data, next }))
}

/// Get a person.
#[utoipa::path(get, path = "/{id}", operation_id = "get_person", tag = "people",
    params(("id" = Uuid, Path, description = "The person")), responses(
    (status = 200, description = "The person", body = SuccessResponse<PersonProfileResponse>),
    (status = 404, description = "`NOT_FOUND`")))]
async fn one(
    State(service): State<ApprovalService>,
    caller: Caller,
    PathParams(id): PathParams<AgentId>,
) -> ApprovalApiResult<PersonProfileResponse> {
    let found = service.person(caller.tenant_id, id).await?;
    Ok(success_response(PersonProfileResponse::for_caller(
        &caller,
        found.ok_or_else(|| ApprovalApiError::not_found("person"))?,
    )))
}

/// Returns a person's full profile, or a 404 error if the person does not exist.
async fn full_profile(
    service: &ApprovalService,
    caller: &Caller,
    id: AgentId,
) -> Result<FullPersonProfile, ApprovalApiError> {
    let found = service.person(caller.tenant_id, id).await?;
    Ok(found.ok_or_else(|| ApprovalApiError::not_found("person"))?.into())
}

/// Get the caller's profile. An API key has no profile.
#[utoipa::path(get, path = "/me", operation_id = "get_own_person", tag = "people", responses(
    (status = 200, description = "The person", body = SuccessResponse<FullPersonProfile>),
    (status = 404, description = "`NOT_FOUND`: the caller is not a person")))]
async fn me(State(service): State<ApprovalService>, caller: Caller) -> ApprovalApiResult<FullPersonProfile> {
    Ok(success_response(full_profile(&service, &caller, caller.actor.id).await?))
}

/// Add a person.
#[utoipa::path(post, path = "/", operation_id = "add_person", tag = "people", request_body = NewPersonBody, responses(
    (status = 201, description = "The person", body = SuccessResponse<FullPersonProfile>),
    (status = 409, description = "`DUPLICATE_ENTRY`: the login or key is already in use; `TOO_MANY_PEOPLE`")))]
async fn add(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    JsonBody(new): JsonBody<NewPersonBody>,
) -> Result<(StatusCode, Json<SuccessResponse<FullPersonProfile>>), ApprovalApiError> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    caller.require_admin()?;
    let NewPersonBody { login, name, roles, password, public_key, manager_id, department, email } = new;
    let new = NewPerson { login, name, roles: parse_roles(roles), password, public_key };
    let affiliation = AffiliationChange {
        manager_id: manager_id.map(Some),
        department: department.map(Some),
        email: Some(email),
    };
    let id = service.add_affiliated_person(&caller, new, affiliation).await?;
    Ok((StatusCode::CREATED, success_response(full_profile(&service, &caller, id).await?)))
}

/// Update a person. Omitted fields are unchanged.
#[utoipa::path(patch, path = "/{id}", operation_id = "change_person", tag = "people", request_body = PersonChangeBody,
    params(("id" = Uuid, Path, description = "The person"), IfMatchHeader), responses(
    (status = 200, description = "The updated person", body = SuccessResponse<FullPersonProfile>),
    (status = 404, description = "`NOT_FOUND`"),
    (status = 409, description = "`VERSION_CONFLICT` or `BUSY`: it was modified concurrently")))]
async fn change(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    PathParams(id): PathParams<AgentId>,
    if_match: IfMatch,
    JsonBody(new): JsonBody<PersonChangeBody>,
) -> ApprovalApiResult<FullPersonProfile> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    caller.require_admin()?;
    let PersonChangeBody { name, roles, is_active, password, manager_id, department, email, version } = new;
    let new = PersonChange { name, roles: roles.map(parse_roles), is_active, password };
    service
        .change_affiliated_person(
            &caller,
            id,
            new,
            AffiliationChange { manager_id, department, email },
            if_match.or(version)?,
        )
        .await?;
    Ok(success_response(full_profile(&service, &caller, id).await?))
}

/// An invitation to choose a password.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = PersonInvitation)]
pub struct InvitationResponse {
    /// The single-use token. It is returned only once.
    pub invitation: String,
    /// When the invitation expires.
    #[schema(value_type = String, format = "date-time")]
    pub until: Timestamp,
}

/// Create an invitation token that lets the person set a password. The administrator must send it to them.
#[utoipa::path(post, path = "/{id}/invite", operation_id = "invite_person", tag = "people",
    request_body = ref("#/components/schemas/NoMembers"),
    params(("id" = Uuid, Path, description = "The person")), responses(
    (status = 200, description = "The invitation", body = SuccessResponse<InvitationResponse>),
    (status = 404, description = "`NOT_FOUND`"),
    (status = 409, description = "`BUSY`: the person was modified concurrently")))]
async fn invite(
    State(service): State<ApprovalService>,
    caller: Caller,
    PathParams(id): PathParams<AgentId>,
    _: EmptyJsonBody,
) -> ApprovalApiResult<InvitationResponse> {
    let (invitation, until) = service.invite(&caller, id).await?;
    Ok(success_response(InvitationResponse { invitation: invitation.reveal().to_owned(), until }))
}
