//! A row of the outbox: one transaction for the network, with an id that is the same on every node.
//!
//! The id names a block and an item in it, so reading a block twice yields the same rows. A row keeps its
//! last signature, so that the submitter can look up that transaction before it signs another. This file only
//! defines the data.

use std::fmt;
use std::str::FromStr;

use bowline_accumulate::{AccountUrl, Draft, KeySignature};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::model::Height;

/// A row's id. Ids sort in the order in which an account's rows are executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RowId {
    /// The block; 0 for the bridge's own upkeep.
    pub height: Height,
    /// The row's purpose within the block.
    pub item: Item,
}

/// The purpose of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Item {
    /// Creates a data account of the bridge: 0 that of the anchors, 1 that of metadata.
    Account(u32),
    /// Voids a former sequencer's unexecuted signatures; the number is a timestamp.
    Takeover(u64),
    /// Buys credits; the number is a timestamp.
    Credits(u64),
    /// An operation of a contract.
    Operation {
        /// The transaction's position in the block.
        transaction: u32,
        /// The operation's position in the transaction.
        operation: u32,
    },
    /// Metadata of the block's transactions from this position on.
    Metadata(u32),
    /// The block's header.
    Anchor,
}

/// A row's key in the outbox's file: height, kind and number. Keys sort as ids do.
pub(super) type RowKey = (u64, u8, u64);

/// A text that names no row.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a bridge write ID such as 12/operation/3/0, 12/metadata/0 or 12/anchor")]
pub struct ParseRowError(String);

/// A transaction that waits for the network.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Row {
    /// The unsigned transaction.
    pub(super) draft: Draft,
    /// The last signature, which may have been submitted.
    pub(super) signature: Option<KeySignature>,
    /// The number of retryable refusals and confirmation timeouts.
    pub(super) refusals: u32,
    /// The number of attempts that failed for an outage, an outdated signature or missing credits.
    pub(super) outages: u32,
    /// When the next attempt is due, in milliseconds since 1970.
    pub(super) due_ms: i64,
    /// The error of the last attempt; empty before the first one.
    pub(super) problem: String,
    /// The day whose budget covers the fee, so that replacing a void signature is not counted again.
    #[serde(default)]
    pub(super) charged_day: Option<i64>,
    /// The number of operations with this content in the row's transaction; none in rows of earlier releases.
    #[serde(default)]
    pub(super) copies: Option<usize>,
    /// Whether the row became a dead letter because an abandoned branch sent something else in its place.
    #[serde(default)]
    pub(super) is_conflict: bool,
}

/// How a row ended.
#[derive(Debug)]
pub(super) enum Outcome {
    /// The network executed the transaction with this ID.
    Executed(String),
    Dead(Box<Row>),
}

impl Row {
    pub(super) fn new(draft: Draft) -> Self {
        Self {
            draft,
            signature: None,
            refusals: 0,
            outages: 0,
            due_ms: 0,
            problem: String::new(),
            charged_day: None,
            copies: None,
            is_conflict: false,
        }
    }

    /// This dead letter as a row that is due now.
    pub(super) fn retried(self) -> Self {
        Self { refusals: 0, outages: 0, due_ms: 0, ..self }
    }

    /// The account that changes.
    pub(super) fn account(&self) -> &AccountUrl {
        &self.draft.principal
    }
}

impl Item {
    /// Whether the account's later rows wait for this one. Anchors and metadata name their block, so their
    /// order does not matter.
    pub(super) fn is_ordered(self) -> bool {
        !matches!(self, Self::Metadata(_) | Self::Anchor)
    }

    /// Rows of a lower number go first.
    pub(super) fn priority(self) -> u8 {
        match self {
            Self::Account(_) | Self::Takeover(_) | Self::Credits(_) => 0,
            Self::Anchor => 1,
            Self::Operation { .. } => 2,
            Self::Metadata(_) => 3,
        }
    }

