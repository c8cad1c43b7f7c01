//! The liveness, readiness, status and metrics routes that the operators' runbooks use.
//!
//! Health and readiness are unauthenticated. Metrics cover all tenants, so they need no credential from this
//! machine, but require an administrator of all tenants from other machines.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::{ConnectInfo, State};
use axum::http::{Extensions, HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bowline_http::ApiError;
use bowline_runtime::PlantedDefect;
use bowline_store::{DiskSpaceState, EventLogStore, StoreError, WriteGate};
use bowline_types::{Code, Timestamp};
use metrics::gauge;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::sync::Semaphore;
use utoipa::ToSchema;

use crate::facts;
use crate::metrics::UPTIME;
use crate::state::GatewayState;

/// The service name that operators' checks expect of a sequencer.
pub(super) const SERVICE: &str = "stateset-sequencer";

/// The timeout after which the database is considered unavailable.
const PING_TIME_MAX: Duration = Duration::from_secs(2);

/// The timeout for a dependency on routes that must respond within half a second.
const PROBE_TIME_MAX: Duration = Duration::from_millis(300);

/// Check whether the process is alive.
#[utoipa::path(get, path = "/health", tag = "operate", security(()), responses(
    (status = 200, description = "The process is alive", body = LivenessStatus)))]
pub(super) async fn health(State(api): State<GatewayState>) -> Json<LivenessStatus> {
    Json(LivenessStatus {
        status: "healthy",
        service: SERVICE,
        version: env!("CARGO_PKG_VERSION"),
        timestamp: api.line.clock.now(),
        planted_defect: PlantedDefect::current().map(PlantedDefect::name),
    })
}

/// Liveness status. Fields are in the order shown in the runbook.
#[derive(Serialize, ToSchema)]
#[schema(as = Health)]
pub(super) struct LivenessStatus {
    /// `healthy`.
    status: &'static str,
    service: &'static str,
    version: &'static str,
    #[schema(value_type = String, format = "date-time")]
    timestamp: Timestamp,
    /// Present only if a debug build was started with a deliberate defect, for a test.
    #[serde(skip_serializing_if = "Option::is_none")]
    planted_defect: Option<&'static str>,
}

/// Check the health of the process and its dependencies, in the legacy gateway's format.
#[utoipa::path(get, path = "/api/v1/health", tag = "operate", security(()), responses(
    (status = 200, description = "The process and its dependencies are healthy", body = HealthV1),
    (status = 503, description = "The status is `unhealthy`, with a dependency reported as `disconnected` or `refuses_writes`", body = HealthV1)))]
pub(super) async fn health_v1(State(api): State<GatewayState>) -> Response {
    let database = async {
        let time_max = PROBE_TIME_MAX + api.line.store.network_allowance();
        match tokio::time::timeout(time_max, api.line.store.ping()).await {
            Ok(Ok(())) => DatabaseState::Writable,
            Ok(Err(StoreError::ReadOnly(_))) => DatabaseState::RefusesWrites,
            Ok(Err(StoreError::SchemaChanged)) => DatabaseState::IncompatibleSchema,
            Ok(Err(StoreError::Rewound)) => DatabaseState::Rewound,
            Ok(Err(_)) | Err(_) => DatabaseState::Unreachable,
        }
    };
    let redis = async {
        let redis = api.external_services.iter().find(|service| service.name() == "redis")?;
        let ping = tokio::time::timeout(PROBE_TIME_MAX, redis.ping()).await;
        if let Ok(Err(cause)) = &ping {
            tracing::debug!(component = "api", %cause, "Redis does not respond");
        }
        Some(matches!(ping, Ok(Ok(()))))
    };
    let (database, redis) = tokio::join!(database, redis);
    let healthy = database == DatabaseState::Writable && redis != Some(false);
    let connection_status = |is_connected: bool| if is_connected { "connected" } else { "disconnected" };
    let now = api.line.clock.now().to_string();
    // Whole seconds, as the runbook shows them.
    let seconds = now.split(['.', '+']).next().unwrap_or_default();
    let body = HealthV1 {
        status: if healthy { "healthy" } else { "unhealthy" },
        timestamp: format!("{seconds}Z"),
        database: database.as_str(),
        redis: redis.map_or("not configured", connection_status),
        version: env!("CARGO_PKG_VERSION"),
    };
    let status = if healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(body)).into_response()
}

