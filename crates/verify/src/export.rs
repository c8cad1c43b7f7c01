//! Verifies an export as it arrives, and reports it.
//!
//! The rules are those of [`ExportVerifier`]. Of the file's lists, only a bounded part is kept unless the policy asks for all.
#![doc(hidden)]

use std::collections::VecDeque;

use bowline_ves::erasure::Erasure;
use bowline_ves::{
    AMBIGUOUS_PAYLOAD, Commitment, ERASED_PAYLOAD, ExportError, ExportItem, ExportReport, ExportVerifier,
    ExportedKey, Receipt, SequencerKeyRecord, TrustedKeys,
};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::event::{AMBIGUITY, describe_erasure};
use crate::lines::Lines;
use crate::report::{Position, UNSIGNED_ROOTS, position_of};
use crate::witnessed::ExportCheckpoint;
use crate::{Error, ErrorCode, Policy, Report, checkpoint};

/// Erasures and agent keys that a report lists. All are verified and counted.
pub const LISTED_MAX: usize = 1_000;

/// A verified export.
pub struct VerifiedExport {
    /// Its `commitments` are complete only with [`Policy::list_all`].
    pub summary: ExportReport,
    pub lists: ExportLists,
}

#[derive(Default)]
pub struct ExportLists {
    pub sequencer_keys: Vec<SequencerKeyRecord>,
    pub erasures: Vec<Erasure>,
    agent_keys: Vec<ExportedKey>,
}

/// Verifies the chunks of one export.
pub fn verify(
    chunks: impl Iterator<Item = Vec<u8>>,
    policy: &Policy,
) -> Result<(VerifiedExport, Report), Error> {
    let (mut lines, mut export) = (Lines::default(), ExportLines::new(policy));
    for chunk in chunks {
        lines.push(&chunk, &mut |line| export.push(line, policy))?;
    }
    lines.finish(&mut |line| export.push(line, policy))?;
    export.finish(policy)
}

/// The last events of an export that are compared with other files.
pub(crate) const COMPARED_EVENTS_MAX: usize = 20_000;

#[derive(Deserialize)]
struct EventLine {
    receipt: Box<RawValue>,
}

pub(crate) struct ExportLines {
    verifier: ExportVerifier,
    line_count: u64,
    lists: ExportLists,
    /// The first commitment, corrections, and those that the policy mentions.
    commitments: Vec<Commitment>,
    /// The last ordinary commitment that is not among them.
    last: Option<Commitment>,
    /// The last events, newest first. If a restore removed any event of the file, it removed the newest.
    positions: VecDeque<Position>,
    checkpoint: ExportCheckpoint,
}

impl ExportLines {
    pub(crate) fn new(policy: &Policy) -> Self {
        let pinned = TrustedKeys {
            sequencer_keys: policy.sequencer_keys.clone(),
            agent_keys: policy
                .agent_keys
                .iter()
                .map(|key| ((key.agent_id, key.key_id), key.public_key))
                .collect(),
        };
        let verifier = ExportVerifier::new(pinned, !policy.no_successions);
        Self {
            verifier,
            line_count: 0,
            lists: ExportLists::default(),
            commitments: Vec::new(),
            last: None,
            positions: VecDeque::new(),
            checkpoint: ExportCheckpoint::default(),
        }
    }

