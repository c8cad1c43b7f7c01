//! Node-wide agent statistics: mailboxes, memory, latencies, and the reasons why messages are waiting.
//!
//! They cover every organization, so only node administrators can read them. The same values are also
//! published as metrics.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use bowline_http::{ApiError, Principal};
use bowline_types::Timestamp;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::consistency::UnresponsiveNodes;
use super::node_request::{NodeRequest, SerializedResponse};
use super::unhealthy_agents::{UnhealthyAgent, unhealthy_agents};
use super::{AgentRoutes, HostedAgentState, spawn_blocking_read};
use crate::host::BreakerStatus;
use crate::store::BreakerSwitch;

/// Agent metrics for this node. Counters reset when the process starts.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentNode)]
pub struct AgentNodeResponse {
    /// The node's name, `agents.node`.
    pub node: String,
    /// The number of agents, in total and by state.
    pub agents: NodeAgentCounts,
    /// Maximum number of agents.
    pub agents_max: u32,
    /// Queued messages.
    pub mailboxes: NodeMailboxUsage,
    /// Memory usage of this process.
    pub memory: NodeMemoryUsage,
    /// This process's share of total CPU time.
    pub cpu_percent: f64,
    /// The circuit breaker.
    pub breaker: NodeBreakerStatus,
    /// Whether an emergency stop is in force.
    pub is_stopped: bool,
    /// Whether the node is draining: it rejects client messages until its mailboxes are empty.
    pub is_draining: bool,
    /// Number of dead letters.
    pub letters: u64,
    /// Number of tracked conversations.
    pub conversations: u64,
    /// Message latencies.
    pub latencies: NodeMessageLatencies,
    /// The agents' store.
    pub store: AgentStoreDiskStatus,
    /// Up to 100 agents that need operator attention, most severe first.
    pub troubled: Vec<UnhealthyAgent>,
    /// Work that has been due for over a minute without advancing; 20 entries at most.
    #[serde(default)]
    #[schema(required = true)]
    pub overdue: Vec<String>,
}

/// Agent counts for a node.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentCounts)]
pub struct NodeAgentCounts {
    /// Total number of agents.
    pub total: u64,
    /// Number of agents in each state.
    pub by_state: BTreeMap<String, u64>,
}

/// The mailboxes of a node.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentMailboxes)]
pub struct NodeMailboxUsage {
    /// Number of queued messages.
    pub messages: u64,
    /// Total size in bytes.
    pub bytes: u64,
    /// Capacity in bytes.
    pub bytes_max: u64,
}

/// A node's memory usage.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentNodeMemory)]
pub struct NodeMemoryUsage {
    /// Resident memory of this process.
    pub used_bytes: u64,
    /// The memory limit.
    pub limit_bytes: u64,
    /// Memory used by agent instances.
    pub agents_bytes: u64,
    /// Compiled modules in memory.
    pub modules_bytes: u64,
}

/// The circuit breaker of a node.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentBreaker)]
pub struct NodeBreakerStatus {
    /// `closed`: messages are handled; `open`: they stay queued; `ramp`: an increasing share is handled.
    pub state: String,
    /// Percentage of time during which messages are handled.
    pub admitted_percent: u8,
    /// When the breaker opened or started ramping; null if it is closed.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub since: Option<Timestamp>,
}

impl From<BreakerStatus> for NodeBreakerStatus {
    fn from(BreakerStatus { switch, admitted_percent }: BreakerStatus) -> Self {
        let (state, since) = match switch {
            BreakerSwitch::Closed => ("closed", None),
            BreakerSwitch::Open { since } => ("open", Some(since)),
            BreakerSwitch::Ramp { since, .. } => ("ramp", Some(since)),
        };
        Self { state: state.to_owned(), admitted_percent, since }
    }
}

/// Message latencies on a node.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentNodeLatencies)]
pub struct NodeMessageLatencies {
    /// Time from a client's request until the message is queued.
    pub routing: LatencyDistribution,
    /// Agent call duration.
    pub handling: LatencyDistribution,
    /// Time until a new instance is ready for its first message.
    pub start: LatencyDistribution,
}

/// A latency distribution.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentTimes)]
pub struct LatencyDistribution {
    /// The median in microseconds.
    pub p50_us: u64,
    /// The 99th percentile in microseconds.
    pub p99_us: u64,
    /// Number of samples.
    pub count: u64,
}

