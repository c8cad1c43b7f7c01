//! Fault tests for agents. The node is killed, emergency-stopped or out of disk space, or agents crash,
//! exceed their limits or message each other in an endless loop.
//!
//! A counter agent shows whether each message was handled according to its delivery guarantee. A failing
//! agent must not affect any other agent.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt as _};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::agents_node::{AgentTestOrganization, agent_host_stats, increment_message, settings};
use crate::commands::CliUser;
use crate::filesystem::SmallDisk;
use crate::node::{ADMIN_KEY, Node, NodeLaunchSpec};
use crate::site::{TestEnvironment, until};

/// The number of messages sent concurrently.
const CONCURRENT_SENDS: usize = 32;

/// The resources that an agent needs for the largest messages.
fn large_message_resources() -> Value {
    json!({ "memory_mib": 64, "gas": 100_000_000_000_u64, "call_ms": 30_000 })
}

/// Sends messages and asserts that all of them are accepted.
async fn send_all(team: &AgentTestOrganization, messages: &[Value]) {
    let mut sent =
        stream::iter(messages).map(|message| team.send(message)).buffer_unordered(CONCURRENT_SENDS);
    while let Some(answer) = sent.next().await {
        assert_eq!((answer.status, &answer.body()["status"]), (202, &json!("accepted")), "{}", answer.text);
    }
}

pub(crate) async fn durable_messages_survive_repeated_kills(site: Arc<TestEnvironment>) {
    const MESSAGES: usize = 2_000;
    let promises = ["exactly_once", "at_least_once"];
    let mut node = site.node_spec("data").config(&settings(&json!({}))).start().await;
    let mut team = AgentTestOrganization::create(&node);
    for promise in promises {
        let resources = json!({ "mailbox": 10_000, "mailbox_mib": 64 });
        team.deploy("counter", promise, json!({ "manifest": { "resources": resources } })).await;
        team.post_change(&format!("agents/{promise}/suspend"), json!({})).await;
        let messages: Vec<Value> = (0..MESSAGES).map(|_| increment_message(promise, promise)).collect();
        send_all(&team, &messages).await;
        node.kill();
        node = node.restart().await;
        team = team.reconnect(&node);
        let agent = team.agent(promise).await;
        assert_eq!((&agent["state"], &agent["mailbox"]["messages"]), (&json!("suspended"), &json!(MESSAGES)));
        // A message that is resent with the same ID is counted only once.
        assert_eq!(team.send(&messages[7]).await.body()["status"], "duplicate");
    }
    for promise in promises {
        team.post_change(&format!("agents/{promise}/resume"), json!({})).await;
    }
    // Kill the node three times while it is handling messages, unless it finishes first.
    for _ in 0..3 {
        until(async || {
            let host = agent_host_stats(&node).await;
            host["latencies"]["handling"]["count"] != 0 || host["mailboxes"]["messages"] == 0
        })
        .await;
        node.kill();
        node = node.restart().await;
        team = team.reconnect(&node);
    }
    // The same message may be in flight during two kills. It then becomes a dead letter, which an operator
    // replays.
    for letter in team.api.get("/api/v1/agent-dead-letters").await.json()["data"].as_array().unwrap() {
        assert_eq!(letter["problem"], "the process terminated twice while handling this message");
        team.post_change("agent-dead-letters/retry", json!({ "message_ids": [letter["message_id"]] })).await;
    }
    for promise in promises {
        team.until_idle(promise).await;
    }
    let [_, exactly] = team.counter_values("exactly_once").await;
    let [_, at_least] = team.counter_values("at_least_once").await;
    assert_eq!(exactly, MESSAGES as u64);
    assert!(at_least >= MESSAGES as u64, "{at_least}");
    assert_eq!(agent_host_stats(&node).await["letters"], 0);
}

