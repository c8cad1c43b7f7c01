//! A Casper chain as approvals see it: its sidecar is asked first, and a node when that fails.
//!
//! [`Casper`] calls methods and receives events; [`Registrar`] signs deploys and reads their results. Nothing here knows an
//! approval's rules, and only a result from the chain counts as an outcome.

mod calls;
mod client;
mod config;
mod contract;
mod deploys;
mod events;
#[cfg(test)]
mod tests;

pub(crate) use calls::{ContractCall, ContractState};
pub(crate) use client::{CallError, Casper, Switches};
pub use config::CasperConfig;
pub(crate) use contract::ContractRecord;
pub(crate) use deploys::{Executed, Registrar, executed, hash_of};
pub(crate) use events::Heard;
