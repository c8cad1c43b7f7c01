//! `bowline verify` on intact, damaged and untrusted files: the exit code and the message that identifies the
//! damage.
//!
//! Each damaged file is a valid file with a single change.

use std::fs;

use serde_json::{Value, json};

use super::evidence::{EVENTS, OfflineEvidenceFiles};

#[test]
fn intact_export_verifies_and_reports_trusted_keys() {
    let evidence = OfflineEvidenceFiles::create();
    assert_eq!(evidence.run(&["verify", "export", "export.ndjson"]).code, Some(1));
    let ran = evidence.run(&["verify", "export", "export.ndjson", "--unpinned"]);
    assert_eq!(ran.code, Some(0), "{}", ran.stderr);
    assert!(ran.stdout.contains("the export is consistent"), "{}", ran.stdout);
    assert!(ran.stdout.contains(&format!("0x{}", evidence.sequencer_key)), "{}", ran.stdout);
    assert!(ran.stdout.starts_with("NOT PINNED"), "{}", ran.stdout);

    let key = evidence.sequencer_key.to_string();
    let agent = format!("{}:1:{}", evidence.agent_id, evidence.agent_key);
    let ran = evidence.run(&[
        "verify",
        "export",
        "export.ndjson",
        "--sequencer-key",
        &key,
        "--agent-key",
        &agent,
        "--output",
        "json",
    ]);
    let report = ran.json();
    assert_eq!((ran.code, ran.stderr.as_str()), (Some(0), ""));
    assert_eq!(report["event_count"], EVENTS);
    assert_eq!(report["committed_event_count"], EVENTS);
    assert_eq!(report["sequencer_keys_pinned"], true);
    assert_eq!((&report["agent_keys_pinned"], &report["agent_keys_from_file"]), (&1.into(), &0.into()));
}

#[test]
fn tampered_payload_is_reported_with_event_and_line() {
    let evidence = OfflineEvidenceFiles::create();
    evidence.tamper("export.ndjson", "bad.ndjson", "{\"amount\":3.50}", "{\"amount\":3.51}");
    let ran = evidence.run(&["verify", "export", "bad.ndjson"]);
    assert_eq!((ran.code, ran.stdout.as_str()), (Some(1), ""));
    // Line 1 is the header, line 2 the agent's key.
    assert!(ran.stderr.contains("event 3 (line 5): payload_plain_hash"), "{}", ran.stderr);
    let answer = evidence.run(&["verify", "export", "bad.ndjson", "--output", "json"]).json();
    assert_eq!((&answer["valid"], &answer["sequence_number"]), (&false.into(), &3.into()));
}

#[test]
fn unpinned_key_truncated_and_missing_files_fail_distinctly() {
    let evidence = OfflineEvidenceFiles::create();
    let wrong_key = evidence.agent_key.to_string();
    let ran = evidence.run(&["verify", "export", "export.ndjson", "--sequencer-key", &wrong_key]);
    assert_eq!(ran.code, Some(1));
    assert!(ran.stderr.contains("not one of the pinned keys"), "{}", ran.stderr);

    let text = fs::read_to_string(evidence.path("export.ndjson")).unwrap();
    evidence.write("cut.ndjson", &text[..text.len() / 2]);
    let ran = evidence.run(&["verify", "export", "cut.ndjson"]);
    assert_eq!(ran.code, Some(1));
    assert!(ran.stderr.contains("truncated") && ran.stderr.contains("next: "), "{}", ran.stderr);

    assert_eq!(evidence.run(&["verify", "export", "missing.ndjson"]).code, Some(2));
}

#[test]
fn proof_verifies_only_for_its_event_and_root() {
    let evidence = OfflineEvidenceFiles::create();
    let root = evidence.merkle_root.prefixed();
    let ran = evidence.run(&["verify", "proof", "proof.json", "--event", "event.json", "--root", &root]);
    assert_eq!((ran.code, ran.stderr.as_str()), (Some(0), ""), "{}", ran.stderr);

    assert!(
        ran.stdout.contains("sequenced_at") && ran.stdout.contains("the proof is valid"),
        "{}",
        ran.stdout
    );
    let ran = evidence.run(&["verify", "proof", "proof.json", "--root", &root]);
    assert!(ran.stdout.contains("no event was verified"), "{}", ran.stdout);

    let other = root.replace(&root[2..6], if &root[2..6] == "0000" { "1111" } else { "0000" });
    assert_eq!(evidence.run(&["verify", "proof", "proof.json", "--root", &other]).code, Some(1));

    evidence.tamper("proof.json", "shifted.json", "\"leaf_index\":2", "\"leaf_index\":6");
    assert_eq!(evidence.run(&["verify", "proof", "shifted.json", "--unpinned"]).code, Some(1));

    evidence.tamper("event.json", "other.json", "\"entity_id\":\"o-3\"", "\"entity_id\":\"o-4\"");
    let ran = evidence.run(&["verify", "proof", "proof.json", "--event", "other.json"]);
    assert_eq!(ran.code, Some(1));
    assert!(ran.stderr.contains("the leaf is not this event's"), "{}", ran.stderr);
}

