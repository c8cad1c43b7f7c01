//! `GET /health/history` and `GET /health/findings`: this process's metrics for the last hour, and its own
//! health checks.
//!
//! The findings are those of `bowline doctor`. Backups and Redis are checked at the addresses in the node's
//! settings.

use axum::Json;
use axum::extract::State;
use axum::http::request::Parts;
use bowline_event_log::checks::{
    CHECKS, EventLogFacts, HealthCheckMetrics, HealthProbeFailure, HealthProbeResponse, NodeFacts,
};
use bowline_http::{ApiError, Principal, QueryStringParams};
use bowline_runtime::{NamedFinding, PlantedDefect};
use bowline_store::{DiskSpaceState, WriteGate};
use bowline_types::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::detailed::node_facts;
use crate::examination::{DoctorCheckResults, EXTERNAL_ONLY_REASON};
use crate::history::{MetricsSample, SAMPLE_SECS};
use crate::response_schemas;
use crate::state::GatewayState;

/// Sample filters.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct HistoryQuery {
    /// Only samples after that time; all if absent.
    #[param(value_type = Option<String>, format = "date-time")]
    after: Option<Timestamp>,
}

/// Rates and latencies of the last hour.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct NodeHistory {
    /// The sampling interval in seconds.
    sample_secs: u64,
    /// Up to 360 samples, oldest first.
    samples: Vec<MetricsSample>,
}

/// The findings of the checks.
#[derive(Debug, Serialize)]
pub(super) struct HealthCheckFindings {
    checks: Vec<NamedFinding>,
}

/// Rates and latencies of this process in the last hour.
#[utoipa::path(get, path = "/health/history", operation_id = "node_history", tag = "operate", params(HistoryQuery), responses(
    (status = 200, description = "The samples; empty for the first few seconds after startup", body = NodeHistory)))]
pub(super) async fn history(
    State(api): State<GatewayState>,
    principal: Principal,
    QueryStringParams(query): QueryStringParams<HistoryQuery>,
) -> Result<Json<NodeHistory>, ApiError> {
    principal.require_global_admin()?;
    Ok(Json(NodeHistory { sample_secs: SAMPLE_SECS, samples: api.history.since(query.after) }))
}

/// Run the `bowline doctor` checks on this node and return each finding with its cause and fix. Results are up to 30 seconds
/// old.
#[utoipa::path(get, path = "/health/findings", operation_id = "node_findings", tag = "operate", responses(
    (status = 200, description = "Every check; one that cannot run is `skipped`, with the reason", body = response_schemas::NodeFindings)))]
pub(super) async fn findings(
    State(api): State<GatewayState>,
    principal: Principal,
    caller: Parts,
) -> Result<Json<HealthCheckFindings>, ApiError> {
    principal.require_global_admin()?;
    let node = node_facts(&api).await;
    let DoctorCheckResults { store, database_clock, backup, subsystem_findings: of_parts } =
        api.doctor_checks.results(&api, &node, &caller).await;
    let facts = EventLogFacts {
        health: Ok(liveness()),
        ready: Ok(readiness(&api, &node)),
        metrics: Ok(HealthCheckMetrics::read(&api.metrics.readings())),
        window_secs: None,
        now: node.timestamp,
        node: Ok(node),
        node_clock: Err(EXTERNAL_ONLY_REASON.to_owned()),
        store,
        database_clock,
        backup,
    };
    let of_line = CHECKS.iter().map(|check| check.run(&facts));
    Ok(Json(HealthCheckFindings { checks: of_line.chain(of_parts).collect() }))
}

/// Reconstructs the response of `/health` for the checks.
fn liveness() -> HealthProbeResponse {
    let (message, failure) = match PlantedDefect::current() {
        Some(defect) => (defect.name(), Some(HealthProbeFailure::PlantedDefect)),
        None => ("healthy", None),
    };
    HealthProbeResponse { status: 200, message: message.to_owned(), failure, took_ms: 0 }
}

/// Reconstructs the response of `/ready` for the checks.
fn readiness(api: &GatewayState, node: &NodeFacts) -> HealthProbeResponse {
    let has_disk_space =
        api.line.store.gate().map_or(DiskSpaceState::Enough, WriteGate::disk_space) == DiskSpaceState::Enough;
    let failure = match &node.store {
        _ if api.line.store.engine().continuity().is_closed() => Some(HealthProbeFailure::Rewound),
        store if !store.reachable => Some(HealthProbeFailure::DatabaseUnavailable),
        store if !store.writable => Some(HealthProbeFailure::DatabaseReadOnly),
        _ if !has_disk_space => Some(HealthProbeFailure::DiskFull),
        _ if node.draining => Some(HealthProbeFailure::Draining),
        _ => None,
    };
    let stopped = crate::facts::halted_work(&api.facts);
    if failure.is_none() && !stopped.is_empty() {
        let message = stopped.join("; ");
        let took_ms = node.store.response_time_ms;
        return HealthProbeResponse {
            status: 200,
            message,
            failure: Some(HealthProbeFailure::WorkStopped),
            took_ms,
        };
    }
    let (status, message) = if failure.is_none() { (200, "ready") } else { (503, "not_ready") };
    HealthProbeResponse { status, message: message.to_owned(), failure, took_ms: node.store.response_time_ms }
}
