//! `GET /health/detailed`: a node's complete state in one response, for operators.
//!
//! The values are read back from the same metrics that `/metrics` serves ([`METRICS`]), so the two cannot
//! differ. They are combined with a live probe of the store and with each subsystem's own facts. While the
//! store is unavailable, the response reports that. The request then fails only if its credential must be
//! looked up in the store, which the bootstrap key does not need.

use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::State;
use bowline_event_log::checks::{
    AuthenticationMode, BreakerFacts, CacheFacts, ClientConnectionFacts, DiskFacts, FollowerFacts,
    ListenFacts, NodeFacts, PoolFacts, ProcessFacts, QueueFacts, SequencerFacts, StoreProbeFacts, StreamLag,
    StreamsFacts,
};
use bowline_http::{ApiError, AuthMode, Principal};
use bowline_runtime::{BreakerState, FailureStreak, MetricsSnapshot};
use bowline_store::StreamHead;

use super::health::{DatabaseState, SERVICE};
use crate::state::GatewayState;
use crate::{facts, response_schemas};

/// The timeout after which the store is considered unavailable.
const STORE_TIME_MAX: Duration = Duration::from_secs(2);

/// The metrics from which the response is built.
pub(super) const METRICS: [&str; 22] = [
    "db_pool_max_connections",
    "db_pool_connections",
    "db_pool_idle_connections",
    "bowline_pending_events",
    "bowline_pending_refused_total",
    "bowline_follower_lag_events",
    "bowline_follower_errors_total",
    FailureStreak::METRIC,
    "cache_entries",
    "cache_entries_max",
    "cache_hits_total",
    "cache_misses_total",
    "bowline_circuit_breaker_state",
    "bowline_circuit_breaker_transitions_total",
    "bowline_http_connections",
    "bowline_event_streams",
    "bowline_disk_free_bytes",
    "bowline_disk_total_bytes",
    "process_resident_memory_bytes",
    "process_threads",
    "process_open_fds",
    "process_max_fds",
];

/// The maximum number of lagging streams listed.
const LAGGING_STREAMS_LISTED_MAX: usize = 5;

/// Retrieve the node's main operational metrics. Requires an administrator of all tenants.
#[utoipa::path(get, path = "/health/detailed", operation_id = "node_state", tag = "operate", responses(
    (status = 200, description = "The node's state", body = response_schemas::NodeHealth)))]
pub(super) async fn detailed(
    State(api): State<GatewayState>,
    principal: Principal,
) -> Result<Json<NodeFacts>, ApiError> {
    principal.require_global_admin()?;
    Ok(Json(node_facts(&api).await))
}

/// Collects the node's current state.
pub(super) async fn node_facts(api: &GatewayState) -> NodeFacts {
    let began = Instant::now();
    let database = DatabaseState::probe(api.line.store.as_ref(), STORE_TIME_MAX).await;
    let reachable = database != DatabaseState::Unreachable;
    let writable = database == DatabaseState::Writable;
    let response_time_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    let heads = match reachable {
        true => {
            tokio::time::timeout(STORE_TIME_MAX, api.line.reader.streams()).await.ok().and_then(Result::ok)
        }
        false => None,
    };
    let parts = facts::current_metrics(&api.facts, STORE_TIME_MAX).await;
    let metrics = api.metrics.readings();
    let draining = api.drain.has_begun();
    let status = match (draining, writable) {
        (true, _) => "draining",
        (false, true) => "healthy",
        (false, false) => "degraded",
    };
    NodeFacts {
        status: status.to_owned(),
        service: SERVICE.to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        timestamp: api.line.clock.now(),
        uptime_secs: api.started.elapsed().as_secs(),
        draining,
        store: StoreProbeFacts {
            engine: api.line.store.engine().kind(),
            reachable,
            writable,
            response_time_ms,
            schema_version: api.line.store.schema_version(),
        },
        pool: pool(&metrics),
        queue: QueueFacts {
            pending_events: metric_as_integer(&metrics, "bowline_pending_events"),
            pending_events_max: api.limits.pending_events_max as u64,
            refused_total: metric_as_integer(&metrics, "bowline_pending_refused_total"),
        },
        streams: heads.map(|heads| streams(&heads)),
        followers: followers(&metrics),
        caches: caches(&metrics),
        circuit_breakers: breakers(&metrics),
        roles: api.roles.iter().map(|role| (*role).to_owned()).collect(),
        connections: clients(api, &metrics),
        limits: api.limits.clone(),
        listen: listen(api),
        sequencer: sequencer(api),
        disk: DiskFacts {
            free_bytes: metric_as_integer(&metrics, "bowline_disk_free_bytes"),
            total_bytes: metric_as_integer(&metrics, "bowline_disk_total_bytes"),
        },
        process: ProcessFacts {
            resident_bytes: metric_as_integer(&metrics, "process_resident_memory_bytes"),
            threads: metric_as_integer(&metrics, "process_threads"),
            open_files: metric_as_integer(&metrics, "process_open_fds"),
            open_files_max: metrics.sum("process_max_fds").map(|max| max as u64),
        },
        parts,
    }
}