#[test]
fn proof_metadata_is_validated_or_reported_as_unproven() {
    let evidence = OfflineEvidenceFiles::create();
    let proof =
        serde_json::from_str::<Value>(&fs::read_to_string(evidence.path("proof.json")).unwrap()).unwrap();
    let run = |changes: Value, event: bool| {
        let mut changed = proof.clone();
        changed.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        evidence.write("changed.json", &changed.to_string());
        let arguments: &[&str] = if event { &["--event", "event.json"] } else { &[] };
        evidence.run(
            &[&["verify", "proof", "changed.json", "--unpinned", "--output", "json"], arguments].concat(),
        )
    };
    let number = proof["sequence_number"].as_u64().unwrap();
    for wrong in [
        json!({"x": 1}),
        json!({"leaf_count": 1}),
        json!({"sequence_start": number}),
        json!({"sequence_start": number, "sequence_number": null}),
        json!({"sequence_start": 1, "sequence_end": 1_000, "leaf_count": proof["leaf_index"].as_u64().unwrap() + 1}),
    ] {
        let ran = run(wrong.clone(), true);
        assert!(matches!(ran.code, Some(1 | 2)), "{wrong}: {}", ran.stdout);
    }
    let named = run(json!({"batch_id": "7f000000-0000-4000-8000-000000000001"}), true);
    let answer = named.json();
    assert_eq!(answer["valid"], json!(true), "{}", named.stderr);
    assert!(answer["unproven"].as_array().unwrap().contains(&json!("batch_id")), "{answer}");
    // Without the event, only the Merkle path is verified.
    let anonymous = run(json!({}), false).json();
    assert_eq!((&anonymous["valid"], &anonymous["path_valid"]), (&json!(true), &json!(true)));
}

#[test]
fn a_receipt_covers_the_time_and_not_the_agents_signature() {
    let evidence = OfflineEvidenceFiles::create();
    let key = evidence.sequencer_key.to_string();
    let run = |event: &str| {
        evidence.run(&[
            "verify",
            "receipt",
            "receipt.json",
            "--sequencer-key",
            &key,
            "--event",
            event,
            "--output",
            "json",
        ])
    };
    let unproven = run("event.json").json()["unproven"].clone();
    assert!(unproven.as_array().unwrap().contains(&json!("agent_signature")), "{unproven}");
    let mut event: Value =
        serde_json::from_str(&fs::read_to_string(evidence.path("event.json")).unwrap()).unwrap();
    event["sequenced_at"] = json!("2036-01-01T00:00:00+00:00");
    evidence.write("late.json", &event.to_string());
    let ran = run("late.json");
    assert!(ran.code == Some(1) && ran.stderr.contains("sequenced at"), "{}", ran.stderr);
    // A duplicate `receipt` field is ambiguous, because a parser may use either value.
    let receipt = fs::read_to_string(evidence.path("receipt.json")).unwrap();
    evidence.write("twice.json", &format!("{{\"receipt\":{receipt},\"receipt\":{receipt}}}"));
    let ran = evidence.run(&["verify", "receipt", "twice.json", "--sequencer-key", &key]);
    assert!(ran.code == Some(1) && ran.stderr.contains("twice"), "{}", ran.stderr);
}

#[test]
fn a_receipt_needs_the_key_that_signed_it() {
    let evidence = OfflineEvidenceFiles::create();
    let right = evidence.sequencer_key.to_string();
    let wrong = evidence.agent_key.to_string();
    let run =
        |arguments: &[&str]| evidence.run(&[&["verify", "receipt", "receipt.json"], arguments].concat());
    assert_eq!(run(&["--sequencer-key", &right, "--event", "event.json"]).code, Some(0));
    assert_eq!(run(&["--sequencer-key", &wrong, "--sequencer-key", &right]).code, Some(0));
    assert_eq!(run(&["--sequencer-key", &wrong]).code, Some(1));
    assert_eq!(run(&[]).code, Some(2));

    evidence.tamper(
        "event.json",
        "other.json",
        "\"event_type\":\"order.created\"",
        "\"event_type\":\"order.paid\"",
    );
    assert_eq!(run(&["--sequencer-key", &right, "--event", "other.json"]).code, Some(1));
}
