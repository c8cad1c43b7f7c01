//! `bowline chains rescan`: compares blocks that are already in the event log with the chain again.
//!
//! The node that indexes the chain does the work. This command requests the rescan, waits for it, and reports
//! how many logs were missing.

use std::time::Duration;

use bowline_client::Call;
use bowline_indexer::responses::{IndexedChain, IndexerStatusResponse, RescanResponse};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{self, VerbatimJson, to_plain_text};
use clap::{Args, Subcommand};
use serde_json::json;

/// The polling interval for a rescan's progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Rescan blocks and add logs that an endpoint omitted; nothing is delivered twice
    Rescan(RescanOptions),
}

#[derive(Debug, Args)]
pub(crate) struct RescanOptions {
    /// The chain id; optional if only one chain is indexed
    #[arg(long, value_name = "ID")]
    chain: Option<u64>,
    /// The first block
    #[arg(long, value_name = "BLOCK")]
    from: u64,
    /// The last block [default: the latest one in the event log]
    #[arg(long, value_name = "BLOCK")]
    to: Option<u64>,
    /// Request the rescan without waiting for it to finish
    #[arg(long)]
    no_wait: bool,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    let Command::Rescan(options) = command;
    let chain_id = match options.chain {
        Some(chain_id) => chain_id,
        None => only_chain(context).await?,
    };
    let request = json!({ "chain_id": chain_id, "from": options.from, "to": options.to });
    let call = Call::post(&["api", "v1", "indexer", "rescans"], &request)?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let mut rescan: VerbatimJson<RescanResponse> = response::data(&text)?;
    if !options.no_wait {
        rescan = wait_until_done(context, &rescan).await?;
    }
    if context.is_json() {
        output::line(&json!({ "data": rescan }).to_string())?;
        return Ok(CommandExitCode::Done);
    }
    let from = &rescan.from;
    let to = &rescan.to;
    output::line(&match rescan.is_done {
        true => format!(
            "rescanned blocks {from} to {to} of chain {chain_id}: {} in the event log now, {} retracted",
            output::pluralize(rescan.added, "log was missing and is", "logs were missing and are"),
            output::pluralize(rescan.retracted, "is", "are")
        ),
        false => format!("blocks {from} to {to} of chain {chain_id} will be rescanned"),
    })?;
    Ok(CommandExitCode::Done)
}

async fn only_chain(context: &CommandContext) -> Result<u64, CommandError> {
    let which = "specify the chain with --chain (bowline indexer status lists them)";
    context.reject_curl().map_err(|failure| failure.with_hint(which))?;
    let text = context.client()?.text(&Call::get(&["api", "v1", "indexer", "status"])).await?;
    match response::data::<IndexerStatusResponse>(&text)?.chains.as_slice() {
        [IndexedChain::Here(chain)] => Ok(chain.chain_id),
        [IndexedChain::Elsewhere(chain)] => Ok(chain.chain_id),
        _ => Err(CommandError::usage("either no chain or more than one is indexed").with_hint(which)),
    }
}

/// Polls until the rescan is done, printing each new problem that delays it once.
async fn wait_until_done(
    context: &CommandContext,
    requested: &RescanResponse,
) -> Result<VerbatimJson<RescanResponse>, CommandError> {
    let client = context.client()?;
    let call = Call::get(&["api", "v1", "indexer", "rescans"]);
    let mut last_problem = None;
    loop {
        let rescans: Vec<VerbatimJson<RescanResponse>> = response::data(&client.text(&call).await?)?;
        let mine = rescans.into_iter().find(|rescan| rescan.rescan_id == requested.rescan_id);
        let rescan = mine.ok_or_else(|| {
            CommandError::new(CommandExitCode::No, "another rescan of the chain superseded this one")
                .with_hint("wait for it to finish, then try again")
        })?;
        if rescan.is_done {
            return Ok(rescan);
        }
        if !context.quiet() && rescan.problem.is_some() && rescan.problem != last_problem {
            last_problem = rescan.problem.clone();
            output::print_message(&format!("waiting: {}", to_plain_text(&last_problem)));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
