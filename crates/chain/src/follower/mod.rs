//! The follower, which fetches blocks from peers, re-executes them, and stores them in its own event log.
//!
//! A block is accepted if a key in `chain.sequencers` signed it, it links to the last block, and executing it
//! here matches its header. A mismatch stops the follower before the block is written, and both values are
//! reported, so the follower never commits a diverging state root. A faulty peer is only ranked behind the
//! other peers. This module produces no blocks.

mod arrivals;
mod bootstrap;
mod branch;

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bowline_projection::LeaderTask;
use bowline_runtime::{Backoff, async_trait};
use bowline_store::{Lease, StoreError};
use tokio::time::sleep;

use self::arrivals::{VerifiedPeerMessage, VerifiedPeerStream};
use crate::block_log::{BlockDivergence, BlockLogError, ChainLogTip, LedgerError, ReplayError};
use crate::handle::{CommittedBlock, SharedChainState, StallCause};
use crate::model::{Block, Header, Receipt, SignedHeader, receipts_root};
use crate::sync::{ChainPeerClient, PeerError, PeerHead, SignedNodeIdentityToken, statuses};

/// The backoff after a failure. The delay doubles with each consecutive failure.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(4));

/// The interval at which all peers are polled.
const PEER_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How many blocks ahead another peer must be before the follower switches to it.
const SWITCH_LEAD_BLOCKS_MIN: u64 = 3;

/// How long a peer may send no block before it is abandoned, provided that some peer is `SWITCH_LEAD_BLOCKS_MIN` blocks
/// ahead. A peer may advertise blocks and never send them.
const PEER_STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Why a peer is no longer followed.
#[derive(Debug, thiserror::Error)]
enum PeerFollowStopReason {
    /// Another peer is better, or this one changed its branch.
    #[error("following another peer")]
    Switched,
    /// No peer can be followed, or the followed peer is faulty.
    #[error("{0}")]
    Peer(String),
    /// The event log or the state failed.
    #[error(transparent)]
    Ledger(#[from] LedgerError),
}

impl From<BlockLogError> for PeerFollowStopReason {
    fn from(error: BlockLogError) -> Self {
        Self::Ledger(error.into())
    }
}

/// The head of this node's chain while it follows a peer.
struct LocalHead {
    /// The last block in the event log.
    tip: ChainLogTip,
    /// The last block in the state. It is the same as `tip`, or an earlier block after a rollback.
    last: SignedHeader,
}

/// The follower task.
pub(crate) struct FollowerTask<'s> {
    shared: &'s Arc<SharedChainState>,
    rotation: Mutex<PeerRotation>,
}

/// The rotation of peers, by URL.
#[derive(Debug, Default)]
struct PeerRotation {
    /// The peer that was chosen last.
    chosen: Option<String>,
    /// Peers that have failed; cleared once all of them have.
    faulty: BTreeSet<String>,
}

impl PeerRotation {
    /// The most advanced peer, by epoch and then height; ties go to the first one in the settings. Within an
    /// epoch, peers that have failed rank last. Peers without any block are ignored.
    fn best<'a>(&self, seen: &'a [PeerHead]) -> Option<&'a PeerHead> {
        let rank = |one: &&PeerHead| {
            let (epoch, height) = one.epoch_and_height();
            (epoch, !self.faulty.contains(one.peer.url()), height)
        };
        seen.iter().rev().filter(|one| one.epoch_and_height().0 > 0).max_by_key(rank)
    }

    /// Chooses the best peer.
    fn choose<'a>(&mut self, seen: &'a [PeerHead]) -> Option<&'a PeerHead> {
        let best = self.best(seen)?;
        let url = best.peer.url().to_owned();
        if self.faulty.contains(&url) {
            // All peers have failed: start over.
            self.faulty.clear();
        }
        self.chosen = Some(url);
        Some(best)
    }

    /// Marks the chosen peer as faulty.
    fn mark_chosen_faulty(&mut self) {
        self.faulty.extend(self.chosen.take());
    }
}

impl<'s> FollowerTask<'s> {
    pub(crate) fn new(shared: &'s Arc<SharedChainState>) -> Self {
        Self { shared, rotation: Mutex::default() }
    }

