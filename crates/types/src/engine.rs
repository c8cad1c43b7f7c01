//! The name of a database engine, as answers, backups and facts have it.

use serde::{Deserialize, Serialize};

/// A database engine that the line's tables can be in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineKind {
    /// One file, one process.
    Sqlite,
    /// A server, several processes.
    Postgres,
}

impl EngineKind {
    /// The word on the wire, `sqlite` or `postgres`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Sqlite => "sqlite",
            Self::Postgres => "postgres",
        }
    }
}
