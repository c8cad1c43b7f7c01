//! Tests the routes of a process that does not have the `gateway` role.

use bowline_gateway::ApiSurface;

use crate::gateway::TestGateway;

const HEALTH_PATHS: [&str; 6] =
    ["/health", "/api/v1/health", "/health/counters", "/ready", "/status", "/metrics"];

#[tokio::test]
async fn non_gateway_process_serves_only_health_routes() {
    let gateway = TestGateway::start(ApiSurface::VitalSigns).await;
    for path in HEALTH_PATHS {
        assert_eq!(gateway.request("GET", path, None).await.status, 200, "{path}");
    }
    for path in ["/api/v1/ves/streams", "/api/v1/triggers", "/openapi.json", "/docs", "/health/detailed"] {
        let answer = gateway.get(path).await;
        assert_eq!(answer.status, 404, "{path}");
        assert!(answer.text.contains("does not have the role `gateway`"), "{answer:?}");
    }
}

#[tokio::test]
async fn gateway_and_listener_metrics_exist_from_startup() {
    let gateway = TestGateway::start(ApiSurface::VitalSigns).await;
    let metrics = gateway.request("GET", "/metrics", None).await.text;
    for name in [
        "sequencer_ves_events_received",
        "bowline_http_panics_total",
        "sequencer_ratelimit_rejected",
        "bowline_event_streams",
        "sequencer_uptime_seconds",
    ] {
        assert!(metrics.lines().any(|line| line.starts_with(name)), "{name}");
    }
}

#[tokio::test]
async fn draining_process_is_not_ready() {
    let gateway = TestGateway::start(ApiSurface::VitalSigns).await;
    assert_eq!(gateway.get("/ready").await.json()["status"], "ready");
    gateway.drain.begin();
    let answer = gateway.get("/ready").await;
    assert_eq!((answer.status, &answer.json()["failing"]), (503, &serde_json::json!(["draining"])));
    assert_eq!(gateway.get("/health").await.status, 200);
    gateway.stop().await.unwrap();
}
