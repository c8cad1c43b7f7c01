//! Handles failed calls: retries and dead letters for messages, backoff and quarantine for agents.
//!
//! The effects of a failed call are discarded, except for its log lines. Its message is never lost: it is either
//! retried, or it becomes a dead letter and the sender is notified. [`super::supervision`] decides how long an agent
//! backs off.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::json;

use super::agent::Agent;
use super::alarms::Alarm;
use super::commands::{InstanceCommand, UnloadReason};
use super::effects::OutgoingEffects;
use super::execution::ExecutionState;
use super::mailbox::QueuedMessage;
use super::supervision::{CrashCause, SupervisionDecision, backoff_after, restarts_with_failed_agent};
use super::worker::AgentWorker;
use crate::model::{
    AgentState, FailureReason, LogLevel, Message, MessageParty, SendError, SupervisionPolicy,
    SupervisionStrategy,
};
use crate::notices::MessageDetails;
use crate::sandbox::{CallEffects, CallFailure, CallReport, ResidentInstance};
use crate::store::{DeadLetterAddress, StoreChange};
use crate::traces::{HopOutcome, MessageHop};

/// The maximum number of attempts for a durable message or a timer, including the first.
pub(super) const ATTEMPTS_MAX: u32 = 3;

/// The outcome of a message whose call failed. `attempts` includes the failed call.
pub(super) fn outcome(message: &Message, attempts: u32, failure: &CallFailure) -> HopOutcome {
    let reason = failure.reason();
    let problem = failure.to_string();
    if should_retry(message, attempts, reason) {
        HopOutcome::Failed(reason, problem)
    } else {
        HopOutcome::Dead(reason, problem)
    }
}

/// Whether a failed message is retried. An invalid message is not, because it would be invalid on the next attempt too.
fn should_retry(message: &Message, attempts: u32, reason: FailureReason) -> bool {
    message.delivery.is_durable()
        && message.id.allows_retries()
        && attempts < ATTEMPTS_MAX
        && reason != FailureReason::InvalidMessage
}

impl ExecutionState {
    /// Clears the crash history after a successful call, which shows that the earlier crashes were caused by their
    /// messages.
    pub(super) fn record_success(&mut self, agent: &Agent) {
        if mem::take(&mut self.has_crashed) {
            agent.failures().clear();
        }
    }
}

impl AgentWorker {
    /// Handles a failed call for the current message.
    pub(super) fn handle_message_failure(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        failure: &CallFailure,
        effects: CallEffects,
    ) {
        let waiting = execution.current_message.take();
        let first = waiting.as_ref().filter(|waiting| waiting.attempts == 0);
        let cause = first.map_or(CrashCause::Retry, |first| CrashCause::Sender(first.message.sender.clone()));
        let is_broken = self.drop_instance_if_broken(agent, execution, failure, cause, effects);
        if let Some(waiting) = waiting {
            self.retry(agent, waiting, failure.reason(), failure.to_string(), !is_broken);
        }
    }

    /// Handles a failed timer call: retries the timer, or records a dead letter after the last attempt.
    pub(super) fn handle_timer_failure(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        id: u64,
        failure: &CallFailure,
        report: CallReport,
    ) {
        let tries =
            execution.failed_timer.filter(|(failed, _)| *failed == id).map_or(0, |(_, tries)| tries) + 1;
        let message = agent.timer_message(id);
        let reason = failure.reason();
        let outcome = if tries < ATTEMPTS_MAX { HopOutcome::Failed } else { HopOutcome::Dead };
        self.trace_failure(agent, Arc::clone(&message), &report, outcome(reason, failure.to_string()));
        let cause = if tries == 1 { CrashCause::Sender(MessageParty::Router) } else { CrashCause::Retry };
        let is_broken = self.drop_instance_if_broken(agent, execution, failure, cause, report.effects);
        if tries < ATTEMPTS_MAX {
            execution.failed_timer = Some((id, tries));
            agent.schedule().retry_timer(id);
            if !is_broken {
                self.start_backoff(agent, backoff_after(tries));
            }
            return;
        }
        execution.failed_timer = None;
        agent.schedule().remove_timer(id);
        self.log_to_agent(
            agent,
            LogLevel::Error,
            format!("timer {id} was abandoned after {tries} attempts: {failure}"),
        );
        let letter = self.host().router().dead_letter(
            Arc::clone(&message),
            SendError::new(reason, failure.to_string()),
            tries,
            None,
        );
        let gone = vec![StoreChange::TimerGone { agent: agent.id(), id }, letter];
        self.commit_and_release(agent, &message, gone, OutgoingEffects::default());
    }

