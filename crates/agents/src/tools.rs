//! Calls tools for agents: each call is made once, and its answer comes to the agent as a message.
//!
//! A call runs outside of the agents' threads, within a limit for each agent and for the node. The agent always gets
//! the outcome, even if it is unknown: then the tool may have done its work, and the agent decides what follows. This
//! file refuses to repeat a call. If a durable message caused the call, all of this holds even if the process is
//! killed.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bowline_deliveries::{ToolClient, ToolError, ToolOutcome, ToolRequest};
use bowline_types::AgentId;
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::Config;
use crate::host::{Agent, WeakHost};
use crate::model::{
    Content, Draft, FailureReason, Manifest, ManifestError, Message, MessageId, Party, Performative,
    SendError, ToolAccess, ToolKind,
};
use crate::router::Origin;
use crate::sandbox::ToolCall;
use crate::store::{Change, ToolCallRecord};

/// The setting that lets tools have private addresses.
const SETTING: &str = "agents.tools_allow";

/// Calls of this node at a time.
const CALLS_MAX: usize = 100;

/// Calls of one agent at a time.
const AGENT_CALLS_MAX: usize = 10;

/// Milliseconds that a manifest may give a tool.
const TIMEOUT_MS_MAX: u64 = 300_000;

/// The longest time that an answer waits for a slot in the agent's mailbox.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(60);

/// Time between two attempts to deliver an answer to its agent.
const ANSWER_PAUSE: Duration = Duration::from_millis(250);

/// Calls tools for agents; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Tools(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    host: WeakHost,
    client: ToolClient,
    /// Agents run on threads outside of the runtime.
    runtime: Handle,
    counts: Arc<Mutex<ToolCallCounts>>,
    calls: TaskTracker,
    stop: CancellationToken,
}

/// The content of a message about a call without a result.
#[derive(Serialize)]
struct ToldFailure<'e> {
    reason: FailureReason,
    problem: &'e str,
    /// The tool may have done its work.
    is_outcome_unknown: bool,
}

/// A call under way: its agent, the message that the agent was handling, and its id.
struct PendingToolCall {
    agent: Arc<Agent>,
    cause: Arc<Message>,
    id: String,
    tool: String,
}

impl Tools {
    /// Callers MUST call this within the runtime, which runs the tools' calls.
    ///
    /// # Errors
    /// A setting that can't be read, for people.
    pub(crate) fn new(host: WeakHost, config: &Config) -> Result<Self, String> {
        let client = ToolClient::new(&config.tools_allow, SETTING);
        let client = client.map_err(|problem| format!("{SETTING}: {problem}"))?;
        let runtime = Handle::try_current().map_err(|error| error.to_string())?;
        let (counts, calls, stop) = (Arc::default(), TaskTracker::new(), CancellationToken::new());
        Ok(Self(Arc::new(Inner { host, client, runtime, counts, calls, stop })))
    }

    /// The problems of the tools that a manifest names.
    pub(crate) fn problems(&self, manifest: &Manifest) -> Vec<ManifestError> {
        let problem = |(name, access): (&String, &ToolAccess)| {
            let problem = match self.0.client.check(&access.url) {
                Err(problem) => problem,
                Ok(()) if !(1..=TIMEOUT_MS_MAX).contains(&access.timeout_ms) => {
                    "timeout_ms: take 1 to 300,000".to_owned()
                }
                Ok(()) => return None,
            };
            Some(ManifestError { field: "tools", problem: format!("{name}: {problem}") })
        };
        manifest.tools.iter().filter_map(problem).collect()
    }

    /// Calls a tool for an agent that asked for it while it handled `cause`. Returns at once.
    pub(crate) fn call(&self, agent: &Arc<Agent>, cause: &Arc<Message>, call: ToolCall) {
        let permit = ToolCallCounts::admit(&self.0.counts, agent.id());
        let access = agent.manifest().tools.get(&call.tool).cloned();
        let ToolCall { id, tool, arguments } = call;
        let asked = PendingToolCall { agent: Arc::clone(agent), cause: Arc::clone(cause), id, tool };
        let tools = self.clone();
        let work = async move {
            let result = match (access, permit) {
                (None, _) => Err(not_called("the agent's manifest has no such tool")),
                (_, Err(problem)) => Err(not_called(problem)),
                (Some(access), Ok(_permit)) => Box::pin(tools.ask(access, &asked, &arguments)).await,
            };
            tools.answer(asked, result).await;
        };
        self.0.calls.spawn_on(work, &self.0.runtime);
    }

