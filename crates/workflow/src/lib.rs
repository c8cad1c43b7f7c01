//! The rules of approvals: workflow definitions, signed records, and the state machine that replays them.
//!
//! The node and the offline verifier both decide with [`Instance`]. This crate has no I/O, clock or randomness, and compiles
//! to WebAssembly. A stored history must replay to the same result in every later release.

#[cfg(target_arch = "wasm32")]
extern crate bowline_route_macros as utoipa;

pub mod call;
pub mod condition;
pub mod definition;
pub mod fields;
pub mod instance;
pub mod key_owners;
pub mod objection;
pub mod objects;
pub mod passkey;
pub mod record;
pub mod registration;
pub mod wallet;

use bowline_types::AgentId;
pub use definition::{Definition, Outcome, hash_of};
pub use instance::{Document, EventPosition, Instance, Named, SummaryLine};
pub use objection::Objection;
pub use record::{Action, Actor, Method, Record, Roles};

/// The agent that signs the node's own events: deadlines, and the actions of API keys and triggers.
pub const NODE_AGENT: AgentId = AgentId::from_bytes(*b"bowlin\x80\0\x80\0clock\0");
/// The role of an organization's administrators.
pub const ADMIN: &str = "ADMIN";
/// The role that API keys have in transitions.
pub const MACHINE: &str = "MACHINE";