pub(crate) async fn agent_is_notified_of_interrupted_tool_call(site: Arc<TestEnvironment>) {
    // The tool accepts the connection but never responds.
    let tool = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/ask", tool.local_addr().unwrap());
    let mut node =
        site.node_spec("data").config(&settings(&json!({ "tools_allow": ["127.0.0.0/8"] }))).start().await;
    let team = AgentTestOrganization::create(&node);
    let tools = json!({ "seer": { "kind": "http", "url": url, "timeout_ms": 300_000 } });
    team.deploy("tool-caller", "asker", json!({ "manifest": { "tools": tools } })).await;
    let mut request = increment_message("asker", "exactly_once");
    request["content"] = json!({ "tool": "seer" });
    assert_eq!(team.send(&request).await.status, 202);
    let _called = tool.accept().await.unwrap();
    node.kill();
    let node = node.restart().await;
    let team = team.reconnect(&node);
    until(async || {
        let got = team.api.get("/api/v1/agents/asker/messages").await.json();
        got["data"]
            .as_array()
            .unwrap()
            .iter()
            .any(|hop| hop["sender"] == "tool:seer" && hop["content"]["is_outcome_unknown"] == true)
    })
    .await;
}

pub(crate) async fn crashing_agent_is_quarantined_until_restarted(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(&settings(&json!({}))).start().await;
    let team = AgentTestOrganization::create(&node);
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let ours = format!("--organization {}", team.organization());
    let manifest = json!({ "supervision": { "failures_max": 2 }, "resources": { "gas": 10_000_000 } });
    team.deploy("crasher", "crasher", json!({ "manifest": manifest })).await;
    for (how, reason) in
        [("panic", "handler_failed"), ("loop", "resource_exhausted"), ("panic", "handler_failed")]
    {
        let answer = team.invoke_for_reply("crasher", &json!({ "how": how })).await;
        assert_eq!(
            (&answer["performative"], &answer["content"]["reason"]),
            (&json!("failure"), &json!(reason))
        );
    }
    until(async || team.agent("crasher").await["state"] == "failed").await;
    team.invoke("crasher", &json!({})).await.assert_error(409, "AGENT_STATE_CONFLICT");
    let found = person.run("doctor --check agents_failures").await;
    assert!(found.assert_exit_code(2).stdout.contains("bowline agent restart crasher"), "{found:?}");
    person.run("agent restart crasher").await.assert_exit_code(0);
    assert_eq!(team.invoke_for_reply("crasher", &json!(7)).await["content"], 7);
    person.run("doctor --check agents_failures").await.assert_exit_code(0);

    // A durable message gets three attempts. It is then kept as a dead letter until someone retries or
    // deletes it.
    person.run(&format!("agent dead-letters delete --all --yes {ours}")).await.assert_exit_code(0);
    let mut message = increment_message("crasher", "at_least_once");
    message["content"] = json!({ "how": "error" });
    assert_eq!(team.send(&message).await.status, 202);
    let letters = async || person.run_json(&format!("agent dead-letters list {ours}")).await["data"].clone();
    until(async || letters().await[0]["message_id"] == message["message_id"]).await;
    let letter = letters().await[0].clone();
    assert_eq!((&letter["attempts"], &letter["reason"]), (&json!(3), &json!("handler_failed")));
    person.run(&format!("agent dead-letters retry --agent crasher {ours}")).await.assert_exit_code(0);
    until(async || letters().await[0]["message_id"].as_str().is_some_and(|id| letter["message_id"] != id))
        .await;
}

