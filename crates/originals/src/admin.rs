//! The commands of `stateset-sequencer-admin`, which work directly on the database. They are available as
//! `bowline admin …`, and when the binary is invoked under that tool's name.
//!
//! The options match that tool's. A command for a feature that Bowline lacks still examines the database and
//! reports what it found; it never claims work that it did not do.

mod audit;
#[cfg(feature = "anchor")]
mod commit;
mod export;
mod keys;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use bowline_commands::operate::direct::DirectlyOpenedStore;
use bowline_commands::operate::migrate;
use bowline_node::Config;
use bowline_terminal::context::{CommandContext, block_on};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult, EXIT_CODES_HELP};
use bowline_terminal::output;
use bowline_types::{Secret, StoreId, StreamId, TenantId};
use bowline_ves::{Hash, InclusionProof, ProofError};
use clap::{Args, Parser, Subcommand};
use serde_json::json;

/// The tool's name.
pub const TOOL_NAME: &str = "stateset-sequencer-admin";

// `bowline admin`: all remaining arguments are passed to the tool.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
#[allow(missing_docs, reason = "clap would turn a doc comment into help text")]
pub struct Options {
    /// A command of `stateset-sequencer-admin` with its options; `bowline admin help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "COMMAND")]
    arguments: Vec<OsString>,
}

/// Works directly on the sequencer's database.
#[derive(Debug, Parser)]
#[command(name = TOOL_NAME, version = bowline_terminal::program::version(), after_help = EXIT_CODES_HELP, propagate_version = true)]
pub struct Cli {
    #[command(flatten)]
    database: DatabaseArgs,
    #[command(subcommand)]
    command: Command,
}

/// The database, and the format of the output.
#[derive(Debug, Args)]
struct DatabaseArgs {
    /// The PostgreSQL database [default: the store in the data folder]
    #[arg(long, global = true, env = "DATABASE_URL", value_name = "URL", hide_env_values = true)]
    database_url: Option<String>,
    /// The data folder [default: data]
    #[arg(long, global = true, env = "BOWLINE_DATA", value_name = "DIR")]
    data: Option<PathBuf>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
}

/// Required options that select a stream.
#[derive(Debug, Clone, Copy, Args)]
struct StreamArgs {
    /// The stream's tenant
    #[arg(long, value_name = "UUID")]
    tenant_id: TenantId,
    /// The stream's store
    #[arg(long, value_name = "UUID")]
    store_id: StoreId,
}

impl StreamArgs {
    fn stream(self) -> StreamId {
        StreamId::new(self.tenant_id, self.store_id)
    }
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Migrate the database's schema to this binary's version
    Migrate,
    /// Check an inclusion proof from its hashes alone
    VerifyProof(ProofOptions),
    /// Write a stream's events with their signatures and receipts
    ExportEvents(export::Options),
    /// Register an agent's next signing key
    RotateKeys(keys::RotateOptions),
    /// Show agents' signing keys
    ListAgentKeys(keys::ListOptions),
    /// Check that no payload is encrypted at rest with a sequencer's key, so that none needs re-encryption
    ReencryptEvents(audit::EventsOptions),
    /// Check that the database has no validity proofs, which this sequencer does not keep
    ReencryptVesValidityProofs(audit::EventsOptions),
    /// Check that the database has no compliance proofs, which this sequencer does not keep
    ReencryptVesComplianceProofs(audit::EventsOptions),
    /// Recompute every commitment's root and state root, and report missing or wrong ones
    BackfillVesStateRoots(audit::RootsOptions),
    #[cfg(feature = "anchor")]
    /// Commit a range of a stream and anchor it on the configured chain
    VesCommitAndAnchor(commit::Options),
    /// List the commands
    Commands,
    /// Show the version
    Version,
}

/// `verify-proof`.
#[derive(Debug, Args)]
struct ProofOptions {
    /// The event's leaf
    #[arg(long, value_name = "HEX", value_parser = Hash::parse_hex)]
    leaf_hash: Hash,
    /// The expected root
    #[arg(long, value_name = "HEX", value_parser = Hash::parse_hex)]
    merkle_root: Hash,
    /// The siblings, bottom-up, separated by commas; none for a tree of one leaf
    #[arg(long, value_name = "HEX,HEX", value_delimiter = ',', value_parser = parse_sibling, default_value = "")]
    proof_path: Vec<Option<Hash>>,
    /// The leaf's index in the tree, from 0
    #[arg(long, value_name = "N")]
    leaf_index: u64,
}

