//! The worker threads, which take agents from the run queue and execute their pending work.
//!
//! An agent's time slice ends after [`MESSAGES_MAX`] messages or [`TIME_SLICE`]. The thread checks the gate before each
//! message. A panic aborts the call but never the thread: the message being handled counts as failed, and the agent is
//! reloaded from the store.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, MutexGuard};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use bowline_types::Timestamp;

use super::AgentHostHandle;
use super::agent::Agent;
use super::execution::ExecutionState;
use super::failures::outcome;
use super::gate::GateStatus;
use super::mailbox::QueuedMessage;
use super::schedule::{AgentSchedule, ScheduledItem};
use super::substitute::SubstituteThreads;
use super::tally::{CallMetricsShard, micros};
use super::timers::replayed_timer;
use crate::model::{FailureReason, Message};
use crate::notices::MessageDetails;
use crate::rare_events;
use crate::sandbox::{AgentCallEvent, CallFailure, CallReport, ResidentInstance, observe_sleep};
use crate::store::{ATTEMPTS_PER_CRASH, StoreChange};
use crate::traces::{HopOutcome, MessageHop};

/// The maximum number of messages per time slice.
const MESSAGES_MAX: usize = 64;

/// The length of a time slice. A longer call is not interrupted.
const TIME_SLICE: Duration = Duration::from_millis(10);

/// The stack size of a thread that calls modules. The engine uses up to half a MiB of it.
const STACK_BYTES: usize = 4 << 20;

/// A worker thread, which executes agents.
#[derive(Debug, Clone)]
pub(super) struct AgentWorker {
    host: AgentHostHandle,
    /// The worker's index, which selects its metrics shard and its crash journal slot.
    index: usize,
}

impl AgentWorker {
    pub(super) fn new(host: AgentHostHandle, index: usize) -> Self {
        Self { host, index }
    }

    /// Starts a thread that runs until the queue is closed or `is_dismissed` is set.
    pub(super) fn spawn(self, is_dismissed: Arc<AtomicBool>) -> io::Result<JoinHandle<()>> {
        let thread = Builder::new().name(format!("agents-{}", self.index)).stack_size(STACK_BYTES);
        thread.spawn(move || self.run(&is_dismissed))
    }

    fn run(&self, is_dismissed: &AtomicBool) {
        let node = self.host.node();
        let substitutes = Rc::new(SubstituteThreads::new(self.clone()));
        observe_sleep(Some(Rc::clone(&substitutes) as _));
        let mut served = None;
        while let Some(agent) = node.queue.next_unless_stopped(is_dismissed, &node.gate, served) {
            if agent.schedule().try_claim() {
                substitutes.during_time_slice(agent.tenant_id(), || self.run_agent(&agent));
            }
            served = Some(agent.tenant_id());
        }
        observe_sleep(None);
        substitutes.join();
    }

    pub(super) fn host(&self) -> &AgentHostHandle {
        &self.host
    }

