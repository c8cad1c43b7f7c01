//! OpenAPI schemas for responses that are streamed, or that are produced by crates without OpenAPI
//! annotations.
//!
//! Of these types, the server constructs only [`EventLifecycleStep`]. A test validates a live node's responses
//! against the other schemas.

use std::collections::BTreeMap;

use bowline_http::schemas::SequencedEvent;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;
use uuid::Uuid;

/// A page of a stream.
#[derive(Debug, Serialize, ToSchema)]
pub struct EventPage {
    /// The events, in sequence order.
    pub events: Vec<SequencedEvent>,
    /// The first sequence number of the next page; null if no more events match.
    pub next: Option<u64>,
    /// The stream's latest sequence number.
    pub head_sequence: u64,
    /// The `from` of the next request, including after the last page.
    pub next_sequence: u64,
    /// The number of events on the page.
    pub count: u64,
    /// Whether more events match.
    pub has_more: bool,
}

/// A page of a stream for StateSet's sync library and CLI.
#[derive(Debug, Serialize, ToSchema)]
pub struct SyncPage {
    /// Objects with `sequenced_at`, `receipt_hash` and `envelope`, which is a sequenced event that also has `source_agent`.
    #[schema(value_type = Vec<Object>)]
    pub events: Vec<Value>,
    /// The first sequence number of the next page; null on the last page.
    pub next: Option<u64>,
    /// The stream's latest sequence number.
    pub head_sequence: u64,
    /// The number of events on the page.
    pub count: u64,
    /// Whether more events follow.
    pub has_more: bool,
}

/// A page of an entity's events, oldest first.
#[derive(Debug, Serialize, ToSchema)]
pub struct EntityHistory {
    /// The entity's type.
    pub entity_type: String,
    /// The entity's id.
    pub entity_id: String,
    /// Its events.
    pub events: Vec<SequencedEvent>,
    /// The number of events on the page.
    pub count: u64,
    /// The first sequence number of the next page; null on the last page.
    pub next: Option<u64>,
    /// The number of events in the whole history.
    pub total: u64,
    /// The `base_version` for the entity's next event; equal to `total`.
    pub current_version: u64,
    /// Whether more events follow.
    pub has_more: bool,
}

/// A page of an entity's events for StateSet's CLI.
#[derive(Debug, Serialize, ToSchema)]
pub struct SyncEntityHistory {
    /// The entity's type.
    pub entity_type: String,
    /// The entity's id.
    pub entity_id: String,
    /// Sequenced events that also have `source_agent` and `receipt_hash`.
    #[schema(value_type = Vec<Object>)]
    pub events: Vec<Value>,
    /// The number of events on the page.
    pub count: u64,
    /// The first sequence number of the next page; null on the last page.
    pub next: Option<u64>,
    /// The number of events in the whole history.
    pub total: u64,
    /// The `base_version` for the entity's next event; equal to `total`.
    pub current_version: u64,
    /// Whether more events follow.
    pub has_more: bool,
}

/// The head of a stream.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct StreamHead {
    /// The stream's tenant.
    pub tenant_id: Uuid,
    /// The stream's store.
    pub store_id: Uuid,
    /// The latest sequence number; 0 if the stream is empty.
    pub head_sequence: u64,
    /// The last sequence number covered by a commitment; 0 if there is none.
    pub committed_sequence: u64,
    /// The time of its last event.
    #[schema(format = "date-time")]
    pub updated_at: Option<String>,
    /// `evm/CHAIN_ID`, `accumen/CHAIN`, `casper/NETWORK`, `agents`, `approvals` or `notices`; null for an application's stream
    /// or an empty one.
    pub name: Option<String>,
}

/// The streams that a credential may read.
#[derive(Debug, Serialize, ToSchema)]
pub struct StreamHeads {
    /// Their heads.
    pub data: Vec<StreamHead>,
    /// The number of streams.
    pub count: u64,
}

/// A step in an event's history.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = EventChapter)]
pub struct EventLifecycleStep {
    /// `created`, `sequenced`, `verified`, `committed`, `proven`, or a step added by a subsystem.
    pub name: String,
    /// `done`, `pending` or `wrong`.
    pub status: String,
    /// Its time, if it is known.
    #[schema(format = "date-time")]
    pub at: Option<String>,
    /// A human-readable summary.
    pub told: String,
    /// Machine-readable details.
    pub details: Map<String, Value>,
}

