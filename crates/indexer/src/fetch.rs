//! Reads blocks and logs from an endpoint, and takes only data that the blocks' hashes confirm.
//!
//! Blocks that are deep are asked for in ranges: the hash of the last one must be the same before and after, and the
//! first one must follow on what is known. Near the head each block is asked for by its hash, which an endpoint that
//! does not have it can't answer. Either way a log counts only if its block is one of those.
//!
//! Behind one address are several machines, and one that lags behind has no logs where there are some. So an answer without
//! logs of a contract is held against the header's bloom, and one without any against another endpoint.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bowline_evm::{Block, Log, Rpc, RpcError};
use bowline_types::{EvmAddress, EvmHash};
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};

use crate::block_event::BlockEvent;
use crate::decode::Decoder;
use crate::event::{Entry, entries};
use crate::factories::MADE_MAX;
use crate::followed::Followed;
use crate::halt::Halt;
use crate::handle::Progress;

/// Events that are written at once; a block that has more is written alone.
const STEP_EVENTS: usize = 2_000;
/// Questions to an endpoint at a time, for what is asked one by one.
pub(crate) const QUESTIONS_AT_A_TIME: usize = 8;
/// Contracts whose logs are asked for at once; nodes refuse more than a thousand.
const ADDRESSES_AT_ONCE: usize = 500;
/// Time for a second endpoint's word.
const WITNESS_TIME_MAX: Duration = Duration::from_secs(5);

/// Consecutive blocks and what happened in them, to be written at once.
#[derive(Debug, Clone)]
pub(crate) struct BlockRange {
    /// The first block.
    pub(crate) from: u64,
    /// The hash of the block before it, if it is known.
    pub(crate) parent: Option<EvmHash>,
    /// Blocks whose hashes are known, ascending, with how many of the entries come up to each; the last one is the last
    /// block of the range.
    pub(crate) marks: Vec<(u64, EvmHash, u64)>,
    /// When the last block was made, seconds since 1970.
    pub(crate) last_time: Option<u64>,
    /// The logs and other events, in order.
    pub(crate) entries: Vec<Entry>,
}

/// The block of that number, which the endpoint must have.
pub(crate) async fn header(rpc: &Rpc, number: u64) -> Result<Block, Halt> {
    let block = rpc.block(number).await?;
    let block = block.ok_or_else(|| Halt::unserved(rpc.name(), format!("has no block {number}")))?;
    if block.number() != number {
        return Err(Halt::unserved(
            rpc.name(),
            format!("returned block {} instead of {number}", block.number()),
        ));
    }
    Ok(block)
}

/// The blocks of these numbers, in their order.
pub(crate) async fn headers(rpc: &Rpc, numbers: impl IntoIterator<Item = u64>) -> Result<Vec<Block>, Halt> {
    let asked = numbers.into_iter().map(|number| header(rpc, number));
    stream::iter(asked.collect::<Vec<_>>()).buffered(QUESTIONS_AT_A_TIME).try_collect().await
}

/// Reads blocks of one endpoint.
#[derive(Debug, Clone)]
pub(crate) struct BlockReader {
    pub(crate) rpc: Rpc,
    /// The chain's other endpoints, which may have what this one lacks.
    pub(crate) others: Vec<Rpc>,
    /// The contracts that the settings name.
    pub(crate) contracts: Arc<[EvmAddress]>,
    pub(crate) decoder: Arc<Decoder>,
    /// What the blocks are read for beside logs; nothing if absent.
    pub(crate) followed: Option<Arc<Followed>>,
    pub(crate) progress: Arc<Progress>,
    /// Another endpoint, which is asked where this one has nothing to tell.
    pub(crate) witness: Option<Witness>,
    /// Whether headers tell which contracts have logs. They do not on a chain whose blooms are odd.
    pub(crate) believes_blooms: bool,
}

/// Where logs are asked for.
#[derive(Debug, Clone, Copy)]
enum Span {
    /// From one block to another one, both included.
    Range(u64, u64),
    /// The block of that hash.
    Block(EvmHash),
}

