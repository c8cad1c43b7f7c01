//! Mutates every value of an export in every way a forger might. Each change must be detected, unless
//! `UNPROVEN` lists the field.
//!
//! The keys are pinned and the content hash is recomputed, so only signatures, hashes and the format can
//! detect a change.

use std::collections::{BTreeMap, BTreeSet};

use bowline_types::BatchId;
use bowline_ves::{
    Commitment, Draft, Envelope, ExportReport, ExportedKey, Hash, Placement, Receipt, Tree, TrustedKeys,
    UNPROVEN, event_signing_hash, leaf_hash, sign_envelope, verify_export,
};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

use crate::earlier_export::VersionedExportWriter;
use crate::export::{agent_key, header};
use crate::samples;

/// Fields whose absence is equivalent to a default value: Ed25519, or no encrypted payload.
const OPTIONAL: [&str; 3] =
    ["event.agent_signature_scheme", "receipt.receiptSignatureScheme", "event.payload_cipher_hash"];

fn events() -> Vec<(Envelope, Receipt)> {
    let drafts = [
        Draft {
            payload: r#"{"amount":5,"to":[{"name":"\u00e9","is_new":true}],"rate":0.25,"note":null}"#.into(),
            command_id: Some(samples::id("44444444-4444-4444-4444-444444444444")),
            base_version: Some(7),
            ..samples::draft()
        },
        Draft { event_id: samples::id("55555555-5555-5555-5555-555555555555"), ..samples::draft() },
    ];
    let envelopes = drafts.map(|draft| sign_envelope(draft, &samples::agent_key()).unwrap());
    let hashes = envelopes.each_ref().map(event_signing_hash);
    let placement = |(number, (envelope, signing_hash)): (u64, (&Envelope, _))| Placement {
        stream: envelope.stream,
        event_id: envelope.event_id,
        signing_hash,
        sequence_number: number,
        sequenced_at: samples::sample_time(),
    };
    let placements: Vec<_> = (1..).zip(envelopes.iter().zip(&hashes)).map(placement).collect();
    let receipts = samples::sequencer().seal_all(&placements);
    envelopes.into_iter().zip(receipts).collect()
}

/// Returns the parsed lines of an export with two events, their commitment, and a correction of it.
fn sample_export_lines() -> Vec<Value> {
    let events = events();
    let leaf = |(envelope, receipt): &(Envelope, Receipt)| {
        leaf_hash(
            envelope.stream,
            receipt.sequence_number,
            &event_signing_hash(envelope),
            &envelope.agent_signature,
        )
    };
    let tree = Tree::new(events.iter().map(leaf).collect());
    let seal = |id: u8, prev| {
        let batch_id = BatchId::from_bytes([id; 16]);
        Commitment::seal(batch_id, samples::stream(), &tree, 1, 2, prev, samples::sample_time()).unwrap()
    };
    let first = seal(1, Hash::ZERO);
    let second = seal(2, first.new_state_root).correcting(first.batch_id);
    let mut writer = VersionedExportWriter::new(1, &header(1, 2), &[], None).unwrap();
    writer.agent_key(&agent_key()).unwrap();
    for (envelope, receipt) in &events {
        writer.event(envelope, receipt).unwrap();
    }
    writer.commitment(&first).unwrap();
    writer.commitment(&second).unwrap();
    let (file, _) = writer.finish(2).unwrap();
    let text = String::from_utf8(file).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Verifies the lines with a recomputed content hash. A problem in a commitment counts as an error even if a
/// correction replaces it.
fn verify(lines: &[String]) -> Result<ExportReport, String> {
    let ExportedKey { agent_id, agent_key_id, public_key, .. } = agent_key();
    let pinned = TrustedKeys {
        sequencer_keys: vec![samples::sequencer().key.public()],
        agent_keys: [((agent_id, agent_key_id), public_key)].into(),
    };
    let report =
        verify_export(with_content_hash(lines).as_bytes(), &pinned, |_| {}).map_err(|e| e.to_string())?;
    match report.corrected.iter().find_map(|corrected| corrected.problem.clone()) {
        Some(problem) => Err(problem),
        None => Ok(report),
    }
}

/// Joins the lines into a file. If the end line has the original file's content hash, it is replaced with the
/// new one.
fn with_content_hash(lines: &[String]) -> String {
    let (end, content) = lines.split_last().unwrap();
    let content = content.join("\n") + "\n";
    let whole = sample_export_lines();
    let before = whole.last().unwrap();
    let hash = Hash::new(Sha256::digest(&content).into()).prefixed();
    format!("{content}{}\n", end.replace(before["end"]["content_hash"].as_str().unwrap(), &hash))
}

/// Returns the mutations of a scalar value.
fn scalar_mutations(value: &Value) -> Vec<Value> {
    match value {
        Value::Null => vec![Value::from(0), Value::from("")],
        Value::Bool(flag) => vec![Value::from(!flag), Value::Null],
        Value::Number(number) => match number.as_u64() {
            Some(number) => vec![Value::from(number + 1), Value::from(number.to_string()), Value::Null],
            None => vec![Value::from(number.as_f64().unwrap() + 1.0)],
        },
        Value::String(text) => {
            let swapped = |(at, letter): (usize, char)| {
                let other = match letter {
                    '0'..='8' | 'a'..='e' | 'g'..='y' | 'A'..='Y' => char::from(letter as u8 + 1),
                    '9' | 'z' => '0',
                    'f' => '1',
                    _ => '7',
                };
                let mut changed = text.clone();
                changed.replace_range(at..at + letter.len_utf8(), &other.to_string());
                Value::from(changed)
            };
            let mut all: Vec<Value> = text.char_indices().map(swapped).collect();
            all.push(Value::from(format!("{text}0")));
            all.push(Value::Null);
            all
        }
        Value::Array(_) | Value::Object(_) => Vec::new(),
    }
}

/// Collects every mutation of a value as JSON text, with the path of the change, such as
/// `event.payload.amount`.
fn mutations(value: &Value, path: &str, out: &mut Vec<(String, String)>) {
    for other in scalar_mutations(value) {
        out.push((path.to_owned(), other.to_string()));
    }
    match value {
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                let mut inner = Vec::new();
                mutations(item, path, &mut inner);
                for (at, text) in inner {
                    let texts = items
                        .iter()
                        .enumerate()
                        .map(|(i, item)| if i == index { text.clone() } else { item.to_string() });
                    out.push((at, format!("[{}]", texts.collect::<Vec<_>>().join(","))));
                }
            }
            let twice: Vec<&Value> = items.iter().chain(items.last()).collect();
            out.push((path.to_owned(), Value::from_iter(twice.into_iter().cloned()).to_string()));
            out.push((path.to_owned(), "[]".to_owned()));
        }
        Value::Object(members) => object_mutations(members, path, out),
        _ => {}
    }
}

