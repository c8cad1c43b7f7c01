//! Sends the sequencer the transactions that a demoted node still has: those of its abandoned blocks, then its pool.
//!
//! The node keeps each transaction until its own state shows it in a block, its nonce is used, or it expires. A peer's response
//! only decides when it is sent again. Nothing expires while no sequencer is reachable.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_runtime::compute;

use super::{FirstFailureLogger, split_into_batches};
use crate::block_log::{BlockLogError, LedgerError};
use crate::handle::{ChainNodeRole, SharedChainState};
use crate::pool::TransactionDropReason;
use crate::sync::{ChainPeerClient, PeerError, SignedNodeIdentityToken};
use crate::tables::{AbandonedBlock, ChainTables};
use crate::{ChainHandle, ChainNodeMode, Height, SignedTransaction, TxId};

/// Maximum number of transactions per request.
pub(crate) const FORWARD_BATCH_MAX: usize = 200;
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The sequencer may lose an accepted transaction too, so it is sent again after this time.
const RESEND_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
enum ForwardError {
    #[error("no sequencer is reachable through chain.peers")]
    NoSequencer,
    #[error("the sequencer: {0}")]
    Peer(#[from] PeerError),
    #[error(transparent)]
    BlockLog(#[from] BlockLogError),
    #[error(transparent)]
    Ledger(#[from] LedgerError),
}

struct TransactionForwarder<'s> {
    shared: &'s Arc<SharedChainState>,
    /// `None` if this node has become the sequencer again.
    sequencer: Option<ChainPeerClient>,
    accepted_at: HashMap<TxId, Instant>,
    /// When each abandoned block was first sent, keyed by the block's first event.
    first_sent_at: HashMap<u64, Instant>,
}

pub(super) async fn run(shared: &Arc<SharedChainState>) {
    let mut forwarder = TransactionForwarder {
        shared,
        sequencer: None,
        accepted_at: HashMap::new(),
        first_sent_at: HashMap::new(),
    };
    let mut failures = FirstFailureLogger::default();
    loop {
        tokio::time::sleep(ROUND_INTERVAL).await;
        if shared.progress.is_leading() && !matches!(shared.progress.role(), ChainNodeRole::Stopped(_)) {
            failures.observe("transaction forwarding", forwarder.run_round().await);
        }
    }
}

impl TransactionForwarder<'_> {
    async fn run_round(&mut self) -> Result<(), ForwardError> {
        let shared = self.shared;
        let is_follower = self.shared.mode() == ChainNodeMode::Follower;
        self.accepted_at.retain(|_, at| at.elapsed() < RESEND_INTERVAL);
        // Read the epoch before listing the abandoned blocks: a node that is still on its own branch has not
        // recorded them yet.
        let epoch = shared.epoch();
        let abandoned = match &shared.tables {
            Some(tables) => tables.abandoned_blocks().await.map_err(BlockLogError::from)?,
            None => Vec::new(),
        };
        let pending = if is_follower { shared.pool.all() } else { Vec::new() };
        if abandoned.is_empty() && pending.is_empty() {
            return Ok(());
        }
        self.sequencer = None;
        if is_follower {
            let Some((peer, its_epoch)) = self.find_sequencer().await else {
                self.unsettled(pending).await?;
                return Err(ForwardError::NoSequencer);
            };
            if its_epoch != epoch {
                return Ok(());
            }
            self.sequencer = Some(peer);
        }
        if let Some(tables) = &shared.tables {
            for block in abandoned {
                self.forward_block(tables, block).await?;
            }
        }
        if is_follower {
            let sent = self.send(&pending).await;
            self.unsettled(pending).await?;
            sent?;
            shared.expire_pending().await;
        }
        Ok(())
    }

    async fn find_sequencer(&self) -> Option<(ChainPeerClient, u64)> {
        let peers = self.shared.peers.poll_heads().await.into_iter();
        let sequencers =
            peers.filter(|one| one.head.as_ref().is_ok_and(|head| head.mode == ChainNodeMode::Sequencer));
        sequencers
            .max_by_key(|one| one.epoch_and_height())
            .map(|one| (one.peer.clone(), one.epoch_and_height().0))
    }

    async fn forward_block(
        &mut self,
        tables: &ChainTables,
        block: AbandonedBlock,
    ) -> Result<(), ForwardError> {
        let shared = self.shared;
        let AbandonedBlock { height, log_position: place } = block;
        let missing =
            || BlockLogError::Damaged { height, problem: "the abandoned block is missing".to_owned() };
        let stored = shared.ledger.line.read(height, Some(place)).await?.ok_or_else(missing)?;
        if shared.state().header_at(height).as_ref() == Some(&stored.header) {
            // The rollback has not happened yet.
            return Ok(());
        }
        let decoded =
            compute(move || stored.decode()).await.map_err(LedgerError::from)?.map_err(LedgerError::from)?;
        let transactions: Vec<_> = decoded.transactions.into_iter().map(Arc::new).collect();
        self.send(&transactions).await?;
        let unsettled = self.unsettled(transactions).await?;
        let waited = self.first_sent_at.entry(place.first).or_insert_with(Instant::now).elapsed();
        let ttl_secs = shared.config.pool.ttl_secs;
        if unsettled.is_empty() || waited.as_secs() > ttl_secs {
            unsettled
                .into_iter()
                .for_each(|id| shared.pool.drop_transaction(id, TransactionDropReason::timed_out(ttl_secs)));
            shared.store_drop_reasons().await?;
            tables.delete_abandoned(block).await.map_err(BlockLogError::from)?;
            self.first_sent_at.remove(&place.first);
        }
        Ok(())
    }

    async fn send(&mut self, transactions: &[Arc<SignedTransaction>]) -> Result<(), ForwardError> {
        let shared = self.shared;
        let due: Vec<_> =
            transactions.iter().filter(|one| !self.accepted_at.contains_key(&one.id())).cloned().collect();
        for batch in split_into_batches(&due, FORWARD_BATCH_MAX) {
            let accepted = match &self.sequencer {
                Some(peer) => {
                    peer.forward(
                        batch,
                        SignedNodeIdentityToken::sign(&shared.chain, shared.clock.now(), &shared.key),
                    )
                    .await?
                }
                None => ChainHandle::new(Arc::clone(shared)).receive_forwarded(batch).await?,
            };
            let accepted = batch.iter().map(|one| one.id()).filter(|id| accepted.contains(id));
            self.accepted_at.extend(accepted.map(|id| (id, Instant::now())));
        }
        Ok(())
    }

    /// Settles the transactions, and returns those that can still be executed.
    async fn unsettled(&self, transactions: Vec<Arc<SignedTransaction>>) -> Result<Vec<TxId>, LedgerError> {
        let shared = Arc::clone(self.shared);
        compute(move || {
            let mut unsettled = Vec::new();
            for transaction in transactions {
                if !shared.settle(&transaction)? {
                    unsettled.push(transaction.id());
                }
            }
            Ok(unsettled)
        })
        .await?
    }
}

impl ChainHandle {
    /// Submits transactions one by one, which keeps their order. Returns those that are pending or settled afterwards.
    pub(crate) async fn receive_forwarded(
        &self,
        transactions: &[Arc<SignedTransaction>],
    ) -> Result<Vec<TxId>, LedgerError> {
        let mut accepted = Vec::new();
        for transaction in transactions.iter() {
            match self.submit(SignedTransaction::clone(transaction)).await {
                Ok(_) => accepted.push(transaction.id()),
                Err(_) if transaction.verify().is_ok() && self.shared().settle(transaction)? => {
                    accepted.push(transaction.id())
                }
                Err(error) => {
                    tracing::debug!(component = "chain", transaction = %transaction.id(), %error, "Forwarded transaction rejected")
                }
            }
        }
        Ok(accepted)
    }
}

impl SharedChainState {
    /// Rolls the state back to block `common`, after recording the later blocks for forwarding.
    pub(crate) async fn abandon_blocks_after(&self, common: Height) -> Result<(), LedgerError> {
        if let Some(tables) = &self.tables {
            let mut blocks = Vec::new();
            for height in common + 1..=self.state().view().height() {
                let stored = self.ledger.line.read(height, self.state().block_log_position(height)).await?;
                let stored = stored.filter(|stored| stored.header.header.transactions > 0);
                blocks.extend(stored.map(|stored| AbandonedBlock { height, log_position: stored.position }));
            }
            tables.record_abandoned(blocks).await.map_err(BlockLogError::from)?;
        }
        let _frozen = self.revoke_finality(common).await.map_err(BlockLogError::from)?;
        self.ledger.roll_back_to(common).await
    }
}
