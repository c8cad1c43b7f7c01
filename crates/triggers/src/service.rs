//! Puts the triggers together: their dependencies, and the tasks that a process may run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bowline_causation::Journal;
use bowline_deliveries::{ActionRules, RedisQueue};
use bowline_runtime::{Clock, Tasks};
use bowline_store::LineStore;

use crate::{Config, Handle, matching};

/// The dependencies of triggers.
#[derive(Debug, Clone)]
pub struct Dependencies {
    /// Where triggers, events and jobs are.
    pub store: Arc<dyn LineStore>,
    /// The time.
    pub clock: Arc<dyn Clock>,
    /// The rules of actions.
    pub actions: Arc<dyn ActionRules>,
    /// Redis, if the node has one: matching puts its jobs there.
    pub redis: Option<RedisQueue>,
    /// This process's name, as operators see it beside the events that it matched.
    pub instance: String,
    /// The registries and contracts of EVM chains in the settings: names that triggers may use as their registry, each
    /// with the types of its events.
    pub followed: Arc<BTreeMap<String, BTreeSet<String>>>,
}

/// The triggers of a store, not yet running.
#[derive(Debug)]
pub struct Service {
    config: Config,
    dependencies: Dependencies,
    pub(crate) journal: Option<Journal>,
}

impl Service {
    /// Puts it together; nothing runs yet.
    ///
    /// # Errors
    /// Settings that can't be taken.
    pub fn build(config: &Config, dependencies: Dependencies) -> Result<(Self, Handle), String> {
        let problems = config.problems();
        if !problems.is_empty() {
            return Err(problems.join("; "));
        }
        crate::metrics::declare();
        let handle = Handle::new(config.clone(), dependencies.clone());
        Ok((Self { config: config.clone(), dependencies, journal: None }, handle))
    }

    /// Starts to match events: chains share themselves out among the processes that do.
    pub fn spawn_matching(&self, tasks: &Tasks) {
        let matcher = matching::Matcher::new(&self.config.matching, &self.dependencies, self.journal.clone());
        tasks.spawn(
            "triggers",
            self.dependencies.store.background().movable(matcher.run(tasks.shutdown().clone())),
        );
    }
}
