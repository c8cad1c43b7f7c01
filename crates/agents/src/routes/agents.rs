//! Lists and shows agents, deploys them and their further versions, and removes them.
//!
//! An existing name gets its next version by the strategy of the request, and keeps its manifest unless the request has
//! one. A deployment goes on even if the client disconnects. This file refuses to judge modules; the sandbox does when
//! it compiles them.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_http::{Access, AnswerRoom, ApiError, Member, Params, PathParams, RawBody, limit, parse_json};
use bowline_store::Permission;
use bowline_types::TenantId;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use utoipa::{IntoParams, ToSchema};

use super::answers::{AgentAnswer, Details};
use super::{AgentRoutes, Open, read, wait_max, whole};
use crate::deployments::{DeployRequest, Deployment, Strategy};
use crate::host::{Agent, HostError};
use crate::model::{AgentName, AgentState, Capability, Manifest};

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

/// An agent, or the next version of one.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AgentDeployRequest)]
pub(super) struct NewAgent {
    /// Its name.
    #[schema(value_type = String)]
    name: AgentName,
    /// The WASM module, in base64.
    module: String,
    /// Its manifest. If absent, that of the present version, or one with all defaults.
    manifest: Option<Manifest>,
    /// How a further version takes over; one instance after another if absent.
    strategy: Option<Strategy>,
    /// The signature of a deployer, 128 hex digits, if the node asks for one.
    signature: Option<String>,
}

/// Another version of an agent.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AgentUpdateRequest)]
pub(super) struct NewVersion {
    /// The WASM module, in base64; the present one if absent.
    module: Option<String>,
    /// Its manifest; the present one if absent.
    manifest: Option<Manifest>,
    /// How the version takes over; one instance after another if absent.
    strategy: Option<Strategy>,
    /// The signature of a deployer, 128 hex digits, if the node asks for one.
    signature: Option<String>,
}

fn decoded(module: &str) -> Result<Vec<u8>, ApiError> {
    STANDARD
        .decode(module.trim())
        .map_err(|error| ApiError::field("module", format!("is no base64: {error}")))
}

impl Open {
    async fn deployed(
        &self,
        member: &Member,
        tenant_id: TenantId,
        request: DeployRequest,
    ) -> Result<Deployment, ApiError> {
        // This is dropped with the request, also if the client disconnects.
        let _request = request.request_ended.clone().drop_guard();
        let (deployments, name) = (self.host.deployments().clone(), request.name.clone());
        let deployment = whole(async move { Box::pin(deployments.deploy(request)).await }).await?;
        self.record(member, tenant_id, "agent.deployed", name).await;
        Ok(deployment)
    }
}

/// Deploy an agent. A name that is there already gets its next version.
#[utoipa::path(post, path = "/api/v1/agents", operation_id = "deploy_agent", tag = "agents", request_body = NewAgent, responses(
    (status = 201, description = "The deployment has begun, or is done", body = Deployment),
    (status = 400, description = "`INVALID_WASM`, `INVALID_SIGNATURE`, or a faulty manifest: the details name its fields"),
    (status = 409, description = "`TOO_MANY_AGENTS`, or `AGENT_STATE_CONFLICT`: another deployment of it is under way"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents"),
    (status = 503, description = "`SERVICE_UNAVAILABLE`: other modules are compiled first; nothing was done")))]
pub(super) async fn deploy(
    State(state): State<AgentRoutes>,
    access: Access,
    member: Member,
    RawBody(body): RawBody,
) -> Result<(StatusCode, Json<Deployment>), ApiError> {
    // A credential for all organizations first learns whether this process hosts agents, and only then must name one.
    member.any(Permission::Admin)?;
    let open = state.open()?;
    let tenant_id = member.one(Permission::Admin)?;
    let NewAgent { name, module, manifest, strategy, signature } = parse_json(&body)?;
    drop(body);
    let present = open.host.agents().find(tenant_id, name.as_str()).map(|agent| agent.manifest());
    let manifest = manifest.or_else(|| present.map(|manifest| Manifest::clone(&manifest)));
    let code = decoded(&module)?;
    // While the deployment waits, the module is in memory once.
    drop(module);
    let request = DeployRequest {
        tenant_id,
        name,
        code,
        manifest: manifest.unwrap_or_default(),
        strategy: strategy.unwrap_or_default(),
        signature,
        by: member.who(),
        request_ended: CancellationToken::new(),
        time_max: wait_max(&access),
    };
    Ok((StatusCode::CREATED, Json(open.deployed(&member, tenant_id, request).await?)))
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

/// Deploy another version of an agent: another module, another manifest, or both.
#[utoipa::path(put, path = "/api/v1/agents/{agent_id}", operation_id = "update_agent", tag = "agents",
    params(("agent_id" = String, Path, description = "The agent's name or id")), request_body = NewVersion, responses(
    (status = 200, description = "The deployment has begun, or is done", body = Deployment),
    (status = 400, description = "`INVALID_WASM`, `INVALID_SIGNATURE`, or a faulty manifest: the details name its fields"),
    (status = 404, description = "`AGENT_NOT_FOUND`"),
    (status = 409, description = "`AGENT_STATE_CONFLICT`: another deployment of it is under way"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents"),
    (status = 503, description = "`SERVICE_UNAVAILABLE`: other modules are compiled first; nothing was done")))]
pub(super) async fn update(
    State(state): State<AgentRoutes>,
    access: Access,
    member: Member,
    PathParams(named): PathParams<String>,
    RawBody(body): RawBody,
) -> Result<Json<Deployment>, ApiError> {
    let organization = member.any(Permission::Admin)?;
    let open = state.open()?;
    let agent = open.agent(organization, &named)?;
    let NewVersion { module, manifest, strategy, signature } = parse_json(&body)?;
    drop(body);
    let code = match module {
        Some(module) => decoded(&module)?,
        None => open.present_code(&agent).await?,
    };
    let request = DeployRequest {
        tenant_id: agent.tenant_id(),
        name: agent.name().clone(),
        code,
        manifest: manifest.unwrap_or_else(|| Manifest::clone(&agent.manifest())),
        strategy: strategy.unwrap_or_default(),
        signature,
        by: member.who(),
        request_ended: CancellationToken::new(),
        time_max: wait_max(&access),
    };
    open.deployed(&member, agent.tenant_id(), request).await.map(Json)
}

impl Open {
    /// The module of the version that handles messages.
    async fn present_code(&self, agent: &Agent) -> Result<Vec<u8>, ApiError> {
        let record = agent.record();
        let current = record.versions.iter().find(|version| version.version == record.current);
        let hash = current.map(|version| version.code_hash).ok_or_else(|| {
            ApiError::field("module", "is needed: the present version's module is not kept")
        })?;
        let store = self.host.store().clone();
        let code = read(move || store.code(&hash)).await?;
        code.map_err(|fault| HostError::Store(fault).into())
    }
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
