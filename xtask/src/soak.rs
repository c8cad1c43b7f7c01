//! `cargo xtask soak` runs the long versions of selected tests, repeating them for a given time.
//!
//! The experiments are:
//! - Nodes are killed under load, while they anchor, and while they index, match and deliver, until the time
//!   is up.
//! - For the same time, one tenant attacks a node that also serves a well-behaved tenant.
//! - Every system call of the embedded store fails once.
//! - The job queue grows to its limit.
//! - Alerts fire and clear with their real durations.
//! - A console tab stays open for a day on a fake clock.
//! - A thousand readers follow a Casper network.
//! - A sidecar is compared with a real Casper node, if `CASPER_NODE_BIN` names a `casper-node` 2.0.3.
//! - The simulation runs with a thousand seeds.
//! - Two engines execute twenty thousand generated modules.
//! - A new subsystem is generated in a copy of the repository, compiled and tested.
//!
//! With `--fuzz`, libFuzzer searches for inputs that violate the invariants of the byte rules, metering,
//! agents and chain formats. Fuzzing needs a C++ compiler, but no Rust toolchain other than the one for the
//! tests. The repository changes only when an input violates an invariant: that input is added to the seeds,
//! so every later test run tries it.

mod containers;
mod mcp_conformance;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use clap::Args;

use crate::test::{self, SoakSettings};
use crate::workspace::Workspace;
use crate::{new_subsystem, toolchains, verifier};

#[derive(Args)]
pub(crate) struct Options {
    /// Run only the whole-product test on each topology, or the shipped files in a container engine
    #[arg(value_parser = ["stories", "containers"], conflicts_with = "fuzz")]
    only: Option<String>,

    /// Run the whole-product test with this seed, instead of the seeds 1 to 10
    #[arg(long, value_name = "N", conflicts_with = "fuzz")]
    seed: Option<u64>,

    /// Minutes for killing nodes, tripled for cluster faults; with --fuzz, for fuzzing alone
    #[arg(long, default_value_t = 10, value_name = "MINUTES")]
    minutes: u64,

    /// Run the nodes with this binary, such as a release; the tests' own build is slower and checks more
    #[arg(long, value_name = "FILE", conflicts_with = "fuzz")]
    binary: Option<PathBuf>,

    /// Start the containers' upgrades from this binary, which must have the same storage level
    #[arg(long, value_name = "FILE", conflicts_with = "fuzz")]
    previous: Option<PathBuf>,

    /// Run only the experiments whose name contains this
    #[arg(long, value_name = "TEXT", conflicts_with = "fuzz")]
    filter: Option<String>,

    /// Fuzz the byte rules, metering, agents and a chain's formats, and nothing else
    #[arg(long)]
    fuzz: bool,
}

