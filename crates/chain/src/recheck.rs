//! Re-executes a node's blocks outside the node, from a chosen height, and checks each against its header.
//!
//! It uses the same routes as a follower and keeps only a state in its own folder, so it works against a
//! running or remote node. It starts from the newest snapshot below the height, or from block 0. It writes no
//! event log, and accepts any signing key unless the caller lists some.

use std::path::PathBuf;
use std::sync::Arc;

use bowline_runtime::{OpaqueArc, compute};
use tokio::task::JoinError;

use crate::block_log::{BlockDivergence, BlockReplayer, ReplayError};
use crate::config::{Config, ExecutionConfig, WasmConfig};
use crate::execution::ExecutionFault;
use crate::follower::check_successor;
use crate::model::{Account, Block, ChainId, DecodeError, Height, SignedHeader, first_invalid_signature};
use crate::node::{ChainNodeBuildError, open};
use crate::state::{BlockLogPosition, SnapshotError, SnapshotManifest, StateError, StateSnapshotStore};
use crate::sync::{ChainHeadReport, ChainPeerClient, PeerError, SyncFrameKind};

/// The node and the range of blocks to re-execute.
#[derive(Debug, Clone)]
pub struct BlockRecheck {
    /// The address of the node's node-to-node routes (`chain.api_address`).
    pub url: String,
    /// An empty folder, which may be removed afterwards.
    pub dir: PathBuf,
    /// The first block to check.
    pub from: Height,
    /// The last block to check; defaults to the node's last block.
    pub to: Option<Height>,
    /// The keys authorized to produce blocks; any key if empty.
    pub sequencers: Vec<Account>,
    /// Number of execution threads.
    pub workers: usize,
}

/// A summary of the blocks whose results matched their headers.
#[derive(Debug, Clone)]
pub struct RecheckSummary {
    /// The block whose state was the starting point.
    pub base: Height,
    /// The first requested block.
    pub from: Height,
    /// The last block's header.
    pub last: SignedHeader,
    /// Number of transactions in all executed blocks.
    pub transactions: u64,
    /// Total gas used by those transactions.
    pub gas_used: u64,
    /// The distinct keys that produced the blocks.
    pub sequencers: Vec<Account>,
}

