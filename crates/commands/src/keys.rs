//! Keys: the agents' and the sequencer's signing keys, and API keys.

mod agent_keys;
mod api_keys;
mod node_keys;

use bowline_terminal::context::{CommandContext, block_on};
use bowline_terminal::exit::CommandResult;
use clap::Subcommand;

// Key management commands.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
#[allow(clippy::large_enum_variant, reason = "a process parses one command line")]
pub(crate) enum Command {
    /// Manage agent keys and the node's own keys
    #[command(subcommand)]
    Keys(agent_keys::Command),
    /// Manage API keys
    #[command(subcommand)]
    ApiKeys(api_keys::Command),
}

pub(crate) fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Keys(what) => block_on(agent_keys::run(context, what)),
        Command::ApiKeys(what) => block_on(api_keys::run(context, what)),
    }
}
