//! Tests of protected destinations. If an action requires approval, only triggers and endpoints that an
//! administrator wrote or adopted can reach its program or private address.
//!
//! Effects are counted at the receiver, or in the file that the program writes when it starts.

use std::collections::BTreeMap;
use std::sync::Arc;

use bowline_conformance::TestDatabase;
use bowline_runtime::{CheckStatus, Clock as _, Fact, SystemClock, async_trait};
use bowline_store::Diagnostics;
use bowline_subsystem::{CheckContext, HealthResponseSource};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::actions::require_review;
use super::receiver::RecordingHttpReceiver;
use super::rig::{InProcessTestNode, NodeTestClient, NodeTestResponse, text, until};

on_both_stores! {
    writer_cannot_run_protected_program,
    writer_cannot_reach_protected_address,
    existing_trigger_to_protected_destination_is_blocked_until_admin_adopts_it,
    preexisting_trigger_cannot_use_a_protected_endpoint,
    redirect_is_checked_at_dispatch,
    authorless_legacy_trigger_delivers_but_fails_doctor,
    damaged_action_still_protects_its_destination,
}

const TRIGGERS: &str = "/api/v1/triggers";
const ENDPOINTS: &str = "/api/v1/endpoints";
const EVENT_TYPE: &str = "order.paid";

/// A stub for the node's API, which this `doctor` check does not need because it reads only the store.
struct StubNodeApi;

#[async_trait]
impl HealthResponseSource for StubNodeApi {
    async fn node(&self, _: &[&str]) -> Fact<Value> {
        Err("not needed".to_owned())
    }

    async fn listener(&self, _: &str, _: &[&str]) -> Option<Fact<Value>> {
        None
    }
}

async fn start(database: &TestDatabase) -> InProcessTestNode {
    InProcessTestNode::start_with(database, |config| config.approvals.enabled = true).await
}

async fn writer_client(rig: &InProcessTestNode) -> NodeTestClient {
    rig.operator.create_key(rig.stream.tenant_id, json!({})).await
}

fn trigger(action_type: &str, config: Value) -> Value {
    json!({
        "name": "bypass",
        "registry": "line",
        "conditions": [{ "condition_type": "event_type_equals", "value": EVENT_TYPE }],
        "actions": [{ "action_type": action_type, "config": config }],
    })
}

fn webhook(url: &str) -> Value {
    trigger("rest", json!({ "url": url }))
}

fn endpoint(url: &str) -> Value {
    json!({ "name": "receiver", "config": { "url": url } })
}

fn reviewed_action(action_type: &str, config: Value) -> Value {
    json!({ "action_type": action_type, "config": config, "secrets": {}, "callers": ["client:*"], "approval": { "workflow": "Review" } })
}

async fn create(client: &NodeTestClient, collection: &str, body: Value) -> Value {
    client.post(collection, body).await.success()["data"].take()
}

fn path_of(trigger: &Value) -> String {
    format!("{TRIGGERS}/{}", text(&trigger["id"]))
}

fn test_path_of(trigger: &Value) -> String {
    format!("{}/actions/{}/test", path_of(trigger), text(&trigger["actions"][0]["id"]))
}

async fn adopt(client: &NodeTestClient, trigger: &Value) -> NodeTestResponse {
    client.post(&format!("{}/adopt", path_of(trigger)), json!({})).await
}

#[track_caller]
fn assert_protected(response: &NodeTestResponse) {
    assert_eq!(response.status, 403, "{}", response.text);
    assert!(response.text.contains("protected"), "{}", response.text);
}

/// Appends an event, and expects its only delivery to fail permanently on the first attempt.
async fn assert_delivery_is_blocked(rig: &InProcessTestNode) {
    let event_id = rig.append(EVENT_TYPE, json!({})).await;
    let path = format!("/api/v1/deliveries?event_id={event_id}");
    let mut delivery = Value::Null;
    until(async || {
        delivery = rig.admin.get(&path).await.success()["data"][0].clone();
        delivery["ended_at"].is_string()
    })
    .await;
    assert_eq!(delivery["state"], "dead", "{delivery}");
    assert_eq!(delivery["attempts"], 1, "{delivery}");
    assert!(text(&delivery["last_error"]).starts_with("DESTINATION_PROTECTED: "), "{delivery}");
}

/// Returns the unadopted entries that checking an action at this URL reports.
async fn unadopted_entries(rig: &InProcessTestNode, url: &str) -> Value {
    let definition = reviewed_action("rest", json!({ "url": url }));
    rig.admin.post("/api/v1/actions/refund/check", definition).await.success()["unadopted"].take()
}

