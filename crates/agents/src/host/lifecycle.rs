//! Adds agents to this node, and suspends, resumes, restarts and stops them for operators.
//!
//! A command takes effect immediately, even while a call is in flight or the disk is full; only its response waits for
//! the write. A single function writes an agent's record, so changes are stored in order. No command discards queued
//! messages.

use std::future::Future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_types::{AgentId, TenantId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::AgentHostHandle;
use super::agent::Agent;
use super::commands::{InstanceCommand, UnloadReason};
use super::error::HostError;
use super::revision::CurrentAgentVersion;
use crate::model::{AgentName, AgentState};
use crate::sandbox::AgentModule;
use crate::store::{AgentRecord, StoreChange, StoreFault, VersionRecord};

/// The interval for polling whether a mailbox has drained.
pub(super) const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The maximum time that a response waits for the store. After that, the change remains in effect and is written later.
const WRITE_WAIT_MAX: Duration = Duration::from_secs(2);

/// The parameters for adding an agent.
#[derive(Debug)]
pub(crate) struct AgentRegistration {
    pub(crate) id: AgentId,
    pub(crate) tenant_id: TenantId,
    pub(crate) name: AgentName,
    pub(crate) version: VersionRecord,
    pub(crate) module: AgentModule,
    /// The principal that deploys the agent.
    pub(crate) by: String,
}

/// An operator's command for an agent.
#[derive(Serialize, Deserialize, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LifecycleCommand {
    /// Stops handling messages. The mailbox keeps accepting them.
    Suspend,
    /// Resumes a suspended, stopped or quarantined agent.
    Resume,
    /// Stops accepting messages. `grace` is the time allowed for the call in flight and, with `drain`, for queued
    /// messages.
    Stop { grace: Duration, drain: bool },
    /// Replaces the instance with a new one, which imports the exported state unless `discard_state` is set.
    Restart { discard_state: bool },
}

impl AgentHostHandle {
    /// Adds an agent and writes it in one commit with `also`. On success, the agent is durable and accepts messages.
    ///
    /// # Errors
    /// Fails if the name is taken, there are too many agents, or the store cannot be written.
    pub(crate) async fn add(
        &self,
        registration: AgentRegistration,
        also: Vec<StoreChange>,
    ) -> Result<Arc<Agent>, HostError> {
        let AgentRegistration { id, tenant_id, name, version, module, by } = registration;
        let registry = self.agents();
        let current = CurrentAgentVersion {
            version: version.version,
            manifest: Arc::new(version.manifest.clone()),
            module: Some(module),
        };
        let record = AgentRecord {
            id,
            tenant_id,
            name,
            // The agent must not accept messages until it is durable.
            state: AgentState::Stopped,
            reason: None,
            created_at: self.clock().now(),
            created_by: by,
            current: version.version,
            versions: vec![version],
            position: registry.next_position(),
            last_lines: Vec::new(),
            is_passive: false,
            has_unsaved_state: false,
        };
        if self.store().is_replicated() {
            return self.add_replicated(AgentRecord { state: AgentState::Loaded, ..record }, also).await;
        }
        let agent = Agent::new(
            record,
            current,
            None,
            Arc::clone(registry.node()),
            registry.tenant_mailbox_usage(tenant_id),
        );
        registry.add(&agent)?;
        let mut changes = also;
        let record = {
            let mut record = agent.record_mut();
            record.state = AgentState::Loaded;
            record.clone()
        };
        changes.push(StoreChange::Agent(Box::new(record)));
        if let Err(fault) = self.store().write(changes).await {
            registry.remove(&agent);
            return Err(fault.into());
        }
        // If an operator has changed the agent's state in the meantime, that state is kept.
        let _ = agent.update_schedule(|schedule| schedule.transition_to(AgentState::Loaded));
        agent.request_start();
        Ok(agent)
    }

    /// Adds an agent in a cluster. The name and quota checks, the assignment of its position and its
    /// registration all happen when the replicated write is applied.
    async fn add_replicated(
        &self,
        record: AgentRecord,
        mut changes: Vec<StoreChange>,
    ) -> Result<Arc<Agent>, HostError> {
        let id = record.id;
        changes.push(StoreChange::Agent(Box::new(record)));
        self.store().write(changes).await?;
        self.agents().get(id).ok_or(HostError::NoSuchAgent)
    }

