//! Tests that thousands of timers each fire exactly once, despite clock jumps and node restarts.
//!
//! Each firing sends an exactly-once message to a counter, so a lost or duplicated timer changes the total.

use std::sync::Arc;

use bowline_conformance::events::at;
use bowline_conformance::wait_until_true;
use bowline_runtime::ManualClock;
use serde_json::{Value, json};

use crate::rig::{AgentTestEnvironment, AgentTestNode, build_module, example_module};

/// The number of agents that set timers, and the number of timers for each, which is the per-agent maximum.
const AGENTS: usize = 10;
const TIMERS: usize = 1_000;

const RING: &str =
    r#"{"to":"counter","performative":"inform","content":{"add":1},"delivery":"exactly_once"}"#;

/// Builds a module that sets its timers on the first message. The first is due after 500 ms, and the rest
/// follow at 2 ms intervals.
fn timer_module() -> Vec<u8> {
    let functions = r#"
        (func (export "handle_message") (param i32 i32) (result i32) (local $set i32)
            (loop $more
                (drop (call $timer_set (i64.extend_i32_u
                    (i32.add (i32.const 500) (i32.shl (local.get $set) (i32.const 1))))))
                (local.set $set (i32.add (local.get $set) (i32.const 1)))
                (br_if $more (i32.lt_u (local.get $set) (i32.const TIMERS))))
            (i32.const 0))
        (func (export "handle_timer") (param i64) (result i32)
            (call $send (i32.const 0) (i32.const LENGTH)))"#;
    let functions =
        functions.replace("TIMERS", &TIMERS.to_string()).replace("LENGTH", &RING.len().to_string());
    build_module(RING, &functions)
}

/// Returns how many timers have fired.
async fn fired_timer_count(node: &AgentTestNode) -> u64 {
    node.invoke("counter", "query-ref", Value::Null).await["total"].as_u64().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_timers_fire_once_despite_clock_jumps() {
    let clock = Arc::new(ManualClock::at(at(0)));
    let site = AgentTestEnvironment::embedded(Arc::clone(&clock) as _).await;
    let node = site.start().await;
    let roomy = json!({ "resources": { "mailbox": 20_000, "mailbox_mib": 64 } });
    node.deploy("counter", &example_module("counter"), roomy).await;
    for number in 0..AGENTS {
        let name = format!("ringer-{number}");
        node.deploy(&name, &timer_module(), json!({})).await;
        node.post("messages", &json!({ "to": name, "performative": "inform" })).await;
    }
    // Timers use the monotonic clock, so moving the system time an hour in either direction neither delays
    // nor advances them.
    clock.set(at(-3_600));
    wait_until_true(async || fired_timer_count(&node).await >= 100).await;
    clock.set(at(3_600));
    node.stop().await;
    // Timers that became due while the node was stopped fire now.
    let node = site.start().await;
    let all = (AGENTS * TIMERS) as u64;
    wait_until_true(async || fired_timer_count(&node).await >= all).await;
    node.stop().await;
    // A timer that fired twice or is still pending would show up now.
    let node = site.start().await;
    assert_eq!(node.post("agent-node/drain", &json!({ "timeout_secs": 10 })).await["remaining"], 0);
    assert_eq!(fired_timer_count(&node).await, all);
    node.stop().await;
}

/// Builds a module that sets a timer on startup, and a one-day timer on each message. `$text` is the length
/// of `text`.
fn startup_timer_module(delay_ms: u64, text: &str, on_timer: &str) -> Vec<u8> {
    let length = text.len();
    let functions = format!(
        r#"(global $text i32 (i32.const {length}))
        (global $id (mut i64) (i64.const 0))
        (func $arm (export "agent_init") (result i32)
            (global.set $id (call $timer_set (i64.const {delay_ms}))) (i32.const 0))
        (func (export "handle_message") (param i32 i32) (result i32)
            (drop (call $timer_set (i64.const 86400000))) (i32.const 0))
        (func (export "handle_timer") (param i64) (result i32) {on_timer})"#
    );
    build_module(text, &functions)
}

const SEND: &str = "(call $send (i32.const 0) (global.get $text))";

#[tokio::test(flavor = "multi_thread")]
async fn startup_timers_are_neither_lost_nor_duplicated() {
    let clock = Arc::new(ManualClock::at(at(0)));
    let site = AgentTestEnvironment::embedded(Arc::clone(&clock) as _).await;
    let mut node = site.start().await;
    node.deploy("counter", &example_module("counter"), json!({})).await;
    node.deploy("ticker", &startup_timer_module(0, RING, SEND), json!({})).await;
    wait_until_true(async || fired_timer_count(&node).await == 1).await;
    node.post("messages", &json!({ "to": "ticker", "performative": "inform" })).await;
    wait_until_true(async || node.agent("ticker").await["messages_handled"] == 1).await;
    // An unrelated timer is now pending. The hourly timer's handler traps unless it receives the ID that its
    // instance stored.
    let hourly =
        format!("(if (i64.ne (local.get 0) (global.get $id)) (then unreachable)) (drop (call $arm)) {SEND}");
    node.deploy("ticker", &startup_timer_module(3_600_000, RING, &hourly), json!({})).await;
    for hour in 1..=3 {
        node.post("agents/ticker/restart", &json!({})).await;
        wait_until_true(async || node.agent("ticker").await["state"] == "running").await;
        assert_eq!(node.agent("ticker").await["crashes"], 0);
        node.stop().await;
        clock.set(at(hour * 3_600));
        node = site.start().await;
        wait_until_true(async || fired_timer_count(&node).await == 1 + hour as u64).await;
    }
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undeliverable_timer_output_is_dead_lettered() {
    let site = AgentTestEnvironment::embedded(Arc::new(ManualClock::at(at(0)))).await;
    let node = site.start().await;
    for name in ["counter", "stopped"] {
        node.deploy(name, &example_module("counter"), json!({ "capabilities": ["count"] })).await;
    }
    node.post("agents/stopped/stop", &json!({})).await;
    node.deploy("ticker", &startup_timer_module(0, "", "(i32.const -1)"), json!({})).await;
    wait_until_true(async || node.dead_letters().await[0]["attempts"] == 3).await;
    // The replay calls the repaired handler, whose broadcast misses one receiver.
    let broadcast = r#"{"capability":"count","selection":"broadcast","performative":"inform"}"#;
    node.deploy("ticker", &startup_timer_module(3_600_000, broadcast, SEND), json!({})).await;
    node.post("agent-dead-letters/retry", &json!({ "all": true })).await;
    wait_until_true(async || {
        node.dead_letters().await[0]["agent"] == "stopped" && fired_timer_count(&node).await == 1
    })
    .await;
    node.post("agents/stopped/resume", &json!({})).await;
    node.post("agent-dead-letters/retry", &json!({ "all": true })).await;
    assert_eq!(node.invoke("stopped", "query-ref", Value::Null).await["total"], 1);

    let tool = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let tools = json!({ "t": { "kind": "http", "url": format!("http://{}", tool.local_addr().unwrap()) } });
    let call = "(drop (call $tool_call (i32.const 0) (global.get $text) (i32.const 99) (i32.const 36))) (i32.const 0)";
    node.deploy("caller", &startup_timer_module(0, r#"{"tool":"t"}"#, call), json!({ "tools": tools })).await;
    let connection = bowline_conformance::within_deadline(tool.accept()).await.unwrap();
    node.post("agents/caller/stop", &json!({})).await;
    drop((tool, connection));
    wait_until_true(async || node.dead_letters().await[0]["sender"] == "tool:t").await;
    node.stop().await;
}
