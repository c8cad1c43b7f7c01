//! End-to-end tests of recording templates, transitions and proofs in the workflow contract.
//!
//! The chain is a mock server that executes each deploy immediately, following the rules in the contract's
//! source: its argument names and types, its seven transitions, and one proof per approved record.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bowline_conformance::free_port;
use bowline_types::TenantId;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::approvals::{ApprovalsTestOrganization, purchase_workflow};
use crate::approvals_chain::{casper_node_spec_with, deploy_result, serve};
use crate::approvals_decisions::{REQUESTS, add_signed_in_user, create_draft, perform_action, vote};
use crate::node::Node;
use crate::site::{TestEnvironment, closed_url, until};

const TRANSITIONS: [(u8, u8); 7] = [(0, 1), (0, 30), (1, 10), (1, 11), (1, 20), (20, 10), (20, 11)];
/// The SHA-256 of `abc`.
const COMMENT_HASH: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

/// A mock chain with the workflow contract. Record numbers keep increasing even after the records are
/// cleared.
#[derive(Debug, Default)]
pub(crate) struct MockWorkflowChain {
    pub(crate) records: BTreeMap<u8, MockWorkflowRecord>,
    /// The execution results, keyed by deploy hash.
    pub(crate) results: BTreeMap<String, Value>,
    /// Whether another account cancels each record as soon as it exists, which the contract allows.
    pub(crate) cancels_new_records: bool,
    last_number: u8,
}

#[derive(Debug)]
pub(crate) struct MockWorkflowRecord {
    hashes: [String; 2],
    /// Each transition's state, role mask and comment hash.
    history: Vec<(u8, u64, String)>,
    proof: Option<String>,
}

impl MockWorkflowRecord {
    fn state(&self) -> u8 {
        self.history.last().map_or(0, |(state, ..)| *state)
    }
}

impl MockWorkflowChain {
    /// Starts serving a new chain on `port`.
    pub(crate) async fn start(port: u16) -> Arc<Mutex<Self>> {
        let chain = Arc::new(Mutex::new(Self::default()));
        let served_chain = Arc::clone(&chain);
        let listener = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
        serve(listener, move |call| {
            match served_chain.lock().unwrap().respond(call["method"].as_str().unwrap(), &call["params"]) {
                Ok(result) => json!({ "jsonrpc": "2.0", "id": 1, "result": result }),
                Err(code) => {
                    json!({ "jsonrpc": "2.0", "id": 1, "error": { "code": code, "message": "not there" } })
                }
            }
        });
        chain
    }

    fn respond(&mut self, method: &str, params: &Value) -> Result<Value, i64> {
        match method {
            "chain_get_block" => {
                let header = json!({ "header": { "timestamp": "2026-01-01T00:00:00Z" } });
                Ok(json!({ "block_with_signatures": { "block": { "Version2": header } } }))
            }
            "chain_get_state_root_hash" => Ok(json!({ "state_root_hash": "0a".repeat(32) })),
            "account_put_deploy" => {
                let hash = params["deploy"]["hash"].as_str().unwrap().to_owned();
                if !self.results.contains_key(&hash) {
                    let executed = self.execute(&params["deploy"]["session"]["StoredContractByHash"]);
                    let result = executed.unwrap_or_else(|code| {
                        json!({ "Version2": { "error_message": format!("User error: {code}"), "effects": [] } })
                    });
                    self.results.insert(hash.clone(), result);
                }
                Ok(json!({ "deploy_hash": hash }))
            }
            "info_get_deploy" => {
                let result = self.results.get(params["deploy_hash"].as_str().unwrap()).ok_or(-32_000)?;
                Ok(json!({ "execution_info": { "block_hash": "0b".repeat(32), "execution_result": result } }))
            }
            "state_get_dictionary_item" => {
                let key = &params["dictionary_identifier"]["ContractNamedKey"]["dictionary_item_key"];
                let number: u8 = key.as_str().unwrap().parse().unwrap();
                let record = self.records.get(&number).ok_or(-32_003)?;
                // The state is followed by the creator, two timestamps and the completed flag.
                let rest = "00".repeat(32 + 8 + 8 + 1);
                let bytes = format!("01{number:02x}{}{:02x}{rest}", record.hashes.concat(), record.state());
                Ok(json!({ "stored_value": { "CLValue": { "bytes": bytes } } }))
            }
            other => panic!("{other} is not asked for"),
        }
    }

