//! What backups, restores and erasures do with default settings.
//!
//! The whole-product test covers reloads, failovers and several nodes.

use std::fs;
use std::sync::Arc;

use bowline_ves::Draft;
use serde_json::{Value, json};

use crate::author::TestEventAuthor;
use crate::backups::stop;
use crate::client::TestApiClient;
use crate::node::{ADMIN_KEY, FinishedCommand, Node, bowline_with_env};
use crate::receiver::TestWebhookReceiver;
use crate::site::{TestEnvironment, until};
use crate::triggers_api::ALLOW_LOOPBACK_SETTINGS;

on_both! {
    restore_defaults {
        default_backup_recovers_a_lost_machine_and_holds_its_effects,
        restore_keeps_replaced_secrets_and_destinations,
        backup_verify_finds_changed_rows,
    }
    ; Sqlite:
    restore_defaults {
        pruning_keeps_the_keys_and_other_installations,
    }
}

mod on_a_server {
    mod postgres {
        tests! { Postgres: restore_defaults { erasure_rewrites_the_tables_or_says_that_it_did_not, } }
    }
}

/// Runs a command with JSON output on the site's store.
async fn run(site: &TestEnvironment, line: &str) -> FinishedCommand {
    let url = site.database_url();
    let environment: Vec<_> = url.iter().map(|url| ("DATABASE_URL", url.as_str())).collect();
    let words: Vec<_> = line.split(' ').chain(["--output", "json"]).collect();
    bowline_with_env(&site.path(""), &environment, &words, "").await
}

async fn run_on(site: &TestEnvironment, node: &Node, line: &str) -> FinishedCommand {
    run(site, &format!("{line} --url {} --api-key {ADMIN_KEY}", node.address())).await
}

fn organization(node: &Node, author: &TestEventAuthor) -> TestApiClient {
    node.api().with_header("x-organization-id", &author.stream.tenant_id.to_string())
}

async fn send(api: &TestApiClient, method: &str, path: &str, body: Value) -> Value {
    let response = api.request(method, path, body.to_string()).await;
    assert!(response.status < 300, "{path}: {}", response.text);
    response.body()["data"].take()
}

fn webhook(url: &str, token: &str) -> Value {
    json!([{ "action_type": "rest", "config": { "url": url, "headers": { "Authorization": token } } }])
}

async fn create_trigger(api: &TestApiClient, url: &str) -> String {
    let trigger =
        json!({ "name": "hook", "registry": "line", "conditions": [], "actions": webhook(url, "old") });
    format!(
        "/api/v1/triggers/{}",
        send(api, "POST", "/api/v1/triggers", trigger).await["id"].as_str().unwrap()
    )
}

pub(crate) async fn default_backup_recovers_a_lost_machine_and_holds_its_effects(site: Arc<TestEnvironment>) {
    let spec = site.node_spec("data").config(ALLOW_LOOPBACK_SETTINGS);
    let node = spec.start().await;
    let receiver = TestWebhookReceiver::start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    create_trigger(&organization(&node, &author), &receiver.url("/")).await;
    let keys = node.api().get("/api/v1/sequencer/keys").await.json();
    let created = run(&site, "backup create --destination backup --data data").await.json(0);
    assert!(created["keep"][0].as_str().unwrap().contains("data/recovery.key"), "{created}");
    run(&site, "backup verify --destination backup --data data").await.assert_exit_code(0);
    stop(node).await;
    fs::copy(site.path("data/recovery.key"), site.path("copy.key")).unwrap();
    fs::remove_dir_all(site.path("data")).unwrap();
    site.start_unmigrated().await;

    for command in ["verify", "restore"] {
        let refused = run(&site, &format!("backup {command} --destination backup --data data")).await;
        assert!(refused.assert_exit_code(2).stderr.contains("recovery key age1"), "{refused:?}");
    }
    run(&site, "backup restore --destination backup --data data --identity copy.key")
        .await
        .assert_exit_code(0);
    assert_eq!(fs::read(site.path("data/recovery.key")).unwrap(), fs::read(site.path("copy.key")).unwrap());
    let node = spec.start().await;
    assert_eq!(node.api().get("/api/v1/sequencer/keys").await.json()["keys"], keys["keys"]);

    author.append_events(&node.api(), 1).await;
    let api = organization(&node, &author);
    until(async || api.get("/api/v1/deliveries").await.text.contains("RESTORE_NOT_ACCEPTED")).await;
    assert_eq!(receiver.count(), 0);
    run_on(&site, &node, "rewind accept --yes").await.assert_exit_code(0);
    assert_eq!(receiver.until_received(1).await[0].header("authorization"), "old");
}

