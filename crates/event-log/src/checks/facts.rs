//! The inputs to the event log's health checks: responses from a node and from its store.
//!
//! [`NodeFacts`] is the response of `/health/detailed`. The gateway produces it, and tools that check a node
//! from outside read it. This module does not evaluate the facts.

use bowline_runtime::{BreakerState, Fact};
use bowline_store::StoreFacts;
use bowline_types::{EngineKind, Limits, StreamId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::node_metrics::HealthCheckMetrics;

/// All inputs to the event log's health checks. A missing fact carries the reason why it is missing.
#[derive(Debug, Clone)]
pub struct EventLogFacts {
    /// The response of `/health`.
    pub health: Fact<HealthProbeResponse>,
    /// The response of `/ready`.
    pub ready: Fact<HealthProbeResponse>,
    /// The metrics from `/health/counters`, counted since startup or over a window.
    pub metrics: Fact<HealthCheckMetrics>,
    /// The length of the metrics window in seconds, or `None` if the metrics count since startup.
    pub window_secs: Option<u64>,
    /// The response of `/health/detailed`.
    pub node: Fact<NodeFacts>,
    /// The offset of the node's clock from the local clock, with its uncertainty.
    pub node_clock: Fact<ClockOffset>,
    /// The results of diagnosing the store.
    pub store: Fact<StoreFacts>,
    /// The offset of the database's clock from the local clock, with its uncertainty.
    pub database_clock: Fact<ClockOffset>,
    /// The newest backup.
    pub backup: Fact<BackupFacts>,
    /// The current time on the local clock.
    pub now: Timestamp,
}

/// The response of an unauthenticated health endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthProbeResponse {
    /// The HTTP status.
    pub status: u16,
    /// The response's message, for display.
    pub message: String,
    /// The problem, or `None` if the response is as expected.
    pub failure: Option<HealthProbeFailure>,
    /// The response time in milliseconds.
    pub took_ms: u64,
}

/// Why an unauthenticated health endpoint did not return the expected response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthProbeFailure {
    /// The response does not come from a healthy node.
    NotANode,
    /// The node is running with a deliberately injected defect, which the response's message names.
    PlantedDefect,
    /// The database responds but rejects writes.
    DatabaseReadOnly,
    /// The database has lost acknowledged data.
    Rewound,
    /// The node's binary cannot use the database's schema.
    IncompatibleSchema,
    /// The database does not respond.
    DatabaseUnavailable,
    /// The database's disk is nearly full.
    DiskFull,
    /// The node is stopping.
    Draining,
    /// Requests are served, but other work is stalled. The response's message says which.
    WorkStopped,
}

/// The offset of another clock from the local clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOffset {
    /// Milliseconds by which the other clock is ahead. Negative if it is behind.
    pub ahead_ms: i64,
    /// The uncertainty in milliseconds, which is half the round-trip time.
    pub uncertainty_ms: i64,
}

impl ClockOffset {
    /// Computes the offset of another clock from the time that it reported, the local time at which the
    /// request was sent, and the local time at which the response arrived.
    pub fn from_round_trip(reported_time: Timestamp, sent_at: Timestamp, received_at: Timestamp) -> Self {
        let sent_at = sent_at.micros();
        let received_at = received_at.micros();
        let middle = sent_at + (received_at - sent_at) / 2;
        let give_or_take_ms = (received_at - sent_at) / 2_000 + 1;
        Self { ahead_ms: (reported_time.micros() - middle) / 1_000, uncertainty_ms: give_or_take_ms }
    }
}

/// The newest backup that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupFacts {
    /// The location that was searched for backups.
    pub location: String,
    /// When the newest backup finished, or `None` if there are no backups.
    pub newest: Option<Timestamp>,
    /// Whether it is of an embedded store and has no key files.
    pub lacks_keys: bool,
    /// Whether its key files are encrypted to the recovery key.
    pub needs_recovery_key: bool,
}

/// The response of `/health/detailed`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// `healthy`, `degraded` while its store is unavailable, or `draining`.
    pub status: String,
    /// The service name that operators' checks expect.
    pub service: String,
    /// The binary's version.
    pub version: String,
    /// The node's clock.
    pub timestamp: Timestamp,
    /// Seconds since it started.
    pub uptime_secs: u64,
    /// Whether it is shutting down.
    pub draining: bool,
    /// The status of the node's store.
    pub store: StoreProbeFacts,
    /// Connections to its store.
    pub pool: PoolFacts,
    /// Events between verification and commit.
    pub queue: QueueFacts,
    /// Totals over all streams, or `None` while the store is unavailable.
    pub streams: Option<StreamsFacts>,
    /// The followers of the event log.
    pub followers: Vec<FollowerFacts>,
    /// The caches in memory.
    pub caches: Vec<CacheFacts>,
    /// The circuit breakers.
    pub circuit_breakers: Vec<BreakerFacts>,
    /// The node's roles in this process.
    #[serde(default)]
    pub roles: Vec<String>,
    /// Client connections.
    pub connections: ClientConnectionFacts,
    /// Limits on requests and queues.
    pub limits: Limits,
    /// The listen address and access settings.
    pub listen: ListenFacts,
    /// The sequencer that signs receipts here.
    pub sequencer: SequencerFacts,
    /// The data folder's file system.
    pub disk: DiskFacts,
    /// The operating system's view of the process.
    pub process: ProcessFacts,
    /// The metrics of each subsystem, under the subsystem's own key. They are `null` while the store is
    /// unavailable.
    #[serde(flatten)]
    pub parts: Map<String, Value>,
}

