//! The state that all tasks of a member share, and its requests to other members.
//!
//! A node outlives its consensus instance: a damaged, removed or waiting node has none, and still gossips and serves calls.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::apply::ApplyThreadHandle;
use crate::engine::ConsensusEngine;
use crate::identity::MemberIdentity;
use crate::net::client::{DialOptions, PeerConnection};
use crate::net::server::ClusterPortHandler as _;
use crate::net::tls::ClusterTlsContext;
use crate::net::wire::{ClusterRequest, ConnectionLane, HandshakeHello, PeerReply};
use crate::peers::{Peer, PeerTable};
use crate::replica::SharedReplicaState;
use crate::settings::with_port;
use crate::state::MemberHostRecord;
use crate::types::MemberId;
use crate::{
    ClusterError, ClusterEventLevel, ClusterSettings, NodeClusterStatus, NodeLoad, PeerCallHandler,
    PeerHealth, blocking, lock,
};

pub(crate) struct LocalMember {
    pub(crate) settings: ClusterSettings,
    pub(crate) address: SocketAddr,
    pub(crate) start_id: u64,
    pub(crate) tls: Arc<ClusterTlsContext>,
    /// The runtime of the consensus thread.
    pub(crate) consensus: Handle,
    /// The runtime that opened the cluster.
    pub(crate) application: Handle,
    pub(crate) identity: Mutex<MemberIdentity>,
    pub(crate) engine: Mutex<Option<Arc<ConsensusEngine>>>,
    /// Held while the identity or the engine changes.
    pub(crate) transition: tokio::sync::Mutex<()>,
    pub(crate) applier: ApplyThreadHandle,
    pub(crate) replica: Arc<SharedReplicaState>,
    pub(crate) peers: PeerTable,
    pub(crate) services: Mutex<BTreeMap<&'static str, Arc<dyn PeerCallHandler>>>,
    pub(crate) status: Mutex<LocalNodeStatus>,
    pub(crate) standing: watch::Sender<NodeClusterStatus>,
    /// Cancelled when a graceful shutdown begins.
    pub(crate) stopping: CancellationToken,
    /// Cancelled when everything must close immediately.
    pub(crate) stop: CancellationToken,
    /// Cancelled once everything is closed.
    pub(crate) stopped: CancellationToken,
}

#[derive(Clone, Default)]
pub(crate) struct LocalNodeStatus {
    pub(crate) load: NodeLoad,
    /// The address at which a peer reaches this node.
    pub(crate) observed_address: Option<String>,
    /// An ID of this node that is known to be retired.
    pub(crate) removed_id: Option<MemberId>,
    pub(crate) is_rebuilding: bool,
    pub(crate) disk_problem: Option<String>,
    pub(crate) is_disk_low: bool,
    /// Whether replication is paused until there is disk space.
    pub(crate) is_paused: bool,
}

impl LocalMember {
    pub(crate) fn id(&self) -> MemberId {
        lock(&self.identity).id
    }

    pub(crate) fn cluster_id(&self) -> Option<String> {
        lock(&self.identity).member.cluster_id.clone()
    }

    pub(crate) fn engine(&self) -> Result<Arc<ConsensusEngine>, ClusterError> {
        lock(&self.engine).clone().ok_or(ClusterError::NoQuorum)
    }

    pub(crate) fn standing(&self) -> NodeClusterStatus {
        *self.standing.borrow()
    }

    pub(crate) fn host(&self, name: &str) -> Result<MemberHostRecord, ClusterError> {
        lock(&self.replica.hosts).get(name).copied().ok_or_else(|| ClusterError::UnknownNode(name.to_owned()))
    }

    pub(crate) fn peer_names(&self) -> Vec<String> {
        lock(&self.replica.hosts).keys().filter(|name| **name != self.settings.name).cloned().collect()
    }

    pub(crate) fn member_peers(&self) -> Vec<Arc<Peer>> {
        self.peer_names().iter().map(|name| self.peers.get_or_insert(name)).collect()
    }

    pub(crate) fn peer_addresses(&self) -> BTreeMap<String, String> {
        self.member_peers()
            .iter()
            .filter_map(|peer| Some((peer.name.clone(), peer.address().ok()?)))
            .collect()
    }

    pub(crate) fn is_reachable(&self, name: &str) -> bool {
        self.peers.get(name).is_some_and(|peer| peer.is_reachable())
    }