    /// Executes a call and returns its result or the contract's error code.
    fn execute(&mut self, session: &Value) -> Result<Value, u16> {
        let argument = |name: &str, cl_type: Value| {
            let found = session["args"].as_array().unwrap().iter().find(|pair| pair[0] == name).unwrap();
            assert_eq!(found[1]["cl_type"], cl_type, "{name}");
            hex::decode(found[1]["bytes"].as_str().unwrap()).unwrap()
        };
        let hash = |name: &str| hex::encode(argument(name, json!({ "ByteArray": 32 })));
        let entry_point = session["entry_point"].as_str().unwrap();
        if entry_point == "create_workflow" {
            self.last_number += 1;
            let hashes = [hash("template_hash"), hash("data_hash")];
            let result = deploy_result(&hashes, &self.last_number.to_string());
            let history = if self.cancels_new_records { vec![(30, 0, String::new())] } else { Vec::new() };
            self.records.insert(self.last_number, MockWorkflowRecord { hashes, history, proof: None });
            return Ok(result);
        }
        // A U256 is encoded as its length followed by its bytes.
        let record = self.records.get_mut(&argument("workflow_id", json!("U256"))[1]).ok_or(1_u16)?;
        match entry_point {
            "transition_state" => {
                let to_state = argument("to_state", json!("U8"))[0];
                let roles = u64::from_le_bytes(argument("actor_role", json!("U64")).try_into().unwrap());
                if !TRANSITIONS.contains(&(record.state(), to_state)) {
                    return Err(2);
                }
                record.history.push((to_state, roles, hash("comment_hash")));
            }
            "register_compliance_proof" if record.state() != 10 => return Err(12),
            "register_compliance_proof" if record.proof.is_some() => return Err(11),
            "register_compliance_proof" => record.proof = Some(hash("proof_hash")),
            other => panic!("the contract has no entry point {other}"),
        }
        Ok(json!({ "Version2": { "error_message": null, "effects": [] } }))
    }
}

async fn start(site: &TestEnvironment, port: u16, settings: &str) -> Node {
    let spec = casper_node_spec_with(site, &closed_url(), &closed_url(), settings)
        .env("CASPER_USE_SIDECAR", "false");
    spec.env("CASPER_NODE_URL", &format!("http://127.0.0.1:{port}/rpc")).start().await
}

/// Publishes a workflow whose state IDs differ from the contract's.
async fn publish(org: &ApprovalsTestOrganization) -> Value {
    let mut template = purchase_workflow(1);
    template["onChain"] = json!(true);
    template["distinctApprovers"] = json!(false);
    let states =
        [json!({"id": 5, "name": "Board"}), json!({"id": 6, "name": "Cancelled", "isTerminal": true})];
    template["states"].as_array_mut().unwrap().extend(states);
    template["transitions"].as_array_mut().unwrap().extend([
        json!({"fromState": 1, "toState": 5, "name": "Escalate", "requiredRoles": ["APPROVER"]}),
        json!({"fromState": 5, "toState": 10, "name": "Approve", "requiredRoles": ["APPROVER"]}),
        json!({"fromState": 1, "toState": 6, "name": "Cancel", "requiredRoles": ["REQUESTER"]}),
    ]);
    org.admin_api().post("/api/v1/workflows", template.to_string()).await.body()["data"].take()
}

/// Waits until the first `calls` calls of a recording are confirmed, and returns the resource at `path`.
async fn until_calls_confirmed(org: &ApprovalsTestOrganization, path: &str, calls: usize) -> Value {
    let read = async || org.admin_api().get(path).await.json()["data"].take();
    for index in 0..calls {
        until(async || read().await["recording"]["calls"][index]["isConfirmed"] == true).await;
    }
    read().await
}

