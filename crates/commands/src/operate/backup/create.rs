//! `bowline backup create`: backs up a store and its keys to a destination.
//!
//! The output says what else a recovery needs. Subsystem files, such as the agent store, are always included, or
//! the output says why not.

use std::path::PathBuf;

use bowline_node::{
    BackupSource, Config, CreateBackupOptions, DataFolder, SubsystemFileSource, create_backup_until,
};
use bowline_runtime::{Clock as _, SystemClock};
use bowline_terminal::context::{CommandContext, interrupt};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Args;
use tokio::signal::unix::{SignalKind, signal};

use super::{DestinationArgs, byte_progress_bar, display_path, manifest_json, progress_reporter, to_failure};
use crate::verify::store::StoreLocation;

#[derive(Debug, Args)]
#[command(after_help = "\
Backs up the configured store (--config, DATABASE_URL, --data) unless --database-url specifies another. Nodes can
keep writing: the backup is a point-in-time snapshot. Agent and chain files come from the data folder, through the
node that uses it. The store is never migrated. Without a recipient, the key files are encrypted to recovery.key in
the data folder: copy that file to another machine.")]
pub(crate) struct Options {
    #[command(flatten)]
    destination: DestinationArgs,
    /// A PostgreSQL database to use instead of the configured store
    #[arg(long, value_name = "URL")]
    database_url: Option<String>,
    /// Without a recipient, store the key files in clear, so that a restore needs no recovery.key
    #[arg(long)]
    include_keys: bool,
    /// Encrypt to this age public key, in addition to backup.recipients; repeatable
    #[arg(long = "recipient", value_name = "KEY")]
    recipients: Vec<String>,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let (destination, config) = options.destination.open(context)?;
    let place =
        StoreLocation::find(context, &options.destination.settings, None::<PathBuf>, options.database_url)?;
    let source = match place {
        StoreLocation::File(path) if !path.is_file() => {
            return Err(CommandError::usage(format!(
                "there is no store: {} is not a file",
                display_path(&path)
            ))
            .with_hint("specify the data folder with --data, or a database with --database-url"));
        }
        StoreLocation::File(path) => BackupSource::Sqlite(path),
        StoreLocation::Database(url) => BackupSource::Postgres(url),
    };
    let data = config.data.clone();
    let stored_elsewhere = files_stored_elsewhere(&config);
    let mut recipients = [options.recipients, config.backup.recipients.clone()].concat();
    recipients.sort_unstable();
    recipients.dedup();
    let files = Some(SubsystemFileSource::Folder(Box::new(config)));
    let create = CreateBackupOptions {
        source,
        data,
        has_clear_keys: options.include_keys,
        is_scheduled: false,
        files,
        recipients,
        now: SystemClock.now(),
    };
    let bar = byte_progress_bar(context, "backed up");
    let created =
        create_backup_until(&destination, &create, &mut progress_reporter(context, &bar), stop_signal())
            .await;
    bar.finish_and_clear();
    let manifest = created.map_err(to_failure)?;
    #[cfg(feature = "agents")]
    warn_about_missing_event_logs(&manifest);
    let keys: Vec<_> =
        DataFolder::key_files().filter(|key| manifest.files.iter().any(|file| file.is_key(key))).collect();
    let keep = [vec![manifest.prerequisites(&create.data)], stored_elsewhere].concat();
    if context.is_json() {
        let mut json = manifest_json(&manifest);
        json["keep"] = keep.into();
        output::line(&json.to_string())?;
        return Ok(CommandExitCode::Done);
    }
    let parts = manifest.parts.iter().map(|mark| (mark.part.as_str(), mark.description()));
    let fields = [
        ("backup", manifest.id.to_string()),
        ("store", format!("{}, schema version {}", manifest.engine, manifest.schema_version)),
        ("streams", manifest.streams.len().to_string()),
        ("events", manifest.event_count().to_string()),
        ("bytes", manifest.size().to_string()),
        ("encrypted", if manifest.is_encrypted() { "yes" } else { "no" }.to_owned()),
        (
            "keys",
            match keys.as_slice() {
                [] => "none found".to_owned(),
                keys if manifest.recovery_key.is_some() => {
                    format!("{}; encrypted to the recovery key", keys.join(", "))
                }
                keys => keys.join(", "),
            },
        ),
    ];
    let pauses = manifest
        .parts
        .iter()
        .filter_map(|mark| Some(("paused", format!("{} for {} ms", mark.part, mark.paused_ms?))));
    let keep = keep.into_iter().map(|item| ("keep", item));
    output::fields(fields.into_iter().chain(parts).chain(pauses).chain(keep))?;
    Ok(CommandExitCode::Done)
}

/// Describes the files that a recovery needs and a backup omits.
fn files_stored_elsewhere(config: &Config) -> Vec<String> {
    let places = [
        ("archived events", &config.archive.destination),
        #[cfg(feature = "approvals")]
        ("documents of approvals", &config.approvals.documents.location),
    ];
    let describe =
        |(what, place): (&str, &Option<String>)| Some(format!("the {what} in {}", place.as_ref()?));
    let client_keys = config.data.join("agents");
    let has_client_keys = std::fs::read_dir(&client_keys).is_ok_and(|entries| {
        entries.flatten().any(|entry| entry.path().extension().is_some_and(|ending| ending == "json"))
    });
    let client_keys =
        has_client_keys.then(|| format!("the clients' signing keys {}/*.json", client_keys.display()));
    places.into_iter().filter_map(describe).chain(client_keys).collect()
}

/// Resolves on SIGINT or SIGTERM, so that an unfinished upload is aborted before the process exits.
async fn stop_signal() {
    let Ok(mut terminate) = signal(SignalKind::terminate()) else { return interrupt().await };
    tokio::select! {
        () = interrupt() => {}
        _ = terminate.recv() => {}
    }
}

#[cfg(feature = "agents")]
fn warn_about_missing_event_logs(manifest: &bowline_node::BackupManifest) {
    for file in &manifest.files {
        if let bowline_node::BackupFileRole::Part { path, .. } = &file.role
            && let Some((node, false)) = bowline_coordinator::backup::parse_database_path(path)
        {
            output::print_message(&format!(
                "warning: {node} did not provide its event line, so the backup lacks it"
            ));
        }
    }
}
