//! The indexing service. For each chain it acquires a lease, indexes while it holds the lease, and leaves the
//! chain to another process when it stops or crashes. The lease only avoids duplicate work. Duplicate writes
//! are prevented by the expected checkpoint that each write names.

use std::sync::Arc;
use std::time::Duration;

use bowline_event_log::SharedSigner;
use bowline_evm::{EndpointLimits, EvmRpcClient, endpoint_addresses};
use bowline_projection::{LeaderElection, LeaderTask};
use bowline_runtime::{Clock, ShutdownSignal, TaskSupervisor, async_trait};
use bowline_store::{EventLogStore, Lease, StoreError};
use bowline_ves::{SecretKey, SequencerSigner};
use futures_util::future::join_all;
use uuid::Uuid;

use crate::chain::{ChainIndexer, ChainIndexingContext};
use crate::checkpoint;
use crate::config::{Config, IndexedChainConfig};
use crate::followed::NonLogSources;
use crate::handle::{ChainIndexingState, IndexerHandle, IndexingProgress, WatchedChain};
use crate::metrics::IndexerChainMetrics;
use crate::range::AdaptiveRangeSize;

/// Maximum size of an RPC response. A larger range is split, down to a single block.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The name of the lease of a chain.
pub fn lease_name(chain_id: u64) -> String {
    format!("indexer/{chain_id}")
}

/// The dependencies of indexing.
#[derive(Debug, Clone)]
pub struct IndexerDependencies {
    /// The store for events and checkpoints.
    pub store: Arc<dyn EventLogStore>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// The sequencer's key, the same one that the event log's appender uses.
    pub signer: Arc<SequencerSigner>,
    /// The key that signs the chains' events; processes may have different ones.
    pub key: Arc<SecretKey>,
}

/// The indexing process, not yet running.
#[derive(Debug)]
pub struct IndexerService {
    chains: Vec<ChainIndexingContext>,
    holder: Uuid,
    lease_time: Duration,
}

impl IndexerService {
    /// Builds the service without starting it or contacting any chain.
    ///
    /// # Errors
    /// Fails if a setting is invalid.
    pub fn build(
        config: &Config,
        dependencies: IndexerDependencies,
    ) -> Result<(Self, IndexerHandle), String> {
        let problems = config.problems();
        if !problems.is_empty() {
            return Err(problems.join("; "));
        }
        let chains: Result<Vec<(ChainIndexingContext, EvmRpcClient)>, String> =
            config.chains.iter().map(|chain| build_chain(config, chain, &dependencies)).collect();
        let (chains, rpcs): (Vec<ChainIndexingContext>, Vec<EvmRpcClient>) = chains?.into_iter().unzip();
        let watched = chains.iter().zip(rpcs);
        let watched = watched.map(|(chain, rpc)| WatchedChain { rpc, progress: Arc::clone(&chain.progress) });
        let handle = IndexerHandle(watched.collect());
        let lease_time = Duration::from_secs(config.lease_secs);
        Ok((Self { chains, holder: Uuid::new_v4(), lease_time }, handle))
    }

    /// Follows rotations of the sequencer key.
    pub(crate) fn use_signer(&mut self, signer: &SharedSigner) {
        self.chains.iter_mut().for_each(|chain| chain.sequencer = signer.clone());
    }

    /// Starts the task, if there is a chain.
    pub fn spawn(self, tasks: &TaskSupervisor) {
        if !self.chains.is_empty() {
            tasks.spawn("indexer", self.run(tasks.shutdown().clone()));
        }
    }

    /// Indexes until shutdown begins.
    ///
    /// # Errors
    /// Does not currently fail, because every failure is retried.
    pub async fn run(self, shutdown: ShutdownSignal) -> Result<(), StoreError> {
        if self.chains.is_empty() {
            shutdown.begun().await;
            return Ok(());
        }
        tracing::info!(component = "indexer", chains = self.chains.len(), "Started Ponder indexer");
        join_all(self.chains.iter().map(|chain| self.run_chain(chain, &shutdown))).await;
        Ok(())
    }

    async fn run_chain(&self, chain: &ChainIndexingContext, shutdown: &ShutdownSignal) {
        let name = lease_name(chain.config.chain_id);
        let store = Arc::clone(&chain.store);
        let clock = Arc::clone(&chain.clock);
        let leader = LeaderElection::new(store, clock, name, self.holder, self.lease_time);
        leader.run(&mut ChainLeaderTask { chain }, shutdown).await;
    }
}

/// The work of the process that holds a chain's lease.
struct ChainLeaderTask<'c> {
    chain: &'c ChainIndexingContext,
}

#[async_trait]
impl LeaderTask for ChainLeaderTask<'_> {
    async fn lead(&mut self, _lease: &Lease) {
        // Measure the time without a response from now, even if no endpoint ever responds.
        self.chain.progress.metrics().record_response(self.chain.clock.now());
        ChainIndexer::new(self.chain).run().await;
    }

    /// While another process indexes the chain, reports the stored checkpoint.
    async fn on_standby(&mut self) {
        let ChainIndexingContext { progress, store, config, .. } = self.chain;
        progress.set_state(ChainIndexingState::Idle);
        if let Ok(checkpoint) = checkpoint::checkpoint(store.as_ref(), config.chain_id).await {
            progress.record_checkpoint(checkpoint.as_ref());
        }
    }

    fn on_term_end(&mut self, _lease: &Lease) {
        let chain_id = self.chain.config.chain_id;
        tracing::warn!(
            component = "indexer",
            chain_id,
            "This process no longer holds the chain's indexing lease"
        );
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        let chain_id = self.chain.config.chain_id;
        let progress = &self.chain.progress;
        progress.set_stalled("the store does not respond".to_owned());
        progress.set_last_error(Some(error.to_string()));
        if !error.is_known_outage() {
            tracing::warn!(component = "indexer", chain_id, %error, "Failed to acquire the lease");
        }
    }
}

fn build_chain(
    config: &Config,
    chain: &IndexedChainConfig,
    dependencies: &IndexerDependencies,
) -> Result<(ChainIndexingContext, EvmRpcClient), String> {
    let IndexerDependencies { store, clock, signer, key } = dependencies;
    let chain_id = chain.chain_id;
    let title = chain.display_name();
    let bounds =
        EndpointLimits { requests_per_sec: chain.requests_per_sec, response_bytes_max: RESPONSE_BYTES_MAX };
    let addresses = endpoint_addresses(&chain.rpc_urls)?;
    let purpose = format!("indexer/{chain_id}");
    let rpc =
        EvmRpcClient::with_limits(&purpose, &addresses, config.time_limits(), bounds, Some(chain_id), clock)?;
    let decoder = Arc::new(chain.decoder()?);
    let followed = Arc::new(NonLogSources::new(chain)?);
    let metrics = IndexerChainMetrics::declare(chain_id, &decoder.names());
    let start_block = chain.first_block();
    let progress = IndexingProgress::new(chain, metrics);
    let chain = ChainIndexingContext {
        config: IndexedChainConfig { start_block, ..chain.clone() },
        title,
        has_chosen_start: chain.start_block > 0,
        endpoint_clients: rpc.per_endpoint_clients(),
        contracts: decoder.addresses().into(),
        decoder,
        non_log_sources: followed,
        store: Arc::clone(store),
        clock: Arc::clone(clock),
        sequencer: Arc::clone(signer).into(),
        key: Arc::clone(key),
        progress: Arc::new(progress),
        range: Arc::new(AdaptiveRangeSize::new(chain.range_max)),
    };
    Ok((chain, rpc))
}
