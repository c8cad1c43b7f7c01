//! A chain's checkpoint as the store keeps it: an EVM chain is the source `evm/ID`, its heights are block numbers and its
//! hashes those of EVM blocks.
//!
//! The rest of the indexer deals with EVM chains, not with sources of any kind. A [`Position`] makes each advance of the
//! checkpoint, so that it starts from the block that this process knows as the last one.

use bowline_store::{LineStore, SourceAdvance, SourceBlock, SourceCheckpoint, SourceTime, StoreError};
use bowline_types::{EvmHash, StreamId, Timestamp, chain_source, source_chain};
use bowline_ves::Hash;

use crate::position::Position;

/// A chain's last block on the line, and its generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChainCheckpoint {
    /// The chain's id by EIP-155.
    pub(crate) chain_id: u64,
    pub(crate) stream: StreamId,
    /// The last block; none before the first one.
    pub(crate) block: Option<BlockMark>,
    /// How many reorganizations were written down: it enters the names of events, so that a log which comes back
    /// in the block that it was taken out of is an event of its own.
    pub(crate) generation: u64,
    pub(crate) updated_at: Timestamp,
}

/// A block that was looked at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockMark {
    pub(crate) number: u64,
    pub(crate) hash: EvmHash,
    /// The stream's last sequence number when everything up to this block, and nothing after it, was written.
    pub(crate) head: u64,
}

impl From<SourceBlock> for BlockMark {
    fn from(block: SourceBlock) -> Self {
        Self { number: block.height, hash: EvmHash::new(*block.hash.as_bytes()), head: block.head }
    }
}

impl ChainCheckpoint {
    /// None if the source is no EVM chain.
    fn of(checkpoint: &SourceCheckpoint) -> Option<Self> {
        Some(Self {
            chain_id: source_chain(&checkpoint.source)?,
            stream: checkpoint.stream,
            block: checkpoint.block.map(BlockMark::from),
            generation: checkpoint.generation,
            updated_at: checkpoint.updated_at,
        })
    }
}

/// A chain's checkpoint; none if the chain was never indexed.
pub(crate) async fn checkpoint(
    store: &dyn LineStore,
    chain_id: u64,
) -> Result<Option<ChainCheckpoint>, StoreError> {
    let found = store.source_checkpoint(&chain_source(chain_id)).await?;
    Ok(found.as_ref().and_then(ChainCheckpoint::of))
}

/// Every EVM chain, ascending by id.
pub(crate) async fn checkpoints(store: &dyn LineStore) -> Result<Vec<ChainCheckpoint>, StoreError> {
    let found = store.source_checkpoints().await?;
    let mut chains: Vec<_> = found.iter().filter_map(ChainCheckpoint::of).collect();
    chains.sort_unstable_by_key(|chain| chain.chain_id);
    Ok(chains)
}

/// The marks that are kept of a chain, the newest first.
pub(crate) async fn marks(store: &dyn LineStore, chain_id: u64) -> Result<Vec<BlockMark>, StoreError> {
    let found = store.source_blocks(&chain_source(chain_id)).await?;
    Ok(found.into_iter().map(BlockMark::from).collect())
}

impl Position {
    /// The advance from here to those blocks: number, hash, and how many of its events come up to and with the block.
    /// It leaves the chain's time as it is.
    pub(crate) fn advance(&self, marks: &[(u64, EvmHash, u64)]) -> SourceAdvance {
        let hash = |hash: &EvmHash| Hash::new(*hash.as_bytes());
        SourceAdvance {
            source: chain_source(self.author.chain_id),
            stream: self.author.stream,
            expected: (self.generation, self.block.map(|block| (block.number, hash(&block.hash)))),
            generation: self.generation,
            forget_above: None,
            blocks: marks.iter().map(|(number, block, count)| (*number, hash(block), *count)).collect(),
            time: SourceTime::Kept,
        }
    }
}
