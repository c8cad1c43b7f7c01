//! Tests that agents behave on a cluster as they do on a single node, whichever node a client uses and
//! wherever the agents run.
//!
//! `cluster_faults` checks histories under random faults. These tests check the state that each feature
//! transfers between nodes.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::agents_node::{AgentTestOrganization, increment_message, read_agent_module};
use crate::agents_tools::{MockToolService, SECRETS, assert_no_secret_in};
use crate::cluster_nodes::{TestCluster, assert_total};
use crate::node::RunningCommand;
use crate::site::{TestEnvironment, until};

const AGENTS_STORE_ID: &str = "626f776c-696e-8000-8000-6167656e7473";

/// Sets a timer for each message, and reports each timer to the agent `rings`.
const ALARM_AGENT: &str = r#"(module
    (import "caxton" "send" (func $send (param i32 i32) (result i32)))
    (import "caxton" "timer_set" (func $timer_set (param i64) (result i64)))
    (memory 1)
    (data (i32.const 0) "{\"to\":\"rings\",\"performative\":\"inform\"}")
    (func (export "caxton_alloc") (param i32) (result i32) (i32.const 1024))
    (func (export "handle_message") (param i32 i32) (result i32) (drop (call $timer_set (i64.const 4000))) (i32.const 0))
    (func (export "handle_timer") (param i64) (result i32) (call $send (i32.const 0) (i32.const 38))))"#;

pub(crate) async fn deploy_on_node(
    team: &AgentTestOrganization,
    node: u8,
    name: &str,
    code: Vec<u8>,
    manifest: Value,
) {
    let request = json!({ "name": name, "module": STANDARD.encode(code), "manifest": manifest });
    let response = team.api.post(&format!("/api/v1/agents?node=node-{node}"), request.to_string()).await;
    assert_eq!(response.status, 201, "{}", response.text);
}

async fn organization_per_node(cluster: &TestCluster) -> [AgentTestOrganization; 3] {
    [
        cluster.default_organization(1).await,
        cluster.default_organization(2).await,
        cluster.default_organization(3).await,
    ]
}

async fn get(team: &AgentTestOrganization, path: &str) -> Value {
    team.api.get(&format!("/api/v1/{path}")).await.json()
}

fn field_values(rows: &Value, member: &str) -> Vec<Value> {
    rows.as_array().unwrap().iter().map(|row| row[member].clone()).collect()
}

