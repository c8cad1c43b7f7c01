//! Compiles the programs that were recorded for the released verifier.
//!
//! A compile error here is a breaking change. Undo it, and carry the new case in a new type or a `non_exhaustive` one.

#![allow(warnings, clippy::all, reason = "generated code that never runs")]

include!("../../../../fixtures/45a44443/libraries/bowline_verify.rs.in");
