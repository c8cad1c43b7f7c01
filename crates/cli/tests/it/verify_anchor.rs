//! Tests `bowline verify anchor` with valid and invalid exports from real nodes, against real contracts.
//!
//! The nodes really anchor their commitments. Commitments missing from the chain were never sent to it, and
//! the forged events are signed by their real agent.

use std::sync::Arc;

use bowline_conformance::free_port;
use serde_json::{Value, json};

use crate::author::TestEventAuthor;
use crate::client::TestApiClient;
use crate::commands::CliUser;
use crate::evm::{Anvil, CHAIN_ID};
use crate::node::{ADMIN_KEY, FinishedCommand, bowline, bowline_with_env};
use crate::site::{TestEnvironment, until};

/// Runs `verify anchor` as a third party who has an export and knows the chain and the contract.
struct AnchorVerifierCli<'a> {
    site: &'a TestEnvironment,
    url: String,
    contract: String,
}

impl<'a> AnchorVerifierCli<'a> {
    fn new(site: &'a TestEnvironment, anvil: &Anvil, contract: &str) -> Self {
        Self { site, url: anvil.url().to_owned(), contract: contract.to_owned() }
    }

    async fn run(&self, file: &str, more: &[&str]) -> FinishedCommand {
        let common = ["verify", "anchor", file, "--rpc-url", &self.url, "--contract", &self.contract];
        let words: Vec<&str> = common.into_iter().chain(more.iter().copied()).collect();
        bowline(&self.site.path(""), &words).await
    }

    async fn run_json(&self, file: &str, code: i32) -> Value {
        self.run(file, &["--confirmations", "2", "--output", "json"]).await.json(code)
    }
}

/// Exports the stream, or a range of it, to the file `name`.
async fn export(
    site: &TestEnvironment,
    api: &TestApiClient,
    author: &TestEventAuthor,
    range: &str,
    name: &str,
) {
    let export = api.get(&author.path("export", range)).await;
    assert_eq!(export.status, 200, "{}", export.text);
    site.write(name, export.text);
}

async fn anchored_stage(api: &TestApiClient, id: &str) -> Value {
    let explanation = api.get(&format!("/api/v1/ves/events/{id}/explain")).await.json();
    let steps = explanation["chapters"].as_array().unwrap().iter();
    steps.into_iter().find(|step| step["name"] == "anchored").cloned().unwrap_or_default()
}

pub(crate) async fn export_is_verified_against_the_chain(site: Arc<TestEnvironment>) {
    let anvil = Anvil::start(&[]);
    let contract = anvil.deploy_anchor_contract(&site).await;
    let node = anvil.configure_node(site.node_spec("data"), &contract).start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    author.append_events(&api, 12).await;
    let id = author.read(&api, 20).await[1].event_id.to_string();
    assert_eq!(anchored_stage(&api, &id).await, Value::Null);
    author.commit(&api, None, Some(4)).await.json();
    // The anchor is mined immediately, but is not final until it has enough confirmations.
    let stage_mentions = async |words: &str| {
        let step = anchored_stage(&api, &id).await;
        step["status"] == "pending" && step["told"].as_str().unwrap().contains(words)
    };
    until(async || stage_mentions("with 0 of 2 confirmations").await).await;
    anvil.mine(1).await;
    until(async || stage_mentions("with 1 of 2 confirmations").await).await;
    author.commit(&api, None, Some(8)).await.json();
    anvil.until_final(&api, &author).await;
    export(&site, &api, &author, "", "whole.ndjson").await;
    let verifier = AnchorVerifierCli::new(&site, &anvil, &contract);

    let found = verifier.run_json("whole.ndjson", 0).await;
    assert_eq!(
        (&found["anchored"], &found["final"], &found["missing"]),
        (&json!(true), &json!(2), &json!(0))
    );
    assert_eq!((&found["chain_id"], &found["contract"]), (&json!(31_337), &json!(contract)));
    assert_eq!((&found["contract_kind"], &found["anchored_event_count"]), (&json!("bowline"), &json!(8)));
    assert_eq!((&found["head"]["commitments_beyond"], &found["export"]["valid"]), (&json!(0), &json!(true)));
    let row = &found["commitments"][1];
    let block = anvil
        .call("eth_getBlockByNumber", json!([format!("{:#x}", row["block_number"].as_u64().unwrap()), false]))
        .await;
    let secs =
        i64::from_str_radix(block["timestamp"].as_str().unwrap().trim_start_matches("0x"), 16).unwrap();
    let time: bowline_types::Timestamp = row["block_time"].as_str().unwrap().parse().unwrap();
    assert_eq!(time.micros(), secs * 1_000_000);
    let asked = anvil
        .call(
            "eth_getBlockByNumber",
            json!([format!("{:#x}", found["block_number"].as_u64().unwrap()), false]),
        )
        .await;
    assert_eq!(asked["hash"], found["block_hash"]);
    let stage_mentions = verifier.run("whole.ndjson", &["--chain-id", CHAIN_ID]).await;
    for part in ["8 of 12 events", &contract, "one history per stream", "matches the file"] {
        assert!(stage_mentions.assert_exit_code(0).stdout.contains(part), "{part}: {stage_mentions:?}");
    }

    // Too few confirmations cause only a warning. Settings are also read from the environment.
    let environment = [("L2_RPC_URL", verifier.url.as_str()), ("SET_REGISTRY_ADDRESS", contract.as_str())];
    let words = ["verify", "anchor", "whole.ndjson", "--confirmations", "5000"];
    let warned = bowline_with_env(&site.path(""), &environment, &words, "").await;
    assert!(
        warned
            .assert_exit_code(0)
            .stderr
            .contains("warning: 2 of 2 are on the chain but not known to have 5000"),
        "{warned:?}"
    );
    assert!(warned.stdout.contains("2 unconfirmed"), "{warned:?}");

    let anchored = anchored_stage(&api, &id).await;
    assert_eq!(
        (&anchored["status"], &anchored["details"]["chain_id"]),
        (&json!("done"), &json!(31_337)),
        "{anchored}"
    );
    let receipt = anvil.call("eth_getTransactionReceipt", json!([anchored["details"]["tx_hash"]])).await;
    assert_eq!(receipt["status"], "0x1", "{anchored}");

    partial_exports_are_verified_against_the_chain(&site, &anvil, &verifier, &api, &author).await;
    invalid_exports_and_wrong_contracts_are_reported(&site, &verifier).await;
    drop(node);
    unanchored_commitment_is_reported_as_missing(&site, &verifier, &author).await;
    drop(anvil);
    let unreachable = verifier.run("whole.ndjson", &[]).await;
    assert!(
        unreachable.assert_exit_code(3).stderr.contains("no endpoint of the chain responds"),
        "{unreachable:?}"
    );
}

