//! Finality under `chain.min_followers`: a block is final once that many listed nodes, other than its signer,
//! have stored it.
//!
//! Followers send signed acknowledgements to their peers and receive those of the other followers in the
//! response, so every node counts acknowledgements itself and trusts no peer. An acknowledgement includes a
//! block's hash and is therefore invalid on any other branch. The final height is stored before it takes
//! effect; only a rollback after a forced promotion lowers it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bowline_store::StoreError;
use bowline_ves::{AgentPublicKey, Hash, Signature};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::sync::{Notify, watch};
use tokio::time::sleep;
use utoipa::ToSchema;

use super::FirstFailureLogger;
use crate::handle::SharedChainState;
use crate::sync::ChainPeerClient;
use crate::{Account, ChainNodeMode, Header, Height};

/// How often acknowledgements are repeated and the stored height is read again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);

/// The longest wait for followers that is not reported as a problem.
const WAIT_SECS_MAX: u64 = 15;

/// A follower's signed statement that it has executed and stored a block and all earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BlockAcknowledgement {
    follower: Account,
    height: Height,
    block: Hash,
    signature: Signature,
}

/// The acknowledgements that this process has.
#[derive(Debug, Default)]
pub(crate) struct FinalityTracker {
    latest: Mutex<BTreeMap<Account, BlockAcknowledgement>>,
    own: watch::Sender<Option<BlockAcknowledgement>>,
    received: Notify,
    updating: tokio::sync::Mutex<()>,
    /// The time since which the final height has been below the last block without advancing.
    waiting_since: Mutex<Option<Instant>>,
}

/// Which blocks are final.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[schema(as = ChainFinality)]
pub(crate) struct FinalityStatus {
    /// The number of followers that must have a block before it is final.
    pub(crate) min_followers: u64,
    /// The last final block. Receipts and bridge operations of later blocks are withheld.
    pub(crate) height: u64,
    /// Seconds for which blocks have been waiting while none became final.
    pub(crate) wait_secs: u64,
    /// The last block that each follower has acknowledged, by its key.
    pub(crate) followers: BTreeMap<String, u64>,
}

impl BlockAcknowledgement {
    /// The message to sign. The block's hash already covers its chain and its height.
    fn message(block: &Hash) -> [u8; 32] {
        Sha256::new_with_prefix("BOWLINE_CHAIN_ACKNOWLEDGEMENT_V1")
            .chain_update(block.as_bytes())
            .finalize()
            .into()
    }

    fn has_valid_signature(&self) -> bool {
        AgentPublicKey::from_bytes(&self.follower.0)
            .is_ok_and(|key| key.verify(&Self::message(&self.block), &self.signature))
    }
}

impl FinalityStatus {
    pub(crate) fn problem(&self) -> Option<String> {
        let secs = self.wait_secs;
        (secs > WAIT_SECS_MAX).then(|| {
            format!("no block has become final for {secs} s; receipts and bridge operations are withheld")
        })
    }
}

impl FinalityTracker {
    pub(crate) fn acknowledgements(&self) -> Vec<BlockAcknowledgement> {
        self.latest().values().copied().collect()
    }

    fn latest(&self) -> MutexGuard<'_, BTreeMap<Account, BlockAcknowledgement>> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl SharedChainState {
    /// Subscribes to changes of the final height.
    pub(crate) fn final_heights(&self) -> watch::Receiver<Height> {
        self.ledger.finalized.as_ref().map_or_else(|| self.progress.heights(), watch::Sender::subscribe)
    }

    pub(crate) fn finality_status(&self) -> FinalityStatus {
        let since = *self.finality.waiting_since.lock().unwrap_or_else(PoisonError::into_inner);
        FinalityStatus {
            min_followers: self.config.required_followers() as u64,
            height: self.ledger.final_height(),
            wait_secs: since.map_or(0, |since| since.elapsed().as_secs()),
            followers: self
                .finality
                .latest()
                .values()
                .map(|one| (one.follower.to_string(), one.height))
                .collect(),
        }
    }

    /// Acknowledges a block that this node has stored as a follower.
    pub(crate) fn acknowledge(&self, header: &Header) {
        let follower = Account(self.key.public().to_bytes());
        let block = header.hash();
        let signature = self.key.sign(&BlockAcknowledgement::message(&block));
        let own = BlockAcknowledgement { follower, height: header.height, block, signature };
        self.receive_acknowledgement(own);
        self.finality.own.send_replace(Some(own));
    }

