//! Tests the node's explanation of an event's lifecycle. Every stage is verified, a tampered stage is marked
//! as `wrong`, and an event that is not in the log is reported as rejected or unknown.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::author::{FetchedTestEvent, TestEventAuthor};
use crate::client::{TestApiClient, TestHttpResponse};
use crate::node::{ADMIN_KEY, bowline};
use crate::site::{TestEngine, TestEnvironment};

async fn fetch_explanation(api: &TestApiClient, id: &str, more: &str) -> TestHttpResponse {
    api.get(&format!("/api/v1/ves/events/{id}/explain{more}")).await
}

/// Returns the name and status of each entry in `chapters`.
fn stage_statuses(explanation: &Value) -> Vec<(&str, &str)> {
    let steps = explanation["chapters"].as_array().unwrap().iter();
    steps.map(|step| (step["name"].as_str().unwrap(), step["status"].as_str().unwrap())).collect()
}

fn find_stage<'a>(explanation: &'a Value, name: &str) -> &'a Value {
    explanation["chapters"].as_array().unwrap().iter().find(|step| step["name"] == name).unwrap()
}

pub(crate) async fn event_lifecycle_is_explained_and_verified(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    author.append_events(&api, 5).await;
    let stored: Vec<FetchedTestEvent> = author.read(&api, 10).await;
    let id = stored[2].event_id.to_string();

    let explanation = fetch_explanation(&api, &id, "").await.json();
    assert_eq!((&explanation["state"], &explanation["sequence_number"]), (&json!("sequenced"), &json!(3)));
    let initial_stages =
        [("created", "done"), ("sequenced", "done"), ("verified", "done"), ("committed", "pending")];
    assert_eq!(stage_statuses(&explanation), initial_stages);
    let batch = author.commit(&api, None, None).await.json();
    let explanation = fetch_explanation(&api, &id, "").await.json();
    let ended = [("committed", "done"), ("proven", "done"), ("anchored", "pending")];
    assert_eq!(stage_statuses(&explanation)[3..], ended);
    assert!(
        find_stage(&explanation, "anchored")["told"]
            .as_str()
            .unwrap()
            .contains("anchoring is not configured"),
        "{explanation}"
    );
    assert_eq!(find_stage(&explanation, "committed")["details"]["batch_id"], batch["batch_id"]);
    assert_eq!(find_stage(&explanation, "committed")["details"]["origin"], "client");
    let receipt: Value = serde_json::from_str(&stored[2].receipt).unwrap();
    assert_eq!(find_stage(&explanation, "sequenced")["details"]["receipt_hash"], receipt["receiptHash"]);
    assert_eq!(find_stage(&explanation, "sequenced")["at"], receipt["sequencedAt"]);
    assert_eq!(find_stage(&explanation, "created")["details"]["created_at"], "2025-12-20T17:51:10.243Z");
    assert_eq!(
        find_stage(&explanation, "verified")["details"]["public_key"],
        author.key.public().to_string()
    );

    // A caller who may not read the event cannot learn that it exists.
    let other_tenant_scope = json!({"tenantId": bowline_types::TenantId::random()}).to_string();
    let created =
        api.post(&format!("/api/v1/agents/{}/api-keys", author.agent_id), other_tenant_scope).await.json();
    let other_tenant_scope = api.with_key(created["apiKey"].as_str().unwrap());
    fetch_explanation(&other_tenant_scope, &id, "").await.assert_error(404, "EVENT_NOT_FOUND");
    let tenant = author.stream.tenant_id;
    let store = author.stream.store_id;
    let named = format!("?tenant_id={tenant}&store_id={store}");
    assert_eq!(fetch_explanation(&other_tenant_scope, &id, &named).await.status, 403);

    // The same ID in another stream is a different event.
    let elsewhere = author.in_other_store();
    let mut draft = elsewhere.draft("1");
    draft.event_id = stored[2].event_id;
    let twin = elsewhere.sign(draft);
    assert_eq!(elsewhere.ingest(&api, &[twin]).await.events_accepted, 1);
    let several = fetch_explanation(&api, &id, "").await;
    several.assert_error(400, "INVALID_FIELD_VALUE");
    assert_eq!(several.body()["error"]["details"]["streams"].as_array().unwrap().len(), 2);
    assert_eq!(fetch_explanation(&api, &id, &named).await.json()["sequence_number"], 3);

    tampered_stages_are_marked_wrong(&site, &api, &author, &stored).await;
    missing_events_are_reported_as_rejected_or_unknown(&site, &api, &author).await;
    explain_command_prints_event_timeline(&site, node.address(), &stored).await;
}