    pub(crate) fn push(&mut self, line: &[u8], policy: &Policy) -> Result<(), Error> {
        let (lists, has_room) = (&mut self.lists, |count: usize| policy.list_all || count < LISTED_MAX);
        self.line_count += 1;
        let at_line = |error: Error| Error { line: error.line.or(Some(self.line_count)), ..error };
        match self.verifier.push_line(line).map_err(|error| at_line(error.into()))? {
            Some(ExportItem::SequencerKeys(keys)) => lists.sequencer_keys = keys,
            Some(ExportItem::AgentKey(key)) if has_room(lists.agent_keys.len()) => {
                lists.agent_keys.push(*key)
            }
            Some(ExportItem::Event(_, erasure)) => {
                lists.erasures.extend(erasure.filter(|_| has_room(lists.erasures.len())));
                let EventLine { receipt } = serde_json::from_slice(line).map_err(Error::unreadable)?;
                self.positions.truncate(COMPARED_EVENTS_MAX - 1);
                self.positions
                    .push_front(position_of(&Receipt::parse(receipt.get()).map_err(Error::invalid)?));
            }
            Some(ExportItem::Checkpoint(json)) => self.checkpoint.checkpoint(&json).map_err(at_line)?,
            Some(ExportItem::Inclusion(json)) => self.checkpoint.inclusion(&json).map_err(at_line)?,
            Some(ExportItem::Commitment(commitment)) => {
                self.checkpoint.commitment(&commitment).map_err(at_line)?;
                let is_mentioned = policy.roots.contains(&commitment.merkle_root)
                    || policy.checkpoints.iter().any(|known| known.matches(&commitment));
                let is_wanted = is_mentioned || commitment.corrects.is_some() || self.commitments.is_empty();
                if policy.list_all || (is_wanted && self.commitments.len() < LISTED_MAX + policy.roots.len())
                {
                    self.commitments.push(*commitment);
                } else if commitment.corrects.is_none() {
                    self.last = Some(*commitment);
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub(crate) fn finish(mut self, policy: &Policy) -> Result<(VerifiedExport, Report), Error> {
        self.commitments.extend(self.last);
        let summary = ExportReport { commitments: self.commitments, ..self.verifier.finish()? };
        let mut export = VerifiedExport { summary, lists: self.lists };
        let ExportReport {
            commitment_count,
            correction_count,
            agent_keys_from_file,
            event_count,
            committed_event_count,
            ..
        } = export.summary;
        let checkpoint = self.checkpoint.finish(event_count - committed_event_count)?;
        let unsigned = [
            ("commitment.merkle_root", commitment_count + correction_count),
            ("agent_key.public_key", agent_keys_from_file),
        ];
        export.summary.unproven.remove("checkpoint");
        export
            .summary
            .unproven
            .extend(unsigned.into_iter().filter(|(_, count)| *count > 0 && checkpoint.is_none()));
        let mut report = export.report(policy)?;
        report.add_checkpoint(checkpoint.as_ref(), policy)?;
        let mut report = report.enforce(policy)?;
        report.positions.extend(self.positions);
        Ok((export, report))
    }
}

impl VerifiedExport {
    pub fn erased_count(&self) -> u64 {
        self.summary.unproven.get(ERASED_PAYLOAD).copied().unwrap_or(0)
    }

    fn report(&self, policy: &Policy) -> Result<Report, Error> {
        let ExportReport { stream, sequence_start, sequence_end, unproven, .. } = &self.summary;
        let mut report = Report::new(policy.is_pinned(), Some(stream.tenant_id));
        report.found(
            "The file is complete, and all sequence numbers, payload hashes, signatures and receipts are valid",
            format!("events {sequence_start} to {sequence_end} of store {}", stream.store_id),
        );
        if self.summary.event_count == 0 {
            report.inconclusive("The export has no events, so nothing in it is signed.");
        }
        if self.erased_count() > 0 {
            let first: Vec<_> = self.lists.erasures.iter().take(20).map(describe_erasure).collect();
            report.found(
                "The sequencer signed each erasure",
                format!("{} in total; {}", self.erased_count(), first.join("; ")),
            );
        }
        self.lists.sequencer_keys.iter().for_each(|key| report.sequencer(&key.public_key, policy));
        for key in self.lists.agent_keys.iter().take(LISTED_MAX) {
            report.held_by(key.public_key, format!("agent {}", key.agent_id));
        }
        if self.summary.agent_keys_from_file > 0 {
            report.not_proven("The agents' keys come from the file, which cannot show who owns them.");
        }
        self.report_commitments(policy, &mut report)?;
        if let Some(count) = unproven.get(AMBIGUOUS_PAYLOAD) {
            report.warn(format!("Ambiguous payloads: {count}. {AMBIGUITY}"));
        }
        let members = unproven.keys().filter(|name| ![ERASED_PAYLOAD, AMBIGUOUS_PAYLOAD].contains(name));
        report.unsigned_members(&members.map(ToString::to_string).collect::<Vec<_>>());
        report.details = self.details();
        if policy.list_all {
            report.details["commitments"] =
                self.summary.commitments.iter().map(Commitment::to_json).collect();
            report.details["agent_keys"] = json!(self.lists.agent_keys);
        }
        Ok(report)
    }

    fn report_commitments(&self, policy: &Policy, report: &mut Report) -> Result<(), Error> {
        let ExportReport { commitment_count, commitments, corrected, sequence_start, .. } = &self.summary;
        if *commitment_count == 0 {
            report.not_proven(
                "No commitment covers the events yet, so only the sequencer's signatures bind their order.",
            );
        } else {
            report.found(
                "Each commitment has the Merkle root of its events, and continues the one before it",
                format!("{commitment_count} in total, {} corrected", corrected.len()),
            );
            report.not_proven(UNSIGNED_ROOTS);
        }
        // A correction for events before the file has a root that was not recomputed.
        let mut valid = commitments.clone();
        valid.retain(|one| {
            one.sequence_start >= *sequence_start
                && corrected.iter().all(|wrong| wrong.batch_id != one.batch_id)
        });
        if !policy.roots.is_empty() && !valid.iter().any(|one| policy.allows_root(&one.merkle_root)) {
            return Err(Error::invalid("the file contains no trusted root"));
        }
        for one in valid.iter().filter(|one| policy.roots.contains(&one.merkle_root)) {
            report.found(
                format!("Events {} to {} match a trusted root", one.sequence_start, one.sequence_end),
                one.merkle_root.to_string(),
            );
        }
        checkpoint::compare(&valid, policy, report)
    }

    fn details(&self) -> Value {
        let (report, lists) = (&self.summary, &self.lists);
        json!({
            "valid": true,
            "tenant_id": report.stream.tenant_id,
            "store_id": report.stream.store_id,
            "event_count": report.event_count,
            "sequence_start": report.sequence_start,
            "sequence_end": report.sequence_end,
            "head_sequence": report.head_sequence,
            "commitment_count": report.commitment_count,
            "committed_event_count": report.committed_event_count,
            "last_state_root": report.last_state_root,
            "correction_count": report.correction_count,
            "corrected": report.corrected.iter().map(|one| json!({
                "batch_id": one.batch_id, "corrected_by": one.corrected_by, "sequence_start": one.sequence_start,
                "sequence_end": one.sequence_end, "problem": one.problem,
            })).collect::<Vec<_>>(),
            "erasure_count": self.erased_count(),
            "erasures": lists.erasures,
            "sequencer_keys_pinned": report.sequencer_keys_pinned,
            "sequencer_keys": lists.sequencer_keys,
            "agent_keys_pinned": report.agent_keys_pinned,
            "agent_keys_from_file": report.agent_keys_from_file,
            "content_hash": report.content_hash,
            "unproven": report.unproven,
        })
    }
}

impl From<ExportError> for Error {
    fn from(error: ExportError) -> Self {
        let (kind, line, sequence_number) = match &error {
            ExportError::Io { line, .. } => ("io", Some(*line), None),
            ExportError::BadHeader { .. } => ("bad_header", Some(1), None),
            ExportError::NewerFormat { line, .. } => ("newer_format", Some(*line), None),
            ExportError::BadLine { line, .. } => ("bad_line", Some(*line), None),
            ExportError::BadKey { line, .. } => ("bad_key", Some(*line), None),
            ExportError::BadEvent { sequence_number, line, .. } => {
                ("bad_event", Some(*line), Some(*sequence_number))
            }
            ExportError::BadCommitment { line, sequence_start, .. } => {
                ("bad_commitment", Some(*line), Some(*sequence_start))
            }
            ExportError::Truncated { line, .. } => ("truncated", Some(*line), None),
            ExportError::ContentHash { .. } => ("content_hash", None, None),
        };

        let code = match error {
            ExportError::Io { .. } | ExportError::BadHeader { .. } => ErrorCode::Unreadable,
            ExportError::NewerFormat { .. } => ErrorCode::NewerFormat,
            _ => ErrorCode::Invalid,
        };
        Self { kind: Some(kind), line, sequence_number, ..Self::new(code, error) }
    }
}
