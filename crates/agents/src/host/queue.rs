//! The run queue of agents that have work, shared by all worker threads.
//!
//! Organizations are served round-robin, so that one organization's endless calls cannot starve another. An
//! organization that holds half of the threads gets no more while other organizations' agents are waiting, and cannot
//! exceed that share by taking the last free thread. Agents with an operator's command run before agents with messages,
//! even while the gate is closed.
//!
//! An agent's [`AgentSchedule`](super::schedule::AgentSchedule) records whether the agent is queued, so a stale entry
//! costs only one check. This module never calls an agent.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bowline_runtime::FairQueue;
use bowline_types::TenantId;

use super::agent::Agent;
use super::gate::{GateStatus, MessageHandlingGate};

/// With at least this many threads, one is kept free for organizations whose work arrives later. Smaller pools use
/// every thread.
const SPARE_THREAD_POOL_SIZE_MIN: usize = 4;

/// Limits on the additional threads started for sleeping agents. Beyond them, a sleeping agent occupies a worker.
const SUBSTITUTES_PER_TENANT_MAX: usize = 64;
const SUBSTITUTES_MAX: usize = 512;

/// The priority class in which an agent is queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunQueuePriority {
    /// Messages and timers.
    Event,
    /// An operator's command.
    Command,
}

#[derive(Debug)]
pub(super) struct RunQueue {
    state: Mutex<RunQueueState>,
    changed: Condvar,
}

#[derive(Debug)]
struct RunQueueState {
    commands: FairQueue<TenantId, Arc<Agent>>,
    events: FairQueue<TenantId, Arc<Agent>>,
    busy: BusyThreads,
    /// The organization of each sleeping agent whose thread has a substitute.
    substitutes: Vec<TenantId>,
    /// The number of threads that are waiting for an agent.
    idle: usize,
    is_closed: bool,
}

/// Counts the threads that hold an agent, by organization.
#[derive(Debug)]
struct BusyThreads {
    /// The total number of threads, including idle ones.
    threads: usize,
    by_tenant: HashMap<TenantId, usize>,
}

impl RunQueue {
    /// Creates a queue for `threads` worker threads.
    pub(super) fn new(threads: usize) -> Self {
        Self { state: Mutex::new(RunQueueState::new(threads)), changed: Condvar::new() }
    }

    pub(super) fn push(&self, agent: Arc<Agent>, urgency: RunQueuePriority) {
        let tenant_id = agent.tenant_id();
        let mut lines = self.lock_state();
        match urgency {
            RunQueuePriority::Event => lines.events.push_back(tenant_id, agent),
            RunQueuePriority::Command => lines.commands.push_back(tenant_id, agent),
        }
        // If no idle thread may take the agent, the next busy thread to finish picks it up.
        let is_awaited = lines.idle > 0 && (lines.busy.is_within_share(tenant_id) || lines.has_spare());
        drop(lines);
        if is_awaited {
            self.changed.notify_one();
        }
    }

    /// Blocks until an agent is available and returns it. `served` is the organization of the agent that the thread has
    /// just released. Returns `None` once the queue is closed and no command remains, or when `is_dismissed` is set.
    pub(super) fn next_unless_stopped(
        &self,
        is_dismissed: &AtomicBool,
        gate: &MessageHandlingGate,
        served: Option<TenantId>,
    ) -> Option<Arc<Agent>> {
        let mut lines = self.lock_state();
        if let Some(tenant_id) = served {
            lines.busy.release(tenant_id);
        }
        loop {
            if is_dismissed.load(Ordering::Acquire) {
                // Wake another thread to take any work that this thread's release has unblocked.
                self.changed.notify_one();
                return None;
            }
            let gate_status = match lines.is_closed || lines.events.is_empty() {
                true => GateStatus::Closed(None),
                false => gate.status(Instant::now()),
            };
            if let Some(agent) = lines.take(gate_status == GateStatus::Open) {
                return Some(agent);
            }
            if lines.is_closed {
                return None;
            }
            let time = match gate_status {
                GateStatus::Closed(known) => known,
                GateStatus::Open => None,
            };
            lines.idle += 1;
            lines = match time {
                Some(time) => {
                    self.changed.wait_timeout(lines, time).unwrap_or_else(PoisonError::into_inner).0
                }
                None => self.changed.wait(lines).unwrap_or_else(PoisonError::into_inner),
            };
            lines.idle -= 1;
        }
    }

    #[cfg(test)]
    pub(super) fn next(&self, gate: &MessageHandlingGate, served: Option<TenantId>) -> Option<Arc<Agent>> {
        self.next_unless_stopped(&AtomicBool::new(false), gate, served)
    }

    /// Registers a substitute thread for an organization's sleeping agent. Returns false if a limit is reached.
    pub(super) fn add_substitute(&self, tenant_id: TenantId) -> bool {
        let substitutes = &mut self.lock_state().substitutes;
        let own = substitutes.iter().filter(|other| **other == tenant_id).count();
        let has_capacity = own < SUBSTITUTES_PER_TENANT_MAX && substitutes.len() < SUBSTITUTES_MAX;
        substitutes.extend(has_capacity.then_some(tenant_id));
        has_capacity
    }

