//! Accumen's client command line, with additional commands, used when the binary is invoked as `accucli`.
//!
//! It calls the chain's own listener and prints JSON. A transaction is signed if a key is given. Otherwise it
//! is sent in Accumen's unsigned form, which only a development chain accepts. A command reports success only
//! once its transaction is in a block.

mod contracts;
mod keystore;
mod ledger;

use std::path::{Path, PathBuf};

use bowline_chain::responses::GetStatusResponse;
use bowline_chain::{Account, Address, Height, SnapshotManifest, TxId};
use bowline_commands::chain::rpc::ChainRpcClient;
use bowline_commands::chain::sending::poll_for_receipt;
use bowline_commands::chain::snapshots::{self, ExportOptions, ImportOptions};
use bowline_terminal::args::parse_url;
use bowline_terminal::context::{block_on, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult, EXIT_CODES_HELP};
use bowline_terminal::output;
use bowline_terminal::program::{self, ProgramOptionNames};
use bowline_types::Secret;
use clap::{Args, Parser, Subcommand};
use reqwest::Url;
use serde_json::{Value, json};

/// The program's name.
pub const PROGRAM_NAME: &str = "accucli";

/// The option names that error hints refer to.
const OPTION_NAMES: ProgramOptionNames = ProgramOptionNames {
    url: "--rpc or ACCUMEN_SEQUENCER_RPC",
    api_key: "--api-key or ACCUMEN_API_KEY",
    data: None,
    help: "accucli help COMMAND",
};

/// Calls and deploys contracts, and inspects a chain
#[derive(Debug, Parser)]
#[command(name = PROGRAM_NAME, version = bowline_terminal::program::version(), after_help = EXIT_CODES_HELP)]
pub struct Cli {
    /// The chain's JSON-RPC endpoint
    #[arg(
        long,
        global = true,
        env = "ACCUMEN_SEQUENCER_RPC",
        value_name = "URL",
        default_value = "http://127.0.0.1:8666"
    )]
    #[arg(value_parser = parse_url)]
    rpc: Url,
    /// The API key, if the endpoint requires one
    #[arg(long, global = true, env = "ACCUMEN_API_KEY", value_name = "KEY", hide_env_values = true)]
    api_key: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process parses one command line")]
enum Command {
    /// Show the chain's id, height and last anchor
    Status,
    /// Deploy a contract
    Deploy(contracts::DeployOptions),
    /// Add a version to a contract
    Upgrade(contracts::UpgradeOptions),
    /// Set a contract's active version
    Activate(contracts::ActivateOptions),
    /// Call a contract, and wait for the receipt
    Submit(contracts::SubmitOptions),
    /// Read a contract's storage key, or call a read-only function
    Query(contracts::QueryOptions),
    /// Simulate a call without changing the chain
    Simulate(contracts::CallOptions),
    /// Show an account
    Account {
        /// Its public key
        #[arg(value_name = "HEX")]
        account: Account,
    },
    /// Get fee tokens on a development chain
    Faucet {
        /// The receiving account
        #[arg(value_name = "HEX")]
        account: Account,
    },
    /// List contract events
    Events(EventsOptions),
    /// Get a state proof for `bowline verify state-proof`
    Proof {
        /// The contract
        #[arg(long, value_name = "ADDRESS")]
        contract: Address,
        /// A storage key [default: the contract's own record]
        #[arg(long)]
        key: Option<String>,
    },
    /// Show a transaction's receipt
    Receipt {
        /// Its hash
        hash: TxId,
    },
    /// Manage secret key files
    #[command(subcommand)]
    Keys(keystore::KeysCommand),
    /// Manage named secret keys in a keystore folder
    #[command(subcommand)]
    Keystore(keystore::Command),
    /// Sign and submit Accumulate transactions
    #[command(subcommand)]
    Tx(ledger::Command),
    /// Pause a contract, or show its permissions on Accumulate
    #[command(subcommand)]
    Scope(contracts::ScopeCommand),
    /// Check whether a module is a valid contract; exit 1 if not
    AuditWasm {
        /// The module
        #[arg(long, value_name = "FILE")]
        wasm: PathBuf,
        /// The version of the execution rules [default: the latest]
        #[arg(long, value_name = "VERSION")]
        rules: Option<u32>,
    },
    /// Manage snapshots of the chain's state
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
}

#[derive(Debug, Args)]
struct EventsOptions {
    /// Only events from this contract
    #[arg(long, value_name = "ADDRESS")]
    contract: Option<Address>,
    /// Only events of this type
    #[arg(long = "type", value_name = "TYPE")]
    event_type: Option<String>,
    /// The first block
    #[arg(long, value_name = "HEIGHT")]
    from: Option<Height>,
    /// The `next` value from the previous response
    #[arg(long, value_name = "PLACE")]
    after: Option<String>,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    /// Write the newest snapshot to a file
    Export {
        /// The file
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// The node's data folder
        #[arg(long, value_name = "DIR", default_value = "data")]
        data_dir: PathBuf,
    },
    /// Restore a stopped node's state from a file
    Import {
        /// The file
        #[arg(long = "in", value_name = "FILE")]
        file: PathBuf,
        /// The node's data folder
        #[arg(long, value_name = "DIR", default_value = "data")]
        data_dir: PathBuf,
        /// Replace the existing state
        #[arg(long)]
        force: bool,
    },
    /// List the snapshots
    List {
        /// The snapshot folder or the data folder
        #[arg(long, value_name = "DIR", default_value = "data")]
        snapshot_dir: PathBuf,
    },
}

