//! The gas of this call.

use crate::host;

/// What is left.
pub fn remaining() -> u64 {
    host::gas_remaining()
}

/// Uses gas up, for instance to make a call cost the same whatever it does.
pub fn consume(gas: u64) {
    host::consume_gas(gas);
}
