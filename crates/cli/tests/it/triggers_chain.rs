//! Tests triggers against a real chain: the chain's status on every listener, dry runs, back-tests and
//! trigger state. Also covers deliveries that fail, are redelivered and are purged.

use std::sync::Arc;

use bowline_conformance::free_port;
use bowline_types::{StreamId, chain_stream};
use bowline_ves::{TrustedKeys, verify_export};
use serde_json::{Value, json};

use crate::author::{
    FetchedTestEvent, TestEventAuthor, assert_gapless_and_unique, check_receipt, sequencer_keys,
};
use crate::client::TestApiClient;
use crate::evm::Anvil;
use crate::node::{ADMIN_KEY, FinishedCommand, Node, bowline_with_env};
use crate::receiver::TestWebhookReceiver;
use crate::registry::TestReputationRegistry;
use crate::site::{TestEnvironment, until};

/// The organization that owns the triggers.
const ORGANIZATION: &str = "7b3c1f0e-5a7e-4c55-9d7e-0f3a1c2b4d5e";

fn settings(registry: &TestReputationRegistry<'_>) -> String {
    json!({
        "indexer": { "chains": [registry.chain_settings()] },
        "triggers": { "delivery": { "allow": ["127.0.0.1/32"], "attempts_max": 1, "retry_secs": [600] } },
    })
    .to_string()
}

/// Waits until all submitted feedback is in the event log.
async fn until_indexed(api: &TestApiClient, registry: &TestReputationRegistry<'_>) {
    until(async || {
        let page = api.get("/api/v1/events?limit=100").await.json();
        page["data"].as_array().unwrap().len() as u64 == registry.feedback_count()
    })
    .await;
}

async fn first_chain_status(api: &TestApiClient) -> Value {
    api.get("/api/v1/indexer/status").await.json()["data"]["chains"][0].clone()
}

pub(crate) async fn stalled_endpoint_is_not_reported_as_progress(site: Arc<TestEnvironment>) {
    let chain = Anvil::start(&[]);
    let registry = TestReputationRegistry::deploy(&chain).await;
    let address = format!("127.0.0.1:{}", free_port());
    let mut node = site
        .node_spec("data")
        .config(&settings(&registry))
        .env("INDEXER_STATUS_ADDRESS", &address)
        .start()
        .await;
    let indexer = TestApiClient::new(&format!("http://{address}"));
    until(async || indexer.get("/ready").await.status == 200).await;
    node.terminate();
    node.wait_for_exit().await;
    let age = if site.database_url().is_some() { "interval '2 hours'" } else { "7200000000" };
    site.execute_on_store("data", &format!("UPDATE sources SET updated_at = updated_at - {age}")).await;
    let node = node.restart().await;
    until(async || first_chain_status(&node.api()).await["state"] == "live").await;
    let response = indexer.get("/ready").await;
    assert!(response.status == 503 && response.text.contains("no new block"), "{}", response.text);
    registry.give_feedback(1, 3_500, "quality").await;
    until(async || indexer.get("/ready").await.status == 200).await;
}

