//! `bowline apply` with the released purchase example: validation before any write, idempotence, updates and secrets.
//!
//! Dry runs and named actions have their own files.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::author::TestEventAuthor;
use crate::node::{ADMIN_KEY, FinishedCommand, bowline_with_env};
use crate::receiver::TestWebhookReceiver;
use crate::site::{TestEnvironment, closed_url};
use crate::triggers_api::ALLOW_LOOPBACK_SETTINGS;

pub(crate) const SETTINGS: &str = include_str!("../../../../examples/purchase/node.yaml");
const PURCHASE: &str = include_str!("../inputs/released-purchase.yaml");
pub(crate) const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";
/// YAML appended to the example, which continues its list of triggers.
const EXTRA_RESOURCES_YAML: &str = r#"
  - name: bursts
    registry: line
    conditions: [{condition_type: rate_limit, operator: gt, value: 5, config: {time_window: 5m}}]
    actions: [{action_type: endpoint, priority: 1, config: {endpoint: shop}}]
endpoints:
  - {name: shop, config: {url: "${WEBHOOK_URL}", signing_secrets: ["${SECRET}"]}}
"#;

/// Returns the kinds of the resources for which the report lists `change`.
fn kinds_with_change(ended: &FinishedCommand, change: &str) -> Vec<Value> {
    let report = ended.json(0);
    let changed = report["resources"].as_array().unwrap().iter().filter(|one| one["change"] == change);
    changed.map(|one| one["kind"].clone()).collect()
}

