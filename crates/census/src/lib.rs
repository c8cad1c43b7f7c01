//! The census: how many events of each type a stream has, from which number to which.
//!
//! [`CensusPart`] is what the node builds. [`Census`] is a projection that can be rebuilt from the line, so no audit looks at
//! its table. It is off by default, since it reads every event. `cargo xtask new-subsystem` copies
//! this crate, so it stays the smallest one that has a table, a projection, a route, a check and a command.

// Only the unit tests generate OpenAPI documents; the binary embeds their output.
#[cfg(not(test))]
extern crate bowline_route_macros as utoipa;

mod checks;
mod config;
mod part;
mod projection;
pub mod responses;
mod routes;
pub mod tables;

pub use config::Config;
pub use part::CensusPart;
pub use projection::{Census, FOLLOWER};