async fn partial_exports_are_verified_against_the_chain(
    site: &TestEnvironment,
    anvil: &Anvil,
    verifier: &AnchorVerifierCli<'_>,
    api: &TestApiClient,
    author: &TestEventAuthor,
) {
    export(site, api, author, "&from=1&to=4", "first.ndjson").await;
    let first = verifier.run_json("first.ndjson", 0).await;
    assert_eq!((&first["final"], &first["head"]["commitments_beyond"]), (&json!(1), &json!(1)), "{first}");
    let output = verifier.run("first.ndjson", &[]).await;
    assert!(output.assert_exit_code(0).stdout.contains("1 commitment after those of the file"), "{output:?}");
    export(site, api, author, "&from=5&to=12", "rest.ndjson").await;
    let rest = verifier.run_json("rest.ndjson", 0).await;
    assert_eq!((&rest["final"], &rest["head"]["commitments_beyond"]), (&json!(1), &Value::Null), "{rest}");
    export(site, api, author, "&from=9&to=12", "none.ndjson").await;
    let none = verifier.run("none.ndjson", &[]).await;
    assert!(none.assert_exit_code(2).stderr.contains("the export contains no commitment"), "{none:?}");
    assert!(none.stderr.contains("bowline commitments create --tenant"), "{none:?}");

    // The command falls back to the second endpoint when the first is unreachable.
    let unreachable_url = format!("http://127.0.0.1:{}", free_port());
    let both = format!("{unreachable_url},{}", anvil.url());
    bowline(
        &site.path(""),
        &["verify", "anchor", "whole.ndjson", "--rpc-url", &both, "--contract", &verifier.contract],
    )
    .await
    .assert_exit_code(0);
}

