//! In-process tests of the agents subsystem, which is called over HTTP, stopped, and restarted on the same
//! directory.
//!
//! `crates/cli/tests/it` tests the example agents through the binary. The tests here need modules that no SDK
//! produces, or their own clock or event log.

// Clippy allows unwraps only in test functions, and these tests also have helper functions.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod admission;
mod event_log;
mod laws;
mod life;
mod rig;
mod seeds;
mod state;
mod timers;

// Tests that write to the event log run on both database engines. Agents have no tables of their own there.
bowline_conformance::conformance! {
    bowline_store::DatabaseSchema::default();
    event_log {
        agent_events_are_logged_once_and_in_order,
    }
}
