//! Each chain's status as known to this process. Reading it queries neither an endpoint nor the store.
//!
//! The chain's indexer reports every head and every write. Lag, speed and progress log messages are derived
//! from these reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bowline_evm::{EndpointState, EvmBlockHeader, EvmRpcClient};
use bowline_http::schemas;
use bowline_types::{EvmHash, StreamId, Timestamp, block_seconds, chain_stream};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use utoipa::ToSchema;

use crate::checkpoint::{ChainCheckpoint, IndexedBlockMark};
use crate::checks::threshold::NO_PROGRESS_FAIL_SECS;
use crate::config::IndexedChainConfig;
use crate::metrics::IndexerChainMetrics;

/// Interval between progress log messages.
const PROGRESS_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time over which a rate is calculated.
const RATE_TIME_MIN: Duration = Duration::from_secs(1);

/// The state of a chain's indexer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChainIndexingState {
    /// No request has been made yet.
    Starting,
    /// The indexer is catching up on past blocks.
    Syncing,
    /// All eligible blocks are indexed, and the indexer is waiting for the next one.
    Live,
    /// The chain or the store is not responding, or another problem has stopped indexing.
    Away,
    /// Another process indexes the chain.
    Idle,
}

/// A chain's indexing status.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = ChainStatus)]
pub struct ChainIndexingStatus {
    /// Its id.
    pub chain_id: u64,
    /// The display name.
    pub name: String,
    /// The stream that contains its logs.
    #[schema(value_type = schemas::StreamIdSchema)]
    pub stream: StreamId,
    /// The state of its indexer.
    #[schema(value_type = String)]
    pub state: ChainIndexingState,
    /// The configured first block.
    pub start_block: u64,
    /// Whether blocks are indexed without confirmations only because no depth is configured.
    #[serde(default)]
    pub lacks_confirmations: bool,
    /// The last indexed block.
    pub block: Option<u64>,
    /// That block's hash.
    #[schema(value_type = Option<String>)]
    pub block_hash: Option<EvmHash>,
    /// That block's Unix time in seconds, once this process has seen it.
    pub block_timestamp: Option<u64>,
    /// The number of recorded reorgs.
    pub generation: u64,
    /// The chain's latest block, as reported by an endpoint.
    pub head: Option<u64>,
    /// The latest block eligible for indexing: sufficiently confirmed, or finalized.
    pub target: Option<u64>,
    /// Eligible blocks not yet indexed.
    pub lag_blocks: Option<u64>,
    /// Indexing progress from the first block to the last.
    pub percent: Option<f64>,
    /// The recent rate in blocks per second.
    pub blocks_per_sec: f64,
    /// The recent rate in logs per second.
    pub logs_per_sec: f64,
    /// Estimated seconds to catch up at that rate.
    pub eta_secs: Option<u64>,
    /// The endpoints and their circuit breakers.
    #[schema(value_type = Vec<schemas::RpcEndpointStatus>)]
    pub endpoints: Vec<EndpointState>,
    /// Why the last round ended early, if it did.
    pub last_error: Option<String>,
    /// Why indexing is stalled, without identifying endpoints; not set while it is progressing or idle.
    #[serde(default)]
    pub stopped: Option<String>,
    /// Configured items that cannot be indexed, because an endpoint lacks a method or a function returns no value. Other indexing
    /// continues.
    #[serde(default)]
    pub unserved: Vec<String>,
    /// Factory-created contracts being indexed.
    #[serde(default)]
    pub made_contracts: usize,
    /// When the checkpoint last moved.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub updated_at: Option<Timestamp>,
    /// When an endpoint last reported the chain's head to this process. The block lag does not grow while no endpoint responds.
    #[serde(default)]
    #[schema(value_type = Option<String>, format = "date-time")]
    pub answered_at: Option<Timestamp>,
}

/// A read-only view of this process's indexer. Cheap to clone.
#[derive(Debug, Clone)]
pub struct IndexerHandle(pub(crate) Arc<[WatchedChain]>);

impl IndexerHandle {
    /// Returns the status of each chain, in configuration order.
    pub fn status(&self) -> Vec<ChainIndexingStatus> {
        self.0.iter().map(WatchedChain::status).collect()
    }
}

/// A summary of what one step wrote to the event log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IndexedBlockRangeSummary {
    /// Its last block.
    pub(crate) number: u64,
    pub(crate) hash: EvmHash,
    /// That block's timestamp, as reported by the chain.
    pub(crate) time: Option<u64>,
    pub(crate) logs: u64,
}

/// A chain's RPC client and indexing progress.
#[derive(Debug, Clone)]
pub(crate) struct WatchedChain {
    pub(crate) rpc: EvmRpcClient,
    pub(crate) progress: Arc<IndexingProgress>,
}

