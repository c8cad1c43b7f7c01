//! Tests that `bowline apply` detects a write that would fail before it writes anything.
//!
//! Every rejected file also contains a valid schema, which would be written first. That schema must not exist
//! afterward.

use std::sync::Arc;

use serde_json::{Value, json};
use uuid::Uuid;

use crate::agents_node::AgentTestOrganization;
use crate::apply::SECRET;
use crate::node::{ADMIN_KEY, FinishedCommand, Node, bowline_with_env};
use crate::site::{TestEnvironment, closed_url};

on_both! {
    apply_dry_run {
        quota_checks_count_the_whole_file,
        a_named_action_needs_a_usable_workflow,
    }

    ; Sqlite:
    apply_dry_run {
        the_node_validates_definitions_and_permissions,
    }
}

mod embedded {
    tests! { Sqlite:
        apply_dry_run {
            the_memory_limits_of_triggers_are_predicted_exactly,
            contracts_are_simulated,
            upgrade_is_validated_against_agent_state,
        }
    }
}

const CRATES_DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

struct ApplyTestTarget {
    site: Arc<TestEnvironment>,
    node: Node,
    team: AgentTestOrganization,
    key: String,
}

impl ApplyTestTarget {
    async fn start(site: Arc<TestEnvironment>, mut settings: Value) -> Self {
        settings["triggers"]["delivery"]["allow"] = json!(["127.0.0.1"]);
        settings["approvals"]["enabled"] = json!(true);
        settings["agents"]["enabled"] = json!(true);
        let node = site.node_spec(&Uuid::new_v4().to_string()).config(&settings.to_string()).start().await;
        Self { team: AgentTestOrganization::create(&node), site, node, key: ADMIN_KEY.to_owned() }
    }

    async fn apply(&self, file: &Value, flags: &[&str]) -> FinishedCommand {
        self.site.write("file.json", file.to_string());
        let environment = [("BOWLINE_URL", self.node.address()), ("BOWLINE_API_KEY", self.key.as_str())];
        let words =
            [&["apply", "-f", "file.json", "--organization", self.team.organization()], flags].concat();
        bowline_with_env(&self.site.path(""), &environment, &words, "").await
    }

    /// Asserts that both a dry run and a real run fail before the first write, with all of `words` in the
    /// error.
    async fn assert_fails_before_writing(&self, file: &Value, flags: &[&str], words: &[&str]) {
        for mode in [&["--dry-run"][..], &[]] {
            let ended = self.apply(file, &[flags, mode].concat()).await;
            let is_named =
                words.iter().chain(&["nothing was changed"]).all(|word| ended.stderr.contains(word));
            assert!(is_named, "{words:?}: {ended:?}");
        }
    }

    async fn assert_rejected(&self, mut file: Value, words: &[&str]) {
        let others = file["schemas"].as_array().cloned().unwrap_or_default();
        file["schemas"] = std::iter::once(schema("first")).chain(others).collect();
        self.assert_fails_before_writing(&file, &[], words).await;
        let path = format!("/api/v1/schemas?event_type=first&tenant_id={}", self.team.organization());
        assert_eq!(self.node.api().get(&path).await.json()["count"], 0);
    }
}

fn numbered_resources(count: usize, make: fn(&str) -> Value) -> Vec<Value> {
    (0..count).map(|number| make(&format!("r{number}"))).collect()
}

fn with_field(mut resource: Value, member: &str, value: Value) -> Value {
    resource[member] = value;
    resource
}

fn schema(name: &str) -> Value {
    json!({ "event_type": name, "schema": { "type": "object" } })
}

fn trigger(name: &str) -> Value {
    let condition = json!({ "condition_type": "event_type_equals", "value": "Sold" });
    json!({ "name": name, "registry": "line", "conditions": [condition], "actions": [append_action()] })
}

