//! The client against the simulator over HTTP and WebSocket: what is executed, what is refused, and what faults do.

// Clippy allows unwraps in test functions only, and what they share is outside of those.
#![allow(clippy::unwrap_used, clippy::panic)]

mod faults;
mod rig;
mod transactions;