    /// Tells an agent that the process ended before the tool answered. Returns at once.
    pub(crate) fn interrupted(&self, agent: Arc<Agent>, call: ToolCallRecord) {
        let ToolCallRecord { id, tool, cause, .. } = call;
        let problem = "the node ended before the tool answered".to_owned();
        let (tools, unknown) = (self.clone(), ToolError { outcome: ToolOutcome::Unknown, problem });
        let work =
            async move { tools.answer(PendingToolCall { agent, cause, id, tool }, Err(unknown)).await };
        self.0.calls.spawn_on(work, &self.0.runtime);
    }

    /// Ends the calls under way, and waits until their agents have been told.
    pub(crate) async fn close(&self) {
        self.0.stop.cancel();
        self.0.calls.close();
        self.0.calls.wait().await;
    }

    async fn ask(
        &self,
        access: ToolAccess,
        asked: &PendingToolCall,
        arguments: &Content,
    ) -> Result<Box<RawValue>, ToolError> {
        if self.0.stop.is_cancelled() {
            let problem = "the node stops".to_owned();
            return Err(ToolError { outcome: ToolOutcome::Unreachable, problem });
        }
        let mcp_tool = match access.kind {
            ToolKind::Http => None,
            ToolKind::Mcp => Some(access.tool.unwrap_or_else(|| asked.tool.clone())),
        };
        let request = ToolRequest {
            url: access.url,
            mcp_tool,
            arguments: arguments.as_str().to_owned(),
            call_id: asked.id.clone(),
            time_max: Duration::from_millis(access.timeout_ms.min(TIMEOUT_MS_MAX)),
        };
        tokio::select! {
            result = self.0.client.call(request) => result,
            () = self.0.stop.cancelled() => {
                let problem = "the node stopped before the tool answered".to_owned();
                Err(ToolError { outcome: ToolOutcome::Unknown, problem })
            }
        }
    }

    /// Delivers an answer to its agent. If the mailbox is full, it tries again a little later.
    async fn answer(&self, asked: PendingToolCall, result: Result<Box<RawValue>, ToolError>) {
        let draft = drafted(&asked, &result);
        let until = Instant::now() + ANSWER_TIME_MAX;
        loop {
            let Err(error) = self.send(&asked, draft.clone()).await else { return };
            let may_pass = matches!(
                error.reason,
                FailureReason::QueueFull | FailureReason::Unavailable | FailureReason::CircuitBreakerOpen
            );
            if !may_pass || Instant::now() >= until || self.0.stop.is_cancelled() {
                let (agent_id, tool, call_id) = (asked.agent.id(), &asked.tool, &asked.id);
                tracing::warn!(
                    component = "agents", %agent_id, tool, call_id, problem = %error,
                    "The answer of a tool does not reach its agent"
                );
                return;
            }
            tokio::select! { () = tokio::time::sleep(ANSWER_PAUSE) => {}, () = self.0.stop.cancelled() => {} }
        }
    }

    async fn send(&self, asked: &PendingToolCall, draft: Draft) -> Result<(), SendError> {
        let gone = || SendError::new(FailureReason::Unavailable, "the node stops");
        let host = self.0.host.upgrade().ok_or_else(gone)?;
        let origin = Origin {
            tenant_id: asked.agent.tenant_id(),
            sender: Party::Tool(asked.tool.as_str().into()),
            cause: Some(Arc::clone(&asked.cause)),
        };
        // This does not go through `intake`, so an answer arrives even while the node refuses clients' messages.
        let routed = host.router().route(&origin, draft)?;
        let durable =
            routed.iter().map(|routed| &routed.message).filter(|message| message.delivery.is_durable());
        let mut changes: Vec<_> = durable.map(|message| Change::Message(Arc::clone(message))).collect();
        if asked.cause.delivery.is_durable() {
            changes.push(Change::ToolCallGone { agent: asked.agent.id(), id: asked.id.clone() });
        }
        if !changes.is_empty() {
            let written = host.store().write(changes).await;
            written.map_err(|fault| SendError::new(FailureReason::Unavailable, fault.to_string()))?;
        }
        host.router().release(routed);
        Ok(())
    }
}

