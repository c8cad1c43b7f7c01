//! The figures of the whole node: mailboxes, memory, latencies, and the reasons why messages wait.
//!
//! They concern every organization, so only administrators of the whole node get them. The metrics show the same
//! figures.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use bowline_http::{ApiError, Principal};
use bowline_types::Timestamp;
use hdrhistogram::Histogram;
use serde::Serialize;
use utoipa::ToSchema;

use super::consistency::SilentNodes;
use super::node_request::{NodeRequest, Rendered};
use super::troubled::{Troubled, troubled};
use super::{AgentRoutes, Open, read};
use crate::host::BreakerStatus;
use crate::store::BreakerSwitch;

/// All agents of this node. Counts are those since the start of the process.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentNode)]
pub(super) struct NodeAnswer {
    /// The node's name, `agents.node`.
    node: String,
    /// The agents.
    agents: Agents,
    /// The largest number of agents that it may have.
    agents_max: u32,
    /// The messages that wait.
    mailboxes: Mailboxes,
    /// Memory of this process.
    memory: Memory,
    /// The share of all processors' time that this process uses.
    cpu_percent: f64,
    /// The circuit breaker.
    breaker: Breaker,
    /// Whether an emergency stop is in force.
    is_stopped: bool,
    /// Whether the node is draining: it refuses clients' messages until its mailboxes are empty.
    is_draining: bool,
    /// Messages that were given up.
    letters: u64,
    /// Conversations that are known.
    conversations: u64,
    /// How long messages take.
    latencies: Latencies,
    /// The agents' store.
    store: Disk,
    /// Agents that need an operator, 100 at most; the worst first.
    troubled: Vec<Troubled>,
    /// Work that has been due for over a minute without advancing; 20 entries at most.
    overdue: Vec<String>,
}

/// The agents of a node.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentCounts)]
struct Agents {
    /// All of them.
    total: u64,
    /// Those in each state.
    by_state: BTreeMap<String, u64>,
}

/// The mailboxes of a node.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentMailboxes)]
struct Mailboxes {
    /// Messages that wait.
    messages: u64,
    /// Their bytes.
    bytes: u64,
    /// Bytes that they may have.
    bytes_max: u64,
}

/// Memory of a node.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentNodeMemory)]
struct Memory {
    /// Memory of this process that is in RAM.
    used_bytes: u64,
    /// Memory that it may have.
    limit_bytes: u64,
    /// Memory of the agents' instances.
    agents_bytes: u64,
    /// Compiled modules in memory.
    modules_bytes: u64,
}

/// The circuit breaker of a node.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentBreaker)]
pub(super) struct Breaker {
    /// `closed`: messages are handled; `open`: they wait; `ramp`: a growing share is handled.
    state: &'static str,
    /// Percent of the time in which messages are handled.
    admitted_percent: u8,
    /// Since when it is open or in its ramp; null if it is closed.
    #[schema(value_type = Option<String>, format = "date-time")]
    since: Option<Timestamp>,
}

impl From<BreakerStatus> for Breaker {
    fn from(BreakerStatus { switch, admitted_percent }: BreakerStatus) -> Self {
        let (state, since) = match switch {
            BreakerSwitch::Closed => ("closed", None),
            BreakerSwitch::Open { since } => ("open", Some(since)),
            BreakerSwitch::Ramp { since, .. } => ("ramp", Some(since)),
        };
        Self { state, admitted_percent, since }
    }
}

/// How long messages take on a node.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentNodeLatencies)]
struct Latencies {
    /// From a client's request to a slot in a mailbox.
    routing: Spread,
    /// A call of an agent.
    handling: Spread,
    /// Until a new instance takes its first message.
    start: Spread,
}

/// How long something took.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentTimes)]
struct Spread {
    /// Microseconds that half of them stayed within.
    p50_us: u64,
    /// Microseconds that 99 of 100 stayed within.
    p99_us: u64,
    /// How many there were.
    count: u64,
}

