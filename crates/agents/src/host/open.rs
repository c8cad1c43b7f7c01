//! Opens the host and restores agents, timers and messages as they were when the process exited.
//!
//! No agent is called before the worker threads start. An agent is instantiated on its first message, unless its start
//! sets a timer. An agent whose version is missing is restored in the `failed` state, with the reason.

use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bowline_runtime::Clock;

use super::agent::Agent;
use super::alarms::Alarm;
use super::breaker::AgentCircuitBreaker;
use super::budget::MailboxBudget;
use super::error::OpenError;
use super::failures::ATTEMPTS_MAX;
use super::gate::MessageHandlingGate;
use super::node::SharedAgentState;
use super::registry::AgentRegistry;
use super::revision::CurrentAgentVersion;
use super::tally::ShardedCallMetrics;
use super::timers::PendingTimer;
use super::{AgentHostHandle, RoutedMessage};
use crate::config::Config;
use crate::model::{AgentState, FailureReason, Manifest, Message, SendError};
use crate::sandbox::Sandbox;
use crate::store::{
    AgentPlacement, AgentRecord, AgentStore, LoadedAgentRecords, OperatorSwitches, StoreChange,
    StoreSettings, TimerRecord,
};

/// The maximum number of worker threads. Each has a slot in the store's crash journal, which records the
/// message being handled.
const THREADS_MAX: usize = 256;

/// The minimum number of worker threads, unless `workers` is set. With fewer processors, the operating system shares
/// them among the threads.
const THREADS_MIN: usize = 4;

/// The maximum delay of a restored timer, in microseconds. Guards against a wrong system clock.
const TIMER_MICROS_MAX: i64 = 10 * 366 * 86_400 * 1_000_000;

impl AgentHostHandle {
    /// Restores the agents, timers, messages and tool calls that were found in the store. Blocks.
    pub(crate) fn restore(&self, found: LoadedAgentRecords) {
        if self.store().is_replicated() {
            self.node().gate.require_lease();
        }
        found.agents.into_iter().for_each(|record| self.restore_agent(record));
        found.timers.iter().for_each(|timer| self.restore_timer(timer));
        found.messages.into_iter().for_each(|(message, attempts)| self.restore_message(message, attempts));
        self.agents().list(None).iter().for_each(Agent::request_start);
        for call in found.tool_calls {
            if let Some(agent) = self.agents().get(call.agent) {
                self.tools().handle_interrupted_call(agent, call);
            }
        }
    }

    pub(super) fn agent_from_record(
        &self,
        mut record: AgentRecord,
        placement: Option<AgentPlacement>,
    ) -> Arc<Agent> {
        record.state = match record.state {
            // Complete a stop that was interrupted by the process exiting.
            AgentState::Draining => AgentState::Stopped,
            // There is no instance yet.
            AgentState::Running => AgentState::Loaded,
            other => other,
        };
        let current = record.versions.iter().find(|version| version.version == record.current);
        let manifest = current.map(|version| Arc::new(version.manifest.clone()));
        if manifest.is_none() {
            record.state = AgentState::Failed;
            record.reason =
                Some(format!("version {} is no longer retained; deploy the agent again", record.current));
        }
        let manifest = manifest.unwrap_or_else(|| Arc::new(Manifest::default()));
        let current = CurrentAgentVersion { version: record.current, manifest, module: None };
        let registry = self.agents();
        let tenant_id = record.tenant_id;
        Agent::new(
            record,
            current,
            placement,
            Arc::clone(registry.node()),
            registry.tenant_mailbox_usage(tenant_id),
        )
    }

    fn restore_agent(&self, record: AgentRecord) {
        let agent = self.agent_from_record(record, None);
        if !self.agents().restore(&agent) {
            let agent_id = agent.id();
            let name = agent.name();
            tracing::error!(component = "agents", %agent_id, %name, "Agent is skipped because another agent has its name");
        }
    }

