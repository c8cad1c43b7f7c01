//! A contract's payment reaches the simulated Accumulate network once, whatever happens to its sequencer.
//!
//! The nodes are real processes. An account's payments are sent in order, so each test ends with a payment of 1 and then
//! compares the whole history.

use std::process::Command;
use std::sync::Arc;

use bowline_accumulate::simulator::{
    AccumulateSimulator, FaultKind, Options, SimulatedIdentity, SimulatorFault,
};
use bowline_accumulate::{TransactionBody, key_hash};
use bowline_chain::{Account, SignedTransaction, Transaction, TransactionAction};
use bowline_ves::SecretKey;
use serde_json::{Value, json};

use crate::agents_node::AgentTestOrganization;
use crate::chain_node::{
    CHAIN_ID, account_of, assert_root, head, peer_settings, rpc_call, settings, start_chain_node, status,
    submit_params, wait_for_receipt,
};
use crate::commands::CliUser;
use crate::node::{ADMIN_KEY, Node};
use crate::site::{TestEnvironment, until};

const PAYER: &str = "acc://payer.acme";

/// The seed byte of the bridge's key, which also owns the contract.
const BRIDGE_KEY_SEED: u8 = 9;

/// The source of a contract that pays the amount given in its input, or 1 by default.
const CONTRACT: &str = r#"(module
    (import "env" "l0_send_tokens" (func $send (param i32 i32 i32 i32 i64)))
    (import "accumen" "accuwasm_tx_data" (func $input (param i32 i32) (result i32)))
    (memory (export "memory") 1)
    (data (i32.const 32) "acc://accumen.acme/tokens")
    (data (i32.const 64) "acc://bob.acme/tokens")
    (data (i32.const 128) "PADDING")
    (func (export "tip") (call $send (i32.const 32) (i32.const 25) (i32.const 64) (i32.const 21) (i64.const 1)))
    (func (export "pay")
        (drop (call $input (i32.const 0) (i32.const 8)))
        (call $send (i32.const 32) (i32.const 25) (i32.const 64) (i32.const 21) (i64.load (i32.const 0)))))"#;

struct SimulatedAccumulateNetwork(AccumulateSimulator);

impl SimulatedAccumulateNetwork {
    async fn start() -> Self {
        let identity = |url: &str| SimulatedIdentity {
            url: url.parse().unwrap(),
            public_key: key().public(),
            acme: 100,
            credits: 100_000,
        };
        let identities = vec![identity("acc://accumen.acme"), identity("acc://bob.acme")];
        Self(
            AccumulateSimulator::start(Options { block_ms: 20, identities, ..Options::default() })
                .await
                .unwrap(),
        )
    }

    fn settings(&self) -> Value {
        json!({
            "genesis": [{ "account": account_of(BRIDGE_KEY_SEED), "balance": 1_000_000_000 }],
            "bridge": {
                "enable_bridge": true, "endpoints": [self.0.endpoint()], "key_page": "acc://accumen.acme/book/1",
                "private_key": hex::encode([BRIDGE_KEY_SEED; 32]), "anchor_every_blocks": 2,
            },
        })
    }

    /// Waits for a payment of `amount`, and returns all payments.
    async fn until_paid(&self, amount: u128) -> Vec<u128> {
        let payments = || -> Vec<u128> {
            let history = self.0.history(&"acc://accumen.acme/tokens".parse().unwrap()).into_iter();
            history
                .filter_map(|sent| match sent.body {
                    TransactionBody::SendTokens { to } => Some(to[0].amount),
                    _ => None,
                })
                .collect()
        };
        until(async || payments().contains(&amount)).await;
        payments()
    }

    /// Resends the payment of 700 once the node's bridge has taken over and its chain is past the abandoned `height`.
    async fn assert_resend_pays_nothing(&self, node: &Node, height: u64) {
        let api = node.api();
        until(async || api.get("/bridge/stats").await.json()["height"].as_u64() > Some(height)).await;
        assert!(execute(node, 2, pay(700)).await > height);
        execute(node, 3, pay(1)).await;
        assert_eq!(self.until_paid(1).await, [700, 1]);
    }
}