pub(crate) async fn every_node_serves_every_agent(site: Arc<TestEnvironment>) {
    let cluster = TestCluster::start_with_size(&site, 3).await;
    let [one, two, three] = &organization_per_node(&cluster).await;
    deploy_on_node(one, 3, "crasher", read_agent_module("crasher"), json!({ "resources": { "mailbox": 2 } }))
        .await;
    deploy_on_node(
        one,
        2,
        "inner",
        read_agent_module("relay"),
        json!({ "environment": { "TO": "crasher" } }),
    )
    .await;
    deploy_on_node(two, 1, "outer", read_agent_module("relay"), json!({ "environment": { "TO": "inner" } }))
        .await;
    for (team, delivery) in [(one, "at_most_once"), (two, "at_least_once"), (three, "exactly_once")] {
        let reply = team.invoke("outer", &json!({ "content": 7, "delivery": delivery })).await.json();
        assert_eq!(reply["content"], 7);
        let conversation =
            get(team, &format!("conversations/{}", reply["conversation_id"].as_str().unwrap())).await;
        assert_eq!(
            field_values(&conversation["hops"], "receiver")[..5],
            ["outer", "inner", "crasher", "inner", "outer"]
        );
        assert_eq!(conversation["messages"], 6);
        assert_eq!(
            get(team, &format!("messages/{}", reply["message_id"].as_str().unwrap())).await["data"],
            conversation["hops"]
        );
    }
    let listed = get(two, "agents?state=running").await;
    assert_eq!(field_values(&listed["data"], "node"), ["node-3", "node-2", "node-1"]);
    assert_eq!(field_values(&listed["data"], "messages_handled"), [3, 6, 6]);
    assert_eq!(get(one, "agents/crasher/profile").await["calls"], 3);

    two.invoke("outer", &json!({ "content": { "how": "error" }, "delivery": "at_most_once" })).await.json();
    assert_eq!(
        get(one, "agent-traces/cascades").await["data"][0]["agents"],
        json!(["crasher", "inner", "outer"])
    );
    assert_eq!(get(two, "agent-traces/analysis?pattern=error").await["by_agent"]["crasher"], 1);
    assert_ne!(get(one, "agents/crasher/logs").await["data"], json!([]));
    let job = one.invoke("crasher", &json!({ "content": 8, "mode": "job" })).await.body();
    until(async || {
        get(two, &format!("agent-jobs/{}", job["job_id"].as_str().unwrap())).await["answer"]["content"] == 8
    })
    .await;

    let once = json!({ "content": 1, "message_id": AGENTS_STORE_ID });
    let repeating = AgentTestOrganization { api: two.api.with_key(one.api.key()) };
    let first = one.invoke("crasher", &once).await.json();
    until(async || repeating.invoke("crasher", &once).await.body() == first).await;
    let reused = repeating.invoke("crasher", &json!({ "content": 2, "message_id": AGENTS_STORE_ID })).await;
    assert_eq!(reused.body()["error"]["details"]["reason"], "key_reused");

    let follow = [
        "--url",
        one.api.address(),
        "--api-key",
        one.api.key(),
        "--output",
        "json",
        "message",
        "stream",
        "--sender",
        "crasher",
        "--organization",
        one.organization(),
    ];
    let mut stream = RunningCommand::start(&site.path(""), &follow);
    let nine = json!(9);
    let mut line = Box::pin(stream.next_line());
    let hop = loop {
        // An abandoned invocation could reach the mailbox after the agent is suspended below, so each is awaited.
        three.invoke_for_reply("crasher", &nine).await;
        if let Ok(hop) = tokio::time::timeout(std::time::Duration::from_millis(100), &mut line).await {
            break hop;
        }
    };
    assert_eq!(serde_json::from_str::<Value>(&hop).unwrap()["content"], 9);

    one.post_change("agents/crasher/suspend", json!({})).await;
    for team in [one, three] {
        assert_eq!(team.send(&increment_message("crasher", "exactly_once")).await.status, 202);
    }
    assert_eq!(two.agent("crasher").await["mailbox"]["messages"], 2);
    for delivery in ["exactly_once", "at_most_once"] {
        assert_eq!(
            two.send(&increment_message("crasher", delivery)).await.body()["error"]["details"]["reason"],
            "queue_full"
        );
    }
    assert_eq!(two.api.request("DELETE", "/api/v1/agents/crasher?force=true", "").await.status, 204);
    for team in [one, two, three] {
        team.api.get("/api/v1/agents/crasher").await.assert_error(404, "AGENT_NOT_FOUND");
        assert_eq!(field_values(&get(team, "agent-dead-letters").await["data"], "agent"), ["crasher"; 3]);
        let team = if site.database_url().is_some() { team } else { one };
        let events = format!(
            "/api/v1/ves/events?tenant_id={}&store_id={AGENTS_STORE_ID}&from=1&limit=100",
            team.organization()
        );
        until(async || team.api.get(&events).await.text.contains("agent.removed")).await;
        assert_eq!(team.api.get(&events).await.text.matches("\"agent.deployed\"").count(), 3);
    }
}

