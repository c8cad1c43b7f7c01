//! Reports to other subsystems whether an agent's calls may be sent, and what unfinished work agents have.
//!
//! A cluster member that cannot confirm that its replica is current reports every agent as stopped.

use bowline_causation::calls::{AgentDispatchState, HostedAgentDirectory, call_id};
use bowline_causation::names;
use bowline_causation::work::{StoryWorkItem, StoryWorkItemSource, WorkState};
use bowline_runtime::{async_trait, compute};
use bowline_store::StoreError;
use bowline_types::{AgentId, TenantId};
use bowline_ves::Envelope;

use crate::host::AgentHostHandle;
use crate::model::{Message, MessageParty};
use crate::store::UnfinishedWorkRecord;
use crate::tools::named::{caller_of, recorded_call};

pub(crate) struct HostStatus(pub(crate) AgentHostHandle);

#[async_trait]
impl HostedAgentDirectory for HostStatus {
    async fn dispatch_state(&self, tenant_id: TenantId, agent_id: AgentId) -> AgentDispatchState {
        let is_current = match self.0.store().cluster() {
            Some(cluster) => cluster.barrier().await.is_ok(),
            None => !self.0.store().is_replicated(),
        };
        if !is_current || self.0.agents().is_shutting_down() {
            return AgentDispatchState::Stopped;
        }
        match self.0.agents().get(agent_id).filter(|agent| agent.tenant_id() == tenant_id) {
            None => AgentDispatchState::Removed,
            Some(agent) if agent.removed.is_cancelled() => AgentDispatchState::Removed,
            Some(agent) if agent.is_halted() => AgentDispatchState::Stopped,
            Some(_) => AgentDispatchState::Active,
        }
    }
}

#[async_trait]
impl StoryWorkItemSource for HostStatus {
    fn concerns(&self, step: &Envelope) -> bool {
        step.stream.store_id == names::JOURNAL_STORE && step.event_type == names::MESSAGE_ISSUED
    }

    async fn work(&self, tenant_id: Option<TenantId>) -> Result<Vec<StoryWorkItem>, StoreError> {
        let host = self.0.clone();
        let is_wanted = move |work: &StoryWorkItem| {
            (tenant_id.is_none() || work.tenant_id == tenant_id)
                && (work.event.is_some() || work.state != WorkState::Running)
        };
        let read = compute(move || {
            host.store().unfinished(|record| Some(work_from_record(&host, record)).filter(is_wanted))
        });
        let read = read.await.map_err(|error| StoreError::Internal(error.to_string()))?;
        read.map_err(|fault| StoreError::Internal(fault.to_string()))
    }
}

fn work_from_record(host: &AgentHostHandle, record: UnfinishedWorkRecord) -> StoryWorkItem {
    match record {
        UnfinishedWorkRecord::Message(message) => work_from_message(&message),
        UnfinishedWorkRecord::ToolCall(call) => {
            let named = recorded_call(&call.cause).zip(host.agents().get(call.agent));
            let call_id = named.map(|((_, action), agent)| {
                call_id(agent.tenant_id(), &action, &caller_of(host.agents(), &agent), &call.id)
            });
            StoryWorkItem { kind: "tool_call", id: call.id, call_id, ..work_from_message(&call.cause) }
        }
        UnfinishedWorkRecord::DeadLetter(letter) => {
            let Message { id, tenant_id, receiver, .. } = &*letter.message;
            // A dead letter addressed to a client reports a failed run, which cannot be retried.
            let verb = if matches!(receiver, MessageParty::Client(_)) { "delete" } else { "retry" };
            let fix = format!("bowline agent dead-letters {verb} {id} --organization {tenant_id}");
            let state = WorkState::Failed { message: format!("{:.1000}", letter.problem), fix };
            StoryWorkItem {
                list_position: (letter.dead_lettered_at, id.uuid()),
                state,
                ..work_from_message(&letter.message)
            }
        }
    }
}

fn work_from_message(message: &Message) -> StoryWorkItem {
    StoryWorkItem {
        kind: "agent_message",
        id: message.id.to_string(),
        list_position: (message.created_at, message.id.uuid()),
        tenant_id: Some(message.tenant_id),
        event: message.causal_root().map(|first| (first.stream(), first.event_id)),
        call_id: None,
        state: WorkState::Running,
    }
}
