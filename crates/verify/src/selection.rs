//! Detects the kind of each document and verifies related documents together.
//!
//! Every document either appears in a report or causes an error, so a genuine file can never make another
//! file look verified.

use bowline_ves::Commitment;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::event::{self, EventEvidence, EventFile};
use crate::inclusion::ProofFile;
use crate::report::UNSIGNED_ROOTS;
use crate::{Error, Kind, Policy, Report, approval, block_receipt, bundle, restore, state};

/// A fully buffered file, as opposed to an export, which is streamed.
pub(crate) struct BufferedInputFile {
    name: String,
    text: String,
    kind: Kind,
}

/// The members used to detect a document's kind.
#[derive(Deserialize)]
struct DocumentKindMarkers {
    bowline_export: Option<IgnoredAny>,
    #[serde(default)]
    format: String,
    agent_signature: Option<IgnoredAny>,
    #[serde(rename = "receiptHash")]
    receipt_hash: Option<IgnoredAny>,
    receipt: Option<IgnoredAny>,
    receipts: Option<IgnoredAny>,
    proof_path: Option<IgnoredAny>,
    new_state_root: Option<IgnoredAny>,
    proof: Option<IgnoredAny>,
    path: Option<IgnoredAny>,
}

pub(crate) fn is_export_header(line: &[u8]) -> bool {
    line.starts_with(b"{\"bowline_export\"")
        || serde_json::from_slice::<DocumentKindMarkers>(line)
            .is_ok_and(|markers| markers.bowline_export.is_some())
}

impl BufferedInputFile {
    pub(crate) fn new(name: &str, bytes: Vec<u8>, policy: &Policy) -> Result<Self, Error> {
        let text = String::from_utf8(bytes)
            .map_err(|_| Error::unreadable("it is not UTF-8 text; save the file as UTF-8"))?;
        let kind = policy.kind.map_or_else(|| detect_kind(&text), Ok)?;
        Ok(Self { name: name.to_owned(), text, kind })
    }
}

fn detect_kind(text: &str) -> Result<Kind, Error> {
    const EXPECTED: &str =
        "unrecognized file: expected an export, audit file, bundle, event, receipt, commitment or proof";
    let markers: DocumentKindMarkers =
        serde_json::from_str(text).map_err(|error| Error::unreadable(format!("{EXPECTED} ({error})")))?;
    let kinds = [
        (markers.format.starts_with("bowline-proof-bundle/"), Kind::Bundle),
        (markers.format.starts_with("bowline-approval-proof/"), Kind::Approval),
        (markers.format.starts_with(bowline_records::restore::FILE_PREFIX), Kind::RestoreRecords),
        (markers.agent_signature.is_some(), Kind::Event),
        (markers.receipts.is_some(), Kind::BlockReceipt),
        (markers.receipt_hash.or(markers.receipt).is_some(), Kind::Receipt),
        (markers.proof_path.is_some(), Kind::InclusionProof),
        (markers.new_state_root.is_some(), Kind::Commitment),
        (markers.proof.or(markers.path).is_some(), Kind::StateProof),
    ];
    kinds.into_iter().find_map(|(is, kind)| is.then_some(kind)).ok_or_else(|| Error::unreadable(EXPECTED))
}

/// Events, and the files that may accompany one.
#[derive(Default)]
struct EventFiles {
    events: Vec<EventFile>,
    evidence: EventEvidence,
}

pub(crate) fn verify(documents: &[BufferedInputFile], policy: &Policy) -> Result<Vec<Report>, Error> {
    let mut reports = Vec::new();
    let mut files = EventFiles::default();
    for document in documents {
        reports.extend(
            verify_or_defer(document, policy, &mut files).map_err(|error| error.in_file(&document.name))?,
        );
    }
    let EventFiles { events, mut evidence } = files;
    // Only an inclusion proof ties a commitment to an event.
    if evidence.proofs.is_empty() {
        for commitment in evidence.commitments.drain(..) {
            let mut report = Report::new(false, Some(commitment.stream.tenant_id));
            report.add_finding("The commitment's state root is the hash of its other fields", "");
            report.add_unproven(UNSIGNED_ROOTS);
            reports.push(report.enforce(policy)?);
        }
    }
    if events.len() > 1 && evidence.receipts.len() + evidence.proofs.len() > 0 {
        return Err(Error::incomplete(
            "separate receipts and proofs can be verified with only one event at a time",
        ));
    }
    for event in &events {
        reports.push(evidence.verify(event, policy)?);
    }
    if events.is_empty() {
        for receipt in &evidence.receipts {
            reports.push(event::verify_receipt_alone(receipt, policy)?);
        }
        for proof in &evidence.proofs {
            reports.push(proof.verify_alone(policy)?);
        }
        if !evidence.commitments.is_empty() {
            return Err(Error::incomplete("select the event of this proof and commitment too"));
        }
    }
    Ok(reports)
}

fn verify_or_defer(
    document: &BufferedInputFile,
    policy: &Policy,
    files: &mut EventFiles,
) -> Result<Option<Report>, Error> {
    let text = &document.text;
    match document.kind {
        Kind::Bundle => return bundle::verify(text, &policy.sequencer_keys)?.report(policy).map(Some),
        Kind::Approval => return approval::verify(text, &policy.into())?.report(policy).map(Some),
        Kind::StateProof => return state::verify(text, &policy.into())?.report(policy).map(Some),
        Kind::BlockReceipt => return block_receipt::verify(text, policy).map(Some),
        Kind::RestoreRecords => return restore::verify_file(text, policy).map(Some),
        Kind::Export => return Err(Error::unreadable("an export must have one JSON value per line")),
        Kind::Audit => return Err(Error::unreadable("an audit file must have one JSON value per line")),
        Kind::Event => files.events.push(EventFile::parse(text, policy)?),
        Kind::Receipt => files.evidence.receipts.push(event::parse_receipt(text)?),
        Kind::InclusionProof => files.evidence.proofs.push(ProofFile::parse(text)?),
        Kind::Commitment => {
            event::check_text(text)?;
            let commitment = Commitment::from_json(text).map_err(Error::unreadable)?;
            commitment.check().map_err(Error::invalid)?;
            files.evidence.commitments.push(commitment);
        }
    }
    Ok(None)
}
