//! `bowline import --from PRODUCT SOURCE`: copies another product's data into this node's store.
//!
//! Unlike the import of an export, it opens the store itself and needs the node's data folder. The report goes to stdout and the
//! progress to stderr. The exit code is 1 if a row could not be imported.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use bowline_importer::{ImportError, ImportProgress, ImportReport, ImportSourceProduct, Options};
use bowline_node::{DataFolderError, Node};
use bowline_store::StoreError;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress};
use bowline_types::Secret;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use indicatif::ProgressBar;

use crate::operate::serve::{SettingsArgs, stop_signal};
use crate::operate::startup_errors::startup_failure;

/// The interval between progress log lines when no progress bar can be drawn.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The maximum length of a report line, in characters.
const LINE_CHARS_MAX: usize = 2_000;

/// The flags that apply only to importing an export, and therefore conflict with `--from`.
const EXPORT_FLAGS: [&str; 10] = [
    "batch",
    "run_actions",
    "sequencer_key",
    "monitor_status",
    "strict",
    "organization",
    "agent_key",
    "passkey",
    "proven_calls",
    "policy",
];

// The flags of an import from another product.
#[derive(Debug, Args)]
#[group(id = "product")]
pub(crate) struct ProductImportArgs {
    /// Import another product's database; FILE is then its PostgreSQL URL or SQLite file
    #[arg(long, value_name = "PRODUCT", conflicts_with_all = EXPORT_FLAGS)]
    #[arg(value_parser = PossibleValuesParser::new(ImportSourceProduct::ALL.map(ImportSourceProduct::as_str)).try_map(parse_product))]
    pub(crate) from: Option<ImportSourceProduct>,
    /// With --from: import into a temporary store, and only list what would differ
    #[arg(long, requires = "from")]
    dry_run: bool,
    /// With --from erc-8004: the backend has stopped, so enable its triggers here
    #[arg(long = "final", requires = "from")]
    is_final: bool,
    /// With --from: import keys that have values in unknown columns
    #[arg(long, requires = "from")]
    ignore_unknown_columns: bool,
    /// With --from stateset: import integers above 2^53 as they were signed, which is rounded
    #[arg(long, requires = "from")]
    round_large_numbers: bool,
    #[command(flatten)]
    settings: SettingsArgs,
}

impl ProductImportArgs {
    /// Whether a settings file was given. Only `--from` uses that flag, but clap cannot enforce the
    /// dependency.
    pub(crate) fn has_settings_file(&self) -> bool {
        self.settings.has_file()
    }
}

#[derive(Debug)]
struct TerminalProgress {
    is_quiet: bool,
    step: Mutex<ImportProgressStep>,
}

#[derive(Debug)]
struct ImportProgressStep {
    bar: ProgressBar,
    logged_at: Instant,
}

pub(crate) async fn run(
    context: &CommandContext,
    product: ImportSourceProduct,
    source: &str,
    args: &ProductImportArgs,
) -> CommandResult {
    let config = args.settings.load(context)?;
    let target =
        if config.store.url.is_some() { "PostgreSQL".to_owned() } else { config.data.display().to_string() };
    let options = Options {
        product,
        source: Secret::new(source),
        is_dry_run: args.dry_run,
        is_final: args.is_final,
        ignores_unknown_columns: args.ignore_unknown_columns,
        rounds_large_numbers: args.round_large_numbers,
    };
    let step = ImportProgressStep { bar: ProgressBar::hidden(), logged_at: Instant::now() };
    let progress = TerminalProgress { is_quiet: context.quiet(), step: Mutex::new(step) };
    let stop = stop_signal()?;
    let result = tokio::select! {
        result = Box::pin(bowline_importer::run(config, &options, &progress)) => result.map_err(to_failure),
        () = stop => Err(CommandError::new(CommandExitCode::Interrupted, "interrupted").with_hint("run the same command again to resume")),
    };
    progress.step.lock().unwrap_or_else(PoisonError::into_inner).bar.finish_and_clear();
    let report = result?;
    if context.is_json() {
        let mut document = serde_json::json!(report);
        document["dry_run"] = args.dry_run.into();
        output::line(&document.to_string())?;
    } else {
        print(&report, if args.dry_run { None } else { Some(&target) })?;
    }
    if report.problems.is_empty() {
        return Ok(CommandExitCode::Done);
    }
    let problems = output::pluralize(report.problems.len() as u64, "problem", "problems");
    Err(CommandError::negative_result(format!("the import is incomplete: {problems}"))
        .with_hint("correct the named rows or settings, and run the command again"))
}