impl BlockReader {
    /// Deep blocks, in steps.
    pub(crate) async fn range(&self, from: u64, to: u64) -> Result<Vec<BlockRange>, Halt> {
        let rpc = &self.rpc;
        let (first, last) = match from == to {
            true => {
                let block = header(rpc, to).await?;
                (block.clone(), block)
            }
            false => tokio::try_join!(header(rpc, from), header(rpc, to))?,
        };
        let logs = self.logs(Span::Range(from, to)).await?;
        let others = self.other_events(from, &last).await?;
        if header(rpc, to).await?.hash() != last.hash() {
            return Err(Halt::unserved(rpc.name(), format!("returned conflicting data for block {to}")));
        }
        let logs = in_order(logs);
        self.check(&logs)?;
        let of_others =
            others.iter().map(|BlockEvent { block, .. }| (block.number, (block.hash, Some(block.timestamp))));
        let mut known: BTreeMap<u64, (EvmHash, Option<u64>)> = of_others.collect();
        for log in &logs {
            let is_inside = (from..=to).contains(&log.block_number());
            let (hash, _) =
                *known.entry(log.block_number()).or_insert((log.block_hash(), log.block_timestamp()));
            if !is_inside || hash != log.block_hash() {
                return Err(Halt::unserved(
                    rpc.name(),
                    format!("returned inconsistent blocks in {from} to {to}"),
                ));
            }
        }
        let events = logs.iter().map(Log::block_number).chain(others.iter().map(|event| event.block.number));
        let ends = step_ends(events.collect(), to);
        // The hash of a step's last block is kept for long, and not every endpoint tells a block's time with its logs.
        let asked = known.iter().filter(|(number, (_, time))| time.is_none() || ends.contains(number));
        let asked: Vec<u64> = asked.map(|(number, _)| *number).filter(|number| *number != to).collect();
        let mut blocks = headers(rpc, asked).await?;
        blocks.push(last.clone());
        for block in &blocks {
            if let Some((hash, time)) = known.get_mut(&block.number()) {
                if *hash != block.hash() {
                    let problem = format!("returned logs from a different block {}", block.number());
                    return Err(Halt::unserved(rpc.name(), problem));
                }
                *time = Some(block.timestamp());
            }
        }
        for block in blocks.iter().chain([&first]) {
            let begin = logs.partition_point(|log| log.block_number() < block.number());
            let end = logs.partition_point(|log| log.block_number() <= block.number());
            if self.whole(block, &logs[begin..end]).await?.is_some() {
                return Err(Halt::incomplete(rpc.name(), block.number(), true));
            }
        }
        if logs.is_empty()
            && !self.contracts.is_empty()
            && let Some(witness) = &self.witness
            && let Some(number) = witness.log_between(self, from, to).await
        {
            return Err(Halt::incomplete(rpc.name(), number, true));
        }
        let timed = logs.into_iter().filter_map(|log| {
            let time = known.get(&log.block_number()).and_then(|(_, time)| *time)?;
            Some((log, time))
        });
        let marks = ends.iter().filter_map(|end| match *end == to {
            true => Some((to, last.hash(), Some(last.timestamp()))),
            false => known.get(end).map(|(hash, time)| (*end, *hash, *time)),
        });
        let entries = merged(entries(timed.collect()), others);
        Ok(in_steps(from, first.parent_hash(), marks.collect(), entries))
    }

    /// Blocks near the head, by their hashes; each follows on the one before it.
    pub(crate) async fn blocks(&self, from: u64, to: u64) -> Result<Vec<BlockRange>, Halt> {
        let blocks = headers(&self.rpc, from..=to).await?;
        for pair in blocks.windows(2) {
            if pair[1].parent_hash() != pair[0].hash() {
                let problem =
                    format!("returned a block {} that does not link to its predecessor", pair[1].number());
                return Err(Halt::unserved(self.rpc.name(), problem));
            }
        }
        // What a factory makes in one block is asked for in the next one.
        let at_a_time = if self.decoder.factories.is_empty() { QUESTIONS_AT_A_TIME } else { 1 };
        let asked: Vec<_> = blocks.iter().map(|block| self.logs_of(block)).collect();
        let found: Vec<Vec<Log>> = stream::iter(asked).buffered(at_a_time).try_collect().await?;
        let mut logs = Vec::new();
        for (block, found) in blocks.iter().zip(found) {
            logs.extend(found.into_iter().map(|log| (log, block.timestamp())));
        }
        let mark = |block: &Block| (block.number(), block.hash(), Some(block.timestamp()));
        let marks = blocks.iter().map(mark).collect();
        let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else { return Ok(Vec::new()) };
        let others = self.other_events(from, last).await?;
        let is_of_them = |BlockEvent { block: of, .. }: &BlockEvent| {
            blocks.iter().any(|block| (block.number(), block.hash()) == (of.number, of.hash))
        };
        if !others.iter().all(is_of_them) {
            return Err(Halt::unserved(
                self.rpc.name(),
                format!("returned conflicting data for blocks up to {to}"),
            ));
        }
        Ok(in_steps(from, first.parent_hash(), marks, merged(entries(logs), others)))
    }

