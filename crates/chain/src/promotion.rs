//! Promotion: how a follower takes over as the sequencer.
//!
//! A caught-up follower asks the sequencer to yield, fetches its last block and starts the next epoch. Both
//! nodes write the change to their own event log before they act on it, so neither a restart nor another
//! process on the same store reverts it. If the old sequencer does not respond, an operator may force the
//! promotion. Every node then rejects the old sequencer's later blocks, because their epoch is lower. This
//! file never decides by itself that a sequencer is dead.

use std::time::Duration;

use bowline_store::StoreError;
use bowline_ves::{AgentPublicKey, SecretKey, Signature};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::block_log::{BlockLogError, ChainLogTip, LedgerError, SequencerHandover};
use crate::config::ChainNodeMode;
use crate::handle::{ChainHandle, ChainNodeRole, SharedChainState};
use crate::model::{Account, ChainId, Height, SignedHeader, SignedTransaction, Writer};
use crate::sync::{ChainPeerClient, PeerError, PeerHead, SyncFrameKind};

/// How long a candidate may take to fetch the last blocks.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(30);

/// The maximum lag, in blocks, at which a candidate may ask the sequencer to yield, so that the chain does
/// not pause for long.
const LAG_MAX: u64 = 100;

/// Blocks after which a takeover request expires, so that a peer can't replay it to the sequencer later.
const YIELD_REQUEST_TTL_BLOCKS: u64 = 1_000;

/// Maximum number of attempts to record a handover while blocks are being written.
const HANDOVER_ATTEMPTS_MAX: usize = 20;

/// A candidate's request to become the sequencer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SequencerHandoverRequest {
    chain_id: ChainId,
    /// The new epoch.
    epoch: u64,
    /// The candidate's last block.
    height: Height,
    /// The key that will produce the blocks.
    candidate: Account,
    signature: Signature,
}

/// The outcome of a promotion.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Promotion)]
pub struct PromotionOutcome {
    /// The new epoch.
    pub epoch: u64,
    /// The last block of the previous epoch.
    pub height: u64,
    /// Whether the previous sequencer yielded. If not, any later blocks that it has are lost.
    pub has_yielded: bool,
    /// Number of pending transactions transferred from the previous sequencer.
    pub transactions: u64,
}

/// Why a node can't be promoted.
#[derive(Debug, thiserror::Error)]
pub enum PromotionError {
    /// The node is already the sequencer.
    #[error("this node is already the sequencer")]
    IsSequencer,
    /// The chain is stopped on this node.
    #[error("the chain is stopped on this node: {0}")]
    IsStopped(String),
    /// Another process on the same store writes the chain.
    #[error("another process on this store writes the chain: promote that one")]
    IsStandby,
    /// Other nodes would reject this node's blocks.
    #[error("this node's key {0} is not in chain.sequencers: add it there on every node")]
    NotListed(Account),
    /// The node is too many blocks behind.
    #[error("this node is {0} blocks behind: wait until it has caught up")]
    Behind(u64),
    /// The sequencer's blocks differ from this node's.
    #[error(
        "{peer} and this node disagree on block {height}; force the promotion to keep this node's blocks and lose those \
         that only the peer has"
    )]
    Forked {
        /// The sequencer's URL.
        peer: String,
        /// The height of a block that differs.
        height: Height,
    },
    /// The sequencer did not yield.
    #[error(
        "no peer has yielded ({0}); if the sequencer is permanently down, force the promotion, which loses any blocks that only it has"
    )]
    NotYielded(String),
    /// The sequencer has yielded, but its last blocks did not arrive in time.
    #[error("the sequencer has yielded at block {0}, which did not arrive in time: promote this node again")]
    NotCaughtUp(Height),
    /// The event log or the state failed.
    #[error(transparent)]
    Ledger(#[from] LedgerError),
}

/// Why a node does not yield.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SequencerHandoverError {
    /// This node is not the sequencer.
    #[error("this node is not the sequencer")]
    NotSequencer,
    /// The request is invalid, for example because it is not signed by a configured key.
    #[error("{0}")]
    Refused(String),
    /// The event log or the state failed.
    #[error(transparent)]
    Ledger(#[from] LedgerError),
}

