//! The core of a node: the event log, the subsystems and their tasks, on top of an open store.
//!
//! [`Node`](super::Node) adds the data folder, the listener, and disk and process monitoring. A simulation
//! supplies its own disk, clock and network, so the same subsystems run there and stop in the same order.
//! This module opens no file, binds no address and does not read the system clock, except for subsystems that
//! are configured with their own address.

use std::sync::Arc;
use std::time::Duration;

use bowline_causation::{AutomationRegistry, RegistryGuard};
use bowline_event_log::{AutoCommit, PayloadValidator};
use bowline_gateway::{ApiSurface, DrainFlag};
use bowline_runtime::{Clock, MetricsHandle, ShutdownSignal, TaskSupervisor, async_trait};
use bowline_schemas::SchemaRegistry;
use bowline_store::sealed_columns::SealedColumn;
use bowline_store::{EventLogStore, StoreError};
use bowline_subsystem::{
    BuiltSubsystem, KeyFiles, ProcessRole, SelfDiagnostics, Subsystem, SubsystemDependencies, SubsystemError,
    SubsystemTasks,
};
use bowline_types::StoreId;
use bowline_ves::{Rejected, Rejection, SecretKey, SequencerSigner, VerifiedEvent};
use uuid::Uuid;

use super::Error;
use crate::config::{Config, ProcessRoles};
use crate::store_metrics::StoreMetricsReader;
use crate::subsystem_list;

/// The time that the event log's tasks have to finish after the last connection has closed.
const TASKS_GRACE: Duration = Duration::from_secs(4);

/// The resources that the hosting process provides to an [`NodeCore`].
pub struct NodeCoreResources<'h> {
    /// The open store, including the subsystems' tables.
    pub store: Arc<dyn EventLogStore>,
    /// The source of the current time.
    pub clock: Arc<dyn Clock>,
    /// The sequencer's id and key.
    pub sequencer: (Uuid, SecretKey),
    /// The subsystems' key files.
    pub keys: &'h dyn KeyFiles,
    /// A handle for reading the process's metrics.
    pub metrics: MetricsHandle,
    /// The name that identifies this process to operators in records of its activity.
    pub instance: String,
    /// Runs the diagnostic checks. Without it, the store and subsystem checks are skipped.
    pub diagnostics: Option<Arc<dyn SelfDiagnostics>>,
}

impl std::fmt::Debug for NodeCoreResources<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Host").field("instance", &self.instance).finish_non_exhaustive()
    }
}

/// The event log and the subsystems, built but not yet running.
#[derive(Debug)]
pub struct NodeCore {
    roles: ProcessRoles,
    store: Arc<dyn EventLogStore>,
    handle: bowline_event_log::EventLogHandle,
    /// `None` once the service has been started.
    line: Option<bowline_event_log::EventLogService>,
    /// The subsystems, each with the role that runs its tasks.
    subsystems: Vec<(ProcessRole, BuiltSubsystem)>,
    store_metrics: StoreMetricsReader,
    drain: DrainFlag,
    tasks: TaskSupervisor,
    registry: RegistryGuard,
}

