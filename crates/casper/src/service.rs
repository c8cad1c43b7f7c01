//! Follows the network's nodes and appends their events to the event log. A lease ensures that only one
//! process does this at a time.
//!
//! Events are written in arrival order, in batches that grow with the load. An event that a node sent is
//! never dropped while the process is running, and duplicates are stored once. Blocks that no process
//! received are backfilled.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bowline_event_log::EventLogHandle;
use bowline_projection::{LeaderElection, LeaderTask};
use bowline_runtime::{ShutdownSignal, async_trait};
use bowline_store::{Lease, StoreError};
use bowline_types::{SourceName, source_stream};
use bowline_ves::SecretKey;
use futures_util::future::join_all;
use metrics::gauge;
use reqwest::Client;
use tokio::sync::{Semaphore, mpsc};
use uuid::Uuid;

use crate::backfill::BlockBackfiller;
use crate::backfilled::BackfilledHeightsCache;
use crate::config::Config;
use crate::feed::{NodeEventFeed, PendingNodeEvent, WAITING_KIB_MAX, mark_incompatible_nodes};
use crate::handle::{CasperNodeState, NodeConnectionsHandle};
use crate::metrics::{OLDEST_PAYLOAD, PAYLOAD_BYTES};
use crate::network::CasperEventReader;
use crate::port::BinaryPortClient;
use crate::progress::NetworkHeightTracker;
use crate::silence::LastEventTimer;
use crate::writer::CasperEventWriter;

/// Maximum number of events per batch.
const BATCH_EVENTS_MAX: usize = 256;
/// Maximum number of events waiting to be appended. Their memory is limited separately.
const WAITING_EVENTS_MAX: usize = 4 * BATCH_EVENTS_MAX;
const LEASE_TTL: Duration = Duration::from_secs(10);
/// Interval between checks of the nodes' network while another process holds the lease.
const STANDBY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Follows one network.
pub(crate) struct CasperFollowerService {
    pub(crate) config: Arc<Config>,
    pub(crate) source: SourceName,
    pub(crate) line: EventLogHandle,
    pub(crate) key: Arc<SecretKey>,
    pub(crate) client: Client,
    pub(crate) handle: NodeConnectionsHandle,
    pub(crate) port: BinaryPortClient,
    /// Sequence numbers before which part of a block's events may be missing. An entry stays until it has
    /// been checked.
    pub(crate) restart_positions: Mutex<Vec<u64>>,
    /// When the nodes were last checked while another process held the lease.
    pub(crate) nodes_checked_at: Option<Instant>,
}

impl CasperFollowerService {
    /// Follows the network whenever this process holds the lease, until shutdown begins.
    pub(crate) async fn run(mut self, shutdown: ShutdownSignal) {
        let store = Arc::clone(&self.line.store);
        let clock = Arc::clone(&self.line.clock);
        let lease = self.source.to_string();
        LeaderElection::new(store, clock, lease, Uuid::new_v4(), LEASE_TTL).run(&mut self, &shutdown).await;
    }

    fn feeds(&self, event_sender: &mpsc::Sender<PendingNodeEvent>) -> Vec<NodeEventFeed> {
        let memory = Arc::new(Semaphore::new(WAITING_KIB_MAX as usize));
        let nodes = self.config.nodes.iter().enumerate();
        let feed = |(index, node): (usize, &crate::config::CasperNodeConfig)| NodeEventFeed {
            index,
            name: node.name(),
            node: node.clone(),
            config: Arc::clone(&self.config),
            client: self.client.clone(),
            clock: Arc::clone(&self.line.clock),
            handle: self.handle.clone(),
            port: self.port.clone(),
            memory: Arc::clone(&memory),
            event_sender: event_sender.clone(),
        };
        nodes.map(feed).collect()
    }
}

#[async_trait]
impl LeaderTask for CasperFollowerService {
    async fn lead(&mut self, _lease: &Lease) {
        let (arrived_to, mut arrived) = mpsc::channel(WAITING_EVENTS_MAX);
        let feeds = join_all(self.feeds(&arrived_to).into_iter().map(NodeEventFeed::run));
        drop(arrived_to);
        let mut writer = CasperEventWriter::new(self);
        let write = async {
            let mut batch = Vec::with_capacity(BATCH_EVENTS_MAX);
            while arrived.recv_many(&mut batch, BATCH_EVENTS_MAX).await > 0 {
                // The memory permits are held until the events are durable.
                let (events, memory): (Vec<_>, Vec<_>) =
                    batch.drain(..).map(|PendingNodeEvent { event, _memory }| (event, _memory)).unzip();
                writer.write(events).await;
                drop(memory);
            }
        };
        let network = CasperEventReader {
            line: self.line.clone(),
            stream: source_stream(&self.source),
            name: self.config.network.as_deref().unwrap_or_default().into(),
            silence: LastEventTimer::default(),
            progress: NetworkHeightTracker::default(),
            backfilled_heights: BackfilledHeightsCache::default(),
        };
        let retain = network.run_retention(self.config.payloads_keep_days);
        futures_util::future::join4(feeds, write, BlockBackfiller::new(self).run(), retain).await;
    }

    /// Runs while another process holds the lease.
    async fn on_standby(&mut self) {
        for index in 0..self.config.nodes.len() {
            self.handle.set_state(index, CasperNodeState::Idle, None);
        }
        if self.nodes_checked_at.is_none_or(|at| at.elapsed() >= STANDBY_CHECK_INTERVAL) {
            self.nodes_checked_at = Some(Instant::now());
            mark_incompatible_nodes(&self.client, &self.config, &self.port).await;
        }
        // Only the lease holder reports these gauges.
        for name in [PAYLOAD_BYTES, OLDEST_PAYLOAD] {
            gauge!(name).set(0.0);
        }
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        if !error.is_known_outage() {
            tracing::warn!(component = "casper", source = %self.source, %error, "Failed to acquire the lease");
        }
    }
}