/// The tests that can be repeated.
const TESTS: [&str; 19] = [
    STORY_TESTS,
    CLUSTER_TESTS,
    "acknowledged_events_survive_every_kill",
    "a_node_that_is_killed_while_it_anchors",
    "a_node_with_all_roles_is_killed",
    "a_disk_that_fails",
    "a_neighbour_is_served_while_a_tenant_attacks",
    // Runs once, for one day on a fake clock.
    "long_lived_console_tab_keeps_working",
    // Runs once, with as many jobs as the settings' limits allow.
    "delivery_backlog_pauses_trigger_matching",
    // Runs once, with five times as many readers as in an ordinary run.
    "many_readers_get_each_casper_event",
    // Runs once, with the alert rules' real durations, which takes an hour.
    "alerts_follow",
    // Runs once, with 1,000 stories.
    "stories_happen_exactly_once_across_kills",
    // Runs once, with packages that no other test needs.
    "a_killed_langgraph_agent_refunds_once",
    // Runs once, with a real Casper node.
    CASPER_NODE_TEST,
    // Runs once, with a thousand seeds.
    "every_seed_keeps_the_invariants",
    // Each of these runs once, with more random cases.
    "a_seed_gives_the_same_log_twice",
    "receipts_and_roots_are_independent_of_worker_count",
    "schemathesis_finds_no_fault",
    // Runs once, with a hundred times as many modules as in an ordinary run.
    "both_engines_agree_on_generated_modules",
];
/// The whole-product test, once per seed.
const STORY_TESTS: &str = "keeps_the_guarantees";
/// Faults on three and on five nodes, for three times as long as the other experiments.
const CLUSTER_TESTS: &str = "histories_survive_faults";
/// The test that needs a real Casper node. The variable below gives the path of that node's binary.
const CASPER_NODE_TEST: &str = "sidecar_responses_match_its_casper_node";
const CASPER_NODE_BIN_VAR: &str = "CASPER_NODE_BIN";
/// An experiment that is not one of the workspace's tests.
const NEW_SUBSYSTEM: &str = "a_new_subsystem_compiles_and_passes_its_tests";
/// Builds and tests agents with the real toolchain of each language.
const TOOLCHAINS: &str = "agents_build_with_real_toolchains";
/// The official MCP conformance suite, with a node as the server and as the client.
const MCP_CONFORMANCE: &str = "mcp_conformance";
/// Recompiles the verifier's module, and compares it with the one that is checked in.
const VERIFIER: &str = "the_verifier_module_is_built_from_its_source";
/// Every target in `fuzz/targets`; the time is shared evenly.
const FUZZ_TARGETS: [&str; 25] = [
    "agent_abi",
    "agent_manifest",
    "agent_message",
    "apply_variables",
    "archive_segment",
    "canonical",
    "checkpoint",
    "cluster_frame",
    "csv_table",
    "envelope",
    "evidence",
    "field_path",
    "header",
    "import_numbers",
    "import_template",
    "inbound",
    "metering",
    "named_action",
    "passfile",
    "passkey",
    "proof_bundle",
    "verifier",
    "transaction",
    "user_file",
    "wire",
];
/// The maximum size of a fuzz input in bytes.
const INPUT_BYTES_MAX: u32 = 32_768;
/// The number of seconds after which an input counts as a hang.
const INPUT_SECS_MAX: u32 = 10;
const MEMORY_MIB_MAX: u32 = 1_024;
/// Without an explicit target, Cargo would also instrument build scripts.
const FUZZ_PLATFORM: &str = "x86_64-unknown-linux-gnu";
/// The coverage instrumentation for libFuzzer. These are the flags that cargo-fuzz uses, and they work on
/// stable Rust.
const COVERAGE_FLAGS: &str = "--cfg fuzzing -Cpasses=sancov-module -Ccodegen-units=1 \
    -Cllvm-args=-sanitizer-coverage-level=4 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares";

/// Runs the experiments for the given time. Returns `true` if they found no failures.
pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<bool> {
    let secs = options.minutes.saturating_mul(60).max(1);
    if options.fuzz {
        return fuzz(workspace, secs);
    }
    if options.only.as_deref() == Some("containers") {
        return containers::run(workspace, options);
    }
    if options.only.is_some() && options.filter.is_some() {
        bail!("`stories` cannot be combined with --filter");
    }
    let binary =
        options.binary.as_ref().map(fs::canonicalize).transpose().context("there is no such binary")?;
    let wanted = options.only.as_ref().map(|_| STORY_TESTS).or(options.filter.as_deref()).unwrap_or_default();
    let all = || [VERIFIER].into_iter().chain(TESTS).chain([NEW_SUBSYSTEM, TOOLCHAINS, MCP_CONFORMANCE]);
    let tests: Vec<&str> = all().filter(|test| test.contains(wanted)).collect();
    if tests.is_empty() {
        bail!("no experiment is called {wanted:?}; there are {}", all().collect::<Vec<_>>().join(", "));
    }
    let mut lines = Vec::new();
    let mut all_passed = true;
    let seeds = |test| options.seed.map_or(1..=if test == STORY_TESTS { 10 } else { 1 }, |seed| seed..=seed);
    for (filter, seed) in tests.into_iter().flat_map(|test| seeds(test).map(move |seed| (test, seed))) {
        if filter == CASPER_NODE_TEST && std::env::var_os(CASPER_NODE_BIN_VAR).is_none() {
            lines.push(format!(
                "{filter}: not run: {CASPER_NODE_BIN_VAR} names no casper-node 2.0.3, so none was looked at"
            ));
            continue;
        }
        let checked = match filter {
            TOOLCHAINS => Some(toolchains::check(workspace, binary.as_deref())),
            MCP_CONFORMANCE => Some(mcp_conformance::check(workspace, binary.as_deref())),
            VERIFIER => Some(verifier::require_current(workspace)),
            _ => None,
        };
        if let Some(result) = checked {
            all_passed &= result.is_ok();
            lines.push(result.map_or_else(
                |error| format!("{filter}: failed: {error:#}"),
                |()| format!("{filter}: passed"),
            ));
            continue;
        }
        let secs = if filter == CLUSTER_TESTS { secs.saturating_mul(3) } else { secs };
        let options = test::Options {
            filter: Some(filter.to_owned()),
            soak: Some(SoakSettings { secs, seed, binary: binary.clone() }),
            ..test::Options::default()
        };
        let outcome = match filter {
            NEW_SUBSYSTEM => new_subsystem::generate_and_test(workspace)?,
            _ => test::run(workspace, &options)?,
        };
        all_passed &= outcome.is_success();
        lines.push(format!("{filter}: {}", outcome.summary_line()));
    }
    println!("{}", lines.join("\n"));
    Ok(all_passed)
}