fn not_called(problem: &str) -> ToolError {
    ToolError { outcome: ToolOutcome::NotCalled, problem: problem.to_owned() }
}

/// The message to the agent. The answer has the same delivery guarantee as the message that caused the call.
fn drafted(asked: &PendingToolCall, result: &Result<Box<RawValue>, ToolError>) -> Draft {
    let (performative, content) = match result {
        Ok(value) => (Performative::Inform, Content::of(value)),
        Err(error) => {
            let told = ToldFailure {
                reason: reason(error.outcome),
                problem: &error.problem,
                is_outcome_unknown: error.outcome == ToolOutcome::Unknown,
            };
            (Performative::Failure, Content::of(&told))
        }
    };
    let content = content.unwrap_or_else(|_| Content::null());
    Draft {
        message_id: Some(MessageId::random()),
        in_reply_to: Some(asked.id.clone()),
        conversation_id: Some(asked.cause.conversation_id.clone()),
        delivery: asked.cause.delivery,
        priority: asked.cause.priority,
        ..Draft::to(asked.agent.id().to_string(), performative, content)
    }
}

const fn reason(outcome: ToolOutcome) -> FailureReason {
    match outcome {
        ToolOutcome::NotCalled => FailureReason::NotAllowed,
        ToolOutcome::Unreachable => FailureReason::Unavailable,
        ToolOutcome::Failed => FailureReason::HandlerFailed,
        ToolOutcome::Unknown => FailureReason::Timeout,
    }
}

/// Calls under way.
#[derive(Debug, Default)]
struct ToolCallCounts {
    all: usize,
    by_agent: HashMap<AgentId, usize>,
}

/// The room for one call. Dropping it gives the room back.
#[derive(Debug)]
struct ToolCallPermit {
    counts: Arc<Mutex<ToolCallCounts>>,
    agent: AgentId,
}

impl ToolCallCounts {
    fn admit(counts: &Arc<Mutex<Self>>, agent: AgentId) -> Result<ToolCallPermit, &'static str> {
        let mut calls = counts.lock().unwrap_or_else(PoisonError::into_inner);
        if calls.all >= CALLS_MAX {
            return Err("the agents of this node have 100 calls of tools under way, and may have no more");
        }
        let own = calls.by_agent.entry(agent).or_default();
        if *own >= AGENT_CALLS_MAX {
            return Err("the agent has 10 calls of tools under way, and may have no more");
        }
        *own += 1;
        calls.all += 1;
        Ok(ToolCallPermit { counts: Arc::clone(counts), agent })
    }
}

impl Drop for ToolCallPermit {
    fn drop(&mut self) {
        let mut calls = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        calls.all -= 1;
        if let Some(own) = calls.by_agent.get_mut(&self.agent) {
            *own -= 1;
            if *own == 0 {
                calls.by_agent.remove(&self.agent);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_agent_takes_all_calls_and_each_permit_comes_back() {
        let counts = Arc::default();
        let busy = AgentId::random();
        let own: Vec<_> =
            (0..AGENT_CALLS_MAX).map(|_| ToolCallCounts::admit(&counts, busy).unwrap()).collect();
        assert!(ToolCallCounts::admit(&counts, busy).unwrap_err().contains("the agent has 10"));
        let others: Vec<_> = (AGENT_CALLS_MAX..CALLS_MAX)
            .map(|_| ToolCallCounts::admit(&counts, AgentId::random()).unwrap())
            .collect();
        assert!(ToolCallCounts::admit(&counts, AgentId::random()).unwrap_err().contains("100"));
        drop((own, others));
        let left = counts.lock().unwrap();
        assert_eq!((left.all, left.by_agent.len()), (0, 0));
    }
}
