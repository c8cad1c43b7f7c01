//! Commands that unload, checkpoint or upgrade an agent's instance, issued by operators or by the host.
//!
//! A worker thread executes a command between two messages, so a command never overlaps with a call, and messages wait
//! until it completes. If a new version fails to start, the previous version keeps running.

use std::sync::Arc;

use serde_json::json;
use tokio::sync::oneshot;

use super::AgentHostHandle;
use super::agent::Agent;
use super::error::HostError;
use super::execution::ExecutionState;
use super::loading::ModuleLoadState;
use super::revision::{CompiledAgentVersion, CurrentAgentVersion};
use super::worker::AgentWorker;
use crate::model::{AgentState, LogLevel};
use crate::sandbox::AgentCallEvent;
use crate::store::StoreFault;

/// The reason for unloading an instance, which determines whether its state is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UnloadReason {
    /// The instance is idle and will be restored unchanged. It stays loaded if its module cannot export its state.
    Idle,
    /// The process is shutting down.
    Ending,
    /// An operator stops the agent, which may be resumed later.
    Stopped,
    /// An operator replaces the instance and keeps its state.
    Restart,
    /// The agent is being reset or removed, so its state is discarded.
    Reload,
}

/// A command for the next worker thread that runs the agent.
#[derive(Debug)]
pub(super) enum InstanceCommand {
    Unload {
        reason: UnloadReason,
        done: Option<oneshot::Sender<Result<(), String>>>,
    },
    Checkpoint {
        done: oneshot::Sender<Result<(), String>>,
    },
    CheckInstall {
        revision: CompiledAgentVersion,
        done: oneshot::Sender<Result<(), HostError>>,
    },
    Install {
        revision: CompiledAgentVersion,
        allow_state_loss: bool,
        done: oneshot::Sender<Result<(), HostError>>,
    },
}

impl Agent {
    /// Switches to another version, starting with the next call. The version must accept the current state, unless
    /// `allow_state_loss` is set. Messages wait during the switch. A stopped agent starts the version when it is
    /// resumed, and a quarantined agent leaves quarantine.
    ///
    /// # Errors
    /// Fails if the version does not start, in which case the previous version stays, or if the store cannot be
    /// written.
    pub(crate) async fn install(
        self: &Arc<Self>,
        host: &AgentHostHandle,
        revision: CompiledAgentVersion,
        allow_state_loss: bool,
    ) -> Result<(), HostError> {
        host.check_disk()?;
        let (done, result_receiver) = oneshot::channel();
        self.update_schedule(|schedule| {
            schedule.push_command(InstanceCommand::Install { revision, allow_state_loss, done })
        });
        result_receiver.await.unwrap_or(Err(StoreFault::Closed.into()))
    }

    /// Fails if [`Self::install`] would. The current version keeps running.
    pub(crate) async fn check_install(
        self: &Arc<Self>,
        revision: CompiledAgentVersion,
    ) -> Result<(), HostError> {
        let (done, result) = oneshot::channel();
        self.update_schedule(|schedule| {
            schedule.push_command(InstanceCommand::CheckInstall { revision, done })
        });
        result.await.unwrap_or(Err(StoreFault::Closed.into()))
    }
}