    /// Traces a failed call of a timer or a canary.
    pub(super) fn trace_failure(
        &self,
        agent: &Agent,
        message: Arc<Message>,
        report: &CallReport,
        outcome: HopOutcome,
    ) {
        let hop = MessageHop {
            message,
            receiver_name: Some(agent.name().clone()),
            queued: Duration::ZERO,
            handled: report.duration,
            gas_used: report.gas_used,
            host_calls: report.host_calls,
            outcome,
            at: self.host().clock().now(),
        };
        self.host().traces().record(Instant::now(), hop);
    }

    /// Recovers from a panic in the host. The instance and its saved state are discarded, and the keys are reloaded
    /// from the store.
    pub(super) fn recover(&self, agent: &Arc<Agent>) {
        self.clear_crash_journal_entry();
        let mut execution = agent.execution();
        let waiting = execution.current_message.take();
        let problem = "internal host error during this call; see the node's log";
        self.lose_state(agent, &mut execution, problem);
        self.handle_crash(agent, &mut execution, problem, CrashCause::Agent);
        self.drop_keys(agent, &mut execution);
        agent.schedule().mark_overdue_timers_due(Instant::now());
        if let Some(waiting) = waiting {
            self.retry(agent, waiting, FailureReason::HandlerFailed, problem.to_owned(), false);
        }
    }

    /// Turns a message into a dead letter and notifies its sender.
    pub(super) fn dead_letter(
        &self,
        agent: &Arc<Agent>,
        waiting: QueuedMessage,
        reason: FailureReason,
        problem: String,
    ) {
        let QueuedMessage { message, bytes, attempts, .. } = waiting;
        let router = self.host().router();
        let mut changes = Vec::new();
        let routed = router.route_failure(&message, reason, &problem, &mut changes);
        let address = Some(DeadLetterAddress::Name(agent.name().to_string()));
        changes.push(router.dead_letter(
            Arc::clone(&message),
            SendError::new(reason, problem),
            attempts,
            address,
        ));
        if message.is_audited || agent.current().manifest.audit {
            changes.push(self.host().notices().message(
                &message,
                &MessageDetails::default(),
                self.host().clock().now(),
            ));
        }
        let is_durable = message.delivery.is_durable();
        if is_durable {
            changes.push(StoreChange::MessageGone(agent.id(), message.id));
        }
        // A removed agent's dead letters bypass the limit on pending dead letters, so that none is lost.
        if is_durable || agent.schedule().is_removed {
            self.commit_and_release(
                agent,
                &message,
                changes,
                OutgoingEffects { routed, tool_calls: Vec::new() },
            );
        } else {
            // The message was only in memory, so its sender gets the failure without waiting for the disk.
            router.release(routed);
            self.store_dead_letter(agent, &message, changes);
        }
        agent.release_slot(bytes);
    }

    /// Handles a lost instance: backs off or quarantines the agent, and restarts members of its supervision group.
    pub(super) fn handle_crash(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        problem: &str,
        cause: CrashCause,
    ) {
        execution.has_crashed = true;
        self.drop_instance(agent, execution);
        agent.counters().crashes += 1;
        self.metrics_shard().crashes += 1;
        self.log_to_agent(agent, LogLevel::Error, problem.to_owned());
        let rules = agent.manifest().supervision.clone();
        let verdict = agent.failures().record_failure(Instant::now(), &rules, cause);
        match verdict {
            SupervisionDecision::Backoff(time) => self.start_backoff(agent, time),
            SupervisionDecision::Quarantine => self.quarantine(agent, problem),
        }
        self.restart_group_members(agent, &rules);
    }

    /// Deletes the saved state of an earlier instance from the store.
    pub(super) fn delete_saved_state(&self, agent: &Agent, execution: &mut ExecutionState) {
        self.set_unsaved_state(agent, false);
        if mem::take(&mut execution.has_state) {
            let forgotten = vec![StoreChange::State { agent: agent.id(), state: None }];
            self.host().store().commit_as(agent.fence(), forgotten, |_| {});
        }
    }

