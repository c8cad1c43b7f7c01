//! Tests the triggers HTTP API: creation, updates, validation errors that name the field, and isolation
//! between organizations.
//!
//! `triggers_delivery` tests the actions that run on a match.

use std::path::Path;
use std::sync::Arc;

use bowline_conformance::free_port;
use bowline_types::{AgentId, TenantId};
use serde_json::{Value, json};

use crate::author::TestEventAuthor;
use crate::client::{TestApiClient, TestHttpResponse};
use crate::node::{bowline_with_env, run_program};
use crate::receiver::TestWebhookReceiver;
use crate::site::{TestEnvironment, closed_port, until};

/// The signing secret of webhooks.
const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

const TRIGGERS: &str = "/api/v1/triggers";

/// Settings that allow deliveries to the loopback address.
pub(crate) const ALLOW_LOOPBACK_SETTINGS: &str = "triggers:\n  delivery:\n    allow: [127.0.0.1]\n";

/// A URL that any node accepts in an action, because host names are checked only when they are resolved.
fn url_with_host_name(path: &str) -> String {
    format!("https://localhost:{}{path}", closed_port())
}

fn trigger(url: &str) -> Value {
    json!({
        "name": "low scores",
        "chain_id": 84532,
        "registry": "reputation",
        "conditions": [
            { "condition_type": "score_threshold", "field": "score", "operator": "<", "value": 50 },
        ],
        "actions": [{ "action_type": "rest", "config": { "url": url, "signing_secrets": [SECRET] } }],
    })
}

/// Asserts that the response is an `INVALID_TRIGGER` error, and returns the fields that it names.
fn invalid_trigger_fields(answer: &TestHttpResponse) -> Vec<String> {
    answer.assert_error(400, "INVALID_TRIGGER");
    let details = answer.body()["error"]["details"].clone();
    let fields = details.as_array().unwrap().iter().map(|one| {
        assert!(!one["problem"].as_str().unwrap().is_empty(), "{one}");
        one["field"].as_str().unwrap().to_owned()
    });
    fields.collect()
}

/// Returns a client with an API key for a new agent in the given organization.
async fn create_key_client(api: &TestApiClient, tenant: TenantId, request: Value) -> TestApiClient {
    let mut request = request;
    request["tenantId"] = json!(tenant);
    let path = format!("/api/v1/agents/{}/api-keys", AgentId::random());
    let created = api.post(&path, request.to_string()).await.json();
    api.with_key(created["apiKey"].as_str().unwrap())
}