    /// Follows the peers forever. The caller holds the chain's lease.
    pub(crate) async fn run(&self) {
        let progress = &self.shared.progress;
        let mut retries = 0_u32;
        let mut height = 0;
        loop {
            let Err(end) = self.follow().await;
            let reached = self.shared.state().view().height();
            retries = if reached > height { 0 } else { retries.saturating_add(1) };
            height = reached;
            match end {
                PeerFollowStopReason::Switched => {}
                PeerFollowStopReason::Peer(problem) => {
                    self.lock_rotation().mark_chosen_faulty();
                    progress.record_stall(StallCause::Peers, problem);
                }
                PeerFollowStopReason::Ledger(LedgerError::BlockLog(BlockLogError::Store(
                    StoreError::SourceMoved(_) | StoreError::KeysChanged { .. },
                ))) => {}
                PeerFollowStopReason::Ledger(error) => self.shared.report_ledger_error(&error),
            }
            sleep(BACKOFF.delay(retries)).await;
        }
    }

    /// Follows the best peer until an error occurs or a better peer appears.
    async fn follow(&self) -> Result<Infallible, PeerFollowStopReason> {
        let shared = self.shared;
        shared.ledger.begin_from_snapshot().await?;
        let tip = shared.ledger.catch_up().await?;
        shared.progress.set_height(shared.state().view().height());
        let seen = self.poll_peers().await;
        let best = self
            .lock_rotation()
            .choose(&seen)
            .ok_or_else(|| PeerFollowStopReason::Peer(describe_unusable_peers(&seen)))?;
        let tip = match tip {
            Some(tip) => tip,
            None => {
                shared.progress.set_join_height(best.epoch_and_height().1);
                self.bootstrap(best).await?
            }
        };
        let peer = best.peer.clone();
        let mut place = self.join_branch(best, tip).await?;
        let from = place.last.header.height + 1;
        let pass = SignedNodeIdentityToken::sign(&shared.chain, shared.clock.now(), &shared.key);
        let stream = peer.blocks(from, Some(pass)).await.map_err(|error| peer_fault(&peer, &error))?;
        tracing::info!(component = "chain", peer = peer.url(), from, "Following a peer");
        let mut arrivals = VerifiedPeerStream::new(stream, Arc::clone(shared));
        let mut better = pin!(self.wait_for_better_peer(&peer));
        loop {
            let arrival = tokio::select! {
                arrival = arrivals.next() => arrival.map_err(|error| peer_fault(&peer, &error))?,
                end = &mut better => return Err(end),
            };
            match arrival {
                // The peer began a new epoch below this node's last block.
                VerifiedPeerMessage::Header(theirs)
                    if theirs.header.epoch > place.last.header.epoch
                        && theirs.header.height <= place.last.header.height =>
                {
                    return Err(PeerFollowStopReason::Switched);
                }
                // The peer was behind, and has since made a block that differs from this node's.
                VerifiedPeerMessage::Header(theirs)
                    if shared.state().header_at(theirs.header.height).is_some_and(|ours| ours != *theirs) =>
                {
                    return Err(PeerFollowStopReason::Switched);
                }
                VerifiedPeerMessage::Header(theirs) => {
                    shared.progress.set_target(theirs.header.height);
                    if *theirs == place.last {
                        shared.acknowledge(&theirs.header);
                    }
                }
                VerifiedPeerMessage::UnknownRules(fault) => return Err(LedgerError::Fault(fault).into()),
                VerifiedPeerMessage::Block(block) => self.import_block(block, &mut place, &peer).await?,
            }
            shared.progress.end_round();
        }
    }

