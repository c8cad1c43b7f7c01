//! `cargo xtask bench triggers` measures the path from chain logs to deliveries. The load generator takes the
//! measurements. This module starts it along with the chain, Redis and Ponder, the baseline, which indexes
//! the same contract on the same chain in the same run.

use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};
use serde::Deserialize;

use super::builds::{ProductBuild, ProgramInvocation};
use super::delivery::{self, DeliveryBenchResult, DeliveryWorkload, JobQueueBackend};
use super::load::run_generator;
use super::matching::{self, MatchingBenchResult};
use super::{Options, build, format_options, publish, report};
use crate::workspace::Workspace;
use crate::{anvil, npm};

/// Log counts for the run with both indexers and for the run with Bowline's alone.
const FULL: [u64; 2] = [100_000, 1_000_000];
const QUICK: [u64; 2] = [10_000, 50_000];

const DELIVERIES: [DeliveryWorkload; 5] = [
    DeliveryWorkload { events: 50_000, sequential_events: 500, tenants: 1, flags: &[] },
    DeliveryWorkload { events: 20_000, sequential_events: 100, tenants: 200, flags: &[] },
    DeliveryWorkload { events: 20_000, sequential_events: 100, tenants: 1, flags: &["--batch", "1"] },
    DeliveryWorkload { events: 10_000, sequential_events: 100, tenants: 1, flags: &["--via", "native"] },
    DeliveryWorkload { events: 10_000, sequential_events: 100, tenants: 1, flags: &["--via", "loopback"] },
];

const PEER: &str = "0.16.10";
const PEER_PACKAGES: [&str; 4] = ["ponder@0.16.10", "viem@2.57.20", "hono@4.13.19", "typescript@5.9.3"];
const PEER_FILES: [(&str, &str); 4] = [
    ("ponder.config.ts", include_str!("ponder/config.ts")),
    ("ponder.schema.ts", include_str!("ponder/schema.ts")),
    ("src/index.ts", include_str!("ponder/index.ts")),
    ("src/api/index.ts", include_str!("ponder/api.ts")),
];
const PEER_TIME_MAX: Duration = Duration::from_secs(1_200);

#[derive(Args)]
pub(crate) struct TriggersOptions {
    #[command(flatten)]
    pub(super) common: Options,

    /// Measure this stage alone; matching and indexing only in a comparison
    #[arg(long, value_enum, value_name = "STAGE")]
    pub(super) only: Option<TriggerBenchStage>,
}

/// A stage on the way from a chain's log to a webhook.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum TriggerBenchStage {
    Matching,
    Indexing,
    Deliveries,
}

#[derive(Deserialize)]
pub(super) struct IndexingBenchResult {
    pub(super) logs: u64,
    in_block: u64,
    contract: String,
    pub(super) rpc_logs_per_sec: f64,
    pub(super) indexed_logs_per_sec: f64,
    pub(super) ratio: f64,
    peak_memory_mib: Option<u64>,
}

/// Returns the log counts of the two runs.
pub(super) fn log_counts(quick: bool) -> [u64; 2] {
    if quick { QUICK } else { FULL }
}

/// Returns every combination of workload and queue. A quick run uses a tenth of the events.
pub(super) fn delivery_workloads(quick: bool) -> impl Iterator<Item = (JobQueueBackend, DeliveryWorkload)> {
    let parts = if quick { 10 } else { 1 };
    DELIVERIES.into_iter().flat_map(move |whole| {
        let amount = DeliveryWorkload {
            events: whole.events / parts,
            sequential_events: whole.sequential_events / parts,
            ..whole
        };
        JobQueueBackend::ALL.map(|queue| (queue, amount))
    })
}

/// A process that is killed when this value is dropped.
struct ChildProcessGuard(Child);