impl NodeCore {
    /// Builds the event log and the given subsystems. Also returns the dependencies of the gateway, which the
    /// caller builds.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn build(
        config: &Config,
        parts: &[Box<dyn Subsystem>],
        host: NodeCoreResources<'_>,
    ) -> Result<(Self, bowline_gateway::GatewayDependencies), Error> {
        let NodeCoreResources { store, clock, sequencer, keys, metrics, instance, diagnostics: examiner } =
            host;
        let roles = config.roles;
        let signer = register_signer(sequencer, store.as_ref(), clock.as_ref()).await?;
        let schemas = SchemaRegistry::new(config.schemas.clone(), Arc::clone(&store), Arc::clone(&clock));
        let mut event_log_config = config.line.clone();
        if !roles.has(ProcessRole::GATEWAY) {
            // Gateways create the commitments. Any other process would only race with them.
            event_log_config.commitments.auto = AutoCommit::Off;
        } else if config.line.commitments.auto == AutoCommit::Witnessed
            && !config.checkpoints.witnesses.is_empty()
        {
            event_log_config.commitments.auto = AutoCommit::Unclaimed;
        }
        let (line, handle) = bowline_event_log::EventLogService::build(
            &event_log_config,
            bowline_event_log::EventLogDependencies {
                store: Arc::clone(&store),
                signer,
                clock,
                payloads: Some(Arc::new(ClientEventCheck {
                    schemas: schemas.clone(),
                    reserved: parts.iter().flat_map(|part| part.reserved_stores()).copied().collect(),
                })),
            },
        );
        let store_is_shared = config.store.url.is_some() && !roles.is_all();
        let ground = SharedDependencies { line: &handle, keys, metrics: &metrics, instance, store_is_shared };
        let registry = RegistryGuard(AutomationRegistry::new(handle.clone()));
        let mut built = ground.build(parts, roles, &registry.0).await?;
        let collectors = built.iter_mut().flat_map(|(_, part)| std::mem::take(&mut part.store_metrics));
        let collectors = StoreMetricsReader::start(store.engine(), collectors.collect()).await;
        let drain = DrainFlag::default();
        let gateway = bowline_gateway::GatewayDependencies {
            line: handle.clone(),
            schemas,
            subsystems: bowline_gateway::SubsystemContributions {
                self_diagnostics: examiner,
                ..gateway_contributions(&mut built)
            },
            limits: event_log_config.limits,
            metrics,
            drain: drain.clone(),
            roles: roles.names(),
            api_surface: if roles.has(ProcessRole::GATEWAY) {
                ApiSurface::Everything
            } else {
                ApiSurface::VitalSigns
            },
        };
        let tasks = TaskSupervisor::new(ShutdownSignal::new());
        Ok((
            Self {
                roles,
                store,
                handle,
                line: Some(line),
                subsystems: built,
                store_metrics: collectors,
                drain,
                tasks,
                registry,
            },
            gateway,
        ))
    }

    pub(super) fn roles(&self) -> ProcessRoles {
        self.roles
    }

    pub(super) fn line(&self) -> &bowline_event_log::EventLogHandle {
        &self.handle
    }

    /// Returns the journal and the subsystems' ports.
    pub(super) fn automation(&self) -> &AutomationRegistry {
        &self.registry.0
    }

    /// Returns the subsystems' columns that contain secrets.
    pub(super) fn sealed_columns(&self) -> Vec<SealedColumn> {
        self.subsystems.iter().flat_map(|(_, part)| part.sealed_columns.clone()).collect()
    }

    /// Starts the event log's tasks, and returns the subsystems' carry-over handlers, which need those tasks
    /// to append events.
    pub(super) fn start_line(&mut self) -> Vec<Arc<dyn bowline_subsystem::CarryOverHandler>> {
        if let Some(line) = self.line.take() {
            line.spawn(&self.tasks);
        }
        self.subsystems.iter_mut().filter_map(|(_, part)| part.carry_over.take()).collect()
    }

    /// Returns the task group that stops after the last request, so that the process can add its own tasks.
    pub(super) fn tasks(&self) -> &TaskSupervisor {
        &self.tasks
    }

    /// Runs the tasks and `serve` until `stop` resolves or one of them ends, and then shuts down in order:
    /// - `serve` is signalled and completes its in-flight requests, while the followers of the event log and
    ///   of chains finish their current step.
    /// - The event log writes its pending events.
    /// - The store closes.
    ///
    /// # Errors
    /// A task failed, or connections did not close in time.
    pub async fn run<S>(
        mut self,
        serve: impl FnOnce(ShutdownSignal) -> S + Send,
        stop: impl Future<Output = ()> + Send,
    ) -> Result<(), Error>
    where
        S: Future<Output = Result<(), bowline_http::Error>> + Send,
    {
        self.start_line();
        let Self {
            roles,
            store,
            handle: _,
            line: _,
            subsystems: parts,
            store_metrics,
            drain,
            tasks,
            registry: _registry,
        } = self;
        let grace = parts.iter().map(|(_, part)| part.grace).fold(TASKS_GRACE, Duration::max);
        let followers = TaskSupervisor::new(ShutdownSignal::new());
        tasks.spawn("figures", store_metrics.run(tasks.shutdown().clone()));
        let of_parts = SubsystemTasks { followers: followers.clone(), request_tasks: tasks.clone() };
        for (role, part) in parts {
            let start = if roles.has(role) { part.start } else { part.start_without_role };
            start(&of_parts);
        }
        let closing = ShutdownSignal::new();
        let serving = serve(closing.clone());
        tokio::pin!(serving);
        let event_log_failed = tasks.shutdown().clone();
        let follower_failed = followers.shutdown().clone();
        let ended = tokio::select! {
            ended = &mut serving => Some(ended),
            () = stop => None,
            () = event_log_failed.begun() => None,
            () = follower_failed.begun() => None,
        };
        tracing::info!(component = "node", "Draining");
        drain.begin();
        closing.begin();
        followers.shutdown().begin();
        let served = async {
            match ended {
                Some(ended) => ended,
                None => serving.await,
            }
        };
        let (served, followed) = tokio::join!(served, followers.join(grace));
        tasks.shutdown().begin();
        let joined = tasks.join(TASKS_GRACE).await;
        store.close().await;
        joined?;
        followed?;
        served?;
        Ok(())
    }
}

