//! Events: what a contract reports to those who follow the chain.
//!
//! They are in the transaction's receipt and are found by contract and type. A call that fails leaves none.

use crate::host;
use crate::json::{self, ToJson};

/// Reports that something happened. The data is JSON, usually an [`object!`](crate::object!).
pub fn event(kind: &str, data: &dyn ToJson) {
    host::emit_event(kind, json::write(data));
}