    /// Keeps the log lines of a failed call, and drops the instance if it is broken. Returns whether it was broken.
    fn drop_instance_if_broken(
        &self,
        agent: &Arc<Agent>,
        execution: &mut ExecutionState,
        failure: &CallFailure,
        cause: CrashCause,
        effects: CallEffects,
    ) -> bool {
        agent.logs().append_call_lines(effects.logs, effects.logs_dropped, self.host().clock().now());
        let is_broken = execution.resident.as_ref().is_none_or(ResidentInstance::is_broken);
        if is_broken {
            self.lose_state(agent, execution, &format!("its instance crashed: {failure}"));
            self.handle_crash(agent, execution, &failure.to_string(), cause);
        } else {
            self.log_to_agent(agent, LogLevel::Warn, failure.to_string());
        }
        is_broken
    }

    /// Returns a message to the mailbox for another attempt, or turns it into a dead letter. The boolean
    /// parameter adds a backoff before the retry.
    fn retry(
        &self,
        agent: &Arc<Agent>,
        mut waiting: QueuedMessage,
        reason: FailureReason,
        problem: String,
        should_back_off: bool,
    ) {
        waiting.attempts = waiting.attempts.saturating_add(1);
        if !should_retry(&waiting.message, waiting.attempts, reason) {
            return self.dead_letter(agent, waiting, reason, problem);
        }
        let message = waiting.message.id;
        let count = waiting.attempts;
        let tried = vec![StoreChange::Attempts { agent: agent.id(), message, count }];
        self.host().store().commit_as(agent.fence(), tried, |_| {});
        agent.schedule().mailbox.requeue(waiting);
        if should_back_off {
            self.start_backoff(agent, backoff_after(count));
        }
    }

    fn start_backoff(&self, agent: &Arc<Agent>, time: Duration) {
        let until = Instant::now() + time;
        agent.schedule().set_backoff(Some(until));
        self.host().node().alarms.set(until, Alarm::BackoffElapsed, agent);
    }

    /// Quarantines an agent that has failed too often. The agent and its messages wait for an operator.
    fn quarantine(&self, agent: &Arc<Agent>, problem: &str) {
        if agent.update_schedule(|schedule| schedule.transition_to(AgentState::Failed)) != Ok(true) {
            return;
        }
        let agent_id = agent.id();
        let name = agent.name();
        tracing::warn!(component = "agents", %agent_id, %name, problem, "Agent failed too often, and is in quarantine");
        let payload = json!({ "name": name, "problem": problem });
        self.host().save_state(agent, Some(problem.to_owned()), Some(("agent.failed", payload)), |_| {});
    }

    /// Restarts other agents in the supervision group, according to the manifest's strategy.
    fn restart_group_members(&self, agent: &Agent, rules: &SupervisionPolicy) {
        if rules.strategy == SupervisionStrategy::OneForOne {
            return;
        }
        let Some(group) = rules.group.as_ref() else { return };
        for other in self.host().agents().list(Some(agent.tenant_id())) {
            let is_member = other.current().manifest.supervision.group.as_ref() == Some(group);
            if is_member
                && restarts_with_failed_agent(rules.strategy, agent.position(), other.position())
                && other.schedule().is_resident
            {
                other.update_schedule(|schedule| {
                    schedule
                        .push_command(InstanceCommand::Unload { reason: UnloadReason::Reload, done: None })
                });
            }
        }
    }

    /// Writes the dead letter of a non-durable message in the background. If too many dead letters are already pending,
    /// the write counts as one of the agent's own commits, which applies backpressure without losing the dead letter.
    fn store_dead_letter(&self, agent: &Arc<Agent>, message: &Arc<Message>, changes: Vec<StoreChange>) {
        let node = Arc::clone(self.host().node());
        if node.try_reserve_dead_letter() {
            self.host().store().commit(changes, move |_| node.release_dead_letter());
        } else {
            self.commit_and_release(agent, message, changes, OutgoingEffects::default());
        }
    }

    pub(super) fn log_to_agent(&self, agent: &Agent, level: LogLevel, text: String) {
        agent.logs().append_host_line(level, text, self.host().clock().now());
    }
}
