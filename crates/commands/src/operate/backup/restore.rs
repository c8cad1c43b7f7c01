//! `bowline backup restore`: replaces a store with a backup, or leaves everything unchanged and reports why.
//!
//! An existing store is replaced only with `--replace`, and is then set aside. Its key revocations are
//! carried over. If that is not possible, the output says so and names the commands that revoke keys.

use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use bowline_node::{
    BackupError, BackupId, DataFolder, RestoreDestination, RestoreOptions, RestoreReport, RestoredSubsystem,
    restore_member_backup,
};
use bowline_runtime::{Clock as _, SystemClock};
use bowline_store::{CarriedRevocationCounts, RevocationCarryOver};
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::Secret;
use clap::Args;
use serde_json::{Value, json};

use super::{DestinationArgs, byte_progress_bar, manifest_json, parse_id, progress_reporter, to_failure};
use crate::verify::store::{print_findings, print_warnings};

/// The advice given if revocations could not be carried over.
const REVOKE_AGAIN_HINT: &str = "list the keys with `bowline keys list` and `bowline api-keys list`, and revoke them again with `bowline keys revoke` \
 and `bowline api-keys revoke` before clients reconnect";

#[derive(Debug, Args)]
#[command(after_help = "\
Nodes must be stopped. The backup is read, unpacked next to the store and verified, then moved into place
atomically and durably; so are the agent and chain files. With --replace, the old store is kept under the name
printed at the end. Its revocations, deactivations, erasures and legal holds stay in effect.
Key files of an installation that began after the backup's are replaced, and kept under another name.
If the checkpoint log cannot continue by itself, a warning names the command that helps.")]
pub(crate) struct Options {
    /// The backup [default: the newest]
    #[arg(value_parser = parse_id)]
    id: Option<BackupId>,
    #[command(flatten)]
    destination: DestinationArgs,
    /// A copy of recovery.key, or the age identity file of an encrypted backup [default: the backup.identity_file setting]
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// A PostgreSQL database to use instead of the configured store
    #[arg(long, value_name = "URL")]
    database_url: Option<String>,
    /// Set the existing store aside
    #[arg(long)]
    replace: bool,
    /// Restore the backup even if it has findings, and list them
    #[arg(long)]
    accept_findings: bool,
    /// Keep the backup's schema version, so that the release that made it can open the store
    #[arg(long)]
    no_migrate: bool,
    /// The cluster member whose line to restore [default: the owner of the data folder, or else the one that made the backup]
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let (destination, config) = options.destination.open(context)?;
    let url = options.database_url.map(Secret::new).or_else(|| config.store.url.clone());
    let to = match url {
        Some(url) => RestoreDestination::Database { url, application_name: config.application_name() },
        None => RestoreDestination::DataFolder,
    };
    let was_empty = !fs::read_dir(&config.data).is_ok_and(|mut entries| entries.next().is_some());
    let restore = RestoreOptions {
        starts_without_key_files: config.backup.accept_new_keys
            || match to {
                RestoreDestination::Database { .. } => config.supplies_secrets_key(),
                RestoreDestination::DataFolder => config.sequencer.signing_key.is_some(),
            },
        id: options.id,
        to,
        data: config.data.clone(),
        replace: options.replace,
        accept_findings: options.accept_findings,
        migrate: !options.no_migrate,
        identity_file: options.identity.or_else(|| config.backup.identity_file.clone()),
        now: SystemClock.now(),
    };
    #[cfg(feature = "agents")]
    crate::operate::member::wait_for_folder_unlock(&config.data).await;
    let bar = byte_progress_bar(context, "read");
    let restored = until_interrupted(async {
        let mut progress = progress_reporter(context, &bar);
        let mut watch = |_| ControlFlow::Continue(());
        Ok(Box::pin(restore_member_backup(
            &destination,
            &restore,
            options.node.as_deref(),
            &mut progress,
            &mut watch,
        ))
        .await)
    })
    .await;
    bar.finish_and_clear();
    let restored = restored?;
    if let Err(BackupError::Findings(findings)) = &restored {
        let json = json!({ "findings_total": findings.total(), "findings": findings.kept() });
        match context.is_json() {
            true => output::line(&json.to_string())?,
            false => print_findings(findings)?,
        }
    }
    let restored = restored.map_err(to_failure)?;
    if (was_empty || restored.previous_store.is_none()) && !restored.manifest.streams.is_empty() {
        warn_about_missing_defaults(&config.data);
    }
    let is_member = restored.subsystems.iter().any(|placed| placed.part == "cluster");
    let obstacles = restored.checkpoint_log_obstacles(&config);
    let has_key_files = DataFolder::key_files().any(|name| config.data.join(name).exists());
    let reported = report(context, restored, has_key_files, &obstacles);
    for obstacle in &obstacles {
        output::print_message(&format!("warning: {obstacle}"));
    }
    if is_member && matches!(restore.to, RestoreDestination::DataFolder) && !context.is_json() {
        output::print_message(
            "note: on SQLite, newer API keys return from any member that is not restored too",
        );
    }
    #[cfg(feature = "agents")]
    if bowline_coordinator::standby::is_stopped(&config.data) {
        output::print_message(
            "next: `cluster start --verify` bootstraps a new cluster from this node, and rebuilds the other members",
        );
    }
    reported
}

/// Warns if the CLI defaults were lost with the data folder, because commands would then use a new, empty
/// organization.
fn warn_about_missing_defaults(data: &Path) {
    if !data.join(DataFolder::CLI_DEFAULTS_FILE).exists() {
        output::print_message(
            "warning: the data folder has no default organization (cli.json); pass --organization or --tenant with an ID from `bowline head --output wide`",
        );
    }
}

