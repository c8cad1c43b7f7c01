//! Lets `cargo build` reuse the dependencies of `cargo build --no-default-features`.
//!
//! The subsystems enable more features of packages that the event log also uses, and Cargo would recompile those packages and
//! everything that depends on them. This crate has no code. The binary always depends on it, and it enables those features.
//! A test in `xtask/src/features.rs` reports a missing one.
