//! Calls of other contracts.
//!
//! A call that fails takes back its own writes and nothing of its caller's. While this contract waits it can't be called, unless it
//! says [`reentrant!`](crate::reentrant!).

use core::fmt;

use crate::host;
use crate::json::{self, FromJson, JsonError, ToJson};
use crate::party::Party;

/// Why there is no answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallError {
    /// There is no such contract, or its call failed.
    Failed,
    /// The answer has another type.
    Answer(JsonError),
}

impl fmt::Display for CallError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed => f.write_str("the call failed"),
            Self::Answer(error) => write!(f, "the answer: {}", error),
        }
    }
}

/// Calls a contract's function with this input, usually an [`object!`](crate::object!), and with all gas that is left.
pub fn call<T: FromJson>(contract: &Party, entry: &str, input: &dyn ToJson) -> Result<T, CallError> {
    call_with_gas(contract, entry, input, u64::MAX >> 1)
}

/// The same with at most this much gas, so that a contract that can't be trusted leaves the rest.
pub fn call_with_gas<T: FromJson>(
    contract: &Party,
    entry: &str,
    input: &dyn ToJson,
    gas: u64,
) -> Result<T, CallError> {
    let answer =
        host::call_contract(contract.as_str(), entry, json::write(input), gas).ok_or(CallError::Failed)?;
    json::read(answer).map_err(CallError::Answer)
}
