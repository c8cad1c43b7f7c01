//! Tests of documented behaviour that users' programs depend on.
//!
//! `released_data` covers the contents of the recordings in `fixtures/`.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use bowline_types::StoreId;
use serde_json::{Value, json};

use crate::author::TestEventAuthor;
use crate::client::TestApiClient;
use crate::commands::CliUser;
use crate::node::{ADMIN_KEY, BINARY, bowline};
use crate::receiver::TestWebhookReceiver;
use crate::released_node::items;
use crate::released_node::{FIXTURES, read_json, read_text};
use crate::site::{TestEnvironment, until};

const LOCAL_RECEIVERS: &str = "triggers:\n  delivery:\n    allow: [127.0.0.1]\n";

/// Creates an admin API key. Returns a client that uses it, and the key's URL path.
async fn create_key(api: &TestApiClient, author: &TestEventAuthor) -> (TestApiClient, String) {
    let tenant = author.stream.tenant_id;
    let request = json!({"tenantId": tenant, "admin": true}).to_string();
    let key = api.post(&format!("/api/v1/agents/{}/api-keys", author.agent_id), request).await.json();
    let path = format!("/api/v1/api-keys/{}?tenant_id={tenant}", key["keyHashPrefix"].as_str().unwrap());
    (api.with_key(key["apiKey"].as_str().unwrap()), path)
}

async fn create_trigger(
    api: &TestApiClient,
    author: &TestEventAuthor,
    receiver: &TestWebhookReceiver,
) -> String {
    let trigger = json!({
        "name": "orders", "registry": "line",
        "conditions": [{"condition_type": "field_match", "field": "entity_id", "operator": "in", "value": ["o-1"]}],
        "actions": [{"action_type": "rest", "config": {"url": receiver.url("/")}}],
    });
    let api = api.with_header("x-organization-id", &author.stream.tenant_id.to_string());
    let created = api.post("/api/v1/triggers", trigger.to_string()).await;
    assert_eq!(created.status, 201, "{}", created.text);
    created.body()["data"]["id"].as_str().unwrap().to_owned()
}

async fn create_schema(api: &TestApiClient, author: &TestEventAuthor, schema: Value) -> String {
    let request = json!({
        "tenantId": author.stream.tenant_id, "eventType": "order.created", "schemaJson": schema, "compatibility": "none",
    });
    api.post("/api/v1/schemas", request.to_string()).await.json()["id"].as_str().unwrap().to_owned()
}

/// Appends an event that a new schema rejects, and returns the IDs of the schema and the dead letter.
async fn create_dead_letter(api: &TestApiClient, author: &TestEventAuthor) -> (String, String) {
    let schema = create_schema(api, author, json!(false)).await;
    author.ingest(api, &author.events(1)).await;
    let id =
        async || api.get("/api/v1/dead-letters").await.json()["data"][0]["id"].as_str().map(str::to_owned);
    until(async || id().await.is_some()).await;
    (schema, id().await.unwrap())
}

pub(crate) async fn an_api_key_is_rotated_repeatedly(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let api = node.api();
    let author = TestEventAuthor::new();
    let status = async |key: &TestApiClient| key.get("/api/v1/ves/streams").await.status;
    let (mut key, first_path) = create_key(&api, &author).await;
    let (service, _) = create_key(&key, &author).await;
    let mut path = first_path.clone();
    for _ in 0..20 {
        let (next, next_path) = create_key(&key, &author).await;
        next.request("DELETE", &path, "").await.json();
        assert_eq!([status(&key).await, status(&next).await, status(&service).await], [401, 200, 200]);
        key = next;
        path = next_path;
    }
    assert_eq!(api.request("DELETE", &first_path, "").await.json()["made_revoked"], 2);
    assert_eq!([status(&key).await, status(&service).await], [401, 401]);

    let (leaked, path) = create_key(&api, &author).await;
    let (own, _) = create_key(&leaked, &author).await;
    let command = path
        .replace("/api/v1/api-keys/", "api-keys revoke --revoke-created ")
        .replace("?tenant_id=", " --tenant ");
    assert_eq!(CliUser::with_key(&site, &node, own.key()).run_json(&command).await["made_revoked"], 1);
}

