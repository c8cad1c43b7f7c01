//! Tests anchoring on a real chain, through the API, the CLI and the operators' runbook.
//!
//! Wherever possible, the tests check anchors on the chain itself, because the node's response alone proves
//! nothing.

use std::path::Path;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::author::TestEventAuthor;
use crate::chain::{AnchorTestChain, KEYS};
use crate::client::TestApiClient;
use crate::node::{ADMIN_KEY, BINARY, FinishedCommand, Node, bowline, bowline_with_env, run_program};
use crate::site::{TestEnvironment, until};

/// Commands copied verbatim from the operators' runbook.
const CIRCUIT_METRICS_COMMAND: &str = "curl http://localhost:8080/metrics | grep circuit";
const RPC_CONNECTIVITY_COMMAND: &str = r#"curl $L2_RPC_URL -X POST \
  -H "Content-Type: application/json" \
  -d '{"jsonrpc":"2.0","method":"eth_blockNumber","params":[],"id":1}'"#;
const RETRY_ANCHOR_COMMAND: &str = r#"curl -X POST http://localhost:8080/api/v1/ves/anchor \
  -H "Authorization: Bearer $TOKEN" \
  -d '{"batch_id": "<batch-id>"}'"#;

/// A stream that a node anchors.
struct AnchoredTestStream<'a> {
    node: &'a Node,
    author: TestEventAuthor,
}

impl<'a> AnchoredTestStream<'a> {
    async fn new(node: &'a Node) -> Self {
        Self { author: TestEventAuthor::registered(&node.api()).await, node }
    }

    /// Appends three events, commits them, and returns the commitment's ID.
    async fn commit(&self) -> String {
        let api = self.node.api();
        self.author.append_events(&api, 3).await;
        let commitment = self.author.commit(&api, None, None).await.json();
        commitment["batch_id"].as_str().unwrap().to_owned()
    }

    async fn anchor_rows(&self) -> Vec<Value> {
        let path = self.author.path("", "").replace("/ves/?", "/anchors?");
        self.node.api().get(&path).await.json()["data"].as_array().unwrap().clone()
    }

    /// Mines until `count` commitments are final, and returns the stream's anchor rows.
    async fn mine_until_anchored(&self, chain: &AnchorTestChain, count: usize) -> Vec<Value> {
        until(async || {
            chain.mine(1).await;
            self.anchor_rows().await.iter().filter(|row| row["state"] == "anchored").count() == count
        })
        .await;
        self.anchor_rows().await
    }

    /// Runs a CLI command, replacing `STREAM` with this stream's flags.
    async fn command(&self, site: &TestEnvironment, line: &str) -> FinishedCommand {
        let tenant = self.author.stream.tenant_id.to_string();
        let store = self.author.stream.store_id.to_string();
        let line = line.replace("STREAM", &format!("--tenant {tenant} --store {store}"));
        let mut words = vec!["--url", self.node.address(), "--api-key", ADMIN_KEY];
        words.extend(line.split_whitespace());
        bowline(&site.path(""), &words).await
    }
}

/// Runs a runbook command in a shell.
async fn run_runbook_command(
    site: &TestEnvironment,
    node: &Node,
    chain: &AnchorTestChain,
    text: &str,
) -> FinishedCommand {
    let text = text.replace("http://localhost:8080", node.address());
    let environment = [("L2_RPC_URL", chain.url.as_str()), ("TOKEN", ADMIN_KEY)];
    run_program(Path::new("/bin/bash"), &site.path(""), &environment, &["-o", "pipefail", "-c", &text], "")
        .await
}

fn anchor_status_and_chain_id(found: &Value) -> (bool, u64) {
    (found["anchored_on_chain"].as_bool().unwrap(), found["chain_id"].as_u64().unwrap())
}

async fn verify_anchor(api: &TestApiClient, batch: &str) -> Value {
    api.get(&format!("/api/v1/ves/anchor/{batch}/verify")).await.json()
}