pub(crate) async fn triggers_are_created_updated_and_deleted(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let ours = TenantId::random();
    let theirs = TenantId::random();
    let admin = node.api();
    let api = create_key_client(&admin, ours, json!({})).await;
    let created = api.post(TRIGGERS, trigger(&url_with_host_name("/hook")).to_string()).await;
    assert_eq!(created.status, 201, "{}", created.text);
    let created = created.body()["data"].clone();
    assert_eq!((&created["organization_id"], &created["enabled"]), (&json!(ours), &json!(true)));
    assert!(!created.to_string().contains(SECRET), "{created}");
    let path = format!("{TRIGGERS}/{}", created["id"].as_str().unwrap());

    let got = api.get(&path).await;
    assert_eq!((got.status, &got.body()["data"]["name"]), (200, &json!("low scores")));
    let revision = got.header("etag").to_owned();
    assert!(
        api.with_header("if-match", "\"0\"")
            .request("PUT", &path, "{}")
            .await
            .assert_error(409, "TRIGGER_CHANGED")
            .len()
            > 1
    );
    let off =
        api.with_header("if-match", &revision).request("PUT", &path, r#"{"enabled":false}"#).await.json();
    assert_eq!(
        (&off["data"]["enabled"], &off["data"]["conditions"]),
        (&json!(false), &created["conditions"])
    );
    // A response can be sent back unchanged, including its masked secrets.
    let back = api.request("PUT", &path, off["data"].to_string()).await.json();
    assert_eq!(back["data"]["actions"], off["data"]["actions"]);

    let conditions = format!("{path}/conditions");
    let added =
        api.post(&conditions, r#"{"condition_type":"event_type_equals","value":"NewFeedback"}"#).await;
    assert_eq!(added.status, 201, "{}", added.text);
    let one = format!("{conditions}/{}", added.body()["data"]["id"].as_str().unwrap());
    let changed = r#"{"condition_type":"event_type_equals","value":"FeedbackRevoked"}"#;
    assert_eq!(api.request("PUT", &one, changed).await.json()["data"]["value"], "FeedbackRevoked");
    assert_eq!(api.get(&conditions).await.json()["pagination"]["total"], 2);
    assert_eq!(api.request("DELETE", &one, "").await.status, 204);
    api.request("DELETE", &one, "").await.assert_error(404, "TRIGGER_PART_NOT_FOUND");
    let actions = format!("{path}/actions");
    let telegram = json!({"action_type": "rest", "config": {"url": url_with_host_name("/b")}}).to_string();
    let second = api.post(&actions, telegram).await;
    assert_eq!(second.status, 201, "{}", second.text);
    let second = format!("{actions}/{}", second.body()["data"]["id"].as_str().unwrap());
    assert_eq!(api.request("DELETE", &second, "").await.status, 204);

    let breaker = format!("{path}/circuit-breaker");
    let stands = api.get(&breaker).await.json()["data"].clone();
    assert_eq!((&stands["state"], &stands["failure_count"]), (&json!("closed"), &json!(0)));
    assert_eq!(stands["config"]["recovery_timeout_seconds"], 60);
    let set = api.request("PATCH", &breaker, r#"{"failure_threshold":3}"#).await.json();
    assert_eq!(set["data"]["config"]["failure_threshold"], 3);
    assert_eq!(
        invalid_trigger_fields(&api.request("PATCH", &breaker, r#"{"failure_threshold":0}"#).await).len(),
        1
    );
    assert_eq!(api.post(&format!("{breaker}/reset"), "").await.json()["data"]["state"], "closed");

    // Another organization can neither read the trigger nor learn that it exists.
    let stranger = create_key_client(&admin, theirs, json!({})).await;
    stranger.get(&path).await.assert_error(404, "TRIGGER_NOT_FOUND");
    stranger.request("DELETE", &path, "").await.assert_error(404, "TRIGGER_NOT_FOUND");
    assert_eq!(stranger.get(TRIGGERS).await.json()["pagination"]["total"], 0);
    assert_eq!(stranger.with_header("x-organization-id", &ours.to_string()).get(TRIGGERS).await.status, 403);
    let reader = create_key_client(&admin, ours, json!({"readOnly": true})).await;
    assert_eq!(reader.get(&path).await.status, 200);
    assert_eq!(reader.request("DELETE", &path, "").await.status, 403);
    // An administrator can read any organization's trigger, but must name an organization to create one.
    assert_eq!(admin.get(&path).await.status, 200);
    admin
        .post(TRIGGERS, trigger(&url_with_host_name("")).to_string())
        .await
        .assert_error(400, "MISSING_REQUIRED_FIELD");
    // An administrator can update a trigger without the header, but `organization_id` must match the
    // trigger's owner.
    let change = |organization: TenantId| json!({ "organization_id": organization }).to_string();
    assert_eq!(
        invalid_trigger_fields(&admin.request("PUT", &path, change(theirs)).await),
        ["organization_id"]
    );
    assert_eq!(admin.request("PUT", &path, change(ours)).await.status, 200);
    admin.request("DELETE", &path, change(theirs)).await.assert_error(400, "INVALID_REQUEST_BODY");
    let theirs = admin.with_header("x-organization-id", &theirs.to_string());
    let mut of_ours = trigger(&url_with_host_name(""));
    of_ours["organization_id"] = json!(ours);
    assert_eq!(
        invalid_trigger_fields(&theirs.post(TRIGGERS, of_ours.to_string()).await),
        ["organization_id"]
    );
    assert_eq!(theirs.post(TRIGGERS, trigger(&url_with_host_name("")).to_string()).await.status, 201);
    assert_eq!(admin.get(TRIGGERS).await.json()["pagination"]["total"], 2);

    assert_eq!(api.request("DELETE", &path, "").await.status, 204);
    api.get(&path).await.assert_error(404, "TRIGGER_NOT_FOUND");
}

pub(crate) async fn trigger_validation_errors_name_the_field(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let api = node.api().with_header("x-organization-id", &TenantId::random().to_string());
    let post = async |body: Value| api.post(TRIGGERS, body.to_string()).await;
    assert_eq!(invalid_trigger_fields(&post(json!({})).await), ["name"]);
    assert_eq!(invalid_trigger_fields(&post(json!({"name": "n", "nmae": 1})).await), ["nmae"]);
    assert_eq!(invalid_trigger_fields(&post(json!({"name": "n", "chain_id": "x"})).await), ["chain_id"]);
    let action = |config: Value| json!({"name": "n", "actions": [{"action_type": "rest", "config": config}]});
    assert_eq!(invalid_trigger_fields(&post(action(json!({}))).await), ["actions[0].config.url"]);
    let unknown =
        invalid_trigger_fields(&post(action(json!({"url": url_with_host_name(""), "timeout_ms": 5}))).await);
    assert_eq!(unknown, ["actions[0].config.timeout_ms"]);
    let many = json!({
        "name": "", "conditions": [], "actions": [{"action_type": "pigeon", "config": {}}],
        "breaker": {"half_open_max_calls": 11},
    });
    let found = invalid_trigger_fields(&post(many).await);
    for field in ["name", "actions[0].action_type", "breaker.half_open_max_calls"] {
        assert!(found.iter().any(|found| found == field), "{field} is not in {found:?}");
    }
    let values: Vec<String> = (0..600).map(|number| format!("{number:01000}")).collect();
    let listed = json!({"condition_type": "field_match", "field": "a", "operator": "in", "value": values});
    assert_eq!(
        invalid_trigger_fields(&post(json!({"name": "n", "registry": "line", "conditions": [listed]})).await),
        ["conditions"]
    );
    let long =
        |bytes: usize| json!({"url": url_with_host_name(""), "body_template": {"text": "x".repeat(bytes)}});
    assert_eq!(invalid_trigger_fields(&post(action(long(70_000))).await), ["actions[0].config"]);
    let together = vec![json!({"action_type": "rest", "config": long(60_000)}); 9];
    assert!(
        invalid_trigger_fields(&post(json!({"name": "n", "actions": together})).await)
            .contains(&"actions".to_owned())
    );
    assert_eq!(api.get(&format!("{TRIGGERS}?limit=101")).await.status, 400);
    let tolerated = json!({"name": "n", "is_stateful": false, "enabled": false});
    assert_eq!(post(tolerated).await.status, 201);
    let listed = api.get(&format!("{TRIGGERS}?limit=1")).await.json();
    let page = json!({"total": 1, "limit": 1, "offset": 0, "has_more": false});
    assert_eq!((&listed["pagination"], &listed["next"]), (&page, &Value::Null));
    api.get("/api/v1/deliveries/00000000-0000-0000-0000-000000000001")
        .await
        .assert_error(404, "DELIVERY_NOT_FOUND");
    api.get("/api/v1/deliveries?state=odd").await.assert_error(400, "INVALID_FIELD_VALUE");
    assert_eq!(api.get("/api/v1/deliveries").await.json()["data"], json!([]));
    assert_eq!(node.api().get("/api/v1/queue/stats").await.json()["data"]["waiting"], 0);
    assert_eq!(api.get("/api/v1/events").await.json()["data"], json!([]));
    assert_eq!(api.get("/api/v1/indexer/status").await.json()["data"]["chains"], json!([]));
}

pub(crate) async fn cli_creates_tests_and_deletes_a_trigger(site: Arc<TestEnvironment>) {
    let receiver = TestWebhookReceiver::start().await;
    let node = site.node_spec("data").config(ALLOW_LOOPBACK_SETTINGS).start().await;
    let folder = site.path("");
    let environment = [("BOWLINE_URL", node.address()), ("BOWLINE_API_KEY", crate::node::ADMIN_KEY)];
    let run =
        async |words: &[&str], stdin: String| bowline_with_env(&folder, &environment, words, &stdin).await;
    let written = trigger(&receiver.url("/hook"));
    let created =
        run(&["triggers", "create", "-f", "-", "--output", "json"], written.to_string()).await.json(0);
    let id = created["data"]["id"].as_str().unwrap().to_owned();
    let listed = run(&["triggers", "list"], String::new()).await;
    assert!(
        listed.assert_exit_code(0).stdout.contains("low scores") && listed.stdout.contains(&id),
        "{listed:?}"
    );
    let shown = run(&["triggers", "show", &id], String::new()).await;
    assert!(shown.assert_exit_code(0).stdout.contains("score_threshold"), "{shown:?}");
    assert!(!shown.stdout.contains(SECRET), "{shown:?}");

    let tested = run(&["triggers", "test", &id], String::new()).await;
    assert!(tested.assert_exit_code(0).stdout.contains("success"), "{tested:?}");
    let received = receiver.until_received(1).await.remove(0);
    assert_eq!(received.path, "/hook");
    receiver.set_status(500);
    let refused = run(&["triggers", "test", &id], String::new()).await;
    assert!(refused.assert_exit_code(1).stderr.contains("500"), "{refused:?}");

    let bad = run(&["triggers", "create", "-f", "-"], r#"{"name":"n","actons":[]}"#.to_owned()).await;
    assert!(bad.assert_exit_code(2).stderr.contains("actons") && bad.stderr.contains("next:"), "{bad:?}");
    let edit = json!({ "name": "renamed", "enabled": true }).to_string();
    run(&["triggers", "update", &id, "-f", "-"], edit).await.assert_exit_code(0);
    run(&["triggers", "disable", &id], String::new()).await.assert_exit_code(0);
    let breaker = run(&["triggers", "breaker", &id, "--failures", "3"], String::new()).await;
    assert!(breaker.assert_exit_code(0).stdout.contains("3 failures"), "{breaker:?}");
    run(&["triggers", "breaker", &id, "--reset"], String::new()).await.assert_exit_code(0);
    let drained = run(&["queue", "drain", "--timeout", "5"], String::new()).await;
    assert!(drained.assert_exit_code(0).stdout.contains("no deliveries are waiting"), "{drained:?}");
    run(&["queue", "status"], String::new()).await.assert_exit_code(0);
    run(&["indexer", "status"], String::new()).await.assert_exit_code(0);
    run(&["deliveries", "list"], String::new()).await.assert_exit_code(0);
    run(&["triggers", "delete", "--yes", &id], String::new()).await.assert_exit_code(0);
    let gone = run(&["triggers", "show", &id], String::new()).await;
    assert!(gone.assert_exit_code(1).stderr.contains("bowline triggers list"), "{gone:?}");

    let log = run(&["audit-log", "--subject", &id, "--output", "json"], String::new()).await.json(0);
    let actions: Vec<&str> =
        log["data"].as_array().unwrap().iter().map(|entry| entry["action"].as_str().unwrap()).collect();
    let expected = [
        "trigger.deleted",
        "circuit_breaker.reset",
        "circuit_breaker.changed",
        "trigger.disabled",
        "trigger.changed",
        "trigger.tested",
        "trigger.tested",
        "trigger.created",
    ];
    assert_eq!(actions, expected);
    assert!(log["data"].as_array().unwrap().iter().all(|entry| entry["actor"] == "administrator"), "{log}");
    let shown = run(&["audit-log", "--limit", "2", "--output", "wide"], String::new()).await;
    assert!(shown.assert_exit_code(0).stdout.contains("trigger.deleted by administrator"), "{shown:?}");
    assert!(shown.stderr.contains("continue with --cursor"), "{shown:?}");
}

pub(crate) async fn trigger_secrets_are_never_disclosed(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let folder = site.path("");
    let ours = TenantId::random().to_string();
    let environment = [
        ("BOWLINE_URL", node.address()),
        ("BOWLINE_API_KEY", crate::node::ADMIN_KEY),
        ("BOWLINE_ORGANIZATION", &ours),
    ];
    let run = async |words: &[&str]| bowline_with_env(&folder, &environment, words, "").await;
    let mut written = trigger(&url_with_host_name("/hook?token=swordfish&format=json"));
    written["actions"][0]["config"]["headers"] = json!({"X-Auth": "open-sesame", "Accept": "text/plain"});
    site.write("trigger.json", written.to_string());
    let has_none = |text: &str| {
        for secret in ["swordfish", "open-sesame", SECRET] {
            assert!(!text.contains(secret), "{text}");
        }
    };
    // The printed `curl` commands contain no secrets, and the first one runs without modification.
    let printed = run(&["triggers", "create", "-f", "trigger.json", "--curl"]).await;
    assert!(printed.assert_exit_code(0).stderr.contains("--data-binary '@trigger.json'"), "{printed:?}");
    has_none(&printed.stderr);
    let line = printed.stderr.trim();
    let ran = run_program(Path::new("sh"), &folder, &environment, &["-c", line], "").await;
    let id = ran.json(0)["data"]["id"].as_str().unwrap().to_owned();
    has_none(&ran.stdout);
    let printed = run(&["triggers", "update", &id, "-f", "trigger.json", "--curl"]).await;
    has_none(&printed.assert_exit_code(0).stderr);
    let printed = run(&["triggers", "backtest", "-f", "trigger.json", "--curl"]).await;
    assert!(printed.assert_exit_code(0).stderr.contains("fill them in"), "{printed:?}");
    has_none(&printed.stderr);
    // The API does not return secrets either.
    let api = node.api().with_header("x-organization-id", &ours);
    let path = format!("{TRIGGERS}/{id}");
    let shown = api.get(&path).await.json()["data"].clone();
    has_none(&shown.to_string());
    let config = &shown["actions"][0]["config"];
    assert_eq!(config["url"], url_with_host_name("/hook?token=********&format=json"));
    assert_eq!(config["headers"], json!({"X-Auth": "********", "Accept": "text/plain"}));
    // A masked response can be sent back, but the stored secrets are not carried over to a different
    // receiver.
    assert_eq!(api.request("PUT", &path, shown.to_string()).await.status, 200);
    let mut elsewhere = shown;
    elsewhere["actions"][0]["config"]["url"] =
        json!(format!("https://localhost:{}/hook?token=********", free_port()));
    assert_eq!(invalid_trigger_fields(&api.request("PUT", &path, elsewhere.to_string()).await).len(), 1);
}

pub(crate) async fn delivery_allowlist_is_scoped_to_its_organization(site: Arc<TestEnvironment>) {
    let ours = TenantId::random();
    let theirs = TenantId::random();
    let settings = json!({ "triggers": { "delivery": { "allow_by_organization": [
        { "organization": ours, "allow": ["127.0.0.1"] },
    ] } } });
    let node = site.node_spec("data").config(&settings.to_string()).start().await;
    let receiver = TestWebhookReceiver::start().await;
    let as_one = |tenant: TenantId| node.api().with_header("x-organization-id", &tenant.to_string());
    let created = as_one(ours).post(TRIGGERS, trigger(&receiver.url("/hook")).to_string()).await;
    assert_eq!(created.status, 201, "{}", created.text);
    let created = created.body()["data"].clone();
    let test = format!(
        "{TRIGGERS}/{}/actions/{}/test",
        created["id"].as_str().unwrap(),
        created["actions"][0]["id"].as_str().unwrap()
    );
    assert_eq!(as_one(ours).post(&test, "{}").await.json()["data"]["status"], "success");
    let refused = as_one(theirs).post(TRIGGERS, trigger(&receiver.url("/hook")).to_string()).await;
    assert_eq!(invalid_trigger_fields(&refused), ["actions[0].config.url"]);
    // A host name cannot be validated until it is resolved, so it is checked at connection time.
    let by_name = receiver.url("/hook").replace("127.0.0.1", "localhost");
    let created = as_one(theirs).post(TRIGGERS, trigger(&by_name).to_string()).await.body()["data"].clone();
    let test = format!(
        "{TRIGGERS}/{}/actions/{}/test",
        created["id"].as_str().unwrap(),
        created["actions"][0]["id"].as_str().unwrap()
    );
    let tried = as_one(theirs).post(&test, "{}").await.json();
    assert_eq!(
        (&tried["data"]["status"], &tried["data"]["code"]),
        (&json!("failed"), &json!("ADDRESS_BLOCKED"))
    );
    assert_eq!(receiver.received().len(), 1);
    let twice = json!({ "triggers": { "delivery": { "allow_by_organization": [
        { "organization": ours, "allow": [] }, { "organization": ours, "allow": [] },
    ] } } });
    let refused = site.node_spec("other").config(&twice.to_string()).expect_startup_failure().await;
    assert!(refused.assert_exit_code(2).stderr.contains("allow_by_organization[1]"), "{refused:?}");
}

pub(crate) async fn excess_backtests_are_rejected_with_retry_after(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config("triggers:\n  backtests_max: 1\n").start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    author.append_events(&node.api(), 400).await;
    let api = node.api().with_header("x-organization-id", &author.stream.tenant_id.to_string());
    let backtest_body = json!({ "trigger": { "name": "all", "registry": "line" } }).to_string();
    let test = async || api.post(&format!("{TRIGGERS}/backtest"), backtest_body.clone()).await;
    // Requests overlap only by chance, so keep sending them until one is rejected.
    let mut refused = None;
    until(async || {
        let answers = futures_util::future::join_all((0..10).map(|_| test())).await;
        assert!(answers.iter().any(|answer| answer.status == 200));
        refused = answers.into_iter().find(|answer| answer.status != 200);
        refused.is_some()
    })
    .await;
    let refused = refused.unwrap();
    assert!(
        refused.assert_error(429, "BACKTESTS_BUSY").contains("1 back-tests are running"),
        "{}",
        refused.text
    );
    let secs: u64 = refused.header("retry-after").parse().unwrap();
    assert!((1..=10).contains(&secs), "{secs}");
    // The rejected request has no effect on later back-tests.
    let answer = test().await.json();
    assert_eq!((&answer["data"]["count"], &answer["data"]["events_looked_at"]), (&json!(400), &json!(400)));
}