impl WatchedChain {
    pub(crate) fn status(&self) -> ChainIndexingStatus {
        let mut status =
            ChainIndexingStatus { endpoints: self.rpc.endpoints(), ..self.progress.lock().status.clone() };
        // An endpoint that has stopped syncing still responds, and reports no lag.
        if let (ChainIndexingState::Live, Some(0), Some(responded_at), Some(moved)) =
            (status.state, status.lag_blocks, status.answered_at, status.updated_at)
            && (responded_at.micros() - moved.micros()) / 1_000_000 >= NO_PROGRESS_FAIL_SECS
        {
            status.stopped = Some("its endpoint has had no new block to index for an hour".to_owned());
        }
        status
    }
}

/// Tracks the indexing progress of a chain.
#[derive(Debug)]
pub(crate) struct IndexingProgress {
    metrics: IndexerChainMetrics,
    inner: Mutex<IndexingProgressInner>,
}

#[derive(Debug)]
struct IndexingProgressInner {
    status: ChainIndexingStatus,
    /// The configured items that cannot be indexed, each with the reason.
    unavailable_items: BTreeMap<String, String>,
    /// The items for which a warning has already been logged.
    warned_items: BTreeSet<String>,
    since: Instant,
    blocks: u64,
    logs: u64,
    logged_at: Instant,
}

impl IndexingProgress {
    pub(crate) fn new(chain: &IndexedChainConfig, metrics: IndexerChainMetrics) -> Self {
        let status = ChainIndexingStatus {
            chain_id: chain.chain_id,
            name: chain.display_name(),
            stream: chain_stream(chain.chain_id),
            state: ChainIndexingState::Starting,
            start_block: chain.first_block(),
            lacks_confirmations: chain.lacks_confirmations(),
            block: None,
            block_hash: None,
            block_timestamp: None,
            generation: 0,
            head: None,
            target: None,
            lag_blocks: None,
            percent: None,
            blocks_per_sec: 0.0,
            logs_per_sec: 0.0,
            eta_secs: None,
            endpoints: Vec::new(),
            last_error: None,
            stopped: None,
            unserved: Vec::new(),
            made_contracts: 0,
            updated_at: None,
            answered_at: None,
        };
        let now = Instant::now();
        let unserved = BTreeMap::new();
        let warned_items = BTreeSet::new();
        let inner = IndexingProgressInner {
            status,
            unavailable_items: unserved,
            warned_items,
            since: now,
            blocks: 0,
            logs: 0,
            logged_at: now,
        };
        Self { metrics, inner: Mutex::new(inner) }
    }

    pub(crate) fn metrics(&self) -> &IndexerChainMetrics {
        &self.metrics
    }

    pub(crate) fn state(&self) -> ChainIndexingState {
        self.lock().status.state
    }

    /// Records the indexer's state. A change to `Live` is logged.
    pub(crate) fn set_state(&self, state: ChainIndexingState) {
        let mut inner = self.lock();
        let before = std::mem::replace(&mut inner.status.state, state);
        if state != ChainIndexingState::Away {
            inner.status.stopped = None;
        }
        if before != state && state == ChainIndexingState::Live {
            let chain_id = inner.status.chain_id;
            let block = inner.status.block;
            drop(inner);
            tracing::info!(component = "indexer", chain_id, block, "Indexing is live");
        }
    }

    /// Records that indexing is stalled, and why.
    pub(crate) fn set_stalled(&self, cause: String) {
        let mut inner = self.lock();
        inner.status.state = ChainIndexingState::Away;
        inner.status.stopped = Some(cause);
    }

    /// Records the last round's error, or clears it.
    pub(crate) fn set_last_error(&self, error: Option<String>) {
        self.lock().status.last_error = error;
    }

    /// Records why a configured item cannot be indexed, or clears the problem. A warning is logged once per
    /// item.
    pub(crate) fn set_item_problem(&self, what: &str, problem: Option<String>) {
        let mut inner = self.lock();
        let is_first = match &problem {
            Some(problem) => {
                inner.unavailable_items.insert(what.to_owned(), problem.clone());
                inner.warned_items.insert(what.to_owned())
            }
            None if inner.unavailable_items.is_empty() => return,
            None => {
                inner.unavailable_items.remove(what);
                false
            }
        };
        inner.status.unserved =
            inner.unavailable_items.iter().map(|(what, problem)| format!("{what}: {problem}")).collect();
        let chain_id = inner.status.chain_id;
        drop(inner);
        if is_first && let Some(problem) = problem {
            tracing::warn!(
                component = "indexer",
                chain_id,
                what,
                problem,
                "The endpoint does not serve this data, so it is omitted"
            );
        }
    }

    /// Records the number of factory-created contracts being indexed.
    pub(crate) fn set_created_contract_count(&self, contracts: usize) {
        self.lock().status.made_contracts = contracts;
        self.metrics.set_factory_contracts(contracts);
    }

