//! Indexes one chain in rounds. Each round polls the chain's head and advances the event log as far as the
//! head allows.
//!
//! A round starts from the stored checkpoint, and every write names the checkpoint it expects, so it does not
//! matter where the previous round or process stopped. Here, an endpoint's responses can only add blocks on
//! top of the checkpoint. Responses that contradict the checkpoint are handled in `fork`.

use std::sync::Arc;
use std::time::Duration;

use bowline_event_log::SharedSigner;
use bowline_evm::{EvmBlockHeader, EvmRpcClient, EvmRpcError};
use bowline_runtime::{Backoff, Clock};
use bowline_store::{
    EventLogStore, SourceCheckpointAdvance, SourceWatermarkUpdate, StoreError, VerifiedBatch,
};
use bowline_types::{EvmAddress, block_seconds};
use bowline_ves::SecretKey;

use crate::checkpoint::IndexedBlockMark;
use crate::config::IndexedChainConfig;
use crate::decode::LogDecoder;
use crate::fetch::{self, BlockReader, FetchedBlockRange, LogCrossCheckEndpoint};
use crate::followed::NonLogSources;
use crate::fork::SuspectedFork;
use crate::halt::IndexingRoundError;
use crate::handle::{ChainIndexingState, IndexedBlockRangeSummary, IndexingProgress};
use crate::head_poll::EndpointHeadView;
use crate::position::IndexingPosition;
use crate::range::AdaptiveRangeSize;
use crate::reading::ContractReadState;
use crate::reread::FinalBlockRecheck;
use crate::sign::{BlockRangeEventSigner, SignedBlockRange};

/// Maximum number of blocks near the head to read at once.
const TAIL_BLOCKS: u64 = 16;
/// If the first block is near the head, the hash of an extra block this far below it is recorded in the
/// checkpoint, as a common ancestor for reorganizations.
const BASE_DEPTH: u64 = 64;
/// The lag, in blocks, that still counts as up to date.
pub(crate) const LIVE_LAG: u64 = 128;
/// Maximum backoff after failures.
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Consecutive rounds in which endpoints may lag or be inconsistent before the chain is reported as stalled.
const ROUNDS_BEHIND_MAX: u32 = 4;
/// Consecutive rounds in which a header's bloom filter may indicate logs that no endpoint returns. After
/// that, bloom filters are no longer trusted.
const BLOOM_MISMATCH_ROUNDS_MAX: u32 = 4;

/// A chain and the resources needed to index it.
#[derive(Debug)]
pub(crate) struct ChainIndexingContext {
    pub(crate) config: IndexedChainConfig,
    pub(crate) title: String,
    /// Whether the operator chose the first block, and so asked for triggers to fire from there.
    pub(crate) has_chosen_start: bool,
    /// One client per endpoint.
    pub(crate) endpoint_clients: Vec<EvmRpcClient>,
    pub(crate) contracts: Arc<[EvmAddress]>,
    pub(crate) decoder: Arc<LogDecoder>,
    /// The calls, transfers, intervals and reads that are indexed in addition to logs.
    pub(crate) non_log_sources: Arc<NonLogSources>,
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) sequencer: SharedSigner,
    pub(crate) key: Arc<SecretKey>,
    pub(crate) progress: Arc<IndexingProgress>,
    pub(crate) range: Arc<AdaptiveRangeSize>,
}

/// How a round ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IndexingRoundOutcome {
    /// The checkpoint advanced, and more blocks may be available.
    Moved,
    /// There is nothing to do until the chain advances.
    Waits,
    /// The queried endpoint did not help, so all endpoints should be queried.
    AskAll,
}

/// Indexes one chain while this process holds the chain's lease.
#[derive(Debug)]
pub(crate) struct ChainIndexer<'a> {
    pub(crate) chain: &'a ChainIndexingContext,
    pub(crate) position: Option<IndexingPosition>,
    pub(crate) suspicion: Option<SuspectedFork>,
    pub(crate) should_poll_all: bool,
    pub(crate) has_polled_all: bool,
    pub(crate) same_head_polls: u32,
    pub(crate) last_head: Option<u64>,
    pub(crate) final_block_recheck: FinalBlockRecheck,
    pub(crate) reads: ContractReadState,
    failures: u32,
    bloom_mismatches: u32,
    /// The most recently logged cause of a stall.
    logged_stall_cause: Option<String>,
    pub(crate) has_logged_start: bool,
}

impl<'a> ChainIndexer<'a> {
    pub(crate) fn new(chain: &'a ChainIndexingContext) -> Self {
        Self {
            chain,
            position: None,
            suspicion: None,
            should_poll_all: false,
            has_polled_all: false,
            same_head_polls: 0,
            last_head: None,
            final_block_recheck: FinalBlockRecheck::default(),
            reads: ContractReadState::default(),
            failures: 0,
            bloom_mismatches: 0,
            logged_stall_cause: None,
            has_logged_start: false,
        }
    }

