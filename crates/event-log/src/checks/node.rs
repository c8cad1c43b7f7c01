//! Checks on what a node reports about itself at `/health`, `/ready`, `/health/counters` and
//! `/health/detailed`.
//!
//! A metric that a node of another version does not report counts as 0, so that its other metrics can still
//! be checked. This module does not know how the metrics are fetched.

use bowline_runtime::{BreakerState, CheckFinding, HistogramSnapshot, PlantedDefect};
use bowline_types::EngineKind;

use super::facts::{AuthenticationMode, EventLogFacts, HealthProbeFailure, NodeFacts};
use super::node_metrics::HealthCheckMetrics;
use super::{format_bytes, percent, threshold};
use crate::committer;

/// Returns the metrics, or a skipped finding if they are unavailable.
fn require_metrics(facts: &EventLogFacts) -> Result<&HealthCheckMetrics, CheckFinding> {
    facts.metrics.as_ref().map_err(|reason| CheckFinding::skipped(format!("no metrics: {reason}")))
}

/// Returns the node's facts, or a skipped finding if they are unavailable.
fn require_node_facts(facts: &EventLogFacts) -> Result<&NodeFacts, CheckFinding> {
    facts.node.as_ref().map_err(|reason| CheckFinding::skipped(format!("no /health/detailed: {reason}")))
}

/// Describes the period that the metrics cover.
fn describe_window(facts: &EventLogFacts) -> String {
    facts.window_secs.map_or_else(|| "since the node started".to_owned(), |secs| format!("within {secs} s"))
}

pub(super) fn health(facts: &EventLogFacts) -> CheckFinding {
    match &facts.health {
        Ok(answer) if answer.failure.is_none() => CheckFinding::ok("the process is responding")
            .with_evidence("/health", format!("200 in {} ms", answer.took_ms)),
        Ok(answer) if answer.failure == Some(HealthProbeFailure::PlantedDefect) => CheckFinding::fail(
            "the node runs with a planted defect, and breaks its guarantees on purpose",
            format!("unset {} and restart the node", PlantedDefect::VARIABLE),
        )
        .with_threshold_evidence("planted defect", &answer.message, "none"),
        Ok(answer) => {
            CheckFinding::fail("the service at this address is not a healthy node", "bowline serve")
                .with_threshold_evidence(
                    "/health",
                    format!("{} {}", answer.status, answer.message),
                    "200 healthy",
                )
        }
        Err(reason) => {
            CheckFinding::fail("no response: the node is not running at this address", "bowline serve")
                .with_threshold_evidence("/health", reason, "200 healthy")
        }
    }
}

pub(super) fn ready(facts: &EventLogFacts) -> CheckFinding {
    match &facts.ready {
        Ok(answer) => {
            let (cause, fix) = match answer.failure {
                None => {
                    let took = format!("200 in {} ms", answer.took_ms);
                    return CheckFinding::ok("requests are served").with_evidence("/ready", took);
                }
                Some(HealthProbeFailure::WorkStopped) => {
                    let fix = "fix the cause shown in `stopped` and in the node's log";
                    return CheckFinding::warn("requests are served, but other work is stalled", fix)
                        .with_threshold_evidence("stopped", &answer.message, "nothing");
                }
                Some(HealthProbeFailure::DatabaseReadOnly) => (
                    "the node's database responds but rejects writes: it is a standby, was made read-only, or had a disk error",
                    "connect the node to the primary (DATABASE_URL), or turn off `default_transaction_read_only`; if the \
                     log shows `Disk error`, repair the disk and the node recovers automatically",
                ),
                Some(HealthProbeFailure::Rewound) => (
                    "the node has halted, because its database has lost acknowledged data",
                    "see `bowline rewind status`",
                ),
                Some(HealthProbeFailure::IncompatibleSchema) => (
                    "the database's schema has changed, and the node cannot use it",
                    "run the release that matches the schema on this node; see docs/operations/upgrading.md",
                ),
                Some(HealthProbeFailure::DatabaseUnavailable) => (
                    "the node's database does not respond; the node returns 503 and recovers automatically",
                    "start the database, and check DATABASE_URL with `bowline config check`; the last `Database does not \
                     answer` log entry shows the cause, such as a certificate error; for `too many connections` see the \
                     check db_connections, and if it is running, the check replication",
                ),
                Some(HealthProbeFailure::DiskFull) => (
                    "the data folder's disk is nearly full: events are rejected with 507, but reads still work",
                    "free disk space (see `bowline doctor --check disk_space`); no restart is needed",
                ),
                Some(HealthProbeFailure::Draining) => {
                    ("the node is stopping and no longer accepts requests", "bowline serve")
                }
                Some(HealthProbeFailure::NotANode | HealthProbeFailure::PlantedDefect) => {
                    ("the service at this address does not report why it is not ready", "bowline serve")
                }
            };
            CheckFinding::fail(cause, fix).with_threshold_evidence(
                "/ready",
                format!("{} {}", answer.status, answer.message),
                "200 ready",
            )
        }
        Err(reason) => {
            CheckFinding::fail("no response: the node is not running at this address", "bowline serve")
                .with_threshold_evidence("/ready", reason, "200 ready")
        }
    }
}

