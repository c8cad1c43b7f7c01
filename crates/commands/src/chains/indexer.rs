//! `bowline indexer`: the progress of the indexed chains.

use bowline_client::Call;
use bowline_indexer::responses::{ChainIndexingState, IndexedChain, IndexerStatusResponse};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{self, or_dash};
use clap::Subcommand;

/// The maximum number of characters of an error in the table.
const PROBLEM_CHARS_MAX: usize = 60;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Show every chain's progress, speed and problem; exit 1 if a chain is unreachable
    Status,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    let Command::Status = command;
    let Some(text) = context.call(&Call::get(&["api", "v1", "indexer", "status"])).await? else {
        return Ok(CommandExitCode::Done);
    };
    let IndexerStatusResponse { chains, .. } = response::data(&text)?;
    let is_unreachable = |chain: &IndexedChain| matches!(chain, IndexedChain::Here(chain) if chain.state == ChainIndexingState::Away);
    let exit = if chains.iter().any(is_unreachable) { CommandExitCode::No } else { CommandExitCode::Done };
    if context.is_json() {
        output::line(&text)?;
        return Ok(exit);
    }
    if chains.is_empty() {
        output::print_message(
            "no chain is indexed; set indexer.chains or a variable such as BASE_SEPOLIA_RPC_URL, and restart the node",
        );
        return Ok(exit);
    }
    let rows = chains.iter().map(|chain| match chain {
        IndexedChain::Here(chain) => [
            chain.name.clone(),
            or_dash(&chain.state),
            or_dash(&chain.block),
            or_dash(&chain.head),
            or_dash(&chain.lag_blocks),
            or_dash(&chain.percent.map(|percent| format!("{percent:.1} %"))),
            or_dash(&(chain.blocks_per_sec > 0.0).then(|| format!("{:.0}/s", chain.blocks_per_sec))),
            output::sanitize(chain.last_error.as_deref().unwrap_or_default(), PROBLEM_CHARS_MAX),
        ],
        IndexedChain::Elsewhere(chain) => {
            let id = chain.chain_id.to_string();
            let block = or_dash(&chain.block);
            [id.as_str(), chain.state.as_str(), block.as_str(), "-", "-", "-", "-", ""].map(str::to_owned)
        }
    });
    output::table(["chain", "state", "block", "head", "behind", "done", "blocks", "error"], rows)?;
    for chain in &chains {
        let IndexedChain::Here(chain) = chain else { continue };
        for problem in &chain.unserved {
            output::print_message(&format!("not indexed on chain {}: {problem}", chain.chain_id));
        }
    }
    Ok(exit)
}
