//! Thousands of timers that ring once each, although the clock jumps and the node starts again meanwhile.
//!
//! Each ring is a message that counts exactly once, so a timer that is lost or rings twice changes the sum.

use std::sync::Arc;

use bowline_conformance::events::at;
use bowline_conformance::until;
use bowline_runtime::ManualClock;
use serde_json::{Value, json};

use crate::rig::{Node, Site, example, written};

/// Agents that set timers, and the timers of each: as many as one may have.
const AGENTS: usize = 10;
const TIMERS: usize = 1_000;

const RING: &str =
    r#"{"to":"counter","performative":"inform","content":{"add":1},"delivery":"exactly_once"}"#;

/// Sets its timers with the first message: due after half a second, and each of them two milliseconds later.
fn ringer() -> Vec<u8> {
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
    written(RING, &functions)
}

/// How many timers have rung.
async fn rung(node: &Node) -> u64 {
    node.invoke("counter", "query-ref", Value::Null).await["total"].as_u64().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn ten_thousand_timers_ring_once_each_while_the_clock_jumps() {
    let clock = Arc::new(ManualClock::at(at(0)));
    let site = Site::embedded(Arc::clone(&clock) as _).await;
    let node = site.start().await;
    let roomy = json!({ "resources": { "mailbox": 20_000, "mailbox_mib": 64 } });
    node.deploy("counter", &example("counter"), roomy).await;
    for number in 0..AGENTS {
        let name = format!("ringer-{number}");
        node.deploy(&name, &ringer(), json!({})).await;
        node.post("messages", &json!({ "to": name, "performative": "inform" })).await;
    }
    // Timers use the monotonic clock: setting the system's time an hour back delays none, and an hour ahead brings none
    // early.
    clock.set(at(-3_600));
    until(async || rung(&node).await >= 100).await;
    clock.set(at(3_600));
    node.stop().await;
    // Those that came due meanwhile ring now.
    let node = site.start().await;
    let all = (AGENTS * TIMERS) as u64;
    until(async || rung(&node).await >= all).await;
    node.stop().await;
    // A timer that rang twice, or is still set, would show now.
    let node = site.start().await;
    assert_eq!(node.post("agent-node/drain", &json!({ "timeout_secs": 10 })).await["remaining"], 0);
    assert_eq!(rung(&node).await, all);
    node.stop().await;
}
