//! The bodies of the administration API's responses.
//!
//! They are separate from the cluster's own types, which may change between versions.

use std::collections::BTreeMap;

use bowline_cluster::{ClusterEventLevel, NodeClusterStatus, PeerHealth};
use bowline_types::{TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::rollout::RolloutPlan;

/// A node's cluster.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterStatusResponse)]
pub(crate) struct StatusResponse {
    /// Null if the node is unclustered.
    pub(crate) data: Option<ClusterStatusReport>,
}

/// The cluster as one node sees it. In a minority it may be stale.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterStatus)]
pub struct ClusterStatusReport {
    /// Null until the node has joined.
    pub cluster_id: Option<String>,
    /// The node that responds.
    pub node: String,
    /// `starting`, `majority`, `minority`, `isolated`, `damaged` or `removed`.
    #[schema(value_type = String)]
    pub standing: NodeClusterStatus,
    /// Null during an election and in a minority.
    pub leader: Option<String>,
    /// The election term.
    pub term: u64,
    /// The setting `cluster.bootstrap_expect`.
    pub members_expected: u32,
    /// Sorted by name.
    pub members: Vec<MemberStatus>,
    /// One entry if all members are connected; otherwise the larger side comes first.
    pub partitions: Vec<NetworkPartition>,
    /// Messages that this node accepted in a minority and has not replayed.
    pub queued_writes: u64,
    /// Whether replay waits for an operator.
    pub is_replay_held: bool,
    /// Why new messages are rejected.
    pub disk_problem: Option<String>,
    /// The length of this node's log.
    pub log_entries: u64,
    /// The size of this node's log in bytes.
    pub log_bytes: u64,
    /// The age of the oldest report from a live peer.
    pub convergence_ms: f64,
    /// Connections that were rejected in the last ten minutes.
    pub rejections: Vec<RejectedConnection>,
    /// When the authority's certificate expires.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub authority_expires_at: Option<Timestamp>,
    /// The organization that the command line uses if it knows no other.
    #[schema(value_type = Option<String>, format = "uuid")]
    pub default_organization: Option<TenantId>,
    /// The latest upgrade, rollback or rolling restart.
    pub plan: Option<RolloutPlan>,
    /// Null on PostgreSQL, where all members share the event log.
    pub event_log: Option<EventLogStatus>,
    /// The setting `cluster.managed_database`.
    #[serde(default)]
    pub has_managed_database: bool,
    /// This node's clock.
    #[schema(value_type = String, format = "date-time")]
    pub time: Timestamp,
}

/// Which members of a SQLite cluster serve an event log.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterEventLog)]
pub struct EventLogStatus {
    /// The members that serve one.
    pub holders: Vec<String>,
    /// The members that have not reported.
    pub unreported: Vec<String>,
    /// Whether an operator has confirmed that the members' logs are separate.
    pub is_separate: bool,
}

/// One member. What it reports about itself is null until it has responded.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterMember)]
pub struct MemberStatus {
    /// The member's name.
    pub node: String,
    /// Its cluster address.
    pub address: String,
    /// `alive`, `suspect` or `failed`.
    #[schema(value_type = String)]
    pub status: PeerHealth,
    /// Its last reported state.
    #[schema(value_type = Option<String>)]
    pub standing: Option<NodeClusterStatus>,
    /// `leader`, `voter`, `learner` or `isolated`.
    pub role: String,
    /// Whether it receives no new agents.
    pub is_cordoned: bool,
    /// Seconds since its last response.
    pub last_seen_secs: Option<u64>,
    /// The round-trip time in milliseconds.
    pub rtt_ms: Option<f64>,
    /// How far its clock is ahead of the responding node's.
    pub clock_offset_ms: i64,
    /// The number of agents that it hosts.
    pub agents: u64,
    /// The version that it runs.
    pub version: Option<String>,
    /// The last log entry that it applied.
    pub applied_index: Option<u64>,
    /// Live members that do not respond to it.
    pub cannot_reach: Vec<String>,
    /// Its share of total CPU time.
    pub cpu_percent: Option<f64>,
    /// Its memory usage.
    pub memory_bytes: Option<u64>,
    /// Its memory limit.
    pub memory_limit_bytes: Option<u64>,
    /// The number of messages in its mailboxes.
    pub mailbox_messages: Option<u64>,
    /// Messages that it accepted in a minority and has not replayed.
    pub queued_writes: Option<u64>,
    /// Whether it is low on disk space.
    pub is_disk_low: bool,
    /// When its certificate expires.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub certificate_expires_at: Option<Timestamp>,
    /// Why it needs a rebuild.
    pub damage: Option<String>,
    /// Whether it is alive and in the majority, and can use its disk and its database.
    pub is_ready: Option<bool>,
    /// Why it cannot use its database.
    pub database_problem: Option<String>,
}

/// The members on one side of a partition. Stopped nodes look the same as unreachable ones.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterPartition)]
pub struct NetworkPartition {
    /// The members' names.
    pub nodes: Vec<String>,
    /// Whether it has more than half of the voters.
    pub is_majority: bool,
}

/// A rejected connection.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterRejection)]
pub struct RejectedConnection {
    /// A name or an IP address.
    pub peer: String,
    /// The cause of the failure.
    pub problem: String,
    /// When it happened.
    #[schema(value_type = String, format = "date-time")]
    pub time: Timestamp,
}

/// A member that did not complete a request.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterSilentNode)]
pub struct UnresponsiveNode {
    /// The member's name.
    pub node: String,
    /// The cause of the failure.
    pub problem: String,
}

/// One line of `cluster watch`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterEvent)]
pub struct ClusterEventResponse {
    /// Counts from 1 in each process.
    pub sequence: u64,
    /// When it happened.
    #[schema(value_type = String, format = "date-time")]
    pub time: Timestamp,
    /// `info`, `warn` or `error`.
    #[schema(value_type = String)]
    pub level: ClusterEventLevel,
    /// What happened.
    pub text: String,
}

/// A round trip to a member.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterPing)]
pub struct MemberPingResult {
    /// The member's name.
    pub node: String,
    /// Null if it did not respond.
    pub rtt_ms: Option<f64>,
    /// The cause of the failure.
    pub problem: Option<String>,
}

/// One node's diagnostic report.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterNodeDiagnostics)]
pub struct NodeDiagnostics {
    /// The cluster as this node sees it.
    pub status: ClusterStatusReport,
    /// Its recent cluster events.
    pub events: Vec<ClusterEventResponse>,
    /// Its effective settings as a JSON document, with secrets masked.
    pub settings: String,
    /// The settings that came from flags or the environment.
    pub overrides: Vec<String>,
    /// In the Prometheus text format.
    pub metrics: String,
}

/// A planned move of an agent.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterAgentMove)]
pub struct AgentMoveResponse {
    /// The agent's name.
    pub agent: String,
    /// The source node.
    pub from: String,
    /// The destination node.
    pub to: String,
    /// Why the agent was not moved.
    pub problem: Option<String>,
}

/// The state of one node's replica.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterReplica)]
pub struct ReplicaCheckResponse {
    /// The member's name.
    pub node: String,
    /// The log index that the digests describe.
    pub index: u64,
    /// The number of rows in all tables.
    pub rows: u64,
    /// SHA-256 over the digests of all tables.
    pub digest: String,
    /// SHA-256 of each table.
    pub tables: BTreeMap<String, String>,
    /// Corruption that a rebuild repairs.
    pub problems: Vec<String>,
    /// Faults in the member's event log, which is not replicated.
    pub line_problems: Vec<String>,
}

/// The result of an operation. Lists that do not apply are empty.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterOutcome)]
pub struct AdminOperationOutcome {
    /// The members that the operation changed.
    pub nodes: Vec<String>,
    /// The planned moves of agents.
    pub moves: Vec<AgentMoveResponse>,
    /// The replicas that were checked.
    pub replicas: Vec<ReplicaCheckResponse>,
    /// The members that did not complete the request.
    pub silent: Vec<UnresponsiveNode>,
}

/// An operation, which continues if the client disconnects.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterOperation)]
pub struct AdminOperation {
    /// The unique ID.
    pub id: String,
    /// Null while it runs: poll `/api/v1/cluster/operations/{id}` on the same node.
    pub result: Option<AdminOperationOutcome>,
}
