//! The store's record types, and the changes that are written together.
//!
//! Agents, deployments, notices and switches are stored as JSON, so a new field needs a default in order for
//! records from earlier builds to stay readable. This module does not depend on the table layout.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bowline_types::{AgentId, EventId, TenantId, Timestamp};
use bowline_ves::Hash;
use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::model::deployment::DeploymentRecord;
use crate::model::{
    AgentName, AgentState, Capability, FailureReason, KeyValueChange, Manifest, Message, MessageId,
    ReceiverSelection, RetainedLogLine,
};

/// The store's settings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoreSettings {
    /// How long the id of a durable message is remembered.
    pub(crate) id_retention: Duration,
    /// The maximum number of retained dead letters. The oldest are evicted first.
    pub(crate) dead_letters_max: u64,
}

/// The settings that influence what is stored. The cluster uses the largest value of any member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicatedStoreLimits {
    pub(crate) remember_secs: u64,
    pub(crate) letters_max: u64,
    pub(crate) agents_max: u64,
    pub(crate) per_tenant_max: u64,
}

impl ReplicatedStoreLimits {
    pub(super) fn elementwise_max(self, other: Self) -> Self {
        Self {
            remember_secs: self.remember_secs.max(other.remember_secs),
            letters_max: self.letters_max.max(other.letters_max),
            agents_max: self.agents_max.max(other.agents_max),
            per_tenant_max: self.per_tenant_max.max(other.per_tenant_max),
        }
    }

    pub(super) fn settings(self) -> StoreSettings {
        StoreSettings {
            id_retention: Duration::from_secs(self.remember_secs),
            dead_letters_max: self.letters_max,
        }
    }
}

/// The part of the replicated state that other threads read.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReplicaView {
    pub(crate) agents_by_node: BTreeMap<String, u64>,
    /// The nodes that accept more agents.
    pub(crate) eligible: BTreeSet<String>,
    pub(crate) parked: u64,
    pub(crate) limits: ReplicatedStoreLimits,
    pub(crate) modules: BTreeSet<Hash>,
    pub(crate) secret_fingerprint: Option<String>,
    pub(crate) notice_cursor: u64,
    pub(crate) stop_index: u64,
    pub(crate) breaker_index: u64,
}

/// The records that are loaded into memory when a store is opened.
#[derive(Debug, Default)]
pub(crate) struct LoadedAgentRecords {
    pub(crate) agents: Vec<AgentRecord>,
    /// The queued messages in order of arrival, each with its attempt count.
    pub(crate) messages: Vec<(Arc<Message>, u32)>,
    pub(crate) timers: Vec<TimerRecord>,
    /// The tool calls that were in flight when the process ended.
    pub(crate) tool_calls: Vec<ToolCallRecord>,
    pub(crate) deployments: Vec<DeploymentRecord>,
    pub(crate) switches: OperatorSwitches,
}

/// One change to the store. The changes of one call are written atomically.
#[derive(Debug)]
pub(crate) enum StoreChange {
    /// Creates an agent or replaces its record.
    Agent(Box<AgentRecord>),
    /// Removes an agent with its messages, keys, state and timers. Its dead letters are kept.
    AgentGone(AgentId),
    /// Queues a message for its receiver.
    Message(Arc<Message>),
    /// Removes a message from an agent's queue, because it was handled or dead-lettered.
    MessageGone(AgentId, MessageId),
    /// Sets a message's attempt count.
    Attempts { agent: AgentId, message: MessageId, count: u32 },
    /// Sets or deletes one of an agent's keys.
    Key { agent: AgentId, change: KeyValueChange },
    /// Stores the state that an agent exported when its instance was unloaded. `None` deletes it.
    State { agent: AgentId, state: Option<Vec<u8>> },
    /// Sets a timer.
    Timer(TimerRecord),
    /// Removes a timer that was handled or cancelled.
    TimerGone { agent: AgentId, id: u64 },
    /// Records a tool call whose result the agent is waiting for.
    ToolCall(Box<ToolCallRecord>),
    /// Removes a tool call that the agent is no longer waiting for.
    ToolCallGone { agent: AgentId, id: String },
    /// Adds a dead letter.
    DeadLetter(Box<AgentDeadLetterRecord>),
    /// Removes a dead letter.
    DeadLetterGone(MessageId),
    /// Queues a notice for the event log.
    Notice(Box<NoticeRecord>),
    /// Removes the notice with this number, which has been appended to the event log.
    NoticeGone(u64),
    /// Creates a deployment or replaces its record.
    Deployment(Box<DeploymentRecord>),
    /// Removes a deployment's record.
    DeploymentGone(Uuid),
    /// The node's switches.
    Switches(OperatorSwitches),
    /// Dead-letters a message that never reached a mailbox, unless its ID has already been accepted.
    Undeliverable(Box<AgentDeadLetterRecord>),
    /// Replicates a module to the other members of a cluster.
    Code(Vec<u8>),
    /// Changes the cluster's own state.
    Cluster(ClusterOnlyStoreChange),
}

