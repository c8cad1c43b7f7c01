//! The cluster protocol: length-prefixed frames over mutual TLS 1.3.
//!
//! A peer's identity is the common name of its certificate. Each kind of traffic has its own connection, so large transfers
//! do not delay heartbeats.

pub(crate) mod client;
mod endpoint;
pub(crate) mod raft;
pub(crate) mod server;
mod snapshot;
pub(crate) mod tls;
pub(crate) mod wire;
