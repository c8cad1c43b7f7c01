//! Settings of the census.

use serde::{Deserialize, Serialize};

/// Census settings. The census is disabled by default because it reads every event once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Whether events are counted.
    pub enabled: bool,
}