    /// Indexes the chain until the future is dropped.
    pub(crate) async fn run(&mut self) {
        loop {
            let round = self.run_round().await;
            if matches!(round, Ok(IndexingRoundOutcome::Moved | IndexingRoundOutcome::Waits)) {
                self.read_contracts().await;
            }
            let delay = match round {
                Ok(IndexingRoundOutcome::AskAll) => {
                    self.should_poll_all = true;
                    continue;
                }
                Ok(IndexingRoundOutcome::Moved) => Duration::ZERO,
                Ok(IndexingRoundOutcome::Waits) if self.recheck().await => Duration::ZERO,
                Ok(IndexingRoundOutcome::Waits) => self.poll_interval(),
                Err(round_error) => {
                    // Blocks that were read ahead may never be written.
                    self.chain.decoder.factories.discard_if_unwritten();
                    let delay = self.handle_round_error(&round_error);
                    tokio::time::sleep(delay).await;
                    continue;
                }
            };
            self.failures = 0;
            self.logged_stall_cause = None;
            if self.trusts_bloom_filters() {
                self.bloom_mismatches = 0;
            }
            self.chain.progress.set_last_error(None);
            tokio::time::sleep(delay).await;
        }
    }

    fn trusts_bloom_filters(&self) -> bool {
        self.bloom_mismatches < BLOOM_MISMATCH_ROUNDS_MAX
    }

    /// Returns a block reader for `rpc`, with another endpoint as its witness to cross-check empty responses.
    pub(crate) fn reader(&self, rpc: &EvmRpcClient) -> BlockReader {
        let others = self.chain.endpoint_clients.iter().filter(|other| other.name() != rpc.name());
        let others: Vec<EvmRpcClient> = others.cloned().collect();
        BlockReader {
            rpc: rpc.clone(),
            contracts: Arc::clone(&self.chain.contracts),
            decoder: Arc::clone(&self.chain.decoder),
            non_log_sources: (!self.chain.non_log_sources.is_empty())
                .then(|| Arc::clone(&self.chain.non_log_sources)),
            progress: Arc::clone(&self.chain.progress),
            witness: others.first().cloned().map(LogCrossCheckEndpoint::new),
            other_endpoints: others,
            trusts_bloom_filters: self.trusts_bloom_filters(),
        }
    }

    pub(crate) fn poll_interval(&self) -> Duration {
        Duration::from_millis(self.chain.config.poll_ms)
    }

    async fn run_round(&mut self) -> Result<IndexingRoundOutcome, IndexingRoundError> {
        if self.position.is_none() {
            self.load_position().await?;
        }
        self.load_created_contracts().await?;
        let head_views = self.poll_heads().await?;
        if let Some(furthest) = head_views.first() {
            self.mark_history(furthest.head.number()).await?;
        }
        let mut first_halt = None;
        let mut is_forked = false;
        for head_view in &head_views {
            match self.advance(head_view).await {
                Ok(IndexingRoundOutcome::Moved) => {
                    self.suspicion = None;
                    return Ok(IndexingRoundOutcome::Moved);
                }
                // This endpoint has nothing new, but an earlier one disagrees with the indexed blocks.
                Ok(_) if is_forked => {}
                Ok(round) => return Ok(round),
                Err(round_error @ (IndexingRoundError::Store(_) | IndexingRoundError::Stuck(_))) => {
                    return Err(round_error);
                }
                Err(round_error) => {
                    is_forked |= matches!(round_error, IndexingRoundError::Unlinked { .. });
                    first_halt.get_or_insert(round_error);
                }
            }
        }
        if !self.has_polled_all && self.chain.endpoint_clients.len() > 1 {
            return Ok(IndexingRoundOutcome::AskAll);
        }
        self.should_poll_all = true;
        if is_forked {
            return self.handle_fork(&head_views).await;
        }
        first_halt.map_or(Ok(IndexingRoundOutcome::Waits), Err)
    }

