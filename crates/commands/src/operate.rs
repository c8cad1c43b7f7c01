//! Operator commands that run, configure and maintain a node and its database. Only these commands open a
//! store.

pub(crate) mod backup;
mod config;
pub mod direct;
mod doctor;
#[cfg(feature = "agents")]
mod member;
pub mod migrate;
mod rewind;
pub mod serve;
pub mod startup_errors;
mod top;
mod upgrade;

use bowline_terminal::context::{CommandContext, block_on};
use bowline_terminal::exit::CommandResult;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
#[allow(
    private_interfaces,
    reason = "other crates parse and run these commands, but never name their options"
)]
pub enum Command {
    /// Run a node
    Serve(serve::Options),
    /// Check or show the settings that a node would run with
    #[command(subcommand)]
    Config(config::Command),
    /// Migrate the store's schema to this binary's version, or list the migrations
    Migrate(migrate::Options),
    /// Show the state of an upgrade, finalize it, or roll it back
    #[command(subcommand)]
    Upgrade(upgrade::Command),
    /// Create, verify and restore backups
    #[command(subcommand)]
    Backup(backup::Command),
    /// Show or accept a loss of data after a restore or failover
    #[command(subcommand)]
    Rewind(rewind::Command),
    /// Diagnose a node and its database, with evidence and a fix for each problem
    Doctor(doctor::Options),
    /// Show live node activity: rates, latencies, queues, streams, chains, breakers
    Top(top::Options),
}

pub(crate) fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Serve(options) => block_on(serve::run(context, options)),
        Command::Config(what) => config::run(context, what),
        Command::Migrate(options) => block_on(migrate::run(context, options)),
        Command::Upgrade(what) => block_on(upgrade::run(context, what)),
        Command::Backup(what) => block_on(backup::run(context, what)),
        Command::Rewind(what) => block_on(rewind::run(context, what)),
        Command::Doctor(options) => block_on(doctor::run(context, options)),
        Command::Top(options) => block_on(top::run(context, options)),
    }
}
