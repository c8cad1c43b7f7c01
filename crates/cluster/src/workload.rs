//! The contract between cluster administration and the agents that the cluster hosts.
//!
//! The two are subsystems that do not import each other. The agents subsystem opens the cluster and exposes
//! it together with this interface.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

use bowline_runtime::async_trait;
use serde::{Deserialize, Serialize};

use crate::Cluster;

/// A cluster member with its agents.
#[derive(Debug, Clone)]
pub struct ClusterNode {
    /// Membership and the log.
    pub cluster: Cluster,
    /// The agents.
    pub workload: Arc<dyn AgentWorkload>,
}

/// What a node reports about itself in every gossip round.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeLoad {
    /// The process's share of all processors.
    pub cpu_percent: f64,
    /// Resident memory of the process.
    pub memory_bytes: u64,
    /// Memory that the process may use.
    pub memory_limit_bytes: u64,
    /// Messages in the mailboxes of its agents.
    pub mailbox_messages: u64,
    /// Messages that it accepted in a minority and has not replayed yet.
    pub queued_writes: u64,
}

/// Where a node's agents find the event log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum EventLogLocation {
    /// In this node's database.
    #[default]
    Local,
    /// On the member with this name.
    Member(String),
    /// No member is known to hold it.
    Unknown,
}

/// How to spread agents over the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RebalanceStrategy {
    /// Equalize the load. An agent's weight increases with its queued messages and its memory.
    LeastLoaded,
    /// Equalize the number of agents.
    EvenDistribution,
}

/// A planned move of one agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentMove {
    /// The agent's name.
    pub agent: String,
    /// The previous node.
    pub from: String,
    /// The target node.
    pub to: String,
    /// Why the agent stayed where it was.
    pub problem: Option<String>,
}

/// The outcome of replaying a node's queued writes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplayReport {
    /// Messages that reached their mailboxes.
    pub delivered: u64,
    /// Messages whose ids the cluster had already accepted.
    pub duplicates: u64,
    /// Messages that became dead letters, because their credential or receiver no longer accepts them.
    pub dead_letters: u64,
}

/// Why an operation on the agents did not complete. Repeating it is safe.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WorkloadError(pub String);

/// The agents of the cluster, as seen from this node.
#[async_trait]
pub trait AgentWorkload: Debug + Send + Sync {
    /// The number of agents on each node, according to the local replica.
    fn agents_by_node(&self) -> BTreeMap<String, u64>;

    /// Directs native actions and subscriptions to the event log.
    fn set_log_location(&self, location: EventLogLocation);

    /// The number of messages that this node accepted while in a minority and has not replayed yet.
    fn queued_writes(&self) -> u64;

    /// Replays this node's queue in order until it is empty. The local API keys MUST be current.
    async fn replay_queued(&self) -> Result<ReplayReport, WorkloadError>;

    /// Moves this node's agents, with their exported state, to nodes that are not cordoned. Cordon this node first.
    async fn evacuate(&self) -> Result<Vec<AgentMove>, WorkloadError>;

    /// Moves agents between all nodes, or with `dry_run` only returns the plan.
    async fn rebalance(
        &self,
        strategy: RebalanceStrategy,
        dry_run: bool,
    ) -> Result<Vec<AgentMove>, WorkloadError>;
}
