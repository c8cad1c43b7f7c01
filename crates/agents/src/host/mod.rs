//! The agents of this node: their mailboxes, the threads that call them, and the operators' commands.
//!
//! [`Host`] holds all parts of the crate together. One thread at a time has an agent, and a call's messages leave only
//! when every change that they rest on is on the disk. This module refuses to choose receivers, which the router does,
//! and to write files, which the store does.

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
mod figures;
mod gate;
mod handover;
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
mod queue;
mod registry;
mod removal;
mod revision;
mod schedule;
mod service;
mod state;
mod supervision;
mod tally;
mod timers;
mod trial;
mod turn;

use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, Weak};

use bowline_cluster::Cluster;
use bowline_line::Handle as Line;
use bowline_runtime::Clock;

pub(crate) use self::agent::Agent;
pub(crate) use self::checkpoint::AgentPause;
pub(crate) use self::error::{HostError, OpenError};
pub(crate) use self::figures::{AgentFigures, BreakerStatus, CandidateFigures, HostFigures, Latency};
pub(crate) use self::lifecycle::{AgentRegistration, LifecycleCommand};
pub(crate) use self::logs::KeptLine;
pub(crate) use self::mailbox_slot::MailboxSlot;
use self::node::Node;
pub(crate) use self::operators::{BreakerCommand, Collected, Drained};
pub(crate) use self::registry::Registry;
pub(crate) use self::revision::Revision;
pub(crate) use self::trial::Candidate;
use crate::config::Config;
use crate::deployments::Deployments;
use crate::native::Subscriber;
use crate::notices::Notices;
use crate::router::{Router, Tasks};
use crate::sandbox::Sandbox;
use crate::store::Store;
use crate::tools::Tools;
use crate::traces::Traces;

/// This node's agents and everything that they need; cheap to clone.
#[derive(Clone)]
pub(crate) struct Host(Arc<Inner>);

struct Inner {
    config: Config,
    clock: Arc<dyn Clock>,
    line: Line,
    sandbox: Sandbox,
    store: Store,
    registry: Registry,
    traces: Traces,
    router: Router,
    tasks: Tasks,
    notices: Notices,
    tools: Tools,
    subscriber: Subscriber,
    deployments: Deployments,
    loader: loading::ModuleLoader,
    /// Held while a switch of the node changes, so that the disk ends up with its latest position.
    switching: Mutex<()>,
}

/// A link to the host that does not keep it alive, for its own parts.
#[derive(Clone, Default)]
pub(crate) struct WeakHost(Arc<OnceLock<Weak<Inner>>>);

impl WeakHost {
    /// The host; `None` before it is complete and after its end.
    pub(crate) fn upgrade(&self) -> Option<Host> {
        self.0.get().and_then(Weak::upgrade).map(Host)
    }

    fn link(&self, host: &Host) {
        // A host is linked once, when it is made.
        let _ = self.0.set(Arc::downgrade(&host.0));
    }
}

impl Host {
    pub(crate) fn config(&self) -> &Config {
        &self.0.config
    }

    pub(crate) fn clock(&self) -> &Arc<dyn Clock> {
        &self.0.clock
    }

    pub(crate) fn line(&self) -> &Line {
        &self.0.line
    }

    pub(crate) fn sandbox(&self) -> &Sandbox {
        &self.0.sandbox
    }

    pub(crate) fn store(&self) -> &Store {
        &self.0.store
    }

    /// All agents.
    pub(crate) fn agents(&self) -> &Registry {
        &self.0.registry
    }

    pub(crate) fn traces(&self) -> &Traces {
        &self.0.traces
    }

    pub(crate) fn router(&self) -> &Router {
        &self.0.router
    }

    /// Tasks that agents compete for.
    pub(crate) fn tasks(&self) -> &Tasks {
        &self.0.tasks
    }

    pub(crate) fn notices(&self) -> &Notices {
        &self.0.notices
    }

    pub(crate) fn subscriber(&self) -> &Subscriber {
        &self.0.subscriber
    }

    pub(crate) fn tools(&self) -> &Tools {
        &self.0.tools
    }

    pub(crate) fn deployments(&self) -> &Deployments {
        &self.0.deployments
    }

    pub(crate) fn downgrade(&self) -> WeakHost {
        WeakHost(Arc::new(OnceLock::from(Arc::downgrade(&self.0))))
    }

    /// Lets a member's agents run whenever it holds its lease.
    pub(crate) fn open_lease_gate(&self, cluster: Cluster) {
        self.node().gate.follow_lease(cluster);
    }

    fn node(&self) -> &Arc<Node> {
        self.0.registry.node()
    }
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").field("agents", &self.0.registry).finish_non_exhaustive()
    }
}

impl fmt::Debug for WeakHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WeakHost").field("is_linked", &self.0.get().is_some()).finish()
    }
}
