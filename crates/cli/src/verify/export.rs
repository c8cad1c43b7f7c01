//! `bowline verify export FILE`: a whole export, from its first byte to its last.
//!
//! The check itself is `bowline_ves::verify_export`; here are its options and the report. A fault is named by its
//! event and its line.

use std::fs::File;
use std::io::{self, BufRead, Cursor, Read as _};
use std::path::{Path, PathBuf};

use bowline_files::JsonLines;
use bowline_types::AgentId;
use bowline_ves::erasure::Erasure;
use bowline_ves::{
    AgentPublicKey, ERASED_PAYLOAD, ExportError, ExportReport, KeySuccession, SequencerKeyRecord,
    TrustedKeys, follow_successions, verify_export_with_erasures,
};
use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{describe_erasure, is_stdin};
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::{output, progress};

/// Bytes of the first line that are read for its keys; the verifier reads the whole line anyway.
const HEADER_BYTES_MAX: u64 = 1 << 20;

/// Erasures that the report lists. All are verified and counted.
const ERASURES_LISTED_MAX: usize = 1_000;

/// `bowline verify export`.
#[derive(Debug, Args)]
#[group(id = "export")]
#[command(after_help = "\
Without --sequencer-key, verification shows that the file is complete and consistent, but not who created it.
A sequencer publishes its keys; see `bowline keys sequencer`, and compare them over another channel.")]
pub(crate) struct Options {
    /// The export; `-` is standard input
    file: PathBuf,
    /// Accept only receipts signed with this sequencer key or its successors; may be repeated
    #[arg(long, value_name = "HEX", value_parser = AgentPublicKey::parse_hex)]
    sequencer_key: Vec<AgentPublicKey>,
    /// Do not trust the successors of --sequencer-key, for example after it has leaked
    #[arg(long, requires = "sequencer_key")]
    no_successions: bool,
    /// A trusted agent key; may be repeated
    #[arg(long, value_name = "AGENT:KEYID:HEX", value_parser = parse_agent_key)]
    agent_key: Vec<AgentKey>,
}

type AgentKey = ((AgentId, u32), AgentPublicKey);

fn parse_agent_key(text: &str) -> Result<AgentKey, String> {
    let mut parts = text.splitn(3, ':');
    let (Some(agent), Some(key_id), Some(key)) = (parts.next(), parts.next(), parts.next()) else {
        return Err("expected AGENT:KEYID:HEX".to_owned());
    };
    let agent = agent.parse::<AgentId>().map_err(|error| error.to_string())?;
    let key_id = key_id.parse().map_err(|_| format!("`{key_id}` is not a key id"))?;
    let key = AgentPublicKey::parse_hex(key).map_err(|error| error.to_string())?;
    Ok(((agent, key_id), key))
}

impl Options {
    /// The export; `-` is standard input.
    pub(crate) fn file(&self) -> &Path {
        &self.file
    }
}

/// What the report repeats from the file: the first line's keys, and the first erasures.
#[derive(Default, Deserialize)]
pub(crate) struct Header {
    #[serde(default)]
    sequencer_keys: Vec<SequencerKeyRecord>,
    #[serde(default)]
    key_successions: Vec<KeySuccession>,
    #[serde(skip)]
    erasures: Vec<Erasure>,
}

/// The limit of a report without pinned keys.
pub(super) const UNPINNED: &str =
    "note: the sequencer's keys were trusted from the file; pass --sequencer-key to verify the signer";

pub(super) fn run(context: &Context, options: &Options) -> Outcome {
    let (report, header) = check(context, options)?;
    match context.is_json() {
        true => output::line(&report_json(&report, &header).to_string())?,
        false => print_report(&report, &header)?,
    }
    Ok(Exit::Done)
}

