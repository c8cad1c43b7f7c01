//! Snapshots of the metrics of agents and of their node.
//!
//! This module only defines values: [`super::tally`] collects them, and the routes and the metrics endpoint serve them.
//! None of them is an estimate.

use std::time::Duration;

use bowline_types::Timestamp;
use hdrhistogram::Histogram;

use crate::model::AgentState;
use crate::store::BreakerSwitch;

/// The durations of an agent's calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CallLatencySummary {
    pub(crate) average: Duration,
    pub(crate) p50: Duration,
    pub(crate) p99: Duration,
}

/// Metrics of one agent since the process started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AgentMetricsSnapshot {
    pub(crate) handled: u64,
    pub(crate) failed: u64,
    /// Calls that trapped, and instances that failed to start.
    pub(crate) crashes: u64,
    /// Instances started after the first.
    pub(crate) restarts: u64,
    /// The number of messages in the mailbox, including reserved slots and the message being handled.
    pub(crate) depth: usize,
    pub(crate) mailbox_bytes: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) memory_peak: u64,
    pub(crate) storage_bytes: u64,
    pub(crate) gas_used: u64,
    pub(crate) host_calls: u64,
    pub(crate) latency: CallLatencySummary,
    /// When the current instance started. `None` if the agent has no instance.
    pub(crate) started_at: Option<Timestamp>,
    pub(crate) last_message_at: Option<Timestamp>,
}

/// Metrics of all agents on this node since the process started.
#[derive(Debug, Clone)]
pub(crate) struct HostMetricsSnapshot {
    /// The number of agents in each state, including states without agents.
    pub(crate) by_state: Vec<(AgentState, u64)>,
    pub(crate) mailbox_messages: u64,
    pub(crate) mailbox_bytes: u64,
    pub(crate) mailbox_bytes_max: u64,
    pub(crate) instances: u64,
    /// The total memory of all instances.
    pub(crate) memory_bytes: u64,
    pub(crate) handled: u64,
    pub(crate) failed: u64,
    pub(crate) crashes: u64,
    pub(crate) restarts: u64,
    /// Time to route a message to its mailbox slot, in microseconds, excluding disk writes.
    pub(crate) routing: Histogram<u64>,
    /// Call durations, in microseconds.
    pub(crate) handling: Histogram<u64>,
    /// Time until a new instance is ready for its first message, in microseconds.
    pub(crate) start: Histogram<u64>,
    pub(crate) breaker: BreakerStatus,
    /// Whether an operator has stopped all agents.
    pub(crate) is_stopped: bool,
    pub(crate) is_draining: bool,
}

/// The status of the node's circuit breaker.
#[derive(Debug, Clone)]
pub(crate) struct BreakerStatus {
    pub(crate) switch: BreakerSwitch,
    /// The percentage of time in which messages are handled.
    pub(crate) admitted_percent: u8,
}

/// Metrics of a candidate version since its trial began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CandidateMetricsSnapshot {
    pub(crate) handled: u64,
    /// Calls that failed, and instances that failed to start.
    pub(crate) failed: u64,
    /// Mirrored messages for which the shadow's effects differed from those of the current version.
    pub(crate) differing: u64,
    pub(crate) p99: Duration,
}
