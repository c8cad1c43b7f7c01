//! Keeps the event log and the state in order: a block is written to the log first, and then applied to the
//! state.
//!
//! The state may lag after a crash or a disk failure, and then catches up by executing the missing blocks
//! from the log. It is never ahead: such a state belongs to another log, and is rejected with an error that
//! explains the fix. The process may die after any step. This file does not choose blocks: a sequencer
//! produces them, and a follower fetches them.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bowline_runtime::compute;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinHandle};

use super::block_thread::BlockThread;
use super::replay::{BlockDivergence, BlockOutcome, BlockReplayer, ReplayError};
use super::{BlockLog, BlockLogError, ChainLogEntry, ChainLogTip, ChainOrigin, Genesis, StoredBlock};
use crate::config::SnapshotConfig;
use crate::execution::ExecutionFault;
use crate::model::{Block, DecodeError, Height, SignedHeader};
use crate::state::{
    BlockLogPosition, ChainStateStore, SnapshotError, SnapshotManifest, StateError, StateSnapshotStore,
};

/// A replay is logged only if it has at least this many blocks.
const LOGGED_BLOCKS_MIN: u64 = 10;

/// The event log and the state can't be reconciled.
#[derive(Debug, thiserror::Error)]
pub enum LedgerError {
    /// An error from the event log.
    #[error(transparent)]
    BlockLog(#[from] BlockLogError),
    /// An error from the state.
    #[error(transparent)]
    State(#[from] StateError),
    /// A block from the event log can't be executed now.
    #[error(transparent)]
    Fault(#[from] ExecutionFault),
    /// Executing a block from the event log gave a result that differs from its header.
    #[error(
        "{0}; the state was modified outside the node, or a different build produced the block: stop the node and remove \
         `state.redb` from the chain's folder to rebuild the state"
    )]
    Diverged(Box<BlockDivergence>),
    /// The state has blocks that the event log lacks.
    #[error(
        "the chain's state is at block {state}, but the event log has {}: its store is an older copy. Restore the newer store \
         or, to continue from the older one, stop the node and remove `state.redb` from the chain's folder",
        .line.map_or("no block".to_owned(), |line| format!("block {line} as the last one"))
    )]
    Ahead {
        /// The state's last block.
        state: Height,
        /// The event log's last block.
        line: Option<Height>,
    },
    /// The state belongs to another chain or another branch.
    #[error(
        "the chain's state and the event log disagree on block {0}: stop the node and remove `state.redb` from the chain's \
         folder to rebuild the state"
    )]
    Elsewhere(Height),
    /// No snapshot remains from which this block's state can be rebuilt.
    #[error("no snapshot remains to rebuild the state at block {0}; start with an empty data folder")]
    NoWayBack(Height),
    /// A task of this process ended early.
    #[error("a chain task was aborted: {0}")]
    Broken(#[from] JoinError),
}

impl From<ReplayError> for LedgerError {
    fn from(error: ReplayError) -> Self {
        match error {
            ReplayError::Diverged { divergence, .. } => Self::Diverged(divergence),
            ReplayError::Fault(fault) => Self::Fault(fault),
        }
    }
}

impl From<DecodeError> for LedgerError {
    fn from(error: DecodeError) -> Self {
        Self::Fault(ExecutionFault::Record(error))
    }
}

/// One chain's blocks and the state that results from them.
pub struct ChainLedger {
    pub(crate) line: BlockLog,
    pub(crate) replay: BlockReplayer,
    pub(crate) snapshots: StateSnapshotStore,
    pub(crate) thread: BlockThread,
    /// The last final block; `None` without `chain.min_followers`, when every block is final.
    pub(crate) finalized: Option<watch::Sender<Height>>,
    /// The snapshot of block 0, which is never pruned in favour of later snapshots.
    genesis_snapshot: StateSnapshotStore,
    settings: SnapshotConfig,
    is_writing_snapshot: Arc<AtomicBool>,
}

