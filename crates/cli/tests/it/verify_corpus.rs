//! `bowline verify` on the corpus that every front end of the verifier runs.
//!
//! A command takes one kind of file, so the cases with mixed selections name no command.

use std::process::Command;

use serde_json::Value;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

fn command(case: &Value) -> Command {
    let (kind, policy) = (case["command"].as_str().unwrap(), &case["policy"]);
    let mut command = Command::new(env!("CARGO_BIN_EXE_bowline"));
    command.current_dir(ROOT).env_clear().args(["verify", kind, case["files"][0].as_str().unwrap()]);
    let key = if kind == "state-proof" { "--sequencer" } else { "--sequencer-key" };
    let options = [
        (key, &policy["sequencer_keys"]),
        ("--root", &policy["roots"]),
        ("--organization", &policy["tenant_id"]),
        ("--event", &case["files"][1]),
    ];
    for (option, value) in options {
        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        command.args(values.iter().filter_map(Value::as_str).flat_map(|value| [option, value]));
    }
    command.args((policy["strict"] == true).then_some("--strict"));
    command
}

#[test]
fn every_case_has_its_verdict() {
    let cases: Vec<Value> =
        serde_json::from_slice(&std::fs::read(format!("{ROOT}/crates/verify/corpus/cases.json")).unwrap())
            .unwrap();
    assert!(cases.len() > 50);
    for case in cases.iter().filter(|case| case["command"] != "") {
        let output = command(case).args(["--output", "json"]).output().unwrap();
        let printed = String::from_utf8([&output.stdout[..], &output.stderr].concat()).unwrap();
        assert_eq!(case["exit"], output.status.code().unwrap(), "{case}: {printed}");
        assert!(printed.contains(case["says"].as_str().unwrap()), "{case}: {printed}");
        if output.status.success() {
            assert_eq!(
                serde_json::from_slice::<Value>(&output.stdout).unwrap()["verdict"],
                case["verdict"],
                "{case}"
            );
            let text = String::from_utf8(command(case).output().unwrap().stdout).unwrap();
            assert_eq!(text.starts_with("NOT PINNED"), case["verdict"] == "unpinned", "{case}: {text}");
            assert!(!text.contains("anchored"), "{text}");
        }
    }
}
