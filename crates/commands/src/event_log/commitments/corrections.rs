//! `bowline commitments check` and `correct`: find incorrect commitments and supersede them.
//!
//! The server recomputes a commitment from its stored events; `verify export` checks an export offline.
//! `correct` accepts only one commitment at a time, so that each correction is a deliberate decision.

use bowline_client::answers::{Commitments, Streams};
use bowline_client::{Call, Client, answers};
use bowline_gateway::responses::{CommitmentCheck, CommitmentResponse};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress};
use bowline_types::{BatchId, StreamId};
use clap::Args;
use serde_json::json;

/// The page size for listing commitments.
const PAGE_SIZE: u64 = 1_000;

#[derive(Debug, Args)]
pub(crate) struct CheckOptions {
    /// Only these commitments [default: all in the stream]
    batch_id: Vec<BatchId>,
    #[command(flatten)]
    stream: StreamArgs,
    /// Check every stream that the API key can read
    #[arg(long, conflicts_with_all = ["batch_id", "tenant", "store"])]
    all: bool,
}

#[derive(Debug, Args)]
#[command(
    after_help = "The old commitment is kept and marked; the correction covers the same events at the chain's end."
)]
pub(crate) struct CorrectOptions {
    /// The incorrect commitment
    batch_id: BatchId,
    /// The reason, for readers of the chain
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Create a correction even if the commitment is valid
    #[arg(long)]
    force: bool,
}

pub(super) async fn check(context: &CommandContext, options: CheckOptions) -> CommandResult {
    context.reject_curl()?;
    let client = context.client()?;
    let mut ids = options.batch_id;
    if options.all {
        let streams: Streams = client.json(&Call::get(&["api", "v1", "ves", "streams"])).await?;
        for head in &streams.data {
            ids.extend(list_commitment_ids(&client, head.stream()).await?);
        }
    } else if ids.is_empty() {
        ids = list_commitment_ids(&client, context.stream(options.stream)?).await?;
    }
    let bar = progress::count(context.quiet(), Some(ids.len() as u64));
    let mut wrong = Vec::new();
    let mut corrected = 0_u64;
    let count = ids.len();
    for id in ids {
        let call = Call::get(&["api", "v1", "ves", "commitments", &id.to_string(), "check"]);
        let checked: CommitmentCheck = client.json(&call).await?;
        match (checked.valid, checked.corrected_by) {
            (true, _) => {}
            (false, Some(_)) => corrected += 1,
            (false, None) => wrong.push(checked),
        }
        bar.set_message(format!("{} wrong", wrong.len()));
        bar.inc(1);
    }
    bar.finish_and_clear();
    report(context, &wrong, corrected, count)?;
    Ok(if wrong.is_empty() { CommandExitCode::Done } else { CommandExitCode::No })
}

fn report(
    context: &CommandContext,
    wrong: &[CommitmentCheck],
    corrected: u64,
    count: usize,
) -> Result<(), CommandError> {
    if context.is_json() {
        let found: Vec<_> = wrong
            .iter()
            .map(|one| {
                json!({
                    "batch_id": one.batch_id, "sequence_start": one.sequence_start,
                    "sequence_end": one.sequence_end, "problems": one.problems,
                })
            })
            .collect();
        let answer = json!({ "checked": count, "wrong": found, "corrected": corrected });
        return output::line(&answer.to_string());
    }
    if wrong.is_empty() {
        let replaced = match corrected {
            0 => String::new(),
            _ => format!("; {} replaced", output::pluralize(corrected, "wrong one is", "wrong ones are")),
        };
        let checked = output::pluralize(count as u64, "commitment", "commitments");
        return output::line(&format!("{checked} checked: valid{replaced}"));
    }
    let rows = wrong.iter().map(|one| {
        let range = output::range(one.sequence_start, one.sequence_end);
        [one.batch_id.to_string(), range, one.problems.join("; ")]
    });
    output::table(["batch", "events", "faults"], rows)?;
    output::print_message("next: correct each one with `bowline commitments correct BATCH_ID --reason TEXT`");
    Ok(())
}

/// The ids of a stream's commitments and corrections.
async fn list_commitment_ids(client: &Client, stream: StreamId) -> Result<Vec<BatchId>, CommandError> {
    let mut ids = Vec::new();
    let mut cursor = None;
    loop {
        let call = Call::get(&["api", "v1", "ves", "commitments"])
            .stream(stream)
            .query("all", Some(true))
            .query("cursor", cursor)
            .query("limit", Some(PAGE_SIZE));
        let page: Commitments = client.json(&call).await?;
        for raw in &page.commitments {
            let listed: CommitmentResponse = answers::parse(raw.get())?;
            ids.push(BatchId::from_bytes(listed.batch_id.into_bytes()));
        }
        cursor = page.next;
        if cursor.is_none() {
            return Ok(ids);
        }
    }
}

pub(super) async fn correct(context: &CommandContext, options: CorrectOptions) -> CommandResult {
    let id = options.batch_id.to_string();
    let body = json!({ "reason": options.reason, "force": options.force });
    super::fetch_and_print(context, Call::post(&["api", "v1", "ves", "commitments", &id, "correct"], &body)?)
        .await
}
