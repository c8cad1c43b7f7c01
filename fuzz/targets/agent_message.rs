//! Messages as agents and clients may write them: read, printed, read again.
//!
//! The tests of `agents` run the same law; this file lets libFuzzer search for inputs that break it.
#![no_main]

#[allow(dead_code, reason = "each target runs one of the laws")]
#[path = "../../crates/agents/tests/it/laws.rs"]
mod laws;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| laws::message(bytes));