    /// Whether the row comes from a block, so that another sequencer may have sent it under the same id.
    pub(super) fn is_of_block(self) -> bool {
        matches!(self, Self::Operation { .. } | Self::Metadata(_) | Self::Anchor)
    }
}

impl RowId {
    pub(super) fn key(self) -> RowKey {
        let (kind, number) = match self.item {
            Item::Account(number) => (0, number.into()),
            Item::Takeover(number) => (1, number),
            Item::Credits(number) => (2, number),
            Item::Operation { transaction, operation } => {
                (3, (u64::from(transaction) << 32) | u64::from(operation))
            }
            Item::Metadata(first) => (4, first.into()),
            Item::Anchor => (5, 0),
        };
        (self.height, kind, number)
    }

    /// The name of a key that [`Self::key`] made.
    pub(super) fn of_key((height, kind, number): RowKey) -> Option<Self> {
        let low = u32::try_from(number & u64::from(u32::MAX)).ok()?;
        let high = u32::try_from(number >> 32).ok()?;
        let item = match kind {
            0 => Item::Account(low),
            1 => Item::Takeover(number),
            2 => Item::Credits(number),
            3 => Item::Operation { transaction: high, operation: low },
            4 => Item::Metadata(low),
            5 => Item::Anchor,
            _ => return None,
        };
        Some(Self { height, item })
    }
}

impl fmt::Display for RowId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/", self.height)?;
        match self.item {
            Item::Account(number) => write!(f, "account/{number}"),
            Item::Takeover(number) => write!(f, "takeover/{number}"),
            Item::Credits(number) => write!(f, "credits/{number}"),
            Item::Operation { transaction, operation } => write!(f, "operation/{transaction}/{operation}"),
            Item::Metadata(first) => write!(f, "metadata/{first}"),
            Item::Anchor => f.write_str("anchor"),
        }
    }
}

impl FromStr for RowId {
    type Err = ParseRowError;

    fn from_str(text: &str) -> Result<Self, ParseRowError> {
        let parts: Vec<&str> = text.split('/').collect();
        let item = match parts.get(1..) {
            Some(["account", account]) => number(account).map(Item::Account),
            Some(["takeover", time]) => number(time).map(Item::Takeover),
            Some(["credits", time]) => number(time).map(Item::Credits),
            Some(["operation", transaction, operation]) => number(transaction)
                .zip(number(operation))
                .map(|(transaction, operation)| Item::Operation { transaction, operation }),
            Some(["metadata", first]) => number(first).map(Item::Metadata),
            Some(["anchor"]) => Some(Item::Anchor),
            _ => None,
        };
        let height = parts.first().and_then(|height| number(height));
        let id = height.zip(item).map(|(height, item)| Self { height, item });
        id.ok_or_else(|| ParseRowError(text.chars().take(64).collect()))
    }
}

fn number<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

impl Serialize for RowId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for RowId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = std::borrow::Cow::<'de, str>::deserialize(deserializer)?;
        text.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_survive_text_and_key_and_sort_alike() {
        let items = [
            Item::Account(1),
            Item::Takeover(u64::MAX),
            Item::Credits(1_700_000_000_000),
            Item::Operation { transaction: 0, operation: 7 },
            Item::Operation { transaction: 1, operation: 0 },
            Item::Metadata(3),
            Item::Anchor,
        ];
        let ids: Vec<RowId> =
            [0, 12].into_iter().flat_map(|height| items.map(|item| RowId { height, item })).collect();
        for id in &ids {
            assert_eq!(id.to_string().parse(), Ok(*id));
            assert_eq!(RowId::of_key(id.key()), Some(*id));
        }
        assert!(ids.is_sorted() && ids.iter().map(|id| id.key()).is_sorted());
        for text in ["", "12", "12/anchor/1", "x/anchor", "12/operation/1", "12/metadata/4294967296"] {
            assert!(text.parse::<RowId>().is_err(), "{text}");
        }
    }
}
