//! An agent's schedule: its waiting messages, timers and commands, and the rules by which a thread takes the agent and
//! picks the next one of them.
//!
//! An agent is in the queue once and with one thread at a time. A thread that releases an agent checks here again, so
//! no arrival is overlooked. An agent whose keys left the memory waits until the disk has all its writes. This file
//! refuses to call the agent.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::mem;
use std::time::Instant;

use super::commands::InstanceCommand;
use super::loading::ModuleLoad;
use super::mailbox::{Mailbox, QueuedMessage};
use super::queue::Urgency;
use super::timers::PendingTimer;
use crate::model::{AgentState, MessageId};

/// Writes of one agent that may be on their way to the disk. With more, the agent waits for the disk.
const COMMITS_MAX: usize = 256;

/// Bytes of these writes: a module writes faster than a disk does.
const COMMIT_BYTES_MAX: usize = 64 << 20;

/// Timers of one agent that may wait.
pub(super) const TIMERS_MAX: usize = 1_000;

/// Where the agent is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Idle,
    /// It is in the queue.
    Queued,
    /// A thread has it.
    Busy,
}

/// The next thing for a thread to do.
#[derive(Debug)]
pub(super) enum ScheduledItem {
    Command(InstanceCommand),
    Timer(u64),
    /// Start an instance for the timers that `agent_init` may set.
    Start,
    Message(QueuedMessage),
    /// A message that came to an agent which is removed.
    Stray(QueuedMessage),
}

/// The schedule of one agent.
#[derive(Debug)]
pub(super) struct AgentSchedule {
    pub(super) state: AgentState,
    /// The agent is removed.
    pub(super) is_gone: bool,
    /// The agent runs on another node or under a later placement, and is never scheduled here.
    pub(super) is_remote: bool,
    /// The sizes of the durable messages that wait on the owner.
    pub(super) remote_messages: HashMap<MessageId, usize>,
    /// Messages from before a failover whose attempt is not committed yet.
    pub(super) inherited: HashSet<MessageId>,
    phase: Phase,
    commands: VecDeque<InstanceCommand>,
    pub(super) mailbox: Mailbox,
    /// Timers that are set, with their moments, including those that are due.
    timers: BTreeMap<u64, PendingTimer>,
    due: VecDeque<u64>,
    rests_until: Option<Instant>,
    /// Writes on their way to the disk, and their bytes.
    commits: usize,
    commit_bytes: usize,
    /// Whether its keys are in memory.
    pub(super) has_keys: bool,
    /// Whether it has an instance.
    pub(super) is_resident: bool,
    /// When it was called last.
    pub(super) used_at: Instant,
    /// When its last completed call for a message began.
    pub(super) delivered_at: Instant,
    /// When it last left a state in which it handles nothing.
    resumed_at: Instant,
    /// Backups for which it must not handle messages and timers.
    pub(super) pauses: usize,
    /// Whether it must start even without a message.
    pub(super) needs_start: bool,
    pub(super) load: ModuleLoad,
}

impl AgentSchedule {
    pub(super) fn new(state: AgentState) -> Self {
        Self {
            state,
            is_gone: false,
            is_remote: false,
            remote_messages: HashMap::new(),
            inherited: HashSet::new(),
            phase: Phase::Idle,
            commands: VecDeque::new(),
            mailbox: Mailbox::default(),
            timers: BTreeMap::new(),
            due: VecDeque::new(),
            rests_until: None,
            commits: 0,
            commit_bytes: 0,
            has_keys: false,
            is_resident: false,
            used_at: Instant::now(),
            delivered_at: Instant::now(),
            resumed_at: Instant::now(),
            pauses: 0,
            needs_start: false,
            load: ModuleLoad::Idle,
        }
    }

    /// The part of the queue that the agent must join now; `None` if it has nothing to do, or is there already.
    pub(super) fn call_up(&mut self, now: Instant) -> Option<Urgency> {
        if self.phase != Phase::Idle {
            return None;
        }
        let urgency = self.readiness(now)?;
        self.phase = Phase::Queued;
        Some(urgency)
    }

