//! Operator commands that apply to all agents of the node or cluster: emergency stop, circuit breaker, drain,
//! freeing memory, and bulk suspend and resume.
//!
//! Each requires node-wide permissions. These requests need neither a request slot nor response budget, so an
//! emergency stop is served even while the node is overloaded; its audit log entry is written after the
//! response. A command continues even if the client disconnects.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use bowline_http::{AccessControl, ApiError, AuditAction, EmptyJsonBody, Principal, RawBody, parse_json};
use bowline_types::{Code, TenantId};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use utoipa::ToSchema;

use super::consistency::UnresponsiveNodes;
use super::dead_letters::AffectedCountResponse;
use super::node::NodeBreakerStatus;
use super::node_request::NodeRequest;
use super::switches::HaltSwitch;
use super::{AgentRoutes, HostedAgentState, run_to_completion, wait_max};
use crate::host::{self, Agent, BreakerCommand, HostError, LifecycleCommand};
use crate::model::AgentPriorityLevel;

/// The maximum duration of the ramp back to full traffic, in seconds.
const RAMP_SECS_MAX: u64 = 24 * 60 * 60;

impl HostedAgentState {
    /// Writes an operator's action to the audit log in the background, so that the operator does not wait for
    /// the store.
    fn record_audit_entry_in_background(&self, principal: Principal, name: &'static str, subject: String) {
        let line = self.host.line().clone();
        let action = AuditAction { tenant_id: TenantId::NIL, name, subject };
        bowline_runtime::spawn(async move {
            principal.record_audit_entry(line.store.as_ref(), line.clock.now(), action).await
        });
    }
}

/// Stop all agents immediately. In-flight calls finish, and messages stay queued until the agents are started again.
#[utoipa::path(post, path = "/api/v1/agent-node/stop", operation_id = "stop_all_agents", tag = "agents", request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "The number of agents", body = AffectedCountResponse),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn stop(
    State(state): State<AgentRoutes>,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<(UnresponsiveNodes, Json<AffectedCountResponse>), ApiError> {
    principal.require_global_admin()?;
    let open = state.hosted_state()?;
    EmptyJsonBody::parse(&body)?;
    let host = open.host.clone();
    let by = principal.actor_name();
    let (silent, count) =
        open.halt(HaltSwitch::EmergencyStop, by.clone(), async move { host.stop_all(&by).await }).await?;
    open.record_audit_entry_in_background(principal, "agents.stopped", count.to_string());
    Ok((silent, Json(AffectedCountResponse { count })))
}

/// Lift an emergency stop and resume the agents that it stopped.
#[utoipa::path(post, path = "/api/v1/agent-node/start", operation_id = "start_all_agents", tag = "agents", request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "The number of agents", body = AffectedCountResponse),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn start(
    State(state): State<AgentRoutes>,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<(UnresponsiveNodes, Json<AffectedCountResponse>), ApiError> {
    principal.require_global_admin()?;
    let open = state.hosted_state()?;
    EmptyJsonBody::parse(&body)?;
    let host = open.host.clone();
    let by = principal.actor_name();
    let (silent, count) = open.lift_halt(async move { host.start_all(&by).await }).await?;
    open.record_audit_entry_in_background(principal, "agents.started", count.to_string());
    Ok((silent, Json(AffectedCountResponse { count })))
}

/// A request to change the circuit breaker's state.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AgentBreakerRequest)]
pub(super) struct BreakerRequest {
    /// The new state.
    state: BreakerPosition,
    /// Seconds over which to ramp up to full traffic; immediate if omitted. Valid only with `closed`.
    ramp_secs: Option<u64>,
}

/// A circuit breaker state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = AgentBreakerPosition)]
enum BreakerPosition {
    /// Messages stay queued, and none are lost.
    Open,
    /// Messages are handled.
    Closed,
}

impl BreakerRequest {
    fn command(self) -> Result<BreakerCommand, ApiError> {
        match (self.state, self.ramp_secs) {
            (BreakerPosition::Open, None) => Ok(BreakerCommand::Activate),
            (BreakerPosition::Open, Some(_)) => {
                Err(ApiError::field("ramp_secs", "is valid only with `closed`"))
            }
            (BreakerPosition::Closed, Some(secs)) if secs > RAMP_SECS_MAX => {
                Err(ApiError::field("ramp_secs", format!("is {secs}: must be at most {RAMP_SECS_MAX}")))
            }
            (BreakerPosition::Closed, secs) => {
                Ok(BreakerCommand::Reset { ramp: secs.map(Duration::from_secs) })
            }
        }
    }
}