pub(crate) async fn full_mailbox_rejects_without_losing_messages(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(&settings(&json!({}))).start().await;
    let team = AgentTestOrganization::create(&node);
    let small = json!({ "resources": { "mailbox": 5 } });
    team.deploy("counter", "counter", json!({ "manifest": small })).await;
    assert_eq!(team.post_change("agents/counter/suspend", json!({})).await["state"], "suspended");
    for promise in ["at_most_once", "exactly_once", "at_most_once", "exactly_once", "at_most_once"] {
        assert_eq!(team.send(&increment_message("counter", promise)).await.status, 202);
    }
    for promise in ["at_most_once", "exactly_once"] {
        let refused = team.send(&increment_message("counter", promise)).await;
        refused.assert_error(503, "SERVICE_UNAVAILABLE");
        assert_eq!(refused.body()["error"]["details"]["reason"], "queue_full");
    }
    team.post_change("agents/counter/resume", json!({})).await;
    team.until_idle("counter").await;
    assert_eq!(team.counter_values("counter").await, [5, 5]);
    assert_eq!(team.send(&increment_message("counter", "exactly_once")).await.status, 202);
}

pub(crate) async fn emergency_stop_works_under_load_and_survives_restart(site: Arc<TestEnvironment>) {
    let mut node = site.node_spec("data").config(&settings(&json!({}))).start().await;
    let team = AgentTestOrganization::create(&node);
    team.deploy("counter", "counter", json!({})).await;
    // Occupy every worker thread with a call that runs for the maximum allowed time.
    let patient = json!({ "resources": { "gas": 100_000_000_000_u64, "call_ms": 30_000 } });
    for name in ["slow-1", "slow-2"] {
        team.deploy("slow", name, json!({ "manifest": patient })).await;
        let long = json!({ "to": name, "performative": "inform", "delivery": "at_most_once", "content": { "ms": 300_000 } });
        assert_eq!(team.send(&long).await.status, 202);
        until(async || team.agent(name).await["state"] == "running").await;
    }
    let messages: Vec<Value> = (0..20).map(|_| increment_message("counter", "exactly_once")).collect();
    send_all(&team, &messages).await;
    let stopped = CliUser::with_key(&site, &node, ADMIN_KEY).run("agent emergency-stop --yes").await;
    assert!(stopped.assert_exit_code(0).stdout.starts_with("3 agents stopped"), "{stopped:?}");
    let refused = team.send(&increment_message("counter", "exactly_once")).await;
    assert!(refused.assert_error(503, "SERVICE_UNAVAILABLE").contains("an operator has stopped all agents"));

    node.kill();
    let node = node.restart().await;
    let team = team.reconnect(&node);
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    assert_eq!(agent_host_stats(&node).await["is_stopped"], true);
    let counter = team.agent("counter").await;
    assert_eq!((&counter["state"], &counter["messages_handled"]), (&json!("stopped"), &json!(0)));
    assert_eq!(counter["mailbox"]["messages"], 20);
    let found = person.run("doctor --check agents_flow").await;
    assert!(found.assert_exit_code(2).stdout.contains("bowline agent emergency-stop --lift"), "{found:?}");
    person.run("agent emergency-stop --lift").await.assert_exit_code(0);
    assert_eq!(team.counter_values("counter").await, [20, 20]);
}

