//! Reads whole blocks for what no log tells of: transactions that are calls or transfers, and intervals.
//!
//! Blocks are asked for only where they are followed for that, and receipts only of transactions that count if they succeeded. The
//! blocks form a chain of hashes that ends with the one that the caller knows. An endpoint that has no receipts at all leaves
//! calls and transfers out and nothing else.

use std::collections::HashSet;

use bowline_evm::{Block, Receipt, Rpc, RpcError};
use bowline_types::EvmHash;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use crate::block_event::{BlockEvent, BlockRef};
use crate::fetch::{BlockReader, QUESTIONS_AT_A_TIME, headers};
use crate::followed::{Candidate, Followed};
use crate::halt::Halt;

/// Whole blocks that are asked for at a time: each may have some megabytes.
const BLOCKS_AT_A_TIME: usize = 4;
/// Transactions of one block whose receipts are asked for one by one; for more the whole block's are.
const RECEIPTS_ALONE_MAX: usize = 4;

/// A block with the events of its transactions.
#[derive(Debug)]
struct WholeBlock {
    block: BlockRef,
    parent: EvmHash,
    events: Vec<BlockEvent>,
}

impl BlockReader {
    /// The last block of a question that begins at `from` and would end at `to`.
    pub(crate) fn end(&self, from: u64, to: u64) -> u64 {
        self.followed.as_ref().map_or(to, |followed| followed.end(from, to))
    }

    /// What happened from one block to the last one, both included, and is no log, in order.
    pub(crate) async fn other_events(&self, from: u64, last: &Block) -> Result<Vec<BlockEvent>, Halt> {
        let to = last.number();
        let Some((followed, from)) =
            self.followed.as_deref().and_then(|followed| Some((followed, followed.begin(from, to)?)))
        else {
            return Ok(Vec::new());
        };
        if !followed.has_transactions() {
            let blocks = headers(&self.rpc, followed.interval_blocks(from, to)).await?;
            return Ok(blocks.iter().flat_map(|block| followed.intervals_at(block.into())).collect());
        }
        let asked = (from..=to).map(|number| self.whole_block(followed, number));
        let asked = stream::iter(asked.collect::<Vec<_>>()).buffered(BLOCKS_AT_A_TIME);
        let blocks: Vec<WholeBlock> = asked.try_collect().await?;
        let is_linked = blocks.windows(2).all(|pair| pair[1].parent == pair[0].block.hash);
        if !is_linked || blocks.last().is_none_or(|block| block.block.hash != last.hash()) {
            return Err(Halt::unserved(
                self.rpc.name(),
                format!("returned conflicting data for blocks up to {to}"),
            ));
        }
        let events = blocks.into_iter().flat_map(|WholeBlock { block, events, .. }| {
            events.into_iter().chain(followed.intervals_at(block)).collect::<Vec<_>>()
        });
        Ok(events.collect())
    }

    async fn whole_block(&self, followed: &Followed, number: u64) -> Result<WholeBlock, Halt> {
        let found = self.rpc.full_block(number).await.map_err(|error| match error {
            // Of fewer blocks at once it would say the same.
            RpcError::Refused { message, .. } => {
                Halt::unserved(self.rpc.name(), format!("did not return block {number}: {message}"))
            }
            error => error.into(),
        })?;
        let found = found.filter(|block| block.number() == number);
        let found = found.ok_or_else(|| Halt::unserved(self.rpc.name(), format!("has no block {number}")))?;
        let (block, parent) = (BlockRef::from(&found), found.parent_hash());
        let candidates = followed.candidates(&found);
        drop(found);
        let events =
            if candidates.is_empty() { Vec::new() } else { self.succeeded(block, candidates).await? };
        Ok(WholeBlock { block, parent, events })
    }

    /// The events of transactions that succeeded.
    async fn succeeded(&self, block: BlockRef, candidates: Vec<Candidate>) -> Result<Vec<BlockEvent>, Halt> {
        let wanted: HashSet<EvmHash> = candidates.iter().map(|candidate| candidate.tx_hash).collect();
        let mut found = succeeded(&self.rpc, block, &wanted).await;
        for rpc in &self.others {
            if matches!(found, Ok(Some(_))) {
                break;
            }
            // Receipts name their block, so that any endpoint may have them.
            match succeeded(rpc, block, &wanted).await {
                Ok(Some(other)) => found = Ok(Some(other)),
                // It may have them, so that nothing is left out before it answers.
                Err(halt @ Halt::Rpc(RpcError::Away { .. })) => found = found.and(Err(halt)),
                Ok(None) | Err(_) => {}
            }
        }
        let Some(succeeded) = found? else {
            let problem = format!(
                "{} has no receipts, so calls and transfers are skipped; add an endpoint that supports eth_getBlockReceipts",
                self.rpc.name()
            );
            self.progress.serves("transactions", Some(problem));
            self.progress.metrics().left_out(candidates.len() as u64);
            return Ok(Vec::new());
        };
        self.progress.serves("transactions", None);
        let events = candidates.into_iter().filter(|candidate| succeeded.contains(&candidate.tx_hash));
        Ok(events.map(|candidate| candidate.event).collect())
    }
}

/// Which of these transactions of a block succeeded; none if the endpoint lacks every method that tells.
async fn succeeded(
    rpc: &Rpc,
    block: BlockRef,
    wanted: &HashSet<EvmHash>,
) -> Result<Option<HashSet<EvmHash>>, Halt> {
    let are_few = wanted.len() <= RECEIPTS_ALONE_MAX;
    let mut lacking = 0;
    for is_alone in [are_few, !are_few] {
        let receipts = match is_alone {
            true => receipts(rpc, wanted).await,
            false => rpc.receipts_in_block(block.number).await.map(Option::unwrap_or_default),
        };
        let mut receipts = match receipts {
            Ok(receipts) => receipts,
            Err(error @ RpcError::Refused { .. }) => {
                lacking += u32::from(error.lacks_method());
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        receipts.retain(|receipt| receipt.block_hash() == block.hash && wanted.contains(&receipt.tx_hash()));
        // An endpoint may have forgotten where an old transaction is, or does not have the block yet.
        if receipts.len() == wanted.len() {
            let succeeded = receipts.iter().filter(|receipt| receipt.succeeded()).map(Receipt::tx_hash);
            return Ok(Some(succeeded.collect()));
        }
    }
    if lacking == 2 {
        return Ok(None);
    }
    Err(Halt::unserved(rpc.name(), format!("has no receipts of block {}", block.number)))
}

/// The receipts of transactions, as far as the endpoint has them.
async fn receipts(rpc: &Rpc, wanted: &HashSet<EvmHash>) -> Result<Vec<Receipt>, RpcError> {
    let asked = wanted.iter().map(|tx_hash| rpc.receipt(*tx_hash));
    let asked = stream::iter(asked.collect::<Vec<_>>()).buffered(QUESTIONS_AT_A_TIME);
    let found: Vec<Option<Receipt>> = asked.try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}
