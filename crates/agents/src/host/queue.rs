//! The queue of agents that have something to do, from which all threads take.
//!
//! Organizations take turns, so that endless calls of one stop no other one: an organization with half of the threads
//! gets no more while agents of others wait, and never the last free thread. An agent with an operator's command comes
//! before those with messages, and passes a closed gate. The agent's [`AgentSchedule`](super::schedule::AgentSchedule)
//! knows whether it is in the queue; a surplus entry costs one check. This file refuses to call an agent.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bowline_runtime::FairQueue;
use bowline_types::TenantId;

use super::agent::Agent;
use super::gate::{Gate, Passage};

/// From this number of threads on, one stays free for organizations that come later. Fewer threads are all in use.
const SPARE_FROM: usize = 4;

/// Further threads for sleeping agents. Beyond these, a sleep occupies a worker.
const SUBSTITUTES_PER_TENANT_MAX: usize = 64;
const SUBSTITUTES_MAX: usize = 512;

/// The part of the queue that an agent joins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// Messages and timers.
    Event,
    /// A command of an operator.
    Command,
}

#[derive(Debug)]
pub(super) struct RunQueue {
    lines: Mutex<Lines>,
    changed: Condvar,
}

#[derive(Debug)]
struct Lines {
    commands: FairQueue<TenantId, Arc<Agent>>,
    events: FairQueue<TenantId, Arc<Agent>>,
    busy: BusyThreads,
    /// The organization of each sleeping agent whose thread has a substitute.
    substitutes: Vec<TenantId>,
    /// Threads that wait for an agent.
    idle: usize,
    is_closed: bool,
}

/// The threads that have an agent.
#[derive(Debug)]
struct BusyThreads {
    /// All threads, also free ones.
    threads: usize,
    by_tenant: HashMap<TenantId, usize>,
}

impl RunQueue {
    /// A queue for this many threads.
    pub(super) fn new(threads: usize) -> Self {
        Self { lines: Mutex::new(Lines::new(threads)), changed: Condvar::new() }
    }

    pub(super) fn push(&self, agent: Arc<Agent>, urgency: Urgency) {
        let tenant_id = agent.tenant_id();
        let mut lines = self.lines();
        match urgency {
            Urgency::Event => lines.events.push_back(tenant_id, agent),
            Urgency::Command => lines.commands.push_back(tenant_id, agent),
        }
        // If no free thread may take the agent, the next busy one that is done finds it.
        let is_awaited = lines.idle > 0 && (lines.busy.is_within_share(tenant_id) || lines.has_spare());
        drop(lines);
        if is_awaited {
            self.changed.notify_one();
        }
    }

    /// The next agent for a thread that has served an agent of the organization `served`; waits for one. None once the
    /// queue is closed and no command is left, or the thread is dismissed.
    pub(super) fn next_unless(
        &self,
        is_dismissed: &AtomicBool,
        gate: &Gate,
        served: Option<TenantId>,
    ) -> Option<Arc<Agent>> {
        let mut lines = self.lines();
        if let Some(tenant_id) = served {
            lines.busy.release(tenant_id);
        }
        loop {
            if is_dismissed.load(Ordering::Acquire) {
                // Another thread takes what this one's release has made available.
                self.changed.notify_one();
                return None;
            }
            let passage = match lines.is_closed || lines.events.is_empty() {
                true => Passage::Barred(None),
                false => gate.passage(Instant::now()),
            };
            if let Some(agent) = lines.take(passage == Passage::Open) {
                return Some(agent);
            }
            if lines.is_closed {
                return None;
            }
            let time = match passage {
                Passage::Barred(known) => known,
                Passage::Open => None,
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
    pub(super) fn next(&self, gate: &Gate, served: Option<TenantId>) -> Option<Arc<Agent>> {
        self.next_unless(&AtomicBool::new(false), gate, served)
    }

    /// Counts a further thread for an organization's sleeping agent; false at a limit.
    pub(super) fn add_substitute(&self, tenant_id: TenantId) -> bool {
        let substitutes = &mut self.lines().substitutes;
        let own = substitutes.iter().filter(|other| **other == tenant_id).count();
        let has_room = own < SUBSTITUTES_PER_TENANT_MAX && substitutes.len() < SUBSTITUTES_MAX;
        substitutes.extend(has_room.then_some(tenant_id));
        has_room
    }

    pub(super) fn remove_substitute(&self, tenant_id: TenantId) {
        let mut lines = self.lines();
        if let Some(index) = lines.substitutes.iter().position(|other| *other == tenant_id) {
            lines.substitutes.swap_remove(index);
        }
        self.changed.notify_all();
    }

    /// A thread that has a substitute is not busy while its agent sleeps.
    pub(super) fn set_sleeping(&self, tenant_id: TenantId, is_sleeping: bool) {
        if is_sleeping {
            self.lines().busy.release(tenant_id);
            self.changed.notify_one();
        } else {
            self.lines().busy.occupy(tenant_id);
        }
    }

    /// Wakes all threads, since the gate has changed.
    pub(super) fn look_again(&self) {
        drop(self.lines());
        self.changed.notify_all();
    }

    /// Ends the threads as soon as no command is left.
    pub(super) fn close(&self) {
        self.lines().is_closed = true;
        self.changed.notify_all();
    }

    fn lines(&self) -> MutexGuard<'_, Lines> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Lines {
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

    /// The next agent, which has the thread from now on. Agents of organizations within their share come first.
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

    /// Whether an organization may have a thread beyond its share. At the end of the process no others come.
    fn has_spare(&self) -> bool {
        self.is_closed || self.busy.has_spare()
    }
}

impl BusyThreads {
    /// Whether an organization has less than half of the threads; one is always within its share.
    fn is_within_share(&self, tenant_id: TenantId) -> bool {
        let own = self.by_tenant.get(&tenant_id).copied().unwrap_or_default();
        own < (self.threads / 2).max(1)
    }

    /// Whether a thread is left for others if one more is taken.
    fn has_spare(&self) -> bool {
        self.threads < SPARE_FROM || self.by_tenant.values().sum::<usize>() + 1 < self.threads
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
    fn an_organization_leaves_half_of_the_threads_to_those_that_wait_and_one_to_those_that_come() {
        let (node, mut lines) = (node(1_000), Lines::new(4));
        let [greedy, other] = [(); 2].map(|()| TenantId::random());
        let add = |lines: &mut Lines, tenant_id| {
            lines.events.push_back(tenant_id, agent(record("a", tenant_id, 1), Manifest::default(), &node));
        };
        let take = |lines: &mut Lines| lines.take(true).map(|agent| agent.tenant_id());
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
