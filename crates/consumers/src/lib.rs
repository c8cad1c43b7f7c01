//! Consumers: named cursors over HTTP, so that no client has to keep one.
//!
//! A reader takes the next batch of a consumer under a lease and acknowledges it; one that ends without that leaves the batch to
//! the next reader. Each event is delivered at least once and in the stream's order, since a consumer has one batch under way.
//! Several consumers with different filters work side by side. [`ConsumerPart`] is what the node builds, [`Consumers`] what its
//! routes use. This crate refuses to push anything to anyone: triggers do that.
#![cfg_attr(not(test), allow(unused_imports, reason = "used by OpenAPI annotations"))]

// Only the unit tests generate OpenAPI documents; the binary embeds their output.
#[cfg(not(test))]
extern crate bowline_route_macros as utoipa;

mod audit;
mod chapters;
mod checks;
mod config;
mod error;
mod figures;
mod handle;
mod metrics;
mod part;
pub mod responses;
mod routes;
mod search;
pub mod tables;

pub use audit::faults;
pub use config::Config;
pub use error::ConsumerError;
pub use handle::{Consumers, Start};
pub use part::ConsumerPart;
pub use search::{Batch, BatchLimits, Search};