    /// Executes an operator's command and returns the agent's new state.
    ///
    /// # Errors
    /// Fails if the agent's state does not allow the command, or the store is closed.
    pub(crate) async fn change_state(
        &self,
        agent: &Arc<Agent>,
        command: LifecycleCommand,
        by: &str,
    ) -> Result<AgentState, HostError> {
        if agent.schedule().is_removed {
            return Err(HostError::NoSuchAgent);
        }
        match command {
            LifecycleCommand::Suspend => self.suspend(agent, by).await?,
            LifecycleCommand::Resume => self.resume(agent, by).await?,
            LifecycleCommand::Stop { grace, drain } => Box::pin(self.stop(agent, grace, drain, by)).await?,
            LifecycleCommand::Restart { discard_state } => self.restart(agent, discard_state, by).await?,
        }
        Ok(agent.schedule().state)
    }

    async fn suspend(&self, agent: &Arc<Agent>, by: &str) -> Result<(), HostError> {
        if transition(agent, AgentState::Suspended, "be suspended")? {
            self.save_state_and_wait(agent, None, Some(("agent.suspended", notice_payload(agent, by))))
                .await?;
        }
        Ok(())
    }

    async fn resume(&self, agent: &Arc<Agent>, by: &str) -> Result<(), HostError> {
        agent.failures().clear();
        let is_changed = agent.update_schedule(|schedule| {
            schedule.set_backoff(None);
            match schedule.state {
                AgentState::Loaded | AgentState::Running => Ok(false),
                AgentState::Suspended if schedule.is_resident => schedule.transition_to(AgentState::Running),
                AgentState::Draining => schedule.transition_to(AgentState::Running),
                AgentState::Suspended | AgentState::Stopped | AgentState::Failed => {
                    schedule.transition_to(AgentState::Loaded)
                }
            }
        });
        agent.request_start();
        if is_changed.map_err(|from| HostError::State { from, command: "be resumed" })? {
            self.save_state_and_wait(agent, None, Some(("agent.resumed", notice_payload(agent, by)))).await?;
        }
        Ok(())
    }

    async fn restart(&self, agent: &Arc<Agent>, discard_state: bool, by: &str) -> Result<(), HostError> {
        if agent.schedule().state == AgentState::Draining {
            return Err(HostError::State { from: AgentState::Draining, command: "be restarted" });
        }
        request_unload(agent, if discard_state { UnloadReason::Reload } else { UnloadReason::Restart })
            .await?;
        self.resume(agent, by).await
    }

    async fn stop(
        &self,
        agent: &Arc<Agent>,
        grace: Duration,
        drain: bool,
        by: &str,
    ) -> Result<(), HostError> {
        let until = Instant::now() + grace;
        if drain && agent.depth() > 0 && agent.update_schedule(|schedule| schedule.drain()) {
            self.save_state_and_wait(agent, None, None).await?;
            while is_draining(agent) && Instant::now() < until {
                sleep(DRAIN_POLL_INTERVAL).await;
            }
            // The agent may have failed or been resumed during the drain.
            let from = agent.schedule().state;
            if from != AgentState::Draining {
                return Err(HostError::State { from, command: "be stopped" });
            }
        }
        if !transition(agent, AgentState::Stopped, "be stopped")? {
            return Ok(());
        }
        let reason = format!("stopped by {by}");
        self.save_state_and_wait(agent, Some(reason), Some(("agent.stopped", notice_payload(agent, by))))
            .await?;
        let left = until.saturating_duration_since(Instant::now());
        match timeout(left, request_unload(agent, UnloadReason::Stopped)).await {
            Ok(dismissed) => dismissed,
            // The call in flight is bounded by its own deadline, and no call follows it.
            Err(_) => Ok(()),
        }
    }

    /// Writes an agent's current state and waits for the write. Outside a cluster, waits for at most [`WRITE_WAIT_MAX`].
    async fn save_state_and_wait(
        &self,
        agent: &Arc<Agent>,
        reason: Option<String>,
        notice: Option<(&str, Value)>,
    ) -> Result<(), HostError> {
        let (then, written) = write_completion();
        self.save_state(agent, reason, notice, then);
        if self.store().is_replicated() {
            return self.store().await_with_quorum(written).await?;
        }
        timeout(WRITE_WAIT_MAX, written).await.unwrap_or_else(|_| {
            let agent_id = agent.id();
            tracing::warn!(component = "agents", %agent_id, "An agent's new state has not been written to disk yet");
            Ok(())
        })
    }

