//! Health check facts of a healthy node, and helpers that change one of them.
//!
//! A test changes only what its fault requires, so that no other check is triggered.

use std::collections::BTreeMap;

use bowline_event_log::checks::{
    AuthenticationMode, BackupFacts, BreakerFacts, CacheFacts, ClientConnectionFacts, ClockOffset, DiskFacts,
    EventLogFacts, FollowerFacts, HealthCheckMetrics, HealthProbeFailure, HealthProbeResponse, ListenFacts,
    NodeFacts, PoolFacts, ProcessFacts, QueueFacts, SequencerFacts, StoreProbeFacts, StreamsFacts,
};
use bowline_runtime::{BreakerState, HistogramSnapshot};
use bowline_store::{
    BackendActivity, CommitmentChainFacts, CommitmentChainPosition, CommitmentOrigin, CommitmentRecord,
    ConnectionFacts, DeadLetterCount, IndexFacts, LetterStatus, SchemaFacts, StoreFacts,
    StreamCounterLockInfo, StreamFacts, TableFacts, TenantLoad,
};
use bowline_types::{BatchId, EngineKind, Limits, StoreId, StreamId, TenantId, Timestamp};
use bowline_ves::{Commitment, Hash, Tree};

pub(super) const NOW: i64 = 1_700_000_000_000_000;
pub(super) const SECOND: i64 = 1_000_000;
pub(super) const STREAM: StreamId =
    StreamId::new(TenantId::from_bytes([1; 16]), StoreId::from_bytes([2; 16]));

/// Returns metrics for 100 requests, all within 250 ms, with 1 of 100 events rejected.
pub(super) fn healthy_metrics() -> HealthCheckMetrics {
    HealthCheckMetrics {
        ingest_seconds: HistogramSnapshot { count: 100, up_to: vec![(0.25, 100), (1.0, 100)] },
        events_received: 100,
        events_rejected: BTreeMap::from([("invalid_signature".to_owned(), 1)]),
        store_errors: BTreeMap::from([("unavailable".to_owned(), 0), ("full".to_owned(), 0)]),
        ..HealthCheckMetrics::default()
    }
}

pub(super) fn at(micros: i64) -> Timestamp {
    Timestamp::from_micros(micros)
}

pub(super) fn probe_response(
    status: u16,
    message: &str,
    failure: Option<HealthProbeFailure>,
) -> HealthProbeResponse {
    HealthProbeResponse { status, message: message.to_owned(), failure, took_ms: 2 }
}

pub(super) fn node() -> NodeFacts {
    NodeFacts {
        status: "healthy".to_owned(),
        service: "stateset-sequencer".to_owned(),
        version: "0.1.1".to_owned(),
        timestamp: at(NOW),
        uptime_secs: 60,
        draining: false,
        store: StoreProbeFacts {
            engine: EngineKind::Postgres,
            reachable: true,
            writable: true,
            response_time_ms: 1,
            schema_version: 2,
        },
        pool: PoolFacts { max: 10, open: 3, active: 1, idle: 2, utilization: "10.0%".to_owned() },
        queue: QueueFacts { pending_events: 0, pending_events_max: 100, refused_total: 0 },
        streams: Some(StreamsFacts { count: 1, events: 4, uncommitted: 0, most_behind: Vec::new() }),
        followers: vec![
            FollowerFacts {
                name: "commitments".to_owned(),
                lag_events: 5_000_000,
                errors: 0,
                failing_secs: 0,
            },
            FollowerFacts { name: "index".to_owned(), lag_events: 3, errors: 0, failing_secs: 0 },
        ],
        caches: vec![CacheFacts {
            name: "agent_keys".to_owned(),
            entries: 1,
            entries_max: Some(9),
            hits: 1,
            misses: 1,
        }],
        circuit_breakers: ["store", "anchor"]
            .map(|name| BreakerFacts { name: name.to_owned(), state: BreakerState::Closed, opened_total: 0 })
            .to_vec(),
        roles: Vec::new(),
        connections: ClientConnectionFacts { open: 1, max: 4_096, event_streams: 0, event_streams_max: 256 },
        limits: Limits::default(),
        listen: ListenFacts {
            address: "127.0.0.1:8080".to_owned(),
            loopback: true,
            tls_or_proxy: false,
            untrusted_proxy: None,
            auth: AuthenticationMode::Required,
        },
        sequencer: SequencerFacts { sequencer_id: String::new(), key_version: 1, public_key: String::new() },
        disk: DiskFacts { free_bytes: 50 << 30, total_bytes: 100 << 30 },
        process: ProcessFacts {
            resident_bytes: 50 << 20,
            threads: 4,
            open_files: 30,
            open_files_max: Some(1_024),
        },
        parts: serde_json::Map::new(),
    }
}

