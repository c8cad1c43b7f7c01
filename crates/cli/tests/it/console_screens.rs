//! Runs the Playwright tests in `console/e2e`, which drive the console against a node with all subsystems
//! enabled.
//!
//! Each test starts and populates its own node, using the binary that this module passes to it. The tests are
//! loaded at run time, so changing one does not require a rebuild.

use std::process::{Command as BlockingCommand, Stdio};
use std::sync::Arc;

use tokio::process::Command;

use crate::node::BINARY;
use crate::site::{TestEnvironment, from_xtask, soak_binary};

const CONSOLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../console");

pub(crate) async fn narrow_light_console_screens_are_accessible(site: Arc<TestEnvironment>) {
    run(&site, "narrow").await;
}

pub(crate) async fn wide_dark_console_screens_are_accessible(site: Arc<TestEnvironment>) {
    run(&site, "wide").await;
}

pub(crate) async fn user_completes_common_tasks_in_console(site: Arc<TestEnvironment>) {
    run(&site, "tasks").await;
}

pub(crate) async fn console_forms_submit_the_displayed_values(site: Arc<TestEnvironment>) {
    run(&site, "forms").await;
}

pub(crate) async fn long_lived_console_tab_keeps_working(site: Arc<TestEnvironment>) {
    run(&site, "tab").await;
}

pub(crate) async fn an_approver_decides_in_the_console(site: Arc<TestEnvironment>) {
    run(&site, "inbox").await;
}

pub(crate) async fn users_sign_in_to_console_with_passkeys(site: Arc<TestEnvironment>) {
    run(&site, "passkeys").await;
}

pub(crate) async fn an_operator_follows_stories_in_the_console(site: Arc<TestEnvironment>) {
    run(&site, "stories").await;
}

pub(crate) async fn console_types_are_current(site: Arc<TestEnvironment>) {
    run(&site, "types").await;
}

/// The process group of the test runner and the nodes that it started. All of them are killed on drop.
struct ProcessGroup(u32);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // `kill` fails if all processes have already exited, which is fine.
        drop(BlockingCommand::new("kill").args(["-KILL", "--", &format!("-{}", self.0)]).output());
    }
}

/// Runs the tests of `console/e2e/NAME.test.ts`, which must pass.
pub(crate) async fn run(site: &TestEnvironment, name: &str) {
    let mut command = Command::new("node");
    command.args(["node_modules/vitest/vitest.mjs", "run", "--project=e2e", &format!("e2e/{name}.test.ts")]);
    command.env("BOWLINE_TEST_BINARY", soak_binary().unwrap_or_else(|| BINARY.to_owned()));
    command.envs(["BOWLINE_TEST_CHROMIUM", "BOWLINE_TEST_ANVIL"].map(|name| (name, from_xtask(name))));
    command.env("TMPDIR", site.path("")).env("NO_COLOR", "1").current_dir(CONSOLE).process_group(0);
    let runner = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let _group = ProcessGroup(runner.id().unwrap());
    let output = runner.wait_with_output().await.unwrap();
    println!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
