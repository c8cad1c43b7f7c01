//! Health checks for the event log. They cover every question in the operators' runbook that the log can
//! answer, and each is a pure function of [`EventLogFacts`].
//!
//! This module does not gather facts. Every suggested fix is an existing command or setting.

mod facts;
mod node;
mod node_metrics;
mod store;

use bowline_runtime::HealthCheck;

pub use self::facts::{
    AuthenticationMode, BackupFacts, BreakerFacts, CacheFacts, ClientConnectionFacts, ClockOffset, DiskFacts,
    EventLogFacts, FollowerFacts, HealthProbeFailure, HealthProbeResponse, ListenFacts, NodeFacts, PoolFacts,
    ProcessFacts, QueueFacts, SequencerFacts, StoreProbeFacts, StreamLag, StreamsFacts,
};
pub use self::node_metrics::{HealthCheckMetrics, METRICS_READ};

/// All of the event log's checks, in the order in which an operator would investigate.
pub const CHECKS: &[HealthCheck<EventLogFacts>] = &[
    HealthCheck { name: "health", about: "the process is alive and responding", evaluate: node::health },
    HealthCheck { name: "ready", about: "requests can be served", evaluate: node::ready },
    HealthCheck { name: "db_pool", about: "store connections are available", evaluate: node::db_pool },
    HealthCheck {
        name: "ingest_latency",
        about: "p99 ingest latency is below 500 ms",
        evaluate: node::ingest_latency,
    },
    HealthCheck { name: "queue", about: "the commit queue has free capacity", evaluate: node::queue },
    HealthCheck {
        name: "rate_limits",
        about: "rate-limited requests and the busiest writers",
        evaluate: node::rate_limits,
    },
    HealthCheck {
        name: "signatures",
        about: "events rejected for their signature, key or hash",
        evaluate: node::signatures,
    },
    HealthCheck { name: "store_errors", about: "failed store operations", evaluate: node::store_errors },
    HealthCheck {
        name: "circuit_breakers",
        about: "no circuit breaker is open",
        evaluate: node::circuit_breakers,
    },
    HealthCheck {
        name: "followers",
        about: "followers are keeping up with the event log",
        evaluate: node::followers,
    },
    HealthCheck { name: "memory", about: "memory, caches and open files", evaluate: node::memory },
    HealthCheck {
        name: "disk_space",
        about: "the data folder's disk has free space",
        evaluate: node::disk_space,
    },
    HealthCheck {
        name: "clock_skew",
        about: "the clocks of node, database and this machine agree",
        evaluate: node::clock_skew,
    },
    HealthCheck {
        name: "exposure",
        about: "addresses and credentials that can reach the node",
        evaluate: node::exposure,
    },
    HealthCheck {
        name: "database_file",
        about: "the embedded store's file is intact",
        evaluate: store::database_file,
    },
    HealthCheck {
        name: "migrations",
        about: "the database schema matches this binary",
        evaluate: store::migrations,
    },
    HealthCheck {
        name: "lock_contention",
        about: "long-running or blocked statements",
        evaluate: store::lock_contention,
    },
    HealthCheck {
        name: "counter_locks",
        about: "transactions that hold the streams' counters",
        evaluate: store::counter_locks,
    },
    HealthCheck {
        name: "db_connections",
        about: "the server's connections",
        evaluate: store::db_connections,
    },
    HealthCheck {
        name: "sequence_gaps",
        about: "sequence numbers have no gaps",
        evaluate: store::sequence_gaps,
    },
    HealthCheck {
        name: "commitments",
        about: "commitments are linked and their state roots are correct",
        evaluate: store::commitments,
    },
    HealthCheck {
        name: "commitment_lag",
        about: "events that no commitment covers",
        evaluate: store::commitment_lag,
    },
    HealthCheck {
        name: "dead_letters",
        about: "rejected events kept as dead letters",
        evaluate: store::dead_letters,
    },
    HealthCheck { name: "tables", about: "vacuum and statistics of the tables", evaluate: store::tables },
    HealthCheck {
        name: "indexes",
        about: "indexes that are missing or never used",
        evaluate: store::indexes,
    },
    HealthCheck {
        name: "backups",
        about: "the newest backup is less than 26 hours old",
        evaluate: store::backups,
    },
];

