//! The arithmetic of Ed25519's curve for the busiest keys at ingest. No verifier of stored or exported data uses it.
//!
//! `curve25519-dalek` keeps coordinates private, so a table of its points costs nine multiplications an addition and 160 bytes a
//! term. Here a term is affine: seven multiplications and two cache lines. The tests hold every result to that library.
//!
//! Time depends on the values, so this code is for public ones: it refuses to sign. It decodes no foreign bytes either.

mod field;
mod point;
mod tables;

pub(crate) use point::Point;
pub(crate) use tables::{BASE, WideTable};
