//! WebAssembly modules as anyone may deploy them, and modules generated from any bytes: audited, metered, executed twice.
//!
//! The law is the one that the tests of `wasm` run; this file only lets libFuzzer look for what breaks it.
#![no_main]

#[path = "../../crates/wasm/tests/it/generate.rs"]
mod generate;
#[path = "../../crates/wasm/tests/it/host.rs"]
mod host;
#[allow(dead_code, reason = "the tests use more of it")]
#[path = "../../crates/wasm/tests/it/laws.rs"]
mod laws;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| laws::metering(bytes));