pub(crate) async fn reads_honour_redundant_tenant_and_store_parameters(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(LOCAL_RECEIVERS).start().await;
    let api = node.api();
    let receiver = TestWebhookReceiver::start().await;
    let author = TestEventAuthor::registered(&api).await;
    let stranger = TestEventAuthor::registered(&api).await;
    let trigger = create_trigger(&api, &author, &receiver).await;
    create_trigger(&api, &stranger, &receiver).await;
    let mut batch = Value::Null;
    for writer in [&stranger, &author.in_other_store(), &author] {
        writer.append_events(&api, 1).await;
        batch = writer.commit(&api, None, None).await.json()["batch_id"].take();
    }
    receiver.until_received(3).await;
    let (schema, letter) = create_dead_letter(&api, &author).await;
    let tenant = format!("tenant_id={}", author.stream.tenant_id);
    let stream = format!("{tenant}&storeId={}&_=1", author.stream.store_id);
    for (path, member, counts) in [
        ("/api/v1/ves/streams", "data", [3, 2, 1]),
        ("/api/v1/deliveries", "data", [3, 2, 1]),
        ("/v1/commitments/pending", "commitments", [3, 2, 1]),
        ("/api/v1/triggers", "data", [2, 1, 1]),
    ] {
        for (query, count) in ["_=1", &tenant, &stream].into_iter().zip(counts) {
            assert_eq!(
                items(&api.get(&format!("{path}?{query}")).await.json()[member]).count(),
                count,
                "{path}?{query}"
            );
        }
    }
    let other_tenant = format!("tenant_id={}", stranger.stream.tenant_id);
    let other_store = format!("store_id={}", StoreId::random());
    for (path, elsewhere) in [
        (format!("ves/commitments/{}", batch.as_str().unwrap()), &other_store),
        (format!("dead-letters/{letter}"), &other_store),
        (format!("schemas/{schema}"), &other_tenant),
        (format!("triggers/{trigger}"), &other_tenant),
    ] {
        api.get(&format!("/api/v1/{path}?{stream}")).await.json();
        assert_eq!(api.get(&format!("/api/v1/{path}?{elsewhere}")).await.status, 404, "{path}");
    }
    for path in ["ves/head", "agents/keys", "api-keys", "schemas", "sequencer/keys", "events", "queue/stats"]
    {
        api.get(&format!("/api/v1/{path}?{stream}")).await.json();
    }
    let (own, _) = create_key(&api, &author).await;
    for path in ["/api/v1/ves/streams", "/api/v1/triggers"] {
        assert_eq!(own.get(&format!("{path}?{other_tenant}")).await.status, 403);
        for invalid in ["tenant_id=x", "tenant=1", &format!("{tenant}&{other_tenant}")] {
            own.get(&format!("{path}?{invalid}")).await.assert_error(400, "INVALID_FIELD_VALUE");
        }
    }
    let with_header = api.with_header("x-organization-id", &stranger.stream.tenant_id.to_string());
    with_header.get(&format!("/api/v1/triggers?{tenant}")).await.assert_error(400, "INVALID_FIELD_VALUE");
    api.request("DELETE", &format!("/api/v1/deliveries?{tenant}"), "")
        .await
        .assert_error(400, "INVALID_FIELD_VALUE");
}

