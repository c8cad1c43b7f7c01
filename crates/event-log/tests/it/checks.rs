//! Tests of the event log's health checks, on the inputs (facts) of a healthy node and on the same inputs
//! with one fault.
//!
//! Every check must detect its own fault, report the measured value and the fix, and report nothing for a
//! healthy node.

mod healthy;

use bowline_event_log::checks::{
    AuthenticationMode, BackupFacts, CHECKS, ClockOffset, EventLogFacts, HealthProbeFailure,
};
use bowline_runtime::{BreakerState, CheckStatus};
use bowline_store::{CommitmentRecord, LetterStatus};
use bowline_ves::{Commitment, Hash};

use self::healthy::{
    NOW, SECOND, activity, at, commitment, healthy, lock, probe_response, record, with_metrics_change,
    with_node_change, with_store_change, with_stream_change,
};

#[test]
fn all_checks_pass_on_healthy_facts() {
    let facts = healthy();
    for check in CHECKS {
        let checked = check.run(&facts);
        assert_eq!(checked.finding.status, CheckStatus::Ok, "{checked:?}");
        assert_eq!(checked.finding.fix, None, "{checked:?}");
        assert!(!checked.finding.evidence.is_empty() || checked.check == "anchor", "{checked:?}");
    }
    let mut names: Vec<_> = CHECKS.iter().map(|check| check.name).collect();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), CHECKS.len());
}

#[test]
fn checks_without_facts_are_skipped_with_the_reason() {
    let reason = || "the reason".to_owned();
    let blind = EventLogFacts {
        health: Ok(probe_response(200, "healthy", None)),
        ready: Ok(probe_response(200, "ready", None)),
        metrics: Err(reason()),
        node: Err(reason()),
        node_clock: Err(reason()),
        store: Err(reason()),
        database_clock: Err(reason()),
        backup: Err(reason()),
        ..healthy()
    };
    for check in CHECKS.iter().filter(|check| !["health", "ready"].contains(&check.name)) {
        let finding = check.run(&blind).finding;
        assert_eq!(finding.status, CheckStatus::Skipped, "{}: {finding:?}", check.name);
        assert!(finding.cause.contains("the reason"), "{}: {finding:?}", check.name);
    }
}

#[test]
fn corrected_commitment_passes_the_check() {
    let facts = with_store_change(|store| {
        let chain = &mut store.chains.as_mut().unwrap()[0].commitments;
        let wrong = chain[1].commitment.batch_id;
        let root = chain[1].commitment.new_state_root;
        let correction = Commitment { corrects: Some(wrong), ..commitment(3, 4, root) };
        chain[1].chain.corrected_by = Some(correction.batch_id);
        chain[1].commitment.merkle_root = Hash::ZERO;
        let next = commitment(5, 6, correction.new_state_root);
        chain.extend([record(correction), record(next)]);
    });
    let check = CHECKS.iter().find(|check| check.name == "commitments").unwrap();
    assert_eq!((check.evaluate)(&facts).status, CheckStatus::Ok);
}

