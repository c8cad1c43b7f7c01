//! `cargo xtask bench actions` compares durable HTTP calls with Restate and DBOS, and measures the cost of
//! calls that await approval.
//!
//! The systems run one after another on loopback, with the same clients and receiver. A run fails unless the
//! receiver gets exactly one request per call.

mod approved_calls;
pub(super) mod audit;
pub(super) mod totals;

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::{Value, json};

use super::bars::{self, TargetCheck};
use super::load::run_generator;
use super::node::{BenchNodeProcess, NodeLaunchOptions};
use super::{ADMIN_API_KEY, Options, build, format_options, publish, report, scratch_dir};
use crate::postgres::{PrivatePostgres, free_port};
use crate::workspace::Workspace;
use crate::{npm, packages, python};

const RESTATE: [&str; 2] = ["@restatedev/restate-server@1.8.1", "@restatedev/restate-sdk@1.17.2"];
const DBOS: &str = "dbos==3.9.0 aiohttp==3.14.5";
const ORGANIZATION: &str = "11111111-1111-4111-8111-111111111111";
/// One organization's requests to one host may use four fifths of the workers, so 80 workers provide one per
/// client.
const SETTINGS: &str =
    "approvals: {enabled: true}\ntriggers: {delivery: {allow: [127.0.0.1], workers: 80}}\n";
const EVENTS: &str = "SELECT count(*) FROM ves_events";
const AWAITING_CALLS: &str = "SELECT count(*) FROM action_calls WHERE state = 'awaiting_approval'";
/// An idle PostgreSQL backend publishes its statistics within 10 seconds.
const STATISTICS_DELAY: Duration = Duration::from_secs(11);
/// Two idle measurements count as equal up to this percentage.
const GROWTH_PERCENT_MAX: f64 = 120.0;
/// A call writes two events, or six with an approval.
const APPROVED_PERCENT_MIN: f64 = 33.0;

struct ActionsBenchmark<'a> {
    root: &'a Path,
    scratch: &'a Path,
    target: PathBuf,
    binary: PathBuf,
    postgres: PrivatePostgres,
    receiver_port: u16,
    is_quick: bool,
}

#[derive(Deserialize)]
struct CallThroughput {
    calls: u32,
    received: u32,
    calls_per_sec: f64,
    p50_ms: f64,
    p99_ms: f64,
}

/// The process of a system that Bowline is compared with. It is killed on drop.
struct ComparedSystemProcess(Child);

/// Runs the benchmark and writes the report. Returns `false` if a full run misses a target.
pub(super) fn run(workspace: &Workspace, options: &Options) -> Result<bool> {
    ensure!(!options.is_comparison(), "`bench actions` does not compare builds");
    let scratch = scratch_dir()?;
    let bench = ActionsBenchmark::new(workspace, options, scratch.path())?;
    let sqlite = bench.throughput(&refund_request(&bench.start_node("sqlite", None)?, false))?;
    let (postgres, events_per_call) = bench.measure_on_postgres(|node| Ok(refund_request(node, false)))?;
    let (approved, events_per_approved_call) =
        bench.measure_on_postgres(|node| bench.approved_refund_request(node))?;
    let restate = bench.measure_restate()?;
    let dbos = bench.measure_dbos()?;
    let peer = restate.calls_per_sec.max(dbos.calls_per_sec);
    let mut checks = vec![
        TargetCheck::at_least(
            "SQLite, relative to the faster peer",
            100.0 * sqlite.calls_per_sec / peer,
            "%",
            150.0,
        ),
        TargetCheck::at_least(
            "PostgreSQL, relative to the faster peer",
            100.0 * postgres.calls_per_sec / peer,
            "%",
            100.0,
        ),
        TargetCheck::at_least(
            "PostgreSQL, calls with approval relative to those without",
            100.0 * approved.calls_per_sec / postgres.calls_per_sec,
            "%",
            APPROVED_PERCENT_MIN,
        ),
        TargetCheck::at_most("Events per call", events_per_call, "events", 2.0),
        TargetCheck::at_most("Events per call with approval", events_per_approved_call, "events", 6.0),
    ];
    let mut text = String::from("<!-- bench actions begin -->\n\n");
    writeln!(text, "- Command: `cargo xtask bench actions{}`", format_options(options))?;
    writeln!(
        text,
        "- Machine: {}\n- Peers: `{}`, `{DBOS}`\n",
        report::describe_machine(bench.scratch)?,
        RESTATE.join(" ")
    )?;
    text.push_str("| System | Calls/s | p50 | p99 |\n|---|---:|---:|---:|\n");
    for (name, row) in [
        ("Bowline, SQLite", sqlite),
        ("Bowline, PostgreSQL", postgres),
        ("Bowline, PostgreSQL, with approval", approved),
        ("Restate", restate),
        ("DBOS, PostgreSQL", dbos),
    ] {
        writeln!(
            text,
            "| {name} | {:.0} | {:.1} ms | {:.1} ms |",
            row.calls_per_sec, row.p50_ms, row.p99_ms
        )?;
    }
    checks.extend(bench.measure_backlog(&mut text)?);
    bars::write(&mut text, &checks)?;
    publish(options, "actions", &(text + "\n<!-- bench actions end -->"))?;
    Ok(bars::all_targets_met(&checks) || options.quick)
}