pub(crate) async fn apply_validates_the_whole_file_before_writing_and_is_idempotent(
    site: Arc<TestEnvironment>,
) {
    let node = site.node_spec("data").config(SETTINGS).start().await;
    let url = format!("{}/private", closed_url());
    let environment = [
        ("BOWLINE_URL", node.address()),
        ("BOWLINE_API_KEY", ADMIN_KEY),
        ("WEBHOOK_URL", url.as_str()),
        ("SECRET", SECRET),
        ("WEBHOOK_SECRET", SECRET),
    ];
    let apply = async |text: &str, flags: &[&str]| {
        site.write("file.yaml", text);
        let words = [&["apply", "-f", "file.yaml", "--output", "json"], flags].concat();
        let ended = bowline_with_env(&site.path(""), &environment, &words, "").await;
        let printed = format!("{ended:?}");
        assert!(!printed.contains(SECRET) && !printed.contains("/private"), "{printed}");
        ended
    };
    let triggers = async || node.api().get("/api/v1/triggers").await.json()["data"].take();
    let file = PURCHASE.replace("../../../../crates", concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        + EXTRA_RESOURCES_YAML;

    // The error is in the last resource, so none of the nine may have been created.
    apply(&file.replace("endpoint: shop", "endpoint: shops"), &[]).await.assert_exit_code(2);
    assert_eq!(kinds_with_change(&apply(&file, &[]).await, "created").len(), 9);
    let before = triggers().await;
    for (valid, invalid, named) in [
        ("workflow: Purchase", "workflow: Sale", "workflow Sale"),
        ("agent: buyer", "agent: seller", "agent seller"),
        ("name: acc://counter.acme", "name: acc://counter.acme\n    modul: x", "modul"),
        ("{contract: \"acc://counter", "{contract: \"acc://other", "contract acc://other"),
        ("entry: increment", "entry: incremnt", "no function `incremnt`"),
        ("{type: number}", "{type: string}", "not backward compatible"),
        ("toState: 11", "toState: 12", "workflow Purchase"),
        ("rate_limit", "\"${SECRET}\"", "trigger bursts"),
        ("review orders", "review\u{a0}orders", "non-breaking"),
        ("${SECRET}", "${UNSET}", "UNSET"),
        ("name: bursts", "name: review orders", "declared twice"),
    ] {
        let ended = apply(&file.replace("value: DE", "value: FR").replace(valid, invalid), &[]).await;
        assert!(ended.assert_exit_code(2).stderr.contains(named), "{ended:?}");
    }
    let edited = file
        .replace("required: [amount, customer]", "required: [amount]")
        .replace("name: Review", "name: Open")
        .replace("counter.wasm", "counter-assemblyscript.wasm")
        .replace("entry: increment", "entry: decrement")
        .replace("shop, config: {url: \"${WEBHOOK_URL}", "shop, config: {url: \"${WEBHOOK_URL}/v2")
        .replace("priority: 1", "priority: 2");
    let planned = apply(&edited, &["--dry-run"]).await.json(0);
    assert_eq!(planned["resources"][8]["differences"], json!(["actions[0].priority: 1 -> 2"]));
    assert_eq!(kinds_with_change(&apply(&file, &[]).await, "unchanged").len(), 9);
    assert_eq!(triggers().await, before);

    let updated = kinds_with_change(&apply(&edited, &[]).await, "updated");
    assert_eq!(updated, ["schema", "workflow", "contract", "agent", "endpoint", "trigger"]);
    let after = triggers().await;
    assert_eq!(after[3]["actions"][0]["priority"], 2);
    for kept in ["/0/revision", "/3/id", "/3/conditions/0/id", "/3/actions/0/id"] {
        assert_eq!(after.pointer(kept).unwrap(), before.pointer(kept).unwrap(), "{kept}");
    }
    assert_eq!(
        kinds_with_change(&apply(&edited, &["--update-secrets"]).await, "updated"),
        ["endpoint", "trigger"]
    );

    let accented = |name: &str, reference: &str| {
        let resources = EXTRA_RESOURCES_YAML.replace("name: shop", name).replace("endpoint: shop", reference);
        format!("triggers:{}", resources.replace("bursts", "accents"))
    };
    let created = apply(&accented("name: caf\u{e9}", "endpoint: cafe\u{301}"), &[]).await;
    assert_eq!(kinds_with_change(&created, "created"), ["endpoint", "trigger"]);
    let saved_again = apply(&accented("name: cafe\u{301}", "endpoint: caf\u{e9}"), &[]).await;
    assert_eq!(kinds_with_change(&saved_again, "created"), [""; 0]);
}

const SPECIAL_VALUES_YAML: &str = r#"triggers:
  - name: devices
    registry: line
    conditions:
      - {condition_type: field_match, field: to, value: 0x000000000000000000000000000000000000dEaD}
    actions:
      - action_type: rest
        config:
          url: "${HOOK}"
          headers: {X-Stage: "${STAGE}", X-Set: "${TOKEN:-none}", X-Unset: "${UNSET:-none}"}
          body_template:
            wei: "123456789012345678901"
            to: 0x000000000000000000000000000000000000dEaD
---
"#;

pub(crate) async fn apply_preserves_yaml_values_exactly_or_rejects_the_file(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(ALLOW_LOOPBACK_SETTINGS).start().await;
    let receiver = TestWebhookReceiver::start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    let hook = receiver.url("/");
    let organization = author.stream.tenant_id.to_string();
    let environment = [
        ("BOWLINE_URL", node.address()),
        ("BOWLINE_API_KEY", ADMIN_KEY),
        ("BOWLINE_ORGANIZATION", &organization),
        ("HOOK", &hook),
        ("TOKEN", "s3cret"),
        ("STAGE", "dev"),
    ];
    let apply = async |name: &str, text: &str| {
        site.write(name, text);
        bowline_with_env(&site.path(""), &environment, &["apply", "-f", name], "").await
    };
    for (name, text, named) in [
        (
            "a.yaml",
            SPECIAL_VALUES_YAML.replace("\"123456789012345678901\"", "123456789012345678901"),
            ["quotes", "line 12"],
        ),
        ("a.yaml", SPECIAL_VALUES_YAML.replace("\"${STAGE}\"", "!env STAGE"), ["!env", "line 10"]),
        ("a.yaml", SPECIAL_VALUES_YAML.replace("registry: line", "registry: [line]"), ["registry", "line 3"]),
        (
            "a.yaml",
            SPECIAL_VALUES_YAML.replace("\"123456789012345678901\"", "+4915112345678"),
            ["quotes", "line 12"],
        ),
        ("a.yaml", SPECIAL_VALUES_YAML.replace("\"123456789012345678901\"", "0012e3"), ["quotes", "line 12"]),
        ("a.json", "{\"triggers\": [],\n\"triggers\": []}".to_owned(), ["triggers", "line 2"]),
        ("a.json", format!("[{}0]", "0,".repeat(10 << 20)), ["a.json", "16 MiB"]),
    ] {
        let ended = apply(name, &text).await;
        assert!(
            named.iter().all(|part| ended.assert_exit_code(2).stderr.contains(part)),
            "{named:?}: {ended:?}"
        );
    }
    assert!(apply("a.yaml", SPECIAL_VALUES_YAML).await.assert_exit_code(0).stdout.contains("devices"));
    let address = "0x000000000000000000000000000000000000dEaD";
    author.ingest(&node.api(), &[author.event(&json!({ "to": address }).to_string())]).await;
    let sent = receiver.until_received(1).await.remove(0);
    assert_eq!(sent.json(), json!({ "wei": "123456789012345678901", "to": address }));
    assert_eq!(["x-stage", "x-set", "x-unset"].map(|name| sent.header(name)), ["dev", "s3cret", "none"]);
}
