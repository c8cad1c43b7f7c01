//! The chain in this process: its handle, its bridge, and the operations that routes and RPC calls need.
//!
//! All interfaces use [`Chain`]. [`ChainService`] runs the chain, the metrics and, on the node that produces
//! blocks, the bridge. Transactions that the node signs itself are serialized here. This file knows nothing
//! about HTTP.

use std::fmt;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bowline_event_log::EventLogHandle;
use bowline_runtime::{Clock, ErrorReasonCode, ShutdownSignal, TaskError, TaskSupervisor, compute};
use bowline_ves::SecretKey;

use crate::block_log::BlockLogError;
use crate::bridge::{Bridge, BridgeError};
use crate::config::{ChainNodeMode, Config};
use crate::feed::ReceiptChunkCache;
use crate::handle::ChainHandle;
use crate::metrics;
use crate::model::{Account, ChainCode, Height, TransactionAction, TxId};
use crate::node::{ChainNode, ChainNodeBuildError, ChainNodeDependencies};
use crate::pool::{TransactionDropReason, TransactionRejection};
use crate::rpc::ChainRpcError;
use crate::views::LocatedReceipt;
use crate::watchdog::ChainWatchdog;

/// How long a call waits for its transaction to be included in a block. It is shorter than the request
/// timeout.
const INCLUSION_TIME_MAX: Duration = Duration::from_secs(20);

/// The poll interval for the chain's metrics, this node's role, and a transaction that is not in a block yet.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long requests wait for a starting node, and how often they check.
const START_TIME_MAX: Duration = Duration::from_secs(5);
const START_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The chain is considered unhealthy after two heartbeats plus this many block times without a block.
const MISSED_BLOCKS_MAX: u32 = 10;

/// How many seconds' worth of blocks a follower may lag before its data is considered stale.
const STALE_SECS: u64 = 60;

/// An error from building the chain service.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ChainServiceError {
    #[error(transparent)]
    Node(#[from] ChainNodeBuildError),
    #[error("bridge: {0}")]
    Bridge(#[from] BridgeError),
}

/// The handle through which the interfaces use the chain; cheap to clone.
#[derive(Clone)]
pub(crate) struct Chain(Arc<ChainInner>);

pub(crate) struct ChainInner {
    pub(crate) handle: ChainHandle,
    pub(crate) bridge: Bridge,
    pub(crate) config: Config,
    pub(crate) clock: Arc<dyn Clock>,
    /// The cache that event stream subscribers share.
    pub(crate) feed: ReceiptChunkCache,
    /// Signalled when the node stops, so that calls waiting for a block return.
    pub(crate) stopping: ShutdownSignal,
    pub(crate) watchdog: ChainWatchdog,
    started: Instant,
    /// Set by the first request that finds the node starting.
    start_deadline: OnceLock<Instant>,
    /// Held while a transaction from the node's own account is assigned its nonce.
    own_nonce_lock: tokio::sync::Mutex<()>,
    /// The last height, and when it was first seen.
    last_change: Mutex<(Height, Instant)>,
}

impl Deref for Chain {
    type Target = ChainInner;

    fn deref(&self) -> &ChainInner {
        &self.0
    }
}

impl fmt::Debug for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Chain").field(&self.handle).finish()
    }
}

impl Chain {
    /// Time since the process opened the chain.
    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// The time since this process last saw the height change.
    pub(crate) fn time_since_last_block(&self) -> Duration {
        let height = self.handle.state().view().height();
        let mut last = self.last_change.lock().unwrap_or_else(PoisonError::into_inner);
        if last.0 != height {
            *last = (height, Instant::now());
        }
        last.1.elapsed()
    }

    /// The reason why the chain is unhealthy on this node; `None` if it is healthy.
    pub(crate) fn health_problem(&self) -> Option<String> {
        if let Some(stall) = self.handle.stalled() {
            return Some(stall.problem);
        }
        if let Err(rejection) = self.require_complete_state() {
            return Some(rejection.message);
        }
        let silence = self.time_since_last_block();
        let max = block_gap_max(&self.config);
        if silence > max {
            return Some(format!("no block for {} s", silence.as_secs()));
        }
        self.staleness().or_else(|| self.handle.shared().finality_status().problem())
    }

