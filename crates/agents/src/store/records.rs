//! The store's records as values, and the changes that are written together.
//!
//! Agents, deployments, notices and switches are JSON on the disk: a new member needs a default, so that records of
//! former builds can be read. This file refuses to know a table.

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
    AgentName, AgentState, Capability, FailureReason, KeptLine, KeyChange, Manifest, Message, MessageId,
    Selection,
};

/// The store's settings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoreSettings {
    /// How long the id of a durable message is remembered.
    pub(crate) remember: Duration,
    /// Dead letters that are kept; the oldest leave first.
    pub(crate) letters_max: u64,
}

/// The settings that influence what is stored. The cluster uses the largest value of any member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Limits {
    pub(crate) remember_secs: u64,
    pub(crate) letters_max: u64,
    pub(crate) agents_max: u64,
    pub(crate) per_tenant_max: u64,
}

impl Limits {
    pub(super) fn widest(self, other: Self) -> Self {
        Self {
            remember_secs: self.remember_secs.max(other.remember_secs),
            letters_max: self.letters_max.max(other.letters_max),
            agents_max: self.agents_max.max(other.agents_max),
            per_tenant_max: self.per_tenant_max.max(other.per_tenant_max),
        }
    }

    pub(super) fn settings(self) -> StoreSettings {
        StoreSettings { remember: Duration::from_secs(self.remember_secs), letters_max: self.letters_max }
    }
}

/// The part of the replicated state that other threads read.
#[derive(Debug, Clone, Default)]
pub(crate) struct ReplicaView {
    pub(crate) agents_by_node: BTreeMap<String, u64>,
    /// The nodes that accept further agents.
    pub(crate) eligible: BTreeSet<String>,
    pub(crate) parked: u64,
    pub(crate) limits: Limits,
    pub(crate) modules: BTreeSet<Hash>,
    pub(crate) secret_fingerprint: Option<String>,
    pub(crate) notice_cursor: u64,
    pub(crate) stop_index: u64,
    pub(crate) breaker_index: u64,
}

/// The records of an opened store that belong into the memory.
#[derive(Debug, Default)]
pub(crate) struct Found {
    pub(crate) agents: Vec<AgentRecord>,
    /// In the order of their arrival, each with its attempts so far.
    pub(crate) messages: Vec<(Arc<Message>, u32)>,
    pub(crate) timers: Vec<TimerRecord>,
    /// Calls of tools that were under way when the process ended.
    pub(crate) tool_calls: Vec<ToolCallRecord>,
    pub(crate) deployments: Vec<DeploymentRecord>,
    pub(crate) switches: Switches,
}

/// One change. Those of one call are on the disk together, or not at all.
#[derive(Debug)]
pub(crate) enum Change {
    /// A new agent, or its new record.
    Agent(Box<AgentRecord>),
    /// An agent leaves, with its messages, keys, state and timers. Its dead letters stay.
    AgentGone(AgentId),
    /// A message that waits for its receiver.
    Message(Arc<Message>),
    /// A message leaves that agent: it was handled or given up.
    MessageGone(AgentId, MessageId),
    /// The attempts of a message.
    Attempts { agent: AgentId, message: MessageId, count: u32 },
    /// One of an agent's keys.
    Key { agent: AgentId, change: KeyChange },
    /// The state that an agent exported when its instance left the memory; `None` deletes it.
    State { agent: AgentId, state: Option<Vec<u8>> },
    /// A timer is set.
    Timer(TimerRecord),
    /// A timer was handled or cancelled.
    TimerGone { agent: AgentId, id: u64 },
    /// A tool is called, and its agent waits for the answer.
    ToolCall(Box<ToolCallRecord>),
    /// The agent no longer waits for the answer to that call.
    ToolCallGone { agent: AgentId, id: String },
    /// A message became a dead letter.
    Letter(Box<LetterRecord>),
    /// A dead letter leaves.
    LetterGone(MessageId),
    /// A notice for the line.
    Notice(Box<NoticeRecord>),
    /// The line has the notice with this number.
    NoticeGone(u64),
    /// A new deployment, or its new record.
    Deployment(Box<DeploymentRecord>),
    /// A deployment is forgotten.
    DeploymentGone(Uuid),
    /// The node's switches.
    Switches(Switches),
    /// A message becomes a dead letter without reaching a mailbox, unless its id was accepted before.
    Undeliverable(Box<LetterRecord>),
    /// A module for the other members of a cluster.
    Code(Vec<u8>),
    /// A change of a cluster's own state.
    Cluster(ClusterChange),
}

/// A change that exists only in a cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ClusterChange {
    /// The proposer hands its agents over. They get a new epoch even if the target no longer accepts work.
    Move {
        agents: Vec<AgentId>,
        to: String,
    },
    /// Agents stop waiting for the return of their previous node.
    PlaceParked,
    /// The proposer's configured limits.
    Limits(Limits),
    /// The proposer's line has all notices below this number.
    NoticesWritten(u64),
    /// The emergency stop. It is separate from the breaker, so that concurrent changes cannot undo each other.
    Stopped(bool),
    Breaker(BreakerSwitch),
}

impl Change {
    /// The agent whose owner alone may make this change in a cluster.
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
            | Self::Letter(_)
            | Self::LetterGone(_)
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