    /// Adds a command. An agent that is in the queue already can join again, among those with commands.
    pub(super) fn command(&mut self, command: InstanceCommand) {
        if self.is_remote {
            return;
        }
        self.commands.push_back(command);
        if self.phase == Phase::Queued {
            self.phase = Phase::Idle;
        }
    }

    /// A thread takes the agent out of the queue; false if another one was faster.
    pub(super) fn begin(&mut self) -> bool {
        let is_queued = self.phase == Phase::Queued;
        if is_queued {
            self.phase = Phase::Busy;
        }
        is_queued
    }

    /// The thread releases the agent, which can join the queue again.
    pub(super) fn end(&mut self) {
        self.phase = Phase::Idle;
    }

    /// The next thing for the thread that has the agent. Without `is_passing` the agent is not called for messages
    /// and timers.
    pub(super) fn next(&mut self, now: Instant, is_passing: bool) -> Option<ScheduledItem> {
        match self.readiness(now)? {
            Urgency::Command => {
                let command = self.commands.pop_front().map(ScheduledItem::Command);
                command.or_else(|| self.mailbox.take().map(ScheduledItem::Stray))
            }
            Urgency::Event if is_passing => {
                self.used_at = now;
                self.due
                    .pop_front()
                    .map(ScheduledItem::Timer)
                    .or_else(|| self.mailbox.take().map(ScheduledItem::Message))
                    .or_else(|| self.needs_start.then_some(ScheduledItem::Start))
            }
            Urgency::Event => None,
        }
    }

    fn readiness(&self, now: Instant) -> Option<Urgency> {
        if self.is_remote || (!self.has_keys && self.commits > 0) {
            return None;
        }
        // A removed agent's messages become dead letters without a call.
        let may_commit = self.commits < COMMITS_MAX && self.commit_bytes < COMMIT_BYTES_MAX;
        if !self.commands.is_empty() || (self.is_gone && may_commit && !self.mailbox.is_empty()) {
            return Some(Urgency::Command);
        }
        let is_able = self.state.handles()
            && self.pauses == 0
            && !matches!(self.load, ModuleLoad::Compiling)
            && may_commit
            && self.rests_until.is_none_or(|until| until <= now);
        (is_able && (self.needs_start || !self.due.is_empty() || !self.mailbox.is_empty()))
            .then_some(Urgency::Event)
    }

    /// Stops scheduling the agent for good, fails its commands, and returns its mailbox.
    pub(super) fn retire(&mut self) -> Mailbox {
        self.is_remote = true;
        self.commands.clear();
        mem::take(&mut self.mailbox)
    }

    /// Begins to drain: the agent takes no more messages, and handles those that wait. False if it handles none now.
    pub(super) fn drain(&mut self) -> bool {
        if self.state == AgentState::Loaded {
            // It starts for the messages that wait.
            self.state = AgentState::Running;
        }
        self.turn_to(AgentState::Draining).is_ok()
    }

    /// Until then the agent handles commands only. `None` ends the rest.
    pub(super) fn rest(&mut self, until: Option<Instant>) {
        self.rests_until = until;
    }

    /// Whether messages wait that the agent handles.
    pub(super) fn has_messages(&self) -> bool {
        self.state.handles() && !self.mailbox.is_empty()
    }

    /// Since when messages have been waiting without any being delivered.
    pub(super) fn mailbox_due_since(&self) -> Option<Instant> {
        self.due_since(self.mailbox.oldest()?.max(self.delivered_at))
    }

    /// When the earliest timer was or will be due.
    pub(super) fn timer_due_since(&self) -> Option<Instant> {
        self.due_since(self.timers.values().map(|timer| timer.at).min()?)
    }

    fn due_since(&self, at: Instant) -> Option<Instant> {
        self.state.handles().then(|| at.max(self.resumed_at))
    }

