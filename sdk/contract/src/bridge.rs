//! Operations on the outside ledger, which the chain's bridge carries out after the block.
//!
//! A contract may do only what its binding allows: the accounts, sizes and amounts that an owner of these accounts has signed for. The
//! call ends as a failure at anything else. Whether the outside ledger accepted an operation is not known here.

use crate::host;

/// Appends an entry to a data account.
pub fn write_data(account: &str, data: &[u8]) {
    host::write_data(account, data);
}

/// Sends tokens from one account to another, in the smallest unit.
pub fn send_tokens(from: &str, to: &str, amount: u64) {
    host::send_tokens(from, to, amount);
}

/// Gives a key book authority over an account.
pub fn update_authority(account: &str, book: &str) {
    host::update_authority(account, book);
}

/// The price of this much gas in credits of the outside ledger.
pub fn quote_credits(gas: u64) -> u64 {
    host::quote_credits(gas)
}
