//! People of the caller's organization. Administrators add and change them; all people see names, to assign an approval or to
//! name a delegate.

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use bowline_http::{Access, JsonBody, NoMembers, Params, PathParams, Work, limit, routes};
use bowline_types::{AgentId, Timestamp};
use bowline_ves::AgentPublicKey;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;

use super::answer::{Answer, Done, done};
use super::{WithoutQuery, sought};
use crate::caller::Caller;
use crate::desk::Desk;
use crate::messages::Mailbox;
use crate::people::{Delegate, NewPerson, Person, PersonChange};
use crate::record::Roles;
use crate::refusal::Refusal;

pub(super) fn routes() -> OpenApiRouter<Desk> {
    OpenApiRouter::new()
        .routes(routes!(me).into())
        .routes(routes!(delegate, take_back).into())
        .routes(routes!(one, change).into())
        .routes(routes!(invite).into())
        .layer(Extension(WithoutQuery))
        .routes(routes!(list, add).into())
}

/// A person, as administrators and the person see it.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = PersonDetails)]
struct Details {
    /// The person's id, which is also that of the agent that signs.
    #[schema(value_type = String, format = "uuid")]
    id: AgentId,
    /// The name to sign in with, in lower case.
    login: String,
    /// The name for people.
    name: String,
    /// The roles.
    #[schema(value_type = Vec<String>)]
    roles: Roles,
    /// Whether the person may sign in and act.
    is_active: bool,
    /// The key that signs the person's events.
    #[schema(value_type = String)]
    public_key: AgentPublicKey,
    /// Whether only the person has the secret one.
    holds_own_key: bool,
    /// Who stands in for the person.
    delegate: Option<Delegate>,
    /// The person's address and topics for messages.
    mailbox: Option<Mailbox>,
    /// When the person was added.
    #[schema(value_type = String, format = "date-time")]
    created_at: Timestamp,
}

/// A person, as all people of the organization see it.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = PersonName)]
struct Name {
    /// The person's id.
    #[schema(value_type = String, format = "uuid")]
    id: AgentId,
    /// The name for people.
    name: String,
    /// Whether the person may sign in and act.
    is_active: bool,
}

/// A person as the caller may see it.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
#[schema(as = Person)]
enum ShownPerson {
    /// With everything.
    Whole(Box<Details>),
    /// By name.
    Named(Name),
}

impl From<Person> for Details {
    fn from(person: Person) -> Self {
        Self {
            id: person.id,
            login: person.login,
            name: person.name,
            roles: person.roles,
            is_active: person.is_active,
            public_key: person.public_key,
            holds_own_key: person.sealed_key.is_none(),
            delegate: person.delegate,
            mailbox: person.mailbox,
            created_at: person.created_at,
        }
    }
}

impl ShownPerson {
    fn by(caller: &Caller, person: Person) -> Self {
        match caller.require_admin().is_ok() || caller.actor.id == person.id {
            true => Self::Whole(Box::new(person.into())),
            false => Self::Named(Name { id: person.id, name: person.name, is_active: person.is_active }),
        }
    }
}

/// Which people.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct People {
    /// `next` of the page before, which is the last name to sign in with. Also called `after`.
    #[serde(alias = "after")]
    cursor: Option<String>,
    /// People on the page: 20 if absent, 1 to 100.
    limit: Option<usize>,
}

/// People of the organization.
#[derive(Serialize, ToSchema)]
#[schema(as = PeoplePage)]
struct Page {
    /// `true`.
    success: bool,
    /// The people.
    data: Vec<ShownPerson>,
    /// `cursor` of the next page; null on the last one.
    next: Option<String>,
}

/// People of the organization, by their names to sign in with.
#[utoipa::path(get, path = "/", operation_id = "list_people", tag = "people", params(People), responses(
    (status = 200, description = "The page", body = Page)))]
async fn list(
    State(desk): State<Desk>,
    caller: Caller,
    Params(query): Params<People>,
) -> Result<Json<Page>, Refusal> {
    let limit = limit(query.limit)?;
    let after = sought("cursor", query.cursor)?.unwrap_or_default();
    let mut people = desk.people(caller.tenant_id, after, limit + 1).await?;
    let has_more = people.len() > limit;
    people.truncate(limit);
    let next = people.last().filter(|_| has_more).map(|last| last.login.clone());
    let data = people.into_iter().map(|person| ShownPerson::by(&caller, person)).collect();
    Ok(Json(Page { success: true, data, next }))
}

/// One person.
#[utoipa::path(get, path = "/{id}", operation_id = "get_person", tag = "people",
    params(("id" = Uuid, Path, description = "The person")), responses(
    (status = 200, description = "The person", body = Done<ShownPerson>),
    (status = 404, description = "`NOT_FOUND`")))]
async fn one(
    State(desk): State<Desk>,
    caller: Caller,
    PathParams(id): PathParams<AgentId>,
) -> Answer<ShownPerson> {
    let found = desk.person(caller.tenant_id, id).await?;
    Ok(done(ShownPerson::by(&caller, found.ok_or_else(|| Refusal::not_found("person"))?)))
}

/// The person, who must be there.
async fn details(desk: &Desk, caller: &Caller, id: AgentId) -> Result<Details, Refusal> {
    let found = desk.person(caller.tenant_id, id).await?;
    Ok(found.ok_or_else(|| Refusal::not_found("person"))?.into())
}

