//! Calls between nodes whose stores are closed.
//!
//! A stopped member keeps its port, so that another can tell it to start. A restore changes the cluster's ID, so these
//! connections are authorized by the certificate and the member's name alone.

use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{STORAGE_LEVEL, async_trait};
use bytes::Bytes;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::net::client::{DialOptions, PeerConnection};
use crate::net::server::{self, AuthenticatedPeer, ClusterPortHandler};
use crate::net::tls::ClusterTlsContext;
use crate::net::wire::{ClusterRequest, ClusterResponse, ConnectionLane, HandshakeHello, PeerTlsStream};
use crate::{CallError, ClusterError, OpenError, PeerCallHandler, SavedMemberSettings};

/// The listener of a stopped member. Running members see it as failed.
#[derive(Debug)]
pub struct StandbyListener {
    stop: DropGuard,
    task: JoinHandle<()>,
}

struct StandbyEndpoint {
    member: SavedMemberSettings,
    service: &'static str,
    handler: Arc<dyn PeerCallHandler>,
}

impl StandbyListener {
    /// Serves [`call_direct`] for one service on the member's address. Needs a Tokio runtime.
    pub fn listen(
        member: &SavedMemberSettings,
        service: &'static str,
        handler: Arc<dyn PeerCallHandler>,
    ) -> Result<Self, OpenError> {
        let tls = Arc::new(ClusterTlsContext::load(&member.tls, &member.name).map_err(OpenError::Tls)?);
        let listener = server::bind(member.bind).map_err(|error| OpenError::Bind(member.bind, error))?;
        let endpoint = Arc::new(StandbyEndpoint { member: member.clone(), service, handler });
        let stop = CancellationToken::new();
        let task = bowline_runtime::spawn(server::listen(listener, tls, endpoint, stop.clone()));
        Ok(Self { stop: stop.drop_guard(), task })
    }

    /// Frees the port. Calls in flight still get their responses.
    pub async fn close(self) {
        drop(self.stop);
        let _ = self.task.await;
    }
}

/// Calls a service of `node`, which is `member` itself or one of its peers, whether it is on standby or running.
pub async fn call_direct(
    member: &SavedMemberSettings,
    node: &str,
    service: &'static str,
    request: Bytes,
    time_max: Duration,
) -> Result<Bytes, CallError> {
    let own = (node == member.name).then(|| member.bind.to_string());
    let address =
        own.as_ref().or(member.peers.get(node)).ok_or_else(|| ClusterError::UnknownNode(node.to_owned()))?;
    let tls = ClusterTlsContext::load(&member.tls, &member.name).map_err(CallError::Unreachable)?;
    let dial = DialOptions {
        connector: tls.connector(),
        source: member.bind.ip(),
        address: address.clone(),
        storage_level: STORAGE_LEVEL,
        hello: HandshakeHello {
            to: Some(node.to_owned()),
            ..HandshakeHello::anonymous(ConnectionLane::Direct)
        },
    };
    let connection = Box::pin(PeerConnection::open(dial, CancellationToken::new())).await?;
    let request = ClusterRequest::Call { service: service.to_owned(), body: request };
    Ok(connection.request(&request, time_max).await?.into_body()?)
}

#[async_trait]
impl ClusterPortHandler for StandbyEndpoint {
    fn storage_level(&self) -> u32 {
        STORAGE_LEVEL
    }
    fn admit(&self, caller: &AuthenticatedPeer) -> Result<u64, ClusterError> {
        if caller.hello.lane != ConnectionLane::Direct {
            return Err(ClusterError::Unreachable(format!("{} is stopped", self.member.name)));
        }
        let is_known = caller.name == self.member.name || self.member.peers.contains_key(&caller.name);
        is_known.then_some(0).ok_or_else(|| ClusterError::UnknownNode(caller.name.clone()))
    }

    async fn serve(
        self: Arc<Self>,
        caller: AuthenticatedPeer,
        stream: PeerTlsStream,
    ) -> Result<(), ClusterError> {
        server::serve_requests(self, caller, stream).await
    }

    async fn handle(
        self: Arc<Self>,
        caller: &AuthenticatedPeer,
        request: ClusterRequest,
    ) -> Result<ClusterResponse, ClusterError> {
        match request {
            ClusterRequest::Call { service, body } if service == self.service => self
                .handler
                .call(&caller.name, body)
                .await
                .map(ClusterResponse::Body)
                .map_err(ClusterError::Failed),
            _ => Err(ClusterError::Unreachable(format!("{} is stopped", self.member.name))),
        }
    }

    fn connection_failed(&self, peer: &str, error: &ClusterError) {
        tracing::debug!(component = "cluster", peer, %error, "Connection to a stopped member ended");
    }
}
