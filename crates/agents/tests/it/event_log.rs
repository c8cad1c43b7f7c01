//! Tests that agent notices are recorded as signed events in their organization's event log, on both database
//! engines.
//!
//! The sender and the receiver each produce a notice for a message, but only one event is recorded.

use std::path::PathBuf;
use std::sync::Arc;

use bowline_agents::{AgentSubsystem, Config};
use bowline_conformance::events::read_whole_stream;
use bowline_conformance::{TestDatabase, wait_until_true};
use bowline_runtime::SystemClock;
use bowline_subsystem::Subsystem as _;
use bowline_types::StreamId;
use reqwest::Method;
use serde_json::{Value, json};

use crate::rig::{AgentTestEnvironment, example_module};

pub(crate) async fn agent_events_are_logged_once_and_in_order(database: Arc<TestDatabase>) {
    let site = AgentTestEnvironment::with_store(database.open().await, Arc::new(SystemClock)).await;
    let node = site.start().await;
    for name in ["echo", "relay"] {
        let deployed = node.deploy(name, &example_module(name), json!({ "audit": true })).await;
        assert_eq!(deployed["state"], "completed", "{deployed}");
    }
    let answer = node.invoke("relay", "request", json!({ "to": "echo", "content": { "parcel": 7 } })).await;
    assert_eq!(answer, json!({ "parcel": 7 }));
    assert_eq!(node.post("agents/echo/suspend", &json!({})).await["state"], "suspended");
    // Notices that are not yet in the event log are recovered from disk.
    node.stop().await;
    let node = site.start().await;
    assert_eq!(node.agent("echo").await["state"], "suspended");
    node.post("agents/echo/resume", &json!({})).await;
    assert_eq!(node.request(Method::DELETE, "agents/relay?force=true", &json!({})).await.0, 204);

    let agents = AgentSubsystem::new(Config::default(), PathBuf::new());
    let stream = StreamId::new(site.tenant_id, agents.reserved_stores()[0]);
    wait_until_true(async || read_whole_stream(&site.line.store, stream).await.len() >= 11).await;
    let events = read_whole_stream(&site.line.store, stream).await;
    let types: Vec<&str> =
        events.iter().map(|event| event.envelope.event_type.trim_start_matches("agent.")).collect();
    let expected_types = "deployment_began deployed deployment_began deployed message message message message \
                suspended resumed removed";
    assert_eq!(types.join(" "), expected_types);
    let payload = |at: usize| serde_json::from_str::<Value>(events[at].envelope.payload.text()).unwrap();
    let echo = node.agent("echo").await;
    for at in [0, 1] {
        let deployment = payload(at);
        assert_eq!((&deployment["name"], &deployment["version"]), (&json!("echo"), &json!(1)));
        assert_eq!(deployment["code_hash"], echo["versions"][0]["code_hash"], "{deployment}");
    }
    let words = [4, 5, 6, 7].map(|at| payload(at)["performative"].as_str().unwrap().to_owned());
    assert_eq!(words, ["request", "request", "inform", "inform"]);
    assert_eq!(payload(7)["content"], json!({ "parcel": 7 }));
    // Each conversation is a single entity, so that it can be proven independently.
    let entities = [4, 5, 6, 7].map(|at| events[at].envelope.entity_id.as_str());
    assert!(entities.iter().all(|entity| *entity == entities[0]), "{entities:?}");
    node.stop().await;
}
