//! The role of a process: a word of the settings that says which parts' tasks run in it.
//!
//! Each part names its own; the node knows the set. A role decides about tasks alone: every part is built in every process.

/// Which tasks run in a process of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Role {
    /// The word for settings and flags.
    pub word: &'static str,
    /// The name in the database's list of connections of a process that has this role alone.
    pub application_name: &'static str,
}

impl Role {
    /// Serves the HTTP API, and keeps what goes with the line: commitments and anchors.
    pub const GATEWAY: Self = Self { word: "gateway", application_name: "api-gateway" };
}