impl From<&Histogram<u64>> for Spread {
    fn from(times: &Histogram<u64>) -> Self {
        let within = |quantile| times.value_at_quantile(quantile);
        Self { p50_us: within(0.5), p99_us: within(0.99), count: times.len() }
    }
}

/// The agents' store on the disk.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentDisk)]
struct Disk {
    /// Bytes of the file.
    file_bytes: u64,
    /// Why nothing can be written now; null if it can.
    stuck: Option<String>,
    /// Reads of damaged records since the process started, including those at startup.
    damaged: u64,
    /// Dead letters evicted at `agents.letters_max` since the process started.
    letters_evicted: u64,
}

/// The figures of this node, and the agents that need an operator.
#[utoipa::path(get, path = "/api/v1/agent-node", operation_id = "agent_node", tag = "agents", responses(
    (status = 200, description = "The node", body = NodeAnswer),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn show(
    State(state): State<AgentRoutes>,
    principal: Principal,
) -> Result<Json<NodeAnswer>, ApiError> {
    principal.require_everything()?;
    state.open()?.figures().await.map(Json)
}

/// All nodes that host agents.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentNodes)]
pub(super) struct NodeList {
    /// The nodes that responded, by name.
    #[schema(value_type = Vec<NodeAnswer>)]
    data: Vec<Rendered>,
    /// The cluster members that did not respond.
    silent: Vec<String>,
}

/// The metrics of every node of the cluster, or of this node if it is unclustered.
#[utoipa::path(get, path = "/api/v1/agent-nodes", operation_id = "list_agent_nodes", tag = "agents", responses(
    (status = 200, description = "The nodes", body = NodeList),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn list(
    State(state): State<AgentRoutes>,
    principal: Principal,
) -> Result<Json<NodeList>, ApiError> {
    principal.require_everything()?;
    let mut silent = SilentNodes::default();
    let nodes = state.open()?.gather::<(String, Rendered)>(&NodeRequest::Figures, &mut silent).await?;
    Ok(Json(NodeList {
        data: BTreeMap::from_iter(nodes).into_values().collect(),
        silent: silent.0.into_iter().collect(),
    }))
}

impl Open {
    pub(super) async fn figures(&self) -> Result<NodeAnswer, ApiError> {
        let (host, machine) = (self.host.clone(), self.metrics.machine());
        let answer = move || {
            let (figures, config, store) = (host.figures(), host.config(), host.store().figures());
            NodeAnswer {
                node: config.node.clone(),
                agents: Agents {
                    total: figures.by_state.iter().map(|(_, count)| count).sum(),
                    by_state: figures
                        .by_state
                        .iter()
                        .map(|(state, count)| (state.as_str().to_owned(), *count))
                        .collect(),
                },
                agents_max: config.agents_max,
                mailboxes: Mailboxes {
                    messages: figures.mailbox_messages,
                    bytes: figures.mailbox_bytes,
                    bytes_max: figures.mailbox_bytes_max,
                },
                memory: Memory {
                    used_bytes: machine.used_bytes,
                    limit_bytes: machine.limit_bytes,
                    agents_bytes: figures.memory_bytes,
                    modules_bytes: host.sandbox().figures().memory_bytes,
                },
                cpu_percent: machine.process_percent,
                latencies: Latencies {
                    routing: (&figures.routing).into(),
                    handling: (&figures.handling).into(),
                    start: (&figures.start).into(),
                },
                breaker: figures.breaker.into(),
                is_stopped: figures.is_stopped,
                is_draining: figures.is_draining,
                letters: store.letters,
                conversations: host.router().figures().conversations,
                store: Disk {
                    file_bytes: store.file_bytes,
                    stuck: host.store().is_stuck(),
                    damaged: store.damaged,
                    letters_evicted: store.letters_evicted,
                },
                troubled: troubled(&host),
                overdue: host.overdue(),
            }
        };
        read(answer).await
    }
}