/// Parses a sibling hash. An empty string yields `None`, so that an empty path can be given.
fn parse_sibling(text: &str) -> Result<Option<Hash>, String> {
    match text.trim() {
        "" => Ok(None),
        text => Hash::parse_hex(text).map(Some).map_err(|error| error.to_string()),
    }
}

/// The entry point of `stateset-sequencer-admin`.
pub fn run_as_tool() -> CommandResult {
    dispatch(parse(std::env::args_os().collect())?)
}

/// Runs `bowline admin`. The global options of `bowline` also apply.
pub fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let mut cli = parse(std::iter::once(OsString::from("bowline admin")).chain(options.arguments).collect())?;
    cli.database.json |= context.is_json();
    if cli.database.data.is_none() {
        cli.database.data = context.explicit_data_folder().map(Path::to_owned);
        cli.database.database_url =
            cli.database.database_url.or_else(|| Some(context.database_url()?.reveal().to_owned()));
    }
    dispatch(cli)
}

fn parse(words: Vec<OsString>) -> Result<Cli, CommandError> {
    const ANCHOR_COMMAND: &str = "ves-commit-and-anchor";
    if !cfg!(feature = "anchor") && words.iter().any(|word| word == ANCHOR_COMMAND) {
        return Err(CommandError::omitted_feature(ANCHOR_COMMAND, "anchor"));
    }
    Ok(Cli::parse_from(words))
}

impl DatabaseArgs {
    /// Loads the settings from the environment, overridden by the flags.
    fn config(&self) -> Result<Config, CommandError> {
        let mut config = Config::load(None).map_err(|error| CommandError::usage(error.to_string()))?;
        if let Some(url) = &self.database_url {
            config.store.url = Some(Secret::new(url.clone()));
        }
        if let Some(data) = &self.data {
            config.data = data.clone();
        }
        config.apply_original_variables();
        // This is an interactive command, so fail on the first error instead of retrying for half a minute.
        config.store.startup_tries_max = 1;
        Ok(config)
    }

    async fn open(&self) -> Result<DirectlyOpenedStore, CommandError> {
        Ok(DirectlyOpenedStore::open(&self.config()?, false).await?.0)
    }
}

fn dispatch(cli: Cli) -> CommandResult {
    let Cli { database, command } = cli;
    match command {
        Command::Migrate => block_on(async { migrate::apply(&database.config()?, database.json).await }),
        Command::VerifyProof(options) => verify_proof(&database, options),
        Command::ExportEvents(options) => {
            block_on(with_store(&database, async |store| export::run(&database, store, options).await))
        }
        Command::RotateKeys(options) => {
            block_on(with_store(&database, async |store| keys::rotate(&database, store, options).await))
        }
        Command::ListAgentKeys(options) => {
            block_on(with_store(&database, async |store| keys::list(&database, store, options).await))
        }
        Command::ReencryptEvents(options) => block_on(with_store(&database, async |store| {
            audit::audit_events(&database, store, options).await
        })),
        Command::ReencryptVesValidityProofs(_) => block_on(with_store(&database, async |store| {
            audit::check_proof_table_absent(&database, store, "ves_validity_proofs").await
        })),
        Command::ReencryptVesComplianceProofs(_) => block_on(with_store(&database, async |store| {
            audit::check_proof_table_absent(&database, store, "ves_compliance_proofs").await
        })),
        Command::BackfillVesStateRoots(options) => block_on(with_store(&database, async |store| {
            audit::audit_state_roots(&database, store, options).await
        })),
        #[cfg(feature = "anchor")]
        Command::VesCommitAndAnchor(options) => {
            block_on(with_store(&database, async |store| commit::run(&database, store, options).await))
        }
        Command::Commands => list_commands(&database),
        Command::Version => {
            output::line(&format!("{TOOL_NAME} {}", bowline_terminal::program::version()))?;
            Ok(CommandExitCode::Done)
        }
    }
}

/// Opens the store, runs the work, and closes the store whatever the result.
async fn with_store(
    database: &DatabaseArgs,
    work: impl AsyncFnOnce(&DirectlyOpenedStore) -> CommandResult,
) -> CommandResult {
    let direct = Box::pin(database.open()).await?;
    let outcome = work(&direct).await;
    direct.close().await;
    outcome
}

