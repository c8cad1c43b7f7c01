//! Verifies an export offline: every hash, signature, receipt, number, commitment and the file as a whole.
//!
//! It reads line by line and holds 32 bytes per event that no commitment has covered yet, plus the keys. The
//! first thing that is wrong is what it reports, by line and by sequence number where there is one, so that
//! the damage is named even though the content hash would also fail. It refuses to trust the file's own claim
//! of who signed: the report says which keys were pinned and which the file brought. It takes no member that the format
//! does not have, and names those of the format that nothing in the file proves.

use std::collections::BTreeMap;
use std::fmt;
use std::io::BufRead;

use bowline_types::StreamId;
use serde::Deserialize;
use serde_json::value::RawValue;
use sha2::Digest;

use crate::chain::{Chain, ReadPosition, bad};
use crate::commitment::{Commitment, MEMBERS};
use crate::envelope::{Envelope, PAYLOAD_REMOVED, PROVEN_MEMBERS, UNPROVEN_MEMBERS};
use crate::erasure::{self, Erasure};
use crate::export::{
    EXPORT_VERSION, EXPORT_VERSION_3, ExportHeader, ExportedKey, HYBRID_EXPORT_VERSION, WireEnd, WireHeader,
};
use crate::export_error::ExportError;
use crate::export_lines::{Line, Lines};
use crate::export_report::{AMBIGUOUS_PAYLOAD, ERASED_PAYLOAD, ExportReport};
use crate::fields::{shown, unknown_members};
use crate::hash::Hash;
use crate::history::check_stored_hashes;
use crate::hybrid::BUNDLE_MEMBER;
use crate::preimage::{event_signing_hash, leaf_hash};
use crate::receipt::{LastAttestation, Receipt};
use crate::rejection::{KeyObjection, Rejection};
use crate::succession::{KeySuccession, follow_successions};
use crate::trust::{AgentKeys, SequencerKeys, TrustedKeys};

/// Bytes that one line of an export may have; a longer one is an error.
pub const EXPORT_LINE_BYTES_MAX: usize = 64 << 20;

/// Verifies a whole export. `progress` is called after every event with its sequence number.
///
/// The successors that the file proves for a pinned sequencer key are trusted too.
pub fn verify_export<R: BufRead>(
    reader: R,
    pinned: &TrustedKeys,
    progress: impl FnMut(u64),
) -> Result<ExportReport, ExportError> {
    verify_export_with_erasures(reader, pinned, true, without_erasures(progress))
}

/// [`verify_export`] that trusts only the pinned keys themselves. Use it if one of them has leaked.
pub fn verify_export_without_successions<R: BufRead>(
    reader: R,
    pinned: &TrustedKeys,
    progress: impl FnMut(u64),
) -> Result<ExportReport, ExportError> {
    verify_export_with_erasures(reader, pinned, false, without_erasures(progress))
}

/// [`verify_export`] that also passes each erased event's verified erasure to `progress`.
pub fn verify_export_with_erasures<R: BufRead>(
    reader: R,
    pinned: &TrustedKeys,
    trusts_successors: bool,
    progress: impl FnMut(u64, Option<Erasure>),
) -> Result<ExportReport, ExportError> {
    let mut lines = Lines::new(reader);
    verify_lines(&mut lines, pinned, trusts_successors, progress).map_err(|error| lines.classify(error))
}

fn without_erasures(mut progress: impl FnMut(u64)) -> impl FnMut(u64, Option<Erasure>) {
    move |sequence_number, _| progress(sequence_number)
}