fn endpoint(name: &str) -> Value {
    json!({ "name": name, "config": { "url": closed_url(), "signing_secrets": [SECRET] } })
}

fn source(name: &str) -> Value {
    json!({ "name": name, "format": "github", "secret": SECRET })
}

fn action(name: &str) -> Value {
    let action = with_field(with_field(append_action(), "name", json!(name)), "secrets", json!({}));
    with_field(action, "callers", json!(["client:*"]))
}

fn agent(name: &str, module: &str, manifest: &Value) -> Value {
    json!({ "name": name, "module": format!("{CRATES_DIR}/agents/modules/{module}.wasm"), "manifest": manifest })
}

fn contract(name: &str) -> Value {
    json!({ "name": format!("acc://{name}.acme"), "module": format!("{CRATES_DIR}/chain/contracts/counter.wasm") })
}

fn workflow([submitter, approver]: [&str; 2]) -> Value {
    json!({
        "name": "Review",
        "states": [
            { "id": 0, "name": "Draft", "isInitial": true },
            { "id": 1, "name": "Review" },
            { "id": 10, "name": "Approved", "isTerminal": true, "outcome": "approved" },
        ],
        "transitions": [
            { "fromState": 0, "toState": 1, "name": "Submit", "requiredRoles": [submitter] },
            { "fromState": 1, "toState": 10, "name": "Approve", "requiredRoles": [approver] },
        ],
    })
}

pub(crate) async fn quota_checks_count_the_whole_file(site: Arc<TestEnvironment>) {
    let settings = json!({
        "triggers": { "per_tenant_max": 2 }, "agents": { "per_tenant_max": 2 },
        "schemas": { "schemas_per_tenant_max": 3, "schema_bytes_max": 100, "tenant_bytes_max": 110 },
    });
    let target = ApplyTestTarget::start(site, settings).await;
    target
        .apply(&json!({ "schemas": [schema("kept")], "endpoints": [endpoint("kept")] }), &[])
        .await
        .assert_exit_code(0);
    let sized = |bytes| with_field(schema("large"), "schema", json!({ "title": "x".repeat(bytes) }));
    let listener = agent("a", "echo", &json!({ "events": ["order.*"] }));
    let pair = agent("b", "echo", &json!({ "scaling": { "instances": 2 } }));
    for (file, words) in [
        (
            json!({ "schemas": numbered_resources(2, schema) }),
            ["schema r1", "schemas.schemas_per_tenant_max"],
        ),
        (json!({ "schemas": [sized(70)] }), ["schema large", "schemas.tenant_bytes_max"]),
        (json!({ "schemas": [sized(100)] }), ["schema large", "the maximum is 100"]),
        (
            json!({ "endpoints": [endpoint("e")], "triggers": [trigger("t")] }),
            ["trigger t", "triggers.per_tenant_max"],
        ),
        (
            json!({ "agents": [listener], "triggers": [trigger("t")] }),
            ["trigger t", "triggers.per_tenant_max"],
        ),
        (json!({ "agents": [listener, pair] }), ["agent b", "agents.per_tenant_max"]),
        (
            json!({ "inbound_sources": numbered_resources(101, source) }),
            ["source r100", "sources per organization"],
        ),
    ] {
        target.assert_rejected(file, &words).await;
    }
    // At the limit, an update is still allowed, and so is a trigger that replaces a subscription.
    target.apply(&json!({ "agents": [listener] }), &[]).await.assert_exit_code(0);
    let file = json!({
        "agents": [agent("a", "echo", &json!({}))], "triggers": [trigger("t")],
        "endpoints": [with_field(endpoint("kept"), "description", json!("changed"))],
    });
    target.apply(&file, &[]).await.assert_exit_code(0);
}

