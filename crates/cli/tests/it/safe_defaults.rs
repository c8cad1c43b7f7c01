//! Effects, files and proofs under default settings: each case gave a wrong result unless an option prevented it.
//!
//! Backups, restores and erasures are in `restore_defaults`.

use std::sync::Arc;

use bowline_ves::Draft;
use serde_json::{Value, json};

use crate::agents_node::AgentTestOrganization;
use crate::author::TestEventAuthor;
use crate::client::TestApiClient;
use crate::node::{ADMIN_KEY, FinishedCommand, Node, bowline, bowline_with_env};
use crate::receiver::TestWebhookReceiver;
use crate::site::{TestEnvironment, closed_url, until};

on_both! {
    safe_defaults {
        webhooks_are_sent_for_exactly_the_right_events,
        cancellation_and_revocation_stop_waiting_webhooks,
        apply_replaces_secrets_and_disables_what_it_no_longer_names,
        a_changed_trigger_does_not_fire_for_earlier_events,
    }
    ; Sqlite:
    safe_defaults {
        unsafe_definitions_are_rejected_with_their_fix,
        a_strangers_file_is_not_verified,
        client_messages_survive_a_kill_and_are_handled_once,
        roles_tiers_and_votes_mean_what_was_typed,
    }
}

struct Organization {
    site: Arc<TestEnvironment>,
    node: Node,
    author: TestEventAuthor,
    receiver: TestWebhookReceiver,
}

impl Organization {
    async fn start(site: &Arc<TestEnvironment>, more: Value) -> Self {
        let mut settings = json!({ "triggers": { "delivery": { "allow": ["127.0.0.1"], "poll_ms": 100, "retry_secs": [1] } } });
        settings.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let node = site.node_spec("data").config(&settings.to_string()).start().await;
        let author = TestEventAuthor::registered(&node.api()).await;
        Self { site: Arc::clone(site), node, author, receiver: TestWebhookReceiver::start().await }
    }

    fn api(&self) -> TestApiClient {
        self.node.api().with_header("x-organization-id", &self.author.stream.tenant_id.to_string())
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        let response = self.api().post(path, body.to_string()).await;
        assert!(response.status < 300, "{path}: {}", response.text);
        response.body()
    }

    async fn run(&self, line: &str, secret: &str) -> FinishedCommand {
        let organization = self.author.stream.tenant_id.to_string();
        let environment = [
            ("BOWLINE_URL", self.node.address()),
            ("BOWLINE_API_KEY", ADMIN_KEY),
            ("BOWLINE_ORGANIZATION", &organization),
            ("TOKEN", secret),
        ];
        bowline_with_env(&self.site.path(""), &environment, &Vec::from_iter(line.split(' ')), "").await
    }

    fn trigger(&self, event_type: &str, mut config: Value) -> Value {
        config["url"] = self.receiver.url(&format!("/{event_type}")).into();
        json!({
            "name": event_type, "registry": "line", "actions": [{ "action_type": "rest", "config": config }],
            "conditions": [{ "condition_type": "event_type_equals", "value": event_type }],
        })
    }

    async fn append(&self, event_type: &str, payload: Value) -> Draft {
        let draft = Draft { event_type: event_type.to_owned(), ..self.author.draft(&payload.to_string()) };
        assert_eq!(
            self.author.ingest(&self.node.api(), &[self.author.sign(draft.clone())]).await.events_accepted,
            1
        );
        draft
    }

    async fn until_deliveries(&self, state: &str, count: usize) -> Value {
        let listed =
            async || self.api().get(&format!("/api/v1/deliveries?state={state}")).await.json()["data"].take();
        until(async || listed().await.as_array().unwrap().len() == count).await;
        listed().await
    }

    fn paths(&self) -> Vec<String> {
        self.receiver.received().into_iter().map(|request| request.path).collect()
    }
}