impl SequencerHandoverRequest {
    fn sign(chain_id: ChainId, epoch: u64, height: Height, key: &SecretKey) -> Self {
        let candidate = Account(key.public().to_bytes());
        let signature = key.sign(&message(&chain_id, epoch, height, &candidate));
        Self { chain_id, epoch, height, candidate, signature }
    }

    fn has_valid_signature(&self) -> bool {
        let message = message(&self.chain_id, self.epoch, self.height, &self.candidate);
        AgentPublicKey::from_bytes(&self.candidate.0).is_ok_and(|key| key.verify(&message, &self.signature))
    }
}

fn message(chain: &ChainId, epoch: u64, height: Height, candidate: &Account) -> [u8; 32] {
    let mut out = Writer::new(1);
    chain.write(&mut out);
    out.u64(epoch);
    out.u64(height);
    out.raw(&candidate.0);
    Sha256::new_with_prefix("BOWLINE_CHAIN_YIELD_V1").chain_update(out.written()).finalize().into()
}

impl ChainHandle {
    /// Makes this follower the sequencer. Without `force`, the current sequencer must yield; with it, a
    /// sequencer that does not respond is abandoned.
    ///
    /// # Errors
    /// See [`PromotionError`]. Nothing has changed, unless the sequencer has already yielded, in which case
    /// repeating the call resumes the promotion.
    pub async fn promote(&self, force: bool) -> Result<PromotionOutcome, PromotionError> {
        let shared = self.shared();
        match shared.progress.role() {
            ChainNodeRole::Sequencer { .. } => match shared.unresolved_data_loss().await? {
                Some(loss) if force && shared.progress.is_recovering() => {
                    return shared.abandon_lost_blocks(loss).await;
                }
                _ => return Err(PromotionError::IsSequencer),
            },
            ChainNodeRole::Stopped(reason) => return Err(PromotionError::IsStopped(reason.to_string())),
            ChainNodeRole::Follower if !shared.progress.is_leading() => {
                return Err(PromotionError::IsStandby);
            }
            ChainNodeRole::Follower => {}
        }
        let own = Account(shared.key.public().to_bytes());
        if !shared.peers.is_listed_sequencer(&own) {
            return Err(PromotionError::NotListed(own));
        }
        let peer_heads = shared.peers.poll_heads().await;
        let fork = shared.find_forked_sequencer(&peer_heads).await;
        let behind = shared.lag_behind(&peer_heads);
        let is_forked = match fork {
            Some((peer, height)) if !force => return Err(PromotionError::Forked { peer, height }),
            None if behind > LAG_MAX => return Err(PromotionError::Behind(behind)),
            fork => fork.is_some(),
        };
        let epoch = shared.next_epoch(&peer_heads).await?;
        let yielded = match shared.request_yield(&peer_heads, epoch).await {
            // The sequencer is on another branch, so its last blocks will never arrive.
            Ok(_) if is_forked => None,
            Ok((peer, last)) => {
                shared.wait_for_block(&last).await?;
                Some(peer)
            }
            Err(answers) if !force => return Err(PromotionError::NotYielded(answers)),
            Err(answers) => {
                // Another follower may have final blocks that this one lacks.
                if !is_forked && let Some(best) = shared.furthest_header(&peer_heads).await {
                    shared
                        .wait_for_block(&best)
                        .await
                        .map_err(|_| PromotionError::Behind(shared.lag_behind(&peer_heads)))?;
                }
                tracing::warn!(
                    component = "chain",
                    answers,
                    "Forcing the promotion although the previous sequencer has not yielded"
                );
                None
            }
        };
        // A follower whose own store has lost data has now caught up, or was forced to continue.
        if let Some(loss) = shared.unresolved_data_loss().await? {
            shared.record_recovered(loss).await?;
        }
        let tip = shared.record_handover(epoch, own, true).await?;
        shared.progress.set_recovering(false);
        shared.progress.set_role(ChainNodeRole::Sequencer { epoch });
        tracing::warn!(component = "chain", epoch, height = tip.height, "This node is now the sequencer");
        let transactions = match &yielded {
            Some(peer) => self.import_pending_from(peer).await,
            None => 0,
        };
        Ok(PromotionOutcome { epoch, height: tip.height, has_yielded: yielded.is_some(), transactions })
    }