    /// Describes the lag of a follower that is too far behind to serve reads.
    pub(crate) fn staleness(&self) -> Option<String> {
        let status = self.handle.status();
        let behind_ms = status.lag.saturating_mul(self.config.block_time_ms);
        let is_stale = status.mode == ChainNodeMode::Follower && behind_ms > STALE_SECS * 1_000
            || self.handle.shared().progress.is_joining(status.height);
        is_stale.then(|| format!("{} blocks behind the sequencer", status.lag))
    }

    /// Rejects reads while the state has no block yet, or is behind the event log, as after a crash.
    ///
    /// # Errors
    /// `Unavailable`, with the progress of the replay.
    pub(crate) fn require_complete_state(&self) -> Result<(), ChainRpcError> {
        if let Some(damage) = self.handle.state().corruption() {
            return Err(ChainRpcError::new(ChainCode::State, damage.to_string()));
        }
        let problem = match self.handle.shared().progress.catch_up_target() {
            Some(tip) => {
                let height = self.handle.state().view().height();
                format!("re-executing blocks after {height}, up to {tip}; try again shortly")
            }
            None if self.has_block() => return Ok(()),
            None => "this node has no block yet".to_owned(),
        };
        Err(ChainRpcError::new(ChainCode::Unavailable, problem))
    }

    fn has_block(&self) -> bool {
        self.handle.state().view().header().is_some()
    }

    fn is_starting(&self) -> bool {
        let progress = &self.handle.shared().progress;
        !self.has_block()
            || progress.catch_up_target().is_some()
            || progress.is_joining(self.handle.state().view().height())
    }

    /// Waits for the node to finish starting, unless the chain is stalled. Listeners open before the node has
    /// produced, replayed or fetched its blocks, so the first requests must wait.
    pub(crate) async fn await_start(&self) {
        while self.is_starting()
            && self.handle.stalled().is_none()
            && Instant::now() < *self.start_deadline.get_or_init(|| Instant::now() + START_TIME_MAX)
        {
            tokio::time::sleep(START_POLL_INTERVAL).await;
        }
    }

    /// Lets a standby catch up with its leader. If it cannot, it serves the blocks that it has, and its
    /// health status gives the reason.
    pub(crate) async fn refresh(&self) {
        let shared = self.handle.shared();
        if shared.is_standby() && self.handle.stalled().is_none() {
            shared.catch_up_with_leader().await;
        }
        self.await_start().await;
    }

    /// [`Self::refresh`], then [`Self::require_complete_state`].
    pub(crate) async fn prepare_read(&self) -> Result<(), ChainRpcError> {
        self.refresh().await;
        self.require_complete_state()
    }

    /// Replaces a "not found" error with the state's fault, if the record may exist but be unreadable.
    pub(crate) fn prefer_state_fault(&self, rejection: ChainRpcError) -> ChainRpcError {
        match self.handle.state().fault() {
            Some(fault) if rejection.code == ChainCode::NotFound => {
                ChainRpcError::new(ChainCode::State, fault.to_string())
            }
            _ => rejection,
        }
    }

    /// Why a transaction will not be executed; `None` if it is pending, in a block or unknown.
    pub(crate) async fn drop_reason(&self, id: TxId) -> Result<Option<TransactionDropReason>, ChainRpcError> {
        let shared = self.handle.shared();
        let dropped = shared.drop_reason(id).await.map_err(BlockLogError::from)?;
        Ok(dropped.map(|dropped| match shared.progress.set_aside_reason(&id.to_string()) {
            Some(problem) => TransactionDropReason { message: format!("set aside: {problem}"), ..dropped },
            None => dropped,
        }))
    }

    /// Whether this process currently produces the blocks.
    pub(crate) fn is_producing_blocks(&self) -> bool {
        self.handle.mode() == ChainNodeMode::Sequencer && self.handle.shared().progress.is_leading()
    }

    /// A transaction's receipt; `None` if it is not in a final block, or the receipt was pruned.
    pub(crate) fn receipt_of(&self, id: TxId) -> Option<LocatedReceipt> {
        let state = self.handle.state();
        let (height, index) = state
            .find_transaction(id)
            .filter(|(height, _)| *height <= self.handle.ledger().final_height())?;
        let receipt = state.receipt(height, index)?;
        Some(LocatedReceipt {
            height,
            receipt,
            sender_and_contract: state.sender_and_contract(height, index),
        })
    }

