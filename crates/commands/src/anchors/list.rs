//! `bowline anchors list`: shows a stream's commitment chain and its anchors, as a table and a sparkline.
//!
//! It prints one page at a time, in chain order, and the sparkline covers that page. Anchoring times are
//! reported but not evaluated.

use bowline_anchor::responses::{AnchorPage, CommitmentAnchor};
use bowline_client::{Call, answers};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Args;

use super::PATH;
use super::amounts::{abbreviate_hash, sparkline};

/// The maximum number of bars in the sparkline.
const BARS_MAX: usize = 60;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    stream: StreamArgs,
    /// The cursor from the previous page (a position in the commitment chain)
    #[arg(long, value_name = "POSITION")]
    cursor: Option<u64>,
    /// Maximum number of commitments
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let stream = context.stream(options.stream)?;
    let call = Call::get(&PATH).stream(stream).query("cursor", options.cursor).query("limit", options.limit);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let page: AnchorPage = answers::parse(&text)?;
    if page.data.is_empty() {
        output::print_message("there are no commitments; create one with `bowline commitments create`");
        return Ok(CommandExitCode::Done);
    }
    let header = ["pos", "batch", "events", "state", "block", "gas", "seconds", "transaction"];
    output::table(header, page.data.iter().map(anchor_row))?;
    print_sparkline(&page.data)?;
    output::print_next_page_hint(page.next);
    Ok(CommandExitCode::Done)
}

fn anchor_row(row: &CommitmentAnchor) -> [String; 8] {
    let or_dash = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    let mark = if row.corrects.is_some() { " (correction)" } else { "" };
    [
        row.position.to_string(),
        row.batch_id.to_string(),
        format!("{}{mark}", output::range(row.sequence_start, row.sequence_end)),
        row.state.clone(),
        or_dash(row.block_number.map(|number| number.to_string())),
        or_dash(row.gas_share.map(|gas| gas.to_string())),
        or_dash(row.seconds_to_anchor.map(|seconds| format!("{seconds:.1}"))),
        or_dash(row.tx_hash.as_ref().map(abbreviate_hash)),
    ]
}

/// Prints a sparkline of the anchoring times, in chain order.
fn print_sparkline(rows: &[CommitmentAnchor]) -> Result<(), CommandError> {
    let took: Vec<f64> = rows.iter().filter_map(|row| row.seconds_to_anchor).collect();
    if took.is_empty() {
        return Ok(());
    }
    let mut sorted = took.clone();
    sorted.sort_by(f64::total_cmp);
    let least = sorted.first().copied();
    let most = sorted.last().copied();
    let median = sorted.get(sorted.len() / 2).copied();
    let of = |value: Option<f64>| value.unwrap_or_default();
    let line = sparkline(&took, BARS_MAX);
    output::line(&format!(
        "seconds to anchor  {line}  {:.1} to {:.1}, median {:.1}",
        of(least),
        of(most),
        of(median)
    ))
}