/// The counters of this process since its start.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Figures)]
pub struct ProcessCounters {
    /// Ingest request duration, in seconds.
    pub ingest_seconds: Distribution,
    /// Store commit duration, in seconds.
    pub append_seconds: Distribution,
    /// Commitment creation time, in seconds.
    pub commitment_seconds: Distribution,
    /// Requests rejected with 429.
    pub rate_limited: u64,
    /// Events received.
    pub events_received: u64,
    /// Events that were rejected, by reason.
    pub events_rejected: BTreeMap<String, u64>,
    /// Store errors, by kind.
    pub store_errors: BTreeMap<String, u64>,
}

/// A cumulative histogram.
#[derive(Debug, Serialize, ToSchema)]
pub struct Distribution {
    /// The number of recorded values.
    pub count: u64,
    /// Pairs of an upper bound and the number of values at or below it.
    pub up_to: Vec<Vec<f64>>,
}

/// The results of a node's diagnostic checks.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeFindings {
    /// The checks, in troubleshooting order.
    pub checks: Vec<NodeFinding>,
}

/// The finding of one check.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeFinding {
    /// The check's name, as accepted by `bowline doctor --check`.
    pub check: String,
    /// What the check covers.
    pub about: String,
    /// `ok`, `skipped`, `warn` or `fail`.
    pub status: String,
    /// The current state, or the cause of the problem.
    pub cause: String,
    /// The supporting measurements.
    pub evidence: Vec<FindingMeasurement>,
    /// The command or setting that fixes it; absent if nothing is wrong.
    pub fix: Option<String>,
    /// Present only if there is nothing to check.
    pub has_no_subject: Option<bool>,
}

/// A measurement that supports a finding.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = FindingFigure)]
pub struct FindingMeasurement {
    /// Its name.
    pub name: String,
    /// Its value with its unit.
    pub value: String,
    /// The threshold that indicates a problem, if any.
    pub threshold: Option<String>,
}

/// A node's state.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeHealth {
    /// `healthy`, `degraded` while its store is unavailable, or `draining`.
    pub status: String,
    /// The service name expected by monitoring checks.
    pub service: String,
    /// The binary's version.
    pub version: String,
    /// The node's clock.
    #[schema(format = "date-time")]
    pub timestamp: String,
    /// Seconds since it started.
    pub uptime_secs: u64,
    /// Whether it is shutting down.
    pub draining: bool,
    /// Its store.
    pub store: StoreState,
    /// Connections to its store.
    pub pool: PoolState,
    /// Events between verification and commit.
    pub queue: QueueState,
    /// Totals for all streams; null while the store is unavailable.
    pub streams: Option<StreamsState>,
    /// The followers of the event log.
    pub followers: Vec<FollowerState>,
    /// The caches in memory.
    pub caches: Vec<CacheState>,
    /// The circuit breakers.
    pub circuit_breakers: Vec<BreakerState>,
    /// The node's roles in this process.
    pub roles: Vec<String>,
    /// Client connections.
    pub connections: ConnectionsState,
    /// Request and queue limits, keyed by setting name under `line.limits`.
    pub limits: BTreeMap<String, u64>,
    /// The listen address and authentication mode.
    pub listen: ListenState,
    /// The sequencer that signs receipts here.
    pub sequencer: SequencerState,
    /// The data folder's file system.
    pub disk: DiskState,
    /// The operating system's view of the process.
    pub process: ProcessState,
    /// Each subsystem's metrics, under its own key; null while the store is unavailable.
    #[serde(flatten)]
    pub parts: Map<String, Value>,
}

/// A node's store.
#[derive(Debug, Serialize, ToSchema)]
pub struct StoreState {
    /// `sqlite` or `postgres`.
    pub engine: String,
    /// Whether the store responds.
    pub reachable: bool,
    /// Whether the store accepts writes.
    pub writable: bool,
    /// Response time in milliseconds.
    pub response_time_ms: u64,
    /// The schema version that the binary supports.
    pub schema_version: i64,
}

