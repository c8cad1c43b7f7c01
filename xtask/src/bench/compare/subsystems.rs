//! `bench anchor` and `bench triggers` for two builds.
//!
//! Anchoring, indexing and matching run inside the generator, so each build's own generator measures them.
//! Deliveries are made by node processes, and this build's generator drives both. Ponder is omitted, because
//! it does not depend on the build.

use anyhow::Result;

use super::table::{ComparisonTable, MetricColumn};
use super::{BuildPair, make_builds, measure_alternately, publish_comparison};
use crate::anvil;
use crate::bench::anchor::AnchorBenchRun;
use crate::bench::builds::ProductBuild;
use crate::bench::triggers::{TriggerBenchStage, TriggersOptions};
use crate::bench::{Options, anchor as anchoring, delivery, matching, triggers as indexing};
use crate::workspace::Workspace;

const ANCHORS: [MetricColumn; 2] =
    [MetricColumn { name: "anchors/s", decimals: 0 }, MetricColumn { name: "gas each", decimals: 0 }];
const MATCHES: [MetricColumn; 3] = [
    MetricColumn { name: "events/s", decimals: 0 },
    MetricColumn { name: "put in within s", decimals: 1 },
    MetricColumn { name: "bytes a trigger", decimals: 0 },
];
const LOGS: [MetricColumn; 3] = [
    MetricColumn { name: "ratio to the endpoint", decimals: 2 },
    MetricColumn { name: "endpoint alone, logs/s", decimals: 0 },
    MetricColumn { name: "in the event log, logs/s", decimals: 0 },
];
const DELIVERIES: [MetricColumn; 3] = [
    MetricColumn { name: "deliveries/s", decimals: 0 },
    MetricColumn { name: "idle p50 ms", decimals: 1 },
    MetricColumn { name: "idle p99 ms", decimals: 1 },
];

/// Compares anchoring. The builds alternate, and each performs all of its runs in one process.
pub(in crate::bench) fn anchor(workspace: &Workspace, options: &Options) -> Result<bool> {
    let builds = make_builds(workspace, options)?;
    let target = workspace.metadata()?.target_directory.into_std_path_buf();
    let anvil = anvil::find_or_install(&target)?;
    let pairs = measure_alternately(&builds, options, |side| {
        anchoring::measure(&builds.get(side).generator, &anvil, options.quick)
    })?;
    let mut table = ComparisonTable::new(&["commitments", "streams", "in a transaction"], &ANCHORS);
    let runs_count =
        pairs.iter().flat_map(|pair| [pair.base.runs.len(), pair.this.runs.len()]).min().unwrap_or(0);
    for index in 0..runs_count {
        let runs: Vec<BuildPair<&AnchorBenchRun>> = pairs
            .iter()
            .map(|pair| BuildPair { base: &pair.base.runs[index], this: &pair.this.runs[index] })
            .collect();
        let Some(BuildPair { this: run, .. }) = runs.first() else { continue };
        let keys = [run.commitments, run.streams, run.in_transaction_max].map(|number| number.to_string());
        table.add(keys.to_vec(), &runs, |run| vec![run.anchors_per_sec, run.gas_each as f64]);
    }
    let facts =
        ["Chain: anvil on the same machine, a new one for each run; each build's own generator".to_owned()];
    publish_comparison(options, "anchor", &builds, &facts, &[table])?;
    Ok(true)
}

/// Compares matching, indexing and deliveries, or only the selected stage.
pub(in crate::bench) fn triggers(workspace: &Workspace, options: &TriggersOptions) -> Result<bool> {
    let TriggersOptions { common, only } = options;
    let builds = make_builds(workspace, common)?;
    let is_wanted = |stage: TriggerBenchStage| only.is_none_or(|only| only == stage);
    let mut facts = Vec::new();
    let mut tables = Vec::new();
    if is_wanted(TriggerBenchStage::Indexing) {
        facts.push(
            "Indexing: each build's own generator, and for each measurement a new anvil, pinned to one core"
                .to_owned(),
        );
        tables.push(compare_indexing(workspace, &builds, common)?);
    }
    if is_wanted(TriggerBenchStage::Matching) {
        facts.push("Matching: each build's own generator".to_owned());
        tables.push(compare_matching(&builds, common)?);
    }
    if is_wanted(TriggerBenchStage::Deliveries) {
        let generator = builds.this.generator.name();
        facts.push(format!(
            "Deliveries: one gateway and two workers of each build, `{generator}` of this build"
        ));
        tables.push(compare_deliveries(&builds, common)?);
    }
    let stage = only.map(|stage| format!(" --only {stage:?}").to_lowercase()).unwrap_or_default();
    publish_comparison(common, &format!("triggers{stage}"), &builds, &facts, &tables)?;
    Ok(true)
}

fn compare_indexing(
    workspace: &Workspace,
    builds: &BuildPair<ProductBuild>,
    options: &Options,
) -> Result<ComparisonTable> {
    let target = workspace.metadata()?.target_directory.into_std_path_buf();
    let anvil = anvil::find_or_install(&target)?;
    let mut table = ComparisonTable::new(&["logs"], &LOGS);
    for count in indexing::log_counts(options.quick) {
        let pairs = measure_alternately(builds, options, |side| {
            indexing::index(&builds.get(side).generator, &anvil, count)
        })?;
        table.add(vec![count.to_string()], &pairs, |found| {
            vec![found.ratio, found.rpc_logs_per_sec, found.indexed_logs_per_sec]
        });
        eprintln!("{}", table.format_latest_row());
    }
    Ok(table)
}

fn compare_matching(builds: &BuildPair<ProductBuild>, options: &Options) -> Result<ComparisonTable> {
    let mut table = ComparisonTable::new(&["triggers"], &MATCHES);
    for count in matching::trigger_counts(options.quick) {
        let pairs = measure_alternately(builds, options, |side| {
            matching::measure_one(&builds.get(side).generator, count, options.quick)
        })?;
        table.add(vec![count.to_string()], &pairs, |found| {
            let bytes = found.bytes_per_trigger().map_or(f64::NAN, |bytes| bytes as f64);
            vec![found.events_per_sec, found.built_seconds, bytes]
        });
        eprintln!("{}", table.format_latest_row());
    }
    Ok(table)
}

fn compare_deliveries(builds: &BuildPair<ProductBuild>, options: &Options) -> Result<ComparisonTable> {
    let mut table = ComparisonTable::new(&["jobs through", "tenants", "events"], &DELIVERIES);
    // Skip runs with extra flags, which the other build may not support.
    for (queue, amount) in
        indexing::delivery_workloads(options.quick).filter(|(_, amount)| amount.flags.is_empty())
    {
        let pairs = measure_alternately(builds, options, |side| {
            delivery::measure(&builds.get(side).node, &builds.this.generator, queue, amount)
        })?;
        let load = vec![queue.name().to_owned(), amount.tenants.to_string(), amount.events.to_string()];
        table.add(load, &pairs, |found| vec![found.deliveries_per_sec, found.p50_ms, found.p99_ms]);
        eprintln!("{}", table.format_latest_row());
    }
    Ok(table)
}