pub(crate) async fn a_trigger_beyond_current_limits_fires_and_a_damaged_one_is_reported(
    site: Arc<TestEnvironment>,
) {
    let mut node = site.node_spec("data").config(LOCAL_RECEIVERS).start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    let receiver = TestWebhookReceiver::start().await;
    let path = format!("/api/v1/triggers/{}", create_trigger(&node.api(), &author, &receiver).await);
    let over_quota = site.node_spec("data").config(&format!("{LOCAL_RECEIVERS}  tenant_bytes_max: 100000\n"));
    let mut restart_with = async |value: &str| {
        node.terminate();
        node.wait_for_exit().await;
        site.execute_on_store("data", &format!("UPDATE trigger_conditions SET value = '{value}'")).await;
        node = over_quota.start().await;
        let api = node.api();
        api.request("PUT", &path, r#"{"name":"Renamed"}"#).await.json();
        author.append_events(&api, 1).await;
        api
    };
    let values: Value = (0..600).map(|index| format!("x{index:01000}")).chain(["o-1".to_owned()]).collect();
    restart_with(&values.to_string()).await;
    receiver.until_received(1).await;

    let api = restart_with("[\"o-").await;
    node.until_logged("Trigger is damaged").await;
    api.request("PUT", &path, r#"{"enabled":false}"#).await.json();
    let enabled = api.request("PUT", &path, r#"{"enabled":true}"#).await;
    assert!(enabled.status == 400 && enabled.text.contains("is damaged"), "{}", enabled.text);
}

pub(crate) async fn a_long_stream_list_is_complete(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    let count = bowline_http::CHUNK_ITEMS_MAX + 1;
    for _ in 0..count {
        author.in_other_store().append_events(&api, 1).await;
    }
    let list = api.get("/api/v1/ves/streams").await.json();
    assert_eq!((items(&list["data"]).count(), &list["count"]), (count, &json!(count)));
}

pub(crate) async fn inclusion_proof_without_event_is_valid(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let mut proof = read_json(&Path::new(FIXTURES).join("125fd1f8/sqlite/proofs/inclusion.json"));
    let original = ["leaf_hash", "merkle_root", "proof_path", "leaf_index"];
    proof.as_object_mut().unwrap().retain(|name, _| original.contains(&name.as_str()));
    site.write("proof.json", proof.to_string());
    let online = node.api().post("/api/v1/ves/proofs/verify", proof.to_string()).await.json();
    for verdict in [online, CliUser::new(&site, &node).run_json("verify proof proof.json --unpinned").await] {
        assert_eq!((&verdict["valid"], &verdict["event_checked"]), (&json!(true), &json!(false)));
    }
}

pub(crate) async fn scripts_delete_without_a_prompt(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(LOCAL_RECEIVERS).start().await;
    let api = node.api();
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let author = TestEventAuthor::registered(&api).await;
    let trigger = create_trigger(&api, &author, &TestWebhookReceiver::start().await).await;
    let (schema, letter) = create_dead_letter(&api, &author).await;
    for (kind, id) in [("triggers", trigger), ("schemas", schema), ("dead-letters", letter)] {
        person.run(&format!("{kind} delete {id}")).await.assert_exit_code(0);
        assert_eq!(api.get(&format!("/api/v1/{kind}/{id}")).await.status, 404);
    }
}

pub(crate) async fn bench_subcommand_forwards_its_arguments_to_the_bowline_bench_binary(
    site: Arc<TestEnvironment>,
) {
    // Run a copy, because the real `bowline-bench` may be in the same directory as the binary.
    std::fs::copy(BINARY, site.path("bowline")).unwrap();
    let on_path = site.shared_folder("bin");
    let run = || {
        let mut command = Command::new(site.path("bowline"));
        command.args("--data bench -q bench --output json verify --seconds 1 --help".split(' '));
        command.env_clear().env("PATH", &on_path).output().unwrap()
    };
    assert!(String::from_utf8(run().stderr).unwrap().contains("--package bowline-bench"));
    for (file, code) in [("bin/bowline-bench", 7), ("bowline-bench", 8)] {
        let script = site.write(file, format!("#!/bin/sh\necho \"$@\"; exit {code}\n"));
        std::fs::set_permissions(script, std::fs::Permissions::from_mode(0o755)).unwrap();
        let output = run();
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert_eq!(output.stdout, b"--data bench -q --output json verify --seconds 1 --help\n");
    }
}

pub(crate) async fn verifiers_request_upgrade_for_newer_formats(site: Arc<TestEnvironment>) {
    let folder = Path::new(FIXTURES).join("612256ba/sqlite");
    let context = read_json(&folder.join("context.json"));
    let receipt = format!("receipt --sequencer-key {}", context["sequencer_key"].as_str().unwrap());
    let version = r#""version":"#;
    let newer_version = r#""added":0,"version":9"#;
    let ves = r#""ves_version":1"#;
    let newer_ves = r#""ves_version":3"#;
    for (command, file, marker, newer) in [
        ("export", "export.ndjson", r#""bowline_export":1"#, r#""bowline_export":6"#),
        ("export", "export.ndjson", version, newer_version),
        ("export", "export.ndjson", ves, newer_ves),
        ("export", "export.ndjson", r#"1,"tree_depth""#, r#"2,"tree_depth""#),
        (&receipt, "proofs/receipt.json", version, newer_version),
        (&receipt, "proofs/event.json", ves, newer_ves),
        ("proof proofs/inclusion.json --event", "proofs/event.json", ves, newer_ves),
        ("approval", "proofs/approval.json", "approval-proof/1", "approval-proof/4"),
        ("approval", "proofs/approval.json", r#""attestation":{"version":"#, r#""attestation":{"version":9"#),
        ("state-proof", "proofs/state.json", version, newer_version),
        ("state-proof", "proofs/state.json", r#""header":"01"#, r#""header":"0200"#),
    ] {
        let changed = site.write("newer", read_text(&folder.join(file)).replace(marker, newer));
        let words: Vec<_> =
            ["verify"].into_iter().chain(command.split(' ')).chain(changed.to_str()).collect();
        let ended = bowline(&folder, &words).await;
        assert!(ended.stderr.contains("upgrade bowline"), "{file} {newer}: {ended:?}");
        assert!(!ended.assert_exit_code(2).stderr.contains("trusted"), "{ended:?}");
    }
}

pub(crate) async fn delivery_preserves_payload_field_named_signed_event(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(LOCAL_RECEIVERS).start().await;
    let api = node.api();
    let receiver = TestWebhookReceiver::start().await;
    let author = TestEventAuthor::registered(&api).await;
    create_trigger(&api, &author, &receiver).await;
    for (index, (payload, name)) in [
        (json!({"nested": {"signed_event": 1}}), "signed_event"),
        (json!({"signed_event": 1}), "_signed_event"),
        (json!({"signed_event": "x".repeat(100_000), "_signed_event": 2}), "__signed_event"),
    ]
    .into_iter()
    .enumerate()
    {
        author.ingest(&api, &[author.event(&payload.to_string())]).await;
        let body = receiver.until_received(index + 1).await[index].json();
        assert!(payload.as_object().unwrap().iter().all(|(name, value)| body[name] == *value), "{body}");
        assert_eq!(body[name]["payload"], payload);
    }
}

pub(crate) async fn common_schema_regex_patterns_validate_long_unicode_strings(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    for (pattern, valid, invalid) in [
        (r"\bpaid\b", "é ".repeat(50_000) + "paid", "unpaid".to_owned()),
        ("^.{0,1000}$", "aé漢🙂".repeat(250), "a".repeat(1_001)),
        (r"^[\s\S]{0,4096}$", "漢\n".repeat(2_048), "a".repeat(4_097)),
        (r"^[\p{L}\p{N} ]{1,30}$", "Łódź 漢字 42".to_owned(), "a!".to_owned()),
        (r"^[\p{L}\p{N} ]{1,255}$", "Łódź 漢字 42".repeat(25), "a".repeat(256)),
    ] {
        create_schema(&api, &author, json!({"properties": {"note": {"pattern": pattern}}})).await;
        let events = [valid, invalid]
            .map(|note| author.event(&json!({"note": note, "other": "ü ".repeat(20_000)}).to_string()));
        let rejections = author.ingest(&api, &events).await.rejections;
        assert!(rejections.len() == 1 && rejections[0].index == 1, "{pattern}: {rejections:?}");
        assert!(rejections[0].message.contains("rule /properties/note/pattern"), "{rejections:?}");
    }
}

pub(crate) async fn the_version_includes_the_commit(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let status = node.api().get("/status").await.json();
    let commit = status.get("commit").unwrap().as_str().unwrap_or("unknown commit");
    let expected = format!("bowline {} ({commit})\n", status["version"].as_str().unwrap());
    assert_eq!(bowline(&site.path(""), &["--version"]).await.stdout, expected);
}
