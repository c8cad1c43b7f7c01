//! Tests corrections in exports. A wrong commitment is acceptable only if a later correction in the same file
//! covers its events with the right root.

use bowline_types::BatchId;
use bowline_ves::{Commitment, ExportError, ExportReport, Hash};

use crate::earlier_export::VersionedExportWriter;
use crate::export::{agent_key, commitment, event, header, verify};

fn id(n: u8) -> BatchId {
    BatchId::from_bytes([n; 16])
}

/// The chain of a stream whose first commitment was damaged: 1..=4 (wrong), 5..=9, the correction, 10..=12.
fn chain() -> [Commitment; 4] {
    let first = commitment(1, 4, Hash::ZERO);
    let second = commitment(5, 9, first.new_state_root);
    let wrong = Commitment { merkle_root: Hash::new([7; 32]), ..first };
    let correction =
        Commitment { batch_id: id(90), ..commitment(1, 4, second.new_state_root) }.correcting(id(1));
    let last = commitment(10, 12, correction.new_state_root);
    [wrong, second, correction, last]
}

/// Exports a range with these commitments, each at its earliest possible position.
fn export(start: u64, end: u64, chain: &[Commitment]) -> Vec<u8> {
    let mut writer = VersionedExportWriter::new(1, &header(start, end), &[], None).unwrap();
    writer.agent_key(&agent_key()).unwrap();
    let mut chain = chain.iter().peekable();
    for n in start..=end {
        let (envelope, receipt) = event(n);
        writer.event(&envelope, &receipt).unwrap();
        while let Some(next) = chain.next_if(|next| next.sequence_end == n || next.corrects.is_some()) {
            writer.commitment(next).unwrap();
        }
    }
    assert!(chain.next().is_none());
    writer.finish(12).unwrap().0
}

fn verify_valid_export(start: u64, end: u64, chain: &[Commitment]) -> ExportReport {
    verify(&export(start, end, chain)).unwrap()
}

fn verify_rejected_export(start: u64, end: u64, chain: &[Commitment]) -> (u64, String) {
    match verify(&export(start, end, chain)).unwrap_err() {
        ExportError::BadCommitment { sequence_start, problem, .. } => (sequence_start, problem),
        other => panic!("{other}"),
    }
}

#[test]
fn corrected_commitment_is_accepted_and_reported() {
    let chain = chain();
    let report = verify_valid_export(1, 12, &chain);
    assert_eq!((report.commitment_count, report.correction_count, report.committed_event_count), (3, 1, 12));
    assert_eq!(report.last_state_root, Some(chain[3].new_state_root));
    let [corrected] = report.corrected.as_slice() else { panic!("{report:?}") };
    assert_eq!((corrected.batch_id, corrected.corrected_by), (id(1), id(90)));
    assert_eq!((corrected.sequence_start, corrected.sequence_end), (1, 4));
    assert!(corrected.problem.as_ref().unwrap().contains("state root"), "{corrected:?}");

    // A correction covers any kind of damage: the state root, the link to the predecessor, or the leaf count.
    let damaged = |change: fn(&mut Commitment)| {
        let mut chain = chain.clone();
        change(&mut chain[0]);
        verify_valid_export(1, 12, &chain).corrected.len()
    };
    assert_eq!(damaged(|wrong| wrong.new_state_root = Hash::new([8; 32])), 1);
    assert_eq!(damaged(|wrong| wrong.prev_state_root = Hash::new([8; 32])), 1);
    assert_eq!(damaged(|wrong| wrong.leaf_count = 3), 1);
    // A correct commitment can also be corrected, if the correction is forced.
    let right = commitment(1, 4, Hash::ZERO);
    let report = verify_valid_export(1, 12, &[right, chain[1].clone(), chain[2].clone(), chain[3].clone()]);
    assert_eq!(report.corrected[0].problem, None);
    // The damaged commitment may also be the last ordinary one in the chain.
    let [wrong, second, correction, last] = chain.clone();
    let early = Commitment { batch_id: id(91), ..commitment(5, 9, last.new_state_root) }.correcting(id(5));
    let damaged = Commitment { new_state_root: Hash::ZERO, ..last };
    let late = Commitment { batch_id: id(92), ..commitment(10, 12, early.new_state_root) }.correcting(id(10));
    let report = verify_valid_export(1, 12, &[wrong, second, correction, damaged, early, late]);
    assert_eq!((report.correction_count, report.corrected.len()), (3, 3));
    // A correction that is itself damaged can be corrected by a later one.
    let [wrong, second, correction, last] = chain.clone();
    let damaged = Commitment { merkle_root: Hash::ZERO, ..correction };
    let again = Commitment { batch_id: id(91), ..commitment(1, 4, last.new_state_root) }.correcting(id(90));
    let report = verify_valid_export(1, 12, &[wrong, second, damaged, last, again]);
    assert_eq!((report.correction_count, report.corrected.len()), (2, 2));
}