pub(crate) async fn a_retired_chain_passes_the_health_checks(site: Arc<TestEnvironment>) {
    let chain = Anvil::start(&[]);
    let registry = TestReputationRegistry::deploy(&chain).await;
    let indexing = site.node_spec("data").config(&settings(&registry));
    let mut node = indexing.start().await;
    registry.give_feedback(1, 3_500, "quality").await;
    until_indexed(&node.api(), &registry).await;
    node.terminate();
    node.wait_for_exit().await;
    let age = if site.database_url().is_some() { "interval '2 hours'" } else { "7200000000" };
    site.execute_on_store("data", &format!("UPDATE sources SET updated_at = updated_at - {age}")).await;
    let database_url = site.database_url().unwrap_or_default();
    let doctor = async |node: &Node| {
        let mut environment = vec![("BOWLINE_URL", node.address()), ("BOWLINE_API_KEY", ADMIN_KEY)];
        if !database_url.is_empty() {
            environment.push(("DATABASE_URL", &database_url));
        }
        let words = ["doctor", "--check", "indexer_lag", "--check", "indexer_endpoints"];
        bowline_with_env(&site.path(""), &environment, &words, "").await
    };

    let rejected = indexing.env("INDEXER_RETIRED_CHAINS", "31337").expect_startup_failure().await;
    assert!(rejected.assert_exit_code(2).stderr.contains("still configured"), "{rejected:?}");

    // Endpoints that are missing by mistake must still be noticed.
    let unconfigured = site.node_spec("data").config("{}");
    let mut node = unconfigured.start().await;
    assert!(doctor(&node).await.assert_exit_code(2).stdout.contains("INDEXER_RETIRED_CHAINS"));
    node.terminate();
    node.wait_for_exit().await;

    let node = unconfigured.env("INDEXER_RETIRED_CHAINS", "1, 31337").start().await;
    assert_eq!(first_chain_status(&node.api()).await["state"], "retired");
    doctor(&node).await.assert_exit_code(0);
    until_indexed(&node.api(), &registry).await;
}