impl<'a> ActionsBenchmark<'a> {
    fn new(workspace: &'a Workspace, options: &Options, scratch: &'a Path) -> Result<Self> {
        Ok(Self {
            root: workspace.root(),
            scratch,
            target: workspace.metadata()?.target_directory.into_std_path_buf(),
            binary: build(workspace, options)?.node,
            postgres: PrivatePostgres::start_for_benchmarks()?,
            receiver_port: free_port()?,
            is_quick: options.quick,
        })
    }

    /// Measures throughput on PostgreSQL, and also returns the events per call.
    fn measure_on_postgres(
        &self,
        request: impl FnOnce(&BenchNodeProcess) -> Result<Value>,
    ) -> Result<(CallThroughput, f64)> {
        let database = self.postgres.create_database("bench_actions")?;
        let node = self.start_node("postgres", Some(&database))?;
        let target = request(&node)?;
        self.load(&target, json!({ "count": 1 }))?;
        let before = self.query(&database, EVENTS)?;
        let throughput = self.throughput(&target)?;
        node.stop()?;
        let events_per_call = (self.query(&database, EVENTS)? - before) / f64::from(throughput.calls);
        // Drop the database, so that its autovacuum and checkpoints do not run while the peers are measured.
        self.execute(&self.postgres.url(), "DROP DATABASE bench_actions WITH (FORCE)")?;
        fs::remove_dir_all(self.scratch.join("postgres"))?;
        Ok((throughput, events_per_call))
    }

    /// Appends a table of an idle node's costs at two backlog sizes, and compares them.
    fn measure_backlog(&self, text: &mut String) -> Result<Vec<TargetCheck>> {
        let database = self.postgres.create_database("bench_backlog")?;
        let node = self.start_node("backlog", Some(&database))?;
        let (small, large, idle_secs) = if self.is_quick { (30, 300, 3) } else { (10_000, 100_000, 60) };
        let counters = || -> Result<[f64; 2]> {
            let read = |sum: &str| {
                self.query(
                    &self.postgres.url(),
                    &format!("SELECT {sum} FROM pg_stat_database WHERE datname = 'bench_backlog'"),
                )
            };
            Ok([read("xact_commit + xact_rollback")?, read("tup_returned")?])
        };
        text.push_str("\n| Calls awaiting approval | Memory | Idle transactions/s | Idle rows read/s |\n|---:|---:|---:|---:|\n");
        let mut measure = |total: u32, added: u32| -> Result<[f64; 3]> {
            let load = self.load(&refund_request(&node, true), json!({ "count": added }))?;
            ensure!(load.received == 0, "a call was sent without approval");
            self.wait_until_idle(&database)?;
            let before = counters()?;
            std::thread::sleep(Duration::from_secs(idle_secs));
            let after = counters()?;
            let awaiting = self.query(&database, AWAITING_CALLS)?;
            ensure!(awaiting >= f64::from(total), "only {awaiting} of {total} calls still await approval");
            let [transactions, rows] = [0, 1].map(|index| (after[index] - before[index]) / idle_secs as f64);
            let memory = node.memory_kib()? as f64 / 1024.0;
            writeln!(text, "| {total} | {memory:.0} MiB | {transactions:.1} | {rows:.0} |")?;
            Ok([memory, transactions, rows])
        };
        let few = measure(small, small)?;
        let many = measure(large, large - small)?;
        text.push('\n');
        node.stop()?;
        let growth = |(index, name): (usize, &str)| {
            let percent = 100.0 * many[index] / few[index].max(1.0);
            TargetCheck::at_most(
                &format!("{name}, {large} calls relative to {small}"),
                percent,
                "%",
                GROWTH_PERCENT_MAX,
            )
        };
        Ok(["Memory", "Idle transactions", "Idle rows read"].into_iter().enumerate().map(growth).collect())
    }

