//! Builds and runs a chain on this node: its folder, its threads, its peers, and the task for its role.
//!
//! The settings determine the role until a promotion, recorded in the event log, changes it. The task runs
//! under a lease, so only one process per store writes and the others follow the log. The sequencer's and the
//! follower's logic are elsewhere.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bowline_event_log::EventLogHandle;
use bowline_projection::LeaderElection;
use bowline_runtime::{OpaqueArc, ShutdownSignal, compute};
use bowline_types::ParseSourceError;
use bowline_ves::SecretKey;
use bowline_wasm::{EngineError, EngineSettings, GasSchedule, MeteredWasmEngine, WasmModuleLimits};
use tokio::task::JoinError;
use uuid::Uuid;

use crate::block_clock::BlockClock;
use crate::block_log::{BlockLog, BlockLogError, BlockReplayer, ChainLedger, FIRST_EPOCH, SequencerHandover};
use crate::config::{ChainNodeMode, Config};
use crate::execution::{ABI, ChainExecutor, ExecutionFault, ExecutionSettings, instances_max};
use crate::failover::{self, FinalityTracker, SharedTransactionPool, StandbyCoordinator};
use crate::follower::FollowerTask;
use crate::handle::{ChainHandle, ChainNodeRole, ChainProgress, SharedChainState};
use crate::model::limits::TRANSACTION_BYTES_MAX;
use crate::model::{Account, ChainId, Height};
use crate::pool::{PoolError, PoolSettings, TransactionPool};
use crate::producer::SequencerTask;
use crate::state::{ChainStateStore, StateError, StateSettings};
use crate::sync::{ChainPeerClient, ChainPeerSet};
use crate::tables::ChainTables;
use crate::{archive, rebuild, recovery};

/// The time after which another process takes over from one that died.
const LEASE_TTL: Duration = Duration::from_secs(10);

/// Maximum number of concurrent queries and simulations. Each occupies one of the runtime's 512 blocking
/// threads, and blocks need some too.
const CONCURRENT_QUERIES_MAX: usize = 256;

/// A block is reported as slow after this many block times, but never sooner than `SLOW_TIME_MIN`.
const SLOW_ROUNDS: u32 = 10;
const SLOW_TIME_MIN: Duration = Duration::from_secs(10);

/// The chain's dependencies on its node.
#[derive(Debug, Clone)]
pub struct ChainNodeDependencies {
    /// The event log.
    pub line: EventLogHandle,
    /// The key from `chain.key`. It signs blocks and their events, and its account receives the fees.
    pub key: Arc<SecretKey>,
    /// The chain's folder. It belongs to one process.
    pub dir: PathBuf,
}

