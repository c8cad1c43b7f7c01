//! A hosted agent: its record, mailbox, instance and metrics.
//!
//! Worker threads, the router and operators access an agent only through [`Agent`]. Each part has its own lock, which
//! is held briefly. Only the instance's lock is held for a whole call, and only worker threads take it. Changes to an
//! agent's schedule go through [`Agent::update_schedule`], which adds the agent to the run queue if it has work.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bowline_types::{AgentId, TenantId};
use tokio_util::sync::CancellationToken;

use super::alarms::Alarm;
use super::budget::{MailboxCapacity, TenantMailboxUsage};
use super::execution::ExecutionState;
use super::logs::LogRing;
use super::node::SharedAgentState;
use super::revision::CurrentAgentVersion;
use super::schedule::AgentSchedule;
use super::snapshots::{AgentMetricsSnapshot, CandidateMetricsSnapshot};
use super::supervision::AgentFailureHistory;
use super::tally::AgentCallCounters;
use super::trial::{CandidateTrial, CandidateVersion};
use crate::model::{AgentName, AgentResourceLimits, AgentState, Manifest};
use crate::store::{AgentPlacement, AgentRecord, PlacementFence};

pub(crate) struct Agent {
    id: AgentId,
    tenant_id: TenantId,
    name: AgentName,
    position: u64,
    /// `None` outside a cluster.
    placement: Option<AgentPlacement>,
    /// Cancelled when a later placement replaces this `Agent` object.
    pub(crate) retired: CancellationToken,
    /// Cancelled when the agent's owner starts removing the agent.
    pub(crate) removed: CancellationToken,
    pub(super) node: Arc<SharedAgentState>,
    pub(super) tenant_usage: Arc<TenantMailboxUsage>,
    pub(super) capacity: MailboxCapacity,
    record: Mutex<AgentRecord>,
    current: Mutex<CurrentAgentVersion>,
    schedule: Mutex<AgentSchedule>,
    execution: Mutex<ExecutionState>,
    counters: Mutex<AgentCallCounters>,
    failures: Mutex<AgentFailureHistory>,
    trial: Mutex<Option<Arc<CandidateTrial>>>,
    logs: LogRing,
    memory_bytes: AtomicU64,
    storage_bytes: AtomicU64,
}

impl Agent {
    /// Creates an agent from its stored record and the version that it should run.
    pub(super) fn new(
        record: AgentRecord,
        current: CurrentAgentVersion,
        placement: Option<AgentPlacement>,
        node: Arc<SharedAgentState>,
        share: Arc<TenantMailboxUsage>,
    ) -> Arc<Self> {
        let AgentResourceLimits { mailbox, mailbox_mib, .. } = current.manifest.resources;
        Arc::new(Self {
            id: record.id,
            tenant_id: record.tenant_id,
            name: record.name.clone(),
            position: record.position,
            placement,
            retired: CancellationToken::new(),
            removed: CancellationToken::new(),
            node,
            tenant_usage: share,
            capacity: MailboxCapacity::new(mailbox, mebibytes(mailbox_mib), record.state.accepts_messages()),
            schedule: Mutex::new(AgentSchedule::new(record.state)),
            logs: LogRing::from_record(record.last_lines.clone()),
            record: Mutex::new(record),
            current: Mutex::new(current),
            execution: Mutex::default(),
            counters: Mutex::default(),
            failures: Mutex::default(),
            trial: Mutex::default(),
            memory_bytes: AtomicU64::new(0),
            storage_bytes: AtomicU64::new(0),
        })
    }

    pub(crate) fn id(&self) -> AgentId {
        self.id
    }

    pub(crate) fn tenant_id(&self) -> TenantId {
        self.tenant_id
    }

    pub(crate) fn name(&self) -> &AgentName {
        &self.name
    }

