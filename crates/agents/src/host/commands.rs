//! The commands of operators and of the host to an agent's instance: leave the memory, or make room for another
//! version.
//!
//! A thread carries a command out between two messages, so no command meets a call under way, and messages wait
//! meanwhile. A new version that does not start leaves the former one in its place.

use std::sync::Arc;

use serde_json::json;
use tokio::sync::oneshot;

use super::Host;
use super::agent::Agent;
use super::effects::Outgoing;
use super::error::HostError;
use super::execution::ExecutionState;
use super::revision::{Current, Revision};
use super::turn::Worker;
use crate::metrics::rare_events;
use crate::model::AgentState;
use crate::sandbox::{Event, LogLevel, Resident};
use crate::store::{Change, StoreFault};

/// Why an instance leaves the memory. The reason decides whether its state is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UnloadReason {
    /// It has nothing to do, and comes back as it was. It stays if its module does not export its state.
    Idle,
    /// The process ends.
    Ending,
    /// An operator stops the agent, which may come back.
    Stopped,
    /// The agent is to begin anew, or is removed: its state is of no more use.
    Anew,
}

/// A command for the next thread that takes the agent.
#[derive(Debug)]
pub(super) enum InstanceCommand {
    Unload { reason: UnloadReason, done: Option<oneshot::Sender<()>> },
    Checkpoint { done: oneshot::Sender<()> },
    Install { revision: Revision, carries_state: bool, done: oneshot::Sender<Result<(), HostError>> },
}

impl Agent {
    /// Lets another version run from the next call on. It gets the state of the former one if both support that.
    /// Messages wait meanwhile. A stopped agent starts the version when it is resumed; an agent in quarantine leaves
    /// it.
    ///
    /// # Errors
    /// The version does not start, and the former one stays; or the disk can't be written.
    pub(crate) async fn install(
        self: &Arc<Self>,
        host: &Host,
        revision: Revision,
        carries_state: bool,
    ) -> Result<(), HostError> {
        host.check_disk()?;
        let (done, told) = oneshot::channel();
        self.adjust(|schedule| schedule.command(InstanceCommand::Install { revision, carries_state, done }));
        told.await.unwrap_or(Err(StoreFault::Closed.into()))
    }
}

impl Worker {
    /// Carries out a command, and answers its caller, who may be gone.
    pub(super) fn carry_out(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        command: InstanceCommand,
    ) {
        match command {
            InstanceCommand::Unload { reason, done } => {
                self.unload(agent, execution, reason);
                if let Some(done) = done {
                    let _ = done.send(());
                }
            }
            InstanceCommand::Checkpoint { done } => {
                self.checkpoint(agent, execution);
                let _ = done.send(());
            }
            InstanceCommand::Install { revision, carries_state, done } => {
                match self.install(agent, execution, revision, carries_state) {
                    Ok(()) => self.host().save_state(agent, None, None, move |is_written| {
                        let _ = done.send(if is_written { Ok(()) } else { Err(StoreFault::Closed.into()) });
                    }),
                    Err(error) => {
                        let _ = done.send(Err(error));
                    }
                }
            }
        }
    }

    /// Takes the instance out of the memory.
    fn unload(&self, agent: &Arc<Agent>, execution: &mut ExecutionState, reason: UnloadReason) {
        if reason == UnloadReason::Anew {
            self.forget_state(agent, execution);
        }
        // An agent with messages would come back at once.
        if execution.resident.is_none() || (reason == UnloadReason::Idle && agent.schedule().has_messages()) {
            return;
        }
        let state = if reason == UnloadReason::Anew { None } else { self.export(agent, execution) };
        let is_broken = execution.resident.as_ref().is_none_or(Resident::is_broken);
        if reason == UnloadReason::Idle && state.is_none() && !is_broken {
            return;
        }
        if is_broken {
            // An older state would lack the messages that the agent has handled since.
            self.forget_state(agent, execution);
        }
        let says_goodbye = match reason {
            UnloadReason::Idle => false,
            UnloadReason::Ending => state.is_none(),
            UnloadReason::Stopped | UnloadReason::Anew => true,
        };
        // During an emergency stop, no agent is called.
        if says_goodbye && !is_broken && !self.host().node().gate.is_stopped() {
            self.say_goodbye(agent, execution);
        }
        self.vacate(agent, execution);
        if let Some(state) = state {
            self.keep_state(agent, execution, state);
        }
        self.drop_keys(agent, execution);
        agent.current().module = None;
    }

