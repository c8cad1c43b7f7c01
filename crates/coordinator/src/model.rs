//! The bodies of the administration API's responses.
//!
//! They are separate from the cluster's own types, which may change between versions.

use std::collections::BTreeMap;

use bowline_cluster::{EventLevel, Health, Standing};
use bowline_types::{TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::rollout::Plan;

/// A node's cluster.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterStatusResponse)]
pub(crate) struct StatusResponse {
    /// Null if the node is unclustered.
    pub(crate) data: Option<Status>,
}

/// The cluster as one node sees it. In a minority it may be stale.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterStatus)]
pub(crate) struct Status {
    /// Null until the node has joined.
    pub(crate) cluster_id: Option<String>,
    /// The node that responds.
    pub(crate) node: String,
    /// `starting`, `majority`, `minority`, `isolated`, `damaged` or `removed`.
    #[schema(value_type = String)]
    pub(crate) standing: Standing,
    /// Null during an election and in a minority.
    pub(crate) leader: Option<String>,
    /// The election term.
    pub(crate) term: u64,
    /// The setting `cluster.bootstrap_expect`.
    pub(crate) members_expected: u32,
    /// Sorted by name.
    pub(crate) members: Vec<MemberStatus>,
    /// One entry if all members are connected; otherwise the larger side comes first.
    pub(crate) partitions: Vec<Partition>,
    /// Messages that this node accepted in a minority and has not replayed.
    pub(crate) queued_writes: u64,
    /// Whether replay waits for an operator.
    pub(crate) is_replay_held: bool,
    /// Why new messages are rejected.
    pub(crate) disk_problem: Option<String>,
    /// The length of this node's log.
    pub(crate) log_entries: u64,
    /// Its size.
    pub(crate) log_bytes: u64,
    /// The age of the oldest report from a live peer.
    pub(crate) convergence_ms: f64,
    /// Connections that were rejected in the last ten minutes.
    pub(crate) rejections: Vec<Rejection>,
    /// When the authority's certificate expires.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub(crate) authority_expires_at: Option<Timestamp>,
    /// The organization that the command line uses if it knows no other.
    #[schema(value_type = Option<String>, format = "uuid")]
    pub(crate) default_organization: Option<TenantId>,
    /// The latest upgrade, rollback or rolling restart.
    pub(crate) plan: Option<Plan>,
    /// This node's clock.
    #[schema(value_type = String, format = "date-time")]
    pub(crate) time: Timestamp,
}

/// One member. What it reports about itself is null until it has responded.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterMember)]
pub(crate) struct MemberStatus {
    pub(crate) node: String,
    /// Its cluster address.
    pub(crate) address: String,
    /// `alive`, `suspect` or `failed`.
    #[schema(value_type = String)]
    pub(crate) status: Health,
    /// Its last reported state.
    #[schema(value_type = Option<String>)]
    pub(crate) standing: Option<Standing>,
    /// `leader`, `voter`, `learner` or `isolated`.
    pub(crate) role: String,
    /// Whether it receives no new agents.
    pub(crate) is_cordoned: bool,
    pub(crate) last_seen_secs: Option<u64>,
    pub(crate) rtt_ms: Option<f64>,
    /// How far its clock is ahead of the responding node's.
    pub(crate) clock_offset_ms: i64,
    pub(crate) agents: u64,
    pub(crate) version: Option<String>,
    /// The last log entry that it applied.
    pub(crate) applied_index: Option<u64>,
    /// Live members that do not respond to it.
    pub(crate) cannot_reach: Vec<String>,
    pub(crate) cpu_percent: Option<f64>,
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) memory_limit_bytes: Option<u64>,
    pub(crate) mailbox_messages: Option<u64>,
    pub(crate) queued_writes: Option<u64>,
    pub(crate) is_disk_low: bool,
    #[schema(value_type = Option<String>, format = "date-time")]
    pub(crate) certificate_expires_at: Option<Timestamp>,
    /// Why it needs a rebuild.
    pub(crate) damage: Option<String>,
}

/// The members on one side of a partition. Stopped nodes look the same as unreachable ones.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterPartition)]
pub(crate) struct Partition {
    pub(crate) nodes: Vec<String>,
    /// Whether it has more than half of the voters.
    pub(crate) is_majority: bool,
}

/// A rejected connection.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterRejection)]
pub(crate) struct Rejection {
    /// A name or an IP address.
    pub(crate) peer: String,
    pub(crate) problem: String,
    #[schema(value_type = String, format = "date-time")]
    pub(crate) time: Timestamp,
}

/// A member that did not complete a request.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterSilentNode)]
pub(crate) struct SilentNode {
    pub(crate) node: String,
    pub(crate) problem: String,
}

/// One line of `cluster watch`.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterEvent)]
pub(crate) struct Event {
    /// Counts from 1 in each process.
    pub(crate) sequence: u64,
    #[schema(value_type = String, format = "date-time")]
    pub(crate) time: Timestamp,
    /// `info`, `warn` or `error`.
    #[schema(value_type = String)]
    pub(crate) level: EventLevel,
    pub(crate) text: String,
}

/// A round trip to a member.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterPing)]
pub(crate) struct Ping {
    pub(crate) node: String,
    /// Null if it did not respond.
    pub(crate) rtt_ms: Option<f64>,
    pub(crate) problem: Option<String>,
}

/// One node's diagnostic report.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterNodeDiagnostics)]
pub(crate) struct Diagnostics {
    pub(crate) status: Status,
    pub(crate) events: Vec<Event>,
    /// Its effective settings as a JSON document, with secrets masked.
    pub(crate) settings: String,
    /// The settings that came from flags or the environment.
    pub(crate) overrides: Vec<String>,
    /// In the Prometheus text format.
    pub(crate) metrics: String,
}

/// A planned move of an agent.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterAgentMove)]
pub(crate) struct Move {
    pub(crate) agent: String,
    pub(crate) from: String,
    pub(crate) to: String,
    /// Why the agent was not moved.
    pub(crate) problem: Option<String>,
}

/// The state of one node's replica.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterReplica)]
pub(crate) struct Replica {
    pub(crate) node: String,
    /// The log index that the digests describe.
    pub(crate) index: u64,
    pub(crate) rows: u64,
    /// SHA-256 over the digests of all tables.
    pub(crate) digest: String,
    /// SHA-256 of each table.
    pub(crate) tables: BTreeMap<String, String>,
    /// Corruption that a rebuild repairs.
    pub(crate) problems: Vec<String>,
    /// Faults in its event line, which is not replicated.
    pub(crate) line_problems: Vec<String>,
}

/// The result of an operation. Lists that do not apply are empty.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterOutcome)]
pub(crate) struct Outcome {
    /// The members that it changed.
    pub(crate) nodes: Vec<String>,
    pub(crate) moves: Vec<Move>,
    pub(crate) replicas: Vec<Replica>,
    pub(crate) silent: Vec<SilentNode>,
}

/// An operation, which continues if the client disconnects.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterOperation)]
pub(crate) struct Operation {
    pub(crate) id: String,
    /// Null while it runs: poll `/api/v1/cluster/operations/{id}` on the same node.
    pub(crate) result: Option<Outcome>,
}