/// Verifies the whole file; a fault is the failure.
pub(crate) fn check(context: &Context, options: &Options) -> Result<(ExportReport, Header), Failure> {
    let pinned = TrustedKeys {
        sequencer_keys: options.sequencer_key.clone(),
        agent_keys: options.agent_key.iter().cloned().collect(),
    };
    let refuse = |error: io::Error| {
        Failure::usage(format!("cannot read {}: {error}", options.file.display()))
            .next("create a file with `bowline export`")
    };
    let (reader, bar): (Box<dyn BufRead>, _) = if is_stdin(&options.file) {
        let bar = progress::bytes(context.quiet(), None);
        (Box::new(JsonLines::new(bar.wrap_read(io::stdin()))), bar)
    } else {
        let file = File::open(&options.file).map_err(refuse)?;
        let bar = progress::bytes(context.quiet(), file.metadata().ok().map(|found| found.len()));
        (Box::new(JsonLines::new(bar.wrap_read(file))), bar)
    };
    let (mut header, reader) = peek_header(reader).map_err(refuse)?;
    let mut events: u64 = 0;
    let count = |_: u64, erasure: Option<Erasure>| {
        if header.erasures.len() < ERASURES_LISTED_MAX {
            header.erasures.extend(erasure);
        }
        events += 1;
        if events.is_multiple_of(1024) {
            bar.set_message(format!("{events} events verified"));
        }
    };
    let result = verify_export_with_erasures(reader, &pinned, !options.no_successions, count);
    bar.finish_and_clear();
    match result {
        Ok(report) => {
            if let Some(&count) = report.unproven.get(bowline_ves::AMBIGUOUS_PAYLOAD) {
                output::talk(&format!(
                    "warning: {} with a duplicate key, excess digits or an unknown encryption member, which an earlier release \
                     accepted; the signature covers only the last value of a key and the nearest double of a number",
                    output::counted(count, "payload", "payloads")
                ));
            }
            keep_trusted_keys(&mut header, options);
            Ok((report, header))
        }
        Err(error @ ExportError::Io { .. }) => {
            let source = std::error::Error::source(&error).map(|source| format!(": {source}"));
            Err(Failure::usage(format!("{error}{}", source.unwrap_or_default())))
        }
        Err(error) => {
            if context.is_json() {
                output::line(&error_json(&error).to_string())?;
            }
            let exit = match &error {
                ExportError::BadHeader { .. } | ExportError::NewerFormat { .. } => Exit::Usage,
                _ => Exit::No,
            };
            let file = if is_stdin(&options.file) {
                String::new()
            } else {
                format!(" (in {})", options.file.display())
            };
            Err(Failure::new(exit, format!("{error}{file}")).next(remedy(&error)))
        }
    }
}

/// Omits untrusted keys, which signed nothing in a valid file, and names those that are trusted only as successors.
fn keep_trusted_keys(header: &mut Header, options: &Options) {
    let pinned = &options.sequencer_key;
    if options.no_successions {
        header.key_successions.clear();
    }
    let trusted = follow_successions(pinned, &header.key_successions).unwrap_or_default();
    header.sequencer_keys.retain(|key| pinned.is_empty() || trusted.contains(&key.public_key));
    for key in trusted.iter().skip(pinned.len()) {
        output::talk(&format!("note: 0x{key} is trusted as a successor of your sequencer key"));
    }
}

/// Reads the first line for its keys and puts it back in front of the rest.
fn peek_header(mut reader: Box<dyn BufRead>) -> io::Result<(Header, impl BufRead)> {
    let mut line = Vec::new();
    reader.by_ref().take(HEADER_BYTES_MAX).read_until(b'\n', &mut line)?;
    // The verifier reports faults of this line.
    let header = serde_json::from_slice(&line).unwrap_or_default();
    Ok((header, Cursor::new(line).chain(reader)))
}

pub(crate) fn erased_count(report: &ExportReport) -> u64 {
    report.unproven.get(ERASED_PAYLOAD).copied().unwrap_or(0)
}

