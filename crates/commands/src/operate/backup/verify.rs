//! `bowline backup verify`: checks whether a backup could be restored, without restoring it.
//!
//! The output states what was not checked.

use std::path::PathBuf;

use bowline_node::{AuditScope, BackupId, BackupVerifyOptions, verify_backup};
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::Secret;
use clap::Args;
use serde_json::json;

use super::{DestinationArgs, byte_progress_bar, manifest_json, parse_id, progress_reporter, to_failure};
use crate::verify::store;

#[derive(Debug, Args)]
#[command(after_help = "\
It also checks that every subsystem can start from the backup and the node's keys, without another node,
and that the archive has the files that the backup refers to.
A backup of PostgreSQL is opened in the configured database, or in --scratch-database-url, in one transaction that is
rolled back. That needs as much free space as the store takes.")]
pub(crate) struct Options {
    /// The backup [default: the newest]
    #[arg(value_parser = parse_id)]
    id: Option<BackupId>,
    #[command(flatten)]
    destination: DestinationArgs,
    /// A copy of recovery.key, or the age identity file of an encrypted backup [default: the backup.identity_file setting]
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// The PostgreSQL database to open the backup in; it is left unchanged [default: the configured one]
    #[arg(long, value_name = "URL")]
    scratch_database_url: Option<String>,
    /// For PostgreSQL, only compare the files with the manifest, without checking the store in them
    #[arg(long, conflicts_with = "scratch_database_url")]
    files_only: bool,
    /// A folder with space for the unpacked SQLite file [default: the system's temporary folder]
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// Skip signature verification
    #[arg(long)]
    quick: bool,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let (destination, config) = options.destination.open(context)?;
    let scratch = BackupVerifyOptions {
        folder: options.scratch,
        database: match options.files_only {
            true => None,
            false => options.scratch_database_url.map(Secret::new).or(config.store.url),
        },
        data: config.data,
        identity_file: options.identity.or(config.backup.identity_file),
    };
    let scope = AuditScope { stream: None, quick: options.quick };
    let bar = byte_progress_bar(context, "read");
    let verified = until_interrupted(async {
        let mut progress = progress_reporter(context, &bar);
        Box::pin(verify_backup(&destination, options.id.as_ref(), &scratch, scope, &mut progress))
            .await
            .map_err(to_failure)
    })
    .await;
    bar.finish_and_clear();
    let verified = verified?;
    if verified.audit.is_none() && !options.files_only {
        return Err(CommandError::usage(
            "the backup's files are intact, but its store was not checked, because no database is configured",
        )
        .with_hint("pass --scratch-database-url URL, or --files-only"));
    }
    if verified.manifest.engine == "sqlite" && !verified.manifest.has_keys() {
        output::print_message("warning: the backup has no key files, so it cannot recover a lost machine");
    }
    let is_clean = verified.is_clean();
    let archive_files = verified.audit.as_ref().map_or(&[][..], |report| &report.archive_files);
    let archive_problem = find_archive_files(&config.archive, archive_files).await.err();
    if context.is_json() {
        let audit = verified.audit.as_ref().map(|report| store::report_json(report, scope));
        let json = json!({
            "intact": true, "backup": manifest_json(&verified.manifest), "store": audit,
            "findings_in_files": verified.files.kept(), "missing": verified.missing.kept(), "archive_problem": archive_problem,
        });
        output::line(&json.to_string())?;
    } else {
        output::fields([
            ("backup", verified.manifest.id.to_string()),
            ("files", format!("{}, as they were written", verified.manifest.files.len())),
        ])?;
        store::print_findings(&verified.files)?;
        store::print_findings(&verified.missing)?;
        match &verified.audit {
            Some(report) => store::print_report(report, scope)?,
            None => output::line("the rows were counted, but the store was not opened")?,
        }
        let written = verified.manifest.schema_version;
        if verified.audit.as_ref().is_some_and(|report| report.schema_version != written) {
            output::print_message(&format!(
                "note: the backup has schema version {written}; a migrated copy was checked"
            ));
        }
    }
    if is_clean && let Some(problem) = archive_problem {
        return Err(CommandError::negative_result(format!(
            "the backup is intact, but its archived events are unavailable: {problem}"
        ))
        .with_hint("run this with the node's archive settings (--config), or restore the archive"));
    }
    match is_clean {
        true => Ok(CommandExitCode::Done),
        false if verified.missing.total() > 0 => Err(CommandError::negative_result(
            "the backup is intact, but a subsystem cannot start from it alone",
        )
        .with_hint(
            "create a backup with this release, from the data folder of the node that runs the subsystem",
        )),
        false => {
            Err(CommandError::negative_result("the backup is intact, but its data has integrity errors")
                .with_hint("use another backup: `bowline backup list`"))
        }
    }
}

/// Checks that the archive files exist. A backup contains the catalog of archived events, but not their
/// files.
async fn find_archive_files(config: &bowline_archive::Config, names: &[String]) -> Result<(), String> {
    if names.is_empty() {
        return Ok(());
    }
    let files = bowline_node::open_archive(config)?.ok_or("archive.destination is not set")?;
    for name in names {
        files.probe(name).await.map_err(|problem| format!("{name}: {problem}"))?;
    }
    Ok(())
}
