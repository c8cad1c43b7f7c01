//! `bowline backup list` and `bowline backup prune`: list the backups, and remove all but the newest.
//!
//! Pruning always keeps at least one backup of each installation, and its newest one with key files.

use bowline_node::{BackupPruneScope, list_backups, prune_backups};
use bowline_runtime::{Clock as _, SystemClock};
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Args;
use serde_json::json;

use super::{DestinationArgs, manifest_json, to_failure};

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    #[command(flatten)]
    destination: DestinationArgs,
}

#[derive(Debug, Args)]
pub(crate) struct PruneOptions {
    /// Number of backups to keep of each installation; the newest one with key files is kept too
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: u32,
    #[command(flatten)]
    destination: DestinationArgs,
    #[command(flatten)]
    sure: YesArgs,
}

pub(super) async fn list(context: &CommandContext, options: ListOptions) -> CommandResult {
    let (destination, _) = options.destination.open(context)?;
    let manifests = list_backups(&destination).await.map_err(to_failure)?;
    if context.is_json() {
        let backups: Vec<_> = manifests.iter().map(manifest_json).collect();
        output::line(&json!({ "backups": backups }).to_string())?;
        return Ok(CommandExitCode::Done);
    }
    let rows = manifests.iter().map(|manifest| {
        [
            manifest.id.to_string(),
            manifest.created_at.to_string(),
            manifest.engine.clone(),
            manifest.streams.len().to_string(),
            manifest.event_count().to_string(),
            manifest.size().to_string(),
            match (manifest.is_encrypted(), manifest.has_keys()) {
                (true, true) => "encrypted, with keys",
                (true, false) => "encrypted",
                (false, true) if manifest.recovery_key.is_some() => "with keys, under the recovery key",
                (false, true) => "with keys",
                (false, false) => "",
            }
            .to_owned(),
        ]
    });
    output::table(["id", "when", "engine", "streams", "events", "bytes", ""], rows)?;
    Ok(CommandExitCode::Done)
}

pub(super) async fn prune(context: &CommandContext, options: PruneOptions) -> CommandResult {
    options
        .sure
        .confirm_on_terminal(context, &format!("all backups but the newest {}", options.keep))
        .await?;
    let (destination, _) = options.destination.open(context)?;
    let keep = usize::try_from(options.keep).unwrap_or(usize::MAX);
    let removed = prune_backups(&destination, keep, BackupPruneScope::All, SystemClock.now())
        .await
        .map_err(to_failure)?;
    if context.is_json() {
        output::line(&json!({ "removed": removed }).to_string())?;
        return Ok(CommandExitCode::Done);
    }
    for id in &removed {
        output::line(&format!("removed {id}"))?;
    }
    output::line(&format!("{} removed", output::pluralize(removed.len() as u64, "backup", "backups")))?;
    Ok(CommandExitCode::Done)
}