/// An error from building a chain node.
#[derive(Debug, thiserror::Error)]
pub enum ChainNodeBuildError {
    /// A setting is missing or does not match the chain.
    #[error("{0}")]
    Setting(String),
    /// The state file can't be opened.
    #[error(transparent)]
    State(#[from] StateError),
    /// The pool file can't be opened.
    #[error(transparent)]
    Pool(#[from] PoolError),
    /// An unusable file cannot be renamed.
    #[error("an unusable file cannot be set aside: {0}")]
    SetAside(#[from] std::io::Error),
    /// The contract engine can't be created.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The executor can't be started.
    #[error(transparent)]
    Execution(#[from] ExecutionFault),
    /// An error from the event log.
    #[error(transparent)]
    BlockLog(#[from] BlockLogError),
    /// The HTTP client for other nodes can't be created.
    #[error("cannot create an HTTP client: {0}")]
    Client(#[from] reqwest::Error),
    /// The chain ID does not form a valid source name.
    #[error(transparent)]
    Source(#[from] ParseSourceError),
    /// A task ended early.
    #[error("the chain can't be opened: {0}")]
    Broken(#[from] JoinError),
}

/// A chain that is ready to run.
pub struct ChainNode {
    shared: Arc<SharedChainState>,
    lease_holder_id: Uuid,
}

impl ChainNode {
    /// Opens the chain's folder and assembles the node. No block is produced or fetched yet.
    ///
    /// # Errors
    /// See [`ChainNodeBuildError`].
    pub async fn build(
        config: &Config,
        dependencies: ChainNodeDependencies,
    ) -> Result<(Self, ChainHandle), ChainNodeBuildError> {
        let ChainNodeDependencies { line, key, dir } = dependencies;
        let missing = || ChainNodeBuildError::Setting("chain.id is missing: specify the chain ID".to_owned());
        let chain = config.id.clone().ok_or_else(missing)?;
        let blocks = BlockLog::new(&line, chain.clone(), Arc::clone(&key), config.events_on_line)?;
        let mut config = config.clone();
        let follower = recovery::local_follower(line.store.as_ref(), &chain, &config).await;
        config.peers.extend(follower.map_err(BlockLogError::from)?);
        let peers = ChainPeerClient::from_urls(&config.peers)?;
        let config = &with_chain_rules(&config, &blocks, &peers).await?;
        let rules = config.rules();
        let own = Account(key.public().to_bytes());
        let tables =
            ChainTables::open(line.store.engine(), chain.clone()).await.map_err(BlockLogError::from)?;
        let role = initial_role(config, blocks.last_handover().await?);
        check_min_followers(config, own, &role, tables.as_ref())?;
        let tip = blocks.tip().await?;
        // Only SQLite gets an automatic rebuild. A database server can fall behind through a failover or a
        // wrong URL, which an operator has to resolve.
        let height_max =
            if line.store.engine().name() == "sqlite" { tip.map(|tip| tip.height) } else { None };
        let (state, pool, executor) = {
            let config = config.clone();
            let dir = dir.clone();
            compute(move || open(&config, dir, height_max)).await??
        };
        let last = state.view().header();
        if let Some(other) = last.as_ref().map(|last| &last.header.chain).filter(|other| **other != chain) {
            return Err(ChainNodeBuildError::Setting(format!(
                "chain.id is {chain}, but the data folder contains the chain {other}; use that ID, or give {chain} its own data folder"
            )));
        }
        let shared_pool = match tables.as_ref().and_then(ChainTables::pending) {
            Some(table) => {
                Some(SharedTransactionPool::open(table, &pool).await.map_err(BlockLogError::from)?)
            }
            None => None,
        };
        let round_max =
            Duration::from_millis(config.block_time_ms).saturating_mul(SLOW_ROUNDS).max(SLOW_TIME_MIN);
        let progress = ChainProgress::new(role, state.view().height(), round_max);
        if !peers.is_empty() {
            // Set this now, because transactions can arrive before the producer has asked its peers.
            let loss = recovery::unresolved_data_loss(line.store.as_ref(), &chain, last.as_ref()).await;
            progress.set_recovering(loss.map_err(BlockLogError::from)?.is_some());
        }
        if let Some(tip) = tip
            && last.is_none_or(|last| last.header.height < tip.height)
        {
            progress.set_catch_up_target(tip.height);
        }
        let executor = Arc::new(executor);
        let replay =
            BlockReplayer { state, executor: Arc::clone(&executor).into(), chain: chain.clone(), rules };
        let mut ledger = ChainLedger::new(blocks, replay, &dir, config.snapshots.clone());
        ledger.finalized = (config.required_followers() > 0).then(tokio::sync::watch::Sender::default);
        let shared = Arc::new(SharedChainState {
            peers: OpaqueArc::new(ChainPeerSet::new(
                peers,
                chain.clone(),
                rules,
                config.sequencers.clone(),
                own,
            )),
            chain,
            rules,
            config: config.clone(),
            key,
            store: Arc::clone(&line.store),
            clock: Arc::clone(&line.clock),
            ledger: Arc::new(ledger),
            executor: OpaqueArc::new(executor),
            pool: Arc::new(pool),
            progress,
            compile_lock: Arc::default(),
            tables,
            shared_pool,
            standby: StandbyCoordinator::default(),
            finality: FinalityTracker::default(),
            block_clock: BlockClock::new(config.clock, line.clock.now()),
        });
        shared.update_finality().await.map_err(BlockLogError::from)?;
        let handle = ChainHandle::new(Arc::clone(&shared));
        Ok((Self { shared, lease_holder_id: Uuid::new_v4() }, handle))
    }

    /// Produces or follows blocks, according to the node's role, until shutdown begins. Then flushes
    /// everything to disk.
    pub async fn run(self, shutdown: ShutdownSignal) {
        let shared = &self.shared;
        if shared.progress.catch_up_target().is_some() {
            // Catch up first: readers are waiting for the state, and this needs neither the lease nor a peer.
            tokio::select! {
                () = Box::pin(shared.run_standby()) => {}
                () = shutdown.begun() => {}
            }
        }
        // A state that came from a backup has no snapshot from which it could be rebuilt.
        if shared.state().view().header().is_some()
            && !archive::has_genesis(shared.state().dir())
            && shared.ledger.snapshots.list().is_ok_and(|heights| heights.is_empty())
        {
            drop(shared.ledger.write_snapshot());
        }
        tokio::select! {
            () = Box::pin(self.run_roles(&shutdown)) => {}
            () = failover::run(shared) => {}
        }
        if let Err(error) = shared.store_drop_reasons().await {
            tracing::warn!(component = "mempool", %error, "The reasons for dropped transactions were not stored");
        }
        let state = shared.state().clone();
        match compute(move || state.flush()).await {
            Ok(Ok(())) => {}
            // The event log has every block, so those missing from the state file are re-executed.
            Ok(Err(error)) => tracing::warn!(component = "chain", %error, "Failed to flush the state"),
            Err(error) => tracing::warn!(component = "chain", %error, "Failed to flush the state"),
        }
        shared.pool.close().await;
    }

    async fn run_roles(&self, shutdown: &ShutdownSignal) {
        let shared = &self.shared;
        let mut roles = shared.progress.subscribe_role();
        while !shutdown.has_begun() {
            let role = roles.borrow_and_update().clone();
            // Signalled when the node shuts down or the role changes.
            let role_shutdown = ShutdownSignal::new();
            let end = async {
                tokio::select! {
                    () = shutdown.begun() => {}
                    _ = roles.changed() => {}
                }
                role_shutdown.begin();
            };
            tokio::join!(self.run_role(&role, &role_shutdown), end);
            shared.progress.set_leading(false);
        }
    }

    async fn run_role(&self, role: &ChainNodeRole, role_shutdown: &ShutdownSignal) {
        let store = Arc::clone(&self.shared.store);
        let clock = Arc::clone(&self.shared.clock);
        let leader = LeaderElection::new(
            store,
            clock,
            lease_name(&self.shared.chain),
            self.lease_holder_id,
            LEASE_TTL,
        );
        match role {
            ChainNodeRole::Sequencer { .. } => {
                leader.run(&mut SequencerTask::new(&self.shared), role_shutdown).await
            }
            ChainNodeRole::Follower => leader.run(&mut FollowerTask::new(&self.shared), role_shutdown).await,
            ChainNodeRole::Stopped(_) => role_shutdown.begun().await,
        }
    }
}

impl std::fmt::Debug for ChainNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChainNode").field("chain", &self.shared.chain).finish_non_exhaustive()
    }
}

/// The name of the lease held by the process that writes a chain.
pub fn lease_name(chain: &ChainId) -> String {
    format!("chain/{chain}")
}

/// Returns the settings with the existing chain's memory limit, which determines what contracts can do and
/// therefore cannot change.
async fn with_chain_rules(
    config: &Config,
    blocks: &BlockLog,
    peers: &[ChainPeerClient],
) -> Result<Config, ChainNodeBuildError> {
    let stored = blocks.origin().await?.map(|beginning| beginning.rules());
    let mut pages_max = stored.map(|rules| rules.pages_max);
    if stored.is_none() && config.mode == ChainNodeMode::Follower {
        let heads = futures_util::future::join_all(peers.iter().map(ChainPeerClient::head))
            .await
            .into_iter()
            .flatten();
        let mut limits =
            heads.filter(|head| Some(&head.chain_id) == config.id.as_ref()).map(|head| head.rules.pages_max);
        pages_max = limits.find(|pages| (1..=crate::config::WASM_PAGES_MAX).contains(pages));
    }
    let mut config = config.clone();
    if let Some(pages_max) = pages_max.filter(|pages| *pages != config.wasm.pages_max) {
        let configured = std::mem::replace(&mut config.wasm.pages_max, pages_max);
        tracing::warn!(
            component = "chain",
            configured,
            pages_max,
            "chain.wasm.pages_max is ignored: an existing chain keeps its memory limit"
        );
    }
    match stored.and_then(|stored| config.rules().describe_difference(&stored)) {
        Some(difference) => Err(ChainNodeBuildError::Setting(difference)),
        None => Ok(config),
    }
}

/// Rejects settings under which no block could become final.
fn check_min_followers(
    config: &Config,
    own: Account,
    role: &ChainNodeRole,
    tables: Option<&ChainTables>,
) -> Result<(), ChainNodeBuildError> {
    let mut nodes: std::collections::BTreeSet<&Account> =
        config.sequencers.iter().chain(&config.followers).collect();
    let is_sequencer = matches!(role, ChainNodeRole::Sequencer { .. });
    if is_sequencer {
        nodes.insert(&own);
    }
    let wanted = config.required_followers();
    let listed = nodes.len() - usize::from(is_sequencer || !config.sequencers.is_empty());
    if wanted > listed {
        return Err(ChainNodeBuildError::Setting(format!(
            "chain.min_followers is {wanted}, but chain.sequencers and chain.followers list {listed} keys besides the sequencer's; add the followers' keys"
        )));
    }
    if wanted > 0 && tables.is_none() {
        return Err(ChainNodeBuildError::Setting(
            "chain.min_followers requires a database with the chain's migrations".to_owned(),
        ));
    }
    Ok(())
}

/// The node's role, from the last handover in the event log, or from the settings if there is none.
fn initial_role(config: &Config, handover: Option<SequencerHandover>) -> ChainNodeRole {
    let Some(SequencerHandover { epoch, height, sequencer, is_here }) = handover else {
        return match config.mode {
            ChainNodeMode::Sequencer => ChainNodeRole::Sequencer { epoch: FIRST_EPOCH },
            ChainNodeMode::Follower => ChainNodeRole::Follower,
        };
    };
    if is_here {
        if config.mode != ChainNodeMode::Sequencer {
            tracing::warn!(
                component = "chain",
                epoch,
                height,
                "chain.mode is not sequencer, but this node was promoted"
            );
        }
        return ChainNodeRole::Sequencer { epoch };
    }
    if config.mode != ChainNodeMode::Follower {
        tracing::warn!(
            component = "chain",
            epoch,
            height,
            %sequencer,
            "chain.mode is sequencer, but another node took over: this one follows"
        );
    }
    if config.peers.is_empty() {
        let text = format!(
            "{sequencer} has been the sequencer since block {height}; add that node to chain.peers and restart"
        );
        return ChainNodeRole::Stopped(text.into());
    }
    ChainNodeRole::Follower
}

/// Opens the files and starts the threads. Blocks the calling thread. A state beyond `height_max` is rebuilt.
pub(crate) fn open(
    config: &Config,
    dir: PathBuf,
    height_max: Option<Height>,
) -> Result<(ChainStateStore, TransactionPool, ChainExecutor), ChainNodeBuildError> {
    let mib = |count: u64| count.saturating_mul(1 << 20);
    let state = StateSettings {
        cache_bytes: usize::try_from(mib(config.state.cache_mib)).unwrap_or(usize::MAX),
        receipts_keep: config.state.receipts_keep,
        check: true,
        ..StateSettings::default()
    };
    let pool = PoolSettings {
        max_size: config.pool.max_size,
        account_limit: config.pool.account_limit,
        ttl: Duration::from_secs(config.pool.ttl_secs),
        price_min: config.pool.price_min,
        transaction_bytes_max: TRANSACTION_BYTES_MAX as u64,
        bytes_max: mib(config.pool.memory_mib),
    };
    let engine = EngineSettings {
        abi: &ABI,
        limits: WasmModuleLimits { pages_max: config.wasm.pages_max, ..WasmModuleLimits::default() },
        schedule: &GasSchedule::V1,
        cache_dir: Some(dir.join("modules")),
        cache_memory_bytes_max: mib(config.execution.memory_mib),
        cache_disk_bytes_max: mib(config.wasm.cache_mib),
        instances_max: instances_max(config.execution.workers),
    };
    let execution = ExecutionSettings {
        workers: config.execution.workers,
        queue_size: config.execution.queue_size.min(CONCURRENT_QUERIES_MAX),
        gas_limit: config.execution.gas_limit,
        block_gas_max: config.block_gas_max,
        timeout: Duration::from_millis(config.execution.timeout_ms),
    };
    rebuild::set_aside_empty_files(&dir)?;
    let state = open_state(&dir, state, config.id.as_ref().zip(height_max))?;
    let pool = match TransactionPool::open(&dir, pool.clone()) {
        Err(damage @ (PoolError::Damaged { .. } | PoolError::Record { .. })) => {
            rebuild::POOL.set_aside(&dir, &damage)?;
            TransactionPool::open(&dir, pool)?
        }
        opened => opened?,
    };
    let executor = ChainExecutor::new(MeteredWasmEngine::new(engine)?, execution)?;
    Ok((state, pool, executor))
}

/// Opens the state, and replaces it if it is damaged or ahead of `tip`. Copying a running node's folder can cause both.
fn open_state(
    dir: &Path,
    settings: StateSettings,
    tip: Option<(&ChainId, Height)>,
) -> Result<ChainStateStore, ChainNodeBuildError> {
    let problem = match ChainStateStore::open(dir, settings.clone()) {
        Err(StateError::Damaged(problem)) => problem,
        opened => {
            let state = opened?;
            let Some((last, (chain, tip))) = state.view().header().zip(tip) else { return Ok(state) };
            let height = last.header.height;
            // A block with no position in the event log was imported on purpose.
            if last.header.chain != *chain || height <= tip || state.block_log_position(height).is_none() {
                return Ok(state);
            }
            format!("the state is at block {height}, but the store is an older copy that ends at block {tip}")
        }
    };
    rebuild::STATE.set_aside(dir, &problem)?;
    Ok(ChainStateStore::open(dir, settings)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_handover_overrides_the_configured_mode() {
        let config = |mode, peers: &[&str]| Config {
            mode,
            peers: peers.iter().map(|peer| (*peer).to_owned()).collect(),
            ..Config::default()
        };
        let sequencer = config(ChainNodeMode::Sequencer, &["http://a"]);
        let follower = config(ChainNodeMode::Follower, &["http://a"]);
        assert_eq!(initial_role(&sequencer, None), ChainNodeRole::Sequencer { epoch: 1 });
        assert_eq!(initial_role(&follower, None), ChainNodeRole::Follower);
        let change =
            |is_here| Some(SequencerHandover { epoch: 4, height: 9, sequencer: Account([1; 32]), is_here });
        assert_eq!(initial_role(&follower, change(true)), ChainNodeRole::Sequencer { epoch: 4 });
        assert_eq!(initial_role(&sequencer, change(false)), ChainNodeRole::Follower);
        let alone = initial_role(&config(ChainNodeMode::Sequencer, &[]), change(false));
        assert!(
            matches!(&alone, ChainNodeRole::Stopped(reason) if reason.contains("chain.peers")),
            "{alone:?}"
        );
    }
}