    /// Records why the round failed, and returns the backoff before the next one. If the store may be ahead
    /// of what this process knows, the next round reads the checkpoint again.
    fn handle_round_error(&mut self, round_error: &IndexingRoundError) -> Duration {
        let progress = &self.chain.progress;
        let chain_id = self.chain.config.chain_id;
        let text = round_error.to_string();
        if let IndexingRoundError::Store(StoreError::KeysChanged { .. } | StoreError::SourceMoved(_)) =
            round_error
        {
            // The next round reads the new state; the chain has no problem.
            self.position = None;
            return self.next_backoff();
        }
        progress.set_last_error(Some(text.clone()));
        match round_error {
            IndexingRoundError::Store(_) | IndexingRoundError::Stuck(_) => self.position = None,
            IndexingRoundError::Rpc(_) => progress.metrics().count_rpc_error(),
            IndexingRoundError::Incomplete { is_proven: false, number, .. } => {
                self.bloom_mismatches += 1;
                if self.bloom_mismatches == BLOOM_MISMATCH_ROUNDS_MAX {
                    tracing::warn!(
                        component = "indexer",
                        chain_id,
                        block = number,
                        "Block headers indicate logs that no endpoint returns; ignoring their Bloom filters from now on"
                    );
                }
            }
            IndexingRoundError::Incomplete { .. }
            | IndexingRoundError::Unserved { .. }
            | IndexingRoundError::Unlinked { .. } => {}
        }
        let is_passing = matches!(
            round_error,
            IndexingRoundError::Unserved { .. }
                | IndexingRoundError::Incomplete { .. }
                | IndexingRoundError::Unlinked { .. }
        );
        if is_passing && self.failures < ROUNDS_BEHIND_MAX {
            tracing::debug!(component = "indexer", chain_id, error = text, "Waiting for an endpoint");
        } else {
            self.mark_stalled(round_error, text);
        }
        let open = match round_error {
            IndexingRoundError::Rpc(EvmRpcError::Unreachable { retry_ms, .. }) => *retry_ms,
            _ => None,
        };
        let delay = self.next_backoff();
        open.map_or(delay, |open| {
            Duration::from_millis(open).clamp(self.poll_interval().min(BACKOFF_MAX), BACKOFF_MAX)
        })
    }

    /// Marks the chain as stalled. The status shows the cause, and each new cause is logged once.
    fn mark_stalled(&mut self, round_error: &IndexingRoundError, error: String) {
        let chain_id = self.chain.config.chain_id;
        let cause = round_error.public_cause();
        self.chain.progress.set_stalled(cause.clone());
        if self.logged_stall_cause.replace(cause.clone()).is_some_and(|previous| previous == cause) {
            return;
        }
        match round_error {
            IndexingRoundError::Stuck(_) => {
                tracing::error!(component = "indexer", chain_id, error, "Indexing is stuck")
            }
            // The store reports its own outages.
            IndexingRoundError::Store(absence) if absence.is_known_outage() => {}
            IndexingRoundError::Store(_) => {
                tracing::warn!(component = "indexer", chain_id, error, "Step could not be written");
            }
            IndexingRoundError::Rpc(_) => {
                tracing::warn!(component = "indexer", chain_id, error, "Failed to query the chain")
            }
            IndexingRoundError::Unserved { .. }
            | IndexingRoundError::Incomplete { .. }
            | IndexingRoundError::Unlinked { .. } => {
                tracing::warn!(component = "indexer", chain_id, error, "Waiting for an endpoint");
            }
        }
    }

    fn next_backoff(&mut self) -> Duration {
        let delay = Backoff::new(self.poll_interval(), BACKOFF_MAX).delay(self.failures.min(8));
        self.failures = self.failures.saturating_add(1);
        delay
    }

    /// Indexes the next blocks from an endpoint, up to the last block that is eligible according to that
    /// endpoint.
    async fn advance(
        &mut self,
        head_view: &EndpointHeadView,
    ) -> Result<IndexingRoundOutcome, IndexingRoundError> {
        let progress = Arc::clone(&self.chain.progress);
        let position = self.position()?;
        let number = head_view.head.number();
        progress.record_head(&head_view.head, head_view.target, self.chain.clock.now());
        if let Some(block) =
            position.block.filter(|block| block.number == number && block.hash != head_view.head.hash())
        {
            return Err(IndexingRoundError::Unlinked {
                endpoint: head_view.rpc.name().to_owned(),
                number: block.number,
            });
        }
        let next = self.next_block_number(&position);
        let Some(target) = head_view.target else { return Ok(IndexingRoundOutcome::Waits) };
        if position.block.is_none_or(|block| block.number + 1 < next) && next > 0 && next - 1 <= target {
            self.record_base_block(head_view, next - 1).await?;
        }
        if next > target {
            match position.block {
                // The chain has not reached the first block yet.
                None => progress.set_state(ChainIndexingState::Starting),
                Some(block) if block.number <= number => progress.set_state(ChainIndexingState::Live),
                // An endpoint that is behind the checkpoint does not know the chain's head.
                Some(_) => {}
            }
            return Ok(IndexingRoundOutcome::Waits);
        }
        if target - next >= LIVE_LAG || progress.state() != ChainIndexingState::Live {
            progress.set_state(ChainIndexingState::Syncing);
        }
        match head_view.last_range_block.map(|deep| deep.min(target)) {
            // Block 0 is indexed on its own, so that the checkpoint has a block mark below all other blocks.
            Some(deep) if next <= deep && next > 0 => self.catch_up(&head_view.rpc, next, deep).await?,
            _ => {
                let last = if next == 0 { 0 } else { target.min(next + TAIL_BLOCKS - 1) };
                let steps = self.reader(&head_view.rpc).fetch_recent_blocks(next, last).await?;
                for step in steps {
                    let signed = self.signer()?.sign(step).await?;
                    self.write_step(signed, head_view.rpc.name()).await?;
                }
            }
        }
        Ok(IndexingRoundOutcome::Moved)
    }

