//! Modules against the rules: what is refused and why, what everything costs, where calls end, and whether two engines agree.
//!
//! Both engines execute the same metered bytes. `cargo xtask soak` tries more generated modules, `--fuzz` any bytes.

// Clippy allows unwraps in test functions only, and the builders that they share are outside of those.
#![allow(clippy::unwrap_used, clippy::panic)]

mod audited;
mod cached;
mod engines;
mod floats;
mod generate;
mod host;
mod instances;
mod laws;
mod metered;
mod reported;
mod versions;
