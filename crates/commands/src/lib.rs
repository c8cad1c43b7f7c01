//! The commands of `bowline`. Each command group has its own module with one `run` function.
//!
//! This file only dispatches to them. Public items are those that the demos and the legacy-compatible
//! programs reuse.
//!
//! Commands are deferred, so a process builds only the options of the one that it runs. A deferred command would take its
//! description from the doc comment of its options' type, so those types have ordinary comments.

#![allow(missing_docs, reason = "clap would turn a doc comment on an option into help text")]

#[cfg(feature = "triggers")]
mod actions;
#[cfg(feature = "agents")]
pub mod agents;
pub mod allocator;
#[cfg(feature = "anchor")]
mod anchors;
mod apply;
#[cfg(feature = "approvals")]
mod approvals;
mod archive;
mod audit_log;
mod bench;
#[cfg(feature = "triggers")]
mod calls;
#[cfg(feature = "casper")]
mod casper;
mod census;
#[cfg(feature = "chain")]
pub mod chain;
#[cfg(feature = "evm")]
pub mod chains;
mod checkpoints;
#[cfg(feature = "consumers")]
mod consumers;
mod dead_letters;
pub mod event_log;
#[cfg(feature = "triggers")]
mod inbound;
#[cfg(feature = "triggers")]
mod init;
mod keys;
pub mod operate;
mod scheduler;
mod schemas;
mod step_ids;
mod stories;
#[cfg(feature = "triggers")]
mod triggers;
pub mod verify;
pub mod witness;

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
    #[command(flatten)]
    Operate(operate::Command),
    #[command(flatten)]
    EventLog(event_log::Command),
    /// Create or update actions, MCP servers, triggers, workflows, agents and other resources from one file.
    Apply(apply::Options),
    /// Write a working project with an approved refund
    #[cfg(feature = "triggers")]
    Init(init::Options),
    /// Call and inspect named actions
    #[cfg(feature = "triggers")]
    Actions(actions::Options),
    /// Await, cancel, retry and resolve calls of named actions
    #[cfg(feature = "triggers")]
    Calls(calls::Options),
    /// Find, await, cancel and retry stories
    Stories(stories::Options),
    /// Manage sources of CloudEvents and signed webhooks.
    #[cfg(feature = "triggers")]
    Inbound(inbound::Options),
    #[cfg(feature = "consumers")]
    /// Read a stream through a named server-side cursor
    #[command(subcommand)]
    Consumers(consumers::Command),
    /// Verify exports, proofs and receipts without contacting the server
    #[command(subcommand)]
    Verify(verify::Command),
    /// Operate the log of commitments that witnesses cosign
    #[command(subcommand)]
    Checkpoints(checkpoints::Command),
    /// Cosign another party's checkpoints, and monitor your streams in its log
    Witness(witness::Options),
    #[cfg(feature = "anchor")]
    /// Anchor commitments on a public chain, and check that they stay there
    #[command(subcommand)]
    Anchors(anchors::Command),
    /// List dead letters of any kind; inspect, retry and delete rejected events
    #[command(subcommand)]
    DeadLetters(dead_letters::Command),
    #[cfg(feature = "triggers")]
    #[command(flatten)]
    Triggers(triggers::Command),
    #[cfg(feature = "triggers")]
    #[command(flatten)]
    Chains(chains::Command),
    #[command(flatten)]
    Keys(keys::Command),
    /// Show who created, changed, tested, reset or deleted what
    AuditLog(audit_log::Options),
    #[cfg(feature = "approvals")]
    /// Submit, decide and audit approval requests
    Approvals(approvals::Options),
    #[cfg(feature = "approvals")]
    /// Manage the people who request and approve
    People(approvals::PeopleOptions),
    #[cfg(feature = "approvals")]
    /// List, validate and publish approval workflows
    Workflows(approvals::WorkflowOptions),
    #[cfg(feature = "casper")]
    /// Inspect the Casper network that the node follows
    #[command(subcommand)]
    Casper(casper::Command),
    #[cfg(feature = "chain")]
    /// Use and operate the node's contract chain
    #[command(subcommand)]
    Chain(chain::Command),
    #[cfg(feature = "chain")]
    /// Run an Accumulate network in memory, to try out a chain's bridge
    AccumulateSimulator(chain::simulator::Options),
    #[cfg(feature = "agents")]
    /// Deploy WASM agents, send them requests, and operate them
    Agent(agents::Options),
    #[cfg(feature = "agents")]
    /// Send messages to agents, and trace them
    Message(agents::messages::Options),
    #[cfg(feature = "agents")]
    /// Operate a cluster of nodes that host agents
    Cluster(agents::cluster::Options),
    /// Count the events of each type
    #[command(subcommand)]
    Census(census::Command),
    /// Move old events to a folder or an S3 bucket
    #[command(subcommand)]
    Archive(archive::Command),
    /// Register payload schemas and validate payloads
    #[command(subcommand)]
    Schemas(schemas::Command),
    /// Measure performance with the separate bowline-bench program
    Bench(bench::Options),
}

