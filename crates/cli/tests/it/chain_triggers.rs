//! Tests triggers on the contract chain: contract events cause deliveries, and matching handles every chain
//! event.
//!
//! A single process produces the blocks, matches their events and delivers.

use std::sync::Arc;

use bowline_types::TenantId;
use serde_json::{Value, json};

use crate::chain_node::{CHAIN_ID, COUNTER_CONTRACT, TestWallet, increment, settings, start_chain_node};
use crate::receiver::TestWebhookReceiver;
use crate::site::{TestEnvironment, until};

pub(crate) async fn a_contracts_event_fires_a_trigger(site: Arc<TestEnvironment>) {
    let mut written: Value = serde_json::from_str(&settings(&json!({}))).unwrap();
    written["triggers"] = json!({ "delivery": { "allow": ["127.0.0.1"] } });
    let node = start_chain_node(&site.node_spec("data").config(&written.to_string())).await;
    let wallet = TestWallet::with_counter(&node.api()).await;
    let receiver = TestWebhookReceiver::start().await;
    let api = node.api().with_header("x-organization-id", &TenantId::random().to_string());
    let make = async |path: &str, registry: Option<&str>, conditions: Value| {
        let action = json!({ "action_type": "rest", "config": { "url": receiver.url(path) } });
        let trigger =
            json!({ "name": path, "registry": registry, "conditions": conditions, "actions": [action] });
        let created = api.post("/api/v1/triggers", trigger.to_string()).await;
        assert_eq!(created.status, 201, "{}", created.text);
    };
    let changed = json!({ "condition_type": "event_type_equals", "value": "Changed" });
    let compared = |field: &str, operator: &str, value: Value| json!({ "condition_type": "comparison", "field": field, "operator": operator, "value": value });
    let conditions = json!([
        changed,
        compared("contract", "eq", json!(COUNTER_CONTRACT)),
        compared("sender", "eq", json!(wallet.account())),
        compared("count", "gte", json!(2)),
    ]);
    make("/counted", Some("chain"), conditions).await;
    let quiet = json!({ "condition_type": "not_followed_by", "config": { "time_window": "1s", "same": false, "conditions": [changed] } });
    make("/quiet", Some("chain"), json!([changed, quiet])).await;
    // A trigger without a registry applies to EVM chains.
    make("/evm", None, json!([])).await;

    let mut calls = Vec::new();
    for _ in 0..3 {
        calls.push(wallet.execute(increment()).await);
    }
    let received = |path: &str| -> Vec<Value> {
        let all = receiver.received().into_iter().filter(|one| one.path == path);
        all.map(|one| one.json()).collect()
    };
    let has = |path: &str, count: u64| received(path).iter().any(|event| event["count"] == count);
    // The timeout for a missing follow-up event is measured on the chain's clock, which advances because an
    // idle chain still produces blocks.
    until(async || has("/counted", 2) && has("/counted", 3) && has("/quiet", 3)).await;
    for event in received("/counted") {
        let call = &calls[usize::try_from(event["count"].as_u64().unwrap()).unwrap() - 1];
        assert_eq!((&event["transaction"], &event["height"]), (&call["hash"], &call["height"]), "{event}");
        assert_eq!((&event["event_type"], &event["chain_id"]), (&json!("Changed"), &json!(CHAIN_ID)));
        assert!(event["count"] != 1, "{event}");
    }
    assert_eq!(received("/evm"), Vec::<Value>::new());
    let metrics = node.api().get("/metrics").await.text;
    assert!(metrics.contains("bowline_triggers_set_aside_total 0"), "{metrics}");
}
