//! Lists, shows and removes agents.
//!
//! Responses never contain the secrets of tools.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use bowline_http::{AnswerRoom, ApiError, Member, Params, PathParams, limit};
use bowline_store::Permission;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::answers::{AgentAnswer, Details};
use super::{AgentRoutes, whole};
use crate::host::Agent;
use crate::model::{AgentState, Capability};

/// Bytes of an agent on a page.
const AGENT_BYTES: usize = 4 << 10;

/// Bytes of an agent's manifest and versions, beside what its manifest may have.
const DETAILS_BYTES: usize = 256 << 10;

/// Which agents.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct AgentsQuery {
    /// Only agents in this state.
    state: Option<AgentState>,
    /// Only agents that can do this.
    #[param(value_type = Option<String>)]
    capability: Option<Capability>,
    /// `next` of the page before.
    cursor: Option<u64>,
    /// Agents on the page: 20 if absent, 1 to 100.
    limit: Option<usize>,
}

/// A page of agents.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentPage)]
pub(super) struct AgentPage {
    /// The agents, in the order in which they were deployed first.
    data: Vec<AgentAnswer>,
    /// `cursor` of the next page; null on the last one.
    next: Option<u64>,
}

/// The organization's agents.
#[utoipa::path(get, path = "/api/v1/agents", operation_id = "list_agents", tag = "agents", params(AgentsQuery), responses(
    (status = 200, description = "The page", body = AgentPage),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn list(
    State(state): State<AgentRoutes>,
    member: Member,
    room: AnswerRoom,
    Params(query): Params<AgentsQuery>,
) -> Result<Json<AgentPage>, ApiError> {
    let organization = member.any(Permission::Read)?;
    let open = state.open()?;
    let limit = limit(query.limit)?;
    room.reserve(limit * AGENT_BYTES).await?;
    let is_wanted = |agent: &Agent| {
        let can = |wanted: &Capability| agent.manifest().capabilities.iter().any(|one| one.serves(wanted));
        query.cursor.is_none_or(|cursor| agent.position() > cursor)
            && query.state.is_none_or(|state| agent.state() == state)
            && query.capability.as_ref().is_none_or(can)
    };
    let agents = open.host.agents().of_tenant(organization);
    let mut wanted = agents.iter().filter(|agent| is_wanted(agent));
    let page: Vec<_> = wanted.by_ref().take(limit).collect();
    let next = wanted.next().and(page.last()).map(|last| last.position());
    Ok(Json(AgentPage { data: page.iter().map(|agent| AgentAnswer::of(&open.host, agent)).collect(), next }))
}

/// One agent with its manifest and its versions.
#[utoipa::path(get, path = "/api/v1/agents/{agent_id}", operation_id = "get_agent", tag = "agents",
    params(("agent_id" = String, Path, description = "The agent's name or id")), responses(
    (status = 200, description = "The agent", body = Details),
    (status = 404, description = "`AGENT_NOT_FOUND`"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn show(
    State(state): State<AgentRoutes>,
    member: Member,
    room: AnswerRoom,
    PathParams(named): PathParams<String>,
) -> Result<Json<Details>, ApiError> {
    let organization = member.any(Permission::Read)?;
    let open = state.open()?;
    room.reserve(DETAILS_BYTES).await?;
    let is_administrator = member.any(Permission::Admin).is_ok();
    Ok(Json(Details::of(&open.host, open.agent(organization, &named)?.as_ref(), is_administrator)))
}

/// How to remove an agent.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct RemovalQuery {
    /// Whether to remove it even while it runs.
    force: Option<bool>,
}

/// Remove an agent with its keys and versions. Messages that wait for it become dead letters.
#[utoipa::path(delete, path = "/api/v1/agents/{agent_id}", operation_id = "remove_agent", tag = "agents",
    params(("agent_id" = String, Path, description = "The agent's name or id"), RemovalQuery), responses(
    (status = 204, description = "It is gone"),
    (status = 404, description = "`AGENT_NOT_FOUND`"),
    (status = 409, description = "`AGENT_STATE_CONFLICT`: it runs; stop it first, or use `force`"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn remove(
    State(state): State<AgentRoutes>,
    member: Member,
    PathParams(named): PathParams<String>,
    Params(query): Params<RemovalQuery>,
) -> Result<StatusCode, ApiError> {
    let organization = member.any(Permission::Admin)?;
    let open = state.open()?;
    let agent = open.agent(organization, &named)?;
    let (host, by, force) = (open.host.clone(), member.who(), query.force.unwrap_or(false));
    let (tenant_id, name) = (agent.tenant_id(), agent.name().clone());
    whole(async move { host.remove(&agent, force, &by).await }).await?;
    open.record(&member, tenant_id, "agent.removed", name).await;
    Ok(StatusCode::NO_CONTENT)
}
