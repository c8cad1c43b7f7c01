//! Metrics, health and readiness of the sidecar, on an address of their own.
//!
//! Without a store, readiness depends only on whether a binary port responds.

use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use bowline_runtime::MetricsHandle;
use casper_binary_port::InformationRequest;
use serde_json::json;

use super::open_to_all;
use crate::metrics::OWN_PREFIXES;
use crate::network::Network;
use crate::port::Port;

/// Seconds after the last event from which on the network counts as lost: blocks come every few seconds.
const SILENCE_SECS_MAX: i64 = 120;

/// Time that the store has for an answer about health.
const HEAD_TIME_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
struct Admin {
    network: Network,
}

pub(super) fn router(network: Network, metrics: MetricsHandle) -> Router {
    let routes = Router::new()
        .route("/metrics", get(render).with_state(metrics))
        .route("/health", get(health))
        .route("/ready", get(ready));
    open_to_all(routes.with_state(Admin { network }))
}

/// The same paths for a sidecar without a store, which is ready while a binary port responds.
pub(super) fn rpc_only_router(port: Port, metrics: MetricsHandle) -> Router {
    let routes = Router::new()
        .route("/metrics", get(render).with_state(metrics))
        .route("/health", get(async || Json(json!({ "status": "healthy", "last_event_secs": null }))))
        .route("/ready", get(port_ready));
    open_to_all(routes.with_state(port))
}

async fn port_ready(State(port): State<Port>) -> Response {
    match port.information_of_any_type(InformationRequest::ProtocolVersion).await {
        Ok(_) => Json(json!({ "status": "ready", "last_event_secs": null })).into_response(),
        Err(error) => {
            let body = json!({ "status": "not_ready", "problem": error.to_string() });
            (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
        }
    }
}

async fn render(State(metrics): State<MetricsHandle>) -> Response {
    let text = own_metrics(&metrics.render());
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response()
}

/// The lines of the sidecar's own metrics. This address asks for no credential, and other metrics tell of tenants.
fn own_metrics(text: &str) -> String {
    let is_own = |line: &&str| {
        let name = line.strip_prefix("# HELP ").or_else(|| line.strip_prefix("# TYPE ")).unwrap_or(line);
        OWN_PREFIXES.iter().any(|own| name.starts_with(own))
    };
    text.lines().filter(is_own).flat_map(|line| [line, "\n"]).collect()
}

/// 200 as long as the process answers, since stored events are served without any node. The status says whether events arrive.
async fn health(State(admin): State<Admin>) -> Json<serde_json::Value> {
    let head = admin.network.line.reader.head(admin.network.stream);
    let head = tokio::time::timeout(HEAD_TIME_MAX, head).await.ok().and_then(Result::ok).flatten();
    let silence = head.map(|head| admin.network.silence_secs(&head));
    let status = if matches!(silence, Some(..=SILENCE_SECS_MAX)) { "healthy" } else { "stale" };
    Json(json!({ "status": status, "last_event_secs": silence }))
}

/// 200 while events arrive, whichever process takes them.
async fn ready(State(admin): State<Admin>) -> Response {
    let Network { line, stream, .. } = &admin.network;
    let silence = match line.reader.head(*stream).await {
        Ok(head) => head.map(|head| admin.network.silence_secs(&head)),
        Err(error) => {
            let body = json!({ "status": "not_ready", "problem": format!("the store: {error}") });
            return (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response();
        }
    };
    let (status, word) = match silence {
        Some(..=SILENCE_SECS_MAX) => (StatusCode::OK, "ready"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "not_ready"),
    };
    (status, Json(json!({ "status": word, "last_event_secs": silence }))).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_sidecars_own_metrics_are_told() {
        let own = "# HELP node_statuses x\n# TYPE node_statuses gauge\nnode_statuses{node=\"a:1\"} 2\n";
        let others = "# TYPE bowline_deliveries_total counter\nbowline_deliveries_total{tenant=\"a\"} 1\n\n";
        assert_eq!(own_metrics(&format!("{others}{own}{others}")), own);
    }
}
