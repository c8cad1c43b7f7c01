//! Tests the VES v1 encoding against published and independently computed vectors, and its properties against
//! random inputs. This is one test binary, with one module per concept in the crate.
//!
//! Nothing here depends on a clock, a network or a disk, so every failure is reproducible.

// Clippy allows unwraps only in test functions, and the shared builders are outside them.
#![allow(clippy::unwrap_used, clippy::panic)]

mod canonical;
mod check;
mod corrections;
mod earlier_export;
mod envelope;
mod erasure;
mod export;
mod history;
mod keys;
mod laws;
mod merkle;
mod mutations;
mod removed;
mod samples;
mod seeds;
mod shared_vectors;
mod stateset;
mod succession;
mod vectors;
