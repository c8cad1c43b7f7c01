//! Tests of calls made by language models: MCP calls without an idempotency key, slow receivers, repeated
//! keys, read-only actions and MCP tasks.
//!
//! Effects are counted at the receiver, not taken from what the node reports.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_conformance::{TestDatabase, TestEngine};
use bowline_types::Secret;
use bowline_verify::{Policy, verify};
use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};
use uuid::Uuid;

use super::actions::{approve, mcp, start_with_reviewer};
use super::receiver::RecordingHttpReceiver;
use super::rig::{InProcessTestNode, NodeTestClient, NodeTestResponse, run, text, until};

on_both_stores! {
    repeated_success_is_joined_or_needs_a_key,
    interleaved_conversations_pay_once_each,
    plain_success_is_the_receivers_result,
    keyless_deduplication_is_scoped_to_the_mcp_server,
    failed_and_old_calls_are_excluded_from_deduplication,
    repeated_keyless_call_returns_the_outcome_of_a_delayed_call,
    mcp_call_returns_promptly_with_polling_advice_if_receiver_is_slow,
    repeated_idempotency_key_is_marked_as_replayed,
    read_only_call_never_has_unknown_outcome,
    approval_card_lists_identical_calls,
    mcp_tasks_track_the_state_of_open_calls,
    unsupported_mcp_methods_return_method_not_found,
    thousand_tools_are_listed_and_called,
}

mod two_nodes {
    mod postgres {
        use super::super::{TestEngine, run};

        #[test]
        fn concurrent_keyless_calls_are_deduplicated() {
            run(TestEngine::Postgres, super::super::concurrent_keyless_calls_are_deduplicated);
        }
    }
}

/// Starts two nodes on one database, and returns a client for each. Both clients use the same API key of the
/// first node's organization.
pub(super) async fn start_two_nodes(
    database: &TestDatabase,
) -> ([InProcessTestNode; 2], [NodeTestClient; 2]) {
    let start = || {
        InProcessTestNode::start_with(database, |config| {
            config.approvals.enabled = true;
            config.triggers.secrets_key = Some(Secret::new("17".repeat(32)));
        })
    };
    let rigs = [start().await, start().await];
    let path = format!("/api/v1/agents/{}/api-keys", Uuid::new_v4());
    let created =
        rigs[0].operator.post(&path, json!({ "tenantId": rigs[0].stream.tenant_id })).await.success();
    let clients = rigs.each_ref().map(|rig| rig.admin.with_key(text(&created["apiKey"])));
    (rigs, clients)
}

/// Like a model, repeats a request that the node was too slow to accept.
async fn tool_result(client: &NodeTestClient, name: &str, arguments: Value) -> Value {
    let mut result = Value::Null;
    until(async || {
        result = mcp(client, "tools/call", json!({ "name": name, "arguments": arguments })).await;
        !text(&result["content"][0]["text"]).contains("repeat exactly the same request")
    })
    .await;
    result
}

/// Returns the call in the first content block. The result of a plain success is put into that form.
async fn call_tool(client: &NodeTestClient, name: &str, arguments: Value) -> Value {
    let result = tool_result(client, name, arguments).await;
    let first = text(&result["content"][0]["text"]);
    let shown = bowline_types::json_value(&first).unwrap_or_else(|_| panic!("{result}"));
    assert_eq!(shown, result["structuredContent"]);
    if shown.get("state").is_some() {
        return shown;
    }
    json!({ "id": result["_meta"]["bowline/call-id"], "state": "succeeded", "result": shown })
}

/// Asserts that a keyless request is rejected as ambiguous. Returns the keys to read the result and to act again.
async fn ambiguous_request(client: &NodeTestClient, name: &str, arguments: Value) -> [String; 2] {
    let result = tool_result(client, name, arguments).await;
    let message = text(&result["content"][0]["text"]);
    assert!(result["isError"] == true && message.starts_with("Nothing was sent"), "{result}");
    let keys: Vec<String> = message.split('"').skip(1).step_by(2).map(str::to_owned).collect();
    keys.try_into().unwrap()
}

/// Makes a tool call, and returns its ID once the client knows its outcome.
async fn call_until_finished(rig: &InProcessTestNode, name: &str, arguments: Value) -> String {
    let call = call_tool(&rig.admin, name, arguments.clone()).await;
    let id = text(&call["id"]);
    if matches!(call["state"].as_str(), Some("waiting" | "running")) {
        rig.finished_call(&id).await;
        call_tool(&rig.admin, name, with_polling_key(arguments, &call)).await;
    }
    id
}