async fn invalid_exports_and_wrong_contracts_are_reported(
    site: &TestEnvironment,
    verifier: &AnchorVerifierCli<'_>,
) {
    let text = std::fs::read_to_string(site.path("whole.ndjson")).unwrap();
    let event = text.lines().find(|line| line.contains("\"sequence_number\":3,")).unwrap();
    site.write("changed.ndjson", text.replacen(event, &event.replacen("{\"n\":2}", "{\"n\":7}", 1), 1));
    let changed = verifier.run("changed.ndjson", &["--output", "json"]).await;
    assert_eq!(changed.json(1)["sequence_number"], 3, "{changed:?}");
    // An export with a commitment removed fails verification.
    let commitment = text.lines().find(|line| line.starts_with("{\"commitment\"")).unwrap();
    site.write("left_out.ndjson", text.replacen(&format!("{commitment}\n"), "", 1));
    verifier.run("left_out.ndjson", &[]).await.assert_exit_code(1);

    let elsewhere =
        AnchorVerifierCli { contract: format!("0x{}", "12".repeat(20)), url: verifier.url.clone(), site };
    let nothing = elsewhere.run("whole.ndjson", &[]).await;
    assert!(nothing.assert_exit_code(2).stderr.contains("there is no contract at 0x1212"), "{nothing:?}");
    let chain = verifier.run("whole.ndjson", &["--chain-id", "5"]).await;
    assert!(chain.assert_exit_code(2).stderr.contains("the chain has the id 31337, not 5"), "{chain:?}");
    let unnamed =
        bowline(&site.path(""), &["verify", "anchor", "whole.ndjson", "--rpc-url", &verifier.url]).await;
    assert!(unnamed.assert_exit_code(2).stderr.contains("SET_REGISTRY_ADDRESS"), "{unnamed:?}");
    let unnamed =
        bowline(&site.path(""), &["verify", "anchor", "whole.ndjson", "--contract", &verifier.contract])
            .await;
    assert!(unnamed.assert_exit_code(2).stderr.contains("L2_RPC_URL"), "{unnamed:?}");
}

/// Creates another commitment with anchoring turned off, and asserts that it is reported as missing from the
/// chain.
async fn unanchored_commitment_is_reported_as_missing(
    site: &TestEnvironment,
    verifier: &AnchorVerifierCli<'_>,
    author: &TestEventAuthor,
) {
    let node = site.node_spec("data").start().await;
    let api = node.api();
    let third = author.commit(&api, None, None).await.json();
    export(site, &api, author, "", "more.ndjson").await;
    let found = verifier.run_json("more.ndjson", 1).await;
    assert_eq!(
        (&found["final"], &found["missing"], &found["anchored"]),
        (&json!(2), &json!(1), &json!(false))
    );
    assert_eq!(found["commitments"][2]["standing"], "missing");
    let output = verifier.run("more.ndjson", &["--confirmations", "2"]).await;
    let named = format!(
        "commitment {} over 9 to 12 is not on the chain: the contract has the stream up to event 8 only",
        third["batch_id"].as_str().unwrap()
    );
    assert!(output.assert_exit_code(1).stderr.contains(&named), "{output:?}");
    assert!(output.stdout.contains("2 final, 1 missing"), "{output:?}");
    let id = author.read(&api, 20).await[11].event_id.to_string();
    let waiting = anchored_stage(&api, &id).await;
    assert_eq!(waiting["status"], "pending", "{waiting}");
    assert!(waiting["told"].as_str().unwrap().contains("anchoring is not configured"), "{waiting}");
}

pub(crate) async fn conflicting_stream_history_fails_verification(site: Arc<TestEnvironment>) {
    let anvil = Anvil::start(&[]);
    let contract = anvil.deploy_anchor_contract(&site).await;
    let verifier = AnchorVerifierCli::new(&site, &anvil, &contract);
    let author = TestEventAuthor::new();
    let node = anvil.configure_node(site.node_spec("data"), &contract).start().await;
    let api = node.api();
    assert_eq!(author.register(&api).await.status, 200);
    author.append_events(&api, 6).await;
    author.commit(&api, None, None).await.json();
    anvil.until_final(&api, &author).await;

    // The same agent writes a different history of the same stream to another node. That export is valid on
    // its own.
    let other = site.node_spec("other").start().await;
    let forged = other.api();
    assert_eq!(author.register(&forged).await.status, 200);
    author.append_events(&forged, 6).await;
    author.commit(&forged, None, None).await.json();
    export(&site, &forged, &author, "", "fork.ndjson").await;
    bowline(&site.path(""), &["verify", "export", "fork.ndjson", "--unpinned"]).await.assert_exit_code(0);
    let output = verifier.run("fork.ndjson", &[]).await;
    let words =
        "the chain has a conflicting history for the stream: different data is committed up to event 6";
    assert!(output.assert_exit_code(1).stderr.contains(words), "{output:?}");
    assert!(output.stderr.contains("do not trust the export"), "{output:?}");
    // A node that tries to anchor the conflicting history detects the fork, and reports it when explaining
    // its events.
    drop(other);
    let other = anvil.configure_node(site.node_spec("other"), &contract).start().await;
    let forged = other.api();
    let id = author.read(&forged, 10).await[0].event_id.to_string();
    until(async || anchored_stage(&forged, &id).await["status"] == "wrong").await;
    let wrong = anchored_stage(&forged, &id).await;
    assert_eq!(wrong["details"]["code"], "FORKED", "{wrong}");
    assert!(wrong["told"].as_str().unwrap().contains("the chain has a conflicting history"), "{wrong}");
    drop(other);
    let other = site.node_spec("other").start().await;
    let forged = other.api();
    // A stream that the contract has no record of.
    let unanchored_author = TestEventAuthor::registered(&forged).await;
    unanchored_author.append_events(&forged, 3).await;
    unanchored_author.commit(&forged, None, None).await.json();
    export(&site, &forged, &unanchored_author, "", "unheard.ndjson").await;
    let output = verifier.run("unheard.ndjson", &[]).await;
    assert!(
        output.assert_exit_code(1).stderr.contains("the contract has no record of this stream"),
        "{output:?}"
    );
}

