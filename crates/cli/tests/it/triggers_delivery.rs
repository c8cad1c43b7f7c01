//! Tests the path from an event to a delivery through the binary: matching, queuing, signed delivery,
//! logging, redelivery and purging. It covers a single process and separate processes, with and without
//! Redis.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::author::TestEventAuthor;
use crate::client::TestApiClient;
use crate::node::{ADMIN_KEY, Node, bowline_with_env};
use crate::receiver::TestWebhookReceiver;
use crate::roles::TestRedisServer;
use crate::site::{TestEnvironment, until};

/// Allows one attempt, so that a failed delivery becomes a dead letter immediately.
const ONE_ATTEMPT_SETTINGS: &str = "triggers:\n  delivery:\n    allow: [127.0.0.1]\n    attempts_max: 1\n";

/// The signing secret of webhooks.
const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

/// Creates a trigger on the author's own stream and returns its ID.
async fn create_trigger(api: &TestApiClient, author: &TestEventAuthor, url: &str) -> String {
    let written = json!({
        "name": "orders",
        "registry": "line",
        "conditions": [{ "condition_type": "event_type_equals", "value": "order.created" }],
        "actions": [{ "action_type": "rest", "config": { "url": url, "signing_secrets": [SECRET] } }],
    });
    let api = api.with_header("x-organization-id", &author.stream.tenant_id.to_string());
    let created = api.post("/api/v1/triggers", written.to_string()).await;
    assert_eq!(created.status, 201, "{}", created.text);
    created.body()["data"]["id"].as_str().unwrap().to_owned()
}

/// Lists a trigger's deliveries in the given state.
async fn deliveries(api: &TestApiClient, trigger: &str, state: &str) -> Vec<Value> {
    let page = api.get(&format!("/api/v1/deliveries?trigger_id={trigger}&state={state}")).await.json();
    page["data"].as_array().unwrap().clone()
}

/// Asserts that an event causes a delivery, and that the delivery log and `explain` both report it.
async fn assert_delivers(api: &TestApiClient, author: &TestEventAuthor) {
    let receiver = TestWebhookReceiver::start().await;
    let trigger = create_trigger(api, author, &receiver.url("/hook")).await;
    author.append_events(api, 1).await;
    let received = receiver.until_received(1).await.remove(0);
    assert_eq!(received.path, "/hook");
    assert!(received.json().is_object(), "{}", received.body);
    assert!(!received.header("webhook-signature").is_empty(), "{received:?}");
    until(async || deliveries(api, &trigger, "succeeded").await.len() == 1).await;
    let done = deliveries(api, &trigger, "succeeded").await.remove(0);
    assert_eq!(received.header("webhook-id"), done["id"].as_str().unwrap());
    let shown = api.get(&format!("/api/v1/deliveries/{}", done["id"].as_str().unwrap())).await.json();
    let log = shown["data"]["log"].as_array().unwrap().clone();
    assert_eq!((log.len(), &log[0]["status"], &log[0]["http_status"]), (1, &json!("success"), &json!(200)));
    let event = done["event_id"].as_str().unwrap();
    let stream = author.stream;
    let stream = format!("tenant_id={}&store_id={}", stream.tenant_id, stream.store_id);
    let stored = api.get(&format!("/api/v1/ves/events/{event}?{stream}")).await.json();
    assert_eq!(received.json()["signed_event"], stored, "the receiver can't check what was signed");
    let life = api.get(&format!("/api/v1/ves/events/{event}/explain")).await.json();
    let steps: Vec<&str> =
        life["chapters"].as_array().unwrap().iter().map(|step| step["name"].as_str().unwrap()).collect();
    for name in ["matched", "attempted", "delivered"] {
        assert!(steps.contains(&name), "{name} is not in {steps:?}");
    }
    // A redelivery uses the same webhook ID.
    let again = api.post(&format!("/api/v1/deliveries/{}/redeliver", done["id"].as_str().unwrap()), "").await;
    assert_eq!(again.status, 200, "{}", again.text);
    let twice = receiver.until_received(2).await;
    assert_eq!(twice[0].header("webhook-id"), twice[1].header("webhook-id"));
}