    pub(super) fn remove_substitute(&self, tenant_id: TenantId) {
        let mut lines = self.lock_state();
        if let Some(index) = lines.substitutes.iter().position(|other| *other == tenant_id) {
            lines.substitutes.swap_remove(index);
        }
        self.changed.notify_all();
    }

    /// Marks a thread that has a substitute as idle while its agent sleeps, and as busy again afterwards.
    pub(super) fn set_sleeping(&self, tenant_id: TenantId, is_sleeping: bool) {
        if is_sleeping {
            self.lock_state().busy.release(tenant_id);
            self.changed.notify_one();
        } else {
            self.lock_state().busy.occupy(tenant_id);
        }
    }

    /// Wakes all threads to recheck the gate after it has changed.
    pub(super) fn notify_gate_changed(&self) {
        // Taking the lock ensures that a thread that saw the old gate state is already waiting, so it cannot miss the
        // wakeup.
        drop(self.lock_state());
        self.changed.notify_all();
    }

    /// Makes the threads exit once no command remains.
    pub(super) fn close(&self) {
        self.lock_state().is_closed = true;
        self.changed.notify_all();
    }

    fn lock_state(&self) -> MutexGuard<'_, RunQueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RunQueueState {
    fn new(threads: usize) -> Self {
        Self {
            commands: FairQueue::default(),
            events: FairQueue::default(),
            busy: BusyThreads { threads, by_tenant: HashMap::new() },
            substitutes: Vec::new(),
            idle: 0,
            is_closed: false,
        }
    }

    /// Takes the next agent and counts the thread as busy for its organization. Organizations within their share come
    /// first. Only commands are considered unless `is_passing` is set.
    fn take(&mut self, is_passing: bool) -> Option<Arc<Agent>> {
        let has_spare = self.has_spare();
        let Self { commands, events, busy, .. } = self;
        let mut events = is_passing.then_some(events);
        let within = |tenant_id: &TenantId| busy.is_within_share(*tenant_id);
        let beyond = |_: &TenantId| has_spare;
        let (tenant_id, agent) = commands
            .pop(within)
            .or_else(|| events.as_mut()?.pop(within))
            .or_else(|| commands.pop(beyond))
            .or_else(|| events.as_mut()?.pop(beyond))?;
        busy.occupy(tenant_id);
        Some(agent)
    }

    /// Whether an organization may exceed its share of threads. Always true during shutdown, when no new work arrives.
    fn has_spare(&self) -> bool {
        self.is_closed || self.busy.has_spare()
    }
}

impl BusyThreads {
    /// Whether an organization holds fewer than half of the threads. Its share is always at least one thread.
    fn is_within_share(&self, tenant_id: TenantId) -> bool {
        let own = self.by_tenant.get(&tenant_id).copied().unwrap_or_default();
        own < (self.threads / 2).max(1)
    }

    /// Whether a thread would remain free after one more is taken. Always true below [`SPARE_THREAD_POOL_SIZE_MIN`] threads.
    fn has_spare(&self) -> bool {
        self.threads < SPARE_THREAD_POOL_SIZE_MIN || self.by_tenant.values().sum::<usize>() + 1 < self.threads
    }

    fn occupy(&mut self, tenant_id: TenantId) {
        *self.by_tenant.entry(tenant_id).or_default() += 1;
    }

    fn release(&mut self, tenant_id: TenantId) {
        if let Entry::Occupied(mut own) = self.by_tenant.entry(tenant_id) {
            *own.get_mut() -= 1;
            if *own.get() == 0 {
                own.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::agent::tests::{agent, node, record};
    use crate::model::Manifest;

    #[test]
    fn organization_gets_half_the_threads_under_contention_and_all_but_one_alone() {
        let node = node(1_000);
        let mut lines = RunQueueState::new(4);
        let [greedy, other] = [(); 2].map(|()| TenantId::random());
        let add = |lines: &mut RunQueueState, tenant_id| {
            lines.events.push_back(tenant_id, agent(record("a", tenant_id, 1), Manifest::default(), &node));
        };
        let take = |lines: &mut RunQueueState| lines.take(true).map(|agent| agent.tenant_id());
        (0..9).for_each(|_| add(&mut lines, greedy));
        let taken = [(); 4].map(|()| take(&mut lines));
        assert_eq!(taken, [Some(greedy), Some(greedy), Some(greedy), None]);
        (0..3).for_each(|_| add(&mut lines, other));
        assert_eq!(take(&mut lines), Some(other));
        lines.busy.release(greedy);
        assert_eq!(take(&mut lines), Some(other), "the greedy one still has half");
        lines.busy.release(greedy);
        assert_eq!(take(&mut lines), Some(greedy), "now the other one has half");
        assert_eq!(take(&mut lines), None);
    }
}
