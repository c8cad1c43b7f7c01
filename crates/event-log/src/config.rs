//! The event log's settings and their defaults: limits, caches, dead letters and automatic commitments.
//!
//! This module holds only the values. Their use, and the response when a limit is hit, are documented where
//! they are used.

use bowline_types::Limits;
use serde::{Deserialize, Serialize};

/// Settings of the event log.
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
    /// Grace period in seconds after an agent key expires, during which events created before the expiry are still accepted. Does not
    /// apply to revoked keys.
    pub agent_key_grace_secs: u64,
    /// Maximum number of cached agent keys.
    pub agent_keys_cached_max: usize,
    /// The percentage of writer time given to tenants with large requests while other tenants' small appends use a quarter of it.
    /// Higher values raise the p99 latency of those appends.
    pub large_request_share_percent: u32,
    /// Whether clients' new events must use signing version 2, which also signs `command_id` and `base_version`. Replays of stored
    /// events still get their receipts.
    pub require_signed_execution_controls: bool,
    /// `hybrid` requires ML-DSA-65 signatures and ML-KEM-768 key wrapping in clients' new events, and rejects the registration of
    /// classical keys. `legacy` also accepts Ed25519 and X25519 alone. Receipts are signed with Ed25519 in both.
    pub security_profile: SecurityProfile,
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
            large_request_share_percent: 5,
            require_signed_execution_controls: false,
            security_profile: SecurityProfile::Legacy,
            dead_letters: DeadLetterConfig::default(),
        }
    }
}

/// The algorithms that clients must use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecurityProfile {
    /// Any supported algorithm.
    Legacy,
    /// Only those with a post-quantum part.
    Hybrid,
}

/// Whether the node commits streams without a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Default)]
#[serde(rename_all = "snake_case")]
pub enum AutoCommit {
    /// As `unclaimed` if the node has witnesses, which see only commitments; otherwise as `off`.
    #[default]
    Witnessed,
    /// Never: clients request their commitments.
    Off,
    /// Every stream in which no client has requested a commitment.
    Unclaimed,
    /// Every stream, including those whose clients request their own.
    All,
}

impl AutoCommit {
    /// Whether any stream is committed. The node replaces [`Self::Witnessed`] if it has witnesses.
    pub(crate) fn is_on(self) -> bool {
        matches!(self, Self::Unclaimed | Self::All)
    }
}

/// Triggers of an automatic commitment: a count or an age, whichever comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct CommitmentPolicy {
    /// The streams with automatic commitments: `off`, `unclaimed`, `all`, or `witnessed`, which is `unclaimed` on a node with
    /// witnesses and `off` on others.
    pub auto: AutoCommit,
    /// The number of uncommitted events that triggers a commitment.
    pub events: u64,
    /// The age in seconds of the oldest uncommitted event that triggers a commitment.
    pub age_secs: u64,
}

impl Default for CommitmentPolicy {
    fn default() -> Self {
        Self { auto: AutoCommit::default(), events: 10_000, age_secs: 60 }
    }
}

/// Limits of dead letters: rejected events whose cause a client or an operator can fix.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DeadLetterConfig {
    /// Maximum dead letters per stream. At the limit the oldest resolved ones are deleted; if there are none, new dead letters are
    /// dropped and counted.
    pub stream_max: u64,
    /// Maximum dead letters per tenant, with a proportional share of `bytes_max`. Enforced like the per-stream limit, deleting the
    /// tenant's own resolved dead letters.
    pub tenant_max: u64,
    /// Dead letters guaranteed to each tenant even when the total limit is reached, with a proportional share of `bytes_max`.
    pub tenant_min: u64,
    /// Maximum dead letters across all streams. Enforced like the per-stream limit.
    pub total_max: u64,
    /// Maximum total bytes of dead letter events. Enforced like the per-stream limit.
    pub bytes_max: u64,
    /// Days after which a dead letter is deleted, unless its event was rejected again.
    pub days_max: u64,
    /// Retries after which a dead letter is marked as failed.
    pub retries_max: u32,
    /// Maximum dead letters buffered in memory for writing; further ones are counted and dropped.
    pub waiting_max: usize,
    /// Maximum bytes of dead letters buffered in memory; further ones are counted and dropped.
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
