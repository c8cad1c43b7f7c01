//! `bowline casper`: inspects the Casper network that the node follows: its nodes, missing blocks, events and
//! storage size.
//!
//! All commands use the node's API. Blocks and transactions are served at the sidecar's own addresses
//! instead.

mod prune;

use bowline_casper::responses::{
    BackfilledBlockRanges, BlockHeightRange, CasperNodeStatus, CasperPayloadStats, CasperStatus,
};
use bowline_client::{Call, answers};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::to_plain_text;
use clap::Subcommand;
use serde_json::{Value, json};

use crate::event_log::tail::{self, EventArgs};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Show the network's nodes, its blocks in the event log, and the missing ones
    Status,
    /// List the nodes and the state of their event streams
    Nodes,
    /// List blocks that are missing from the event log or may be incomplete
    Gaps,
    /// Request missing blocks from the nodes now, ahead of schedule
    Backfill,
    /// Rebuild the block and transaction index, if `bowline verify store` reports errors in it
    Rebuild,
    /// Remove the payloads of old events while the node runs
    Prune(prune::Options),
    /// Print the network's recent events, then follow new ones
    Tail(EventArgs),
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    if let Command::Prune(options) = command {
        return prune::run(context, options).await;
    }
    let call = match command {
        Command::Backfill => Call::post(&["api", "v1", "casper", "backfill"], &json!({}))?,
        Command::Rebuild => Call::post(&["api", "v1", "casper", "rebuild"], &json!({}))?,
        _ => Call::get(&["api", "v1", "casper", "status"]),
    };
    let Some(text) = context.call(&call).await? else {
        return Ok(CommandExitCode::Done);
    };
    if let Command::Tail(events) = command {
        let CasperStatus { tenant_id, store_id, .. } = answers::parse(&text)?;
        let stream = StreamArgs { tenant: Some(tenant_id), store: Some(store_id) };
        return tail::run(context, tail::Options { stream, events, keys: Default::default() }).await;
    }
    if context.is_json() {
        let mut whole: Value = answers::parse(&text)?;
        let part = match command {
            Command::Nodes => whole["nodes"].take(),
            Command::Gaps => {
                json!({ "missing": whole["blocks"]["gaps"].take(), "backfilled": whole["backfilled"].take() })
            }
            _ => whole,
        };
        output::line(&part.to_string())?;
        return Ok(CommandExitCode::Done);
    }
    let status: CasperStatus = answers::parse(&text)?;
    match command {
        Command::Nodes => print_nodes(status.nodes)?,
        Command::Gaps => print_gaps(status.blocks.gaps, Some(status.backfilled))?,
        Command::Backfill if status.blocks.gaps.is_empty() => output::print_message("no block is missing"),
        Command::Backfill => {
            output::print_message(
                "requesting these blocks from the nodes; `bowline casper gaps` shows those still missing",
            );
            print_gaps(status.blocks.gaps, None)?;
        }
        Command::Rebuild => {
            output::print_message("rebuilding the index; `bowline casper status` shows the progress")
        }
        Command::Status | Command::Prune(_) | Command::Tail(_) => print_status(status)?,
    }
    Ok(CommandExitCode::Done)
}

fn payloads_text(payloads: &CasperPayloadStats) -> String {
    let size = format!("about {}", prune::format_bytes(payloads.bytes_about));
    payloads.oldest_at.map_or_else(|| "none yet".to_owned(), |oldest| format!("{size}, since {oldest}"))
}

fn print_status(status: CasperStatus) -> Result<(), CommandError> {
    let blocks = match (status.blocks.lowest, status.blocks.highest) {
        (Some(lowest), Some(highest)) => format!("{lowest} to {highest}"),
        _ => "none yet".to_owned(),
    };
    let gaps: Vec<String> =
        status.blocks.gaps.iter().map(|gap| format!("{} to {}", gap.from, gap.to)).collect();
    output::fields([
        ("network", status.network),
        ("stream", format!("--tenant {} --store {}", status.tenant_id, status.store_id)),
        ("events", status.events.to_string()),
        (
            "last event",
            status.last_event_secs.map_or_else(|| "never".to_owned(), |secs| format!("{secs} s ago")),
        ),
        ("blocks", blocks),
        ("payloads", payloads_text(&status.payloads)),
        ("missing blocks", if gaps.is_empty() { "none".to_owned() } else { gaps.join(", ") }),
    ])?;
    print_nodes(status.nodes)
}

fn print_nodes(nodes: Vec<CasperNodeStatus>) -> Result<(), CommandError> {
    let rows = nodes.into_iter().map(|node| {
        let of_port = node.binary_port_problem.map(|problem| format!("binary port: {problem}"));
        let problems: Vec<String> = node.problem.into_iter().chain(of_port).collect();
        [node.node, to_plain_text(&node.state), to_plain_text(&node.last_event_at), problems.join("; ")]
    });
    output::table(["node", "state", "last event at", "problem"], rows)
}

/// Prints missing blocks, followed by backfilled blocks, which may lack events that Casper nodes cannot
/// provide after the fact.
fn print_gaps(
    gaps: Vec<BlockHeightRange>,
    backfilled: Option<BackfilledBlockRanges>,
) -> Result<(), CommandError> {
    let row = |BlockHeightRange { from, to }: BlockHeightRange, missing: &str| {
        [from.to_string(), to.to_string(), (to - from + 1).to_string(), missing.to_owned()]
    };
    let mut rows: Vec<_> = gaps.into_iter().map(|gap| row(gap, "everything")).collect();
    if let Some(BackfilledBlockRanges { blocks, not_recovered }) = backfilled {
        let missing = format!("perhaps {}", not_recovered.join(", "));
        rows.extend(blocks.into_iter().map(|blocks| row(blocks, &missing)));
    }
    output::table(["from", "to", "blocks", "missing"], rows)
}