fn report(
    context: &CommandContext,
    restored: RestoreReport,
    has_key_files: bool,
    log_obstacles: &[String],
) -> CommandResult {
    print_warnings(&restored.audit.warnings);
    print_warnings(&restored.missing);
    if let Some(problem) = &restored.carry_over_problem {
        output::print_message(&format!(
            "warning: some restrictions of the replaced store cannot be read: {problem}"
        ));
    }
    for name in &restored.differing_keys {
        output::print_message(&format!(
            "warning: the data folder's {name} was kept and differs from the backup's; to use that one, move it away and restore again"
        ));
    }
    if context.is_json() {
        let json = json!({
            "restored": manifest_json(&restored.manifest), "old_store": restored.previous_store, "keys": restored.keys,
            "revocations": revocations_json(&restored.revocations), "parts": subsystems_json(&restored.subsystems),
            "findings_total": restored.findings.total(), "findings": restored.findings.kept(),
            "warnings": restored.audit.warnings.kept(), "missing": restored.missing.kept(),
            "checkpoint_log": log_obstacles,
        });
        output::line(&json.to_string())?;
        return Ok(CommandExitCode::Done);
    }
    print_findings(&restored.findings)?;
    let verdict = match restored.findings.total() {
        0 => "all verified".to_owned(),
        total => format!("with {} accepted", output::pluralize(total, "finding", "findings")),
    };
    let archived = match restored.audit.archived_events {
        0 => String::new(),
        count => format!("; {count} more in the archive"),
    };
    let absent = restored.manifest.parts.iter().filter(|mark| mark.absent.is_some());
    let parts: Vec<(&str, String)> = absent
        .map(|mark| (mark.part.as_str(), format!("{}; existing files are kept", mark.description())))
        .chain(
            restored
                .subsystems
                .iter()
                .map(|placed| (placed.part.as_str(), describe_restored_subsystem(placed))),
        )
        .collect();
    let fields = [
        ("restored", restored.manifest.id.to_string()),
        ("streams", restored.manifest.streams.len().to_string()),
        ("events", format!("{}, {verdict}{archived}", restored.audit.events)),
        ("old store", restored.previous_store.unwrap_or_else(|| "there was none".to_owned())),
        (
            "keys",
            match restored.keys.as_slice() {
                [] if has_key_files && restored.findings.total() == 0 => {
                    "the data folder's key files were kept".to_owned()
                }
                [] => "none restored: the node starts only if it has the store's keys or can decrypt them"
                    .to_owned(),
                keys => keys.join(", "),
            },
        ),
        ("revocations", revocations_text(&restored.revocations)),
    ];
    output::fields(fields.into_iter().chain(parts))?;
    const NEXT_START_NOTE: &str = "The next start carries restrictions over and signs a restore record; then see `bowline rewind status`.";
    let backup_time = restored.manifest.created_at;
    output::print_message(&match restored.revocations {
        RevocationCarryOver::CarriedOver(_) => {
            format!(
                "\nKeys that were registered after {backup_time} are not in the backup: register them again. {NEXT_START_NOTE}"
            )
        }
        RevocationCarryOver::NoStore | RevocationCarryOver::Unreadable(_) => {
            format!(
                "\nIf you revoked any keys after {backup_time}, they are valid again unless a node's data folder remembers them: {REVOKE_AGAIN_HINT}. {NEXT_START_NOTE} If nothing is carried over, deliveries and calls wait for `bowline rewind accept`."
            )
        }
    });
    Ok(CommandExitCode::Done)
}

fn describe_restored_subsystem(placed: &RestoredSubsystem) -> String {
    match &placed.previous_files {
        None => "restored".to_owned(),
        Some(aside) => format!("restored; the previous files are in {aside}"),
    }
}

fn subsystems_json(parts: &[RestoredSubsystem]) -> Value {
    parts.iter().map(|placed| json!({ "part": placed.part, "old_files": placed.previous_files })).collect()
}

fn revocations_text(revocations: &RevocationCarryOver) -> String {
    match revocations {
        RevocationCarryOver::CarriedOver(CarriedRevocationCounts {
            agent_keys_revoked,
            agent_keys_shortened,
            api_keys_revoked,
        }) => {
            let agent_keys = |count: &u64| output::pluralize(*count, "agent key", "agent keys");
            format!(
                "carried over: {} and {} revoked, {} with an earlier expiry",
                agent_keys(agent_keys_revoked),
                output::pluralize(*api_keys_revoked, "API key", "API keys"),
                agent_keys(agent_keys_shortened)
            )
        }
        RevocationCarryOver::NoStore => {
            "none carried over: there was no store of this installation".to_owned()
        }
        RevocationCarryOver::Unreadable(problem) => {
            format!("not carried over, the old store can't be read: {problem}")
        }
    }
}

fn revocations_json(revocations: &RevocationCarryOver) -> Value {
    match revocations {
        RevocationCarryOver::CarriedOver(ended) => json!({
            "carried_over": true,
            "agent_keys_revoked": ended.agent_keys_revoked,
            "agent_keys_shortened": ended.agent_keys_shortened,
            "api_keys_revoked": ended.api_keys_revoked,
        }),
        RevocationCarryOver::NoStore => {
            json!({ "carried_over": false, "problem": "there was no store", "fix": REVOKE_AGAIN_HINT })
        }
        RevocationCarryOver::Unreadable(problem) => {
            json!({ "carried_over": false, "problem": problem, "fix": REVOKE_AGAIN_HINT })
        }
    }
}
