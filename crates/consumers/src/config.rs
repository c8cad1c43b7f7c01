//! Settings of consumers: what a tenant may have of them, and the bounds of one batch.

use serde::{Deserialize, Serialize};

/// The largest batch in bytes that may be set: a batch is held in memory whole.
const BATCH_BYTES_LIMIT: usize = 16 << 20;

/// Limits of consumers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Consumers that one tenant may have.
    pub per_tenant_max: u64,
    /// Events of one batch; a request for more gets this many.
    pub batch_events_max: usize,
    /// Bytes of payload in one batch; its last event may exceed them.
    pub batch_bytes_max: usize,
    /// Requests that may wait for an event in this process, shared between tenants; one more answers 503 with
    /// `Retry-After`.
    pub waiting_max: usize,
    /// Seconds that a request may wait for an event; one that asks for more waits this long.
    pub wait_secs_max: u64,
    /// Seconds that a reader may have a batch for before another one may take it over.
    pub lease_secs_max: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            per_tenant_max: 100,
            batch_events_max: 1_000,
            batch_bytes_max: 1 << 20,
            waiting_max: 1_024,
            wait_secs_max: 20,
            lease_secs_max: 3_600,
        }
    }
}

impl Config {
    /// Problems of these settings, each with the setting's name.
    pub fn problems(&self) -> Vec<String> {
        let is_too_large = self.batch_bytes_max > BATCH_BYTES_LIMIT;
        let problem = format!(
            "consumers.batch_bytes_max is {}: take {BATCH_BYTES_LIMIT} at most",
            self.batch_bytes_max
        );
        is_too_large.then_some(problem).into_iter().collect()
    }
}