pub(crate) async fn anchoring_fails_and_recovers_as_the_runbook_says(site: Arc<TestEnvironment>) {
    let chain = AnchorTestChain::start().await;
    let node = chain.configure_node(site.node_spec("data")).start().await;
    let api = node.api();
    let stream = AnchoredTestStream::new(&node).await;
    let first = stream.commit().await;
    stream.mine_until_anchored(&chain, 1).await;
    let breaker = format!("name=\"anchor:{}\"", chain.endpoint());
    let state = |value: u8| format!("bowline_circuit_breaker_state{{{breaker}}} {value}");
    let circuit = async || {
        run_runbook_command(&site, &node, &chain, CIRCUIT_METRICS_COMMAND)
            .await
            .assert_exit_code(0)
            .stdout
            .clone()
    };
    assert!(circuit().await.contains(&state(0)));

    chain.close_proxy();
    let second = stream.commit().await;
    let third = stream.commit().await;
    until(async || circuit().await.contains(&state(2))).await;
    assert_ne!(run_runbook_command(&site, &node, &chain, RPC_CONNECTIVITY_COMMAND).await.code, Some(0));
    // The breaker opens in the middle of a step, but the problem is reported only when the step ends.
    let mut details = json!(null);
    until(async || {
        details = api.get("/health/detailed").await.json();
        details["anchors"]["trouble"] == "RPC_UNAVAILABLE"
    })
    .await;
    let seen = details["circuit_breakers"].as_array().unwrap();
    assert!(seen.iter().any(|one| one["name"] == format!("anchor:{}", chain.endpoint())), "{seen:?}");
    assert_eq!((&details["anchors"]["anchored"], &details["anchors"]["pending"]), (&json!(1), &json!(2)));

    let refused = api.post("/api/v1/ves/anchor", json!({ "batch_id": second }).to_string()).await;
    refused.assert_error(502, "ANCHOR_FAILED");
    assert_eq!(refused.body()["error"]["details"]["code"], "RPC_UNAVAILABLE", "{}", refused.text);
    let output = stream.command(&site, &format!("anchors send {second}")).await;
    assert!(output.assert_exit_code(3).stderr.contains("next: check L2_RPC_URL"), "{output:?}");
    let output = stream.command(&site, "anchors status").await;
    assert!(output.assert_exit_code(1).stdout.contains("RPC_UNAVAILABLE since"), "{output:?}");
    api.get(&format!("/api/v1/ves/anchor/{first}/verify")).await.assert_error(502, "ANCHOR_FAILED");
    // Commitments remain valid and provable without an anchor.
    for batch in [&first, &second, &third] {
        let check = api.get(&format!("/api/v1/ves/commitments/{batch}/check")).await.json();
        assert_eq!(check["valid"], true, "{check}");
    }
    let proof = api.get(&stream.author.path("proofs/5", "")).await.json();
    assert_eq!(proof["batch_id"], *second);

    chain.open_proxy();
    let answer = run_runbook_command(&site, &node, &chain, RPC_CONNECTIVITY_COMMAND).await;
    assert!(answer.assert_exit_code(0).stdout.contains("\"result\":\"0x"), "{answer:?}");
    let retry = RETRY_ANCHOR_COMMAND.replace("<batch-id>", &second);
    let mut answer = json!(null);
    until(async || {
        answer = serde_json::from_str(
            &run_runbook_command(&site, &node, &chain, &retry).await.assert_exit_code(0).stdout,
        )
        .unwrap();
        answer.get("error").is_none()
    })
    .await;
    assert_eq!((&answer["batch_id"], &answer["chain_id"]), (&json!(second), &json!(31_337)));
    assert!(
        ["mined", "anchored", "already_anchored"].contains(&answer["status"].as_str().unwrap()),
        "{answer}"
    );
    let rows = stream.mine_until_anchored(&chain, 3).await;
    let batches: Vec<&str> = rows.iter().map(|row| row["batch_id"].as_str().unwrap()).collect();
    assert_eq!(batches, [&first, &second, &third]);
    for row in &rows {
        let found = verify_anchor(&api, row["batch_id"].as_str().unwrap()).await;
        assert_eq!(anchor_status_and_chain_id(&found), (true, 31_337), "{found}");
        assert_eq!(found["block_number"], row["block_number"], "{found}");
    }
    let answer: Value = serde_json::from_str(
        &run_runbook_command(&site, &node, &chain, &retry).await.assert_exit_code(0).stdout,
    )
    .unwrap();
    assert_eq!(answer["status"], "already_anchored");
    until(async || circuit().await.contains(&state(0))).await;
}