fn verify_lines<R: BufRead>(
    lines: &mut Lines<R>,
    pinned: &TrustedKeys,
    trusts_successors: bool,
    mut progress: impl FnMut(u64, Option<Erasure>),
) -> Result<ExportReport, ExportError> {
    let mut verifier = Verifier::open(lines, pinned, trusts_successors)?;
    loop {
        // The content hash excludes the end line.
        let content = lines.content.clone();
        let Some(text) = lines.next()? else {
            // A wrong commitment is the more useful report than the missing rest.
            verifier.chain.finish(false)?;
            return Err(verifier.truncated(lines.number));
        };
        match verifier.line(text)? {
            LineKind::Event(sequence_number, erasure) => progress(sequence_number, erasure),
            LineKind::Other => {}
            LineKind::End(end) => {
                let computed = Hash::new(content.finalize().into());
                return verifier.close(&end, computed, lines);
            }
        }
    }
}

/// The kind of a line.
enum LineKind {
    Event(u64, Option<Erasure>),
    Other,
    End(WireEnd),
}

/// Every kind of line after the header.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WireLine<'a> {
    #[serde(borrow)]
    agent_key: Option<&'a RawValue>,
    event: Option<&'a RawValue>,
    receipt: Option<&'a RawValue>,
    commitment: Option<&'a RawValue>,
    end: Option<&'a RawValue>,
    erasure: Option<&'a RawValue>,
}

/// The fields that the sequencer adds to an envelope.
#[derive(Deserialize)]
struct WireSequenced {
    sequence_number: u64,
    #[serde(deserialize_with = "bowline_types::Timestamp::exact")]
    sequenced_at: bowline_types::Timestamp,
}

/// The state between two lines.
struct Verifier<'p> {
    header: ExportHeader,
    version: u32,
    sequencer_keys: SequencerKeys,
    pinned: &'p TrustedKeys,
    agents: AgentKeys<'p>,
    /// The number that the next event must have.
    next: u64,
    /// Leaves of the events from `next - leaves.len()` on, which no commitment has covered.
    leaves: Vec<Hash>,
    chain: Chain,
    unproven: BTreeMap<&'static str, u64>,
    attested: LastAttestation,
    /// The erasure line that the next event must match.
    pending_erasure: Option<String>,
}

impl<'p> Verifier<'p> {
    fn open<R: BufRead>(
        lines: &mut Lines<R>,
        pinned: &'p TrustedKeys,
        trusts_successors: bool,
    ) -> Result<Self, ExportError> {
        let bad = |problem: String| ExportError::BadHeader { problem };
        let line = lines.next()?.ok_or_else(|| bad("the file has no complete line".to_owned()))?;
        let (version, header, successions) = parse_header(line.text).map_err(bad)?;
        let bad_key = |problem: String| ExportError::BadKey { line: line.number, problem };
        let followed = follow_successions(&pinned.sequencer_keys, &successions)
            .map_err(|error| bad_key(error.to_string()))?;
        let trusted = if trusts_successors { &followed } else { &pinned.sequencer_keys };
        let sequencer_keys = SequencerKeys::accept(&header.sequencer_keys, trusted, !successions.is_empty())
            .map_err(bad_key)?;
        Ok(Self {
            sequencer_keys,
            pinned,
            agents: AgentKeys::new(pinned),
            next: header.sequence_start,
            header,
            version,
            leaves: Vec::new(),
            chain: Chain::default(),
            unproven: BTreeMap::from([("header.exported_at", 1), ("end.head_sequence", 1)]),
            attested: LastAttestation::default(),
            pending_erasure: None,
        })
    }

    fn line(&mut self, line: Line<'_>) -> Result<LineKind, ExportError> {
        if line.text.trim().is_empty() {
            return Err(ExportError::BadLine { line: line.number, problem: "the line is empty".to_owned() });
        }
        let wire: WireLine<'_> =
            serde_json::from_str(line.text).map_err(|problem| self.unreadable(line, &in_line(problem)))?;
        match (wire.agent_key, wire.event, wire.receipt, wire.commitment, wire.end, wire.erasure) {
            (Some(key), None, None, None, None, None) => {
                self.agent_key(line.number, key).map(|()| LineKind::Other)
            }
            (None, Some(event), Some(receipt), None, None, None) => {
                self.event(line.number, event.get(), receipt.get())
            }
            (None, None, None, Some(commitment), None, None) => {
                self.commitment(line.number, commitment.get()).map(|()| LineKind::Other)
            }
            (None, None, None, None, None, Some(record)) => {
                self.erasure(line.number, record).map(|()| LineKind::Other)
            }
            (None, None, None, None, Some(end), None) => serde_json::from_str(end.get())
                .map(LineKind::End)
                .map_err(|e| ExportError::BadLine { line: line.number, problem: in_line(e) }),
            _ => Err(self
                .unreadable(line, "expected one of agent_key, event with receipt, commitment, end, erasure")),
        }
    }

