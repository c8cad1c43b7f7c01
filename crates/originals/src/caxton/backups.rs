//! `caxton backup`: wraps `bowline backup` with Caxton's options and backup IDs.
//!
//! An ID is enough to locate a backup, because previous destinations are recorded in the data folder. A
//! backup contains the event log and the agent store: modules, keys, timers and queued messages.

use std::path::{Path, PathBuf};

use bowline_client::Call;
use bowline_commands::agents::local_settings::{recipients, settings_file, settings_with};
use bowline_commands::agents::node::confirm_if_terminal;
use bowline_commands::agents::process::has_run_in;
use bowline_node::{
    BackupDestinationOptions, BackupManifest, BackupStorageLocation, CaxtonOverrides, Config, list_backups,
};
use bowline_terminal::context::block_on;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};

use super::CaxtonGlobalArgs;

/// The file in the data folder that lists backup destinations, one per line, most recent last.
const DESTINATIONS_FILE: &str = "caxton-backups";

/// `caxton backup`.
#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Back up the node while it runs
    Create(CreateOptions),
    /// List the backups
    List(BackupDestination),
    /// Read an entire backup and verify its store and agents
    Verify(BackupSelectionArgs),
    /// Restore a stopped node's store and agents from a backup; the previous files are kept
    Restore(RestoreOptions),
}

/// A backup destination.
#[derive(Debug, Clone, PartialEq, Eq, Args, Serialize, Deserialize)]
pub(super) struct BackupDestination {
    /// A folder, or s3://BUCKET/PREFIX [default: the last one used]
    #[arg(long, value_name = "PLACE", env = "BOWLINE_BACKUP_DESTINATION")]
    destination: Option<String>,
    /// The address of an S3-compatible server; credentials come from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
    #[arg(long, value_name = "URL", requires = "destination")]
    endpoint: Option<String>,
    /// The bucket's region
    #[arg(long, value_name = "REGION", requires = "destination")]
    region: Option<String>,
}

/// `caxton backup create`.
#[derive(Debug, Args)]
pub(super) struct CreateOptions {
    #[command(flatten)]
    place: BackupDestination,
    /// The backup type; backups are always full
    #[arg(long = "type", value_name = "WORD", value_parser = ["full"])]
    _kind: Option<String>,
    /// Backups are always compressed
    #[arg(long = "compress")]
    _compress: bool,
    /// Without a recipient, store the key files in clear, so that a restore needs no recovery.key
    #[arg(long)]
    include_keys: bool,
    /// Encrypt to this age public key, in addition to backup.recipients; repeatable
    #[arg(long = "recipient", value_name = "KEY")]
    recipients: Vec<String>,
}

/// One backup.
#[derive(Debug, Args)]
pub(super) struct BackupSelectionArgs {
    /// The backup, such as backup-20240115-0200
    #[arg(long, value_name = "ID")]
    id: String,
    /// A copy of recovery.key, or the age identity file of an encrypted backup [default: the backup.identity_file setting]
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    #[command(flatten)]
    place: BackupDestination,
}

/// `caxton backup restore`.
#[derive(Debug, Args)]
pub(super) struct RestoreOptions {
    #[command(flatten)]
    chosen: BackupSelectionArgs,
    /// The data folder to restore into [default: the node's]
    #[arg(long, value_name = "DIR")]
    target: Option<PathBuf>,
    /// The cluster member whose line to restore; by default the owner of the data folder
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Do not ask before restoring
    #[arg(long, short)]
    yes: bool,
}

