//! Tests of approval rules on totals over several calls: which calls count, and that no split, race, retry,
//! edit, erasure or restore gets past the limit.
//!
//! A call is exempt if it has no approval request.

use std::sync::Arc;
use std::time::Duration;

use bowline_conformance::{TestDatabase, TestEngine};
use bowline_runtime::{Clock as _, SystemClock};
use bowline_verify::{ErrorCode, Policy, verify};
use futures_util::future::join_all;
use serde_json::{Value, json};
use uuid::Uuid;

use super::actions::{add_reviewer, approve, start_with_reviewer};
use super::erasure::{erase, erasure_of};
use super::model_callers::{card, start_two_nodes};
use super::receiver::RecordingHttpReceiver;
use super::rig::{InProcessTestNode, NodeTestClient, run, text};

on_both_stores! {
    call_needs_approval_once_cumulative_amount_exceeds_the_limit,
    only_calls_that_can_take_effect_count_toward_the_total,
    call_total_limit_is_enforced_across_concurrent_calls,
    call_total_survives_action_redefinition_and_erasure,
    calls_need_approval_while_the_totals_time_window_includes_a_restore,
    verifier_reports_approval_exemption_based_on_a_total_as_unproven,
    total_check_does_not_read_earlier_calls,
}

mod two_nodes {
    mod postgres {
        use super::super::{TestEngine, run};

        #[test]
        fn call_total_limit_is_enforced_across_nodes() {
            run(TestEngine::Postgres, super::super::call_total_limit_is_enforced_across_nodes);
        }
    }
}

fn total(within: &str, value: u32) -> Value {
    json!({ "total": "amount", "per": ["order"], "within": within, "op": "gt", "value": value })
}

async fn define(rig: &InProcessTestNode, receiver: &RecordingHttpReceiver, when: Value) {
    let definition = json!({ "secrets": {}, "approval": { "role": "APPROVER", "when": when } });
    rig.define_action("refund", &receiver.url(), definition).await;
}

async fn call(client: &NodeTestClient, arguments: Value) -> Value {
    let request = json!({ "idempotency_key": Uuid::new_v4(), "arguments": arguments });
    client.post("/api/v1/actions/refund/calls", request).await.success()["data"].take()
}

/// Makes a call that must be exempt, and returns it once it has ended.
async fn call_without_approval(rig: &InProcessTestNode, order: &str, amount: f64) -> Value {
    let call = call(&rig.admin, json!({ "order": order, "amount": amount })).await;
    assert_eq!(call["approval_id"], Value::Null, "{call}");
    rig.finished_call(&text(&call["id"])).await
}

/// Makes a call that must await approval, and returns its ID.
async fn call_awaiting_approval(rig: &InProcessTestNode, order: &str, amount: f64) -> String {
    let call = call(&rig.admin, json!({ "order": order, "amount": amount })).await;
    assert_eq!(call["state"], "awaiting_approval", "{call}");
    text(&call["id"])
}

async fn cancel(rig: &InProcessTestNode, id: &str) {
    rig.admin.post(&format!("/api/v1/calls/{id}/cancel"), json!({})).await.success();
}

async fn assert_reason(rig: &InProcessTestNode, id: &str, expected: &str) {
    let card_text = card(rig, id).await.to_string();
    assert!(card_text.contains(expected), "{card_text}");
}