impl From<&Histogram<u64>> for LatencyDistribution {
    fn from(times: &Histogram<u64>) -> Self {
        let within = |quantile| times.value_at_quantile(quantile);
        Self { p50_us: within(0.5), p99_us: within(0.99), count: times.len() }
    }
}

/// The agents' on-disk store.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentDisk)]
pub struct AgentStoreDiskStatus {
    /// File size in bytes.
    pub file_bytes: u64,
    /// Why writes are failing; null if the store is writable.
    pub stuck: Option<String>,
    /// Reads of damaged records since the process started, including those at startup.
    #[serde(default)]
    #[schema(required = true)]
    pub damaged: u64,
    /// Dead letters evicted at `agents.dead_letters_max` since the process started.
    #[serde(default)]
    #[schema(required = true)]
    pub letters_evicted: u64,
}

/// Get this node's metrics and the agents that need operator attention.
#[utoipa::path(get, path = "/api/v1/agent-node", operation_id = "agent_node", tag = "agents", responses(
    (status = 200, description = "The node", body = AgentNodeResponse),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn show(
    State(state): State<AgentRoutes>,
    principal: Principal,
) -> Result<Json<AgentNodeResponse>, ApiError> {
    principal.require_global_admin()?;
    state.hosted_state()?.node_metrics().await.map(Json)
}

/// All nodes that host agents.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentNodes)]
pub struct NodeList {
    /// The nodes that responded, by name.
    #[schema(value_type = Vec<AgentNodeResponse>)]
    pub data: Vec<SerializedResponse>,
    /// The cluster members that did not respond.
    pub silent: Vec<String>,
}

/// Get the metrics of every node in the cluster, or of this node if it is unclustered.
#[utoipa::path(get, path = "/api/v1/agent-nodes", operation_id = "list_agent_nodes", tag = "agents", responses(
    (status = 200, description = "The nodes", body = NodeList),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn list(
    State(state): State<AgentRoutes>,
    principal: Principal,
) -> Result<Json<NodeList>, ApiError> {
    principal.require_global_admin()?;
    let mut silent = UnresponsiveNodes::default();
    let nodes = state
        .hosted_state()?
        .execute_on_all_nodes::<(String, SerializedResponse)>(&NodeRequest::Figures, &mut silent)
        .await?;
    Ok(Json(NodeList {
        data: BTreeMap::from_iter(nodes).into_values().collect(),
        silent: silent.0.into_iter().collect(),
    }))
}

impl HostedAgentState {
    pub(super) async fn node_metrics(&self) -> Result<AgentNodeResponse, ApiError> {
        let host = self.host.clone();
        let machine = self.metrics.machine();
        let answer = move || {
            let snapshot = host.metrics();
            let config = host.config();
            let store = host.store().metrics();
            AgentNodeResponse {
                node: config.node.clone(),
                agents: NodeAgentCounts {
                    total: snapshot.by_state.iter().map(|(_, count)| count).sum(),
                    by_state: snapshot
                        .by_state
                        .iter()
                        .map(|(state, count)| (state.as_str().to_owned(), *count))
                        .collect(),
                },
                agents_max: config.agents_max,
                mailboxes: NodeMailboxUsage {
                    messages: snapshot.mailbox_messages,
                    bytes: snapshot.mailbox_bytes,
                    bytes_max: snapshot.mailbox_bytes_max,
                },
                memory: NodeMemoryUsage {
                    used_bytes: machine.used_bytes,
                    limit_bytes: machine.limit_bytes,
                    agents_bytes: snapshot.memory_bytes,
                    modules_bytes: host.sandbox().cache_metrics().memory_bytes,
                },
                cpu_percent: machine.process_percent,
                latencies: NodeMessageLatencies {
                    routing: (&snapshot.routing).into(),
                    handling: (&snapshot.handling).into(),
                    start: (&snapshot.start).into(),
                },
                breaker: snapshot.breaker.into(),
                is_stopped: snapshot.is_stopped,
                is_draining: snapshot.is_draining,
                letters: store.dead_letters,
                conversations: host.router().metrics().conversations,
                store: AgentStoreDiskStatus {
                    file_bytes: store.file_bytes,
                    stuck: host.store().write_failure(),
                    damaged: store.damaged,
                    letters_evicted: store.dead_letters_evicted,
                },
                troubled: unhealthy_agents(&host),
                overdue: host.overdue_work(),
            }
        };
        spawn_blocking_read(answer).await
    }
}
