//! Tests that a valid export verifies, and that every kind of tampering is detected and reported with its
//! sequence number.
//!
//! Most tampering is tried twice: once leaving the content hash as it was, and once recomputing it as a
//! forger would. The error must be the same.

use bowline_types::BatchId;
use bowline_ves::erasure::Erasure;
use bowline_ves::{
    Commitment, Envelope, ExportError, ExportHeader, ExportItem, ExportReport, ExportVerifier, ExportWriter,
    ExportedKey, Hash, Receipt, SecretKey, SequencerKeyRecord, Tree, TrustedKeys, event_signing_hash,
    leaf_hash, verify_export,
};
use proptest::prelude::*;
use sha2::{Digest, Sha256};

use crate::earlier_export::VersionedExportWriter;
use crate::samples;

/// The stream has events 1 to 12 and commitments over 1..=4, 5..=9.
pub(crate) fn event(n: u64) -> (Envelope, Receipt) {
    let envelope = samples::nth_event(n);
    let at = bowline_types::Timestamp::from_micros(1_700_000_000_000_000 + n as i64);
    let receipt =
        samples::sequencer().seal(envelope.stream, envelope.event_id, &event_signing_hash(&envelope), n, at);
    (envelope, receipt)
}

pub(crate) fn commitment(start: u64, end: u64, prev: Hash) -> Commitment {
    let leaf = |n| {
        let envelope = samples::nth_event(n);
        leaf_hash(envelope.stream, n, &event_signing_hash(&envelope), &envelope.agent_signature)
    };
    let tree = Tree::new((start..=end).map(leaf).collect());
    let batch_id = BatchId::from_bytes([start as u8; 16]);
    Commitment::seal(batch_id, samples::stream(), &tree, start, end, prev, samples::sample_time()).unwrap()
}

fn commitments() -> [Commitment; 2] {
    let first = commitment(1, 4, Hash::ZERO);
    let second = commitment(5, 9, first.new_state_root);
    [first, second]
}

pub(crate) fn header(start: u64, end: u64) -> ExportHeader {
    let sequencer = samples::sequencer();
    ExportHeader {
        stream: samples::stream(),
        sequence_start: start,
        sequence_end: end,
        exported_at: samples::sample_time(),
        sequencer_keys: vec![SequencerKeyRecord {
            key_version: sequencer.key_version,
            sequencer_id: sequencer.sequencer_id,
            public_key: sequencer.key.public(),
        }],
    }
}

pub(crate) fn agent_key() -> ExportedKey {
    ExportedKey {
        agent_id: samples::agent_id(),
        agent_key_id: 1,
        public_key: samples::agent_key().public(),
        ml_dsa_65_public_key: None,
    }
}

/// Verifies a file line by line, and returns its erasures.
pub(crate) fn verify_lines(
    file: &[u8],
    pinned: &TrustedKeys,
    trusts_successors: bool,
) -> Result<(ExportReport, Vec<Erasure>), ExportError> {
    let mut verifier = ExportVerifier::new(pinned.clone(), trusts_successors);
    let mut erasures = Vec::new();
    for line in file.split_inclusive(|byte| *byte == b'\n') {
        if let Some(ExportItem::Event(_, erasure)) = verifier.push_line(line)? {
            erasures.extend(erasure);
        }
    }
    Ok((verifier.finish()?, erasures))
}

fn export(start: u64, end: u64) -> Vec<u8> {
    let mut writer = VersionedExportWriter::new(1, &header(start, end), &[], None).unwrap();
    if start <= end {
        writer.agent_key(&agent_key()).unwrap();
    }
    for n in start..=end {
        let (envelope, receipt) = event(n);
        writer.event(&envelope, &receipt).unwrap();
        for commitment in commitments().iter().filter(|c| c.sequence_end == n && c.sequence_start >= start) {
            writer.commitment(commitment).unwrap();
        }
    }
    let (file, hash) = writer.finish(end.max(12)).unwrap();
    assert_eq!(verify(&file).unwrap().content_hash, hash);
    file
}

pub(crate) fn verify(file: &[u8]) -> Result<ExportReport, ExportError> {
    verify_export(file, &TrustedKeys::default(), |_| {})
}

fn lines(file: &[u8]) -> Vec<String> {
    std::str::from_utf8(file).unwrap().lines().map(str::to_owned).collect()
}

