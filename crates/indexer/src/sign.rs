//! Turns steps into signed events on several cores. Decoding and signing are most of the indexer's work.
//!
//! Events keep the order of the step's entries. If any entry yields no event, the whole step fails, so that
//! nothing is silently omitted.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use bowline_types::EvmHash;
use bowline_ves::{SecretKey, VerifiedEvent, sign_objects};
use futures_util::stream::{self, StreamExt as _};

use crate::block_event::BlockEventKind;
use crate::event::{BlockEntry, DraftEventSource, IndexerEventAuthor, IndexerEventDraft};
use crate::fetch::FetchedBlockRange;
use crate::halt::IndexingRoundError;

/// Events that one thread decodes and signs at a time.
const CHUNK_EVENTS: usize = 250;

static CORES: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));

/// The result of one thread.
type SignedChunk = (Vec<VerifiedEvent>, BlockRangeEventCounts);

/// Signs events as the chain's agent.
#[derive(Debug, Clone)]
pub(crate) struct BlockRangeEventSigner {
    pub(crate) author: Arc<IndexerEventAuthor>,
    pub(crate) key: Arc<SecretKey>,
    pub(crate) generation: u64,
    /// Whether the events are written after those of higher blocks.
    pub(crate) is_late: bool,
}

/// A step that is ready to be written.
#[derive(Debug)]
pub(crate) struct SignedBlockRange {
    pub(crate) from: u64,
    pub(crate) parent: Option<EvmHash>,
    pub(crate) marks: Vec<(u64, EvmHash, u64)>,
    /// The last block's Unix time, in seconds.
    pub(crate) last_time: Option<u64>,
    pub(crate) events: Vec<VerifiedEvent>,
    pub(crate) counts: BlockRangeEventCounts,
}

/// Event counts, added to the metrics once the step is written.
#[derive(Debug, Default)]
pub(crate) struct BlockRangeEventCounts {
    pub(crate) registries: BTreeMap<Arc<str>, u64>,
    pub(crate) undecoded: u64,
    /// Events other than logs.
    pub(crate) others: BTreeMap<BlockEventKind, u64>,
}

impl BlockRangeEventCounts {
    fn add(&mut self, subject: DraftEventSource) {
        match subject {
            DraftEventSource::Log { registry, is_decoded } => {
                *self.registries.entry(registry).or_default() += 1;
                self.undecoded += u64::from(!is_decoded);
            }
            DraftEventSource::Other(kind) => *self.others.entry(kind).or_default() += 1,
        }
    }
}

impl BlockRangeEventSigner {
    /// Returns a signer for logs of blocks that are already indexed.
    pub(crate) fn for_late_events(self) -> Self {
        Self { is_late: true, ..self }
    }

    /// Decodes and signs a step, leaving one core free for other work.
    pub(crate) async fn sign(self, step: FetchedBlockRange) -> Result<SignedBlockRange, IndexingRoundError> {
        self.sign_on((*CORES - 1).max(1), step).await
    }

    /// Decodes and signs a step on all cores. Used when the writer is about to run out of steps.
    pub(crate) async fn sign_on_all_cores(
        self,
        step: FetchedBlockRange,
    ) -> Result<SignedBlockRange, IndexingRoundError> {
        self.sign_on(*CORES, step).await
    }

    async fn sign_on(
        self,
        threads: usize,
        step: FetchedBlockRange,
    ) -> Result<SignedBlockRange, IndexingRoundError> {
        let FetchedBlockRange { from, parent, marks, last_time, entries } = step;
        let expected = entries.len();
        let entries = Arc::new(entries);
        let chunk = |from: usize| {
            let entries = Arc::clone(&entries);
            let signer = self.clone();
            let to = expected.min(from + CHUNK_EVENTS);
            bowline_runtime::spawn_blocking(move || signer.sign_chunk(&entries[from..to]))
        };
        let mut chunks = stream::iter((0..expected).step_by(CHUNK_EVENTS)).map(chunk).buffered(threads);
        let mut events = Vec::with_capacity(expected);
        let mut counted = BlockRangeEventCounts::default();
        while let Some(chunk) = chunks.next().await {
            let (signed, of_chunk) = chunk.map_err(|e| IndexingRoundError::Stuck(e.to_string()))??;
            events.extend(signed);
            counted.undecoded += of_chunk.undecoded;
            for (registry, count) in of_chunk.registries {
                *counted.registries.entry(registry).or_default() += count;
            }
            for (kind, count) in of_chunk.others {
                *counted.others.entry(kind).or_default() += count;
            }
        }
        if events.len() != expected {
            return Err(IndexingRoundError::Stuck(format!(
                "{expected} entries became {} events",
                events.len()
            )));
        }
        Ok(SignedBlockRange { from, parent, marks, last_time, events, counts: counted })
    }

    fn sign_chunk(&self, entries: &[BlockEntry]) -> Result<SignedChunk, IndexingRoundError> {
        let mut drafts = Vec::with_capacity(entries.len());
        let mut counted = BlockRangeEventCounts::default();
        for drafted in self.author.drafts(entries, self.generation, self.is_late) {
            let IndexerEventDraft { draft, subject } = drafted.map_err(signing_error)?;
            counted.add(subject);
            drafts.push(draft);
        }
        Ok((sign_objects(drafts, &self.key).map_err(signing_error)?, counted))
    }
}

fn signing_error(error: impl std::fmt::Display) -> IndexingRoundError {
    IndexingRoundError::Stuck(format!("an event can't be signed: {error}"))
}
