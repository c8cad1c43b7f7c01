//! Audits EVM chains by checking that each stream's events agree with the blocks retained in its checkpoint.
//!
//! Each retained block records the stream's sequence number at the point when everything up to that block,
//! and nothing later, had been written. Among logs that were not retracted, those up to that number must
//! belong to that block or a lower one, and the rest to a higher one. Logs of the block itself must carry its
//! hash. No indexer event may follow the last block; such an event means that the checkpoint was rolled back.
//! [`SnapshotSourceRows::inconsistencies`] checks the invariants common to all sources, and a source that violates them is
//! skipped here.

use std::collections::{BTreeMap, HashMap};

use bowline_store::{SnapshotSourceRows, SourceInconsistency, StoreError, StoreSnapshot, StoredEvent};
use bowline_types::{AgentId, EventId, EvmHash, StreamId, chain_agent, chain_stream, source_chain};
use serde::Deserialize;

/// Page limits, in events and in payload bytes.
const PAGE_EVENTS: usize = 4_096;
const PAGE_BYTES: usize = 32 << 20;
/// Maximum number of misplaced logs tracked while waiting for their retractions. Further ones are not
/// tracked.
const MISPLACED_MAX: usize = 100_000;

/// Returns up to `limit` inconsistencies between EVM chains' events and their checkpoints, for the stream
/// `of` or for all streams.
///
/// # Errors
/// Fails if the store cannot be read.
pub async fn find_inconsistencies(
    snapshot: &mut dyn StoreSnapshot,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<SourceInconsistency>, StoreError> {
    let mut breaks = Vec::new();
    for trace in snapshot.sources().await? {
        let chain_id = trace.source.parse().ok().as_ref().and_then(source_chain);
        let (Some(chain_id), Some((stream, _))) = (chain_id, trace.stream) else { continue };
        if of.is_some_and(|of| of != stream) || !trace.inconsistencies().is_empty() {
            continue;
        }
        let own = chain_stream(chain_id);
        if stream != own {
            breaks.push(trace.inconsistency_at(None, format!("the public stream {own}"), stream.to_string()));
            continue;
        }
        let mut pass = EvmChainAuditPass::new(&trace, chain_agent(chain_id));
        pass.read(snapshot, stream).await?;
        breaks.extend(pass.finish());
    }
    breaks.truncate(limit);
    Ok(breaks)
}

/// The block fields in the payload of a log or a retraction.
#[derive(Debug, Deserialize)]
struct LogBlockFields {
    block_number: u64,
    block_hash: EvmHash,
    /// The event being retracted.
    retracts: Option<EventId>,
    /// Whether the log was found after higher blocks had already been written.
    #[serde(default)]
    found_late: bool,
}

impl LogBlockFields {
    /// Whether this log may follow a log of the given block with no retraction in between.
    fn may_follow(&self, previous_block: (u64, EvmHash)) -> bool {
        let (number, hash) = previous_block;
        self.block_number > number || (self.block_number == number && self.block_hash == hash)
    }
}

/// A log whose position is only valid if it is retracted later.
struct MisplacedLog {
    number: u64,
    /// The sequence number by which it must have been retracted.
    retract_by: u64,
    /// The block that it contradicts.
    height: u64,
    inconsistency: SourceInconsistency,
}

/// One pass over a chain's events, starting at the lowest retained block.
struct EvmChainAuditPass<'t> {
    trace: &'t SnapshotSourceRows,
    agent: AgentId,
    /// The block of the previous log, unless there has been a retraction since.
    last: Option<(u64, EvmHash)>,
    misplaced: HashMap<EventId, MisplacedLog>,
    /// The first inconsistency for each retained block, by height. The key `None` is for events after the
    /// last block.
    inconsistencies: BTreeMap<Option<u64>, SourceInconsistency>,
}

impl<'t> EvmChainAuditPass<'t> {
    fn new(trace: &'t SnapshotSourceRows, agent: AgentId) -> Self {
        Self { trace, agent, last: None, misplaced: HashMap::new(), inconsistencies: BTreeMap::new() }
    }

    async fn read(&mut self, snapshot: &mut dyn StoreSnapshot, stream: StreamId) -> Result<(), StoreError> {
        let mut from = self.trace.blocks.first().map_or(0, |(_, _, head)| *head) + 1;
        loop {
            let page = snapshot.events(stream, from, PAGE_EVENTS, PAGE_BYTES).await?;
            let Some(last) = page.last() else { return Ok(()) };
            from = last.sequence_number + 1;
            for event in page {
                // An unreadable event is a separate kind of fault.
                let Ok(stored) = event.event else { continue };
                self.process_event(event.sequence_number, &stored);
            }
        }
    }

