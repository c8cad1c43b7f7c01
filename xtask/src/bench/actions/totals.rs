//! `cargo xtask bench totals` checks that a limit on a total costs the same however many calls it sums.
//!
//! A million real calls would take most of an hour, so the earlier calls are written straight into the two
//! tables that the check reads. A last call proves that the node counts them.

use std::fmt::Write as _;
use std::fs;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{ActionsBenchmark, refund_request};
use crate::bench::bars::{self, TargetCheck};
use crate::bench::node::BenchNodeProcess;
use crate::bench::{Options, format_options, publish, report, scratch_dir};
use crate::workspace::Workspace;

const FEW_CALLS: u32 = 1_000;
const MANY_CALLS: u32 = 1_000_000;
/// The total above which a call needs approval. Each call adds 1.
const LIMIT: u32 = 10_000_000;
/// The earlier calls span a little more than the window, so that it starts among them during the whole run.
const SPAN_SECS: u32 = 24 * 3_600 + 600;
const ROUNDS: u32 = 3;
/// Two rates count as equal down to this percentage.
const RATE_PERCENT_MIN: f64 = 80.0;

/// A node whose only total has a history.
struct NodeWithTotal {
    node: BenchNodeProcess,
    earlier_calls: u32,
    measured_calls: u32,
    mean_calls_per_sec: f64,
}

/// Runs the benchmark and writes the report. Returns `false` if a full run misses the target.
pub(in crate::bench) fn run(workspace: &Workspace, options: &Options) -> Result<bool> {
    ensure!(!options.is_comparison(), "`bench totals` does not compare builds");
    let scratch = scratch_dir()?;
    let bench = ActionsBenchmark::new(workspace, options, scratch.path())?;
    let mut nodes = [bench.start_with_total("few", FEW_CALLS)?, bench.start_with_total("many", MANY_CALLS)?];
    let timing = json!({ "warmup_secs": 1, "seconds": if options.quick { 2 } else { 5 } });
    for _ in 0..ROUNDS {
        for measured in &mut nodes {
            let load = bench.load(&request(&measured.node, 1, false), timing.clone())?.validated()?;
            measured.measured_calls += load.calls;
            measured.mean_calls_per_sec += load.calls_per_sec / f64::from(ROUNDS);
        }
    }
    let percent = 100.0 * nodes[1].mean_calls_per_sec / nodes[0].mean_calls_per_sec;

    let mut text = String::from("<!-- bench totals begin -->\n\n");
    writeln!(text, "- Command: `cargo xtask bench totals{}`", format_options(options))?;
    writeln!(text, "- Machine: {}\n", report::describe_machine(bench.scratch)?)?;
    text.push_str("| Earlier calls | Calls/s |\n|---:|---:|\n");
    for measured in nodes {
        // This amount exceeds the limit only if the node counts nine in ten of the earlier calls.
        let amount = LIMIT - measured.measured_calls - measured.earlier_calls / 10 * 9;
        bench.load(&request(&measured.node, amount, true), json!({ "count": 1 }))?;
        writeln!(text, "| {} | {:.0} |", measured.earlier_calls, measured.mean_calls_per_sec)?;
        measured.node.stop()?;
    }
    text.push('\n');
    let label = format!("Rate after {MANY_CALLS} calls relative to {FEW_CALLS}");
    let checks = [TargetCheck::at_least(&label, percent, "%", RATE_PERCENT_MIN)];
    bars::write(&mut text, &checks)?;
    publish(options, "totals", &(text + "\n<!-- bench totals end -->"))?;
    Ok(bars::all_targets_met(&checks) || options.quick)
}

impl ActionsBenchmark<'_> {
    /// Starts a node on PostgreSQL whose refunds all share one total.
    fn start_with_total(&self, name: &str, earlier_calls: u32) -> Result<NodeWithTotal> {
        let database = self.postgres.create_database(&format!("bench_{name}"))?;
        let node = self.start_node(name, Some(&database))?;
        let folder = self.scratch.join(name);
        let file = folder.join("bowline.yaml");
        let rule = format!("{{total: amount, within: 24h, op: gt, value: {LIMIT}}}");
        fs::write(&file, fs::read_to_string(&file)?.replace("{field: amount, op: gt, value: 100}", &rule))?;
        self.run_command(&node, &folder, "apply -f bowline.yaml")?;
        // The first call creates the total, whose ID only the node can derive.
        self.load(&request(&node, 1, false), json!({ "count": 1 }))?;
        self.execute(&database, &insert_earlier_calls(earlier_calls))?;
        self.execute(&database, "VACUUM ANALYZE counted_calls, call_totals")?;
        Ok(NodeWithTotal { node, earlier_calls, measured_calls: 0, mean_calls_per_sec: 0.0 })
    }
}

fn request(node: &BenchNodeProcess, amount: u32, needs_approval: bool) -> Value {
    let mut request = refund_request(node, needs_approval);
    request["body"]["arguments"]["amount"] = amount.into();
    request
}

/// SQL that adds evenly spaced calls of amount 1 to the only total, as `actions/src/tables/totals.rs` stores
/// them: in billionths, in buckets of four widths.
fn insert_earlier_calls(count: u32) -> String {
    format!(
        "WITH calls AS (
             SELECT extract(epoch FROM now())::bigint - number::bigint * {SPAN_SECS} / {count} AS second
             FROM generate_series(1, {count}) number
         ), counted AS (
             INSERT INTO counted_calls SELECT gen_random_uuid(), second * 1000000 FROM calls
         )
         INSERT INTO call_totals
         SELECT (SELECT total_id FROM call_totals LIMIT 1),
                (span::bigint << 40) + second - second % (1 << (6 * span)) AS bucket,
                (count(*) * 1000000000)::text
         FROM calls, generate_series(0, 3) span GROUP BY bucket
         ON CONFLICT (total_id, bucket)
         DO UPDATE SET amount = (call_totals.amount::numeric + excluded.amount::numeric)::text"
    )
}