pub(crate) async fn the_memory_limits_of_triggers_are_predicted_exactly(site: Arc<TestEnvironment>) {
    let large = |name: &str| {
        let condition = json!({ "condition_type": "rate_limit", "operator": "gt", "value": 1000, "config": { "time_window": "5m" } });
        with_field(trigger(name), "conditions", json!([condition]))
    };
    for (limit, bytes_max) in [("triggers.tenant_bytes_max", 8 << 20), ("triggers.bytes_max", 1 << 20)] {
        let settings = json!({ "triggers": { "tenant_bytes_max": 1 << 20, "bytes_max": bytes_max } });
        let target = ApplyTestTarget::start(Arc::clone(&site), settings).await;
        let mut triggers = numbered_resources(100, large);
        target.assert_rejected(json!({ "triggers": triggers }), &[limit]).await;
        let error = target.apply(&json!({ "triggers": triggers }), &[]).await.stderr;
        let rejected = triggers
            .split_off((1..100).find(|number| error.contains(&format!("trigger r{number}:"))).unwrap());
        target.apply(&json!({ "triggers": triggers }), &[]).await.assert_exit_code(0);
        let api = target.team.admin_api().await;
        api.post("/api/v1/triggers", rejected[0].to_string()).await.assert_error(409, "TOO_MANY_TRIGGERS");
    }
}

