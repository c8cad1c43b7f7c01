//! Unifies dependency features between `cargo test -p CRATE` and the build of the whole product.
//!
//! Cargo resolves features from the selected packages only, so each selection would otherwise recompile shared dependencies.
//! This crate has no code. It lists the dependencies of the product and its tests. Other crates have it as a dev-dependency, so
//! builds with fewer features and users of `bowline-client` are unaffected.
//! A test in `xtask/src/features.rs` reports a missing entry.
