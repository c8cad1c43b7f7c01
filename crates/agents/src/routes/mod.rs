//! The agent routes on the node's main address: deployment, operation and messages from clients.
//!
//! An agent belongs to an organization. A credential with read permission sees the organization's agents and
//! their messages, one with write permission sends messages, and administrators change agents. Node-wide
//! routes require permission for all organizations. Each route checks the credential first, then whether this
//! process hosts agents, then the request. This module makes no decisions about agents.

mod agents;
mod consistency;
pub(crate) mod conversations;
pub(crate) mod dead_letters;
mod deploy;
mod deployments;
mod errors;
mod forwarding;
mod invoke;
mod jobs;
mod lifecycle;
pub(crate) mod logs;
mod mcp;
mod mcp_actions;
mod mcp_results;
pub(crate) mod messages;
pub(crate) mod node;
mod node_request;
pub(crate) mod operators;
pub(crate) mod socket;
mod switches;
mod tasks;
pub(crate) mod traces;
pub(crate) mod unhealthy_agents;
pub(crate) mod views;

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::middleware::from_fn_with_state;
use axum::{Extension, Router};
use bowline_causation::AutomationRegistry;
use bowline_http::{
    AccessControl, ApiError, AuditAction, LongPollLimit, LongPollPermit, OrganizationPrincipal, Routes,
    routes,
};
use bowline_runtime::{ShutdownSignal, compute};
use bowline_types::{Code, TenantId};
use serde_json::json;

use self::forwarding::NodeRequestService;
use self::jobs::InvocationJobRegistry;
use self::mcp_actions::ActionAccess;
use crate::cluster::ClusterMember;
use crate::host::{Agent, HostError};
use crate::metrics::AgentMetrics;
use crate::services::AgentServices;

/// The maximum number of requests that can wait for an agent at once, shared between organizations.
const WAITING_MAX: usize = 10_000;

/// The maximum number of open WebSockets, shared between organizations.
const SOCKETS_MAX: usize = 1_000;

/// The portion of the request timeout that a wait reserves for sending the response.
const RESPONSE_TIME_RESERVE: Duration = Duration::from_secs(2);

/// The minimum similarity for suggesting a name: 0 means no letters in common, 1 means equal.
const SUGGESTION_SIMILARITY_MIN: f64 = 0.7;

/// The state of these routes.
#[derive(Debug, Clone)]
pub(crate) enum AgentRoutes {
    /// Agents are disabled in the settings.
    Unset,
    /// The agents run in another process, which owns their directory.
    Elsewhere,
    /// Another node or a cluster hosts the agents of this database. The string explains this to the client.
    OtherHost(Arc<str>),
    /// This process hosts the agents.
    Here(Arc<HostedAgentState>),
}

/// The state that the routes need in a process that hosts agents.
#[derive(Debug)]
pub(crate) struct HostedAgentState {
    host: AgentServices,
    member: Option<ClusterMember>,
    metrics: AgentMetrics,
    /// Triggered when the node shuts down, at which point waiting requests receive a response.
    stopping: ShutdownSignal,
    waiting: LongPollLimit,
    sockets: LongPollLimit,
    jobs: InvocationJobRegistry,
    started_at: Instant,
}

impl AgentRoutes {
    /// Creates the route state for a process that hosts agents.
    pub(crate) fn hosted(
        host: AgentServices,
        member: Option<ClusterMember>,
        metrics: AgentMetrics,
        stopping: ShutdownSignal,
    ) -> Self {
        Self::Here(Arc::new(HostedAgentState {
            host,
            member,
            metrics,
            stopping,
            waiting: LongPollLimit::new(WAITING_MAX),
            sockets: LongPollLimit::new(SOCKETS_MAX),
            jobs: InvocationJobRegistry::default(),
            started_at: Instant::now(),
        }))
    }

    /// Builds the router with this state. A cluster member also starts serving the requests that other nodes
    /// forward.
    pub(crate) fn into_router(self, automation: &AutomationRegistry) -> Router {
        let actions =
            ActionAccess { automation: automation.clone(), waiting: LongPollLimit::new(WAITING_MAX) };
        let mut router = Router::from(routes()).route_layer(Extension(actions));
        if let Self::Here(open) = &self
            && let Some(member) = &open.member
        {
            member.cluster().serve(forwarding::SERVICE, Arc::new(NodeRequestService(Arc::clone(open))));
            router =
                router.route_layer(from_fn_with_state(member.cluster().clone(), consistency::mark_stale));
        }
        router.with_state(self)
    }

    fn hosted_state(&self) -> Result<&Arc<HostedAgentState>, ApiError> {
        let problem = match self {
            Self::Here(open) => return Ok(open),
            Self::Unset => {
                let error =
                    ApiError::new(Code::SubsystemDisabled, "this node hosts no agents: set `agents.enabled`");
                return Err(error.with_details(serde_json::json!({ "reason": "agents_disabled" })));
            }
            Self::OtherHost(explanation) => explanation.as_ref(),
            Self::Elsewhere => {
                "another process hosts the agents; send the request to the one with the role `agents`"
            }
        };
        Err(ApiError::new(Code::SubsystemDisabled, problem))
    }
}

