//! Tests `bowline chain` as a user runs it: accounts, contracts, blocks, offline proofs, snapshots and the
//! external ledger.
//!
//! Each command's output is compared with the node's own responses.

use std::sync::Arc;

use bowline_chain::keys;
use bowline_types::{StreamId, source_stream};
use serde_json::{Value, json};

use crate::casper::listener_api;
use crate::chain_node::{
    CHAIN_ID, COUNTER_CONTRACT, FAUCET_AMOUNT, TestWallet, account_of, assert_root, copy_module_to_site,
    head, increment, peer_settings, rpc_call, settings, start_chain_node, status,
};
use crate::commands::CliUser;
use crate::node::{ADMIN_KEY, FinishedCommand, Node, RunningCommand, bowline};
use crate::site::{TestEnvironment, until};

pub(crate) async fn cli_deploys_calls_and_proves_a_contract(site: Arc<TestEnvironment>) {
    let node = start_chain_node(&site.node_spec("data").config(&settings(&json!({})))).await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    copy_module_to_site(&site, "counter.wasm");
    let account = person.run_json("chain keys create").await["account"].clone();
    // An existing key is never overwritten.
    person.run("chain keys create").await.assert_exit_code(1);
    assert_eq!(person.run_json("chain keys list").await["accounts"][0]["account"], account);
    let poor = person.run("chain deploy acc://counter.acme counter.wasm").await;
    assert!(poor.assert_exit_code(1).stderr.contains("bowline chain faucet"), "{poor:?}");
    person.run("chain faucet").await.assert_exit_code(0);
    let found = person.run_json("chain account").await;
    assert_eq!(found, json!({ "account": account, "balance": FAUCET_AMOUNT, "nonce": 0, "nextNonce": 0 }));

    person.run("chain deploy acc://counter.acme counter.wasm").await.assert_exit_code(0);
    let called = person.run_json(r#"chain call acc://counter.acme increment {"amount":5}"#).await;
    assert_eq!((&called["success"], &called["events"][0]["type"]), (&json!(true), &json!("Changed")));
    let simulated =
        person.run_json(r#"chain call acc://counter.acme increment {"amount":7} --simulate"#).await;
    assert_eq!(simulated["return"], hex::encode("12"), "{simulated}");
    let failed = person.run(r#"chain call acc://counter.acme decrement {"amount":6}"#).await;
    assert!(failed.assert_exit_code(1).stderr.contains("the count would be less than 0"), "{failed:?}");
    let query_result = person.run_json("chain call acc://counter.acme get --query").await;
    assert_eq!(query_result["value"], hex::encode("5"), "neither the simulation nor the failure counts");

    assert_proofs_verify_offline(&site, &person).await;
    transaction_appears_in_every_lookup_command(&person, &called).await;
    events_are_listed_and_followed(&site, &node, &person).await;
    contracts_have_versions(&site, &person).await;

    bind_command_stores_contract_key_binding(&site, &node, &person).await;
    blocks_are_committed_and_exported(&person).await;

    person.run("chain keys create bob").await.assert_exit_code(0);
    person.run("chain transfer bob 7").await.assert_exit_code(0);
    assert_eq!(person.run_json("chain account bob").await["balance"], 7);
    let peer = listener_api(&node, "chain api").await;
    let again = person.run_json(&format!("chain replay --node {}", peer.address())).await;
    assert_eq!((&again["equal"], &again["from"]), (&json!(true), &json!(1)), "{again}");
}

/// Verifies state proofs offline, using only files and pinned values.
async fn assert_proofs_verify_offline(site: &TestEnvironment, person: &CliUser) {
    let verifies = async |more: &str| -> FinishedCommand {
        let words: Vec<&str> = ["verify", "state-proof"].into_iter().chain(more.split(' ')).collect();
        bowline(&site.path(""), &words).await
    };
    let proof = person.run("chain proof acc://counter.acme count").await.assert_exit_code(0).stdout.clone();
    site.write("proof.json", &proof);
    let height = serde_json::from_str::<Value>(&proof).unwrap()["height"].clone();
    let block = person.run_json(&format!("chain block {height}")).await;
    site.write("block.json", block.to_string());
    let sequencer = block["sequencer"].as_str().unwrap();
    let root = block["stateRoot"].as_str().unwrap();
    let checked = verifies(&format!("proof.json --sequencer {sequencer} --output json")).await.json(0);
    assert_eq!((&checked["exists"], &checked["value"]), (&json!(true), &json!(hex::encode("5"))));
    assert_eq!((&checked["height"], &checked["state_root"]), (&height, &json!(root)));
    verifies(&format!("proof.json --root {root}")).await.assert_exit_code(0);
    verifies(&format!("proof.json --header block.json --sequencer {sequencer}")).await.assert_exit_code(0);

    let wrong = "ab".repeat(32);
    let mut padded: Value = serde_json::from_str(&proof).unwrap();
    padded["paid"] = json!(true);
    site.write("padded.json", padded.to_string());
    site.write("other.json", json!({"signedHeader": block["signedHeader"], "stateRoot": wrong}).to_string());
    let named = verifies("padded.json --header other.json --unpinned --output json").await.json(0);
    assert_eq!(named["state_root"], root);
    for member in ["block.stateRoot", "paid"] {
        assert!(named["unproven"].as_array().unwrap().contains(&json!(member)), "{named}");
    }
    let named = verifies(&format!("padded.json --root {root}")).await;
    assert!(named.assert_exit_code(0).stdout.contains("height, paid"), "{named:?}");
    verifies(&format!("proof.json --root {wrong}")).await.assert_exit_code(1);
    verifies(&format!("proof.json --sequencer {wrong}")).await.assert_exit_code(1);
    verifies(&format!("proof.json --sequencer {sequencer} --chain {CHAIN_ID}")).await.assert_exit_code(0);
    verifies(&format!("proof.json --sequencer {sequencer} --chain other")).await.assert_exit_code(1);
    let mut later: Value = serde_json::from_str(&proof).unwrap();
    later["height"] = json!(u32::MAX);
    site.write("later.json", later.to_string());
    verifies(&format!("later.json --sequencer {sequencer}")).await.assert_exit_code(1);
    let changed = proof.replace(&format!("\"{}\"", hex::encode("5")), &format!("\"{}\"", hex::encode("6")));
    assert_ne!(changed, proof);
    site.write("changed.json", changed);
    verifies("changed.json --unpinned").await.assert_exit_code(1);

    let absent =
        person.run("chain proof acc://counter.acme nothing").await.assert_exit_code(0).stdout.clone();
    site.write("absent.json", absent);
    assert_eq!(verifies("absent.json --unpinned --output json").await.json(0)["exists"], false);
}

async fn transaction_appears_in_every_lookup_command(person: &CliUser, called: &Value) {
    let hash = called["hash"].as_str().unwrap();
    let height = &called["height"];
    assert_eq!(person.run_json(&format!("chain receipt {hash}")).await, *called);
    let sent = person.run_json(&format!("chain tx {hash}")).await;
    assert_eq!((&sent["status"], &sent["height"]), (&json!("included"), height));
    let block = person.run_json(&format!("chain block {height}")).await;
    assert_eq!(block["transactions"][0]["hash"], hash, "{block}");
    let life = person.run_json(&format!("chain explain {hash}")).await;
    let steps: Vec<&Value> = life["chapters"].as_array().unwrap().iter().map(|step| &step["name"]).collect();
    assert!(steps.starts_with(&[&json!("included"), &json!("executed")]), "{life}");
    let above = height.as_u64().unwrap() + 1;
    let listed = person.run_json(&format!("chain blocks --cursor {above} --limit 2")).await;
    assert_eq!((listed["data"].as_array().unwrap().len(), &listed["data"][0]["height"]), (2, height));
    assert_eq!(listed["next"], above - 2);
    let status = person.run_json("chain status").await;
    assert_eq!((&status["mode"], &status["problem"]), (&json!("sequencer"), &Value::Null), "{status}");
    // Check the human-readable output too, and lookups of unknown hashes.
    for line in ["chain status", "chain blocks", "chain block", "chain contracts", "chain account"] {
        person.run(line).await.assert_exit_code(0);
    }
    for line in ["chain receipt", "chain tx", "chain explain"] {
        assert!(
            person
                .run(&format!("{line} {hash}"))
                .await
                .assert_exit_code(0)
                .stdout
                .contains(&height.to_string())
        );
        person.run(&format!("{line} {}", "ab".repeat(32))).await.assert_exit_code(1);
    }
}

async fn events_are_listed_and_followed(site: &TestEnvironment, node: &Node, person: &CliUser) {
    let listed = person.run("chain events --no-follow --contract acc://counter.acme").await;
    assert!(listed.assert_exit_code(0).stdout.contains(r#"Changed {"count":5}"#), "{listed:?}");
    let words = ["--url", node.address(), "--api-key", ADMIN_KEY, "--output", "json", "chain", "events"];
    let mut follower = RunningCommand::start(&site.path(""), &[&words[..], &["--from", "1"]].concat());
    let event = async |follower: &mut RunningCommand| -> Value {
        serde_json::from_str(&follower.next_line().await).unwrap()
    };
    assert_eq!(event(&mut follower).await["data"], hex::encode(r#"{"count":5}"#));
    person.run(r#"chain call acc://counter.acme increment {"amount":1}"#).await.assert_exit_code(0);
    assert_eq!(event(&mut follower).await["data"], hex::encode(r#"{"count":6}"#));
    assert_eq!(follower.interrupt().await, Some(130));
}

async fn contracts_have_versions(site: &TestEnvironment, person: &CliUser) {
    copy_module_to_site(site, "counter-assemblyscript.wasm");
    person.run("chain upgrade acc://counter.acme counter-assemblyscript.wasm").await.assert_exit_code(0);
    let active = async || {
        let found = person.run_json("chain contracts acc://counter.acme").await;
        found["versions"].as_array().unwrap().iter().map(|one| one["active"] == true).collect::<Vec<_>>()
    };
    assert_eq!(active().await, [true, false]);
    person.run("chain activate acc://counter.acme 2").await.assert_exit_code(0);
    assert_eq!(active().await, [false, true]);
    person.run("chain activate acc://counter.acme 3").await.assert_exit_code(1);
    person.run("chain pause acc://counter.acme").await.assert_exit_code(0);
    assert_eq!(person.run_json("chain contracts").await["contracts"][0]["paused"], true);
    person.run("chain call acc://counter.acme increment").await.assert_exit_code(1);
    person.run("chain resume acc://counter.acme").await.assert_exit_code(0);
    person.run("chain call acc://counter.acme increment").await.assert_exit_code(0);
}

async fn bind_command_stores_contract_key_binding(site: &TestEnvironment, node: &Node, person: &CliUser) {
    let binding = json!({ "key_book": "acc://a.acme/book", "key_page": "acc://a.acme/book/1", "key_hash": "ab".repeat(32) });
    site.write("binding.json", binding.to_string());
    assert_eq!(person.run_json("chain bind acc://counter.acme binding.json").await["success"], true);
    let key = hex::encode(keys::binding(&COUNTER_CONTRACT.parse().unwrap()));
    let found = rpc_call(&node.api(), "getProof", json!({ "stateKey": key })).await.unwrap();
    assert!(
        found["proof"]["value"].as_str().unwrap().contains(&hex::encode("acc://a.acme/book/1")),
        "{found}"
    );
    person.run("chain bind acc://counter.acme proof.json").await.assert_exit_code(2);
}

/// Blocks are ordinary events, so they can be committed and exported.
async fn blocks_are_committed_and_exported(person: &CliUser) {
    let StreamId { tenant_id, store_id } = source_stream(&format!("accumen/{CHAIN_ID}").parse().unwrap());
    let of = format!("--tenant {tenant_id} --store {store_id}");
    person.run(&format!("commitments create {of}")).await.assert_exit_code(0);
    let export = person.run(&format!("export --out - {of}")).await.assert_exit_code(0).stdout.clone();
    assert!(
        ["BlockTransactions", "ContractEvent", "{\"commitment\""].iter().all(|part| export.contains(part))
    );
    person.run_with_stdin(&export, "verify export -").await.assert_exit_code(0);
}

pub(crate) async fn snapshot_is_exported_and_imported_as_file(site: Arc<TestEnvironment>) {
    let [makes, follows] = peer_settings(&json!({}));
    let node = start_chain_node(&site.node_spec("data").config(&makes)).await;
    let wallet = TestWallet::with_counter(&node.api()).await;
    wallet.execute(increment()).await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let created = person.run_json("chain snapshots create").await;
    assert_eq!(person.run_json("chain snapshots list").await, json!({ "data": [created] }));
    person.run("chain snapshots export whole.snapshot").await.assert_exit_code(0);

    let imports = async |file: &str, more: &[&str]| -> FinishedCommand {
        let words = ["--data", "copy", "chain", "snapshots", "import", file];
        bowline(&site.path(""), &[&words[..], more].concat()).await
    };
    let mut bytes = std::fs::read(site.path("whole.snapshot")).unwrap();
    site.write("cut.snapshot", &bytes[..bytes.len() - 1]);
    let cut = imports("cut.snapshot", &[]).await;
    assert!(cut.assert_exit_code(1).stderr.contains("is truncated"), "{cut:?}");
    *bytes.last_mut().unwrap() ^= 1;
    site.write("changed.snapshot", &bytes);
    let changed = imports("changed.snapshot", &[]).await;
    assert!(changed.assert_exit_code(1).stderr.contains("is damaged"), "{changed:?}");
    let own = account_of(1).to_string();
    let other = account_of(2).to_string();
    imports("whole.snapshot", &["--sequencer", &other]).await.assert_exit_code(1);
    imports("whole.snapshot", &["--sequencer", &own]).await.assert_exit_code(0);
    imports("whole.snapshot", &[]).await.assert_exit_code(1);

    // A follower starts from the snapshot and has none of the earlier blocks.
    let follower = start_chain_node(&site.node_spec("copy").config(&follows)).await;
    let called = wallet.execute(increment()).await;
    assert_root(&follower.api(), &head(&node.api()).await).await;
    assert!(rpc_call(&follower.api(), "getBlockHeader", json!({ "height": 1 })).await.is_err());
    let found = rpc_call(&follower.api(), "getTxReceipt", json!({ "hash": called["hash"] })).await.unwrap();
    assert_eq!(found["height"], called["height"]);

    // A replay of the later blocks also starts from the snapshot.
    let peer = listener_api(&node, "chain api").await;
    let again =
        person.run_json(&format!("chain replay --node {} --from {}", peer.address(), called["height"])).await;
    assert_eq!((&again["equal"], &again["base"]), (&json!(true), &created["height"]), "{again}");
}

/// The external ledger is the simulator that ships for trying out the bridge.
pub(crate) async fn blocks_are_anchored_on_the_external_ledger(site: Arc<TestEnvironment>) {
    let identity = json!({ "url": "acc://accumen.acme", "public_key": account_of(1), "acme": 1_000, "credits": 100_000 });
    site.write("identities.json", json!([identity]).to_string());
    let words = ["--output", "json", "accumulate-simulator", "--listen", "127.0.0.1:0", "--block-ms", "0"];
    let words = [&words[..], &["--identities", "identities.json"]].concat();
    let mut simulator = RunningCommand::start(&site.path(""), &words);
    let started: Value = serde_json::from_str(&simulator.next_line().await).unwrap();
    let bridge = json!({
        "enable_bridge": true, "endpoints": [started["endpoint"]], "key_page": "acc://accumen.acme/book/1",
        "anchor_every_blocks": 1,
    });
    let key = hex::encode([1; 32]);
    let spec = site.node_spec("data").config(&settings(&json!({ "bridge": bridge, "private_key": key })));
    let node = start_chain_node(&spec).await;
    let wallet = TestWallet::with_counter(&node.api()).await;
    let called = wallet.execute(increment()).await;
    let person = CliUser::with_key(&site, &node, ADMIN_KEY);
    let line = format!("chain receipt {}", called["hash"].as_str().unwrap());
    until(async || !person.run_json(&line).await["l0TxIds"].as_array().unwrap().is_empty()).await;
    until(async || {
        status(&node.api()).await["bridge"]["last_anchor_height"].as_u64() >= called["height"].as_u64()
    })
    .await;
    let bridge = status(&node.api()).await["bridge"].clone();
    assert_eq!((&bridge["connected"], &bridge["failed"]), (&json!(true), &json!(0)), "{bridge}");
    for line in ["chain dead-letters", "dead-letters list --kind chain"] {
        assert_eq!(person.run_json(line).await["data"], json!([]));
    }
    person.run(&format!("chain retry {COUNTER_CONTRACT}")).await.assert_exit_code(2);
    assert_eq!(simulator.interrupt().await, Some(0));
}