    /// Saves the instance's state and keeps the instance.
    fn checkpoint(&self, agent: &Arc<Agent>, execution: &mut ExecutionState) {
        if let Some(state) = self.export(agent, execution) {
            self.keep_state(agent, execution, state);
        } else if execution.resident.as_ref().is_some_and(Resident::is_broken) {
            self.forget_state(agent, execution);
            self.crashed(agent, execution, "export_state trapped during a backup");
        }
    }

    fn keep_state(&self, agent: &Arc<Agent>, execution: &mut ExecutionState, state: Vec<u8>) {
        execution.has_state = true;
        rare_events::state_exported(state.len());
        let kept = vec![Change::State { agent: agent.id(), state: Some(state) }];
        self.hand_on(agent, &agent.occasion(&json!({ "event": "export" })), kept, Outgoing::default());
    }

    /// The instance's state, if its module exports one.
    fn export(&self, agent: &Agent, execution: &mut ExecutionState) -> Option<Vec<u8>> {
        let exported = execution.resident.as_mut()?.export_state();
        exported.unwrap_or_else(|failure| {
            let problem = format!("the agent's state is lost: {failure}");
            agent.logs().tell(LogLevel::Error, problem, self.host().clock().now());
            None
        })
    }

    fn say_goodbye(&self, agent: &Arc<Agent>, execution: &mut ExecutionState) {
        let report = execution.call(Event::Shutdown);
        self.count(agent, execution, &report, None);
        if let Err(failure) = &report.result {
            let problem = format!("the agent's end failed: {failure}");
            agent.logs().tell(LogLevel::Warn, problem, self.host().clock().now());
        }
        if !report.effects.is_empty() {
            self.apply(agent, &agent.occasion(&json!({ "event": "shutdown" })), report.effects, Vec::new());
        }
    }

    /// Replaces the version that runs.
    fn install(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        revision: Revision,
        carries_state: bool,
    ) -> Result<(), HostError> {
        let state = agent.schedule().state;
        if self.host().node().gate.is_stopped() {
            return Err(HostError::State { from: AgentState::Stopped, command: "take another version" });
        }
        if state != AgentState::Stopped {
            self.start_revision(agent, execution, &revision, carries_state)?;
        }
        let version = revision.version;
        self.host().agents().offer_anew(agent, &revision.manifest);
        agent.replace(Current::from(revision));
        agent.record_mut().current = version;
        if state == AgentState::Failed {
            agent.failures().forget();
            agent.adjust(|schedule| {
                // It may have been removed meanwhile.
                if schedule.state == AgentState::Failed {
                    schedule.state = AgentState::Running;
                    schedule.rest(None);
                }
            });
        }
        Ok(())
    }

    /// Starts an instance of another version, and only then drops the former one.
    fn start_revision(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        revision: &Revision,
        carries_state: bool,
    ) -> Result<(), HostError> {
        let host = self.host();
        self.load_keys(agent, execution)?;
        let state = if !carries_state || !revision.module.exports("import_state") {
            None
        } else if execution.resident.is_some() {
            self.export(agent, execution)
        } else {
            host.store().state(agent.id())?
        };
        let identity = agent.identity(Arc::clone(&revision.manifest), host.clock());
        let (report, resident) =
            Resident::start(&revision.module, &identity, &mut execution.keys, state.as_deref());
        self.count(agent, execution, &report, None);
        let Some(resident) = resident else {
            agent.logs().keep(report.effects.logs, report.effects.logs_dropped, host.clock().now());
            let problem = report.result.err().map_or_else(String::new, |failure| failure.to_string());
            return Err(HostError::Failed(format!("version {} does not start: {problem}", revision.version)));
        };
        self.vacate(agent, execution);
        self.forget_state(agent, execution);
        self.settle_in(agent, execution, resident, revision.version);
        self.apply_start(agent, report.effects);
        // A backup in progress has just lost this agent's checkpoint.
        if agent.schedule().pauses > 0 {
            self.checkpoint(agent, execution);
        }
        Ok(())
    }
}
