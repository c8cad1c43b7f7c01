//! The bridge's source of blocks: transactions come from the event log, and receipts from the state.
//!
//! The bridge pulls blocks one at a time while its outbox has capacity. The producer never pushes to it, so the bridge
//! cannot slow block production.

use bowline_runtime::{async_trait, compute};
use bowline_ves::Hash;

use crate::block_log::ChainLedger;
use crate::execution;
use crate::model::{Address, Block, BridgeOperationScope, Height, Receipt, SignedHeader};
use crate::state::{BlockLogPosition, ChainStateStore};

/// A committed block with its receipts.
#[derive(Debug, Clone)]
pub struct CommittedBlock {
    /// The block.
    pub block: Block,
    /// The receipts, in the order of the transactions.
    pub receipts: Vec<Receipt>,
}

/// The committed blocks of this node.
#[async_trait]
pub trait BlockSource: Send + Sync + 'static {
    /// The height of the last final block. After a restart it may be lower for a while, which does not imply a
    /// rollback.
    fn tip(&self) -> Height;

    /// The last block that this node has executed. It is above [`Self::tip`] while blocks wait to become final.
    fn executed_height(&self) -> Height {
        self.tip()
    }

    /// Reads a block at or below [`Self::executed_height`]. Returns `None` if this node lacks the block or its
    /// receipts, because it started from a later snapshot or has pruned them.
    ///
    /// # Errors
    /// The event log or the state is temporarily unreadable. The bridge requests the same block again.
    async fn block(&self, height: Height) -> Result<Option<CommittedBlock>, String>;

    /// The hash of an executed block's header; `None` if this node does not have it.
    ///
    /// # Errors
    /// As for [`Self::block`].
    async fn header_hash(&self, height: Height) -> Result<Option<Hash>, String> {
        Ok(self.block(height).await?.map(|committed| committed.block.header.header.hash()))
    }

    /// Returns a contract's permissions for the key with this hash, as signed by the key's holder. The scope is empty
    /// if there is no signed binding.
    ///
    /// # Errors
    /// The state is temporarily unreadable. The bridge requests the same block again.
    async fn scope(&self, contract: &Address, key_hash: &Hash) -> Result<BridgeOperationScope, String>;
}

#[async_trait]
impl BlockSource for ChainLedger {
    fn tip(&self) -> Height {
        self.final_height()
    }

    fn executed_height(&self) -> Height {
        self.state().view().height()
    }

    async fn block(&self, height: Height) -> Result<Option<CommittedBlock>, String> {
        let state = self.state().clone();
        let found = compute(move || read_block_parts(&state, height))
            .await
            .map_err(|problem| problem.to_string())??;
        let Some((header, place, receipts)) = found else { return Ok(None) };
        if receipts.is_empty() {
            return Ok(Some(CommittedBlock { block: Block { header, transactions: Vec::new() }, receipts }));
        }
        let stored = self.line.read(height, place).await.map_err(|problem| problem.to_string())?;
        let block =
            stored.map(|stored| stored.decode()).transpose().map_err(|problem| problem.to_string())?;
        Ok(block.map(|block| CommittedBlock { block, receipts }))
    }

    async fn header_hash(&self, height: Height) -> Result<Option<Hash>, String> {
        let state = self.state().clone();
        let read = compute(move || {
            let hash = state.header_at(height).map(|signed| signed.header.hash());
            state.fault().map_or(Ok(hash), |fault| Err(fault.to_string()))
        });
        read.await.map_err(|problem| problem.to_string())?
    }

    async fn scope(&self, contract: &Address, key_hash: &Hash) -> Result<BridgeOperationScope, String> {
        let view = self.state().view();
        let contract = contract.clone();
        let key_hash = *key_hash;
        let read = compute(move || execution::scope(&view, &contract, &key_hash));
        read.await.map_err(|problem| problem.to_string())?.map_err(|fault| fault.to_string())
    }
}

/// A block's header, the position of its events in the event log, and its receipts.
type StoredBlockParts = (SignedHeader, Option<BlockLogPosition>, Vec<Receipt>);

/// Reads a block's parts from the state. Returns `None` if the header or a receipt is missing.
fn read_block_parts(state: &ChainStateStore, height: Height) -> Result<Option<StoredBlockParts>, String> {
    let header = state.header_at(height);
    let count = header.as_ref().map_or(0, |header| header.header.transactions);
    let receipts: Option<Vec<Receipt>> = (0..count).map(|index| state.receipt(height, index)).collect();
    if let Some(fault) = state.fault() {
        return Err(fault.to_string());
    }
    Ok(header.zip(receipts).map(|(header, receipts)| (header, state.block_log_position(height), receipts)))
}
