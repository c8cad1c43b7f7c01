//! Tests of action calls whose database rows are damaged or outdated by a restore.
//!
//! The tests write those rows directly, and check through the API that no damage or lost attempt is hidden.

use std::sync::Arc;

use bowline_conformance::TestDatabase;
use bowline_runtime::{Clock as _, SystemClock};
use bowline_store::sql::sql;
use serde_json::{Value, json};
use uuid::Uuid;

use super::receiver::RecordingHttpReceiver;
use super::rig::{InProcessTestNode, text};

on_both_stores! {
    damaged_call_affects_only_itself,
    damaged_definition_affects_only_itself,
    list_marks_an_awaiting_call_that_was_sent_in_a_lost_history,
}

fn request(key: &str) -> Value {
    json!({ "idempotency_key": key, "arguments": {} })
}

async fn corrupt_row(rig: &InProcessTestNode, table: &str, key: &str, id: Uuid) {
    let update = sql(format!("UPDATE {table} SET details = '{{' WHERE {key} = $1")).bind(id);
    assert_eq!(update.change(&rig.store.engine()).await.unwrap(), 1);
}

async fn damaged_call_affects_only_itself(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start_with(&database, |config| config.approvals.enabled = true).await;
    let receiver = RecordingHttpReceiver::start().await;
    super::actions::require_review(&rig, &receiver).await;
    let large = |key: &str| json!({ "idempotency_key": key, "arguments": { "amount": 500 } });
    let damaged = rig.start_call("refund", large("damaged")).await;
    let intact = rig.start_call("refund", large("intact")).await;
    corrupt_row(&rig, "action_calls", "call_id", damaged.parse().unwrap()).await;

    let read = rig.admin.get(&format!("/api/v1/calls/{damaged}")).await;
    read.assert_error(500, "DATABASE_ERROR");
    assert!(read.text.contains(&damaged), "{}", read.text);
    rig.call("refund", large("damaged")).await.assert_error(500, "DATABASE_ERROR");

    // Only the reconciler cancels the calls of a deleted action, so this exercises its paging past the
    // damaged row.
    rig.admin.delete("/api/v1/actions/refund").await.success();
    assert_eq!(rig.finished_call(&intact).await["state"], "cancelled");

    let listed = rig.admin.get("/api/v1/calls").await.success();
    let codes: Vec<_> = listed["data"]
        .as_array()
        .unwrap()
        .iter()
        .map(|call| (text(&call["id"]), text(&call["error"]["code"])))
        .collect();
    assert_eq!(codes, [(intact, "DEFINITION_CHANGED".to_owned()), (damaged, "DAMAGED".to_owned())]);
    assert_eq!(receiver.count(), 0);
    rig.stop().await;
}

async fn damaged_definition_affects_only_itself(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    for name in ["damaged", "intact"] {
        rig.define_action(name, &receiver.url(), json!({})).await;
    }
    corrupt_row(
        &rig,
        "named_actions",
        "action_id",
        Uuid::new_v5(&rig.stream.tenant_id.uuid(), b"action/damaged"),
    )
    .await;

    rig.call("damaged", request("1")).await.assert_error(500, "DATABASE_ERROR");
    assert_eq!(rig.admin.get("/api/v1/actions").await.success()["data"][0]["name"], "intact");
    let id = rig.start_call("intact", request("1")).await;
    assert_eq!(rig.finished_call(&id).await["state"], "succeeded");

    rig.admin.delete("/api/v1/actions/damaged").await.success();
    rig.define_action("damaged", &receiver.url(), json!({})).await;
    let id = rig.start_call("damaged", request("1")).await;
    assert_eq!(rig.finished_call(&id).await["state"], "succeeded");
    rig.stop().await;
}

async fn list_marks_an_awaiting_call_that_was_sent_in_a_lost_history(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start_with(&database, |config| config.approvals.enabled = true).await;
    let receiver = RecordingHttpReceiver::start().await;
    super::actions::require_review(&rig, &receiver).await;
    let large = |key: &str| json!({ "idempotency_key": key, "arguments": { "amount": 500 } });
    let sent = rig.start_call("refund", large("sent")).await;
    let unsent = rig.start_call("refund", large("unsent")).await;
    let now = SystemClock.now();
    let evidence = json!({
        "call_id": sent, "created_at": now, "revision": 5, "changed_at": now, "state": "succeeded", "sent_since": now,
    });
    let insert = sql("INSERT INTO lost_calls VALUES ($1, $2, $3)").bind(Uuid::new_v4());
    let insert = insert.bind(sent.parse::<Uuid>().unwrap()).bind(evidence.to_string());
    insert.change(&rig.store.engine()).await.unwrap();

    let page = rig.admin.get("/api/v1/calls?state=awaiting_approval").await.success();
    let listed =
        |id: &str| page["data"].as_array().unwrap().iter().find(|call| call["id"] == id).unwrap().clone();
    assert_eq!(listed(&sent)["error"]["code"], "OUTCOME_UNKNOWN", "{page}");
    assert_eq!(listed(&unsent)["error"], Value::Null, "{page}");
    rig.stop().await;
}
