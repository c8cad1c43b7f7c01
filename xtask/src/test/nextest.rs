//! Finds or installs cargo-nextest and runs it.
//!
//! Its output passes through unchanged, and results come from its exit status and JUnit report. Concurrency, timeouts and
//! the selection of each profile are in `.config/nextest.toml`.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::outcome::TestRunOutcome;
use crate::packages;
use crate::workspace::Workspace;

/// The version that is installed when the machine has none that `.config/nextest.toml` accepts.
const VERSION: &str = "0.9.143";

pub(super) struct Nextest<'w> {
    workspace: &'w Workspace,
    program: PathBuf,
}

impl<'w> Nextest<'w> {
    /// Uses the nextest on the PATH if it is recent enough, and otherwise builds one into the target folder.
    pub(super) fn find_or_install(workspace: &'w Workspace, target: &Path) -> Result<Self> {
        let root = target.join(format!("nextest-{VERSION}"));
        let own = Self { workspace, program: root.join("bin/cargo-nextest") };
        if own.program.is_file() {
            return Ok(own);
        }
        let installed = packages::on_path("cargo-nextest").map(|program| Self { workspace, program });
        if let Some(nextest) = installed.filter(Self::is_recent_enough) {
            return Ok(nextest);
        }
        eprintln!("cargo-nextest: installing {VERSION} into {}", root.display());
        let mut command = workspace.cargo();
        // An unoptimized runner without its self-updater compiles several times faster and mostly waits for tests.
        command.args(["install", "cargo-nextest", "--locked", "--debug", "--config=profile.dev.debug=false"]);
        command.args(["--no-default-features", "--features=default-no-update", "--version", VERSION]);
        let status = command.arg("--root").arg(&root).env_remove("CARGO_TARGET_DIR").status();
        ensure!(
            status.context("cannot run cargo")?.success(),
            "cannot install cargo-nextest {VERSION}; see the errors above"
        );
        Ok(own)
    }

    /// Compiles the selected tests without running them.
    pub(super) fn build(&self, arguments: &[String]) -> Result<()> {
        let status =
            self.command(&["run", "--no-run"]).args(arguments).status().context("cannot run nextest")?;
        ensure!(status.success(), "the tests do not build; see the errors above");
        Ok(())
    }

    /// Runs the selected tests of a profile. An empty selection is not an error here.
    pub(super) fn run(
        &self,
        profile: &str,
        arguments: &[String],
        variables: &[(&str, OsString)],
    ) -> Result<TestRunOutcome> {
        // nextest keeps its reports below the workspace even when `CARGO_TARGET_DIR` is set.
        let report = self.workspace.root().join(format!("target/nextest/{profile}/junit.xml"));
        if report.exists() {
            fs::remove_file(&report).with_context(|| format!("cannot remove {}", report.display()))?;
        }
        let mut command = self.command(&["run", "--no-tests=pass", "--profile", profile]);
        let status =
            command.args(arguments).envs(variables.iter().cloned()).status().context("cannot run nextest")?;
        let report = fs::read_to_string(&report).with_context(|| {
            format!("nextest ended with {status} and wrote no report; see its output above")
        })?;
        TestRunOutcome::from_junit(&report, status.success())
    }

    /// The selected tests of a profile, each as `BINARY_ID TEST_NAME`.
    pub(super) fn list(&self, profile: &str, arguments: &[String]) -> Result<BTreeSet<String>> {
        let mut command =
            self.command(&["list", "--cargo-quiet", "--color=never", "--message-format=oneline"]);
        command.args(["--profile", profile]).args(arguments).stderr(Stdio::inherit());
        let output = command.output().context("cannot run nextest")?;
        ensure!(output.status.success(), "cannot list the tests; see the errors above");
        Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
    }

    fn is_recent_enough(&self) -> bool {
        self.command(&["show-config", "version"]).output().is_ok_and(|output| output.status.success())
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.workspace.cargo_tool(&self.program);
        // The tests start the binary thousands of times; see crates/cli/build.rs.
        command.env("BUILD_WITH_FIXED_ADDRESSES", "1");
        command.arg("nextest").args(arguments);
        command
    }
}