/// Open or close the node's circuit breaker: while it is open, messages wait in their mailboxes.
#[utoipa::path(post, path = "/api/v1/agent-node/breaker", operation_id = "switch_agent_breaker", tag = "agents", request_body = BreakerRequest, responses(
    (status = 200, description = "The breaker", body = NodeBreakerStatus),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn switch_breaker(
    State(state): State<AgentRoutes>,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<(UnresponsiveNodes, Json<NodeBreakerStatus>), ApiError> {
    principal.require_global_admin()?;
    let open = state.hosted_state()?;
    let request: BreakerRequest = parse_json(&body)?;
    let name = if request.state == BreakerPosition::Open { "breaker.activated" } else { "breaker.reset" };
    let host = open.host.clone();
    let by = principal.actor_name();
    let command = request.command()?;
    let change = async move { host.set_breaker(command, &by).await };
    let (silent, status) = match command {
        BreakerCommand::Activate => open.halt(HaltSwitch::Breaker, principal.actor_name(), change).await?,
        BreakerCommand::Reset { .. } => open.lift_halt(change).await?,
    };
    open.record_audit_entry_in_background(principal, name, "agents".to_owned());
    Ok((silent, Json(status.into())))
}

/// How long to drain.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AgentDrainRequest)]
pub(super) struct DrainRequest {
    /// Seconds to wait for the mailboxes to empty. Must be below the request timeout.
    timeout_secs: u64,
}

/// The result of a drain.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentDrained)]
pub struct AgentDrainResponse {
    /// Number of messages still queued for active agents.
    pub remaining: u64,
    /// Number of messages queued for suspended, stopped and failed agents. They need operator action, so a drain does not wait for
    /// them.
    pub held: u64,
    /// Elapsed time in milliseconds.
    pub took_ms: u64,
}

/// Reject client messages until the mailboxes are empty or the timeout expires. No message is dropped.
#[utoipa::path(post, path = "/api/v1/agent-node/drain", operation_id = "drain_agents", tag = "agents", request_body = DrainRequest, responses(
    (status = 200, description = "The number of messages still queued", body = AgentDrainResponse),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn drain(
    State(state): State<AgentRoutes>,
    access: AccessControl,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<(UnresponsiveNodes, Json<AgentDrainResponse>), ApiError> {
    principal.require_global_admin()?;
    let open = state.state_for_write().await?;
    let DrainRequest { timeout_secs } = parse_json(&body)?;
    let most = wait_max(&access);
    if Duration::from_secs(timeout_secs) > most {
        let problem = format!(
            "is {timeout_secs}: must be at most {}; repeat the request to wait longer",
            most.as_secs()
        );
        return Err(ApiError::field("timeout_secs", problem));
    }
    let mut silent = UnresponsiveNodes::default();
    let nodes = open
        .execute_on_all_nodes::<host::MailboxDrainReport>(
            &NodeRequest::Drain(Duration::from_secs(timeout_secs)),
            &mut silent,
        )
        .await?;
    let took = nodes.iter().map(|node| node.took).max().unwrap_or_default();
    let drained = AgentDrainResponse {
        remaining: nodes.iter().map(|node| node.remaining).sum(),
        held: nodes.iter().map(|node| node.held).sum(),
        took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
    };
    Ok((silent, Json(drained)))
}

/// How much memory to free.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = AgentCollectRequest)]
pub(super) struct CollectRequest {
    /// Whether to also unload busy agents that export their state, until their next message.
    aggressive: bool,
}

/// Memory that was freed.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentCollected)]
pub struct MemoryCollectionResponse {
    /// Memory used by agents and modules before collection.
    pub bytes_before: u64,
    /// Memory used after collection.
    pub bytes_after: u64,
    /// Number of agents unloaded.
    pub unloaded: u64,
}

/// Free memory by unloading reloadable compiled modules and agent instances whose state is stored on disk.
#[utoipa::path(post, path = "/api/v1/agent-node/collect", operation_id = "free_agent_memory", tag = "agents", request_body = CollectRequest, responses(
    (status = 200, description = "The memory freed", body = MemoryCollectionResponse),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn collect(
    State(state): State<AgentRoutes>,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<(UnresponsiveNodes, Json<MemoryCollectionResponse>), ApiError> {
    principal.require_global_admin()?;
    let open = state.hosted_state()?;
    let CollectRequest { aggressive } =
        parse_json(if body.is_empty() { b"{}".as_slice() } else { &body[..] })?;
    let mut silent = UnresponsiveNodes::default();
    let nodes = open
        .execute_on_all_nodes::<host::MemoryCollectionReport>(
            &NodeRequest::Collect { aggressive },
            &mut silent,
        )
        .await?;
    let collected = MemoryCollectionResponse {
        bytes_before: nodes.iter().map(|node| node.bytes_before).sum(),
        bytes_after: nodes.iter().map(|node| node.bytes_after).sum(),
        unloaded: nodes.iter().map(|node| node.unloaded).sum(),
    };
    Ok((silent, Json(collected)))
}

/// A selection of agents across all organizations.
#[derive(Debug, Default, Deserialize, ToSchema, Clone, Serialize)]
#[serde(default, deny_unknown_fields)]
#[schema(as = AgentsChoice)]
pub(super) struct AgentSelector {
    /// Agents with this priority.
    priority: Option<AgentPriorityLevel>,
    /// Agents that have been idle for this many seconds.
    inactive_secs: Option<u64>,
}

impl AgentSelector {
    fn parse(body: &[u8]) -> Result<Self, ApiError> {
        let choice: Self = parse_json(if body.is_empty() { b"{}".as_slice() } else { body })?;
        match (&choice.priority, choice.inactive_secs) {
            (None, None) => {
                let message = "priority: select agents by `priority`, `inactive_secs` or both";
                Err(ApiError::new(Code::MissingRequiredField, message))
            }
            _ => Ok(choice),
        }
    }

    fn matches(&self, open: &HostedAgentState, agent: &Agent) -> bool {
        let now = open.host.clock().now();
        let is_inactive = |secs: u64| match agent.metrics().last_message_at {
            Some(last) => {
                now.micros().saturating_sub(last.micros()) / 1_000_000
                    >= i64::try_from(secs).unwrap_or(i64::MAX)
            }
            // The agent has had no message since the start of the process.
            None => open.started_at.elapsed() >= Duration::from_secs(secs),
        };
        self.priority.is_none_or(|priority| agent.manifest().priority == priority)
            && self.inactive_secs.is_none_or(is_inactive)
    }
}

impl HostedAgentState {
    async fn change_agents_on_all_nodes(
        self: &Arc<Self>,
        choice: AgentSelector,
        command: LifecycleCommand,
        by: String,
    ) -> Result<(UnresponsiveNodes, u64), ApiError> {
        let mut silent = UnresponsiveNodes::default();
        let counts = self
            .execute_on_all_nodes::<u64>(&NodeRequest::ChangeAll { choice, command, by }, &mut silent)
            .await?;
        Ok((silent, counts.iter().sum()))
    }

    /// Applies a command to the selected agents, skipping those whose state does not allow it. Returns the
    /// number of agents that were changed.
    pub(super) async fn change_selected_agents(
        &self,
        choice: &AgentSelector,
        command: LifecycleCommand,
        by: &str,
    ) -> Result<u64, ApiError> {
        let agents = self.host.local_agents();
        let mut changes = JoinSet::new();
        for agent in agents.into_iter().filter(|agent| choice.matches(self, agent)) {
            let host = self.host.clone();
            let by = by.to_owned();
            changes.spawn(async move { host.change_state(&agent, command, &by).await });
        }
        let all = async move {
            let mut count = 0;
            while let Some(changed) = changes.join_next().await {
                match changed {
                    Ok(Ok(_)) => count += 1,
                    Ok(Err(HostError::State { .. } | HostError::NoSuchAgent)) => {}
                    Ok(Err(error)) => return Err(error),
                    Err(error) => return Err(HostError::Failed(error.to_string())),
                }
            }
            Ok(count)
        };
        run_to_completion(all).await
    }
}

/// Suspend agents across all organizations, by priority or idle time.
#[utoipa::path(post, path = "/api/v1/agent-node/suspend", operation_id = "suspend_agents", tag = "agents", request_body = AgentSelector, responses(
    (status = 200, description = "The number of agents suspended", body = AffectedCountResponse),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn suspend(
    State(state): State<AgentRoutes>,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<(UnresponsiveNodes, Json<AffectedCountResponse>), ApiError> {
    principal.require_global_admin()?;
    let open = state.state_for_write().await?;
    let choice = AgentSelector::parse(&body)?;
    let (silent, count) =
        open.change_agents_on_all_nodes(choice, LifecycleCommand::Suspend, principal.actor_name()).await?;
    open.record_audit_entry_in_background(principal, "agents.suspended", count.to_string());
    Ok((silent, Json(AffectedCountResponse { count })))
}

/// Resume agents across all organizations, by priority or idle time.
#[utoipa::path(post, path = "/api/v1/agent-node/resume", operation_id = "resume_agents", tag = "agents", request_body = AgentSelector, responses(
    (status = 200, description = "The number of agents resumed", body = AffectedCountResponse),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn resume(
    State(state): State<AgentRoutes>,
    principal: Principal,
    RawBody(body): RawBody,
) -> Result<(UnresponsiveNodes, Json<AffectedCountResponse>), ApiError> {
    principal.require_global_admin()?;
    let open = state.state_for_write().await?;
    let choice = AgentSelector::parse(&body)?;
    let (silent, count) =
        open.change_agents_on_all_nodes(choice, LifecycleCommand::Resume, principal.actor_name()).await?;
    open.record_audit_entry_in_background(principal, "agents.resumed", count.to_string());
    Ok((silent, Json(AffectedCountResponse { count })))
}
