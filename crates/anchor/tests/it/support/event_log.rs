//! Builds a stream's commitments as the event log would, using synthetic leaves instead of events.

use alloy_primitives::B256;
use bowline_anchor::abi::BowlineAnchor::{self, commitBatchCall, commitCall, correctCall};
use bowline_types::{BatchId, StoreId, StreamId, TenantId, Timestamp};
use bowline_ves::{Commitment, Hash, Tree, stream_hash};

/// The current head of a synthetic stream.
#[derive(Debug, Clone)]
pub(crate) struct SyntheticStream {
    stream: StreamId,
    /// The next sequence number. It wraps to 0 after the maximum.
    pub(crate) next: u64,
    pub(crate) state_root: Hash,
}

impl SyntheticStream {
    /// A stream whose first commitment begins at `start`.
    pub(crate) fn starting_at(start: u64) -> SyntheticStream {
        let stream = StreamId::new(TenantId::random(), StoreId::random());
        SyntheticStream { stream, next: start, state_root: Hash::ZERO }
    }

    /// Returns the stream's on-chain ID.
    pub(crate) fn id(&self) -> B256 {
        to_b256(stream_hash(self.stream))
    }

    /// Commits the next `count` events.
    pub(crate) fn commit(&mut self, count: u32) -> Commitment {
        let sealed = self.seal(self.next, count);
        self.next = sealed.sequence_end.wrapping_add(1);
        sealed
    }

    /// Corrects a range.
    pub(crate) fn correct(&mut self, start: u64, count: u32) -> Commitment {
        self.seal(start, count).correcting(BatchId::random())
    }

    fn seal(&mut self, start: u64, count: u32) -> Commitment {
        let end = start + (u64::from(count) - 1);
        let leaf = |number: u64| {
            let mut bytes = *self.state_root.as_bytes();
            bytes[..8].copy_from_slice(&number.to_be_bytes());
            Hash::new(bytes)
        };
        let tree = Tree::new((start..=end).map(leaf).collect());
        let prev = self.state_root;
        let now = Timestamp::from_micros(0);
        let sealed = Commitment::seal(BatchId::random(), self.stream, &tree, start, end, prev, now).unwrap();
        self.state_root = sealed.new_state_root;
        sealed
    }
}

pub(crate) fn to_b256(hash: Hash) -> B256 {
    B256::new(*hash.as_bytes())
}

/// Converts a commitment or correction to the contract's representation.
pub(crate) fn to_abi_commitment(commitment: &Commitment) -> BowlineAnchor::Commitment {
    BowlineAnchor::Commitment {
        streamId: to_b256(stream_hash(commitment.stream)),
        start: commitment.sequence_start,
        end: commitment.sequence_end,
        count: commitment.leaf_count,
        correction: commitment.corrects.is_some(),
        root: to_b256(commitment.merkle_root),
        prevStateRoot: to_b256(commitment.prev_state_root),
        newStateRoot: to_b256(commitment.new_state_root),
    }
}

/// Builds the call for one commitment.
pub(crate) fn commit(commitment: &Commitment) -> commitCall {
    let BowlineAnchor::Commitment { streamId, start, end, count, root, prevStateRoot, newStateRoot, .. } =
        to_abi_commitment(commitment);
    commitCall { streamId, start, end, count, root, prevStateRoot, newStateRoot }
}

/// Builds the call for one correction.
pub(crate) fn correct(commitment: &Commitment) -> correctCall {
    let commitCall { streamId, start, end, count, root, prevStateRoot, newStateRoot } = commit(commitment);
    correctCall { streamId, start, end, count, root, prevStateRoot, newStateRoot }
}

/// Builds the call for a batch of commitments.
pub(crate) fn batch<'a>(commitments: impl IntoIterator<Item = &'a Commitment>) -> commitBatchCall {
    commitBatchCall { commitments: commitments.into_iter().map(to_abi_commitment).collect() }
}
