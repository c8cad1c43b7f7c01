//! Access to an EVM chain through several interchangeable endpoints.
//!
//! [`Rpc`] uses the first endpoint that answers. Each endpoint has its own circuit breaker and a check of its chain
//! id. No address appears in a message, since it may hold a key. This crate knows no contract.

mod address;
mod calls;
mod error;
mod refusals;
mod rpc;
mod time_limits;
mod transactions;
mod transport;
mod types;

pub use address::{endpoint_addresses, parse_address, shortened};
pub use error::RpcError;
pub use rpc::Rpc;
pub use time_limits::{Bounds, EndpointState, TimeLimits};
pub use transactions::{FullBlock, Transaction};
pub use types::{Block, Log, Receipt};