/// Fails if a product import is unfinished, because a node that served requests would reuse sequence numbers
/// that the source has already assigned.
pub(crate) async fn require_complete_import(node: &Node, is_accepted: bool) -> Result<(), CommandError> {
    let engine = node.line().store.engine();
    let unreachable = |error: StoreError| CommandError::new(CommandExitCode::Unreachable, error.to_string());
    match bowline_importer::is_unfinished(&engine).await {
        Ok(true) => {}
        // A halted node assigns no sequence numbers, and repeats this check before it resumes.
        Ok(false) | Err(StoreError::Rewound) => return Ok(()),
        Err(error) => return Err(unreachable(error)),
    }
    if is_accepted {
        tracing::warn!(
            component = "node",
            "The import stays incomplete; remove --accept-incomplete-import now"
        );
        return bowline_importer::accept_unfinished(&engine).await.map_err(unreachable);
    }
    Err(CommandError::usage("the last import has not brought all events, whose numbers this node would assign again").with_hint(
        "run `bowline import --from` until it succeeds, or give them up with `bowline serve --accept-incomplete-import`",
    ))
}

fn parse_product(name: String) -> Result<ImportSourceProduct, String> {
    ImportSourceProduct::ALL.into_iter().find(|product| product.as_str() == name).ok_or(name)
}

/// Prints the import report. `target` is `None` for a dry run.
fn print(report: &ImportReport, target: Option<&str>) -> Result<(), CommandError> {
    match target {
        Some(target) => output::line(&format!("Imported into {target}:"))?,
        None => output::line("Dry run; an import into an empty store would bring:")?,
    }
    for (kind, count) in &report.counts {
        let unchanged =
            if count.unchanged > 0 { format!(", and {} unchanged", count.unchanged) } else { String::new() };
        output::line(&format!("  {kind}: {}{unchanged}", count.imported))?;
    }
    if report.counts.is_empty() {
        output::line("  nothing")?;
    }
    let problems =
        report.problems.iter().map(|problem| format!("{} {}: {}", problem.table, problem.row, problem.cause));
    let sections = [
        ("Differences", &report.differences),
        ("Not imported", &problems.collect()),
        ("Next steps", &report.next_steps),
    ];
    for (title, lines) in sections.into_iter().filter(|(_, lines)| !lines.is_empty()) {
        output::line(&format!("\n{title}:"))?;
        for line in lines {
            // The lines quote the source's text, which must not control the terminal.
            output::line(&format!("  - {}", output::sanitize(line, LINE_CHARS_MAX)))?;
        }
    }
    Ok(())
}

fn to_failure(error: ImportError) -> CommandError {
    const RESUME_HINT: &str = "run the same command again to resume";
    match error {
        ImportError::Usage(problem) => CommandError::usage(problem),
        ImportError::Node(error) => match *error {
            bowline_node::Error::Data(DataFolderError::InUse(path) | DataFolderError::NotShared(path)) => {
                CommandError::usage(DataFolderError::InUse(path).to_string())
                    .with_hint("stop the node that uses this data folder while you import")
            }
            error => startup_failure(error),
        },
        ImportError::Source(_) => CommandError::new(CommandExitCode::Unreachable, error.to_string())
            .with_hint("check the source's URL and that its user can read every table; a new run resumes"),
        ImportError::Store(_) | ImportError::Target(_) => {
            CommandError::new(CommandExitCode::Unreachable, error.to_string()).with_hint(RESUME_HINT)
        }
    }
}

impl ImportProgress for TerminalProgress {
    fn begin(&self, name: &str, total: u64) {
        let mut step = self.step.lock().unwrap_or_else(PoisonError::into_inner);
        step.bar.finish_and_clear();
        step.bar = progress::count(self.is_quiet, Some(total));
        step.bar.set_message(name.to_owned());
    }

    fn advance(&self, items: u64) {
        let mut step = self.step.lock().unwrap_or_else(PoisonError::into_inner);
        step.bar.inc(items);
        if !self.is_quiet && step.bar.is_hidden() && step.logged_at.elapsed() >= LOG_INTERVAL {
            step.logged_at = Instant::now();
            let bar = &step.bar;
            output::print_message(&format!(
                "{}: {} of {}",
                bar.message(),
                bar.position(),
                bar.length().unwrap_or(0)
            ));
        }
    }
}
