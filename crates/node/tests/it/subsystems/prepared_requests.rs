//! Prepared requests: what is approved is what is sent, and no secret is disclosed.
//!
//! Requests are read at the receiver, not taken from what the node reports.

use std::sync::Arc;

use bowline_conformance::TestDatabase;
use bowline_store::sql::{single_row, sql};
use serde_json::{Value, json};

use super::actions::{approve, require_review, start_with_reviewer};
use super::receiver::RecordingHttpReceiver;
use super::rig::{InProcessTestNode, text, until};

on_both_stores! {
    arguments_are_never_dropped,
    approved_request_is_sent_with_its_secrets,
    invalid_definitions_and_calls_are_rejected,
    secrets_in_urls_and_bodies_stay_hidden,
    only_credential_rotation_keeps_waiting_calls,
}

const FORM: &str = "application/x-www-form-urlencoded";
const SECRET: &str = "s3cret \"&/value";

fn request(key: &str, arguments: Value) -> Value {
    json!({ "idempotency_key": key, "arguments": arguments })
}

async fn approval_of(rig: &InProcessTestNode, call: &Value) -> Value {
    let path = format!("/approvals/api/v1/workflow-instances/{}", text(&call["approval_id"]));
    rig.admin.get(&path).await.success()["data"].take()
}

async fn state_of(rig: &InProcessTestNode, id: &str) -> Value {
    rig.admin.get(&format!("/api/v1/calls/{id}")).await.success()["data"]["state"].take()
}

