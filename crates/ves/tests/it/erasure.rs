//! An erased payload is accepted only with its own erasure event, signed by a trusted sequencer key.
//!
//! Without that event, a missing payload fails verification.

use bowline_types::{EventId, StoreId, StreamId};
use bowline_ves::erasure::{self, ErasureError, ErasureRequest};
use bowline_ves::{
    Draft, ERASED_PAYLOAD, Envelope, KeySuccession, Payload, SecretKey, SequencerKeyRecord, TrustedKeys,
    check_stored_hashes, event_signing_hash, sign_envelope, verify, verify_export,
};

use crate::earlier_export::VersionedExportWriter;
use crate::export::{agent_key, event, header, verify_lines};
use crate::samples;

fn erased(envelope: Envelope) -> Envelope {
    Envelope { payload: envelope.payload.erased(), ..envelope }
}

fn draft(target: &Envelope, number: u64) -> Draft {
    let request = ErasureRequest {
        event_id: EventId::from_bytes([5; 16]),
        agent_key_id: 1,
        reason: "request 17".to_owned(),
        requested_by: "admin".to_owned(),
        at: samples::sample_time(),
    };
    erasure::draft(target, number, &request)
}

fn signed(draft: Draft) -> String {
    sign_envelope(draft, &samples::sequencer().key).unwrap().to_json()
}

fn successor() -> SecretKey {
    SecretKey::from_seed([10; 32])
}

/// The lines are the header, the agent's key, event 1, the erasure, the erased event 2 and the end.
fn export(signer: &SecretKey) -> String {
    let mut header = header(1, 2);
    let sequencer = samples::sequencer();
    header.sequencer_keys.push(SequencerKeyRecord {
        key_version: 4,
        sequencer_id: sequencer.sequencer_id,
        public_key: successor().public(),
    });
    let successions = [KeySuccession::sign(&sequencer.key, &successor())];
    let mut writer = VersionedExportWriter::new(3, &header, &successions, None).unwrap();
    let first = event(1);
    let second = event(2);
    writer.agent_key(&agent_key()).unwrap();
    writer.event(&first.0, &first.1).unwrap();
    writer.erasure(&sign_envelope(draft(&second.0, 2), signer).unwrap()).unwrap();
    writer.event(&erased(second.0), &second.1).unwrap();
    String::from_utf8(writer.finish(3).unwrap().0).unwrap()
}

#[test]
fn an_erased_event_keeps_its_signing_hash_and_cannot_be_ingested() {
    let encrypted = Envelope { payload: Payload::Encrypted("{}".into()), ..samples::envelope() };
    for original in [samples::envelope(), encrypted] {
        let record = signed(draft(&original, 1));
        let hash = event_signing_hash(&original);
        let json = erased(original).to_json();
        assert!(json.contains(r#""payload":null,"payload_removed":true"#), "{json}");
        let stored = Envelope::parse_stored(&json).unwrap();
        assert_eq!(event_signing_hash(&stored), hash);
        assert!(check_stored_hashes(&stored, None).is_err());
        erasure::verify(&record, &stored, 1, [&samples::sequencer().key.public()]).unwrap();
        let key = samples::agent_key().public();
        assert!(!Envelope::parse(&json).is_ok_and(|sent| verify(sent, Ok(&key)).is_ok()));
    }
}

#[test]
fn erasure_record_verifies_only_for_the_event_it_names() {
    let target = erased(samples::envelope());
    let key = samples::sequencer().key.public();
    let error = |record: &str| erasure::verify(record, &target, 1, [&key]).unwrap_err();
    let stream = StreamId::new(target.stream.tenant_id, StoreId::from_bytes([8; 16]));
    let same_id = Envelope { entity_id: "other".to_owned(), ..samples::envelope() };
    for other in [draft(&target, 2), draft(&same_id, 1), Draft { stream, ..draft(&target, 1) }] {
        assert_eq!(error(&signed(other)), ErasureError::OtherEvent);
    }
    let valid = signed(draft(&target, 1));
    for forged in [
        valid.replace("request 17", "request 18"),
        valid.replacen('{', r#"{"note":1,"#, 1),
        signed(Draft { source_agent_id: samples::agent_id(), ..draft(&target, 1) }),
        signed(Draft { event_type: "other".to_owned(), ..draft(&target, 1) }),
    ] {
        assert!(matches!(error(&forged), ErasureError::Malformed(_)), "{forged}");
    }
    assert_eq!(erasure::verify(&valid, &samples::envelope(), 1, [&key]), Err(ErasureError::PayloadPresent));
}

#[test]
fn an_export_reports_an_erasure_under_a_trusted_sequencer_key() {
    let pinned =
        TrustedKeys { sequencer_keys: vec![samples::sequencer().key.public()], ..TrustedKeys::default() };
    let file = export(&successor());
    let (report, found) = verify_lines(file.as_bytes(), &pinned, true).unwrap();
    assert_eq!(report.unproven[ERASED_PAYLOAD], 1);
    assert_eq!((found[0].sequence_number, found[0].reason.as_str()), (2, "request 17"));
    for result in [
        verify_lines(file.as_bytes(), &pinned, false).map(|(report, _)| report),
        verify_export(export(&samples::agent_key()).as_bytes(), &TrustedKeys::default(), drop),
    ] {
        assert!(result.unwrap_err().to_string().contains("trusted sequencer key"));
    }
}

#[test]
fn missing_or_misplaced_erasure_fails_verification() {
    let file = export(&samples::sequencer().key);
    let lines: Vec<_> = file.split_inclusive('\n').collect();
    for (order, expected) in [
        (vec![0_usize, 1, 2, 4, 5], "without a signed erasure"),
        (vec![0, 1, 3, 2, 4, 5], "another event"),
        (vec![0, 1, 2, 3, 3, 4, 5], "followed by its event"),
        (vec![0, 1, 2, 3, 4, 3, 5], "followed by its event"),
    ] {
        let changed: String = order.into_iter().map(|index| lines[index]).collect();
        let error = verify_export(changed.as_bytes(), &TrustedKeys::default(), drop).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
