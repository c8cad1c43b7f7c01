//! Tests the output of `bowline verify audit` on the corpus's audit file, which has refunds of 50, 500 and
//! 7,000.

use std::process::{Command, Output};

use serde_json::Value;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../verify/corpus/audit.ndjson");

fn verify(file: &str, options: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_bowline"));
    command.env_clear().args(["verify", "audit", file, "--unpinned"]).args(options).output().unwrap()
}

fn stdout(options: &[&str]) -> String {
    let output = verify(FILE, options);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn audit_table_shows_approval_rules_approvers_and_whether_the_file_is_complete() {
    let text = stdout(&["--action", "refund", "--where", "amount>100"]);
    let has_row = |cells: &[&str]| text.lines().any(|line| cells.iter().all(|cell| line.contains(cell)));
    assert!(has_row(&[r#"{"amount":500}"#, "above 100 ", "approved", "Reviewer", "succeeded"]), "{text}");
    assert!(has_row(&[r#"{"amount":7000}"#, "above 10000", "exempt", "succeeded"]), "{text}");
    assert!(!has_row(&[r#"{"amount":50}"#]), "{text}");
    assert!(has_row(&["2 of 3 calls listed"]), "{text}");
    assert!(has_row(&["`refund` was defined by administrator", "above 10000"]), "{text}");
    assert!(has_row(&["complete through event 9", "operator's word"]), "{text}");
}

#[test]
fn standard_output_contains_only_the_csv() {
    let text = stdout(&["--csv", "--column", "amount"]);
    let last_cells: Vec<_> = text.lines().map(|line| line.rsplit(',').next().unwrap()).collect();
    assert_eq!(last_cells, ["amount", "50", "500", "7000"]);
    let report = String::from_utf8(verify(FILE, &["--csv"]).stderr).unwrap();
    assert!(report.starts_with("NOT PINNED") && report.contains("completeness:"), "{report}");
}

#[test]
fn mistyped_filter_is_reported_in_the_output() {
    let text = stdout(&["--where", "amuont>100"]);
    assert!(
        text.contains("3 of 3 calls listed") && text.contains("3 of them could not be compared"),
        "{text}"
    );
    assert!(stdout(&["--action", "refnud"]).contains("no call of an action `refnud`"));
    let json: Value = stdout(&["--action", "refnud", "--output", "json"]).parse().unwrap();
    assert_eq!(json["calls"], Value::Array(Vec::new()));
    assert_eq!(json["call_count"], 3);
}

#[test]
fn a_truncated_file_lists_no_call() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("audit.ndjson");
    let whole = std::fs::read(FILE).unwrap();
    for length in [whole.len() / 3, whole.len() - 20] {
        std::fs::write(&path, &whole[..length]).unwrap();
        let output = verify(path.to_str().unwrap(), &["--csv"]);
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(
            output.stdout.is_empty() && String::from_utf8_lossy(&output.stderr).contains("incomplete"),
            "{output:?}"
        );
    }
}