async fn arguments_are_never_dropped(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    let url = format!("{}records", receiver.url());
    let form = json!({ "Content-Type": FORM });
    let nested = json!({ "metadata": { "order": "o 1" } });
    let cases = [
        (json!({ "method": "DELETE" }), json!({ "ids": [7] }), "DELETE /records", r#"{"ids":[7]}"#),
        (json!({ "method": "GET" }), json!({ "id": 7 }), "GET /records?id=7", ""),
        (json!({ "headers": form }), nested.clone(), "POST /records", "metadata%5Border%5D=o%201"),
        (
            json!({ "headers": form, "body_template": { "metadata": "{{ metadata }}" } }),
            nested,
            "POST /records",
            "metadata%5Border%5D=o%201",
        ),
    ];
    for (index, (mut config, arguments, line, body)) in cases.into_iter().enumerate() {
        config["url"] = json!(url);
        rig.define_action("act", &url, json!({ "config": config })).await;
        let id = rig.start_call("act", request(&index.to_string(), arguments)).await;
        assert_eq!(rig.finished_call(&id).await["state"], "succeeded");
        let sent = &receiver.requests()[index];
        assert_eq!((sent.line.as_str(), sent.text.as_str()), (line, body));
    }
    rig.stop().await;
}

async fn approved_request_is_sent_with_its_secrets(database: Arc<TestDatabase>) {
    let rig = start_with_reviewer(&database).await;
    let receiver = RecordingHttpReceiver::start().await;
    let origin = receiver.url().trim_end_matches('/').to_owned();
    let definition = json!({
        "description": "Pays a supplier.",
        "secrets": { "key": SECRET },
        "config": {
            "url": format!("{origin}/pay/{{{{ id }}}}?k={{{{ secrets.key }}}}"),
            "headers": { "Authorization": "Bearer {{ secrets.key }}", "Stripe-Version": "2024-06-20" },
            "body_template": ["{{ secrets.key }}", "{{ note }}"],
        },
        "approval": { "role": "APPROVER", "expires": "7d" },
    });
    rig.define_action("pay", &origin, definition).await;
    let arguments = json!({ "id": 7, "note": "{{ secrets.key }}", "why": "late" });
    let call = rig.call("pay", request("k", arguments)).await.success()["data"].take();
    let id = text(&call["id"]);

    let approval = approval_of(&rig, &call).await;
    let reference = json!({ "secret": "key" });
    let expected = json!({
        "description": "Pays a supplier.",
        "reason": "Every call of this action needs approval.",
        "request": {
            "format": 1, "protocol": "http", "operation": "POST", "destination": origin, "unsent": ["/why"],
            "content": {
                "url": [format!("{origin}/pay/7?k="), reference],
                "headers": {
                    "authorization": ["Bearer ", reference],
                    "content-type": ["application/json"],
                    "stripe-version": ["2024-06-20"],
                },
                "body": ["[\"", reference, "\",\"{{ secrets.key }}\"]"],
            },
        },
    });
    assert_eq!(approval["data"]["_call"]["details"], expected);
    assert_eq!(receiver.count(), 0);

    approve(&rig, &id).await;
    assert_eq!(rig.finished_call(&id).await["state"], "succeeded");
    let sent = &receiver.requests()[0];
    assert_eq!(sent.line, "POST /pay/7?k=s3cret%20%22%26%2Fvalue");
    assert_eq!(sent.headers["authorization"], format!("Bearer {SECRET}"));
    assert_eq!(sent.headers["stripe-version"], "2024-06-20");
    assert_eq!(sent.body, json!([SECRET, "{{ secrets.key }}"]));

    let bundle = rig.admin.post(&format!("/api/v1/stories/{id}/bundle"), json!({})).await.success();
    assert_eq!(bundle["format"], "bowline-proof-bundle/4");
    let summary = text(&rig.story(&id).await["steps"][0]["summary"]);
    let request = format!("Its request is POST {origin}/pay/7?k=(secret key) with");
    assert!(summary.contains(&request) && summary.contains("not sent: /why"), "{summary}");
    let action = rig.admin.get("/api/v1/actions/pay").await.success();
    assert_eq!(action["data"]["secrets"], json!({ "key": "********" }));
    for visible in [bundle, action, approval] {
        assert!(!visible.to_string().contains("s3cret"), "{visible}");
    }
    rig.stop().await;
}

async fn invalid_definitions_and_calls_are_rejected(database: Arc<TestDatabase>) {
    let rig = start_with_reviewer(&database).await;
    let url = "http://127.0.0.1:9/";
    let definition = |config: Value| json!({ "action_type": "rest", "secrets": { "key": SECRET }, "config": config, "callers": ["client:*"] });
    for (config, field) in [
        (
            json!({ "url": url, "headers": { "Authorization": "Bearer literal" } }),
            "config.headers.Authorization",
        ),
        (json!({ "url": url, "body_template": { "a": "{{ secrets.other }}" } }), "config.body_template.a"),
        (
            json!({ "url": url, "body_template": { "a": "{{ secrets.key | upper }}" } }),
            "config.body_template.a",
        ),
        (json!({ "url": "http://{{ secrets.key }}/" }), "config.url"),
        (json!({ "url": url, "method": "{{ secrets.key }}" }), "config.method"),
        (json!({ "url": url, "headers": { "Content-Type": "text/xml" } }), "config.headers.Content-Type"),
    ] {
        let response = rig.admin.put("/api/v1/actions/pay", definition(config)).await;
        response.assert_error(400, "INVALID_FIELD_VALUE");
        assert_eq!(response.body["error"]["details"]["field"], field, "{}", response.text);
    }
    let mut reviewed = definition(json!({ "url": format!("{url}{{{{ id }}}}") }));
    reviewed["approval"] = json!({ "role": "APPROVER", "quorum": 2 });
    rig.admin.put("/api/v1/actions/pay", reviewed.clone()).await.assert_error(400, "INVALID_FIELD_VALUE");
    reviewed["approval"] = json!({ "role": "APPROVER" });
    rig.admin.put("/api/v1/actions/pay", reviewed).await.success();
    for arguments in [json!({}), json!({ "id": ".." })] {
        rig.call("pay", request("k", arguments)).await.assert_error(400, "INVALID_FIELD_VALUE");
    }
    assert_eq!(rig.admin.get("/api/v1/calls").await.success()["data"], json!([]));
    rig.stop().await;
}

async fn secrets_in_urls_and_bodies_stay_hidden(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start_with(&database, |config| config.approvals.enabled = true).await;
    let receiver = RecordingHttpReceiver::start().await;
    require_review(&rig, &receiver).await;
    let url = receiver.url() + "{{ secrets.key }}?a={{ secrets.key }}";
    let config = json!({ "url": url, "body_template": { "pin": "{{ secrets.key }}" } });
    let secrets = json!({ "key": "hush" });
    rig.define_action(
        "pay",
        "",
        json!({ "secrets": secrets, "config": config, "approval": { "workflow": "Review" } }),
    )
    .await;

    let writer = rig.operator.create_key(rig.stream.tenant_id, json!({})).await;
    for path in ["/api/v1/actions", "/api/v1/actions/pay"] {
        let visible = writer.get(path).await.success();
        assert!(!visible.to_string().contains("hush"), "{visible}");
    }
    assert_eq!(rig.admin.get("/api/v1/actions/pay").await.success()["data"]["config"], config);
    let in_clear = sql("SELECT count(*) AS actions FROM named_actions WHERE details LIKE '%hush%'");
    let in_clear: u64 =
        single_row(in_clear.read(&rig.store.engine()).await.unwrap()).unwrap().get("actions").unwrap();
    assert_eq!(in_clear, 0);

    let id = rig.start_call("pay", request("k", json!({}))).await;
    approve(&rig, &id).await;
    assert_eq!(rig.finished_call(&id).await["state"], "succeeded");
    let sent = &receiver.requests()[0];
    assert_eq!((sent.line.as_str(), &sent.body), ("POST /hush?a=hush", &json!({ "pin": "hush" })));
    let bundle = rig.admin.post(&format!("/api/v1/stories/{id}/bundle"), json!({})).await.success();
    assert!(!bundle.to_string().contains("hush"), "{bundle}");

    // Repeated failures open a circuit breaker, which is named after its endpoint.
    receiver.queue_statuses(&[503; 20]);
    let failing = json!({ "url": config["url"], "max_attempts": 20, "retry_secs": [0] });
    rig.define_action("failing", "", json!({ "secrets": secrets, "config": failing, "idempotent": true }))
        .await;
    rig.start_call("failing", request("k", json!({}))).await;
    let breakers = async || writer.get("/api/v1/deliveries/circuit-breakers").await.success().to_string();
    until(async || breakers().await.contains("127.0.0.1")).await;
    let delivery = writer.get(&format!("/api/v1/deliveries/{id}")).await.success();
    for visible in [delivery.to_string(), breakers().await] {
        assert!(!visible.contains("hush"), "{visible}");
    }
    rig.stop().await;
}

async fn only_credential_rotation_keeps_waiting_calls(database: Arc<TestDatabase>) {
    let rig = InProcessTestNode::start_with(&database, |config| config.approvals.enabled = true).await;
    let receiver = RecordingHttpReceiver::start().await;
    require_review(&rig, &receiver).await;
    let url = receiver.url();
    // In each definition, `VALUE` marks the place that is edited.
    let declared = |config: Value| json!({ "secrets": { "key": "VALUE" }, "config": config });
    let cases = [
        (json!({ "config": { "url": format!("{url}?account=acct_VALUE") } }), false),
        (json!({ "config": { "url": format!("{url}accounts/0123456789abcdefghijVALUE") } }), false),
        (json!({ "config": { "url": url, "headers": { "Stripe-Account": "acct_VALUE" } } }), false),
        (declared(json!({ "url": format!("{url}?to={{{{ secrets.key }}}}") })), false),
        (declared(json!({ "url": url, "body_template": ["{{ secrets.key }}"] })), false),
        (declared(json!({ "url": url, "headers": { "Authorization": "Bearer {{ secrets.key }}" } })), true),
    ];
    for (index, (mut definition, is_kept)) in cases.into_iter().enumerate() {
        definition["approval"] = json!({ "workflow": "Review" });
        let with =
            |value: &str| serde_json::from_str(&definition.to_string().replace("VALUE", value)).unwrap();
        rig.define_action("pay", &url, with("11111111")).await;
        let id = rig.start_call("pay", request(&index.to_string(), json!({}))).await;
        rig.define_action("pay", &url, with("11111111")).await;
        assert_eq!(state_of(&rig, &id).await, "awaiting_approval", "{definition}");

        let sent_before = receiver.count();
        rig.define_action("pay", &url, with("22222222")).await;
        if is_kept {
            approve(&rig, &id).await;
            assert_eq!(rig.finished_call(&id).await["state"], "succeeded", "{definition}");
            assert_eq!(receiver.requests()[sent_before].headers["authorization"], "Bearer 22222222");
        } else {
            let call = rig.finished_call(&id).await;
            assert_eq!(call["error"]["code"], "DEFINITION_CHANGED", "{definition}");
            assert_eq!(receiver.count(), sent_before);
        }
    }
    rig.stop().await;
}