/// Joins the lines and recomputes the content hash, as a careful forger would.
fn forged(mut lines: Vec<String>) -> Vec<u8> {
    let end = lines.pop().unwrap();
    let mut file = lines.join("\n") + "\n";
    let hash = Hash::new(Sha256::digest(&file).into());
    let from = end.find("0x").unwrap();
    file += &format!("{}{}\"}}}}\n", &end[..from], hash.prefixed());
    file.into_bytes()
}

/// Returns the line index of event `n`. The export of 1..=12 has these lines: header, agent key, events 1 to
/// 4, commitment, events 5 to 9, commitment, events 10 to 12, end.
fn index_of(n: usize) -> usize {
    n + 1 + usize::from(n > 4) + usize::from(n > 9)
}

/// Verifies the lines with and without a recomputed content hash. Both errors must name the event.
fn assert_bad_event(lines: Vec<String>, number: u64, line: usize, what: &str) {
    let careless = (lines.join("\n") + "\n").into_bytes();
    for file in [careless, forged(lines)] {
        match verify(&file).unwrap_err() {
            ExportError::BadEvent { sequence_number, line: found, problem } => {
                assert_eq!((sequence_number, found), (number, line as u64), "{problem}");
                assert!(problem.contains(what), "{problem}");
            }
            other => panic!("{other}"),
        }
    }
}

fn assert_bad_commitment(lines: Vec<String>, start: u64, what: &str) {
    match verify(&forged(lines)).unwrap_err() {
        ExportError::BadCommitment { sequence_start, problem, .. } => {
            assert_eq!(sequence_start, start, "{problem}");
            assert!(problem.contains(what), "{problem}");
        }
        other => panic!("{other}"),
    }
}

#[test]
fn full_export_verifies_and_reports_its_contents() {
    let file = export(1, 12);
    let mut seen = Vec::new();
    let report = verify_export(file.as_slice(), &TrustedKeys::default(), |n| seen.push(n)).unwrap();
    assert_eq!(seen, (1..=12).collect::<Vec<u64>>());
    assert_eq!((report.stream, report.event_count), (samples::stream(), 12));
    assert_eq!((report.sequence_start, report.sequence_end, report.head_sequence), (1, 12, 12));
    assert_eq!((report.commitment_count, report.committed_event_count), (2, 9));
    assert_eq!(report.last_state_root, Some(commitments()[1].new_state_root));
    assert_eq!(
        (report.sequencer_keys_pinned, report.agent_keys_pinned, report.agent_keys_from_file),
        (false, 0, 1)
    );
    assert_eq!(forged(lines(&file)), file);
    assert_eq!(index_of(12) + 2, lines(&file).len());
}

#[test]
fn a_range_may_start_within_a_commitment_and_may_be_empty() {
    let report = verify(&export(3, 10)).unwrap();
    assert_eq!((report.event_count, report.commitment_count, report.committed_event_count), (8, 1, 5));
    let report = verify(&export(13, 12)).unwrap();
    assert_eq!((report.event_count, report.sequence_end, report.last_state_root), (0, 12, None));
}

#[test]
fn precomputed_agent_key_still_rejects_bad_signatures() {
    let mut lines = lines(&export(1, 80));
    let at = index_of(75);
    lines[at] = lines[at].replace("WIDGET-001", "WIDGET-002");
    assert_bad_event(lines, 75, at + 1, "signature verification failed");
}

#[test]
fn pinned_keys_override_the_file() {
    let file = export(1, 12);
    let id = (samples::agent_id(), 1);
    let mut pins = TrustedKeys {
        sequencer_keys: vec![SecretKey::from_seed([1; 32]).public(), samples::sequencer().key.public()],
        agent_keys: [(id, samples::agent_key().public())].into(),
    };
    let report = verify_export(file.as_slice(), &pins, |_| {}).unwrap();
    assert_eq!(
        (report.sequencer_keys_pinned, report.agent_keys_pinned, report.agent_keys_from_file),
        (true, 1, 0)
    );
    // A pinned agent key can replace one that is missing from the file.
    let mut without_key = lines(&file);
    without_key.remove(1);
    assert!(verify_export(forged(without_key.clone()).as_slice(), &pins, |_| {}).is_ok());
    assert_bad_event(without_key, 1, 2, "no key 1 of agent");

    pins.agent_keys = [(id, SecretKey::from_seed([1; 32]).public())].into();
    assert!(matches!(
        verify_export(file.as_slice(), &pins, |_| {}),
        Err(ExportError::BadKey { line: 2, .. })
    ));
    let pins = TrustedKeys {
        sequencer_keys: vec![SecretKey::from_seed([1; 32]).public()],
        ..TrustedKeys::default()
    };
    assert!(matches!(
        verify_export(file.as_slice(), &pins, |_| {}),
        Err(ExportError::BadKey { line: 1, .. })
    ));
}