    /// Whether nothing waits, nothing is in hand, and everything is on the disk.
    pub(super) fn is_at_rest(&self) -> bool {
        self.phase == Phase::Idle && self.commits == 0 && self.mailbox.is_empty()
    }

    /// Whether the agent is neither in the queue nor in a thread's hands.
    pub(super) fn is_idle(&self) -> bool {
        self.phase == Phase::Idle
    }

    /// A write of this many bytes is on its way to the disk.
    pub(super) fn begin_commit(&mut self, bytes: usize) {
        self.commits += 1;
        self.commit_bytes += bytes;
    }

    /// A write of this many bytes is on the disk.
    pub(super) fn end_commit(&mut self, bytes: usize) {
        self.commits = self.commits.saturating_sub(1);
        self.commit_bytes = self.commit_bytes.saturating_sub(bytes);
    }

    /// Whether the agent's memory may reflect writes that are not committed. Those of a retired agent never will be.
    pub(super) fn has_commits(&self) -> bool {
        self.commits > 0 || self.is_remote
    }

    /// Sets a timer; false if there are too many.
    pub(super) fn set_timer(&mut self, id: u64, timer: PendingTimer) -> bool {
        let is_free = self.timers.len() < TIMERS_MAX;
        if is_free {
            self.timers.insert(id, timer);
        }
        is_free
    }

    /// Removes a timer, and answers with its moment.
    pub(super) fn remove_timer(&mut self, id: u64) -> Option<Instant> {
        let at = self.timers.remove(&id)?.at;
        self.due.retain(|due| *due != id);
        Some(at)
    }

    /// Notes that a timer is due, unless it was cancelled.
    pub(super) fn ring(&mut self, id: u64) {
        if self.timers.contains_key(&id) && !self.due.contains(&id) {
            self.due.push_back(id);
        }
    }

    /// A timer that failed is tried again before anything else.
    pub(super) fn ring_again(&mut self, id: u64) {
        if self.timers.contains_key(&id) {
            self.due.push_front(id);
        }
    }

    /// Rings all timers whose moment is over: a panic may have taken one that was due.
    pub(super) fn ring_overdue(&mut self, now: Instant) {
        let overdue: Vec<u64> =
            self.timers.iter().filter(|(_, timer)| timer.at <= now).map(|(id, _)| *id).collect();
        overdue.into_iter().for_each(|id| self.ring(id));
    }

    pub(super) fn timers(&self) -> &BTreeMap<u64, PendingTimer> {
        &self.timers
    }

    /// Removes all timers, and answers with their moments.
    pub(super) fn take_timers(&mut self) -> BTreeMap<u64, PendingTimer> {
        self.due.clear();
        mem::take(&mut self.timers)
    }

