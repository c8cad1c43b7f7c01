//! `bowline accumulate-simulator`: an in-memory Accumulate network, for testing the bridge when the real
//! network is unreachable.
//!
//! It serves JSON-RPC v3 and applies the network's validation rules. All state is lost on exit. It listens
//! only on the loopback address unless `--listen` says otherwise.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use bowline_accumulate::simulator::{AccumulateSimulator, Options as Settings, SimulatedIdentity};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Args;
use serde_json::json;

use crate::operate::serve::stop_signal;

#[derive(Debug, Args)]
#[command(after_help = "\
The identities file is a list; each gets the key book `book` with the page `book/1`, and the token account `tokens`:
  [{\"url\":\"acc://accumen.acme\",\"public_key\":\"HEX\",\"acme\":1000,\"credits\":10000}]
Add more with POST /simulate/identity. POST /simulate/fault makes the next requests fail:
  {\"kind\":\"away\",\"count\":3,\"method\":\"submit\"}       away, slow, wrong, reject or lost")]
pub(crate) struct Options {
    /// The address to listen on
    #[arg(long, value_name = "ADDRESS", default_value_t = SocketAddr::from((Ipv4Addr::LOCALHOST, 26_660)))]
    listen: SocketAddr,
    /// Milliseconds between blocks; 0 produces a block immediately for each submission
    #[arg(long, value_name = "MS", default_value_t = 1_000)]
    block_ms: u64,
    /// The price of ACME, in units of 0.0001 US dollars
    #[arg(long, value_name = "PRICE", default_value_t = 5_000)]
    oracle: u64,
    /// The initial identities, as a JSON list
    #[arg(long, value_name = "FILE")]
    identities: Option<PathBuf>,
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let Options { listen, block_ms, oracle, identities } = options;
    let identities: Vec<SimulatedIdentity> = match identities {
        None => Vec::new(),
        Some(file) => bowline_files::StructuredDocument::read(&file)?.parse().map_err(|error| {
            CommandError::from(error).with_hint("`bowline help accumulate-simulator` has an example")
        })?,
    };
    // Install the signal handler before listening, so that no signal is lost.
    let stop = stop_signal()?;
    let settings = Settings { address: listen, block_ms, oracle, identities };
    let simulator = AccumulateSimulator::start(settings).await.map_err(|error| {
        CommandError::usage(format!("the simulator can't start on {listen}: {error}"))
            .with_hint("choose another address with --listen")
    })?;
    let endpoint = simulator.endpoint();
    match context.is_json() {
        true => output::line(&json!({ "endpoint": endpoint }).to_string())?,
        false => output::line(&format!("the simulator is listening on {endpoint}; press Ctrl-C to stop it"))?,
    }
    output::flush()?;
    stop.await;
    Ok(CommandExitCode::Done)
}
