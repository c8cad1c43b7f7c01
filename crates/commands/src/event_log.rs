//! The commands that work on the event log through the API: append, read, export, commit and explain events.

pub mod append;
mod audit;
mod commitments;
mod encryption;
mod erasure;
pub(crate) mod events;
pub(crate) mod explain;
mod export;
mod head;
mod holds;
pub(crate) mod product_import;
pub(crate) mod story;
pub(crate) mod tail;

use bowline_terminal::context::{CommandContext, block_on};
use bowline_terminal::exit::CommandResult;
use clap::Subcommand;

// Commands for the event log.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Sign events and append them to a stream
    Append(append::Options),
    /// Append an export's events to this server, or copy another product's data
    Import(append::import::Options),
    /// Show the end of a stream and follow it
    Tail(tail::Options),
    /// Show the heads of streams
    Head(head::Options),
    /// Read events, and erase their payloads
    #[command(subcommand)]
    Events(events::Command),
    /// Create keys for encrypted payloads, and decrypt files of events
    #[command(subcommand)]
    Encryption(encryption::Command),
    /// Write a range of a stream as a file that anyone can verify offline
    Export(export::Options),
    /// Commit events to Merkle roots, and prove that one is included
    #[command(subcommand)]
    Commitments(commitments::Command),
    /// Show the history, causes and effects of an event, delivery, approval, message or transaction
    Explain(explain::Options),
    /// Write one file that proves an event with its causes and effects
    Prove(story::ProveOptions),
    /// Write one file that proves every call of a period, with its rule and approvers
    Audit(audit::Options),
    /// Protect events from erasure with legal holds
    #[command(subcommand)]
    Holds(holds::Command),
    /// Rewrite the database without its deleted data; pauses writes, and on PostgreSQL reads
    Compact,
}

pub(crate) fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Append(options) => block_on(append::run(context, options)),
        Command::Import(options) => block_on(append::import::run(context, options)),
        Command::Tail(options) => block_on(tail::run(context, options)),
        Command::Head(options) => block_on(head::run(context, options)),
        Command::Events(what) => block_on(events::run(context, what)),
        Command::Encryption(what) => encryption::run(context, what),
        Command::Export(options) => block_on(export::run(context, options)),
        Command::Commitments(what) => block_on(commitments::run(context, what)),
        Command::Holds(what) => block_on(holds::run(context, what)),
        Command::Compact => block_on(erasure::compact(context)),
        Command::Prove(options) => block_on(story::prove(context, options)),
        Command::Audit(options) => block_on(audit::run(context, options)),
        Command::Explain(options) => block_on(explain::run(context, options)),
    }
}