    /// A line that cannot be read at all: the due event's line if it starts like one.
    fn unreadable(&self, line: Line<'_>, problem: &str) -> ExportError {
        let problem = format!("{problem} in `{}`", shown(line.text));
        if line.text.starts_with("{\"event\"") {
            return self.bad_event(self.next, line.number, problem);
        }
        ExportError::BadLine { line: line.number, problem }
    }

    fn agent_key(&mut self, line: u64, key: &RawValue) -> Result<(), ExportError> {
        let record: ExportedKey = serde_json::from_str(key.get())
            .map_err(|e| ExportError::BadLine { line, problem: in_line(e) })?;
        if record.ml_dsa_65_public_key.is_some() {
            if self.version < HYBRID_EXPORT_VERSION {
                return Err(ExportError::BadKey {
                    line,
                    problem: "a hybrid key requires format version 2".to_owned(),
                });
            }
            *self.unproven.entry("agent_key.ml_dsa_65_public_key").or_default() += 1;
        }
        self.agents.accept(&record, line).map_err(|problem| ExportError::BadKey { line, problem })
    }

    fn erasure(&mut self, line: u64, record: &RawValue) -> Result<(), ExportError> {
        let problem = if self.version < EXPORT_VERSION_3 {
            "an erasure requires format version 3"
        } else if self.pending_erasure.is_some() || self.next > self.header.sequence_end {
            "an erasure must be followed by its event"
        } else {
            self.pending_erasure = Some(record.get().to_owned());
            return Ok(());
        };
        Err(ExportError::BadLine { line, problem: problem.to_owned() })
    }

    fn event(&mut self, line: u64, event: &str, receipt: &str) -> Result<LineKind, ExportError> {
        let due = self.next;
        let sequenced: WireSequenced =
            serde_json::from_str(event).map_err(|e| self.bad_event(due, line, in_line(e)))?;
        let found = sequenced.sequence_number;
        if found != due || due > self.header.sequence_end {
            return Err(self.out_of_order(line, found));
        }
        let (leaf, erasure) = self
            .check_event(event, receipt, &sequenced)
            .map_err(|problem| self.bad_event(due, line, problem))?;
        self.leaves.push(leaf);
        self.next += 1;
        Ok(LineKind::Event(due, erasure))
    }

    fn out_of_order(&self, line: u64, found: u64) -> ExportError {
        let due = self.next;
        if found < due {
            return self.bad_event(found, line, format!("appears where {due} was expected"));
        }
        if due > self.header.sequence_end {
            let end = self.header.sequence_end;
            return self.bad_event(found, line, format!("the header declares no event after {end}"));
        }
        self.bad_event(due, line, format!("is missing; found {found} instead"))
    }