pub(crate) async fn a_requests_trace_reaches_its_webhook(site: Arc<TestEnvironment>) {
    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    let collector = TestWebhookReceiver::start().await;
    let receiver = TestWebhookReceiver::start().await;
    let node = site.node_spec("data").config(ONE_ATTEMPT_SETTINGS);
    let node = node
        .env("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Basic%20YQ==, x-team = shop")
        .env("OTEL_SERVICE_NAME", "orders")
        .env("OTEL_TRACES_SAMPLER", "parentbased_always_off");
    let node = node.env("OTEL_EXPORTER_OTLP_ENDPOINT", &collector.url("")).start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    create_trigger(&api, &author, &receiver.url("/hook")).await;
    let traced = api.with_header("traceparent", &format!("00-{TRACE}-b7ad6b7169203331-01"));
    author.append_events(&traced, 1).await;
    let received = receiver.until_received(1).await.remove(0);
    assert!(received.header("traceparent").starts_with(&format!("00-{TRACE}-")), "{received:?}");
    let is_sent = |name: &str| {
        collector.received().iter().filter(|sent| sent.path == "/v1/traces").any(|sent| {
            let spans = sent.json()["resourceSpans"][0]["scopeSpans"][0]["spans"].take();
            spans.as_array().unwrap().iter().any(|span| span["name"] == name && span["traceId"] == TRACE)
        })
    };
    let expected = ["POST /api/v1/ves/events/ingest", "append events", "match event", "deliver event"];
    until(async || expected.iter().all(|name| is_sent(name))).await;
    for sent in collector.received() {
        assert_eq!((sent.header("authorization"), sent.header("x-team")), ("Basic YQ==", "shop"));
        let batch = &sent.json()["resourceSpans"][0];
        let service = json!({"key": "service.name", "value": {"stringValue": "orders"}});
        assert!(batch["resource"]["attributes"].as_array().unwrap().contains(&service), "{batch}");
        assert!(
            batch["scopeSpans"][0]["spans"].as_array().unwrap().iter().all(|span| span["traceId"] == TRACE),
            "{batch}"
        );
    }
}

pub(crate) async fn deliveries_sharing_a_dedup_key_stay_in_order_across_triggers_and_retries(
    site: Arc<TestEnvironment>,
) {
    let settings = "triggers:\n  delivery:\n    allow: [127.0.0.1]\n    retry_secs: [1]\n";
    let node = site.node_spec("data").config(settings).start().await;
    let receiver = TestWebhookReceiver::start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    let api = node.api().with_header("x-organization-id", &author.stream.tenant_id.to_string());
    let actions = ["trigger", "resolve"];
    let mut ids = Vec::new();
    for action in actions {
        let trigger = json!({
            "name": action, "registry": "line",
            "conditions": [{"condition_type": "field_match", "field": "wanted", "operator": "eq", "value": action}],
            "actions": [{"action_type": "pagerduty", "config": {
                "url": receiver.url("/"), "routing_key": "a".repeat(32), "event_action": action, "max_attempts": 20,
                "message_template": "{{ step }}", "dedup_key_template": "{{ host }}",
            }}],
        });
        let created = api.post("/api/v1/triggers", trigger.to_string()).await;
        assert_eq!(created.status, 201, "{}", created.text);
        ids.push(created.body()["data"]["id"].as_str().unwrap().to_owned());
    }
    receiver.set_status(503);
    let event = |step: usize| {
        author.event(&json!({"host": "db", "step": step, "wanted": actions[step % 2]}).to_string())
    };
    author.ingest(&node.api(), &[0, 1, 2, 3].map(event)).await;
    receiver.until_received(1).await;
    until(async || deliveries(&api, &ids[1], "waiting").await.len() == 2).await;
    for held in deliveries(&api, &ids[1], "waiting").await {
        assert!(held["last_error"].as_str().is_some_and(|reason| reason.starts_with("ORDERED")), "{held}");
    }
    receiver.set_status(202);
    until(async || deliveries(&api, &ids[1], "succeeded").await.len() == 2).await;
    let mut steps: Vec<Value> =
        receiver.received().iter().map(|sent| sent.json()["payload"]["summary"].take()).collect();
    steps.dedup();
    assert_eq!(steps, ["0", "1", "2", "3"]);
}