    /// The logs of all watched contracts there, with those of contracts that were made up to there.
    async fn logs(&self, span: Span) -> Result<Vec<Log>, RpcError> {
        let mut logs = self.logs_by(&self.contracts, span).await?;
        let factories = &self.decoder.factories;
        if factories.is_empty() {
            return Ok(logs);
        }
        self.decoder.learn(&logs);
        let made = factories.addresses();
        self.progress.made(made.len());
        if made.len() >= MADE_MAX {
            let problem = format!("they have created {MADE_MAX} contracts; further ones are not indexed");
            self.progress.serves("factories", Some(problem));
        }
        for made in made.chunks(ADDRESSES_AT_ONCE) {
            logs.extend(self.logs_by(made, span).await?);
        }
        // A contract may have had logs before a factory named it.
        let is_early = |log: &Log| {
            made.binary_search(&log.address()).is_ok()
                && !self.decoder.follows(log.address(), log.block_number())
        };
        logs.retain(|log| !is_early(log));
        Ok(logs)
    }

    async fn logs_by(&self, contracts: &[EvmAddress], span: Span) -> Result<Vec<Log>, RpcError> {
        match span {
            // To an endpoint no address is every address.
            _ if contracts.is_empty() => Ok(Vec::new()),
            Span::Range(from, to) => self.rpc.logs_in_range(contracts, from, to).await,
            Span::Block(hash) => self.rpc.logs_in_block(contracts, hash).await,
        }
    }

    async fn logs_of(&self, block: &Block) -> Result<Vec<Log>, Halt> {
        let rpc = &self.rpc;
        let logs = self.logs(Span::Block(block.hash())).await;
        let logs = logs.map_err(|error| match error {
            // It may not have that block any more, or not yet.
            RpcError::Refused { message, .. } => {
                Halt::unserved(rpc.name(), format!("did not return a block's logs: {message}"))
            }
            error => error.into(),
        })?;
        let logs = in_order(logs);
        self.check(&logs)?;
        let is_of_block =
            |log: &Log| log.block_hash() == block.hash() && log.block_number() == block.number();
        if !logs.iter().all(is_of_block) {
            return Err(Halt::unserved(
                rpc.name(),
                format!("returned logs from a different block {}", block.number()),
            ));
        }
        Ok(self.whole(block, &logs).await?.unwrap_or(logs))
    }

    /// The logs of a block if more are known of it than those that were found: its header tells of a contract that has none
    /// there. The logs of all contracts decide, since a header may be wrong about one.
    async fn whole(&self, block: &Block, found: &[Log]) -> Result<Option<Vec<Log>>, Halt> {
        let is_missing = |contract: &EvmAddress| {
            block.may_have_logs_of(*contract) && found.iter().all(|log| log.address() != *contract)
        };
        if !self.believes_blooms || !self.contracts.iter().any(is_missing) {
            return Ok(None);
        }
        // An endpoint that does not answer this leaves the block to the second look.
        let Ok(mut all) = self.rpc.all_logs_in_block(block.hash()).await else { return Ok(None) };
        all.retain(|log| log.block_hash() == block.hash());
        if !block.is_accounted_for(&all) {
            return Err(Halt::incomplete(self.rpc.name(), block.number(), false));
        }
        self.decoder.learn(&all);
        all.retain(|log| self.decoder.follows(log.address(), log.block_number()));
        Ok((all.len() > found.len()).then(|| in_order(all)))
    }

    /// Whether logs are an answer at all.
    fn check(&self, logs: &[Log]) -> Result<(), Halt> {
        let is_followed = |log: &Log| self.decoder.follows(log.address(), log.block_number());
        let problem = if !logs.iter().all(is_followed) {
            "returned logs of contracts that were not requested"
        } else if logs.iter().any(Log::is_removed) {
            "returned logs marked as removed"
        } else {
            return Ok(());
        };
        Err(Halt::unserved(self.rpc.name(), problem))
    }
}

