//! The advice of a binary that was built without a Cargo feature.
//!
//! Commands, settings and files can each need a subsystem that the build lacks, and all of their errors end with this text.

/// Names the commands that build a binary with `feature`.
pub fn build_advice(feature: &str) -> String {
    format!(
        "build the whole product with `cargo build`, or only this with `cargo build --no-default-features --features {feature}`"
    )
}
