//! `bowline anchors`: manages the anchoring of commitments on a public chain.
//!
//! The node's anchoring process does the work. These commands show its state, send it requests, and unblock
//! streams that it has set aside. The result of `verify` relies on trusting the node; `bowline verify anchor`
//! checks the chain directly.

mod act;
mod amounts;
mod deploy;
mod list;
mod show;
mod status;

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::CommandResult;
use bowline_types::BatchId;
use clap::{Args, Subcommand};

const PATH: [&str; 3] = ["api", "v1", "anchors"];

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Show the anchoring status and the first problem; exit 1 if there is one
    Status,
    /// Show a stream's chain of commitments, each with its anchor
    List(list::Options),
    /// Show one commitment with every transaction that was sent for it
    Show(CommitmentArg),
    /// Anchor a commitment now, together with the pending ones before it
    Send(CommitmentArg),
    /// Retry streams that were set aside
    Retry(act::RetryOptions),
    /// Have the node compare a commitment with the chain; exit 1 if it is not on the chain
    #[command(name = "check")]
    Verify(CommitmentArg),
    /// Switch to the configured contract, and anchor everything there again
    Switch(act::SwitchOptions),
    /// Deploy a new anchor contract
    DeployContract(deploy::Options),
}

// One commitment.
#[derive(Debug, Args)]
pub(crate) struct CommitmentArg {
    /// The commitment's id
    batch_id: BatchId,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Status => status::run(context).await,
        Command::List(options) => list::run(context, options).await,
        Command::Show(one) => show::run(context, one).await,
        Command::Send(one) => act::send(context, one).await,
        Command::Retry(options) => act::retry(context, options).await,
        Command::Verify(one) => act::verify(context, one).await,
        Command::Switch(options) => act::switch(context, options).await,
        Command::DeployContract(options) => deploy::run(context, options).await,
    }
}