pub(crate) async fn operator_inspects_and_retries_anchors(site: Arc<TestEnvironment>) {
    let chain = AnchorTestChain::start().await;
    let node = chain.configure_node(site.node_spec("data")).start().await;
    let api = node.api();
    let stream = AnchoredTestStream::new(&node).await;
    let output = stream.command(&site, "anchors list STREAM").await;
    assert!(output.assert_exit_code(0).stderr.contains("no commitments"), "{output:?}");
    let first = stream.commit().await;
    let second = stream.commit().await;
    stream.mine_until_anchored(&chain, 2).await;
    // This endpoint commits and anchors in one request.
    stream.author.append_events(&api, 5).await;
    let tenant = stream.author.stream.tenant_id;
    let store = stream.author.stream.store_id;
    let body = json!({ "tenant_id": tenant, "store_id": store, "max_events": 4 });
    let both = api.post("/api/v1/ves/commitments/anchor", body.to_string()).await;
    assert!(matches!(both.status, 200 | 202), "{}", both.text);
    let both = both.body();
    assert_eq!((&both["sequence_start"], &both["sequence_end"]), (&json!(7), &json!(10)));
    assert!(both["chain_tx_hash"].as_str().unwrap().starts_with("0x"), "{both}");
    stream.mine_until_anchored(&chain, 3).await;

    let status = stream.command(&site, "anchors status").await;
    let words =
        ["anchoring", "31337, block", "(Bowline)", "may commit", "healthy", "this node", "anchored     3"];
    for word in words {
        assert!(status.assert_exit_code(0).stdout.contains(word), "{word} is not in {status:?}");
    }
    let listed = stream.command(&site, "anchors list STREAM").await;
    let lines: Vec<&str> = listed.assert_exit_code(0).stdout.lines().collect();
    assert!(lines[0].starts_with("POS  BATCH") && lines[1].contains(&first), "{listed:?}");
    assert!(lines.iter().take(5).all(|line| line.chars().count() <= 120), "{listed:?}");
    assert!(lines[4].starts_with("seconds to anchor  ") && lines[4].contains('█'), "{listed:?}");
    let page = stream.command(&site, "anchors list STREAM --cursor 1 --limit 1 --output json").await.json(0);
    assert_eq!((&page["data"][0]["batch_id"], &page["next"]), (&json!(second), &json!(2)));
    let row = &page["data"][0];
    assert!(row["gas_share"].as_u64().unwrap() > 20_000 && row["seconds_to_anchor"].is_f64(), "{row}");
    let shown = stream.command(&site, &format!("anchors show {first} --output json")).await.json(0);
    assert_eq!((&shown["state"], &shown["attempts"][0]["state"]), (&json!("anchored"), &json!("anchored")));
    let shown = stream.command(&site, &format!("anchors show {first}")).await;
    assert!(
        shown.assert_exit_code(0).stdout.contains("SENT AT") && shown.stdout.contains(" own "),
        "{shown:?}"
    );
    let found = stream.command(&site, &format!("anchors check {first}")).await;
    assert!(found.assert_exit_code(0).stdout.contains("on the chain   yes"), "{found:?}");
    let listed = stream.command(&site, "commitments list STREAM --all").await;
    assert!(listed.assert_exit_code(0).stdout.contains("block "), "{listed:?}");
    let one = stream.command(&site, &format!("commitments show {first}")).await;
    assert!(one.assert_exit_code(0).stdout.contains("chain 31337, block "), "{one:?}");
    let printed = stream.command(&site, &format!("--curl anchors send {first}")).await;
    assert!(
        printed.assert_exit_code(0).stderr.contains("curl -sS -X POST")
            && !printed.stderr.contains(ADMIN_KEY)
    );
    let retried = stream.command(&site, "anchors retry --all").await;
    assert!(retried.assert_exit_code(0).stdout.starts_with("0 streams"), "{retried:?}");
    let none = stream.command(&site, &format!("anchors check {tenant}")).await;
    assert!(none.assert_exit_code(1).stderr.contains("BATCH_NOT_FOUND"), "{none:?}");
    // The legacy paths give the same responses.
    let old = api.get(&format!("/api/v1/anchor/{first}/verify")).await.json();
    assert_eq!(old["anchored_on_chain"], true);
    assert_eq!(api.get("/api/v1/anchor/status").await.json()["anchored"], 3);
    let old = api.post("/api/v1/anchor", json!({ "batch_id": first }).to_string()).await.json();
    assert_eq!(old["status"], "already_anchored");
}

