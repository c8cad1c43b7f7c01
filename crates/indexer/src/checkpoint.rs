//! Maps EVM chains to the store's source checkpoints. A chain is the source `evm/ID`, with block numbers as
//! heights and EVM block hashes as hashes.
//!
//! This lets the rest of the indexer deal with EVM chains rather than generic sources. Every checkpoint
//! advance is built from a [`IndexingPosition`], so it starts from the last block known to this process.

use bowline_store::{
    EventLogStore, SourceBlock, SourceCheckpoint, SourceCheckpointAdvance, SourceWatermarkUpdate, StoreError,
};
use bowline_types::{EvmHash, StreamId, Timestamp, chain_source, source_chain};
use bowline_ves::Hash;

use crate::position::IndexingPosition;

/// A chain's last indexed block and its generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChainCheckpoint {
    /// The EIP-155 chain ID.
    pub(crate) chain_id: u64,
    pub(crate) stream: StreamId,
    /// The last indexed block, or `None` if there is none yet.
    pub(crate) block: Option<IndexedBlockMark>,
    /// The number of recorded reorganizations. It is part of event IDs, so a retracted log that reappears in
    /// the same block becomes a new event.
    pub(crate) generation: u64,
    pub(crate) updated_at: Timestamp,
}

/// An indexed block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IndexedBlockMark {
    pub(crate) number: u64,
    pub(crate) hash: EvmHash,
    /// The stream's last sequence number when everything up to this block, and nothing after it, was written.
    pub(crate) head: u64,
}

impl From<SourceBlock> for IndexedBlockMark {
    fn from(block: SourceBlock) -> Self {
        Self { number: block.height, hash: EvmHash::new(*block.hash.as_bytes()), head: block.head }
    }
}

impl ChainCheckpoint {
    /// Returns `None` if the source is not an EVM chain.
    fn from_source(checkpoint: &SourceCheckpoint) -> Option<Self> {
        Some(Self {
            chain_id: source_chain(&checkpoint.source)?,
            stream: checkpoint.stream,
            block: checkpoint.block.map(IndexedBlockMark::from),
            generation: checkpoint.generation,
            updated_at: checkpoint.updated_at,
        })
    }
}

/// Returns a chain's checkpoint, or `None` if the chain was never indexed.
pub(crate) async fn checkpoint(
    store: &dyn EventLogStore,
    chain_id: u64,
) -> Result<Option<ChainCheckpoint>, StoreError> {
    let found = store.source_checkpoint(&chain_source(chain_id)).await?;
    Ok(found.as_ref().and_then(ChainCheckpoint::from_source))
}

/// Returns the checkpoints of all EVM chains, ordered by chain ID.
pub(crate) async fn checkpoints(store: &dyn EventLogStore) -> Result<Vec<ChainCheckpoint>, StoreError> {
    let found = store.source_checkpoints().await?;
    let mut chains: Vec<_> = found.iter().filter_map(ChainCheckpoint::from_source).collect();
    chains.sort_unstable_by_key(|chain| chain.chain_id);
    Ok(chains)
}

/// Returns a chain's retained block marks, newest first.
pub(crate) async fn marks(
    store: &dyn EventLogStore,
    chain_id: u64,
) -> Result<Vec<IndexedBlockMark>, StoreError> {
    let found = store.source_blocks(&chain_source(chain_id)).await?;
    Ok(found.into_iter().map(IndexedBlockMark::from).collect())
}

impl IndexingPosition {
    /// Builds the advance from this position to `marks`. Each mark is a block number, its hash, and the
    /// number of events up to and including that block. The chain's time is left unchanged.
    pub(crate) fn advance(&self, marks: &[(u64, EvmHash, u64)]) -> SourceCheckpointAdvance {
        let hash = |hash: &EvmHash| Hash::new(*hash.as_bytes());
        SourceCheckpointAdvance {
            source: chain_source(self.author.chain_id),
            stream: self.author.stream,
            expected: (self.generation, self.block.map(|block| (block.number, hash(&block.hash)))),
            generation: self.generation,
            delete_above: None,
            blocks: marks.iter().map(|(number, block, count)| (*number, hash(block), *count)).collect(),
            time: SourceWatermarkUpdate::Kept,
        }
    }
}
