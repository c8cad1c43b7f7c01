//! Tests the files of the chain and the agents: in a backup, corrupted, inconsistent with the store, and on a
//! disk whose sync fails.
//!
//! Corruption is simulated by flipping a bit in the file of a stopped node. Sync failures are injected with
//! strace.

use std::fs;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::agents_node::{self, AgentTestOrganization, agent_host_stats, increment_message};
use crate::backup_history::{edit_manifest, run_store_command};
use crate::backups::stop;
use crate::chain_node::{
    TestWallet, account_of, assert_root, counter_value, head, increment, peer_settings, rpc_call, settings,
    start_chain_node, status, wait_for_receipt,
};
use crate::commands::CliUser;
use crate::node::{ADMIN_KEY, FinishedCommand, Node, NodeLaunchSpec, RunningCommand};
use crate::site::{TestEnvironment, until};
use crate::strace::{AttachedTracer, SyscallFault};

async fn doctor(site: &TestEnvironment, node: &Node, check: &str) -> FinishedCommand {
    CliUser::with_key(site, node, ADMIN_KEY).run(&format!("doctor --check {check}")).await
}

/// Flips a bit in every occurrence of `pattern` in the file.
fn corrupt_file(site: &TestEnvironment, file: &str, pattern: &[u8]) {
    let mut bytes = fs::read(site.path(file)).unwrap();
    let places: Vec<_> = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(pattern)).collect();
    assert!(!places.is_empty(), "{file} does not contain the pattern");
    places.into_iter().for_each(|at| bytes[at + pattern.len() - 1] ^= 1);
    site.write(file, bytes);
}

/// Starts a simulated ledger that knows the key `known`. Returns it with the settings of a chain that writes
/// to it with key 1.
async fn start_ledger_with_bridge_settings(site: &TestEnvironment, known: u8) -> (RunningCommand, String) {
    let identity = json!({ "url": "acc://accumen.acme", "public_key": account_of(known), "acme": 1_000, "credits": 100_000 });
    site.write("identities.json", json!([identity]).to_string());
    let line =
        "--output json accumulate-simulator --listen 127.0.0.1:0 --block-ms 0 --identities identities.json";
    let mut simulator = RunningCommand::start(&site.path(""), &line.split(' ').collect::<Vec<_>>());
    let started: Value = serde_json::from_str(&simulator.next_line().await).unwrap();
    let bridge = json!({
        "enable_bridge": true, "endpoints": [started["endpoint"]], "key_page": "acc://accumen.acme/book/1",
        "anchor_every_blocks": 1,
    });
    (simulator, settings(&json!({ "bridge": bridge, "private_key": hex::encode([1; 32]) })))
}

async fn until_anchored(node: &Node) {
    let height = head(&node.api()).await.0;
    until(async || status(&node.api()).await["bridge"]["last_anchor_height"].as_u64() >= Some(height)).await;
}

pub(crate) async fn backup_of_snapshot_bootstrapped_node_starts_without_peers(site: Arc<TestEnvironment>) {
    let [makes, follows] = peer_settings(&json!({}));
    let sequencer = start_chain_node(&NodeLaunchSpec::new(site.path("data")).config(&makes)).await;
    let wallet = TestWallet::with_counter(&sequencer.api()).await;
    let person = CliUser::with_key(&site, &sequencer, ADMIN_KEY);
    person.run_json("chain snapshots create").await;
    person.run("chain snapshots export whole.snapshot").await.assert_exit_code(0);
    run_store_command(&site, "chain snapshots import whole.snapshot --data joined").await.assert_exit_code(0);
    let follower = start_chain_node(&site.node_spec("joined").config(&follows)).await;
    let called = wallet.execute(increment()).await;
    let seen = head(&sequencer.api()).await;
    assert_root(&follower.api(), &seen).await;
    let created = run_store_command(&site, "backup create --destination backup --data joined --include-keys")
        .await
        .json(0);
    stop(follower).await;
    stop(sequencer).await;
    run_store_command(&site, "backup create --destination stopped --data joined").await.assert_exit_code(0);

    for destination in ["backup", "stopped"] {
        run_store_command(&site, &format!("backup verify --destination {destination} --data joined"))
            .await
            .assert_exit_code(0);
        run_store_command(
            &site,
            &format!("backup restore --destination {destination} --data fresh --replace"),
        )
        .await
        .assert_exit_code(0);
        let alone = start_chain_node(&site.node_spec("fresh").config(&follows)).await;
        assert_root(&alone.api(), &seen).await;
        rpc_call(&alone.api(), "getTxReceipt", json!({ "hash": called["hash"] })).await.unwrap();
        alone.until_logged("Wrote a snapshot").await;
        stop(alone).await;
    }

    // Earlier releases left out the chain's files.
    edit_manifest(&site, &created, |manifest| {
        manifest["files"].as_array_mut().unwrap().retain(|file| file["part"] != "chain")
    });
    assert_eq!(
        run_store_command(&site, "backup verify --destination backup").await.json(1)["missing"][0]["kind"],
        "chain"
    );
    let restored =
        run_store_command(&site, "backup restore --destination backup --data other --replace").await;
    assert!(restored.assert_exit_code(0).stderr.contains("joined from a snapshot"), "{restored:?}");
}