/// An endpoint that is asked whether another one leaves something out.
#[derive(Debug, Clone)]
pub(crate) struct Witness {
    rpc: Rpc,
    /// Whether it answers such questions.
    is_heard: Arc<AtomicBool>,
}

impl Witness {
    pub(crate) fn new(rpc: Rpc) -> Self {
        Self { rpc, is_heard: Arc::new(AtomicBool::new(true)) }
    }

    /// A block between these that has logs, by what both endpoints say.
    async fn log_between(&self, reader: &BlockReader, from: u64, to: u64) -> Option<u64> {
        if !self.is_heard.load(Ordering::Relaxed) {
            return None;
        }
        let asked = self.rpc.logs_in_range(&reader.contracts, from, to);
        let Ok(Ok(logs)) = tokio::time::timeout(WITNESS_TIME_MAX, asked).await else {
            // It is unavailable, or answers fewer blocks at once: it is not waited for again.
            self.is_heard.store(false, Ordering::Relaxed);
            return None;
        };
        let log = logs.iter().find(|log| (from..=to).contains(&log.block_number()))?;
        let block = header(&reader.rpc, log.block_number()).await.ok()?;
        (block.hash() == log.block_hash()).then(|| block.number())
    }
}

/// Logs in the order of their blocks, each once. On some chains a log's index is one of its transaction.
fn in_order(mut logs: Vec<Log>) -> Vec<Log> {
    let index = |log: &Log| (log.block_number(), log.index(), log.tx_index(), log.tx_hash());
    logs.sort_by_key(index);
    logs.dedup_by(|log, other| {
        let is_same = index(log) == index(other) && log.index().is_some();
        is_same && (log.address(), &log.topics, &log.data) == (other.address(), &other.topics, &other.data)
    });
    for block in logs.chunk_by_mut(|log, other| log.block_number() == other.block_number()) {
        if block.windows(2).any(|pair| pair[0].index() == pair[1].index()) {
            block.sort_by_key(|log| (log.tx_index(), log.index()));
        }
    }
    logs
}

/// The blocks that steps end with: each step has no more events than may be written at once, but for those of one block. `events`
/// has the number of its block for each event.
fn step_ends(mut events: Vec<u64>, to: u64) -> Vec<u64> {
    events.sort_unstable();
    let (mut ends, mut begin) = (Vec::new(), 0);
    for (index, block) in events.iter().enumerate() {
        let is_next_block = index > begin && events[index - 1] != *block;
        let of_block = events[index..].iter().take_while(|other| *other == block);
        if is_next_block && index - begin + of_block.count() > STEP_EVENTS {
            ends.push(events[index - 1]);
            begin = index;
        }
    }
    ends.push(to);
    ends
}

/// Logs and other events in the order of their blocks; of one block the logs come first.
fn merged(mut entries: Vec<Entry>, others: Vec<BlockEvent>) -> Vec<Entry> {
    if !others.is_empty() {
        entries.extend(others.into_iter().map(Entry::Other));
        entries.sort_by_key(Entry::block);
    }
    entries
}

/// A block's number, its hash, and when it was made.
type Mark = (u64, EvmHash, Option<u64>);

/// Cuts entries at the marks so that no step has more than it may.
fn in_steps(from: u64, parent: EvmHash, marks: Vec<Mark>, entries: Vec<Entry>) -> Vec<BlockRange> {
    let begun = |from, parent| BlockRange {
        from,
        parent: Some(parent),
        marks: Vec::new(),
        last_time: None,
        entries: Vec::new(),
    };
    let (mut steps, mut entries) = (Vec::new(), entries.into_iter().peekable());
    let mut step = begun(from, parent);
    for (number, hash, time) in marks {
        let mut of_mark = Vec::new();
        while let Some(entry) = entries.next_if(|entry| entry.block() <= number) {
            of_mark.push(entry);
        }
        if step.entries.len() + of_mark.len() > STEP_EVENTS
            && let Some((last, last_hash, _)) = step.marks.last().copied()
        {
            steps.push(std::mem::replace(&mut step, begun(last + 1, last_hash)));
        }
        step.entries.extend(of_mark);
        step.marks.push((number, hash, step.entries.len() as u64));
        step.last_time = time;
    }
    steps.push(step);
    steps
}
