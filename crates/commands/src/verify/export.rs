//! `bowline verify export FILE`: verifies every byte of an export.
//!
//! The check itself is in `bowline-verify`; this module has its options and the report. An error names the
//! affected event and line.

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::{output, progress};
use bowline_verify::export::{LISTED_MAX, VerifiedExport};
use bowline_verify::{Error, ErrorCode, PinKind, Policy, Report};
use bowline_ves::{AgentPublicKey, ExportReport};
use clap::Args;
use serde_json::json;

use super::local_key::LocalSequencerKeys;
use super::pins::MonitorHeads;
use super::report::{self, UnpinnedArgs, VerificationRequirementArgs};
use super::{describe_erasure, is_stdin};

const CHUNK_BYTES: u64 = 1 << 18;

#[derive(Debug, Args)]
#[command(after_help = "\
Without --sequencer-key, the file must be signed by the node of the local data folder, or you pass --unpinned.
A sequencer publishes its keys; see `bowline keys sequencer`, and compare them over another channel.")]
pub(crate) struct CommandOptions {
    #[command(flatten)]
    export: Options,
    #[command(flatten)]
    unpinned: UnpinnedArgs,
}

#[derive(Debug, Args)]
#[group(id = "export")]
pub(crate) struct Options {
    /// The export; `-` is standard input
    file: PathBuf,
    /// Accept only receipts signed with this sequencer key or its successors; may be repeated
    #[arg(long, value_name = "HEX", value_parser = AgentPublicKey::parse_hex)]
    sequencer_key: Vec<AgentPublicKey>,
    /// Do not trust the successors of --sequencer-key, for example after it has leaked
    #[arg(long, requires = "sequencer_key")]
    no_successions: bool,
    /// Fail unless the export reaches a monitor's head; FILE is from `bowline witness status --output json`
    #[arg(long, value_name = "FILE", value_parser = MonitorHeads::read)]
    monitor_status: Option<MonitorHeads>,
    #[command(flatten)]
    requirements: VerificationRequirementArgs,
}

impl Options {
    /// The export; `-` is standard input.
    pub(crate) fn file(&self) -> &Path {
        &self.file
    }

    pub(crate) fn policy(&self) -> Policy {
        let mut policy = self.requirements.policy(self.sequencer_key.clone());
        policy.no_successions = self.no_successions;
        policy.checkpoints.extend(self.monitor_status.iter().flat_map(|heads| heads.0.iter().copied()));
        policy
    }
}

pub(super) fn run(context: &CommandContext, options: &CommandOptions) -> CommandResult {
    let mut policy = options.export.policy();
    let (export, report) = check(context, &options.export.file, &mut policy)?;
    options.unpinned.outcome(&report, &policy, "--sequencer-key").print(context, || print(&export, &report))
}

/// Verifies the whole file, and fails on the first error.
pub(crate) fn check(
    context: &CommandContext,
    path: &Path,
    policy: &mut Policy,
) -> Result<(VerifiedExport, Report), CommandError> {
    let unreadable = |error: io::Error| {
        CommandError::usage(format!("cannot read {}: {error}", path.display()))
            .with_hint("create a file with `bowline export`")
    };
    let local_keys = LocalSequencerKeys::find(context, policy);
    let input = local_keys.input(path)?;
    let mut read = Ok(0);
    let result = local_keys.verify(policy, |policy| {
        let (size, source) = super::open_input(&input.path).unwrap_or_else(|error| {
            read = Err(error);
            (None, Box::new(io::empty()))
        });
        let bar = progress::bytes(context.quiet(), size);
        let mut source = bar.wrap_read(source);
        let chunks = std::iter::from_fn(|| {
            let mut chunk = Vec::new();
            if read.is_ok() {
                read = source.by_ref().take(CHUNK_BYTES).read_to_end(&mut chunk);
            }
            matches!(read, Ok(1..)).then_some(chunk)
        });
        let result = bowline_verify::export::verify(chunks, policy);
        bar.finish_and_clear();
        result
    });
    read.map_err(unreadable)?;
    let (export, report) = result.or_else(|mut error| {
        if context.is_json() {
            let json = json!({
                "valid": false, "code": error.code, "kind": error.kind.map_or(json!(error.code), |kind| json!(kind)),
                "line": error.line, "sequence_number": error.sequence_number, "message": error.message,
            });
            output::line(&json.to_string())?;
        }
        let remedy = error.kind.map(|_| advice_for(&error, policy));
        if !is_stdin(path) {
            error.message += &format!(" (in {})", path.display());
        }
        Err(remedy.into_iter().fold(CommandError::from(error), CommandError::with_hint))
    })?;
    let reaches_monitor = report.pins.iter().any(|pin| pin.kind == PinKind::Checkpoint && pin.matched);
    if !policy.checkpoints.is_empty() && !reaches_monitor {
        let problem = "the export does not reach a head that the monitor has: it is older, was cut, or is of another stream";
        return Err(Error::new(ErrorCode::PolicyViolated, problem).into());
    }
    for key in export.lists.sequencer_keys.iter().map(|record| record.public_key) {
        if export.summary.sequencer_keys_pinned && !policy.sequencer_keys.contains(&key) {
            output::print_message(&format!("note: 0x{key} is trusted as a successor of your sequencer key"));
        }
    }
    Ok((export, report))
}