fn print_report(report: &ExportReport, header: &Header) -> Result<(), Failure> {
    let events = report.event_count;
    let erased = erased_count(report);
    let hashes = match erased {
        0 => format!("{events} recomputed"),
        _ => format!("{} recomputed, {erased} erased with a valid erasure", events - erased),
    };
    let open = events - report.committed_event_count;
    let commitments = match report.commitment_count {
        0 => "none in the file".to_owned(),
        count => {
            let events = output::counted(report.committed_event_count, "event", "events");
            format!("{count}, over {events}: roots recomputed, chain unbroken")
        }
    };
    let corrections = match report.correction_count {
        0 => "none in the file".to_owned(),
        count => format!("{count}; {} of the commitments are replaced, see below", report.corrected.len()),
    };
    let state_root = report.last_state_root.map_or_else(|| "-".to_owned(), |root| root.to_string());
    output::fields([
        ("stream", report.stream.to_string()),
        (
            "events",
            format!("{events}, numbered {} to {} without a gap", report.sequence_start, report.sequence_end),
        ),
        ("payload hashes", hashes),
        ("agent signatures", format!("{events} valid")),
        ("receipts", format!("{events} valid, both signatures")),
        ("commitments", commitments),
        ("corrections", corrections),
        ("last state root", state_root),
        ("not committed", output::counted(open, "event", "events")),
        ("head at export", report.head_sequence.to_string()),
        ("not proven", unproven(report)),
        ("content hash", report.content_hash.to_string()),
        (
            "agent keys",
            format!(
                "{} given by you, {} from the file",
                report.agent_keys_pinned, report.agent_keys_from_file
            ),
        ),
        (
            "sequencer keys",
            if report.sequencer_keys_pinned { "given by you" } else { "from the file" }.to_owned(),
        ),
    ])?;
    for key in &header.sequencer_keys {
        let (sequencer, version) = (key.sequencer_id, key.key_version);
        output::line(&format!("  {sequencer} version {version}: 0x{}", key.public_key))?;
    }
    for erasure in &header.erasures {
        output::line(&format!("  {}", describe_erasure(erasure)))?;
    }
    if erased > ERASURES_LISTED_MAX as u64 {
        output::line(&format!("  only the first {ERASURES_LISTED_MAX} erasures are listed"))?;
    }
    for corrected in &report.corrected {
        let problem = corrected.problem.as_deref().unwrap_or("no errors were found in it");
        output::line(&format!(
            "  commitment {} over {} to {} is replaced by {}: {problem}",
            corrected.batch_id, corrected.sequence_start, corrected.sequence_end, corrected.corrected_by
        ))?;
    }
    output::line(if report.corrected.is_empty() {
        "the export is valid"
    } else {
        "the export is valid with its corrections"
    })?;
    if !report.sequencer_keys_pinned {
        output::talk(UNPINNED);
    }
    Ok(())
}

pub(super) fn report_json(report: &ExportReport, header: &Header) -> Value {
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
        "erasure_count": erased_count(report),
        "erasures": header.erasures,
        "sequencer_keys_pinned": report.sequencer_keys_pinned,
        "sequencer_keys": header.sequencer_keys,
        "agent_keys_pinned": report.agent_keys_pinned,
        "agent_keys_from_file": report.agent_keys_from_file,
        "content_hash": report.content_hash,
        "unproven": report.unproven,
    })
}

/// What the file says that no signature and no root covers: `event.command_id (12), header.exported_at (1)`.
fn unproven(report: &ExportReport) -> String {
    let counted = report.unproven.iter().map(|(name, count)| format!("{name} ({count})"));
    counted.collect::<Vec<_>>().join(", ")
}

fn error_json(error: &ExportError) -> Value {
    let (kind, line, sequence_number) = match error {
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
    json!({
        "valid": false, "kind": kind, "line": line, "sequence_number": sequence_number,
        "message": error.to_string(),
    })
}

fn remedy(error: &ExportError) -> &'static str {
    match error {
        ExportError::Truncated { .. } => "the file is incomplete; copy or export it again",
        ExportError::BadHeader { .. } => {
            "use the file as `bowline export` wrote it, with one JSON value per line; a reformatted copy cannot be verified"
        }
        ExportError::BadLine { problem, .. } if problem.contains("UTF-8") => {
            "the file was saved in another encoding; use the original, or convert it back to UTF-8"
        }
        ExportError::BadLine { .. } => {
            "an editor may have wrapped or reformatted this line; use the file as `bowline export` wrote it"
        }
        ExportError::ContentHash { .. } => {
            "every signature is valid, but the file was reformatted or an unsigned member changed; use the file as `bowline export` wrote it"
        }
        ExportError::NewerFormat { .. } => super::UPGRADE,
        ExportError::BadKey { .. } => {
            "compare the key with the one that the sequencer or the agent publishes, over another channel"
        }
        ExportError::BadEvent { problem, .. } if problem.contains("not one of the pinned keys") => {
            "if the sequencer's key was rotated, obtain that key over a trusted channel and add it with --sequencer-key"
        }
        ExportError::Io { .. } | ExportError::BadEvent { .. } | ExportError::BadCommitment { .. } => {
            "verify a fresh copy from the source, because saving with another character set also alters content; if that fails too, the source is not to be trusted"
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agents_key_has_three_parts() {
        let agent = "64527dd3-a654-4410-9327-e58a1492ce77";
        let key = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
        let ((id, key_id), parsed) = parse_agent_key(&format!("{agent}:3:0x{key}")).unwrap();
        assert_eq!((id.to_string().as_str(), key_id, parsed.to_string().as_str()), (agent, 3, key));
        assert_eq!(parse_agent_key(agent).unwrap_err(), "expected AGENT:KEYID:HEX");
        assert!(parse_agent_key(&format!("{agent}:x:{key}")).unwrap_err().contains("key id"));
    }
}
