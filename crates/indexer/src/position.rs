//! Tracks a chain's last indexed block and the key that signs its next events.
//!
//! It also records where a new chain's history ends. The triggers decide what that means for them.

use std::sync::Arc;

use bowline_event_log::{NodeAgentKeyError, own_key_id};
use bowline_store::ChangeKind;

use crate::chain::ChainIndexer;
use crate::checkpoint::{self, IndexedBlockMark};
use crate::event::IndexerEventAuthor;
use crate::halt::IndexingRoundError;
use crate::reading::ContractReadState;

/// A chain's last indexed block, as known to this process, and the author of its next events.
#[derive(Debug, Clone)]
pub(crate) struct IndexingPosition {
    pub(crate) generation: u64,
    pub(crate) block: Option<IndexedBlockMark>,
    pub(crate) author: Arc<IndexerEventAuthor>,
    pub(crate) keys_epoch: u64,
}

impl ChainIndexer<'_> {
    /// Records `head` as the end of the chain's history, before its first block is indexed.
    ///
    /// The first record stays, so neither a restart nor an importer's earlier choice moves it.
    pub(crate) async fn mark_history(&self, head: u64) -> Result<(), IndexingRoundError> {
        let chain = self.chain;
        let is_new = self.position.as_ref().is_some_and(|position| position.block.is_none());
        if is_new && !chain.has_chosen_start {
            let name =
                bowline_causation::chain_history_record(bowline_types::chain_stream(chain.config.chain_id));
            bowline_store::shared_records::compare_and_swap(
                &chain.store.engine(),
                &name,
                None,
                head.to_string(),
            )
            .await?;
        }
        Ok(())
    }

    /// Reads the chain's checkpoint and the id of this process's key.
    pub(crate) async fn load_position(&mut self) -> Result<(), IndexingRoundError> {
        let chain = self.chain;
        // Read the epoch before the key, so that a later key change is detected.
        let keys_epoch = chain.store.changes().epoch(ChangeKind::AGENT_KEYS);
        let author = IndexerEventAuthor::new(chain.config.chain_id, 0, Arc::clone(&chain.decoder));
        let author = IndexerEventAuthor { key_id: self.key_id(&author).await?, ..author };
        let checkpoint = checkpoint::checkpoint(chain.store.as_ref(), chain.config.chain_id).await?;
        chain.progress.record_checkpoint(checkpoint.as_ref());
        if let Some(block) = checkpoint.and_then(|checkpoint| checkpoint.block) {
            self.final_block_recheck.initialize_start(block.number, chain.config.start_block);
        }
        chain.decoder.factories.discard();
        self.reads = ContractReadState::default();
        let position = IndexingPosition {
            generation: checkpoint.map_or(0, |checkpoint| checkpoint.generation),
            block: checkpoint.and_then(|checkpoint| checkpoint.block),
            author: Arc::new(author),
            keys_epoch,
        };
        if !std::mem::replace(&mut self.has_logged_start, true) {
            let chain_id = chain.config.chain_id;
            let from = self.next_block_number(&position);
            let confirmations = chain.config.confirmation_depth();
            tracing::info!(
                component = "indexer",
                chain_id,
                confirmations,
                "Indexing {} from block {from}",
                chain.title
            );
            if from == 0 {
                tracing::info!(
                    component = "indexer",
                    chain_id,
                    "The first block of the contracts is not known, so the whole chain is read; start_block names a later one"
                );
            }
        }
        self.position = Some(position);
        Ok(())
    }

    /// Returns the ID of this process's key. Processes with different keys get different IDs.
    async fn key_id(&self, author: &IndexerEventAuthor) -> Result<u32, IndexingRoundError> {
        let chain = self.chain;
        let owner = (author.stream.tenant_id, author.agent);
        let public_key = chain.key.public().to_bytes();
        match own_key_id(chain.store.as_ref(), owner, public_key, chain.clock.now()).await {
            Ok(key_id) => Ok(key_id),
            Err(NodeAgentKeyError::Store(error)) => Err(error.into()),
            Err(error) => Err(IndexingRoundError::Stuck(error.to_string())),
        }
    }

    /// Returns the position. Fails if the checkpoint has not been loaded.
    pub(crate) fn position(&self) -> Result<IndexingPosition, IndexingRoundError> {
        self.position
            .clone()
            .ok_or_else(|| IndexingRoundError::Stuck("the checkpoint is not known".to_owned()))
    }

    /// The next block to read.
    pub(crate) fn next_block_number(&self, position: &IndexingPosition) -> u64 {
        let start = self.chain.config.start_block;
        match position.block {
            // Until the first event is written, a changed `start_block` can still move the start forward.
            Some(block) if block.head == 0 => start.max(block.number + 1),
            Some(block) => block.number + 1,
            None => start,
        }
    }
}
