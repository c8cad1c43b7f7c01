//! Exports, imports and saves the state of an agent's instance.
//!
//! A failed export is an error, never an empty state. Where a loss cannot be avoided or an operator has allowed it, the
//! agent's log, the node's log and the event `agent.state_lost` report it.

use std::sync::Arc;

use bowline_runtime::compute;
use serde_json::json;
use tokio::sync::oneshot;

use super::commands::InstanceCommand;
use super::effects::OutgoingEffects;
use super::execution::ExecutionState;
use super::supervision::CrashCause;
use super::worker::AgentWorker;
use super::{Agent, AgentHostHandle, CompiledAgentVersion, HostError};
use crate::model::LogLevel;
use crate::rare_events;
use crate::sandbox::{AgentKeys, CallReport, ResidentInstance};
use crate::store::{StoreChange, StoreFault, TimerRecord};

impl AgentHostHandle {
    /// Whether removing the agent would delete state, keys, or timers other than those set by `agent_init`.
    pub(crate) async fn holds_data(&self, agent: &Arc<Agent>) -> Result<bool, HostError> {
        let (done, exported) = oneshot::channel();
        agent.update_schedule(|schedule| schedule.push_command(InstanceCommand::Checkpoint { done }));
        if exported.await.map_err(|_| StoreFault::Closed)?.is_err()
            || agent
                .schedule()
                .timers()
                .values()
                .any(|timer| matches!(timer.slot, None | Some(TimerRecord::UNKNOWN_SLOT)))
        {
            return Ok(true);
        }
        // Writes complete in order, so an empty write waits for the agent's pending writes.
        self.store().write(Vec::new()).await?;
        let store = self.store().clone();
        let id = agent.id();
        let read = move || {
            Ok(store.state(id)?.is_some_and(|state| !state.is_empty()) || !store.keys(id)?.is_empty())
        };
        compute(read).await.map_err(|error| HostError::Failed(error.to_string()))?
    }
}

impl AgentWorker {
    /// Saves the instance's state without unloading the instance.
    pub(super) fn checkpoint(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
    ) -> Result<(), String> {
        if let Some(state) = self.export_state(agent, execution)? {
            self.save_state(agent, execution, state);
        }
        Ok(())
    }

    pub(super) fn save_state(&self, agent: &Arc<Agent>, execution: &mut ExecutionState, state: Vec<u8>) {
        execution.has_state = true;
        rare_events::state_exported(state.len());
        let kept = vec![StoreChange::State { agent: agent.id(), state: Some(state) }];
        self.commit_and_release(
            agent,
            &agent.synthetic_cause(&json!({ "event": "export" })),
            kept,
            OutgoingEffects::default(),
        );
        execution.has_run = false;
        self.set_unsaved_state(agent, false);
    }

    /// Records that a crash would now lose state. Call it before the effects of a successful call are committed.
    pub(super) fn note_unsaved_state(&self, agent: &Agent, execution: &mut ExecutionState) {
        let exports_state =
            || agent.current().module.as_ref().is_some_and(|module| module.exports("export_state"));
        if !std::mem::replace(&mut execution.has_run, true) && exports_state() {
            self.set_unsaved_state(agent, true);
        }
    }

    pub(super) fn set_unsaved_state(&self, agent: &Agent, is_unsaved: bool) {
        if agent.record_mut().has_unsaved_state != is_unsaved {
            self.host().write_record(
                agent,
                Vec::new(),
                |record| record.has_unsaved_state = is_unsaved,
                |_| {},
            );
        }
    }

    /// Discards the state of an instance that has crashed, and reports that if it had any.
    pub(super) fn lose_state(&self, agent: &Agent, execution: &mut ExecutionState, problem: &str) {
        let has_saved_state = execution.has_state && execution.resident.is_some();
        if has_saved_state || agent.record_mut().has_unsaved_state {
            self.report_state_loss(agent, problem);
        }
        self.delete_saved_state(agent, execution);
    }

    /// Exports the instance's state, if it has one. An export that breaks the instance counts as a crash.
    pub(super) fn export_state(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
    ) -> Result<Option<Vec<u8>>, String> {
        let Some(resident) = &mut execution.resident else { return Ok(None) };
        let problem = match resident.export_state() {
            Ok(state) => return Ok(state),
            Err(failure) => format!("export_state of version {} failed: {failure}", execution.version),
        };
        if !resident.is_broken() {
            self.log_to_agent(agent, LogLevel::Error, problem.clone());
            return Err(problem);
        }
        // Discard any older saved state, which would not reflect the messages handled since.
        self.delete_saved_state(agent, execution);
        self.report_state_loss(agent, &problem);
        self.handle_crash(agent, execution, &problem, CrashCause::Agent);
        Err(format!("{problem}; the instance's memory is lost"))
    }

    /// Returns the state that the next version must import.
    pub(super) fn state_for_next_version(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        next: &CompiledAgentVersion,
    ) -> Result<Option<Vec<u8>>, String> {
        if let Some(problem) = agent.candidate_problem() {
            return Err(problem);
        }
        if execution.resident.is_none() && execution.has_state {
            return self.host().store().state(agent.id()).map_err(|fault| fault.to_string());
        }
        match (self.export_state(agent, execution)?, execution.canary_of(next.version)) {
            // The current version exports no state, so the canary's state is used.
            (None, Some(canary)) => export_canary(canary),
            (state, _) => Ok(state),
        }
    }

    /// Creates an instance and imports `state` into it.
    pub(super) fn instantiate_with_state(
        &self,
        agent: &Agent,
        revision: &CompiledAgentVersion,
        keys: &mut AgentKeys,
        state: &[u8],
    ) -> Result<(CallReport, ResidentInstance), String> {
        let version = revision.version;
        if !state.is_empty() && !revision.module.exports("import_state") {
            return Err(format!("the agent has a state, but version {version} has no import_state"));
        }
        self.instantiate(agent, revision, keys, Some(state))
            .map_err(|problem| format!("version {version} does not start with the agent's state: {problem}"))
    }

    pub(super) fn report_state_loss(&self, agent: &Agent, problem: &str) {
        let host = self.host();
        let agent_id = agent.id().to_string();
        let name = agent.name();
        tracing::error!(component = "agents", agent_id, %name, problem, "Agent state lost");
        self.log_to_agent(agent, LogLevel::Error, format!("the agent's state is lost: {problem}"));
        let payload = json!({ "name": name, "problem": problem });
        let notice = host.notices().notice(
            agent.tenant_id(),
            "agent.state_lost",
            "agent",
            &agent_id,
            payload,
            host.clock().now(),
        );
        host.store().commit(vec![notice], |_| {});
        self.set_unsaved_state(agent, false);
    }
}

pub(super) fn export_canary(canary: &mut ResidentInstance) -> Result<Option<Vec<u8>>, String> {
    canary.export_state().map_err(|failure| format!("export_state of the canary failed: {failure}"))
}