pub(crate) async fn every_listener_reports_chain_indexing_progress(site: Arc<TestEnvironment>) {
    let chain = Anvil::start(&[]);
    let registry = TestReputationRegistry::deploy(&chain).await;
    let window = format!("127.0.0.1:{}", free_port());
    let node = site
        .node_spec("data")
        .config(&settings(&registry))
        .env("INDEXER_STATUS_ADDRESS", &window)
        .start()
        .await;
    for (agent, value) in [(1, 3_500), (2, 9_200), (1, 8_000)] {
        registry.give_feedback(agent, value, "quality").await;
    }
    let api = node.api();
    until_indexed(&api, &registry).await;
    let block = chain.call("eth_getBlockByNumber", json!(["latest", false])).await;
    let number = |name: &str| {
        let text = block[name].as_str().unwrap().trim_start_matches("0x");
        u64::from_str_radix(text, 16).unwrap()
    };
    let height = number("number");
    let time = number("timestamp");
    until(async || first_chain_status(&api).await["lag_blocks"] == 0).await;

    // The indexer's own status listener needs no credentials.
    let alone = TestApiClient::new(&format!("http://{window}"));
    until(async || alone.get("/ready").await.status == 200).await;
    assert_eq!(alone.get("/ready").await.json(), json!({ "status": "ready", "behind": [] }));
    assert_eq!(alone.get("/health").await.json(), json!({ "status": "healthy" }));
    let status = alone.get("/status").await.json();
    let chain_status = &status["chain 31337"];
    assert_eq!(chain_status["id"], 31_337, "{status}");
    assert_eq!(chain_status["block"], json!({ "number": height, "timestamp": time }), "{status}");
    assert_eq!(
        (&chain_status["state"], &chain_status["lag_blocks"]),
        (&json!("live"), &json!(0)),
        "{status}"
    );

    let chain_status = first_chain_status(&api).await;
    assert_eq!(
        (&chain_status["block"], &chain_status["block_timestamp"]),
        (&json!(height), &json!(time)),
        "{chain_status}"
    );
    assert_eq!(
        (&chain_status["head"], &chain_status["state"]),
        (&json!(height), &json!("live")),
        "{chain_status}"
    );
    assert_eq!(node.api().without_key().get("/api/v1/indexer/status").await.status, 401);

    the_newest_events_come_first(&api).await;
    let streams = node.api().get("/api/v1/ves/streams").await.json();
    assert!(streams["data"].to_string().contains(r#""name":"evm/"#), "{streams}");

    // A chain that does not respond has the state `away`, and the indexer is not ready.
    drop(chain);
    until(async || alone.get("/ready").await.status == 503).await;
    assert_eq!(alone.get("/ready").await.body()["behind"], json!(["chain 31337"]));
    // The node keeps serving requests, and reports which work has stopped.
    until(async || api.get("/ready").await.json()["stopped"].is_array()).await;
    let stopped = api.without_key().get("/ready").await.json()["stopped"].clone();
    assert_eq!(stopped, json!(["chain 31337: no endpoint of the chain responds"]));
    assert_eq!(
        alone.get("/ready").await.body()["stopped"]["chain 31337"],
        "no endpoint of the chain responds"
    );
    assert_eq!(alone.get("/health").await.status, 200);
    until(async || first_chain_status(&api).await["state"] == "away").await;
    node.until_logged("Failed to query the chain").await;
    let chain_status = alone.get("/status").await.json();
    assert!(chain_status["chain 31337"]["last_error"].is_string(), "{chain_status}");
    assert!(
        !chain_status.to_string().contains("127.0.0.1"),
        "the public status names an endpoint: {chain_status}"
    );
    assert_eq!(chain_status["chain 31337"]["block"]["number"], height);
}

pub(crate) async fn cli_rescans_a_range_of_indexed_blocks(site: Arc<TestEnvironment>) {
    let chain = Anvil::start(&[]);
    let registry = TestReputationRegistry::deploy(&chain).await;
    let node = site.node_spec("data").config(&settings(&registry)).start().await;
    registry.give_feedback(1, 3_500, "quality").await;
    until_indexed(&node.api(), &registry).await;
    let person = TriggerCliUser::new(&site, &node);
    let done = person.run(&["chains", "rescan", "--from", "0"]).await;
    assert!(done.assert_exit_code(0).stdout.contains("of chain 31337: 0 logs were missing"), "{done:?}");
    let output =
        person.run(&["chains", "rescan", "--from", "1", "--to", "2", "--output", "json"]).await.json(0);
    assert_eq!((&output["data"]["is_done"], &output["data"]["next"]), (&json!(true), &json!(3)), "{output}");
    let beyond = person.run(&["chains", "rescan", "--chain", "31337", "--from", "1", "--to", "9999"]).await;
    assert!(
        beyond.assert_exit_code(2).stderr.contains("the chain is only indexed up to block"),
        "{beyond:?}"
    );
    let other = person.run(&["chains", "rescan", "--chain", "7", "--from", "1"]).await;
    assert!(
        other.assert_exit_code(2).stderr.contains("no blocks of that chain have been indexed"),
        "{other:?}"
    );
    assert_eq!(node.api().get("/api/v1/events").await.json()["data"].as_array().unwrap().len(), 1);
    new_events_do_not_shift_a_page(&node.api(), &registry).await;
}

async fn new_events_do_not_shift_a_page(api: &TestApiClient, registry: &TestReputationRegistry<'_>) {
    registry.give_feedback(1, 4_000, "quality").await;
    until_indexed(api, registry).await;
    let first = api.get("/api/v1/events?limit=1").await.json();
    for value in [5_000, 6_000, 7_000] {
        registry.give_feedback(1, value, "quality").await;
    }
    until_indexed(api, registry).await;
    let second = api.get(&format!("/api/v1/events?limit=1&cursor={}", first["next"])).await.json();
    assert_eq!((&second["data"][0]["score"], &second["next"]), (&json!(35), &Value::Null));
}

async fn the_newest_events_come_first(api: &TestApiClient) {
    let page = async |query: &str| api.get(&format!("/api/v1/events?{query}")).await.json();
    let scores = |page: &Value| -> Vec<Value> {
        page["data"].as_array().unwrap().iter().map(|event| event["score"].clone()).collect()
    };
    let first = page("page=1&limit=2").await;
    assert_eq!(scores(&first), [json!(80), json!(92)], "{first}");
    assert_eq!(
        (&first["pagination"]["has_more"], &first["pagination"]["is_complete"]),
        (&json!(true), &json!(true))
    );
    // Examining three events is enough to know that there are more than two.
    assert_eq!(first["pagination"]["looked_at"], 3, "{first}");
    assert_eq!(scores(&page(&format!("cursor={}&limit=2", first["next"])).await), [json!(35)]);
    let second = page("cursor=2&limit=2").await;
    assert_eq!((scores(&second), &second["pagination"]["has_more"]), (vec![json!(35)], &json!(false)));
    assert_eq!(scores(&page("agentId=1&chainId=31337").await), [json!(80), json!(35)]);
    assert_eq!(scores(&page("registry=identity").await), [] as [Value; 0]);
    assert_eq!(scores(&page("eventType=NewFeedback&limit=1").await), [json!(80)]);
    assert_eq!(scores(&page("search=NEWfeedback&limit=1").await), [json!(80)]);
    assert_eq!(scores(&page("search=of%20no%20event").await), [] as [Value; 0]);
    assert_eq!(scores(&page("page=500&limit=2").await), [] as [Value; 0]);
    for deep in ["page=501&limit=2", "page=11&limit=100", "page=0"] {
        let refused = api.get(&format!("/api/v1/events?{deep}")).await;
        let message = refused.assert_error(400, "INVALID_FIELD_VALUE");
        assert!(message.contains("must be 1 to"), "{message}");
    }
}

pub(crate) async fn a_chains_events_are_proven_like_any_others(site: Arc<TestEnvironment>) {
    let chain = Anvil::start(&[]);
    let registry = TestReputationRegistry::deploy(&chain).await;
    let mut node = site.node_spec("data").config(&settings(&registry)).start().await;
    for value in [3_500, 9_200, 8_000] {
        registry.give_feedback(1, value, "quality").await;
    }
    let api = node.api();
    until_indexed(&api, &registry).await;
    let author = TestEventAuthor::for_stream(chain_stream(31_337));
    let keys = sequencer_keys(&api).await;
    // Indexed events have no client to receive a receipt. Receipts are signed on request, and are identical
    // each time.
    let stored = author.read(&api, 2).await;
    assert_gapless_and_unique(&stored);
    for event in &stored {
        check_receipt(&event.receipt, &event.text, &keys);
        let path = author.path(&format!("events/{}/receipt", event.event_id), "");
        assert_eq!(api.get(&path).await.text, event.receipt);
    }
    assert_eq!(author.read(&api, 1_000).await[1].receipt, stored[1].receipt);
    let mut feed = api.follow(&author.path("stream", "&receipts=true"), None).await;
    let streamed = feed.expect_sequence_numbers(1..=3).await;
    assert_eq!(FetchedTestEvent::parse(&streamed[2]).receipt, stored[2].receipt);
    drop(feed);
    let explained = api.get(&author.path(&format!("events/{}/explain", stored[0].event_id), "")).await.text;
    assert!(explained.contains("with a receipt that is signed on request"), "{explained}");
    author.commit(&api, None, None).await.json();
    let export = api.get(&author.path("export", "")).await.text;
    let pinned = TrustedKeys { sequencer_keys: keys.into_values().collect(), ..TrustedKeys::default() };
    assert_eq!(verify_export(export.as_bytes(), &pinned, |_| {}).unwrap().event_count, 3);

    node.terminate();
    assert!(node.wait_for_exit().await.success());
    site.assert_store_verifies("data", 3).await;
    // Reading the database without a sequencer key yields receipts that are marked as unsigned.
    let StreamId { tenant_id, store_id } = chain_stream(31_337);
    let place = match site.database_url() {
        Some(url) => format!("--database-url {url}"),
        None => "--data data".to_owned(),
    };
    let line =
        format!("admin export-events --tenant-id {tenant_id} --store-id {store_id} --format ndjson {place}");
    let words: Vec<&str> = line.split_whitespace().collect();
    let exported = bowline_with_env(&site.path(""), &[], &words, "").await;
    assert_eq!(exported.assert_exit_code(0).stdout.lines().count(), 3);
    for (line, event) in exported.stdout.lines().zip(&stored) {
        let [kept, signed] =
            [line, &event.text].map(|text| serde_json::from_str::<Value>(text).unwrap()["receipt"].clone());
        assert_eq!(kept["signatureAlg"], "none");
        assert_eq!((&kept["sequencerSignature"], &kept["attestation"]), (&json!(""), &Value::Null));
        for same in ["receiptHash", "sequenceNumber", "sequencedAt", "eventId", "sequencerKeyVersion"] {
            assert_eq!(kept[same], signed[same]);
        }
    }
}

/// A CLI user who belongs to an organization and connects to a node.
struct TriggerCliUser {
    folder: std::path::PathBuf,
    environment: [(&'static str, String); 3],
}

impl TriggerCliUser {
    fn new(site: &TestEnvironment, node: &Node) -> Self {
        let environment = [
            ("BOWLINE_URL", node.address().to_owned()),
            ("BOWLINE_API_KEY", ADMIN_KEY.to_owned()),
            ("BOWLINE_ORGANIZATION", ORGANIZATION.to_owned()),
        ];
        Self { folder: site.path(""), environment }
    }

    async fn run(&self, words: &[&str]) -> FinishedCommand {
        let environment: Vec<(&str, &str)> =
            self.environment.iter().map(|(name, value)| (*name, value.as_str())).collect();
        bowline_with_env(&self.folder, &environment, words, "").await
    }

    /// Creates a trigger and returns its ID.
    async fn create_trigger(&self, site: &TestEnvironment, conditions: Value, url: &str) -> String {
        let trigger = json!({
            "name": "low scores", "chain_id": 31_337, "registry": "reputation", "conditions": conditions,
            "actions": [{ "action_type": "rest", "config": { "url": url } }],
        });
        site.write("trigger.json", trigger.to_string());
        let created = self.run(&["triggers", "create", "-f", "trigger.json", "--output", "json"]).await;
        created.json(0)["data"]["id"].as_str().unwrap().to_owned()
    }
}

pub(crate) async fn a_new_chains_history_fires_no_trigger(site: Arc<TestEnvironment>) {
    let chain = Anvil::start(&["--timestamp", "1700000000"]);
    let registry = TestReputationRegistry::deploy(&chain).await;
    registry.give_feedback(1, 2_000, "history").await;
    let receiver = TestWebhookReceiver::start().await;
    let without_chain =
        site.node_spec("data").config(crate::triggers_api::ALLOW_LOOPBACK_SETTINGS).start().await;
    let low =
        json!([{ "condition_type": "score_threshold", "field": "score", "operator": "<", "value": 50 }]);
    TriggerCliUser::new(&site, &without_chain).create_trigger(&site, low, &receiver.url("/hook")).await;
    crate::backups::stop(without_chain).await;

    let node = site.node_spec("data").config(&settings(&registry)).start().await;
    let api = node.api().with_header("x-organization-id", ORGANIZATION);
    until_indexed(&api, &registry).await;
    registry.give_feedback(1, 2_000, "present").await;
    receiver.until_received(1).await;
    let deliveries = api.get("/api/v1/deliveries").await.json()["data"].take();
    assert_eq!(deliveries.as_array().unwrap().len(), 1);
    assert!(receiver.received()[0].json().to_string().contains("present"));
}

pub(crate) async fn backtest_shows_when_a_trigger_would_have_fired(site: Arc<TestEnvironment>) {
    let chain = Anvil::start(&[]);
    let registry = TestReputationRegistry::deploy(&chain).await;
    let receiver = TestWebhookReceiver::start().await;
    let node = site.node_spec("data").config(&settings(&registry)).start().await;
    let api = node.api().with_header("x-organization-id", ORGANIZATION);
    for (agent, value) in [(1, 3_500), (2, 9_200), (1, 2_000), (3, 4_900)] {
        registry.give_feedback(agent, value, "quality").await;
    }
    until_indexed(&api, &registry).await;
    let person = TriggerCliUser::new(&site, &node);
    // The trigger is created after the events, so it fires on none of them. A back-test shows where it would
    // have fired.
    let low =
        json!([{ "condition_type": "score_threshold", "field": "score", "operator": "<", "value": 50 }]);
    let trigger = person.create_trigger(&site, low, &receiver.url("/hook")).await;
    let tried = person.run(&["triggers", "backtest", &trigger]).await;
    for part in ["would have fired  3 times", "events examined   4", "█", "NewFeedback"] {
        assert!(tried.assert_exit_code(0).stdout.contains(part), "{part}: {}", tried.stdout);
    }
    assert_eq!(tried.stdout.lines().filter(|line| line.contains("NewFeedback")).count(), 3);
    let report = person.run(&["triggers", "backtest", &trigger, "--output", "json"]).await.json(0);
    let fired = report["data"]["fired"].as_array().unwrap().clone();
    let agents: Vec<&str> = fired.iter().map(|one| one["agent_id"].as_str().unwrap()).collect();
    assert_eq!((agents.as_slice(), &report["data"]["count"]), (["1", "1", "3"].as_slice(), &json!(3)));
    assert!(report["data"]["sparkline"].as_str().unwrap().contains('█'), "{report}");
    // Run the back-test in two parts, resuming from the first part's cursor.
    let part = person.run(&["triggers", "backtest", &trigger, "--events", "2", "--list", "1"]).await;
    assert!(part.assert_exit_code(0).stdout.contains("would have fired  1 time"), "{part:?}");
    let cursor = part.stderr.split("--cursor ").nth(1).unwrap_or_else(|| panic!("{part:?}")).trim();
    let rest = person.run(&["triggers", "backtest", &trigger, "--cursor", cursor]).await;
    assert!(rest.assert_exit_code(0).stdout.contains("would have fired  2 times"), "{rest:?}");
    // Back-test an unsaved trigger from a file.
    let given = person.run(&["triggers", "backtest", "-f", "trigger.json"]).await;
    assert!(given.assert_exit_code(0).stdout.contains("would have fired  3 times"), "{given:?}");

    // Query the same events by their contents.
    let query = ["events", "query", "--chain", "31337"];
    let low = person.run(&[&query[..], &["--where", "score<50", "--csv", "agent_id,score"]].concat()).await;
    let rows: Vec<&str> = low.assert_exit_code(0).stdout.lines().collect();
    assert_eq!(rows[0], "sequence_number,time,event_id,event_type,agent_id,score");
    let ends: Vec<bool> =
        rows[1..].iter().zip([",1,35", ",1,20", ",3,49"]).map(|(row, end)| row.ends_with(end)).collect();
    assert_eq!(ends, [true; 3], "{low:?}");
    let counted = person.run(&[&query[..], &["--by", "day", "--output", "json"]].concat()).await.json(0);
    let counts = counted["data"].as_array().unwrap().iter().map(|span| span["count"].as_u64().unwrap());
    assert_eq!(counts.sum::<u64>(), 4, "{counted}");
    let page = api.get("/api/v1/events?where=score%3C50%2Cagent_id%3D1").await.json();
    assert_eq!(page["data"].as_array().unwrap().len(), 2, "{page}");

    let first = fired[0]["event_id"].as_str().unwrap();
    let dry = person.run(&["triggers", "dry-run", &trigger, "--event", first]).await;
    assert!(dry.stdout.contains("35 lt 50: true"), "{dry:?}");
    let page = api.get("/api/v1/events?agentId=2").await.json();
    let high = page["data"][0]["id"].as_str().unwrap();
    let dry = person.run(&["triggers", "dry-run", "-f", "trigger.json", "--event", high]).await;
    assert!(dry.assert_exit_code(1).stdout.contains("92 lt 50: false"), "{dry:?}");
    assert!(receiver.received().is_empty(), "a trial sends nothing");
    let nothing = person.run(&["triggers", "state", &trigger]).await;
    assert!(nothing.assert_exit_code(0).stderr.contains("has no state"), "{nothing:?}");

    // A stateful trigger keeps its state per agent.
    let average = json!([{ "condition_type": "ema_threshold", "field": "score", "operator": "<", "value": 50,
        "config": { "window_size": 3 } }]);
    let trigger = person.create_trigger(&site, average, &receiver.url("/average")).await;
    registry.give_feedback(7, 1_000, "quality").await;
    receiver.until_received(1).await;
    until(async || {
        let state = person.run(&["triggers", "state", &trigger]).await;
        state.assert_exit_code(0).stdout.lines().any(|line| line.contains(" 7 ") && line.contains("10"))
    })
    .await;
}

pub(crate) async fn failed_deliveries_can_be_redelivered_and_purged(site: Arc<TestEnvironment>) {
    let chain = Anvil::start(&[]);
    let registry = TestReputationRegistry::deploy(&chain).await;
    let receiver = TestWebhookReceiver::start().await;
    receiver.set_status(404);
    let node = site.node_spec("data").config(&settings(&registry)).start().await;
    let person = TriggerCliUser::new(&site, &node);
    let trigger = person.create_trigger(&site, json!([]), &receiver.url("/hook")).await;
    for agent in [1, 2] {
        registry.give_feedback(agent, 5_000, "quality").await;
    }
    let api = node.api().with_header("x-organization-id", ORGANIZATION);
    let ids = async |state: &str| -> Vec<String> {
        let page = api.get(&format!("/api/v1/deliveries?trigger_id={trigger}&state={state}")).await.json();
        page["data"].as_array().unwrap().iter().map(|one| one["id"].as_str().unwrap().to_owned()).collect()
    };
    until(async || ids("dead").await.len() == 2).await;
    let dead = ids("dead").await;
    let drained = person.run(&["queue", "drain", "--timeout", "5"]).await;
    assert!(drained.assert_exit_code(0).stdout.contains("no deliveries are waiting"), "{drained:?}");
    receiver.set_status(200);
    let again = person.run(&["deliveries", "retry", &dead[0]]).await;
    assert!(again.assert_exit_code(0).stdout.contains("1 delivery requeued"), "{again:?}");
    assert!(again.stderr.contains("bowline queue drain"), "{again:?}");
    until(async || ids("succeeded").await == dead[..1]).await;
    let shown = person.run(&["deliveries", "show", &dead[0]]).await;
    let (log, request) = shown.assert_exit_code(0).stdout.split_once("Request: Reconstructed").unwrap();
    assert!(request.contains(&format!("webhook-id: {}", dead[0])), "{shown:?}");
    let tries = log.lines().filter(|line| line.contains("127.0.0.1:")).count();
    assert_eq!(tries, 2, "{shown:?}");
    // Purging requires `--yes`, and deletes dead deliveries unless another state is given.
    person.run(&["deliveries", "delete", "--trigger", &trigger]).await.assert_exit_code(2);
    let purged = person.run(&["deliveries", "delete", "--yes", "--trigger", &trigger]).await;
    assert!(purged.assert_exit_code(0).stdout.contains("1 delivery deleted"), "{purged:?}");
    assert_eq!((ids("dead").await.len(), ids("succeeded").await.len()), (0, 1));
    let gone = person.run(&["deliveries", "retry", &dead[1]]).await;
    assert!(gone.assert_exit_code(1).stderr.contains("DELIVERY_NOT_FOUND"), "{gone:?}");

    // The queue does not drain while a delivery is waiting for an unavailable receiver.
    receiver.set_status(503);
    let patient = json!({ "actions": [{ "action_type": "rest",
        "config": { "url": receiver.url("/hook"), "max_attempts": 20 } }] });
    let changed = api.request("PUT", &format!("/api/v1/triggers/{trigger}"), patient.to_string()).await;
    assert_eq!(changed.status, 200, "{}", changed.text);
    registry.give_feedback(3, 5_000, "quality").await;
    // After the first attempt, the backoff is longer than the test runs.
    until(async || {
        let page = api.get(&format!("/api/v1/deliveries?trigger_id={trigger}&state=waiting")).await.json();
        page["data"][0]["attempts"] == 1
    })
    .await;
    let stuck = person.run(&["queue", "drain", "--timeout", "0"]).await;
    assert!(stuck.assert_exit_code(1).stderr.contains("1 delivery is still waiting"), "{stuck:?}");
    let stats = person.run(&["queue", "status", "--output", "json"]).await.json(0);
    assert_eq!(stats["data"]["waiting"], 1, "{stats}");
}