/// Why blocks can't be re-executed, or gave a different result.
#[derive(Debug, thiserror::Error)]
pub enum RecheckError {
    /// A block's result differs from its header.
    #[error("{0}")]
    Diverged(Box<BlockDivergence>),
    /// The node's blocks do not form a valid chain.
    #[error("the node returned an invalid chain: {0}")]
    Faulty(String),
    /// The node does not respond, or can't provide the blocks.
    #[error("{0}")]
    Node(String),
    /// The node does not have the requested range of blocks.
    #[error("{0}")]
    Range(String),
    /// This machine can't execute a block.
    #[error(transparent)]
    Execution(#[from] ExecutionFault),
    /// An error from the local state.
    #[error(transparent)]
    State(#[from] StateError),
    /// An error from restoring the node's snapshot.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The state or the engine can't be initialized.
    #[error(transparent)]
    Build(#[from] ChainNodeBuildError),
    /// A task ended early.
    #[error("the task was aborted: {0}")]
    Broken(#[from] JoinError),
}

impl From<PeerError> for RecheckError {
    fn from(error: PeerError) -> Self {
        match error {
            PeerError::Invalid(problem) => Self::Faulty(problem),
            other => Self::Node(other.to_string()),
        }
    }
}

impl From<DecodeError> for RecheckError {
    fn from(error: DecodeError) -> Self {
        Self::Faulty(error.to_string())
    }
}

impl BlockRecheck {
    /// Executes the blocks. The progress callback receives the height of each block and the height of the
    /// last one.
    ///
    /// # Errors
    /// See [`RecheckError`]. Only [`RecheckError::Diverged`] and [`RecheckError::Faulty`] are evidence
    /// against the node.
    pub async fn run(
        self,
        on_progress: &mut (dyn FnMut(Height, Height) + Send),
    ) -> Result<RecheckSummary, RecheckError> {
        let peer = ChainPeerClient::from_urls(std::slice::from_ref(&self.url))
            .map_err(|error| RecheckError::Node(format!("cannot create an HTTP client: {error}")))?;
        let peer =
            peer.into_iter().next().ok_or_else(|| RecheckError::Node("no node was specified".to_owned()))?;
        let head = peer.head().await?;
        let to = self.last_height(&head)?;
        let replay = self.open(&head).await?;
        let base = self.build_base_state(&peer, &head, &replay).await?;
        self.execute_blocks(&peer, &replay, base, to, on_progress).await
    }

    fn last_height(&self, head: &ChainHeadReport) -> Result<Height, RecheckError> {
        let known = head.height();
        let first = head.first.max(1);
        let to = self.to.unwrap_or(known);
        if self.from < first || self.from > to || to > known {
            let range =
                format!("the node has blocks {first} to {known}, but {} to {to} were requested", self.from);
            return Err(RecheckError::Range(range));
        }
        Ok(to)
    }

    async fn open(&self, head: &ChainHeadReport) -> Result<BlockReplayer, RecheckError> {
        let config = Config {
            execution: ExecutionConfig { workers: self.workers, ..ExecutionConfig::default() },
            wasm: WasmConfig { pages_max: head.rules.pages_max, ..WasmConfig::default() },
            ..Config::default()
        };
        let dir = self.dir.clone();
        let (state, _, executor) = compute(move || open(&config, dir, None)).await??;
        Ok(BlockReplayer {
            state,
            executor: OpaqueArc::new(executor),
            chain: head.chain_id.clone(),
            rules: head.rules,
        })
    }

    /// Builds the state of a block before the first one to check, and returns that block's height.
    async fn build_base_state(
        &self,
        peer: &ChainPeerClient,
        head: &ChainHeadReport,
        replay: &BlockReplayer,
    ) -> Result<Height, RecheckError> {
        let state = replay.state.clone();
        let Some(height) = head.snapshots.iter().copied().filter(|height| *height < self.from).max() else {
            if head.first > 0 {
                let problem =
                    format!("the node has no snapshot below block {}: choose a later one", self.from);
                return Err(RecheckError::Range(problem));
            }
            let genesis = peer.genesis().await?;
            self.verify_header(&genesis.header, &replay.chain)?;
            compute(move || -> Result<(), RecheckError> {
                let pending = state.root_after(&state.view(), &genesis.writes()?)?;
                // There is no event log here, so the position is a placeholder that nothing reads.
                Ok(state.commit(&pending, &genesis.block(), &[], BlockLogPosition { first: 1, last: 1 })?)
            })
            .await??;
            return Ok(0);
        };
        let manifest: SnapshotManifest = peer.manifest(height).await?;
        self.verify_header(&manifest.header, &replay.chain)?;
        let snapshots = StateSnapshotStore::new(&self.dir);
        let chunks = manifest.chunks.len();
        let incoming = snapshots.receive(manifest)?;
        for index in 0..chunks {
            incoming.put(index, &peer.chunk(height, index).await?)?;
        }
        incoming.finish()?;
        compute(move || state.restore(&snapshots, height)).await??;
        Ok(height)
    }

    async fn execute_blocks(
        &self,
        peer: &ChainPeerClient,
        replay: &BlockReplayer,
        base: Height,
        to: Height,
        on_progress: &mut (dyn FnMut(Height, Height) + Send),
    ) -> Result<RecheckSummary, RecheckError> {
        let missing = || RecheckError::Faulty("it has no first block".to_owned());
        let mut last = replay.state.view().header().ok_or_else(missing)?;
        let mut transactions = 0;
        let mut gas_used = 0;
        let mut sequencers = Vec::new();
        let mut frames = peer.blocks(base + 1, None).await?;
        while last.header.height < to {
            let Some((kind, bytes)) = frames.next().await? else {
                return Err(RecheckError::Node("the node stopped sending blocks".to_owned()));
            };
            if kind == SyncFrameKind::Header {
                continue;
            }
            let block = Arc::new(compute(move || Block::decode(&bytes)).await??);
            self.check(&block, &last).await?;
            self.execute(&block, replay, peer).await?;
            let header = &block.header.header;
            transactions += u64::from(header.transactions);
            gas_used += header.gas_used;
            if !sequencers.contains(&header.sequencer) {
                sequencers.push(header.sequencer);
            }
            on_progress(header.height, to);
            last = block.header.clone();
        }
        Ok(RecheckSummary { base, from: self.from, last, transactions, gas_used, sequencers })
    }

    /// Checks that a block is the successor of `last` and that all its signatures are valid.
    async fn check(&self, block: &Arc<Block>, last: &SignedHeader) -> Result<(), RecheckError> {
        let height = block.height();
        let header = &block.header;
        self.verify_header(header, &last.header.chain)?;
        let faulty = |problem: String| Err(RecheckError::Faulty(format!("block {height} {problem}")));
        if header.header.previous != last.header.hash() {
            return faulty("does not link to the one before it".to_owned());
        }
        if let Some(problem) = check_successor(&header.header, &last.header) {
            return faulty(problem);
        }
        let signed = Arc::clone(block);
        match compute(move || first_invalid_signature(&signed)).await? {
            Some(index) => faulty(format!("has transaction {index} without a valid signature")),
            None => Ok(()),
        }
    }

    async fn execute(
        &self,
        block: &Arc<Block>,
        replay: &BlockReplayer,
        peer: &ChainPeerClient,
    ) -> Result<(), RecheckError> {
        let again = replay.clone();
        let executed = Arc::clone(block);
        let outcome = match compute(move || again.run(&executed)).await? {
            Ok(outcome) => outcome,
            Err(ReplayError::Fault(fault)) => return Err(fault.into()),
            Err(ReplayError::Diverged { mut divergence, receipts }) => {
                // Even without the node's receipts, the error reports both values.
                if let Ok(theirs) = peer.receipts(block.height(), None).await {
                    divergence.record_first_difference(&theirs, &receipts);
                }
                return Err(RecheckError::Diverged(divergence));
            }
        };
        let state = replay.state.clone();
        let block = Arc::clone(block);
        let place = BlockLogPosition { first: 1, last: 1 };
        let commit = move || {
            state.commit(&outcome.pending, &block, &outcome.receipts, place)?;
            state.flush_if_due()
        };
        Ok(compute(commit).await??)
    }

    fn verify_header(&self, header: &SignedHeader, chain: &ChainId) -> Result<(), RecheckError> {
        let height = header.header.height;
        let sequencer = header.header.sequencer;
        if header.header.chain != *chain {
            let other = &header.header.chain;
            return Err(RecheckError::Faulty(format!(
                "block {height} belongs to chain {other}, not {chain}"
            )));
        }
        if !header.verify() {
            return Err(RecheckError::Faulty(format!("block {height} has no valid signature")));
        }
        if !self.sequencers.is_empty() && !self.sequencers.contains(&sequencer) {
            return Err(RecheckError::Faulty(format!(
                "block {height} is signed by {sequencer}, which is not an authorized sequencer"
            )));
        }
        Ok(())
    }
}