#[test]
fn wrong_commitment_without_matching_correction_is_rejected() {
    let [wrong, second, correction, last] = chain();
    let after = |prev: &Commitment| commitment(10, 12, prev.new_state_root);
    let (start, problem) = verify_rejected_export(1, 12, &[wrong.clone(), second.clone(), after(&second)]);
    assert_eq!(start, 1);
    assert!(problem.contains("state root"), "{problem}");
    let all = |correction: Commitment, last: Commitment| [wrong.clone(), second.clone(), correction, last];
    let reseal = |correction: Commitment| {
        let last = after(&correction);
        verify_rejected_export(1, 12, &all(correction, last))
    };
    // Try corrections with a different range, an unknown target, a broken link, and a root over other events.
    let short = Commitment { batch_id: id(90), ..commitment(1, 3, second.new_state_root) };
    assert!(reseal(short.correcting(id(1))).1.contains("which covers 1 to 4"));
    let unknown_target = Commitment { corrects: Some(id(77)), ..correction };
    assert!(reseal(unknown_target).1.contains("not in the file"));
    let unlinked = Commitment { batch_id: id(90), ..commitment(1, 4, Hash::ZERO) };
    assert!(reseal(unlinked.correcting(id(1))).1.contains("does not continue"));
    let other = Commitment { batch_id: id(90), ..commitment(5, 8, second.new_state_root) };
    let other = Commitment { sequence_start: 1, sequence_end: 4, ..other };
    assert_eq!(reseal(other.correcting(id(1))).0, 1);
    let twice = Commitment { batch_id: id(91), ..commitment(1, 4, last.new_state_root) }.correcting(id(1));
    let chain = [wrong.clone(), second.clone(), correction.clone(), last, twice];
    assert!(verify_rejected_export(1, 12, &chain).1.contains("corrected by"));
    // The next ordinary commitment must continue from the correction, not from the commitment before it.
    let (start, problem) = verify_rejected_export(1, 12, &all(correction, after(&second)));
    assert_eq!(start, 10);
    assert!(problem.contains("does not continue the chain"), "{problem}");
}

#[test]
fn partial_export_includes_the_relevant_corrections() {
    let [wrong, second, correction, last] = chain();
    // The correction's predecessor lies beyond the file's range, so the link cannot be checked.
    let report = verify_valid_export(1, 4, &[wrong.clone(), correction.clone()]);
    assert_eq!((report.commitment_count, report.corrected.len()), (1, 1));
    // A correction of a commitment outside the file is only a link in the chain.
    let report = verify_valid_export(5, 12, &[second.clone(), correction, last.clone()]);
    assert_eq!((report.commitment_count, report.correction_count, report.corrected.len()), (2, 1, 0));
    assert_eq!(verify_rejected_export(5, 12, &[second.clone(), last]).0, 10);
    // A file that extends to the head must contain the whole chain.
    let unlinked = Commitment { batch_id: id(90), ..commitment(1, 4, Hash::new([5; 32])) }.correcting(id(1));
    let ordinary = commitment(10, 12, second.new_state_root);
    let (start, problem) = verify_rejected_export(1, 12, &[wrong, second, ordinary, unlinked]);
    assert_eq!(start, 1);
    assert!(problem.contains("does not continue"), "{problem}");
}

#[test]
fn only_corrections_serialize_the_corrects_field() {
    let [wrong, _, correction, _] = chain();
    assert_eq!(correction.to_json()["corrects"], id(1).to_string());
    assert_eq!(Commitment::from_json(&correction.to_json().to_string()).unwrap(), correction);
    assert!(wrong.to_json().get("corrects").is_none());
    // A correction's state root uses the same formula as any other commitment's.
    correction.check().unwrap();
    assert!(wrong.check().is_err());
}