/// Returns the destinations recorded in the data folder, most recent first.
fn recorded_destinations(data: &Path) -> Vec<BackupDestination> {
    let known = std::fs::read_to_string(data.join(DESTINATIONS_FILE)).unwrap_or_default();
    known.lines().rev().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// Records a destination as the most recently used.
fn record_destination(data: &Path, place: &BackupDestination) -> Result<(), CommandError> {
    let known = recorded_destinations(data).into_iter().rev().filter(|known| known != place);
    let lines =
        known.chain([place.clone()]).map(|place| serde_json::to_string(&place).unwrap_or_default() + "\n");
    let file = data.join(DESTINATIONS_FILE);
    let lines = lines.collect::<String>();
    std::fs::write(&file, lines).map_err(|error| {
        CommandError::usage(format!(
            "the backup was created, but its destination cannot be saved in {}: {error}",
            file.display()
        ))
        .with_hint("pass --destination when you verify or restore it")
    })
}

/// Returns the destination configured in the local settings file.
fn configured_destination() -> Option<BackupDestination> {
    let (config, _) = Config::load_caxton(Some(&settings_file()?), &CaxtonOverrides::default()).ok()?;
    let BackupDestinationOptions { location, endpoint, region, .. } = config.backup.destination()?;
    Some(BackupDestination { destination: Some(location), endpoint, region })
}

/// Returns the Caxton-style ID of a backup, which encodes the minute in which it started.
fn caxton_backup_id(manifest: &BackupManifest) -> String {
    let started: String =
        manifest.created_at.to_string().chars().filter(char::is_ascii_digit).take(12).collect();
    let (day, minute) = started.split_at(started.len().min(8));
    format!("backup-{day}-{minute}")
}

impl BackupDestination {
    /// Returns the destinations to search, most likely first.
    fn search_candidates(&self, data: &Path) -> Result<Vec<Self>, CommandError> {
        if self.destination.is_some() {
            return Ok(vec![self.clone()]);
        }
        let found: Vec<Self> =
            recorded_destinations(data).into_iter().chain(configured_destination()).collect();
        match found.is_empty() {
            true => Err(CommandError::usage("no backup destination is known")
                .with_hint("specify a folder or s3://BUCKET/PREFIX with --destination")),
            false => Ok(found),
        }
    }

    /// Lists the backups at this destination, oldest first.
    async fn backups(&self) -> Result<Vec<BackupManifest>, CommandError> {
        let location = self.destination.clone().unwrap_or_default();
        if location.starts_with("s3://") {
            // The S3 client needs a crypto provider. If the process has one already, this fails and has no effect.
            let _ = rustls::crypto::ring::default_provider().install_default();
        }
        let options = BackupDestinationOptions {
            location,
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            idle_timeout_secs: None,
        };
        let read = async { list_backups(&BackupStorageLocation::open(&options)?).await };
        read.await.map_err(|error| {
            CommandError::usage(error.to_string())
                .with_hint("check --destination, --endpoint, --region, and AWS_ACCESS_KEY_ID")
        })
    }

    /// Builds the arguments of a `bowline` command that targets this destination.
    fn command_args<const N: usize>(&self, verb: [&str; N]) -> Vec<String> {
        let options =
            [("destination", &self.destination), ("endpoint", &self.endpoint), ("region", &self.region)];
        let options =
            options.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", value.as_ref()?)));
        verb.into_iter().map(str::to_owned).chain(options).collect()
    }
}

impl BackupSelectionArgs {
    /// The `--identity` option of the `bowline` command.
    fn identity_option(&self) -> Result<Option<String>, CommandError> {
        let file = match &self.identity {
            Some(file) => Some(file.clone()),
            None => settings_with("identity_file")?.identity_file,
        };
        Ok(file.map(|file| format!("--identity={}", file.display())))
    }

    /// Locates the backup, and returns its full ID and its destination.
    async fn find(&self, data: &Path) -> Result<(String, BackupDestination), CommandError> {
        for place in self.place.search_candidates(data)? {
            let backups = place.backups().await?;
            let is_it =
                |one: &&BackupManifest| caxton_backup_id(one) == self.id || one.id.as_str() == self.id;
            let found: Vec<String> = backups.iter().filter(is_it).map(|one| one.id.to_string()).collect();
            match found.as_slice() {
                [] => {}
                [only] => return Ok((only.clone(), place)),
                several => {
                    return Err(CommandError::usage(format!(
                        "{} backups were started in that minute",
                        several.len()
                    ))
                    .with_hint(format!("pass one of these to --id (oldest first): {}", several.join(", "))));
                }
            }
        }
        Err(CommandError::negative_result(format!("there is no backup {}", output::sanitize(&self.id, 64)))
            .with_hint("`caxton backup list` shows them"))
    }

    /// The blocking version of `find`, for callers outside an async runtime.
    fn find_blocking(&self, data: &Path) -> Result<(String, BackupDestination), CommandError> {
        let mut found = None;
        block_on(async {
            found = Some(self.find(data).await?);
            Ok(CommandExitCode::Done)
        })?;
        found.ok_or_else(|| CommandError::negative_result("there is no such backup"))
    }
}

pub(super) fn run(common: &CaxtonGlobalArgs, command: Command) -> CommandResult {
    let data = common.data_folder();
    match command {
        Command::Create(options) => create(common, &data, &options),
        Command::List(place) => {
            for place in place.search_candidates(&data)? {
                common.run_bowline_command(&data, &place.command_args(["backup", "list"]))?;
            }
            Ok(CommandExitCode::Done)
        }
        Command::Verify(chosen) => {
            let (id, place) = chosen.find_blocking(&data)?;
            let mut words = place.command_args(["backup", "verify", &id]);
            words.extend(chosen.identity_option()?);
            common.run_bowline_command(&data, &words)
        }
        Command::Restore(RestoreOptions { chosen, target, node, yes }) => {
            let (id, place) = chosen.find_blocking(&data)?;
            let target = target.unwrap_or_else(|| data.clone());
            check_target(common, &data, &target)?;
            let question =
                format!("restore backup {id}, replacing the store and agents in {}?", target.display());
            block_on(async { confirm_if_terminal(&question, yes).await.map(|()| CommandExitCode::Done) })?;
            let mut words = place.command_args(["backup", "restore", &id, "--replace"]);
            words.extend(node.map(|node| format!("--node={node}")));
            // A copy in another folder gets its key files through this node's recovery key.
            let recovery_key =
                Some(data.join(bowline_node::DataFolder::RECOVERY_KEY_FILE)).filter(|file| file.exists());
            let recovery_key = recovery_key.map(|file| format!("--identity={}", file.display()));
            words.extend(chosen.identity_option()?.or(recovery_key));
            common.run_bowline_command(&target, &words)
        }
    }
}

/// Rejects a target folder that no node has used if the local node is stopped, because the node would ignore
/// the restored data on its next start.
fn check_target(common: &CaxtonGlobalArgs, data: &Path, target: &Path) -> Result<(), CommandError> {
    if !has_run_in(data) || has_run_in(target) {
        return Ok(());
    }
    let data = data.display();
    let target = target.display();
    let client = common.context(&common.output_format()?).client()?;
    if block_on(async { Ok(client.answer(&Call::get(&["health"])).await.is_ok()) })? {
        output::print_message(&format!(
            "warning: this creates a copy in {target}; the running node keeps its data in {data}"
        ));
        return Ok(());
    }
    Err(CommandError::usage(format!("nothing was restored: the node's data folder is {data}, not {target}")).with_hint(format!(
        "omit --target to restore this node; for a new node, pass --data-dir {target} and --destination instead"
    )))
}

fn create(common: &CaxtonGlobalArgs, data: &Path, options: &CreateOptions) -> CommandResult {
    let place = options.place.search_candidates(data)?.remove(0);
    let mut line = place.command_args(["backup", "create"]);
    line.extend(options.include_keys.then(|| "--include-keys".to_owned()));
    line.extend(recipients()?.iter().chain(&options.recipients).map(|key| format!("--recipient={key}")));
    common.run_bowline_command(data, &line)?;
    record_destination(data, &place)?;
    block_on(async {
        let backups = place.backups().await?;
        // The short ID has a resolution of one minute, so an older backup may already have it.
        let newest = backups.split_last().map(|(newest, older)| {
            match older.iter().any(|other| caxton_backup_id(other) == caxton_backup_id(newest)) {
                true => newest.id.to_string(),
                false => caxton_backup_id(newest),
            }
        });
        output::print_message(&format!("its id is {}", newest.unwrap_or_default()));
        Ok(CommandExitCode::Done)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destinations_are_deduplicated_and_listed_most_recent_first() {
        let data = tempfile::tempdir().unwrap();
        let place = |location: &str| BackupDestination {
            destination: Some(location.to_owned()),
            endpoint: None,
            region: Some("eu-west-1".to_owned()),
        };
        for location in ["a", "s3://backups/x", "a"] {
            record_destination(data.path(), &place(location)).unwrap();
        }
        assert_eq!(recorded_destinations(data.path()), [place("a"), place("s3://backups/x")]);
        assert_eq!(place("b").search_candidates(data.path()), Ok(vec![place("b")]));
        assert_eq!(
            place("b").command_args(["backup", "list"])[2..],
            ["--destination=b", "--region=eu-west-1"]
        );
    }

    #[test]
    fn backup_id_uses_the_caxton_format() {
        let manifest = BackupManifest {
            format_version: 1,
            id: "20240115T020012345Z-0a1b2c3d".parse().unwrap(),
            engine: "sqlite".to_owned(),
            schema_version: 1,
            bowline_version: String::new(),
            created_at: "2024-01-15T02:00:12.345Z".parse().unwrap(),
            streams: Vec::new(),
            parts: Vec::new(),
            installation: None,
            is_scheduled: false,
            recovery_key: None,
            files: Vec::new(),
        };
        assert_eq!(caxton_backup_id(&manifest), "backup-20240115-0200");
    }
}
