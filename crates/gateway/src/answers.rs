//! Schemas of answers that are written piece by piece, or by crates that describe nothing.
//!
//! The types describe, and no answer is made of them: a test of a live node holds its answers against these schemas.

use std::collections::BTreeMap;

use bowline_http::schemas::SequencedEvent;
use serde::Serialize;
use serde_json::{Map, Value};
use utoipa::ToSchema;
use uuid::Uuid;

/// A page of a stream.
#[derive(Debug, Serialize, ToSchema)]
pub struct EventPage {
    /// The events, in their order.
    pub events: Vec<SequencedEvent>,
    /// The first number of the next page; null at the last matching event.
    pub next: Option<u64>,
    /// The number of the stream's last event.
    pub head_sequence: u64,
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
    /// Events on the page.
    pub count: u64,
    /// The first number of the next page; null at the last event.
    pub next: Option<u64>,
}

/// The head of a stream.
#[derive(Debug, Serialize, ToSchema)]
pub struct StreamHead {
    /// The stream's tenant.
    pub tenant_id: Uuid,
    /// The stream's store.
    pub store_id: Uuid,
    /// The number of its last event; 0 if it has none.
    pub head_sequence: u64,
    /// The last number that a commitment covers; 0 if none does.
    pub committed_sequence: u64,
    /// The time of its last event.
    #[schema(format = "date-time")]
    pub updated_at: Option<String>,
}

/// The streams that a credential may read.
#[derive(Debug, Serialize, ToSchema)]
pub struct StreamHeads {
    /// Their heads.
    pub data: Vec<StreamHead>,
    /// Deprecated: use `data`.
    #[schema(deprecated)]
    pub streams: Vec<StreamHead>,
    /// How many there are.
    pub count: u64,
}

/// A step in an event's life.
#[derive(Debug, Serialize, ToSchema)]
pub struct EventChapter {
    /// `created`, `sequenced`, `verified`, `committed`, `proven`, and the steps of the node's parts.
    pub name: String,
    /// `done`, `pending` or `wrong`.
    pub status: String,
    /// Its time, if it is known.
    #[schema(format = "date-time")]
    pub at: Option<String>,
    /// One sentence for people.
    pub told: String,
    /// Its figures, for programs.
    pub details: Map<String, Value>,
}

/// The counters of this process since its start.
#[derive(Debug, Serialize, ToSchema)]
pub struct Figures {
    /// Seconds that ingest requests took.
    pub ingest_seconds: Distribution,
    /// Seconds that the store's commits took.
    pub append_seconds: Distribution,
    /// Seconds that commitments took to be made.
    pub commitment_seconds: Distribution,
    /// Requests that were answered 429.
    pub rate_limited: u64,
    /// Events that arrived.
    pub events_received: u64,
    /// Events that were rejected, by reason.
    pub events_rejected: BTreeMap<String, u64>,
    /// Calls that the store refused, by kind.
    pub store_errors: BTreeMap<String, u64>,
}

/// How many values lie up to each bound.
#[derive(Debug, Serialize, ToSchema)]
pub struct Distribution {
    /// Values that were recorded.
    pub count: u64,
    /// Pairs of a bound and the number of values that are not above it.
    pub up_to: Vec<Vec<f64>>,
}

/// The findings of a node's checks of itself.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeFindings {
    /// The checks, in the order in which an operator would go.
    pub checks: Vec<NodeFinding>,
}

/// The finding of one check.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeFinding {
    /// The check's name, as `bowline doctor --check` takes it.
    pub check: String,
    /// Its subject.
    pub about: String,
    /// `ok`, `skipped`, `warn` or `fail`.
    pub status: String,
    /// The state, and its reason if it is trouble.
    pub cause: String,
    /// The figures behind it.
    pub evidence: Vec<FindingFigure>,
    /// The command or setting that fixes it; absent if nothing is wrong.
    pub fix: Option<String>,
    /// Whether there is nothing to check; absent if there is.
    pub has_no_subject: Option<bool>,
}

/// A figure behind a finding.
#[derive(Debug, Serialize, ToSchema)]
pub struct FindingFigure {
    /// Its name.
    pub name: String,
    /// Its value with its unit.
    pub value: String,
    /// The threshold from which on it is trouble; absent if there is none.
    pub threshold: Option<String>,
}

/// A node's state.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeHealth {
    /// `healthy`, `degraded` while its store is unavailable, or `draining`.
    pub status: String,
    /// The name that operators' checks expect.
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
    /// All streams together; null while the store is unavailable.
    pub streams: Option<StreamsState>,
    /// The followers of the line.
    pub followers: Vec<FollowerState>,
    /// The caches in memory.
    pub caches: Vec<CacheState>,
    /// The circuit breakers.
    pub circuit_breakers: Vec<BreakerState>,
    /// The node's roles in this process.
    pub roles: Vec<String>,
    /// Connections of clients.
    pub connections: ConnectionsState,
    /// Bounds of requests and queues, by the names of the settings under `line.limits`.
    pub limits: BTreeMap<String, u64>,
    /// Where it listens, and who may ask.
    pub listen: ListenState,
    /// The sequencer that signs receipts here.
    pub sequencer: SequencerState,
    /// The data folder's file system.
    pub disk: DiskState,
    /// The operating system's view of the process.
    pub process: ProcessState,
    /// The figures of each part of the node, under its own key; null while the store is unavailable.
    #[serde(flatten)]
    pub parts: Map<String, Value>,
}