    /// Returns the address to advertise, or `None` if peers have to take it from the connection.
    pub(crate) fn advertised_address(&self) -> Option<String> {
        let configured =
            self.settings.advertise.as_ref().and_then(|address| with_port(address, self.address.port()).ok());
        configured.or_else(|| (!self.address.ip().is_unspecified()).then(|| self.address.to_string()))
    }

    pub(crate) fn runtime(&self, lane: ConnectionLane) -> &Handle {
        if matches!(lane, ConnectionLane::Calls | ConnectionLane::Direct) {
            &self.application
        } else {
            &self.consensus
        }
    }

    pub(crate) fn publish(&self, level: ClusterEventLevel, text: String) {
        self.replica.events.publish(level, text);
    }

    /// Writes the changed identity before it takes effect. The caller holds `transition`.
    pub(crate) async fn save_identity(&self, change: impl FnOnce(&mut MemberIdentity)) -> io::Result<()> {
        let mut identity = lock(&self.identity).clone();
        let dir = self.settings.dir.clone();
        change(&mut identity);
        let written = blocking(move || identity.write(&dir).map(|()| identity)).await?;
        *lock(&self.identity) = written;
        Ok(())
    }

    /// Sends one request to a member, which may be this node.
    pub(crate) async fn request(
        self: &Arc<Self>,
        name: &str,
        request: ClusterRequest,
        time_max: Duration,
    ) -> PeerReply {
        if name == self.settings.name {
            // As with a remote call, the handler completes even if the caller gives up.
            let node = self.clone();
            let runtime = self.runtime(request.lane());
            let task = runtime.spawn(async move { node.dispatch(&node.settings.name, request).await });
            let reply = timeout(time_max, task).await.ok().and_then(Result::ok);
            return reply
                .ok_or_else(|| ClusterError::OutcomeUnknown(format!("{name} did not respond in time")))?;
        }
        let peer = match self.peers.get(name) {
            Some(peer) => peer,
            None => self.host(name).map(|_| self.peers.get_or_insert(name))?,
        };
        if request.lane() == ConnectionLane::Calls && peer.health() == PeerHealth::Failed {
            return Err(peer.unreachable());
        }
        self.send(&peer, &request, time_max).await
    }

    pub(crate) async fn send(&self, peer: &Peer, request: &ClusterRequest, time_max: Duration) -> PeerReply {
        let start = Instant::now();
        let lane = request.lane();
        let connection = match peer.connection(lane) {
            Some(connection) => connection,
            None => {
                let connecting = Box::pin(peer.unless_failed(self.reconnect(peer, lane)));
                timeout(time_max, connecting).await.map_err(|_| peer.unreachable())??
            }
        };
        let reply = connection.request(request, time_max.saturating_sub(start.elapsed())).await;
        // Probes use another connection, so they would not detect that only this connection is dead.
        if lane != ConnectionLane::Consensus && start.elapsed() >= time_max {
            peer.retire(&connection);
        }
        reply
    }

    async fn reconnect(
        &self,
        peer: &Peer,
        lane: ConnectionLane,
    ) -> Result<Arc<PeerConnection>, ClusterError> {
        let _dialing = peer.dialing.get(lane as usize).ok_or_else(|| peer.unreachable())?.lock().await;
        if let Some(connection) = peer.connection(lane) {
            return Ok(connection);
        }
        let connection = Arc::new(self.connect(&peer.address()?, Some(&peer.name), lane).await?);
        peer.add_connection(lane, connection.clone());
        Ok(connection)
    }

    pub(crate) async fn connect(
        &self,
        address: &str,
        to: Option<&str>,
        lane: ConnectionLane,
    ) -> Result<PeerConnection, ClusterError> {
        let stopped = || ClusterError::Unreachable("this node has stopped".to_owned());
        if self.stop.is_cancelled() {
            return Err(stopped());
        }
        let opening = PeerConnection::open(self.dial_options(address, to, lane), self.stop.child_token());
        let opened = self.runtime(lane).spawn(opening).await.map_err(|_| stopped())?;
        opened.inspect_err(|error| self.connection_failed(to.unwrap_or(address), error))
    }

    pub(crate) fn dial_options(&self, address: &str, to: Option<&str>, lane: ConnectionLane) -> DialOptions {
        let hello = HandshakeHello {
            lane,
            cluster_id: self.cluster_id(),
            id: self.id(),
            start_id: self.start_id,
            to: to.map(str::to_owned),
            address: self.advertised_address(),
            port: self.address.port(),
        };
        DialOptions {
            connector: self.tls.connector(),
            source: self.address.ip(),
            address: address.to_owned(),
            storage_level: self.settings.storage_level,
            hello,
        }
    }
}
