//! The settings of erasure.

use serde::{Deserialize, Serialize};

/// Erasure of payloads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The MiB of live SQLite data up to which an erasure compacts the database, which pauses writes. Above it, erasures wait
    /// for `bowline compact`. On PostgreSQL, the limit is an eighth of this, and larger erasures complete without a compaction.
    pub compact_mib_max: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self { compact_mib_max: 1_024 }
    }
}