/// Runs a command.
pub fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Operate(command) => operate::run(context, command),
        Command::EventLog(command) => event_log::run(context, command),
        #[cfg(feature = "triggers")]
        Command::Init(options) => block_on(init::run(context, options)),
        #[cfg(feature = "triggers")]
        Command::Actions(options) => block_on(actions::run(context, options)),
        #[cfg(feature = "triggers")]
        Command::Calls(options) => block_on(calls::run(context, options)),
        Command::Stories(options) => block_on(stories::run(context, options)),
        Command::Apply(options) => block_on(apply::run(context, options)),
        #[cfg(feature = "triggers")]
        Command::Inbound(options) => block_on(inbound::run(context, options)),
        #[cfg(feature = "consumers")]
        Command::Consumers(what) => block_on(consumers::run(context, what)),
        Command::Verify(what) => verify::run(context, what),
        Command::Checkpoints(what) => block_on(checkpoints::run(context, what)),
        Command::Witness(options) => block_on(witness::run(context, options)),
        #[cfg(feature = "anchor")]
        Command::Anchors(what) => block_on(anchors::run(context, what)),
        Command::DeadLetters(what) => block_on(dead_letters::run(context, what)),
        #[cfg(feature = "triggers")]
        Command::Triggers(command) => triggers::run(context, command),
        #[cfg(feature = "triggers")]
        Command::Chains(command) => chains::run(context, command),
        Command::Keys(command) => keys::run(context, command),
        Command::AuditLog(options) => block_on(audit_log::run(context, options)),
        #[cfg(feature = "approvals")]
        Command::Approvals(options) => block_on(approvals::run(context, options)),
        #[cfg(feature = "approvals")]
        Command::People(options) => block_on(approvals::run(context, options.into())),
        #[cfg(feature = "approvals")]
        Command::Workflows(options) => block_on(approvals::run(context, options.into())),
        #[cfg(feature = "casper")]
        Command::Casper(what) => block_on(casper::run(context, what)),
        #[cfg(feature = "chain")]
        Command::Chain(what) => block_on(chain::run(context, what)),
        #[cfg(feature = "chain")]
        Command::AccumulateSimulator(options) => block_on(chain::simulator::run(context, options)),
        #[cfg(feature = "agents")]
        Command::Agent(options) => block_on(agents::run(context, options)),
        #[cfg(feature = "agents")]
        Command::Message(options) => block_on(agents::messages::run(context, options)),
        #[cfg(feature = "agents")]
        Command::Cluster(options) => block_on(agents::cluster::run(context, options)),
        Command::Census(what) => block_on(census::run(context, what)),
        Command::Archive(what) => block_on(archive::run(context, what)),
        Command::Schemas(what) => block_on(schemas::run(context, what)),
        Command::Bench(options) => bench::run(options),
    }
}
