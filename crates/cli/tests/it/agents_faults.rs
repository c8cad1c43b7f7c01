//! Agents on a node that is killed, stopped in an emergency or has a full disk; and agents that crash, use too much or
//! message each other without end.
//!
//! A counter agent shows whether each message was handled as its delivery guarantee says. A failing agent harms no
//! other one.

use std::sync::Arc;

use futures_util::stream::{self, StreamExt as _};
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::agents_node::{Team, host, one_more, settings};
use crate::commands::Person;
use crate::filesystem::SmallDisk;
use crate::node::{ADMIN_KEY, Spec};
use crate::site::{TestSite, until};

/// Messages that are sent at the same time.
const AT_ONCE: usize = 32;

/// The resources that an agent needs for the largest messages.
fn large_calls() -> Value {
    json!({ "memory_mib": 64, "gas": 100_000_000_000_u64, "call_ms": 30_000 })
}

/// Sends messages that must all be taken.
async fn send_all(team: &Team, messages: &[Value]) {
    let mut sent = stream::iter(messages).map(|message| team.send(message)).buffer_unordered(AT_ONCE);
    while let Some(answer) = sent.next().await {
        assert_eq!((answer.status, &answer.body()["status"]), (202, &json!("accepted")), "{}", answer.text);
    }
}

pub(crate) async fn promised_messages_outlive_every_kill(site: Arc<TestSite>) {
    const MESSAGES: usize = 2_000;
    let promises = ["exactly_once", "at_least_once"];
    let mut node = site.node("data").config(&settings(&json!({}))).start().await;
    let mut team = Team::on(&node);
    for promise in promises {
        let resources = json!({ "mailbox": 10_000, "mailbox_mib": 64 });
        team.deploy("counter", promise, json!({ "manifest": { "resources": resources } })).await;
        team.change(&format!("agents/{promise}/suspend"), json!({})).await;
        let messages: Vec<Value> = (0..MESSAGES).map(|_| one_more(promise, promise)).collect();
        send_all(&team, &messages).await;
        node.kill();
        node = node.again().await;
        team = team.at(&node);
        let agent = team.agent(promise).await;
        assert_eq!((&agent["state"], &agent["mailbox"]["messages"]), (&json!("suspended"), &json!(MESSAGES)));
        // A message that is sent again under its id counts once.
        assert_eq!(team.send(&messages[7]).await.body()["status"], "duplicate");
    }
    for promise in promises {
        team.change(&format!("agents/{promise}/resume"), json!({})).await;
    }
    // Killed while it works, three times if it is not done before.
    for _ in 0..3 {
        until(async || {
            let host = host(&node).await;
            host["latencies"]["handling"]["count"] != 0 || host["mailboxes"]["messages"] == 0
        })
        .await;
        node.kill();
        node = node.again().await;
        team = team.at(&node);
    }
    // Two kills may find the same message in hand. It is set aside then, and an operator sends it again.
    for letter in team.api.get("/api/v1/agent-letters").await.json()["data"].as_array().unwrap() {
        assert_eq!(letter["problem"], "the process ended twice while it was handled");
        team.change("agent-letters/replay", json!({ "message_ids": [letter["message_id"]] })).await;
    }
    for promise in promises {
        team.until_idle(promise).await;
    }
    let [_, exactly] = team.counted("exactly_once").await;
    let [_, at_least] = team.counted("at_least_once").await;
    assert_eq!(exactly, MESSAGES as u64);
    assert!(at_least >= MESSAGES as u64, "{at_least}");
    assert_eq!(host(&node).await["letters"], 0);
}