/// The health of a process and its dependencies. Fields are in the order shown in the runbook.
#[derive(Serialize, ToSchema)]
struct HealthV1 {
    /// `healthy` or `unhealthy`.
    status: &'static str,
    #[schema(format = "date-time")]
    timestamp: String,
    /// `connected`, `refuses_writes` or `disconnected`.
    database: &'static str,
    /// `connected`, `disconnected` or `not configured`.
    redis: &'static str,
    version: &'static str,
}

/// Check readiness: the database accepts writes, its disk has free space, and the node is not draining. Other stalled work, such as a
/// chain, is listed in `stopped` with its cause and does not affect readiness.
#[utoipa::path(get, path = "/ready", tag = "operate", security(()), responses(
    (status = 200, description = "The node is ready", body = Readiness),
    (status = 503, description = "The status is `not_ready`, with the reasons; `database` is `disconnected` if it does not respond, or \
     `refuses_writes` if it rejects writes", body = Readiness)))]
pub(super) async fn ready(State(api): State<GatewayState>) -> Response {
    let began = Instant::now();
    let database = DatabaseState::probe(api.line.store.as_ref(), PING_TIME_MAX).await;
    let draining = api.drain.has_begun();
    let mut failing = Vec::new();
    if database != DatabaseState::Writable {
        failing.push("database");
    }
    if database == DatabaseState::IncompatibleSchema {
        failing.push("schema");
    }
    if database == DatabaseState::Rewound {
        failing.push("rewind");
    }
    if api.line.store.gate().map_or(DiskSpaceState::Enough, WriteGate::disk_space) != DiskSpaceState::Enough
        || facts::has_failed_sync(&api.facts)
    {
        failing.push("disk");
    }
    if facts::is_out_of_cluster(&api.facts).await {
        failing.push("cluster");
    }
    if draining {
        failing.push("draining");
    }
    let body = Readiness {
        status: if failing.is_empty() { "ready" } else { "not_ready" },
        database: database.as_str(),
        engine: api.line.store.engine().name(),
        response_time_ms: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
        failing: failing.clone(),
        stopped: facts::halted_work(&api.facts),
    };
    let status = if failing.is_empty() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (status, Json(body)).into_response()
}

/// The result of probing the database with a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DatabaseState {
    Writable,
    /// It responds but rejects writes.
    RefusesWrites,
    /// This binary cannot use its schema.
    IncompatibleSchema,
    /// It has lost acknowledged data.
    Rewound,
    /// It is unreachable.
    Unreachable,
}

impl DatabaseState {
    /// Probes the store with a write. A store that does not respond in time is considered unreachable.
    pub(super) async fn probe(store: &dyn EventLogStore, time_max: Duration) -> Self {
        let error = match tokio::time::timeout(time_max + store.network_allowance(), store.try_write()).await
        {
            Ok(Ok(())) => return Self::Writable,
            Ok(Err(error)) => error,
            Err(_) => return Self::Unreachable,
        };
        match error {
            StoreError::Unavailable(_) | StoreError::BreakerOpen | StoreError::OutcomeUnknown(_) => {
                Self::Unreachable
            }
            StoreError::SchemaChanged => Self::IncompatibleSchema,
            StoreError::Rewound => Self::Rewound,
            error => {
                tracing::warn!(component = "api", %error, "Database responds but rejects writes");
                Self::RefusesWrites
            }
        }
    }

    const fn as_str(self) -> &'static str {
        match self {
            Self::Writable => "connected",
            Self::RefusesWrites | Self::IncompatibleSchema | Self::Rewound => "refuses_writes",
            Self::Unreachable => "disconnected",
        }
    }
}

