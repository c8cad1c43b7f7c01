//! Tests chain events whose payload was removed. The signature still verifies, and only chain events may lack
//! a payload in this way.

use bowline_types::{StreamId, public_tenant};
use bowline_ves::{
    Draft, Envelope, ExportError, ExportHeader, ExportReport, Payload, TrustedKeys, check_hashes,
    event_signing_hash, sign_envelope, verify, verify_export,
};

use crate::earlier_export::VersionedExportWriter;
use crate::export::{agent_key, header};
use crate::samples;

fn chain() -> StreamId {
    StreamId::new(public_tenant(), samples::stream().store_id)
}

/// Returns an event of `stream` with its payload removed.
fn removed(stream: StreamId) -> Envelope {
    let envelope = sign_envelope(Draft { stream, ..samples::draft() }, &samples::agent_key()).unwrap();
    Envelope { payload: Payload::Removed, ..envelope }
}

/// Exports the event alone, applies `change` to the file, and verifies it. An error in the event is reported
/// before a wrong content hash.
fn export_and_verify(
    envelope: &Envelope,
    change: impl Fn(String) -> String,
) -> Result<ExportReport, ExportError> {
    let stream = envelope.stream;
    let signing_hash = event_signing_hash(envelope);
    let receipt =
        samples::sequencer().seal(stream, envelope.event_id, &signing_hash, 1, samples::sample_time());
    let mut writer =
        VersionedExportWriter::new(1, &ExportHeader { stream, ..header(1, 1) }, &[], None).unwrap();
    writer.agent_key(&agent_key()).unwrap();
    writer.event(envelope, &receipt).unwrap();
    let (file, _) = writer.finish(1).unwrap();
    let file = change(String::from_utf8(file).unwrap());
    verify_export(file.as_bytes(), &TrustedKeys::default(), |_| {})
}

#[test]
fn removed_payload_is_marked_and_signature_still_verifies() {
    let envelope = removed(chain());
    let json = envelope.to_json();
    assert!(json.contains(r#""payload":null,"payload_removed":true"#), "{json}");
    assert_eq!(Envelope::parse_stored(&json).unwrap(), envelope);
    assert!(verify(envelope, Ok(&samples::agent_key().public())).is_ok());
    // An event submitted for appending must have its payload, even if it is marked as removed.
    let sent = Envelope::parse(&json).unwrap();
    assert_eq!(sent.payload, Payload::Plain("null".into()));
    assert!(check_hashes(&sent).is_err());
    assert!(check_hashes(&removed(samples::stream())).is_err());
    for odd in [
        json.replace(r#""payload":null"#, r#""payload":1"#),
        json.replace(r#""payload_removed":true"#, r#""payload_removed":false"#),
    ] {
        assert!(Envelope::parse_stored(&odd).is_err(), "{odd}");
    }
}

#[test]
fn export_allows_and_counts_removed_chain_payloads() {
    let report = export_and_verify(&removed(chain()), |file| file).unwrap();
    assert_eq!((report.event_count, report.unproven["event.payload_removed"]), (1, 1));

    let problem = |envelope: &Envelope, from: &str, to: &str| {
        let change = |file: String| {
            assert!(file.contains(from), "{file}");
            file.replace(from, to)
        };
        export_and_verify(envelope, change).unwrap_err().to_string()
    };
    let none = "bowline_export";
    let non_chain_problem = problem(&removed(samples::stream()), none, none);
    assert!(non_chain_problem.contains("only a chain event"), "{non_chain_problem}");
    let changed = problem(&removed(chain()), "WIDGET-001", "WIDGET-002");
    assert!(changed.contains("signature verification failed"), "{changed}");
    let unmarked = problem(&removed(chain()), r#","payload_removed":true"#, "");
    assert!(unmarked.contains("payload_plain_hash"), "{unmarked}");
    let whole = Envelope { payload: Payload::Plain(samples::draft().payload), ..removed(chain()) };
    let marked = problem(&whole, r#""payload_kind":0"#, r#""payload_kind":0,"payload_removed":null"#);
    assert!(marked.contains("no signature covers"), "{marked}");
}