pub(crate) async fn an_agent_hears_of_a_tool_call_that_a_kill_cut_short(site: Arc<TestSite>) {
    // A tool that takes the call and never answers.
    let tool = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/ask", tool.local_addr().unwrap());
    let mut node =
        site.node("data").config(&settings(&json!({ "tools_allow": ["127.0.0.0/8"] }))).start().await;
    let team = Team::on(&node);
    let tools = json!({ "seer": { "kind": "http", "url": url, "timeout_ms": 300_000 } });
    team.deploy("tool-caller", "asker", json!({ "manifest": { "tools": tools } })).await;
    let mut request = one_more("asker", "exactly_once");
    request["content"] = json!({ "tool": "seer" });
    assert_eq!(team.send(&request).await.status, 202);
    let _called = tool.accept().await.unwrap();
    node.kill();
    let node = node.again().await;
    let team = team.at(&node);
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

pub(crate) async fn a_crashing_agent_is_put_in_quarantine_and_comes_back(site: Arc<TestSite>) {
    let node = site.node("data").config(&settings(&json!({}))).start().await;
    let (team, person) = (Team::on(&node), Person::with_key(&site, &node, ADMIN_KEY));
    let ours = format!("--organization {}", team.organization());
    let manifest = json!({ "supervision": { "failures_max": 2 }, "resources": { "gas": 10_000_000 } });
    team.deploy("crasher", "crasher", json!({ "manifest": manifest })).await;
    for (how, reason) in
        [("panic", "handler_failed"), ("loop", "resource_exhausted"), ("panic", "handler_failed")]
    {
        let answer = team.ask("crasher", &json!({ "how": how })).await;
        assert_eq!(
            (&answer["performative"], &answer["content"]["reason"]),
            (&json!("failure"), &json!(reason))
        );
    }
    until(async || team.agent("crasher").await["state"] == "failed").await;
    team.invoke("crasher", &json!({})).await.refused(409, "AGENT_STATE_CONFLICT");
    let found = person.types("doctor --check agents_failures").await;
    assert!(found.must(2).stdout.contains("bowline agent restart crasher"), "{found:?}");
    person.types("agent restart crasher").await.must(0);
    assert_eq!(team.ask("crasher", &json!(7)).await["content"], 7);
    person.types("doctor --check agents_failures").await.must(0);

    // A durable message gets three tries. Then it is kept until a person sends it again, or deletes it.
    person.types(&format!("agent letters delete --all --yes {ours}")).await.must(0);
    let mut message = one_more("crasher", "at_least_once");
    message["content"] = json!({ "how": "error" });
    assert_eq!(team.send(&message).await.status, 202);
    let letters = async || person.asks(&format!("agent letters list {ours}")).await["data"].clone();
    until(async || letters().await[0]["message_id"] == message["message_id"]).await;
    let letter = letters().await[0].clone();
    assert_eq!((&letter["attempts"], &letter["reason"]), (&json!(3), &json!("handler_failed")));
    person.types(&format!("agent letters retry --agent crasher {ours}")).await.must(0);
    until(async || letters().await[0]["message_id"].as_str().is_some_and(|id| letter["message_id"] != id))
        .await;
}

pub(crate) async fn a_full_mailbox_says_so_and_loses_nothing(site: Arc<TestSite>) {
    let node = site.node("data").config(&settings(&json!({}))).start().await;
    let team = Team::on(&node);
    let small = json!({ "resources": { "mailbox": 5 } });
    team.deploy("counter", "counter", json!({ "manifest": small })).await;
    assert_eq!(team.change("agents/counter/suspend", json!({})).await["state"], "suspended");
    for promise in ["at_most_once", "exactly_once", "at_most_once", "exactly_once", "at_most_once"] {
        assert_eq!(team.send(&one_more("counter", promise)).await.status, 202);
    }
    for promise in ["at_most_once", "exactly_once"] {
        let refused = team.send(&one_more("counter", promise)).await;
        refused.refused(503, "SERVICE_UNAVAILABLE");
        assert_eq!(refused.body()["error"]["details"]["reason"], "queue_full");
    }
    team.change("agents/counter/resume", json!({})).await;
    team.until_idle("counter").await;
    assert_eq!(team.counted("counter").await, [5, 5]);
    assert_eq!(team.send(&one_more("counter", "exactly_once")).await.status, 202);
}

pub(crate) async fn an_emergency_stop_works_on_a_busy_node_and_outlives_it(site: Arc<TestSite>) {
    let mut node = site.node("data").config(&settings(&json!({}))).start().await;
    let team = Team::on(&node);
    team.deploy("counter", "counter", json!({})).await;
    // As many as there are threads, each busy for as long as a call may take.
    let patient = json!({ "resources": { "gas": 100_000_000_000_u64, "call_ms": 30_000 } });
    for name in ["slow-1", "slow-2"] {
        team.deploy("slow", name, json!({ "manifest": patient })).await;
        let long = json!({ "to": name, "performative": "inform", "content": { "ms": 300_000 } });
        assert_eq!(team.send(&long).await.status, 202);
        until(async || team.agent(name).await["state"] == "running").await;
    }
    let messages: Vec<Value> = (0..20).map(|_| one_more("counter", "exactly_once")).collect();
    send_all(&team, &messages).await;
    let stopped = Person::with_key(&site, &node, ADMIN_KEY).types("agent emergency-stop --yes").await;
    assert!(stopped.must(0).stdout.starts_with("3 agents stopped"), "{stopped:?}");
    let refused = team.send(&one_more("counter", "exactly_once")).await;
    assert!(refused.refused(503, "SERVICE_UNAVAILABLE").contains("an operator has stopped all agents"));

    node.kill();
    let node = node.again().await;
    let (team, person) = (team.at(&node), Person::with_key(&site, &node, ADMIN_KEY));
    assert_eq!(host(&node).await["is_stopped"], true);
    let counter = team.agent("counter").await;
    assert_eq!((&counter["state"], &counter["messages_handled"]), (&json!("stopped"), &json!(0)));
    assert_eq!(counter["mailbox"]["messages"], 20);
    let found = person.types("doctor --check agents_flow").await;
    assert!(found.must(2).stdout.contains("bowline agent emergency-stop --lift"), "{found:?}");
    person.types("agent emergency-stop --lift").await.must(0);
    assert_eq!(team.counted("counter").await, [20, 20]);
}

pub(crate) async fn a_full_disk_takes_no_promise_and_stops_no_agent(site: Arc<TestSite>) {
    let disk = SmallDisk::mount(&site, 64);
    // Nothing closes the gate before the disk itself does.
    let spec = Spec::new(disk.path().join("data"))
        .env("BOWLINE_DISK_FREE_MIB_MIN", "0")
        .env("BOWLINE_DISK_BALLAST_MIB", "0")
        .config(&settings(&json!({})));
    let node = spec.start().await;
    let team = Team::on(&node);
    team.deploy("counter", "counter", json!({})).await;
    team.deploy("echo", "echo", json!({ "manifest": { "resources": large_calls() } })).await;
    assert_eq!(team.send(&one_more("counter", "exactly_once")).await.status, 202);
    assert_eq!(team.counted("counter").await, [1, 1]);
    disk.leave(0);
    let mut large = one_more("echo", "exactly_once");
    large["content"] = json!("x".repeat(4 << 20));
    let refused = team.send(&large).await;
    refused.refused(503, "SERVICE_UNAVAILABLE");
    assert_eq!(refused.body()["error"]["details"]["reason"], "unavailable");
    // Messages in memory are still handled, and operators' commands work.
    assert_eq!(team.ask("echo", &json!(7)).await["content"], 7);
    let operator = Person::with_key(&site, &node, ADMIN_KEY);
    operator.types("agent emergency-stop --yes").await.must(0);
    let seen = host(&node).await;
    assert!(seen["is_stopped"] == true && seen["store"]["stuck"].is_string(), "{seen}");
    operator.types("agent emergency-stop --lift").await.must(0);

    disk.clear();
    until(async || host(&node).await["store"]["stuck"].is_null()).await;
    assert_eq!(team.send(&large).await.body()["status"], "accepted");
    assert_eq!(team.send(&one_more("counter", "exactly_once")).await.status, 202);
    assert_eq!(team.counted("counter").await, [2, 2]);
}

pub(crate) async fn what_is_too_much_ends_where_its_limit_is(site: Arc<TestSite>) {
    const CONTENT_BYTES_MAX: usize = 10 << 20;
    const CHAIN_MAX: u64 = 200;
    let spec = site.node("data").config(&settings(&json!({ "chain_max": CHAIN_MAX })));
    let node = spec.env("MAX_BODY_SIZE_BYTES", &(12 << 20).to_string()).start().await;
    let team = Team::on(&node);
    team.deploy("echo", "echo", json!({ "manifest": { "resources": large_calls() } })).await;
    // With its quotes it is as long as a content may be.
    let content = json!("x".repeat(CONTENT_BYTES_MAX - 2));
    assert!(team.ask("echo", &content).await["content"] == content, "another content came back");
    let longer = json!({ "content": "x".repeat(CONTENT_BYTES_MAX - 1) });
    team.invoke("echo", &longer).await.refused(413, "PAYLOAD_TOO_LARGE");

    team.deploy("memory-hog", "hog", json!({})).await;
    assert_eq!(team.ask("hog", &json!({ "mib": 2 })).await["performative"], "inform");
    assert_eq!(team.ask("hog", &json!({ "mib": 20 })).await["content"]["reason"], "resource_exhausted");

    // Each of two agents passes everything on to the other one.
    for (name, next) in [("left", "right"), ("right", "left")] {
        let manifest = json!({ "environment": { "TO": next } });
        team.deploy("relay", name, json!({ "manifest": manifest })).await;
    }
    assert_eq!(team.send(&json!({ "to": "left", "performative": "inform" })).await.status, 202);
    let handled = async || {
        let [left, right] = [team.agent("left").await, team.agent("right").await];
        [left, right].iter().map(|agent| agent["messages_handled"].as_u64().unwrap()).sum::<u64>()
    };
    // The client's message, those that it caused, and the failure about the cut.
    until(async || handled().await > CHAIN_MAX + 1).await;
    node.until_said("Endless chain of messages cut").await;
    until(async || host(&node).await["mailboxes"]["messages"] == 0).await;
    assert_eq!(handled().await, 1 + CHAIN_MAX + 1);
}
