//! Tests of a node with all subsystems on one listener: each is served, appears once in the OpenAPI document,
//! and rejects unauthenticated requests.
//!
//! The tests iterate over the node's subsystem list, so a new subsystem is covered automatically.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bowline_http::openapi::{OperationSummary, operations};
use bowline_node::{Config, Node, RunningNode, default_subsystems};
use bowline_types::Secret;
use serde_json::Value;

const ADMIN_KEY: &str = "admin-key-of-tests";

/// A node on a free port.
struct ComposedTestNode {
    address: SocketAddr,
    running: RunningNode,
    _folder: tempfile::TempDir,
}

impl ComposedTestNode {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut config = Config { data: folder.path().join("data"), ..Config::default() };
        config.api.port = 0;
        config.api.auth.bootstrap_admin_api_key = Some(Secret::new(ADMIN_KEY));
        let node = Box::pin(Node::build(config)).await.unwrap();
        let address = node.address();
        Self { address, running: node.spawn(), _folder: folder }
    }

    async fn request(&self, method: &str, path: &str, key: Option<&str>) -> (u16, String) {
        let request =
            reqwest::Client::new().request(method.parse().unwrap(), format!("http://{}{path}", self.address));
        let request = key.into_iter().fold(request, |request, key| request.header("x-api-key", key));
        let answer = request.body("{}").send().await.unwrap();
        (answer.status().as_u16(), answer.text().await.unwrap())
    }

    async fn stop(self) {
        self.running.stop().await.unwrap().unwrap();
    }
}

#[test]
fn every_operation_id_is_unique() {
    let document: Value = serde_json::from_str(&bowline_node::openapi_json().unwrap()).unwrap();
    let mut ids = Vec::new();
    for item in document["paths"].as_object().unwrap().values() {
        ids.extend(item.as_object().unwrap().values().map(|operation| operation["operationId"].as_str()));
    }
    let different: BTreeSet<_> = ids.iter().flatten().collect();
    assert_eq!(different.len(), ids.len(), "an operation without an id, or with another one's");
    let of_parts: usize = default_subsystems().iter().filter_map(|part| part.openapi_fragment()).count();
    assert!(ids.len() >= 35 + of_parts, "{}", ids.len());
}

#[tokio::test]
async fn every_operation_is_served_and_requires_authentication() {
    let node = ComposedTestNode::start().await;
    let (status, served) = node.request("GET", "/openapi.json", None).await;
    assert_eq!((status, served), (200, bowline_node::openapi_json().unwrap()));
    for fragment in default_subsystems().iter().filter_map(|part| part.openapi_fragment()) {
        let described = operations(&fragment.document().unwrap());
        assert!(!described.is_empty(), "{}", fragment.name);
        for OperationSummary { path, method, is_public, .. } in described {
            let request_path = path.replace(['{', '}'], "");
            let (status, text) = node.request(&method, &request_path, None).await;
            // A sender authenticates with its source's secret instead of a credential.
            if path.starts_with("/api/v1/inbound/") {
                // The handshake needs no secret, but this request lacks its required header.
                let expected = if method.eq_ignore_ascii_case("options") { 400 } else { 401 };
                assert_eq!((status, is_public), (expected, true), "{text}");
                continue;
            }
            assert_eq!((status, is_public), (401, false), "{method} {path}: {text}");
            // An authenticated request must reach the subsystem. Its response is not checked further.
            let (status, text) = node.request(&method, &request_path, Some(ADMIN_KEY)).await;
            assert!(
                ![401, 405].contains(&status) && !text.contains("no such path"),
                "{method} {path}: {text}"
            );
        }
    }
    node.stop().await;
}

#[test]
fn subsystem_check_and_key_file_names_are_unique() {
    let all_different = |names: Vec<&'static str>| {
        let different: BTreeSet<_> = names.iter().collect();
        assert_eq!(different.len(), names.len(), "{names:?}");
    };
    all_different(default_subsystems().iter().map(|part| part.name()).collect());
    all_different(default_subsystems().iter().flat_map(|part| part.key_files()).copied().collect());
    let mut checks: Vec<_> = bowline_event_log::checks::CHECKS.iter().map(|check| check.name).collect();
    checks.extend(default_subsystems().iter().flat_map(|part| part.checks()).map(|check| check.name));
    all_different(checks);
}