pub(super) fn db_pool(facts: &EventLogFacts) -> CheckFinding {
    let node = match require_node_facts(facts) {
        Ok(node) => node,
        Err(skipped) => return skipped,
    };
    let pool = &node.pool;
    let used = percent(pool.active, pool.max);
    let finding = if used >= threshold::POOL_PERCENT && node.store.engine == EngineKind::Postgres {
        CheckFinding::warn(
            "the pool is exhausted: requests wait for a connection",
            format!(
                "raise MAX_DB_CONNECTIONS (store.connections_max), now {}, and restart the node",
                pool.max
            ),
        )
    } else {
        CheckFinding::ok("connections are available")
    };
    finding
        .with_threshold_evidence(
            "in use",
            format!("{} of {} ({used} %)", pool.active, pool.max),
            format!("{} %", threshold::POOL_PERCENT),
        )
        .with_evidence("idle", pool.idle)
}

pub(super) fn ingest_latency(facts: &EventLogFacts) -> CheckFinding {
    let counters = match require_metrics(facts) {
        Ok(counters) => counters,
        Err(skipped) => return skipped,
    };
    let p99 = |seconds: &HistogramSnapshot| seconds.quantile(0.99).map(|seconds| seconds * 1_000.0);
    let waits = p99(&counters.append_seconds);
    let Some(p99) = p99(&counters.ingest_seconds) else {
        return CheckFinding::ok(format!("no ingest request {}", describe_window(facts)));
    };
    let finding = match p99 > threshold::INGEST_P99_MS {
        true => CheckFinding::warn(
            "ingest is slow",
            "bowline doctor --check db_pool --check lock_contention --check counter_locks --check indexes; then use \
             larger batches, or split hot streams across several stores",
        ),
        false => CheckFinding::ok("ingest is fast enough"),
    };
    let finding = finding
        .with_threshold_evidence(
            format!("p99 {}", describe_window(facts)),
            format!("{p99:.0} ms"),
            format!("{:.0} ms", threshold::INGEST_P99_MS),
        )
        .with_evidence("requests", counters.ingest_seconds.count);
    match waits {
        Some(waits) => finding.with_evidence("p99 of the store's commits", format!("{waits:.0} ms")),
        None => finding,
    }
}

pub(super) fn queue(facts: &EventLogFacts) -> CheckFinding {
    let queue = match require_node_facts(facts) {
        Ok(node) => &node.queue,
        Err(skipped) => return skipped,
    };
    let used = percent(queue.pending_events, queue.pending_events_max);
    let finding = match used >= threshold::QUEUE_PERCENT {
        true => CheckFinding::warn(
            "events arrive faster than the store can write them; excess requests get 503 with Retry-After",
            "bowline doctor --check ingest_latency --check lock_contention; or raise line.limits.pending_events_max",
        ),
        false => CheckFinding::ok("events are written as they arrive"),
    };
    finding
        .with_threshold_evidence(
            "waiting",
            format!("{} of {}", queue.pending_events, queue.pending_events_max),
            format!("{} %", threshold::QUEUE_PERCENT),
        )
        .with_evidence("refused since the start", queue.refused_total)
}

