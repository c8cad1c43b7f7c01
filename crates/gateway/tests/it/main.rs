//! The gateway on a real embedded store, asked over TCP, with parts that tests make.
//!
//! Each route's behaviour is tested in its own crate and, with a whole node, in the binary's suite; the node's suite shows that
//! all parts of a node are served and described.

// Clippy allows unwraps in test functions only, and many of these are in functions that tests share.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod composition;
mod console;
mod description;
mod gateway;
mod vital_signs;
