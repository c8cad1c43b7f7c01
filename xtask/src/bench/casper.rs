//! `cargo xtask bench casper` checks the sidecar against its targets, using a Casper node that replays a
//! recorded network.
//!
//! The load generator starts the node under test and takes the measurements. This module sets the sizes and
//! writes the report.

use std::fmt::Write as _;

use anyhow::Result;
use serde::Deserialize;

use super::bars::{self, TargetCheck};
use super::load::run_generator;
use super::{Options, build, format_options, publish, report};
use crate::workspace::Workspace;

/// Number of events ingested in one burst, for a full and a quick run.
const EVENTS: (u32, u32) = (1_000_000, 50_000);
/// Number of blocks available for lookups, for a full and a quick run.
const BLOCKS: (u32, u32) = (1_000_000, 10_000);
const SECONDS: (u32, u32) = (10, 3);
const SUBSCRIBERS: u32 = 1_000;

#[derive(Deserialize)]
struct CasperBenchResults {
    events: u64,
    events_per_sec: f64,
    half_mib: f64,
    rss_mib: f64,
    blocks: u64,
    rest_per_sec: f64,
    rest_p99_ms: f64,
    rpc_per_sec: f64,
    rpc_p99_ms: f64,
    uncached_per_sec: f64,
    line_per_sec: f64,
    beside_per_sec: f64,
    subscribers: u64,
    heard_per_sec: f64,
    heard_p99_ms: f64,
}

/// Runs the benchmark and writes the report. Returns `false` if a full run misses a target.
pub(super) fn run(workspace: &Workspace, options: &Options) -> Result<bool> {
    let build = build(workspace, options)?;
    let of = |(full, quick): (u32, u32)| if options.quick { quick } else { full }.to_string();
    let mut command = build.generator.command();
    command.args(["casper", "--output", "json", "--subscribers", &SUBSCRIBERS.to_string()]);
    command.args(["--events", &of(EVENTS), "--blocks", &of(BLOCKS), "--seconds", &of(SECONDS)]);
    command.arg("--binary").arg(&build.node);
    let measured: CasperBenchResults =
        run_generator(&mut command, &format!("{} casper", build.generator.name()))?;
    let checks = measured.target_checks();
    publish(options, "casper", &markdown(&format_options(options), &measured, &checks)?)?;
    Ok(bars::all_targets_met(&checks) || options.quick)
}

impl CasperBenchResults {
    fn target_checks(&self) -> [TargetCheck; 7] {
        let rate = |what: &str, found, bar| TargetCheck::at_least(what, found, "a second", bar);
        let growth = 100.0 * (self.rss_mib / self.half_mib.max(1.0) - 1.0);
        let slowed = 100.0 * (1.0 - self.beside_per_sec / self.line_per_sec.max(1.0));
        [
            rate("events in", self.events_per_sec, 5_000.0),
            TargetCheck::at_most("growth of the node's memory in their second half", growth, "%", 10.0),
            rate("REST look-ups", self.rest_per_sec, 3_000.0),
            rate("cached JSON-RPC answers", self.rpc_per_sec, 10_000.0),
            // A Casper node allows 110 requests per second, of which a fifth is reserved for bursts.
            rate("JSON-RPC answers of the Casper node", self.uncached_per_sec, 80.0),
            TargetCheck::at_most(
                "slowdown of the event log by 200 events a second beside it",
                slowed,
                "%",
                10.0,
            ),
            TargetCheck::at_most("time until a reader has an event, p99", self.heard_p99_ms, "ms", 100.0),
        ]
    }
}

fn markdown(words: &str, found: &CasperBenchResults, checks: &[TargetCheck]) -> Result<String> {
    let mut text = String::from("<!-- bench casper begin -->\n\n");
    writeln!(text, "- Command: `cargo xtask bench casper{words}`")?;
    writeln!(text, "- Machine: {}", report::describe_machine(&std::env::temp_dir())?)?;
    writeln!(
        text,
        "- Load: {} events of a recorded network's shape (1.4 KB each on average), sent as fast as they are read, signed \
         and durable in SQLite; then look-ups of any of {} blocks, the same block over JSON-RPC, deploys that no node has, \
         and {} readers of 200 events a second, of whom a tenth measures. Node, its network, and all readers share the \
         machine.\n",
        found.events, found.blocks, found.subscribers
    )?;
    bars::write(&mut text, checks)?;
    text.push_str("\n| beside it | figure |\n|---|---:|\n");
    for (what, value, unit) in [
        ("memory after the last event", found.rss_mib, "MiB"),
        ("REST look-ups, p99", found.rest_p99_ms, "ms"),
        ("cached JSON-RPC answers, p99", found.rpc_p99_ms, "ms"),
        ("the event log's own intake", found.line_per_sec, "events a second"),
        ("events heard by the tenth that measures", found.heard_per_sec, "a second"),
    ] {
        writeln!(text, "| {what} | {value:.1} {unit} |")?;
    }
    text.push_str("\n<!-- bench casper end -->");
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_shows_results_and_targets() {
        let found = r#"{"events":1000000,"events_per_sec":6100.0,"half_mib":400,"rss_mib":420,"blocks":999999,
            "rest_per_sec":4000.0,"rest_p99_ms":30.0,"rpc_per_sec":9000.0,"rpc_p99_ms":12.0,"uncached_per_sec":88.0,
            "line_per_sec":20000.0,"beside_per_sec":19000.0,"subscribers":1000,"heard_per_sec":20000.0,"heard_p99_ms":90.0}"#;
        let found: CasperBenchResults = serde_json::from_str(found).unwrap();
        let text = markdown(" --quick", &found, &found.target_checks()).unwrap();
        for row in [
            "| events in | 6100.0 a second | at least 5000 | met |",
            "| growth of the node's memory in their second half | 5.0 % | at most 10 | met |",
            "| cached JSON-RPC answers | 9000.0 a second | at least 10000 | missed |",
            "| slowdown of the event log by 200 events a second beside it | 5.0 % | at most 10 | met |",
            "| memory after the last event | 420.0 MiB |",
        ] {
            assert!(text.contains(row), "{row} in {text}");
        }
    }
}