async fn doctor(rig: &InProcessTestNode) -> CheckStatus {
    let store = Arc::clone(&rig.store);
    let inspector: Arc<dyn Diagnostics> = store;
    let context = CheckContext {
        responses: &StubNodeApi,
        store: &Err("not needed".to_owned()),
        inspector: &Ok(inspector),
        external_services: BTreeMap::new(),
        selected_checks: &["protected_destinations".to_owned()],
        now: SystemClock.now(),
    };
    let triggers = bowline_node::default_subsystems().iter().find(|part| part.name() == "triggers").unwrap();
    let checked = triggers.run_checks(&context).await;
    checked[0].finding.status
}

/// Starts a server that redirects every request to `target`, and returns its URL.
async fn redirect_to(target: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let response =
        format!("HTTP/1.1 302 Found\r\nlocation: {target}\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
    tokio::spawn(async move {
        while let Ok((connection, _)) = listener.accept().await {
            let mut connection = BufReader::new(connection);
            let mut line = String::new();
            while connection.read_line(&mut line).await.unwrap() > "\r\n".len() {
                line.clear();
            }
            connection.get_mut().write_all(response.as_bytes()).await.unwrap();
        }
    });
    url
}

async fn writer_cannot_run_protected_program(database: Arc<TestDatabase>) {
    let folder = tempfile::tempdir().unwrap();
    let written = folder.path().join("written");
    let script = format!("echo started > '{}'", written.display());
    let rig = InProcessTestNode::start_with(&database, |config| {
        config.approvals.enabled = true;
        config.triggers.delivery.mcp_stdio_allowed = true;
        for script in [script.as_str(), "true"] {
            config.triggers.delivery.mcp_commands.push(["/bin/sh", "-c", script].map(str::to_owned).to_vec());
        }
    })
    .await;
    let writer = writer_client(&rig).await;
    let tool =
        |script: &str| json!({ "command": "/bin/sh", "args": ["-c", script], "tool_name": "write_file" });
    let earlier = create(&writer, TRIGGERS, trigger("mcp", tool(&script))).await;
    require_review(&rig, &RecordingHttpReceiver::start().await).await;
    rig.admin.put("/api/v1/actions/write_file", reviewed_action("mcp", tool(&script))).await.success();

    assert_protected(&writer.post(TRIGGERS, trigger("mcp", tool(&script))).await);
    assert_protected(&writer.post(&test_path_of(&earlier), json!({})).await);
    assert_delivery_is_blocked(&rig).await;
    assert_eq!(doctor(&rig).await, CheckStatus::Fail);
    assert!(!written.exists());

    adopt(&rig.admin, &earlier).await.success();
    rig.append(EVENT_TYPE, json!({})).await;
    until(async || written.exists()).await;
    // The same program with different arguments is a different destination.
    create(&writer, TRIGGERS, trigger("mcp", tool("true"))).await;
    rig.stop().await;
}

async fn writer_cannot_reach_protected_address(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start_with(&database, |config| {
        config.approvals.enabled = true;
        config.triggers.delivery.allow.push("::ffff:127.0.0.1".to_owned());
    })
    .await;
    let writer = writer_client(&rig).await;
    let receiver = RecordingHttpReceiver::start().await;
    let other = RecordingHttpReceiver::start().await;
    require_review(&rig, &receiver).await;
    rig.define_action("unreviewed", &other.url(), json!({})).await;

    for host in ["127.0.0.1", "localhost", "[::ffff:127.0.0.1]"] {
        let url = receiver.url().replace("127.0.0.1", host);
        assert_protected(&writer.post(TRIGGERS, webhook(&url)).await);
        assert_protected(&writer.post(&format!("{TRIGGERS}/check"), webhook(&url)).await);
        assert_protected(&writer.post(ENDPOINTS, endpoint(&url)).await);
    }
    let own = create(&writer, TRIGGERS, webhook(&other.url())).await;
    let redirected = json!({ "actions": webhook(&receiver.url())["actions"] });
    assert_protected(&writer.put(&path_of(&own), redirected).await);

    let endpoint_id = text(&create(&rig.admin, ENDPOINTS, endpoint(&receiver.url())).await["id"]);
    assert_protected(
        &writer.post(TRIGGERS, trigger("endpoint", json!({ "endpoint_id": endpoint_id }))).await,
    );
    assert_protected(&writer.post(&format!("{ENDPOINTS}/{endpoint_id}/test"), json!({})).await);
    assert_protected(&writer.put(&format!("{ENDPOINTS}/{endpoint_id}"), json!({ "enabled": true })).await);
    let trusted = create(&rig.admin, TRIGGERS, webhook(&receiver.url())).await;
    assert_protected(&writer.put(&path_of(&trusted), json!({ "conditions": [] })).await);
    assert_eq!(receiver.count(), 0);

    // An edit that leaves the actions alone keeps their author.
    rig.admin.put(&path_of(&trusted), json!({ "name": "renamed" })).await.success();
    assert_eq!(doctor(&rig).await, CheckStatus::Ok);
    rig.append(EVENT_TYPE, json!({})).await;
    receiver.wait_for_requests(1).await;
    other.wait_for_requests(1).await;
    rig.stop().await;
}

async fn existing_trigger_to_protected_destination_is_blocked_until_admin_adopts_it(
    database: Arc<TestDatabase>,
) {
    let rig = start(&database).await;
    let writer = writer_client(&rig).await;
    let receiver = RecordingHttpReceiver::start().await;
    let earlier = create(&writer, TRIGGERS, webhook(&receiver.url().replace("127.0.0.1", "localhost"))).await;
    // This leaves an open connection, which the blocked delivery must not reuse.
    rig.append(EVENT_TYPE, json!({})).await;
    receiver.wait_for_requests(1).await;

    require_review(&rig, &receiver).await;
    let expected = json!([{ "kind": "trigger", "id": earlier["id"], "name": "bypass", "blocked": true }]);
    assert_eq!(unadopted_entries(&rig, &receiver.url()).await, expected);
    rig.admin.put(&path_of(&earlier), json!({ "description": "not an adoption" })).await.success();
    assert_delivery_is_blocked(&rig).await;
    assert_eq!(adopt(&writer, &earlier).await.status, 403);
    assert_eq!(receiver.count(), 1);

    adopt(&rig.admin, &earlier).await.success();
    assert_eq!(unadopted_entries(&rig, &receiver.url()).await, json!([]));
    rig.append(EVENT_TYPE, json!({})).await;
    receiver.wait_for_requests(2).await;
    rig.stop().await;
}

async fn preexisting_trigger_cannot_use_a_protected_endpoint(database: Arc<TestDatabase>) {
    let rig = start(&database).await;
    let writer = writer_client(&rig).await;
    let receiver = RecordingHttpReceiver::start().await;
    let trusted = create(&rig.admin, ENDPOINTS, endpoint(&receiver.url())).await;
    let earlier =
        create(&writer, TRIGGERS, trigger("endpoint", json!({ "endpoint_id": trusted["id"] }))).await;
    require_review(&rig, &receiver).await;

    assert_eq!(unadopted_entries(&rig, &receiver.url()).await[0]["id"], earlier["id"]);
    assert_delivery_is_blocked(&rig).await;
    assert_eq!(receiver.count(), 0);

    adopt(&rig.admin, &earlier).await.success();
    rig.append(EVENT_TYPE, json!({})).await;
    receiver.wait_for_requests(1).await;
    rig.stop().await;
}

async fn redirect_is_checked_at_dispatch(database: Arc<TestDatabase>) {
    let rig = start(&database).await;
    let writer = writer_client(&rig).await;
    let receiver = RecordingHttpReceiver::start().await;
    require_review(&rig, &receiver).await;
    let config = json!({ "method": "GET", "url": redirect_to(receiver.url()).await });
    let redirected = create(&writer, TRIGGERS, trigger("rest", config)).await;

    for tester in [&writer, &rig.admin] {
        let tested = tester.post(&test_path_of(&redirected), json!({})).await.success();
        assert_eq!(tested["data"]["code"], "DESTINATION_PROTECTED", "{tested}");
    }
    assert_delivery_is_blocked(&rig).await;
    rig.stop().await;
    assert_eq!(receiver.count(), 0);
}

async fn authorless_legacy_trigger_delivers_but_fails_doctor(database: Arc<TestDatabase>) {
    let rig = start(&database).await;
    let writer = writer_client(&rig).await;
    let receiver = RecordingHttpReceiver::start().await;
    let upgraded = create(&writer, TRIGGERS, webhook(&receiver.url())).await;
    // Version 0.4.0 records no author.
    database.execute("DELETE FROM trigger_authors").await;
    require_review(&rig, &receiver).await;

    rig.append(EVENT_TYPE, json!({})).await;
    receiver.wait_for_requests(1).await;
    assert_protected(&writer.put(&path_of(&upgraded), json!({ "conditions": [] })).await);
    assert_eq!(unadopted_entries(&rig, &receiver.url()).await[0]["blocked"], false);
    assert_eq!(doctor(&rig).await, CheckStatus::Fail);

    adopt(&rig.admin, &upgraded).await.success();
    assert_eq!(doctor(&rig).await, CheckStatus::Ok);
    rig.stop().await;
}

async fn damaged_action_still_protects_its_destination(database: Arc<TestDatabase>) {
    let rig = start(&database).await;
    let writer = writer_client(&rig).await;
    let receiver = RecordingHttpReceiver::start().await;
    require_review(&rig, &receiver).await;
    database.execute("UPDATE named_actions SET details = 'damaged'").await;

    assert_protected(&writer.post(TRIGGERS, webhook(&receiver.url())).await);
    create(&rig.admin, TRIGGERS, webhook(&receiver.url())).await;
    rig.append(EVENT_TYPE, json!({})).await;
    receiver.wait_for_requests(1).await;
    rig.stop().await;
}