    /// Waits until the transaction is in a block.
    ///
    /// # Errors
    /// `TransactionFailed`: the transaction was set aside. `Unavailable`: it is not in a block after 20
    /// seconds, or the node is stopping; it then remains pending.
    pub(crate) async fn wait_for_receipt(&self, id: TxId) -> Result<LocatedReceipt, ChainRpcError> {
        let mut heights = self.handle.shared().final_heights();
        let included = async {
            loop {
                heights.mark_unchanged();
                if let Some(found) = self.receipt_of(id) {
                    return Some(Ok(found));
                }
                if let Some(dropped) = self.drop_reason(id).await.transpose() {
                    return Some(dropped.and_then(|dropped| {
                        Err(ChainRpcError::dropped(ChainCode::TransactionFailed, dropped))
                    }));
                }
                // A transaction can be set aside without a new block, so poll as well.
                if let Ok(changed) = tokio::time::timeout(POLL_INTERVAL, heights.changed()).await {
                    changed.ok()?;
                }
            }
        };
        let found = tokio::select! {
            found = tokio::time::timeout(INCLUSION_TIME_MAX, included) => found.ok().flatten(),
            () = self.stopping.begun() => None,
        };
        let found = found.unwrap_or_else(|| {
            let message =
                "the transaction is pending and not yet in a final block; request its receipt later";
            Err(ChainRpcError::new(ChainCode::Unavailable, message))
        });
        found.map_err(|rejection| rejection.with_detail("txHash", id.to_string()))
    }

    /// Submits an action from the node's own account, and returns the receipt.
    ///
    /// # Errors
    /// The transaction is rejected, fails, or is not included in time.
    pub(crate) async fn submit_and_wait(
        &self,
        action: TransactionAction,
    ) -> Result<LocatedReceipt, ChainRpcError> {
        let id = self.sign_and_submit(action).await?;
        let found = self.wait_for_receipt(id).await?;
        match found.receipt.outcome {
            Ok(_) => Ok(found),
            Err(failure) => Err(ChainRpcError::from(failure).with_detail("txHash", id.to_string())),
        }
    }

    async fn sign_and_submit(&self, action: TransactionAction) -> Result<TxId, ChainRpcError> {
        let _guard = self.own_nonce_lock.lock().await;
        self.handle.sign_and_submit(action, self.config.execution.gas_limit).await.map_err(own_account_error)
    }

    /// Transfers tokens from the node's own account to `to`.
    ///
    /// # Errors
    /// The faucet is disabled or empty.
    pub(crate) async fn faucet(&self, to: Account) -> Result<TxId, ChainRpcError> {
        let _guard = self.own_nonce_lock.lock().await;
        self.handle.faucet(to).await.map_err(|refused| match self.config.faucet {
            0 => ChainRpcError::from(refused).with_reason(ErrorReasonCode::NoFaucet),
            _ => refused.into(),
        })
    }

    /// Runs the bridge to the external ledger while this process produces the blocks.
    async fn run_bridge(self, shutdown: ShutdownSignal) {
        while !shutdown.has_begun() {
            if self.is_producing_blocks() {
                let term = ShutdownSignal::new();
                let end = async {
                    while self.is_producing_blocks() && wait_poll_interval(&shutdown).await {}
                    term.begin();
                };
                tokio::join!(Box::pin(self.bridge.run(&term)), end);
            } else {
                wait_poll_interval(&shutdown).await;
            }
        }
    }

    async fn maintain_bridge(self, shutdown: ShutdownSignal) {
        tokio::select! {
            () = self.bridge.maintain_shared() => {}
            () = shutdown.begun() => {}
        }
    }

    async fn run_watchdog(self, shutdown: ShutdownSignal) {
        while wait_poll_interval(&shutdown).await {
            let chain = self.clone();
            if let Err(error) = compute(move || chain.sample_progress()).await {
                tracing::error!(component = "chain", %error, "The chain's progress cannot be checked");
            }
        }
    }

    /// Keeps the metrics up to date.
    async fn run_metrics_updater(self, shutdown: ShutdownSignal) {
        let mut blocks = self.handle.blocks();
        let follow = async { while metrics::record_next_block_duration(&mut blocks).await {} };
        let refresh = async {
            metrics::refresh(&self);
            while wait_poll_interval(&shutdown).await {
                metrics::refresh(&self);
            }
        };
        // The block subscription ends only when the process does.
        tokio::select! {
            () = refresh => {}
            () = async { follow.await; shutdown.begun().await } => {}
        }
    }
}

