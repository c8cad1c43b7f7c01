//! Helpers for putting commitments on a test's private chain.

mod chain;
mod event_log;

pub(crate) use bowline_test_servers::{Anvil, AnvilRpcError, KEYS, parse_quantity, poll_until_some};
pub(crate) use chain::{AnchorContractFixture, BOWLINE_ARTIFACT, ORIGINAL_ARTIFACT};
pub(crate) use event_log::{SyntheticStream, batch, commit, correct, to_abi_commitment, to_b256};
