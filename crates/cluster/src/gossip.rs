//! Exchanges reports with every peer, and detects failures.
//!
//! The failure detector informs operators, and ends calls to failed peers early. It never moves an agent;
//! only the expiry of a lease does that.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};

use crate::leader::expiry_time;
use crate::net::wire::{ClusterRequest, ClusterResponse, GossipMessage, PeerReply};
use crate::node::LocalMember;
use crate::peers::{GossipContact, Peer};
use crate::supervisor::TICK_INTERVAL;
use crate::{ClusterError, ClusterEventLevel, NodeClusterStatus, NodeGossipReport, PeerHealth, lock};

/// A peer that is not a known member is forgotten after this long without traffic.
const IDLE_TIME_MAX: Duration = Duration::from_secs(10);
const REJECTION_BACKOFF: Duration = Duration::from_secs(1);

impl LocalMember {
    /// Keeps one probing task for each peer.
    pub(crate) async fn probe_peers(self: Arc<Self>) {
        let mut tasks = BTreeMap::new();
        loop {
            drop(self.member_peers());
            for peer in self.peers.all() {
                if peer.idle_time() < IDLE_TIME_MAX {
                    tasks
                        .entry(peer.name.clone())
                        .or_insert_with(|| bowline_runtime::spawn(self.clone().probe(peer)));
                } else if self.host(&peer.name).is_err() {
                    lock(&self.peers.0).remove(&peer.name);
                    tasks.remove(&peer.name).inspect(|task| task.abort());
                }
            }
            sleep(TICK_INTERVAL).await;
        }
    }

    async fn probe(self: Arc<Self>, peer: Arc<Peer>) {
        let silence_max = expiry_time(self.settings.lease);
        loop {
            let start = Instant::now();
            let id = self.id();
            let before = peer.health();
            let address = peer.address().ok();
            let mut interval = self.settings.gossip_interval;
            match self.send(&peer, &ClusterRequest::Gossip(self.gossip_message()), silence_max / 2).await {
                Ok(ClusterResponse::Gossip(gossip)) => {
                    self.learn_addresses(&peer, &gossip.addresses);
                    peer.record_contact(GossipContact {
                        at: Instant::now(),
                        round_trip: start.elapsed(),
                        clock_micros: gossip.clock_micros,
                        report: gossip.report,
                    });
                }
                Err(error) if error.is_removal() && (id != self.id() || lock(&self.status).is_rebuilding) => {
                }
                other => {
                    if let Err(error @ ClusterError::Refused(_)) = other {
                        interval = REJECTION_BACKOFF;
                        if error.is_removal() {
                            self.mark_removed(id);
                        }
                    }
                    peer.record_failure(address.as_ref(), silence_max);
                }
            }
            self.publish_health_change(&peer, before);
            let _ = timeout(interval, peer.probe_requested.notified()).await;
        }
    }

    fn publish_health_change(&self, peer: &Peer, before: PeerHealth) {
        let (level, text) = match (before, peer.health()) {
            (PeerHealth::Alive, PeerHealth::Suspect) => (ClusterEventLevel::Warn, "is suspect"),
            (PeerHealth::Alive | PeerHealth::Suspect, PeerHealth::Failed) => {
                (ClusterEventLevel::Warn, "detected as failed")
            }
            (PeerHealth::Suspect | PeerHealth::Failed, PeerHealth::Alive) => {
                (ClusterEventLevel::Info, "is alive")
            }
            _ => return,
        };
        if self.host(&peer.name).is_ok() && self.standing() != NodeClusterStatus::Removed {
            self.publish(level, format!("Node {} {text}", peer.name));
        }
    }

    pub(crate) fn handle_gossip(&self, from: &str, gossip: &GossipMessage) -> PeerReply {
        self.require_current_id(from, gossip.id)?;
        let peer = self.peers.get_or_insert(from);
        // Incoming gossip does not prove that this node can reach the peer; only its own probe does.
        if self.standing() != NodeClusterStatus::Removed
            && !peer.last_report_matches(|report| report.standing == gossip.report.standing)
        {
            peer.probe_soon();
        }
        Ok(ClusterResponse::Gossip(self.gossip_message()))
    }

    /// Exchanges reports with all peers now, so that the view reflects a change.
    pub(crate) async fn refresh_reports(&self) {
        let since = Instant::now();
        let peers = self.member_peers();
        peers.iter().for_each(|peer| peer.probe_soon());
        crate::poll_until(Duration::from_millis(500), || {
            peers.iter().all(|peer| peer.was_probed_since(since))
        })
        .await;
    }

    pub(crate) fn gossip_report(&self) -> NodeGossipReport {
        let leader = self.active_leader();
        let reaches = self.live_addresses().into_keys().collect();
        let status = lock(&self.status).clone();
        NodeGossipReport {
            standing: self.standing(),
            version: self.settings.version.clone(),
            start_id: self.start_id,
            applied_index: self.replica.applied_index(),
            leader,
            reaches,
            load: status.load,
            certificate_expires: self.tls.expires(),
            is_stopping: self.stopping.is_cancelled(),
            has_session: self.replica.session.id().is_some(),
            is_disk_low: status.is_disk_low,
            damage: self.replica.faults.damage(),
        }
    }

    /// The median of the voters' clocks, or `None` until a majority of them is known.
    pub(crate) fn cluster_time(&self) -> Option<i64> {
        let mut clocks = vec![self.settings.clock.now().micros()];
        let mut voters = 1;
        for (name, host) in lock(&self.replica.hosts).iter() {
            if host.is_voter && *name != self.settings.name {
                voters += 1;
                clocks.extend(
                    self.peers
                        .get(name)
                        .and_then(|peer| peer.contact())
                        .map(|contact| contact.estimated_clock_micros()),
                );
            }
        }
        clocks.sort_unstable();
        // With an even number of clocks there are two medians. The one closer to the log's latest timestamp
        // is the better estimate.
        let previous = self.replica.time_micros.load(Ordering::Relaxed);
        let middle = [clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]];
        if clocks.len() * 2 > voters {
            middle.into_iter().min_by_key(|time| time.abs_diff(previous))
        } else {
            None
        }
    }

    fn gossip_message(&self) -> Box<GossipMessage> {
        Box::new(GossipMessage {
            id: self.id(),
            clock_micros: self.settings.clock.now().micros(),
            report: self.gossip_report(),
            addresses: self.live_addresses(),
        })
    }

    fn live_addresses(&self) -> BTreeMap<String, String> {
        let alive = self.member_peers().into_iter().filter(|peer| peer.health() == PeerHealth::Alive);
        alive.filter_map(|peer| Some((peer.name.clone(), peer.address().ok()?))).collect()
    }

    /// Records the addresses that a peer reports. A loopback address is taken to refer to the sender's host.
    pub(crate) fn learn_addresses(&self, sender: &Peer, addresses: &BTreeMap<String, String>) {
        let loopback =
            |address: &str| address.parse::<SocketAddr>().ok().filter(|address| address.ip().is_loopback());
        let origin = sender.address().ok().filter(|address| loopback(address).is_none());
        for (name, address) in addresses {
            let address =
                match (loopback(address), origin.as_ref().and_then(|origin| origin.rsplit_once(':'))) {
                    (Some(local), Some((host, _))) => format!("{host}:{}", local.port()),
                    _ => address.clone(),
                };
            if *name == self.settings.name {
                lock(&self.status).observed_address = Some(address);
            } else if let Some(peer) = self.peers.get(name) {
                peer.suggest_address(&address);
            }
        }
    }
}
