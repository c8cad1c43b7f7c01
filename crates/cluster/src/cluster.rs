//! The handle through which a process uses its cluster: lifecycle, proposals, calls and observation.
//!
//! Administration, the registry and verification add their methods in their own files. Dropping the last handle stops the
//! member without resigning its session.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_runtime::{OpaqueArc, async_trait};
use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::sync::watch;
use tokio_util::sync::DropGuard;

use crate::net::wire::{ClusterRequest, ClusterResponse};
use crate::node::LocalMember;
use crate::{
    CallError, ClusterError, ClusterEvent, ClusterEventLevel, ClusterSettings, ClusterView,
    NodeClusterStatus, NodeLoad, OpenError, SessionId, StateMachine, lock, startup,
};

/// Handles calls from other nodes, on the runtime that opened the cluster.
#[async_trait]
pub trait PeerCallHandler: Send + Sync + 'static {
    /// `from` is the name in the caller's certificate. The call runs to completion even if the caller stops waiting.
    async fn call(&self, from: &str, request: Bytes) -> Result<Bytes, String>;
}

/// A running member; cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    pub(crate) node: OpaqueArc<Arc<LocalMember>>,
    _stop: Arc<DropGuard>,
}

impl Cluster {
    /// Binds the port and opens the log. For a sole voter or a node that joins for the first time, this
    /// returns once the node has a session; for other nodes it returns immediately. Damaged files result in
    /// [`NodeClusterStatus::Damaged`], not in an error.
    pub async fn open(settings: ClusterSettings, machine: Box<dyn StateMachine>) -> Result<Self, OpenError> {
        let (node, listener) = startup::launch(settings, machine)?;
        let cluster =
            Self { _stop: Arc::new(node.stop.clone().drop_guard()), node: OpaqueArc::new(node.clone()) };
        let started = node.consensus.spawn(node.clone().start(listener)).await;
        let Err(error) = started.unwrap_or_else(|error| Err(ClusterError::failed(error).into())) else {
            return Ok(cluster);
        };
        node.stop.cancel();
        cluster.run().await?;
        Err(error)
    }

    /// Resolves when the member has stopped, with an error if consensus or storage failed.
    pub async fn run(self) -> Result<(), ClusterError> {
        self.node.stopped.cancelled().await;
        self.node.replica.faults.fatal().map_or(Ok(()), |problem| Err(ClusterError::Failed(problem)))
    }

    /// Cordons this session and tells the peers that the node is stopping.
    pub fn begin_shutdown(&self) {
        self.node.stopping.cancel();
    }

    /// Resigns the session, hands over leadership, syncs and closes everything, within ten seconds.
    pub async fn shutdown(&self) {
        self.begin_shutdown();
        self.node.shut_down().boxed().await;
    }

    /// This node's name.
    pub fn name(&self) -> &str {
        &self.node.settings.name
    }

    /// The settings with which this member was opened.
    pub fn settings(&self) -> &ClusterSettings {
        &self.node.settings
    }

    /// The address on which this member listens.
    pub fn local_address(&self) -> SocketAddr {
        self.node.address
    }

    /// Queues a command without blocking. It is resent in order until it is applied or the session ends, and
    /// ignored if `session` is not the current one. The caller must limit the number of commands in flight.
    pub fn propose(&self, session: SessionId, payload: Vec<u8>) {
        self.node.replica.session.propose(session, payload.into());
    }

    /// Whether this node's lease is valid at `now`, so that it may start work.
    pub fn has_lease(&self, now: Instant) -> bool {
        self.node.replica.session.has_lease(now)
    }

    /// This node's relation to the cluster.
    pub fn standing(&self) -> NodeClusterStatus {
        self.node.standing()
    }

    /// Returns a receiver that is notified when this node's [`NodeClusterStatus`] changes.
    pub fn watch_standing(&self) -> watch::Receiver<NodeClusterStatus> {
        self.node.standing.subscribe()
    }

    /// Returns the reason to reject new data, if this node or a majority of the voters is low on disk space.
    pub fn disk_problem(&self) -> Option<String> {
        lock(&self.node.status).disk_problem.clone()
    }

    /// Waits until the local state contains everything that was committed before the call.
    pub async fn barrier(&self) -> Result<(), ClusterError> {
        self.node.require_quorum()?;
        self.node.barrier().boxed().await
    }

    /// The index of the last entry that the state machine has applied.
    pub fn applied_index(&self) -> u64 {
        self.node.replica.applied_index()
    }

    /// Waits, without a time limit, until the state machine has applied `index`.
    pub async fn wait_applied(&self, index: u64) {
        self.node.replica.wait_applied(index).boxed().await;
    }

    /// The names of all other members.
    pub fn peers(&self) -> Vec<String> {
        self.node.peer_names()
    }

    /// Whether `node` is this node, or a peer whose last probe did not fail.
    pub fn is_reachable(&self, node: &str) -> bool {
        node == self.name() || (self.node.host(node).is_ok() && self.node.is_reachable(node))
    }

    /// Whether this node leads and a majority has recently confirmed it.
    pub fn is_leader(&self) -> bool {
        self.node.active_leader().as_deref() == Some(self.name())
    }

    /// Registers the handler of a service until shutdown.
    pub fn serve(&self, service: &'static str, handler: Arc<dyn PeerCallHandler>) {
        let mut services = lock(&self.node.services);
        if !self.node.stop.is_cancelled() {
            services.insert(service, handler);
        }
    }

    /// Calls a service on any member, with up to 100 MiB each way. It needs no majority and is never retried.
    pub async fn call(
        &self,
        node: &str,
        service: &'static str,
        request: Bytes,
        time_max: Duration,
    ) -> Result<Bytes, CallError> {
        let request = ClusterRequest::Call { service: service.to_owned(), body: request };
        Ok(self.node.request(node, request, time_max).boxed().await.and_then(ClusterResponse::into_body)?)
    }

    /// Sets the load that gossip reports.
    pub fn set_load(&self, load: NodeLoad) {
        lock(&self.node.status).load = load;
    }

    /// Stops hosting and replicating until a rebuild. Calls and gossip continue.
    pub fn report_damage(&self, problem: String) {
        self.node.replica.faults.set_damage(problem);
        self.node.replica.session.end();
        self.node.update_standing();
    }

    /// Logs an event and keeps it for [`Self::events`].
    pub fn publish(&self, level: ClusterEventLevel, text: String) {
        self.node.publish(level, text);
    }

    /// The retained events whose sequence number is greater than `after`.
    pub fn events(&self, after: u64) -> Vec<ClusterEvent> {
        self.node.replica.events.after(after)
    }

    /// Like [`Self::events`], but waits without a time limit until there is one.
    pub async fn wait_events(&self, after: u64) -> Vec<ClusterEvent> {
        self.node.replica.events.wait(after).await;
        self.events(after)
    }

    /// Returns this node's view of membership and reachability, assembled from memory.
    pub fn view(&self) -> ClusterView {
        self.node.view()
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Cluster").field("name", &self.name()).finish_non_exhaustive()
    }
}
