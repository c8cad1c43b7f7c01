//! Agents, messages and lines of logs as clients see them.
//!
//! Sender and receiver are names, such as `echo` or `client:NAME`. Values come from the host's figures and from records
//! in memory. This file refuses to read the disk.

use std::time::{Duration, Instant};

use bowline_types::{AgentId, TenantId, Timestamp};
use serde::Serialize;
use utoipa::ToSchema;

use crate::host::{Agent, Host, Latency};
use crate::model::{
    AgentName, AgentState, Capability, Content, ConversationId, Delivery, FailureReason, Manifest, Message,
    MessageId, MessagePriority, Performative, Priority,
};
use crate::store::{AgentRecord, VersionRecord};
use crate::traces::{Hop, Outcome};

/// The placeholder for a value that only administrators may see.
const HIDDEN: &str = "***";

/// An agent. Counts are those since the process started or the agent moved to its node.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Agent)]
pub(super) struct AgentAnswer {
    /// Its id.
    #[schema(value_type = String, format = "uuid")]
    agent_id: AgentId,
    /// The organization.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// Its name, unique in the organization.
    #[schema(value_type = String)]
    name: AgentName,
    /// The node that runs it, or that ran it last.
    node: String,
    /// Its state.
    state: AgentState,
    /// Why it failed or was stopped; null if it was not.
    reason: Option<String>,
    /// Its importance.
    priority: Priority,
    /// The version that handles messages.
    version: u32,
    /// What it can do.
    #[schema(value_type = Vec<String>)]
    capabilities: Vec<Capability>,
    /// When it was deployed first.
    #[schema(value_type = String, format = "date-time")]
    created_at: Timestamp,
    /// When its instance started; null while it has none.
    #[schema(value_type = Option<String>, format = "date-time")]
    started_at: Option<Timestamp>,
    /// Seconds since then; null while it has none.
    uptime_secs: Option<u64>,
    /// When it got its last message; null if it got none.
    #[schema(value_type = Option<String>, format = "date-time")]
    last_message_at: Option<Timestamp>,
    /// The messages that wait for it.
    mailbox: Mailbox,
    /// Memory of its instance.
    memory_bytes: u64,
    /// Bytes of its keys and values.
    storage_bytes: u64,
    /// Messages that it handled.
    messages_handled: u64,
    /// Calls of it that failed.
    messages_failed: u64,
    /// Calls of it that trapped.
    crashes: u64,
    /// Instances that were made anew.
    restarts: u64,
    /// Milliseconds that its calls took.
    latency_ms: Latencies,
    /// Gas of all its calls.
    gas_used: u64,
    /// Calls of host functions, such as `send`.
    host_calls: u64,
}

/// The messages that wait for an agent.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentMailbox)]
struct Mailbox {
    /// Messages, with the one in hand.
    messages: u64,
    /// Their bytes.
    bytes: u64,
    /// Messages that it may hold.
    messages_max: u64,
}

/// Milliseconds of calls.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentLatency)]
struct Latencies {
    /// The mean.
    average: f64,
    /// Half of them stay below.
    p50: f64,
    /// 99 of 100 stay below.
    p99: f64,
}

pub(super) fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

impl AgentAnswer {
    /// The agent as it is now.
    pub(super) fn of(host: &Host, agent: &Agent) -> Self {
        Self::with(host, agent, &agent.record())
    }

    fn with(host: &Host, agent: &Agent, record: &AgentRecord) -> Self {
        let (figures, manifest) = (agent.figures(), agent.manifest());
        let Latency { average, p50, p99 } = figures.latency;
        let now = host.clock().now();
        let uptime =
            |since: Timestamp| now.micros().saturating_sub(since.micros()).max(0).unsigned_abs() / 1_000_000;
        Self {
            agent_id: record.id,
            tenant_id: record.tenant_id,
            name: record.name.clone(),
            node: agent.placement().map_or(&host.config().node, |placement| &placement.node).clone(),
            // Without a lease, this node calls no agent, and the majority may have moved this one.
            state: match agent.state() {
                AgentState::Running
                    if host.store().cluster().is_some_and(|cluster| !cluster.has_lease(Instant::now())) =>
                {
                    AgentState::Loaded
                }
                state => state,
            },
            reason: record.reason.clone(),
            priority: manifest.priority,
            version: record.current,
            capabilities: manifest.capabilities.clone(),
            created_at: record.created_at,
            started_at: figures.started_at,
            uptime_secs: figures.started_at.map(uptime),
            last_message_at: figures.last_message_at,
            mailbox: Mailbox {
                messages: figures.depth as u64,
                bytes: figures.mailbox_bytes,
                messages_max: manifest.resources.mailbox as u64,
            },
            memory_bytes: figures.memory_bytes,
            storage_bytes: figures.storage_bytes,
            messages_handled: figures.handled,
            messages_failed: figures.failed,
            crashes: figures.crashes,
            restarts: figures.restarts,
            latency_ms: Latencies { average: millis(average), p50: millis(p50), p99: millis(p99) },
            gas_used: figures.gas_used,
            host_calls: figures.host_calls,
        }
    }
}

