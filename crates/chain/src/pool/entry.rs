//! One waiting transaction, with the fields that the pool decides by and its keys in the pool's orders.
//!
//! An entry never changes but for its mark of being on the disk. This file refuses to know other transactions.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bowline_types::{Timestamp, json_tree_bytes};

use crate::execution::cost_max;
use crate::model::{Account, Action, Height, SignedTransaction, TxId};

/// Bytes of memory that an entry takes beside its transaction: its own fields and its rows in six indexes.
const ENTRY_BYTES: u64 = 1_024;

/// A transaction is in memory as its bytes and as its fields, which hold the same once more.
const COPIES: u64 = 2;

/// One transaction in the pool.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) transaction: Arc<SignedTransaction>,
    pub(super) id: TxId,
    pub(super) sender: Account,
    /// The sender's nonce. An unsigned transaction has none, so its arrival number stands here.
    pub(super) nonce: u64,
    /// False for unsigned transactions, which wait for no nonce.
    pub(super) ordered: bool,
    /// Fee tokens a unit of gas.
    pub(super) price: u64,
    /// The most that it takes from its sender.
    pub(super) cost: u128,
    /// The last height of a block that may have it; 0 is any.
    pub(super) valid_until: Height,
    /// Bytes of its encoding.
    pub(super) encoded_bytes: u64,
    /// Bytes of memory that it takes, about.
    pub(super) memory_bytes: u64,
    /// The number of its arrival: lower is older, also across restarts.
    pub(super) sequence: u64,
    pub(super) received_at: Timestamp,
    durable: AtomicBool,
}

impl Entry {
    pub(super) fn new(transaction: SignedTransaction, sequence: u64, received_at: Timestamp) -> Self {
        let body = transaction.transaction();
        let encoded_bytes = transaction.encode().len() as u64;
        let mut memory_bytes = ENTRY_BYTES + COPIES * encoded_bytes;
        if let Action::Original { args, .. } = &body.action {
            memory_bytes += json_tree_bytes(args.to_string().as_bytes()) as u64;
        }
        let ordered = !transaction.is_unsigned();
        Self {
            id: transaction.id(),
            sender: body.sender,
            nonce: if ordered { body.nonce } else { sequence },
            ordered,
            price: body.gas_price,
            cost: cost_max(body),
            valid_until: body.valid_until,
            encoded_bytes,
            memory_bytes,
            sequence,
            received_at,
            durable: AtomicBool::new(false),
            transaction: Arc::new(transaction),
        }
    }

    /// This entry with the number of its arrival.
    pub(super) fn arrived(self, sequence: u64) -> Self {
        Self { nonce: if self.ordered { self.nonce } else { sequence }, sequence, ..self }
    }

    /// Whether a kill of the process leaves it in the pool. Before that, no block takes it.
    pub(super) fn is_durable(&self) -> bool {
        self.durable.load(Ordering::Acquire)
    }

    pub(super) fn set_durable(&self) {
        self.durable.store(true, Ordering::Release);
    }

    pub(super) fn priority(&self) -> Priority {
        Priority { price: self.price, age: Reverse(self.sequence), sender: self.sender, nonce: self.nonce }
    }
}

/// The order in which blocks take transactions, highest first: by price, then the older one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Priority {
    pub(super) price: u64,
    pub(super) age: Reverse<u64>,
    pub(super) sender: Account,
    pub(super) nonce: u64,
}

/// The eviction order of the senders' last transactions in a full pool, lowest first.
///
/// A sender's last transaction is worth no more than the cheapest one before it, since a block takes those first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Worth {
    /// Whether nonces without a gap and the sender's balance let a block reach it.
    pub(super) reachable: bool,
    pub(super) price: u64,
    pub(super) age: Reverse<u64>,
    pub(super) sender: Account,
}

impl Worth {
    /// Whether it is worth more than another one; age alone is no reason to displace anything.
    pub(super) fn exceeds(&self, other: &Self) -> bool {
        (self.reachable, self.price) > (other.reachable, other.price)
    }
}
