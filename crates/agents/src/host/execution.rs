//! Loads and unloads an agent's instance and its key-value storage.
//!
//! Only the worker thread that holds the agent accesses them. Keys are read from the store once, and only after all
//! pending writes have completed: see [`AgentSchedule`](super::schedule::AgentSchedule). An instance that trapped is
//! never called again.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_runtime::Clock;
use bowline_wasm::Trap;
use serde_json::json;

use super::agent::Agent;
use super::mailbox::QueuedMessage;
use super::revision::CompiledAgentVersion;
use super::supervision::CrashCause;
use super::tally::micros;
use super::timers::sets_timer;
use super::trial::CandidateInstance;
use super::worker::AgentWorker;
use crate::model::{AgentState, Manifest};
use crate::sandbox::{
    AgentCallEvent, AgentInstanceIdentity, AgentKeys, CallEffects, CallReport, ResidentInstance,
};
use crate::store::StoreFault;

/// The parts of an agent that only the worker thread holding it accesses.
#[derive(Debug)]
pub(super) struct ExecutionState {
    pub(super) resident: Option<ResidentInstance>,
    /// The version that the instance runs.
    pub(super) version: u32,
    pub(super) keys: AgentKeys,
    /// Whether the store may hold a saved state for the next instance.
    pub(super) has_state: bool,
    /// Whether the instance has handled a message or a timer since it started or its state was saved.
    pub(super) has_run: bool,
    /// The message being handled, from before the instance starts until the call's outcome is recorded.
    pub(super) current_message: Option<QueuedMessage>,
    /// The ID of the timer that failed most recently, and its number of failed attempts.
    pub(super) failed_timer: Option<(u64, u32)>,
    /// Whether an instance has crashed since the last successful call.
    pub(super) has_crashed: bool,
    pub(super) candidate: Option<CandidateInstance>,
}

impl Default for ExecutionState {
    fn default() -> Self {
        Self {
            resident: None,
            version: 0,
            keys: AgentKeys::default(),
            has_state: true,
            has_run: false,
            current_message: None,
            failed_timer: None,
            has_crashed: false,
            candidate: None,
        }
    }
}

impl ExecutionState {
    /// Calls the instance. Reports a host trap if there is no instance.
    pub(super) fn call(&mut self, event: AgentCallEvent<'_>) -> CallReport {
        if let Some(resident) = &mut self.resident {
            return resident.call(event, &mut self.keys);
        }
        let problem = Trap::Host("the agent has no instance".to_owned());
        let effects = CallEffects::default();
        let took = Duration::ZERO;
        CallReport {
            result: Err(problem.into()),
            effects,
            gas_used: 0,
            duration: took,
            host_calls: 0,
            module_hash: None,
        }
    }
}

impl Agent {
    /// Builds the identity for an instance of this agent with the given manifest.
    pub(super) fn identity(&self, manifest: Arc<Manifest>, clock: &Arc<dyn Clock>) -> AgentInstanceIdentity {
        let id = self.id();
        let name = self.name().clone();
        let tenant_id = self.tenant_id();
        AgentInstanceIdentity { id, name, tenant_id, manifest, clock: Arc::clone(clock) }
    }
}

impl AgentWorker {
    /// Starts an instance unless a usable one exists. Returns false if the start fails or the module is still
    /// compiling.
    pub(super) fn ensure_instance(&self, agent: &Arc<Agent>, execution: &mut ExecutionState) -> bool {
        if execution.resident.as_ref().is_some_and(|resident| !resident.is_broken()) {
            return true;
        }
        self.try_start(agent, execution, false)
    }

    /// Starts an instance. With `is_probe`, a start that sets no timer is discarded with its effects.
    pub(super) fn try_start(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        is_probe: bool,
    ) -> bool {
        let began = Instant::now();
        match self.start(agent, execution, is_probe) {
            Ok(true) => {
                self.metrics_shard().start.saturating_record(micros(began.elapsed()));
                true
            }
            Ok(false) => false,
            Err(problem) => {
                self.handle_crash(
                    agent,
                    execution,
                    &format!("the agent does not start: {problem}"),
                    CrashCause::Agent,
                );
                false
            }
        }
    }