/// Waits for one poll interval. Returns `false` if the node is stopping.
async fn wait_poll_interval(shutdown: &ShutdownSignal) -> bool {
    tokio::select! {
        () = tokio::time::sleep(POLL_INTERVAL) => true,
        () = shutdown.begun() => false,
    }
}

/// The longest time between two blocks on a healthy chain. Even an idle chain produces heartbeat blocks.
fn block_gap_max(config: &Config) -> Duration {
    let block_time = Duration::from_millis(config.block_time_ms);
    Duration::from_secs(config.heartbeat_secs.saturating_mul(2))
        .saturating_add(block_time.saturating_mul(MISSED_BLOCKS_MAX))
}

/// Converts the rejection of a transaction that the node signed on behalf of a client, who does not know
/// about that account.
fn own_account_error(rejection: TransactionRejection) -> ChainRpcError {
    match rejection.code {
        ChainCode::Credits => {
            let message = format!(
                "the node's account, which signs unsigned calls, cannot pay the fee; set `chain.faucet` before the first block ({})",
                rejection.message
            );
            ChainRpcError::new(ChainCode::Credits, message)
        }
        _ => rejection.into(),
    }
}

/// A chain that is ready to run.
#[derive(Debug)]
pub(crate) struct ChainService {
    node: ChainNode,
    pub(crate) chain: Chain,
}

impl ChainService {
    /// Opens the chain in its folder. Nothing runs yet.
    ///
    /// # Errors
    /// See [`ChainNodeBuildError`] and [`BridgeError`].
    pub(crate) async fn build(
        config: Config,
        line: &EventLogHandle,
        key: SecretKey,
        dir: PathBuf,
    ) -> Result<Self, ChainServiceError> {
        let dependencies = ChainNodeDependencies { line: line.clone(), key: Arc::new(key), dir: dir.clone() };
        let (node, handle) = ChainNode::build(&config, dependencies).await?;
        let chain = handle.chain().clone();
        let ledger = Arc::clone(handle.ledger());
        let clock = Arc::clone(&line.clock);
        let settings = config.bridge.clone();
        let tables = handle.shared().tables.as_ref().and_then(crate::tables::ChainTables::bridge);
        let opened =
            compute(move || Bridge::new(settings, &dir, chain, ledger, clock)?.with_shared_tables(tables))
                .await;
        let bridge = opened.map_err(ChainNodeBuildError::from)??;
        metrics::declare();
        let chain = Chain(Arc::new(ChainInner {
            last_change: Mutex::new((handle.state().view().height(), Instant::now())),
            handle,
            bridge,
            config,
            clock: Arc::clone(&line.clock),
            feed: ReceiptChunkCache::default(),
            stopping: ShutdownSignal::new(),
            watchdog: ChainWatchdog::default(),
            started: Instant::now(),
            start_deadline: OnceLock::new(),
            own_nonce_lock: tokio::sync::Mutex::default(),
        }));
        Ok(Self { node, chain })
    }

    /// Spawns the chain's tasks, which run until `tasks` shuts down.
    pub(crate) fn spawn(self, tasks: &TaskSupervisor) {
        let Self { node, chain } = self;
        let shutdown = tasks.shutdown();
        tasks.spawn("chain", infallible_task(node.run(shutdown.clone())));
        tasks.spawn("chain bridge", infallible_task(chain.clone().run_bridge(shutdown.clone())));
        tasks.spawn("chain bridge records", infallible_task(chain.clone().maintain_bridge(shutdown.clone())));
        tasks.spawn("chain figures", infallible_task(chain.clone().run_metrics_updater(shutdown.clone())));
        tasks.spawn("chain watchdog", infallible_task(chain.clone().run_watchdog(shutdown.clone())));
        let stops = shutdown.clone();
        let waiting = async move {
            stops.begun().await;
            chain.stopping.begin();
        };
        tasks.spawn("chain calls", infallible_task(waiting));
    }
}

/// Wraps a task that ends only at shutdown and cannot fail.
async fn infallible_task(work: impl Future<Output = ()>) -> Result<(), TaskError> {
    work.await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_gap_limit_is_two_heartbeats_plus_ten_blocks() {
        let config =
            |block_time_ms, heartbeat_secs| Config { block_time_ms, heartbeat_secs, ..Config::default() };
        assert_eq!(block_gap_max(&config(1_000, 30)), Duration::from_secs(70));
        assert_eq!(block_gap_max(&config(60_000, 1)), Duration::from_secs(602));
    }
}
