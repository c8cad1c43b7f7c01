//! Headers, blocks and receipts as another node may send them.
//!
//! The tests of `chain` run the same law; this file lets libFuzzer search for inputs that break it. The formats are
//! compiled from their source, since the whole crate would bring a node with it.
#![no_main]

#[allow(dead_code, unused_imports, reason = "a law needs a part of the formats")]
#[path = "../../crates/chain/src/model/mod.rs"]
mod formats;
#[allow(dead_code, reason = "each target runs one of the laws")]
#[path = "../../crates/chain/tests/it/laws.rs"]
mod laws;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| laws::header(bytes));
