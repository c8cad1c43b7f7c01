//! Tests that one listener serves both the gateway's and the subsystems' routes, and that health pages
//! include the subsystems.
//!
//! The subsystems are fakes: one with public statistics, one with private statistics and one that never
//! responds.

use std::sync::Arc;

use axum::Router;
use axum::routing::get;
use bowline_gateway::{ApiSurface, SubsystemContributions};
use bowline_http::Principal;
use bowline_http::openapi::{OperationSummary, operations};
use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_subsystem::{ExternalService, FactSource};
use serde_json::{Value, json};

use crate::gateway::{ADMIN_KEY, TestGateway};

/// Paths that need no credential. `/metrics` and `/health/counters` are open only to local clients.
const PUBLIC: [&str; 8] = [
    "/health",
    "/api/v1/health",
    "/ready",
    "/sso",
    "/status",
    "/metrics",
    "/health/counters",
    "/api/v1/sequencer/keys",
];

/// Paths that respond here only because the client is local.
const LOCAL_ONLY_PATHS: [&str; 2] = ["/metrics", "/health/counters"];

/// A fake source of statistics, which either responds or hangs.
#[derive(Debug)]
struct FakeFactSource {
    key: &'static str,
    is_public: bool,
    responds: bool,
}

#[async_trait]
impl FactSource for FakeFactSource {
    fn key(&self) -> &'static str {
        self.key
    }

    fn is_public(&self) -> bool {
        self.is_public
    }

    async fn facts(&self) -> Result<Value, StoreError> {
        match self.responds {
            true => Ok(json!({ "waiting": 3 })),
            false => std::future::pending().await,
        }
    }
}

/// An external dependency that is unreachable.
#[derive(Debug)]
struct UnreachableDependency;

#[async_trait]
impl ExternalService for UnreachableDependency {
    fn name(&self) -> &'static str {
        "redis"
    }

    async fn ping(&self) -> Result<(), String> {
        Err("connection refused".to_owned())
    }
}

fn fake_subsystems() -> SubsystemContributions {
    let guarded = async |principal: Principal| format!("{:?}", principal.store_ids);
    let fake_source = |key, is_public, answers| {
        Arc::new(FakeFactSource { key, is_public, responds: answers }) as Arc<dyn FactSource>
    };
    SubsystemContributions {
        routes: vec![Router::new().route("/of-a-part", get(guarded))],
        facts: vec![
            fake_source("shown", true, true),
            fake_source("kept", false, true),
            fake_source("lost", true, false),
        ],
        external_services: vec![Arc::new(UnreachableDependency)],
        ..SubsystemContributions::default()
    }
}

#[tokio::test]
async fn subsystem_routes_are_served_behind_the_middleware() {
    let gateway = TestGateway::start_with(ApiSurface::Everything, fake_subsystems()).await;
    for path in ["/api/v1/ves/streams", "/health/detailed", "/of-a-part"] {
        assert_eq!(gateway.get(path).await.status, 200, "{path}");
        assert_eq!(gateway.request("GET", path, None).await.status, 401, "{path}");
    }
    let lost = gateway.get("/api/v1/nowhere").await;
    assert_eq!((lost.status, &lost.json()["error"]["code"]), (404, &"RESOURCE_NOT_FOUND".into()));
    let wrong = gateway.request("DELETE", "/api/v1/ves/streams", Some(ADMIN_KEY)).await;
    assert_eq!((wrong.status, &wrong.json()["error"]["code"]), (405, &"METHOD_NOT_ALLOWED".into()));
    gateway.stop().await.unwrap();
    let worker = TestGateway::start_with(ApiSurface::VitalSigns, fake_subsystems()).await;
    assert_eq!(worker.get("/of-a-part").await.status, 404);
}

#[tokio::test]
async fn health_pages_do_not_wait_for_hanging_subsystems() {
    let gateway = TestGateway::start_with(ApiSurface::Everything, fake_subsystems()).await;
    let detailed = gateway.get("/health/detailed").await.json();
    assert_eq!(
        (&detailed["shown"]["waiting"], &detailed["kept"]["waiting"], &detailed["lost"]),
        (&json!(3), &json!(3), &Value::Null)
    );
    let status = gateway.request("GET", "/status", None).await.json();
    assert_eq!((&status["shown"]["waiting"], &status["lost"]), (&json!(3), &Value::Null));
    assert!(status.get("kept").is_none() && status.get("lost").is_some(), "{status}");
    let health = gateway.request("GET", "/api/v1/health", None).await;
    assert_eq!((health.status, &health.json()["redis"]), (503, &"disconnected".into()));
}

#[tokio::test]
async fn health_counters_match_prometheus_metrics() {
    let gateway = TestGateway::start(ApiSurface::Everything).await;
    let before = gateway.request("GET", "/health/counters", None).await.json();
    assert!(before["ingest_seconds"]["count"].is_u64() && before["rate_limited"].is_u64(), "{before}");
    gateway.request("POST", "/api/v1/ves/events/ingest", Some(ADMIN_KEY)).await;
    let metrics = gateway.request("GET", "/metrics", None).await.text;
    let after = gateway.request("GET", "/health/counters", None).await.json();
    let reported = after["ingest_seconds"]["count"].as_u64().unwrap();
    let line = format!("sequencer_ingest_latency_seconds_count {reported}");
    assert!(metrics.lines().any(|shown| shown == line), "{line} is not in {metrics}");
}

#[tokio::test]
async fn findings_route_runs_doctor_checks_in_process() {
    let gateway = TestGateway::start(ApiSurface::Everything).await;
    let found = gateway.get("/health/findings").await.json();
    let status = |name: &str| {
        let check = found["checks"].as_array().unwrap().iter().find(|check| check["check"] == name);
        check.unwrap()["status"].clone()
    };
    assert_eq!((status("ready"), status("db_pool")), (json!("ok"), json!("ok")));
    // This gateway has no self-diagnostics, so it cannot inspect the store through a separate connection.
    assert_eq!(status("sequence_gaps"), "skipped");
    let history = gateway.get("/health/history?after=2026-01-01T00:00:00Z").await.json();
    assert!(history["samples"].is_array() && history["sample_secs"] == 10, "{history}");
}

#[tokio::test]
async fn documented_operations_are_served_and_require_authentication() {
    let gateway = TestGateway::start(ApiSurface::Everything).await;
    let described = operations(&bowline_gateway::document(Vec::new()).unwrap());
    for OperationSummary { path, method, is_public, .. } in described {
        let request_path = path.replace("{sequence_number}", "1").replace(['{', '}'], "");
        let answer = gateway.request(&method, &request_path, None).await;
        if path.starts_with("/sso-") {
            assert_eq!((answer.status, is_public), (404, true), "single sign-on is off by default");
            continue;
        }
        let public = PUBLIC.contains(&path.as_str());
        assert_eq!(answer.status, if public { 200 } else { 401 }, "{method} {path}: {}", answer.text);
        assert_eq!(is_public, public && !LOCAL_ONLY_PATHS.contains(&path.as_str()), "{method} {path}");
    }
}