pub(crate) async fn backup_includes_mempool_and_bridge_outbox(site: Arc<TestEnvironment>) {
    let (simulator, config) = start_ledger_with_bridge_settings(&site, 1).await;
    let spec = site.node_spec("data").config(&config);
    let node = start_chain_node(&spec).await;
    let wallet = TestWallet::with_counter(&node.api()).await;
    until_anchored(&node).await;
    simulator.interrupt().await;
    until(async || status(&node.api()).await["bridge"]["pending"].as_u64() > Some(1)).await;
    let waiting = wallet.submit(&wallet.sign(2, increment())).await.unwrap();
    run_store_command(&site, "backup create --destination backup --data data --include-keys")
        .await
        .assert_exit_code(0);
    stop(node).await;

    run_store_command(&site, "backup restore --destination backup --data fresh --replace")
        .await
        .assert_exit_code(0);
    let node = start_chain_node(&site.node_spec("fresh").config(&config)).await;
    assert!(status(&node.api()).await["bridge"]["pending"].as_u64() > Some(0));
    wallet.connected_to(&node).submit(&wallet.sign(1, increment())).await.unwrap();
    assert_eq!(wait_for_receipt(&node.api(), waiting).await["success"], true);
}

pub(crate) async fn damaged_files_of_the_chain_are_set_aside_and_rebuilt(site: Arc<TestEnvironment>) {
    let (_simulator, config) = start_ledger_with_bridge_settings(&site, 1).await;
    let spec = site.node_spec("data").config(&config);
    let mut node = start_chain_node(&spec).await;
    let wallet = TestWallet::with_counter(&node.api()).await;
    wallet.submit(&wallet.sign(9, increment())).await.unwrap();
    let files = ["pool", "state", "bridge"].map(|name| format!("data/chain/{name}.redb"));
    for round in 1..=4 {
        until_anchored(&node).await;
        stop(node).await;
        for file in &files {
            let bytes = fs::read(site.path(file)).unwrap();
            match round {
                1 => corrupt_file(&site, file, b".acme"),
                2 => drop(site.write(file, &bytes[..bytes.len() / 2])),
                3 => drop(site.write(file, "")),
                _ => drop(site.write(file, vec![0; bytes.len()])),
            }
        }
        node = start_chain_node(&spec).await;
        wallet.connected_to(&node).execute(increment()).await;
        assert_eq!(counter_value(&node.api()).await, round);
        assert!(
            doctor(&site, &node, "chain_files")
                .await
                .assert_exit_code(2)
                .stdout
                .contains("must be sent again")
        );
        files.iter().for_each(|file| fs::remove_file(site.path(&format!("{file}.set-aside"))).unwrap());
        doctor(&site, &node, "chain_files").await.assert_exit_code(0);
    }
}

pub(crate) async fn chain_state_file_newer_than_the_database_is_set_aside_and_rebuilt(
    site: Arc<TestEnvironment>,
) {
    let spec = site.node_spec("data").config(&settings(&json!({})));
    let node = start_chain_node(&spec).await;
    let wallet = TestWallet::with_counter(&node.api()).await;
    site.execute_on_store("data", &format!("VACUUM INTO '{}'", site.path("early.db").display())).await;
    wallet.execute(increment()).await;
    stop(node).await;
    bowline_store::checkpoint_and_close_sqlite(&site.path("data/bowline.db")).unwrap();
    fs::rename(site.path("early.db"), site.path("data/bowline.db")).unwrap();

    let node = start_chain_node(&spec).await;
    wallet.connected_to(&node).execute(increment()).await;
    assert_eq!(counter_value(&node.api()).await, 1);
    assert!(
        doctor(&site, &node, "chain_files").await.assert_exit_code(2).stdout.contains("state.redb.set-aside")
    );
}

pub(crate) async fn corrupt_stored_value_quarantines_the_agent_that_owns_it(site: Arc<TestEnvironment>) {
    let spec = site.node_spec("data").config(&agents_node::settings(&json!({})));
    let node = spec.start().await;
    let team = AgentTestOrganization::create(&node);
    for (agent, add) in [("damaged", 987_654_321), ("intact", 5)] {
        team.deploy("counter", agent, json!({})).await;
        team.invoke_for_reply(agent, &json!({ "add": add })).await;
    }
    stop(node).await;
    corrupt_file(&site, "data/agents/agents.redb", b"987654321");
    // The second start finds no corruption, but the agent stays quarantined.
    for check in ["agents_store", "agents_failures"] {
        let node = spec.start().await;
        assert_eq!(team.reconnect(&node).agent("damaged").await["state"], "failed");
        assert_eq!(team.reconnect(&node).counter_values("intact").await, [5, 5]);
        doctor(&site, &node, check).await.assert_exit_code(2);
        stop(node).await;
    }

    // Only the page's checksum covers the name of a key.
    corrupt_file(&site, "data/agents/agents.redb", b"total");
    let node = spec.start().await;
    assert_eq!(agent_host_stats(&node).await["is_stopped"], true);
    doctor(&site, &node, "agents_store").await.assert_exit_code(2);
    stop(node).await;
    site.write("data/agents/agents.redb", "");
    assert!(spec.expect_startup_failure().await.stderr.contains("restore a backup"));
}

