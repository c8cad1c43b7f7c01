//! `cargo xtask bench` measures the performance of the release binary. `bench ingest` measures how many
//! signed events per second one node accepts on each store.
//!
//! It builds the release binary, runs a fresh node for each store, and drives it with the load generator
//! `bowline-bench` in a separate process. Each rate is compared with R, the rate at which one core verifies
//! signatures while doing nothing else. Each report states its settings and its machine, and goes to stdout.

mod actions;
mod agents;
mod anchor;
mod approvals;
mod bars;
pub(crate) mod builds;
mod casper;
mod chain;
mod checkpoints;
mod cluster;
mod commit;
mod compare;
mod delivery;
mod growth;
mod import;
mod load;
mod matching;
mod mcp;
mod node;
mod report;
mod triggers;
mod two_nodes;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};

use crate::postgres::{self, PrivatePostgres};
use crate::workspace::Workspace;
use builds::ProductBuild;
use load::{LoadGenerator, LoadReport, LoadShape, LoadTiming};
use node::BenchNodeProcess;
use report::{IngestBenchReport, IngestReportRow, RunEnvironment};

#[derive(Subcommand)]
pub(crate) enum Benchmark {
    /// Measure ingest over HTTP on SQLite and PostgreSQL, by batch size and connections
    ///
    /// Takes about five minutes.
    Ingest(Options),
    /// Measure ingest into a store with ten million events, and the cost of archival
    ///
    /// Needs about 1 KB per event in the temporary folder.
    Growth(growth::GrowthOptions),
    /// Measure a commitment of ten million events, its proofs, and a node's start and idle memory on that store
    ///
    /// Takes about five minutes, and 1 KB per event in the temporary folder.
    Commit(Options),
    /// Measure the rate and gas of anchoring a backlog of commitments on anvil
    Anchor(Options),
    /// Measure indexing against Ponder, matching and delivery
    Triggers(triggers::TriggersOptions),
    /// Measure how fast a Casper sidecar ingests events, and serves them over REST, JSON-RPC and its event stream
    Casper(Options),
    /// Measure the contract chain against EVM nodes: calls, transfers, receipts, roots, a follower and a start
    ///
    /// Creates ten million keys and a million blocks, which need several gigabytes in the temporary folder.
    Chain(chain::ChainOptions),
    /// Measure agents against a NATS server: rates, latencies, starts, memory, a burst and sustained load
    ///
    /// Takes about forty minutes.
    Agents(agents::AgentsOptions),
    /// Measure votes, an inbox among a million approval requests, the projection and proofs
    Approvals(Options),
    /// Measure durable HTTP calls against Restate and DBOS, and the idle cost of 100,000 calls that await approval
    Actions(Options),
    /// Measure the time and memory of writing and verifying audits of 10,000 and 100,000 calls
    Audit(Options),
    /// Measure calls under a limit on their total, after 1,000 and after a million earlier calls
    Totals(Options),
    /// Measure the time that guarding adds to an MCP tool that needs no approval
    Mcp(Options),
    /// Measure a StateSet import against ingest, and its memory at 100,000 and a million events
    Import(Options),
    /// Measure ingest with and without the checkpoint log, and a checkpoint's cost up to a million commitments
    Checkpoints(Options),
    /// Measure durable messages and failover on three nodes, against three members of etcd
    ///
    /// Takes about five minutes. With --compare or --base-binary it also compares the rates of an unclustered node.
    Cluster(Options),
}

#[derive(Args, Default)]
pub(crate) struct Options {
    /// Measure less (for `ingest` 2 s instead of 8 s each)
    #[arg(long)]
    quick: bool,

    /// Also write the report to FILE, replacing this benchmark's previous report there
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,

    /// Measure this binary instead of building one; its generator `bowline-bench` is in the same folder
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,

    /// Measure COMMIT beside this build, turn by turn, and print both with their ratios
    ///
    /// COMMIT is built in a worktree below the target folder, which later runs use again. Every row is measured
    /// for the base, for this, for the base and so on: see --pairs. One generator, this build's,
    /// drives the nodes of both; `commit` and `growth` run each build's own.
    #[arg(long, value_name = "COMMIT")]
    compare: Option<String>,