    /// Keeps an acknowledgement if a listed node has signed it for a block that this node has.
    pub(crate) fn receive_acknowledgement(&self, received: BlockAcknowledgement) {
        let known = self.finality.latest().get(&received.follower).copied();
        let is_old =
            known.is_some_and(|known| known.height >= received.height && self.header_of(&known).is_some());
        if self.is_listed(&received.follower)
            && !is_old
            && self.header_of(&received).is_some()
            && received.has_valid_signature()
        {
            self.finality.latest().insert(received.follower, received);
            self.finality.received.notify_one();
        }
    }

    /// Whether the settings name this key as one of the chain's own nodes.
    pub(crate) fn is_listed(&self, account: &Account) -> bool {
        self.peers.is_listed_sequencer(account) || self.config.followers.contains(account)
    }

    pub(crate) async fn update_finality(&self) -> Result<(), StoreError> {
        let (Some(finalized), Some(tables)) = (&self.ledger.finalized, &self.tables) else { return Ok(()) };
        let _updating = self.finality.updating.lock().await;
        let acknowledged = self.acknowledged_height();
        let stored = tables.final_height().await?;
        if acknowledged > stored {
            tables.raise_final_height(acknowledged).await?;
        }
        let last = self.state().view().height();
        let height = acknowledged.max(stored).min(last);
        let has_moved = finalized.send_if_modified(|known| std::mem::replace(known, height) != height);
        let mut since = self.finality.waiting_since.lock().unwrap_or_else(PoisonError::into_inner);
        if height >= last {
            *since = None;
        } else if has_moved || since.is_none() {
            *since = Some(Instant::now());
        }
        Ok(())
    }

    /// Lowers the final height before a rollback. It cannot rise again while the guard is held.
    pub(crate) async fn revoke_finality(
        &self,
        common: Height,
    ) -> Result<tokio::sync::MutexGuard<'_, ()>, StoreError> {
        let updating = self.finality.updating.lock().await;
        self.finality.own.send_replace(None);
        if let Some(tables) = &self.tables {
            tables.lower_final_height(common).await?;
        }
        if let Some(finalized) = self.ledger.finalized.as_ref().filter(|height| *height.borrow() > common) {
            let final_height = finalized.send_replace(common);
            tracing::error!(
                component = "chain",
                common,
                final_height,
                "A forced promotion abandoned final blocks; their receipts may change"
            );
        }
        Ok(updating)
    }

    pub(super) async fn track_finality(&self) {
        let mut failures = FirstFailureLogger::default();
        let mut heights = self.progress.heights();
        loop {
            failures.observe("finality", self.update_finality().await);
            tokio::select! {
                () = sleep(REPEAT_INTERVAL) => {}
                () = self.finality.received.notified() => {}
                _ = heights.changed() => {}
            }
        }
    }

    /// Each peer has its own loop, so an unreachable one delays no other.
    pub(super) async fn send_acknowledgements(&self) {
        let loops: Vec<_> = self.peers.all().iter().map(|peer| self.send_acknowledgements_to(peer)).collect();
        join_all(loops).await;
    }

    async fn send_acknowledgements_to(&self, peer: &ChainPeerClient) {
        let mut changes = self.finality.own.subscribe();
        loop {
            let own = *changes.borrow_and_update();
            if let Some(own) = own
                && self.mode() == ChainNodeMode::Follower
            {
                match peer.acknowledge(&own).await {
                    Ok(others) => others.into_iter().for_each(|other| self.receive_acknowledgement(other)),
                    Err(error) => {
                        // The status reports unreachable peers.
                        tracing::debug!(component = "chain", peer = peer.url(), %error, "Acknowledgement failed");
                        sleep(REPEAT_INTERVAL).await;
                        continue;
                    }
                }
            }
            tokio::select! {
                () = sleep(REPEAT_INTERVAL) => {}
                _ = changes.changed() => {}
            }
        }
    }

    fn acknowledged_height(&self) -> Height {
        let all = self.finality.acknowledgements();
        let held: Vec<(Account, Header)> =
            all.iter().filter_map(|one| Some((one.follower, self.header_of(one)?))).collect();
        let copies = |block: &Header| {
            held.iter()
                .filter(|(follower, last)| last.height >= block.height && *follower != block.sequencer)
                .count()
        };
        let final_blocks = held.iter().filter(|(_, block)| copies(block) >= self.config.required_followers());
        final_blocks.map(|(_, block)| block.height).max().unwrap_or(0)
    }

    /// The acknowledged block's header, if it is on this node's branch.
    fn header_of(&self, acknowledgement: &BlockAcknowledgement) -> Option<Header> {
        let header = self.state().header_at(acknowledgement.height)?.header;
        (header.hash() == acknowledgement.block).then_some(header)
    }
}
