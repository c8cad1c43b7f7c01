//! Runs the whole-product test of `tests/product` on each topology, and with each planted defect.
//!
//! CI runs one short seed, with some of the episodes on each topology. `cargo xtask soak stories` runs all of them with more faults.

use std::path::Path;
use std::sync::Arc;

use tokio::process::Command;

use crate::redis::Redis;
use crate::site::{TestSite, from_xtask, soak_binary, soak_secs};

mod external {
    tests! { Sqlite: whole_product { one_node_keeps_the_guarantees, a_sqlite_cluster_keeps_the_guarantees, planted_defects_are_found, } }
}

mod postgres {
    tests! { Postgres: whole_product { a_cluster_keeps_the_guarantees, a_cluster_is_witnessed, } }
}

async fn one_node_keeps_the_guarantees(_: Arc<TestSite>) {
    assert_passes(
        "--topology sqlite",
        "--only triggers.a_ uncertain vanishes nodes_key waits_during changed_log approving_again rewinds actions. people. control. retention.",
    )
    .await;
}

async fn a_sqlite_cluster_keeps_the_guarantees(_: Arc<TestSite>) {
    assert_passes("--topology sqlite-cluster", "--only starts_after_a_removal tool_call_keeps").await;
}

async fn a_cluster_keeps_the_guarantees(site: Arc<TestSite>) {
    let redis = Redis::start(&site.path("")).await;
    let topology = format!("--topology postgres-cluster --redis-url {}", redis.url());
    assert_passes(
        &topology,
        "--only failed_call purchases disabled_endpoint an_edit_runs asynchronous_failover resent_event repeated_key loses_an_attempt only_approved doubtful edits_and bypassed passkey imported control.",
    )
    .await;
}

async fn a_cluster_is_witnessed(site: Arc<TestSite>) {
    let redis = Redis::start(&site.path("")).await;
    let options =
        format!("--topology postgres-cluster --redis-url {} --faults 1 --only witnesses.", redis.url());
    let (has_passed, output) = run(&site.path("run"), &options).await;
    assert!(has_passed, "{output}");
}

async fn planted_defects_are_found(site: Arc<TestSite>) {
    for (defect, episode, violation) in DEFECTS {
        let (has_passed, output) =
            run(&site.path(defect), &format!("--faults 0 --defect {defect} --only {episode}")).await;
        let mut violations = output.lines().filter(|line| line.contains("ViolationError: "));
        assert!(!has_passed && violations.any(|line| line.contains(violation)), "{defect}: {output}");
    }
}

/// Each defect, the episode that finds it, and part of the violation.
const DEFECTS: [(&str, &str, &str); 5] = [
    ("edited-call", "only_approved", "was permitted"),
    ("fresh-key", "a_retry_keeps_its_key", "could not deduplicate"),
    ("no-stop-check", "starts_after_a_stop", "calls started after"),
    ("edited-arguments", "purchases", "was approved"),
    ("no-timer-cause", "a_timer_keeps_its_story", "started a new story"),
];

async fn assert_passes(topology: &str, selection_in_ci: &str) {
    let schedule = match soak_secs() {
        Some(_) => format!("--seed {}", std::env::var("BOWLINE_SOAK_SEED").unwrap()),
        None => format!("--faults 1 {selection_in_ci}"),
    };
    let folder = tempfile::tempdir().unwrap();
    let (has_passed, output) = run(&folder.path().join("run"), &format!("{topology} {schedule}")).await;
    assert!(has_passed, "{output}\n{schedule}: the history and logs are in {}", folder.keep().display());
}

async fn run(folder: &Path, options: &str) -> (bool, String) {
    // An interrupt lets the program stop its nodes before the test's own deadline.
    let mut command = Command::new("timeout");
    command.args(["--signal=INT", if soak_secs().is_some() { "1800" } else { "560" }]);
    command
        .arg(from_xtask("BOWLINE_TEST_PYTHON"))
        .args(["-B", concat!(env!("CARGO_MANIFEST_DIR"), "/tests/product/run.py")]);
    for name in ["BOWLINE_TEST_ANVIL", "BOWLINE_TEST_PG_BINDIR", "BOWLINE_TEST_PG_USER"] {
        command.env(name, from_xtask(name));
    }
    command.arg("--binary").arg(soak_binary().unwrap_or_else(|| env!("CARGO_BIN_EXE_bowline").to_owned()));
    let output = command.arg("--folder").arg(folder).args(options.split_whitespace()).output().await.unwrap();
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}