    /// Executes a block, compares the result with its header, and writes it first to the event log and then
    /// to the state.
    async fn import_block(
        &self,
        block: Arc<Block>,
        place: &mut LocalHead,
        peer: &ChainPeerClient,
    ) -> Result<(), PeerFollowStopReason> {
        let shared = self.shared;
        let began = Instant::now();
        let header = &block.header.header;
        if header.previous != place.last.header.hash() {
            // The peer has rolled back, or now follows another sequencer.
            return Err(PeerFollowStopReason::Switched);
        }
        if let Some(problem) = check_successor(header, &place.last.header) {
            return Err(PeerFollowStopReason::Peer(format!(
                "{}: block {} {problem}",
                peer.url(),
                header.height
            )));
        }
        shared.progress.begin_round();
        let outcome = match shared.ledger.execute(&block).await.map_err(LedgerError::from)? {
            Ok(outcome) => outcome,
            Err(ReplayError::Fault(fault)) => return Err(LedgerError::Fault(fault).into()),
            Err(ReplayError::Diverged { divergence, receipts }) => {
                let divergence = self.explain_divergence(*divergence, &block, &receipts, peer).await;
                return Err(LedgerError::Diverged(Box::new(divergence)).into());
            }
        };
        let receipts = Arc::clone(&outcome.receipts);
        let is_branch = header.height <= place.tip.height;
        let (tip, log_place) = shared.ledger.append_to_log(place.tip, &block, &outcome, is_branch).await?;
        shared.ledger.apply_to_state(Arc::clone(&block), outcome, log_place).await?;
        *place = LocalHead { tip, last: block.header.clone() };
        let committed = CommittedBlock { header: block.header.clone(), receipts, duration: began.elapsed() };
        shared.progress.announce_block(committed, shared.clock.now());
        shared.acknowledge(header);
        Ok(shared.ledger.flush_if_due().await?)
    }

    /// Adds the first differing transaction to the report, if the peer has receipts that match the header.
    async fn explain_divergence(
        &self,
        mut divergence: BlockDivergence,
        block: &Block,
        ours: &[Receipt],
        peer: &ChainPeerClient,
    ) -> BlockDivergence {
        let shared = self.shared;
        let pass = SignedNodeIdentityToken::sign(&shared.chain, shared.clock.now(), &shared.key);
        match peer.receipts(divergence.height, Some(pass)).await {
            Ok(theirs) if receipts_root(&theirs) == block.header.header.receipts_root => {
                divergence.record_first_difference(&theirs, ours);
            }
            Ok(_) => tracing::warn!(
                component = "chain",
                peer = peer.url(),
                "Peer's receipts do not match its header"
            ),
            Err(error) => {
                tracing::warn!(component = "chain", peer = peer.url(), %error, "Peer returned no receipts")
            }
        }
        divergence
    }

    async fn poll_peers(&self) -> Vec<PeerHead> {
        let seen = self.shared.peers.poll_heads().await;
        self.shared.progress.set_peers(statuses(&seen));
        self.shared.block_clock.compare_with_peers(self.shared.clock.now(), &seen);
        if let Some(best) = self.lock_rotation().best(&seen) {
            self.shared.progress.set_target(best.epoch_and_height().1);
        }
        seen
    }

    fn lock_rotation(&self) -> MutexGuard<'_, PeerRotation> {
        self.rotation.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns when the follower should switch peers: another peer has a later epoch, another peer is ahead
    /// of this node while the followed one is not, or blocks exist but none arrive.
    async fn wait_for_better_peer(&self, followed: &ChainPeerClient) -> PeerFollowStopReason {
        let mut last = (self.shared.state().view().height(), Instant::now());
        let mut previous_best = 0;
        loop {
            sleep(PEER_POLL_INTERVAL).await;
            let seen = self.poll_peers().await;
            let Some(best) = self.lock_rotation().best(&seen) else { continue };
            let present = seen.iter().find(|one| one.peer.url() == followed.url());
            let (epoch, height) = present.map_or((0, 0), PeerHead::epoch_and_height);
            let own = self.shared.state().view().height();
            if own != last.0 {
                last = (own, Instant::now());
            }
            if best.epoch_and_height().1.max(height) >= own + SWITCH_LEAD_BLOCKS_MIN
                && last.1.elapsed() >= PEER_STALL_TIMEOUT
            {
                let problem = PeerError::invalid(format!("it did not send block {}", own + 1));
                return peer_fault(followed, &problem);
            }
            // Also switch if the followed peer still lacks a block that the best peer had at the previous
            // poll. On a quiet chain, other peers may never get `SWITCH_LEAD_BLOCKS_MIN` blocks ahead of a peer that has
            // stopped.
            let is_stale = own.max(height) < previous_best.min(best.epoch_and_height().1);
            previous_best = best.epoch_and_height().1;
            let is_ahead = is_stale
                || (best.epoch_and_height().1 >= own + SWITCH_LEAD_BLOCKS_MIN
                    && height < own + SWITCH_LEAD_BLOCKS_MIN);
            if best.peer.url() != followed.url() && (best.epoch_and_height().0 > epoch || is_ahead) {
                return PeerFollowStopReason::Switched;
            }
        }
    }
}

