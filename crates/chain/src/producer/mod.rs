//! The sequencer, which produces a block every block time while transactions are pending, and an occasional
//! empty one.
//!
//! A round has four steps: `propose`, `record`, `apply` and `show`. A flush of the state follows when it is
//! due. The process may die after any step; the next round starts from the last block in the event log. A
//! full disk, an unavailable database or a contract that causes an execution fault delays blocks but loses no
//! transaction. Peers are polled, starting before the first block, to detect a takeover. A sequencer whose
//! store is an older copy first fetches the lost blocks from them (`recovery`). Only the pool holds pending
//! transactions.

mod assembly;
mod pace;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_projection::LeaderTask;
use bowline_runtime::{async_trait, compute};
use bowline_store::{Lease, StoreError};
use tokio::time::{MissedTickBehavior, interval, sleep};

pub use self::assembly::BlockProposal;
use self::assembly::{BlockAssemblyOutcome, assemble_block};
use self::pace::AdaptiveBlockLimit;
use crate::block_log::{BlockLogError, ChainLogTip, Genesis, GenesisHeaderFields, LedgerError};
use crate::config::FAUCET_FUND;
use crate::execution;
use crate::follower::FollowerTask;
use crate::handle::{ChainHandle, ChainNodeRole, CommittedBlock, SharedChainState, StallCause};
use crate::model::{Account, Block, Height, Namespace};
use crate::state::BlockLogPosition;
use crate::sync::{PeerHead, statuses};

/// The interval at which peers are polled.
const PEER_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The interval at which peers are polled while a recovery waits for them.
const RECOVERY_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The interval at which expired transactions are removed from the pool.
const SWEEP_PERIOD: Duration = Duration::from_secs(10);

/// The sequencer task.
pub(crate) struct SequencerTask<'s> {
    shared: &'s Arc<SharedChainState>,
}

impl<'s> SequencerTask<'s> {
    pub(crate) fn new(shared: &'s Arc<SharedChainState>) -> Self {
        Self { shared }
    }

    /// Produces blocks forever.
    async fn produce_blocks(&self) {
        let progress = &self.shared.progress;
        let mut producer = BlockProducer::new(&ChainHandle::new(Arc::clone(self.shared)));
        let mut rounds = interval(Duration::from_millis(self.shared.config.block_time_ms.max(1)));
        // After a round that overran, the next one starts immediately and the schedule restarts from there,
        // so blocks never come in bursts.
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut swept = Instant::now();
        loop {
            rounds.tick().await;
            progress.begin_round();
            match producer.run_round().await {
                Ok(()) => progress.end_round(),
                Err(error) => self.shared.report_ledger_error(&error),
            }
            if swept.elapsed() >= SWEEP_PERIOD {
                swept = Instant::now();
                self.shared.expire_pending().await;
            }
        }
    }

    /// Polls the peers, and returns when another node has taken over.
    async fn watch_peers(&self) {
        loop {
            sleep(PEER_POLL_INTERVAL).await;
            let seen = self.poll_peers().await;
            if self.is_superseded(&seen).await {
                return;
            }
            self.shared.demote_stale_sequencers(&seen).await;
        }
    }

    async fn poll_peers(&self) -> Vec<PeerHead> {
        let seen = self.shared.peers.poll_heads().await;
        self.shared.progress.set_peers(statuses(&seen));
        self.shared.block_clock.compare_with_peers(self.shared.clock.now(), &seen);
        seen
    }

    /// The height of the most advanced peer that has this node's last block and later ones. If there is one,
    /// the store is an older copy, and a block built on it would be a second block at its height.
    async fn lost_blocks_height(&self, seen: &[PeerHead]) -> Result<Option<Height>, LedgerError> {
        if seen.is_empty() {
            return Ok(None);
        }
        let Some(tip) = self.shared.ledger.catch_up().await? else { return Ok(None) };
        let mut furthest = None;
        for one in seen.iter().filter(|one| one.epoch_and_height().1 > tip.height) {
            // A peer that fails to respond now may still have the block.
            let theirs = one.peer.headers(tip.height, 1).await.unwrap_or_default();
            if theirs.first().is_none_or(|theirs| theirs.header.hash() == tip.hash) {
                furthest = furthest.max(Some(one.epoch_and_height().1));
            }
        }
        Ok(furthest)
    }

