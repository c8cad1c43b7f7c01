//! Consumers are named, server-side cursors accessed over HTTP, so that clients do not have to store their
//! own position.
//!
//! A reader leases a consumer's next batch and acknowledges it. If the reader exits without acknowledging,
//! the next reader gets the batch. Each event is delivered at least once and in stream order, because a
//! consumer has only one batch in flight. Multiple consumers with different filters work independently. The
//! node builds a [`ConsumerSubsystem`], and its routes use [`ConsumerService`]. This crate is pull-only; pushing events
//! is the job of triggers.
#![cfg_attr(not(test), allow(unused_imports, reason = "used by OpenAPI annotations"))]

// Only the unit tests generate OpenAPI documents; the binary embeds their output.
#[cfg(not(test))]
extern crate bowline_route_macros as utoipa;

mod audit;
mod checks;
mod config;
mod error;
mod explain;
mod handle;
mod metrics;
pub mod responses;
mod routes;
mod search;
mod store_metrics;
mod subsystem;
pub mod tables;

pub use audit::faults;
pub use config::Config;
pub use error::ConsumerError;
pub use handle::{ConsumerService, ConsumerStartPosition};
pub use search::{BatchLimits, BatchSearch, LeasedBatch};
pub use subsystem::ConsumerSubsystem;