    /// Submits an agent's current state to the store, with an optional notice for the event log.
    pub(super) fn save_state(
        &self,
        agent: &Agent,
        reason: Option<String>,
        notice: Option<(&str, Value)>,
        then: impl FnOnce(bool) + Send + 'static,
    ) {
        let notice = notice.map(|(event_type, payload)| {
            let id = agent.id().to_string();
            self.notices().notice(
                agent.tenant_id(),
                event_type,
                "agent",
                id.as_str(),
                payload,
                self.clock().now(),
            )
        });
        let change = |record: &mut AgentRecord| {
            // Read the state under the record's lock, so that the latest state is stored even if changes race.
            record.state = match agent.schedule().state {
                AgentState::Running => AgentState::Loaded,
                state => state,
            };
            if !matches!(record.state, AgentState::Stopped | AgentState::Failed) {
                record.reason = None;
            } else if reason.is_some() {
                record.reason = reason;
            }
            record.last_lines = match record.state {
                AgentState::Failed => agent.logs().to_record(),
                _ => Vec::new(),
            };
        };
        self.write_record(agent, notice.into_iter().collect(), change, then);
    }

    /// Changes an agent's record in memory and writes it in one commit with `also`. Does nothing for a removed agent,
    /// so that the write cannot bring it back.
    pub(super) fn write_record(
        &self,
        agent: &Agent,
        also: Vec<StoreChange>,
        change: impl FnOnce(&mut AgentRecord),
        then: impl FnOnce(bool) + Send + 'static,
    ) {
        let mut record = agent.record_mut();
        if agent.schedule().is_removed {
            drop(record);
            return then(false);
        }
        change(&mut record);
        let mut changes = also;
        changes.push(StoreChange::Agent(Box::new(record.clone())));
        self.store().commit_as(agent.fence(), changes, then);
    }

    /// Fails while the store cannot be written. Guards changes that must be durable before they take effect.
    pub(super) fn check_disk(&self) -> Result<(), StoreFault> {
        self.store().write_failure().map_or(Ok(()), |problem| Err(StoreFault::Stuck(problem)))
    }
}

/// Returns a completion callback for the store's writer, and a future that resolves with the write's result.
pub(super) fn write_completion()
-> (impl FnOnce(bool) + Send + 'static, impl Future<Output = Result<(), HostError>> + Send + 'static) {
    let (sender, written) = oneshot::channel();
    let then = move |is_written: bool| {
        // The receiver may have been dropped.
        let _ = sender.send(is_written);
    };
    let answer = async move {
        match written.await {
            Ok(true) => Ok(()),
            Ok(false) | Err(_) => Err(HostError::from(StoreFault::Closed)),
        }
    };
    (then, answer)
}

/// Requests that the agent's instance be unloaded after the call in flight. The future resolves with the result.
pub(super) fn request_unload(
    agent: &Arc<Agent>,
    reason: UnloadReason,
) -> impl Future<Output = Result<(), HostError>> + Send + use<> {
    let (done, left) = oneshot::channel();
    agent.update_schedule(|schedule| {
        schedule.push_command(InstanceCommand::Unload { reason, done: Some(done) })
    });
    async move {
        match left.await.map_err(|_| StoreFault::Closed)? {
            Err(problem) if reason == UnloadReason::Restart => {
                Err(HostError::Failed(format!("{problem}; use --discard-state to restart without the state")))
            }
            // If the export fails, a stopped or idle agent keeps its instance, and the agent's log gives the reason.
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

/// Changes the agent's state. Returns false if the agent is already in that state.
fn transition(agent: &Arc<Agent>, next: AgentState, command: &'static str) -> Result<bool, HostError> {
    agent
        .update_schedule(|schedule| schedule.transition_to(next))
        .map_err(|from| HostError::State { from, command })
}

/// Whether an agent is still handling queued messages before it stops.
fn is_draining(agent: &Agent) -> bool {
    let schedule = agent.schedule();
    schedule.state == AgentState::Draining && !(schedule.is_quiescent() && agent.depth() == 0)
}

fn notice_payload(agent: &Agent, by: &str) -> Value {
    json!({ "name": agent.name(), "by": by })
}