impl ChainLedger {
    /// `dir` is the chain's folder, which contains its state.
    pub(crate) fn new(line: BlockLog, replay: BlockReplayer, dir: &Path, settings: SnapshotConfig) -> Self {
        Self {
            line,
            replay,
            snapshots: StateSnapshotStore::new(dir),
            thread: BlockThread::start(),
            finalized: None,
            genesis_snapshot: StateSnapshotStore::for_genesis(dir),
            settings,
            is_writing_snapshot: Arc::default(),
        }
    }

    pub(crate) fn state(&self) -> &ChainStateStore {
        &self.replay.state
    }

    /// The last block that is in the state and that `chain.min_followers` followers have.
    pub fn final_height(&self) -> Height {
        let height = self.state().view().height();
        self.finalized.as_ref().map_or(height, |finalized| height.min(*finalized.borrow()))
    }

    /// Brings the state up to the tip of the event log and returns the tip; `None` if the chain has no blocks
    /// yet.
    ///
    /// # Errors
    /// See [`LedgerError`].
    pub async fn catch_up(&self) -> Result<Option<ChainLogTip>, LedgerError> {
        if self.state().fault().is_some() {
            let state = self.state().clone();
            compute(move || state.reopen()).await??;
        }
        let tip = self.line.tip().await?;
        let last = self.state().view().header();
        let Some(tip) = tip else {
            return match last {
                None => Ok(None),
                Some(last) => Err(LedgerError::Ahead { state: last.header.height, line: None }),
            };
        };
        if last.is_none() {
            self.reinitialize_state(&tip).await?;
        }
        self.execute_up_to(tip.height).await?;
        match self.state().view().header() {
            Some(last) if last.header.height > tip.height => {
                Err(LedgerError::Ahead { state: last.header.height, line: Some(tip.height) })
            }
            Some(last) if last.header.hash() != tip.hash => Err(LedgerError::Elsewhere(tip.height)),
            _ => Ok(Some(tip)),
        }
    }

    /// Starts the chain with block 0.
    ///
    /// # Errors
    /// See [`LedgerError`].
    pub(crate) async fn begin_from_genesis(&self, genesis: Arc<Genesis>) -> Result<ChainLogTip, LedgerError> {
        let (tip, place) = self.line.append(None, ChainLogEntry::Genesis(Arc::clone(&genesis))).await?;
        self.apply_genesis(genesis, place).await?;
        Ok(tip)
    }

    /// If the state was restored from a snapshot and the event log is empty, writes the snapshot's block as
    /// the log's first entry.
    ///
    /// # Errors
    /// See [`LedgerError`].
    pub(crate) async fn begin_from_snapshot(&self) -> Result<(), LedgerError> {
        let Some(header) = self.state().view().header() else { return Ok(()) };
        let came_by_snapshot =
            self.state().block_log_position(header.header.height).is_none() && self.state().fault().is_none();
        if came_by_snapshot && self.line.tip().await?.is_none() {
            let entry = ChainLogEntry::Snapshot { header: Box::new(header), rules: self.replay.rules };
            self.line.append(None, entry).await?;
        }
        Ok(())
    }

    /// The first step for a new block: it is durable in the event log when this returns. With `is_branch`, it
    /// replaces the blocks from its height onward, after [`Self::roll_back_to`]. Otherwise the state stages the
    /// block's rows concurrently with the write.
    ///
    /// # Errors
    /// The event log can't be written.
    pub(crate) async fn append_to_log(
        &self,
        after: ChainLogTip,
        block: &Arc<Block>,
        outcome: &BlockOutcome,
        is_branch: bool,
    ) -> Result<(ChainLogTip, BlockLogPosition), LedgerError> {
        let entry =
            ChainLogEntry::Block { block: Arc::clone(block), receipts: Arc::clone(&outcome.receipts) };
        if is_branch {
            return Ok(self.line.append_branch(after, entry).await?);
        }
        let state = self.state().clone();
        let block = Arc::clone(block);
        let pending = Arc::clone(&outcome.pending);
        let receipts = Arc::clone(&outcome.receipts);
        // If this fails, the commit does the same work and reports the cause.
        let staged = async { drop(self.thread.run(move || state.stage(&pending, &block, &receipts)).await) };
        Ok(self.line.append_concurrently_with(Some(after), entry, staged).await?)
    }