    /// The agent's position in deployment order.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    pub(crate) fn placement(&self) -> Option<&AgentPlacement> {
        self.placement.as_ref()
    }

    /// The cluster member that runs the agent, if any.
    pub(crate) fn owner(&self) -> Option<&str> {
        self.placement()
            .filter(|placement| placement.session.is_some())
            .map(|placement| placement.node.as_str())
    }

    pub(crate) fn fence(&self) -> Option<PlacementFence> {
        self.placement().map(|placement| PlacementFence { agent: self.id, epoch: placement.epoch })
    }

    pub(crate) fn is_being_removed(&self) -> bool {
        self.schedule().is_removed
    }

    /// Whether the agent's state, an emergency stop or an open circuit breaker prevents the agent from running.
    pub(crate) fn is_halted(&self) -> bool {
        !self.state().processes_messages() || self.node.gate.is_breaker_open()
    }

    /// Whether the agent executes in this process.
    pub(crate) fn is_local(&self) -> bool {
        self.placement.is_none() || !self.schedule().is_remote
    }

    /// Returns a copy of the agent's record, which may include changes that are not yet durable.
    pub(crate) fn record(&self) -> AgentRecord {
        self.record_mut().clone()
    }

    /// The manifest of the current version.
    pub(crate) fn manifest(&self) -> Arc<Manifest> {
        Arc::clone(&self.current().manifest)
    }

    /// The agent's effective state. During an emergency stop, every state except `Failed` is reported as `Stopped`.
    pub(crate) fn state(&self) -> AgentState {
        let state = self.schedule().state;
        if self.node.gate.is_stopped() && state != AgentState::Failed { AgentState::Stopped } else { state }
    }

    /// The number of messages in the mailbox, including reserved slots and the message being handled.
    pub(crate) fn depth(&self) -> usize {
        self.capacity.slots()
    }

    pub(crate) fn logs(&self) -> &LogRing {
        &self.logs
    }

    /// Sets the candidate version, which receives some conversations (canary) or copies of all messages (shadow).
    /// `None` ends the trial.
    pub(crate) fn set_candidate(&self, candidate: Option<CandidateVersion>) {
        *lock(&self.trial) = candidate.map(|candidate| Arc::new(CandidateTrial::new(candidate)));
    }

    /// The reason why the candidate cannot share the agent's state, unless the candidate allows state loss.
    pub(crate) fn candidate_problem(&self) -> Option<String> {
        self.trial().filter(|trial| !trial.candidate.allow_state_loss)?.state_problem.get().cloned()
    }

    /// Schedules a start without waiting for a message, unless the agent's start is known to set no timer and has
    /// no lost state to report.
    pub(super) fn request_start(self: &Arc<Self>) {
        let is_passive = {
            let record = self.record_mut();
            record.is_passive && !record.has_unsaved_state
        };
        self.update_schedule(|schedule| schedule.needs_start = !is_passive && !schedule.is_resident);
    }

    /// The candidate's metrics since the trial began.
    pub(crate) fn candidate_metrics(&self) -> Option<CandidateMetricsSnapshot> {
        self.trial().map(|trial| trial.metrics())
    }

    pub(crate) fn metrics(&self) -> AgentMetricsSnapshot {
        let is_resident = self.schedule().is_resident;
        let tally = self.counters();
        AgentMetricsSnapshot {
            handled: tally.handled,
            failed: tally.failed,
            crashes: tally.crashes,
            restarts: tally.starts.saturating_sub(1),
            depth: self.depth(),
            mailbox_bytes: self.capacity.bytes() as u64,
            memory_bytes: self.memory_bytes(),
            memory_peak: tally.memory_peak,
            storage_bytes: self.storage_bytes.load(Ordering::Relaxed),
            gas_used: tally.gas_used,
            host_calls: tally.host_calls,
            latency: tally.times.latency(),
            started_at: if is_resident { tally.started_at } else { None },
            last_message_at: tally.last_message_at,
        }
    }

    /// Changes the agent's schedule or state, then adds the agent to the run queue if it has work.
    pub(super) fn update_schedule<T>(self: &Arc<Self>, change: impl FnOnce(&mut AgentSchedule) -> T) -> T {
        let mut schedule = self.schedule();
        let answer = change(&mut schedule);
        self.capacity.set_open(schedule.state.accepts_messages() && !schedule.is_removed);
        // A worker thread that already holds the agent picks up new work itself.
        let urgency = if schedule.is_idle() { schedule.mark_queued(Instant::now()) } else { None };
        drop(schedule);
        if let Some(urgency) = urgency {
            self.node.queue.push(Arc::clone(self), urgency);
        }
        answer
    }

    /// Handles an alarm that is due.
    pub(super) fn wake(self: &Arc<Self>, alarm: Alarm) {
        self.update_schedule(|schedule| match alarm {
            Alarm::Timer(id) => schedule.mark_timer_due(id),
            // The backoff has ended, and `adjust` requeues the agent.
            Alarm::BackoffElapsed => {}
        });
    }

    /// Switches to another version and applies its mailbox limits.
    pub(super) fn set_current_version(&self, current: CurrentAgentVersion) {
        let AgentResourceLimits { mailbox, mailbox_mib, .. } = current.manifest.resources;
        self.capacity.set_limits(mailbox, mebibytes(mailbox_mib));
        *self.current() = current;
    }

    /// Records the instance's memory usage and the size of the agent's key-value storage.
    pub(super) fn record_usage(&self, memory_bytes: u64, storage_bytes: u64) {
        self.memory_bytes.store(memory_bytes, Ordering::Relaxed);
        self.storage_bytes.store(storage_bytes, Ordering::Relaxed);
    }

    /// Resets the recorded memory usage after the instance is dropped.
    pub(super) fn reset_memory_usage(&self) {
        self.memory_bytes.store(0, Ordering::Relaxed);
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.memory_bytes.load(Ordering::Relaxed)
    }

    /// Locks the record for modification. The caller MUST submit the new record to the store before releasing the lock,
    /// so that the latest record is written last.
    pub(super) fn record_mut(&self) -> MutexGuard<'_, AgentRecord> {
        lock(&self.record)
    }

    pub(super) fn current(&self) -> MutexGuard<'_, CurrentAgentVersion> {
        lock(&self.current)
    }

    /// Locks the schedule, either for reading or for the worker thread that holds the agent. All other changes go
    /// through [`Self::update_schedule`].
    pub(super) fn schedule(&self) -> MutexGuard<'_, AgentSchedule> {
        lock(&self.schedule)
    }

    /// Locks the execution state. Only the worker thread that holds the agent calls this.
    pub(super) fn execution(&self) -> MutexGuard<'_, ExecutionState> {
        lock(&self.execution)
    }

    pub(super) fn counters(&self) -> MutexGuard<'_, AgentCallCounters> {
        lock(&self.counters)
    }

    pub(super) fn failures(&self) -> MutexGuard<'_, AgentFailureHistory> {
        lock(&self.failures)
    }

    pub(super) fn trial(&self) -> Option<Arc<CandidateTrial>> {
        lock(&self.trial).clone()
    }
}