fn with_polling_key(mut arguments: Value, call: &Value) -> Value {
    arguments["idempotency_key"] = json!(format!("bowline-call-{}", text(&call["id"])));
    arguments
}

/// Sends a request of MCP revision 2026-07-28 from a client that supports tasks, and returns the whole reply.
async fn request_with_task_support(client: &NodeTestClient, method: &str, mut params: Value) -> Value {
    let name = text(params.get("name").unwrap_or(&params["taskId"]));
    params["_meta"] = json!({
        "io.modelcontextprotocol/protocolVersion": "2026-07-28",
        "io.modelcontextprotocol/clientInfo": { "name": "test", "version": "1" },
        "io.modelcontextprotocol/clientCapabilities": { "extensions": { "io.modelcontextprotocol/tasks": {} } },
    });
    let headers = [("mcp-protocol-version", "2026-07-28"), ("mcp-method", method), ("mcp-name", &name)];
    exchange(client, &headers, method, params).await
}

async fn exchange(client: &NodeTestClient, headers: &[(&str, &str)], method: &str, params: Value) -> Value {
    let mut request =
        client.request(Method::POST, "/api/v1/mcp").header("accept", "application/json, text/event-stream");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let message = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
    let response = NodeTestResponse::send(request.json(&message)).await;
    let event = response.text.lines().rev().find_map(|line| line.strip_prefix("data: "));
    bowline_types::json_value(event.unwrap_or(&response.text)).unwrap_or_else(|_| panic!("{}", response.text))
}

/// Moves a finished call's last change years into the past.
async fn backdate_call(database: &TestDatabase, rig: &InProcessTestNode, id: &str) {
    let changed = text(&rig.finished_call(id).await["updated_at"]);
    let update = format!(
        r#"UPDATE action_calls SET details = replace(details, '"updated_at":"{changed}"', '"updated_at":"2020-01-01T00:00:00Z"');
           UPDATE call_reports SET reported_at = 1 WHERE reported_at IS NOT NULL"#
    );
    database.execute(&update).await;
    assert!(text(&rig.finished_call(id).await["updated_at"]).starts_with("2020"));
}

pub(super) async fn card(rig: &InProcessTestNode, call_id: &str) -> Value {
    let approval_id = text(&rig.wait_for_step(call_id, "approval.started").await["entity_id"]);
    let path = format!("/approvals/api/v1/workflow-instances/{approval_id}");
    rig.admin.get(&path).await.success()["data"]["card"].take()
}

fn reviewed_definition() -> Value {
    json!({ "secrets": {}, "approval": { "role": "APPROVER" } })
}

