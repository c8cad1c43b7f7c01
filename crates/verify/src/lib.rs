//! Verifies Bowline's exports, proof bundles, approval proofs, events, receipts and state proofs offline.
//!
//! Pass a [`Policy`] and the files to [`verify`], or stream them through a [`Verifier`]. The [`Report`] states what is proven
//! and what is not. This crate has no I/O, clock or randomness. The CLI links it, and the console and the TypeScript and Python
//! clients run it as WebAssembly, so all of them reach the same verdict.
//!
//! Only the items at the crate root are stable. The hidden modules serve the node and the CLI.

#[cfg(target_arch = "wasm32")]
extern crate bowline_route_macros as utoipa;

pub mod approval;
pub mod audit;
mod block_receipt;
pub mod bundle;
pub mod call;
mod checkpoint;
mod erasures;
mod error;
pub mod event;
pub mod export;
pub mod inclusion;
mod lines;
mod pins;
mod policy;
mod report;
mod restore;
mod selection;
pub mod state;
mod times;
mod verifier;
mod witnessed;

pub use bowline_tlog::WitnessPolicy;
pub use checkpoint::Checkpoint;
pub use error::{Error, ErrorCode};
pub use pins::{Pin, PinKind};
pub use policy::{AgentKey, Kind, PasskeyOwner, Policy};
pub use report::{Finding, KeyHolder, Report, Verdict};
pub use verifier::{DOCUMENT_BYTES_MAX, FILES_MAX, Verifier, verify};
