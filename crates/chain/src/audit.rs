//! Audits the chains stored in the event log.
//!
//! Every header must be signed, link to the previous block, and match the transactions stored with it. After a
//! rollback, the first block of the new branch links to an earlier block.
//!
//! The audit reads only the event log, so it needs neither the chain's folder nor its settings. It executes nothing:
//! `bowline chain replay` compares states and receipts.

use std::collections::VecDeque;

use bowline_store::{SnapshotSourceRows, StoreError, StoreSnapshot, StoredEvent, archive};
use bowline_subsystem::AuditFault;
use bowline_types::{AgentId, SourceName, StreamId, source_agent};
use bowline_ves::Hash;

use crate::block_log::{AssembledChainItem, BlockAssembler, ChainOrigin, ends_block};
use crate::model::{Height, SignedHeader};

/// The prefix of a chain's source name.
const SOURCE_PREFIX: &str = "accumen/";

/// The maximum number of events, and of payload bytes, per page.
const PAGE_EVENTS: usize = 4_096;
const PAGE_BYTES: usize = 32 << 20;

/// The maximum number of block hashes kept in memory. The parent link of a branch that forks before these blocks is not
/// checked.
const CACHED_BLOCK_HASHES_MAX: usize = 100_000;

/// Returns at most `limit` faults in the blocks of the chain in stream `of`, or of all chains if `of` is `None`.
///
/// # Errors
/// The store cannot be read.
pub(crate) async fn find_faults(
    snapshot: &mut dyn StoreSnapshot,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<AuditFault>, StoreError> {
    let mut faults = Vec::new();
    for trace in snapshot.sources().await? {
        let Some(chain) = trace.source.strip_prefix(SOURCE_PREFIX) else { continue };
        let (Ok(source), Some((stream, _))) = (trace.source.parse::<SourceName>(), trace.stream) else {
            continue;
        };
        // A checkpoint that contradicts its own stream is reported as a separate fault.
        if of.is_some_and(|of| of != stream) || !trace.inconsistencies().is_empty() {
            continue;
        }
        let mut pass = ChainAuditPass::new(chain, stream, source_agent(&source), limit - faults.len());
        pass.read(snapshot).await?;
        faults.extend(pass.finish(&trace));
        if faults.len() == limit {
            break;
        }
    }
    Ok(faults)
}

/// Returns the reasons why this store's chains could not start without a peer. `state` is the last block of the
/// backup's state, if it has one.
///
/// # Errors
/// The store cannot be read.
pub(crate) async fn startup_problems(
    snapshot: &mut dyn StoreSnapshot,
    state: Option<&SignedHeader>,
) -> Result<Vec<String>, StoreError> {
    let mut problems = Vec::new();
    for trace in snapshot.sources().await? {
        // The audit reports malformed sources and events.
        let Some(chain) = trace.source.strip_prefix(SOURCE_PREFIX) else { continue };
        let (Ok(source), Some((stream, _))) = (trace.source.parse::<SourceName>(), trace.stream) else {
            continue;
        };
        if let Some(header) =
            state.map(|signed| &signed.header).filter(|header| header.chain.as_str() == chain)
        {
            let mut pass = ChainAuditPass::new(chain, stream, source_agent(&source), 1);
            pass.read(snapshot).await?;
            let is_forgotten =
                pass.blocks.len() == CACHED_BLOCK_HASHES_MAX && pass.blocks[0].0 > header.height;
            if !is_forgotten && !pass.blocks.contains(&(header.height, header.hash())) {
                problems.push(format!(
                    "the state of chain {chain} is at block {}, which is missing from the backup",
                    header.height
                ));
            }
        } else if let Some(first) = first_event(snapshot, stream).await?
            && let Ok(Some(AssembledChainItem::Beginning(ChainOrigin::Snapshot { header, .. }))) =
                BlockAssembler::default().push_event(&first)
        {
            problems.push(format!(
                "chain {chain} was joined from a snapshot of block {}, and the backup has no state",
                header.header.height
            ));
        }
    }
    Ok(problems)
}

async fn first_event(
    snapshot: &mut dyn StoreSnapshot,
    stream: StreamId,
) -> Result<Option<StoredEvent>, StoreError> {
    match snapshot.events(stream, 1, 1, PAGE_BYTES).await?.pop() {
        Some(first) if first.sequence_number > 1 => archive::first_event_in_snapshot(snapshot, stream).await,
        first => Ok(first.and_then(|first| first.event.ok())),
    }
}

/// One pass over a chain's events.
struct ChainAuditPass {
    chain: String,
    stream: StreamId,
    agent: AgentId,
    assembler: BlockAssembler,
    /// The blocks of the current branch, in ascending order of height.
    blocks: VecDeque<(Height, Hash)>,
    faults: Vec<AuditFault>,
    limit: usize,
}

impl ChainAuditPass {
    fn new(chain: &str, stream: StreamId, agent: AgentId, limit: usize) -> Self {
        let chain = chain.to_owned();
        let walk = BlockAssembler::default();
        Self { chain, stream, agent, assembler: walk, blocks: VecDeque::new(), faults: Vec::new(), limit }
    }

    async fn read(&mut self, snapshot: &mut dyn StoreSnapshot) -> Result<(), StoreError> {
        let mut from = 1;
        // The first local events may belong to a block that begins in the archive.
        let mut is_partial = archive::streams_in_snapshot(snapshot)
            .await?
            .iter()
            .any(|entry| entry.stream == self.stream && entry.archived_through > 0);
        while self.faults.len() < self.limit {
            let page = snapshot.events(self.stream, from, PAGE_EVENTS, PAGE_BYTES).await?;
            let Some(last) = page.last() else { break };
            from = last.sequence_number + 1;
            for event in page {
                // An unreadable event is reported as a separate fault.
                let Ok(stored) = event.event else { continue };
                if is_partial {
                    is_partial = !ends_block(&stored);
                } else if stored.envelope.source_agent_id == self.agent {
                    self.process_event(event.sequence_number, &stored);
                }
            }
        }
        Ok(())
    }

    fn process_event(&mut self, number: u64, event: &StoredEvent) {
        match self.assembler.push_event(event) {
            Ok(None) => {}
            Ok(Some(AssembledChainItem::Beginning(beginning))) => {
                self.verify_header(number, beginning.header())
            }
            Ok(Some(AssembledChainItem::Retraction(height))) => self.truncate_branch(height),
            Ok(Some(AssembledChainItem::Block(block))) => {
                if let Err(problem) = block.decode() {
                    let of = block.header.header.height;
                    self.record_fault(
                        Some(number),
                        of,
                        "transactions that match its header".to_owned(),
                        problem.to_string(),
                    );
                }
                self.verify_header(number, &block.header);
            }
            Err(problem) => {
                let of = event.envelope.entity_id.parse().unwrap_or_default();
                self.record_fault(Some(number), of, "a well-formed chain event".to_owned(), problem);
            }
        }
    }

    /// Checks a header's chain, signature and link to its parent.
    fn verify_header(&mut self, number: u64, signed: &SignedHeader) {
        let header = &signed.header;
        let height = signed.header.height;
        if header.chain.as_str() != self.chain {
            let expected = format!("a block of chain {}", self.chain);
            self.record_fault(Some(number), height, expected, format!("a block of chain {}", header.chain));
        }
        if !signed.verify() {
            let expected = format!("a header signed by {}", header.sequencer);
            self.record_fault(Some(number), height, expected, "a different signature".to_owned());
        }
        self.truncate_branch(height);
        // There is no parent to check if this is the first block, or if a rollback went further back than
        // `CACHED_BLOCK_HASHES_MAX` blocks.
        if let Some((before, hash)) = self.blocks.back().copied()
            && (before + 1, hash) != (height, header.previous)
        {
            let expected = format!("block {} after {hash}", before + 1);
            self.record_fault(
                Some(number),
                height,
                expected,
                format!("block {height} after {}", header.previous),
            );
        }
        if self.blocks.len() == CACHED_BLOCK_HASHES_MAX {
            self.blocks.pop_front();
        }
        self.blocks.push_back((height, header.hash()));
    }

    /// Removes the blocks at `height` and above from the current branch.
    fn truncate_branch(&mut self, height: Height) {
        while self.blocks.back().is_some_and(|(there, _)| *there >= height) {
            self.blocks.pop_back();
        }
    }

    fn record_fault(&mut self, number: Option<u64>, height: Height, expected: String, found: String) {
        if self.faults.len() < self.limit {
            self.faults.push(AuditFault {
                kind: "chain",
                stream: Some(self.stream),
                sequence_number: number,
                subject: format!("block {height}"),
                expected,
                found,
            });
        }
    }

    /// Returns all faults, adding one if the source's checkpoint is not at the last block.
    fn finish(mut self, trace: &SnapshotSourceRows) -> Vec<AuditFault> {
        let tip = trace.tip.as_ref().and_then(|(height, hash)| Some((*height, Hash::from_slice(hash)?)));
        let last = self.blocks.back().copied();
        if let Some((height, hash)) = tip
            && self.faults.len() < self.limit
            && last != tip
        {
            let found = last.map_or("no block".to_owned(), |(height, hash)| format!("block {height} {hash}"));
            self.record_fault(None, height, format!("{hash} as the last block"), found);
        }
        self.faults
    }
}

#[cfg(test)]
mod tests {
    use bowline_types::{StoreId, TenantId};
    use bowline_ves::SecretKey;

    use super::*;
    use crate::model::test_header;

    fn new_audit_pass() -> ChainAuditPass {
        ChainAuditPass::new("test", StreamId::new(TenantId::NIL, StoreId::random()), AgentId::random(), 100)
    }

    fn signed_header(height: Height, previous: Hash) -> SignedHeader {
        SignedHeader::sign(
            crate::model::Header { previous, ..test_header(height) },
            &SecretKey::from_seed([2; 32]),
        )
    }

    /// Audits the headers in order, and returns the subject (`block N`) of each fault.
    fn fault_subjects(headers: &[&SignedHeader]) -> Vec<String> {
        let mut pass = new_audit_pass();
        for (index, header) in headers.iter().enumerate() {
            pass.verify_header(index as u64 + 1, header);
        }
        pass.faults.into_iter().map(|fault| fault.subject).collect()
    }

    #[test]
    fn each_block_must_link_to_parent_across_rollbacks() {
        let first = signed_header(1, Hash::ZERO);
        let second = signed_header(2, first.header.hash());
        let third = signed_header(3, second.header.hash());
        assert!(fault_subjects(&[&first, &second, &third]).is_empty());
        // The chain rolled back to block 1 and has a different block 2.
        let other = SignedHeader::sign(
            crate::model::Header { epoch: 9, ..second.header.clone() },
            &SecretKey::from_seed([2; 32]),
        );
        assert!(fault_subjects(&[&first, &second, &third, &other]).is_empty());
        assert_eq!(fault_subjects(&[&first, &third]), ["block 3"]);
        assert_eq!(fault_subjects(&[&first, &second, &other, &third]), ["block 3"]);
    }

    #[test]
    fn checkpoint_must_match_last_block_after_rollback() {
        let first = signed_header(1, Hash::ZERO);
        let second = signed_header(2, first.header.hash());
        let ended = |left: &[Height], at: &SignedHeader| {
            let mut pass = new_audit_pass();
            [&first, &second].into_iter().for_each(|header| pass.verify_header(1, header));
            left.iter().for_each(|height| pass.truncate_branch(*height));
            let tip = (at.header.height, at.header.hash().as_bytes().to_vec());
            let source = "accumen/test".to_owned();
            let stream = Some((pass.stream, 2));
            pass.finish(&SnapshotSourceRows { source, stream, tip: Some(tip), blocks: Vec::new() }).len()
        };
        assert_eq!((ended(&[], &second), ended(&[2], &first)), (0, 0));
        assert_eq!((ended(&[], &first), ended(&[2], &second)), (1, 1));
    }

    #[test]
    fn header_from_another_chain_is_reported() {
        let other = crate::model::Header { chain: "other".parse().unwrap(), ..test_header(1) };
        assert_eq!(
            fault_subjects(&[&SignedHeader::sign(other, &SecretKey::from_seed([2; 32]))]),
            ["block 1"]
        );
    }

    #[test]
    fn modified_header_fails_the_signature_check() {
        let mut changed = signed_header(1, Hash::ZERO);
        changed.header.gas_used += 1;
        assert_eq!(fault_subjects(&[&changed]), ["block 1"]);
    }
}