    /// Copies the previous sequencer's pending transactions into this node's pool. That node keeps them until
    /// they are in a block.
    async fn import_pending_from(&self, peer: &ChainPeerClient) -> u64 {
        let mut taken = 0;
        let work = async {
            let mut frames = peer.pending().await?;
            while let Some((kind, bytes)) = frames.next().await? {
                if kind != SyncFrameKind::Transaction {
                    return Err(PeerError::invalid("it sent data other than transactions"));
                }
                let transaction = SignedTransaction::decode(&bytes).map_err(PeerError::invalid)?;
                match self.submit(transaction).await {
                    Ok(_) => taken += 1,
                    Err(refused) => {
                        tracing::debug!(component = "chain", %refused, "A transaction of the previous sequencer was not accepted")
                    }
                }
            }
            Ok::<(), PeerError>(())
        };
        if let Err(error) = work.await {
            tracing::warn!(component = "chain", %error, "Some transactions of the previous sequencer are missing");
        }
        taken
    }
}

impl SharedChainState {
    /// Stops a recovering sequencer from waiting for its peers. It starts a new epoch, so peers that have
    /// later blocks abandon them and forward their transactions.
    async fn abandon_lost_blocks(&self, loss: Uuid) -> Result<PromotionOutcome, PromotionError> {
        if !self.progress.is_leading() {
            return Err(PromotionError::IsStandby);
        }
        let peer_heads = self.peers.poll_heads().await;
        if let Some(best) = self.furthest_header(&peer_heads).await {
            self.wait_for_block(&best)
                .await
                .map_err(|_| PromotionError::Behind(self.lag_behind(&peer_heads)))?;
        }
        let epoch = self.next_epoch(&peer_heads).await?;
        let tip = self.record_handover(epoch, Account(self.key.public().to_bytes()), true).await?;
        // Set the role first, or the producer could continue in the previous epoch.
        self.progress.set_role(ChainNodeRole::Sequencer { epoch });
        self.record_recovered(loss).await?;
        tracing::warn!(
            component = "chain",
            epoch,
            height = tip.height,
            "Abandoned the blocks that the store has lost"
        );
        Ok(PromotionOutcome { epoch, height: tip.height, has_yielded: false, transactions: 0 })
    }

    /// Hands block production over to the candidate, and returns the header of the last block. A repeated
    /// request gets the same response.
    pub(crate) async fn yield_to(
        &self,
        request: &SequencerHandoverRequest,
    ) -> Result<SignedHeader, SequencerHandoverError> {
        let reject = |problem: String| Err(SequencerHandoverError::Refused(problem));
        if request.chain_id != self.chain {
            return reject(format!("this node is on chain {}", self.chain));
        }
        if !self.peers.is_listed_sequencer(&request.candidate) || !request.has_valid_signature() {
            return reject(format!(
                "{} is not in chain.sequencers on this node, or did not sign the request",
                request.candidate
            ));
        }
        let previous_handover = self.ledger.line.last_handover().await.map_err(LedgerError::from)?;
        if let Some(previous_handover) = previous_handover
            && (previous_handover.epoch, previous_handover.sequencer, previous_handover.is_here)
                == (request.epoch, request.candidate, false)
            && let Some(last) = self.state().header_at(previous_handover.height)
        {
            return Ok(last);
        }
        if !matches!(self.progress.role(), ChainNodeRole::Sequencer { .. }) || !self.progress.is_leading() {
            return Err(SequencerHandoverError::NotSequencer);
        }
        let epoch =
            self.epoch().max(previous_handover.map_or(0, |previous_handover| previous_handover.epoch));
        if request.epoch <= epoch {
            return reject(format!("epoch {} is not above {epoch}", request.epoch));
        }
        let last = self.state().view().height();
        if last.saturating_sub(request.height) > YIELD_REQUEST_TTL_BLOCKS {
            return reject(format!(
                "the request was made at block {}, but the chain is at {last}",
                request.height
            ));
        }
        let tip = self.record_handover(request.epoch, request.candidate, false).await?;
        let height = tip.height;
        let candidate = request.candidate;
        tracing::warn!(component = "chain", height, %candidate, "Another node is now the sequencer");
        if self.peers.all().is_empty() {
            self.progress.stop(&format!(
                "this node has yielded to {candidate} at block {height}; add the new sequencer to chain.peers and restart to follow it"
            ));
        } else {
            self.progress.set_role(ChainNodeRole::Follower);
        }
        Ok(self.header_from_log(&tip).await?)
    }