/// A change that exists only in a cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ClusterOnlyStoreChange {
    /// The proposer hands its agents over. They get a new epoch even if the target no longer accepts work.
    Move {
        agents: Vec<AgentId>,
        to: String,
    },
    /// Places the parked agents on other nodes, instead of waiting any longer for their previous node to
    /// return.
    PlaceParked,
    /// The proposer's configured limits.
    Limits(ReplicatedStoreLimits),
    /// The proposer has appended all notices below this number to its event log.
    NoticesWritten(u64),
    /// The emergency stop. It is separate from the breaker, so that concurrent changes cannot undo each other.
    Stopped(bool),
    Breaker(BreakerSwitch),
}

impl StoreChange {
    /// The agent that this change belongs to. In a cluster, only that agent's owner may make the change.
    pub(super) fn owner(&self) -> Option<AgentId> {
        match self {
            Self::Agent(record) => Some(record.id),
            Self::Timer(timer) => Some(timer.agent),
            Self::ToolCall(call) => Some(call.agent),
            Self::AgentGone(agent)
            | Self::MessageGone(agent, _)
            | Self::Attempts { agent, .. }
            | Self::Key { agent, .. }
            | Self::State { agent, .. }
            | Self::TimerGone { agent, .. }
            | Self::ToolCallGone { agent, .. } => Some(*agent),
            Self::Message(_)
            | Self::DeadLetter(_)
            | Self::DeadLetterGone(_)
            | Self::Notice(_)
            | Self::NoticeGone(_)
            | Self::Deployment(_)
            | Self::DeploymentGone(_)
            | Self::Switches(_)
            | Self::Undeliverable(_)
            | Self::Code(_)
            | Self::Cluster(_) => None,
        }
    }

    /// The approximate memory that the change occupies until it is written, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Message(message) => message.bytes(),
            Self::DeadLetter(letter) => letter.message.bytes(),
            Self::ToolCall(call) => call.cause.bytes(),
            Self::Notice(notice) => notice.payload.len(),
            Self::Key { change, .. } => change.value.as_ref().map_or(0, |value| value.len()),
            Self::State { state, .. } => state.as_ref().map_or(0, Vec::len),
            _ => 0,
        }
    }
}

/// The result of a write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct StoreWriteOutcome {
    /// The messages that were not written, because their IDs had already been accepted.
    pub(crate) duplicates: Vec<MessageId>,
}

/// The stored form of an agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct AgentRecord {
    pub(crate) id: AgentId,
    pub(crate) tenant_id: TenantId,
    pub(crate) name: AgentName,
    pub(crate) state: AgentState,
    /// Why the agent failed or was stopped.
    pub(crate) reason: Option<String>,
    pub(crate) created_at: Timestamp,
    pub(crate) created_by: String,
    /// The active version.
    pub(crate) current: u32,
    /// The most recent versions, in ascending order.
    pub(crate) versions: Vec<VersionRecord>,
    /// The agent's position in deployment order.
    pub(crate) position: u64,
    /// The last lines of the agent's log, kept while the agent is in the state `failed`.
    #[serde(default)]
    pub(crate) last_lines: Vec<RetainedLogLine>,
    /// Whether its last start set no timer, in which case it needs no instance until a message arrives.
    #[serde(default)]
    pub(crate) is_passive: bool,
    /// Whether an instance that exports its state has handled a message or a timer since that state was saved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_unsaved_state: bool,
}

/// One version of an agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct VersionRecord {
    pub(crate) version: u32,
    pub(crate) code_hash: Hash,
    pub(crate) code_bytes: u64,
    pub(crate) manifest: Manifest,
    pub(crate) deployed_at: Timestamp,
    pub(crate) deployed_by: String,
    /// The public key that signed this version's deployment.
    pub(crate) signer: Option<String>,
    /// The version that was active when this one was deployed, which a rollback restores.
    pub(crate) former: Option<u32>,
}

/// A timer of an agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TimerRecord {
    pub(crate) agent: AgentId,
    pub(crate) id: u64,
    pub(crate) due_at: Timestamp,
    /// The position, among the timers set by `agent_init`, of the one that this timer descends from.
    pub(crate) slot: Option<u16>,
    /// The ID and hash of the journal event whose conversation the timer continues.
    pub(crate) causal_root: Option<(EventId, Hash)>,
}

impl TimerRecord {
    /// The slot of a timer stored by a release that did not record slots.
    pub(crate) const UNKNOWN_SLOT: u16 = u16::MAX;
}

/// A tool call that has no result yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ToolCallRecord {
    pub(crate) agent: AgentId,
    pub(crate) id: String,
    /// The name of the tool in the agent's manifest.
    pub(crate) tool: String,
    /// The message that the agent was handling.
    pub(crate) cause: Arc<Message>,
}