    /// Records a mark for the block before the first one, so that the first block has a parent to link to.
    async fn record_base_block(
        &mut self,
        head_view: &EndpointHeadView,
        base: u64,
    ) -> Result<(), IndexingRoundError> {
        let mut numbers = vec![base];
        let known = self.position()?.block;
        if let Some(block) = known
            && fetch::header(&head_view.rpc, block.number).await?.hash() != block.hash
        {
            return Err(IndexingRoundError::Unlinked {
                endpoint: head_view.rpc.name().to_owned(),
                number: block.number,
            });
        }
        if known.is_none() && base >= BASE_DEPTH && head_view.last_range_block.is_none_or(|deep| base > deep)
        {
            numbers.insert(0, base - BASE_DEPTH);
        }
        let blocks = fetch::headers(&head_view.rpc, numbers).await?;
        let marks = blocks.iter().map(|block| (block.number(), block.hash(), 0)).collect();
        let last_time = blocks.last().map(EvmBlockHeader::timestamp);
        let step = FetchedBlockRange { from: base, parent: None, marks, last_time, entries: Vec::new() };
        let signed = self.signer()?.sign(step).await?;
        self.write_step(signed, head_view.rpc.name()).await
    }

    pub(crate) fn signer(&self) -> Result<BlockRangeEventSigner, IndexingRoundError> {
        let position = self.position()?;
        let author = position.author;
        let generation = position.generation;
        Ok(BlockRangeEventSigner { author, key: Arc::clone(&self.chain.key), generation, is_late: false })
    }

    /// Writes a step (consecutive blocks and their events, stored atomically) if it links to the checkpoint.
    pub(crate) async fn write_step(
        &mut self,
        step: SignedBlockRange,
        endpoint: &str,
    ) -> Result<(), IndexingRoundError> {
        let position = self.position()?;
        if let (Some(block), Some(parent)) = (position.block, step.parent)
            && (block.number + 1, block.hash) != (step.from, parent)
        {
            return Err(IndexingRoundError::Unlinked { endpoint: endpoint.to_owned(), number: block.number });
        }
        let SignedBlockRange { marks, last_time, events, counts: counted, .. } = step;
        let logs = events.len() as u64;
        let Some((number, hash, _)) = marks.last().copied() else { return Ok(()) };
        // Triggers that fire on missing events use this time to know how far the chain has been indexed.
        let time = last_time.map_or(SourceWatermarkUpdate::Kept, |time| {
            SourceWatermarkUpdate::ReadTo(block_seconds(time).cast_signed())
        });
        let advance = SourceCheckpointAdvance { time, ..position.advance(&marks) };
        let head = self.append(advance, events, position.keys_epoch).await?;
        self.position =
            Some(IndexingPosition { block: Some(IndexedBlockMark { number, hash, head }), ..position });
        self.chain.progress.metrics().count_written(&counted);
        let indexed = IndexedBlockRangeSummary { number, hash, time: last_time, logs };
        self.chain.progress.record_advance(indexed, self.chain.clock.now());
        Ok(())
    }

    /// Appends events, and returns the stream's new head.
    pub(crate) async fn append(
        &self,
        advance: SourceCheckpointAdvance,
        events: Vec<bowline_ves::VerifiedEvent>,
        keys_epoch: u64,
    ) -> Result<u64, IndexingRoundError> {
        let chain = self.chain;
        let batch = VerifiedBatch { events, keys_epoch };
        let sequencer = chain.sequencer.current();
        Ok(chain.store.append_from_source(advance, batch, sequencer, chain.clock.now()).await?)
    }

    /// Sets the position after a retraction. State derived from the event log is discarded, because any of it
    /// may have been retracted.
    pub(crate) fn reset_position(&mut self, position: IndexingPosition) {
        self.chain.decoder.factories.discard();
        self.reads = ContractReadState::default();
        if let Some(block) = position.block {
            self.chain.progress.record_rollback(position.generation, block);
        }
        self.position = Some(position);
    }
}
