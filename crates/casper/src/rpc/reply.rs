//! The answer of a method: its result, and whether the result can change.
//!
//! Blocks are final on Casper, so an answer for a block hash, a height or a state root never changes. An
//! answer about the head or about an absence may.

use std::time::Duration;

use casper_types::bytesrepr::ToBytes;
use casper_types::{BlockIdentifier, GlobalStateIdentifier, Timestamp};

use super::refusal::{Code, Refusal};

/// A block's age from which on no further signatures are expected.
const SIGNED_AFTER: Duration = Duration::from_secs(600);

pub(super) type Answered<R> = Result<Reply<R>, Refusal>;

/// A method's result.
#[derive(Debug)]
pub(super) struct Reply<R> {
    pub(super) result: R,
    /// Whether the same question has the same answer for ever.
    pub(super) is_settled: bool,
}

impl<R> Reply<R> {
    /// An answer that holds now.
    pub(super) const fn now(result: R) -> Self {
        Self { result, is_settled: false }
    }

    /// An answer about a block of that time; it is settled if the block was named, and is old.
    pub(super) fn of_block(result: R, id: Option<BlockIdentifier>, timestamp: Timestamp) -> Self {
        let age = Timestamp::now().saturating_diff(timestamp);
        Self { result, is_settled: id.is_some() && Duration::from(age) > SIGNED_AFTER }
    }

    /// An answer about the state at a root or block; it is settled if one was named.
    pub(super) const fn of_state(result: R, at: Option<GlobalStateIdentifier>) -> Self {
        Self { result, is_settled: at.is_some() }
    }
}

/// A list of state proofs as the interface has it: the hex digits of its bytes.
pub(super) fn proof(proofs: &impl ToBytes) -> Result<String, Refusal> {
    let bytes = proofs.to_bytes().map_err(|error| Refusal::new(Code::Internal, error.to_string()))?;
    Ok(hex::encode(bytes))
}
