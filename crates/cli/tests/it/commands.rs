//! Tests of the CLI, with and without a running node: its output, and the exit codes that scripts depend on.
//!
//! The CLI finds the administrator's key in the data directory, as it does for a user on the node's machine.

use std::path::PathBuf;
use std::sync::Arc;

use serde_json::{Value, json};
use uuid::Uuid;

use crate::node::{FinishedCommand, Node, RunningCommand, bowline, bowline_with_stdin};
use crate::site::{TestEnvironment, closed_url};

/// Runs CLI commands as a user on the node's machine would.
pub(crate) struct CliUser {
    folder: PathBuf,
    url: String,
    data: String,
    key: Option<String>,
}

impl CliUser {
    pub(crate) fn new(site: &TestEnvironment, node: &Node) -> Self {
        let data = node.data().to_str().unwrap().to_owned();
        Self { folder: site.path(""), url: node.address().to_owned(), data, key: None }
    }

    /// Returns a user who passes an explicit API key.
    pub(crate) fn with_key(site: &TestEnvironment, node: &Node, key: &str) -> Self {
        Self { key: Some(key.to_owned()), ..Self::new(site, node) }
    }

    pub(crate) async fn run(&self, line: &str) -> FinishedCommand {
        self.run_with_stdin("", line).await
    }

    pub(crate) async fn run_with_stdin(&self, stdin: &str, line: &str) -> FinishedCommand {
        let common = ["--url", &self.url, "--data", &self.data];
        let key = self.key.iter().flat_map(|key| ["--api-key", key]);
        let arguments: Vec<&str> = common.into_iter().chain(key).chain(line.split_whitespace()).collect();
        bowline_with_stdin(&self.folder, &arguments, stdin).await
    }

    /// Runs a command that must succeed, and returns its JSON output.
    pub(crate) async fn run_json(&self, line: &str) -> Value {
        self.run(&format!("{line} --output json")).await.json(0)
    }
}

pub(crate) async fn cli_appends_reads_proves_and_verifies(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").without_env("BOOTSTRAP_ADMIN_API_KEY").start().await;
    let person = CliUser::new(&site, &node);
    let appended = person.run_with_stdin("{\"a\":1}\n", "append --output json").await.json(0);
    assert_eq!((&appended["accepted"], &appended["head_sequence"]), (&json!(1), &json!(1)));
    let event = |n: u64| {
        let id = Uuid::new_v4();
        format!(
            r#"{{"event_type":"t","entity_type":"e","entity_id":"{n}","payload":{n},"event_id":"{id}","created_at":"2025-01-01T00:00:00Z"}}"#
        )
    };
    let lines: Vec<String> = (2..=20).map(event).collect();
    site.write("orders.ndjson", lines.join("\n"));
    assert_eq!(person.run_json("append orders.ndjson --batch 7").await["accepted"], 19);
    assert_eq!(person.run_json("append orders.ndjson").await["replayed"], 19);
    let mixed =
        person.run_with_stdin("1\n{\"n\":9007199254740993}\n2\n", "append --output json").await.json(1);
    assert_eq!((&mixed["accepted"], &mixed["rejected"]), (&json!(2), &json!(1)));
    assert_eq!(mixed["rejections"][0]["line"], 2, "{mixed}");

    assert_eq!(person.run_json("head").await["data"][0]["head_sequence"], 22);
    assert!(person.run("head").await.assert_exit_code(0).stdout.contains("22"));
    let tail = person.run("tail --no-follow --last 5 --output json").await;
    let numbers =
        tail.assert_exit_code(0).stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    assert!(numbers.map(|event| event["sequence_number"].as_u64().unwrap()).eq(18..=22));
    let listed = person.run_json("events list --from 20 --receipts").await;
    assert_eq!(listed["events"].as_array().unwrap().len(), 3);
    assert!(listed["events"][0]["receipt"].is_object());
    person.run("events list").await.assert_exit_code(0);

    let id = listed["events"][0]["event_id"].as_str().unwrap().to_owned();
    let event = person.run(&format!("events show {id} --output json")).await;
    site.write("event.json", &event.assert_exit_code(0).stdout);
    assert_eq!(person.run(&format!("events show {}", Uuid::new_v4())).await.code, Some(1));
    assert_eq!(person.run_json("keys list").await["data"].as_array().unwrap().len(), 1);
    cli_registers_and_tests_schemas(&person, &site).await;
    appended_events_pass_cli_verification(&person).await;
    exit_codes_distinguish_failure_causes(&person).await;
}

