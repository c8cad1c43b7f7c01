//! The sections that `explain` shows for an event about agents: the message's outcome, and the agent's
//! current state.
//!
//! Each section is looked up at the time of the request. If this process does not know an outcome, the
//! section says so instead of guessing.

use bowline_event_log::explain::{ExplainedEvent, LifecycleStep, LifecycleStepSource};
use bowline_runtime::{async_trait, compute};
use bowline_store::{StoreError, StoredEvent};
use bowline_types::AgentId;
use serde::Deserialize;

use crate::model::{AgentState, MessageId};
use crate::notices::AGENTS;
use crate::services::AgentServices;
use crate::traces::{HopOutcome, MessageHop};

/// The entity type of events that concern all agents on a node.
const NODE_ENTITY_TYPE: &str = "node";

/// Provides the sections of an `explain` report for events about this node's agents.
#[derive(Debug)]
pub(crate) struct AgentExplainSections(pub(crate) AgentServices);

/// The message ID in the payload of a message event.
#[derive(Debug, Deserialize)]
struct MessageReference {
    message_id: MessageId,
}

#[async_trait]
impl LifecycleStepSource for AgentExplainSections {
    async fn lifecycle_steps(&self, subject: &ExplainedEvent) -> Result<Vec<LifecycleStep>, StoreError> {
        let event = &subject.event;
        if event.envelope.stream.store_id != AGENTS {
            return Ok(Vec::new());
        }
        if let Ok(MessageReference { message_id }) = serde_json::from_str(event.envelope.payload.text()) {
            return self.message_sections(event, message_id).await;
        }
        if event.envelope.entity_type == NODE_ENTITY_TYPE {
            return Ok(vec![self.node_status_section()]);
        }
        Ok(event
            .envelope
            .entity_id
            .parse()
            .ok()
            .map(|id| self.agent_status_section(id))
            .into_iter()
            .collect())
    }
}

impl AgentExplainSections {
    /// The message's outcome at each of its receivers.
    async fn message_sections(
        &self,
        event: &StoredEvent,
        id: MessageId,
    ) -> Result<Vec<LifecycleStep>, StoreError> {
        let traces = self.0.traces().clone();
        let tenant_id = event.envelope.stream.tenant_id;
        let hops = compute(move || traces.message_chain(Some(tenant_id), id)).await;
        let hops = hops.map_err(|error| StoreError::Internal(error.to_string()))?;
        let steps: Vec<LifecycleStep> =
            hops.iter().filter(|hop| hop.message.id == id).map(|hop| self.hop_section(hop)).collect();
        if steps.is_empty() {
            let description = "this process has no record of the message's outcome";
            return Ok(vec![LifecycleStep::pending("handled", description).with_detail("message_id", &id)]);
        }
        Ok(steps)
    }

    fn hop_section(&self, hop: &MessageHop) -> LifecycleStep {
        const NAME: &str = "handled";
        let receiver = self.0.agents().party_name(&hop.message.receiver);
        let step = match &hop.outcome {
            HopOutcome::Handled => LifecycleStep::done(
                NAME,
                Some(hop.at),
                format!("`{receiver}` handled it in {} ms", hop.handled.as_millis()),
            ),
            HopOutcome::Answered => {
                LifecycleStep::done(NAME, Some(hop.at), format!("{receiver} received it as a reply"))
            }
            HopOutcome::Failed(_, problem) => LifecycleStep::failed(
                NAME,
                Some(hop.at),
                format!("`{receiver}` failed to handle it: {problem}"),
            ),
            HopOutcome::Dead(_, problem) => {
                LifecycleStep::failed(NAME, Some(hop.at), format!("`{receiver}` never handled it: {problem}"))
            }
        };
        step.with_detail("message_id", &hop.message.id)
            .with_detail("conversation_id", &hop.message.conversation_id)
    }

    /// Reports whether an emergency stop or the circuit breaker is currently blocking messages.
    fn node_status_section(&self) -> LifecycleStep {
        const NAME: &str = "node_now";
        let metrics = self.0.metrics();
        let percent = metrics.breaker.admitted_percent;
        let step = match (metrics.is_stopped, percent) {
            (true, _) => LifecycleStep::failed(NAME, None, "all agents on this node are stopped"),
            (false, 100) => LifecycleStep::done(NAME, None, "the agents on this node are handling messages"),
            (false, _) => {
                let description = format!("this node's circuit breaker admits {percent}% of messages");
                LifecycleStep::pending(NAME, description)
            }
        };
        step.with_detail("node", self.0.config().node.as_str())
            .with_detail("admitted_percent", u32::from(percent))
    }

    /// Reports the current state of the agent that an event refers to.
    fn agent_status_section(&self, id: AgentId) -> LifecycleStep {
        const NAME: &str = "agent_now";
        let Some(agent) = self.0.agents().get(id) else {
            return LifecycleStep::done(NAME, None, "the agent is no longer on this node")
                .with_detail("agent_id", &id);
        };
        let record = agent.record();
        let state = agent.state();
        let description =
            format!("agent `{}` is {}, with version {}", record.name, state.as_str(), record.current);
        let step = match state {
            AgentState::Failed => LifecycleStep::failed(NAME, None, description),
            AgentState::Loaded
            | AgentState::Running
            | AgentState::Draining
            | AgentState::Suspended
            | AgentState::Stopped => LifecycleStep::done(NAME, None, description),
        };
        step.with_detail("agent_id", &id)
            .with_detail("state", state.as_str())
            .with_detail("version", record.current)
    }
}
