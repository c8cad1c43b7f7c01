//! Feeds the lines of an export to its verifier, and hashes what was read.
//!
//! A line that is too long, is not UTF-8 or follows the end line is rejected here. An unterminated line means that the
//! file is truncated.

use std::io::{BufRead, Read};

use sha2::{Digest, Sha256};

use crate::commitment::Commitment;
use crate::erasure::Erasure;
use crate::export::{ExportedKey, SequencerKeyRecord};
use crate::export_error::ExportError;
use crate::export_report::ExportReport;
use crate::format::NewerFormat;
use crate::hash::Hash;
use crate::trust::TrustedKeys;
use crate::verify_export::{
    ExportLineKind, ExportVerificationState, NumberedExportLine, VerifierMemoryLimits,
};

/// The maximum length of one line of an export, in bytes.
pub const EXPORT_LINE_BYTES_MAX: usize = 64 << 20;

/// Verifies a whole export. `progress` is called after every event with its sequence number.
///
/// Successors of a pinned sequencer key are also trusted if the file proves the succession. To exclude them, or to
/// see each erasure, use an [`ExportVerifier`].
pub fn verify_export<R: BufRead>(
    mut reader: R,
    pinned: &TrustedKeys,
    mut progress: impl FnMut(u64),
) -> Result<ExportReport, ExportError> {
    // The report lists every commitment, so memory grows with the file anyway.
    let retention = VerifierMemoryLimits { leaves_max: usize::MAX, commitments_max: usize::MAX };
    let mut verifier = ExportVerifier { retention, ..ExportVerifier::new(pinned.clone(), true) };
    let mut buffer = Vec::new();
    let mut commitments = Vec::new();
    loop {
        buffer.clear();
        let read = Read::take(&mut reader, EXPORT_LINE_BYTES_MAX as u64 + 1).read_until(b'\n', &mut buffer);
        read.map_err(|source| ExportError::Io { line: verifier.line_count + 1, source })?;
        match verifier.push_line(&buffer)? {
            Some(ExportItem::Event(sequence_number, _)) => progress(sequence_number),
            Some(ExportItem::Commitment(commitment)) => commitments.push(*commitment),
            _ => {}
        }
        if !buffer.ends_with(b"\n") {
            return verifier.finish().map(|report| ExportReport { commitments, ..report });
        }
    }
}

/// Verifies an export of any size in bounded memory, one line at a time.
pub struct ExportVerifier {
    pinned: TrustedKeys,
    trusts_successors: bool,
    retention: VerifierMemoryLimits,
    /// `None` until the header has been read.
    verifier: Option<ExportVerificationState>,
    /// `None` until the end line has been read.
    report: Option<ExportReport>,
    line_count: u64,
    /// The first line that was rejected or truncated.
    broken_line: Option<u64>,
    content_hasher: Sha256,
    /// The first commitment in a newer format, with its line number. This is saved because an invalid
    /// commitment is reported only later, once no correction can follow.
    newer_commitment: Option<(u64, NewerFormat)>,
}

/// The content of a line. It is proven only once [`ExportVerifier::finish`] has succeeded.
#[derive(Debug)]
#[non_exhaustive]
pub enum ExportItem {
    /// The header's sequencer keys, without those that the pins exclude.
    SequencerKeys(Vec<SequencerKeyRecord>),
    /// An agent's key.
    AgentKey(Box<ExportedKey>),
    /// An event's sequence number, and the erasure of its payload.
    Event(u64, Option<Erasure>),
    /// A commitment or a correction.
    Commitment(Box<Commitment>),
    /// The JSON of the file's checkpoint, which is not verified here.
    Checkpoint(String),
    /// The JSON of the proof that the checkpoint includes the preceding commitment, which is not verified here.
    Inclusion(String),
    /// The JSON of the proof that the checkpoint includes an erasure event after the range, which is not verified here.
    ErasureProof(String),
}

