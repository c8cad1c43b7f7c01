//! `bowline backup`: creates, lists, verifies, restores and prunes backups of a store.
//!
//! It works directly on the store and on the backup folder or bucket, whether or not a node is running. The
//! backup format and its checks are in the node crate; this module has only the options and the output.

mod create;
mod keep;
mod restore;
mod verify;

use std::path::Path;
use std::time::{Duration, Instant};

use bowline_node::{
    BackupDestinationOptions, BackupError, BackupId, BackupManifest, BackupStorageLocation, Config,
};
use bowline_store::StoreError;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress};
use clap::{Args, Subcommand};
use indicatif::{DecimalBytes, ProgressBar};
use serde_json::{Value, json};

use crate::operate::serve::SettingsArgs;

const UPGRADE_HINT: &str = "upgrade bowline to the release that wrote the data, or to a later one";

/// Time between two progress lines when standard error is not a terminal.
const PROGRESS_PERIOD: Duration = Duration::from_secs(10);

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Back up the store while its nodes are running
    Create(create::Options),
    /// List the backups
    List(keep::ListOptions),
    /// Read an entire backup, open it and verify its store
    Verify(verify::Options),
    /// Restore the store from a backup
    Restore(restore::Options),
    /// Remove all but the newest backups of each installation
    Prune(keep::PruneOptions),
}

// The destination of backups.
#[derive(Debug, Args)]
pub(crate) struct DestinationArgs {
    /// A folder, or s3://BUCKET/PREFIX [default: the backup.destination setting]
    #[arg(long, value_name = "PLACE")]
    destination: Option<String>,
    /// The address of an S3-compatible server; credentials come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// The bucket's region
    #[arg(long, value_name = "REGION")]
    region: Option<String>,
    #[command(flatten)]
    settings: SettingsArgs,
}

impl DestinationArgs {
    /// Loads the settings, and opens the destination given by the flags or else by the settings.
    fn open(&self, context: &CommandContext) -> Result<(BackupStorageLocation, Config), CommandError> {
        let config = self.settings.load(context)?;
        let location = self.destination.clone().or_else(|| config.backup.destination.clone());
        let options = BackupDestinationOptions {
            location: location.ok_or_else(|| {
                CommandError::usage("no destination specified").with_hint(
                    "specify a folder or s3://BUCKET/PREFIX with --destination, or set backup.destination",
                )
            })?,
            endpoint: self.endpoint.clone().or_else(|| config.backup.endpoint.clone()),
            region: self.region.clone().or_else(|| config.backup.region.clone()),
            idle_timeout_secs: Some(config.backup.idle_timeout_secs),
        };
        Ok((open(&options)?, config))
    }
}

/// Opens a destination, with a TLS provider installed.
pub(crate) fn open(options: &BackupDestinationOptions) -> Result<BackupStorageLocation, CommandError> {
    if options.location.starts_with("s3://") {
        // The S3 client uses the process-wide crypto provider. Installing it a second time fails harmlessly.
        let _ = rustls::crypto::ring::default_provider().install_default();
        for remark in Config::environment_warnings().iter().filter(|remark| remark.starts_with("AWS_")) {
            bowline_terminal::output::print_message(&format!("warning: {remark}"));
        }
    }
    BackupStorageLocation::open(options).map_err(to_failure)
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    context.reject_curl()?;
    match command {
        Command::Create(options) => create::run(context, options).await,
        Command::List(options) => keep::list(context, options).await,
        Command::Verify(options) => verify::run(context, options).await,
        Command::Restore(options) => restore::run(context, options).await,
        Command::Prune(options) => keep::prune(context, options).await,
    }
}

