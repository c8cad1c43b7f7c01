//! The chain's own token, in which fees are paid. A contract has a balance like an account.
//!
//! Calls may bring tokens along only to a contract that says [`payable!`](crate::payable!).

use crate::host;
use crate::party::Party;

/// The tokens that came with this call. They are in the balance already.
pub fn received() -> u64 {
    host::received()
}

/// The tokens that this contract has.
pub fn balance() -> u64 {
    host::balance()
}

/// Pays from this contract's tokens. False if it has too few.
#[must_use]
pub fn send(to: &Party, amount: u64) -> bool {
    host::transfer(to.as_str(), amount)
}