/// The dependencies that all subsystems share.
struct SharedDependencies<'n> {
    line: &'n bowline_event_log::EventLogHandle,
    keys: &'n dyn KeyFiles,
    metrics: &'n MetricsHandle,
    instance: String,
    store_is_shared: bool,
}

impl SharedDependencies<'_> {
    /// Builds the subsystems in reverse list order, and returns them with their roles in list order.
    async fn build(
        self,
        parts: &[Box<dyn Subsystem>],
        roles: ProcessRoles,
        automation: &AutomationRegistry,
    ) -> Result<Vec<(ProcessRole, BuiltSubsystem)>, Error> {
        let mut built = Vec::with_capacity(parts.len());
        for part in parts.iter().rev() {
            let dependencies = SubsystemDependencies {
                line: self.line.clone(),
                automation: automation.clone(),
                keys: self.keys,
                runs_here: roles.has(part.role()),
                store_is_shared: self.store_is_shared,
                instance: self.instance.clone(),
                metrics: self.metrics.clone(),
            };
            built.push((part.role(), part.build(&dependencies).await?));
        }
        automation.ports().check().map_err(SubsystemError::from)?;
        built.reverse();
        Ok(built)
    }
}

/// Collects the subsystems' contributions to the gateway.
fn gateway_contributions(
    built: &mut [(ProcessRole, BuiltSubsystem)],
) -> bowline_gateway::SubsystemContributions {
    let description = Some(subsystem_list::openapi_document().clone());
    let mut surface = bowline_gateway::SubsystemContributions { openapi: description, ..Default::default() };
    for (_, part) in built {
        surface.routes.extend(part.routes.take());
        surface.lifecycle_sources.append(&mut part.lifecycle_sources);
        surface.facts.append(&mut part.facts);
        surface.external_services.append(&mut part.external_services);
        surface.route_guard = surface.route_guard.take().or(part.route_guard.take());
        surface.traces = surface.traces.take().or(part.traces.take());
        surface.key_registry = surface.key_registry.take().or(part.key_registry.take());
    }
    surface
}

/// Validates events from clients: payloads must match their schemas, and the stream must not be reserved for
/// the node.
#[derive(Debug)]
struct ClientEventCheck {
    schemas: SchemaRegistry,
    /// The stores that only subsystems may write to.
    reserved: Vec<StoreId>,
}

#[async_trait]
impl PayloadValidator for ClientEventCheck {
    async fn check(
        &self,
        events: Vec<VerifiedEvent>,
    ) -> Result<Vec<Result<VerifiedEvent, Box<Rejected>>>, StoreError> {
        let results = self.schemas.validate_events(events).await?;
        let results = results.into_iter().map(|one| {
            let event = one?;
            let rejection = match bowline_event_log::authorship::check_unreserved(&event.envelope) {
                Err(rejection) => rejection,
                Ok(()) if self.reserved.contains(&event.envelope.stream.store_id) => {
                    let problem = "only the node itself can write events to this store".to_owned();
                    Rejection::MalformedEvent { field: "store_id", problem }
                }
                Ok(()) => return Ok(event),
            };
            Err(Box::new(Rejected { envelope: event.envelope, rejection }))
        });
        Ok(results.collect())
    }
}

/// Registers the sequencer's key in the store, so that its receipts can be verified.
async fn register_signer(
    sequencer: (Uuid, SecretKey),
    store: &dyn EventLogStore,
    clock: &dyn Clock,
) -> Result<Arc<SequencerSigner>, Error> {
    let (sequencer_id, key) = sequencer;
    let known = store.sequencer_keys().await?;
    if !known.is_empty() && known.iter().all(|record| record.public_key != key.public().to_bytes()) {
        tracing::warn!(
            component = "node",
            %sequencer_id,
            known = known.len(),
            "Receipts are signed with a new key: if the previous key was omitted by mistake, set \
             VES_SEQUENCER_SIGNING_KEY or restore sequencer.key"
        );
    }
    let record = store.register_sequencer_key(sequencer_id, key.public().to_bytes(), clock.now()).await?;
    Ok(Arc::new(SequencerSigner { sequencer_id, key_version: record.key_version, key }))
}