fn metric_as_integer(metrics: &MetricsSnapshot, name: &str) -> u64 {
    metrics.sum(name).unwrap_or(0.0) as u64
}

fn pool(metrics: &MetricsSnapshot) -> PoolFacts {
    let max = metric_as_integer(metrics, "db_pool_max_connections");
    let open = metric_as_integer(metrics, "db_pool_connections");
    let idle = metric_as_integer(metrics, "db_pool_idle_connections").min(open);
    let active = open - idle;
    let utilization = if max == 0 { 0.0 } else { active as f64 * 100.0 / max as f64 };
    PoolFacts { max, open, active, idle, utilization: format!("{utilization:.1}%") }
}

fn streams(heads: &[StreamHead]) -> StreamsFacts {
    let lag = |head: &StreamHead| head.head.saturating_sub(head.committed);
    let mut behind: Vec<&StreamHead> = heads.iter().filter(|head| lag(head) > 0).collect();
    behind.sort_by_key(|head| std::cmp::Reverse(lag(head)));
    let named = behind.into_iter().take(LAGGING_STREAMS_LISTED_MAX).map(|head| StreamLag {
        stream: head.stream,
        head: head.head,
        committed: head.committed,
        uncommitted: lag(head),
    });
    StreamsFacts {
        count: heads.len() as u64,
        events: heads.iter().map(|head| head.head).sum(),
        uncommitted: heads.iter().map(lag).sum(),
        most_behind: named.collect(),
    }
}

/// The distinct values of one of a metric's labels.
fn label_values(metrics: &MetricsSnapshot, metric: &str, label: &str) -> Vec<String> {
    let mut names: Vec<String> =
        metrics.series(metric).filter_map(|sample| sample.label(label)).map(str::to_owned).collect();
    names.sort();
    names.dedup();
    names
}

fn followers(metrics: &MetricsSnapshot) -> Vec<FollowerFacts> {
    let of = |metric: &str, name: &str| metrics.labelled(metric, "follower", name).unwrap_or(0.0) as u64;
    let facts = |name: String| FollowerFacts {
        lag_events: of("bowline_follower_lag_events", &name),
        errors: of("bowline_follower_errors_total", &name),
        failing_secs: of(FailureStreak::METRIC, &name),
        name,
    };
    label_values(metrics, "bowline_follower_lag_events", "follower").into_iter().map(facts).collect()
}

fn caches(metrics: &MetricsSnapshot) -> Vec<CacheFacts> {
    let of = |metric: &str, name: &str| metrics.labelled(metric, "cache", name).map(|value| value as u64);
    let facts = |name: String| CacheFacts {
        entries: of("cache_entries", &name).unwrap_or(0),
        entries_max: of("cache_entries_max", &name),
        hits: of("cache_hits_total", &name).unwrap_or(0),
        misses: of("cache_misses_total", &name).unwrap_or(0),
        name,
    };
    label_values(metrics, "cache_hits_total", "cache").into_iter().map(facts).collect()
}

fn breakers(metrics: &MetricsSnapshot) -> Vec<BreakerFacts> {
    let opened = |name: &str| {
        let changes = metrics.series("bowline_circuit_breaker_transitions_total");
        let opened = changes.filter(|s| s.label("name") == Some(name) && s.label("to") == Some("open"));
        opened.map(|sample| sample.value).sum::<f64>() as u64
    };
    let facts = |name: String| {
        let value = metrics.labelled("bowline_circuit_breaker_state", "name", &name);
        // The gauge is only ever set to the number of a state.
        let state = value.and_then(BreakerState::from_gauge)?;
        Some(BreakerFacts { state, opened_total: opened(&name), name })
    };
    label_values(metrics, "bowline_circuit_breaker_state", "name").into_iter().filter_map(facts).collect()
}

fn clients(api: &GatewayState, metrics: &MetricsSnapshot) -> ClientConnectionFacts {
    ClientConnectionFacts {
        open: metric_as_integer(metrics, "bowline_http_connections"),
        max: api.limits.connections_max as u64,
        event_streams: metric_as_integer(metrics, "bowline_event_streams"),
        event_streams_max: api.limits.stream_connections_max as u64,
    }
}

fn listen(api: &GatewayState) -> ListenFacts {
    let auth = match api.config.auth.mode {
        AuthMode::Required => AuthenticationMode::Required,
        AuthMode::Disabled => AuthenticationMode::Disabled,
    };
    let host = api.config.host;
    let address = std::net::SocketAddr::new(host, api.config.port).to_string();
    let tls_or_proxy = api.config.tls.certificate_file.is_some() || api.config.trust_proxy_headers;
    let untrusted_proxy = bowline_http::untrusted_proxy();
    ListenFacts { address, loopback: host.is_loopback(), tls_or_proxy, untrusted_proxy, auth }
}

fn sequencer(api: &GatewayState) -> SequencerFacts {
    let signer = api.line.current_signer();
    SequencerFacts {
        sequencer_id: signer.sequencer_id.to_string(),
        key_version: signer.key_version,
        public_key: signer.key.public().to_string(),
    }
}