    /// Everything about one event; returns its leaf and its erasure.
    fn check_event(
        &mut self,
        event: &str,
        receipt: &str,
        sequenced: &WireSequenced,
    ) -> Result<(Hash, Option<Erasure>), String> {
        let envelope = Envelope::parse_stored(event).map_err(in_line)?;
        self.check_members(event, &envelope)?;
        if envelope.stream != self.header.stream {
            return Err(format!("it belongs to stream {}", envelope.stream));
        }
        let receipt = Receipt::parse(receipt).map_err(in_line)?;
        let (number, record) = (sequenced.sequence_number, self.pending_erasure.take());
        let erasure =
            record.map(|record| erasure::verify(&record, &envelope, number, self.sequencer_keys.trusted()));
        let erasure = erasure.transpose().map_err(in_line)?;
        if erasure.is_none()
            && check_stored_hashes(&envelope, Some(&receipt.attestation))
                .map_err(|e| e.to_string())?
                .is_some()
        {
            *self.unproven.entry(AMBIGUOUS_PAYLOAD).or_default() += 1;
        }
        let signing_hash = event_signing_hash(&envelope);
        self.agents
            .get(envelope.source_agent_id, envelope.agent_key_id)
            .map_err(|problem| Rejection::AgentKeyInvalid(KeyObjection::Invalid(problem)))
            .and_then(|key| key.check(event, &envelope, &signing_hash))
            .map_err(|e| e.to_string())?;
        if receipt.stream != envelope.stream
            || receipt.event_id != envelope.event_id
            || receipt.sequence_number != sequenced.sequence_number
        {
            return Err("the receipt belongs to another event".to_owned());
        }
        if receipt.sequenced_at != sequenced.sequenced_at {
            return Err("event and receipt differ in sequenced_at".to_owned());
        }
        let key = self.sequencer_keys.get(receipt.sequencer_id, receipt.key_version)?;
        self.attested.verify(&receipt, &signing_hash, key).map_err(|e| e.to_string())?;
        Ok((leaf_hash(envelope.stream, number, &signing_hash, &envelope.agent_signature), erasure))
    }

    /// Refuses members that an event does not have, and counts those that nothing proves.
    fn check_members(&mut self, event: &str, envelope: &Envelope) -> Result<(), String> {
        for name in unknown_members(event, &PROVEN_MEMBERS).map_err(|e| e.to_string())? {
            if (envelope.is_hybrid() && name == BUNDLE_MEMBER)
                || (envelope.signs_controls() && UNPROVEN_MEMBERS.contains(&name.as_str()))
            {
                continue;
            }
            if envelope.payload.is_removed() && name == PAYLOAD_REMOVED {
                let kind =
                    if self.pending_erasure.is_some() { ERASED_PAYLOAD } else { "event.payload_removed" };
                *self.unproven.entry(kind).or_default() += 1;
                continue;
            }
            match UNPROVEN_MEMBERS.iter().find(|known| **known == name) {
                Some(&"command_id") => *self.unproven.entry("event.command_id").or_default() += 1,
                Some(_) => *self.unproven.entry("event.base_version").or_default() += 1,
                None => return Err(format!("it has a member `{name}`, which no signature covers")),
            }
        }
        Ok(())
    }

    fn commitment(&mut self, line: u64, text: &str) -> Result<(), ExportError> {
        let commitment =
            Commitment::from_json(text).map_err(|e| ExportError::BadLine { line, problem: in_line(e) })?;
        if let Some(name) = unknown_members(text, &MEMBERS).unwrap_or_default().first() {
            let problem = format!("unknown commitment member `{name}`");
            return Err(ExportError::BadLine { line, problem });
        }
        for name in ["commitment.batch_id", "commitment.committed_at"] {
            *self.unproven.entry(name).or_default() += 1;
        }
        if commitment.sequence_end >= self.next && self.next <= self.header.sequence_end {
            let end = commitment.sequence_end;
            return Err(self.bad_event(
                self.next,
                line,
                format!("is missing; a commitment up to {end} follows"),
            ));
        }
        if commitment.stream != self.header.stream {
            let problem = format!("it belongs to stream {}", commitment.stream);
            return Err(bad(&commitment, line, problem));
        }
        let (first, next) = (self.header.sequence_start, self.next);
        let position = ReadPosition { line, first, next, all_read: next > self.header.sequence_end };
        match commitment.corrects {
            Some(corrects) => self.chain.correct(commitment, corrects, position),
            None => {
                self.chain.extend(commitment, &self.leaves, position)?;
                self.leaves.clear();
                Ok(())
            }
        }
    }