/// Connections to the store.
#[derive(Debug, Serialize, ToSchema)]
pub struct PoolState {
    /// The maximum number of connections.
    pub max: u64,
    /// Open connections.
    pub open: u64,
    /// Connections in use.
    pub active: u64,
    /// Idle connections.
    pub idle: u64,
    /// The percentage of `max` in use, such as `12.5%`.
    pub utilization: String,
}

/// Events between verification and commit.
#[derive(Debug, Serialize, ToSchema)]
pub struct QueueState {
    /// The number currently waiting.
    pub pending_events: u64,
    /// The queue's capacity.
    pub pending_events_max: u64,
    /// Rejections since startup because the queue was full.
    pub refused_total: u64,
}

/// Totals for all streams.
#[derive(Debug, Serialize, ToSchema)]
pub struct StreamsState {
    /// The number of streams.
    pub count: u64,
    /// The total number of events.
    pub events: u64,
    /// Events that no commitment covers.
    pub uncommitted: u64,
    /// Up to five streams with the most uncommitted events.
    pub most_behind: Vec<StreamLag>,
}

/// A stream whose commitments lag behind its head.
#[derive(Debug, Serialize, ToSchema)]
pub struct StreamLag {
    /// The stream's tenant.
    pub tenant_id: Uuid,
    /// The stream's store.
    pub store_id: Uuid,
    /// The latest sequence number.
    pub head: u64,
    /// The last committed sequence number.
    pub committed: u64,
    /// The number of uncommitted events.
    pub uncommitted: u64,
}

/// A follower of the event log.
#[derive(Debug, Serialize, ToSchema)]
pub struct FollowerState {
    /// Its name.
    pub name: String,
    /// Events not yet processed.
    pub lag_events: u64,
    /// Pages that failed since startup.
    pub errors: u64,
    /// How long it has been failing continuously; 0 if the last pass succeeded.
    pub failing_secs: u64,
}

/// A cache in memory.
#[derive(Debug, Serialize, ToSchema)]
pub struct CacheState {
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
#[derive(Debug, Serialize, ToSchema)]
pub struct BreakerState {
    /// The guarded destination.
    pub name: String,
    /// `closed`, `half_open` or `open`.
    pub state: String,
    /// The number of times it has opened since startup.
    pub opened_total: u64,
}

/// Client connections.
#[derive(Debug, Serialize, ToSchema)]
pub struct ConnectionsState {
    /// Open connections.
    pub open: u64,
    /// The maximum number of connections.
    pub max: u64,
    /// Open event stream connections.
    pub event_streams: u64,
    /// The maximum number of event streams.
    pub event_streams_max: u64,
}

/// A node's listen address and authentication mode.
#[derive(Debug, Serialize, ToSchema)]
pub struct ListenState {
    /// Address and port.
    pub address: String,
    /// Whether only this machine can reach it.
    pub loopback: bool,
    /// Whether it serves TLS, or its settings name the proxies in front of it.
    pub tls_or_proxy: bool,
    /// A private address whose `X-Forwarded-For` was ignored in the last hour.
    pub untrusted_proxy: Option<String>,
    /// `required` or `disabled`.
    pub auth: String,
}

/// The sequencer that signs receipts.
#[derive(Debug, Serialize, ToSchema)]
pub struct SequencerState {
    /// The sequencer's id.
    pub sequencer_id: Uuid,
    /// The version of the current signing key.
    pub key_version: u32,
    /// The public key, in hex.
    pub public_key: String,
}

/// The data folder's file system.
#[derive(Debug, Serialize, ToSchema)]
pub struct DiskState {
    /// Bytes available to the node.
    pub free_bytes: u64,
    /// Total size in bytes.
    pub total_bytes: u64,
}

/// The operating system's view of the process.
#[derive(Debug, Serialize, ToSchema)]
pub struct ProcessState {
    /// Resident memory in bytes.
    pub resident_bytes: u64,
    /// Threads.
    pub threads: u64,
    /// Open files and connections.
    pub open_files: u64,
    /// The limit on open files and connections; null if unlimited.
    pub open_files_max: Option<u64>,
}