async fn tampered_stages_are_marked_wrong(
    site: &TestEnvironment,
    api: &TestApiClient,
    author: &TestEventAuthor,
    stored: &[FetchedTestEvent],
) {
    let tenant = author.stream.tenant_id;
    let of = |number: usize| (stored[number - 1].event_id.to_string(), format!("?tenant_id={tenant}"));
    let change = async |what: &str, number: u64| {
        site.execute_on_store(
            "data",
            &format!("UPDATE ves_events SET {what} WHERE sequence_number = {number}"),
        )
        .await;
    };
    change("payload = '{\"n\":9}'", 1).await;
    change("receipt_attestation = agent_signature", 2).await;
    change("agent_signature = sequencer_signature", 4).await;
    for (number, wrong) in [(1, vec!["verified"]), (2, vec!["sequenced"]), (4, vec!["verified", "proven"])] {
        let (id, query) = of(number);
        let explanation = fetch_explanation(api, &id, &query).await.json();
        let found: Vec<&str> = stage_statuses(&explanation)
            .into_iter()
            .filter(|(_, status)| *status == "wrong")
            .map(|(name, _)| name)
            .collect();
        assert_eq!(found, wrong, "{explanation}");
    }
}

async fn missing_events_are_reported_as_rejected_or_unknown(
    site: &TestEnvironment,
    api: &TestApiClient,
    author: &TestEventAuthor,
) {
    let unknown = bowline_types::EventId::random();
    fetch_explanation(api, &unknown.to_string(), "").await.assert_error(404, "EVENT_NOT_FOUND");
    let engine = if site.database_url().is_some() { TestEngine::Postgres } else { TestEngine::Sqlite };
    let id = |text: String| match engine {
        TestEngine::Sqlite => format!("x'{}'", text.replace('-', "")),
        TestEngine::Postgres => format!("'{text}'"),
    };
    let moment = if engine == TestEngine::Sqlite { "7000000" } else { "to_timestamp(7)" };
    let tenant = id(author.stream.tenant_id.to_string());
    let store = id(author.stream.store_id.to_string());
    let letter = format!(
        "INSERT INTO dead_letter_events (id, event_id, tenant_id, store_id, event_type, reason, error_message, created_at,
                                         last_seen_at, payload_bytes, payload)
         VALUES ({0}, {0}, {tenant}, {store}, 't', 'schema_validation', 'amount: not a number', {moment}, {moment}, 1, '1')",
        id(unknown.to_string())
    );
    site.execute_on_store("data", &letter).await;
    let explanation = fetch_explanation(api, &unknown.to_string(), "").await.json();
    assert_eq!((&explanation["state"], &explanation["sequence_number"]), (&json!("refused"), &Value::Null));
    assert_eq!(stage_statuses(&explanation), [("refused", "wrong")]);
    assert!(
        explanation["chapters"][0]["told"].as_str().unwrap().contains("amount: not a number"),
        "{explanation}"
    );
}

async fn explain_command_prints_event_timeline(
    site: &TestEnvironment,
    url: &str,
    stored: &[FetchedTestEvent],
) {
    let explain = async |id: &str, more: &[&str]| {
        let common = ["--url", url, "--api-key", ADMIN_KEY, "explain", id];
        let all: Vec<&str> = common.into_iter().chain(more.iter().copied()).collect();
        bowline(&site.path(""), &all).await
    };
    let good = explain(&stored[4].event_id.to_string(), &["--details"]).await;
    let lines: Vec<&str> = good.assert_exit_code(0).stdout.lines().collect();
    let order = ["created", "sequenced", "verified", "committed", "proven", "anchored"];
    assert!(order.iter().enumerate().all(|(at, name)| lines[at + 2].contains(name)), "{good:?}");
    assert!(good.stdout.contains("merkle_root"), "{good:?}");
    // A stage that fails verification causes exit code 1.
    let wrong = explain(&stored[0].event_id.to_string(), &["--output", "json"]).await.json(1);
    assert_eq!(wrong["state"], "sequenced");
    explain(&bowline_types::EventId::random().to_string(), &[]).await.assert_exit_code(1);
    // `events show` accepts the same event references.
    let tenant = wrong["tenant_id"].as_str().unwrap();
    let store = wrong["store_id"].as_str().unwrap();
    let common =
        ["--url", url, "--api-key", ADMIN_KEY, "events", "show", "--tenant", tenant, "--store", store];
    let id = stored[4].event_id.to_string();
    for name in [&id[..13], "5", id.as_str()] {
        let all: Vec<&str> = common.into_iter().chain([name]).collect();
        let shown = bowline(&site.path(""), &all).await;
        assert!(shown.assert_exit_code(0).stdout.contains(&id), "{shown:?}");
    }
}
