//! An agent's instance and its keys, and how they come into the memory and leave it.
//!
//! Only the thread that has the agent touches them. Keys are read from the disk once, and only when the disk has all
//! of them: see [`AgentSchedule`](super::schedule::AgentSchedule). An instance that trapped is never called again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_runtime::Clock;
use bowline_wasm::Trap;
use serde_json::json;

use super::agent::Agent;
use super::mailbox::QueuedMessage;
use super::tally::micros;
use super::trial::CandidateInstance;
use super::turn::Worker;
use crate::model::{AgentState, Manifest};
use crate::sandbox::{AgentKeys, CallReport, Effects, Event, Identity, Resident, TimerChange};
use crate::store::StoreFault;

/// The parts of an agent that only its present thread touches.
#[derive(Debug)]
pub(super) struct ExecutionState {
    pub(super) resident: Option<Resident>,
    /// The version of the instance.
    pub(super) version: u32,
    pub(super) keys: AgentKeys,
    /// Whether the disk may have a saved state for the next instance.
    pub(super) has_state: bool,
    /// The message for which the instance is started and called, until that is settled.
    pub(super) in_hand: Option<QueuedMessage>,
    /// The timer that failed last, and how often.
    pub(super) failed_timer: Option<(u64, u32)>,
    pub(super) trying: Option<CandidateInstance>,
}

impl Default for ExecutionState {
    fn default() -> Self {
        Self {
            resident: None,
            version: 0,
            keys: AgentKeys::default(),
            has_state: true,
            in_hand: None,
            failed_timer: None,
            trying: None,
        }
    }
}

impl ExecutionState {
    /// Calls the instance.
    pub(super) fn call(&mut self, event: Event<'_>) -> CallReport {
        if let Some(resident) = &mut self.resident {
            return resident.call(event, &mut self.keys);
        }
        let problem = Trap::Host("the agent has no instance".to_owned());
        let (effects, took) = (Effects::default(), Duration::ZERO);
        CallReport { result: Err(problem.into()), effects, gas_used: 0, took, host_calls: 0 }
    }
}

impl Agent {
    /// The identity of its instance, under that manifest.
    pub(super) fn identity(&self, manifest: Arc<Manifest>, clock: &Arc<dyn Clock>) -> Identity {
        let (id, name, tenant_id) = (self.id(), self.name().clone(), self.tenant_id());
        Identity { id, name, tenant_id, manifest, clock: Arc::clone(clock) }
    }
}

impl Worker {
    /// Makes an instance if there is none that can be called; false if that fails, and the agent rests.
    pub(super) fn ensure_instance(&self, agent: &Arc<Agent>, execution: &mut ExecutionState) -> bool {
        if execution.resident.as_ref().is_some_and(|resident| !resident.is_broken()) {
            return true;
        }
        let began = Instant::now();
        if let Err(problem) = self.start(agent, execution) {
            self.crashed(agent, execution, &format!("the agent does not start: {problem}"));
            return false;
        }
        self.meter().start.saturating_record(micros(began.elapsed()));
        true
    }

    fn start(&self, agent: &Arc<Agent>, execution: &mut ExecutionState) -> Result<(), String> {
        let host = self.host();
        let revision = agent.running(host).map_err(|error| error.to_string())?;
        self.load_keys(agent, execution).map_err(|error| error.to_string())?;
        let state = if execution.has_state { host.store().state(agent.id()) } else { Ok(None) };
        let state = state.map_err(|error| error.to_string())?;
        execution.has_state = state.is_some();
        let identity = agent.identity(Arc::clone(&revision.manifest), host.clock());
        let (report, resident) =
            Resident::start(&revision.module, &identity, &mut execution.keys, state.as_deref());
        self.count(agent, execution, &report, None);
        let Some(resident) = resident else {
            agent.logs().keep(report.effects.logs, report.effects.logs_dropped, host.clock().now());
            return Err(report
                .result
                .err()
                .map_or_else(|| "no instance".to_owned(), |failure| failure.to_string()));
        };
        self.settle_in(agent, execution, resident, revision.version);
        self.apply_start(agent, report.effects);
        Ok(())
    }

    /// Carries out the effects of an instance's start.
    pub(super) fn apply_start(&self, agent: &Arc<Agent>, mut effects: Effects) {
        // The former instance's timers are still set; new ones would multiply with each start.
        if agent.schedule().has_timers() {
            effects.timers.retain(|change| matches!(change, TimerChange::Cancel { .. }));
        }
        if !effects.is_empty() {
            self.apply(agent, &agent.occasion(&json!({ "event": "init" })), effects, Vec::new());
        }
    }

    /// Puts a new instance in its place.
    pub(super) fn settle_in(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        resident: Resident,
        version: u32,
    ) {
        agent.weigh(resident.memory_bytes(), execution.keys.bytes());
        (execution.resident, execution.version) = (Some(resident), version);
        let is_restart = {
            let mut tally = agent.tally();
            tally.starts += 1;
            tally.started_at = Some(self.host().clock().now());
            tally.starts > 1
        };
        self.meter().restarts += u64::from(is_restart);
        agent.adjust(|schedule| {
            schedule.is_resident = true;
            if schedule.state == AgentState::Loaded {
                schedule.state = AgentState::Running;
            }
        });
    }

    /// Drops the instance. The keys stay.
    pub(super) fn vacate(&self, agent: &Arc<Agent>, execution: &mut ExecutionState) {
        (execution.resident, execution.trying) = (None, None);
        agent.unweigh();
        agent.adjust(|schedule| {
            schedule.is_resident = false;
            if schedule.state == AgentState::Running {
                schedule.state = AgentState::Loaded;
            }
        });
    }

    /// Reads the keys from the disk if they are not in memory.
    pub(super) fn load_keys(&self, agent: &Agent, execution: &mut ExecutionState) -> Result<(), StoreFault> {
        if agent.schedule().has_keys {
            return Ok(());
        }
        let records = self.host().store().keys(agent.id())?;
        let bytes_max = agent.current().manifest.resources.storage_kib.saturating_mul(1 << 10);
        execution.keys = AgentKeys::from_records(records, bytes_max);
        agent.schedule().has_keys = true;
        Ok(())
    }

    /// Drops the keys. They are read again once all writes of the agent are on the disk.
    pub(super) fn drop_keys(&self, agent: &Agent, execution: &mut ExecutionState) {
        execution.keys = AgentKeys::default();
        agent.schedule().has_keys = false;
    }
}
