//! Resolves forks. After a forced promotion, the previous sequencer and its followers have blocks that the
//! other nodes lack.
//!
//! The branch with the later epoch wins. A node on the other branch rolls back to the last common block and
//! follows the winner; the dropped blocks stay in its event log, and retractions cancel them. A node never
//! rolls back for a branch with an equal or earlier epoch.

use super::{FollowerTask, LocalHead, PeerFollowStopReason, peer_fault};
use crate::block_log::{ChainLogTip, LedgerError};
use crate::model::{Height, SignedHeader};
use crate::sync::{ChainPeerClient, HEADERS_MAX, PeerError, PeerHead};

impl FollowerTask<'_> {
    /// Moves this node to the peer's branch if the branches differ and the peer's wins.
    pub(super) async fn join_branch(
        &self,
        best: &PeerHead,
        tip: ChainLogTip,
    ) -> Result<LocalHead, PeerFollowStopReason> {
        let shared = self.shared;
        let last = shared.state().view().header().ok_or(LedgerError::NoWayBack(tip.height))?;
        let peer = &best.peer;
        // The highest height that both nodes have reached.
        let height = last.header.height.min(best.epoch_and_height().1);
        let Some(theirs) = self.fetch_verified_headers(peer, height, 1).await?.pop() else {
            return Err(peer_fault(
                peer,
                &PeerError::invalid(format!("it did not return the header of block {height}")),
            ));
        };
        let ours = shared.state().header_at(height);
        if ours.as_ref().is_none_or(|ours| *ours == theirs) {
            return Ok(LocalHead { tip, last });
        }
        // A branch's epoch is that of its last block.
        let epoch = last.header.epoch;
        let other = best.epoch_and_height().0;
        if other <= epoch {
            let why = match other < epoch {
                true => format!("its sequencer was replaced in epoch {epoch}"),
                false => "the chain has two branches in one epoch. `bowline chain promote --force` on this node keeps its blocks; to \
                          keep the peer's, start this node on an empty data folder"
                    .to_owned(),
            };
            return Err(PeerFollowStopReason::Peer(format!(
                "{} has a different block {height} in epoch {other}; {why}",
                peer.url()
            )));
        }
        let common = self.find_common_ancestor(peer, height).await?;
        let left_behind = last.header.height - common;
        tracing::warn!(
            component = "chain",
            common,
            left_behind,
            peer = peer.url(),
            "Rolling back to switch to another branch"
        );
        shared.abandon_blocks_after(common).await?;
        shared.progress.set_height(common);
        let last = shared.state().view().header().ok_or(LedgerError::NoWayBack(common))?;
        Ok(LocalHead { tip, last })
    }

    /// Finds the highest block below `height` that both nodes have in common.
    async fn find_common_ancestor(
        &self,
        peer: &ChainPeerClient,
        height: Height,
    ) -> Result<Height, PeerFollowStopReason> {
        let mut above = height;
        while above > 0 {
            let from = above.saturating_sub(HEADERS_MAX);
            let theirs = self.fetch_verified_headers(peer, from, above - from).await?;
            let is_equal = |header: &SignedHeader| {
                self.shared.state().header_at(header.header.height).as_ref() == Some(header)
            };
            // A node that started from a snapshot may lack the lowest headers.
            if let Some(equal) = theirs.iter().rposition(is_equal) {
                return Ok(from + equal as u64);
            }
            above = from;
        }
        Err(peer_fault(
            peer,
            &PeerError::invalid("it has a different chain with the same name, starting at block 0"),
        ))
    }

    /// Fetches headers from a peer and verifies their heights, hash links and signatures.
    async fn fetch_verified_headers(
        &self,
        peer: &ChainPeerClient,
        from: Height,
        count: u64,
    ) -> Result<Vec<SignedHeader>, PeerFollowStopReason> {
        let headers = peer.headers(from, count).await.map_err(|error| peer_fault(peer, &error))?;
        let has_heights = headers.iter().zip(from..).all(|(header, height)| header.header.height == height);
        let links = headers.windows(2).all(|pair| pair[1].header.previous == pair[0].header.hash());
        // The last signature covers the earlier headers through the hash links.
        let is_signed = headers.last().is_none_or(|last| self.shared.peers.is_trusted_header(last));
        if has_heights && links && is_signed {
            return Ok(headers);
        }
        Err(peer_fault(peer, &PeerError::invalid("its headers do not form a chain")))
    }
}
