//! The mock host and the owned and serde types, as a contract's own tests use them.
//!
//! `cargo xtask soak` runs these in a project that `bowline chain new` created.
#![cfg(all(feature = "std", not(target_arch = "wasm32")))]

use std::collections::BTreeMap;

use accumen::storage::{self, Item};
use accumen::testing::{account, MockHost};
use accumen::{bridge, call, context, event, export, log, tokens, Party, Serde};
use serde_json::{json, Value};

const WORDS: Item<Vec<String>> = Item::new("words");

export! {
    // These two have the names of C library functions.
    fn write(words: Vec<String>) -> String {
        WORDS.set(&words);
        event("Written", &words);
        bridge::write_data("acc://a.acme/data", b"x");
        assert!(tokens::send(&context::caller(), 1));
        log::info(format_args!("in {}", context::entry()));
        let _open = storage::entries(b"");
        words[0].clone()
    }

    fn read() -> Option<Vec<String>> {
        WORDS.get()
    }

    fn echo(value: Value) -> Value {
        value
    }

    fn total(shares: Serde<BTreeMap<Party, f64>>, times: u64) -> f64 {
        shares.0.values().sum::<f64>() * times as f64
    }

    fn forward(to: Party) -> Option<Value> {
        call(&to, "echo", &json!({ "value": 7 })).ok()
    }
}

#[test]
fn failures_and_queries_leave_only_log_lines() {
    let mut host = MockHost::new();
    host.value = 5;
    assert_eq!(host.call(write, json!({ "words": ["a\n", "b"] })), Ok(json!("a\n")));
    host.value = 5;
    assert!(host.call(write, json!({ "words": [] })).unwrap_err().contains("index out of bounds"));
    assert_eq!(host.query(write, json!({ "words": ["c"] })).unwrap_err(), "not allowed: a write");
    assert!(host.call(write, json!({ "words": ["c".repeat(1 << 20)] })).unwrap_err().contains("limit"));
    assert_eq!(host.query(read, Value::Null), Ok(json!(["a\n", "b"])));
    assert_eq!((host.balance, host.events.len(), host.transfers.len(), host.operations.len()), (4, 1, 1, 1));
    assert_eq!(host.logs, ["in write"; 2]);
}

#[test]
fn serde_values_round_trip_and_are_validated() {
    let mut host = MockHost::new();
    for value in json!([null, true, "\"é", -1.5e-300, u64::MAX, [0.1], { "a": {} }]).as_array().unwrap() {
        assert_eq!(host.call(echo, json!({ "value": value })).as_ref(), Ok(value));
    }
    let shares = json!({ account(1).as_str(): 0.25, "acc://b": 1 });
    assert_eq!(host.call(total, json!({ "shares": shares, "times": 2 })), Ok(json!(2.5)));
    let huge = json!({ "shares": { shares.as_object().unwrap().keys().next().unwrap(): 1e308 }, "times": 9 });
    assert!(host.call(total, huge).unwrap_err().contains("infinite"));
    assert!(host.call(total, json!({ "shares": shares, "times": 2.5 })).unwrap_err().contains("`times`"));
    assert!(host.call(total, json!({ "shares": { "x": 1 }, "times": 2 })).unwrap_err().contains("`shares`"));
    assert!(host.logs[0].contains("expected an account"));
}

#[test]
fn a_mocked_contract_can_run_on_its_own_host() {
    let mut host = MockHost::new();
    host.mock_contract("acc://echo", |_, input| MockHost::new().call(echo, input).ok());
    assert_eq!(host.call(forward, json!({ "to": "acc://echo" })), Ok(json!(7)));
    assert_eq!(host.call(forward, json!({ "to": "acc://missing" })), Ok(Value::Null));
}