/// Readiness status. Fields are in the order shown in the runbook.
#[derive(Serialize, ToSchema)]
struct Readiness {
    /// `ready` or `not_ready`.
    status: &'static str,
    /// `connected`, `refuses_writes` or `disconnected`.
    database: &'static str,
    engine: &'static str,
    response_time_ms: u64,
    /// The reasons why requests can't be served: `database`, `schema`, `rewind`, `disk`, `cluster`, `draining`.
    failing: Vec<&'static str>,
    /// Other halted work, each as `NAME: cause`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    stopped: Vec<String>,
}

/// Retrieve this process's version and roles, plus its metrics if the caller may read `/metrics`.
#[utoipa::path(get, path = "/status", operation_id = "node_status", tag = "operate", security(()), responses(
    (status = 200, description = "The status; metrics are up to one second old", body = ProcessStatus)))]
pub(super) async fn status(
    State(api): State<GatewayState>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    extensions: Extensions,
    headers: HeaderMap,
) -> Json<ProcessStatus> {
    let mut parts = Map::new();
    if authorize_metrics_access(&api, peer, &extensions, &headers).await.is_ok() {
        let subsystem_metrics = facts::cached_public_metrics(&api.facts, PROBE_TIME_MAX).await;
        parts.extend(
            subsystem_metrics.into_iter().map(|(key, subsystem_metrics)| (key.to_owned(), subsystem_metrics)),
        );
    }
    Json(ProcessStatus {
        service: SERVICE.to_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: bowline_runtime::build_commit().map(str::to_owned),
        roles: api.roles.iter().copied().map(str::to_owned).collect(),
        subsystems: facts::public_keys(&api.facts).into_iter().map(str::to_owned).collect(),
        engine: api.line.store.engine().name().to_owned(),
        uptime_secs: api.started.elapsed().as_secs(),
        draining: api.drain.has_begun(),
        parts,
    })
}

/// A process's status, with the public metrics of its subsystems.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ProcessStatus {
    service: String,
    /// The release version.
    pub version: String,
    /// The Git commit of this build; null if it is unknown.
    pub commit: Option<String>,
    /// The roles of this process.
    pub roles: Vec<String>,
    /// The subsystems running in this process, such as `agents`. Routes of other subsystems may return `SUBSYSTEM_DISABLED`.
    pub subsystems: Vec<String>,
    /// The database engine.
    pub engine: String,
    /// Seconds since the process started.
    pub uptime_secs: u64,
    draining: bool,
    /// Each subsystem's metrics, under its own key.
    #[serde(flatten)]
    pub parts: Map<String, Value>,
}

/// Metrics in the Prometheus text format.
#[utoipa::path(get, path = "/metrics", tag = "operate", responses(
    (status = 200, description = "The metrics", content_type = "text/plain", body = String),
    (status = 401, description = "Remote requests require an administrator credential for all tenants")))]
pub(super) async fn metrics(
    State(api): State<GatewayState>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    extensions: Extensions,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    authorize_metrics_access(&api, peer, &extensions, &headers).await?;
    gauge!(UPTIME).set(api.started.elapsed().as_secs_f64());
    // Render one at a time, so that metrics use at most one core however many clients ask.
    static RENDER_PERMIT: Semaphore = Semaphore::const_new(1);
    let permit = RENDER_PERMIT.acquire().await;
    let metrics = api.metrics.clone();
    let text = bowline_runtime::compute(move || metrics.render()).await;
    drop(permit);
    let text = text.map_err(|error| ApiError::new(Code::InternalError, error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response())
}

/// Admits callers from this machine or from an allowlisted address, and administrators of all tenants from
/// anywhere.
pub(super) async fn authorize_metrics_access(
    api: &GatewayState,
    peer: SocketAddr,
    extensions: &Extensions,
    headers: &HeaderMap,
) -> Result<(), ApiError> {
    // The peer may be a local proxy whose client is on another machine.
    let proxied = headers.contains_key("x-forwarded-for") || headers.contains_key(header::FORWARDED);
    let peer = peer.ip().to_canonical();
    let known = peer.is_loopback() || api.config.metrics_ip_allowlist.contains(peer);
    if !known || proxied {
        api.access.principal(extensions, headers).await?.require_global_admin()?;
    }
    Ok(())
}