    /// Follows the peers until none has a block that the store lacks. Returns `false` if another node has
    /// taken over.
    async fn recover(&self) -> bool {
        loop {
            let seen = self.poll_peers().await;
            if self.is_superseded(&seen).await {
                return false;
            }
            match self.lost_blocks_height(&seen).await {
                Ok(None) => match self.shared.finish_recovery(&seen).await {
                    Ok(None) => return true,
                    Ok(Some(blocker)) => {
                        self.shared.progress.set_recovering(true);
                        self.shared.progress.record_stall(StallCause::Peers, blocker);
                        sleep(RECOVERY_POLL_INTERVAL).await;
                    }
                    Err(error) => {
                        self.shared.report_ledger_error(&error);
                        sleep(RECOVERY_POLL_INTERVAL).await;
                    }
                },
                Ok(Some(height)) => {
                    tracing::warn!(
                        component = "chain",
                        height,
                        "A peer has blocks that this store lacks; fetching them first"
                    );
                    let following = FollowerTask::new(self.shared);
                    let mut heights = self.shared.progress.heights();
                    tokio::select! {
                        () = Box::pin(following.run()) => {}
                        _ = heights.wait_for(|known| *known >= height) => {}
                    }
                }
                Err(error) => {
                    self.shared.report_ledger_error(&error);
                    sleep(Duration::from_millis(self.shared.config.block_time_ms)).await;
                }
            }
        }
    }

    /// Whether a peer has a block from a later epoch. If so, the change is recorded in the event log and this
    /// node becomes a follower.
    async fn is_superseded(&self, seen: &[PeerHead]) -> bool {
        let shared = self.shared;
        let later = seen
            .iter()
            .filter(|one| one.epoch_and_height().0 > shared.epoch())
            .max_by_key(|one| one.epoch_and_height());
        let Some(header) = later.and_then(|one| one.head.as_ref().ok()?.header.clone()) else { return false };
        let epoch = header.header.epoch;
        let sequencer = header.header.sequencer;
        if shared.state().view().header().is_some()
            && let Err(error) = shared.record_handover(epoch, sequencer, false).await
        {
            // The takeover will be detected again after the next start.
            tracing::warn!(component = "chain", %error, "Failed to record the change of sequencer");
        }
        tracing::warn!(component = "chain", epoch, %sequencer, "Another node has taken over; this one follows it");
        shared.progress.set_role(ChainNodeRole::Follower);
        true
    }
}

#[async_trait]
impl LeaderTask for SequencerTask<'_> {
    async fn lead(&mut self, _lease: &Lease) {
        self.shared.become_leader().await;
        if !self.recover().await {
            return;
        }
        self.shared.progress.set_recovering(false);
        tokio::select! {
            () = self.produce_blocks() => {}
            () = self.watch_peers() => {}
        }
    }

    async fn on_standby(&mut self) {
        self.shared.become_standby().await;
        // The lease holder recovers the blocks; a standby only tracks whether it has finished.
        let has_other_nodes = self.shared.progress.is_recovering() || !self.shared.peers.all().is_empty();
        if has_other_nodes && let Ok(loss) = self.shared.unresolved_data_loss().await {
            self.shared.progress.set_recovering(loss.is_some());
        }
    }

    fn on_term_end(&mut self, _lease: &Lease) {
        self.shared.progress.set_leading(false);
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        self.shared.progress.record_stall(StallCause::Store, error.to_string());
    }
}

/// Produces blocks, one step at a time.
pub struct BlockProducer {
    shared: Arc<SharedChainState>,
    /// The last block in the event log; `None` if it must be read again.
    tip: Option<ChainLogTip>,
    block_limit: AdaptiveBlockLimit,
    last_block: Option<Instant>,
}