fn verify_proof(database: &DatabaseArgs, options: ProofOptions) -> CommandResult {
    let path = options.proof_path.into_iter().flatten().collect();
    let proof = InclusionProof { leaf_hash: options.leaf_hash, leaf_index: options.leaf_index, path };
    let valid = match proof.verify(&options.merkle_root) {
        Ok(()) => true,
        Err(ProofError::RootMismatch { .. }) => false,
        Err(error) => return Err(CommandError::usage(error.to_string())),
    };
    let leaf = options.leaf_hash.to_string();
    let root = options.merkle_root.to_string();
    match (database.json, valid) {
        (true, _) => {
            output::line(&json!({ "valid": valid, "leaf_hash": leaf, "merkle_root": root }).to_string())?
        }
        (false, true) => {
            output::line("the proof is valid for that leaf; the leaf was not checked against an event")?
        }
        (false, false) => output::line("the proof is not valid: it does not lead to that root")?,
    }
    Ok(if valid { CommandExitCode::Done } else { CommandExitCode::No })
}

fn list_commands(database: &DatabaseArgs) -> CommandResult {
    use clap::CommandFactory as _;
    let tree = Cli::command();
    let about = |command: &clap::Command| command.get_about().map(ToString::to_string).unwrap_or_default();
    let mut all: Vec<[String; 2]> =
        tree.get_subcommands().map(|command| [command.get_name().to_owned(), about(command)]).collect();
    // Clap adds its `help` subcommand only when it parses.
    if !all.iter().any(|[name, _]| name == "help") {
        all.push(["help".to_owned(), "Show a command's usage".to_owned()]);
    }
    match database.json {
        true => {
            let all = all.into_iter().map(|[name, about]| json!({ "command": name, "about": about }));
            output::line(&json!({ "commands": all.collect::<Vec<_>>() }).to_string())?;
        }
        false => output::table(["command", "purpose"], all)?,
    }
    Ok(CommandExitCode::Done)
}

/// Converts a store error into a failure with advice.
fn store_failure(error: bowline_store::StoreError) -> CommandError {
    let exit = if error.retryable() { CommandExitCode::Unreachable } else { CommandExitCode::Usage };
    CommandError::new(exit, error.to_string())
        .with_hint("check the database with `bowline doctor --database-url URL`")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn admin_tool_has_all_upstream_commands() {
        Cli::command().debug_assert();
        let mut tree = Cli::command();
        tree.build();
        let mut names: Vec<&str> = tree.get_subcommands().map(clap::Command::get_name).collect();
        names.sort_unstable();
        let expected = [
            "backfill-ves-state-roots",
            "commands",
            "export-events",
            "help",
            "list-agent-keys",
            "migrate",
            "reencrypt-events",
            "reencrypt-ves-compliance-proofs",
            "reencrypt-ves-validity-proofs",
            "rotate-keys",
            "verify-proof",
            "version",
            "ves-commit-and-anchor",
        ];
        assert_eq!(names, expected);
    }

    #[test]
    fn upstream_admin_command_lines_parse() {
        let tenant = "64527dd3-a654-4410-9327-e58a1492ce77";
        let key = bowline_ves::SecretKey::from_seed([1; 32]).public();
        for line in [
            format!(
                "x --database-url postgres://h/d export-events --tenant-id {tenant} --store-id {tenant} --format ndjson"
            ),
            format!(
                "x rotate-keys --tenant-id {tenant} --agent-id {tenant} --new-key-id 2 --public-key {key} --revoke-old"
            ),
            format!("x list-agent-keys --tenant-id {tenant} --database-url postgres://h/d"),
            format!(
                "x reencrypt-events --tenant-id {tenant} --store-id {tenant} --batch-size 500 --limit 9 --dry-run --force"
            ),
            "x reencrypt-ves-validity-proofs --batch-size 200 --dry-run".to_owned(),
            "x backfill-ves-state-roots --dry-run --force".to_owned(),
            format!(
                "x ves-commit-and-anchor --tenant-id {tenant} --store-id {tenant} --sequence-start 1 --sequence-end 9 --max-events 1024"
            ),
        ] {
            let parsed = Cli::try_parse_from(line.split(' '));
            assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
        }
    }
}
