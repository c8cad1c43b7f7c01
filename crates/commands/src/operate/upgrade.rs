//! `bowline upgrade`: shows the feature level, finalizes an upgrade, and prepares the data for an earlier release.
//!
//! None of these commands migrates the database or installs a binary.

use bowline_client::Call;
use bowline_gateway::responses::{UpgradeNode, UpgradeStatus};
use bowline_node::{Config, DataFolder, DataFolderError};
use bowline_store::StoreError;
use bowline_store::features::{self, Feature, Release, RollbackError};
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, response};
use clap::{Args, Subcommand};
use serde_json::json;

use super::direct::open_diagnostics;
use super::serve::SettingsArgs;
use super::startup_errors::data_folder_failure;

const SPECIFY_DATABASE_HINT: &str =
    "to open the database directly, pass the node's --config or --data, or set DATABASE_URL";
const UNRECORDED_NOTE: &str =
    "`unrecorded` means that version 0.3.0 has run on this data and may have used any of its features";

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Show the nodes, the feature level, and whether a rollback is still possible
    ///
    /// Asks the node at --url. With --config, or if that node is stopped or runs an earlier release, reads the database instead.
    Status(SettingsArgs),
    /// Prevent earlier releases from starting on this data; optional and permanent
    Finalize(YesArgs),
    /// Check that an earlier release reads all of the data, and return the schema to its version
    ///
    /// Stop the nodes of this release first. Afterwards, start the earlier binary.
    Rollback(RollbackOptions),
}

#[derive(Debug, Args)]
pub(crate) struct RollbackOptions {
    /// The version or commit of the earlier release, as listed by `bowline upgrade status`
    #[arg(long, value_name = "RELEASE", value_parser = parse_release)]
    to: Release,
    /// Run the checks and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    settings: SettingsArgs,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    let response = match command {
        Command::Status(settings) => status(context, &settings).await?,
        Command::Finalize(yes) => finalize(context, yes).await?,
        Command::Rollback(options) => return roll_back(context, options).await,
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
            Err(failure) if is_unknown_route(&failure) => Some(earlier_release_error(context)),
            response => {
                return response
                    .inspect(|_| output::print_message(&format!("status of {}", context.server())));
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
            return Err(failure
                .unwrap_or_else(|| no_database_error(&config))
                .with_hint(SPECIFY_DATABASE_HINT));
        }
    };
    let usage = features::usage(inspector.as_ref()).await.map_err(store_failure)?;
    let source = match config.store.url {
        Some(_) => "the PostgreSQL database".to_owned(),
        None => DataFolder::database_in(&config.data).display().to_string(),
    };
    output::print_message(&format!(
        "status read from {source}; only a running node of this release lists cluster members"
    ));
    Ok(Some(json!(UpgradeStatus::from(usage)).to_string()))
}

async fn finalize(context: &CommandContext, yes: YesArgs) -> Result<Option<String>, CommandError> {
    let question = format!("permanently prevent a rollback of the data of {}?", context.server());
    yes.confirm_action(context, &question, "nothing was changed").await?;
    let response = context.call(&Call::post(&["api", "v1", "upgrade", "finalize"], &json!({}))?).await;
    response
        .map_err(|failure| if is_unknown_route(&failure) { earlier_release_error(context) } else { failure })
}

fn is_unknown_route(failure: &CommandError) -> bool {
    failure.code.as_deref() == Some("RESOURCE_NOT_FOUND")
}

fn earlier_release_error(context: &CommandContext) -> CommandError {
    CommandError::negative_result(format!(
        "{} runs an earlier release, or lacks the gateway role",
        context.server()
    ))
    .with_hint("upgrade that node, or pass --url")
}

fn no_database_error(config: &Config) -> CommandError {
    CommandError::usage(format!("{} has no database", config.data.display())).with_hint(SPECIFY_DATABASE_HINT)
}

