//! `bowline verify audit FILE`: checks an audit file offline, and lists its calls, rule changes and restores.
//!
//! No call is printed before the whole file has been verified. Until then, the list is buffered in a
//! temporary file.

mod list;

use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::{output, progress};
use bowline_verify::audit::{ArgumentCondition, AuditReader, AuditRestore, Filter, VerifiedAudit};
use bowline_verify::{Error, ErrorCode, Policy, Report};
use bowline_ves::{AgentPublicKey, Hash};
use clap::Args;

use self::list::{AuditCallList, AuditListFormat};
use super::local_key::LocalSequencerKeys;
use super::report::{self, UnpinnedArgs, VerificationRequirementArgs};

const CHUNK_BYTES: usize = 1 << 18;

#[derive(Debug, Args)]
#[command(after_help = "\
Example: every refund over 100, with the state root that `bowline witness status` shows for the journal:
  bowline verify audit audit.ndjson --sequencer-key HEX --root HEX --action refund --where 'amount>100'")]
pub(crate) struct Options {
    /// The file from `bowline audit`; `-` is standard input
    file: PathBuf,
    /// Accept only this sequencer key and its successors; may be repeated
    #[arg(long, value_name = "HEX", value_parser = AgentPublicKey::parse_hex)]
    sequencer_key: Vec<AgentPublicKey>,
    /// Do not trust the successors of --sequencer-key, for example after it has leaked
    #[arg(long, requires = "sequencer_key")]
    no_successions: bool,
    /// Fail unless the file has this state root of the journal, from a monitor; may be repeated
    #[arg(long, value_name = "HEX", value_parser = Hash::parse_hex)]
    root: Vec<Hash>,
    /// List only this action's calls and changes; may be repeated
    #[arg(long, value_name = "NAME")]
    action: Vec<String>,
    /// List only calls whose argument compares like 'amount>100', or cannot be compared; may be repeated
    #[arg(long = "where", value_name = "COMPARISON")]
    conditions: Vec<ArgumentCondition>,
    /// Give this argument its own column; may be repeated
    #[arg(long, value_name = "NAME")]
    column: Vec<String>,
    /// Print the calls as CSV, and the rest of the report on standard error
    #[arg(long)]
    csv: bool,
    #[command(flatten)]
    requirements: VerificationRequirementArgs,
    #[command(flatten)]
    unpinned: UnpinnedArgs,
}

pub(super) fn run(context: &CommandContext, options: Options) -> CommandResult {
    let format = match (options.csv, context.is_json()) {
        (true, _) => AuditListFormat::Csv,
        (false, true) => AuditListFormat::Json,
        (false, false) => AuditListFormat::Table,
    };
    let mut policy = options.requirements.policy(options.sequencer_key.clone());
    policy.no_successions = options.no_successions;
    policy.roots.clone_from(&options.root);
    let filter = Filter::new(options.action.clone(), options.conditions.clone());
    let new_list = || AuditCallList::new(format, filter.clone(), options.column.clone());
    let (mut audit, report, list) = verify(context, &options.file, &mut policy, new_list)?;
    let outcome = options.unpinned.outcome(&report, &policy, "--sequencer-key");
    audit.rule_changes.retain(|change| filter.has_action(&change.action));
    let summary = summary(&audit, &report, &list);
    match format {
        AuditListFormat::Json => {
            outcome.print_caveats(context)?;
            let mut json = outcome.to_json();
            json["rule_changes"] = serde_json::json!(audit.rule_changes);
            list.print_in_json_object(json)?;
        }
        AuditListFormat::Csv => {
            list.print()?;
            outcome.caveats().iter().chain(&summary).for_each(|line| output::print_message(line));
        }
        AuditListFormat::Table => {
            return outcome.print(context, || {
                list.print()?;
                summary.iter().try_for_each(|line| output::line(line))
            });
        }
    }
    outcome.finish()
}