impl HostedAgentState {
    /// Finds an agent by name or ID. Without an organization, the name must match exactly one agent.
    fn agent(&self, organization: Option<TenantId>, named: &str) -> Result<Arc<Agent>, ApiError> {
        let registry = self.host.agents();
        if let Some(organization) = organization {
            return registry
                .find(organization, named)
                .ok_or_else(|| self.agent_not_found_error(Some(organization), named));
        }
        if let Some(agent) = named.parse().ok().and_then(|id| registry.get(id)) {
            return Ok(agent);
        }
        let mut same = registry.list(None).into_iter().filter(|agent| agent.name().as_str() == named);
        match (same.next(), same.next()) {
            (Some(agent), None) => Ok(agent),
            (Some(_), Some(_)) => {
                Err(organization_required_error("several organizations have an agent of that name"))
            }
            (None, _) => Err(self.agent_not_found_error(None, named)),
        }
    }

    /// Builds the error for an unknown agent name, suggesting the most similar existing name.
    fn agent_not_found_error(&self, organization: Option<TenantId>, named: &str) -> ApiError {
        let agents = self.host.agents().list(organization);
        let scored = agents.iter().map(|agent| (strsim::jaro_winkler(named, agent.name().as_str()), agent));
        let near = scored
            .max_by(|one, other| one.0.total_cmp(&other.0))
            .filter(|(score, _)| *score >= SUGGESTION_SIMILARITY_MIN);
        let near = near.map(|(_, agent)| format!("; did you mean `{}`?", agent.name())).unwrap_or_default();
        let named: String = named.chars().take(64).collect();
        ApiError::new(Code::AgentNotFound, format!("there is no agent `{named}`{near}"))
    }

    /// Reserves a slot for one of the organization's requests to wait for an agent.
    fn acquire_wait_permit(&self, tenant_id: TenantId) -> Result<LongPollPermit, ApiError> {
        self.waiting.admit(tenant_id).ok_or_else(|| {
            let message = "this organization has too many waiting requests; nothing was done";
            ApiError::new(Code::ServiceUnavailable, message)
        })
    }

    /// Writes a member's action into the audit log.
    async fn record_audit_entry(
        &self,
        member: &OrganizationPrincipal,
        tenant_id: TenantId,
        name: &'static str,
        subject: impl ToString,
    ) {
        let line = self.host.line();
        let action = AuditAction { tenant_id, name, subject: subject.to_string() };
        member.principal.record_audit_entry(line.store.as_ref(), line.clock.now(), action).await;
    }
}

/// Builds the error for a request that must specify an organization because its credential covers all of
/// them.
fn organization_required_error(problem: &str) -> ApiError {
    const HEADER: &str = "X-Organization-ID";
    let message = format!("{HEADER}: specify the organization: {problem}");
    let details = json!([{ "field": HEADER, "problem": problem }]);
    ApiError::new(Code::MissingRequiredField, message).with_details(details)
}

/// Runs an operation that modifies agents to completion, even if the client disconnects.
async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, HostError>> + Send + 'static,
) -> Result<T, ApiError> {
    bowline_runtime::spawn(work).await.map_err(|error| internal_error(&error))?.map_err(ApiError::from)
}

/// Runs a long read outside of the threads that serve connections.
async fn spawn_blocking_read<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    compute(work).await.map_err(|error| internal_error(&error))
}

fn internal_error(error: &dyn std::fmt::Display) -> ApiError {
    tracing::error!(component = "agents", %error, "A request about agents failed");
    ApiError::new(Code::InternalError, "internal server error; see the server's log")
}

/// The longest time that a request may wait for an agent.
fn wait_max(access: &AccessControl) -> Duration {
    Duration::from_secs(access.limits().request_secs_max).saturating_sub(RESPONSE_TIME_RESERVE)
}

/// Returns the routes and their OpenAPI document, which can be built without any state.
pub(crate) fn routes() -> Routes<AgentRoutes> {
    Routes::default()
        .with(routes!(agents::list, deploy::deploy))
        .with(routes!(agents::show, deploy::update, agents::remove))
        .with(routes!(lifecycle::suspend))
        .with(routes!(lifecycle::resume))
        .with(routes!(lifecycle::restart))
        .with(routes!(lifecycle::stop))
        .with(routes!(deployments::revert))
        .with(routes!(logs::lines))
        .with(routes!(messages::of_agent))
        .with(routes!(invoke::invoke))
        .with(routes!(traces::profile))
        .with(routes!(invoke::job))
        .with(routes!(messages::send, messages::list))
        .with(routes!(messages::trace))
        .with(routes!(conversations::list))
        .with(routes!(conversations::show))
        .with(routes!(tasks::begin, tasks::list))
        .with(routes!(tasks::show))
        .with(routes!(deploy::check))
        .with(routes!(deployments::list))
        .with(routes!(deployments::show))
        .with(routes!(deployments::roll_back))
        .with(routes!(dead_letters::list))
        .with(routes!(dead_letters::replay))
        .with(routes!(dead_letters::purge))
        .with(routes!(node::show))
        .with(routes!(node::list))
        .with(routes!(operators::stop))
        .with(routes!(operators::start))
        .with(routes!(operators::switch_breaker))
        .with(routes!(operators::drain))
        .with(routes!(operators::collect))
        .with(routes!(operators::suspend))
        .with(routes!(operators::resume))
        .with(routes!(traces::cascades))
        .with(routes!(traces::analysis))
        .with(routes!(socket::open))
        .with(routes!(mcp::serve))
}