pub(crate) async fn full_disk_rejects_durable_messages_but_agents_run(site: Arc<TestEnvironment>) {
    let disk = SmallDisk::mount(&site, 64);
    // Disable the free-space guards so that writes fail only when the disk is really full.
    let spec = NodeLaunchSpec::new(disk.path().join("data"))
        .env("BOWLINE_DISK_FREE_MIB_MIN", "0")
        .env("BOWLINE_DISK_BALLAST_MIB", "0")
        .config(&settings(&json!({})));
    let node = spec.start().await;
    let team = AgentTestOrganization::create(&node);
    team.deploy("counter", "counter", json!({})).await;
    team.deploy("echo", "echo", json!({ "manifest": { "resources": large_message_resources() } })).await;
    assert_eq!(team.send(&increment_message("counter", "exactly_once")).await.status, 202);
    assert_eq!(team.counter_values("counter").await, [1, 1]);
    disk.fill_until_free(0);
    let mut large = increment_message("echo", "exactly_once");
    large["content"] = json!("x".repeat(4 << 20));
    let refused = team.send(&large).await;
    refused.assert_error(503, "SERVICE_UNAVAILABLE");
    assert_eq!(refused.body()["error"]["details"]["reason"], "unavailable");
    // In-memory messages are still handled, and operator commands still work.
    let in_memory = json!({ "content": 7, "delivery": "at_most_once" });
    assert_eq!(team.invoke("echo", &in_memory).await.json()["content"], 7);
    let operator = CliUser::with_key(&site, &node, ADMIN_KEY);
    operator.run("agent emergency-stop --yes").await.assert_exit_code(0);
    let seen = agent_host_stats(&node).await;
    assert!(seen["is_stopped"] == true && seen["store"]["stuck"].is_string(), "{seen}");
    operator.run("agent emergency-stop --lift").await.assert_exit_code(0);

    disk.remove_filler();
    until(async || agent_host_stats(&node).await["store"]["stuck"].is_null()).await;
    assert_eq!(team.send(&large).await.body()["status"], "accepted");
    assert_eq!(team.send(&increment_message("counter", "exactly_once")).await.status, 202);
    assert_eq!(team.counter_values("counter").await, [2, 2]);
}

pub(crate) async fn size_memory_and_chain_limits_are_enforced(site: Arc<TestEnvironment>) {
    const CONTENT_BYTES_MAX: usize = 10 << 20;
    const MESSAGE_CHAIN_LENGTH_MAX: u64 = 200;
    let spec = site.node_spec("data").config(&settings(&json!({ "chain_max": MESSAGE_CHAIN_LENGTH_MAX })));
    let node = spec.env("MAX_BODY_SIZE_BYTES", &(12 << 20).to_string()).start().await;
    let team = AgentTestOrganization::create(&node);
    team.deploy("echo", "echo", json!({ "manifest": { "resources": large_message_resources() } })).await;
    // Including its quotes, this content has exactly the maximum size.
    let content = json!("x".repeat(CONTENT_BYTES_MAX - 2));
    assert!(team.invoke_for_reply("echo", &content).await["content"] == content, "another content came back");
    let longer = json!({ "content": "x".repeat(CONTENT_BYTES_MAX - 1) });
    team.invoke("echo", &longer).await.assert_error(413, "PAYLOAD_TOO_LARGE");

    team.deploy("memory-hog", "hog", json!({})).await;
    assert_eq!(team.invoke_for_reply("hog", &json!({ "mib": 2 })).await["performative"], "inform");
    assert_eq!(
        team.invoke_for_reply("hog", &json!({ "mib": 20 })).await["content"]["reason"],
        "resource_exhausted"
    );

    // Each of the two agents forwards every message to the other.
    for (name, next) in [("left", "right"), ("right", "left")] {
        let manifest = json!({ "environment": { "TO": next } });
        team.deploy("relay", name, json!({ "manifest": manifest })).await;
    }
    assert_eq!(team.send(&json!({ "to": "left", "performative": "inform" })).await.status, 202);
    let handled = async || {
        let [left, right] = [team.agent("left").await, team.agent("right").await];
        [left, right].iter().map(|agent| agent["messages_handled"].as_u64().unwrap()).sum::<u64>()
    };
    // Expect the client's message, the messages that it caused, and the failure notice sent when the message
    // chain reaches its length limit.
    until(async || handled().await > MESSAGE_CHAIN_LENGTH_MAX + 1).await;
    node.until_logged("A message chain exceeded the maximum length and was stopped").await;
    until(async || agent_host_stats(&node).await["mailboxes"]["messages"] == 0).await;
    assert_eq!(handled().await, 1 + MESSAGE_CHAIN_LENGTH_MAX + 1);
}

async fn restart_node(mut node: Node, team: &mut AgentTestOrganization, is_killed: bool) -> Node {
    if is_killed {
        node.kill();
    } else {
        node.terminate();
        assert!(node.wait_for_exit().await.success());
    }
    let node = node.restart().await;
    *team = team.reconnect(&node);
    node
}