pub(crate) async fn missing_certificates_pause_jobs_and_are_logged(site: Arc<TestEnvironment>) {
    let none = site.write("none.pem", "");
    let receiver = TestWebhookReceiver::start().await;
    let node = site.node_spec("data").config(ONE_ATTEMPT_SETTINGS).without_env("SSL_CERT_DIR");
    let node = node.env("SSL_CERT_FILE", none.to_str().unwrap()).start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    let trigger = create_trigger(&api, &author, &receiver.url("/hook").replace("http:", "https:")).await;
    author.append_events(&api, 1).await;
    node.until_logged("No CA certificates").await;
    let ready = api.get("/ready").await.json();
    assert!(
        ready["stopped"][0].as_str().is_some_and(|cause| cause.contains("No CA certificates")),
        "{ready}"
    );
    until(async || deliveries(&api, &trigger, "waiting").await.len() == 1).await;
    assert_eq!(
        (&deliveries(&api, &trigger, "waiting").await[0]["attempts"], receiver.count()),
        (&json!(0), 0)
    );
}

pub(crate) async fn event_is_delivered_and_the_delivery_is_reported(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(ONE_ATTEMPT_SETTINGS).start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    assert_delivers(&api, &author).await;
    node.until_logged("Action executed successfully").await;

    let receiver = TestWebhookReceiver::start().await;
    receiver.set_status(404);
    let trigger = create_trigger(&api, &author, &receiver.url("/gone")).await;
    author.append_events(&api, 2).await;
    until(async || deliveries(&api, &trigger, "dead").await.len() == 2).await;
    node.until_logged("Action execution failed").await;
    receiver.set_status(200);
    let folder = site.path("");
    let environment = [("BOWLINE_URL", node.address()), ("BOWLINE_API_KEY", ADMIN_KEY)];
    let run = async |words: &[&str]| bowline_with_env(&folder, &environment, words, "").await;
    let dead = run(&["deliveries", "list", "--state", "dead", "--trigger", &trigger]).await;
    assert!(dead.assert_exit_code(0).stdout.contains("404"), "{dead:?}");
    let again = run(&["deliveries", "retry", "--all", "--trigger", &trigger]).await;
    assert!(again.assert_exit_code(0).stdout.contains("2 deliveries"), "{again:?}");
    run(&["queue", "drain", "--timeout", "20"]).await.assert_exit_code(0);
    assert_eq!(deliveries(&api, &trigger, "succeeded").await.len(), 2);
    let one = deliveries(&api, &trigger, "succeeded").await[0]["id"].as_str().unwrap().to_owned();
    let shown = run(&["deliveries", "show", &one]).await;
    assert!(shown.assert_exit_code(0).stdout.contains("404") && shown.stdout.contains("200"), "{shown:?}");
    let purged = run(&["deliveries", "delete", "--yes", "--state", "succeeded", "--trigger", &trigger]).await;
    assert!(purged.assert_exit_code(0).stdout.contains("2 deliveries"), "{purged:?}");
    assert!(deliveries(&api, &trigger, "succeeded").await.is_empty());
    for log_message in ["Delivery requeued", "Deliveries requeued", "Deliveries purged"] {
        node.until_logged(log_message).await;
    }
}

pub(crate) async fn an_endpoints_breaker_is_listed_and_closed(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(ONE_ATTEMPT_SETTINGS).start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    let receiver = TestWebhookReceiver::start().await;
    receiver.set_status(500);
    let trigger = create_trigger(&api, &author, &receiver.url("/hook?format=json")).await;
    author.append_events(&api, 10).await;
    let open = async |api: &TestApiClient| {
        let listed = api.get("/api/v1/deliveries/circuit-breakers").await.json();
        listed["data"].as_array().unwrap().clone()
    };
    until(async || open(&api).await.len() == 1).await;
    let endpoint = receiver.url("/hook");
    let breaker = open(&api).await.remove(0);
    assert_eq!((&breaker["endpoint"], &breaker["state"]), (&json!(endpoint), &json!("open")));
    assert_eq!(breaker["organization_id"], json!(author.stream.tenant_id));
    let other = api.with_header("x-organization-id", &bowline_types::TenantId::random().to_string());
    assert!(open(&other).await.is_empty());
    author.append_events(&api, 1).await;
    until(async || deliveries(&api, &trigger, "waiting").await.len() == 1).await;

    receiver.set_status(200);
    let folder = site.path("");
    let environment = [("BOWLINE_URL", node.address()), ("BOWLINE_API_KEY", ADMIN_KEY)];
    let run = async |words: &[&str]| bowline_with_env(&folder, &environment, words, "").await;
    let listed = run(&["deliveries", "breakers"]).await;
    assert!(listed.assert_exit_code(0).stdout.contains(&endpoint), "{listed:?}");
    let reset = run(&["deliveries", "breakers", "--reset", &endpoint]).await;
    assert!(reset.assert_exit_code(0).stdout.contains("1 endpoint circuit breaker is closed"), "{reset:?}");
    run(&["triggers", "breaker", &trigger, "--reset"]).await.assert_exit_code(0);
    until(async || deliveries(&api, &trigger, "succeeded").await.len() == 1).await;
}