fn print(export: &VerifiedExport, verified: &Report) -> Result<(), CommandError> {
    let VerifiedExport { summary: report, lists } = export;
    let events = report.event_count;
    let erased = export.erased_count();
    let hashes = match erased {
        0 => format!("{events} recomputed"),
        _ => format!("{} recomputed, {erased} erased with a valid erasure", events - erased),
    };
    let open = events - report.committed_event_count;
    let commitments = match report.commitment_count {
        0 => "none in the file".to_owned(),
        count => {
            let events = output::pluralize(report.committed_event_count, "event", "events");
            format!("{count}, over {events}: roots recomputed, chain unbroken")
        }
    };
    let corrections = match report.correction_count {
        0 => "none in the file".to_owned(),
        count => format!("{count}; {} of the commitments are replaced, see below", report.corrected.len()),
    };
    let state_root = report.last_state_root.map_or_else(|| "-".to_owned(), |root| root.to_string());
    output::fields([
        ("organization", report.stream.tenant_id.to_string()),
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
        ("not committed", output::pluralize(open, "event", "events")),
        ("head at export", format!("{}, according to the node", report.head_sequence)),
        ("unsigned members", format_unproven_fields(report)),
        ("content hash", report.content_hash.to_string()),
        (
            "agent keys",
            format!("{} pinned, {} from the file", report.agent_keys_pinned, report.agent_keys_from_file),
        ),
        ("sequencer keys", if report.sequencer_keys_pinned { "pinned" } else { "from the file" }.to_owned()),
    ])?;
    for key in &lists.sequencer_keys {
        let sequencer = key.sequencer_id;
        let version = key.key_version;
        output::line(&format!("  {sequencer} version {version}: 0x{}", key.public_key))?;
    }
    for erasure in &lists.erasures {
        output::line(&format!("  {}", describe_erasure(erasure)))?;
    }
    if erased > LISTED_MAX as u64 {
        output::line(&format!("  only the first {LISTED_MAX} erasures are listed"))?;
    }
    for corrected in &report.corrected {
        let problem = corrected.problem.as_deref().unwrap_or("no errors were found in it");
        output::line(&format!(
            "  commitment {} over {} to {} is replaced by {}: {problem}",
            corrected.batch_id, corrected.sequence_start, corrected.sequence_end, corrected.corrected_by
        ))?;
    }
    report::print_unproven(verified)?;
    let corrections = if report.corrected.is_empty() { "" } else { " with its corrections" };
    output::line(&format!("the export is {}{corrections}", report::conclusion(verified)))
}

/// Lists the fields that no signature or root covers, such as
/// `event.command_id (12), header.exported_at (1)`.
fn format_unproven_fields(report: &ExportReport) -> String {
    let counted = report.unproven.iter().map(|(name, count)| format!("{name} ({count})"));
    match report.unproven.is_empty() {
        true => "none".to_owned(),
        false => counted.collect::<Vec<_>>().join(", "),
    }
}

fn advice_for(error: &Error, policy: &Policy) -> &'static str {
    match error.kind.unwrap_or_default() {
        "truncated" => "the file is incomplete; copy or export it again",
        "bad_header" => {
            "use the file as `bowline export` wrote it, with one JSON value per line; a reformatted copy cannot be verified"
        }
        "bad_line" => {
            "an editor may have wrapped or reformatted this line, or saved it in another encoding than UTF-8; use the file as `bowline export` wrote it"
        }
        "content_hash" => {
            "every signature is valid, but the file was reformatted or an unsigned member changed; use the file as `bowline export` wrote it"
        }
        "newer_format" => bowline_terminal::verifier_errors::UPGRADE_HINT,
        "bad_key" => {
            "compare the key with the one that the sequencer or the agent publishes, over another channel"
        }
        "bad_event" if !policy.sequencer_keys.is_empty() => {
            "if the sequencer's key was rotated, obtain that key over a trusted channel and add it with --sequencer-key; otherwise verify a fresh copy from the source, and do not trust the source if that fails too"
        }
        _ => {
            "verify a fresh copy from the source, because saving with another character set also alters content; if that fails too, the source is not to be trusted"
        }
    }
}