    /// Waits until approval requests and projections are no longer being inserted.
    fn wait_until_idle(&self, database: &str) -> Result<()> {
        const ROUNDS_MAX: usize = 200;
        /// Periodic tasks insert a few rows.
        const IDLE_ROWS_MAX: f64 = 100.0;
        let inserted = || {
            self.query(
                database,
                "SELECT tup_inserted FROM pg_stat_database WHERE datname = current_database()",
            )
        };
        for _ in 0..ROUNDS_MAX {
            let before = inserted()?;
            std::thread::sleep(STATISTICS_DELAY);
            if self.is_quick || inserted()? - before < IDLE_ROWS_MAX {
                return Ok(());
            }
        }
        anyhow::bail!("the node did not become idle")
    }

    /// Starts a node with the refund example applied.
    fn start_node(&self, name: &str, database_url: Option<&str>) -> Result<BenchNodeProcess> {
        let folder = self.scratch.join(name);
        let config = self.scratch.join("node.yaml");
        fs::write(&config, SETTINGS)?;
        let node = BenchNodeProcess::start(&NodeLaunchOptions {
            binary: &self.binary,
            folder: &folder,
            api_key: ADMIN_API_KEY,
            database_url,
            config: Some(&config),
            environment: &[],
        })?;
        let example = fs::read_to_string(self.root.join("examples/refund/bowline.yaml"))?;
        fs::write(
            folder.join("bowline.yaml"),
            example
                .replace("    callers:", "    open_calls_max: 1000000\n    callers:")
                .replace("total: amount, per: [order], within: 7d", "field: amount")
                .replace(r#", pattern: "^[a-z0-9-]+$""#, "")
                .replace("client:support", "client:*"),
        )?;
        for line in ["approvals add-person reviewer --roles FINANCE", "apply -f bowline.yaml"] {
            self.run_command(&node, &folder, line)?;
        }
        Ok(node)
    }

    /// Runs a command as the node's administrator, with the variables of the refund example.
    fn run_command(&self, node: &BenchNodeProcess, folder: &Path, line: &str) -> Result<()> {
        let mut command = Command::new(&self.binary);
        command.args(line.split(' ')).current_dir(folder).env_clear().envs([
            ("BOWLINE_URL", node.url().as_str()),
            ("BOWLINE_API_KEY", ADMIN_API_KEY),
            ("BOWLINE_ORGANIZATION", ORGANIZATION),
            ("BOWLINE_OUTPUT", "json"),
            ("PAY_URL", &url(self.receiver_port)),
            ("PAY_KEY", "bench_payment_key"),
        ]);
        run_generator::<Value>(&mut command, line).map(drop)
    }

    /// Restate asks GitHub for its latest release even without telemetry, so it runs in a network namespace with only loopback.
    /// The PID namespace ends the servers together with the load generator.
    fn measure_restate(&self) -> Result<CallThroughput> {
        const SCRIPT: &str = r#""$IP" link set lo up
            "$NODE" "$SERVICE" 9080 "$RECEIVER" > /dev/null &
            "$SERVER" > /dev/null &
            "$NODE" "$LOAD" "$1" > /dev/null
            "$NODE" "$LOAD" "$2""#;
        let modules = npm::find_or_install(&self.target, "npm-restate", &RESTATE)?;
        let service = modules.with_file_name("restate.mjs");
        fs::copy(self.script("restate.mjs"), &service)?;
        let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "x64" };
        let registration = json!({
            "url": url(9070) + "/deployments", "headers": {}, "body": { "uri": url(9080) }, "expected": "payments",
        });
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "--pid", "--kill-child", "sh", "-ec", SCRIPT, "sh"]);
        command.arg(self.generator_argument(&registration, json!({ "count": 1 })));
        command.arg(self.generator_argument(&peer_refund_request(8080), self.timing()));
        command.current_dir(self.scratch).env_clear().envs([
            ("IP", packages::program_from_package("iproute2", "ip")?),
            ("NODE", npm::node()?),
            ("LOAD", self.script("load.mjs")),
            ("SERVICE", service),
            (
                "SERVER",
                modules.join(format!("@restatedev/restate-server-linux-{architecture}/bin/restate-server")),
            ),
        ]);
        command.env("RECEIVER", url(self.receiver_port)).envs([
            ("RESTATE_DISABLE_TELEMETRY", "true"),
            ("RESTATE_LOGGING", "ERROR"),
            ("RESTATE_LOG_FILTER", "error,octocrab=off"),
            ("RESTATE_LISTEN_MODE", "tcp"),
            ("RESTATE_BIND_IP", "127.0.0.1"),
            ("RESTATE_ADVERTISED_HOST", "127.0.0.1"),
        ]);
        run_generator::<CallThroughput>(&mut command, "Restate in a network namespace")?.validated()
    }

    fn measure_dbos(&self) -> Result<CallThroughput> {
        let mut command = Command::new(python::find_or_install(&self.target, "python-dbos", DBOS)?);
        let database = self.postgres.create_database("bench_dbos")?.replace("postgres://", "postgresql://");
        let port = free_port()?;
        command.arg(self.script("dbos_service.py")).args([
            port.to_string(),
            url(self.receiver_port),
            database,
        ]);
        let _service = self.spawn(command.env_clear())?;
        self.throughput(&peer_refund_request(port))
    }

    fn throughput(&self, target: &Value) -> Result<CallThroughput> {
        self.load(target, self.timing())?.validated()
    }

    fn load(&self, target: &Value, extent: Value) -> Result<CallThroughput> {
        run_generator(
            Command::new(npm::node()?)
                .arg(self.script("load.mjs"))
                .arg(self.generator_argument(target, extent)),
            "the load generator",
        )
    }

    /// Builds the load generator's argument. `extent` holds a duration or a count.
    fn generator_argument(&self, target: &Value, mut extent: Value) -> String {
        extent["target"] = target.clone();
        extent["receiver_port"] = self.receiver_port.into();
        extent.to_string()
    }

    fn timing(&self) -> Value {
        let (warmup_secs, seconds) = if self.is_quick { (1, 3) } else { (10, 20) };
        json!({ "warmup_secs": warmup_secs, "seconds": seconds })
    }

    fn query(&self, database: &str, sql: &str) -> Result<f64> {
        self.execute(database, sql)?.trim().parse().with_context(|| format!("{sql}: expected a number"))
    }

    fn execute(&self, database: &str, sql: &str) -> Result<String> {
        let output =
            Command::new(self.postgres.bindir().join("psql")).args(["-XAtc", sql, database]).output()?;
        ensure!(output.status.success(), "{sql}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    fn spawn(&self, command: &mut Command) -> Result<ComparedSystemProcess> {
        let child = command.current_dir(self.scratch).stdin(Stdio::null()).stdout(Stdio::null()).spawn();
        child
            .map(ComparedSystemProcess)
            .with_context(|| format!("cannot run {}", command.get_program().display()))
    }

    fn script(&self, name: &str) -> PathBuf {
        self.root.join("xtask/src/bench/actions").join(name)
    }
}