    /// Records a change of sequencer after the last block. A concurrent block is written before it or not at
    /// all.
    pub(crate) async fn record_handover(
        &self,
        epoch: u64,
        sequencer: Account,
        is_here: bool,
    ) -> Result<ChainLogTip, LedgerError> {
        let mut attempts = 0;
        loop {
            let missing =
                || BlockLogError::Damaged { height: 0, problem: "the chain has no block yet".to_owned() };
            let tip = self.ledger.line.tip().await?.ok_or_else(missing)?;
            let last = self.header_from_log(&tip).await?;
            let handover = SequencerHandover { epoch, height: tip.height, sequencer, is_here };
            attempts += 1;
            match self.ledger.line.append_handover(tip, last, handover).await {
                Err(BlockLogError::Store(StoreError::SourceMoved(_) | StoreError::KeysChanged { .. }))
                    if attempts < HANDOVER_ATTEMPTS_MAX => {}
                done => return Ok(done?),
            }
        }
    }

    async fn header_from_log(&self, tip: &ChainLogTip) -> Result<SignedHeader, LedgerError> {
        let known = self.state().header_at(tip.height).filter(|header| header.header.hash() == tip.hash);
        if let Some(header) = known {
            return Ok(header);
        }
        let stored = self.ledger.line.read(tip.height, None).await?;
        let missing = || BlockLogError::Damaged { height: tip.height, problem: "it is missing".to_owned() };
        Ok(stored.ok_or_else(missing)?.header)
    }

    /// Asks peers that still produce blocks in an earlier epoch to yield. After a forced promotion the
    /// previous sequencer may come back, with no configured peer that would notify it.
    pub(crate) async fn demote_stale_sequencers(self: &std::sync::Arc<Self>, peer_heads: &[PeerHead]) {
        let epoch = self.epoch();
        for PeerHead { peer, .. } in sequencers(peer_heads).filter(|one| one.epoch_and_height().0 < epoch) {
            let request = SequencerHandoverRequest::sign(
                self.chain.clone(),
                epoch,
                self.state().view().height(),
                &self.key,
            );
            if let Err(error) = peer.request_yield(&request).await {
                tracing::debug!(component = "chain", peer = peer.url(), %error, "The previous sequencer did not yield");
            } else if matches!(peer.head().await, Ok(head) if head.mode == ChainNodeMode::Sequencer) {
                // The previous sequencer has stopped instead of becoming a follower, because it has no peers.
                // It cannot forward its pool, so fetch the pool from it.
                ChainHandle::new(std::sync::Arc::clone(self)).import_pending_from(peer).await;
            }
        }
    }

    /// The URL of a peer that produces blocks on another branch, and a height at which the branches differ.
    async fn find_forked_sequencer(&self, peer_heads: &[PeerHead]) -> Option<(String, Height)> {
        for one in sequencers(peer_heads) {
            let height = self.state().view().height().min(one.epoch_and_height().1);
            let theirs = one.peer.headers(height, 1).await.unwrap_or_default().pop();
            if theirs.zip(self.state().header_at(height)).is_some_and(|(theirs, ours)| theirs != ours) {
                return Some((one.peer.url().to_owned(), height));
            }
        }
        None
    }