    /// The second step: the block is applied to the state when this returns.
    ///
    /// # Errors
    /// The state can't be written; [`Self::catch_up`] applies the block later.
    pub(crate) async fn apply_to_state(
        &self,
        block: Arc<Block>,
        outcome: BlockOutcome,
        place: BlockLogPosition,
    ) -> Result<(), LedgerError> {
        let state = self.state().clone();
        let height = block.height();
        self.thread.run(move || state.commit(&outcome.pending, &block, &outcome.receipts, place)).await??;
        if self.settings.every > 0 && height.is_multiple_of(self.settings.every) {
            drop(self.write_snapshot());
        }
        Ok(())
    }

    /// Flushes the state if a flush is due. A flush takes as long as a block, so callers announce their block
    /// first.
    ///
    /// # Errors
    /// The state can't be written; [`Self::catch_up`] applies the lost blocks again.
    pub(crate) async fn flush_if_due(&self) -> Result<(), LedgerError> {
        let state = self.state().clone();
        Ok(self.thread.run(move || state.flush_if_due()).await??)
    }

    /// Executes the block that follows the current state.
    ///
    /// # Errors
    /// The result differs from the block's header, or the block can't be executed now.
    pub(crate) async fn execute(
        &self,
        block: &Arc<Block>,
    ) -> Result<Result<BlockOutcome, ReplayError>, JoinError> {
        let replay = self.replay.clone();
        let block = Arc::clone(block);
        self.thread.run(move || replay.run(&block)).await
    }

    /// Rolls the state back to an earlier block, starting from the newest snapshot at or below it.
    ///
    /// # Errors
    /// See [`LedgerError`].
    pub(crate) async fn roll_back_to(&self, to: Height) -> Result<(), LedgerError> {
        self.restore(to).await?;
        self.execute_up_to(to).await?;
        let state = self.state().clone();
        // Make the rollback durable before the event log gets another branch, so that a crash can't bring the
        // previous branch back.
        Ok(compute(move || state.flush()).await??)
    }

    /// Initializes an empty state file from a snapshot, or from block 0.
    async fn reinitialize_state(&self, tip: &ChainLogTip) -> Result<(), LedgerError> {
        match self.restore(tip.height).await {
            Err(LedgerError::NoWayBack(_)) => {}
            restored => return restored,
        }
        match self.line.origin().await? {
            Some(ChainOrigin::Genesis(genesis)) => {
                self.apply_genesis(genesis, BlockLogPosition { first: 1, last: 1 }).await
            }
            _ => Err(LedgerError::NoWayBack(tip.height)),
        }
    }

    /// Restores the newest usable snapshot of this branch at or below a height.
    async fn restore(&self, height: Height) -> Result<(), LedgerError> {
        for snapshots in [&self.snapshots, &self.genesis_snapshot] {
            let mut heights = snapshots.list().map_err(|error| StateError::Storage(error.to_string()))?;
            heights.retain(|one| *one <= height);
            for at in heights.into_iter().rev() {
                let is_ours = match snapshots.manifest(at) {
                    Ok(manifest) => self.header_from_log(at).await?.as_ref() == Some(&manifest.header),
                    Err(error) => {
                        tracing::error!(component = "chain", height = at, %error, "Snapshot can't be used");
                        false
                    }
                };
                if !is_ours {
                    continue;
                }
                let state = self.state().clone();
                let from = snapshots.clone();
                match compute(move || state.restore(&from, at)).await? {
                    Ok(_) => {
                        tracing::info!(
                            component = "chain",
                            height = at,
                            "Restored the state from a snapshot"
                        );
                        return Ok(());
                    }
                    Err(error) => {
                        tracing::error!(component = "chain", height = at, %error, "Snapshot can't be used");
                    }
                }
            }
        }
        Err(LedgerError::NoWayBack(height))
    }

    async fn header_from_log(&self, height: Height) -> Result<Option<SignedHeader>, LedgerError> {
        if let Some(stored) = self.line.read(height, None).await? {
            return Ok(Some(stored.header));
        }
        let beginning = self.line.origin().await?;
        Ok(beginning.map(|first| first.header().clone()).filter(|first| first.header.height == height))
    }