    /// Compare with this node binary instead of building one; --compare then only names it in the report
    #[arg(long, value_name = "FILE")]
    base_binary: Option<PathBuf>,

    /// Pairs of measurements for each row of a comparison [default: 3, or 2 with --quick]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..))]
    pairs: Option<u8>,
}

impl Options {
    fn is_comparison(&self) -> bool {
        self.compare.is_some() || self.base_binary.is_some()
    }

    fn pairs(&self) -> u8 {
        self.pairs.unwrap_or(if self.quick { PAIRS_QUICK } else { PAIRS })
    }
}

const ADMIN_API_KEY: &str = "bench_admin_key";
const FULL_TIMING: LoadTiming = LoadTiming { seconds: 8, warmup_secs: 2 };
const QUICK_TIMING: LoadTiming = LoadTiming { seconds: 2, warmup_secs: 1 };
/// The number of measurement pairs for each row of a comparison.
const PAIRS: u8 = 3;
const PAIRS_QUICK: u8 = 2;

/// The workloads that each store is measured with.
const LOAD_SHAPES: [LoadShape; 8] = [
    LoadShape { batch: 1, connections: 1, streams: 1, rate: None },
    LoadShape { batch: 1, connections: 16, streams: 1, rate: None },
    LoadShape { batch: 1, connections: 64, streams: 1, rate: None },
    LoadShape { batch: 1, connections: 64, streams: 16, rate: None },
    LoadShape { batch: 100, connections: 1, streams: 1, rate: None },
    LoadShape { batch: 100, connections: 16, streams: 1, rate: None },
    LoadShape { batch: 100, connections: 16, streams: 16, rate: None },
    LoadShape { batch: 100, connections: 64, streams: 1, rate: None },
];

/// The workloads that are also measured at half of their peak rate, and over TLS to PostgreSQL.
const MAIN_LOAD_SHAPES: [LoadShape; 2] = [
    LoadShape { batch: 1, connections: 64, streams: 1, rate: None },
    LoadShape { batch: 100, connections: 16, streams: 1, rate: None },
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BenchStore {
    Sqlite,
    Postgres,
}

impl BenchStore {
    const ALL: [BenchStore; 2] = [BenchStore::Sqlite, BenchStore::Postgres];

    fn name(self) -> &'static str {
        match self {
            BenchStore::Sqlite => "sqlite",
            BenchStore::Postgres => "postgres",
        }
    }
}

/// Runs the benchmark and writes the report. Returns `false` if a load run counted errors.
pub(crate) fn run(workspace: &Workspace, benchmark: &Benchmark) -> Result<bool> {
    match benchmark {
        Benchmark::Ingest(options) if options.is_comparison() => compare::ingest(workspace, options),
        Benchmark::Commit(options) if options.is_comparison() => compare::commit(workspace, options),
        Benchmark::Growth(options) if options.common.is_comparison() => compare::growth(workspace, options),
        Benchmark::Anchor(options) if options.is_comparison() => compare::anchor(workspace, options),
        Benchmark::Triggers(options) if options.common.is_comparison() => {
            compare::triggers(workspace, options)
        }
        Benchmark::Casper(options) if options.is_comparison() => bail!("`bench casper` compares no builds"),
        Benchmark::Approvals(options) if options.is_comparison() => {
            bail!("`bench approvals` compares no builds")
        }
        Benchmark::Growth(options) => growth::run(workspace, options),
        Benchmark::Commit(options) => commit::run(workspace, options),
        Benchmark::Actions(options) => actions::run(workspace, options),
        Benchmark::Audit(options) => actions::audit::run(workspace, options),
        Benchmark::Totals(options) => actions::totals::run(workspace, options),
        Benchmark::Mcp(options) => mcp::run(workspace, options),
        Benchmark::Import(options) => import::run(workspace, options),
        Benchmark::Checkpoints(options) => checkpoints::run(workspace, options),
        Benchmark::Chain(options) => chain::run(workspace, options),
        Benchmark::Cluster(options) => cluster::run(workspace, options),
        Benchmark::Ingest(options) => ingest(workspace, options),
        Benchmark::Casper(options) => casper::run(workspace, options),
        Benchmark::Agents(options) => agents::run(workspace, options),
        Benchmark::Approvals(options) => approvals::run(workspace, options),
        Benchmark::Anchor(options) => anchor::run(workspace, options),
        Benchmark::Triggers(options) if options.only == Some(triggers::TriggerBenchStage::Deliveries) => {
            triggers::run_deliveries(workspace, &options.common)
        }
        Benchmark::Triggers(options) if options.only.is_some() => {
            bail!("this stage runs alone only in a comparison; give --compare or --base-binary")
        }
        Benchmark::Triggers(options) => triggers::run(workspace, &options.common),
    }
}