/// An agent with its manifest and its versions.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentDetails)]
pub(super) struct Details {
    #[serde(flatten)]
    agent: AgentAnswer,
    /// The manifest of the version that handles messages. Only administrators see the values in `environment`; others
    /// get `***`.
    manifest: Manifest,
    /// The versions that are kept, the oldest first.
    versions: Vec<Version>,
    /// The version that is tried out beside the current one; null if there is none.
    candidate: Option<CandidateAnswer>,
}

/// A version of an agent.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentVersion)]
struct Version {
    /// Its number, from 1.
    version: u32,
    /// SHA-256 of its module.
    code_hash: String,
    /// Bytes of its module.
    code_bytes: u64,
    /// When it was deployed.
    #[schema(value_type = String, format = "date-time")]
    deployed_at: Timestamp,
    /// The credential that deployed it.
    deployed_by: String,
    /// The key that signed the deployment; null if none did.
    signer: Option<String>,
    /// Whether it handles messages.
    is_current: bool,
}

/// A version that is tried out. Counts are those since the beginning of the trial.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentCandidateFigures)]
struct CandidateAnswer {
    /// Messages that it handled.
    messages_handled: u64,
    /// Calls of it that failed.
    messages_failed: u64,
    /// Messages that it handled in another way than the current version, if it gets copies.
    differing: u64,
    /// Milliseconds that 99 of 100 of its calls stay below.
    p99_ms: f64,
}

impl Details {
    /// The agent's present details, for an administrator of its organization or for another reader.
    pub(super) fn of(host: &Host, agent: &Agent, is_administrator: bool) -> Self {
        let record = agent.record();
        let version = |version: &VersionRecord| Version {
            version: version.version,
            code_hash: version.code_hash.to_string(),
            code_bytes: version.code_bytes,
            deployed_at: version.deployed_at,
            deployed_by: version.deployed_by.clone(),
            signer: version.signer.clone(),
            is_current: version.version == record.current,
        };
        let candidate = agent.candidate_figures().map(|figures| CandidateAnswer {
            messages_handled: figures.handled,
            messages_failed: figures.failed,
            differing: figures.differing,
            p99_ms: millis(figures.p99),
        });
        Self {
            agent: AgentAnswer::with(host, agent, &record),
            manifest: shown(&agent.manifest(), is_administrator),
            versions: record.versions.iter().map(version).collect(),
            candidate,
        }
    }
}

/// The manifest as a reader may see it. Values of the environment may be secrets.
fn shown(manifest: &Manifest, is_administrator: bool) -> Manifest {
    let mut manifest = manifest.masked();
    if !is_administrator {
        manifest.environment.values_mut().for_each(|value| HIDDEN.clone_into(value));
    }
    manifest
}

/// Bytes of a content that a page of several messages shows whole.
const CONTENT_BYTES_SHOWN: usize = 64 << 10;

/// The content; its beginning as a text if it is long.
pub(super) fn shortened(content: &Content) -> Content {
    let text = content.as_str();
    if text.len() <= CONTENT_BYTES_SHOWN {
        return content.clone();
    }
    let beginning = &text[..text.floor_char_boundary(CONTENT_BYTES_SHOWN)];
    Content::of(&format!("{beginning}…")).unwrap_or_else(|_| Content::null())
}

/// A message as one of its two sides sees it.
#[derive(Debug, Clone, Serialize, ToSchema)]
#[schema(as = AgentMessage)]
pub(super) struct MessageAnswer {
    /// Its id.
    #[schema(value_type = String, format = "uuid")]
    message_id: MessageId,
    /// The conversation.
    #[schema(value_type = String)]
    conversation_id: ConversationId,
    /// Its purpose.
    performative: Performative,
    /// Who sent it: an agent's name, `client:NAME`, `tool:NAME` or `router`.
    sender: String,
    /// Who got it.
    receiver: String,
    /// The text that an answer must name in `in_reply_to`.
    reply_with: Option<String>,
    /// The message that it answers.
    in_reply_to: Option<String>,
    /// When the router took it.
    #[schema(value_type = String, format = "date-time")]
    created_at: Timestamp,
    /// Any JSON value.
    #[schema(value_type = serde_json::Value)]
    content: Content,
}

