//! Whole nodes in one thread, on a simulated clock and disk, with requests that one seed decides.
//!
//! The same seed gives the same run, so a failure can be looked at as often as one likes. After each step the invariants
//! of the line are checked against what the disk would hold if the power failed at that moment. Nothing here runs in a node.

mod batches;
mod checks;
mod disk;
pub mod fleet;
mod follower;
mod foreign;
mod invariant;
mod jobs;
mod model;
mod node;
mod probes;
mod receivers;
mod rng;
mod run;
mod time;

#[cfg(debug_assertions)]
pub use bowline_store::defects::Defect;
pub use invariant::{Invariant, Violation};
pub use run::{Outcome, Settings, run};
