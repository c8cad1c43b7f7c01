//! `bowline verify store`: verifies a whole store, including its events and cursors, offline and read-only.
//!
//! It opens the SQLite file or the PostgreSQL database directly, even while a node is running, and needs
//! neither the node nor its lock. Files that agents have open are read from a copy provided by their node.
//! The checks are in `bowline_node::audit`; this module selects the store and prints the report.

use std::path::{Path, PathBuf};

use bowline_node::{
    AuditReport, AuditScope, DataFolder, StoreAuditFinding, StoreAuditFindings, audit, audit_files,
};
use bowline_store::{PostgresSnapshot, SqliteSnapshot, StoreError, StoreSnapshot};
use bowline_terminal::context::{CommandContext, block_on, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress};
use bowline_types::{Secret, StoreId, StreamId, TenantId};
use clap::Args;
use serde_json::json;

use crate::operate::backup::to_failure;
use crate::operate::serve::SettingsArgs;

/// The maximum number of findings in text output. JSON output includes all that were retained.
const FINDINGS_SHOWN_MAX: usize = 50;

#[derive(Debug, Args)]
#[command(after_help = "\
Without PATH or --database-url, checks the configured store: --config, DATABASE_URL, --data.
A node can keep writing: the store is checked as of the start of the check.
For a contract chain, headers and transactions are checked; `bowline chain replay --from HEIGHT` re-executes them.")]
pub(crate) struct Options {
    /// A data folder, or the SQLite file in it
    path: Option<PathBuf>,
    /// Check this PostgreSQL database instead
    #[arg(long, value_name = "URL", conflicts_with = "path")]
    database_url: Option<String>,
    #[command(flatten)]
    settings: SettingsArgs,
    /// Only this stream, as TENANT/STORE
    #[arg(long, value_name = "TENANT/STORE", value_parser = parse_stream)]
    stream: Option<StreamId>,
    /// Skip the signatures: numbers, hashes, versions and commitments only
    #[arg(long)]
    quick: bool,
}

/// The location of a store.
#[derive(Debug)]
pub(crate) enum StoreLocation {
    /// An SQLite file.
    File(PathBuf),
    /// A PostgreSQL database.
    Database(Secret),
}

impl StoreLocation {
    /// Returns the specified store, or else the configured one.
    pub(crate) fn find(
        context: &CommandContext,
        settings: &SettingsArgs,
        path: Option<PathBuf>,
        database_url: Option<String>,
    ) -> Result<Self, CommandError> {
        if let Some(url) = database_url {
            return Ok(Self::Database(Secret::new(url)));
        }
        if let Some(path) = path {
            return Ok(Self::File(if path.is_dir() { DataFolder::database_in(&path) } else { path }));
        }
        let config = settings.load(context)?;
        Ok(match config.store.url {
            Some(url) => Self::Database(url),
            None => Self::File(DataFolder::database_in(&config.data)),
        })
    }

    /// Opens a read-only snapshot of the store.
    pub(crate) async fn snapshot(&self) -> Result<Box<dyn StoreSnapshot>, CommandError> {
        match self {
            Self::File(path) if !path.is_file() => {
                Err(CommandError::usage(format!("there is no store: {} is not a file", path.display()))
                    .with_hint("specify the data folder with --data, or a database with --database-url"))
            }
            Self::File(path) => {
                let opened = SqliteSnapshot::open(path, &bowline_node::schema()).await;
                opened
                    .map(|found| Box::new(found) as _)
                    .map_err(|error| unreadable_store_error(&path.display(), &error))
            }
            Self::Database(url) => {
                let opened =
                    PostgresSnapshot::open(url.reveal(), "bowline verify", &bowline_node::schema()).await;
                opened
                    .map(|found| Box::new(found) as _)
                    .map_err(|error| unreadable_store_error(&"the database", &error))
            }
        }
    }
}

/// Builds the failure for a store that cannot be read at all.
pub(crate) fn unreadable_store_error(what: &dyn std::fmt::Display, error: &StoreError) -> CommandError {
    let exit = if error.retryable() { CommandExitCode::Unreachable } else { CommandExitCode::Usage };
    let next = match error {
        StoreError::NewerSchema { .. } => "run this with the newer bowline that migrated the store",
        StoreError::NeedsMigration { .. } => "`bowline migrate` brings the store's schema up to date",
        error if error.retryable() => {
            "check that the database is running and the URL is correct, then try again"
        }
        _ => "check the path or the URL; if the store is too damaged to read, use `bowline backup restore`",
    };
    CommandError::new(exit, format!("{what}: {error}")).with_hint(next)
}

pub(crate) fn parse_stream(text: &str) -> Result<StreamId, String> {
    let (tenant, store) = text.split_once('/').ok_or("expected TENANT/STORE, two UUIDs")?;
    let tenant: TenantId = tenant.parse().map_err(|error| format!("tenant: {error}"))?;
    let store: StoreId = store.parse().map_err(|error| format!("store: {error}"))?;
    Ok(StreamId::new(tenant, store))
}

pub(super) fn run(context: &CommandContext, options: Options) -> CommandResult {
    block_on(async {
        let scope = AuditScope { stream: options.stream, quick: options.quick };
        // Choose the data folder whose files are checked. An explicit database does not belong to the
        // configured folder, and checking one stream needs no files.
        let data = match (&options.path, &options.database_url) {
            _ if options.stream.is_some() => None,
            (Some(path), _) if path.is_dir() => Some(path.clone()),
            (Some(_), _) => None,
            (None, Some(_)) => context.explicit_data_folder().map(Path::to_owned),
            (None, None) => Some(options.settings.load(context)?.data),
        };
        let place = StoreLocation::find(context, &options.settings, options.path, options.database_url)?;
        let mut snapshot = place.snapshot().await?;
        let report = until_interrupted(run_audit(context, snapshot.as_mut(), scope, data.as_deref())).await?;
        print_and_evaluate(context, &report, scope)
    })
}