    /// Changes the state; false if it is the present one.
    ///
    /// # Errors
    /// The present state, if the new one can't follow it.
    pub(super) fn turn_to(&mut self, next: AgentState) -> Result<bool, AgentState> {
        if self.state == next {
            return Ok(false);
        }
        if self.is_gone || !self.state.may_become(next) {
            return Err(self.state);
        }
        if !self.state.handles() {
            self.resumed_at = Instant::now();
        }
        self.state = next;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::commands::UnloadReason;

    /// An agent that has its keys in memory and a timer that is due.
    fn awake() -> (AgentSchedule, Instant) {
        let (mut schedule, now) = (AgentSchedule::new(AgentState::Loaded), Instant::now());
        schedule.has_keys = true;
        assert!(schedule.set_timer(1, PendingTimer::new(now, None)));
        schedule.ring(1);
        (schedule, now)
    }

    #[test]
    fn what_comes_while_a_thread_has_the_agent_is_not_overlooked() {
        let (mut schedule, now) = awake();
        assert_eq!(schedule.call_up(now), Some(Urgency::Event));
        assert_eq!(schedule.call_up(now), None, "it is in the queue once");
        assert!(schedule.begin() && !schedule.begin());
        assert!(matches!(schedule.next(now, true), Some(ScheduledItem::Timer(1))));
        assert!(schedule.next(now, true).is_none());
        assert!(schedule.set_timer(2, PendingTimer::new(now, None)));
        schedule.ring(2);
        assert_eq!(schedule.call_up(now), None, "a thread has it");
        schedule.end();
        assert_eq!(schedule.call_up(now), Some(Urgency::Event));
    }

    #[test]
    fn a_command_passes_messages_that_wait_at_the_gate() {
        let (mut schedule, now) = awake();
        assert_eq!(schedule.call_up(now), Some(Urgency::Event));
        schedule.command(InstanceCommand::Unload { reason: UnloadReason::Idle, done: None });
        assert_eq!(schedule.call_up(now), Some(Urgency::Command));
        assert!(schedule.begin() && !schedule.begin(), "the entry among those with events is void");
        assert!(matches!(schedule.next(now, false), Some(ScheduledItem::Command(_))));
        assert!(schedule.next(now, false).is_none());
    }

    #[test]
    fn work_is_due_until_it_advances_unless_the_agent_is_suspended() {
        let (mut schedule, now) = awake();
        let message = crate::host::mailbox::tests::message(crate::model::MessagePriority::Low);
        schedule.mailbox.push(QueuedMessage::new(message, 1, 0, now));
        let due = |schedule: &AgentSchedule| [schedule.mailbox_due_since(), schedule.timer_due_since()];
        assert_eq!(due(&schedule), [Some(now); 2]);
        schedule.delivered_at = now + std::time::Duration::from_secs(1);
        assert_eq!(due(&schedule), [Some(schedule.delivered_at), Some(now)], "messages do not hide a timer");
        schedule.turn_to(AgentState::Suspended).unwrap();
        assert_eq!(due(&schedule), [None; 2]);
    }

    #[test]
    fn an_agent_without_keys_waits_for_the_disk() {
        let (mut schedule, now) = awake();
        schedule.begin_commit(1);
        schedule.has_keys = false;
        assert_eq!(schedule.call_up(now), None);
        schedule.end_commit(1);
        assert_eq!(schedule.call_up(now), Some(Urgency::Event));
    }

    #[test]
    fn a_rest_a_suspension_and_a_slow_disk_each_hold_it_back() {
        let (mut schedule, now) = awake();
        let later = now + std::time::Duration::from_secs(1);
        schedule.rest(Some(later));
        assert_eq!(schedule.call_up(now), None);
        schedule.state = AgentState::Suspended;
        assert_eq!(schedule.call_up(later), None);
        schedule.state = AgentState::Running;
        (0..COMMITS_MAX).for_each(|_| schedule.begin_commit(1));
        assert_eq!(schedule.call_up(later), None);
        schedule.end_commit(1);
        schedule.begin_commit(COMMIT_BYTES_MAX);
        schedule.end_commit(1);
        assert_eq!(schedule.call_up(later), None, "few writes may have many bytes");
        schedule.end_commit(COMMIT_BYTES_MAX);
        assert_eq!(schedule.call_up(later), Some(Urgency::Event));
    }

    #[test]
    fn a_timer_that_was_taken_back_does_not_ring() {
        let (mut schedule, now) = awake();
        assert_eq!(schedule.remove_timer(1), Some(now));
        schedule.ring(1);
        assert_eq!(schedule.call_up(now), None);
        assert!(schedule.set_timer(3, PendingTimer::new(now, None)));
        schedule.ring_overdue(now);
        assert!(matches!(schedule.next(now, true), Some(ScheduledItem::Timer(3))), "a panic took it");
        schedule.remove_timer(3);
        let set = (0..2_000).filter(|id| schedule.set_timer(*id, PendingTimer::new(now, None))).count();
        assert_eq!(set, TIMERS_MAX);
    }
}