    /// Locks this thread's shard of the node's counters.
    pub(super) fn metrics_shard(&self) -> MutexGuard<'_, CallMetricsShard> {
        self.host.node().meters.shard(self.index)
    }

    pub(super) fn record_routing_time(&self, took: Duration) {
        self.host.node().meters.record_routing_time(self.index, took);
    }

    fn run_agent(&self, agent: &Arc<Agent>) {
        if catch_unwind(AssertUnwindSafe(|| self.run_time_slice(agent))).is_err()
            && catch_unwind(AssertUnwindSafe(|| self.recover(agent))).is_err()
        {
            let agent_id = agent.id();
            tracing::error!(component = "agents", %agent_id, "A message was lost because of a bug in the host");
        }
        agent.update_schedule(AgentSchedule::release);
    }

    fn run_time_slice(&self, agent: &Arc<Agent>) {
        let mut execution = agent.execution();
        execution.sync_trial(agent.trial());
        let began = Instant::now();
        let mut now = began;
        for _ in 0..MESSAGES_MAX {
            let is_passing = self.host.node().gate.status(now) == GateStatus::Open;
            let Some(next) = agent.schedule().next_item(now, is_passing) else { return };
            self.handle(agent, &mut execution, next, now);
            now = Instant::now();
            if now.saturating_duration_since(began) >= TIME_SLICE {
                return;
            }
        }
    }

    fn handle(&self, agent: &Arc<Agent>, execution: &mut ExecutionState, next: ScheduledItem, now: Instant) {
        match next {
            ScheduledItem::Command(command) => self.execute_command(agent, execution, command),
            ScheduledItem::Start => {
                self.try_start(agent, execution, true);
            }
            ScheduledItem::Stray(waiting) => {
                self.dead_letter(
                    agent,
                    waiting,
                    FailureReason::AgentNotFound,
                    "the agent was removed".to_owned(),
                );
            }
            ScheduledItem::Timer(id) if self.ensure_instance(agent, execution) => {
                self.fire_timer(agent, execution, id)
            }
            ScheduledItem::Timer(id) => agent.schedule().retry_timer(id),
            ScheduledItem::Message(waiting)
                if agent.placement().is_some() && agent.schedule().inherited.remove(&waiting.message.id) =>
            {
                self.commit_attempt(agent, waiting);
            }
            ScheduledItem::Message(waiting) => {
                // Store the message first, so that panic recovery finds it even if starting the instance panics.
                execution.current_message = Some(waiting);
                if self.ensure_instance(agent, execution) {
                    self.deliver(agent, execution, now);
                    agent.schedule().delivered_at = now;
                } else if let Some(waiting) = execution.current_message.take() {
                    agent.schedule().mailbox.requeue(waiting);
                }
            }
        }
    }

    /// Before a message inherited in a failover is handled, records an attempt as if it had crashed the
    /// process, so that a poison message cannot crash one node after another.
    fn commit_attempt(&self, agent: &Arc<Agent>, waiting: QueuedMessage) {
        let attempt = StoreChange::Attempts {
            agent: agent.id(),
            message: waiting.message.id,
            count: waiting.attempts + ATTEMPTS_PER_CRASH,
        };
        agent.update_schedule(|schedule| {
            schedule.mailbox.requeue(waiting);
            schedule.pauses += 1;
        });
        let paused = Arc::clone(agent);
        self.host.store().commit_as(agent.fence(), vec![attempt], move |_| {
            paused.update_schedule(|schedule| schedule.pauses -= 1)
        });
    }

    /// Calls the agent with the current message, then applies the effects or handles the failure.
    fn deliver(&self, agent: &Arc<Agent>, execution: &mut ExecutionState, now: Instant) {
        let Some(waiting) = &execution.current_message else { return };
        let message = Arc::clone(&waiting.message);
        let queued = now.saturating_duration_since(waiting.arrived_at);
        let attempts = waiting.attempts.saturating_add(1);
        let sender = self.host.agents().name_of(&message.sender);
        let report = self.call(agent, execution, &message, sender.as_str());
        let at = self.host.clock().now();
        self.record_call_metrics(agent, execution, &report, Some(at));
        let CallReport { result, effects, gas_used, duration: took, host_calls, module_hash } = report;
        let outcome = match &result {
            Ok(()) => HopOutcome::Handled,
            Err(failure) => outcome(&message, attempts, failure),
        };
        // Record the trace before any message is released, so that a client that has its response can find the trace.
        self.host.traces().record(
            now + took,
            MessageHop {
                message: Arc::clone(&message),
                receiver_name: Some(agent.name().clone()),
                queued,
                handled: took,
                gas_used,
                host_calls,
                outcome,
                at,
            },
        );
        match result {
            Ok(()) => {
                execution.record_success(agent);
                self.note_unsaved_state(agent, execution);
                let copy =
                    (execution.is_shadowed() && replayed_timer(&message).is_none()).then(|| effects.clone());
                self.apply_effects(
                    agent,
                    &message,
                    effects,
                    self.handled_message_changes(agent, &message, module_hash),
                );
                if let Some(waiting) = execution.current_message.take() {
                    agent.release_slot(waiting.bytes);
                }
                if let Some(copy) = copy {
                    self.run_shadow(agent, execution, &message, sender.as_str(), &copy);
                }
            }
            Err(failure) => self.handle_message_failure(agent, execution, &failure, effects),
        }
    }

    /// Builds the store changes for a successfully handled message.
    fn handled_message_changes(
        &self,
        agent: &Agent,
        message: &Message,
        module_hash: Option<bowline_ves::Hash>,
    ) -> Vec<StoreChange> {
        let mut changes = Vec::new();
        if message.delivery.is_durable() {
            changes.push(StoreChange::MessageGone(agent.id(), message.id));
        }
        if message.is_audited || agent.current().manifest.audit {
            let details = MessageDetails { module_hash, ..MessageDetails::default() };
            changes.push(self.host.notices().message(message, &details, self.host.clock().now()));
        }
        changes
    }

    fn call(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        message: &Message,
        sender: &str,
    ) -> CallReport {
        // After a crash, the journal identifies the agent and message that killed the process. Only durable messages
        // need an entry, because the others are lost with the process.
        let is_durable = message.delivery.is_durable();
        if is_durable {
            self.host.store().crash_journal().set(self.index, Some((agent.id(), message.id)));
        }
        let timer = replayed_timer(message).map(|id| execution.call(AgentCallEvent::Timer(id)));
        let report =
            timer.or_else(|| self.try_canary(agent, execution, message, sender)).unwrap_or_else(|| {
                execution.call(AgentCallEvent::Message {
                    message,
                    sender,
                    deployment_version: execution.version,
                })
            });
        if is_durable {
            self.clear_crash_journal_entry();
        }
        report
    }

    /// Clears this thread's crash journal entry, since the process survived the message.
    pub(super) fn clear_crash_journal_entry(&self) {
        self.host.store().crash_journal().set(self.index, None);
    }

    /// Calls the agent for a timer.
    fn fire_timer(&self, agent: &Arc<Agent>, execution: &mut ExecutionState, id: u64) {
        let report = execution.call(AgentCallEvent::Timer(id));
        self.record_call_metrics(agent, execution, &report, None);
        match report.result.clone() {
            Ok(()) => {
                execution.record_success(agent);
                self.note_unsaved_state(agent, execution);
                let cause = agent.timer_message(id);
                agent.schedule().remove_timer(id);
                let changes = vec![StoreChange::TimerGone { agent: agent.id(), id }];
                self.apply_effects(agent, &cause, report.effects, changes);
            }
            Err(failure) => self.handle_timer_failure(agent, execution, id, &failure, report),
        }
    }

    /// Updates the metrics and the agent's recorded memory usage after a call. `message_at` is the completion time if
    /// the call handled a message.
    pub(super) fn record_call_metrics(
        &self,
        agent: &Agent,
        execution: &ExecutionState,
        report: &CallReport,
        message_at: Option<Timestamp>,
    ) {
        let has_failed = report.result.is_err();
        let memory_bytes = execution.resident.as_ref().map_or(0, ResidentInstance::memory_bytes);
        agent.record_usage(memory_bytes, execution.keys.bytes());
        {
            let mut tally = agent.counters();
            tally.gas_used = tally.gas_used.saturating_add(report.gas_used);
            tally.host_calls += u64::from(report.host_calls);
            tally.memory_peak = tally.memory_peak.max(memory_bytes);
            if message_at.is_some() {
                tally.handled += u64::from(!has_failed);
                tally.failed += u64::from(has_failed);
                tally.times.record(report.duration);
                tally.last_message_at = message_at;
            }
        }
        if message_at.is_some() {
            let mut meter = self.metrics_shard();
            meter.handled += u64::from(!has_failed);
            meter.failed += u64::from(has_failed);
            meter.handling.saturating_record(micros(report.duration));
        }
        self.record_call_result(report);
    }

    /// Reports a call's result to the metrics and the circuit breaker.
    pub(super) fn record_call_result(&self, report: &CallReport) {
        if report.result.as_ref().is_err_and(CallFailure::exceeds_limit) {
            rare_events::limit_exceeded();
        }
        if self.host.node().gate.record_outcome(report.result.is_err()) {
            self.host.reopen_breaker();
        }
    }
}
