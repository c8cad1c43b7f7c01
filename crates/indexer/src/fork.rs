//! Handles reorganizations: confirms that the chain has diverged from the indexed blocks, then retracts the
//! affected events.
//!
//! A fork must be seen twice, each time with an unbroken chain of hashes from the common ancestor up to the
//! checkpoint's height. In addition, no responding endpoint may still have the checkpoint's block, unless the
//! fork persists and keeps growing. An endpoint that is merely behind is ignored. Retracted events stay in
//! the event log, and a further event marks each as retracted.

use std::collections::HashSet;

use bowline_evm::{EvmBlockHeader, EvmRpcClient};
use bowline_store::{EntityFilter, ReadQuery, SourceCheckpointAdvance, SourceWatermarkUpdate, StoredEvent};
use bowline_types::{EventId, EvmHash};
use bowline_ves::sign_events;

use crate::chain::{ChainIndexer, IndexingRoundOutcome};
use crate::checkpoint::{self, IndexedBlockMark};
use crate::event::{BlockEntryKey, retracted_event_id};
use crate::fetch;
use crate::halt::IndexingRoundError;
use crate::head_poll::EndpointHeadView;
use crate::position::IndexingPosition;

/// Number of polls that must see the same fork.
const CONFIRMING_POLLS_MIN: u32 = 2;
/// Number of polls after which an endpoint that still has the old block is overruled by one that is
/// `DISPUTED_LEAD_BLOCKS_MIN` blocks past the checkpoint.
const DISPUTED_POLLS_MIN: u32 = 30;
const DISPUTED_LEAD_BLOCKS_MIN: u64 = 3;
/// Maximum fork depth for which the chain of hashes is verified.
const VERIFIED_DEPTH_MAX: u64 = 1_024;
/// Maximum number of events retracted in one write. It is exceeded if there is no mark at which to split.
const RETRACTIONS_PER_WRITE_MAX: u64 = 2_000;
/// Page limits, in events and in bytes, for reading the events to retract.
const PAGE_EVENTS: usize = 1_000;
const PAGE_BYTES: usize = 16 << 20;

/// A fork that has been observed but not yet confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SuspectedFork {
    /// The hash of the competing block at the checkpoint's height.
    hash: EvmHash,
    /// The common ancestor.
    ancestor: IndexedBlockMark,
    polls_seen: u32,
}