pub(super) fn rate_limits(facts: &EventLogFacts) -> CheckFinding {
    let counters = match require_metrics(facts) {
        Ok(counters) => counters,
        Err(skipped) => return skipped,
    };
    let refused = counters.rate_limited;
    let finding = match refused > 0 {
        true => CheckFinding::warn(
            "requests were rejected by a rate limit",
            "raise RATE_LIMIT_PER_MINUTE or the limit of the tenant's API key, or have the tenant send larger batches",
        ),
        false => CheckFinding::ok("no request was rejected by a rate limit"),
    };
    let mut finding =
        finding.with_threshold_evidence(format!("429 responses {}", describe_window(facts)), refused, 1);
    if let Ok(tenants) = facts.store.as_ref().map_err(String::clone).and_then(|s| s.busiest_tenants.clone()) {
        for load in tenants {
            finding = finding.with_evidence(
                format!("tenant {}", load.tenant_id),
                format!("{} events in the last hour", load.events),
            );
        }
    }
    finding
}

pub(super) fn signatures(facts: &EventLogFacts) -> CheckFinding {
    let counters = match require_metrics(facts) {
        Ok(counters) => counters,
        Err(skipped) => return skipped,
    };
    let reasons = ["invalid_signature", "agent_key_invalid", "invalid_payload_hash", "invalid_cipher_hash"];
    let of = |reason: &str| counters.events_rejected.get(reason).copied().unwrap_or(0);
    let counted = reasons.map(|reason| (reason, of(reason)));
    let rejected: u64 = counted.iter().map(|(_, count)| count).sum();
    let received = counters.events_received;
    let share = if received > 0 { rejected as f64 * 100.0 / received as f64 } else { 0.0 };
    let mut finding = match share > threshold::REJECTED_PERCENT {
        true => CheckFinding::warn(
            "many events fail verification: a wrong or unregistered key, clock skew, or an agent that computes its \
             signing hash differently",
            "bowline keys list --tenant TENANT; each rejection in an ingest response identifies the event, reason and field",
        ),
        false => CheckFinding::ok("events pass verification"),
    };
    finding = finding.with_threshold_evidence(
        format!("rejected {}", describe_window(facts)),
        format!("{rejected} of {received} ({share:.1} %)"),
        format!("{} %", threshold::REJECTED_PERCENT),
    );
    for (reason, count) in counted.into_iter().filter(|(_, count)| *count > 0) {
        finding = finding.with_evidence(reason, count);
    }
    finding
}

pub(super) fn store_errors(facts: &EventLogFacts) -> CheckFinding {
    let counters = match require_metrics(facts) {
        Ok(counters) => counters,
        Err(skipped) => return skipped,
    };
    let of = |kind: &str| counters.store_errors.get(kind).copied().unwrap_or(0);
    let unavailable = of("unavailable");
    let unknown = of("outcome_unknown");
    let full = of("full");
    let internal = of("internal");
    let finding = if of("damaged") > 0 {
        CheckFinding::fail(
            "the node has read damaged records; the work that needs them is stopped",
            "search the node's log for `damaged`, run `bowline verify store`, then restore a backup",
        )
    } else if full > 0 {
        CheckFinding::fail(
            "the store ran out of space",
            "free disk space for the database; see the check disk_space",
        )
    } else if internal > 0 {
        CheckFinding::warn("the store failed unexpectedly", "search the node's log for `the store failed`")
    } else if unavailable + unknown > 0 {
        CheckFinding::warn(
            "the store was unavailable, or a statement waited too long for a lock",
            "bowline doctor --check ready --check lock_contention; see the node's log for the database error",
        )
    } else {
        CheckFinding::ok("the store reported no errors")
    };
    let kinds = [
        ("unavailable", unavailable),
        ("outcome unknown", unknown),
        ("full", full),
        ("internal", internal),
        ("damaged", of("damaged")),
    ];
    let name = |kind: &str| format!("{kind} {}", describe_window(facts));
    kinds
        .into_iter()
        .fold(finding, |finding, (kind, count)| finding.with_threshold_evidence(name(kind), count, 1))
}

pub(super) fn circuit_breakers(facts: &EventLogFacts) -> CheckFinding {
    let breakers = match require_node_facts(facts) {
        Ok(node) => &node.circuit_breakers,
        Err(skipped) => return skipped,
    };
    if breakers.is_empty() {
        return CheckFinding::not_applicable("the node has no circuit breakers");
    }
    let open = breakers.iter().find(|breaker| breaker.state != BreakerState::Closed);
    let finding = match open {
        Some(breaker) => CheckFinding::fail(
            format!("{} is unavailable; calls to it fail immediately until a probe succeeds", breaker.name),
            match breaker.name.as_str() {
                "store" => {
                    "start the database, and check DATABASE_URL with `bowline config check`".to_owned()
                }
                name => format!(
                    "make sure that the service behind {name} responds; the breaker then closes automatically"
                ),
            },
        ),
        None => CheckFinding::ok("no circuit breaker is open"),
    };
    breakers.iter().fold(finding, |finding, breaker| {
        let value = format!("{}, opened {} times", breaker.state.as_str(), breaker.opened_total);
        finding.with_threshold_evidence(breaker.name.clone(), value, "not closed")
    })
}