pub(crate) async fn a_failover_carries_timers_secrets_tool_calls_and_deployments(site: Arc<TestEnvironment>) {
    let mut cluster = TestCluster::new(&site).await;
    let service = MockToolService::start().await;
    cluster.overrides.push(r#"agents.tools_allow=["127.0.0.0/8"]"#.to_owned());
    cluster.form(3).await;
    let [one, two, _] = &organization_per_node(&cluster).await;
    let tools = json!({ "orders": { "kind": "http", "url": service.url, "auth_token": SECRETS[0], "timeout_ms": 60_000 } });
    let together = json!({ "group": "together" });
    deploy_on_node(
        one,
        3,
        "caller",
        read_agent_module("tool-caller"),
        json!({ "tools": tools, "supervision": together }),
    )
    .await;
    deploy_on_node(one, 3, "alarm", wat::parse_str(ALARM_AGENT).unwrap(), json!({})).await;
    one.deploy("counter", "rings", json!({ "manifest": { "supervision": together } })).await;
    assert_eq!(two.agent("rings").await["node"], "node-3");
    let canary = one
        .deploy(
            "counter",
            "rings",
            json!({ "strategy": { "canary": { "stages": [{ "percent": 50, "secs": 5 }] } } }),
        )
        .await;
    let held = service.gate.write().await;
    let call = json!({ "content": { "tool": "orders", "arguments": {} }, "delivery": "exactly_once", "mode": "job", "timeout_ms": 120_000 });
    let job = format!("agent-jobs/{}", one.invoke("caller", &call).await.body()["job_id"].as_str().unwrap());
    until(async || service.requests().len() == 1).await;
    assert_eq!(one.send(&increment_message("alarm", "exactly_once")).await.status, 202);
    one.until_idle("alarm").await;

    cluster.kill(3);
    drop(held);
    assert_total(two, "rings", 1).await;
    until(async || get(one, &job).await["answer"]["content"]["is_outcome_unknown"] == true).await;
    assert_eq!(two.invoke_for_reply("caller", &call["content"]).await["performative"], "inform");
    let epoch = |request: &String| {
        assert!(request.contains(SECRETS[0]));
        let header = request.lines().find(|line| line.starts_with("bowline-agent-epoch")).unwrap();
        header.rsplit_once('/').unwrap().1.parse::<u64>().unwrap()
    };
    let epochs: Vec<_> = service.requests().iter().map(epoch).collect();
    assert!(epochs.len() == 2 && epochs[0] < epochs[1], "{epochs:?}");
    (1..=3).for_each(|node| assert_no_secret_in(&cluster.data(node)));
    until(async || {
        get(two, &format!("agent-deployments/{}", canary["deployment_id"].as_str().unwrap())).await["state"]
            == "completed"
    })
    .await;
    assert_eq!(one.agent("rings").await["version"], 2);
    assert_eq!(one.agent("rings").await["node"], one.agent("caller").await["node"]);
    assert_eq!(one.api.get("/api/v1/messages").await.header("bowline-silent-nodes"), "node-3");
}

pub(crate) async fn rebalance_and_graceful_shutdown_preserve_agent_memory_and_volatile_messages(
    site: Arc<TestEnvironment>,
) {
    let mut cluster = TestCluster::start_with_size(&site, 3).await;
    let team = &cluster.default_organization(2).await;
    let names = ["a", "b", "c"];
    for name in names {
        deploy_on_node(team, 1, name, read_agent_module("counter"), json!({})).await;
        team.invoke_for_reply(name, &json!({ "add": 10 })).await;
    }
    team.post_change("agent-node/breaker", json!({ "state": "open" })).await;
    for name in names {
        assert_eq!(team.send(&increment_message(name, "at_most_once")).await.status, 202);
    }
    cluster.caxton(3, "cluster rebalance --strategy even-distribution").await.assert_exit_code(0);
    let mut nodes = field_values(&get(team, "agents").await["data"], "node");
    nodes.sort_by_key(ToString::to_string);
    assert_eq!(nodes, ["node-1", "node-2", "node-3"]);
    cluster.stop(1).await;
    team.post_change("agent-node/breaker", json!({ "state": "closed" })).await;
    for name in names {
        assert_eq!(team.counter_values(name).await, [11, 11]);
    }
}

pub(crate) async fn queued_messages_replay_once_in_order_with_current_credentials(
    site: Arc<TestEnvironment>,
) {
    let mut cluster = TestCluster::start_with_size(&site, 3).await;
    let [one, _, three] = &organization_per_node(&cluster).await;
    deploy_on_node(one, 1, "counter", read_agent_module("counter"), json!({ "resources": { "mailbox": 5 } }))
        .await;
    let wanted = json!({ "tenantId": one.organization(), "admin": true }).to_string();
    let key = one.api.post(&format!("/api/v1/agents/{AGENTS_STORE_ID}/api-keys"), wanted).await.json();
    let doomed = AgentTestOrganization { api: three.api.with_key(key["apiKey"].as_str().unwrap()) };
    three.agent("counter").await;

    cluster.partition(&[3]);
    let numbered = |add: u64| {
        let mut message = increment_message("counter", "exactly_once");
        message["content"] = json!({ "add": add });
        message["conversation_id"] = json!("queued");
        message
    };
    let messages: Vec<_> = (1..=20).map(numbered).collect();
    for message in messages.iter().chain(&messages[..2]) {
        assert_eq!(three.send(message).await.body()["status"], "queued");
    }
    assert_eq!(doomed.send(&numbered(1_000)).await.body()["status"], "queued");
    assert_eq!(three.api.get("/api/v1/agents").await.header("bowline-stale"), "true");
    assert_eq!(
        three.api.post("/api/v1/agents/counter/suspend", "{}").await.body()["error"]["details"]["reason"],
        "no_quorum"
    );
    assert_eq!(one.send(&messages[0]).await.body()["status"], "accepted");
    let revocation = format!(
        "/api/v1/api-keys/{}?tenant_id={}",
        key["keyHashPrefix"].as_str().unwrap(),
        one.organization()
    );
    assert_eq!(one.api.request("DELETE", &revocation, "").await.status, 200);
    cluster.kill(3);
    cluster.start(3, "").await;
    until(async || three.api.get("/api/v1/agents").await.status == 200).await;

    three
        .api
        .post("/api/v1/agent-node/breaker", r#"{"state":"open"}"#)
        .await
        .assert_error(500, "OUTCOME_UNKNOWN");
    cluster.partition(&[]);
    until(async || get(one, "agent-node").await["breaker"]["state"] == "open").await;
    one.post_change("agent-node/breaker", json!({ "state": "closed" })).await;
    assert_total(one, "counter", 210).await;
    assert_eq!(
        field_values(&get(one, "conversations/queued").await["hops"], "content"),
        field_values(&json!(messages), "content")
    );
    assert_eq!(field_values(&get(one, "agent-dead-letters").await["data"], "reason"), ["not_allowed"]);
}

pub(crate) async fn a_message_that_keeps_killing_its_node_becomes_a_dead_letter(site: Arc<TestEnvironment>) {
    let mut cluster = TestCluster::start_with_size(&site, 1).await;
    let team = cluster.default_organization(1).await;
    deploy_on_node(
        &team,
        1,
        "slow",
        read_agent_module("slow"),
        json!({ "resources": { "gas": 100_000_000_000_u64, "call_ms": 30_000 } }),
    )
    .await;
    let mut poison = increment_message("slow", "exactly_once");
    poison["content"] = json!({ "ms": 300_000 });
    assert_eq!(team.send(&poison).await.status, 202);
    assert_eq!(team.send(&increment_message("slow", "exactly_once")).await.status, 202);
    let journal = cluster.data(1).join("agents/in-hand");
    for _ in 0..3 {
        until(async || std::fs::read(&journal).unwrap().iter().any(|byte| *byte != 0)).await;
        cluster.kill(1);
        // Delete the in-flight journal, because another node that took over would not have this file.
        std::fs::remove_file(&journal).unwrap();
        cluster.start(1, "").await;
    }
    until(async || team.agent("slow").await["messages_handled"] == 1).await;
    let letters = get(&team, "agent-dead-letters").await;
    assert_eq!(
        field_values(&letters["data"], "problem"),
        ["the process terminated twice while handling this message"]
    );
}