async fn deploy_relay(team: &AgentTestOrganization, name: &str, to: &str, mailbox: u32) {
    let manifest = json!({ "environment": { "TO": to }, "resources": { "mailbox": mailbox } });
    team.deploy("relay", name, json!({ "manifest": manifest })).await;
}

async fn queued_count(team: &AgentTestOrganization, name: &str) -> u64 {
    team.agent(name).await["mailbox"]["messages"].as_u64().unwrap()
}

async fn dead_letter_count(team: &AgentTestOrganization, agent: &str) -> u64 {
    let page = team.api.get(&format!("/api/v1/agent-dead-letters?limit=100&agent={agent}")).await.json();
    assert!(page["next"].is_null());
    let letters = page["data"].as_array().unwrap().iter();
    letters.filter(|letter| letter["sender"] != "router" && letter["content"].is_null()).count() as u64
}

/// Checks that acknowledged durable messages = handled + queued + dead letters, whatever happens to the
/// receiver and the node.
pub(crate) async fn every_acknowledged_durable_message_is_handled_or_becomes_a_dead_letter(
    site: Arc<TestEnvironment>,
) {
    const BATCH: u64 = 5;
    let seed: u64 = std::env::var("BOWLINE_TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut steps =
        ["suspend", "resume", "upgrade", "rollback", "quarantine", "stop", "shutdown", "kill"].repeat(2);
    let mut random = seed;
    steps.sort_by_cached_key(|_| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        random
    });
    let mut node = site.node_spec("data").config(&settings(&json!({}))).start().await;
    let mut team = AgentTestOrganization::create(&node);
    let small = json!({ "manifest": { "resources": { "mailbox": 3 } } });
    team.deploy("counter", "counter", small.clone()).await;
    deploy_relay(&team, "relay", "counter", 1_000).await;
    for step in &steps {
        let batch: Vec<_> = (0..BATCH).map(|_| increment_message("relay", "exactly_once")).collect();
        match *step {
            "upgrade" | "rollback" => {
                let ((), deployed) =
                    tokio::join!(send_all(&team, &batch), team.deploy("counter", "counter", small.clone()));
                assert_eq!(deployed["state"], "completed", "{deployed}");
                if *step == "rollback" {
                    team.post_change("agents/counter/rollback", json!({})).await;
                }
            }
            "shutdown" | "kill" => {
                send_all(&team, &batch).await;
                node = restart_node(node, &mut team, *step == "kill").await;
            }
            "quarantine" => {
                quarantine_counter(&team, &small).await;
                send_all(&team, &batch).await;
            }
            verb => {
                let changed = team.api.post(&format!("/api/v1/agents/counter/{verb}"), "{}".to_owned()).await;
                assert!(matches!(changed.status, 200 | 409), "{}", changed.text);
                send_all(&team, &batch).await;
            }
        }
    }
    // Drain the queues, so that handled messages and dead letters must add up to the total.
    team.post_change("agents/counter/resume", json!({})).await;
    team.until_idle("relay").await;
    team.until_idle("counter").await;
    let _node = restart_node(node, &mut team, false).await;
    let [_, handled] = team.counter_values("counter").await;
    let dead = dead_letter_count(&team, "counter").await + dead_letter_count(&team, "relay").await;
    assert_eq!(handled + dead, BATCH * steps.len() as u64, "seed {seed}: {steps:?}");
    assert!(handled > 0 && dead > 0, "{handled} handled, {dead} dead");
}

/// Gives the counter too little memory for a large message, then sends that message until the counter is
/// quarantined.
async fn quarantine_counter(team: &AgentTestOrganization, deployment: &Value) {
    let mut strict = deployment.clone();
    strict["manifest"]["supervision"] = json!({ "failures_max": 1 });
    strict["manifest"]["resources"]["memory_mib"] = json!(1);
    team.deploy("counter", "counter", strict).await;
    team.post_change("agents/counter/resume", json!({})).await;
    let poison = json!({ "content": "x".repeat(1 << 20) });
    until(async || team.invoke("counter", &poison).await.status == 409).await;
}