    /// Executes the event log's blocks after the state's last one, up to `height`. The next block is read
    /// while the current one executes.
    async fn execute_up_to(&self, height: Height) -> Result<(), LedgerError> {
        let Some(last) = self.state().view().header() else { return Ok(()) };
        let mut at = last.header.height;
        if at >= height {
            return Ok(());
        }
        // A standby runs this for every block, so short replays are not logged.
        if height - at >= LOGGED_BLOCKS_MIN {
            tracing::info!(
                component = "chain",
                from = at + 1,
                to = height,
                "Replaying blocks from the event log"
            );
        }
        let mut next = self.line.read(at + 1, None).await?;
        while at < height {
            at += 1;
            let missing = || BlockLogError::Damaged { height: at, problem: "it is missing".to_owned() };
            let stored = next.take().ok_or_else(missing)?;
            let further = async { if at < height { self.line.read(at + 1, None).await } else { Ok(None) } };
            let (executed, read) = tokio::join!(self.execute_stored(stored), further);
            executed?;
            next = read?;
        }
        Ok(())
    }

    async fn execute_stored(&self, stored: StoredBlock) -> Result<(), LedgerError> {
        crate::activation::rules(stored.header.header.schedule, stored.header.header.height)?;
        let place = stored.position;
        let block = Arc::new(compute(move || stored.decode()).await??);
        let last = self.state().view().header().map(|last| last.header.hash());
        if last == Some(block.header.header.hash()) {
            // The block is already in the state, because its commit finished after the caller was cancelled.
            return Ok(());
        }
        if last != Some(block.header.header.previous) {
            return Err(LedgerError::Elsewhere(block.height().saturating_sub(1)));
        }
        let outcome = self.execute(&block).await??;
        self.apply_to_state(block, outcome, place).await?;
        self.flush_if_due().await
    }

    async fn apply_genesis(&self, genesis: Arc<Genesis>, place: BlockLogPosition) -> Result<(), LedgerError> {
        let state = self.state().clone();
        let snapshots = self.genesis_snapshot.clone();
        compute(move || {
            let pending = state.root_after(&state.view(), &genesis.writes()?)?;
            state.commit(&pending, &genesis.block(), &[], place)?;
            state.flush()?;
            if let Err(error) = snapshots.write(&state.view()) {
                tracing::warn!(component = "chain", %error, "Failed to write the genesis snapshot");
            }
            Ok(())
        })
        .await?
    }

    /// Writes a snapshot of the last block in the background, and prunes old ones. Returns `None` if a
    /// snapshot is already being written. Dropping the handle does not cancel the write.
    pub(crate) fn write_snapshot(&self) -> Option<JoinHandle<Result<SnapshotManifest, String>>> {
        if self.is_writing_snapshot.swap(true, Ordering::AcqRel) {
            return None;
        }
        let snapshots = self.snapshots.clone();
        let view = self.state().view();
        let keep = self.settings.keep.max(1);
        let is_writing = Arc::clone(&self.is_writing_snapshot);
        let store = Arc::clone(&self.line.store);
        let stream = self.line.stream;
        let kept = self.snapshots.clone();
        Some(bowline_runtime::spawn(async move {
            let write = move || -> Result<SnapshotManifest, SnapshotError> {
                let written = snapshots.write(&view)?;
                snapshots.prune(keep)?;
                Ok(written)
            };
            let written = match compute(write).await {
                Ok(written) => written.map_err(|error| error.to_string()),
                Err(error) => Err(error.to_string()),
            };
            match &written {
                Ok(manifest) => {
                    tracing::info!(component = "chain", height = manifest.height, "Wrote a snapshot");
                    if let Err(error) =
                        super::archival::publish_archival_limit(store.as_ref(), stream, &kept).await
                    {
                        tracing::warn!(component = "chain", %error, "Older blocks cannot be archived until the next snapshot");
                    }
                }
                Err(error) => tracing::warn!(component = "chain", error, "Snapshot can't be written"),
            }
            is_writing.store(false, Ordering::Release);
            written
        }))
    }
}

impl std::fmt::Debug for ChainLedger {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Ledger")
            .field("line", &self.line)
            .field("state", self.state())
            .finish_non_exhaustive()
    }
}
