//! The parts of the chain's data model that proofs contain.
//!
//! Transactions and blocks are not here, because no proof includes one. The vectors in `crates/chain/vectors` freeze the
//! encodings.

mod call;
pub mod code;
pub mod encoding;
pub mod header;
pub mod limits;
pub mod merkle;
pub mod names;
pub mod receipt;
mod state_proof;

pub use call::{CallResult, Evidence, verify_call};
pub use state_proof::{ProofError, StateProof};