    /// The last header of the most advanced peer that has this node's last block and later ones.
    async fn furthest_header(&self, peer_heads: &[PeerHead]) -> Option<SignedHeader> {
        let ours = self.state().view().header()?;
        let best = peer_heads
            .iter()
            .filter(|one| one.epoch_and_height().1 > ours.header.height)
            .max_by_key(|one| one.epoch_and_height())?;
        // A peer that fails to respond now may still be on this branch.
        let theirs = best.peer.headers(ours.header.height, 1).await.unwrap_or_default().pop();
        if theirs.is_some_and(|theirs| theirs != ours) {
            return None;
        }
        best.head.as_ref().ok()?.header.clone()
    }

    /// How many blocks this node is behind the best peer.
    fn lag_behind(&self, peer_heads: &[PeerHead]) -> u64 {
        let best = peer_heads.iter().map(PeerHead::epoch_and_height).max().unwrap_or_default();
        best.1.saturating_sub(self.state().view().height())
    }

    /// An epoch higher than all known ones.
    async fn next_epoch(&self, peer_heads: &[PeerHead]) -> Result<u64, LedgerError> {
        let handed_over =
            self.ledger.line.last_handover().await?.map_or(0, |previous_handover| previous_handover.epoch);
        let of_peers = peer_heads.iter().map(|one| one.epoch_and_height().0).max().unwrap_or(0);
        Ok(self.epoch().max(handed_over).max(of_peers) + 1)
    }

    /// Returns the peer that yielded and its last header, or otherwise every peer's error.
    async fn request_yield(
        &self,
        peer_heads: &[PeerHead],
        epoch: u64,
    ) -> Result<(ChainPeerClient, SignedHeader), String> {
        let height = self.state().view().height();
        let request = SequencerHandoverRequest::sign(self.chain.clone(), epoch, height, &self.key);
        let mut answers = Vec::new();
        for PeerHead { peer, .. } in peer_heads {
            match peer.request_yield(&request).await {
                Ok(last) if self.peers.is_trusted_header(&last) => return Ok((peer.clone(), last)),
                Ok(_) => answers.push(format!("{}: its last block has no valid signature", peer.url())),
                Err(error) => answers.push(format!("{}: {error}", peer.url())),
            }
        }
        Err(answers.join("; "))
    }

    /// Waits until this node has the previous sequencer's last block.
    async fn wait_for_block(&self, last: &SignedHeader) -> Result<(), PromotionError> {
        let height = last.header.height;
        let mut heights = self.progress.heights();
        let arrived =
            tokio::time::timeout(CATCH_UP_TIME_MAX, heights.wait_for(|known| *known >= height)).await;
        let is_here = matches!(arrived, Ok(Ok(_))) && self.state().header_at(height).as_ref() == Some(last);
        if is_here { Ok(()) } else { Err(PromotionError::NotCaughtUp(height)) }
    }
}

/// The peers that report being the sequencer.
fn sequencers(peer_heads: &[PeerHead]) -> impl Iterator<Item = &PeerHead> {
    peer_heads.iter().filter(|one| one.head.as_ref().is_ok_and(|head| head.mode == ChainNodeMode::Sequencer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promotion_request_is_scoped_to_chain_and_epoch() {
        let chain: ChainId = "test".parse().unwrap();
        let request = SequencerHandoverRequest::sign(chain, 2, 7, &SecretKey::from_seed([1; 32]));
        assert!(request.has_valid_signature());
        assert!(!SequencerHandoverRequest { epoch: 3, ..request.clone() }.has_valid_signature());
        assert!(!SequencerHandoverRequest { height: 8, ..request.clone() }.has_valid_signature());
        assert!(
            !SequencerHandoverRequest { chain_id: "other".parse().unwrap(), ..request }.has_valid_signature()
        );
        let json = serde_json::to_string(&request).unwrap();
        assert_eq!(serde_json::from_str::<SequencerHandoverRequest>(&json).unwrap(), request);
    }
}
