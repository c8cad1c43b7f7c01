//! Assembles the deliveries service from its dependencies, and starts the tasks of a process that runs
//! workers.
//!
//! How a worker processes a job is in `workers`.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, OnceLock};

use bowline_causation::calls::ActionCallService;
use bowline_causation::{ActionKind, AutomationRegistry, RequiredPort};
use bowline_outbound::guard::SimulatedTransport;
use bowline_outbound::owner::OwnerKind;
use bowline_runtime::{Clock, RotatingKey, SecretsKeys, TaskSupervisor};
use bowline_store::{Engine, EventLogStore};

use crate::actions::ActionExecutor;
use crate::dispatch::{AGENT_CALL, CALL_OWNER, CallDispatcher};
use crate::protection::ProtectedDestinationCache;
use crate::tables::JobStore;
use crate::{ActionSettingsProcessor, Config, JobOwners, RedisQueue, metrics, tables, workers};

/// The dependencies of deliveries.
#[derive(Clone)]
pub struct DeliveryDependencies {
    /// The store that holds the jobs.
    pub store: Arc<dyn EventLogStore>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// An optional Redis queue, which distributes jobs to workers faster than the store does.
    pub queue: Option<RedisQueue>,
    /// The owners of jobs: one entry for each kind.
    pub owners: Vec<Arc<dyn JobOwners>>,
    /// The key that encrypts the secrets of actions. It must be the same in all processes that share a store.
    pub secrets_key: [u8; 32],
    /// This process's name, which operators see on its attempts.
    pub instance: String,
}

impl fmt::Debug for DeliveryDependencies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dependencies").field("instance", &self.instance).finish_non_exhaustive()
    }
}

/// State shared by a process's workers, maintenance tasks and test sends.
#[derive(Debug)]
pub(crate) struct DeliveryContext {
    pub(crate) config: Config,
    pub(crate) jobs: Arc<dyn JobStore>,
    pub(crate) engine: Engine,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) queue: Option<RedisQueue>,
    pub(crate) owners: HashMap<OwnerKind, Arc<dyn JobOwners>>,
    pub(crate) instance: String,
    pub(crate) actions: Arc<ActionExecutor>,
    pub(crate) protection: ProtectedDestinationCache,
    /// Present if the deliveries are part of a node.
    pub(crate) automation: Option<AutomationRegistry>,
    /// Present if named actions are among the owners.
    pub(crate) dispatcher: Option<RequiredPort<dyn CallDispatcher>>,
    /// Set in a process without the worker role: the only action types that it claims.
    pub(crate) hosted_types: OnceLock<Vec<&'static str>>,
}

/// The deliveries service. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct DeliveryService(pub(crate) Arc<DeliveryContext>);

impl DeliveryService {
    /// Builds the service, without starting any task or opening any connection.
    ///
    /// # Errors
    /// Fails if a setting is invalid, or if an owner kind is registered twice.
    pub fn build(config: &Config, dependencies: DeliveryDependencies) -> Result<Self, String> {
        Self::build_with_transport(None, config, dependencies)
    }

    /// Like [`DeliveryService::build`], but uses `transport` instead of the network if it is set.
    ///
    /// # Errors
    /// The same as for [`DeliveryService::build`].
    pub fn build_with_transport(
        transport: Option<Arc<dyn SimulatedTransport>>,
        config: &Config,
        dependencies: DeliveryDependencies,
    ) -> Result<Self, String> {
        Self::build_with_rotating_key(transport, config, dependencies, &SecretsKeys::default(), None)
    }

    /// Builds the service inside a node, with a secrets key that follows key rotations.
    pub(crate) fn build_with_rotating_key(
        transport: Option<Arc<dyn SimulatedTransport>>,
        config: &Config,
        dependencies: DeliveryDependencies,
        generations: &SecretsKeys,
        automation: Option<AutomationRegistry>,
    ) -> Result<Self, String> {
        let problems = config.problems();
        if !problems.is_empty() {
            return Err(problems.join("; "));
        }
        metrics::declare();
        let DeliveryDependencies { store, clock, queue, owners: given, secrets_key, instance } = dependencies;
        let mut owners = HashMap::new();
        for of_kind in given {
            let kind = of_kind.kind();
            if owners.insert(kind, of_kind).is_some() {
                return Err(format!("two parts of this node own jobs of the kind {kind}"));
            }
        }
        let mut dispatcher = None;
        if let Some(automation) = &automation
            && owners.contains_key(&CALL_OWNER)
        {
            dispatcher = Some(automation.ports().require("deliveries"));
            // This port decides whether a trigger may call a contract without a named action.
            automation.ports().require::<dyn ActionCallService>("deliveries");
        }
        let secrets_key = generations.derive(secrets_key, std::convert::identity);
        let actions = Arc::new(ActionExecutor::new(config, secrets_key, &store, &clock, transport)?);
        let config = config.clone();
        let engine = store.engine();
        let jobs = tables::open(&engine);
        Ok(Self(Arc::new(DeliveryContext {
            config,
            jobs,
            engine,
            clock,
            queue,
            owners,
            instance,
            actions,
            protection: ProtectedDestinationCache::default(),
            automation,
            dispatcher,
            hosted_types: OnceLock::new(),
        })))
    }

    /// Returns the validation rules for actions, for subsystems whose users define actions.
    pub fn action_rules(&self) -> Arc<dyn ActionSettingsProcessor> {
        Arc::clone(&self.0.actions) as Arc<dyn ActionSettingsProcessor>
    }

    /// The key that encrypts the secrets of actions, for [`crate::reseal_action`].
    pub fn secrets_key(&self) -> RotatingKey {
        self.0.actions.secrets_key().clone()
    }

    /// Returns a human-readable reason if this process's workers are deferring every job. Returns `None` if
    /// they are delivering or have had no job yet.
    pub fn stall_reason(&self) -> Option<String> {
        self.0.actions.last_send_error()
    }

    /// Starts the workers. Any number of processes may run them on one store.
    pub fn spawn_workers(&self, tasks: &TaskSupervisor) {
        workers::spawn(&self.0, tasks);
    }

    /// Starts workers only for the actions that need this process's agents or chain, which no separate worker can perform.
    pub(crate) fn spawn_hosted_workers(&self, tasks: &TaskSupervisor) {
        let Some(automation) = &self.0.automation else { return };
        let kinds = [ActionKind::SendToAgent, ActionKind::CallContract].into_iter();
        let mut types: Vec<_> =
            kinds.filter(|kind| automation.supports(*kind)).map(ActionKind::as_str).collect();
        types.extend(automation.hosted_agents().map(|_| AGENT_CALL));
        if !types.is_empty() {
            self.0.hosted_types.get_or_init(|| types);
            self.spawn_workers(tasks);
        }
    }
}
