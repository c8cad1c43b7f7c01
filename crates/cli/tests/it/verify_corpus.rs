//! Runs `bowline verify` on the test corpus that all front ends of the verifier share.
//!
//! Each command takes one kind of file, so cases that mix several kinds do not specify a command.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

fn command(case: &Value, folder: &Path) -> Command {
    let kind = case["command"].as_str().unwrap();
    let policy = &case["policy"];
    let mut command = Command::new(env!("CARGO_BIN_EXE_bowline"));
    command.current_dir(ROOT).env_clear().args(["verify", kind, case["files"][0].as_str().unwrap()]);
    let key = if kind == "state-proof" { "--sequencer" } else { "--sequencer-key" };
    let options = [
        (key, &policy["sequencer_keys"]),
        ("--root", &policy["roots"]),
        ("--organization", &policy["tenant_id"]),
        ("--passkey", &policy["passkeys"]),
        ("--event", &case["files"][1]),
    ];
    for (option, value) in options {
        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        command.args(values.iter().filter_map(Value::as_str).flat_map(|value| [option, value]));
    }
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    for pin in policy["agent_keys"].as_array().into_iter().flatten() {
        let value = format!("{}:{}:{}", text(&pin["agent_id"]), pin["key_id"], text(&pin["public_key"]));
        command.args(["--agent-key", &value]);
    }
    for pin in policy["passkey_owners"].as_array().into_iter().flatten() {
        command.args(["--passkey", &format!("{}={}", text(&pin["name"]), text(&pin["fingerprint"]))]);
    }
    if let Some(witnesses) = policy["witness_policy"].as_str() {
        let path = folder.join("policy.txt");
        std::fs::write(&path, witnesses).unwrap();
        command.arg("--policy").arg(path);
    }
    if let Some(mut head) = policy["checkpoints"].get(0).cloned() {
        let path = folder.join("status.json");
        head["sequence_number"] = head["sequence_end"].take();
        std::fs::write(&path, serde_json::json!({ "streams": [head] }).to_string()).unwrap();
        command.arg("--monitor-status").arg(path);
    }
    command.args((policy["strict"] == true).then_some("--strict"));
    command.args((case["verdict"] == "unpinned" && policy["strict"] != true).then_some("--unpinned"));
    command.args((policy["proven_calls"] == true).then_some("--proven-calls"));
    command
}

fn cases() -> Vec<Value> {
    serde_json::from_slice(&std::fs::read(format!("{ROOT}/crates/verify/corpus/cases.json")).unwrap())
        .unwrap()
}

#[test]
fn bundle_verification_prints_used_and_unused_pinned_keys_and_call_outcomes() {
    let folder = tempfile::tempdir().unwrap();
    let case = cases().into_iter().find(|case| case["name"] == "proven call").unwrap();
    let text = String::from_utf8(command(&case, folder.path()).output().unwrap().stdout).unwrap();
    let has_line =
        |start: &str, end: &str| text.lines().any(|line| line.starts_with(start) && line.ends_with(end));
    assert!(has_line("pin: The pinned sequencer key", "signed as the sequencer."), "{text}");
    assert!(has_line("UNUSED PIN: The pinned sequencer key", "so it proves nothing."), "{text}");
    assert!(has_line("The call ", "that rule exempts it; its outcome is succeeded"), "{text}");
}

#[test]
fn monitor_head_suffices_to_reject_truncated_export() {
    let folder = tempfile::tempdir().unwrap();
    for (name, exit) in
        [("export up to a monitor's head", 0), ("export that ends before a monitor's head", 1)]
    {
        let mut case = cases().into_iter().find(|case| case["name"] == name).unwrap();
        case["policy"] = serde_json::json!({ "checkpoints": case["policy"]["checkpoints"] });
        case["verdict"] = "unpinned".into();
        let output = command(&case, folder.path()).output().unwrap();
        assert_eq!(output.status.code(), Some(exit), "{output:?}");
    }
}

#[test]
fn every_corpus_case_has_the_expected_verdict() {
    let folder = tempfile::tempdir().unwrap();
    let cases = cases();
    assert!(cases.len() > 50);
    for case in cases.iter().filter(|case| case["command"] != "") {
        let output = command(case, folder.path()).args(["--output", "json"]).output().unwrap();
        let printed = String::from_utf8([&output.stdout[..], &output.stderr].concat()).unwrap();
        assert_eq!(case["exit"], output.status.code().unwrap(), "{case}: {printed}");
        assert!(printed.contains(case["says"].as_str().unwrap()), "{case}: {printed}");
        if output.status.success() {
            assert_eq!(
                serde_json::from_slice::<Value>(&output.stdout).unwrap()["verdict"],
                case["verdict"],
                "{case}"
            );
            let text = String::from_utf8(command(case, folder.path()).output().unwrap().stdout).unwrap();
            assert_eq!(text.starts_with("NOT PINNED"), case["verdict"] == "unpinned", "{case}: {text}");
            assert!(!text.contains("anchored"), "{text}");
        }
    }
}