pub(crate) async fn the_node_validates_definitions_and_permissions(site: Arc<TestEnvironment>) {
    let abi =
        site.write("shop.json", r#"[{"type": "event", "name": "Opened", "inputs": [], "anonymous": false}]"#);
    let shop = json!({ "name": "shop", "address": format!("0x{}", "11".repeat(20)), "abi": abi });
    let chain = json!({ "chain_id": 31337, "rpc_urls": closed_url(), "contracts": [shop] });
    let mut target = ApplyTestTarget::start(site, json!({ "indexer": { "chains": [chain] } })).await;
    target
        .apply(&json!({ "triggers": [trigger("stored")], "inbound_sources": [source("stored")] }), &[])
        .await
        .assert_exit_code(0);
    for name in ["new", "stored"] {
        let file = json!({ "triggers": [with_field(trigger(name), "registry", json!("shop"))] });
        target.assert_rejected(file, &["no event of `shop`", "Opened"]).await;
    }
    for (member, value) in [("name", "a.b"), ("format", "email"), ("secret", "short")] {
        target
            .assert_rejected(
                json!({ "inbound_sources": [with_field(source("s"), member, json!(value))] }),
                &[member],
            )
            .await;
    }

    let api = target.team.admin_api().await;
    let organization = target.team.organization().to_owned();
    let key = async |read_only: bool| {
        let request = json!({ "tenantId": organization, "readOnly": read_only }).to_string();
        let created = api.post(&format!("/api/v1/agents/{}/api-keys", Uuid::new_v4()), request).await.json();
        created["apiKey"].as_str().unwrap().to_owned()
    };
    let allowed = json!({ "endpoints": [endpoint("e")] });
    target.key = key(true).await;
    target.assert_fails_before_writing(&allowed, &[], &["endpoint e", "write"]).await;
    target.key = key(false).await;
    for (section, content) in [
        ("schemas", json!([schema("s")])),
        ("workflows", json!([workflow(["MACHINE"; 2])])),
        ("settings", json!({ "inline_contract_calls": false })),
        ("inbound_sources", json!([source("s")])),
    ] {
        target
            .assert_fails_before_writing(&with_field(allowed.clone(), section, content), &[], &["admin"])
            .await;
    }
    target.assert_fails_before_writing(&allowed, &["--prune"], &["cannot remove", "admin"]).await;
    assert_eq!(api.get("/api/v1/endpoints").await.json()["data"], json!([]));
    target.apply(&with_field(allowed, "id", "another-file".into()), &[]).await.assert_exit_code(0);
}

pub(crate) async fn a_named_action_needs_a_usable_workflow(site: Arc<TestEnvironment>) {
    let target = ApplyTestTarget::start(site, json!({})).await;
    for (login, role) in [("clerk", "CLERK"), ("reviewer", "FINANCE")] {
        let person = json!({ "login": login, "name": login, "roles": [role], "password": SECRET });
        let added = target.team.admin_api().await.post("/approvals/api/v1/users", person.to_string()).await;
        assert_eq!(added.status, 201, "{}", added.text);
    }
    let actions = [with_field(action("pay"), "approval", json!({ "workflow": "Review" }))];
    for (roles, cause) in [(["MACHINE"; 2], "no person can approve"), (["CLERK", "FINANCE"], "submit step")] {
        let workflows = [workflow(roles)];
        target
            .assert_rejected(json!({ "workflows": workflows, "actions": actions }), &["action pay", cause])
            .await;
        target.apply(&json!({ "id": "workflows", "workflows": workflows }), &[]).await.assert_exit_code(0);
        target.assert_rejected(json!({ "actions": actions }), &["action pay", cause]).await;
    }
    target
        .apply(
            &json!({ "id": "both", "workflows": [workflow(["MACHINE", "FINANCE"])], "actions": actions }),
            &[],
        )
        .await
        .assert_exit_code(0);
    target
        .assert_rejected(json!({ "workflows": [workflow(["MACHINE"; 2])] }), &["action pay", "no person"])
        .await;
}

pub(crate) async fn contracts_are_simulated(site: Arc<TestEnvironment>) {
    // The limit covers the gas limits of two transactions.
    let chain = json!({ "id": "dry", "block_time_ms": 100, "accounts": { "daily_spend_max": 100_000_000 } });
    let unfunded = ApplyTestTarget::start(
        Arc::clone(&site),
        json!({ "chain": with_field(chain.clone(), "faucet", json!(0)) }),
    )
    .await;
    unfunded.assert_rejected(json!({ "contracts": [contract("c")] }), &["transfer fee tokens"]).await;

    let target =
        ApplyTestTarget::start(site, json!({ "chain": with_field(chain, "faucet", json!(1_000_000_000)) }))
            .await;
    let failing = with_field(contract("c"), "init", json!({ "entry": "missing" }));
    target.assert_rejected(json!({ "contracts": [failing] }), &["would fail", "missing"]).await;
    target
        .assert_rejected(
            json!({ "contracts": numbered_resources(3, contract) }),
            &["r2.acme", "daily_spend_max"],
        )
        .await;
    target.apply(&json!({ "contracts": numbered_resources(2, contract) }), &[]).await.assert_exit_code(0);
}

pub(crate) async fn upgrade_is_validated_against_agent_state(site: Arc<TestEnvironment>) {
    let target = ApplyTestTarget::start(site, json!({})).await;
    let scaled =
        |module, instances: u32| agent("a", module, &json!({ "scaling": { "instances": instances } }));
    let count =
        async |name: &str| target.team.invoke_for_reply(name, &Value::Null).await["content"]["count"].take();
    target.apply(&json!({ "agents": [scaled("counter", 2)] }), &[]).await.assert_exit_code(0);
    assert_eq!([count("a").await, count("a-2").await], [1, 1]);
    target.assert_rejected(json!({ "agents": [scaled("echo", 2)] }), &["no import_state"]).await;
    target.assert_rejected(json!({ "agents": [scaled("counter", 1)] }), &["a-2 holds state"]).await;
    target
        .assert_rejected(
            json!({ "agents": [scaled("counter", 3), agent("a-3", "echo", &json!({}))] }),
            &["named a-3"],
        )
        .await;
    target.apply(&json!({ "agents": [scaled("counter", 3)] }), &["--dry-run"]).await.assert_exit_code(0);
    assert_eq!(target.team.agent("a").await["versions"].as_array().unwrap().len(), 1);
    assert_eq!(count("a").await, 2);
}

fn append_action() -> Value {
    json!({"action_type": "append_event", "config": {"event_type": "seen", "entity_type": "order", "entity_id": "1"}})
}