fn ingest(workspace: &Workspace, options: &Options) -> Result<bool> {
    let build = build(workspace, options)?;
    let timing = timing(options);
    let generator = LoadGenerator { program: &build.generator, api_key: ADMIN_API_KEY, timing };
    let scratch = scratch_dir()?;
    let postgres = PrivatePostgres::start_for_benchmarks()?;
    let mut report = IngestBenchReport::new(RunEnvironment {
        command: format!("cargo xtask bench ingest{}", format_options(options)),
        generator: build.generator.name(),
        machine: report::describe_machine(scratch.path())?,
        postgres: describe_postgres_settings(&postgres)?,
        timing,
    });

    let verify_before = generator.verify_per_sec()?;
    eprintln!("R before: {verify_before:.0} verifications/s");
    for store in BenchStore::ALL {
        let database_url = match store {
            BenchStore::Sqlite => None,
            BenchStore::Postgres => Some(postgres.create_database("bench_ingest")?),
        };
        measure(store, &build, &generator, scratch.path(), database_url, &mut report)?;
        eprintln!("{}", report.table());
    }
    report.set_two_nodes(two_nodes::measure(&build, &generator, scratch.path(), &postgres)?);
    measure_over_tls(&build, &generator, scratch.path(), &postgres, &mut report)?;
    let verify_after = generator.verify_per_sec()?;
    eprintln!("R after: {verify_after:.0} verifications/s");
    report.set_verify_rate(verify_before, verify_after)?;
    publish(options, "ingest", &report.markdown())?;
    Ok(check_no_errors(report.errors()))
}

/// Runs every workload against one node and then stops it.
fn measure(
    store: BenchStore,
    build: &ProductBuild,
    generator: &LoadGenerator<'_>,
    scratch: &Path,
    database_url: Option<String>,
    report: &mut IngestBenchReport,
) -> Result<()> {
    let node = start_node(&build.node, &scratch.join(store.name()), database_url.as_deref())?;
    for shape in LOAD_SHAPES {
        let full = measure_shape(store, generator, &node, shape)?;
        let half = LoadShape { rate: Some((full.events_per_sec / 2.0) as u32), ..shape };
        report.add(IngestReportRow { store: store.name(), shape, load: full });
        if MAIN_LOAD_SHAPES.contains(&shape) {
            let load = measure_shape(store, generator, &node, half)?;
            report.add(IngestReportRow { store: store.name(), shape: half, load });
        }
    }
    let peak_kib = node.peak_memory_kib()?;
    node.stop()?;
    report.add_peak_memory(store.name(), peak_kib);
    let writer =
        generator.measure_writer(&scratch.join(store.name()).join("writer"), database_url.as_deref())?;
    eprintln!("{} one transaction an event: {writer:.0} events/s", store.name());
    report.add_writer(store.name(), writer);
    Ok(())
}

/// Measures a node that connects to PostgreSQL over TLS. TLS stays enabled on the server afterwards.
fn measure_over_tls(
    build: &ProductBuild,
    generator: &LoadGenerator<'_>,
    scratch: &Path,
    postgres: &PrivatePostgres,
    report: &mut IngestBenchReport,
) -> Result<()> {
    postgres.enable_tls()?;
    let url = format!("{}?sslmode=require", postgres.create_database("bench_tls")?);
    let node = start_node(&build.node, &scratch.join("tls"), Some(&url))?;
    for shape in MAIN_LOAD_SHAPES {
        report.add(IngestReportRow {
            store: "postgres, TLS",
            shape,
            load: measure_shape(BenchStore::Postgres, generator, &node, shape)?,
        });
    }
    node.stop()
}

