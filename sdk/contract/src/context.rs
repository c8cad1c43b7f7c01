//! Who calls, what, and in which block. Every node gives the same answers.
//!
//! There is no other clock than the block's, and nothing random.

use crate::host;
use crate::party::Party;

/// Who makes this call: the account of the transaction, or the contract that called this one. Rights belong to it.
pub fn caller() -> Party {
    Party::trusted(text(host::caller()))
}

/// The account that signed the transaction, also if other contracts lie between. Never let it decide about rights: any contract that
/// this account calls could use them.
pub fn sender() -> Party {
    Party::trusted(text(host::sender()))
}

/// This contract.
pub fn contract() -> Party {
    Party::trusted(text(host::contract_address()))
}

/// The name of the function that was called, for a contract that has one function `main` for all of them.
pub fn entry() -> &'static str {
    text(host::entry())
}

/// The transaction's id: 64 hex digits.
pub fn transaction_id() -> &'static str {
    text(host::transaction_id())
}

/// The number of the block.
pub fn height() -> u64 {
    host::block_height()
}

/// The time of the block in nanoseconds since 1970.
pub fn time_ns() -> i64 {
    host::block_time_ns()
}

/// Why a function is called.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallKind {
    /// By a transaction or another contract.
    Plain,
    /// By the transaction that deploys the contract.
    Deployment,
    /// By the transaction that brings a new version, to change what the old one has stored.
    Migration,
    /// By a reader: writes are refused, and nothing stays.
    Query,
}

/// What kind of call this is.
pub fn call_kind() -> CallKind {
    match host::call_kind() {
        1 => CallKind::Deployment,
        2 => CallKind::Migration,
        3 => CallKind::Query,
        _ => CallKind::Plain,
    }
}

/// The chain gives names in ASCII only.
fn text(bytes: &'static [u8]) -> &'static str {
    core::str::from_utf8(bytes).unwrap_or_default()
}
