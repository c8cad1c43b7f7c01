//! `bowline demo`: demonstrates a part of the product on real input, in one command.
//!
//! Without a flag it shows the event log, and with `--witness` a witness that catches a rewritten history. Every build has
//! those two. The other demos need optional subsystems, and the feature `subsystems` of this crate.
//!
//! The demos write to the event log only through interfaces that any client can use.

mod event_log;
mod evidence;
mod feed;
mod own_node;
mod sources;
#[cfg(feature = "subsystems")]
mod subsystems;
mod witness;

use std::path::PathBuf;

use bowline_runtime::{Clock, SystemClock};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use clap::Args;

/// The port that `--serve` listens on if none is given.
const SERVE_PORT: u16 = 8080;

/// The note appended to a measured speed, which means little in an unoptimized build.
const BUILD_NOTE: &str =
    if cfg!(debug_assertions) { " (debug build; `cargo build --release` is much faster)" } else { "" };

// The demo's source of events.
#[derive(Debug, Args)]
#[allow(missing_docs, reason = "clap would turn a doc comment into help text")]
pub struct Options {
    /// Feed this file of JSON lines (`-` for standard input) instead of the recording and the commits
    #[arg(long, value_name = "FILE")]
    input: Option<PathBuf>,
    /// Feed the input this many times, each time with new event ids
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    repeat: u32,
    /// Leave the node running afterwards
    #[arg(long)]
    serve: bool,
    /// The port to listen on [default: any free port, or 8080 with --serve]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Anchor the commitments on an EVM development node, and verify the export against it
    #[arg(long)]
    anchor: bool,
    /// Watch an EVM development node instead, and deliver a signed webhook when a trigger matches
    #[arg(long, conflicts_with_all = ["anchor", "input", "repeat"])]
    triggers: bool,
    /// Follow a Casper node that plays a recording instead, and read its events back over REST, JSON-RPC and as a
    /// stream
    #[arg(long, conflicts_with_all = ["anchor", "triggers", "input", "repeat"])]
    casper: bool,
    /// Run a three-person purchase approval instead, with one absence and a missed deadline, and verify the proof offline
    #[arg(long, conflicts_with_all = ["anchor", "triggers", "casper", "input", "repeat"])]
    approvals: bool,
    /// Run a three-node contract chain instead: matching roots, a tampered follower that halts, and a proof verified offline. Uses
    /// free ports, so --port is not allowed
    #[arg(long, conflicts_with_all = ["anchor", "triggers", "casper", "approvals", "input", "repeat", "port"])]
    chain: bool,
    /// Host WASM agents instead: they bid for work, one crashes and is restarted, and their messages are verified
    /// offline
    #[arg(long, conflicts_with_all = ["anchor", "triggers", "casper", "approvals", "chain", "input", "repeat"])]
    agents: bool,
    /// Run a three-node cluster instead: kill one node, partition another, and check that no message is lost
    #[arg(long, conflicts_with_all = ["anchor", "triggers", "casper", "approvals", "chain", "agents", "input", "repeat", "port"])]
    cluster: bool,
    /// Follow an order through an approval, an agent, a contract call and a webhook instead, and verify one proof of it all offline
    #[arg(long, conflicts_with_all = ["anchor", "triggers", "casper", "approvals", "chain", "agents", "cluster", "input", "repeat"])]
    story: bool,
    /// Let an operator rewrite history instead, and see a witness catch it
    #[arg(long, conflicts_with_all = ["anchor", "triggers", "casper", "approvals", "chain", "agents", "cluster", "story", "input", "repeat", "serve"])]
    witness: bool,
    /// A local development node [default: start anvil from --anvil, BOWLINE_ANVIL or PATH]
    #[arg(long, value_name = "URL", conflicts_with = "anvil")]
    rpc_url: Option<String>,
    /// The development node executable to start
    #[arg(long, value_name = "FILE")]
    anvil: Option<PathBuf>,
}

/// A demo that needs optional subsystems.
#[derive(Debug, Clone, Copy)]
enum SubsystemDemo {
    Agents,
    Anchor,
    Approvals,
    Casper,
    Chain,
    Cluster,
    Story,
    Triggers,
}

impl Options {
    /// Rejects EVM options in a demo that uses no EVM chain.
    fn check(&self) -> Result<(), CommandError> {
        match (self.anchor || self.triggers, self.rpc_url.is_some() || self.anvil.is_some()) {
            (false, true) => Err(CommandError::usage("--rpc-url and --anvil require --anchor or --triggers")
                .with_hint(
                    "`bowline demo --triggers` watches a chain, `bowline demo --anchor` writes to one",
                )),
            _ => Ok(()),
        }
    }

    /// Returns the selected demo if it needs optional subsystems. The parser allows one flag at most.
    fn subsystem_demo(&self) -> Option<SubsystemDemo> {
        let flags = [
            (self.agents, SubsystemDemo::Agents),
            (self.anchor, SubsystemDemo::Anchor),
            (self.approvals, SubsystemDemo::Approvals),
            (self.casper, SubsystemDemo::Casper),
            (self.chain, SubsystemDemo::Chain),
            (self.cluster, SubsystemDemo::Cluster),
            (self.story, SubsystemDemo::Story),
            (self.triggers, SubsystemDemo::Triggers),
        ];
        flags.into_iter().find_map(|(is_selected, demo)| is_selected.then_some(demo))
    }
}

/// Runs the demo that the options select.
pub async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    options.check()?;
    match options.subsystem_demo() {
        #[cfg(feature = "subsystems")]
        Some(demo) => subsystems::run(context, &options, demo).await,
        #[cfg(not(feature = "subsystems"))]
        Some(demo) => Err(CommandError::omitted_feature(&format!("demo --{demo:?}").to_lowercase(), "demo")),
        None if options.witness => Box::pin(witness::run(context, &options)).await,
        None => Box::pin(event_log::run(context, &options)).await,
    }
}

/// Runs `work` until it is done or the demo is interrupted.
async fn run_unless_interrupted<T>(
    stop: &mut (impl Future<Output = ()> + Unpin),
    work: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    tokio::select! {
        result = work => result,
        () = stop => Err(CommandError::new(CommandExitCode::Interrupted, "interrupted")),
    }
}

/// Returns the demo's data folder. A chain started by the demo does not outlive it, so each run that uses one
/// gets a new folder.
fn data_folder(context: &CommandContext, with_chain: Option<&str>) -> PathBuf {
    match with_chain {
        Some(name) => context.data_folder().join(format!("{name}-{}", SystemClock.now().micros() / 1_000)),
        None => context.data_folder().join("demo"),
    }
}

/// Returns the command that invoked this binary, so that suggested commands work even if it is not on `PATH`.
fn invoked_command() -> String {
    std::env::args().next().unwrap_or_else(|| "bowline".to_owned())
}