impl ChainIndexer<'_> {
    /// Examines a fork after no endpoint could extend the checkpoint, and retracts the affected events once
    /// the fork is confirmed.
    pub(crate) async fn handle_fork(
        &mut self,
        head_views: &[EndpointHeadView],
    ) -> Result<IndexingRoundOutcome, IndexingRoundError> {
        let Some(block) = self.position()?.block else { return Ok(IndexingRoundOutcome::Waits) };
        let mut other = None;
        let mut is_disputed = false;
        for seen in head_views {
            match seen.rpc.block(block.number).await {
                Ok(Some(found)) if found.hash() == block.hash => is_disputed = true,
                Ok(Some(found)) => drop(other.get_or_insert((seen, found))),
                // The endpoint is behind or unavailable.
                Ok(None) | Err(_) => {}
            }
        }
        let Some((seen, found)) = other else {
            self.suspicion = None;
            return Ok(IndexingRoundOutcome::Waits);
        };
        let ancestor = self.find_common_ancestor(&seen.rpc, block, &found).await?;
        let before = self.suspicion.filter(|known| known.hash == found.hash() && known.ancestor == ancestor);
        let head_views = before.map_or(1, |known| known.polls_seen + 1);
        self.suspicion = Some(SuspectedFork { hash: found.hash(), ancestor, polls_seen: head_views });
        let outvotes =
            head_views >= DISPUTED_POLLS_MIN && seen.head.number() >= block.number + DISPUTED_LEAD_BLOCKS_MIN;
        if head_views < CONFIRMING_POLLS_MIN || (is_disputed && !outvotes) {
            return Ok(IndexingRoundOutcome::Waits);
        }
        self.suspicion = None;
        tracing::warn!(
            component = "indexer",
            chain_id = self.chain.config.chain_id,
            block = block.number,
            ancestor = ancestor.number,
            "Chain has reorganized"
        );
        self.chain.progress.metrics().count_reorg();
        self.retract_above(ancestor).await?;
        Ok(IndexingRoundOutcome::Moved)
    }

    /// Finds the last marked block that the endpoint also has, and verifies the chain of hashes from there to
    /// `found`, the block that replaces the checkpoint.
    async fn find_common_ancestor(
        &self,
        rpc: &EvmRpcClient,
        block: IndexedBlockMark,
        found: &EvmBlockHeader,
    ) -> Result<IndexedBlockMark, IndexingRoundError> {
        let marks = checkpoint::marks(self.chain.store.as_ref(), self.chain.config.chain_id).await?;
        let mut ancestor = None;
        for mark in marks.into_iter().filter(|mark| mark.number < block.number) {
            if fetch::header(rpc, mark.number).await?.hash() == mark.hash {
                ancestor = Some(mark);
                break;
            }
        }
        let ancestor = ancestor.ok_or_else(|| {
            let problem = "the chain has no block in common with the indexed history: it is a different chain, or a reorg went deeper \
             than the stored blocks";
            IndexingRoundError::Stuck(problem.to_owned())
        })?;
        if block.number - ancestor.number <= VERIFIED_DEPTH_MAX {
            let headers = fetch::headers(rpc, ancestor.number + 1..=block.number).await?;
            let mut parent = ancestor.hash;
            for header in &headers {
                if header.parent_hash() != parent {
                    return Err(IndexingRoundError::missing_data(
                        rpc.name(),
                        "returned blocks that do not link to each other",
                    ));
                }
                parent = header.hash();
            }
        }
        if fetch::header(rpc, block.number).await?.hash() != found.hash() {
            return Err(IndexingRoundError::missing_data(
                rpc.name(),
                format!("returned conflicting data for block {}", block.number),
            ));
        }
        Ok(ancestor)
    }

    /// Retracts everything above `ancestor`, in steps that each leave the checkpoint at a marked block.
    async fn retract_above(&mut self, ancestor: IndexedBlockMark) -> Result<(), IndexingRoundError> {
        loop {
            let position = self.position()?;
            let Some(block) = position.block.filter(|block| block.number > ancestor.number) else {
                return Ok(());
            };
            let head = self.chain.store.head(position.author.stream).await?.map_or(0, |stream| stream.head);
            let marks = checkpoint::marks(self.chain.store.as_ref(), self.chain.config.chain_id).await?;
            let mut below = marks.into_iter().filter(|m| (ancestor.number..block.number).contains(&m.number));
            let mut goal = below.next().unwrap_or(ancestor);
            for mark in below.take_while(|mark| head.saturating_sub(mark.head) <= RETRACTIONS_PER_WRITE_MAX) {
                goal = mark;
            }
            self.retract_to_mark(&position, goal).await?;
        }
    }

    async fn retract_to_mark(
        &mut self,
        position: &IndexingPosition,
        goal: IndexedBlockMark,
    ) -> Result<(), IndexingRoundError> {
        let mut events = self.unretracted_events(position, goal.head + 1, None).await?;
        // A log that was found late may belong to a block that is not being retracted.
        events.retain(|event| BlockEntryKey::from_event(event).is_none_or(|log| log.block > goal.number));
        events.reverse();
        self.retract(position, goal, &events).await
    }

    /// Retracts `events`, which are given newest first, and moves the checkpoint to `goal`.
    pub(crate) async fn retract(
        &mut self,
        position: &IndexingPosition,
        goal: IndexedBlockMark,
        events: &[StoredEvent],
    ) -> Result<(), IndexingRoundError> {
        let count = events.len() as u64;
        let drafts = events.iter().map(|event| position.author.retraction(event));
        let drafts = drafts.collect::<Result<Vec<_>, _>>().map_err(IndexingRoundError::Stuck)?;
        let key = std::sync::Arc::clone(&self.chain.key);
        let signed = bowline_runtime::spawn_blocking(move || sign_events(drafts, &key)).await;
        let signed = signed.map_err(|e| IndexingRoundError::Stuck(e.to_string()))?;
        let signed =
            signed.map_err(|e| IndexingRoundError::Stuck(format!("an event can't be signed: {e}")))?;
        let advance = SourceCheckpointAdvance {
            generation: position.generation + 1,
            delete_above: Some(goal.number),
            // The replacement blocks may contain different events for the same period.
            time: SourceWatermarkUpdate::Unknown,
            ..position.advance(&[(goal.number, goal.hash, count)])
        };
        let head = self.append(advance, signed, position.keys_epoch).await?;
        self.chain.progress.metrics().count_retracted(count);
        self.reset_position(IndexingPosition {
            generation: position.generation + 1,
            block: Some(IndexedBlockMark { head, ..goal }),
            ..position.clone()
        });
        Ok(())
    }

    /// Returns the indexer's unretracted events from sequence number `from` on, in order, optionally for a
    /// single entity.
    pub(crate) async fn unretracted_events(
        &self,
        position: &IndexingPosition,
        from: u64,
        entity: Option<EntityFilter>,
    ) -> Result<Vec<StoredEvent>, IndexingRoundError> {
        let mut logs = Vec::new();
        let mut taken_back = HashSet::<EventId>::new();
        let all = ReadQuery::from(position.author.stream, from, PAGE_EVENTS);
        let mut query = ReadQuery { bytes_max: PAGE_BYTES, entity, ..all };
        loop {
            let page = self.chain.store.read(query.clone()).await?;
            for event in page.events {
                match retracted_event_id(&event) {
                    Some(event_id) => drop(taken_back.insert(event_id)),
                    None if event.envelope.source_agent_id == position.author.agent => logs.push(event),
                    None => {}
                }
            }
            match page.next {
                Some(next) => query.from = next,
                None => break,
            }
        }
        logs.retain(|event| !taken_back.contains(&event.envelope.event_id));
        Ok(logs)
    }
}