/// Makes the next sync of a file fail while `write` runs, and checks that the node reports it.
async fn fail_sync(site: &TestEnvironment, node: &Node, fault: (&str, &str), write: impl AsyncFn()) {
    let (file, call) = fault;
    let seen = site.path(&file.replace('/', "-"));
    let tracer =
        AttachedTracer::attach_to_files(node, &[file], Some(&SyscallFault::new(call, "EIO", 1)), seen).await;
    until(async || {
        write().await;
        tracer.was_injected()
    })
    .await;
    drop(tracer);
    until(async || node.api().get("/ready").await.status == 503).await;
    until(async || node.logged_errors().iter().any(|line| line.contains("Sync failed"))).await;
}

pub(crate) async fn a_failed_sync_stops_the_chain_until_a_restart(site: Arc<TestEnvironment>) {
    let (_simulator, config) = start_ledger_with_bridge_settings(&site, 1).await;
    let spec = site.node_spec("data").config(&config);
    let mut node = start_chain_node(&spec).await;
    let wallet = TestWallet::with_counter(&node.api()).await;
    let faults = [
        ("chain/pool.redb", "fdatasync"),
        ("chain/state.redb", "fdatasync"),
        ("chain/bridge.redb", "fdatasync"),
        ("chain", "fsync"),
    ];
    for (round, fault) in (1..).zip(faults) {
        let api = node.api();
        wallet.connected_to(&node).execute(increment()).await;
        let transfer = async || rpc_call(&api, "faucet", json!({ "account": wallet.account() })).await;
        fail_sync(&site, &node, fault, async || match fault.0 {
            "chain" => drop(api.post("/api/v1/chain/snapshots", "").await),
            _ => drop(transfer().await),
        })
        .await;
        assert!(transfer().await.is_err(), "{fault:?}");
        until(async || status(&api).await["stall"]["cause"] == "stopped").await;
        doctor(&site, &node, "chain_files").await.assert_exit_code(2);
        stop(node).await;
        node = start_chain_node(&spec).await;
        assert_eq!((counter_value(&node.api()).await, node.api().get("/ready").await.status), (round, 200));
    }
}

pub(crate) async fn a_failed_sync_stops_the_agents_store_until_a_restart(site: Arc<TestEnvironment>) {
    let spec = site.node_spec("data").config(&agents_node::settings(&json!({})));
    let node = spec.start().await;
    let team = AgentTestOrganization::create(&node);
    team.deploy("counter", "counter", json!({})).await;
    team.invoke_for_reply("counter", &json!({ "add": 7 })).await;
    let message = increment_message("counter", "exactly_once");
    fail_sync(&site, &node, ("agents/agents.redb", "fdatasync"), async || {
        assert_eq!(team.send(&message).await.status, 503)
    })
    .await;
    doctor(&site, &node, "agents_store").await.assert_exit_code(2);
    assert_eq!(team.send(&message).await.status, 503);
    stop(node).await;

    let node = spec.start().await;
    let team = team.reconnect(&node);
    assert!(team.send(&message).await.status < 300);
    team.until_idle("counter").await;
    assert_eq!(team.counter_values("counter").await[1], 8);
}

/// The ledger responds and blocks are produced, but the bridge's key is not on its key page. The test waits
/// for the full one-minute threshold in real time.
pub(crate) async fn a_bridge_that_does_not_advance_fails_doctor(site: Arc<TestEnvironment>) {
    let (_simulator, config) = start_ledger_with_bridge_settings(&site, 2).await;
    let node = start_chain_node(&site.node_spec("data").config(&config)).await;
    let wallet = TestWallet::funded(&node.api()).await;
    wallet.submit(&wallet.sign(9, increment())).await.unwrap();
    until(async || head(&node.api()).await.0 > 25).await;
    until(async || status(&node.api()).await["overdue"]["bridge_secs"].as_u64() > Some(63)).await;
    assert!(
        doctor(&site, &node, "chain_bridge").await.assert_exit_code(2).stdout.contains("has not advanced")
    );
    // A transaction that is waiting for an earlier nonce does not count as overdue.
    doctor(&site, &node, "chain_pool --check chain_blocks").await.assert_exit_code(0);
}
