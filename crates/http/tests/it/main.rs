//! Listeners as subsystems use them: a server on a free port, tiny routes of the tests' own, and a real embedded
//! store.
//!
//! Every test has its own listener and asks it over TCP. No test knows the server's internals.

// Clippy allows unwraps in test functions only, and many of these are in functions that tests share.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod access;
mod answer_rooms;
mod cors;
mod event_streams;
mod extract;
mod frame;
mod listener;
mod long_answers;
mod openapi;
mod server;
mod sessions;
mod tls;
mod turns;