impl ExportVerifier {
    /// Creates a verifier. If `trusts_successors` is set, successors of a pinned sequencer key are also
    /// trusted when the file proves the succession.
    pub fn new(pinned: TrustedKeys, trusts_successors: bool) -> Self {
        Self {
            pinned,
            trusts_successors,
            // This is 32 MiB of leaves, enough for the largest commitment that a node creates by default.
            retention: VerifierMemoryLimits { leaves_max: 1 << 20, commitments_max: 200_000 },
            verifier: None,
            report: None,
            line_count: 0,
            broken_line: None,
            content_hasher: Sha256::new(),
            newer_commitment: None,
        }
    }

    /// Verifies the next line, which must include its line feed. After an error, verification of the export
    /// can no longer succeed.
    pub fn push_line(&mut self, bytes: &[u8]) -> Result<Option<ExportItem>, ExportError> {
        if bytes.is_empty() {
            return Ok(None);
        }
        let line = self.line_count + 1;
        let result = self.verify_line(line, bytes).map_err(|error| self.classify(error, bytes));
        if result.is_err() || !bytes.ends_with(b"\n") {
            self.broken_line.get_or_insert(line);
            self.report = None;
        }
        result
    }

    /// Checks that the export is complete. The report's `commitments` are empty, because `push_line` returned them.
    pub fn finish(mut self) -> Result<ExportReport, ExportError> {
        let error = match (self.report.take(), &mut self.verifier) {
            (Some(report), _) => return Ok(report),
            (None, Some(verifier)) => verifier.truncation_error(self.line_count),
            (None, None) => ExportError::BadHeader { problem: "the file has no complete line".to_owned() },
        };
        Err(self.classify(error, &[]))
    }

    fn verify_line(&mut self, number: u64, bytes: &[u8]) -> Result<Option<ExportItem>, ExportError> {
        let invalid = |problem: String| ExportError::BadLine { line: number, problem };
        if let Some(broken) = self.broken_line {
            return Err(invalid(format!("line {broken} is invalid")));
        }
        if self.report.is_some() {
            return Err(invalid("the file continues after its end line".to_owned()));
        }
        let text = bytes.strip_suffix(b"\n");
        if text.unwrap_or(bytes).len() > EXPORT_LINE_BYTES_MAX {
            return Err(invalid(format!("the line has more than {EXPORT_LINE_BYTES_MAX} bytes")));
        }
        let Some(text) = text else { return Ok(None) };
        self.line_count = number;
        let text = str::from_utf8(text).map_err(|error| invalid(format!("not UTF-8: {error}")))?;
        if self.newer_commitment.is_none() && text.starts_with("{\"commitment\"") {
            self.newer_commitment = NewerFormat::find(text).map(|newer| (number, newer));
        }
        let item = match &mut self.verifier {
            None => {
                let verifier = ExportVerificationState::open(
                    text,
                    self.pinned.clone(),
                    self.trusts_successors,
                    self.retention,
                )?;
                Some(ExportItem::SequencerKeys(self.verifier.insert(verifier).trusted_keys()))
            }
            Some(verifier) => match verifier.verify_line(NumberedExportLine { text, number })? {
                ExportLineKind::Item(item) => Some(item),
                ExportLineKind::Erasure => None,
                ExportLineKind::End(end) => {
                    // The content hash excludes the end line.
                    let content_hash = Hash::new(self.content_hasher.clone().finalize().into());
                    self.report = Some(verifier.verify_end_line(&end, content_hash, number)?);
                    None
                }
            },
        };
        self.content_hasher.update(bytes);
        Ok(item)
    }

    /// Replaces the error if the line that caused it is in a newer format.
    fn classify(&self, error: ExportError, bytes: &[u8]) -> ExportError {
        let newer = match &error {
            ExportError::BadCommitment { line, .. } => {
                self.newer_commitment.filter(|(newer, _)| newer == line)
            }
            _ => str::from_utf8(bytes).ok().and_then(NewerFormat::find).map(|newer| (self.line_count, newer)),
        };
        newer.map_or(error, |(line, newer)| ExportError::NewerFormat { line, newer })
    }
}