pub(crate) async fn corrections_are_verified_against_the_chain(site: Arc<TestEnvironment>) {
    let anvil = Anvil::start(&[]);
    let contract = anvil.deploy_anchor_contract(&site).await;
    let verifier = AnchorVerifierCli::new(&site, &anvil, &contract);
    let node = anvil.configure_node(site.node_spec("data"), &contract).start().await;
    let api = node.api();
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let author = TestEventAuthor::registered(&api).await;
    author.append_events(&api, 8).await;
    let first = author.commit(&api, None, Some(4)).await.json();
    author.commit(&api, None, None).await.json();
    anvil.until_final(&api, &author).await;
    site.damage_commitment(1, "merkle_root").await;
    let bad = first["batch_id"].as_str().unwrap();
    let correction = person.run_json(&format!("commitments correct {bad} --reason bad-sector")).await;
    anvil.until_final(&api, &author).await;
    export(&site, &api, &author, "", "corrected.ndjson").await;
    let found = verifier.run_json("corrected.ndjson", 0).await;
    let standings: Vec<&Value> =
        found["commitments"].as_array().unwrap().iter().map(|row| &row["standing"]).collect();
    assert_eq!(standings, ["replaced", "final", "final"], "{found}");
    assert_eq!(
        (&found["commitments"][0]["corrected_by"], &found["anchored_event_count"]),
        (&correction["batch_id"], &json!(8))
    );
    assert_eq!(found["head"]["commitments_beyond"], 0, "{found}");
    let output = verifier.run("corrected.ndjson", &[]).await;
    assert!(output.assert_exit_code(0).stdout.contains("correction"), "{output:?}");
    assert!(output.stderr.contains("warning: 1 commitment is replaced by corrections"), "{output:?}");

    let id = author.read(&api, 20).await[1].event_id.to_string();
    let anchored = anchored_stage(&api, &id).await;
    assert_eq!(
        (&anchored["status"], &anchored["details"]["corrects"]),
        (&json!("done"), &json!(bad)),
        "{anchored}"
    );
}

pub(crate) async fn export_is_verified_against_the_original_contract_kind(site: Arc<TestEnvironment>) {
    let anvil = Anvil::start(&[]);
    let contract = anvil.deploy_original_contract().await;
    let verifier = AnchorVerifierCli::new(&site, &anvil, &contract);
    let node = anvil.configure_node(site.node_spec("data"), &contract).start().await;
    let api = node.api();
    let author = TestEventAuthor::registered(&api).await;
    author.append_events(&api, 6).await;
    author.commit(&api, None, Some(3)).await.json();
    anvil.until_final(&api, &author).await;
    export(&site, &api, &author, "", "original.ndjson").await;
    let found = verifier.run_json("original.ndjson", 0).await;
    assert_eq!((&found["contract_kind"], &found["final"]), (&json!("original"), &json!(1)), "{found}");
    assert_eq!((&found["commitments"][0]["block_number"], &found["head"]), (&Value::Null, &Value::Null));
    // The commitment was not yet on the chain that many blocks ago.
    let young = verifier.run("original.ndjson", &["--confirmations", "4000"]).await;
    assert!(young.assert_exit_code(0).stderr.contains("warning: 1 of 1"), "{young:?}");
    let all = anvil.call("eth_blockNumber", json!([])).await;
    let all = u64::from_str_radix(all.as_str().unwrap().trim_start_matches("0x"), 16).unwrap().to_string();
    let young = verifier.run("original.ndjson", &["--confirmations", &all]).await;
    assert!(young.assert_exit_code(0).stdout.contains("1 unconfirmed"), "{young:?}");
    drop(node);

    let node = site.node_spec("data").start().await;
    author.commit(&node.api(), None, None).await.json();
    export(&site, &node.api(), &author, "", "more.ndjson").await;
    let output = verifier.run("more.ndjson", &["--confirmations", "2"]).await;
    assert!(
        output.assert_exit_code(1).stderr.contains("does not have this Merkle root under this ID"),
        "{output:?}"
    );
}