/// Runs the audit with a progress bar. Given a data folder, it also checks the subsystem files in it.
pub(crate) async fn run_audit(
    context: &CommandContext,
    snapshot: &mut dyn StoreSnapshot,
    scope: AuditScope,
    data: Option<&Path>,
) -> Result<AuditReport, CommandError> {
    let files = match data {
        Some(data) => Box::pin(audit_files(data)).await.map_err(to_failure)?,
        None => StoreAuditFindings::default(),
    };
    let bar = progress::count(context.quiet(), Some(0));
    bar.set_message("events verified");
    let mut progress = |done, all| {
        bar.set_length(all);
        bar.set_position(done);
    };
    let report = audit(snapshot, scope, &mut progress).await;
    bar.finish_and_clear();
    let mut report = report.map_err(|error| unreadable_store_error(&"the store", &error))?;
    report.findings.append(files);
    Ok(report)
}

/// Prints the report, and fails if it has findings.
pub(crate) fn print_and_evaluate(
    context: &CommandContext,
    report: &AuditReport,
    scope: AuditScope,
) -> CommandResult {
    match context.is_json() {
        true => output::line(&report_json(report, scope).to_string())?,
        false => print_report(report, scope)?,
    }
    if report.is_clean() {
        return Ok(CommandExitCode::Done);
    }
    let faults = match report.findings.total() {
        1 => "a fault".to_owned(),
        total => format!("{total} faults"),
    };
    Err(CommandError::negative_result(format!("the store has {faults}"))
        .with_hint("preserve the damaged store, and restore an intact one with `bowline backup restore`"))
}

/// The report as JSON.
pub(crate) fn report_json(report: &AuditReport, scope: AuditScope) -> serde_json::Value {
    json!({
        "clean": report.is_clean(), "engine": report.engine, "schema_version": report.schema_version,
        "streams": report.streams, "events": report.events, "signatures_verified": report.signatures,
        "quick": scope.quick, "commitments": report.commitments, "cursors": report.cursors,
        "sources": report.sources, "archived_events": report.archived_events, "erased_events": report.erased_events,
        "findings_total": report.findings.total(), "findings": report.findings.kept(),
        "warnings_total": report.warnings.total(), "warnings": report.warnings.kept(),
    })
}

pub(crate) fn print_report(report: &AuditReport, scope: AuditScope) -> Result<(), CommandError> {
    print_warnings(&report.warnings);
    if report.archived_events > 0 {
        let events = output::pluralize(report.archived_events, "archived event", "archived events");
        output::print_message(&format!(
            "the contents of {events} were not read; `bowline archive verify` checks them"
        ));
    }
    print_findings(&report.findings)?;
    if report.erased_events > 0 {
        output::line(&output::pluralize(
            report.erased_events,
            "payload has a valid erasure",
            "payloads have valid erasures",
        ))?;
    }
    let signatures = match scope.quick {
        true => "skipped (--quick)".to_owned(),
        false => report.signatures.to_string(),
    };
    output::fields([
        ("verdict", if report.is_clean() { "clean".to_owned() } else { "faulty".to_owned() }),
        ("findings", report.findings.total().to_string()),
        ("store", format!("{}, schema version {}", report.engine, report.schema_version)),
        ("streams", report.streams.to_string()),
        ("events", report.events.to_string()),
        ("signatures", signatures),
        ("commitments", report.commitments.to_string()),
        ("cursors", report.cursors.to_string()),
        ("sources", report.sources.to_string()),
    ])
}

/// Prints the first findings, and how many more there are.
pub(crate) fn print_findings(findings: &StoreAuditFindings) -> Result<(), CommandError> {
    for finding in findings.kept().iter().take(FINDINGS_SHOWN_MAX) {
        output::line(&describe_finding_location(finding))?;
        output::fields([("  expected", finding.expected.clone()), ("  found", finding.found.clone())])?;
        output::line("")?;
    }
    let shown = findings.kept().len().min(FINDINGS_SHOWN_MAX) as u64;
    if findings.total() > shown {
        output::line(&format!("… and {} more; --output json lists them\n", findings.total() - shown))?;
    }
    Ok(())
}

/// Prints the first warnings to standard error.
pub(crate) fn print_warnings(warnings: &StoreAuditFindings) {
    for warning in warnings.kept().iter().take(FINDINGS_SHOWN_MAX) {
        output::print_message(&format!(
            "warning: {}: {}",
            describe_finding_location(warning),
            output::sanitize(&warning.found, 400)
        ));
    }
    if warnings.total() > FINDINGS_SHOWN_MAX as u64 {
        output::print_message(&format!("{} warnings in total; --output json lists more", warnings.total()));
    }
}

fn describe_finding_location(finding: &StoreAuditFinding) -> String {
    let kind = serde_json::to_value(finding.kind).unwrap_or_default();
    let mut place = kind.as_str().unwrap_or_default().to_owned();
    if let Some(number) = finding.sequence_number {
        place += &format!(" at {number}");
    }
    if let Some(stream) = finding.stream {
        place += &format!(" of {stream}");
    }
    if !finding.subject.is_empty() {
        place += &format!(", {}", output::sanitize(&finding.subject, 200));
    }
    place
}
