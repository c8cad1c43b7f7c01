//! The line on a real embedded store: one folder, one sequencer and one manual clock a test.
//!
//! Faults have one source: [`tampered::TamperedStore`] forwards every call to SQLite and may hold, change or refuse
//! it on the way. No test knows the line's internals; each uses the handle that the node uses.

// Clippy allows unwraps in test functions only, and many of these are in functions that tests share.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod appender;
mod checks;
mod commitments;
mod committer;
mod events;
mod key_changes;
mod letters;
mod proofs;
mod reader;
mod shared;
mod support;
mod tampered;
mod tampered_diagnostics;
mod tampered_keys;
mod verifier;