pub(crate) async fn anchors_switch_to_new_contract_on_request(site: Arc<TestEnvironment>) {
    let chain = AnchorTestChain::start().await;
    let mut node = chain.configure_node(site.node_spec("data")).start().await;
    let stream = AnchoredTestStream::new(&node).await;
    let batch = stream.commit().await;
    stream.mine_until_anchored(&chain, 1).await;
    let author = stream.author.clone();
    node.terminate();
    assert!(node.wait_for_exit().await.success());

    let other = chain.deploy().await;
    let node = chain.configure_node(site.node_spec("data")).env("SET_REGISTRY_ADDRESS", &other).start().await;
    let stream = AnchoredTestStream { node: &node, author };
    let mut output = stream.command(&site, "anchors status").await;
    until(async || {
        output = stream.command(&site, "anchors status").await;
        output.stdout.contains("TARGET_CHANGED")
    })
    .await;
    assert!(output.assert_exit_code(1).stderr.contains("bowline anchors switch"), "{output:?}");
    stream.command(&site, "anchors switch").await.assert_exit_code(2);
    let switched = stream.command(&site, "anchors switch --yes").await;
    assert!(switched.assert_exit_code(0).stdout.contains(&other.to_lowercase()), "{switched:?}");
    stream.mine_until_anchored(&chain, 1).await;
    let found = verify_anchor(&node.api(), &batch).await;
    assert_eq!(
        (anchor_status_and_chain_id(&found).0, &found["contract"]),
        (true, &json!(other.to_lowercase()))
    );
    let shown = stream.command(&site, &format!("anchors show {batch} --output json")).await.json(0);
    assert_eq!(shown["attempts"].as_array().unwrap().len(), 2, "{shown}");
}

pub(crate) async fn admins_can_anchor_only_their_own_streams(site: Arc<TestEnvironment>) {
    let chain = AnchorTestChain::start().await;
    let node = chain.configure_node(site.node_spec("data")).start().await;
    let api = node.api();
    let stream = AnchoredTestStream::new(&node).await;
    let other = AnchoredTestStream::new(&node).await;
    let mine = stream.commit().await;
    let theirs = other.commit().await;
    let key = async |author: &TestEventAuthor, body: Value| {
        let path = format!("/api/v1/agents/{}/api-keys", author.agent_id);
        let created = api.post(&path, body.to_string()).await.json();
        api.with_key(created["apiKey"].as_str().unwrap())
    };
    let tenant = stream.author.stream.tenant_id;
    let admin = key(&stream.author, json!({ "tenantId": tenant, "admin": true })).await;
    let reader = key(&stream.author, json!({ "tenantId": tenant, "readOnly": true })).await;
    let anchor = |batch: &str| json!({ "batch_id": batch }).to_string();

    assert!(matches!(admin.post("/api/v1/ves/anchor", anchor(&mine)).await.status, 200 | 202));
    assert_eq!(reader.post("/api/v1/ves/anchor", anchor(&mine)).await.status, 403);
    admin.post("/api/v1/ves/anchor", anchor(&theirs)).await.assert_error(404, "BATCH_NOT_FOUND");
    until(async || verify_anchor(&api, &mine).await["anchored_on_chain"] == true).await;
    assert_eq!(anchor_status_and_chain_id(&verify_anchor(&reader, &mine).await), (true, 31_337));
    reader.get(&format!("/api/v1/ves/anchor/{theirs}/verify")).await.assert_error(404, "BATCH_NOT_FOUND");
    reader.get(&format!("/api/v1/anchors/{theirs}")).await.assert_error(404, "BATCH_NOT_FOUND");
    let foreign = other.author.path("", "").replace("/ves/?", "/anchors?");
    assert_eq!(reader.get(&foreign).await.status, 403);
    assert_eq!(reader.get("/api/v1/anchors/status").await.status, 403);
    assert_eq!(admin.get("/api/v1/anchors/status").await.json()["configured"], true);
    assert_eq!(
        admin
            .post("/api/v1/ves/commitments/anchor", other.author.commit_request_body(None, None))
            .await
            .status,
        403
    );
    let of = |author: &TestEventAuthor| {
        json!({ "tenant_id": author.stream.tenant_id, "store_id": author.stream.store_id }).to_string()
    };
    assert_eq!(admin.post("/api/v1/anchors/retry", of(&stream.author)).await.json()["unblocked"], 0);
    assert_eq!(admin.post("/api/v1/anchors/retry", of(&other.author)).await.status, 403);
    let half = json!({ "tenant_id": tenant }).to_string();
    admin.post("/api/v1/anchors/retry", half).await.assert_error(400, "INVALID_FIELD_VALUE");
    let report = json!({ "chain_tx_hash": format!("0x{}", "11".repeat(32)), "chain_id": 1 }).to_string();
    for (method, path, body) in [
        ("POST", "/api/v1/anchors/retry".to_owned(), "{}"),
        ("POST", "/api/v1/anchors/switch".to_owned(), ""),
        ("GET", "/v1/commitments/pending".to_owned(), ""),
        ("POST", format!("/v1/commitments/{mine}/anchored"), report.as_str()),
    ] {
        let answer = admin.request(method, &path, body.to_owned()).await;
        assert_eq!(
            (answer.status, &answer.body()["code"]),
            (403, &json!("insufficient_permissions")),
            "{path}"
        );
    }
    // A node that does its own anchoring rejects external anchor reports.
    let taken = api.post(&format!("/v1/commitments/{mine}/anchored"), report).await;
    taken.assert_error(409, "ANCHOR_CONFLICT");
    assert_eq!(taken.body()["error"]["details"]["code"], "ANCHORS_ITSELF");
}

