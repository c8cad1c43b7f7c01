//! Reads the commitments of an export in chain order.
//!
//! A file holds the section of the chain that covers its range. All corrections within that section are
//! included, even those of commitments outside the range, so that the section has no gap. After the section,
//! only corrections of commitments in the file follow. Commitments created after the export began are
//! omitted.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bowline_store::{CommitmentChainQuery, CommitmentFilter, EventLogStore, StoreError};
use bowline_types::StreamId;
use bowline_ves::Commitment;

/// Commitments read at a time.
const COMMITMENTS_PER_READ: usize = 100;

/// Reads a chain in pages.
pub(crate) struct CommitmentChainReader {
    store: Arc<dyn EventLogStore>,
    query: CommitmentChainQuery,
    range: RangeInclusive<u64>,
    /// The position of the last commitment when the export began.
    last: u64,
    ready: VecDeque<Commitment>,
    section_position: ChainSectionPosition,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ChainSectionPosition {
    /// No commitment of the range has been read yet.
    Ahead,
    Within,
    /// A commitment beyond the range was left out.
    Behind,
}

impl CommitmentChainReader {
    pub(crate) async fn open(
        store: Arc<dyn EventLogStore>,
        stream: StreamId,
        range: RangeInclusive<u64>,
    ) -> Result<Self, StoreError> {
        let last = store.last_commitment(stream).await?.map_or(0, |last| last.chain.position);
        let first = store
            .commitments(CommitmentFilter {
                stream,
                from: *range.start(),
                after: 0,
                unanchored_only: false,
                limit: 1,
            })
            .await?;
        let after = first.first().map_or(last, |first| first.chain.position - 1);
        let query =
            CommitmentChainQuery { stream, after, corrections_only: false, limit: COMMITMENTS_PER_READ };
        Ok(Self {
            store,
            query,
            range,
            last,
            ready: VecDeque::new(),
            section_position: ChainSectionPosition::Ahead,
        })
    }

    /// Returns the next commitment to write after event `number`, or `None` if another event must be written
    /// first.
    pub(crate) async fn next_after_event(&mut self, number: u64) -> Result<Option<Commitment>, StoreError> {
        while self.fill().await? {
            let Some(next) = self.ready.front() else { break };
            let within = self.range.contains(&next.sequence_start) && self.range.contains(&next.sequence_end);
            let wanted = match (next.corrects, within) {
                (None, true) if next.sequence_end > number => return Ok(None),
                (None, true) => true,
                (None, false) => {
                    // A commitment beyond the range ends the section, once the whole range is written.
                    if number < *self.range.end() {
                        return Ok(None);
                    }
                    self.section_position = ChainSectionPosition::Behind;
                    self.query.corrections_only = true;
                    false
                }
                (Some(_), true) => true,
                (Some(_), false) => self.section_position == ChainSectionPosition::Within,
            };
            let next = self.ready.pop_front();
            if wanted {
                if self.section_position == ChainSectionPosition::Ahead {
                    self.section_position = ChainSectionPosition::Within;
                }
                return Ok(next);
            }
        }
        Ok(None)
    }

    /// Reads the next page if the buffer is empty, and returns whether another commitment is available.
    async fn fill(&mut self) -> Result<bool, StoreError> {
        if self.ready.is_empty() && self.query.after < self.last {
            let records = self.store.chain(self.query).await?;
            self.query.after = records.last().map_or(self.last, |record| record.chain.position);
            let known = records.into_iter().filter(|record| record.chain.position <= self.last);
            self.ready.extend(known.map(|record| record.commitment));
        }
        Ok(!self.ready.is_empty())
    }
}