pub(crate) async fn separate_processes_deliver_through_redis(site: Arc<TestEnvironment>) {
    let redis = TestRedisServer::start().await;
    let key = "cd".repeat(32);
    let spec = |role: &str| {
        let spec = site.node_spec(role).config(ONE_ATTEMPT_SETTINGS).env("BOWLINE_ROLES", role);
        spec.env("BOWLINE_SECRETS_KEY", &key).env("REDIS_URL", &redis.url())
    };
    let gateway = spec("gateway").start().await;
    let mut others: Vec<Node> = Vec::new();
    for role in ["triggers", "worker"] {
        others.push(spec(role).start().await);
    }
    let api = gateway.api();
    let author = TestEventAuthor::registered(&api).await;
    assert_delivers(&api, &author).await;
    let stats = api.get("/api/v1/queue/stats").await.json();
    assert_eq!(stats["data"]["redis"]["waiting"], 0, "{stats}");
    for node in &mut others {
        node.terminate();
        assert_eq!(node.wait_for_exit().await.code(), Some(0), "{}", node.stderr_log());
    }
}

pub(crate) async fn worker_with_wrong_secrets_key_leaves_jobs_waiting(site: Arc<TestEnvironment>) {
    let spec = |role: &str, key: &str| {
        let spec = site.node_spec(role).config(ONE_ATTEMPT_SETTINGS).env("BOWLINE_ROLES", role);
        spec.env("BOWLINE_SECRETS_KEY", &key.repeat(32))
    };
    let gateway = spec("gateway", "cd").start().await;
    let _matching = spec("triggers", "cd").start().await;
    let mut worker = spec("worker", "ee").start().await;
    let api = gateway.api();
    let author = TestEventAuthor::registered(&api).await;
    let receiver = TestWebhookReceiver::start().await;
    let trigger = create_trigger(&api, &author, &receiver.url("/hook")).await;
    author.append_events(&api, 2).await;
    // The jobs wait for a worker that has the right key, and `last_error` gives the reason.
    let is_left = |delivery: &Value| {
        let error = delivery["last_error"].as_str().unwrap_or_default();
        error.starts_with("SECRETS_UNREADABLE: ") && error.contains("key")
    };
    until(async || {
        deliveries(&api, &trigger, "waiting").await.iter().filter(|one| is_left(one)).count() == 2
    })
    .await;
    worker.until_logged("another secrets key").await;
    assert!(receiver.received().is_empty());
    assert_eq!(worker.api().without_key().get("/ready").await.status, 200);
    let data = gateway.data().to_str().unwrap().to_owned();
    let database = site.database_url().unwrap();
    let words = ["--url", gateway.address(), "--api-key", ADMIN_KEY, "--data", &data, "--output", "json"];
    let check = ["doctor", "--check", "deliveries", "--database-url", &database];
    let words: Vec<&str> = words.into_iter().chain(check).collect();
    let doctor = bowline_with_env(&site.path(""), &[], &words, "").await.json(2);
    let finding = &doctor["checks"][0];
    assert!(finding["cause"].as_str().unwrap().contains("its key differ"), "{finding}");
    assert!(finding["fix"].as_str().unwrap().contains("BOWLINE_SECRETS_KEY"), "{finding}");
    // The jobs resume automatically once a worker has the right key.
    worker.terminate();
    assert_eq!(worker.wait_for_exit().await.code(), Some(0), "{}", worker.stderr_log());
    let _worker = spec("worker", "cd").start().await;
    let received = receiver.until_received(2).await;
    assert!(received.iter().all(|one| !one.header("webhook-signature").is_empty()), "{received:?}");
}
