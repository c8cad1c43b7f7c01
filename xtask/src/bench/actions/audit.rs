//! `cargo xtask bench audit` checks that an audit's time is linear in its calls and its memory is constant.
//!
//! One call in ten awaits approval, so that the file has a bundle for it. The others succeed.

use std::fmt::Write as _;
use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::json;

use super::{ActionsBenchmark, ORGANIZATION, refund_request};
use crate::bench::bars::{self, TargetCheck};
use crate::bench::node::{BenchNodeProcess, memory_kib};
use crate::bench::{ADMIN_API_KEY, Options, format_options, publish, report, scratch_dir};
use crate::workspace::Workspace;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);
/// Two measurements, per call or in total, count as equal up to this percentage.
const GROWTH_PERCENT_MAX: f64 = 120.0;

/// The cost of one command.
struct AuditCommandCost {
    secs: f64,
    command_mib: f64,
    node_mib: f64,
}

/// Runs the benchmark and writes the report. Returns `false` if a full run misses a target.
pub(in crate::bench) fn run(workspace: &Workspace, options: &Options) -> Result<bool> {
    ensure!(!options.is_comparison(), "`bench audit` does not compare builds");
    let scratch = scratch_dir()?;
    let bench = ActionsBenchmark::new(workspace, options, scratch.path())?;
    let node = bench.start_node("audit", None)?;
    let small = if options.quick { 1_000 } else { 10_000 };
    let mut text = String::from("<!-- bench audit begin -->\n\n");
    writeln!(text, "- Command: `cargo xtask bench audit{}`", format_options(options))?;
    writeln!(text, "- Machine: {}\n", report::describe_machine(bench.scratch)?)?;
    text.push_str("| Calls | File | Writing | Node | Writer | Verifying | Verifier |\n|---:|---:|---:|---:|---:|---:|---:|\n");
    let mut measure = |total: u32, added: u32| -> Result<[AuditCommandCost; 2]> {
        bench.load(&refund_request(&node, true), json!({ "count": added / 10 }))?;
        bench.load(&refund_request(&node, false), json!({ "count": added - added / 10 }))?;
        let writing = bench.measure_command(&node, "audit --out audit.ndjson")?;
        let verifying =
            bench.measure_command(&node, "verify audit audit.ndjson --proven-calls --csv --unpinned")?;
        let rows = fs::read_to_string(bench.scratch.join("output"))?.lines().count();
        ensure!(rows == total as usize + 1, "the audit of {total} calls has {rows} rows");
        writeln!(
            text,
            "| {total} | {} MiB | {:.1} s | {:.0} MiB | {:.0} MiB | {:.1} s | {:.0} MiB |",
            fs::metadata(bench.scratch.join("audit.ndjson"))?.len() >> 20,
            writing.secs,
            writing.node_mib,
            writing.command_mib,
            verifying.secs,
            verifying.command_mib,
        )?;
        Ok([writing, verifying])
    };
    let [small_writing, small_verifying] = measure(small, small)?;
    let [writing, verifying] = measure(10 * small, 9 * small)?;
    node.stop()?;
    let growth = |what: &str, ratio: f64| {
        TargetCheck::at_most(
            &format!("{what}, {} calls relative to {small}", 10 * small),
            100.0 * ratio,
            "%",
            GROWTH_PERCENT_MAX,
        )
    };
    let checks = [
        growth("Time to write, per call", writing.secs / small_writing.secs / 10.0),
        growth("Time to verify, per call", verifying.secs / small_verifying.secs / 10.0),
        growth("Memory of the node", writing.node_mib / small_writing.node_mib),
        growth("Memory of the writer", writing.command_mib / small_writing.command_mib),
        growth("Memory of the verifier", verifying.command_mib / small_verifying.command_mib),
    ];
    text.push('\n');
    bars::write(&mut text, &checks)?;
    publish(options, "audit", &(text + "\n<!-- bench audit end -->"))?;
    Ok(bars::all_targets_met(&checks) || options.quick)
}

impl ActionsBenchmark<'_> {
    /// Runs a command whose standard output goes to the file `output`.
    fn measure_command(&self, node: &BenchNodeProcess, line: &str) -> Result<AuditCommandCost> {
        let errors = self.scratch.join("errors");
        let mut command = Command::new(&self.binary);
        command.args(line.split(' ')).current_dir(self.scratch).env_clear().envs([
            ("BOWLINE_URL", node.url().as_str()),
            ("BOWLINE_API_KEY", ADMIN_API_KEY),
            ("BOWLINE_ORGANIZATION", ORGANIZATION),
        ]);
        command
            .stdin(Stdio::null())
            .stdout(fs::File::create(self.scratch.join("output"))?)
            .stderr(fs::File::create(&errors)?);
        let started = Instant::now();
        let mut child = command.spawn()?;
        let mut command_kib = 0;
        let mut node_kib = 0;
        let status = loop {
            // A process that has just exited reports no memory.
            command_kib = memory_kib(child.id(), "VmHWM:").unwrap_or(command_kib);
            node_kib = node_kib.max(node.memory_kib()?);
            if let Some(status) = child.try_wait()? {
                break status;
            }
            std::thread::sleep(SAMPLE_INTERVAL);
        };
        ensure!(status.success(), "`bowline {line}` failed: {}", fs::read_to_string(errors)?);
        Ok(AuditCommandCost {
            secs: started.elapsed().as_secs_f64(),
            command_mib: command_kib as f64 / 1024.0,
            node_mib: node_kib as f64 / 1024.0,
        })
    }
}