fn record_number(subject: &Value) -> u8 {
    assert_eq!(subject["recording"]["status"], "CONFIRMED_ONCHAIN", "{subject}");
    subject["recording"]["workflowId"].as_str().unwrap().parse().unwrap()
}

fn strip_hash_prefix(hash: &Value) -> String {
    hash.as_str().unwrap().trim_start_matches("0x").to_owned()
}

pub(crate) async fn an_approval_is_recorded_once_across_a_crash(site: Arc<TestEnvironment>) {
    let port = free_port();
    let chain = MockWorkflowChain::start(port).await;
    let mut node = start(&site, port, "").await;
    let org = ApprovalsTestOrganization::new(&node, TenantId::random()).await;
    let requester = add_signed_in_user(&org, "requester", &["REQUESTER"]).await.1;
    let approver = add_signed_in_user(&org, "approver", &["APPROVER", "ADMIN"]).await.1;
    let workflow = publish(&org).await;
    let template =
        until_calls_confirmed(&org, &format!("/api/v1/workflows/{}", workflow["id"].as_str().unwrap()), 1)
            .await;

    let id = create_draft(&requester, &workflow, json!({})).await;
    vote(&requester, &id, 1).await;
    assert_eq!(vote(&approver, &id, 11).await, "REJECTED");
    perform_action(&requester, &id, "resubmit", json!({"comment": "abc"})).await;
    vote(&approver, &id, 5).await;
    assert_eq!(vote(&approver, &id, 10).await, "APPROVED");
    // The chain has executed the first transition, and the node may not know it yet.
    until(async || chain.lock().unwrap().results.len() >= 3).await;
    node.kill();
    site.expire_leases().await;
    let node = node.restart().await;
    let org = ApprovalsTestOrganization::new(&node, org.organization).await;
    let request = until_calls_confirmed(&org, &format!("{REQUESTS}/{id}"), 4).await;
    let shown =
        org.admin_api().get(&format!("/api/v1/casper/workflow/{}", record_number(&request))).await.json();
    assert_eq!(shown["data"]["state"], 10);

    let chain = chain.lock().unwrap();
    let record = &chain.records[&record_number(&request)];
    let no_comment = "00".repeat(32);
    assert_eq!(
        record.history,
        [(1, 1, COMMENT_HASH.to_owned()), (20, 10, no_comment.clone()), (10, 10, no_comment)]
    );
    assert_eq!(record.proof, Some(strip_hash_prefix(&request["proofHash"])));
    assert_eq!(chain.records[&record_number(&template)].hashes[0], strip_hash_prefix(&workflow["hash"]));
    assert_eq!(chain.results.len(), 6, "the template, the record, three transitions and the proof");
}

pub(crate) async fn unapproved_outcomes_are_recorded_on_chain_when_configured(site: Arc<TestEnvironment>) {
    let port = free_port();
    let chain = MockWorkflowChain::start(port).await;
    let node = start(&site, port, "    record_unapproved: true\n").await;
    let org = ApprovalsTestOrganization::new(&node, TenantId::random()).await;
    let requester = add_signed_in_user(&org, "requester", &["REQUESTER"]).await.1;
    let approver = add_signed_in_user(&org, "approver", &["APPROVER"]).await.1;
    let workflow = publish(&org).await;
    let mut ended = Vec::new();
    for (who, state, expected) in [(&approver, 11, vec![1, 11]), (&requester, 6, vec![30])] {
        let id = create_draft(&requester, &workflow, json!({})).await;
        vote(&requester, &id, 1).await;
        vote(who, &id, state).await;
        ended.push((id, expected));
    }
    for (id, expected) in ended {
        let request = until_calls_confirmed(&org, &format!("{REQUESTS}/{id}"), 1 + expected.len()).await;
        let chain = chain.lock().unwrap();
        let record = &chain.records[&record_number(&request)];
        let states: Vec<u8> = record.history.iter().map(|(state, ..)| *state).collect();
        assert_eq!((states, &record.proof), (expected, &None));
    }
}