/// The checks' thresholds, in one place, with the unit in the name.
mod threshold {
    /// The p99 latency above which ingest is considered slow. Taken from the runbook.
    pub(super) const INGEST_P99_MS: f64 = 500.0;
    /// The share of the pool's connections in use at which the check warns.
    pub(super) const POOL_PERCENT: u64 = 95;
    /// The share of the queue's capacity in use at which the check warns. One tenant may use two thirds of
    /// the capacity.
    pub(super) const QUEUE_PERCENT: u64 = 60;
    /// The share of received events that may fail verification without a warning.
    pub(super) const REJECTED_PERCENT: f64 = 5.0;
    /// The follower lag at which the check warns.
    pub(super) const FOLLOWER_LAG_EVENTS: u64 = 100_000;
    /// How long a follower may fail without interruption.
    pub(super) const FAILING_SECS: u64 = 60;
    /// The resident memory size at which the check warns.
    pub(super) const RESIDENT_BYTES: u64 = 4 << 30;
    /// The share of the open file limit in use at which the check warns.
    pub(super) const OPEN_FILES_PERCENT: u64 = 80;
    /// The share of free disk space below which the check warns. The byte threshold must be crossed too,
    /// because a small share of a large disk is still enough.
    pub(super) const DISK_FREE_WARN_PERCENT: u64 = 15;
    /// The free space below which the check warns, if the percentage threshold is also crossed.
    pub(super) const DISK_FREE_WARN_BYTES: u64 = 20 << 30;
    /// The share of free disk space below which the check fails.
    pub(super) const DISK_FREE_FAIL_PERCENT: u64 = 5;
    /// The free space below which the check fails, if the percentage threshold is also crossed.
    pub(super) const DISK_FREE_FAIL_BYTES: u64 = 5 << 30;
    /// The skew between two clocks at which the check warns.
    pub(super) const SKEW_WARN_MS: u64 = 1_000;
    /// The skew between two clocks at which the check fails.
    pub(super) const SKEW_FAIL_MS: u64 = 30_000;
    /// The transaction duration at which the check warns.
    pub(super) const TRANSACTION_WARN_SECS: f64 = 5.0;
    /// How long a transaction may block others before the check fails.
    pub(super) const BLOCKING_FAIL_SECS: f64 = 1.0;
    /// The share of the database server's connections in use at which the check warns.
    pub(super) const CONNECTIONS_WARN_PERCENT: u64 = 80;
    /// The share of the database server's connections in use at which the check fails.
    pub(super) const CONNECTIONS_FAIL_PERCENT: u64 = 95;
    /// The number of uncommitted events at which the next commitment is slow. Taken from the runbook.
    pub(super) const UNCOMMITTED_EVENTS: u64 = 10_000;
    /// How long an event may stay uncommitted in a stream that has commitments.
    pub(super) const UNCOMMITTED_SECS: u64 = 86_400;
    /// The share of dead rows in a table above which the check warns.
    pub(super) const DEAD_ROWS_PERCENT: u64 = 20;
    /// The row count below which a table's statistics are ignored.
    pub(super) const TABLE_ROWS_MIN: u64 = 10_000;
    /// The size at which an unused index causes a warning.
    pub(super) const UNUSED_INDEX_BYTES: u64 = 64 << 20;
    /// The age of the newest backup at which the check warns.
    pub(super) const BACKUP_WARN_SECS: u64 = 26 * 3_600;
    /// The age of the newest backup at which the check fails.
    pub(super) const BACKUP_FAIL_SECS: u64 = 3 * 86_400;
}

/// Formats a byte count in human-readable units.
fn format_bytes(bytes: u64) -> String {
    bytesize::ByteSize(bytes).to_string()
}

/// Returns `part` as a percentage of `whole`, or 0 if `whole` is 0.
fn percent(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0)
}