    /// Its approximate bytes in memory until it is on the disk.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Message(message) => message.bytes(),
            Self::Letter(letter) => letter.message.bytes(),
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
pub(crate) struct Written {
    /// Messages whose ids were accepted before, so they are not written again.
    pub(crate) duplicates: Vec<MessageId>,
}

/// An agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct AgentRecord {
    pub(crate) id: AgentId,
    pub(crate) tenant_id: TenantId,
    pub(crate) name: AgentName,
    pub(crate) state: AgentState,
    /// Why it failed or was stopped.
    pub(crate) reason: Option<String>,
    pub(crate) created_at: Timestamp,
    pub(crate) created_by: String,
    /// The version that runs.
    pub(crate) current: u32,
    /// The latest versions, ascending.
    pub(crate) versions: Vec<VersionRecord>,
    /// Its number in the order of deployment.
    pub(crate) position: u64,
    /// The last lines of its log while it is in the state `failed`.
    #[serde(default)]
    pub(crate) last_lines: Vec<KeptLine>,
    /// Its last start set no timer, so it needs no instance until a message arrives.
    #[serde(default)]
    pub(crate) is_passive: bool,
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
    /// The public key that signed it.
    pub(crate) signer: Option<String>,
    /// The version that ran when this one was deployed: the way back.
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
    pub(crate) story: Option<(EventId, Hash)>,
}

impl TimerRecord {
    /// The slot of a timer stored by a release that did not record slots.
    pub(crate) const UNKNOWN_SLOT: u16 = u16::MAX;
}

/// A call of a tool that has no answer yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ToolCallRecord {
    pub(crate) agent: AgentId,
    pub(crate) id: String,
    /// The agent's own name for the tool.
    pub(crate) tool: String,
    /// The message that the agent was handling.
    pub(crate) cause: Arc<Message>,
}

/// A message that was given up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LetterRecord {
    pub(crate) message: Arc<Message>,
    pub(crate) reason: FailureReason,
    pub(crate) problem: String,
    pub(crate) attempts: u32,
    pub(crate) died_at: Timestamp,
    pub(crate) address: Option<LetterAddress>,
}

/// Where a dead letter is replayed to if its message names no existing agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LetterAddress {
    Name(String),
    Capability(Capability, Selection),
}

/// Dead letters, the newest first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LetterPage {
    pub(crate) letters: Vec<LetterRecord>,
    /// Whether there are no older ones.
    pub(crate) is_last: bool,
}

/// Which dead letters are asked for.
#[derive(Debug, Clone, Default)]
pub(crate) struct LetterQuery {
    pub(crate) tenant_id: Option<TenantId>,
    /// The receiver.
    pub(crate) agent: Option<AgentId>,
    /// With `agent`: also letters with this address.
    pub(crate) address: Option<LetterAddress>,
    /// Only letters before this one, the last of the answer before.
    pub(crate) before: Option<(Timestamp, MessageId)>,
    pub(crate) limit: usize,
}

/// An event that waits until it is on the line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NoticeRecord {
    pub(crate) tenant_id: TenantId,
    pub(crate) event_id: EventId,
    pub(crate) entity_type: String,
    pub(crate) entity_id: String,
    pub(crate) event_type: String,
    pub(crate) created_at: Timestamp,
    /// JSON.
    pub(crate) payload: String,
}

/// Operators' switches for the whole node. They survive a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Switches {
    pub(crate) breaker: BreakerSwitch,
    /// Whether all agents were stopped in an emergency.
    pub(crate) agents_stopped: bool,
}

/// The position of the node's circuit breaker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BreakerSwitch {
    /// Messages are handled.
    #[default]
    Closed,
    /// Messages wait.
    Open { since: Timestamp },
    /// A growing share of the messages is handled, and all of them after this many seconds.
    Ramp { since: Timestamp, secs: u64 },
}

/// The number of records, and the times of writes.
#[derive(Debug, Clone)]
pub(crate) struct StoreFigures {
    /// Messages that wait.
    pub(crate) messages: u64,
    /// Dead letters.
    pub(crate) letters: u64,
    /// Dead letters evicted since the process started.
    pub(crate) letters_evicted: u64,
    /// Events that the line does not have yet.
    pub(crate) notices: u64,
    /// Records that could not be read since the start.
    pub(crate) damaged: u64,
    /// Bytes of the file.
    pub(crate) file_bytes: u64,
    /// Microseconds of each write since the start.
    pub(crate) commits: Histogram<u64>,
}

/// Why the store can't do something.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StoreFault {
    /// A file can't be read or written.
    #[error("{}: {problem}", .path.display())]
    File { path: PathBuf, problem: String },
    /// The file was written by a newer build.
    #[error("{} has format {found}, but this build supports up to {known}; upgrade bowline", .path.display())]
    Format { path: PathBuf, found: u64, known: u64 },
    /// The disk is full or fails. Nothing was written, except possibly the write whose sync failed.
    #[error("cannot write to the agents' store: {0}")]
    Stuck(String),
    /// A record does not match its checksum, or cannot be decoded.
    #[error("a record in the table `{table}` of the agents' store is damaged: {problem}")]
    Damaged { table: &'static str, problem: String },
    /// It was closed before. Nothing was written.
    #[error("the agents' store is closed")]
    Closed,
    /// A value has no form on the disk, or the system gave no thread.
    #[error("the agents' store failed: {0}")]
    Internal(String),
    /// There is no file of that module.
    #[error("module {0} not found")]
    NoCode(Hash),
    /// A module's file does not match its hash.
    #[error("the file of the module {0} is damaged: deploy it again")]
    DamagedCode(Hash),
    /// An unclustered node was given the file of a cluster member.
    #[error("{} belongs to a cluster: start the node as a member, or restore a backup to run it alone", .0.display())]
    Clustered(PathBuf),
    /// The agent was placed again. Nothing was written.
    #[error("the agent has moved to another node")]
    Fenced,
    /// Nothing was written.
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