#[async_trait]
impl LeaderTask for FollowerTask<'_> {
    async fn lead(&mut self, _lease: &Lease) {
        self.shared.become_leader().await;
        self.run().await;
    }

    async fn on_standby(&mut self) {
        self.shared.become_standby().await;
    }

    fn on_term_end(&mut self, _lease: &Lease) {
        self.shared.progress.set_leading(false);
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        self.shared.progress.record_stall(StallCause::Store, error.to_string());
    }
}

/// Describes why no peer can be followed.
fn describe_unusable_peers(seen: &[PeerHead]) -> String {
    let problem = |one: &PeerHead| match &one.head {
        Ok(_) => format!("{} has no block yet", one.peer.url()),
        Err(error) => format!("{}: {error}", one.peer.url()),
    };
    match seen.is_empty() {
        true => "chain.peers lists no node to follow".to_owned(),
        false => seen.iter().map(problem).collect::<Vec<_>>().join("; "),
    }
}

fn peer_fault(peer: &ChainPeerClient, error: &PeerError) -> PeerFollowStopReason {
    PeerFollowStopReason::Peer(format!("{}: {error}", peer.url()))
}

/// Describes why `header` is not a valid successor of `last`, or returns `None` if it is.
pub(crate) fn check_successor(header: &Header, last: &Header) -> Option<String> {
    if header.chain != last.chain {
        return Some(format!("belongs to chain {}, not {}", header.chain, last.chain));
    }
    if header.height != last.height + 1 {
        return Some(format!("was received directly after block {}", last.height));
    }
    if header.epoch < last.epoch {
        return Some(format!(
            "is from epoch {}, but the chain is in epoch {}: its sequencer was replaced",
            header.epoch, last.epoch
        ));
    }
    if header.schedule < last.schedule {
        return Some(format!(
            "uses rules version {} after version {}; upgrade its sequencer",
            header.schedule, last.schedule
        ));
    }
    let may_rewind = header.schedule >= crate::block_clock::REWIND_SINCE_VERSION && header.transactions == 0;
    (header.time_ns < last.time_ns && !may_rewind).then(|| "is older than the block before it".to_owned())
}

#[cfg(test)]
mod tests {
    use bowline_ves::SecretKey;

    use super::*;
    use crate::config::{ChainNodeMode, ChainRules};
    use crate::model::test_header;
    use crate::sync::ChainHeadReport;

    #[test]
    fn faulty_peer_ranks_behind_other_peers() {
        let urls = ["http://a".to_owned(), "http://b".to_owned()];
        let head = |height| ChainHeadReport {
            is_replaying: false,
            chain_id: "test".parse().unwrap(),
            rules: ChainRules { pages_max: 64, unsigned: false },
            mode: ChainNodeMode::Sequencer,
            header: Some(SignedHeader::sign(test_header(height), &SecretKey::from_seed([1; 32]))),
            first: 0,
            snapshots: Vec::new(),
            time: None,
        };
        let peers = ChainPeerClient::from_urls(&urls).unwrap().into_iter().zip([9, 8]);
        let seen: Vec<PeerHead> =
            peers.map(|(peer, height)| PeerHead { peer, head: Ok(head(height)) }).collect();
        let mut rotation = PeerRotation::default();
        for url in ["http://a", "http://b", "http://a"] {
            assert_eq!(rotation.choose(&seen).unwrap().peer.url(), url);
            rotation.mark_chosen_faulty();
        }
    }

    #[test]
    fn successor_header_is_checked_for_height_epoch_and_time() {
        let last = test_header(5);
        let next = test_header(6);
        assert_eq!(check_successor(&next, &last), None);
        for faulty in [
            test_header(7),
            test_header(5),
            Header { chain: "other".parse().unwrap(), ..next.clone() },
            Header { epoch: last.epoch - 1, ..next.clone() },
            Header { time_ns: last.time_ns - 1, ..next.clone() },
            Header { time_ns: last.time_ns - 1, schedule: 2, transactions: 1, ..next.clone() },
            Header { schedule: last.schedule - 1, ..next.clone() },
        ] {
            assert!(check_successor(&faulty, &last).is_some(), "{faulty:?}");
        }
        assert_eq!(check_successor(&Header { epoch: last.epoch + 1, ..next }, &last), None);
    }
}
