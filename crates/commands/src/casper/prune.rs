//! `bowline casper prune`: removes the payloads of old events while the node runs, and reports how many bytes
//! were removed.
//!
//! It counts the payloads first and asks for confirmation. No event is removed: each stays in the event log
//! with everything needed to prove it.

use bowline_casper::responses::CasperPruneResult;
use bowline_client::Call;
use bowline_terminal::confirm::prompt_yes_no;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress};
use clap::Args;
use indicatif::DecimalBytes;
use serde_json::json;

use crate::archive::parse_age;

#[derive(Debug, Args)]
#[command(after_help = "\
Events keep their sequence numbers, signatures, receipts and proofs; only their JSON, nearly all of their
size, is removed. The newest block is kept intact. SQLite reuses the space for later events, so the
file stops growing but does not shrink. casper.payloads_keep_days prunes periodically.")]
pub(crate) struct Options {
    /// Keep payloads within this period before the newest event: 30d, 12h, 45m or 90s
    #[arg(long, value_name = "AGE", value_parser = parse_age)]
    keep: u64,
    /// Only count what would be removed
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before removing
    #[arg(long, short)]
    yes: bool,
}

/// The totals across all prune requests.
#[derive(Debug, Default)]
struct PruneTotals {
    events: u64,
    bytes: u64,
    held_by: Option<String>,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let Options { keep, dry_run, yes } = options;
    if !dry_run && !yes {
        let PruneTotals { events, bytes, .. } = until_interrupted(prune(context, keep, true)).await?;
        if events > 0 {
            let events = output::pluralize(events, "event", "events");
            let question = format!("Remove the payloads of {events}, {}?", format_bytes(bytes));
            until_interrupted(prompt_yes_no(&question, "nothing was removed")).await?;
        }
    }
    let PruneTotals { events, bytes, held_by } = until_interrupted(prune(context, keep, dry_run)).await?;
    if context.is_json() {
        let answer = json!({ "events": events, "bytes": bytes, "dry_run": dry_run, "held_by": held_by });
        output::line(&answer.to_string())?;
        return Ok(CommandExitCode::Done);
    }
    let done = if dry_run { "would be removed" } else { "were removed" };
    let events = output::pluralize(events, "event", "events");
    output::line(&format!("the payloads of {events} {done}: {}", format_bytes(bytes)))?;
    if let Some(follower) = held_by {
        output::print_message(&format!(
            "other expired payloads are kept until the follower `{follower}` has read them"
        ));
    }
    Ok(CommandExitCode::Done)
}

/// Repeats the request until the node has nothing left to do.
async fn prune(context: &CommandContext, keep_secs: u64, dry_run: bool) -> Result<PruneTotals, CommandError> {
    let client = context.client()?;
    let bar = progress::count(context.quiet(), None);
    let mut total = PruneTotals::default();
    let mut after = 0;
    loop {
        let body = json!({ "keep_secs": keep_secs, "dry_run": dry_run, "after": after });
        let pruned: CasperPruneResult =
            client.json(&Call::post(&["api", "v1", "casper", "prune"], &body)?).await?;
        total.events += pruned.events;
        total.bytes += pruned.bytes;
        after = pruned.after;
        let payloads = output::pluralize(total.events, "payload", "payloads");
        bar.set_message(format!("{payloads}, {}", format_bytes(total.bytes)));
        if pruned.is_done {
            bar.finish_and_clear();
            return Ok(PruneTotals { held_by: pruned.held_by, ..total });
        }
    }
}

/// Formats a byte count, such as `1.50 MB`.
pub(super) fn format_bytes(bytes: u64) -> String {
    DecimalBytes(bytes).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn age_requires_a_whole_number_and_unit() {
        let ages = ["30d", "12h", "45m", "90s", "0s"].map(|age| parse_age(age).ok());
        assert_eq!(ages, [Some(2_592_000), Some(43_200), Some(2_700), Some(90), Some(0)]);
        for odd in ["", "d", "30", "-1d", "30 d", "1.5h", "3é", "99999999999999999999d"] {
            assert!(parse_age(odd).is_err(), "{odd}");
        }
    }
}
