//! Agents as a part of a node, in one process: called over HTTP, stopped, and started again on the same folder.
//!
//! `crates/cli/tests/it` tests the example agents through the binary. The tests here need modules that no SDK makes, or
//! a clock or a line of their own.

// Clippy excuses unwraps in test functions only, and these tests have functions that prepare them.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod admission;
mod laws;
mod life;
mod line;
mod rig;
mod seeds;
mod state;
mod timers;

// Tests that write to the line run on both of its engines. Agents have no tables of their own there.
bowline_conformance::conformance! {
    bowline_store::Schema::default();
    line {
        what_happens_to_agents_is_on_the_line_once_and_in_order,
    }
}