async fn call_needs_approval_once_cumulative_amount_exceeds_the_limit(database: Arc<TestDatabase>) {
    let rig = start_with_reviewer(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    define(&rig, &receiver, total("24h", 100)).await;

    call_without_approval(&rig, "17", 99.7).await;
    call_without_approval(&rig, "17", 0.1).await;
    call_without_approval(&rig, "17", 0.2).await;
    call_without_approval(&rig, "18", 100.0).await;
    let over = call_awaiting_approval(&rig, "17", 0.01).await;
    assert_reason(&rig, &over, "the total of amount per order within 24h is above 100").await;
    approve(&rig, &over).await;
    assert_eq!(rig.finished_call(&over).await["state"], "succeeded");

    for arguments in [
        json!({ "order": 18, "amount": 1 }),
        json!({ "order": "19", "amount": -1 }),
        json!({ "order": "19", "amount": "1" }),
        json!({ "order": "19" }),
        json!({ "amount": 1 }),
    ] {
        assert_eq!(call(&rig.admin, arguments.clone()).await["state"], "awaiting_approval", "{arguments}");
    }
    // The negative amount has not reduced the total.
    call_without_approval(&rig, "19", 100.0).await;
    call_awaiting_approval(&rig, "19", 1.0).await;
    assert_eq!(receiver.count(), 6);

    for when in [total("soon", 1), json!({ "total": "amount", "op": "gt", "value": 1 })] {
        let approval = json!({ "role": "APPROVER", "when": when });
        let definition = json!({ "action_type": "rest", "config": { "url": receiver.url() }, "secrets": {}, "callers": [], "approval": approval });
        rig.admin.put("/api/v1/actions/invalid", definition).await.assert_error(400, "INVALID_FIELD_VALUE");
    }
    rig.stop().await;
}

async fn only_calls_that_can_take_effect_count_toward_the_total(database: Arc<TestDatabase>) {
    let rig = start_with_reviewer(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    define(&rig, &receiver, total("24h", 100)).await;
    let retry = async |call: &Value| {
        rig.admin.post(&format!("/api/v1/calls/{}/retry", text(&call["id"])), json!({})).await
    };

    let open = call_awaiting_approval(&rig, "open", 500.0).await;
    let behind = call_awaiting_approval(&rig, "open", 1.0).await;
    cancel(&rig, &open).await;
    cancel(&rig, &behind).await;
    call_without_approval(&rig, "open", 100.0).await;

    receiver.queue_statuses(&[500]);
    let unknown = call_without_approval(&rig, "unknown", 100.0).await;
    assert_eq!(unknown["state"], "unknown");
    cancel(&rig, &call_awaiting_approval(&rig, "unknown", 1.0).await).await;
    let resolution = json!({ "as": "failed", "reason": "the receiver has no such refund" });
    rig.admin.post(&format!("/api/v1/calls/{}/resolve", text(&unknown["id"])), resolution).await.success();
    call_without_approval(&rig, "unknown", 100.0).await;
    retry(&unknown).await.assert_error(400, "INVALID_FIELD_VALUE");

    receiver.queue_statuses(&[400, 400]);
    let first = call_without_approval(&rig, "failed", 100.0).await;
    let second = call_without_approval(&rig, "failed", 100.0).await;
    retry(&first).await.success();
    assert_eq!(rig.finished_call(&text(&first["id"])).await["state"], "succeeded");
    retry(&second).await.assert_error(400, "INVALID_FIELD_VALUE");
    call_awaiting_approval(&rig, "failed", 1.0).await;

    let invalid =
        json!({ "idempotency_key": "a", "arguments": { "order": "invalid", "amount": 100, "_call": 1 } });
    rig.call("refund", invalid).await.assert_error(400, "INVALID_FIELD_VALUE");
    let request = json!({ "idempotency_key": "a", "arguments": { "order": "invalid", "amount": 50 } });
    join_all((0..4).map(|_| rig.start_call("refund", request.clone()))).await;
    call_without_approval(&rig, "invalid", 50.0).await;
    rig.stop().await;
}

async fn assert_shared_limit(clients: &[&NodeTestClient]) {
    for order in 0..3 {
        let calls = (0..12)
            .map(|index| call(clients[index % clients.len()], json!({ "order": order, "amount": 30 })));
        let calls = join_all(calls).await;
        assert_eq!(calls.iter().filter(|call| call["approval_id"].is_null()).count(), 3, "{calls:?}");
    }
}

async fn call_total_limit_is_enforced_across_concurrent_calls(database: Arc<TestDatabase>) {
    let rig = start_with_reviewer(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    define(&rig, &receiver, total("24h", 100)).await;
    assert_shared_limit(&[&rig.admin]).await;
    rig.stop().await;
}

async fn call_total_limit_is_enforced_across_nodes(database: Arc<TestDatabase>) {
    let (rigs, clients) = start_two_nodes(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    add_reviewer(&rigs[0]).await;
    define(&rigs[0], &receiver, total("24h", 100)).await;
    assert_shared_limit(&clients.each_ref()).await;
    join_all(rigs.map(InProcessTestNode::stop)).await;
}

async fn call_total_survives_action_redefinition_and_erasure(database: Arc<TestDatabase>) {
    let rig = start_with_reviewer(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    define(&rig, &receiver, total("1h", 100)).await;
    let id = text(&call_without_approval(&rig, "17", 100.0).await["id"]);
    let step = rig.wait_for_step(&id, "action.requested").await;
    let query = format!("tenant_id={}&store_id={}", rig.stream.tenant_id, text(&step["store_id"]));
    erase(&rig, &query, erasure_of(&text(&step["event_id"]))).await;
    cancel(&rig, &call_awaiting_approval(&rig, "17", 1.0).await).await;

    rig.admin.delete("/api/v1/actions/refund").await.success();
    define(&rig, &receiver, total("7d", 150)).await;
    call_without_approval(&rig, "17", 50.0).await;
    cancel(&rig, &call_awaiting_approval(&rig, "17", 1.0).await).await;

    // The earlier calls were totalled per order, so the new total over all orders does not include them.
    define(&rig, &receiver, json!({ "total": "amount", "within": "7d", "op": "gt", "value": 150 })).await;
    assert_reason(&rig, &call_awaiting_approval(&rig, "18", 1.0).await, "before the rule changed").await;
    rig.stop().await;
}

async fn calls_need_approval_while_the_totals_time_window_includes_a_restore(database: Arc<TestDatabase>) {
    let rig = start_with_reviewer(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    define(&rig, &receiver, total("1s", 100)).await;
    call_without_approval(&rig, "17", 100.0).await;
    rig.store.engine().continuity().set_restored_at(SystemClock.now());
    // A window starts on a whole-second boundary.
    tokio::time::sleep(Duration::from_millis(2_100)).await;
    call_without_approval(&rig, "17", 100.0).await;

    define(&rig, &receiver, total("1h", 100)).await;
    assert_reason(&rig, &call_awaiting_approval(&rig, "18", 1.0).await, "a restore may have lost calls")
        .await;
    rig.stop().await;
}

async fn verifier_reports_approval_exemption_based_on_a_total_as_unproven(database: Arc<TestDatabase>) {
    let rig = start_with_reviewer(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    define(&rig, &receiver, total("24h", 100)).await;
    let id = text(&call_without_approval(&rig, "17", 100.0).await["id"]);
    let approved = call_awaiting_approval(&rig, "17", 100.0).await;
    approve(&rig, &approved).await;
    rig.finished_call(&approved).await;

    let bundle = rig.admin.post(&format!("/api/v1/stories/{id}/bundle"), json!({})).await.text;
    let audit = rig.admin.post("/api/v1/audits", json!({})).await.text;
    for file in [&bundle, &audit] {
        let report = verify([("file", file.as_bytes())], Policy::default());
        assert_eq!(report.error, None);
        assert_eq!(report.details["calls"][0]["approval"], "unproven");
        assert!(text(&report.details["calls"][0]["unproven"][0]).contains("a total over other calls"));
        let mut policy = Policy::default();
        policy.proven_calls = true;
        assert_eq!(
            verify([("file", file.as_bytes())], policy).error.unwrap().code,
            ErrorCode::PolicyViolated
        );
    }
    let report = verify([("file", audit.as_bytes())], Policy::default());
    assert_eq!(report.details["calls"][1]["approval"], "approved");
    rig.stop().await;
}

/// Fills the total's window with a bucket for each of 10,000 seconds, and the other tables with as many
/// calls.
async fn total_check_does_not_read_earlier_calls(database: Arc<TestDatabase>) {
    let calls = async |store| {
        let rig = InProcessTestNode::start_on(store, |config| config.approvals.enabled = true).await;
        let receiver = RecordingHttpReceiver::start().await;
        add_reviewer(&rig).await;
        define(&rig, &receiver, total("24h", 100)).await;
        call_without_approval(&rig, "17", 1.0).await;
        let bucket = format!("{} - 3600 - n", SystemClock.now().micros() / 1_000_000);
        database.fill("call_totals", &[("bucket", &bucket), ("amount", "'0'")]).await;
        database.fill("counted_calls", &[("entry_id", "{id}")]).await;
        database.fill("latest_calls", &[("session_id", "{id}")]).await;
        let earlier = [("call_id", "{id}"), ("story_id", "{id}"), ("created_at", "created_at - n")];
        database.fill("call_digests", &earlier).await;
        database.fill("action_calls", &earlier).await;

        define(&rig, &receiver, total("24h", 2)).await;
        call_without_approval(&rig, "17", 1.0).await;
        assert_reason(&rig, &call_awaiting_approval(&rig, "17", 1.0).await, "more identical calls").await;
        rig.stop().await;
    };
    Box::pin(database.assert_bounded_reads("a call under a total", |store| Box::pin(calls(store)))).await;
}
