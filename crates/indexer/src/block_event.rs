//! What happens in a block beside logs: calls, transfers, intervals and reads, each with all that its event needs.
//!
//! Such an event is retracted, found late and told from others like a log's. This file says what the kinds are called and where
//! they stand in their block; the files of the kinds say what their events have.

use std::sync::Arc;

use bowline_evm::{Block, FullBlock};
use bowline_store::StoredEvent;
use bowline_types::EvmHash;
use serde_json::{Map, Value};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

/// Places below are those of logs. From here on each transaction has two: for the call, and for the transfer.
const TRANSACTION_PLACES: u64 = 1 << 19;
/// Places of intervals and then of reads, which tell of the block as it is at its end.
const INTERVAL_PLACES: u64 = (1 << 20) - 1_024;
const READ_PLACES: u64 = INTERVAL_PLACES + 512;

/// What an event is that is no log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// A transaction that was sent to a contract.
    Call,
    /// A transaction that moved the chain's own currency.
    Transfer,
    /// A block whose number is a multiple of one in the settings.
    Interval,
    /// What a contract's function returned.
    Read,
}

impl Kind {
    pub(crate) const ALL: [Self; 4] = [Self::Call, Self::Transfer, Self::Interval, Self::Read];

    /// The type of its events, which never changes.
    pub(crate) const fn event_type(self) -> &'static str {
        match self {
            Self::Call => "ContractCall",
            Self::Transfer => "NativeTransfer",
            Self::Interval => "BlockInterval",
            Self::Read => "ContractRead",
        }
    }

    /// The type of the entity that its events are about.
    pub(crate) const fn entity_type(self) -> &'static str {
        match self {
            Self::Call => "contract",
            Self::Transfer => "account",
            Self::Interval => "interval",
            Self::Read => "read",
        }
    }

    /// The place in its block that only this event has: by the index of its transaction, interval or read.
    pub(crate) const fn place(self, index: u64) -> u64 {
        match self {
            Self::Call => TRANSACTION_PLACES + 2 * index,
            Self::Transfer => TRANSACTION_PLACES + 2 * index + 1,
            Self::Interval => INTERVAL_PLACES + index,
            Self::Read => READ_PLACES + index,
        }
    }

    /// The kind of an event on the line; none of a log, whose contract may call its events as it likes.
    pub(crate) fn of(event: &StoredEvent) -> Option<Self> {
        let envelope = &event.envelope;
        let kind = Self::ALL.into_iter().find(|kind| kind.event_type() == envelope.event_type)?;
        (!envelope.payload.text().contains("\"log_index\":")).then_some(kind)
    }

    /// A UUID of version 8 that stands for what happened: the first bits of a SHA-256 over the kind, the chain and what tells it
    /// from others of its kind. No log has the same, since the text that is hashed there begins with a zero.
    pub(crate) fn occurrence(self, chain_id: u64, parts: &[&[u8]]) -> Uuid {
        let mut hash = Sha256::new().chain_update(self.event_type()).chain_update(chain_id.to_be_bytes());
        for part in parts {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        uuid_of(&hash.finalize().into())
    }
}

/// A UUID of version 8 of a hash's first bits.
pub(crate) fn uuid_of(digest: &[u8; 32]) -> Uuid {
    uuid::Builder::from_custom_bytes(std::array::from_fn(|index| digest[index])).into_uuid()
}

/// A block, as events name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BlockRef {
    pub(crate) number: u64,
    pub(crate) hash: EvmHash,
    /// When it was made, as the chain tells it.
    pub(crate) timestamp: u64,
}

impl From<&Block> for BlockRef {
    fn from(block: &Block) -> Self {
        Self { number: block.number(), hash: block.hash(), timestamp: block.timestamp() }
    }
}

impl From<&FullBlock> for BlockRef {
    fn from(block: &FullBlock) -> Self {
        Self { number: block.number(), hash: block.hash(), timestamp: block.timestamp() }
    }
}

/// An event of a block that is no log.
#[derive(Debug, Clone)]
pub(crate) struct BlockEvent {
    pub(crate) kind: Kind,
    pub(crate) block: BlockRef,
    pub(crate) place: u64,
    pub(crate) occurrence: Uuid,
    /// The name that the settings give it.
    pub(crate) registry: Arc<str>,
    pub(crate) entity_id: String,
    /// The fields that not every event has.
    pub(crate) values: Map<String, Value>,
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_two_events_of_a_block_have_one_place() {
        let of = |kind: Kind, count: u64| (0..count).map(move |index| kind.place(index));
        let places: BTreeSet<u64> = of(Kind::Call, 200_000)
            .chain(of(Kind::Transfer, 200_000))
            .chain(of(Kind::Interval, 64))
            .chain(of(Kind::Read, 64))
            .collect();
        assert_eq!(places.len(), 400_128);
        assert!(places.first() == Some(&(1 << 19)) && places.last() < Some(&(1 << 20)));
    }

    #[test]
    fn occurrences_of_kinds_chains_and_parts_differ() {
        let all = [
            Kind::Call.occurrence(1, &[b"ab"]),
            Kind::Transfer.occurrence(1, &[b"ab"]),
            Kind::Call.occurrence(2, &[b"ab"]),
            Kind::Call.occurrence(1, &[b"a", b"b"]),
            Kind::Call.occurrence(1, &[]),
        ];
        assert_eq!(all.iter().collect::<BTreeSet<_>>().len(), all.len());
        assert!(all.iter().all(|occurrence| occurrence.get_version_num() == 8));
    }
}