fn show(status: &UpgradeStatus) -> Result<(), CommandError> {
    let features = if status.features.is_empty() { "none".to_owned() } else { status.features.join(", ") };
    let mut fields = vec![
        ("feature level", format!("{} (this release supports {})", status.level, status.supported_level)),
        ("features used", features),
    ];
    fields.extend(status.nodes.iter().map(|node| ("node", describe(node))));
    fields.extend(status.members.iter().map(|member| ("cluster member", describe(member))));
    fields.extend(status.rollback.iter().map(|target| match target.possible {
        true => ("rollback", format!("to {}: possible", target.release)),
        false => (
            "rollback",
            format!("to {}: only from a backup, because of {}", target.release, target.blocked_by.join(", ")),
        ),
    }));
    output::fields(fields)?;
    if has_unrecorded_feature(&status.features) {
        output::print_message(UNRECORDED_NOTE);
    }
    Ok(())
}

fn describe(UpgradeNode { name, level }: &UpgradeNode) -> String {
    match level {
        Some(level) => format!("{name}: supports level {level}"),
        None => format!("{name}: reports no level, and counts as old"),
    }
}

async fn roll_back(
    context: &CommandContext,
    RollbackOptions { to, dry_run, settings }: RollbackOptions,
) -> CommandResult {
    context.reject_curl()?;
    let config = settings.load(context)?;
    let schema = bowline_node::schema();
    let file = DataFolder::database_in(&config.data);
    let result = match &config.store.url {
        Some(url) => features::roll_back_postgres(url.reveal(), &schema, to, dry_run).await,
        None if !file.is_file() => return Err(no_database_error(&config)),
        None => match DataFolder::open(&config.data) {
            Ok(_lock) => features::roll_back_sqlite(&file, &schema, to, dry_run).await,
            Err(DataFolderError::InUse(path)) => {
                let running = RollbackError::NodesConnected(vec![format!(
                    "the one with the data folder `{}`",
                    path.display()
                )]);
                features::roll_back_sqlite(&file, &schema, to, true).await.and(Err(running))
            }
            Err(error) => return Err(data_folder_failure(&error)),
        },
    };
    let removed = result.map_err(|error| rollback_failure(to, error))?;
    let name = to.name;
    output::line(&if context.is_json() {
        json!({ "release": name, "dry_run": dry_run, "removed_migrations": removed }).to_string()
    } else if removed.is_empty() {
        format!("the schema is not newer than that of {name}; nothing was changed")
    } else if dry_run {
        format!("a rollback to {name} is possible; nothing was changed")
    } else {
        format!(
            "rolled back to the schema of {name}; start that release now, because this one would upgrade it again"
        )
    })?;
    Ok(CommandExitCode::Done)
}

fn rollback_failure(to: Release, error: RollbackError) -> CommandError {
    let mut cause = format!("cannot roll back to {}: {error}", to.name);
    let (code, next) = match error {
        RollbackError::FeaturesUsed(features) => {
            if has_unrecorded_feature(&features) {
                cause = format!("{cause}; {UNRECORDED_NOTE}");
            }
            (
                "FEATURES_USED",
                "stay on this release, or restore a backup from before the upgrade, which loses all later writes; see docs/operations/upgrading.md",
            )
        }
        RollbackError::NodesConnected(_) => ("NODES_CONNECTED", "stop them, then repeat the command"),
        RollbackError::Unfinished { .. } => {
            ("WORK_UNFINISHED", "run this release until that work is done, then repeat the command")
        }
        RollbackError::Store(error) => return store_failure(error),
    };
    CommandError { code: Some(code.to_owned()), ..CommandError::negative_result(cause).with_hint(next) }
}

fn store_failure(error: StoreError) -> CommandError {
    CommandError::new(
        if error.retryable() { CommandExitCode::Unreachable } else { CommandExitCode::Usage },
        error.to_string(),
    )
}

fn has_unrecorded_feature(features: &[String]) -> bool {
    features.iter().any(|name| name == Feature::UNRECORDED.name)
}

fn parse_release(name: &str) -> Result<Release, String> {
    Release::find_earlier(name).ok_or_else(|| {
        format!(
            "expected {}; for an older release, restore a backup",
            Release::EARLIER.map(|release| release.name).join(" or ")
        )
    })
}