impl Drop for ChildProcessGuard {
    fn drop(&mut self) {
        // The process may have ended already.
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Runs the benchmark and writes the report.
pub(super) fn run(workspace: &Workspace, options: &Options) -> Result<bool> {
    let target = workspace.metadata()?.target_directory.into_std_path_buf();
    let anvil = anvil::find_or_install(&target)?;
    let modules = npm::find_or_install(&target, &format!("ponder-{PEER}"), &PEER_PACKAGES)?;
    let build = build(workspace, options)?;
    let matched = matching::measure(&build.generator, options.quick)?;
    let [both, alone] = log_counts(options.quick);
    let (chain, url) = start_anvil(&anvil)?;
    let with_peer = index_on(&build.generator, &url, both)?;
    eprintln!("Ponder indexes {both} logs");
    let peer_secs = run_ponder(&modules, &url, &with_peer.contract)?;
    drop(chain);
    let large = index(&build.generator, &anvil, alone)?;
    let delivered = deliver(&build, options.quick)?;
    let block = markdown(options, &[with_peer, large], peer_secs, &matched, &delivered)?;
    publish(options, "triggers", &block)?;
    Ok(true)
}

/// Implements `--only deliveries`.
pub(super) fn run_deliveries(workspace: &Workspace, options: &Options) -> Result<bool> {
    let mut text = String::from("<!-- bench deliveries begin -->\n\n");
    writeln!(text, "- Command: `cargo xtask bench triggers --only deliveries{}`", format_options(options))?;
    writeln!(text, "- Machine: {}", report::describe_machine(&std::env::temp_dir())?)?;
    write_deliveries(&mut text, &deliver(&build(workspace, options)?, options.quick)?)?;
    publish(options, "deliveries", &(text + "\n<!-- bench deliveries end -->"))?;
    Ok(true)
}

fn deliver(
    build: &ProductBuild,
    quick: bool,
) -> Result<Vec<(JobQueueBackend, DeliveryWorkload, DeliveryBenchResult)>> {
    let measure = |(queue, amount)| {
        Ok((queue, amount, delivery::measure(&build.node, &build.generator, queue, amount)?))
    };
    delivery_workloads(quick).map(measure).collect()
}

/// Indexes `logs` logs of a new chain.
pub(super) fn index(generator: &ProgramInvocation, anvil: &Path, logs: u64) -> Result<IndexingBenchResult> {
    let (_chain, url) = start_anvil(anvil)?;
    index_on(generator, &url, logs)
}

/// Returns the Linux number of the last core that this process may run on.
fn last_core() -> Result<String> {
    let status = fs::read_to_string("/proc/self/status").context("cannot read the cores of this process")?;
    let cores = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    let last = cores.and_then(|cores| cores.trim().rsplit([',', '-']).next());
    last.map(str::to_owned).context("Linux does not list the cores of this process")
}

/// Starts anvil pinned to one core, so that it gets the same resources with and without an indexer.
fn start_anvil(program: &Path) -> Result<(ChildProcessGuard, String)> {
    let mut command = Command::new("taskset");
    command.args(["--cpu-list", &last_core()?]).arg(program);
    command.args(["--host", "127.0.0.1", "--port", "0", "--gas-limit", "3000000000"]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child =
        command.spawn().context("cannot start anvil with `taskset`, which is part of util-linux")?;
    let stdout = child.stdout.take().context("anvil has no output")?;
    let running = ChildProcessGuard(child);
    let mut lines = BufReader::new(stdout).lines();
    for line in lines.by_ref() {
        if let Some(address) = line?.strip_prefix("Listening on ") {
            // Keep draining the output, so that a full pipe never blocks anvil.
            std::thread::spawn(move || lines.for_each(drop));
            return Ok((running, format!("http://{}", address.trim())));
        }
    }
    bail!("anvil ended without listening")
}

fn index_on(generator: &ProgramInvocation, url: &str, logs: u64) -> Result<IndexingBenchResult> {
    let mut command = generator.command();
    command.args(["index", "--output", "json", "--rpc-url", url, "--logs", &logs.to_string()]);
    run_generator(&mut command, &format!("{} index", generator.name()))
}

/// Runs Ponder and returns the seconds between the start and end of indexing in its log.
fn run_ponder(modules: &Path, url: &str, contract: &str) -> Result<f64> {
    let folder = tempfile::Builder::new().prefix("bowline-peer-").tempdir()?;
    fs::create_dir_all(folder.path().join("src/api"))?;
    for (name, text) in PEER_FILES {
        fs::write(folder.path().join(name), text)?;
    }
    fs::write(folder.path().join("package.json"), r#"{"private":true,"type":"module"}"#)?;
    std::os::unix::fs::symlink(modules, folder.path().join("node_modules"))?;
    let mut command = Command::new(npm::node()?);
    command.arg(modules.join("ponder/dist/esm/bin/ponder.js"));
    command.args([
        "--log-level",
        "info",
        "start",
        "--schema",
        "peer",
        "--port",
        "0",
        "--hostname",
        "127.0.0.1",
    ]);
    command.env("PEER_RPC", url).env("PEER_ADDRESS", contract).env("PONDER_TELEMETRY_DISABLED", "true");
    command.env("PEER_ABI", abi()?).env_remove("DATABASE_URL").current_dir(folder.path());
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit());
    let mut child = command.spawn().context("cannot start Ponder")?;
    let stdout = child.stdout.take().context("Ponder has no output")?;
    let _running = ChildProcessGuard(child);
    let mut began = None;
    let mut ponder_log = String::new();
    for line in BufReader::new(stdout).lines() {
        let line = line?;
        if line.contains("Started backfill indexing") {
            began = Some(Instant::now());
        }
        if line.contains("Completed backfill indexing") {
            let began = began.context("Ponder was done before it began")?;
            return Ok(began.elapsed().as_secs_f64());
        }
        if began.is_some_and(|began: Instant| began.elapsed() > PEER_TIME_MAX) {
            bail!("Ponder took more than {} s", PEER_TIME_MAX.as_secs());
        }
        writeln!(ponder_log, "{line}")?;
    }
    bail!("Ponder ended early:\n{ponder_log}")
}

/// Returns the event's ABI for Ponder.
fn abi() -> Result<String> {
    let artifact = include_str!("../../../contracts/artifacts/test/ERC8004Reputation.json");
    let artifact: serde_json::Value = serde_json::from_str(artifact).context("the registry's artifact")?;
    let items = artifact["abi"].as_array().context("the registry has no ABI")?;
    let is_event = |item: &&serde_json::Value| {
        let inputs = item["inputs"].as_array().map_or(0, Vec::len);
        item["type"] == "event" && item["name"] == "NewFeedback" && inputs == 11
    };
    let event = items.iter().find(is_event).context("the registry has no current NewFeedback")?;
    Ok(serde_json::json!([event]).to_string())
}

fn markdown(
    options: &Options,
    runs: &[IndexingBenchResult],
    peer_secs: f64,
    matched: &[MatchingBenchResult],
    delivered: &[(JobQueueBackend, DeliveryWorkload, DeliveryBenchResult)],
) -> Result<String> {
    let mut text = String::from("<!-- bench triggers begin -->\n\n");
    let machine = report::describe_machine(&std::env::temp_dir())?;
    writeln!(text, "- Command: `cargo xtask bench triggers{}`", format_options(options))?;
    writeln!(text, "- Machine: {machine}")?;
    writeln!(
        text,
        "- Chain: anvil on the same machine, pinned to one core, filled with `NewFeedback` of the current version; the endpoint alone: the \
         same logs asked for in ranges of 50 blocks and parsed; in the event log: decoded, signed, sequenced and durable in a \
         new SQLite store, with the checkpoint; the peer: Ponder {PEER} with its own embedded database, one row an event, \
         from its start of indexing to its end"
    )?;
    text.push_str("\n| logs | in a block | endpoint alone, logs/s | in the event log, logs/s | ratio | Ponder, logs/s | to Ponder | peak MiB |\n");
    text.push_str("|---:|---:|---:|---:|---:|---:|---:|---:|\n");
    for (place, run) in runs.iter().enumerate() {
        let rate = run.logs as f64 / peer_secs;
        let (peer, to_peer) = match place {
            0 => (format!("{rate:.0}"), format!("{:.1}", run.indexed_logs_per_sec / rate)),
            _ => ("–".to_owned(), "–".to_owned()),
        };
        writeln!(
            text,
            "| {} | {} | {:.0} | {:.0} | {:.2} | {peer} | {to_peer} | {} |",
            run.logs,
            run.in_block,
            run.rpc_logs_per_sec,
            run.indexed_logs_per_sec,
            run.ratio,
            run.peak_memory_mib.unwrap_or_default()
        )?;
    }
    matching::write(&mut text, matched)?;
    write_deliveries(&mut text, delivered)?;
    Ok(text + "\n<!-- bench triggers end -->")
}

fn write_deliveries(
    text: &mut String,
    delivered: &[(JobQueueBackend, DeliveryWorkload, DeliveryBenchResult)],
) -> Result<()> {
    text.push_str(
        "\nDeliveries: events appended over HTTP to a process that matches them, PostgreSQL, two worker processes, a receiver on \
         the same machine that answers at once. One tenant sends batches of 100, and many send single events. Then some events one \
         at a time, from the request that appends one to its webhook's arrival.\n\n",
    );
    text.push_str("| jobs through | tenants | events | deliveries/s | appended in s | came again | idle p50 ms | idle p99 ms | idle max ms |\n");
    text.push_str("|---|---:|---:|---:|---:|---:|---:|---:|---:|\n");
    for (queue, DeliveryWorkload { events, sequential_events: single, tenants, flags }, found) in delivered {
        let DeliveryBenchResult { deliveries_per_sec, appended_seconds, repeats, p50_ms, p99_ms, max_ms } =
            found;
        writeln!(
            text,
            "| {} | {tenants} | {events} and {single} | {deliveries_per_sec:.0} | {appended_seconds:.1} | {repeats} | \
             {p50_ms:.1} | {p99_ms:.1} | {max_ms:.1} |",
            [&[queue.name()], *flags].concat().join(" ")
        )?;
    }
    Ok(())
}