    /// Reschedules a stored timer. An overdue timer fires once, immediately.
    pub(super) fn restore_timer(&self, timer: &TimerRecord) {
        let Some(agent) = self.agents().get(timer.agent) else { return };
        let left = timer.due_at.micros().saturating_sub(self.clock().now().micros());
        let at = Instant::now() + Duration::from_micros(left.clamp(0, TIMER_MICROS_MAX).unsigned_abs());
        let pending = PendingTimer::new(at, timer.slot)
            .with_causal_root(timer.causal_root)
            .with_overdue_since((left < 0).then_some(timer.due_at));
        if agent.update_schedule(|schedule| schedule.set_timer(timer.id, pending)) {
            self.node().alarms.set(at, Alarm::Timer(timer.id), &agent);
        }
    }

    /// Returns a stored message to its mailbox. It becomes a dead letter if its agent is gone or it has crashed the
    /// process too often.
    fn restore_message(&self, message: Arc<Message>, attempts: u32) {
        match message.receiver.agent().and_then(|id| self.agents().get(id)) {
            Some(agent) if attempts < ATTEMPTS_MAX => {
                let slot = Some(agent.force_reserve(message.bytes(), attempts));
                self.router().release(vec![RoutedMessage { message, slot }]);
            }
            agent => self.dead_letter_stored_message(message, attempts, agent.is_some()),
        }
    }

    /// Turns a stored message into a dead letter without calling its agent.
    pub(super) fn dead_letter_stored_message(&self, message: Arc<Message>, attempts: u32, has_agent: bool) {
        let Some(id) = message.receiver.agent() else { return };
        let (reason, problem) = match has_agent {
            true => {
                (FailureReason::HandlerFailed, "the process terminated twice while handling this message")
            }
            false => (FailureReason::AgentNotFound, "the agent no longer exists"),
        };
        let router = self.router();
        let mut changes = vec![StoreChange::MessageGone(id, message.id)];
        let failures = router.route_failure(&message, reason, problem, &mut changes);
        changes.push(router.dead_letter(message, SendError::new(reason, problem), attempts, None));
        router.commit(failures, changes);
    }
}

/// The number of worker threads. The default is one more than the processor count, because no organization may occupy
/// all threads.
pub(super) fn worker_thread_count(config: &Config) -> usize {
    let processors = || thread::available_parallelism().map_or(2, usize::from);
    let threads = if config.workers == 0 { (processors() + 1).max(THREADS_MIN) } else { config.workers };
    threads.min(THREADS_MAX)
}

pub(crate) fn open_folder(
    config: &Config,
    dir: &Path,
    clock: Arc<dyn Clock>,
) -> Result<(Sandbox, AgentStore, LoadedAgentRecords), OpenError> {
    let remember = Duration::from_secs(config.remember_days.saturating_mul(86_400));
    let settings = StoreSettings { id_retention: remember, dead_letters_max: config.dead_letters_max };
    let (store, found) = AgentStore::open(dir, settings, clock)?;
    Ok((Sandbox::new(config, Some(dir))?, store, found))
}

pub(crate) fn open_registry(
    config: &Config,
    switches: &OperatorSwitches,
    clock: &Arc<dyn Clock>,
) -> Result<AgentRegistry, OpenError> {
    let breaker = AgentCircuitBreaker::new(switches.breaker.clone(), clock.now(), Instant::now());
    let bytes_max = usize::try_from(config.mailboxes_mib.saturating_mul(1 << 20)).unwrap_or(usize::MAX);
    let meters = ShardedCallMetrics::new(worker_thread_count(config))
        .map_err(|error| OpenError::Failed(error.to_string()))?;
    let node = SharedAgentState::new(
        MessageHandlingGate::new(breaker, switches.agents_stopped),
        MailboxBudget::new(bytes_max),
        meters,
    );
    Ok(AgentRegistry::new(Arc::new(node), config.agents_max, config.per_tenant_max))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_count_has_minimum_unless_workers_is_set() {
        assert!((THREADS_MIN..=THREADS_MAX).contains(&worker_thread_count(&Config::default())));
        assert_eq!(worker_thread_count(&Config { workers: 2, ..Config::default() }), 2);
    }
}