pub(super) fn followers(facts: &EventLogFacts) -> CheckFinding {
    let followers = match require_node_facts(facts) {
        Ok(node) => &node.followers,
        Err(skipped) => return skipped,
    };
    if let Some(failing) = followers.iter().find(|follower| follower.failing_secs >= threshold::FAILING_SECS)
    {
        return CheckFinding::fail(
            format!("{} keeps failing", failing.name),
            "search the node's log for `fell back`",
        )
        .with_threshold_evidence("failing for, s", failing.failing_secs, threshold::FAILING_SECS);
    }
    // Commitment lag has its own check, because without automatic commitments it only grows.
    let followers: Vec<_> =
        followers.iter().filter(|follower| follower.name != committer::FOLLOWER).collect();
    let Some(slowest) = followers.iter().max_by_key(|follower| follower.lag_events) else {
        return CheckFinding::not_applicable(
            "the event log has no followers other than commitments; see commitment_lag",
        );
    };
    let finding = match slowest.lag_events >= threshold::FOLLOWER_LAG_EVENTS {
        true => CheckFinding::warn(
            format!("{} is falling behind", slowest.name),
            "search the node's log for `Follower fell back`",
        ),
        false => CheckFinding::ok("followers are keeping up"),
    };
    followers.iter().fold(finding, |finding, follower| {
        let value = format!("{} events behind, {} errors", follower.lag_events, follower.errors);
        finding.with_threshold_evidence(follower.name.clone(), value, threshold::FOLLOWER_LAG_EVENTS)
    })
}

pub(super) fn memory(facts: &EventLogFacts) -> CheckFinding {
    let node = match require_node_facts(facts) {
        Ok(node) => node,
        Err(skipped) => return skipped,
    };
    let process = &node.process;
    let files_max = process.open_files_max.unwrap_or(u64::MAX);
    let finding = if process.resident_bytes >= threshold::RESIDENT_BYTES {
        CheckFinding::warn(
            "the process's memory usage is high",
            "lower MAX_DB_CONNECTIONS, CACHE_AGENT_KEY_MAX or line.limits.pending_events_max, and restart the node",
        )
    } else if percent(process.open_files, files_max) >= threshold::OPEN_FILES_PERCENT {
        CheckFinding::warn(
            "the process is about to run out of open files",
            "raise the limit (`ulimit -n`, LimitNOFILE=), or lower line.limits.connections_max",
        )
    } else {
        CheckFinding::ok("memory and open files are within their limits")
    };
    let finding = finding
        .with_threshold_evidence(
            "in RAM",
            format_bytes(process.resident_bytes),
            format_bytes(threshold::RESIDENT_BYTES),
        )
        .with_threshold_evidence(
            "open files",
            process.open_files_max.map_or_else(
                || process.open_files.to_string(),
                |max| format!("{} of {max}", process.open_files),
            ),
            format!("{} %", threshold::OPEN_FILES_PERCENT),
        );
    node.caches.iter().fold(finding, |finding, cache| {
        let max = cache.entries_max.map(|max| format!(" of {max}")).unwrap_or_default();
        let value = format!("{}{max} entries, {} hits, {} misses", cache.entries, cache.hits, cache.misses);
        finding.with_evidence(format!("cache {}", cache.name), value)
    })
}

pub(super) fn disk_space(facts: &EventLogFacts) -> CheckFinding {
    let disk = match require_node_facts(facts) {
        Ok(node) => &node.disk,
        Err(skipped) => return skipped,
    };
    if disk.total_bytes == 0 {
        return CheckFinding::skipped("the node cannot determine the size of its disk");
    }
    let free = percent(disk.free_bytes, disk.total_bytes);
    let fix = "free disk space: delete old backups and exports, or move the data folder to a larger disk and start with --data";
    let below = |percent: u64, bytes: u64| free < percent && disk.free_bytes < bytes;
    let finding = if below(threshold::DISK_FREE_FAIL_PERCENT, threshold::DISK_FREE_FAIL_BYTES) {
        CheckFinding::fail("the disk is almost full; once it is full, all events are rejected", fix)
    } else if below(threshold::DISK_FREE_WARN_PERCENT, threshold::DISK_FREE_WARN_BYTES) {
        CheckFinding::warn("the disk is filling up", fix)
    } else {
        CheckFinding::ok("the disk has enough free space")
    };
    finding.with_threshold_evidence(
        "free",
        format!("{} of {} ({free} %)", format_bytes(disk.free_bytes), format_bytes(disk.total_bytes)),
        format!(
            "below {} % and {}",
            threshold::DISK_FREE_WARN_PERCENT,
            format_bytes(threshold::DISK_FREE_WARN_BYTES)
        ),
    )
}