impl BlockProducer {
    /// Creates a block producer for a node's chain. The node must hold the chain's lease.
    pub fn new(chain: &ChainHandle) -> Self {
        let shared = Arc::clone(chain.shared());
        let block_time = Duration::from_millis(shared.config.block_time_ms);
        let pace = AdaptiveBlockLimit::new(block_time, shared.config.transactions_max);
        Self { shared, tip: None, block_limit: pace, last_block: None }
    }

    /// Runs one round with all its steps. Cancelling it at any await point neither loses nor duplicates a
    /// transaction.
    ///
    /// # Errors
    /// The event log or the state failed; the next round starts from the log's last block.
    pub async fn run_round(&mut self) -> Result<(), LedgerError> {
        let began = Instant::now();
        let done = self.run_steps(began).await;
        if let Err(error) = done {
            self.tip = None;
            if let LedgerError::BlockLog(BlockLogError::Store(
                StoreError::SourceMoved(_) | StoreError::KeysChanged { .. },
            )) = &error
            {
                tracing::info!(component = "chain", %error, "Rebuilding the block");
                return Ok(());
            }
            return Err(error);
        }
        Ok(())
    }

    async fn run_steps(&mut self, began: Instant) -> Result<(), LedgerError> {
        let Some(proposal) = self.propose().await? else { return Ok(()) };
        let place = self.record(&proposal).await?;
        let (block, committed) = self.apply(proposal, place, began).await?;
        self.announce(&block, committed).await;
        self.shared.ledger.flush_if_due().await
    }

    /// The first step: builds the next block, or returns `None` if none is needed. Nothing is written.
    ///
    /// # Errors
    /// The event log or the state can't be read, or execution fails.
    pub async fn propose(&mut self) -> Result<Option<BlockProposal>, LedgerError> {
        if self.tip.is_none() && !self.load_tip().await? {
            return Ok(None);
        }
        let heartbeat = Duration::from_secs(self.shared.config.heartbeat_secs);
        let is_due = self.last_block.is_none_or(|last| last.elapsed() >= heartbeat);
        let Some(after) = self.tip else { return Ok(None) };
        let shared = Arc::clone(&self.shared);
        let count_max = self.block_limit.limit();
        let making = move || assemble_block(&shared, after, count_max, is_due);
        let BlockAssemblyOutcome { proposal, skipped } = self.shared.ledger.thread.run(making).await??;
        if !skipped.is_empty() {
            self.shared.pool.remove_skipped(&skipped);
        }
        Ok(proposal)
    }

    /// The second step: the block is durable in the event log when this returns.
    ///
    /// # Errors
    /// The event log failed. If the outcome is unknown, the block may have been written.
    pub async fn record(&mut self, proposal: &BlockProposal) -> Result<BlockLogPosition, LedgerError> {
        // The tip is unknown until the write has completed.
        self.tip = None;
        let BlockProposal { parent_tip: after, block, outcome } = proposal;
        let recorded = self.shared.ledger.append_to_log(*after, block, outcome, false).await;
        if recorded.is_err() {
            // Lower the limit: the block may be too large for the store, and the same transactions will be
            // selected again.
            self.block_limit.adapt(block.transactions.len(), Duration::MAX);
        }
        let (tip, place) = recorded?;
        self.tip = Some(tip);
        Ok(place)
    }

    /// The third step: the block is applied to the state when this returns. `began` is when work on the block
    /// started.
    ///
    /// # Errors
    /// The state failed; the next round executes the block again.
    pub async fn apply(
        &mut self,
        proposal: BlockProposal,
        place: BlockLogPosition,
        began: Instant,
    ) -> Result<(Arc<Block>, CommittedBlock), LedgerError> {
        let BlockProposal { block, outcome, .. } = proposal;
        let receipts = Arc::clone(&outcome.receipts);
        self.shared.ledger.apply_to_state(Arc::clone(&block), outcome, place).await?;
        let duration = began.elapsed();
        self.block_limit.adapt(block.transactions.len(), duration);
        self.last_block = Some(began);
        let committed = CommittedBlock { header: block.header.clone(), receipts, duration };
        Ok((block, committed))
    }