pub(crate) async fn forwarded_messages_are_queued_beyond_the_mailbox_limit_without_loss(
    site: Arc<TestEnvironment>,
) {
    let node = site.node_spec("data").config(&settings(&json!({}))).start().await;
    let mut team = AgentTestOrganization::create(&node);
    team.deploy("counter", "counter", json!({})).await;
    deploy_relay(&team, "relay", "counter", 2_000).await;
    team.post_change("agents/counter/suspend", json!({})).await;
    // A clean shutdown also preserves in-memory messages, even if they share an ID.
    send_all(&team, &vec![increment_message("counter", "at_most_once"); 3]).await;
    let messages: Vec<_> = (0..1_500).map(|_| increment_message("relay", "exactly_once")).collect();
    send_all(&team, &messages).await;
    team.until_idle("relay").await;
    let node = restart_node(node, &mut team, false).await;
    assert_eq!(queued_count(&team, "counter").await, 1_503);
    team.post_change("agents/counter/resume", json!({})).await;
    team.until_idle("counter").await;
    let _node = restart_node(node, &mut team, false).await;
    assert_eq!(team.counter_values("counter").await, [1_503; 2]);
}

pub(crate) async fn undeliverable_messages_can_be_replayed(site: Arc<TestEnvironment>) {
    let limits = json!({ "chain_max": 10, "dead_letters_max": 6, "mailboxes_mib": 1 });
    let node = site.node_spec("data").config(&settings(&limits)).start().await;
    let team = AgentTestOrganization::create(&node);
    let noisy = AgentTestOrganization::create(&node);
    deploy_relay(&team, "relay", "counter", 100).await;
    send_all(&team, &[increment_message("relay", "exactly_once")]).await;
    until(async || agent_host_stats(&node).await["letters"] == 1).await;

    // A message loop through a one-slot mailbox runs until it reaches the chain length limit. Its dead
    // letters evict only those of its own tenant.
    deploy_relay(&noisy, "left", "right", 100).await;
    deploy_relay(&noisy, "right", "left", 1).await;
    send_all(&noisy, &[(); 8].map(|()| increment_message("left", "exactly_once"))).await;
    until(async || agent_host_stats(&node).await["store"]["letters_evicted"] == 3).await;
    CliUser::with_key(&site, &node, ADMIN_KEY).run("doctor --check agents_letters").await.assert_exit_code(2);

    team.deploy("counter", "counter", json!({ "manifest": { "resources": { "mailbox": 1 } } })).await;
    team.post_change("agents/counter/suspend", json!({})).await;
    assert_eq!(team.post_change("agent-dead-letters/retry", json!({ "agent": "counter" })).await["count"], 1);
    // Client messages are rejected before the mailbox overflow reaches its quota.
    let large = json!({ "to": "relay", "performative": "inform", "delivery": "exactly_once", "content": "x".repeat(100_000) });
    for status in [202, 202, 202, 202, 202, 202, 503] {
        assert_eq!(team.send(&large).await.status, status);
        team.until_idle("relay").await;
    }
    team.post_change("agents/counter/resume", json!({})).await;
    team.until_idle("counter").await;
    assert_eq!(team.counter_values("counter").await, [7, 7]);
}