    /// Returns the number of eligible blocks that are not indexed yet.
    pub(crate) fn lag_blocks(&self) -> Option<u64> {
        self.lock().status.lag_blocks
    }

    /// Records the stored checkpoint.
    pub(crate) fn record_checkpoint(&self, checkpoint: Option<&ChainCheckpoint>) {
        let mut inner = self.lock();
        let block = checkpoint.and_then(|checkpoint| checkpoint.block);
        if inner.status.block_hash != block.map(|block| block.hash) {
            inner.status.block_timestamp = None;
        }
        inner.status.block = block.map(|block| block.number);
        inner.status.block_hash = block.map(|block| block.hash);
        inner.status.generation = checkpoint.map_or(0, |checkpoint| checkpoint.generation);
        inner.status.updated_at = checkpoint.map(|checkpoint| checkpoint.updated_at);
    }

    /// Records the chain's head.
    pub(crate) fn record_head(&self, head: &EvmBlockHeader, target: Option<u64>, now: Timestamp) {
        let mut inner = self.lock();
        inner.status.head = Some(head.number());
        inner.status.target = target;
        inner.status.answered_at = Some(now);
        self.metrics.record_response(now);
        if inner.status.block_hash == Some(head.hash()) {
            inner.status.block_timestamp = Some(block_seconds(head.timestamp()));
        }
        inner.update_derived_status();
        let status = &inner.status;
        self.metrics.set_position(status.head, status.block, status.lag_blocks);
        if status.lag_blocks == Some(0) {
            self.metrics.record_synced(now);
        }
    }

    /// Records that the checkpoint advanced.
    pub(crate) fn record_advance(&self, indexed: IndexedBlockRangeSummary, now: Timestamp) {
        let IndexedBlockRangeSummary { number, hash, time, logs } = indexed;
        let mut inner = self.lock();
        let before = inner.status.block.unwrap_or(inner.status.start_block.saturating_sub(1));
        inner.blocks += number.saturating_sub(before);
        inner.logs += logs;
        inner.status.block = Some(number);
        inner.status.block_hash = Some(hash);
        inner.status.block_timestamp = time.map(block_seconds);
        inner.status.updated_at = Some(now);
        inner.status.answered_at = Some(now);
        self.metrics.record_response(now);
        inner.update_derived_status();
        let status = &inner.status;
        self.metrics.set_position(status.head, status.block, status.lag_blocks);
        self.metrics.record_synced(now);
        if inner.status.state == ChainIndexingState::Syncing
            && inner.logged_at.elapsed() >= PROGRESS_LOG_INTERVAL
        {
            inner.logged_at = Instant::now();
            let status = inner.status.clone();
            drop(inner);
            log_progress(&status);
        }
    }

    /// Records that the checkpoint was moved back to `block`.
    pub(crate) fn record_rollback(&self, generation: u64, block: IndexedBlockMark) {
        let mut inner = self.lock();
        inner.status.generation = generation;
        inner.status.block = Some(block.number);
        inner.status.block_hash = Some(block.hash);
        inner.status.block_timestamp = None;
    }

    fn lock(&self) -> MutexGuard<'_, IndexingProgressInner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl IndexingProgressInner {
    fn update_derived_status(&mut self) {
        let elapsed = self.since.elapsed();
        if elapsed >= RATE_TIME_MIN {
            self.status.blocks_per_sec = self.blocks as f64 / elapsed.as_secs_f64();
            self.status.logs_per_sec = self.logs as f64 / elapsed.as_secs_f64();
        }
        if elapsed >= PROGRESS_LOG_INTERVAL {
            self.since = Instant::now();
            self.blocks = 0;
            self.logs = 0;
        }
        let status = &mut self.status;
        let Some(target) = status.target else { return };
        let begin = status.start_block.saturating_sub(1);
        let block = status.block.unwrap_or(begin);
        let lag = target.saturating_sub(block);
        let whole = target.saturating_sub(begin);
        let done = block.saturating_sub(begin).min(target);
        status.lag_blocks = Some(lag);
        status.percent = Some(match whole {
            0 => 100.0,
            whole => (done as f64 / whole as f64 * 1_000.0).round().min(1_000.0) / 10.0,
        });
        let is_moving = status.blocks_per_sec > 0.0;
        status.eta_secs = is_moving.then(|| (lag as f64 / status.blocks_per_sec).ceil() as u64);
    }
}

fn log_progress(status: &ChainIndexingStatus) {
    tracing::info!(
        component = "indexer",
        chain_id = status.chain_id,
        block = status.block,
        target = status.target,
        percent = status.percent,
        blocks_per_sec = status.blocks_per_sec.round(),
        logs_per_sec = status.logs_per_sec.round(),
        eta_secs = status.eta_secs,
        lag_blocks = status.lag_blocks,
        "Indexing progress"
    );
}