    /// Checks the end line, and that nothing follows it.
    fn close<R: BufRead>(
        mut self,
        end: &WireEnd,
        content_hash: Hash,
        lines: &mut Lines<R>,
    ) -> Result<ExportReport, ExportError> {
        let line = lines.number;
        if self.next <= self.header.sequence_end {
            return Err(self.bad_event(self.next, line, "is missing; the end line follows".to_owned()));
        }
        let event_count = self.next - self.header.sequence_start;
        if end.event_count != event_count || end.head_sequence < self.header.sequence_end {
            let problem = format!(
                "the end line has {} events and head {}, the file has {event_count} up to {}",
                end.event_count, end.head_sequence, self.header.sequence_end
            );
            return Err(ExportError::BadLine { line, problem });
        }
        if let Some(((agent_id, key_id), line)) = self.agents.unused() {
            let problem = format!("key {key_id} of agent {agent_id} signed no event of the file");
            return Err(ExportError::BadLine { line, problem });
        }
        self.chain.finish(end.head_sequence == self.header.sequence_end)?;
        if end.content_hash != content_hash {
            return Err(ExportError::ContentHash { computed: content_hash, expected: end.content_hash });
        }
        if lines.next()?.is_some() || !lines.buffer.is_empty() {
            let problem = "the file continues after its end line".to_owned();
            return Err(ExportError::BadLine { line: line + 1, problem });
        }
        Ok(ExportReport {
            stream: self.header.stream,
            event_count,
            sequence_start: self.header.sequence_start,
            sequence_end: self.header.sequence_end,
            head_sequence: end.head_sequence,
            commitment_count: self.chain.commitment_count,
            committed_event_count: self.chain.committed_event_count,
            last_state_root: self.chain.state_root(),
            correction_count: self.chain.correction_count,
            corrected: self.chain.corrected,
            commitments: self.chain.all,
            sequencer_keys_pinned: !self.pinned.sequencer_keys.is_empty(),
            agent_keys_pinned: self.agents.from_pins,
            agent_keys_from_file: self.agents.from_file,
            content_hash,
            unproven: self.unproven,
        })
    }

    fn bad_event(&self, sequence_number: u64, line: u64, problem: String) -> ExportError {
        ExportError::BadEvent { sequence_number, line, problem }
    }

    fn truncated(&self, line: u64) -> ExportError {
        let last_sequence = self.next - 1;
        ExportError::Truncated { line, last_sequence, sequence_end: self.header.sequence_end }
    }
}

/// An error of a text that is one line of the file: the parser's own line number says nothing beside the file's.
fn in_line(error: impl fmt::Display) -> String {
    error.to_string().replace(" at line 1 column ", " at column ")
}

fn parse_header(text: &str) -> Result<(u32, ExportHeader, Vec<KeySuccession>), String> {
    /// The version alone, so that a later format is reported as such, whatever else it changes.
    #[derive(Deserialize)]
    struct Version {
        bowline_export: u32,
    }
    let Version { bowline_export } = serde_json::from_str(text).map_err(|e| e.to_string())?;
    if !(EXPORT_VERSION..=EXPORT_VERSION_3).contains(&bowline_export) {
        return Err(format!("format version {bowline_export}; this verifier supports 1 to 3"));
    }
    let wire: WireHeader = serde_json::from_str(text).map_err(|e| e.to_string())?;
    if wire.key_successions.is_some() && bowline_export < EXPORT_VERSION_3 {
        return Err("key successions require format version 3".to_owned());
    }
    let header = ExportHeader {
        stream: StreamId::new(wire.tenant_id, wire.store_id),
        sequence_start: wire.sequence_start,
        sequence_end: wire.sequence_end,
        exported_at: wire.exported_at,
        sequencer_keys: wire.sequencer_keys,
    };
    if header.event_count() != Some(wire.event_count) {
        return Err(format!(
            "{} events do not fit the range {} to {}",
            wire.event_count, wire.sequence_start, wire.sequence_end
        ));
    }
    Ok((bowline_export, header, wire.key_successions.unwrap_or_default()))
}
