//! Bootstraps a follower from a peer's snapshot if there is one, or from block 0.
//!
//! A snapshot needs a validly signed header. Each chunk is checked against its hash, and the whole state
//! against the header's root. An interrupted download resumes. A chain with different rules is rejected.

use std::sync::Arc;

use bowline_runtime::compute;

use super::{FollowerTask, PeerFollowStopReason, peer_fault};
use crate::block_log::{BlockLogError, ChainLogTip, LedgerError};
use crate::model::Height;
use crate::state::{IncomingSnapshot, SnapshotError, SnapshotManifest, StateError};
use crate::sync::{ChainPeerClient, PeerError, PeerHead};

/// Below this height, blocks are executed instead of restored from a snapshot, because the download would
/// take longer.
const SNAPSHOT_HEIGHT_MIN: Height = 100;

impl FollowerTask<'_> {
    /// Initializes an empty event log from a peer's snapshot or genesis block.
    pub(super) async fn bootstrap(&self, best: &PeerHead) -> Result<ChainLogTip, PeerFollowStopReason> {
        let peer = &best.peer;
        let head = best.head.as_ref().map_err(|error| peer_fault(peer, error))?;
        let has_genesis = head.first == 0;
        let snapshot =
            head.snapshots.last().copied().filter(|height| !has_genesis || *height >= SNAPSHOT_HEIGHT_MIN);
        if let Some(height) = snapshot {
            match self.restore_peer_snapshot(peer, height).await {
                Err(PeerFollowStopReason::Peer(problem)) if has_genesis => {
                    tracing::warn!(
                        component = "chain",
                        problem,
                        "Executing the chain from genesis instead of restoring a snapshot"
                    );
                }
                taken => return taken,
            }
        }
        if !has_genesis {
            return Err(PeerFollowStopReason::Peer(format!(
                "{} has neither the genesis block nor a snapshot",
                peer.url()
            )));
        }
        let genesis = peer.genesis().await.map_err(|error| peer_fault(peer, &error))?;
        if let Some(problem) = self.shared.peers.header_problem(&genesis.header) {
            return Err(PeerFollowStopReason::Peer(format!("{}: {problem}", peer.url())));
        }
        if genesis.chain != self.shared.chain || genesis.rules != self.shared.rules {
            return Err(PeerFollowStopReason::Peer(format!(
                "{}: its block 0 belongs to another chain",
                peer.url()
            )));
        }
        crate::activation::rules(genesis.header.header.schedule, 0).map_err(LedgerError::from)?;
        Ok(self.shared.ledger.begin_from_genesis(Arc::new(genesis)).await?)
    }

    async fn restore_peer_snapshot(
        &self,
        peer: &ChainPeerClient,
        height: Height,
    ) -> Result<ChainLogTip, PeerFollowStopReason> {
        let shared = self.shared;
        let faulty = |error: &PeerError| peer_fault(peer, error);
        let manifest = peer.manifest(height).await.map_err(|error| faulty(&error))?;
        if manifest.height != height || !shared.peers.is_trusted_header(&manifest.header) {
            return Err(faulty(&PeerError::invalid("its snapshot has no valid header")));
        }
        crate::activation::rules(manifest.header.header.schedule, height).map_err(LedgerError::from)?;
        let chunks = manifest.chunks.len();
        tracing::info!(
            component = "chain",
            peer = peer.url(),
            height,
            chunks,
            "Downloading a snapshot from a peer"
        );
        let snapshots = shared.ledger.snapshots.clone();
        let begin = move || -> Result<(IncomingSnapshot, Vec<usize>), SnapshotError> {
            let incoming = snapshots.receive(manifest)?;
            let missing = incoming.missing_chunks();
            Ok((incoming, missing))
        };
        let (mut incoming, missing) = self.with_snapshot_files(begin, height, peer).await?;
        for index in missing {
            let chunk = peer.chunk(height, index).await.map_err(|error| faulty(&error))?;
            let put = move || -> Result<IncomingSnapshot, SnapshotError> {
                incoming.put(index, &chunk)?;
                Ok(incoming)
            };
            incoming = self.with_snapshot_files(put, height, peer).await?;
            shared.progress.record_snapshot_chunk();
        }
        let state = shared.state().clone();
        let snapshots = shared.ledger.snapshots.clone();
        let restore = move || -> Result<SnapshotManifest, SnapshotError> {
            incoming.finish()?;
            state.restore(&snapshots, height)
        };
        self.with_snapshot_files(restore, height, peer).await?;
        // Here the event log is written after the state. A state without an event log is recognized as
        // restored from a snapshot, and gets its log at the next start.
        shared.ledger.begin_from_snapshot().await?;
        let missing = || BlockLogError::Damaged {
            height,
            problem: "the snapshot's block is not in the event log".to_owned(),
        };
        Ok(shared.ledger.line.tip().await?.ok_or_else(missing)?)
    }

    /// Runs `work` on the snapshot at `height`. An error counts against the peer and discards the snapshot: a
    /// header does not bound the snapshot's size, so it may have filled the disk.
    async fn with_snapshot_files<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
        height: Height,
        peer: &ChainPeerClient,
    ) -> Result<T, PeerFollowStopReason> {
        let error = match compute(work).await.map_err(LedgerError::from)? {
            Ok(done) => return Ok(done),
            Err(error) => error,
        };
        let snapshots = self.shared.ledger.snapshots.clone();
        if let Err(problem) = compute(move || snapshots.discard(height)).await.map_err(LedgerError::from)? {
            tracing::warn!(component = "chain", height, %problem, "Snapshot can't be removed");
        }
        match error {
            SnapshotError::State(error) if !matches!(error, StateError::RootDiffers { .. }) => {
                Err(LedgerError::State(error).into())
            }
            error => Err(peer_fault(peer, &PeerError::invalid(error))),
        }
    }
}