fn object_mutations(members: &Map<String, Value>, path: &str, out: &mut Vec<(String, String)>) {
    let below = |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
    let render = |members: Vec<(String, String)>| {
        let members = members.iter().map(|(name, text)| format!("{}:{text}", Value::from(name.as_str())));
        format!("{{{}}}", members.collect::<Vec<_>>().join(","))
    };
    let whole: Vec<(String, String)> =
        members.iter().map(|(name, value)| (name.clone(), value.to_string())).collect();
    let mut added = whole.clone();
    added.push(("added".to_owned(), "1".to_owned()));
    out.push((below("added"), render(added)));
    for (index, (name, value)) in members.iter().enumerate() {
        let mut without = whole.clone();
        without.remove(index);
        out.push((below(name), render(without)));
        // With a duplicate key, parsers that take the first value and parsers that take the last one
        // disagree.
        for text in
            scalar_mutations(value).first().map(Value::to_string).into_iter().chain([value.to_string()])
        {
            let mut twice = whole.clone();
            twice.insert(index, (name.clone(), text));
            out.push((format!("{} twice", below(name)), render(twice)));
        }
        let mut inner = Vec::new();
        mutations(value, &below(name), &mut inner);
        for (at, text) in inner {
            let mut changed = whole.clone();
            changed[index].1 = text;
            out.push((at, render(changed)));
        }
    }
}

#[test]
fn every_mutation_is_detected_except_in_unproven_fields() {
    let whole: Vec<String> = sample_export_lines().iter().map(Value::to_string).collect();
    verify(&whole).unwrap();
    let mut unnoticed: BTreeMap<String, String> = BTreeMap::new();
    let mut tried = 0;
    for (index, line) in sample_export_lines().iter().enumerate() {
        // The header's fields are at the top level of its line.
        let path = if index == 0 { "header" } else { "" };
        let mut all = Vec::new();
        mutations(line, path, &mut all);
        for (at, text) in all {
            let mut changed = whole.clone();
            changed[index].clone_from(&text);
            tried += 1;
            if at != "end.content_hash" && verify(&changed).is_ok() {
                unnoticed.entry(at).or_insert(text);
            }
        }
    }
    assert!(tried > 3_000, "{tried} changes");
    unnoticed.retain(|at, _| !OPTIONAL.contains(&at.as_str()));
    // Version 2 only adds hybrid keys, so the same content is valid under that marker.
    assert!(unnoticed.remove("header.bowline_export").unwrap().starts_with(r#"{"bowline_export":2,"#));
    let found: BTreeSet<&str> = unnoticed.keys().map(String::as_str).collect();
    // Only a chain event may lack its payload, and this file has no chain events.
    let mut named = BTreeSet::from(UNPROVEN);
    assert!(named.remove("event.payload_removed"));
    assert_eq!(found, named, "{unnoticed:#?}");
}

#[test]
fn report_counts_the_unproven_fields() {
    let whole: Vec<String> = sample_export_lines().iter().map(Value::to_string).collect();
    let counted = |counts: [u64; 6]| {
        let names = UNPROVEN.into_iter().filter(|name| *name != "event.payload_removed");
        names.zip(counts).collect::<BTreeMap<_, _>>()
    };
    assert_eq!(verify(&whole).unwrap().unproven, counted([1, 1, 2, 2, 1, 1]));
}

#[test]
fn unused_agent_key_is_rejected() {
    let mut whole: Vec<String> = sample_export_lines().iter().map(Value::to_string).collect();
    whole.insert(
        1,
        whole[1].replace("22222222-2222-2222-2222-222222222222", &samples::stream().tenant_id.to_string()),
    );
    let problem = verify(&whole).unwrap_err();
    assert!(problem.contains("line 2") && problem.contains("signed no event"), "{problem}");
}

#[test]
fn missing_end_line_and_blank_lines_are_reported() {
    let whole: Vec<String> = sample_export_lines().iter().map(Value::to_string).collect();
    let file = whole[..whole.len() - 1].join("\n") + "\n";
    let problem = verify_export(file.as_bytes(), &TrustedKeys::default(), |_| {}).unwrap_err().to_string();
    assert!(problem.contains("the end line is missing"), "{problem}");
    let mut blank = whole;
    blank.insert(2, String::new());
    assert!(verify(&blank).unwrap_err().contains("line 3: the line is empty"));
}
