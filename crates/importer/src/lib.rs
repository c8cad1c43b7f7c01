//! Imports data from the products that Bowline replaces into a node's store.
//!
//! An import never writes to its source. It can be interrupted and repeated, and each run catches up with the
//! source. Anything that cannot be imported is listed in the [`ImportReport`]. A dry run performs the same import
//! into a temporary store, so it needs no separate code path. Each product is a module with a single entry
//! point, `run(&mut Import)`.

mod api_keys;
#[cfg(feature = "approvals")]
mod cewce;
#[cfg(feature = "triggers")]
mod erc_8004;
mod error;
mod import;
mod known_schema;
mod report;
#[cfg(feature = "casper")]
mod sidecar;
mod source;
mod stateset;
mod unfinished;

use std::fmt::Debug;

use bowline_node::{Config, Node};
use bowline_runtime::ShutdownSignal;
use bowline_types::Secret;

pub use error::ImportError;
use import::ImportRun;
pub use report::{ImportItemCounts, ImportReport, ImportRowProblem};
pub use unfinished::{accept_unfinished, is_unfinished};

/// A product whose data can be imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ImportSourceProduct {
    /// The StateSet sequencer.
    StateSet,
    /// The ERC-8004 trigger backend.
    Erc8004,
    /// The Casper sidecar.
    CasperSidecar,
    /// The CEWCE workflow backend.
    Cewce,
}

impl ImportSourceProduct {
    /// All supported products.
    pub const ALL: [Self; 4] = [Self::StateSet, Self::Erc8004, Self::CasperSidecar, Self::Cewce];

    /// Returns the name used on the command line and in stored records.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::StateSet => "stateset",
            Self::Erc8004 => "erc-8004",
            Self::CasperSidecar => "casper-sidecar",
            Self::Cewce => "cewce",
        }
    }
}

/// Options for an import.
#[derive(Debug, Clone)]
pub struct Options {
    /// The product that wrote the source.
    pub product: ImportSourceProduct,
    /// A PostgreSQL URL, or the path of an SQLite file.
    pub source: Secret,
    /// Import into a temporary store and leave the node's store untouched.
    pub is_dry_run: bool,
    /// The product has been shut down permanently, so the imported triggers may take over.
    pub is_final: bool,
    /// Import credentials even if they have values in columns that this version does not recognize.
    pub ignores_unknown_columns: bool,
    /// Import StateSet payloads with each integer above 2^53 rounded, which is the form that was signed.
    pub rounds_large_numbers: bool,
}

/// Receives progress updates from an import.
pub trait ImportProgress: Debug + Send + Sync {
    /// Starts a step with `total` items and ends the previous step.
    fn begin(&self, step: &str, total: u64);

    /// Reports that `items` more items of the current step are done.
    fn advance(&self, items: u64);
}

/// Runs an import into the store described by `config`. No other process may be using its data directory.
///
/// # Errors
/// Returns an error if the import cannot continue. Data that was already written remains valid, and the next
/// run resumes from there.
pub async fn run(
    config: Config,
    options: &Options,
    progress: &dyn ImportProgress,
) -> Result<ImportReport, ImportError> {
    // Check the source first, so that an invalid command line does not create a data directory.
    check_source(options, &config).await?;
    #[cfg(feature = "approvals")]
    let config = {
        let mut config = config;
        config.approvals.enabled |= options.product == ImportSourceProduct::Cewce;
        config
    };
    if !options.is_dry_run {
        return Box::pin(run_on_node(config, options, progress)).await;
    }
    let folder = tempfile::Builder::new().prefix("bowline-dry-run-").tempdir();
    let folder =
        folder.map_err(|error| ImportError::Target(format!("cannot create a temporary folder: {error}")))?;
    let mut config = config;
    config.data = folder.path().join("data");
    config.store.url = None;
    config.store.migrate_on_startup = true;
    config.archive.destination = None;
    config.backup.destination = None;
    Box::pin(run_on_node(config, options, progress)).await
}

async fn check_source(options: &Options, config: &Config) -> Result<(), ImportError> {
    if config.store.url.as_ref().is_some_and(|url| url.reveal() == options.source.reveal()) {
        let problem =
            "the source is also this node's store: point DATABASE_URL at a new database, or unset it";
        return Err(ImportError::Usage(problem.to_owned()));
    }
    let required = match options.product {
        ImportSourceProduct::StateSet => "ves_events",
        ImportSourceProduct::Erc8004 => "trigger_conditions",
        #[cfg(feature = "casper")]
        ImportSourceProduct::CasperSidecar => return sidecar::check_source(&options.source).await,
        #[cfg(not(feature = "casper"))]
        ImportSourceProduct::CasperSidecar => return Ok(()),
        ImportSourceProduct::Cewce => "workflow_templates",
    };
    let source = source::SourceDatabaseSnapshot::open(&options.source).await?;
    // Bowline's own schema has tables with the same names, so rule that out as well.
    if source.has_table(required) && !source.has_table("change_epochs") {
        return Ok(());
    }
    let product = options.product.as_str();
    Err(ImportError::Usage(format!("database `{}` was not written by `{product}`", source.database())))
}

async fn run_on_node(
    config: Config,
    options: &Options,
    progress: &dyn ImportProgress,
) -> Result<ImportReport, ImportError> {
    let node = Box::pin(Node::for_maintenance(config.clone())).await?;
    let automation = node.automation().clone();
    let stop = ShutdownSignal::new();
    let importing = async {
        let result = Box::pin(import(&config, automation, options, progress)).await;
        stop.begin();
        result
    };
    let (report, stopped) = tokio::join!(importing, Box::pin(node.run(stop.begun())));
    let report = report?;
    stopped?;
    Ok(report)
}

async fn import(
    config: &Config,
    automation: bowline_causation::AutomationRegistry,
    options: &Options,
    progress: &dyn ImportProgress,
) -> Result<ImportReport, ImportError> {
    let mut import = ImportRun::begin(config, automation, options, progress).await?;
    match options.product {
        #[cfg(feature = "casper")]
        ImportSourceProduct::CasperSidecar => Box::pin(sidecar::run(&mut import)).await?,
        ImportSourceProduct::StateSet => Box::pin(stateset::run(&mut import)).await?,
        #[cfg(feature = "approvals")]
        ImportSourceProduct::Cewce => Box::pin(cewce::run(&mut import)).await?,
        #[cfg(feature = "triggers")]
        ImportSourceProduct::Erc8004 => Box::pin(erc_8004::run(&mut import)).await?,
        #[allow(unreachable_patterns, reason = "a build can leave out a product's subsystem")]
        other => {
            let product = other.as_str();
            let feature = match other {
                ImportSourceProduct::CasperSidecar => "casper",
                ImportSourceProduct::Cewce => "approvals",
                _ => "triggers",
            };
            return Err(ImportError::Usage(format!(
                "this build lacks the subsystem that replaces `{product}`: {}",
                bowline_runtime::build_advice(feature)
            )));
        }
    }
    Ok(import.report)
}
