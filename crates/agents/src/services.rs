//! Composes the host with the layers above it: the router, tasks, tools, subscriptions and deployments.
//!
//! Routes and the cluster reach everything through [`AgentServices`], which dereferences to the [`AgentHostHandle`]. None of the composed
//! modules imports this one, and this one only builds, starts and connects them.

use std::convert::Infallible;
use std::mem;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use bowline_event_log::EventLogHandle;
use bowline_runtime::compute;
use bowline_types::Secret;
use tokio::runtime::Handle;

use crate::config::Config;
use crate::deployments::DeploymentService;
use crate::host::{AgentHostHandle, HostDependencies, OpenError, open_folder, open_registry};
use crate::native::SubscriptionReconciler;
use crate::notices::AgentNoticeWriter;
use crate::rare_events;
use crate::router::{AgentMessageRouter, ContractNetService};
use crate::sandbox::Sandbox;
use crate::store::{AgentStore, LoadedAgentRecords, PlacementCause, ReplicaUpdate};
use crate::tools::AgentToolService;
use crate::traces::MessageTraceBuffer;

/// A host and the services around it; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct AgentServices(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    host: AgentHostHandle,
    router: AgentMessageRouter,
    tasks: ContractNetService,
    tools: AgentToolService,
    subscriber: SubscriptionReconciler,
    deployments: DeploymentService,
}

impl AgentServices {
    /// Opens the agents' directory without starting anything.
    ///
    /// # Errors
    /// Fails if the engine does not start, the directory cannot be used, or a setting is invalid.
    pub(crate) async fn open(
        config: Config,
        line: EventLogHandle,
        dir: PathBuf,
        secret: Secret,
    ) -> Result<Self, OpenError> {
        let settings = config.clone();
        let clock = Arc::clone(&line.clock);
        let began = Instant::now();
        let opened = compute(move || open_folder(&settings, &dir, clock)).await;
        let (sandbox, store, found) = opened.map_err(|error| OpenError::Failed(error.to_string()))??;
        let services = Self::assemble(config, line, &secret, sandbox, store, found).await?;
        rare_events::process_recovered(services.agents().len(), began.elapsed());
        Ok(services)
    }

    /// Builds the services on an open store, and restores what was found in it.
    pub(crate) async fn assemble(
        config: Config,
        line: EventLogHandle,
        secret: &Secret,
        sandbox: Sandbox,
        store: AgentStore,
        mut found: LoadedAgentRecords,
    ) -> Result<Self, OpenError> {
        let clock = Arc::clone(&line.clock);
        let traces = MessageTraceBuffer::new(&config);
        let registry = open_registry(&config, &found.switches, &clock)?;
        let router = AgentMessageRouter::new(registry.clone(), store.clone(), traces.clone(), &line, &config);
        let tasks = ContractNetService::new(router.clone(), registry.clone(), clock);
        let notices = AgentNoticeWriter::new(line.clone(), store.clone(), secret);
        let tools = AgentToolService::new(router.clone(), registry.clone(), notices.clone(), &config, secret)
            .map_err(OpenError::Failed)?;
        let host = AgentHostHandle::new(HostDependencies {
            notices,
            router: Arc::new(router.clone()),
            tools: Arc::new(tools.clone()),
            config,
            line,
            sandbox,
            store,
            registry,
            traces,
        });
        let deployments =
            DeploymentService::new(host.clone(), tools.clone(), mem::take(&mut found.deployments));
        let restored = host.clone();
        compute(move || restored.restore(found))
            .await
            .map_err(|error| OpenError::Failed(error.to_string()))?;
        Ok(Self(Arc::new(Inner {
            host,
            router,
            tasks,
            tools,
            subscriber: SubscriptionReconciler::default(),
            deployments,
        })))
    }

    /// Starts the threads that execute agents, and the background tasks of all services. They stop when
    /// `tasks` shuts down.
    pub(crate) fn start(&self, tasks: &bowline_runtime::TaskSupervisor) {
        let shutdown = tasks.shutdown();
        let services = self.clone();
        let stop = shutdown.clone();
        // The task keeps all services alive, because the host's last writes are still observed.
        tasks.spawn("agents", async move { AgentHostHandle::clone(&services).run(stop).await });
        let router = self.router().clone().run(shutdown.clone());
        tasks.spawn("agents' router", async move {
            router.await;
            Ok::<_, Infallible>(())
        });
        // A cluster member starts writing notices only after it has obtained the cluster's key.
        if !self.store().is_replicated() {
            let notices = self.notices().clone().run(shutdown.clone());
            tasks.spawn("agents' notices", async move {
                notices.await;
                Ok::<_, Infallible>(())
            });
        }
        let deployments = self.deployments().clone().run(shutdown.clone());
        tasks.spawn("agents' deployments", async move {
            deployments.await;
            Ok::<_, Infallible>(())
        });
    }

    /// Applies a replica's updates, without keeping the services alive. It MUST be created within the runtime.
    pub(crate) fn observer(&self) -> impl Fn(ReplicaUpdate) + Send + Sync + use<> {
        let services = Arc::downgrade(&self.0);
        let runtime = Handle::current();
        move |update| {
            let _runtime = runtime.enter();
            if let Some(services) = services.upgrade() {
                services.apply_update(update);
            }
        }
    }

    pub(crate) fn router(&self) -> &AgentMessageRouter {
        &self.0.router
    }

    pub(crate) fn tasks(&self) -> &ContractNetService {
        &self.0.tasks
    }

    pub(crate) fn tools(&self) -> &AgentToolService {
        &self.0.tools
    }

    pub(crate) fn subscriber(&self) -> &SubscriptionReconciler {
        &self.0.subscriber
    }

    pub(crate) fn deployments(&self) -> &DeploymentService {
        &self.0.deployments
    }
}

impl Deref for AgentServices {
    type Target = AgentHostHandle;

    fn deref(&self) -> &AgentHostHandle {
        &self.0.host
    }
}

impl Inner {
    /// Applies an update to the host first, because deployments depend on its agents.
    fn apply_update(&self, update: ReplicaUpdate) {
        let Self { host, deployments, .. } = self;
        match update {
            ReplicaUpdate::Deployment { record, is_own } => deployments.apply_committed(*record, is_own),
            ReplicaUpdate::DeploymentGone(id) => deployments.apply_removal(id),
            ReplicaUpdate::Reset(records) => {
                host.apply_update(ReplicaUpdate::Reset(Vec::new()));
                deployments.reset(records);
            }
            ReplicaUpdate::Placed(agents, cause) if cause != PlacementCause::Created => {
                let ids = agents.iter().map(|placed| placed.record.id).collect();
                host.apply_update(ReplicaUpdate::Placed(agents, cause));
                deployments.resync_reassigned_agents(host, &ids);
            }
            update => host.apply_update(update),
        }
    }
}
