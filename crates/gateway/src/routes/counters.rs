//! `GET /health/counters`: this process's counters, in the form that the `bowline doctor` checks need.
//!
//! The values are the same as on `/metrics`, but as typed JSON instead of text. Both routes require the same
//! permissions.

use std::net::SocketAddr;

use axum::Json;
use axum::extract::{ConnectInfo, State};
use axum::http::{Extensions, HeaderMap};
use bowline_event_log::checks::HealthCheckMetrics;
use bowline_http::ApiError;

use super::health::authorize_metrics_access;
use crate::response_schemas;
use crate::state::GatewayState;

/// Retrieve counts and latencies since the process started. Subtract two responses to measure an interval.
#[utoipa::path(get, path = "/health/counters", operation_id = "figures", tag = "operate", responses(
    (status = 200, description = "The metrics", body = response_schemas::ProcessCounters),
    (status = 401, description = "Remote requests require an administrator credential for all tenants")))]
pub(super) async fn process_counters(
    State(api): State<GatewayState>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    extensions: Extensions,
    headers: HeaderMap,
) -> Result<Json<HealthCheckMetrics>, ApiError> {
    authorize_metrics_access(&api, peer, &extensions, &headers).await?;
    Ok(Json(HealthCheckMetrics::read(&api.metrics.readings())))
}