impl AgentWorker {
    /// Executes a command and sends the result to its caller, which may have stopped waiting.
    pub(super) fn execute_command(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        command: InstanceCommand,
    ) {
        match command {
            InstanceCommand::Unload { reason, done } => {
                let unloaded = self.unload(agent, execution, reason);
                if let Some(done) = done {
                    let _ = done.send(unloaded);
                }
            }
            InstanceCommand::Checkpoint { done } => {
                let _ = done.send(self.checkpoint(agent, execution));
            }
            InstanceCommand::CheckInstall { revision, done } => {
                let _ = done.send(self.check_install(agent, execution, &revision));
            }
            InstanceCommand::Install { revision, allow_state_loss, done } => {
                match self.install(agent, execution, revision, allow_state_loss) {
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

    /// Unloads the instance. If exporting its state fails, the instance stays loaded unless the process is shutting
    /// down.
    fn unload(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        reason: UnloadReason,
    ) -> Result<(), String> {
        if reason == UnloadReason::Reload {
            self.delete_saved_state(agent, execution);
        }
        let can_import = agent.current().module.as_ref().is_some_and(|module| module.exports("import_state"));
        // An agent with pending messages would be reloaded immediately.
        if execution.resident.is_none()
            || (reason == UnloadReason::Idle && (!can_import || agent.schedule().has_messages()))
        {
            return Ok(());
        }
        let exported =
            if reason == UnloadReason::Reload { Ok(None) } else { self.export_state(agent, execution) };
        let state = match exported {
            Err(problem) if reason == UnloadReason::Ending && execution.resident.is_some() => {
                self.report_state_loss(agent, &problem);
                None
            }
            exported => exported?,
        };
        let calls_shutdown_hook = match reason {
            UnloadReason::Idle if state.is_none() => return Ok(()),
            UnloadReason::Idle => false,
            UnloadReason::Ending => state.is_none(),
            UnloadReason::Stopped | UnloadReason::Restart | UnloadReason::Reload => true,
        };
        // During an emergency stop, no agent is called.
        if calls_shutdown_hook && !self.host().node().gate.is_stopped() {
            self.call_shutdown_hook(agent, execution);
        }
        self.drop_instance(agent, execution);
        match state {
            Some(state) => self.save_state(agent, execution, state),
            None => self.set_unsaved_state(agent, false),
        }
        self.drop_keys(agent, execution);
        agent.current().module = None;
        Ok(())
    }

    fn call_shutdown_hook(&self, agent: &Arc<Agent>, execution: &mut ExecutionState) {
        let report = execution.call(AgentCallEvent::Shutdown);
        self.record_call_metrics(agent, execution, &report, None);
        if let Err(failure) = &report.result {
            let problem = format!("the agent failed during shutdown: {failure}");
            agent.logs().append_host_line(LogLevel::Warn, problem, self.host().clock().now());
        }
        if !report.effects.is_empty() {
            self.apply_effects(
                agent,
                &agent.synthetic_cause(&json!({ "event": "shutdown" })),
                report.effects,
                Vec::new(),
            );
        }
    }

    /// Starts another version with copies of the keys and the state, then discards the instance and its effects.
    fn check_install(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        revision: &CompiledAgentVersion,
    ) -> Result<(), HostError> {
        if self.host().node().gate.is_stopped() {
            return Err(HostError::State { from: AgentState::Stopped, command: "change version" });
        }
        let had_keys = agent.schedule().has_keys;
        self.load_keys(agent, execution)?;
        let mut keys = execution.keys.clone();
        if !had_keys {
            self.drop_keys(agent, execution);
        }
        let started = self.state_for_next_version(agent, execution, revision).and_then(|state| match state {
            Some(state) => self.instantiate_with_state(agent, revision, &mut keys, &state),
            None => self.instantiate(agent, revision, &mut keys, None),
        });
        started
            .map(drop)
            .map_err(|problem| HostError::Failed(format!("{} cannot be upgraded: {problem}", agent.name())))
    }

    /// Replaces the current version.
    fn install(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        revision: CompiledAgentVersion,
        allow_state_loss: bool,
    ) -> Result<(), HostError> {
        let state = agent.schedule().state;
        if self.host().node().gate.is_stopped() {
            return Err(HostError::State { from: AgentState::Stopped, command: "change version" });
        }
        self.start_version(agent, execution, &revision, allow_state_loss)?;
        let version = revision.version;
        self.host().agents().reindex(agent, &revision.manifest);
        agent.set_current_version(CurrentAgentVersion::from(revision));
        agent.record_mut().current = version;
        agent.schedule().load = ModuleLoadState::Idle;
        if state == AgentState::Failed {
            agent.failures().clear();
            agent.update_schedule(|schedule| {
                // The agent may have been removed in the meantime.
                if schedule.state == AgentState::Failed {
                    schedule.state = AgentState::Running;
                    schedule.set_backoff(None);
                }
            });
        }
        Ok(())
    }

    /// Starts an instance of another version, and only then drops the previous instance. For a stopped agent, the start
    /// only verifies that the version accepts the state.
    fn start_version(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        revision: &CompiledAgentVersion,
        allow_state_loss: bool,
    ) -> Result<(), HostError> {
        self.load_keys(agent, execution)?;
        let is_stopped = agent.schedule().state == AgentState::Stopped;
        let mut keys = execution.keys.clone();
        let carried = self.state_for_next_version(agent, execution, revision).and_then(|state| {
            let started =
                state.as_deref().map(|state| self.instantiate_with_state(agent, revision, &mut keys, state));
            Ok(started.transpose()?.zip(state))
        });
        let (carried, loss) = match carried {
            Ok(carried) => (carried, None),
            Err(problem) if allow_state_loss => (None, Some(problem)),
            Err(problem) => {
                return Err(HostError::Failed(format!(
                    "{problem}; use --allow-state-loss to proceed without the state"
                )));
            }
        };
        let (started, state) = carried.unzip();
        let (report, resident) = match started {
            Some(started) => started,
            None => self.instantiate(agent, revision, &mut keys, None).map_err(|problem| {
                HostError::Failed(format!("version {} does not start: {problem}", revision.version))
            })?,
        };
        if let Some(problem) = loss {
            self.report_state_loss(agent, &problem);
        }
        self.drop_instance(agent, execution);
        // A version that never exports would import the same state at every start.
        if let Some(state) = state
            && (is_stopped || revision.module.exports("export_state"))
        {
            self.save_state(agent, execution, state);
        } else {
            self.delete_saved_state(agent, execution);
        }
        if is_stopped {
            agent.record_mut().is_passive = false;
            self.drop_keys(agent, execution);
        } else {
            execution.keys = keys;
            self.record_call_metrics(agent, execution, &report, None);
            self.activate_instance(agent, execution, resident, revision.version);
            self.apply_start(agent, report.effects);
        }
        Ok(())
    }
}
