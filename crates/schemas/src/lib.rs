//! The registry of payload schemas: which schemas are acceptable, which may follow which, and whether a payload fits.
//!
//! A tenant registers JSON Schemas for its event types; [`Registry::judge`] runs between verification and the append,
//! and rejects events whose payload breaks the newest active schema. A schema is untrusted input: it never causes
//! access to the network or to a file, and its cost is bounded when it is registered. This crate knows no HTTP and no
//! SQL, and it can't read encrypted payloads.

mod cache;
mod compatibility;
mod config;
mod document;
mod extent;
mod input;
mod judge;
mod match_cost;
mod metrics;
mod patterns;
mod registry;

pub use config::{Config, Mode};
pub use input::InputSchema;
pub use judge::Judged;
pub use registry::{Fault, NewSchema, RegisterError, Registered, Registry, Verdict};