fn fuzz(workspace: &Workspace, secs: u64) -> Result<bool> {
    let folder = workspace.root().join("fuzz");
    let target = workspace.metadata()?.target_directory.into_std_path_buf().join("fuzz");
    build(workspace, &folder, &target)?;
    let each = (secs / FUZZ_TARGETS.len() as u64).max(1);
    let mut broken = Vec::new();
    for name in FUZZ_TARGETS {
        let found = fuzz_one(&folder, &target, name, each)?;
        broken.extend(found.map(|input| format!("{name}: {} breaks the law", input.display())));
    }
    if broken.is_empty() {
        println!("fuzz: {} targets, {each} s each, no findings", FUZZ_TARGETS.len());
    } else {
        println!("{}", broken.join("\n"));
    }
    Ok(broken.is_empty())
}

fn build(workspace: &Workspace, folder: &Path, target: &Path) -> Result<()> {
    let mut command = workspace.cargo();
    command.args(["build", "--release", "--bins", "--target", FUZZ_PLATFORM]).current_dir(folder);
    command.env("CARGO_TARGET_DIR", target).env("RUSTFLAGS", COVERAGE_FLAGS);
    let built = command.status().context("cannot run cargo build")?;
    if !built.success() {
        bail!(
            "the fuzz targets do not build; cargo's errors are above, and libFuzzer needs a C++ compiler (`apt-get install g++`)"
        );
    }
    Ok(())
}

/// Fuzzes one target. If an input violates its invariant, the input is copied to the seeds and its path is
/// returned.
fn fuzz_one(folder: &Path, target: &Path, name: &str, secs: u64) -> Result<Option<PathBuf>> {
    let seeds = folder.join("seeds").join(name);
    let corpus = target.join("corpus").join(name);
    let findings = target.join("findings").join(name);
    fs::create_dir_all(&corpus).context("cannot make a folder for the corpus")?;
    fs::create_dir_all(&findings).context("cannot make a folder for the findings")?;
    let mut command = Command::new(target.join(FUZZ_PLATFORM).join("release").join(name));
    command.args([
        format!("-max_total_time={secs}"),
        format!("-max_len={INPUT_BYTES_MAX}"),
        format!("-timeout={INPUT_SECS_MAX}"),
        format!("-rss_limit_mb={MEMORY_MIB_MAX}"),
        format!("-artifact_prefix={}/", findings.display()),
        "-print_final_stats=1".to_owned(),
    ]);
    command.arg(&corpus).arg(&seeds).current_dir(target);
    let ended = command.status().with_context(|| format!("cannot run the fuzz target {name}"))?;
    if ended.success() {
        return Ok(None);
    }
    let newest = fs::read_dir(&findings)?
        .filter_map(|entry| {
            Some((entry.as_ref().ok()?.metadata().ok()?.modified().ok()?, entry.ok()?.path()))
        })
        .max();
    let Some((_, input)) = newest else {
        bail!("the fuzz target {name} ended with {ended} and left no input; its output above says why");
    };
    let kept = seeds.join(input.file_name().unwrap_or_default());
    fs::copy(&input, &kept).with_context(|| format!("cannot keep {}", input.display()))?;
    Ok(Some(kept))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fuzz_target_has_a_source_file_and_seeds() {
        let folder = Workspace::find().unwrap().root().join("fuzz");
        for name in FUZZ_TARGETS {
            assert!(folder.join("targets").join(name).with_extension("rs").is_file(), "{name}");
            assert!(fs::read_dir(folder.join("seeds").join(name)).unwrap().count() > 0, "{name}");
        }
        assert_eq!(fs::read_dir(folder.join("targets")).unwrap().count(), FUZZ_TARGETS.len());
    }
}
