//! Inbound events: CloudEvents and signed webhooks from systems that cannot sign envelopes.
//!
//! An organization creates a source and shares a secret with its sender. The node authenticates each request,
//! signs it with the source's key and appends it through the normal ingestion path. The event ID is derived
//! from the message ID, so the event log deduplicates redeliveries.
#![cfg_attr(not(test), allow(unused_imports, reason = "used by OpenAPI annotations"))]

// Only the unit tests generate OpenAPI documents; the binary embeds their output.
#[cfg(not(test))]
extern crate bowline_route_macros as utoipa;

mod carry;
mod dead_letters;
mod formats;
pub mod responses;
mod routes;
mod shared_keys;
mod source;
mod subsystem;
mod tables;

pub use subsystem::InboundSubsystem;
