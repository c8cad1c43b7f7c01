//! The verifier through its public interface.
//!
//! Genuine files come from the recorded releases, and forged ones from a sequencer that signs anything.
#![allow(clippy::unwrap_used, clippy::panic)]

mod audit_files;
mod call_histories;
mod call_operator;
mod corpus;
#[path = "../../../ves/tests/it/earlier_export.rs"]
mod earlier_export;
mod forger;
mod limits;
mod pins;
mod proof_formats;
mod signed_stream;
mod voters;
