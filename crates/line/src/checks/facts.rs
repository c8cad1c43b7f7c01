//! The facts that the line's checks judge: the answers of a node, and those of its store.
//!
//! [`NodeFacts`] is the answer of `/health/detailed`, written by the gateway and read by tools that check a node
//! from outside. It refuses to judge.

use bowline_runtime::{BreakerState, Fact};
use bowline_store::StoreFacts;
use bowline_types::{EngineKind, Limits, StreamId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::figures::Figures;

/// Everything that the line's checks judge; a missing fact has its reason.
#[derive(Debug, Clone)]
pub struct LineFacts {
    /// `/health`.
    pub health: Fact<Answer>,
    /// `/ready`.
    pub ready: Fact<Answer>,
    /// `/health/figures`, since the start or over a window.
    pub figures: Fact<Figures>,
    /// Seconds that the figures count, if not since the node's start.
    pub window_secs: Option<u64>,
    /// `/health/detailed`.
    pub node: Fact<NodeFacts>,
    /// By how many milliseconds the node's clock is ahead of ours, and how exactly that is known.
    pub node_clock: Fact<ClockOffset>,
    /// The store.
    pub store: Fact<StoreFacts>,
    /// By how many milliseconds the database's clock is ahead of ours, and how exactly that is known.
    pub database_clock: Fact<ClockOffset>,
    /// The newest backup.
    pub backup: Fact<BackupFacts>,
    /// Our own moment.
    pub now: Timestamp,
}

/// How a path without a credential was answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The HTTP status.
    pub status: u16,
    /// Its own words, to be shown.
    pub says: String,
    /// The problem; none if the answer is as expected.
    pub obstacle: Option<Obstacle>,
    /// Milliseconds until it was there.
    pub took_ms: u64,
}

/// Why a path without a credential is not answered as it should be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// Something else than a healthy node answers.
    NotANode,
    /// The node runs with a deliberate defect, which the answer's words name.
    PlantedDefect,
    /// The database answers and takes no writes.
    DatabaseReadOnly,
    /// The database has lost acknowledged data.
    Rewound,
    /// The node's binary cannot use the database's schema.
    IncompatibleSchema,
    /// The database does not answer.
    DatabaseUnavailable,
    /// The database's disk is nearly full.
    DiskFull,
    /// The node is stopping.
    Draining,
    /// Requests are served, and other work stands still; the answer's words say which.
    WorkStopped,
}

/// Another clock against ours.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOffset {
    /// Milliseconds that it is ahead; negative if it is behind.
    pub ahead_ms: i64,
    /// Milliseconds by which that may be wrong: half the time between question and answer.
    pub give_or_take_ms: i64,
}

impl ClockOffset {
    /// The offset of a clock that said `told` to a question asked at `asked` and answered at `answered`.
    pub fn of(told: Timestamp, asked: Timestamp, answered: Timestamp) -> Self {
        let (asked, answered) = (asked.micros(), answered.micros());
        let middle = asked + (answered - asked) / 2;
        let give_or_take_ms = (answered - asked) / 2_000 + 1;
        Self { ahead_ms: (told.micros() - middle) / 1_000, give_or_take_ms }
    }
}

/// The newest backup that was found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupFacts {
    /// Where backups are looked for.
    pub place: String,
    /// When the newest was finished; none if there is none.
    pub newest: Option<Timestamp>,
}

/// A node's answer on `/health/detailed`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeFacts {
    /// `healthy`, `degraded` while its store is unavailable, or `draining`.
    pub status: String,
    /// The name that operators' checks expect.
    pub service: String,
    /// The binary's version.
    pub version: String,
    /// The node's clock.
    pub timestamp: Timestamp,
    /// Seconds since it started.
    pub uptime_secs: u64,
    /// Whether it is shutting down.
    pub draining: bool,
    /// Its store.
    pub store: StoreAnswer,
    /// Connections to its store.
    pub pool: PoolFacts,
    /// Events between verification and commit.
    pub queue: QueueFacts,
    /// The streams together; none while the store is unavailable.
    pub streams: Option<StreamsFacts>,
    /// The followers of the line.
    pub followers: Vec<FollowerFacts>,
    /// The caches in memory.
    pub caches: Vec<CacheFacts>,
    /// The circuit breakers.
    pub circuit_breakers: Vec<BreakerFacts>,
    /// The node's roles in this process.
    #[serde(default)]
    pub roles: Vec<String>,
    /// Connections of clients.
    pub connections: ClientFacts,
    /// Bounds of requests and queues.
    pub limits: Limits,
    /// Where it listens, and who may ask.
    pub listen: ListenFacts,
    /// The sequencer that signs receipts here.
    pub sequencer: SequencerFacts,
    /// The data folder's file system.
    pub disk: DiskFacts,
    /// The operating system's view of the process.
    pub process: ProcessFacts,
    /// The figures of each part, under the part's own key; `null` while the store is unavailable.
    #[serde(flatten)]
    pub parts: Map<String, Value>,
}

/// A node's store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreAnswer {
    /// Its engine.
    pub engine: EngineKind,
    /// Whether it answered.
    pub reachable: bool,
    /// Whether it takes writes; an older node does not say.
    #[serde(default)]
    pub writable: bool,
    /// Milliseconds until it answered, or until it was given up.
    pub response_time_ms: u64,
    /// The schema version that the binary knows.
    pub schema_version: i64,
}

/// Connections to the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolFacts {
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueFacts {
    /// Waiting now.
    pub pending_events: u64,
    /// Waiting at most.
    pub pending_events_max: u64,
    /// Events refused since the start because too many waited.
    pub refused_total: u64,
}

/// All streams together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamsFacts {
    /// How many there are.
    pub count: u64,
    /// Events in them.
    pub events: u64,
    /// Events that no commitment covers.
    pub uncommitted: u64,
    /// The streams with the most events that no commitment covers, five at most.
    pub most_behind: Vec<StreamLag>,
}

/// A stream's head, and the events that its commitments lag behind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamLag {
    /// The stream.
    #[serde(flatten)]
    pub stream: StreamId,
    /// Its last number.
    pub head: u64,
    /// The last number under a commitment.
    pub committed: u64,
    /// The difference.
    pub uncommitted: u64,
}

/// A follower of the line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerFacts {
    /// Its name.
    pub name: String,
    /// Events that it has not taken yet.
    pub lag_events: u64,
    /// Pages that it failed on since the start.
    pub errors: u64,
    /// How long every one of its passes has failed; 0 if the last one succeeded.
    #[serde(default)]
    pub failing_secs: u64,
}

/// A cache in memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheFacts {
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BreakerFacts {
    /// The guarded destination.
    pub name: String,
    /// Its state.
    pub state: BreakerState,
    /// How often it opened since the start.
    pub opened_total: u64,
}

/// Connections of clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientFacts {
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
    pub auth: Authentication,
}

/// Whether a node's requests need a credential.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Authentication {
    /// They do.
    Required,
    /// Anyone may do anything.
    Disabled,
}

impl Authentication {
    /// The word in answers and settings.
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
    /// Which of its keys signs.
    pub key_version: u32,
    /// That key's public half, hex.
    pub public_key: String,
}

/// The data folder's file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFacts {
    /// Bytes that the node may still write.
    pub free_bytes: u64,
    /// Bytes in all.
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
    /// Open files and connections at most; none if there is no limit.
    pub open_files_max: Option<u64>,
}
