//! The line's settings: limits, caches, dead letters and the automatic commitments, each with its default.
//!
//! Values only; their use, and the answer when a limit is hit, are described where they are used.

use bowline_types::Limits;
use serde::{Deserialize, Serialize};

/// Settings of the line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Bounds on batches, pages and queues.
    pub limits: Limits,
    /// Automatic commitments.
    pub commitments: CommitmentPolicy,
    /// Milliseconds between two polls of the store while a reader waits for new events, in case a wake-up is lost.
    pub poll_ms: u64,
    /// Seconds after which a cached agent key is read again.
    pub agent_key_ttl_secs: u64,
    /// Seconds after an agent key's last moment in which events are still accepted that were made before it. A
    /// revoked key has no such grace.
    pub agent_key_grace_secs: u64,
    /// Agent keys kept in memory.
    pub agent_keys_cached_max: usize,
    /// Percent of the writer's time for tenants with large requests while others keep it a quarter busy with small appends. More raises the p99 of those appends.
    pub bulky_share_percent: u32,
    /// The newest attestation version in new receipts: 3, or 2 for verifiers that support only version 2. Version 2 costs one more signature per event.
    pub attestation_version: u32,
    /// Limits of dead letters.
    pub dead_letters: DeadLetterConfig,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            limits: Limits::default(),
            commitments: CommitmentPolicy::default(),
            poll_ms: 1_000,
            agent_key_ttl_secs: 60,
            agent_key_grace_secs: 300,
            agent_keys_cached_max: 4_096,
            bulky_share_percent: 5,
            attestation_version: 3,
            dead_letters: DeadLetterConfig::default(),
        }
    }
}

/// Whether the node commits streams without a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default)]
#[serde(rename_all = "snake_case")]
pub enum AutoCommit {
    /// Never: clients request their commitments.
    #[default]
    Off,
    /// Every stream in which no client has requested a commitment.
    Unclaimed,
    /// Every stream, including those whose clients request their own.
    All,
}

/// Triggers of an automatic commitment: a count or an age, whichever comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CommitmentPolicy {
    /// The streams with automatic commitments.
    pub auto: AutoCommit,
    /// Uncommitted events that make a commitment due.
    pub events: u64,
    /// Seconds that the oldest uncommitted event may wait before one is due.
    pub age_secs: u64,
}

impl Default for CommitmentPolicy {
    fn default() -> Self {
        Self { auto: AutoCommit::Off, events: 10_000, age_secs: 60 }
    }
}

/// Limits of dead letters: rejected events whose cause a client or an operator can fix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeadLetterConfig {
    /// Letters of one stream. Beyond it the oldest resolved ones are deleted; if there are none, new letters are
    /// refused and counted.
    pub stream_max: u64,
    /// Letters of one tenant, and the same part of the bytes; beyond it the same, with its own resolved ones.
    pub tenant_max: u64,
    /// Letters of one tenant that are kept also if all streams together have too many, and the same part of the bytes.
    pub tenant_min: u64,
    /// Letters of all streams; beyond it the same.
    pub total_max: u64,
    /// Bytes of all letters' events; beyond it the same.
    pub bytes_max: u64,
    /// Days after which a letter is deleted, unless its event was rejected again.
    pub days_max: u64,
    /// Retries after which a letter has failed.
    pub retries_max: u32,
    /// Letters in memory that wait to be written; further ones are counted and dropped.
    pub waiting_max: usize,
    /// Bytes of the letters in memory; beyond it the same.
    pub waiting_bytes_max: usize,
}

impl Default for DeadLetterConfig {
    fn default() -> Self {
        Self {
            stream_max: 1_000,
            tenant_max: 2_500,
            tenant_min: 100,
            total_max: 10_000,
            bytes_max: 256 << 20,
            days_max: 30,
            retries_max: 10,
            waiting_max: 1_024,
            waiting_bytes_max: 16 << 20,
        }
    }
}