    /// The last step: announces the block to subscribers and removes its transactions from the pool.
    pub async fn announce(&self, block: &Block, committed: CommittedBlock) {
        let mut nonces: BTreeMap<Account, u64> = BTreeMap::new();
        for transaction in block.transactions.iter().filter(|transaction| !transaction.is_unsigned()) {
            let next = nonces.entry(transaction.sender()).or_default();
            *next = (*next).max(transaction.nonce() + 1);
        }
        let nonces: Vec<(Account, u64)> = nonces.into_iter().collect();
        self.shared.progress.announce_block(committed, self.shared.clock.now());
        self.shared.pool.remove_committed(block, &nonces).await;
    }

    /// Reads the tip of the event log, brings the state up to it, and starts the chain if it has no blocks.
    /// Returns `false` if another node produces the blocks.
    async fn load_tip(&mut self) -> Result<bool, LedgerError> {
        let ledger = &self.shared.ledger;
        self.tip = ledger.catch_up().await?;
        if self.tip.is_none() {
            self.tip = self.create_genesis().await?;
        } else if ledger.line.last_handover().await?.is_some_and(|last| !last.is_here) {
            // Another process on this store has already handed the sequencer role over to another node.
            self.tip = None;
            self.shared.progress.set_role(ChainNodeRole::Follower);
        }
        self.shared.progress.set_height(self.shared.state().view().height());
        Ok(self.tip.is_some())
    }

    /// Creates block 0. Returns `None` if a peer already has this chain.
    async fn create_genesis(&self) -> Result<Option<ChainLogTip>, LedgerError> {
        let shared = &self.shared;
        let seen = shared.peers.poll_heads().await;
        if let Some(PeerHead { peer, .. }) = seen.iter().find(|one| one.epoch_and_height().0 > 0) {
            shared.progress.stop(&format!(
                "the event log has no blocks of chain {}, but {} does; set chain.mode to follower, or restore the node's previous store",
                shared.chain,
                peer.url()
            ));
            return Ok(None);
        }
        let own = Account(shared.key.public().to_bytes());
        let shared = Arc::clone(shared);
        let genesis = compute(move || build_genesis(&shared, own)).await??;
        tracing::info!(component = "chain", accounts = genesis.accounts.len(), "Chain started");
        Ok(Some(self.shared.ledger.begin_from_genesis(Arc::new(genesis)).await?))
    }
}

impl std::fmt::Debug for BlockProducer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BlockMaker")
            .field("tip", &self.tip)
            .field("pace", &self.block_limit)
            .finish_non_exhaustive()
    }
}

/// Builds block 0 from the settings. Blocks the calling thread.
fn build_genesis(shared: &SharedChainState, own: Account) -> Result<Genesis, LedgerError> {
    let config = &shared.config;
    let mut accounts: Vec<(Account, u64)> =
        config.genesis.iter().map(|one| (one.account, one.balance)).collect();
    if config.faucet > 0 {
        match accounts.iter_mut().find(|(account, _)| *account == own) {
            Some((_, balance)) => *balance = balance.saturating_add(FAUCET_FUND),
            None => accounts.push((own, FAUCET_FUND)),
        }
    }
    let namespaces: Vec<(Namespace, Account)> =
        config.namespaces.iter().map(|one| (one.name.clone(), one.account.unwrap_or(own))).collect();
    let state = shared.state();
    let root = state.root_after(&state.view(), &execution::genesis(&accounts, &namespaces)?)?.root();
    let time_ns = shared.clock.now().micros().saturating_mul(1_000);
    let schedule = crate::activation::next_rules(&config.activations, None)?.version;
    let chain = shared.chain.clone();
    let fields = GenesisHeaderFields { state_root: root, schedule, time_ns };
    Ok(Genesis::sign(chain, shared.rules, accounts, namespaces, fields, &shared.key))
}
