//! Integration tests of the event log on a real embedded store. Each test has its own folder, sequencer and
//! manual clock.
//!
//! All faults are injected by [`tampered::FaultInjectingStore`], which forwards every call to SQLite and can block,
//! alter or fail it. Tests use the same handle as the node and do not depend on the event log's internals.

// Clippy allows unwraps only in test functions, and many of these are in shared helpers.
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