/// The entry point of `accucli`.
pub fn run() -> CommandResult {
    let Cli { rpc, api_key, command } = Cli::parse();
    program::set_running(OPTION_NAMES);
    match command {
        Command::Keys(what) => keystore::run_keys(what),
        Command::Keystore(what) => keystore::run(what),
        Command::AuditWasm { wasm, rules } => contracts::audit(&wasm, rules),
        Command::Snapshot(what) => snapshot(what),
        Command::Tx(what) => block_on(ledger::run(what)),
        online => {
            let rpc = ChainRpcClient::for_listener(rpc, api_key.map(Secret::new))?;
            block_on(until_interrupted(Box::pin(run_rpc_command(rpc, online))))
        }
    }
}

async fn run_rpc_command(rpc: ChainRpcClient, command: Command) -> CommandResult {
    let answer: Value = match command {
        Command::Status => {
            let found: GetStatusResponse = rpc.call("status", json!({})).await?;
            json!({
                "chain_id": found.chain_id, "height": found.height, "running": found.running,
                "last_anchor": found.last_anchor_time, "mode": found.mode, "account": found.account,
            })
        }
        Command::Account { account } => rpc.call("getAccount", json!({ "account": account })).await?,
        Command::Faucet { account } => {
            let given: Value = rpc.call("faucet", json!({ "account": account })).await?;
            let hash: TxId = contracts::hash_of(&given)?;
            json!(poll_for_receipt(&rpc, hash).await?)
        }
        Command::Events(EventsOptions { contract, event_type, from, after }) => {
            let request =
                json!({ "contract": contract, "eventType": event_type, "fromHeight": from, "cursor": after });
            rpc.call("getLogs", request).await?
        }
        Command::Proof { contract, key } => {
            rpc.call("getProof", json!({ "contract": contract, "key": key })).await?
        }
        Command::Receipt { hash } => rpc.call("getTxReceipt", json!({ "hash": hash })).await?,
        Command::Deploy(options) => contracts::deploy(rpc, options).await?,
        Command::Upgrade(options) => contracts::upgrade(rpc, options).await?,
        Command::Activate(options) => contracts::activate(rpc, options).await?,
        Command::Submit(options) => contracts::submit(rpc, options).await?,
        Command::Query(options) => contracts::query(&rpc, options).await?,
        Command::Simulate(options) => contracts::simulate(&rpc, options).await?,
        Command::Scope(what) => contracts::scope(rpc, what).await?,
        // `run` handles these commands, which do not call the chain.
        Command::Keys(_)
        | Command::Keystore(_)
        | Command::Tx(_)
        | Command::AuditWasm { .. }
        | Command::Snapshot(_) => return Ok(CommandExitCode::Done),
    };
    print(&answer)?;
    // A failed transaction or simulation is printed in full, but still exits with `CommandExitCode::No`.
    Ok(if answer["success"] == false { CommandExitCode::No } else { CommandExitCode::Done })
}

fn snapshot(command: SnapshotCommand) -> CommandResult {
    let described = |manifest: &SnapshotManifest| snapshots::snapshot_json(manifest);
    let answer = match command {
        SnapshotCommand::Export { out, data_dir } => {
            let options = ExportOptions { file: out, height: None };
            described(&snapshots::export(&data_dir, &options, false)?)
        }
        SnapshotCommand::Import { file, data_dir, force } => {
            described(&snapshots::import(&data_dir, &ImportOptions { file, sequencer: None, force }, false)?)
        }
        SnapshotCommand::List { snapshot_dir } => {
            let chain = match snapshot_dir.file_name().is_some_and(|name| name == "snapshots") {
                true => snapshot_dir.parent().unwrap_or(Path::new(".")).to_owned(),
                false => snapshot_dir.join(snapshots::FOLDER),
            };
            json!({ "snapshots": snapshots::list(&chain)?.iter().map(described).collect::<Vec<_>>() })
        }
    };
    print(&answer)?;
    Ok(CommandExitCode::Done)
}

/// Prints indented JSON, as Accumen's `accucli` does.
fn print(answer: &Value) -> Result<(), CommandError> {
    output::line(&serde_json::to_string_pretty(answer).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn upstream_accucli_command_lines_parse() {
        Cli::command().debug_assert();
        assert!(OPTION_NAMES.missing_in(&Cli::command()).is_empty());
        let key = "ab".repeat(32);
        for line in [
            "accucli --rpc http://127.0.0.1:8666 status",
            "accucli deploy --addr acc://counter.acme --wasm counter.wasm",
            "accucli submit --contract acc://counter.acme --entry increment --arg amount:5 --arg note:a:b",
            "accucli query --contract acc://counter.acme --key count",
            "accucli simulate --contract acc://counter.acme --entry get",
            "accucli keys gen",
            "accucli keys show --file key",
            &format!("accucli keys save --file key --priv {key}"),
            "accucli keystore init --path keys",
            "accucli keystore gen --keystore keys --alias ann",
            &format!("accucli keystore import --keystore keys --alias ann --priv {key}"),
            "accucli keystore list --keystore keys",
            "accucli tx sign --envelope e30= --keystore keys --alias ann --alias bob --page acc://ann.acme/book/1",
            "accucli tx submit --envelope e30= --l0 http://127.0.0.1:26660/v3",
            "accucli scope pause --contract acc://counter.acme",
            "accucli scope unpause --contract acc://counter.acme",
            "accucli scope show --contract acc://counter.acme",
            "accucli audit-wasm --wasm counter.wasm",
            "accucli snapshot export --out state.snap --data-dir data",
            "accucli snapshot import --in state.snap --data-dir data --force",
            "accucli snapshot list --snapshot-dir data/snapshots",
            "accucli upgrade --addr acc://counter.acme --wasm counter.wasm --migrate-entry move",
            "accucli activate --addr acc://counter.acme --version 2",
        ] {
            let parsed = Cli::try_parse_from(line.split(' '));
            assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
        }
    }
}