async fn cli_registers_and_tests_schemas(person: &CliUser, site: &TestEnvironment) {
    site.write("schema.json", r#"{"required":["id"],"properties":{"id":{"type":"integer"}}}"#);
    let put = "schemas create schema.json --event-type order.paid --description Paid";
    let schema = person.run_json(put).await;
    assert_eq!((&schema["version"], &schema["compatibility"]), (&json!(1), &json!("backward")));
    let id = schema["id"].as_str().unwrap();
    assert!(person.run(put).await.assert_exit_code(0).stderr.contains("version 1"));
    site.write("schema.json", r#"{"required":["id","total"]}"#);
    let refused = person.run("schemas create schema.json --event-type order.paid").await;
    assert!(refused.assert_exit_code(2).stderr.contains("requires `total`"), "{refused:?}");
    for line in ["schemas list", "schemas list --event-type order.paid", &format!("schemas show {id}")] {
        assert!(person.run(line).await.assert_exit_code(0).stdout.contains(id), "{line}");
    }
    let check = "schemas validate - --event-type order.paid";
    person.run_with_stdin("{\"id\":1}", check).await.assert_exit_code(0);
    assert!(person.run_with_stdin("{}", check).await.assert_exit_code(1).stdout.contains("/id"));
    let rejected =
        person.run_with_stdin("{}\n", "append --event-type order.paid --output json").await.json(1);
    assert_eq!(rejected["rejections"][0]["reason"], "schema_validation: /id");
    assert_eq!(person.run_json(&format!("schemas status {id} archived")).await["newStatus"], "archived");
    person.run(&format!("schemas delete {id} --yes")).await.assert_exit_code(0);
    assert!(
        person
            .run(&format!("schemas show {id}"))
            .await
            .assert_exit_code(1)
            .stderr
            .contains("SCHEMA_NOT_FOUND")
    );
    let key = person.run_json(&format!("api-keys create --agent {} --rate-limit 7", Uuid::new_v4())).await;
    assert_eq!(key["rateLimit"], 7);
}

async fn appended_events_pass_cli_verification(person: &CliUser) {
    let keys = person.run_json("keys sequencer").await;
    let key = keys["keys"][0]["public_key"].as_str().unwrap();
    let other = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
    let receipt = format!("verify receipt event.json --event event.json --sequencer-key {key}");
    assert_eq!(person.run_json(&receipt).await["valid"], true);
    person.run(&receipt.replace(key, other)).await.assert_exit_code(1);

    let first = person.run_json("commitments create --end 10").await;
    let second = person.run_json("commitments create").await;
    assert_eq!((&first["sequence_end"], &second["sequence_start"]), (&json!(10), &json!(11)));
    assert_eq!(person.run_json("commitments list --all").await["count"], 2);
    let batch = second["batch_id"].as_str().unwrap();
    assert_eq!(
        person.run_json(&format!("commitments show {batch}")).await["merkle_root"],
        second["merkle_root"]
    );
    person.run("commitments list").await.assert_exit_code(0);
    let again = person.run("commitments create").await;
    assert!(again.assert_exit_code(0).stderr.contains("nothing to commit"), "{again:?}");
    person.run("commitments proof 20 --out proof.json").await.assert_exit_code(0);
    let root = second["merkle_root"].as_str().unwrap();
    let proof = format!("verify proof proof.json --event event.json --root {root}");
    assert_eq!(person.run_json(&proof).await["event_checked"], true);
    person.run(&proof.replace(root, first["merkle_root"].as_str().unwrap())).await.assert_exit_code(1);

    let export = person.run_json("export --out line.ndjson").await;
    assert_eq!((&export["event_count"], &export["verified"]), (&json!(22), &json!(true)));
    let verify = format!("verify export line.ndjson --sequencer-key {key}");
    assert_eq!(person.run_json(&verify).await["commitment_count"], 2);
    person.run(&verify).await.assert_exit_code(0);
    let wrong = person.run(&format!("{} --output json", verify.replace(key, other))).await.json(1);
    assert_eq!(wrong["kind"], "bad_key");
    let piped = person.run("export --out - --from 3 --to 5").await;
    let verified =
        person.run_with_stdin(&piped.assert_exit_code(0).stdout, "verify export - --output json").await;
    assert_eq!(verified.json(0)["event_count"], 3);
}

async fn exit_codes_distinguish_failure_causes(person: &CliUser) {
    for (line, code, expected_error) in [
        ("head --tenant x", 2, "--tenant"),
        ("nonsense", 2, "nonsense"),
        ("verify export missing.ndjson", 2, "missing.ndjson"),
        ("verify proof event.json", 2, "proof"),
        ("head --api-key wrong", 4, "INVALID_API_KEY"),
        ("append --api-key wrong", 4, "next:"),
        ("commitments proof 99", 1, "EVENT_NOT_FOUND"),
    ] {
        let ended = person.run_with_stdin("1\n", line).await;
        assert!(ended.assert_exit_code(code).stderr.contains(expected_error), "{line}: {ended:?}");
    }
    for command in ["head", "append", "tail", "export"] {
        let away = bowline_with_stdin(
            &person.folder,
            &["--url", &closed_url(), "--data", &person.data, command],
            "1",
        )
        .await;
        assert!(away.assert_exit_code(3).stderr.contains("bowline serve"), "{command}: {away:?}");
    }
    let shown = person.run("head --curl").await;
    let secret = std::fs::read_to_string(PathBuf::from(&person.data).join("admin.key")).unwrap();
    assert!(
        shown.assert_exit_code(0).stderr.contains("curl") && !shown.stderr.contains(secret.trim()),
        "{shown:?}"
    );
}

pub(crate) async fn tail_prints_newly_appended_events(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").without_env("BOOTSTRAP_ADMIN_API_KEY").start().await;
    let person = CliUser::new(&site, &node);
    person.run_with_stdin("1\n2\n3\n", "append").await.assert_exit_code(0);
    let common = ["--url", &person.url, "--data", &person.data];
    let mut all =
        RunningCommand::start(&person.folder, &[&common[..], &["tail", "--output", "json"]].concat());
    let of_type = ["tail", "--from", "3", "--event-type", "late", "--output", "json"];
    let mut late = RunningCommand::start(&person.folder, &[&common[..], &of_type].concat());
    let number =
        |line: &str| serde_json::from_str::<Value>(line).unwrap()["sequence_number"].as_u64().unwrap();
    for expected in 1..=3 {
        assert_eq!(number(&all.next_line().await), expected);
    }
    person.run_with_stdin("4\n", "append").await.assert_exit_code(0);
    assert_eq!(number(&all.next_line().await), 4);
    person.run_with_stdin("5\n", "append --event-type late").await.assert_exit_code(0);
    assert_eq!((number(&all.next_line().await), number(&late.next_line().await)), (5, 5));
    assert_eq!((all.interrupt().await, late.interrupt().await), (Some(130), Some(130)));
    // With a filter and no `--from`, `tail` searches the whole stream instead of only the last ten events.
    person.run_with_stdin(&"6\n".repeat(11), "append").await.assert_exit_code(0);
    let found = person.run("tail --no-follow --event-type late --output json").await;
    assert_eq!(number(found.assert_exit_code(0).stdout.trim()), 5);
}

pub(crate) async fn settings_and_schemas_are_checked_without_a_node(site: Arc<TestEnvironment>) {
    let folder = site.path("");
    site.write("wrong.yaml", "api:\n  prot: 1\n");
    site.write("right.yaml", "api:\n  port: 0\n  auth:\n    bootstrap_admin_api_key: do-not-show-this\n");
    site.write("short.yaml", "api:\n  auth:\n    bootstrap_admin_api_key: short\n");
    let types = async |line: &str| bowline(&folder, &line.split(' ').collect::<Vec<_>>()).await;
    let wrong = types("config check --config wrong.yaml").await;
    assert!(wrong.assert_exit_code(2).stderr.contains("`api.prot`; did you mean `api.port`?"), "{wrong:?}");
    let refused = types("serve --data x --config wrong.yaml").await;
    assert!(refused.assert_exit_code(2).stderr.contains("api.port"), "{refused:?}");
    assert!(
        types("config check --config short.yaml")
            .await
            .assert_exit_code(2)
            .stderr
            .contains("bootstrap_admin_api_key")
    );
    types("config check --config right.yaml").await.assert_exit_code(0);
    let dump = types("config dump --config right.yaml").await;
    assert_eq!(dump.json(0)["api"]["auth"]["bootstrap_admin_api_key"], "********");
    assert!(!dump.stdout.contains("do-not-show-this"));
    let env = types("config env --output json").await.json(0);
    assert!(env["served"].as_array().unwrap().iter().any(|v| v["name"] == "DATABASE_URL"), "{env}");

    let migrated = types("migrate --data fresh --output json").await.json(0);
    assert!(!migrated["applied"].as_array().unwrap().is_empty(), "{migrated}");
    let again = types("migrate --data fresh --output json").await.json(0);
    assert_eq!((&again["applied"], &again["schema_version"]), (&json!([]), &migrated["schema_version"]));
    let script = types("completions bash").await;
    assert!(script.assert_exit_code(0).stdout.contains("bowline") && script.stdout.contains("commitments"));
    assert!(types("--help").await.assert_exit_code(0).stdout.contains("Exit codes:"));
    let commit = match env!("BUILD_COMMIT") {
        "" => "unknown commit",
        commit => commit,
    };
    let version = format!("bowline {} ({commit})\n", env!("CARGO_PKG_VERSION"));
    assert_eq!(types("--version").await.assert_exit_code(0).stdout, version);
}

pub(crate) async fn the_demo_catches_a_tampered_copy(site: Arc<TestEnvironment>) {
    let folder = site.path("");
    let arguments = ["demo", "--quiet", "--output", "json", "--data", "data"];
    let shown = bowline(&folder, &arguments).await.json(0);
    assert!(shown["events"].as_u64().unwrap() > 100 && shown["rejected"] == 0, "{shown}");
    assert_eq!((&shown["head_sequence"], &shown["proof_valid"]), (&shown["events"], &json!(true)));
    let named = format!("event {} ", shown["tampered_event"]);
    assert!(shown["tampering_caught"].as_str().unwrap().starts_with(&named), "{shown}");
    let export = shown["export"].as_str().unwrap();
    bowline(&folder, &["verify", "export", export, "--data", "data/demo"]).await.assert_exit_code(0);
    let tampered = export.replace(".ndjson", ".tampered.ndjson");
    assert!(
        bowline(&folder, &["verify", "export", &tampered]).await.assert_exit_code(1).stderr.contains(&named)
    );
}

pub(crate) async fn demo_labels_throughput_of_debug_build(site: Arc<TestEnvironment>) {
    let demo = bowline(&site.path(""), &["demo", "--quiet", "--data", "data"]).await;
    let speed = demo.assert_exit_code(0).stdout.lines().find(|line| line.contains("events/s")).unwrap();
    assert_eq!(speed.contains("debug build"), cfg!(debug_assertions), "{speed}");
}
