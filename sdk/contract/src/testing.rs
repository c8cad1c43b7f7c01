//! A mock host, so that `cargo test` runs a contract as native code.
//!
//! As on the chain, a failed call is rolled back, a query cannot write, and keys, values and events have size
//! limits. The mock does not meter instructions, reset `static` variables between calls, or check `payable!`
//! and bridge bindings. Simulate the call on a node for those.

pub(crate) mod host;

use std::collections::BTreeMap;
use std::panic::{catch_unwind, AssertUnwindSafe};
use std::rc::Rc;

use serde_json::Value;

use crate::context::CallKind;
use crate::Party;

type MockContract = Rc<dyn Fn(&str, Value) -> Option<Value>>;

/// The chain as one contract sees it. Set the fields before a call and inspect them afterwards.
#[derive(Clone)]
pub struct MockHost {
    /// The contract's own address.
    pub contract: Party,
    /// The caller, initially `account(1)`.
    pub caller: Party,
    /// The transaction's signer, if it is not the caller.
    pub sender: Option<Party>,
    /// The block height.
    pub height: u64,
    /// The block time in nanoseconds since 1970.
    pub time_ns: i64,
    /// Fee tokens that the next call carries.
    pub value: u64,
    /// The contract's fee tokens.
    pub balance: u64,
    /// The contract's storage.
    pub storage: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The type and data of each event.
    pub events: Vec<(String, Value)>,
    /// The recipient and amount of each payment of fee tokens.
    pub transfers: Vec<(String, u64)>,
    /// Bridge operations, as objects with an `operation` member and the function's arguments.
    pub operations: Vec<Value>,
    /// Log lines, including those of failed calls.
    pub logs: Vec<String>,
    contracts: BTreeMap<String, MockContract>,
    calls: u64,
}

/// A distinct test account for each number.
pub fn account(number: u8) -> Party {
    Party::trusted(crate::memory::text_of(format!("{:02x}", number).repeat(32)))
}

impl Default for MockHost {
    fn default() -> Self {
        Self {
            contract: Party::trusted("acc://contract.acme"),
            caller: account(1),
            sender: None,
            height: 1,
            time_ns: 0,
            value: 0,
            balance: 0,
            storage: BTreeMap::new(),
            events: Vec::new(),
            transfers: Vec::new(),
            operations: Vec::new(),
            logs: Vec::new(),
            contracts: BTreeMap::new(),
            calls: 0,
        }
    }
}

impl MockHost {
    /// A host with empty storage.
    pub fn new() -> Self {
        Self::default()
    }

    /// Handles calls to another contract. `handler` gets the function name and input, and returns `None` to fail.
    pub fn mock_contract(&mut self, address: &str, handler: impl Fn(&str, Value) -> Option<Value> + 'static) {
        self.contracts.insert(address.to_owned(), Rc::new(handler));
    }

    /// Calls an exported function in a transaction. Returns its result, or the message of its abort or panic.
    pub fn call(&mut self, function: impl FnOnce(), input: Value) -> Result<Value, String> {
        self.call_as(CallKind::Plain, function, input)
    }

    /// Calls an exported function as a read-only query.
    pub fn query(&mut self, function: impl FnOnce(), input: Value) -> Result<Value, String> {
        self.call_as(CallKind::Query, function, input)
    }

    /// Makes any kind of call, such as a deployment or a migration.
    pub fn call_as<F: FnOnce()>(
        &mut self,
        kind: CallKind,
        function: F,
        input: Value,
    ) -> Result<Value, String> {
        self.calls += 1;
        let entry = std::any::type_name::<F>().rsplit("::").next().unwrap_or_default();
        let chain = Self { balance: self.balance + self.value, ..self.clone() };
        let outer = host::begin(chain, kind, entry, input);
        let outcome = catch_unwind(AssertUnwindSafe(function));
        let (after, returned) = host::end(outer);
        if outcome.is_ok() && kind != CallKind::Query {
            *self = after;
        } else {
            self.logs = after.logs;
        }
        self.value = 0;
        outcome.map(|()| returned).map_err(|panic| match panic.downcast::<String>() {
            Ok(message) => *message,
            Err(other) => other.downcast_ref::<&str>().unwrap_or(&"the contract panicked").to_string(),
        })
    }
}
