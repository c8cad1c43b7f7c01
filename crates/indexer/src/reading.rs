//! Asks the functions that the settings name, each so many blocks, and writes what has changed.
//!
//! It asks for the state after the last block that is on the line, once that is near the chain's head: endpoints rarely keep the
//! state of old blocks, so the past is not read. The checkpoint stands for these events like for the others of its block, and a
//! reorganization takes them back. An answer that does not come is left out until the next one, and stops nothing else.

use std::time::Duration;

use bowline_evm::{Rpc, RpcError};
use bowline_store::EntityFilter;
use futures_util::future::join_all;
use serde_json::Value;

use crate::block_event::{BlockEvent, BlockRef, Kind};
use crate::chain::{ChainIndexer, LIVE_LAG};
use crate::checkpoint::BlockMark;
use crate::event::{Entry, payload_fields};
use crate::fetch::BlockRange;
use crate::halt::Halt;
use crate::position::Position;
use crate::reads::{LastRead, Read};

/// Time for an answer. All are asked for at once, and the chain goes on after it.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(10);
/// Events of the stream that are looked through for the last one of a read; sixteen times as many if it is not there.
const LOOK_BACK_EVENTS: u64 = 4_096;

/// What is known of the reads of a chain, by their places in the settings.
#[derive(Debug, Default)]
pub(crate) struct ReadState {
    /// The block at which each was asked last; none before the first time.
    asked_at: Vec<Option<u64>>,
    /// Their last values on the line; none until they are read from there.
    last: Option<Vec<Option<LastRead>>>,
}

impl ChainIndexer<'_> {
    /// Asks what is due and writes what has changed. A failure is tried again after the next blocks.
    pub(crate) async fn read_contracts(&mut self) {
        if self.chain.followed.reads.is_empty() {
            return;
        }
        if let Err(halt) = self.read_due().await {
            if let Halt::Store(_) | Halt::Stuck(_) = halt {
                self.position = None;
            }
            let chain_id = self.chain.config.chain_id;
            tracing::debug!(component = "indexer", chain_id, error = %halt, "Contracts are not read now");
        }
    }

    async fn read_due(&mut self) -> Result<(), Halt> {
        let chain = self.chain;
        let is_near = chain.progress.lag_blocks().is_some_and(|lag| lag < LIVE_LAG);
        let Some(tip) = self.position()?.block.filter(|_| is_near) else { return Ok(()) };
        let reads = &chain.followed.reads;
        self.reads.asked_at.resize(reads.len(), None);
        let due: Vec<(usize, &Read)> =
            reads.iter().enumerate().filter(|(index, read)| self.is_due(*index, read, tip.number)).collect();
        if due.is_empty() {
            return Ok(());
        }
        let Some(block) = self.tip_of(tip).await else { return Ok(()) };
        // If the events can't be written, the values are read from the line again.
        let mut last = match self.reads.last.take() {
            Some(last) => last,
            None => self.last_reads().await?,
        };
        let answers = join_all(due.iter().map(|(_, read)| ask(&chain.each, read, block))).await;
        let mut events = Vec::new();
        for ((index, read), answer) in due.into_iter().zip(answers) {
            self.reads.asked_at[index] = Some(tip.number);
            let what = format!("read {}", read.name);
            let result = match answer {
                Ok(result) => result,
                Err(problem) => {
                    chain.progress.serves(&what, Some(problem));
                    chain.progress.metrics().left_out(1);
                    continue;
                }
            };
            chain.progress.serves(&what, None);
            let named = (chain.config.chain_id, index as u64);
            if let Some(event) = read.event(named, block, &result, last[index].as_ref()) {
                last[index] = Some(LastRead { result, occurrence: event.occurrence });
                events.push(event);
            }
        }
        if !events.is_empty() {
            self.write_reads(block, events).await?;
        }
        self.reads.last = Some(last);
        Ok(())
    }

    /// Whether a multiple of the read's blocks has come since it was asked.
    fn is_due(&self, index: usize, read: &Read, block: u64) -> bool {
        let asked_at = self.reads.asked_at.get(index).copied().flatten();
        asked_at.is_none_or(|asked_at| asked_at / read.every_blocks < block / read.every_blocks)
    }

    /// The checkpoint's block with its time, if an endpoint has it still.
    async fn tip_of(&self, tip: BlockMark) -> Option<BlockRef> {
        for rpc in &self.chain.each {
            if let Ok(Some(found)) = rpc.block(tip.number).await
                && found.hash() == tip.hash
            {
                return Some(BlockRef::from(&found));
            }
        }
        None
    }

    async fn write_reads(&mut self, block: BlockRef, events: Vec<BlockEvent>) -> Result<(), Halt> {
        let step = BlockRange {
            from: block.number,
            parent: None,
            marks: Vec::new(),
            last_time: None,
            entries: events.into_iter().map(Entry::Other).collect(),
        };
        let signed = self.signer()?.sign(step).await?;
        self.append_at_tip(signed).await.map(drop)
    }

    async fn last_reads(&self) -> Result<Vec<Option<LastRead>>, Halt> {
        let position = self.position()?;
        let mut last = Vec::new();
        for read in &self.chain.followed.reads {
            last.push(self.last_read(&position, read).await?);
        }
        Ok(last)
    }

    /// The value of a read's last event that is not taken back.
    async fn last_read(&self, position: &Position, read: &Read) -> Result<Option<LastRead>, Halt> {
        let head = self.chain.store.head(position.author.stream).await?.map_or(0, |stream| stream.head);
        let (entity_type, entity_id) = (Kind::Read.entity_type().to_owned(), Some(read.name.to_string()));
        let entity = EntityFilter { entity_type, entity_id };
        let mut events = LOOK_BACK_EVENTS;
        loop {
            let from = head.saturating_sub(events) + 1;
            let standing = self.standing(position, from, Some(entity.clone())).await?;
            if let Some(event) = standing.last() {
                let payload = payload_fields(event.envelope.payload.text());
                return Ok(payload.ok().and_then(|payload| read.last(&payload)));
            }
            if from == 1 {
                return Ok(None);
            }
            events = events.saturating_mul(16);
        }
    }
}

/// The value that a function returns at the end of a block, or why there is none.
async fn ask(each: &[Rpc], read: &Read, block: BlockRef) -> Result<Value, String> {
    let asked = tokio::time::timeout(ANSWER_TIME_MAX, ask_each(each, read, block));
    asked.await.unwrap_or_else(|_| Err("timed out".to_owned()))
}

/// The answer of the first endpoint that has one.
async fn ask_each(each: &[Rpc], read: &Read, block: BlockRef) -> Result<Value, String> {
    let mut problem = "no endpoint is configured".to_owned();
    for rpc in each {
        match rpc.call_in_block(read.contract, read.data.clone(), block.hash).await {
            Ok(answer) => {
                let result = read.result(&answer);
                return result.ok_or_else(|| "the contract returns no such value".to_owned());
            }
            // The others would say the same.
            Err(RpcError::Refused { revert: Some(_), .. }) => return Err("the function reverts".to_owned()),
            Err(error) => problem = error.to_string(),
        }
    }
    Err(problem)
}
