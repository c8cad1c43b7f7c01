//! Summaries of recent messages: profiles of agents, cascades of failures, and searches by a pattern.
//!
//! All of them read the traces of this process, which reach back as far as `agents.trace_hops_max` allows. The work is
//! done outside of the threads that serve.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use bowline_http::{AnswerRoom, ApiError, List, Member, Params, PathParams};
use bowline_store::Permission;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::answers::HopAnswer;
use super::messages::HOPS_BYTES;
use super::{AgentRoutes, read};
use crate::host::Host;
use crate::profile::{self, Profile};
use crate::traces::{Analysis, Cascade, Pattern};

/// Seconds to look back, if the request does not say.
const SECS_DEFAULT: u64 = 300;

/// The time to look back on an agent.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ProfileQuery {
    /// Seconds to look back: 300 if absent.
    secs: Option<u64>,
}

/// Where an agent's time goes: its calls by the purpose of their messages, with their gas and their memory.
#[utoipa::path(get, path = "/api/v1/agents/{agent_id}/profile", operation_id = "profile_agent", tag = "agents",
    params(("agent_id" = String, Path, description = "The agent's name or id"), ProfileQuery), responses(
    (status = 200, description = "The profile", body = Profile),
    (status = 404, description = "`AGENT_NOT_FOUND`"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn profile(
    State(state): State<AgentRoutes>,
    member: Member,
    PathParams(named): PathParams<String>,
    Params(query): Params<ProfileQuery>,
) -> Result<Json<Profile>, ApiError> {
    let organization = member.any(Permission::Read)?;
    let open = state.open()?;
    let (agent, traces) = (open.agent(organization, &named)?, open.host.traces().clone());
    let last = Duration::from_secs(query.secs.unwrap_or(SECS_DEFAULT));
    read(move || profile::profile(&traces, &agent, last)).await.map(Json)
}

/// The time to look back.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct CascadesQuery {
    /// Seconds to look back: 300 if absent.
    last_secs: Option<u64>,
}

/// A failure, and those that it led to.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentCascade)]
pub(super) struct CascadeAnswer {
    /// The first failure.
    root: HopAnswer,
    /// The ones after it, by time: the first 100.
    failures: Vec<HopAnswer>,
    /// The number of all failures after it.
    count: u64,
    /// The agents that failed, in that order: the first 100.
    agents: Vec<String>,
}

impl CascadeAnswer {
    fn of(host: &Host, cascade: Cascade) -> Self {
        Self {
            root: HopAnswer::of_failure(host, &cascade.root),
            failures: cascade.failures.iter().map(|hop| HopAnswer::of_failure(host, hop)).collect(),
            count: cascade.count as u64,
            agents: cascade.agents,
        }
    }
}

/// Recent failures, each with those that it led to; the largest cascade first.
#[utoipa::path(get, path = "/api/v1/agent-traces/cascades", operation_id = "list_agent_cascades", tag = "agents", params(CascadesQuery), responses(
    (status = 200, description = "The cascades", body = List<CascadeAnswer>),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn cascades(
    State(state): State<AgentRoutes>,
    member: Member,
    room: AnswerRoom,
    Params(query): Params<CascadesQuery>,
) -> Result<Json<List<CascadeAnswer>>, ApiError> {
    let organization = member.any(Permission::Read)?;
    let open = state.open()?;
    room.reserve(HOPS_BYTES).await?;
    let host = open.host.clone();
    let last = Duration::from_secs(query.last_secs.unwrap_or(SECS_DEFAULT));
    let found = move || {
        let cascades = host.traces().cascades(organization, last);
        cascades.into_iter().map(|cascade| CascadeAnswer::of(&host, cascade)).collect()
    };
    Ok(Json(List { data: read(found).await? }))
}

/// A search in messages.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct AnalysisQuery {
    /// A regular expression, such as `timeout|error`, whose case is ignored; everything if absent.
    pattern: Option<String>,
    /// Seconds to look back: 300 if absent.
    last_secs: Option<u64>,
}

/// Count the recent messages whose metadata, failure or content matches a pattern.
#[utoipa::path(get, path = "/api/v1/agent-traces/analysis", operation_id = "analyze_agent_messages", tag = "agents", params(AnalysisQuery), responses(
    (status = 200, description = "The counts", body = Analysis),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn analysis(
    State(state): State<AgentRoutes>,
    member: Member,
    Params(query): Params<AnalysisQuery>,
) -> Result<Json<Analysis>, ApiError> {
    let organization = member.any(Permission::Read)?;
    let open = state.open()?;
    let traces = open.host.traces().clone();
    let last = Duration::from_secs(query.last_secs.unwrap_or(SECS_DEFAULT));
    let count = move || {
        let pattern = Pattern::parse(query.pattern.as_deref().unwrap_or_default())?;
        traces.matching(organization, &pattern, last)
    };
    read(count).await?.map(Json).map_err(|error| ApiError::field("pattern", error))
}
