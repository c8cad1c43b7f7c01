//! Hosts this node's agents: their mailboxes, the worker threads that call them, and operators' commands.
//!
//! At most one thread holds an agent at a time, and a call's messages are released only after every change that they
//! depend on is durable. The router chooses receivers and the store writes files; this module does neither.

mod agent;
mod alarms;
mod breaker;
mod budget;
mod canary;
mod checkpoint;
mod commands;
mod effects;
mod error;
mod execution;
mod failures;
mod gate;
mod handover;
pub(crate) mod instances;
mod lifecycle;
mod loading;
mod logs;
mod mailbox;
mod mailbox_slot;
mod node;
mod open;
mod operators;
mod overdue;
mod ownership;
mod ports;
mod queue;
mod registry;
mod removal;
mod revision;
mod schedule;
mod service;
mod snapshots;
mod state;
mod substitute;
mod supervision;
mod tally;
mod timers;
mod trial;
mod worker;

use std::fmt;
use std::sync::{Arc, Mutex};

use bowline_cluster::Cluster;
use bowline_event_log::EventLogHandle;
use bowline_runtime::Clock;

pub(crate) use self::agent::Agent;
pub(crate) use self::checkpoint::BackupPauseGuard;
pub(crate) use self::error::{HostError, OpenError};
pub(crate) use self::lifecycle::{AgentRegistration, LifecycleCommand};
pub(crate) use self::mailbox_slot::MailboxSlot;
use self::node::SharedAgentState;
pub(crate) use self::open::{open_folder, open_registry};
pub(crate) use self::operators::{BreakerCommand, MailboxDrainReport, MemoryCollectionReport};
pub(crate) use self::ports::{MessageOrigin, MessageRouter, RoutedMessage, ToolCaller};
pub(crate) use self::registry::AgentRegistry;
pub(crate) use self::revision::CompiledAgentVersion;
pub(crate) use self::snapshots::{
    AgentMetricsSnapshot, BreakerStatus, CallLatencySummary, CandidateMetricsSnapshot, HostMetricsSnapshot,
};
pub(crate) use self::trial::CandidateVersion;
use crate::config::Config;
use crate::notices::AgentNoticeWriter;
use crate::sandbox::Sandbox;
use crate::store::AgentStore;
use crate::traces::MessageTraceBuffer;

/// A handle to this node's agents and their dependencies. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AgentHostHandle(Arc<Inner>);

/// The dependencies of a [`AgentHostHandle`].
pub(crate) struct HostDependencies {
    pub(crate) config: Config,
    pub(crate) line: EventLogHandle,
    pub(crate) sandbox: Sandbox,
    pub(crate) store: AgentStore,
    pub(crate) registry: AgentRegistry,
    pub(crate) traces: MessageTraceBuffer,
    pub(crate) notices: AgentNoticeWriter,
    pub(crate) router: Arc<dyn MessageRouter>,
    pub(crate) tools: Arc<dyn ToolCaller>,
}

struct Inner {
    dependencies: HostDependencies,
    loader: loading::ModuleLoader,
    /// Held while the emergency stop or the breaker changes, so that the latest setting is written last.
    switch_lock: Mutex<()>,
}

impl AgentHostHandle {
    pub(crate) fn new(parts: HostDependencies) -> Self {
        Self(Arc::new(Inner {
            dependencies: parts,
            loader: loading::ModuleLoader::new(),
            switch_lock: Mutex::default(),
        }))
    }

    pub(crate) fn config(&self) -> &Config {
        &self.0.dependencies.config
    }

    pub(crate) fn clock(&self) -> &Arc<dyn Clock> {
        &self.0.dependencies.line.clock
    }

    pub(crate) fn line(&self) -> &EventLogHandle {
        &self.0.dependencies.line
    }

    pub(crate) fn sandbox(&self) -> &Sandbox {
        &self.0.dependencies.sandbox
    }

    pub(crate) fn store(&self) -> &AgentStore {
        &self.0.dependencies.store
    }

    /// The registry of all agents.
    pub(crate) fn agents(&self) -> &AgentRegistry {
        &self.0.dependencies.registry
    }

    pub(crate) fn traces(&self) -> &MessageTraceBuffer {
        &self.0.dependencies.traces
    }

    pub(crate) fn notices(&self) -> &AgentNoticeWriter {
        &self.0.dependencies.notices
    }

    /// Lets this cluster member's agents run whenever the member holds its lease.
    pub(crate) fn open_lease_gate(&self, cluster: Cluster) {
        self.node().gate.set_lease_source(cluster);
    }

    fn router(&self) -> &Arc<dyn MessageRouter> {
        &self.0.dependencies.router
    }

    fn tools(&self) -> &Arc<dyn ToolCaller> {
        &self.0.dependencies.tools
    }

    fn node(&self) -> &Arc<SharedAgentState> {
        self.0.dependencies.registry.node()
    }
}

impl fmt::Debug for AgentHostHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").field("agents", &self.0.dependencies.registry).finish_non_exhaustive()
    }
}