/// The caller's own entry; an API key has none.
#[utoipa::path(get, path = "/me", operation_id = "get_own_person", tag = "people", responses(
    (status = 200, description = "The person", body = Done<Details>),
    (status = 404, description = "`NOT_FOUND`: the caller is no person")))]
async fn me(State(desk): State<Desk>, caller: Caller) -> Answer<Details> {
    Ok(done(details(&desk, &caller, caller.actor.id).await?))
}

/// Add a person.
#[utoipa::path(post, path = "/", operation_id = "add_person", tag = "people", request_body = NewPerson, responses(
    (status = 201, description = "The person", body = Done<Details>),
    (status = 409, description = "`DUPLICATE_ENTRY`: another person signs in with that name; `TOO_MANY_PEOPLE`")))]
async fn add(
    State(desk): State<Desk>,
    caller: Caller,
    access: Access,
    JsonBody(new): JsonBody<NewPerson>,
) -> Result<(StatusCode, Json<Done<Details>>), Refusal> {
    let _turn = access.turn(Work::Computes, caller.tenant_id).await?;
    caller.require_admin()?;
    let id = desk.add_person(&caller, new).await?;
    Ok((StatusCode::CREATED, done(details(&desk, &caller, id).await?)))
}

/// Change a person; what the body leaves out stays.
#[utoipa::path(patch, path = "/{id}", operation_id = "change_person", tag = "people", request_body = PersonChange,
    params(("id" = Uuid, Path, description = "The person")), responses(
    (status = 200, description = "The person as it is now", body = Done<Details>),
    (status = 404, description = "`NOT_FOUND`"),
    (status = 409, description = "`BUSY`: it was changed at the same time")))]
async fn change(
    State(desk): State<Desk>,
    caller: Caller,
    access: Access,
    PathParams(id): PathParams<AgentId>,
    JsonBody(new): JsonBody<PersonChange>,
) -> Answer<Details> {
    let _turn = access.turn(Work::Computes, caller.tenant_id).await?;
    caller.require_admin()?;
    desk.change_person(&caller, id, new).await?;
    Ok(done(details(&desk, &caller, id).await?))
}

/// An invitation to choose a password.
#[derive(Serialize, ToSchema)]
#[schema(as = PersonInvitation)]
struct Invitation {
    /// The token, which works once. No later answer has it.
    invitation: String,
    /// The last moment for it.
    #[schema(value_type = String, format = "date-time")]
    until: Timestamp,
}

/// Get a token that lets the person choose a password; the administrator passes it on.
#[utoipa::path(post, path = "/{id}/invite", operation_id = "invite_person", tag = "people",
    request_body = ref("#/components/schemas/NoMembers"),
    params(("id" = Uuid, Path, description = "The person")), responses(
    (status = 200, description = "The invitation", body = Done<Invitation>),
    (status = 404, description = "`NOT_FOUND`"),
    (status = 409, description = "`BUSY`: the person was changed at the same time")))]
async fn invite(
    State(desk): State<Desk>,
    caller: Caller,
    PathParams(id): PathParams<AgentId>,
    _: NoMembers,
) -> Answer<Invitation> {
    let (invitation, until) = desk.invite(&caller, id).await?;
    Ok(done(Invitation { invitation: invitation.reveal().to_owned(), until }))
}

/// A delegate of the caller.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Delegation {
    /// The person who stands in.
    #[schema(value_type = String, format = "uuid")]
    user_id: AgentId,
    /// The last moment of it.
    #[schema(value_type = String, format = "date-time")]
    until: Timestamp,
}

/// Who stands in for the caller.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = PresentDelegate)]
struct StandIn {
    /// The person; null if there is none.
    #[schema(value_type = Option<String>, format = "uuid")]
    user_id: Option<AgentId>,
    /// The last moment of it; absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = "date-time")]
    until: Option<Timestamp>,
}

/// Have a person stand in for the caller.
#[utoipa::path(put, path = "/me/delegate", operation_id = "set_delegate", tag = "people",
    request_body = Delegation, responses(
    (status = 200, description = "The delegate", body = Done<StandIn>),
    (status = 404, description = "`NOT_FOUND`: the caller or the delegate is no person"),
    (status = 409, description = "`DELEGATE_AWAY`: that person is away, too; `DELEGATE_BUSY`; `BUSY`")))]
async fn delegate(
    State(desk): State<Desk>,
    caller: Caller,
    JsonBody(Delegation { user_id, until }): JsonBody<Delegation>,
) -> Answer<StandIn> {
    desk.delegate(&caller, Some((user_id, until))).await?;
    Ok(done(StandIn { user_id: Some(user_id), until: Some(until) }))
}

/// End the delegation: the caller is back.
#[utoipa::path(delete, path = "/me/delegate", operation_id = "end_delegation", tag = "people", responses(
    (status = 200, description = "It has ended", body = Done<StandIn>),
    (status = 404, description = "`NOT_FOUND`: the caller is no person")))]
async fn take_back(State(desk): State<Desk>, caller: Caller) -> Answer<StandIn> {
    desk.delegate(&caller, None).await?;
    Ok(done(StandIn { user_id: None, until: None }))
}