    fn process_event(&mut self, number: u64, event: &StoredEvent) {
        if event.envelope.source_agent_id != self.agent {
            return;
        }
        if self.trace.blocks.last().is_none_or(|(_, _, head)| *head < number) {
            let expected = "no indexer event after its checkpoint";
            let found =
                || self.trace.inconsistency_at(Some(number), expected, event.envelope.event_type.clone());
            self.inconsistencies.entry(None).or_insert_with(found);
        } else if let Ok(fields) = serde_json::from_str::<LogBlockFields>(event.envelope.payload.text()) {
            self.check_log_position(number, event.envelope.event_id, &fields);
        }
    }

    /// Checks a log's position relative to the retained blocks.
    fn check_log_position(&mut self, number: u64, event_id: EventId, fields: &LogBlockFields) {
        if let Some(taken_back) = fields.retracts {
            self.last = None;
            if self.misplaced.get(&taken_back).is_some_and(|log| number <= log.retract_by) {
                self.misplaced.remove(&taken_back);
            }
            return;
        }
        let blocks = &self.trace.blocks;
        let covering = blocks.partition_point(|(_, _, head)| *head < number);
        // A log that was found late may follow logs of any higher block.
        let before = match fields.found_late {
            true => None,
            false => self.last.replace((fields.block_number, fields.block_hash)),
        };
        let below = covering.checked_sub(1).and_then(|index| blocks.get(index));
        let below = below.filter(|(height, ..)| fields.block_number <= *height && !fields.found_late);
        if let Some((height, ..)) = below {
            let found = self.trace.inconsistency_at(
                Some(number),
                format!("a log above block {height}"),
                format!("a log of block {}", fields.block_number),
            );
            self.inconsistencies.entry(Some(*height)).or_insert(found);
        } else if let Some((until, height, expected)) = self.find_contradiction(covering, fields) {
            let there = format!("a log of block {} {}", fields.block_number, fields.block_hash);
            let found = self.trace.inconsistency_at(Some(number), expected, there);
            if self.misplaced.len() < MISPLACED_MAX {
                self.misplaced.insert(
                    event_id,
                    MisplacedLog { number, retract_by: until, height, inconsistency: found },
                );
            }
        } else if let Some((block, hash)) = before.filter(|before| !fields.may_follow(*before)) {
            let expected = format!("a log of block {block} {hash}, or of a higher one");
            let there = format!("a log of block {} {}", fields.block_number, fields.block_hash);
            self.inconsistencies.entry(Some(fields.block_number)).or_insert(self.trace.inconsistency_at(
                Some(number),
                expected,
                there,
            ));
        }
    }

    /// If the log contradicts a retained block, returns the sequence number by which it must be retracted,
    /// the block's height, and a description of what was expected.
    fn find_contradiction(&self, covering: usize, fields: &LogBlockFields) -> Option<(u64, u64, String)> {
        let blocks = &self.trace.blocks;
        let (height, _, head) = blocks.get(covering)?;
        if fields.block_number > *height {
            return Some((*head, *height, format!("only retracted events above block {height}")));
        }
        let at = blocks.binary_search_by_key(&fields.block_number, |(height, ..)| *height).ok()?;
        let (height, hash, head) = blocks.get(at)?;
        let is_its = hash.as_slice() == fields.block_hash.as_bytes();
        (!is_its).then(|| {
            let hash_hex: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
            (*head, *height, format!("a log of block {height} 0x{hash_hex}"))
        })
    }

