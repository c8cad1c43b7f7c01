//! `bowline audit`: writes one file that proves every call of a period.
//!
//! The file is verified during the download, and is renamed into place only if it is valid.
//! `bowline verify audit` prints it.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use bowline_client::{Call, Incoming};
use bowline_runtime::{Clock as _, SystemClock};
use bowline_terminal::args::parse_time;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress};
use bowline_types::{Code, TenantId, Timestamp};
use bowline_verify::audit::{AuditReader, Period, VerifiedAudit};
use bowline_verify::{Error, Policy, Report};
use clap::Args;
use serde_json::json;
use tempfile::NamedTempFile;

use super::export::{keep_unverified, partial_file, persist, write_error};
use super::story::add_organization_header;
use crate::checkpoints::CheckpointArgs;

#[derive(Debug, Args)]
#[command(after_help = "\
Example: list last quarter's refunds over 100 on another machine:
  bowline audit --quarter last --out audit.ndjson
  bowline verify audit audit.ndjson --sequencer-key HEX --action refund --where 'amount>100'")]
pub(crate) struct Options {
    /// A calendar quarter in UTC, such as 2026-Q4, or `last`
    #[arg(long, value_name = "QUARTER", value_parser = parse_quarter, conflicts_with_all = ["from", "until"])]
    quarter: Option<Period>,
    /// The period's first moment, such as 2026-10-01 [default: the start of the journal]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    from: Option<Timestamp>,
    /// The first moment after the period, such as 2027-01-01 [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Timestamp>,
    /// Write to this file
    #[arg(long, value_name = "FILE", default_value = "audit.bowline.ndjson")]
    out: PathBuf,
    /// The organization [default: the API key's, or the saved one]
    #[arg(long, value_name = "UUID", env = "BOWLINE_ORGANIZATION")]
    organization: Option<TenantId>,
    #[command(flatten)]
    checkpoint: CheckpointArgs,
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let Options { quarter, from, until, out, organization, checkpoint } = options;
    if out == Path::new("-") {
        return Err(CommandError::usage("an audit is written to a file").with_hint("name one with --out"));
    }
    let period = quarter.unwrap_or(Period::new(from, until));
    let call = checkpoint
        .add_to(add_organization_header(organization, Call::post(&["api", "v1", "audits"], &period)?));
    let client = context.client()?;
    if context.print_if_curl(&client, &call) {
        return Ok(CommandExitCode::Done);
    }
    let folder = out.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."));
    let mut file = partial_file(folder)?;
    let open = async |call: &Call| checkpoint.retry_until_ready(async || Ok(client.open(call).await?)).await;
    let incoming = match open(&call).await {
        // An administrator's key belongs to no organization.
        Err(failure) if failure.code.as_deref() == Some(Code::MissingRequiredField.as_str()) => {
            let saved = context.tenant(None).map_err(|_| failure.with_hint("name it with --organization"))?;
            open(&add_organization_header(Some(saved), call)).await?
        }
        result => result?,
    };
    let verified = until_interrupted(download(incoming, &mut file, context.quiet())).await?;
    let (audit, report) = match verified {
        Ok(verified) => verified,
        Err(error) => {
            let kept = keep_unverified(file, &out)?;
            return Err(
                CommandError::from(error).with_hint(format!("the download is kept in {}", kept.display()))
            );
        }
    };
    persist(file, &out)?;
    for warning in &report.warnings {
        output::print_message(&format!("warning: {warning}"));
    }
    if context.is_json() {
        let summary = json!({
            "file": out, "period": audit.period, "call_count": audit.call_count, "completeness": audit.completeness,
        });
        return output::line(&summary.to_string()).map(|()| CommandExitCode::Done);
    }
    output::line(&out.display().to_string())?;
    output::print_message(&format!(
        "{} {}",
        output::pluralize(audit.call_count, "call", "calls"),
        audit.period.describe()
    ));
    output::print_message(&format!("next: bowline verify audit {} --sequencer-key HEX", out.display()));
    Ok(CommandExitCode::Done)
}

/// Saves the whole response even if it is invalid, so that it can be examined.
async fn download(
    mut incoming: Incoming,
    file: &mut NamedTempFile,
    is_quiet: bool,
) -> Result<Result<(VerifiedAudit, Report), Error>, CommandError> {
    let bar = progress::bytes(is_quiet, None);
    let mut reader = Ok(AuditReader::new(Policy::default()));
    while let Some(chunk) = incoming.chunk().await? {
        file.write_all(&chunk).map_err(write_error)?;
        bar.inc(chunk.len() as u64);
        reader = reader.and_then(|mut reader| reader.push(&chunk).map(|_| reader));
    }
    bar.finish_and_clear();
    Ok(reader.and_then(AuditReader::finish))
}

fn parse_quarter(text: &str) -> Result<Period, &'static str> {
    quarter_at(text, SystemClock.now()).ok_or("expected a quarter such as 2026-Q4, or `last`")
}

fn quarter_at(text: &str, now: Timestamp) -> Option<Period> {
    // The index counts quarters since the year 0.
    let index = if text == "last" {
        let now = now.to_string();
        let year: u32 = now.get(..4)?.parse().ok()?;
        let month: u32 = now.get(5..7)?.parse().ok()?;
        year * 4 + (month - 1) / 3 - 1
    } else {
        let text = text.to_uppercase();
        let (year, quarter) = text.split_once("-Q").or_else(|| text.split_once('Q'))?;
        let year: u32 = year.parse().ok().filter(|year| (1970..9999).contains(year))?;
        let quarter: u32 = quarter.parse().ok().filter(|quarter| (1..=4).contains(quarter))?;
        year * 4 + quarter - 1
    };
    let start_of = |index: u32| parse_time(&format!("{}-{:02}-01", index / 4, index % 4 * 3 + 1)).ok();
    Some(Period::new(Some(start_of(index)?), Some(start_of(index + 1)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quarters_are_calendar_quarters_in_utc() {
        for (text, now, from, until) in [
            ("2026-Q4", "2030-01-01", "2026-10-01", "2027-01-01"),
            ("2026q1", "2030-01-01", "2026-01-01", "2026-04-01"),
            ("last", "2027-01-01", "2026-10-01", "2027-01-01"),
            ("last", "2027-06-30T23:59:59Z", "2027-01-01", "2027-04-01"),
        ] {
            let period = Period::new(parse_time(from).ok(), parse_time(until).ok());
            assert_eq!(quarter_at(text, parse_time(now).unwrap()), Some(period), "{text} at {now}");
        }
        for invalid in ["2026", "2026-Q0", "2026-Q5", "Q4", "26-Q4", "99999999999-Q1"] {
            assert_eq!(quarter_at(invalid, Timestamp::from_micros(0)), None, "{invalid}");
        }
    }
}
