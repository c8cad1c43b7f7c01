//! Assembles the triggers service: its dependencies and the tasks that a process may run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bowline_causation::{CausationJournal, PortRegistry};
use bowline_deliveries::{ActionSettingsProcessor, RedisQueue};
use bowline_runtime::{Clock, TaskSupervisor};
use bowline_store::EventLogStore;

use crate::{Config, Handle, matching};

/// The dependencies of triggers.
#[derive(Debug, Clone)]
pub struct TriggerDependencies {
    /// The store that holds triggers, events and jobs.
    pub store: Arc<dyn EventLogStore>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The rules for validating actions.
    pub actions: Arc<dyn ActionSettingsProcessor>,
    /// Redis, if the node has one. Matching pushes its jobs there.
    pub redis: Option<RedisQueue>,
    /// This process's name, which operators see on the events that it matched.
    pub instance: String,
    /// The configured registries and contracts of EVM chains, each with its event types. Triggers may use
    /// these names as their registry.
    pub indexed_registries: Arc<BTreeMap<String, BTreeSet<String>>>,
    /// The ports of the other subsystems.
    pub ports: PortRegistry,
}

/// The triggers service for one store, built but not yet running.
#[derive(Debug)]
pub struct TriggerService {
    config: Config,
    dependencies: TriggerDependencies,
    pub(crate) journal: Option<CausationJournal>,
}

impl TriggerService {
    /// Builds the service without starting anything.
    ///
    /// # Errors
    /// The settings are invalid.
    pub fn build(config: &Config, dependencies: TriggerDependencies) -> Result<(Self, Handle), String> {
        let problems = config.problems();
        if !problems.is_empty() {
            return Err(problems.join("; "));
        }
        crate::metrics::declare();
        let handle = Handle::new(config.clone(), dependencies.clone());
        Ok((Self { config: config.clone(), dependencies, journal: None }, handle))
    }

    /// Starts matching events. Chains are distributed automatically among the matching processes.
    pub fn spawn_matching(&self, tasks: &TaskSupervisor) {
        let matcher = matching::Matcher::new(&self.config.matching, &self.dependencies, self.journal.clone());
        tasks.spawn(
            "triggers",
            self.dependencies.store.background().movable(matcher.run(tasks.shutdown().clone())),
        );
    }
}
