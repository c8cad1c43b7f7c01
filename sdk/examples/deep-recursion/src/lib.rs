//! A hostile contract whose function calls itself. A limit that is the same on every machine must stop it, not a native stack.
//!
//! With a `depth` the calls end there and the answer is how deep they were; so a test finds the limit.
#![no_std]

use accumen::{export, gas};

export! {
    /// Without a depth it goes on for ever.
    fn run(depth: Option<u64>) -> u64 {
        descend(depth.unwrap_or(u64::MAX))
    }
}

/// The host is asked after the call, so no compiler makes a loop of it.
#[inline(never)]
fn descend(depth: u64) -> u64 {
    if depth == 0 {
        return 0;
    }
    let below = descend(depth - 1);
    gas::remaining();
    below + 1
}
