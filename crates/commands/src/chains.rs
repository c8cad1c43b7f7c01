//! EVM chains: the indexer's progress, rescans, and the endpoints that other commands use directly.

#[cfg(feature = "anchor")]
pub mod endpoint;
#[cfg(feature = "triggers")]
mod indexer;
#[cfg(feature = "triggers")]
mod rescan;

#[cfg(feature = "triggers")]
use bowline_terminal::context::{CommandContext, block_on};
#[cfg(feature = "triggers")]
use bowline_terminal::exit::CommandResult;
#[cfg(feature = "triggers")]
use clap::Subcommand;

/// The commands for EVM chains.
#[cfg(feature = "triggers")]
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Show the progress of the indexed chains
    #[command(subcommand)]
    Indexer(indexer::Command),
    /// Compare the event log with the chains again
    #[command(subcommand)]
    Chains(rescan::Command),
}

#[cfg(feature = "triggers")]
pub(crate) fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Indexer(what) => block_on(indexer::run(context, what)),
        Command::Chains(what) => block_on(rescan::run(context, what)),
    }
}
