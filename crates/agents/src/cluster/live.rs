//! Relays message hops (delivery traces) to the nodes whose WebSocket clients subscribe to them.
//!
//! A node subscribes only while it has such clients, and a subscription expires unless it is renewed.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::broadcast::{self, Receiver};
use tokio::time::{sleep, timeout};

use super::ClusterMember;
use super::peers::PeerRequest;
use crate::traces::MessageHop;

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
const SUBSCRIPTION_TIME: Duration = Duration::from_secs(10);
const BATCH_HOPS_MAX: usize = 256;
const BUFFERED_HOPS_MAX: usize = 1_024;

pub(super) struct LiveHopRelay {
    remote: broadcast::Sender<Arc<MessageHop>>,
    /// When each subscriber last renewed. A node has an entry exactly while a task relays to it.
    subscribers: Mutex<HashMap<String, Instant>>,
}

impl LiveHopRelay {
    pub(super) fn new() -> Self {
        Self { remote: broadcast::Sender::new(BUFFERED_HOPS_MAX), subscribers: Mutex::default() }
    }

    pub(super) fn broadcast(&self, hops: Vec<MessageHop>) {
        // Sending fails only if the last client has left.
        hops.into_iter().for_each(|hop| drop(self.remote.send(Arc::new(hop))));
    }

    fn remove_if_expired(&self, node: &str) -> bool {
        let mut subscribers = self.subscribers();
        subscribers.get(node).is_some_and(|renewed| renewed.elapsed() > SUBSCRIPTION_TIME)
            && subscribers.remove(node).is_some()
    }

    fn subscribers(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.subscribers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ClusterMember {
    /// Subscribes to the hops that occur on other nodes from this point on.
    pub(crate) async fn follow_hops(&self) -> Receiver<Arc<MessageHop>> {
        let hops = self.0.live.remote.subscribe();
        self.subscribe().await;
        hops
    }

    pub(super) async fn renew_subscriptions(&self) {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            if self.0.live.remote.receiver_count() > 0 {
                self.subscribe().await;
            }
        }
    }

    pub(super) fn relay_hops_to(&self, node: &str) {
        if self.0.live.subscribers().insert(node.to_owned(), Instant::now()).is_none() {
            bowline_runtime::spawn(self.clone().relay(node.to_owned(), self.host().traces().subscribe()));
        }
    }

    async fn subscribe(&self) {
        let mut peers = self.cluster().peers();
        peers.retain(|node| self.cluster().is_reachable(node));
        // The next renewal retries the nodes that fail.
        drop(self.call_peers::<()>(&peers, &PeerRequest::FollowHops).await);
    }

    async fn relay(self, node: String, mut hops: Receiver<Arc<MessageHop>>) {
        while !self.0.live.remove_if_expired(&node) {
            let Ok(Ok(first)) = timeout(RENEWAL_INTERVAL, hops.recv()).await else { continue };
            let further = std::iter::from_fn(|| hops.try_recv().ok());
            let batch = std::iter::once(first)
                .chain(further)
                .take(BATCH_HOPS_MAX)
                .map(Arc::unwrap_or_clone)
                .collect();
            if let Err(problem) = self.call_peer::<()>(&node, &PeerRequest::Hops(batch)).await {
                tracing::debug!(component = "agents", problem, "Live hops were not relayed");
            }
        }
    }
}
