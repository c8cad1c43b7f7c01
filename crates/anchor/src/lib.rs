//! Anchors the event log's commitments on an EVM chain that the operator does not control.
//!
//! The node builds an [`AnchorSubsystem`]. [`AnchorService`] is the anchoring process, of which one is active per store.
//! It sends pending commitments to a contract, tracks the transactions until they are final, and then marks
//! the commitments as anchored. [`AnchorHandle`] is the API for other crates, and [`routes`] exposes it over HTTP.
//! All SQL is in [`tables`]. The contract is the source of truth for anchored commitments, and the store for
//! sent transactions.
#![cfg_attr(not(test), allow(unused_imports, reason = "used by OpenAPI annotations"))]

// Only the unit tests generate OpenAPI documents; the binary embeds their output.
#[cfg(not(test))]
extern crate bowline_route_macros as utoipa;

pub mod abi;
pub mod audit;
pub mod checks;
mod code;
mod config;
pub mod deploy;
mod error;
mod explain;
mod fees;
mod follow;
mod handle;
mod metrics;
mod plan;
mod pricing;
mod registry;
pub mod responses;
mod round_failure;
pub mod routes;
mod send;
mod service;
mod stages;
pub mod status;
mod subsystem;
pub mod tables;
mod term;
pub mod verify;
mod wallet;

pub use code::AnchorFailureCode;
pub use config::Config;
pub use error::AnchorError;
pub use explain::AnchorEventExplainer;
pub use handle::{AnchorHandle, AnchorOutcome, AnchorProgress, OnChainVerification, current_send};
pub use registry::{
    AnchorContractClient, AnchorContractError, AnchorContractKind, OnChainHead, OnChainLocation, RevertReason,
};
pub use service::{AnchorDependencies, AnchorService, LEASE};
pub use stages::{AnchorStage, AnchorStageObserver};
pub use subsystem::AnchorSubsystem;
pub use wallet::AnchorWallet;