pub(crate) async fn webhooks_are_sent_for_exactly_the_right_events(site: Arc<TestEnvironment>) {
    let org = Organization::start(&site, json!({})).await;
    let source = json!({ "format": "cloudevents", "secret": "the-secret-of-the-shop" });
    org.api().request("PUT", "/api/v1/inbound-sources/shop", source.to_string()).await.json();
    let config = json!({ "secrets": { "token": "t0ps3cret" }, "body_template": { "text": "pay {{ amount }} now", "key": "{{ secrets.token }}" } });
    for event_type in ["approval.approved", "shop.paid", "order"] {
        org.post("/api/v1/triggers", org.trigger(event_type, config.clone())).await;
    }
    assert!(!org.api().get("/api/v1/triggers").await.text.contains("t0ps3cret"));

    for event_type in ["approval.approved", "shop.paid"] {
        org.append(event_type, json!({ "amount": 1 })).await;
    }
    org.append("order", json!({})).await;
    let first = org.append("order", json!({ "amount": 2 })).await;
    let other_store = org.author.in_other_store();
    let twin = Draft {
        event_id: first.event_id,
        event_type: first.event_type,
        ..other_store.draft(r#"{"amount":3}"#)
    };
    assert_eq!(other_store.ingest(&org.node.api(), &[other_store.sign(twin)]).await.events_accepted, 1);

    org.until_deliveries("succeeded", 2).await;
    assert!(org.until_deliveries("dead", 1).await.to_string().contains("amount"));
    let mut bodies: Vec<_> =
        org.receiver.received().iter().map(|request| request.json().to_string()).collect();
    bodies.sort();
    assert_eq!(
        bodies,
        [2, 3].map(|amount| json!({ "text": format!("pay {amount} now"), "key": "t0ps3cret" }).to_string())
    );
    assert_eq!(org.paths(), ["/order"; 2]);
}

pub(crate) async fn a_changed_trigger_does_not_fire_for_earlier_events(site: Arc<TestEnvironment>) {
    let org = Organization::start(&site, json!({})).await;
    let apply = async |member: &str, value: Value| {
        let mut trigger = org.trigger("order", json!({}));
        trigger[member] = value;
        site.write("file.json", json!({ "triggers": [trigger] }).to_string());
        org.run("apply -f file.json", "").await.assert_exit_code(0);
    };
    apply("registry", Value::Null).await;
    org.append("order", json!({ "while": "in another registry" })).await;
    apply("enabled", true.into()).await;
    org.append("order", json!({ "while": "enabled" })).await;
    org.until_deliveries("succeeded", 1).await;

    apply("enabled", false.into()).await;
    let processed = async || {
        let metrics = org.api().get("/metrics").await.text;
        metrics.lines().filter(|line| line.starts_with("events_processed_total")).collect::<String>()
    };
    let before = processed().await;
    org.append("order", json!({ "while": "disabled" })).await;
    until(async || processed().await != before).await;
    apply("enabled", true.into()).await;
    org.append("order", json!({ "while": "enabled" })).await;
    org.receiver.until_received(2).await;
    assert!(
        org.receiver.received().iter().all(|request| request.json().to_string().contains(r#""enabled""#))
    );
}

pub(crate) async fn cancellation_and_revocation_stop_waiting_webhooks(site: Arc<TestEnvironment>) {
    let org = Organization::start(&site, json!({})).await;
    let grant = json!({ "tenantId": org.author.stream.tenant_id });
    let key = org.post(&format!("/api/v1/agents/{}/api-keys", org.author.agent_id), grant).await;
    let writer = org.node.api().with_key(key["apiKey"].as_str().unwrap());
    let created = writer.post("/api/v1/triggers", org.trigger("order", json!({})).to_string()).await.body();
    let trigger = format!("/api/v1/triggers/{}", created["data"]["id"].as_str().unwrap());

    org.receiver.set_status(503);
    let order = org.append("order", json!({})).await;
    org.receiver.until_received(1).await;
    org.post(&format!("/api/v1/stories/{}/cancel", order.event_id), json!({})).await;
    org.until_deliveries("cancelled", 1).await;

    org.receiver.set_status(200);
    let revoke = format!(
        "/api/v1/api-keys/{}?tenant_id={}",
        key["keyHashPrefix"].as_str().unwrap(),
        org.author.stream.tenant_id
    );
    assert!(org.api().request("DELETE", &revoke, "").await.status < 300);
    until(async || org.api().get(&trigger).await.json()["data"]["needs_adoption"] == true).await;
    org.append("order", json!({})).await;
    org.until_deliveries("parked", 1).await;
    assert!(org.receiver.received().iter().all(|request| request.response_status == 503));
    org.run(&format!("triggers adopt {}", created["data"]["id"].as_str().unwrap()), "")
        .await
        .assert_exit_code(0);
    org.until_deliveries("succeeded", 1).await;
}

pub(crate) async fn apply_replaces_secrets_and_disables_what_it_no_longer_names(site: Arc<TestEnvironment>) {
    let org = Organization::start(&site, json!({})).await;
    org.post("/api/v1/triggers", org.trigger("from the API", json!({}))).await;
    let apply = async |file: &str, content: Value, secret: &str| {
        site.write(file, content.to_string());
        let report = org.run(&format!("apply -f {file} --output json"), secret).await.json(0);
        let changes = report["resources"].as_array().unwrap().iter();
        Vec::from_iter(
            changes
                .map(|one| format!("{} {}", one["name"].as_str().unwrap(), one["change"].as_str().unwrap())),
        )
    };
    let trigger = org.trigger("order", json!({ "headers": { "Authorization": "${TOKEN}" } }));
    let action = json!({ "name": "pay", "action_type": "rest", "secrets": {}, "config": { "url": closed_url() }, "callers": ["client:*"] });
    let source = json!({ "name": "shop", "format": "cloudevents", "secret": "the-shop-has-${TOKEN}" });
    let file = json!({ "inbound_sources": [source], "actions": [action], "triggers": [trigger] });
    apply("other.json", json!({ "triggers": [org.trigger("from another file", json!({}))] }), "").await;
    apply("main.json", file.clone(), "leaked").await;
    assert!(apply("main.json", file.clone(), "leaked").await.iter().all(|line| line.ends_with("unchanged")));
    let changes = apply("main.json", file.clone(), "fresh").await;
    assert!(
        ["shop updated", "order updated"].iter().all(|line| changes.contains(&(*line).to_owned())),
        "{changes:?}"
    );

    let mut renamed = json!({ "inbound_sources": file["inbound_sources"], "triggers": [trigger] });
    renamed["triggers"][0]["name"] = "renamed".into();
    apply("main.json", renamed, "fresh").await;
    let triggers = org.api().get("/api/v1/triggers").await.json()["data"].take();
    let disabled =
        triggers.as_array().unwrap().iter().filter(|one| one["enabled"] == false).map(|one| &one["name"]);
    assert_eq!(Vec::from_iter(disabled), ["order"]);
    let call = json!({ "arguments": {}, "idempotency_key": "1" }).to_string();
    assert_eq!(org.api().post("/api/v1/actions/pay/calls", call).await.status, 403);
    org.append("order", json!({})).await;
    org.until_deliveries("succeeded", 1).await;
    assert_eq!(
        Vec::from_iter(org.receiver.received().iter().map(|request| request.header("authorization"))),
        ["fresh"]
    );

    apply("main.json", file, "fresh").await;
    assert_eq!(org.api().get("/api/v1/actions/pay").await.json()["data"]["callers"], json!(["client:*"]));
}

pub(crate) async fn unsafe_definitions_are_rejected_with_their_fix(site: Arc<TestEnvironment>) {
    let org = Organization::start(&site, json!({})).await;
    let action =
        json!({ "name": "pay", "action_type": "rest", "config": { "url": closed_url() }, "callers": [] });
    let mut unpaid = org.trigger("order", json!({}));
    let follow_up = json!({ "time_window": "1h", "conditions": [{ "condition_type": "event_type_equals", "value": "paid" }] });
    unpaid["conditions"]
        .as_array_mut()
        .unwrap()
        .push(json!({ "condition_type": "not_followed_by", "config": follow_up }));
    let leaking = org.trigger("order", json!({ "body_template": { "token": "${TOKEN}" } }));
    for (file, fix) in [
        (json!({ "actions": [action] }), "secrets: {}"),
        (json!({ "triggers": [unpaid] }), "name the field that both events share"),
        (json!({ "triggers": [leaking] }), "secrets"),
    ] {
        site.write("file.json", file.to_string());
        let refused = org.run("apply -f file.json", "t0ps3cret").await;
        assert!(refused.assert_exit_code(2).stderr.contains(fix), "{refused:?}");
    }

    let address = format!("0x{}", "1".repeat(40));
    let registries = json!({ "identity": address, "reputation": address.replace('1', "2"), "validation": address.replace('1', "3") });
    let chain = json!({ "indexer": { "chains": [{ "chain_id": 987_654, "rpc_urls": closed_url(), "registries": registries }] } });
    let refused = site.node_spec("other").config(&chain.to_string()).expect_startup_failure().await;
    assert!(refused.stderr.contains("set its `confirmations`"), "{refused:?}");
}

pub(crate) async fn a_strangers_file_is_not_verified(site: Arc<TestEnvironment>) {
    let org = Organization::start(&site, json!({})).await;
    let event = org.append("order", json!({})).await;
    org.run(&format!("prove {} --out story.json", event.event_id), "").await.assert_exit_code(0);
    org.run(
        &format!(
            "export --out events.ndjson --tenant {} --store {}",
            event.stream.tenant_id, event.stream.store_id
        ),
        "",
    )
    .await
    .assert_exit_code(0);
    crate::backups::stop(site.node_spec("stranger").start().await).await;

    let verify = async |line: String| bowline(&site.path(""), &Vec::from_iter(line.split(' '))).await;
    for file in ["bundle story.json", "export events.ndjson", "files story.json events.ndjson"] {
        let own = verify(format!("verify {file} --data data")).await;
        assert!(own.assert_exit_code(0).stdout.contains("the key of your own node"), "{own:?}");
        for data in ["stranger", "nowhere"] {
            let foreign = verify(format!("verify {file} --data {data}")).await;
            assert!(foreign.assert_exit_code(1).stdout.starts_with("NOT PINNED"), "{foreign:?}");
            assert!(foreign.stdout.lines().last().unwrap().contains("consistent"), "{foreign:?}");
        }
        assert_eq!(
            verify(format!("verify {file} --data stranger --unpinned --output json")).await.json(0)["verdict"],
            "unpinned"
        );
    }
    let down = closed_url();
    let refused = verify(format!("approvals inbox --url {down} --api-key a-reviewers-token")).await;
    assert!(refused.stderr.contains(&format!("{down}/approvals")), "{refused:?}");
    let mistyped = format!("{}:1:{}", bowline_types::AgentId::random(), org.author.key.public());
    let refused = verify(format!("verify bundle story.json --strict --agent-key {mistyped}")).await;
    assert!(refused.assert_exit_code(1).stderr.contains("has no event in the file"), "{refused:?}");
}

pub(crate) async fn client_messages_survive_a_kill_and_are_handled_once(site: Arc<TestEnvironment>) {
    let mut node = site.node_spec("data").config(&crate::agents_node::settings(&json!({}))).start().await;
    let team = AgentTestOrganization::create(&node);
    team.deploy("counter", "counter", json!({})).await;
    team.post_change("agents/counter/suspend", json!({})).await;
    for _ in 0..20 {
        let message =
            json!({ "to": "counter", "performative": "inform", "message_id": uuid::Uuid::new_v4() });
        for _ in 0..2 {
            assert!(team.send(&message).await.status < 300);
        }
    }
    node.kill();
    let node = node.restart().await;
    let team = team.reconnect(&node);
    team.post_change("agents/counter/resume", json!({})).await;
    team.until_idle("counter").await;
    assert_eq!(team.counter_values("counter").await[1], 20);
}

pub(crate) async fn roles_tiers_and_votes_mean_what_was_typed(site: Arc<TestEnvironment>) {
    const API: &str = "/approvals/api/v1";
    let org = Organization::start(&site, json!({ "approvals": { "enabled": true } })).await;
    let mut people = Vec::new();
    for login in ["leaver", "second", "third"] {
        let person = json!({ "login": login, "name": login, "password": "test-only-password", "roles": ["Office admin, finance"] });
        let person = org.post(&format!("{API}/users"), person).await["data"].take();
        assert_eq!(person["roles"], json!(["FINANCE", "OFFICE_ADMIN"]));
        let session = org
            .post(&format!("{API}/auth/login"), json!({ "login": login, "password": "test-only-password" }))
            .await;
        people.push((
            person["id"].clone(),
            org.node.api().with_key(session["data"]["token"].as_str().unwrap()),
        ));
    }
    let states = json!([
        { "id": 0, "name": "First", "isInitial": true }, { "id": 1, "name": "Second" },
        { "id": 10, "name": "Approved", "isTerminal": true, "outcome": "approved" },
    ]);
    let step = |from: u8, to: u8, quorum: u8| json!({ "fromState": from, "toState": to, "name": "Approve", "requiredRoles": ["office admin"], "quorum": quorum });
    let workflow =
        json!({ "name": "Tiers", "states": states, "transitions": [step(0, 1, 2), step(1, 10, 1)] });
    let workflow = org.post(&format!("{API}/workflows"), workflow).await["data"].take();
    let request = org
        .post(&format!("{API}/workflow-instances"), json!({ "workflowId": workflow["id"], "title": "Desk" }))
        .await;
    let path = format!("{API}/workflow-instances/{}", request["data"]["id"].as_str().unwrap());
    let vote = async |index: usize, to: u8| {
        people[index].1.post(&format!("{path}/transition"), json!({ "toState": to }).to_string()).await
    };

    vote(0, 1).await.json();
    let leaver = format!("{API}/users/{}", people[0].0.as_str().unwrap());
    org.api().request("PATCH", &leaver, json!({ "isActive": false }).to_string()).await.json();
    assert_eq!(
        vote(1, 1).await.json()["data"]["votes"].as_array().unwrap().len(),
        1,
        "the leaver's vote made the quorum"
    );
    vote(2, 1).await.json();
    assert!(vote(2, 10).await.status >= 400, "one person approved two tiers");
    org.run(&format!("approvals proof {} --out proof.json", request["data"]["id"].as_str().unwrap()), "")
        .await
        .assert_exit_code(0);
    assert!(
        org.run("verify approval proof.json", "")
            .await
            .assert_exit_code(0)
            .stdout
            .contains("voided the vote of leaver")
    );

    site.write("people.csv", "login,roles,active\nleaver,Finance,yes\n");
    let preview = org.run("people import people.csv --dry-run", "").await;
    let lines = ["leaver: would be reactivated", "leaver: roles would be removed: OFFICE_ADMIN"];
    assert!(lines.iter().all(|line| preview.stdout.contains(line)), "{preview:?}");
}