impl CallThroughput {
    fn validated(self) -> Result<Self> {
        ensure!(self.received == self.calls, "{} calls sent {} requests", self.calls, self.received);
        ensure!(self.calls_per_sec > 0.0, "no call ended during the measurement");
        eprintln!("{:.0} calls/s", self.calls_per_sec);
        Ok(self)
    }
}

impl Drop for ComparedSystemProcess {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

fn refund_request(node: &BenchNodeProcess, needs_approval: bool) -> Value {
    let (amount, wait, expected) =
        if needs_approval { (140, 0, "awaiting_approval") } else { (40, 25, "refunded") };
    json!({
        "url": format!("{}/api/v1/actions/refund/calls?wait={wait}", node.url()),
        "headers": { "x-api-key": ADMIN_API_KEY, "x-organization-id": ORGANIZATION },
        "body": { "arguments": { "order": "$KEY", "amount": amount }, "idempotency_key": "$KEY" },
        "expected": expected,
    })
}

fn peer_refund_request(port: u16) -> Value {
    json!({
        "url": url(port) + "/payments/refund", "headers": { "idempotency-key": "$KEY" },
        "body": { "order": "$KEY", "amount": 40 }, "expected": "refunded",
    })
}

fn url(port: u16) -> String {
    format!("http://127.0.0.1:{port}")
}
