//! The advice of a binary that was built without a Cargo feature.
//!
//! Commands, settings and files can each need a subsystem that the build lacks, and all of their errors end with this text.

/// Says how to build a binary with `feature`. A task can need several, so the advice adds to the previous command.
pub fn build_advice(feature: &str) -> String {
    format!(
        "build the whole product with `cargo build`, or add `--features {feature}` to the command that built this binary"
    )
}
