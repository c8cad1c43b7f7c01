//! Compiles the programs that were recorded for the released `types`, `ves` and `client` libraries.
//!
//! A compile error here is a breaking change. Undo it, and carry the new case in a new type or in an error's `reason`.

#![allow(warnings, clippy::all, clippy::large_futures, reason = "generated code that never runs")]

include!("../../../../fixtures/5031aad3/libraries/bowline_types.rs.in");
include!("../../../../fixtures/5031aad3/libraries/bowline_ves.rs.in");
#[cfg(feature = "socket")]
include!("../../../../fixtures/5031aad3/libraries/bowline_client.rs.in");

include!("../../../../fixtures/45a44443/libraries/bowline_types.rs.in");
include!("../../../../fixtures/45a44443/libraries/bowline_ves.rs.in");
#[cfg(feature = "socket")]
include!("../../../../fixtures/45a44443/libraries/bowline_client.rs.in");