pub(super) fn commitment(start: u64, end: u64, prev: Hash) -> Commitment {
    let tree = Tree::new((start..=end).map(|n| Hash::new([n as u8; 32])).collect());
    Commitment::seal(BatchId::random(), STREAM, &tree, start, end, prev, at(NOW)).unwrap()
}

pub(super) fn record(commitment: Commitment) -> CommitmentRecord {
    let chain = CommitmentChainPosition { position: 1, corrected_by: None, reason: None };
    CommitmentRecord { commitment, origin: CommitmentOrigin::Client, chain, anchor: None }
}

pub(super) fn chain() -> Vec<CommitmentRecord> {
    let first = commitment(1, 2, Hash::ZERO);
    let second = commitment(3, 4, first.new_state_root);
    vec![record(first), record(second)]
}

pub(super) fn store() -> StoreFacts {
    let table = TableFacts {
        name: "ves_events".to_owned(),
        rows: 50_000,
        dead_rows: 10,
        bytes: 1 << 20,
        analyzed_at: Some(at(NOW)),
        changed_rows: 10,
    };
    let index = IndexFacts {
        name: "ves_events_type".to_owned(),
        table: "ves_events".to_owned(),
        scans: Some(0),
        bytes: 8_192,
        usable: true,
        unique: false,
    };
    StoreFacts {
        engine: EngineKind::Postgres,
        schema: Ok(SchemaFacts { found: 2, known: 2, is_usable: true }),
        streams: Ok(vec![StreamFacts {
            stream: STREAM,
            head: 20,
            committed: 4,
            updated_at: at(NOW),
            uncommitted_since: Some(at(NOW - 60 * SECOND)),
            scanned_from: 11,
            present: 10,
            last: 20,
            gaps: Vec::new(),
        }]),
        chains: Ok(vec![CommitmentChainFacts { commitments: chain(), is_complete: true }]),
        dead_letters: Ok(vec![DeadLetterCount {
            status: LetterStatus::Resolved,
            count: 7,
            oldest: Some(at(0)),
        }]),
        tables: Ok(vec![table]),
        indexes: Ok(vec![index]),
        connections: Ok(ConnectionFacts { active: 1, used: 10, max: 100, long_idle: 0 }),
        activity: Ok(Vec::new()),
        counter_locks: Ok(Vec::new()),
        busiest_tenants: Ok(vec![TenantLoad { tenant_id: STREAM.tenant_id, events: 20 }]),
        sources: Ok(Vec::new()),
        damage: Ok(None),
    }
}

pub(super) fn healthy() -> EventLogFacts {
    let clock = ClockOffset { ahead_ms: 3, uncertainty_ms: 2 };
    EventLogFacts {
        health: Ok(probe_response(200, "healthy", None)),
        ready: Ok(probe_response(200, "ready", None)),
        metrics: Ok(healthy_metrics()),
        window_secs: None,
        node: Ok(node()),
        node_clock: Ok(clock),
        store: Ok(store()),
        database_clock: Ok(clock),
        backup: Ok(BackupFacts {
            lacks_keys: false,
            needs_recovery_key: true,
            location: "backups".to_owned(),
            newest: Some(at(NOW - 3_600 * SECOND)),
        }),
        now: at(NOW),
    }
}

pub(super) fn with_node_change(change: impl Fn(&mut NodeFacts)) -> EventLogFacts {
    let mut facts = healthy();
    change(facts.node.as_mut().unwrap());
    facts
}

pub(super) fn with_store_change(change: impl Fn(&mut StoreFacts)) -> EventLogFacts {
    let mut facts = healthy();
    change(facts.store.as_mut().unwrap());
    facts
}

pub(super) fn with_stream_change(change: impl Fn(&mut StreamFacts)) -> EventLogFacts {
    with_store_change(|store| change(&mut store.streams.as_mut().unwrap()[0]))
}

pub(super) fn with_metrics_change(change: impl Fn(&mut HealthCheckMetrics)) -> EventLogFacts {
    let mut facts = healthy();
    change(facts.metrics.as_mut().unwrap());
    facts
}

pub(super) fn activity(secs: f64, waits_for_lock: bool, blocked_by: Vec<i32>) -> BackendActivity {
    let application = "psql".to_owned();
    let query = "SELECT 1".to_owned();
    BackendActivity { pid: 77, application, secs, waits_for_lock, blocked_by, query }
}

pub(super) fn lock(secs: f64, blocks: u64) -> StreamCounterLockInfo {
    StreamCounterLockInfo { pid: 4711, application: "psql".to_owned(), granted: true, secs, blocks }
}