pub(crate) async fn a_resend_after_a_forced_promotion_is_paid_once(site: Arc<TestEnvironment>) {
    let network = SimulatedAccumulateNetwork::start().await;
    let [makes, follows] = peer_settings(&network.settings());
    let mut first = start_chain_node(&site.node_spec("first").config(&makes)).await;
    let mut second = start_chain_node(&site.node_spec("second").config(&follows)).await;
    deploy(&first).await;
    assert_root(&second.api(), &head(&first.api()).await).await;
    second.kill();
    let height = execute(&first, 2, pay(700)).await;
    network.until_paid(700).await;
    first.kill();
    let second = second.restart().await;
    until(async || status(&second.api()).await["is_leading"] == true).await;
    CliUser::with_key(&site, &second, ADMIN_KEY).run_json("chain promote --force --yes").await;
    network.assert_resend_pays_nothing(&second, height).await;
}

pub(crate) async fn story_reports_rejected_bridge_write_as_problem(site: Arc<TestEnvironment>) {
    let network = SimulatedAccumulateNetwork::start().await;
    let mut chain = network.settings();
    chain["bridge"]["anchor_every_blocks"] = 1_000_000.into();
    chain["bridge"]["write_metadata"] = false.into();
    let node = start_chain_node(&site.node_spec("data").config(&settings(&chain))).await;
    deploy(&node).await;
    execute(&node, 2, pay(2)).await;
    network.until_paid(2).await;
    network.0.inject_fault(SimulatorFault::new(FaultKind::Reject, "submit", 1));
    let api = AgentTestOrganization::create(&node).api;
    let outsider = AgentTestOrganization::create(&node).api;
    let action = json!({ "action_type": "call_contract", "config": { "contract": PAYER, "entry": "tip" }, "secrets": {}, "callers": ["client:*"] });
    let defined = api.request("PUT", "/api/v1/actions/tip", action.to_string()).await;
    assert!(defined.status < 300, "{}", defined.text);
    let call = api
        .post("/api/v1/actions/tip/calls?wait=20", r#"{"arguments":{},"idempotency_key":"a"}"#)
        .await
        .body();
    assert_eq!(call["data"]["state"], "succeeded", "{call}");
    let path = "/api/v1/stories?status=needs_attention";
    until(async || api.get(path).await.json()["data"][0]["id"] == call["data"]["story_id"]).await;
    assert_eq!(outsider.get(path).await.json()["data"], json!([]));
    let fix = api.get(path).await.json()["data"][0]["problems"][0]["fix"].take();
    CliUser::with_key(&site, &node, ADMIN_KEY)
        .run_json(fix.as_str().unwrap().trim_start_matches("bowline "))
        .await;
    assert_eq!(network.until_paid(1).await, [2, 1]);
    until(async || api.get(path).await.json()["data"] == json!([])).await;
}

pub(crate) async fn explain_shows_a_payment_that_has_not_been_sent(site: Arc<TestEnvironment>) {
    let node = start_chain_node(
        &site
            .node_spec("data")
            .config(&settings(&json!({ "private_key": hex::encode([BRIDGE_KEY_SEED; 32]) }))),
    )
    .await;
    deploy(&node).await;
    let height = execute(&node, 2, pay(700)).await;
    let api = node.api();
    let block = rpc_call(&api, "getBlock", json!({ "height": height })).await.unwrap();
    let hash = block["transactions"][0]["hash"].as_str().unwrap();
    let life = api.get(&format!("/api/v1/chain/transactions/{hash}/explain")).await.json();
    let last = life["chapters"].as_array().unwrap().last().unwrap();
    assert!(last["name"] == "done_outside" && last["status"] == "pending", "{life}");
}

pub(crate) async fn a_resend_after_a_restore_is_paid_once(site: Arc<TestEnvironment>) {
    let network = SimulatedAccumulateNetwork::start().await;
    let settings = settings(&network.settings());
    let mut node = start_chain_node(&site.node_spec("data").config(&settings)).await;
    deploy(&node).await;
    let mut node = back_up(&site, &mut node).await;
    let height = execute(&node, 2, pay(700)).await;
    network.until_paid(700).await;
    node.kill();
    let restored = start_chain_node(&site.node_spec("backup").config(&settings)).await;
    network.assert_resend_pays_nothing(&restored, height).await;
}

pub(crate) async fn blocks_recovered_from_a_peer_are_not_paid_again(site: Arc<TestEnvironment>) {
    let network = SimulatedAccumulateNetwork::start().await;
    let [makes, follows] = peer_settings(&network.settings());
    let mut first = start_chain_node(&site.node_spec("first").config(&makes)).await;
    let second = start_chain_node(&site.node_spec("second").config(&follows)).await;
    deploy(&first).await;
    let mut first = back_up(&site, &mut first).await;
    execute(&first, 2, pay(700)).await;
    network.until_paid(700).await;
    assert_root(&second.api(), &head(&first.api()).await).await;
    first.kill();
    let restored = start_chain_node(&site.node_spec("backup").config(&makes)).await;
    execute(&restored, 3, pay(1)).await;
    assert_eq!(network.until_paid(1).await, [700, 1]);
}

pub(crate) async fn sequencers_sharing_a_database_fail_over_and_pay_once(site: Arc<TestEnvironment>) {
    let network = SimulatedAccumulateNetwork::start().await;
    let mut chain = network.settings();
    chain["private_key"] = hex::encode([1; 32]).into();
    let mut leader = start_chain_node(&site.node_spec("first").config(&settings(&chain))).await;
    deploy(&leader).await;
    let mut standby = start_chain_node(&site.node_spec("second").config(&settings(&chain))).await;
    for nonce in [2, 4] {
        // The leader stalls while its bridge works on the payment, and wakes up after its successor has paid.
        execute(&leader, nonce, pay(nonce)).await;
        leader.pause();
        site.expire_leases().await;
        execute(&standby, nonce + 1, pay(nonce + 1)).await;
        network.until_paid((nonce + 1).into()).await;
        leader.resume();
        std::mem::swap(&mut leader, &mut standby);
    }
    execute(&leader, 6, pay(1)).await;
    assert_eq!(network.until_paid(1).await, [2, 3, 4, 5, 1]);
}

pub(crate) async fn a_takeover_keeps_the_budget_dead_letters_and_transaction_ids(site: Arc<TestEnvironment>) {
    let network = SimulatedAccumulateNetwork::start().await;
    let mut chain = network.settings();
    chain["private_key"] = hex::encode([1; 32]).into();
    chain["bridge"]["anchor_every_blocks"] = 1_000_000.into();
    chain["bridge"]["write_metadata"] = false.into();
    // Operations may use 16 credits, which is five payments.
    chain["bridge"]["credits"] = json!({ "daily_budget": 20 });
    let stats = async |node: &Node| node.api().get("/bridge/stats").await.json();
    let letters =
        async |node: &Node| node.api().get("/api/v1/chain/bridge/dead-letters").await.json()["data"].clone();
    let mut first = start_chain_node(&site.node_spec("first").config(&settings(&chain))).await;
    deploy(&first).await;
    let mut second = start_chain_node(&site.node_spec("second").config(&settings(&chain))).await;
    let height = execute(&first, 2, pay(2)).await;
    let block = rpc_call(&first.api(), "getBlock", json!({ "height": height })).await.unwrap();
    let paid = block["transactions"][0]["hash"].as_str().unwrap().parse().unwrap();
    let ids = async |node: &Node| wait_for_receipt(&node.api(), paid).await["l0TxIds"].clone();
    until(async || ids(&first).await[0].is_string()).await;
    assert_eq!(ids(&second).await, ids(&first).await);

    network.0.inject_fault(SimulatorFault::new(FaultKind::Reject, "submit", 1));
    execute(&first, 3, pay(3)).await;
    until(async || stats(&first).await["failed"] == 1).await;
    assert_eq!(letters(&second).await, letters(&first).await);

    // As after an upgrade, only the first node's file has the records.
    second.kill();
    first.terminate();
    first.wait_for_exit().await;
    site.execute_on_store("first", "DELETE FROM chain_bridge_writes; DELETE FROM chain_bridge_spending")
        .await;
    site.expire_leases().await;
    let mut first = first.restart().await;
    until(async || status(&first.api()).await["is_leading"] == true).await;
    let second = second.restart().await;
    until(async || stats(&second).await["failed"] == 1).await;
    assert!(ids(&second).await[0].is_string() && stats(&second).await["spent_today"] == 6);

    let retry = json!({ "id": letters(&second).await[0]["id"] }).to_string();
    for expected in [true, false] {
        let response = second.api().post("/api/v1/chain/bridge/retry", retry.clone()).await;
        assert_eq!(response.json()["is_sent_again"], expected);
    }
    network.until_paid(3).await;

    first.kill();
    site.expire_leases().await;
    for nonce in 4..10 {
        execute(&second, nonce, pay(nonce)).await;
    }
    until(async || stats(&second).await["budget_exhausted"] == true).await;
    assert_eq!(network.until_paid(6).await, [2, 3, 4, 5, 6]);
    let first = first.restart().await;
    assert_eq!((stats(&first).await["spent_today"].clone(), letters(&first).await), (json!(15), json!([])));
}

fn key() -> SecretKey {
    SecretKey::from_seed([BRIDGE_KEY_SEED; 32])
}

fn pay(amount: u64) -> TransactionAction {
    TransactionAction::Call {
        contract: PAYER.parse().unwrap(),
        entry: "pay".to_owned(),
        input: amount.to_le_bytes().to_vec(),
        value: 0,
    }
}

/// Stops a node, copies its folder to `backup`, and starts it again.
async fn back_up(site: &TestEnvironment, node: &mut Node) -> Node {
    node.terminate();
    assert!(node.wait_for_exit().await.success());
    assert!(
        Command::new("cp").arg("-a").arg(node.data()).arg(site.path("backup")).status().unwrap().success()
    );
    node.restart().await
}

/// Deploys and binds the contract with nonces 0 and 1.
async fn deploy(node: &Node) {
    // Version 1 of the chain's rules requires a module of at least 1 KiB.
    let code = wat::parse_str(CONTRACT.replace("PADDING", &"x".repeat(1_024))).unwrap().into();
    execute(node, 0, TransactionAction::Deploy { contract: PAYER.parse().unwrap(), code, init: None }).await;
    let binding = json!({
        "key_book": "acc://accumen.acme/book", "key_page": "acc://accumen.acme/book/1", "key_hash": key_hash(&key().public()),
        "scope": { "send_tokens": [{ "from": "acc://*", "to": "acc://*", "amount_max": 700, "per_block_max": 9 }] },
    });
    execute(
        node,
        1,
        TransactionAction::Bind {
            contract: PAYER.parse().unwrap(),
            binding: serde_json::from_value(binding).unwrap(),
        },
    )
    .await;
}

/// Executes a transaction and returns its height. Equal arguments give the same signed bytes.
async fn execute(node: &Node, nonce: u64, action: TransactionAction) -> u64 {
    let api = node.api();
    let chain = CHAIN_ID.parse().unwrap();
    let unsigned = Transaction {
        chain,
        sender: Account::DEVELOPMENT,
        nonce,
        gas_limit: 5_000_000,
        gas_price: 1,
        valid_until: 0,
        action,
    };
    let signed = SignedTransaction::sign(unsigned, &key());
    until(async || rpc_call(&api, "submitTx", submit_params(&signed)).await.is_ok()).await;
    let receipt = wait_for_receipt(&api, signed.id()).await;
    assert_eq!(receipt["success"], true, "{receipt}");
    receipt["height"].as_u64().unwrap()
}
