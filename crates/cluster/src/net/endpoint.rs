//! Decides which connections a running member admits, and dispatches their requests.
//!
//! A peer of the same cluster is admitted even if its ID is unknown, because this member may have missed the change that
//! added it. A retired ID is always rejected, which is how a removed node learns of its removal.

use std::sync::Arc;

use bowline_runtime::async_trait;

use super::server::{self, AuthenticatedPeer, ClusterPortHandler};
use super::wire::{
    ClusterRequest, ClusterResponse, ConnectionLane, HandshakeReply, PeerReply, PeerTlsStream,
};
use crate::node::LocalMember;
use crate::types::MemberId;
use crate::{AdmissionRejectionReason, ClusterError, discovery, lock, reversion};

#[async_trait]
impl ClusterPortHandler for LocalMember {
    fn storage_level(&self) -> u32 {
        self.settings.storage_level
    }
    fn admit(&self, caller: &AuthenticatedPeer) -> HandshakeReply {
        let AuthenticatedPeer { name, hello, .. } = caller;
        let own = &self.settings.name;
        if hello.to.as_ref().is_some_and(|to| to != own) {
            return Err(AdmissionRejectionReason::WrongNode
                .into_error(format!("{name} reached {own} instead of another node")));
        }
        if hello.lane == ConnectionLane::Direct {
            return if name == own { Ok(self.start_id) } else { self.host(name).map(|_| self.start_id) };
        }
        if hello.start_id == self.start_id {
            return Err(ClusterError::Unreachable("it is this node's own address".to_owned()));
        }
        let cluster_id = self.cluster_id();
        if let (Some(ours), Some(theirs)) = (&cluster_id, &hello.cluster_id)
            && ours != theirs
        {
            return Err(AdmissionRejectionReason::OtherCluster.into_error(format!("{name} belongs to another cluster ({theirs}), not that of {own} ({ours}); a node can only join with an empty data folder")));
        }
        self.require_unique_name(name, hello.start_id)?;
        if hello.lane != ConnectionLane::Admission {
            if cluster_id.is_none() || hello.cluster_id.is_none() {
                return Err(ClusterError::Unreachable("the node has not joined the cluster".to_owned()));
            }
            self.require_current_id(name, hello.id)?;
            let peer = self.peers.get_or_insert(name);
            if hello.address.is_some() || peer.running_start_id().is_none() {
                peer.prefer_address(&caller.address);
            }
        }
        Ok(self.start_id)
    }

    async fn serve(
        self: Arc<Self>,
        caller: AuthenticatedPeer,
        stream: PeerTlsStream,
    ) -> Result<(), ClusterError> {
        if caller.hello.lane == ConnectionLane::Snapshot {
            return self.receive_snapshot(&caller.name, stream).await;
        }
        let runtime = self.runtime(caller.hello.lane);
        let served =
            self.stop.clone().run_until_cancelled_owned(server::serve_requests(self.clone(), caller, stream));
        runtime.spawn(served).await.ok().flatten().unwrap_or(Ok(()))
    }

    async fn handle(self: Arc<Self>, caller: &AuthenticatedPeer, request: ClusterRequest) -> PeerReply {
        match (caller.hello.lane, request) {
            (ConnectionLane::Admission, ClusterRequest::Join { id, is_rebuild }) => {
                Box::pin(self.forward_join_request(caller, id, is_rebuild)).await
            }
            (ConnectionLane::Admission, ClusterRequest::Invite) => {
                Box::pin(self.accept_invitation(&caller.address)).await.map(|()| ClusterResponse::Done)
            }
            (ConnectionLane::Admission, ClusterRequest::Call { service, .. })
                if service == discovery::DESCRIPTION_SERVICE =>
            {
                self.describe_self()
            }
            (ConnectionLane::Admission, ClusterRequest::Call { service, body })
                if service == discovery::FILES_SERVICE =>
            {
                self.share_files(&body).await
            }
            (ConnectionLane::Direct, request @ ClusterRequest::Call { .. }) => {
                self.dispatch(&caller.name, request).await
            }
            (lane, request) if lane == request.lane() => self.dispatch(&caller.name, request).await,
            _ => Err(wrong_connection_error()),
        }
    }