    /// Returns the inconsistencies, at most one per retained block.
    fn finish(mut self) -> impl Iterator<Item = SourceInconsistency> {
        let mut left: Vec<_> = self.misplaced.into_values().collect();
        left.sort_unstable_by_key(|log| log.number);
        for log in left {
            self.inconsistencies.entry(Some(log.height)).or_insert(log.inconsistency);
        }
        self.inconsistencies.into_values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(height: u64, fork: u8) -> [u8; 32] {
        let mut hash = [fork; 32];
        hash[..8].copy_from_slice(&height.to_be_bytes());
        hash
    }

    fn trace(blocks: &[(u64, u8, u64)]) -> SnapshotSourceRows {
        let blocks: Vec<_> = blocks
            .iter()
            .map(|(height, fork, head)| (*height, hash(*height, *fork).to_vec(), *head))
            .collect();
        SnapshotSourceRows {
            source: "evm/1".to_owned(),
            stream: Some((chain_stream(1), 99)),
            tip: blocks.last().map(|(height, hash, _)| (*height, hash.clone())),
            blocks,
        }
    }

    /// Returns the sequence numbers of the inconsistent logs. Each log is `(block, fork)`, and `(0, n)`
    /// retracts log `n`.
    fn inconsistent_logs(trace: &SnapshotSourceRows, logs: &[(u64, u8)]) -> Vec<u64> {
        inconsistent_logs_with_late(trace, logs, &[])
    }

    /// Like `numbers`, but the logs with the sequence numbers in `late` are marked as found late.
    fn inconsistent_logs_with_late(
        trace: &SnapshotSourceRows,
        logs: &[(u64, u8)],
        late: &[usize],
    ) -> Vec<u64> {
        let id = |number: usize| EventId::from_bytes([u8::try_from(number).unwrap(); 16]);
        let mut pass = EvmChainAuditPass::new(trace, chain_agent(1));
        for (index, (block, fork)) in logs.iter().enumerate() {
            let retracts = (*block == 0).then(|| id(usize::from(*fork)));
            let block_hash = EvmHash::new(hash(*block, *fork));
            let fields = LogBlockFields {
                block_number: *block,
                block_hash,
                retracts,
                found_late: late.contains(&(index + 1)),
            };
            pass.check_log_position(index as u64 + 1, id(index + 1), &fields);
        }
        pass.finish().filter_map(|found| found.sequence_number).collect()
    }

    #[test]
    fn logs_that_contradict_retained_blocks_are_reported() {
        let kept = trace(&[(9, 0, 0), (10, 0, 2), (12, 0, 2), (15, 0, 4)]);
        assert!(inconsistent_logs(&kept, &[(10, 0), (10, 0), (13, 0), (15, 0)]).is_empty());
        // A log's block is too low for its position.
        assert_eq!(inconsistent_logs(&kept, &[(9, 0), (10, 0), (13, 0), (15, 0)]), [1]);
        assert_eq!(inconsistent_logs(&kept, &[(10, 0), (10, 0), (12, 0), (15, 0)]), [3]);
        // A log's block is too high for its position.
        assert_eq!(inconsistent_logs(&kept, &[(10, 0), (11, 0), (13, 0), (15, 0)]), [2]);
        assert_eq!(inconsistent_logs(&kept, &[(10, 0), (10, 0), (13, 0), (16, 0)]), [4]);
        // A log has a different hash than the retained block, or than another log of the same height.
        assert_eq!(inconsistent_logs(&kept, &[(10, 0), (10, 1), (13, 0), (15, 0)]), [2]);
        assert_eq!(inconsistent_logs(&kept, &[(10, 0), (10, 0), (13, 0), (13, 1)]), [4]);
        // Logs are out of block order.
        assert_eq!(inconsistent_logs(&kept, &[(10, 0), (10, 0), (14, 0), (13, 0)]), [4]);
    }

    #[test]
    fn audit_accepts_logs_marked_late_after_logs_of_higher_blocks() {
        let kept = trace(&[(9, 0, 0), (10, 0, 1), (12, 0, 2), (15, 0, 4)]);
        let logs = [(10, 0), (12, 0), (11, 0), (15, 0)];
        assert!(inconsistent_logs_with_late(&kept, &logs, &[3]).is_empty());
        assert_eq!(inconsistent_logs_with_late(&kept, &logs, &[]), [3]);
        // A late log must still have the right block hash, and must not be ahead of the checkpoint.
        assert_eq!(inconsistent_logs_with_late(&kept, &[(10, 0), (12, 0), (10, 1), (15, 0)], &[3]), [3]);
        assert_eq!(inconsistent_logs_with_late(&kept, &[(10, 0), (13, 0), (14, 0), (15, 0)], &[2]), [2]);
    }

    #[test]
    fn audit_accepts_reorged_logs_only_if_retracted_before_the_checkpoint() {
        // Blocks 10, 11 and 12 are indexed, and then a reorganization replaces 11 and 12.
        let logs = [(10, 0), (11, 0), (12, 0), (0, 3), (0, 2), (11, 1), (12, 1)];
        let kept = trace(&[(9, 0, 0), (10, 0, 5), (11, 1, 6), (12, 1, 7)]);
        assert!(inconsistent_logs(&kept, &logs).is_empty());
        // The checkpoint puts block 10 before the last retraction, so the log of block 11 is retracted too
        // late.
        assert_eq!(inconsistent_logs(&trace(&[(9, 0, 0), (10, 0, 4), (11, 1, 6), (12, 1, 7)]), &logs), [2]);
        assert_eq!(inconsistent_logs(&trace(&[(9, 0, 0), (10, 0, 5), (11, 0, 6), (12, 1, 7)]), &logs), [6]);
    }
}
