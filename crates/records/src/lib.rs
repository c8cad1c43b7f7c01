//! The signed records that the node writes and the offline verifier reads.
//!
//! Both use these definitions, so they cannot disagree about a byte. This crate has no I/O, clock or randomness, and
//! compiles to WebAssembly.

pub mod call;
pub mod chain;
mod link;
pub mod names;
pub mod restore;

pub use link::{CausedBy, EventRef, Initiator, Link, is_bookkeeping};