/// The stored form of a dead letter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AgentDeadLetterRecord {
    pub(crate) message: Arc<Message>,
    pub(crate) reason: FailureReason,
    pub(crate) problem: String,
    pub(crate) attempts: u32,
    pub(crate) dead_lettered_at: Timestamp,
    pub(crate) address: Option<DeadLetterAddress>,
}

/// Where a dead letter is replayed to if its message names no existing agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum DeadLetterAddress {
    Name(String),
    Capability(Capability, ReceiverSelection),
}

/// A page of dead letters, newest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DeadLetterRecordPage {
    pub(crate) dead_letters: Vec<AgentDeadLetterRecord>,
    /// Whether this is the last page, because there are no older dead letters.
    pub(crate) is_last: bool,
}

/// A filter that selects dead letters.
#[derive(Debug, Clone, Default)]
pub(crate) struct DeadLetterRecordFilter {
    pub(crate) tenant_id: Option<TenantId>,
    /// The receiver.
    pub(crate) agent: Option<AgentId>,
    /// If `agent` is set, dead letters with this address also match.
    pub(crate) address: Option<DeadLetterAddress>,
    /// Selects only dead letters older than this one, which is the last of the previous page.
    pub(crate) before: Option<(Timestamp, MessageId)>,
    pub(crate) limit: usize,
}

/// An event that is waiting to be appended to the event log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NoticeRecord {
    pub(crate) tenant_id: TenantId,
    pub(crate) event_id: EventId,
    pub(crate) entity_type: String,
    pub(crate) entity_id: String,
    pub(crate) event_type: String,
    pub(crate) created_at: Timestamp,
    /// The payload as JSON text.
    pub(crate) payload: String,
}

/// The node-wide switches that operators set. They survive a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OperatorSwitches {
    pub(crate) breaker: BreakerSwitch,
    /// Whether an emergency stop is in force.
    pub(crate) agents_stopped: bool,
}

/// The state of the node's circuit breaker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BreakerSwitch {
    /// Messages are handled.
    #[default]
    Closed,
    /// Messages stay queued.
    Open { since: Timestamp },
    /// An increasing share of messages is handled, reaching all of them after `secs` seconds.
    Ramp { since: Timestamp, secs: u64 },
}

/// Record counts and write latencies.
#[derive(Debug, Clone)]
pub(crate) struct AgentStoreMetrics {
    /// The number of queued messages.
    pub(crate) messages: u64,
    /// The number of dead letters.
    pub(crate) dead_letters: u64,
    /// Dead letters evicted since the process started.
    pub(crate) dead_letters_evicted: u64,
    /// The organization whose clients' messages are rejected, so that its dead letters are not evicted.
    pub(crate) tenant_near_eviction: Option<TenantId>,
    /// The number of notices that have not been appended to the event log yet.
    pub(crate) notices: u64,
    /// The number of records that could not be read since the process started.
    pub(crate) damaged: u64,
    /// The size of the file in bytes.
    pub(crate) file_bytes: u64,
    /// The duration of each write since the process started, in microseconds.
    pub(crate) commits: Histogram<u64>,
}

/// An error of the agents' store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StoreFault {
    /// A file can't be read or written.
    #[error("{}: {problem}", .path.display())]
    File { path: PathBuf, problem: String },
    /// The file was written by a newer build.
    #[error("{} has format {found}, but this build supports up to {known}; upgrade bowline", .path.display())]
    Format { path: PathBuf, found: u64, known: u64 },
    /// The disk is full or failing. Nothing was written, except possibly the write whose sync failed.
    #[error("cannot write to the agents' store: {0}")]
    Stuck(String),
    /// A record does not match its checksum, or cannot be decoded.
    #[error("a record in the table `{table}` of the agents' store is damaged: {problem}")]
    Damaged { table: &'static str, problem: String },
    /// The store was already closed. Nothing was written.
    #[error("the agents' store is closed")]
    Closed,
    /// A value could not be serialized, or a thread could not be spawned.
    #[error("the agents' store failed: {0}")]
    Internal(String),
    /// The module's file does not exist.
    #[error("module {0} not found")]
    NoCode(Hash),
    /// A module's file does not match its hash.
    #[error("the file of the module {0} is damaged: deploy it again")]
    DamagedCode(Hash),
    /// An unclustered node was given the file of a cluster member.
    #[error("{} belongs to a cluster: start the node as a member, or restore a backup to run it alone", .0.display())]
    Clustered(PathBuf),
    /// The agent has been reassigned. Nothing was written.
    #[error("the agent has moved to another node")]
    Fenced,
    /// This node has no cluster session. Nothing was written.
    #[error("this node is not connected to a majority of the cluster")]
    NoSession,
    /// The write was proposed, and this node did not learn the result.
    #[error("the cluster did not confirm the write; it may still take effect")]
    OutcomeUnknown,
    /// Another node created an agent of that name first. Nothing was written.
    #[error("an agent with this name exists")]
    NameTaken,
    /// A new agent exceeds a limit. Nothing was written.
    #[error("{0}")]
    Quota(String),
}
