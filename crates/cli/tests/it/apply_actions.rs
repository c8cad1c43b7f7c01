//! `bowline apply` with named actions, inbound sources and `--prune`, and the purchase example's guards.
//!
//! Each test starts from the refund project, whose resources must not be pruned when a different file is
//! applied.

use std::sync::Arc;

use serde_json::json;

use crate::action_clients::{RefundTestProject, json_string};
use crate::apply::SETTINGS;
use crate::node::FinishedCommand;
use crate::site::TestEnvironment;

on_both! {
    apply_actions {
        dry_run_reports_changes_that_would_fail,
        prune_removes_only_resources_the_file_created,
        apply_rejects_unknown_agents_and_disclosed_secrets,
        api_key_with_write_access_cannot_bypass_the_purchase_approval,
    }
}

/// The purchase example with an inbound source.
fn purchase_example() -> String {
    include_str!("../../../../examples/purchase/purchase.yaml")
        .replace("../../crates", concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        + "inbound_sources: [{name: shop, format: standard_webhooks, secret: \"${WEBHOOK_SECRET}\"}]\n"
}

/// Returns the names of the entries in the report's `list` that have `change`.
fn names_with_change(ended: &FinishedCommand, list: &str, change: &str) -> Vec<String> {
    let report = ended.json(0);
    report[list]
        .as_array()
        .unwrap()
        .iter()
        .filter(|one| one["change"] == change)
        .map(|one| json_string(&one["name"]))
        .collect()
}

pub(crate) async fn dry_run_reports_changes_that_would_fail(site: Arc<TestEnvironment>) {
    let project = RefundTestProject::start(&site, SETTINGS).await;
    let apply = async |file: &str, flags: &str| {
        site.write("file.yaml", file);
        project.run_as_admin(&format!("apply -f file.yaml {flags}")).await
    };
    let file = purchase_example();
    for (valid, invalid, named) in [
        (
            "manifest:",
            "manifest:\n      tools: {t: {kind: http, url: \"${PAY_URL}\", timeout_ms: 0}}",
            "timeout_ms",
        ),
        ("use: pay", "use: buy", "action buy"),
        ("use: pay", "use: refund", "agent:buyer"),
        ("agent:buyer", "agent:seller", "agent:buyer"),
        ("use: pay", "action: call_contract", "inline_contract_calls"),
        ("inline_contract_calls: false", "", "bypass"),
        ("inline_contract_calls", "inline_calls", "settings"),
        ("workflow: Purchase", "workflow: Sale", "workflow Sale"),
        ("entry: mint", "entry: print", "no function"),
        ("format: standard_webhooks", "format: email", "format"),
        ("secret: \"${WEBHOOK_SECRET}\"", "secret: whsec_c2hvcnQ", "secret"),
    ] {
        let ended = apply(&file.replace(valid, invalid), "--dry-run").await;
        assert!(ended.assert_exit_code(2).stderr.contains(named), "{invalid}: {ended:?}");
    }
    assert_eq!(names_with_change(&apply(&file, "").await, "resources", "created").len(), 8);
    assert_eq!(names_with_change(&apply(&file, "").await, "resources", "unchanged").len(), 9);
    apply("settings: {inline_contract_calls: true}", "--dry-run").await.assert_exit_code(2);
    let dangling = apply(&file.replace("name: pay", "name: buy"), "--prune").await;
    assert!(dangling.assert_exit_code(2).stderr.contains("no longer names"), "{dangling:?}");

    let pruned = apply("triggers: []", "--prune").await;
    assert_eq!(
        names_with_change(&pruned, "orphans", "deleted"),
        ["shop", "buy orders", "report purchases", "buyer", "pay", "Purchase"]
    );
    assert_eq!(names_with_change(&pruned, "orphans", "kept"), ["acc://credits.acme", "order.created"]);
    assert_eq!(names_with_change(&apply(&file, "--dry-run").await, "resources", "created").len(), 6);

    let refunds = std::fs::read_to_string(site.path("refunds/bowline.yaml")).unwrap();
    let rotated = apply(&refunds.replace("${PAY_KEY}", "${PAY_KEY}2"), "").await;
    assert_eq!(names_with_change(&rotated, "resources", "updated"), ["refund"]);
}

pub(crate) async fn apply_rejects_unknown_agents_and_disclosed_secrets(site: Arc<TestEnvironment>) {
    let project = RefundTestProject::start(&site, SETTINGS).await;
    let current = include_str!("../../../../examples/refund/bowline.yaml");
    let apply = async |file: &str| {
        site.write("current.yaml", file);
        project.run_as_admin("apply -f current.yaml").await
    };
    assert!(apply(current).await.assert_exit_code(2).stderr.contains("bowline keys generate --name support"));
    let disclosing = current.replace("/refunds", "/refunds?key=${PAY_KEY}");
    assert!(
        apply(&disclosing).await.assert_exit_code(2).stderr.contains("would disclose the value of PAY_KEY")
    );

    let clients = format!("{current}    clients: {{support: {}}}\n", uuid::Uuid::new_v4());
    assert_eq!(names_with_change(&apply(&clients).await, "resources", "updated"), ["refund"]);
    // When the file is applied from a machine that has no agent with that name, the stored agent is kept.
    assert_eq!(names_with_change(&apply(current).await, "resources", "unchanged"), ["refund"]);
    let listed = project.run_as_admin("actions list --output table").await.assert_exit_code(0).stdout.clone();
    assert!(listed.contains("role FINANCE") && listed.contains("client:support"), "{listed}");
}

pub(crate) async fn prune_removes_only_resources_the_file_created(site: Arc<TestEnvironment>) {
    let project = RefundTestProject::start(&site, SETTINGS).await;
    let trigger = |name: &str| {
        json!({
            "name": name, "registry": "line", "conditions": [{ "condition_type": "event_type_equals", "value": "a" }],
            "actions": [{ "action_type": "rest", "config": { "url": project.receiver.url("/") } }],
        })
    };
    let apply = async |folder: &str, triggers: &[&str], flags: &str| {
        std::fs::create_dir_all(site.path(folder)).unwrap();
        let mut file = json!({ "triggers": triggers.iter().copied().map(trigger).collect::<Vec<_>>() });
        if folder.starts_with("checkout") {
            file["id"] = json!("shop");
        }
        site.write(&format!("{folder}/bowline.yaml"), file.to_string());
        project.run_as_admin(&format!("apply -f {folder}/bowline.yaml {flags}")).await
    };
    let admin = project.client(crate::node::ADMIN_KEY);
    let create = async |name: &str| {
        admin
            .text(&bowline_client::Call::post(&["api", "v1", "triggers"], &trigger(name)).unwrap())
            .await
            .unwrap();
    };
    create("adopted").await;
    apply("one", &["adopted", "old", "moved", "replaced"], "").await.assert_exit_code(0);
    assert_eq!(apply("two", &["moved", "other"], "--prune").await.json(0)["orphans"], json!([]));
    let listed = project.run_as_admin("triggers list").await.json(0);
    let replaced = listed["data"].as_array().unwrap().iter().find(|one| one["name"] == "replaced").unwrap();
    project
        .run_as_admin(&format!("triggers delete {} --yes", json_string(&replaced["id"])))
        .await
        .assert_exit_code(0);
    create("replaced").await;

    let renamed = apply("one", &["new"], "").await;
    assert_eq!(names_with_change(&renamed, "orphans", "kept"), ["moved", "replaced"]);
    assert_eq!(names_with_change(&renamed, "orphans", "disabled"), ["old"]);
    for flags in ["--prune --dry-run", "--prune"] {
        assert_eq!(names_with_change(&apply("one", &["new"], flags).await, "orphans", "deleted"), ["old"]);
    }
    assert_eq!(apply("one", &["new"], "").await.json(0)["orphans"], json!([]));
    apply("checkout-1", &["temporary"], "").await.assert_exit_code(0);
    apply("checkout-2", &[], "--prune").await.assert_exit_code(0);

    let listed = project.run_as_admin("triggers list").await.json(0);
    let mut remaining: Vec<_> =
        listed["data"].as_array().unwrap().iter().map(|one| json_string(&one["name"])).collect();
    remaining.sort();
    assert_eq!(remaining, ["adopted", "moved", "new", "other", "replaced"]);
}

pub(crate) async fn api_key_with_write_access_cannot_bypass_the_purchase_approval(
    site: Arc<TestEnvironment>,
) {
    let project = RefundTestProject::start(&site, SETTINGS).await;
    site.write("file.yaml", purchase_example());
    project.run_as_admin("apply -f file.yaml").await.assert_exit_code(0);
    let supply = async || {
        let ended =
            project.run_as_admin("chain call acc://credits.acme totalSupply --query --output table").await;
        ended.assert_exit_code(0).stdout.split_whitespace().last().unwrap().trim_matches('"').to_owned()
    };
    let writer = &project.agent_key;
    let arguments = json!({ "order": "o-1", "amount": 1000 });
    project.run(writer, &format!("actions call pay {arguments} --key o-1")).await.assert_exit_code(4);
    let content = json!({ "tool": "purchase", "arguments": arguments });
    project
        .run(writer, &format!("message send --to buyer --type request {content}"))
        .await
        .assert_exit_code(0);
    let request = project.wait_for_approval_request().await;
    project.client(writer).approve(&request, None).await.unwrap_err();
    assert_eq!(supply().await, "0");

    project.client(&project.reviewer_token).approve(&request, None).await.unwrap();
    project.receiver.until_received(1).await;
    assert_eq!(supply().await, "1000");
}