pub(crate) async fn external_service_reports_its_anchors(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let api = node.api();
    let stream = AnchoredTestStream::new(&node).await;
    let first = stream.commit().await;
    let second = stream.commit().await;
    for path in ["/api/v1/ves/anchor", "/api/v1/anchor"] {
        let refused = api.post(path, json!({ "batch_id": first }).to_string()).await;
        refused.assert_error(503, "ANCHOR_NOT_CONFIGURED");
    }
    let refused =
        api.post("/api/v1/ves/commitments/anchor", stream.author.commit_request_body(None, None)).await;
    refused.assert_error(503, "ANCHOR_NOT_CONFIGURED");
    let status = stream.command(&site, "anchors status").await;
    assert!(status.assert_exit_code(0).stdout.contains("not set up on this node"), "{status:?}");

    let waiting = async || api.get("/v1/commitments/pending").await.json();
    let seen = waiting().await;
    assert_eq!(seen["total"], 2, "{seen}");
    let local = api.get(&format!("/api/v1/ves/commitments/{first}")).await.json();
    let hex = |name: &str| format!("0x{}", local[name].as_str().unwrap());
    let expected = json!({
        "batch_id": first, "tenant_id": local["tenant_id"], "store_id": local["store_id"],
        "prev_state_root": hex("prev_state_root"), "new_state_root": hex("new_state_root"),
        "events_root": hex("merkle_root"), "sequence_start": 1, "sequence_end": 3, "event_count": 3,
        "committed_at": local["committed_at"], "chain_tx_hash": null,
    });
    assert_eq!(seen["commitments"][0], expected);
    let limited = api.get("/v1/commitments/pending?limit=1").await.json();
    assert_eq!((limited["commitments"].as_array().unwrap().len(), &limited["total"]), (1, &json!(2)));

    let hash = |byte: &str| format!("0x{}", byte.repeat(32));
    let path = format!("/v1/commitments/{first}/anchored");
    let report = |byte: &str| {
        json!({ "chain_tx_hash": hash(byte), "chain_id": 84_532_001, "block_number": 7, "gas_used": 90_000 })
            .to_string()
    };
    let taken = api.post(&path, report("ab")).await.json();
    assert_eq!((&taken["status"], &taken["chain_tx_hash"]), (&json!("anchored"), &json!(hash("ab"))));
    assert_eq!(api.post(&path, report("ab")).await.json()["status"], "already_anchored");
    let other = api.post(&path, report("cd")).await;
    other.assert_error(409, "ANCHOR_CONFLICT");
    assert_eq!(other.body()["error"]["details"]["chain_tx_hash"], hash("ab"));
    api.post("/v1/commitments/64527dd3-a654-4410-9327-e58a1492ce77/anchored", report("ab"))
        .await
        .assert_error(404, "BATCH_NOT_FOUND");
    api.post(&path, json!({ "chain_tx_hash": "0x12", "chain_id": 1 }).to_string())
        .await
        .assert_error(400, "INVALID_REQUEST_BODY");

    let left = waiting().await;
    assert_eq!((&left["total"], &left["commitments"][0]["batch_id"]), (&json!(1), &json!(second)));
    let marked = api.get(&format!("/api/v1/ves/commitments/{first}")).await.json();
    assert_eq!((&marked["is_anchored"], &marked["chain_block_number"]), (&json!(true), &json!(7)));
    let rows = stream.anchor_rows().await;
    assert_eq!((&rows[0]["state"], &rows[1]["state"]), (&json!("anchored"), &json!("pending")));
    assert_eq!(rows[0]["gas_share"], 90_000);
}

