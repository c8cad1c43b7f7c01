//! `bowline commitments`: manages Merkle roots over ranges of a stream, and fetches inclusion proofs for
//! events.
//!
//! A commitment is checked for internal consistency before it is shown. `verify export` checks its root
//! against the events, and `verify proof` checks proofs.

mod corrections;

use std::fs;
use std::path::PathBuf;

use bowline_client::answers::{Commitments, Head, Proof};
use bowline_client::{ApiError, Call, answers};
use bowline_gateway::responses::CommitmentResponse;
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::BatchId;
use bowline_ves::Commitment;
use clap::{Args, Subcommand};
use serde_json::json;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// List a stream's unanchored commitments, or all of them
    List(ListOptions),
    /// Show one commitment
    Show(ShowOptions),
    /// Commit the events that no commitment covers yet
    Create(CreateOptions),
    /// Recompute commitments from the stored events and report incorrect ones
    Check(corrections::CheckOptions),
    /// Supersede an incorrect commitment with a correction
    Correct(corrections::CorrectOptions),
    /// Get an event's inclusion proof
    Proof(ProofOptions),
}

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    #[command(flatten)]
    stream: StreamArgs,
    /// Include anchored commitments
    #[arg(long)]
    all: bool,
    /// Only commitments that begin at this sequence number or later
    #[arg(long, value_name = "SEQ")]
    from: Option<u64>,
    /// Maximum number of commitments
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,
    /// The cursor from the previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ShowOptions {
    /// The commitment's id
    batch_id: BatchId,
}

#[derive(Debug, Args)]
pub(crate) struct CreateOptions {
    #[command(flatten)]
    stream: StreamArgs,
    /// First sequence number; must be the one after the last commitment
    #[arg(long, value_name = "SEQ")]
    start: Option<u64>,
    /// Last sequence number [default: the head]
    #[arg(long, value_name = "SEQ")]
    end: Option<u64>,
}

#[derive(Debug, Args)]
#[command(after_help = "Example: prove that event 17 is in the event log, and check it offline:\n  \
                        bowline commitments proof 17 --out proof.json && bowline verify proof proof.json --event event.json --root HEX")]
pub(crate) struct ProofOptions {
    /// The event's sequence number
    sequence_number: u64,
    #[command(flatten)]
    stream: StreamArgs,
    /// The commitment to use, if several cover the event
    #[arg(long, value_name = "UUID")]
    batch: Option<BatchId>,
    /// Write the proof's JSON to this file
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::List(options) => list(context, options).await,
        Command::Show(options) => {
            let id = options.batch_id.to_string();
            fetch_and_print(context, Call::get(&["api", "v1", "ves", "commitments", &id])).await
        }
        Command::Create(options) => create(context, options).await,
        Command::Check(options) => corrections::check(context, options).await,
        Command::Correct(options) => corrections::correct(context, options).await,
        Command::Proof(options) => proof(context, options).await,
    }
}

async fn list(context: &CommandContext, options: ListOptions) -> CommandResult {
    let call = Call::get(&["api", "v1", "ves", "commitments"])
        .stream(context.stream(options.stream)?)
        .query("all", options.all.then_some(true))
        .query("from", options.from)
        .query("limit", options.limit)
        .query("cursor", options.cursor);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let Commitments { commitments: found, next } = answers::parse(&text)?;
    if found.is_empty() {
        output::print_message(match options.all {
            true => "there are no commitments; create one with `bowline commitments create`",
            false => "no commitment is waiting for an anchor; `--all` lists every commitment",
        });
        return Ok(CommandExitCode::Done);
    }
    let found = found.iter().map(|raw| parse_commitment(raw.get())).collect::<Result<Vec<_>, _>>()?;
    let rows = found.iter().map(|(commitment, state)| {
        [
            commitment.batch_id.to_string(),
            status_label(state).to_owned(),
            format_range(commitment),
            commitment.leaf_count.to_string(),
            commitment.committed_at.to_string(),
            anchor_cell(state),
            commitment.merkle_root.to_string(),
        ]
    });
    let header = ["batch", "status", "events", "count", "committed at", "anchor", "merkle root"];
    output::table(header, rows)?;
    output::print_next_page_hint(next);
    Ok(CommandExitCode::Done)
}

