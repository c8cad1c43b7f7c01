//! Key successions: trust moves forward from a pinned key, and only by that key's signature.

use bowline_ves::{
    KeySuccession, SecretKey, SequencerKeyRecord, SequencerSigner, SuccessionError, TrustedKeys,
    event_signing_hash, follow_successions, verify_export,
};

use crate::earlier_export::VersionedExportWriter;
use crate::export::{agent_key, header, verify_lines};
use crate::samples;

fn key(number: u8) -> SecretKey {
    SecretKey::from_seed([number; 32])
}

fn succession(previous: u8, next: u8) -> KeySuccession {
    KeySuccession::sign(&key(previous), &key(next))
}

/// Lists keys 1 to 4, of which 4 has no succession. Each of `signers` signs one receipt.
fn export(signers: &[u8]) -> Vec<u8> {
    let sequencer_id = samples::sequencer().sequencer_id;
    let count = signers.len() as u64;
    let mut header = header(1, count);
    let record =
        |n: u8| SequencerKeyRecord { key_version: n.into(), sequencer_id, public_key: key(n).public() };
    header.sequencer_keys = (1..=4).map(record).collect();
    let mut writer =
        VersionedExportWriter::new(3, &header, &[succession(2, 3), succession(1, 2)], None).unwrap();
    writer.agent_key(&agent_key()).unwrap();
    for (number, &n) in (1..).zip(signers) {
        let signer = SequencerSigner { sequencer_id, key_version: n.into(), key: key(n) };
        let event = samples::nth_event(number);
        let receipt = signer.seal(
            event.stream,
            event.event_id,
            &event_signing_hash(&event),
            number,
            samples::sample_time(),
        );
        writer.event(&event, &receipt).unwrap();
    }
    writer.finish(count).unwrap().0
}

#[test]
fn an_export_verifies_under_the_successors_of_a_pinned_key() {
    for (pin, signers, following, exact) in [
        (1, vec![1, 2, 3], true, false),
        (3, vec![3], true, true),
        (2, vec![1, 2], false, false),
        (1, vec![1, 4], false, false),
    ] {
        let pinned = TrustedKeys { sequencer_keys: vec![key(pin).public()], ..TrustedKeys::default() };
        let file = export(&signers);
        assert_eq!(verify_export(&file[..], &pinned, |_| {}).is_ok(), following, "{signers:?}");
        assert_eq!(verify_lines(&file, &pinned, false).is_ok(), exact, "{signers:?}");
    }
}

#[test]
fn forgeries_and_forks_are_rejected() {
    let follow = |list: &[KeySuccession]| follow_successions(&[key(1).public()], list);
    let valid = succession(1, 2);
    let other = succession(3, 4);
    for forged in [
        KeySuccession { next_key: other.next_key, ..valid },
        KeySuccession { previous_signature: valid.next_signature, ..valid },
        KeySuccession { next_signature: valid.previous_signature, ..valid },
    ] {
        assert_eq!(follow(&[forged]), Err(SuccessionError::Signature(1)));
    }
    assert_eq!(follow(&[succession(1, 2), succession(1, 3)]), Err(SuccessionError::Fork(2)));
    assert_eq!(follow(&[succession(1, 2), succession(2, 1)]).unwrap().len(), 2);
}

#[test]
fn the_signature_matches_one_computed_with_openssl() {
    let expected = "0x4225b438a6e298615f12a170ed2695300b52517e44f3d750d666dd5601c3a2fb8e76491c4dbaecf55b9c089a91f792d806f7cc39b707eda145cda78e2dbba205";
    assert_eq!(succession(1, 3).previous_signature.prefixed(), expected);
}