pub(super) fn clock_skew(facts: &EventLogFacts) -> CheckFinding {
    let clocks = [("node", &facts.node_clock), ("database", &facts.database_clock)];
    let known = clocks.iter().filter_map(|(name, clock)| clock.as_ref().ok().map(|clock| (*name, clock)));
    let worst = known.clone().max_by_key(|(_, clock)| minimum_skew_ms(clock.ahead_ms, clock.uncertainty_ms));
    let Some((name, clock)) = worst else {
        let reasons: Vec<String> = clocks
            .iter()
            .filter_map(|(name, clock)| clock.as_ref().err().map(|e| format!("{name}: {e}")))
            .collect();
        return CheckFinding::skipped(reasons.join("; "));
    };
    let off = minimum_skew_ms(clock.ahead_ms, clock.uncertainty_ms);
    let cause = format!("the {name}'s clock and this machine's differ");
    let fix = "synchronize the clocks with NTP (`timedatectl set-ntp true`); receipts and key validity depend on the node's clock";
    let finding = if off >= threshold::SKEW_FAIL_MS {
        CheckFinding::fail(cause, fix)
    } else if off >= threshold::SKEW_WARN_MS {
        CheckFinding::warn(cause, fix)
    } else {
        CheckFinding::ok("the clocks agree")
    };
    known.fold(finding, |finding, (name, clock)| {
        let value = format!("{:+} ms, give or take {}", clock.ahead_ms, clock.uncertainty_ms);
        finding.with_threshold_evidence(
            format!("{name} ahead of this machine"),
            value,
            format!("{} ms", threshold::SKEW_WARN_MS),
        )
    })
}

/// Returns a lower bound on a clock's skew in milliseconds, allowing for the uncertainty of the measurement.
fn minimum_skew_ms(ahead_ms: i64, uncertainty_ms: i64) -> u64 {
    ahead_ms.unsigned_abs().saturating_sub(uncertainty_ms.unsigned_abs())
}

pub(super) fn exposure(facts: &EventLogFacts) -> CheckFinding {
    let listen = match require_node_facts(facts) {
        Ok(node) => &node.listen,
        Err(skipped) => return skipped,
    };
    let finding = if listen.auth == AuthenticationMode::Disabled && !listen.loopback {
        CheckFinding::fail(
            "anyone who can reach the node has full access",
            "set AUTH_MODE=required and restart the node",
        )
    } else if let Some(proxy) = listen.untrusted_proxy {
        CheckFinding::warn(
            format!(
                "{proxy} forwards requests but is not a trusted proxy, so its clients share one address and can lock each other out"
            ),
            format!(
                "if it is your proxy, set TRUST_PROXY_HEADERS=true and add {proxy} to TRUST_PROXY_ALLOWLIST; \
                 for a proxy on a container's host, set TRUST_PROXY_GATEWAY=true"
            ),
        )
    } else if !listen.loopback && listen.tls_or_proxy {
        CheckFinding::ok("the node requires a credential, and serves TLS or leaves it to a trusted proxy")
    } else if !listen.loopback {
        CheckFinding::warn(
            "the node is reachable from other machines, and keys and events cross the network without TLS",
            "set api.tls; or put the node behind a TLS proxy, and set HOST=127.0.0.1 or TRUST_PROXY_HEADERS and TRUST_PROXY_ALLOWLIST",
        )
    } else if listen.auth == AuthenticationMode::Disabled {
        CheckFinding::warn(
            "everyone on this machine has full access",
            "set AUTH_MODE=required and restart the node",
        )
    } else {
        CheckFinding::ok("the node is reachable only from this machine and requires a credential")
    };
    finding.with_evidence("listens on", &listen.address).with_evidence("authentication", listen.auth.as_str())
}
