//! `bowline upgrade`: shows the storage levels of this binary, the data and the nodes.
//!
//! Neither command migrates the database or installs a binary.

use bowline_client::Call;
use bowline_gateway::responses::{UpgradeNode, UpgradeStatus};
use bowline_node::DataFolder;
use bowline_runtime::STORAGE_LEVEL;
use bowline_store::{StoreError, storage_level};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, response};
use clap::Subcommand;
use serde_json::json;

use super::direct::open_diagnostics;
use super::serve::SettingsArgs;

const SPECIFY_DATABASE_HINT: &str =
    "to open the database directly, pass the node's --config or --data, or set DATABASE_URL";

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Show the storage level of the data, and the nodes that use it
    ///
    /// Asks the node at --url. With --config, or if that node is stopped, reads the database instead.
    Status(SettingsArgs),
    /// Print the storage level of this binary; binaries of one level can replace each other on a running system
    Level,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    let response = match command {
        Command::Status(settings) => status(context, &settings).await?,
        Command::Level => {
            context.reject_curl()?;
            output::line(&STORAGE_LEVEL.to_string())?;
            None
        }
    };
    match response {
        Some(text) if context.is_json() => output::line(&text)?,
        Some(text) => show(&response::parse(&text)?)?,
        None => {}
    }
    Ok(CommandExitCode::Done)
}

async fn status(context: &CommandContext, settings: &SettingsArgs) -> Result<Option<String>, CommandError> {
    let failure = if settings.has_file() {
        context.reject_curl()?;
        None
    } else {
        match context.call(&Call::get(&["api", "v1", "upgrade"])).await {
            Err(failure) if failure.exit == CommandExitCode::Unreachable => Some(failure),
            response => {
                let Some(text) = response? else { return Ok(None) };
                require_same_level(&text)?;
                output::print_message(&format!("status of {}", context.server()));
                return Ok(Some(text));
            }
        }
    };
    let config = settings.load(context)?;
    // Inspect a local SQLite file only if it belongs to the selected node, because it says nothing about a
    // remote one.
    let is_meant = failure.is_none() || config.store.url.is_some() || context.is_local();
    let inspector = match open_diagnostics(&config).await? {
        Some(inspector) if is_meant => inspector,
        _ => {
            let absent = || CommandError::usage(format!("{} has no database", config.data.display()));
            return Err(failure.unwrap_or_else(absent).with_hint(SPECIFY_DATABASE_HINT));
        }
    };
    let schema = bowline_node::schema();
    let level = storage_level::of_database(inspector.as_ref(), &schema).await.map_err(store_failure)?;
    let nodes = storage_level::connected_nodes(inspector.as_ref()).await.map_err(store_failure)?;
    let source = match config.store.url {
        Some(_) => "the PostgreSQL database".to_owned(),
        None => DataFolder::database_in(&config.data).display().to_string(),
    };
    output::print_message(&format!("status read from {source}"));
    let nodes = nodes.into_iter().map(UpgradeNode::from).collect();
    Ok(Some(json!(UpgradeStatus { level, supported_level: STORAGE_LEVEL, nodes }).to_string()))
}

/// The status of a node of another level may have another meaning.
fn require_same_level(text: &str) -> Result<(), CommandError> {
    let UpgradeStatus { supported_level, .. } = response::parse(text)?;
    if supported_level == STORAGE_LEVEL {
        return Ok(());
    }
    let problem =
        format!("the node has storage level {supported_level}, and this binary has {STORAGE_LEVEL}");
    Err(CommandError::new(CommandExitCode::No, problem)
        .with_hint("stop all nodes before you replace their binary; see docs/operations/upgrading.md"))
}

fn show(status: &UpgradeStatus) -> Result<(), CommandError> {
    let mut fields = vec![("storage level", format!("{} (this binary has {STORAGE_LEVEL})", status.level))];
    fields.extend(status.nodes.iter().map(|UpgradeNode { name, level }| match level {
        Some(level) => ("node", format!("{name}: level {level}")),
        None => ("node", format!("{name}: below level 3")),
    }));
    output::fields(fields)?;
    if status.level < STORAGE_LEVEL {
        output::print_message(
            "stop all nodes before you start this binary on the data; see docs/operations/upgrading.md",
        );
    }
    Ok(())
}

fn store_failure(error: StoreError) -> CommandError {
    CommandError::new(
        if error.retryable() { CommandExitCode::Unreachable } else { CommandExitCode::Usage },
        error.to_string(),
    )
}