async fn interleaved_conversations_pay_once_each(database: Arc<TestDatabase>) {
    let rig = start_with_reviewer(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    rig.define_action("refund", &receiver.url(), reviewed_definition()).await;
    let refund = async |order: &str| call_tool(&rig.admin, "refund", json!({ "order": order })).await;

    let ids = [text(&refund("a").await["id"]), text(&refund("b").await["id"])];
    for _ in 0..2 {
        for (order, id) in ["a", "b"].into_iter().zip(&ids) {
            let polled = refund(order).await;
            assert_eq!(polled["id"], *id);
            assert!(text(&polled["advice"]).contains(&format!("bowline-call-{id}")), "{polled}");
        }
    }
    for id in &ids {
        approve(&rig, id).await;
        rig.finished_call(id).await;
    }
    for (order, id) in ["a", "b"].into_iter().zip(&ids) {
        let polled = refund(order).await;
        assert_eq!(polled["id"], *id);
        assert_eq!(polled["state"], "succeeded");
    }
    assert_eq!(receiver.count(), 2);
    rig.stop().await;
}

async fn plain_success_is_the_receivers_result(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    rig.define_action("read", &receiver.url(), json!({ "read_only": true })).await;
    let mut result = Value::Null;
    until(async || {
        result = tool_result(&rig.admin, "read", json!({})).await;
        !matches!(result["structuredContent"]["state"].as_str(), Some("waiting" | "running"))
    })
    .await;
    assert_eq!(result["content"], json!([{ "type": "text", "text": r#"{"received":true}"# }]));
    assert_eq!(result["structuredContent"], json!({ "received": true }));
    assert_eq!(rig.finished_call(&text(&result["_meta"]["bowline/call-id"])).await["state"], "succeeded");
    rig.stop().await;
}

async fn repeated_success_is_joined_or_needs_a_key(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    rig.define_action("write", &receiver.url(), json!({})).await;

    let calls = join_all((0..4).map(|_| call_tool(&rig.admin, "write", json!({ "text": "a" })))).await;
    assert!(calls.iter().all(|call| call["id"] == calls[0]["id"]), "{calls:?}");
    let first = text(&calls[0]["id"]);
    rig.finished_call(&first).await;
    let joined = call_tool(&rig.admin, "write", json!({ "text": "a", "idempotency_key": null })).await;
    assert_eq!(joined["id"], first);
    assert_eq!(joined["joined"], true);
    assert_eq!(joined["result"], json!({ "received": true }));
    assert!(text(&joined["advice"]).contains("For a second effect"), "{joined}");
    assert_eq!(receiver.count(), 1);

    call_until_finished(&rig, "write", json!({ "text": "b" })).await;
    let [read, again] = ambiguous_request(&rig.admin, "write", json!({ "text": "a" })).await;
    assert_eq!(
        call_until_finished(&rig, "write", json!({ "text": "a", "idempotency_key": read })).await,
        first
    );
    assert_eq!(receiver.count(), 2);
    assert_ne!(
        call_until_finished(&rig, "write", json!({ "text": "a", "idempotency_key": again })).await,
        first
    );
    call_until_finished(&rig, "write", json!({ "text": "a", "idempotency_key": "again" })).await;
    assert_eq!(receiver.count(), 4);

    let other = rig.operator.create_key(rig.stream.tenant_id, json!({})).await;
    rig.finished_call(&text(&call_tool(&other, "write", json!({ "text": "a" })).await["id"])).await;
    assert_eq!(receiver.count(), 5);
    rig.stop().await;
}

async fn concurrent_keyless_calls_are_deduplicated(database: Arc<TestDatabase>) {
    let (rigs, clients) = start_two_nodes(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    rigs[0].define_action("write", &receiver.url(), json!({})).await;
    for round in 1..=5 {
        let calls = (0..6).map(|index| call_tool(&clients[index % 2], "write", json!({ "round": round })));
        let calls = join_all(calls).await;
        assert!(calls.iter().all(|call| call["id"] == calls[0]["id"]), "{calls:?}");
        assert_eq!(rigs[0].finished_call(&text(&calls[0]["id"])).await["state"], "succeeded");
        assert_eq!(receiver.count(), round);
    }
    join_all(rigs.map(InProcessTestNode::stop)).await;
}

async fn keyless_deduplication_is_scoped_to_the_mcp_server(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    for name in ["write", "remove", "mail"] {
        rig.define_action(name, &receiver.url(), json!({})).await;
    }
    // Only the MCP server's name matters here, so no such server needs to run.
    let update = r#"UPDATE named_actions SET details = replace(details, '"action_type":', '"mcp_server":"files","action_type":')
        WHERE details NOT LIKE '%"name":"mail"%'"#;
    database.execute(update).await;

    let first = call_until_finished(&rig, "write", json!({})).await;
    call_until_finished(&rig, "mail", json!({})).await;
    assert_eq!(call_until_finished(&rig, "write", json!({})).await, first);
    call_until_finished(&rig, "remove", json!({})).await;
    ambiguous_request(&rig.admin, "write", json!({})).await;
    assert_eq!(receiver.count(), 3);
    rig.stop().await;
}

async fn failed_and_old_calls_are_excluded_from_deduplication(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    receiver.queue_statuses(&[400, 200, 500]);
    rig.define_action("write", &receiver.url(), json!({})).await;

    let failed = call_until_finished(&rig, "write", json!({})).await;
    let succeeded = call_until_finished(&rig, "write", json!({})).await;
    assert_ne!(succeeded, failed);
    backdate_call(&database, &rig, &succeeded).await;
    let unknown = call_until_finished(&rig, "write", json!({})).await;
    assert_ne!(unknown, succeeded);
    backdate_call(&database, &rig, &unknown).await;
    let joined = call_tool(&rig.admin, "write", json!({})).await;
    assert_eq!(joined["id"], unknown);
    assert_eq!(joined["state"], "unknown");
    assert_eq!(receiver.count(), 3);
    rig.stop().await;
}

async fn repeated_keyless_call_returns_the_outcome_of_a_delayed_call(database: Arc<TestDatabase>) {
    let rig = start_with_reviewer(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    rig.define_action("refund", &receiver.url(), reviewed_definition()).await;
    let refund = async || call_tool(&rig.admin, "refund", json!({ "amount": 140 })).await;

    let refused = text(&refund().await["id"]);
    assert_eq!(refund().await["id"], refused);
    rig.admin.post(&format!("/api/v1/calls/{refused}/cancel"), json!({})).await.success();
    let result = refund().await;
    assert_eq!(result["id"], refused);
    assert_eq!(result["state"], "cancelled");

    let approved = text(&refund().await["id"]);
    assert_ne!(approved, refused);
    approve(&rig, &approved).await;
    backdate_call(&database, &rig, &approved).await;
    for _ in 0..2 {
        let result = refund().await;
        assert_eq!(result["id"], approved);
        assert_eq!(result["state"], "succeeded");
    }
    assert_eq!(receiver.count(), 1);
    rig.stop().await;
}

async fn mcp_call_returns_promptly_with_polling_advice_if_receiver_is_slow(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    receiver.hold();
    rig.define_action("write", &receiver.url(), json!({})).await;
    rig.define_action("read", &receiver.url(), json!({ "read_only": true })).await;

    let started = Instant::now();
    let write = call_tool(&rig.admin, "write", json!({})).await;
    // The limit of the OpenAI Agents SDK, which leaves time for a busy machine.
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
    assert!(text(&write["advice"]).contains("repeat the request later with the same arguments"), "{write}");
    let read = call_tool(&rig.admin, "read", json!({})).await;
    let poll = with_polling_key(json!({}), &read);
    assert!(text(&read["advice"]).contains(&text(&poll["idempotency_key"])), "{read}");

    receiver.release();
    until(async || call_tool(&rig.admin, "write", json!({})).await["state"] == "succeeded").await;
    until(async || call_tool(&rig.admin, "read", poll.clone()).await["state"] == "succeeded").await;

    let other_client = rig.operator.create_key(rig.stream.tenant_id, json!({})).await;
    for (client, name, arguments) in [
        (&other_client, "read", poll.clone()),
        (&rig.admin, "write", poll),
        (&rig.admin, "read", with_polling_key(json!({ "other": 1 }), &read)),
        (&rig.admin, "read", with_polling_key(json!({}), &json!({ "id": Uuid::new_v4() }))),
    ] {
        let result = mcp(client, "tools/call", json!({ "name": name, "arguments": arguments })).await;
        assert_eq!(result["isError"], true, "{result}");
    }
    assert_eq!(receiver.count(), 2);
    rig.stop().await;
}

async fn repeated_idempotency_key_is_marked_as_replayed(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    rig.define_action("refund", &receiver.url(), json!({})).await;
    let request = json!({ "idempotency_key": "a", "arguments": {} });
    let original = rig.call("refund", request.clone()).await.success()["data"].take();
    assert_eq!(original.get("replayed"), None);
    let over_rest = rig.call("refund", request).await.success()["data"].take();
    let over_mcp = call_tool(&rig.admin, "refund", json!({ "idempotency_key": "a" })).await;
    for repeated in [&over_rest, &over_mcp] {
        assert_eq!(repeated["replayed"], true, "{repeated}");
        assert_eq!(repeated["created_at"], original["created_at"]);
    }
    assert!(text(&over_mcp["advice"]).contains(&text(&original["created_at"])), "{over_mcp}");
    rig.stop().await;
}

async fn read_only_call_never_has_unknown_outcome(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    receiver.queue_statuses(&[500, 500, 500]);
    let config = json!({ "url": receiver.url(), "max_attempts": 2 });
    rig.define_action("read", "", json!({ "read_only": true, "secrets": {}, "config": config })).await;

    let id = rig.start_call("read", json!({ "idempotency_key": "a", "arguments": {} })).await;
    assert_eq!(rig.finished_call(&id).await["state"], "failed");
    assert_eq!(receiver.count(), 2);
    rig.admin.post(&format!("/api/v1/calls/{id}/retry"), json!({})).await.success();
    assert_eq!(rig.finished_call(&id).await["state"], "succeeded");
    let bundle = rig.admin.post(&format!("/api/v1/stories/{id}/bundle"), json!({})).await;
    let report = verify([("bundle", bundle.text.as_bytes())], Policy::default());
    assert_eq!(report.error, None);
    assert_eq!(report.details["calls"][0]["outcome"], "succeeded");

    assert_ne!(
        call_until_finished(&rig, "read", json!({})).await,
        call_until_finished(&rig, "read", json!({})).await
    );
    assert_eq!(receiver.count(), 6);
    rig.stop().await;
}

async fn approval_card_lists_identical_calls(database: Arc<TestDatabase>) {
    let rig = start_with_reviewer(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    rig.define_action("refund", &receiver.url(), reviewed_definition()).await;
    let refund = async |key: &str, amount: u32| {
        rig.start_call("refund", json!({ "idempotency_key": key, "arguments": { "amount": amount } })).await
    };
    let first = refund("a", 140).await;
    let different = refund("b", 141).await;
    assert!(!card(&rig, &different).await.to_string().contains("identical"));
    let second = refund("c", 140).await;
    assert_ne!(second, first);
    let card_text = card(&rig, &second).await.to_string();
    assert!(card_text.contains(&format!("also awaits approval (call {first})")), "{card_text}");
    approve(&rig, &first).await;
    rig.finished_call(&first).await;
    let card_text = card(&rig, &second).await.to_string();
    assert!(card_text.contains(&format!("succeeded (call {first})")), "{card_text}");
    rig.stop().await;
}

async fn mcp_tasks_track_the_state_of_open_calls(database: Arc<TestDatabase>) {
    let rig = start_with_reviewer(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    rig.define_action("refund", &receiver.url(), reviewed_definition()).await;
    let start = async |amount: u32| {
        let mut reply = Value::Null;
        until(async || {
            let params = json!({ "name": "refund", "arguments": { "amount": amount } });
            reply = request_with_task_support(&rig.admin, "tools/call", params).await;
            !reply.to_string().contains("repeat exactly the same request")
        })
        .await;
        assert_eq!(reply["result"]["resultType"], "task", "{reply}");
        json!({ "taskId": reply["result"]["taskId"] })
    };

    let task = start(1).await;
    assert_eq!(
        request_with_task_support(&rig.admin, "tasks/get", task.clone()).await["result"]["status"],
        "working"
    );
    let other_client = rig.operator.create_key(rig.stream.tenant_id, json!({})).await;
    for method in ["tasks/get", "tasks/cancel"] {
        assert_eq!(
            request_with_task_support(&other_client, method, task.clone()).await["error"]["code"],
            -32602
        );
    }
    approve(&rig, &text(&task["taskId"])).await;
    rig.finished_call(&text(&task["taskId"])).await;
    let completed = request_with_task_support(&rig.admin, "tasks/get", task).await["result"].take();
    assert_eq!(completed["status"], "completed", "{completed}");
    assert_eq!(completed["result"]["structuredContent"], json!({ "received": true }));

    let task = start(2).await;
    request_with_task_support(&rig.admin, "tasks/cancel", task.clone()).await;
    assert_eq!(
        request_with_task_support(&rig.admin, "tasks/get", task).await["result"]["status"],
        "cancelled"
    );
    assert_eq!(receiver.count(), 1);
    rig.stop().await;
}

async fn unsupported_mcp_methods_return_method_not_found(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start(&database).await;
    let completion =
        json!({ "ref": { "type": "ref/prompt", "name": "a" }, "argument": { "name": "a", "value": "" } });
    for (method, params) in [
        ("prompts/list", json!({})),
        ("prompts/get", json!({ "name": "a" })),
        ("resources/list", json!({})),
        ("resources/templates/list", json!({})),
        ("resources/read", json!({ "uri": "file:///a" })),
        ("completion/complete", completion),
    ] {
        let reply = exchange(&rig.admin, &[], method, params).await;
        assert_eq!(reply["error"]["code"], -32601, "{method}: {reply}");
    }
    rig.stop().await;
}

async fn thousand_tools_are_listed_and_called(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    let schema = json!({ "properties": { "region": { "type": "string", "x-mcp-header": "Region" } } });
    let definition = json!({ "description": "a".repeat(2_000), "input_schema": schema });
    rig.define_action("write", &receiver.url(), definition).await;
    let id = if database.engine() == TestEngine::Sqlite { "randomblob(16)" } else { "gen_random_uuid()" };
    let copy = format!(
        r#"WITH RECURSIVE copies (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM copies WHERE n < 999)
           INSERT INTO named_actions SELECT {id}, tenant_id, {id}, replace(details, '"name":"write"', '"name":"copy' || n || '"'), sealed
           FROM named_actions CROSS JOIN copies"#
    );
    database.execute(&copy).await;
    rig.define_action("hidden", &receiver.url(), json!({ "callers": ["agent:support"] })).await;

    let listed = mcp(&rig.admin, "tools/list", json!({})).await;
    assert_eq!(listed["tools"].as_array().map(Vec::len), Some(1_000));
    assert_eq!(listed["tools"][0]["inputSchema"]["properties"]["region"], json!({ "type": "string" }));
    call_until_finished(&rig, "write", json!({})).await;
    for name in ["hidden", "missing"] {
        let reply = exchange(&rig.admin, &[], "tools/call", json!({ "name": name })).await;
        assert_eq!(reply["error"]["code"], -32602, "{reply}");
    }
    assert_eq!(receiver.count(), 1);
    rig.stop().await;
}