/// A node's store.
#[derive(Debug, Serialize, ToSchema)]
pub struct StoreState {
    /// `sqlite` or `postgres`.
    pub engine: String,
    /// Whether it answers.
    pub reachable: bool,
    /// Whether it takes writes.
    pub writable: bool,
    /// Milliseconds until it answered.
    pub response_time_ms: u64,
    /// The schema version that the binary knows.
    pub schema_version: i64,
}

/// Connections to the store.
#[derive(Debug, Serialize, ToSchema)]
pub struct PoolState {
    /// At most.
    pub max: u64,
    /// Open.
    pub open: u64,
    /// In use.
    pub active: u64,
    /// Open and not in use.
    pub idle: u64,
    /// The part of `max` that is in use, as `12.5%`.
    pub utilization: String,
}

/// Events between verification and commit.
#[derive(Debug, Serialize, ToSchema)]
pub struct QueueState {
    /// Waiting now.
    pub pending_events: u64,
    /// Waiting at most.
    pub pending_events_max: u64,
    /// Refused since the start because too many waited.
    pub refused_total: u64,
}

/// All streams together.
#[derive(Debug, Serialize, ToSchema)]
pub struct StreamsState {
    /// How many there are.
    pub count: u64,
    /// Events in them.
    pub events: u64,
    /// Events that no commitment covers.
    pub uncommitted: u64,
    /// The streams with the most of them, five at most.
    pub most_behind: Vec<StreamLag>,
}

/// A stream whose commitments lag behind its head.
#[derive(Debug, Serialize, ToSchema)]
pub struct StreamLag {
    /// The stream's tenant.
    pub tenant_id: Uuid,
    /// The stream's store.
    pub store_id: Uuid,
    /// Its last number.
    pub head: u64,
    /// The last number under a commitment.
    pub committed: u64,
    /// The difference.
    pub uncommitted: u64,
}

/// A follower of the line.
#[derive(Debug, Serialize, ToSchema)]
pub struct FollowerState {
    /// Its name.
    pub name: String,
    /// Events that it has not taken yet.
    pub lag_events: u64,
    /// Pages that it failed on since the start.
    pub errors: u64,
    /// How long every one of its passes has failed; 0 if the last one succeeded.
    pub failing_secs: u64,
}

/// A cache in memory.
#[derive(Debug, Serialize, ToSchema)]
pub struct CacheState {
    /// Its name.
    pub name: String,
    /// Entries now.
    pub entries: u64,
    /// Entries at most.
    pub entries_max: Option<u64>,
    /// Look-ups that were answered from it, since the start.
    pub hits: u64,
    /// Look-ups that were not.
    pub misses: u64,
}

/// A circuit breaker.
#[derive(Debug, Serialize, ToSchema)]
pub struct BreakerState {
    /// The guarded destination.
    pub name: String,
    /// `closed`, `half_open` or `open`.
    pub state: String,
    /// How often it opened since the start.
    pub opened_total: u64,
}

/// Connections of clients.
#[derive(Debug, Serialize, ToSchema)]
pub struct ConnectionsState {
    /// Open.
    pub open: u64,
    /// At most.
    pub max: u64,
    /// Of them, event streams.
    pub event_streams: u64,
    /// Event streams at most.
    pub event_streams_max: u64,
}

/// Where a node listens, and who may ask.
#[derive(Debug, Serialize, ToSchema)]
pub struct ListenState {
    /// Address and port.
    pub address: String,
    /// Whether only this machine can reach it.
    pub loopback: bool,
    /// `required` or `disabled`.
    pub auth: String,
}

/// The sequencer that signs receipts.
#[derive(Debug, Serialize, ToSchema)]
pub struct SequencerState {
    /// The sequencer's id.
    pub sequencer_id: Uuid,
    /// Which of its keys signs.
    pub key_version: u32,
    /// That key's public half, hex.
    pub public_key: String,
}

/// The data folder's file system.
#[derive(Debug, Serialize, ToSchema)]
pub struct DiskState {
    /// Bytes that the node may still write.
    pub free_bytes: u64,
    /// Bytes in all.
    pub total_bytes: u64,
}

/// The operating system's view of the process.
#[derive(Debug, Serialize, ToSchema)]
pub struct ProcessState {
    /// Bytes in RAM.
    pub resident_bytes: u64,
    /// Threads.
    pub threads: u64,
    /// Open files and connections.
    pub open_files: u64,
    /// Open files and connections at most; null without a limit.
    pub open_files_max: Option<u64>,
}