fn verify(
    context: &CommandContext,
    path: &Path,
    policy: &mut Policy,
    new_list: impl Fn() -> Result<AuditCallList, CommandError>,
) -> Result<(VerifiedAudit, Report, AuditCallList), CommandError> {
    let local_keys = LocalSequencerKeys::find(context, policy);
    let input = local_keys.input(path)?;
    let mut failure = None;
    let verified = local_keys.verify(policy, |policy| {
        let read = new_list().and_then(|list| read(context, &input.path, policy.clone(), list));
        read.unwrap_or_else(|error| {
            failure = Some(error);
            Err(Error::new(ErrorCode::Unreadable, "the file cannot be read"))
        })
    });
    let ((audit, list), report) = verified.map_err(|error| {
        let remedy = advice_for(&error);
        failure.unwrap_or_else(|| {
            remedy.into_iter().fold(super::verification_failure(error, path, &[]), CommandError::with_hint)
        })
    })?;
    Ok((audit, report, list))
}

type AuditVerdict = Result<((VerifiedAudit, AuditCallList), Report), Error>;

/// Reads the file once. The outer error is one of input or output.
fn read(
    context: &CommandContext,
    path: &Path,
    policy: Policy,
    mut list: AuditCallList,
) -> Result<AuditVerdict, CommandError> {
    let unreadable = |error: io::Error| {
        CommandError::usage(format!("cannot read {}: {error}", path.display()))
            .with_hint("create a file with `bowline audit`")
    };
    let (size, mut source) = super::open_input(path).map_err(unreadable)?;
    let bar = progress::bytes(context.quiet(), size).with_finish(indicatif::ProgressFinish::AndClear);
    let mut reader = AuditReader::new(policy);
    let mut chunk = vec![0; CHUNK_BYTES];
    while let length @ 1.. = source.read(&mut chunk).map_err(unreadable)? {
        match reader.push(&chunk[..length]) {
            Ok(calls) => list.add(calls)?,
            Err(error) => return Ok(Err(error)),
        }
        bar.inc(length as u64);
    }
    match reader.finish() {
        Ok((mut audit, report)) => {
            list.add(std::mem::take(&mut audit.calls)).map(|()| Ok(((audit, list), report)))
        }
        Err(error) => Ok(Err(error)),
    }
}

fn advice_for(error: &Error) -> Option<&'static str> {
    Some(match (error.code, error.kind) {
        (_, Some("truncated")) => "the file is incomplete; copy it again, or ask for a new one",
        (_, Some("bad_header" | "bad_line" | "content_hash")) => {
            "use the file as `bowline audit` wrote it; a reformatted copy cannot be verified"
        }
        (_, Some("bad_key")) => {
            "compare your key with the one that the sequencer publishes, over another channel"
        }
        (_, Some("unknown_root")) => {
            "note the root that `bowline witness status` shows for the store `journal`, and then ask for a new file"
        }
        (ErrorCode::Invalid, _) => "ask for a new file; if that fails too, do not trust its source",
        (ErrorCode::PolicyViolated, _) => {
            "to see the list with its warnings, verify without that requirement"
        }
        _ => return None,
    })
}

/// The lines that follow the list.
fn summary(audit: &VerifiedAudit, report: &Report, list: &AuditCallList) -> Vec<String> {
    let total = output::pluralize(audit.call_count, "call", "calls");
    let mut lines = vec![format!("{} of {total} listed, {}", list.count(), audit.period.describe())];
    lines.extend(list.notes());
    lines.extend(report.tenant_id.map(|id| format!("organization: {id}")));
    let changes = audit.rule_changes.iter().map(|change| format!("{}  {}", change.at, change.sentence()));
    lines.extend(section("rule changes", changes));
    let restores = audit.restores.iter().map(AuditRestore::sentence);
    lines.extend(section("restores in and after the period", restores));
    let completeness = &audit.completeness;
    let mut range = vec![completeness.statement.clone()];
    range.extend(
        completeness
            .state_root
            .map(|root| format!("The state root after event {} is {root}.", completeness.last_event)),
    );
    lines.extend(section("completeness", range.into_iter()));
    lines.extend(section("not proven", report.unproven.iter().cloned()));
    lines.push(format!("the audit file is {}", report::conclusion(report)));
    lines.iter().map(|line| output::sanitize(line, usize::MAX)).collect()
}

fn section(title: &str, items: impl Iterator<Item = String>) -> Vec<String> {
    let mut lines = vec![format!("{title}:")];
    lines.extend(items.map(|item| format!("  {item}")));
    if lines.len() == 1 {
        lines[0].push_str(" none");
    }
    lines
}