async fn create(context: &CommandContext, options: CreateOptions) -> CommandResult {
    let stream = context.stream(options.stream)?;
    let mut body = json!({"tenant_id": stream.tenant_id, "store_id": stream.store_id});
    for (name, value) in [("sequence_start", options.start), ("sequence_end", options.end)] {
        if let Some(value) = value {
            body[name] = value.into();
        }
    }
    let call = Call::post(&["api", "v1", "ves", "commitments"], &body)?;
    let client = context.client()?;
    if context.print_if_curl(&client, &call) {
        return Ok(CommandExitCode::Done);
    }
    if options.start.is_none() && options.end.is_none() {
        let head: Head = client.json(&Call::get(&["api", "v1", "ves", "head"]).stream(stream)).await?;
        if head.committed_sequence >= head.head_sequence {
            if context.is_json() {
                let nothing = json!({ "batch_id": null, "head_sequence": head.head_sequence });
                output::line(&nothing.to_string())?;
            }
            output::print_message(&match head.head_sequence {
                0 => "the stream has no events; `bowline head` lists the streams".to_owned(),
                1 => "nothing to commit: the stream's event is committed".to_owned(),
                events => format!("nothing to commit: all {events} events of the stream are committed"),
            });
            return Ok(CommandExitCode::Done);
        }
    }
    fetch_and_print(context, call).await
}

/// Sends a request that returns one commitment, and prints it.
async fn fetch_and_print(context: &CommandContext, call: Call) -> CommandResult {
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let (commitment, state) = parse_commitment(&text)?;
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let marks = [
        ("corrects", commitment.corrects.map(|id| id.to_string())),
        ("corrected by", state.corrected_by.map(|id| id.to_string())),
        ("reason", state.correction_reason.clone()),
        ("anchored", Some(anchor_line(&state))),
    ];
    let marks = marks.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let fields = [
        ("batch", commitment.batch_id.to_string()),
        ("status", status_label(&state).to_owned()),
        ("stream", commitment.stream.to_string()),
        ("events", format_range(&commitment)),
        ("count", commitment.leaf_count.to_string()),
        ("merkle root", commitment.merkle_root.to_string()),
        ("previous state root", commitment.prev_state_root.to_string()),
        ("state root", commitment.new_state_root.to_string()),
        ("committed at", commitment.committed_at.to_string()),
    ];
    output::fields(fields.into_iter().chain(marks))?;
    Ok(CommandExitCode::Done)
}

async fn proof(context: &CommandContext, options: ProofOptions) -> CommandResult {
    let number = options.sequence_number.to_string();
    let call = Call::get(&["api", "v1", "ves", "proofs", &number])
        .stream(context.stream(options.stream)?)
        .query("batch_id", options.batch);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let proof: Proof = answers::parse(&text)?;
    if let Some(path) = options.out {
        fs::write(&path, format!("{text}\n"))
            .map_err(|error| CommandError::usage(format!("cannot write {}: {error}", path.display())))?;
        let check =
            format!("bowline verify proof {} --event FILE --root {}", path.display(), proof.merkle_root);
        output::print_message(&format!("wrote {}; check it with its event: `{check}`", path.display()));
        return Ok(CommandExitCode::Done);
    }
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    output::fields([
        ("sequence number", proof.sequence_number.to_string()),
        ("batch", proof.batch_id),
        ("merkle root", proof.merkle_root),
        ("leaf", proof.leaf_hash),
        ("leaf index", proof.leaf_index.to_string()),
        ("path", output::pluralize(proof.proof_path.len() as u64, "node", "nodes")),
    ])?;
    Ok(CommandExitCode::Done)
}

fn status_label(commitment: &CommitmentResponse) -> &'static str {
    match (commitment.corrected_by, commitment.corrects) {
        (Some(_), _) => "corrected",
        (None, Some(_)) => "correction",
        (None, None) => "valid",
    }
}

/// Formats a commitment's on-chain anchor for a table cell.
fn anchor_cell(commitment: &CommitmentResponse) -> String {
    match (commitment.is_anchored, commitment.chain_block_number) {
        (false, _) => "-".to_owned(),
        (true, Some(number)) => format!("block {number}"),
        (true, None) => "yes".to_owned(),
    }
}

/// Formats a commitment's anchor in full.
fn anchor_line(commitment: &CommitmentResponse) -> String {
    if !commitment.is_anchored {
        return format!("no; see `bowline anchors show {}`", commitment.batch_id);
    }
    let parts = [
        commitment.chain_id.map(|id| format!("chain {id}")),
        commitment.chain_block_number.map(|number| format!("block {number}")),
        commitment.chain_tx_hash.clone(),
        commitment.anchored_at.as_ref().map(|at| format!("final at {at}")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// Parses a commitment. Fails if it is internally inconsistent, unless a correction has superseded it.
fn parse_commitment(text: &str) -> Result<(Commitment, CommitmentResponse), CommandError> {
    let commitment =
        Commitment::from_json(text).map_err(|error| ApiError::Unexpected { problem: error.to_string() })?;
    let state: CommitmentResponse = answers::parse(text)?;
    match commitment.check() {
        Err(error) if state.corrected_by.is_none() => Err(CommandError::negative_result(format!(
            "commitment {} is inconsistent: {error}",
            commitment.batch_id
        ))
        .with_hint("do not rely on it; see `bowline commitments check --all`")),
        _ => Ok((commitment, state)),
    }
}

fn format_range(commitment: &Commitment) -> String {
    output::range(commitment.sequence_start, commitment.sequence_end)
}