    fn connection_failed(&self, peer: &str, error: &ClusterError) {
        if !error.is_removal() {
            self.replica.events.record_rejection(peer, error);
        }
    }
}

impl LocalMember {
    /// Executes a request of a member, which may be this node.
    pub(crate) fn dispatch<'a>(
        self: &'a Arc<Self>,
        from: &'a str,
        request: ClusterRequest,
    ) -> futures_util::future::BoxFuture<'a, PeerReply> {
        match request {
            ClusterRequest::Ping => Box::pin(async { Ok(ClusterResponse::Done) }),
            ClusterRequest::Gossip(gossip) => Box::pin(async move { self.handle_gossip(from, &gossip) }),
            ClusterRequest::Raft(route, request) => Box::pin(self.handle_raft(from, route, request)),
            ClusterRequest::Leader(request) => Box::pin(self.handle_as_leader(request)),
            ClusterRequest::Call { service, body } if service == reversion::SERVICE => {
                Box::pin(async move { self.accept_reversion(&body).await })
            }
            ClusterRequest::Call { service, body } => Box::pin(async move {
                let handler = lock(&self.services).get(service.as_str()).cloned();
                let handler = handler.ok_or_else(|| {
                    ClusterError::Unreachable(format!("{} is not serving `{service}`", self.settings.name))
                })?;
                handler.call(from, body).await.map(ClusterResponse::Body).map_err(ClusterError::Failed)
            }),
            ClusterRequest::Rebuild => Box::pin(async {
                let rebuilt = self.consensus.spawn(self.clone().rebuild()).await;
                rebuilt.map_err(ClusterError::failed)?.map(|()| ClusterResponse::Done)
            }),
            ClusterRequest::Rejoin => Box::pin(async { self.rejoin().await.map(|()| ClusterResponse::Done) }),
            ClusterRequest::ExpectCheckpoint(id) => Box::pin(async move {
                let expected = self.applier.run(move |worker| {
                    worker.expect_checkpoint(id);
                    Ok(ClusterResponse::Done)
                });
                expected.await.map_err(ClusterError::failed)
            }),
            ClusterRequest::Check { checkpoint, deep } => {
                Box::pin(
                    async move { self.check_replica(checkpoint, deep).await.map(ClusterResponse::Check) },
                )
            }
            ClusterRequest::Join { .. } | ClusterRequest::Invite => {
                Box::pin(async { Err(wrong_connection_error()) })
            }
        }
    }

    /// Rejects a second process with the name of a running member.
    pub(crate) fn require_unique_name(&self, name: &str, start_id: u64) -> Result<(), ClusterError> {
        let running = match name == self.settings.name {
            true => Some(self.start_id),
            false => self.host(name).ok().and_then(|_| self.peers.get(name)?.running_start_id()),
        };
        if running.is_some_and(|running| running != start_id) {
            return Err(AdmissionRejectionReason::DuplicateName.into_error(format!(
                "duplicate node id: a member named {name} is already running; give this node another name"
            )));
        }
        Ok(())
    }

    /// Rejects an ID that is retired or belongs to another name.
    pub(crate) fn require_current_id(&self, name: &str, id: MemberId) -> Result<(), ClusterError> {
        if self.replica.is_retired(id) {
            return Err(AdmissionRejectionReason::Removed.into_error(format!(
                "{name} was removed from the cluster; join again with an empty data folder"
            )));
        }
        if lock(&self.replica.hosts).iter().any(|(owner, host)| host.id == id && owner != name) {
            return Err(
                AdmissionRejectionReason::WrongNode.into_error(format!("{name} uses another member's ID"))
            );
        }
        Ok(())
    }
}

fn wrong_connection_error() -> ClusterError {
    AdmissionRejectionReason::MalformedFrame.into_error("the request is not allowed on this connection")
}
