//! Tests that the OpenAPI document is complete without a running node and has no duplicate names.
//!
//! The gateway's own paths are listed here, so that adding or removing one is a deliberate change.

use std::collections::BTreeSet;

use bowline_gateway::ApiSurface;
use bowline_http::openapi::{OpenApiFragment, operations};

use crate::gateway::TestGateway;

#[test]
fn every_referenced_schema_is_defined() {
    let text = bowline_gateway::openapi_json(Vec::new()).unwrap();
    let named: BTreeSet<&str> =
        text.split("\"#/components/schemas/").skip(1).filter_map(|rest| rest.split('"').next()).collect();
    assert!(named.contains("IngestRequest"), "{named:?}");
    let document = bowline_gateway::document(Vec::new()).unwrap();
    let schemas = document["components"]["schemas"].as_object().unwrap();
    let missing: Vec<_> = named.iter().filter(|name| !schemas.contains_key(**name)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

/// The gateway's own paths, which a node built without subsystems serves.
const GATEWAY_PATHS: [&str; 67] = [
    "/api/v1/agents/keys",
    "/api/v1/agents/keys/rotate",
    "/api/v1/agents/{agent_id}/api-keys",
    "/api/v1/agents/{agent_id}/api-keys/{key_prefix}",
    "/api/v1/agents/{agent_id}/encryption-keys",
    "/api/v1/agents/{agent_id}/keys/{key_id}",
    "/api/v1/agents/{agent_id}/keys/{key_id}/revoke",
    "/api/v1/agents/{agent_id}/policy",
    "/api/v1/agents/{agent_id}/signing-keys",
    "/api/v1/api-keys",
    "/api/v1/api-keys/{key_prefix}",
    "/api/v1/audit-log",
    "/api/v1/backups",
    "/api/v1/backups/{backup_id}/verify",
    "/api/v1/commitments/{batch_id}",
    "/api/v1/dead-letters",
    "/api/v1/dead-letters/retry",
    "/api/v1/dead-letters/{id}",
    "/api/v1/dead-letters/{id}/retry",
    "/api/v1/entities/{entity_type}/{entity_id}",
    "/api/v1/head",
    "/api/v1/health",
    "/api/v1/node-keys",
    "/api/v1/rewinds",
    "/api/v1/rewinds/accept",
    "/api/v1/schemas",
    "/api/v1/schemas/check",
    "/api/v1/schemas/event-type/{event_type}",
    "/api/v1/schemas/event-type/{event_type}/latest",
    "/api/v1/schemas/validate",
    "/api/v1/schemas/{schema_id}",
    "/api/v1/schemas/{schema_id}/status",
    "/api/v1/secrets-key/rotate",
    "/api/v1/sequencer/keys",
    "/api/v1/sequencer/keys/rotate",
    "/api/v1/sync/events",
    "/api/v1/upgrade",
    "/api/v1/ves/commitments",
    "/api/v1/ves/commitments/{batch_id}",
    "/api/v1/ves/commitments/{batch_id}/check",
    "/api/v1/ves/commitments/{batch_id}/correct",
    "/api/v1/ves/cursors/{agent_id}",
    "/api/v1/ves/entities/{entity_type}/{entity_id}",
    "/api/v1/ves/events",
    "/api/v1/ves/events/ingest",
    "/api/v1/ves/events/{event_id}",
    "/api/v1/ves/events/{event_id}/explain",
    "/api/v1/ves/events/{event_id}/receipt",
    "/api/v1/ves/export",
    "/api/v1/ves/head",
    "/api/v1/ves/proofs/verify",
    "/api/v1/ves/proofs/{sequence_number}",
    "/api/v1/ves/stream",
    "/api/v1/ves/streams",
    "/health",
    "/health/counters",
    "/health/detailed",
    "/health/findings",
    "/health/history",
    "/health/settings",
    "/metrics",
    "/ready",
    "/session",
    "/sso",
    "/sso-attempt",
    "/sso-session",
    "/status",
];

#[test]
fn gateway_without_subsystems_has_exactly_these_paths() {
    let described = operations(&bowline_gateway::document(Vec::new()).unwrap());
    let paths: BTreeSet<String> = described.into_iter().map(|operation| operation.path).collect();
    assert_eq!(paths.iter().map(String::as_str).collect::<Vec<_>>(), GATEWAY_PATHS);
}

#[test]
fn subsystem_cannot_redefine_a_gateway_operation() {
    let own = bowline_gateway::document(Vec::new()).unwrap();
    assert!(operations(&own).len() >= 35);
    let claims = OpenApiFragment::generated("claimant", own);
    let refused = bowline_gateway::document(vec![claims]).err().unwrap().to_string();
    assert!(refused.contains("claimant"), "{refused}");
}

#[tokio::test]
async fn served_openapi_matches_the_offline_document() {
    let gateway = TestGateway::start(ApiSurface::Everything).await;
    let served = gateway.request("GET", "/openapi.json", None).await;
    assert_eq!((served.status, served.text), (200, bowline_gateway::openapi_json(Vec::new()).unwrap()));
    let page = gateway.request("GET", "/docs", None).await;
    assert!(page.status == 200 && page.text.contains("/openapi.json"), "{page:?}");
}
