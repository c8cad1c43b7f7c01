//! The figures of agents and of their node.
//!
//! This file has values only: [`super::tally`] counts, and routes and metrics serve them. Nothing here is an estimate.

use std::time::Duration;

use bowline_types::Timestamp;
use hdrhistogram::Histogram;

use crate::model::AgentState;
use crate::store::BreakerSwitch;

/// Times of an agent's calls.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Latency {
    pub(crate) average: Duration,
    pub(crate) p50: Duration,
    pub(crate) p99: Duration,
}

/// One agent, since the start of the process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AgentFigures {
    pub(crate) handled: u64,
    pub(crate) failed: u64,
    /// Calls that trapped, and instances that did not start.
    pub(crate) crashes: u64,
    /// Instances after the first.
    pub(crate) restarts: u64,
    /// Messages in the mailbox, with those on their way into it and the one in hand.
    pub(crate) depth: usize,
    pub(crate) mailbox_bytes: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) memory_peak: u64,
    pub(crate) storage_bytes: u64,
    pub(crate) gas_used: u64,
    pub(crate) host_calls: u64,
    pub(crate) latency: Latency,
    /// The start of the instance; none if there is none.
    pub(crate) started_at: Option<Timestamp>,
    pub(crate) last_message_at: Option<Timestamp>,
}

/// All agents of this node, since the start of the process.
#[derive(Debug, Clone)]
pub(crate) struct HostFigures {
    /// The number of agents in each state, including states without agents.
    pub(crate) by_state: Vec<(AgentState, u64)>,
    pub(crate) mailbox_messages: u64,
    pub(crate) mailbox_bytes: u64,
    pub(crate) mailbox_bytes_max: u64,
    pub(crate) instances: u64,
    /// Memory of the instances.
    pub(crate) memory_bytes: u64,
    pub(crate) handled: u64,
    pub(crate) failed: u64,
    pub(crate) crashes: u64,
    pub(crate) restarts: u64,
    /// Microseconds from a draft to its slot in a mailbox, without the disk.
    pub(crate) routing: Histogram<u64>,
    /// Microseconds of calls.
    pub(crate) handling: Histogram<u64>,
    /// Microseconds until a new instance takes its first message.
    pub(crate) start: Histogram<u64>,
    pub(crate) breaker: BreakerStatus,
    /// Whether an operator has stopped all agents.
    pub(crate) is_stopped: bool,
    pub(crate) is_draining: bool,
}

/// The node's breaker.
#[derive(Debug, Clone)]
pub(crate) struct BreakerStatus {
    pub(crate) switch: BreakerSwitch,
    /// Percent of the time in which messages are handled.
    pub(crate) admitted_percent: u8,
}

/// A candidate, since it was set.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CandidateFigures {
    pub(crate) handled: u64,
    /// Calls that failed, and instances that did not start.
    pub(crate) failed: u64,
    /// Copies for which a shadow's effects differ from those of the current version.
    pub(crate) differing: u64,
    pub(crate) p99: Duration,
}