fn measure_shape(
    store: BenchStore,
    generator: &LoadGenerator<'_>,
    node: &BenchNodeProcess,
    shape: LoadShape,
) -> Result<LoadReport> {
    let result = generator.ingest(&node.url(), shape);
    let load = result.with_context(|| {
        format!("{} with {shape}; the node's log says:\n{}", store.name(), node.log_tail())
    })?;
    eprintln!("{} {shape}: {:.0} events/s, {} errors", store.name(), load.events_per_sec, load.errors);
    Ok(load)
}

/// Starts a fresh node with default settings.
fn start_node(binary: &Path, folder: &Path, database_url: Option<&str>) -> Result<BenchNodeProcess> {
    BenchNodeProcess::start(&node::NodeLaunchOptions {
        binary,
        folder,
        api_key: ADMIN_API_KEY,
        database_url,
        config: None,
        environment: &[],
    })
}

fn timing(options: &Options) -> LoadTiming {
    if options.quick { QUICK_TIMING } else { FULL_TIMING }
}

fn scratch_dir() -> Result<tempfile::TempDir> {
    let created = tempfile::Builder::new().prefix("bowline-bench-").tempdir();
    created.context("cannot make a temporary directory for the nodes")
}

fn build(workspace: &Workspace, options: &Options) -> Result<ProductBuild> {
    match &options.binary {
        Some(binary) => ProductBuild::from_binary(binary),
        None => ProductBuild::from_working_tree(workspace),
    }
}

fn describe_postgres_settings(postgres: &PrivatePostgres) -> Result<String> {
    let settings = postgres::SETTINGS.map(|(name, value)| format!("{name}={value}")).join(", ");
    Ok(format!(
        "{}: {settings}; {} files of its log made before",
        postgres.version()?,
        postgres::PREALLOCATED_WAL_SEGMENTS
    ))
}

/// Formats the options for the report, omitting the directories of binaries, which are specific to this
/// machine.
fn format_options(options: &Options) -> String {
    let file_name = |path: &Option<PathBuf>| {
        path.as_deref().and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned())
    };
    let mut words = String::new();
    if options.quick {
        words.push_str(" --quick");
    }
    for (option, value) in [
        ("--binary", file_name(&options.binary)),
        ("--compare", options.compare.clone()),
        ("--base-binary", file_name(&options.base_binary)),
        ("--pairs", options.pairs.map(|pairs| pairs.to_string())),
    ] {
        words.extend(value.map(|value| format!(" {option} {value}")));
    }
    words
}

/// Prints the report, and writes it to the file of `--output`.
fn publish(options: &Options, name: &str, block: &str) -> Result<()> {
    println!("{block}");
    if let Some(output) = &options.output {
        report::write(output, name, block)?;
        eprintln!("written to {}", output.display());
    }
    Ok(())
}

/// `true` if all requests succeeded.
fn check_no_errors(errors: u64) -> bool {
    if errors > 0 {
        eprintln!("error: {errors} requests failed under load; the rates above are not to be trusted");
    }
    errors == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_options_omit_binary_directories() {
        let options = Options {
            quick: true,
            binary: Some("target/release/bowline".into()),
            compare: Some("v0.1.0".to_owned()),
            ..Options::default()
        };
        assert_eq!(format_options(&options), " --quick --binary bowline --compare v0.1.0");
        assert!(options.is_comparison());
        let once = Options { pairs: Some(1), ..Options::default() };
        assert_eq!((options.pairs(), once.pairs(), Options::default().pairs()), (2, 1, 3));
        assert_eq!(format_options(&once), " --pairs 1");
        assert_eq!(format_options(&Options::default()), "");
    }

    #[test]
    fn load_configurations_are_unique_and_cover_batch_and_connection_counts() {
        for (index, shape) in LOAD_SHAPES.iter().enumerate() {
            assert!(!LOAD_SHAPES[..index].contains(shape), "{shape} is there twice");
        }
        for batch in [1, 100] {
            for connections in [1, 16, 64] {
                assert!(LOAD_SHAPES.contains(&LoadShape { batch, connections, streams: 1, rate: None }));
            }
        }
    }
}