#[test]
fn each_fault_triggers_only_its_check_and_fix() {
    let broken = |change: fn(&mut Vec<CommitmentRecord>)| {
        with_store_change(move |store| change(&mut store.chains.as_mut().unwrap()[0].commitments))
    };
    let slow = with_metrics_change(|metrics| metrics.ingest_seconds.up_to[0].1 = 90);
    let not_ready = |failure| {
        let ready = Ok(probe_response(503, "not_ready", Some(failure)));
        EventLogFacts { ready, ..healthy() }
    };
    let faults: Vec<(&str, EventLogFacts, CheckStatus, &str)> = vec![
        (
            "health",
            EventLogFacts { health: Err("refused".to_owned()), ..healthy() },
            CheckStatus::Fail,
            "bowline serve",
        ),
        (
            "health",
            EventLogFacts {
                health: Ok(probe_response(404, "", Some(HealthProbeFailure::NotANode))),
                ..healthy()
            },
            CheckStatus::Fail,
            "bowline serve",
        ),
        (
            "ready",
            not_ready(HealthProbeFailure::DatabaseUnavailable),
            CheckStatus::Fail,
            "start the database",
        ),
        (
            "ready",
            not_ready(HealthProbeFailure::DatabaseReadOnly),
            CheckStatus::Fail,
            "connect the node to the primary",
        ),
        ("ready", not_ready(HealthProbeFailure::Rewound), CheckStatus::Fail, "rewind status"),
        ("ready", not_ready(HealthProbeFailure::DiskFull), CheckStatus::Fail, "--check disk_space"),
        ("ready", not_ready(HealthProbeFailure::WorkStopped), CheckStatus::Warn, "`stopped`"),
        ("ready", not_ready(HealthProbeFailure::Draining), CheckStatus::Fail, "bowline serve"),
        ("db_pool", with_node_change(|node| node.pool.active = 10), CheckStatus::Warn, "MAX_DB_CONNECTIONS"),
        ("ingest_latency", slow, CheckStatus::Warn, "--check counter_locks"),
        (
            "queue",
            with_node_change(|node| node.queue.pending_events = 80),
            CheckStatus::Warn,
            "pending_events_max",
        ),
        (
            "rate_limits",
            with_metrics_change(|figures| figures.rate_limited = 1),
            CheckStatus::Warn,
            "RATE_LIMIT_PER_MINUTE",
        ),
        (
            "signatures",
            with_metrics_change(|figures| *figures.events_rejected.get_mut("invalid_signature").unwrap() = 6),
            CheckStatus::Warn,
            "bowline keys list",
        ),
        (
            "store_errors",
            with_metrics_change(|figures| *figures.store_errors.get_mut("unavailable").unwrap() = 1),
            CheckStatus::Warn,
            "lock_contention",
        ),
        (
            "store_errors",
            with_metrics_change(|figures| *figures.store_errors.get_mut("full").unwrap() = 1),
            CheckStatus::Fail,
            "free disk space",
        ),
        (
            "circuit_breakers",
            with_node_change(|node| node.circuit_breakers[0].state = BreakerState::Open),
            CheckStatus::Fail,
            "DATABASE_URL",
        ),
        (
            "followers",
            with_node_change(|node| node.followers[1].lag_events = 100_000),
            CheckStatus::Warn,
            "Follower fell back",
        ),
        (
            "followers",
            with_node_change(|node| node.followers[0].failing_secs = 60),
            CheckStatus::Fail,
            "fell back",
        ),
        (
            "memory",
            with_node_change(|node| node.process.resident_bytes = 5 << 30),
            CheckStatus::Warn,
            "CACHE_AGENT_KEY_MAX",
        ),
        (
            "memory",
            with_node_change(|node| node.process.open_files = 1_000),
            CheckStatus::Warn,
            "LimitNOFILE",
        ),
        (
            "disk_space",
            with_node_change(|node| node.disk.free_bytes = 10 << 30),
            CheckStatus::Warn,
            "free disk space",
        ),
        (
            "disk_space",
            with_node_change(|node| node.disk.free_bytes = 1 << 30),
            CheckStatus::Fail,
            "free disk space",
        ),
        (
            "clock_skew",
            EventLogFacts {
                node_clock: Ok(ClockOffset { ahead_ms: -1_500, uncertainty_ms: 100 }),
                ..healthy()
            },
            CheckStatus::Warn,
            "NTP",
        ),
        (
            "clock_skew",
            EventLogFacts {
                database_clock: Ok(ClockOffset { ahead_ms: 60_000, uncertainty_ms: 100 }),
                ..healthy()
            },
            CheckStatus::Fail,
            "NTP",
        ),
        ("exposure", with_node_change(|node| node.listen.loopback = false), CheckStatus::Warn, "TLS"),
        (
            "exposure",
            with_node_change(|node| node.listen.auth = AuthenticationMode::Disabled),
            CheckStatus::Warn,
            "AUTH_MODE=required",
        ),
        (
            "migrations",
            with_store_change(|store| store.schema.as_mut().unwrap().found = 1),
            CheckStatus::Fail,
            "bowline migrate",
        ),
        (
            "migrations",
            with_store_change(|store| store.schema.as_mut().unwrap().found = 3),
            CheckStatus::Warn,
            "finish the upgrade",
        ),
        (
            "migrations",
            with_store_change(|store| {
                store.schema = Ok(bowline_store::SchemaFacts { found: 3, known: 2, is_usable: false })
            }),
            CheckStatus::Fail,
            "newer binary",
        ),
        (
            "lock_contention",
            with_store_change(|store| store.activity = Ok(vec![activity(6.0, false, vec![])])),
            CheckStatus::Warn,
            "pg_cancel_backend(77)",
        ),
        (
            "lock_contention",
            with_store_change(|store| store.activity = Ok(vec![activity(2.0, true, vec![99])])),
            CheckStatus::Fail,
            "pg_terminate_backend(99)",
        ),
        (
            "counter_locks",
            with_store_change(|store| store.counter_locks = Ok(vec![lock(6.0, 0)])),
            CheckStatus::Warn,
            "pg_terminate_backend(4711)",
        ),
        (
            "counter_locks",
            with_store_change(|store| store.counter_locks = Ok(vec![lock(2.0, 1)])),
            CheckStatus::Fail,
            "pg_terminate_backend(4711)",
        ),
        (
            "db_connections",
            with_store_change(|store| store.connections.as_mut().unwrap().used = 80),
            CheckStatus::Warn,
            "max_connections",
        ),
        (
            "db_connections",
            with_store_change(|store| store.connections.as_mut().unwrap().used = 96),
            CheckStatus::Fail,
            "max_connections",
        ),
        (
            "database_file",
            with_store_change(|store| store.damage = Ok(Some("row 7".to_owned()))),
            CheckStatus::Fail,
            "restore",
        ),
        (
            "sequence_gaps",
            with_stream_change(|stream| stream.gaps = vec![(13, 14)]),
            CheckStatus::Fail,
            "stop appending",
        ),
        ("sequence_gaps", with_stream_change(|stream| stream.last = 21), CheckStatus::Fail, "stop appending"),
        (
            "commitments",
            broken(|chain| chain[1].commitment.merkle_root = Hash::ZERO),
            CheckStatus::Fail,
            "bowline commitments correct",
        ),
        (
            "commitments",
            broken(|chain| chain.rotate_left(1)),
            CheckStatus::Fail,
            "bowline commitments correct",
        ),
        (
            "commitments",
            broken(|chain| chain.push(record(commitment(6, 7, chain[1].commitment.new_state_root)))),
            CheckStatus::Fail,
            "bowline commitments correct",
        ),
        (
            "commitment_lag",
            with_stream_change(|stream| stream.head = 10_004),
            CheckStatus::Warn,
            "bowline commitments create",
        ),
        (
            "commitment_lag",
            with_stream_change(|stream| stream.uncommitted_since = Some(at(NOW - 90_000 * SECOND))),
            CheckStatus::Warn,
            "auto",
        ),
        (
            "dead_letters",
            with_store_change(|store| store.dead_letters.as_mut().unwrap()[0].status = LetterStatus::Pending),
            CheckStatus::Warn,
            "bowline dead-letters retry",
        ),
        (
            "tables",
            with_store_change(|store| store.tables.as_mut().unwrap()[0].dead_rows = 20_000),
            CheckStatus::Warn,
            "VACUUM ANALYZE ves_events",
        ),
        (
            "tables",
            with_store_change(|store| store.tables.as_mut().unwrap()[0].analyzed_at = None),
            CheckStatus::Warn,
            "'ANALYZE ves_events",
        ),
        (
            "indexes",
            with_store_change(|store| store.indexes.as_mut().unwrap()[0].usable = false),
            CheckStatus::Fail,
            "REINDEX",
        ),
        (
            "indexes",
            with_store_change(|store| store.indexes.as_mut().unwrap()[0].bytes = 65 << 20),
            CheckStatus::Warn,
            "dropped",
        ),
        (
            "backups",
            EventLogFacts {
                backup: Ok(BackupFacts {
                    location: "b".to_owned(),
                    newest: None,
                    lacks_keys: false,
                    needs_recovery_key: false,
                }),
                ..healthy()
            },
            CheckStatus::Fail,
            "bowline backup create",
        ),
        (
            "backups",
            EventLogFacts {
                backup: Ok(BackupFacts {
                    lacks_keys: false,
                    needs_recovery_key: false,
                    location: "b".to_owned(),
                    newest: Some(at(NOW - 100_000 * SECOND)),
                }),
                ..healthy()
            },
            CheckStatus::Warn,
            "bowline backup create",
        ),
        (
            "anchor",
            with_node_change(|node| node.circuit_breakers[1].state = BreakerState::Open),
            CheckStatus::Fail,
            "eth_blockNumber",
        ),
    ];
    // An open anchor breaker is also reported by the general circuit breaker check.
    let allowed = |name: &str| match name {
        "anchor" => vec!["circuit_breakers"],
        _ => Vec::new(),
    };
    let mut found = std::collections::HashSet::new();
    for (name, facts, status, fix) in faults {
        for check in CHECKS {
            let finding = check.run(&facts).finding;
            if check.name == name {
                assert_eq!(finding.status, status, "{name}: {finding:?}");
                assert!(finding.fix.as_ref().is_some_and(|mends| mends.contains(fix)), "{name}: {finding:?}");
                assert!(
                    finding.evidence.iter().any(|evidence| evidence.threshold.is_some())
                        || name == "exposure",
                    "{finding:?}"
                );
                found.insert(name);
            } else if !allowed(name).contains(&check.name) {
                let calm = matches!(finding.status, CheckStatus::Ok | CheckStatus::Skipped);
                assert!(calm, "{name} makes {} say {finding:?}", check.name);
            }
        }
    }
    assert_eq!(found.len(), CHECKS.len(), "every check has trouble of its own here");
}