pub(crate) async fn restore_keeps_replaced_secrets_and_destinations(site: Arc<TestEnvironment>) {
    let spec = site.node_spec("data").config(ALLOW_LOOPBACK_SETTINGS);
    let node = spec.start().await;
    let receiver = TestWebhookReceiver::start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    let api = organization(&node, &author);
    let source = |secret: &str| json!({ "format": "cloudevents", "secret": format!("the-{secret}-secret-of-the-shop") });
    let inbound = send(&api, "PUT", "/api/v1/inbound-sources/shop", source("old")).await;
    let trigger = create_trigger(&api, &receiver.url("/old")).await;
    let partner =
        json!({ "name": "partner", "event_types": ["*"], "config": { "url": receiver.url("/partner") } });
    let partner = send(&api, "POST", "/api/v1/endpoints", partner).await;
    let partner = format!("/api/v1/endpoints/{}", partner["id"].as_str().unwrap());
    run(&site, "backup create --destination backup --data data").await.assert_exit_code(0);

    send(&api, "PUT", "/api/v1/inbound-sources/shop", source("new")).await;
    send(&api, "PUT", &trigger, json!({ "actions": webhook(&receiver.url("/new"), "new") })).await;
    assert_eq!(api.request("DELETE", &partner, "").await.status, 204);
    let policy = json!({ "tenant_id": author.stream.tenant_id, "allowed_event_types": ["allowed"], "allowed_entity_types": ["*"] });
    send(&api, "PUT", &format!("/api/v1/agents/{}/policy", author.agent_id), policy).await;
    stop(node).await;
    run(&site, "backup restore --replace --destination backup --data data").await.assert_exit_code(0);

    let refused = spec.clone().env("BOWLINE_SECRETS_KEY", &"ab".repeat(32)).expect_startup_failure().await;
    assert!(refused.stderr.contains("keys that this node does not have: BOWLINE_SECRETS_KEY"), "{refused:?}");
    let node = spec.start().await;
    assert_eq!(organization(&node, &author).get(&partner).await.status, 404);
    assert_eq!(author.ingest(&node.api(), &[author.event("{}")]).await.events_accepted, 0);
    let event = json!({ "specversion": "1.0", "id": "1", "source": "/shop", "type": "paid" });
    for (secret, is_accepted) in [("old", false), ("new", true)] {
        let sender =
            node.api().with_only_header("authorization", &format!("Bearer the-{secret}-secret-of-the-shop"));
        let sender = sender.with_header("content-type", "application/cloudevents+json");
        let response = sender.post(inbound["path"].as_str().unwrap(), event.to_string()).await;
        assert_eq!(response.status < 300, is_accepted, "{secret}: {}", response.text);
    }
    let sent = receiver.until_received(1).await.remove(0);
    assert_eq!((sent.path.as_str(), sent.header("authorization")), ("/new", "new"));
}

pub(crate) async fn backup_verify_finds_changed_rows(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(ALLOW_LOOPBACK_SETTINGS).start().await;
    let receiver = TestWebhookReceiver::start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    let api = organization(&node, &author);
    let action = json!({ "action_type": "rest", "secrets": {}, "config": { "url": receiver.url("/") }, "callers": ["client:*"] });
    send(&api, "PUT", "/api/v1/actions/pay", action).await;
    send(&api, "POST", "/api/v1/actions/pay/calls", json!({ "arguments": {}, "idempotency_key": "1" })).await;
    author
        .ingest(&node.api(), &[author.sign(Draft { event_type: "changed".to_owned(), ..author.draft("{}") })])
        .await;
    stop(node).await;

    let damage = "UPDATE action_calls SET details = '{'; UPDATE ves_events SET payload = '[]' WHERE event_type = 'changed'";
    site.execute_on_store("data", damage).await;
    run(&site, "backup create --destination backup --data data").await.assert_exit_code(0);
    let report = run(&site, "backup verify --destination backup --data data").await.json(1)["store"].take();
    assert!(report.to_string().contains("action_calls.details"), "{report}");
    assert!(
        report["findings"].as_array().unwrap().iter().any(|finding| finding["sequence_number"] == 1),
        "{report}"
    );
}

pub(crate) async fn pruning_keeps_the_keys_and_other_installations(site: Arc<TestEnvironment>) {
    for name in ["lost", "data"] {
        stop(site.node_spec(name).start().await).await;
    }
    let create = async |data: &str| {
        run(&site, &format!("backup create --destination backup --data {data}")).await.json(0)["id"].take()
    };
    create("lost").await;
    let oldest = create("data").await;
    create("data").await;
    fs::create_dir(site.path("bare")).unwrap();
    fs::copy(site.path("data/bowline.db"), site.path("bare/bowline.db")).unwrap();
    let older_without_keys = create("bare").await;
    create("bare").await;
    let pruned = run(&site, "backup prune --keep 1 --destination backup").await.json(0);
    assert_eq!(pruned["removed"], json!([oldest, older_without_keys]));
}

pub(crate) async fn erasure_rewrites_the_tables_or_says_that_it_did_not(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config("erasure: {compact_mib_max: 0}").start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    let draft = author.draft(r#"{"name":"a-name-to-erase"}"#);
    let stream = format!("--tenant {} --store {}", author.stream.tenant_id, author.stream.store_id);
    let erase = format!("events erase {} --reason test --yes {stream}", draft.event_id);
    author.ingest(&node.api(), &[author.sign(draft)]).await;
    let assert_in_file = |condition: &str| {
        format!(
            "DO $$ BEGIN ASSERT position('a-name-to-erase' IN pg_read_binary_file(pg_relation_filepath('ves_events'))) {condition}; END $$"
        )
    };

    let erased = run_on(&site, &node, &erase).await;
    assert!(erased.assert_exit_code(0).stderr.contains("remains in old row versions"), "{erased:?}");
    // Other tests' transactions on the shared server can delay the rewrite.
    until(async || run_on(&site, &node, "compact").await.code == Some(0)).await;
    site.execute("CHECKPOINT").await;
    site.execute(&assert_in_file("= 0")).await;
}