/// Converts a backup error into a failure with an exit code and advice.
pub(crate) fn to_failure(error: BackupError) -> CommandError {
    let (exit, next) = match &error {
        BackupError::Destination { .. } => {
            (CommandExitCode::Usage, "specify a folder or s3://BUCKET/PREFIX with --destination")
        }
        BackupError::Bucket(_) => (
            CommandExitCode::Unreachable,
            "check --endpoint, --region, the bucket, and AWS_ACCESS_KEY_ID and its secret",
        ),
        BackupError::Io { .. } => {
            (CommandExitCode::Usage, "check the path, its owner, and the free disk space")
        }
        BackupError::Ambiguous { .. } => {
            (CommandExitCode::Usage, "specify the backup's ID; `bowline backup list` shows them")
        }
        BackupError::Missing(_) => (CommandExitCode::No, "list the backups with `bowline backup list`"),
        BackupError::Damaged { .. } | BackupError::Faulty(_) => (
            CommandExitCode::No,
            "use another backup (`bowline backup list`); if the database's files are intact, `restore --accept-findings` restores the rest",
        ),
        BackupError::Manifest { .. } => (
            CommandExitCode::No,
            "use another backup: `bowline backup list`, then `bowline backup verify ID`",
        ),
        BackupError::Findings(_) => (
            CommandExitCode::No,
            "use another backup (`bowline backup list`), or restore this one with --accept-findings",
        ),
        BackupError::Recipients(_) => (
            CommandExitCode::Usage,
            "check --recipient and backup.recipients; `age-keygen -y FILE` prints a public key",
        ),
        BackupError::Identity(_) => {
            (CommandExitCode::Usage, "pass the private key of one of its recipients with --identity FILE")
        }
        BackupError::RecoveryKey { .. } => (
            CommandExitCode::Usage,
            "pass your copy of the data folder's recovery.key with --identity FILE; if it is lost, see Total loss in \
             docs/operations/backups.md",
        ),
        BackupError::Newer(_) => (CommandExitCode::No, UPGRADE_HINT),
        BackupError::Store(StoreError::NewerSchema { .. }) => (CommandExitCode::Usage, UPGRADE_HINT),
        BackupError::DamagedStore(_) => (
            CommandExitCode::No,
            "stop the node, keep a copy of the file, and restore the newest backup: `bowline backup restore --replace`",
        ),
        BackupError::NotBuilt { .. } => {
            (CommandExitCode::Usage, "back it up with a bowline that was built with its default features")
        }
        BackupError::Part { .. } => {
            (CommandExitCode::Usage, "check that this user can read the data folder, and free up disk space")
        }
        BackupError::NotHandedOver { .. } => (
            CommandExitCode::Unreachable,
            "run as the node's user, and check its log; a cluster member needs a majority, and a node on an older \
             version needs a restart",
        ),
        BackupError::Engine { .. } => (
            CommandExitCode::Usage,
            "specify a PostgreSQL database with --database-url, or a data folder with --data",
        ),
        BackupError::Occupied(_) => {
            (CommandExitCode::Usage, "pass --replace to move the existing store aside")
        }
        BackupError::InUse(_) | BackupError::Data(_) => (CommandExitCode::Usage, "stop the nodes first"),
        BackupError::Store(error) if error.retryable() => {
            (CommandExitCode::Unreachable, "check the database and try again")
        }
        BackupError::Store(_) => (
            CommandExitCode::Usage,
            "check --data or --database-url; `bowline verify store` checks the store",
        ),
        BackupError::Ended(_) | BackupError::Interrupted => (CommandExitCode::Interrupted, "start it again"),
    };
    CommandError::new(exit, error.to_string()).with_hint(next)
}

/// A progress bar over bytes.
fn byte_progress_bar(context: &CommandContext, message: &'static str) -> ProgressBar {
    let bar = progress::bytes(context.quiet(), Some(0));
    bar.set_message(message);
    bar
}

/// Returns a callback that advances the bar. Without a terminal, it periodically prints a progress line
/// instead.
fn progress_reporter(
    context: &CommandContext,
    bar: &ProgressBar,
) -> impl FnMut(u64, Option<u64>) + Send + use<> {
    let bar = bar.clone();
    let prints_lines = bar.is_hidden() && !context.quiet();
    let mut printed = Instant::now();
    move |done, all| {
        bar.set_length(all.unwrap_or(done));
        bar.set_position(done);
        if prints_lines && printed.elapsed() >= PROGRESS_PERIOD {
            printed = Instant::now();
            let all = all.map(|all| format!(" of {}", DecimalBytes(all))).unwrap_or_default();
            output::print_message(&format!("{}{all} {}", DecimalBytes(done), bar.message()));
        }
    }
}

fn parse_id(text: &str) -> Result<BackupId, String> {
    text.parse()
}

fn manifest_json(manifest: &BackupManifest) -> Value {
    json!({
        "id": manifest.id, "created_at": manifest.created_at, "engine": manifest.engine,
        "schema_version": manifest.schema_version, "bowline_version": manifest.bowline_version,
        "streams": manifest.streams.len(), "events": manifest.event_count(), "size": manifest.size(),
        "files": manifest.files.len(), "has_keys": manifest.has_keys(), "parts": manifest.parts,
        "encrypted": manifest.is_encrypted(), "recovery_key": manifest.recovery_key, "scheduled": manifest.is_scheduled,
    })
}

fn display_path(path: &Path) -> String {
    path.display().to_string()
}