pub(crate) async fn a_repeated_invocation_has_one_effect(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(&settings(&json!({}))).start().await;
    let mut team = AgentTestOrganization::create(&node);
    team.deploy("counter", "counter", json!({})).await;
    let keyed = AgentTestOrganization { api: team.api.with_header("idempotency-key", "order-7") };
    let (first, second) = tokio::join!(
        keyed.invoke_for_reply("counter", &Value::Null),
        keyed.invoke_for_reply("counter", &Value::Null)
    );
    assert_eq!(first, second);
    let typed = CliUser::with_key(&site, &node, ADMIN_KEY)
        .run_json("agent invoke counter --idempotency-key order-7")
        .await;
    assert_eq!(typed, first);
    assert!(keyed.invoke("counter", &json!({ "mode": "stream" })).await.text.contains(r#""total":1"#));
    keyed.invoke("counter", &json!({ "content": 2 })).await.assert_error(409, "ALREADY_EXISTS");
    assert_eq!(keyed.invoke("counter", &json!({ "delivery": "at_most_once" })).await.status, 400);

    let job = json!({ "message_id": uuid::Uuid::new_v4(), "mode": "job" });
    assert_eq!(team.invoke("counter", &job).await.status, 202);
    let _node = restart_node(node, &mut team, true).await;
    assert_eq!(team.counter_values("counter").await[1], 2);
    team.invoke("counter", &job).await.assert_error(409, "ALREADY_EXISTS");
    assert_eq!(team.counter_values("counter").await[1], 2);
}

pub(crate) async fn poison_messages_are_isolated_and_traced(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(&settings(&json!({}))).start().await;
    let team = AgentTestOrganization::create(&node);
    team.deploy("crasher", "crasher", json!({ "manifest": { "resources": { "gas": 10_000_000 } } })).await;
    deploy_relay(&team, "inner", "crasher", 10).await;
    deploy_relay(&team, "outer", "inner", 10).await;
    for how in ["panic", "loop", "error"] {
        team.invoke_for_reply("crasher", &json!({ "how": how })).await;
    }
    let found = team.api.get("/api/v1/agent-traces/analysis?pattern=timeout%7Cerror").await.json();
    assert_eq!(found["by_reason"], json!({ "handler_failed": 2, "resource_exhausted": 1 }));
    team.invoke("outer", &json!({ "content": { "how": "error" }, "delivery": "at_most_once" })).await.json();
    let cascade = &team.api.get("/api/v1/agent-traces/cascades").await.json()["data"][0];
    assert_eq!((&cascade["agents"], &cascade["count"]), (&json!(["crasher", "inner", "outer"]), &json!(2)));

    let poison = |delivery| json!({ "to": "crasher", "performative": "inform", "delivery": delivery, "content": { "how": "panic" } });
    send_all(&team, &["exactly_once", "at_least_once", "at_most_once", "at_most_once"].map(poison)).await;
    assert_eq!(team.invoke_for_reply("outer", &json!(7)).await["content"], 7);
    until(async || agent_host_stats(&node).await["letters"] == 8).await;
}

pub(crate) async fn canary_version_shares_agent_state(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(&settings(&json!({}))).start().await;
    let team = AgentTestOrganization::create(&node);
    team.deploy("counter", "counter", json!({})).await;
    let mut calls = 0;
    for (module, secs, end) in
        [("counter", 2, "completed"), ("counter", 600, "rolled_back"), ("echo", 600, "rolled_back")]
    {
        let canary = json!({ "canary": { "stages": [{ "percent": 50, "secs": secs }] } });
        let started = team.deploy(module, "counter", json!({ "strategy": canary })).await;
        let path = format!("/api/v1/agent-deployments/{}", started["deployment_id"].as_str().unwrap());
        for _ in 0..50 {
            calls += 1;
            assert_eq!(team.invoke_for_reply("counter", &Value::Null).await["content"]["count"], calls);
        }
        until(async || {
            assert_eq!(team.counter_values("counter").await, [calls; 2]);
            let deployment = team.api.get(&path).await.json();
            if secs == 600
                && deployment["state"] == "running"
                && deployment["candidate"]["handled"].as_u64() > Some(0)
            {
                team.post_change("agents/counter/rollback", json!({})).await;
            }
            deployment["state"] == end
        })
        .await;
        assert_eq!(team.counter_values("counter").await, [calls; 2]);
    }
}