impl MessageAnswer {
    pub(super) fn of(host: &Host, message: &Message) -> Self {
        let registry = host.agents();
        Self {
            message_id: message.id,
            conversation_id: message.conversation_id.clone(),
            performative: message.performative,
            sender: registry.party_name(&message.sender),
            receiver: registry.party_name(&message.receiver),
            reply_with: message.reply_with.clone(),
            in_reply_to: message.in_reply_to.clone(),
            created_at: message.created_at,
            content: message.content.clone(),
        }
    }
}

impl MessageAnswer {
    /// Whether it says that the agent has not done the request.
    pub(super) const fn is_no(&self) -> bool {
        matches!(
            self.performative,
            Performative::Failure | Performative::Refuse | Performative::NotUnderstood
        )
    }

    /// Bytes of its content.
    pub(super) fn content_bytes(&self) -> usize {
        self.content.as_str().len()
    }
}

/// A message at its receiver, and its outcome there.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentMessageHop)]
pub(super) struct HopAnswer {
    /// The message.
    #[schema(value_type = String, format = "uuid")]
    message_id: MessageId,
    /// The conversation.
    #[schema(value_type = String)]
    conversation_id: ConversationId,
    /// The message's purpose.
    performative: Performative,
    /// Who sent it: an agent's name, `client:NAME`, `tool:NAME` or `router`.
    sender: String,
    /// Who got it.
    receiver: String,
    /// Which messages came first.
    priority: MessagePriority,
    /// The guarantee for its delivery.
    delivery: Delivery,
    /// The message that it answers.
    in_reply_to: Option<String>,
    /// The message that its sender was handling; null if a client sent it.
    #[schema(value_type = Option<String>, format = "uuid")]
    cause: Option<MessageId>,
    /// The time of the outcome.
    #[schema(value_type = String, format = "date-time")]
    at: Timestamp,
    /// Milliseconds in the mailbox.
    queued_ms: f64,
    /// Milliseconds of the call.
    handled_ms: f64,
    /// Gas of the call.
    gas_used: u64,
    /// `handled`, `failed`, `dead`, or `answered` if a client got it.
    outcome: &'static str,
    /// Why it was not handled; null if it was. In a cascade, also the reason that a `failure` reports.
    reason: Option<FailureReason>,
    /// The reason as a text for people.
    problem: Option<String>,
    /// Its content; the beginning as a text if it is long.
    #[schema(value_type = serde_json::Value)]
    content: Content,
}

impl HopAnswer {
    pub(super) fn of(host: &Host, hop: &Hop) -> Self {
        let (message, registry) = (&hop.message, host.agents());
        let receiver = hop.receiver_name.as_ref().map(ToString::to_string);
        let outcome = match &hop.outcome {
            Outcome::Handled => "handled",
            Outcome::Failed(..) => "failed",
            Outcome::Dead(..) => "dead",
            Outcome::Answered => "answered",
        };
        let failure = hop.outcome.failure();
        Self {
            message_id: message.id,
            conversation_id: message.conversation_id.clone(),
            performative: message.performative,
            sender: registry.party_name(&message.sender),
            receiver: receiver.unwrap_or_else(|| registry.party_name(&message.receiver)),
            priority: message.priority,
            delivery: message.delivery,
            in_reply_to: message.in_reply_to.clone(),
            cause: message.cause,
            at: hop.at,
            queued_ms: millis(hop.queued),
            handled_ms: millis(hop.handled),
            gas_used: hop.gas_used,
            outcome,
            reason: failure.map(|(reason, _)| reason),
            problem: failure.map(|(_, problem)| problem.to_owned()),
            content: message.content.clone(),
        }
    }

    /// A step of a cascade. A message that reports a failure has that failure's reason.
    pub(super) fn of_failure(host: &Host, hop: &Hop) -> Self {
        let (reason, problem) = hop.failure().unzip();
        Self { reason, problem, ..Self::of(host, hop) }
    }

    /// Several of them.
    pub(super) fn all(host: &Host, hops: &[Hop]) -> Vec<Self> {
        hops.iter().map(|hop| Self::of(host, hop)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_administrators_see_the_values_of_an_environment() {
        let environment = [("KEY".to_owned(), "secret".to_owned())].into();
        let manifest = Manifest { environment, ..Manifest::default() };
        assert_eq!(shown(&manifest, true), manifest);
        assert_eq!(shown(&manifest, false).environment["KEY"], HIDDEN);
    }
}