    fn start(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        is_probe: bool,
    ) -> Result<bool, String> {
        let host = self.host();
        if execution.resident.is_none() && agent.record_mut().has_unsaved_state {
            self.report_state_loss(
                agent,
                "its process ended without saving it; the agent continues from its last saved state, if any",
            );
        }
        if !host.prepare_module(agent)? {
            return Ok(false);
        }
        let revision = agent.load_current_version(host).map_err(|error| error.to_string())?;
        self.load_keys(agent, execution).map_err(|error| error.to_string())?;
        let state = if execution.has_state { host.store().state(agent.id()) } else { Ok(None) };
        let state = state.map_err(|error| error.to_string())?;
        execution.has_state = state.is_some();
        let (report, resident) = self.instantiate(agent, &revision, &mut execution.keys, state.as_deref())?;
        if is_probe && !sets_timer(&report.effects.timers) {
            agent.schedule().needs_start = false;
            self.drop_keys(agent, execution);
            self.set_passive(agent, true);
            return Ok(false);
        }
        self.record_call_metrics(agent, execution, &report, None);
        self.activate_instance(agent, execution, resident, revision.version);
        self.apply_start(agent, report.effects);
        Ok(true)
    }

    /// Creates an instance without applying the effects of its start.
    pub(super) fn instantiate(
        &self,
        agent: &Agent,
        revision: &CompiledAgentVersion,
        keys: &mut AgentKeys,
        state: Option<&[u8]>,
    ) -> Result<(CallReport, ResidentInstance), String> {
        let clock = self.host().clock();
        let identity = agent.identity(Arc::clone(&revision.manifest), clock);
        let (report, resident) = ResidentInstance::start_with_timers(
            &revision.module,
            &identity,
            keys,
            state,
            agent.start_timers(),
        );
        if let Some(resident) = resident {
            return Ok((report, resident));
        }
        self.record_call_result(&report);
        agent.logs().append_call_lines(report.effects.logs, report.effects.logs_dropped, clock.now());
        Err(report.result.err().map_or_else(|| "no instance".to_owned(), |failure| failure.to_string()))
    }

    /// Applies the effects of an instance's start.
    pub(super) fn apply_start(&self, agent: &Arc<Agent>, mut effects: CallEffects) {
        let timers = std::mem::take(&mut effects.timers);
        self.set_passive(agent, !sets_timer(&timers));
        let changes = self.change_start_timers(agent, &timers);
        if !effects.is_empty() || !changes.is_empty() {
            self.apply_effects(agent, &agent.synthetic_cause(&json!({ "event": "init" })), effects, changes);
        }
    }

    fn set_passive(&self, agent: &Agent, is_passive: bool) {
        if agent.record_mut().is_passive != is_passive {
            self.host().write_record(agent, Vec::new(), |record| record.is_passive = is_passive, |_| {});
        }
    }

    /// Makes `resident` the agent's instance, and updates the agent's metrics and state.
    pub(super) fn activate_instance(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        resident: ResidentInstance,
        version: u32,
    ) {
        agent.record_usage(resident.memory_bytes(), execution.keys.bytes());
        execution.resident = Some(resident);
        execution.version = version;
        execution.has_run = false;
        let is_restart = {
            let mut tally = agent.counters();
            tally.starts += 1;
            tally.started_at = Some(self.host().clock().now());
            tally.starts > 1
        };
        self.metrics_shard().restarts += u64::from(is_restart);
        agent.update_schedule(|schedule| {
            schedule.is_resident = true;
            schedule.needs_start = false;
            if schedule.state == AgentState::Loaded {
                schedule.state = AgentState::Running;
            }
        });
    }

    /// Drops the instance, but keeps the keys in memory.
    pub(super) fn drop_instance(&self, agent: &Arc<Agent>, execution: &mut ExecutionState) {
        execution.resident = None;
        execution.candidate = None;
        agent.reset_memory_usage();
        agent.update_schedule(|schedule| {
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

    /// Drops the keys from memory. They are read again once all of the agent's writes are durable.
    pub(super) fn drop_keys(&self, agent: &Agent, execution: &mut ExecutionState) {
        execution.keys = AgentKeys::default();
        agent.schedule().has_keys = false;
    }
}
