//! `bowline upgrade`: shows the feature level, finalizes an upgrade, and prepares the data for an earlier release.
//!
//! None of these commands migrates the database or installs a binary.

use bowline_client::Call;
use bowline_gateway::responses::{UpgradeNode, UpgradeStatus};
use bowline_node::{Config, DataError, DataFolder};
use bowline_store::StoreError;
use bowline_store::features::{self, Feature, Release, RollbackError};
use clap::{Args, Subcommand};
use serde_json::json;

use super::direct::inspector;
use super::refusals::data_refused;
use super::serve::SettingsArgs;
use crate::terminal::confirm::YesArgs;
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::{output, response};

const UNRECORDED_NOTE: &str =
    "`unrecorded` means that version 0.3.0 has run on this data and may have used any of its features";

/// `bowline upgrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show the nodes, the feature level, and whether a rollback is still possible
    ///
    /// Asks the node. If that is stopped or runs an earlier release, reads the database instead.
    Status(SettingsArgs),
    /// Prevent earlier releases from starting on this data; optional and permanent
    Finalize(YesArgs),
    /// Check that an earlier release reads all of the data, and return the schema to its version
    ///
    /// Stop the nodes of this release first. Afterwards, start the earlier binary.
    Rollback(RollbackOptions),
}

/// `bowline upgrade rollback`.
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

pub(crate) async fn run(context: &Context, command: Command) -> Outcome {
    let response = match command {
        Command::Status(settings) => status(context, &settings).await?,
        Command::Finalize(yes) => {
            yes.ask(context, "permanently prevent a rollback to earlier releases?", "nothing was changed")
                .await?;
            context.call(&Call::post(&["api", "v1", "upgrade", "finalize"], &json!({}))?).await?
        }
        Command::Rollback(options) => return roll_back(context, options).await,
    };
    match response {
        Some(text) if context.is_json() => output::line(&text)?,
        Some(text) => show(&response::parse(&text)?)?,
        None => {}
    }
    Ok(Exit::Done)
}

async fn status(context: &Context, settings: &SettingsArgs) -> Result<Option<String>, Failure> {
    let failure = match context.call(&Call::get(&["api", "v1", "upgrade"])).await {
        Err(failure)
            if failure.exit == Exit::Unreachable || failure.code.as_deref() == Some("RESOURCE_NOT_FOUND") =>
        {
            failure
        }
        response => return response,
    };
    let config = settings.load(context)?;
    // A local SQLite file says nothing about a remote node.
    let inspector = inspector(&config).await?.filter(|_| config.store.url.is_some() || context.is_local());
    let usage = features::usage(inspector.ok_or(failure)?.as_ref()).await.map_err(store_failure)?;
    output::talk(&format!(
        "{} did not report a status, so this is read from the database and omits cluster members",
        context.server()
    ));
    Ok(Some(json!(UpgradeStatus::from(usage)).to_string()))
}

fn show(status: &UpgradeStatus) -> Result<(), Failure> {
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
    if has_unrecorded(&status.features) {
        output::talk(UNRECORDED_NOTE);
    }
    Ok(())
}

fn describe(UpgradeNode { name, level }: &UpgradeNode) -> String {
    match level {
        Some(level) => format!("{name}: supports level {level}"),
        None => format!("{name}: reports no level, and counts as old"),
    }
}

async fn roll_back(context: &Context, RollbackOptions { to, dry_run, settings }: RollbackOptions) -> Outcome {
    context.refuse_curl()?;
    let (config, schema) = (settings.load(context)?, bowline_node::schema());
    let result = match &config.store.url {
        Some(url) => features::roll_back_postgres(url.reveal(), &schema, to, dry_run).await,
        None => {
            let folder = lock_folder(&config, to)?;
            features::roll_back_sqlite(&folder.database(), &schema, to, dry_run).await
        }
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
    Ok(Exit::Done)
}

fn lock_folder(config: &Config, to: Release) -> Result<DataFolder, Failure> {
    if !DataFolder::database_in(&config.data).is_file() {
        let cause = format!("{} has no database", config.data.display());
        return Err(Failure::usage(cause).next("pass the node's --data or --config, or set DATABASE_URL"));
    }
    DataFolder::open(&config.data).map_err(|error| match error {
        DataError::InUse(path) => rollback_failure(
            to,
            RollbackError::NodesConnected(vec![format!("the node that uses {}", path.display())]),
        ),
        error => data_refused(&error),
    })
}

fn rollback_failure(to: Release, error: RollbackError) -> Failure {
    let mut cause = format!("cannot roll back to {}: {error}", to.name);
    let (code, next) = match error {
        RollbackError::FeaturesUsed(features) => {
            if has_unrecorded(&features) {
                cause = format!("{cause}; {UNRECORDED_NOTE}");
            }
            (
                "FEATURES_USED",
                "restore a backup from before the upgrade with `bowline backup restore --replace --no-migrate`",
            )
        }
        RollbackError::NodesConnected(_) => ("NODES_CONNECTED", "stop them, then repeat the command"),
        RollbackError::Unfinished { .. } => {
            ("WORK_UNFINISHED", "run this release until that work is done, then repeat the command")
        }
        RollbackError::Store(error) => return store_failure(error),
    };
    Failure { code: Some(code.to_owned()), ..Failure::no(cause).next(next) }
}

fn store_failure(error: StoreError) -> Failure {
    Failure::new(if error.retryable() { Exit::Unreachable } else { Exit::Usage }, error.to_string())
}

fn has_unrecorded(features: &[String]) -> bool {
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
