//! The contract ABI: one table of host functions, with their types.
//!
//! They may be imported from `accumen`, and from the two other names that contracts of the original use. Texts and
//! bytes cross as a pointer and a length. Conventions that all of them follow:
//!
//! - A function that fills a buffer (`pointer`, `length`) answers the number of bytes. If the buffer is too small it
//!   writes nothing and answers the number that suffices, negative and at least 2. -1 is "absent".
//! - A pointer outside of the memory, a text that is not UTF-8, a length beyond its limit and a write during a query
//!   are traps.
//! - `accuwasm_tx_sender` and `caller` give text: 64 hex digits of an account, or the address of a contract.
//! - `accuwasm_iterator_next` takes two places of a little-endian u32 with the buffers' lengths, and puts the entry's
//!   there. It answers 1 for an entry, 0 at the end, and -1 if a buffer is too small; the entry then stays the next one.
//! - `call_contract` answers the number of returned bytes, or -1 if the call failed. If the buffer is too small the
//!   call is taken back too, so that it can be made again with a larger one. Its gas is at most what the caller has left.
//!
//! Optional marker exports, without parameters and never called: [`PAYABLE`] accepts tokens with a call,
//! [`REENTRANT`] allows re-entry. A call of an unknown name goes to [`MAIN`], and `entry` returns that name.
//! No function can differ between nodes: no network, no randomness, no clock but the block's.

use bowline_wasm::{Abi, Schedule, host_functions};

/// The export of a contract that takes tokens with a call.
pub const PAYABLE: &str = "accumen_payable";

/// The export of a contract that may be entered again while it waits for another one.
pub const REENTRANT: &str = "accumen_reentrant";

/// The export that gets calls of names that the contract does not export.
pub const MAIN: &str = "main";

/// The prefix of exports that the chain reserves. They can't be called.
pub(super) const RESERVED_PREFIX: &str = "accumen_";

host_functions! {
    /// Key, buffer: the value of a key.
    Get = "accuwasm_get" (I32, I32, I32, I32) -> I32;
    /// Key, value.
    Set = "accuwasm_set" (I32, I32, I32, I32);
    /// Key.
    Delete = "accuwasm_delete" (I32, I32);
    /// Prefix: an iterator over the keys that begin with it, in their order.
    IteratorNew = "accuwasm_iterator_new" (I32, I32) -> I32;
    /// Iterator, key's buffer, place of its length, value's buffer, place of its length.
    IteratorNext = "accuwasm_iterator_next" (I32, I32, I32, I32, I32) -> I32;
    /// Iterator.
    IteratorClose = "accuwasm_iterator_close" (I32);
    /// Level (1 debug to 4 error), text: a line in the node's log.
    Log = "accuwasm_log" (I32, I32, I32);
    /// Buffer: the transaction's id, 64 hex digits.
    TransactionId = "accuwasm_tx_get_id" (I32, I32) -> I32;
    /// Buffer: the account that signed the transaction.
    Sender = "accuwasm_tx_sender" (I32, I32) -> I32;
    /// Buffer: the input of this call.
    Input = "accuwasm_tx_data" (I32, I32) -> I32;
    /// The gas that this call has left.
    GasRemaining = "accuwasm_gas_remaining" () -> I64;
    /// Gas: uses it up.
    GasConsume = "accuwasm_gas_consume" (I64);
    /// The block's number.
    BlockHeight = "accuwasm_block_height" () -> I64;
    /// The block's time in nanoseconds since 1970.
    BlockTimestamp = "accuwasm_block_timestamp" () -> I64;
    /// Text: ends the call as a failure.
    Abort = "accuwasm_abort" (I32, I32);
    /// Type, data.
    EmitEvent = "emit_event" (I32, I32, I32, I32);
    /// Data account, entry: an operation for the bridge, as the two after it.
    WriteData = "l0_write_data" (I32, I32, I32, I32);
    /// Paying token account, receiving one, amount.
    SendTokens = "l0_send_tokens" (I32, I32, I32, I32, I64);
    /// Account, key book that gets authority.
    UpdateAuth = "l0_update_auth" (I32, I32, I32, I32);
    /// Gas: its price in credits of the outside ledger, 150 for 1,000, rounded up, at least 1.
    CreditsQuote = "credits_quote" (I64) -> I64;
    /// Data: what this call returns. The last one counts.
    ReturnData = "return_data" (I32, I32);
    /// Buffer: the account or the contract that makes this call.
    Caller = "caller" (I32, I32) -> I32;
    /// Buffer: the address of this contract.
    Address = "contract_address" (I32, I32) -> I32;
    /// Buffer: the name of the function that was called.
    Entry = "entry" (I32, I32) -> I32;
    /// What kind of call this is: 0 a transaction's or another contract's, 1 the first one at deployment, 2 a
    /// migration, 3 a query.
    CallKind = "call_kind" () -> I32;
    /// Tokens that came with this call.
    CallValue = "call_value" () -> I64;
    /// Tokens that this contract has.
    Balance = "balance" () -> I64;
    /// Receiver (64 hex digits, or a contract), amount: pays from this contract's tokens; 1 done, 0 too few.
    Transfer = "transfer" (I32, I32, I64) -> I32;
    /// Data, place for 32 bytes.
    Sha256 = "sha256" (I32, I32, I32);
    /// Key (32 bytes), message, signature (64 bytes): 1 if the signature is valid by the strict rules, else 0.
    VerifyEd25519 = "ed25519_verify" (I32, I32, I32, I32) -> I32;
    /// Contract, entry, input, gas, buffer: calls another contract.
    CallContract = "call_contract" (I32, I32, I32, I32, I32, I32, I64, I32, I32) -> I32;
    /// AssemblyScript's message, file, line and column: ends the call as a failure. Since rules version 2.
    EnvAbort = "abort" (I32, I32, I32, I32);
}

const MODULES: &[&str] = &["accumen", "accuwasm_host", "env"];

/// The functions of rules version 1, for an engine's settings.
pub static ABI: Abi = Abi { modules: MODULES, functions: FUNCTIONS.split_at(Function::EnvAbort as usize).0 };

static ABI_WITH_ENV_ABORT: Abi = Abi { modules: MODULES, functions: FUNCTIONS };

/// The host functions of a rules version.
pub fn abi_of(schedule: &Schedule) -> &'static Abi {
    if schedule.rules().env_abort { &ABI_WITH_ENV_ABORT } else { &ABI }
}

/// The function at a position of the table.
pub(super) fn function(position: usize) -> Option<Function> {
    ALL.get(position).copied()
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn a_position_leads_to_its_own_function() {
        let names: HashSet<&str> = FUNCTIONS.iter().map(|function| function.name).collect();
        assert_eq!((names.len(), ALL.len()), (FUNCTIONS.len(), FUNCTIONS.len()));
        let position = |name| FUNCTIONS.iter().position(|function| function.name == name).unwrap();
        assert_eq!(function(position("accuwasm_get")), Some(Function::Get));
        assert_eq!(function(position("call_contract")), Some(Function::CallContract));
        assert_eq!(function(ALL.len()), None);
        assert!(FUNCTIONS.len() <= 32, "a module may import all of them");
    }
}