/// The status of a node's store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreProbeFacts {
    /// Its engine.
    pub engine: EngineKind,
    /// Whether the store responded.
    pub reachable: bool,
    /// Whether the store accepts writes.
    pub writable: bool,
    /// Milliseconds until the store responded or the probe gave up.
    pub response_time_ms: u64,
    /// The schema version that the binary knows.
    pub schema_version: i64,
}

/// Connections to the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolFacts {
    /// The maximum number of connections.
    pub max: u64,
    /// Open connections.
    pub open: u64,
    /// Connections in use.
    pub active: u64,
    /// Open and not in use.
    pub idle: u64,
    /// The share of `max` that is in use, formatted like `12.5%`.
    pub utilization: String,
}

/// Events between verification and commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueFacts {
    /// Events currently queued.
    pub pending_events: u64,
    /// The queue's capacity, in events.
    pub pending_events_max: u64,
    /// Events rejected since startup because the queue was full.
    pub refused_total: u64,
}

/// Totals over all streams.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamsFacts {
    /// The number of streams.
    pub count: u64,
    /// The total number of events.
    pub events: u64,
    /// Events that no commitment covers.
    pub uncommitted: u64,
    /// Up to five streams with the most uncommitted events.
    pub most_behind: Vec<StreamLag>,
}

/// A stream's head, and how far its commitments lag behind it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamLag {
    /// The stream.
    #[serde(flatten)]
    pub stream: StreamId,
    /// The stream's last sequence number.
    pub head: u64,
    /// The last sequence number that a commitment covers.
    pub committed: u64,
    /// `head` minus `committed`.
    pub uncommitted: u64,
}

/// A follower of the event log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerFacts {
    /// Its name.
    pub name: String,
    /// Events that the follower has not processed yet.
    pub lag_events: u64,
    /// The number of pages that it has failed to process since startup.
    pub errors: u64,
    /// How long the follower has been failing continuously, or 0 if its last pass succeeded.
    #[serde(default)]
    pub failing_secs: u64,
}

/// A cache in memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheFacts {
    /// Its name.
    pub name: String,
    /// The current number of entries.
    pub entries: u64,
    /// The maximum number of entries.
    pub entries_max: Option<u64>,
    /// Cache hits since startup.
    pub hits: u64,
    /// Cache misses since startup.
    pub misses: u64,
}

/// A circuit breaker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BreakerFacts {
    /// The guarded destination.
    pub name: String,
    /// Its state.
    pub state: BreakerState,
    /// How often it opened since the start.
    pub opened_total: u64,
}

/// Client connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientConnectionFacts {
    /// Open connections.
    pub open: u64,
    /// The maximum number of connections.
    pub max: u64,
    /// Open connections that are event streams.
    pub event_streams: u64,
    /// The maximum number of event streams.
    pub event_streams_max: u64,
}

/// A node's listen address and access settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenFacts {
    /// Address and port.
    pub address: String,
    /// Whether only this machine can reach it.
    pub loopback: bool,
    /// Whether it serves TLS, or its settings name the proxies in front of it.
    #[serde(default)]
    pub tls_or_proxy: bool,
    /// A private address whose `X-Forwarded-For` was ignored in the last hour.
    #[serde(default)]
    pub untrusted_proxy: Option<std::net::IpAddr>,
    /// Whether requests need a credential.
    pub auth: AuthenticationMode,
}

/// Whether a node's requests need a credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AuthenticationMode {
    /// Requests need a credential.
    Required,
    /// Every request has full access without a credential.
    Disabled,
}

impl AuthenticationMode {
    /// The name used in responses and settings.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Required => "required",
            Self::Disabled => "disabled",
        }
    }
}

/// The sequencer that signs receipts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SequencerFacts {
    /// The sequencer's id.
    pub sequencer_id: String,
    /// The version of the current signing key.
    pub key_version: u32,
    /// The corresponding public key, in hex.
    pub public_key: String,
}

/// The data folder's file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFacts {
    /// Bytes available to the node.
    pub free_bytes: u64,
    /// The total size in bytes.
    pub total_bytes: u64,
}

/// The operating system's view of the process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessFacts {
    /// Bytes in RAM.
    pub resident_bytes: u64,
    /// Threads.
    pub threads: u64,
    /// Open files and connections.
    pub open_files: u64,
    /// The limit on open files and connections, or `None` if there is no limit.
    pub open_files_max: Option<u64>,
}