#[test]
fn errors_identify_dropped_repeated_and_swapped_events() {
    let good = lines(&export(1, 12));
    for n in 1..=12_usize {
        let at = index_of(n);
        let mut dropped = good.clone();
        dropped.remove(at);
        assert_bad_event(dropped, n as u64, at + 1, "is missing");

        let mut repeated = good.clone();
        repeated.insert(at + 1, good[at].clone());
        assert_bad_event(repeated, n as u64, at + 2, "appears where");
    }
    for n in [1, 2, 5, 7, 10, 11] {
        let mut swapped = good.clone();
        swapped.swap(index_of(n), index_of(n + 1));
        assert_bad_event(swapped, n as u64, index_of(n) + 1, "is missing");
    }
    // An event beyond the announced range.
    let mut beyond = good;
    let (envelope, receipt) = event(13);
    let line = format!(
        r#"{{"event":{},"receipt":{}}}"#,
        envelope.sequenced_json(13, receipt.sequenced_at),
        receipt.to_json()
    );
    beyond.insert(index_of(12) + 1, line);
    assert_bad_event(beyond, 13, index_of(12) + 2, "no event after 12");
}

#[test]
fn error_identifies_each_tampered_event_field() {
    let good = lines(&export(1, 12));
    let number = 7;
    let at = index_of(number);
    let (envelope, receipt) = event(7);
    let other = event(8);
    let time = receipt.sequenced_at.to_string();
    let later = other.1.sequenced_at.to_string();
    let changes = [
        (r#"{"n": 7,"#.to_owned(), r#"{"n": 8,"#.to_owned(), "payload_plain_hash"),
        ("WIDGET-001".to_owned(), "WIDGET-002".to_owned(), "signature verification failed"),
        (
            "2025-01-01T00:00:00Z".to_owned(),
            "2025-01-01T00:00:01Z".to_owned(),
            "signature verification failed",
        ),
        (
            envelope.agent_signature.to_string(),
            other.0.agent_signature.to_string(),
            "signature verification failed",
        ),
        (receipt.signature.to_string(), other.1.signature.to_string(), "signature over the receipt"),
        (
            receipt.attestation.signature.to_string(),
            other.1.attestation.signature.to_string(),
            "attestation of the time",
        ),
        (receipt.receipt_hash.to_string(), other.1.receipt_hash.to_string(), "attestation of the time"),
        (
            format!("\"sequenced_at\":\"{time}\""),
            format!("\"sequenced_at\":\"{later}\""),
            "differ in sequenced_at",
        ),
        // Changing the time in both places invalidates the attestation.
        (time, later, "attestation of the time"),
        (
            "\"sequencerKeyVersion\":3".to_owned(),
            "\"sequencerKeyVersion\":4".to_owned(),
            "attestation of the time",
        ),
        (
            "\"sequenceNumber\":7".to_owned(),
            "\"sequenceNumber\":8".to_owned(),
            "receipt belongs to another event",
        ),
        ("\"payload_kind\":0".to_owned(), "\"payload_kind\":1".to_owned(), "payload"),
        (samples::stream().store_id.to_string(), samples::agent_id().to_string(), "belongs to stream"),
        ("{\"event\":".to_owned(), "{\"event\":{".to_owned(), "in `{\"event\""),
        ("\"receipt\":".to_owned(), "\"recipe\":".to_owned(), "in `{\"event\""),
    ];
    for (from, to, what) in changes {
        assert!(good[at].contains(&from), "{from}");
        let mut changed = good.clone();
        changed[at] = changed[at].replace(&from, &to);
        assert_bad_event(changed, number as u64, at + 1, what);
    }
    // A receipt signed by a different key.
    let forger = bowline_ves::SequencerSigner { key: SecretKey::from_seed([1; 32]), ..samples::sequencer() };
    let sealed = forger.seal(
        envelope.stream,
        envelope.event_id,
        &event_signing_hash(&envelope),
        7,
        receipt.sequenced_at,
    );
    let mut changed = good;
    changed[at] = format!(
        r#"{{"event":{},"receipt":{}}}"#,
        envelope.sequenced_json(7, sealed.sequenced_at),
        sealed.to_json()
    );
    assert_bad_event(changed, 7, at + 1, "signature over the receipt");
}

#[test]
fn errors_identify_replaced_moved_and_dropped_commitments() {
    let good = lines(&export(1, 12));
    let [first, second] = commitments();
    let first_at = index_of(4) + 1;
    let second_at = index_of(9) + 1;
    let replaced = |at: usize, commitment: &Commitment| {
        let mut lines = good.clone();
        lines[at] = format!(r#"{{"commitment":{}}}"#, commitment.to_json());
        lines
    };
    // A commitment that is internally consistent but covers other leaves.
    let leaves = (0..5).map(|n| Hash::new([n; 32])).collect();
    let other_leaves_commitment = Commitment::seal(
        second.batch_id,
        second.stream,
        &Tree::new(leaves),
        5,
        9,
        first.new_state_root,
        samples::sample_time(),
    );
    assert_bad_commitment(replaced(second_at, &other_leaves_commitment.unwrap()), 5, "Merkle root");
    assert_bad_commitment(
        replaced(second_at, &commitment(5, 9, Hash::new([1; 32]))),
        5,
        "previous state root",
    );
    assert_bad_commitment(
        replaced(first_at, &commitment(1, 4, Hash::new([1; 32]))),
        1,
        "previous state root",
    );
    assert_bad_commitment(
        replaced(second_at, &commitment(6, 9, first.new_state_root)),
        6,
        "starts at 6 after 4",
    );
    assert_bad_commitment(
        replaced(second_at, &commitment(5, 8, first.new_state_root)),
        5,
        "appears after event 9",
    );
    assert_bad_commitment(
        replaced(second_at, &Commitment { merkle_root: Hash::ZERO, ..second }),
        5,
        "state root",
    );
    assert_bad_commitment(replaced(second_at, &first), 1, "does not continue");
    let mut dropped = good.clone();
    dropped.remove(first_at);
    // Without the first commitment, the second may start the file's chain. All events are still present.
    assert_eq!(verify(&forged(dropped.clone())).unwrap().commitment_count, 1);
    assert!(matches!(verify((dropped.join("\n") + "\n").as_bytes()), Err(ExportError::ContentHash { .. })));
    let mut outside = lines(&export(3, 10));
    outside.insert(4, format!(r#"{{"commitment":{}}}"#, first.to_json()));
    assert_bad_commitment(outside, 1, "not in the file");
}

#[test]
fn truncation_at_any_point_is_reported() {
    let file = export(1, 12);
    let header_end = file.iter().position(|byte| *byte == b'\n').unwrap() + 1;
    let near_line_end = |len: &usize| file[len - 1..].iter().take(3).any(|byte| *byte == b'\n');
    for len in (header_end..file.len()).filter(|len| near_line_end(len) || len % 41 == 0) {
        let whole_lines = file[..len].iter().filter(|byte| **byte == b'\n').count();
        let events = (1..=12).filter(|n| index_of(*n) < whole_lines).count() as u64;
        match verify(&file[..len]).unwrap_err() {
            ExportError::Truncated { line, last_sequence, sequence_end } => {
                assert_eq!((line, last_sequence, sequence_end), (whole_lines as u64, events, 12));
            }
            other => panic!("{len}: {other}"),
        }
    }
    assert!(matches!(verify(&file[..10]), Err(ExportError::BadHeader { .. })));
    assert!(matches!(verify(b""), Err(ExportError::BadHeader { .. })));
}

#[test]
fn invalid_headers_end_lines_and_records_are_rejected() {
    let good = lines(&export(1, 12));
    let changed = |at: usize, from: &str, to: &str| {
        let mut lines = good.clone();
        assert!(lines[at].contains(from), "{from}");
        lines[at] = lines[at].replace(from, to);
        verify(&forged(lines)).unwrap_err()
    };
    let end = good.len() - 1;
    assert!(
        changed(0, "\"bowline_export\":1", "\"bowline_export\":6").to_string().contains("format version 6")
    );
    assert!(matches!(changed(0, "\"event_count\":12", "\"event_count\":11"), ExportError::BadHeader { .. }));
    assert!(matches!(
        changed(0, "\"sequence_start\":1", "\"sequence_start\":0"),
        ExportError::BadHeader { .. }
    ));
    assert!(matches!(changed(1, "agent_key\"", "agent_kee\""), ExportError::BadLine { line: 2, .. }));
    assert!(matches!(
        changed(1, "\"agent_key_id\":1", "\"agent_key_id\":-1"),
        ExportError::BadLine { line: 2, .. }
    ));
    assert!(matches!(changed(end, "\"event_count\":12", "\"event_count\":11"), ExportError::BadLine { .. }));
    assert!(matches!(
        changed(end, "\"head_sequence\":12", "\"head_sequence\":11"),
        ExportError::BadLine { .. }
    ));
    let mut twice = good.clone();
    twice[1] += "\n";
    twice[1] += &good[1]
        .replace(&samples::agent_key().public().to_string(), &samples::sequencer().key.public().to_string());
    assert!(matches!(verify(&forged(twice)).unwrap_err(), ExportError::BadKey { line: 3, .. }));
    let longer = [export(1, 12).as_slice(), b"{}"].concat();
    assert!(matches!(verify(&longer), Err(ExportError::BadLine { .. })));
    let not_text = [export(1, 12).as_slice(), b"\xff\n"].concat();
    assert!(matches!(verify(&not_text), Err(ExportError::BadLine { .. })));
}

#[test]
fn a_new_export_is_signed_to_its_last_byte() {
    let mut writer = ExportWriter::new(Vec::new(), &header(1, 1), &[], None).unwrap();
    writer.agent_key(&agent_key()).unwrap();
    writer.event(&event(1).0, &event(1).1, None).unwrap();
    assert!(writer.inclusion("{}").is_err() && writer.erasure_proof("{}").is_err());
    let file = String::from_utf8(writer.finish(12, &samples::sequencer().key).unwrap().0).unwrap();
    assert!(file.starts_with("{\"bowline_export\":5,"), "{file}");
    assert!(!verify(file.as_bytes()).unwrap().unproven.contains_key("end.head_sequence"));
    let error = verify(file.replace("\"head_sequence\":12", "\"head_sequence\":1").as_bytes()).unwrap_err();
    assert!(error.to_string().contains("no trusted sequencer key signed"), "{error}");
}

#[test]
fn writer_rejects_input_that_would_not_verify() {
    assert!(VersionedExportWriter::new(1, &header(5, 3), &[], None).is_err());
    assert!(VersionedExportWriter::new(1, &header(0, 3), &[], None).is_err());
    let mut writer = VersionedExportWriter::new(1, &header(3, 9), &[], None).unwrap();
    writer.agent_key(&agent_key()).unwrap();
    let put = |writer: &mut VersionedExportWriter, n| {
        let (envelope, receipt) = event(n);
        writer.event(&envelope, &receipt)
    };
    assert!(put(&mut writer, 4).is_err());
    put(&mut writer, 3).unwrap();
    assert!(writer.event(&event(4).0, &event(5).1).is_err());
    put(&mut writer, 4).unwrap();
    let [first, second] = commitments();
    assert!(writer.commitment(&first).is_err());
    assert!(writer.commitment(&second).is_err());
    for n in 5..=9 {
        put(&mut writer, n).unwrap();
    }
    assert!(put(&mut writer, 10).is_err());
    writer.commitment(&second).unwrap();
    assert!(writer.commitment(&second).is_err());
    let (file, _) = writer.finish(20).unwrap();
    assert_eq!(verify(&file).unwrap().commitment_count, 1);
    assert!(VersionedExportWriter::new(1, &header(1, 2), &[], None).unwrap().finish(2).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn any_bit_flip_before_end_line_is_detected(at in any::<prop::sample::Index>(), bit in 0..8_u32) {
        static FILE: std::sync::OnceLock<Vec<u8>> = std::sync::OnceLock::new();
        let mut file = FILE.get_or_init(|| export(1, 5)).clone();
        let at = at.index(file.len());
        let end = file[..file.len() - 1].iter().rposition(|byte| *byte == b'\n').unwrap();
        file[at] ^= 1 << bit;
        prop_assert!(verify(&file).is_err() || at > end, "byte {} of {}", at, file.len());
    }
}