pub(crate) async fn admin_tool_anchors_directly_from_database(site: Arc<TestEnvironment>) {
    let chain = AnchorTestChain::start().await;
    let mut node = site.node_spec("data").start().await;
    let stream = AnchoredTestStream::new(&node).await;
    let author = stream.author.clone();
    author.append_events(&node.api(), 9).await;
    node.terminate();
    assert!(node.wait_for_exit().await.success());

    let place = match site.database_url() {
        Some(url) => format!("--database-url {url}"),
        None => format!("--data {}", site.path("data").display()),
    };
    let tenant = author.stream.tenant_id;
    let store = author.stream.store_id;
    let tool = async |environment: &[(&str, String)], more: &str| {
        let environment: Vec<(&str, &str)> =
            environment.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let line = format!(
            "admin ves-commit-and-anchor --tenant-id {tenant} --store-id {store} --json {place} {more}"
        );
        let words: Vec<&str> = line.split_whitespace().collect();
        bowline_with_env(&site.path(""), &environment, &words, "").await
    };
    let with = |name: &'static str, value: &str| {
        let mut settings = chain.settings();
        settings.retain(|(known, _)| *known != name);
        settings.push((name, value.to_owned()));
        settings
    };
    let created = tool(&chain.settings(), "--max-events 4").await.json(0);
    assert_eq!((&created["sequence_start"], &created["sequence_end"]), (&json!(1), &json!(4)));
    assert!(["mined", "anchored"].contains(&created["status"].as_str().unwrap()), "{created}");
    let receipt = chain.call("eth_getTransactionReceipt", json!([created["chain_tx_hash"]])).await;
    assert_eq!((&receipt["status"], &receipt["to"]), (&json!("0x1"), &json!(chain.contract)));
    // Repeating a range returns the same commitment and does not anchor it again.
    let again = tool(&chain.settings(), "--sequence-start 1 --sequence-end 4").await.json(0);
    assert_eq!(
        (&again["batch_id"], &again["chain_tx_hash"]),
        (&created["batch_id"], &created["chain_tx_hash"])
    );
    // The error identifies the problem, and the commitment is kept.
    let stranger = tool(&with("SEQUENCER_PRIVATE_KEY", KEYS[2]), "--max-events 2").await;
    let refused = stranger.json(1);
    assert_eq!(refused["anchor_error"]["details"]["code"], "NOT_COMMITTER", "{refused}");
    assert!(stranger.stderr.contains("setCommitter"), "{stranger:?}");
    let half = tool(&chain.settings()[..3], "--max-events 1").await;
    assert!(half.assert_exit_code(2).stderr.contains("anchoring also requires"), "{half:?}");
    let none = tool(&[], "--max-events 1").await.json(1);
    assert_eq!(none["anchor_error"]["code"], "ANCHOR_NOT_CONFIGURED");

    // A node picks up the commitments that the tool left unanchored.
    let node = chain.configure_node(site.node_spec("data")).start().await;
    let stream = AnchoredTestStream { node: &node, author: author.clone() };
    let rows = stream.mine_until_anchored(&chain, 3).await;
    assert_eq!(rows[0]["tx_hash"], created["chain_tx_hash"]);
    if site.database_url().is_some() {
        // That node holds the lease now.
        let waited = tool(&chain.settings(), "--max-events 2").await;
        assert!(waited.stderr.contains("anchors for this database"), "{waited:?}");
        assert!(waited.json(0)["chain_tx_hash"].is_string());
        let audited = format!("admin backfill-ves-state-roots {place}");
        let words: Vec<&str> = audited.split_whitespace().collect();
        run_program(Path::new(BINARY), &site.path(""), &[], &words, "").await.assert_exit_code(0);
        stream.mine_until_anchored(&chain, 4).await;
    }
}
