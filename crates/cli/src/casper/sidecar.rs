//! The binary under the name `casper-sidecar`: the original sidecar's command line and settings file.
//!
//! It runs a node like `bowline serve`; only where the settings come from differs.

use std::path::PathBuf;

use bowline_node::Config;
use clap::Parser;

use crate::operate::refusals::start_failed;
use crate::operate::serve;
use crate::terminal::context::block_on;
use crate::terminal::exit::{EXIT_CODES_HELP, Exit, Failure, Outcome};

/// The program's name.
pub(crate) const NAME: &str = "casper-sidecar";

/// Serves a Casper network's events and state
#[derive(Debug, Parser)]
#[command(name = NAME, version = crate::VERSION, after_help = EXIT_CODES_HELP)]
pub(crate) struct Cli {
    /// The settings file, in the original sidecar's format
    #[arg(short, long, value_name = "FILE")]
    path_to_config: PathBuf,
}

/// Runs as the sidecar.
pub(crate) fn run() -> Outcome {
    let Cli { path_to_config } = Cli::parse();
    block_on(async {
        let (mut config, remarks) =
            Config::load_sidecar(&path_to_config).map_err(|error| Failure::usage(error.to_string()))?;
        serve::install_logs(&config)?;
        for remark in remarks {
            tracing::warn!(component = "casper", remark, "Setting has another effect here");
        }
        let stop = serve::stop_signal()?;
        tokio::select! {
            found = config.find_network() => found.map_err(|error| Failure::usage(error.to_string()))?,
            () = stop => return Ok(Exit::Done),
        }
        Box::pin(serve::start(config, start_failed)).await
    })
}
