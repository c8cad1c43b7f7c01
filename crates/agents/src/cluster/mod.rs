//! The host as a cluster member: joining, requests to other nodes, and periodic work.
//!
//! The replicated store is in `store/replica`, and the host follows it in `host/ownership.rs`. This module contains
//! what needs both the host and the network: planned moves, the minority queue, the shared secret and backups.

mod balance;
mod live;
mod moves;
mod peers;
mod queue;
mod replay;
mod secret;

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bowline_cluster::{
    AgentMove, AgentWorkload, Cluster, ClusterSettings, EventLogLocation, NodeClusterStatus, NodeLoad,
    RebalanceStrategy, ReplayReport, WorkloadError,
};
use bowline_event_log::EventLogHandle;
use bowline_runtime::{ShutdownSignal, TaskSupervisor, async_trait, compute};
use bowline_types::Secret;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use self::live::LiveHopRelay;
pub(crate) use self::peers::call_json;
use self::queue::NoQuorumMessageQueue;
pub(crate) use self::queue::QueuedWrite;
use self::secret::SharedSecret;
use crate::config::Config;
use crate::host::{BackupPauseGuard, OpenError};
use crate::metrics::AgentMetrics;
use crate::rare_events;
use crate::router::LINK_SERVICE;
use crate::sandbox::Sandbox;
use crate::services::AgentServices;
use crate::store::{
    AgentStoreReplica, ClusterOnlyStoreChange, LoadedAgentRecords, ReplicaSettings, ReplicatedStoreLimits,
    StoreChange,
};
use crate::tools::event_log::LOG_SERVICE;

const TICK_INTERVAL: Duration = Duration::from_millis(500);
/// How long parked agents (those without an owner) wait for their previous node to return once another
/// node could take them.
const PARKING_TIME: Duration = Duration::from_secs(5);
/// How long a request waits for a node that is starting or catching up.
const STARTUP_WAIT: Duration = Duration::from_secs(10);

/// A host that is a member of a cluster. Cheap to clone.
#[derive(Clone)]
pub(crate) struct ClusterMember(Arc<Inner>);

struct Inner {
    host: AgentServices,
    cluster: Cluster,
    secret: SharedSecret,
    /// Cancelled once this node has the cluster's secret.
    ready: CancellationToken,
    queue: NoQuorumMessageQueue,
    replaying: tokio::sync::Mutex<()>,
    moving: tokio::sync::Mutex<()>,
    backup_pauses: Mutex<HashMap<Uuid, BackupPauseGuard>>,
    live: LiveHopRelay,
}

/// The parameters of [`ClusterMember::open`].
pub(crate) struct MemberOptions {
    pub(crate) config: Config,
    pub(crate) settings: ClusterSettings,
    pub(crate) line: EventLogHandle,
    pub(crate) dir: PathBuf,
    pub(crate) secret: Secret,
    pub(crate) secret_file: PathBuf,
}

impl ClusterMember {
    /// Opens the store and founds, joins or resumes the cluster. No agent runs yet.
    pub(crate) async fn open(options: MemberOptions) -> Result<Self, OpenError> {
        let MemberOptions { mut config, settings, line, dir, secret, secret_file } = options;
        let began = Instant::now();
        config.node.clone_from(&settings.name);
        let replica = ReplicaSettings {
            node: settings.name.clone(),
            limits: limits(&config),
            secret_fingerprint: secret::fingerprint(&secret),
            is_member: bowline_cluster::saved_member(&settings.dir).map_err(open_error)?.is_some(),
        };
        let engine_config = config.clone();
        let clock = Arc::clone(&line.clock);
        let writes_max = settings.queued_writes_max;
        let open_files = move || -> Result<_, OpenError> {
            let replica = AgentStoreReplica::open(&dir, replica, clock)?;
            Ok((
                replica,
                NoQuorumMessageQueue::open(&dir.with_file_name(queue::FOLDER), writes_max)?,
                Sandbox::new(&engine_config, Some(&dir))?,
            ))
        };
        let ((store, mut replica), queue, sandbox) = compute(open_files).await.map_err(open_error)??;
        let host =
            AgentServices::assemble(config, line, &secret, sandbox, store, LoadedAgentRecords::default())
                .await?;
        let observer = host.observer();
        let replica = compute(move || replica.start(observer).map(|()| Box::new(replica)))
            .await
            .map_err(open_error)?
            .map_err(open_error)?;
        rare_events::process_recovered(host.agents().len(), began.elapsed());
        let cluster = Box::pin(Cluster::open(settings, replica)).await.map_err(open_error)?;
        host.store().connect(cluster.clone());
        cluster.serve(LINK_SERVICE, Arc::new(host.router().clone()));
        cluster.serve(LOG_SERVICE, Arc::new(host.tools().clone()));
        let member = Self(Arc::new(Inner {
            host,
            cluster,
            secret: SharedSecret::new(secret, secret_file),
            ready: CancellationToken::new(),
            queue,
            replaying: tokio::sync::Mutex::default(),
            moving: tokio::sync::Mutex::default(),
            backup_pauses: Mutex::default(),
            live: LiveHopRelay::new(),
        }));
        member.cluster().serve(peers::SERVICE, Arc::new(member.clone()));
        Ok(member)
    }

