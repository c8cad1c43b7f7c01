//! Clusters in one process, with real sockets, TLS and logs, and a toy state machine.
//!
//! `crates/cli/tests/it/cluster_faults` tests real processes with agents.

// Clippy excuses unwraps in test functions only, and these tests have functions that prepare them.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

mod admission;
mod calls;
mod formation;
mod levels;
mod recovery;
mod replication;
mod reversion;
mod rig;
mod toy;