impl Drop for Agent {
    /// Releases the budget that a replaced placement still holds for mirrored messages and for a message that was in
    /// flight.
    fn drop(&mut self) {
        self.node.budget.release(&self.tenant_usage, self.capacity.bytes());
    }
}

impl fmt::Debug for Agent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Agent").field("id", &self.id).field("name", &self.name).finish_non_exhaustive()
    }
}

/// Ignores lock poisoning. Each guarded value is either updated in one step or rebuilt after a panic, so it stays
/// consistent.
fn lock<T>(part: &Mutex<T>) -> MutexGuard<'_, T> {
    part.lock().unwrap_or_else(PoisonError::into_inner)
}

fn mebibytes(count: u64) -> usize {
    usize::try_from(count.saturating_mul(1 << 20)).unwrap_or(usize::MAX)
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use bowline_types::Timestamp;

    use super::*;
    use crate::host::breaker::AgentCircuitBreaker;
    use crate::host::budget::MailboxBudget;
    use crate::host::gate::MessageHandlingGate;
    use crate::host::tally::ShardedCallMetrics;
    use crate::store::BreakerSwitch;

    /// Creates the state that agents share, with a mailbox budget of `bytes_max`.
    pub(in crate::host) fn node(bytes_max: usize) -> Arc<SharedAgentState> {
        let breaker =
            AgentCircuitBreaker::new(BreakerSwitch::Closed, Timestamp::from_micros(0), Instant::now());
        Arc::new(SharedAgentState::new(
            MessageHandlingGate::new(breaker, false),
            MailboxBudget::new(bytes_max),
            ShardedCallMetrics::new(1).unwrap(),
        ))
    }

    /// Creates the record of an agent that has no stored versions.
    pub(in crate::host) fn record(name: &str, tenant_id: TenantId, position: u64) -> AgentRecord {
        AgentRecord {
            id: AgentId::random(),
            tenant_id,
            name: name.parse().unwrap(),
            state: AgentState::Loaded,
            reason: None,
            created_at: Timestamp::from_micros(0),
            created_by: String::new(),
            current: 1,
            versions: Vec::new(),
            position,
            last_lines: Vec::new(),
            is_passive: false,
            has_unsaved_state: false,
        }
    }

    /// Creates an agent with the given manifest and marks its keys as loaded.
    pub(in crate::host) fn agent(
        record: AgentRecord,
        manifest: Manifest,
        node: &Arc<SharedAgentState>,
    ) -> Arc<Agent> {
        let current = CurrentAgentVersion { version: 1, manifest: Arc::new(manifest), module: None };
        let agent = Agent::new(record, current, None, Arc::clone(node), Arc::default());
        agent.schedule().has_keys = true;
        agent
    }

    #[test]
    fn alarms_fire_in_due_order_unless_cancelled() {
        let node = node(1_000);
        let now = Instant::now();
        let agents = [1, 2, 3].map(|position| {
            agent(record(&format!("a{position}"), TenantId::NIL, position), Manifest::default(), &node)
        });
        let delays = [40, 20, 0].map(|ms| now + Duration::from_millis(ms));
        for (agent, at) in agents.iter().zip(delays) {
            assert!(agent.schedule().set_timer(7, crate::host::timers::PendingTimer::new(at, None)));
            node.alarms.set(at, Alarm::Timer(7), agent);
        }
        node.alarms.cancel(delays[1], Alarm::Timer(7), agents[1].id());
        let rung = std::thread::scope(|scope| {
            scope.spawn(|| node.alarms.run());
            let rung = [(); 2].map(|()| node.queue.next(&node.gate, None).map(|agent| agent.position()));
            node.alarms.close();
            rung
        });
        assert_eq!(rung, [Some(3), Some(1)]);
    }

    #[test]
    fn all_agents_count_as_stopped_during_an_emergency() {
        let node = node(1_000);
        let agent = agent(record("a", TenantId::NIL, 1), Manifest::default(), &node);
        assert!(node.gate.set_stopped(true));
        assert_eq!((agent.state(), agent.schedule().state), (AgentState::Stopped, AgentState::Loaded));
        assert!(agent.reserve(1).is_ok(), "what is under way finds its slot");
    }
}