    /// Starts the member's tasks. The host leaves the cluster when it has saved its agents.
    pub(crate) fn start(&self, tasks: &TaskSupervisor, metrics: AgentMetrics) {
        tasks.spawn("cluster", self.cluster().clone().run());
        tasks.spawn("cluster member", Box::pin(self.clone().run(metrics, tasks.shutdown().clone())));
    }

    pub(crate) fn host(&self) -> &AgentServices {
        &self.0.host
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        &self.0.cluster
    }

    /// Returns the node's standing in the cluster. Waits for a bounded time if the node is still starting.
    pub(crate) async fn settled_standing(&self) -> NodeClusterStatus {
        if self.cluster().standing() == NodeClusterStatus::Majority && self.0.ready.is_cancelled() {
            return NodeClusterStatus::Majority;
        }
        let settled = async {
            let mut watch = self.cluster().watch_standing();
            let standing = watch
                .wait_for(|standing| *standing != NodeClusterStatus::Starting)
                .await
                .map_or(NodeClusterStatus::Starting, |standing| *standing);
            if standing == NodeClusterStatus::Majority {
                self.0.ready.cancelled().await;
            }
            standing
        };
        timeout(STARTUP_WAIT, settled).await.unwrap_or(NodeClusterStatus::Starting)
    }

    async fn run(self, metrics: AgentMetrics, shutdown: ShutdownSignal) -> Result<(), Infallible> {
        let hosting = async {
            self.obtain_secret().await;
            self.host().open_lease_gate(self.cluster().clone());
            self.0.ready.cancel();
            tokio::join!(
                self.host().notices().clone().run(shutdown.clone()),
                self.colocate_units(),
                self.renew_subscriptions()
            )
        };
        tokio::select! {
            () = shutdown.begun() => {}
            _ = hosting => {}
            () = self.tick(&metrics) => {}
        }
        Ok(())
    }

    /// Periodically reports this node's load, and places parked agents once they have waited for [`PARKING_TIME`].
    async fn tick(&self, metrics: &AgentMetrics) {
        let mut parked_since: Option<Instant> = None;
        loop {
            let machine = metrics.machine();
            let view = self.host().store().view();
            self.cluster().set_load(NodeLoad {
                cpu_percent: machine.process_percent,
                memory_bytes: machine.used_bytes,
                memory_limit_bytes: machine.limit_bytes,
                mailbox_messages: self.host().local_agents().iter().map(|agent| agent.depth() as u64).sum(),
                queued_writes: self.queued_writes(),
            });
            let could_place = view.parked > 0
                && !view.eligible.is_empty()
                && self.cluster().standing() == NodeClusterStatus::Majority;
            parked_since = could_place.then(|| parked_since.unwrap_or_else(Instant::now));
            if parked_since.take_if(|since| since.elapsed() > PARKING_TIME).is_some() {
                self.host()
                    .store()
                    .commit(vec![StoreChange::Cluster(ClusterOnlyStoreChange::PlaceParked)], |_| {});
            }
            sleep(TICK_INTERVAL).await;
        }
    }
}

#[async_trait]
impl AgentWorkload for ClusterMember {
    fn agents_by_node(&self) -> BTreeMap<String, u64> {
        self.host().store().view().agents_by_node.clone()
    }

    fn set_log_location(&self, location: EventLogLocation) {
        self.host().subscriber().set_suspended(location != EventLogLocation::Local);
        self.host().notices().set_spare(location != EventLogLocation::Local);
        self.host().tools().set_log_location(location);
    }

    fn queued_writes(&self) -> u64 {
        self.0.queue.len()
    }

    async fn replay_queued(&self) -> Result<ReplayReport, WorkloadError> {
        self.replay().await.map_err(WorkloadError)
    }

    async fn evacuate(&self) -> Result<Vec<AgentMove>, WorkloadError> {
        self.evacuate_local_agents().await.map_err(WorkloadError)
    }

    async fn rebalance(
        &self,
        strategy: RebalanceStrategy,
        dry_run: bool,
    ) -> Result<Vec<AgentMove>, WorkloadError> {
        self.rebalance_agents(strategy, dry_run).await.map_err(WorkloadError)
    }
}

impl fmt::Debug for ClusterMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClusterMember").field(&self.cluster().name()).finish()
    }
}

fn limits(config: &Config) -> ReplicatedStoreLimits {
    ReplicatedStoreLimits {
        remember_secs: config.remember_days.saturating_mul(86_400),
        letters_max: config.dead_letters_max,
        agents_max: config.agents_max.into(),
        per_tenant_max: config.per_tenant_max.into(),
    }
}

fn open_error(error: impl fmt::Display) -> OpenError {
    OpenError::Failed(error.to_string())
}
