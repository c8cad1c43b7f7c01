//! `cargo xtask test`: runs the workspace's tests with nextest and provides the programs and servers that they need.
//!
//! A full run checks the machine and the contract artifacts, and then runs the tests and the doctests.
//! No test is retried, and a run of no tests fails.

mod changes;
mod doctests;
mod filters;
mod nextest;
mod outcome;
mod provisioner;
mod requirements;
mod resources;
mod selection;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::{fs, thread};

use anyhow::{Context, Result, anyhow, ensure};
use cargo_metadata::Package;
use clap::{Args, ValueEnum};

use crate::workspace::Workspace;
use crate::{contracts, packages};
use filters::CheckedQuickTests;
use nextest::Nextest;
pub(crate) use outcome::TestRunOutcome;
use resources::TestResources;
use selection::TestSelection;

const SOAK_PROFILE: &str = "soak";
const QUICK_PROFILE: &str = "quick";
const EXCLUDE_FROM_QUICK: &str = "exclude the test from the profile `quick` in .config/nextest.toml";

#[derive(Args, Default)]
pub(crate) struct Options {
    /// Run only the fast tests that need neither PostgreSQL nor another external program
    #[arg(long)]
    pub(crate) quick: bool,

    /// Run only the tests whose name contains NAME
    #[arg(long, value_name = "NAME")]
    pub(crate) filter: Option<String>,

    /// Run only the tests of the crates that differ from COMMIT, and of the crates that depend on them
    #[arg(long, value_name = "COMMIT", num_args = 0..=1, default_missing_value = "HEAD")]
    pub(crate) changed: Option<String>,

    /// Run only the tests of another command
    #[arg(long, value_name = "GROUP", conflicts_with = "quick")]
    pub(crate) only: Option<TestGroup>,

    /// Build all tests and install their programs, but run nothing
    #[arg(long, exclusive = true)]
    pub(crate) no_run: bool,

    /// Passed on to `cargo nextest run`, for instance `-- -p bowline-event-log --no-capture`; `-- --doc` runs the doctests
    #[arg(last = true, value_name = "NEXTEST_ARGUMENTS")]
    pub(crate) cargo_args: Vec<String>,

    /// Set by `cargo xtask soak`.
    #[arg(skip)]
    pub(crate) soak: Option<SoakSettings>,
}

/// A selection of tests, with a profile of the same name in `.config/nextest.toml`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TestGroup {
    /// `cargo xtask check`: generated files and the runner's filters
    Checks,
    /// `cargo xtask release --check`: packages, Schemathesis and the production deployments, which the suite leaves out
    Release,
}

/// Settings for tests that run for a fixed duration.
#[derive(Debug, Clone)]
pub(crate) struct SoakSettings {
    pub(crate) secs: u64,
    /// The seed for the whole-product test's schedule.
    pub(crate) seed: u64,
    /// The node binary. Defaults to the one built with the tests.
    pub(crate) binary: Option<PathBuf>,
}

/// Builds and runs the selected tests. The caller prints the last line.
pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<TestRunOutcome> {
    let mut selection = TestSelection::from_options(options);
    if let Some(commit) = &options.changed {
        let filterset = changes::filterset(workspace, &workspace.metadata()?, commit)?;
        selection.other_arguments.splice(..0, filterset.map(|filterset| format!("--filterset={filterset}")));
    }
    if selection.is_everything() && !options.quick && options.only != Some(TestGroup::Checks) {
        requirements::check(&workspace.target_directory()?)?;
    }
    let metadata = workspace.metadata()?;
    let mut packages = metadata.workspace_packages();
    packages.retain(|package| selection.includes(&package.name));
    let mut outcome = if selection.other_arguments == ["--doc"] {
        doctests::run(workspace, &packages)?
    } else {
        let target = metadata.target_directory.as_std_path();
        let nextest = Nextest::find_or_install(workspace, target)?;
        let run = TestRun { workspace, options, selection, packages, nextest };
        run.execute(&mut TestResources::new(workspace, target.to_owned()))?
    };
    if outcome.is_empty() {
        let hint = if options.quick { ", or run without --quick" } else { "" };
        outcome.errors.push(format!("no test ran; check the filter{hint}"));
    }
    print!("{}", outcome.slowest_tests());
    for error in &outcome.errors {
        eprintln!("error: {error}");
    }
    Ok(outcome)
}

/// Implements `--no-run`.
pub(crate) fn prepare(workspace: &Workspace) -> Result<()> {
    let target = workspace.target_directory()?;
    requirements::check(&target)?;
    let nextest = Nextest::find_or_install(workspace, &target)?;
    TestRun {
        workspace,
        options: &Options::default(),
        selection: TestSelection::default(),
        packages: Vec::new(),
        nextest,
    }
    .prepare_full_run(&mut TestResources::new(workspace, target))
}

struct TestRun<'r> {
    workspace: &'r Workspace,
    options: &'r Options,
    selection: TestSelection,
    /// The selected packages.
    packages: Vec<&'r Package>,
    nextest: Nextest<'r>,
}

impl TestRun<'_> {
    fn execute(&self, resources: &mut TestResources<'_>) -> Result<TestRunOutcome> {
        // End-to-end tests signal their nodes with `kill`, which a minimal Debian lacks.
        packages::find_or_install(|| packages::on_path("kill"), "procps", "install the program `kill`")?;
        if self.options.quick {
            return self.run_quick(&self.selection.arguments());
        }
        let is_full = self.selection.is_everything() && self.options.only.is_none();
        if is_full {
            self.prepare_full_run(resources)?;
        }
        let (mut outcome, clients) =
            provisioner::serve_during(|name| resources.provide(name), |socket| self.run_steps(socket))?;
        if !outcome.errors.is_empty() {
            return Ok(outcome);
        }
        // CI does not run `--quick`, so every other run checks its selection.
        let quick = self.nextest.list(QUICK_PROFILE, &self.selection.arguments())?;
        let misplaced = quick.intersection(&clients);
        outcome
            .errors
            .extend(misplaced.map(|test| format!("{test} needs an external program; {EXCLUDE_FROM_QUICK}")));
        let checked = CheckedQuickTests::in_folder(&self.workspace.target_directory()?);
        if is_full && outcome.errors.is_empty() {
            checked.record(&quick)?;
        }
        if self.options.only == Some(TestGroup::Checks) && self.selection.is_everything() {
            outcome.errors.extend(contracts::stale_since_checked(self.workspace)?);
            outcome.errors.extend(self.unmatched_filters()?);
            outcome.add(self.run_new_quick_tests(&quick, &checked)?);
        }
        Ok(outcome)
    }

    fn run_quick(&self, arguments: &[String]) -> Result<TestRunOutcome> {
        let refuse = |_: &str| Err(anyhow!("--quick provides no external programs; {EXCLUDE_FROM_QUICK}"));
        let run = |socket: &Path| {
            self.nextest.run(QUICK_PROFILE, arguments, &[(provisioner::SOCKET_VARIABLE, socket.into())])
        };
        Ok(provisioner::serve_during(refuse, run)?.0)
    }

    /// Runs the quick tests that were added since the last run, so that one which needs an external program fails now.
    fn run_new_quick_tests(
        &self,
        quick: &BTreeSet<String>,
        checked: &CheckedQuickTests,
    ) -> Result<TestRunOutcome> {
        let Some(new) = checked.missing(quick) else {
            eprintln!("The selection of --quick is left to the first full run in this target folder.");
            return Ok(TestRunOutcome::default());
        };
        if new.is_empty() {
            return Ok(TestRunOutcome::default());
        }
        let mut arguments = self.selection.arguments();
        let names = new.iter().filter_map(|test| test.split_once(' '));
        arguments
            .extend(names.map(|(binary, name)| format!("--filterset=binary_id(={binary}) & test(={name})")));
        let outcome = self.run_quick(&arguments)?;
        if outcome.is_success() {
            checked.record(quick)?;
        }
        Ok(outcome)
    }

    fn unmatched_filters(&self) -> Result<Vec<String>> {
        let config = fs::read_to_string(self.workspace.root().join(filters::CONFIG))
            .with_context(|| format!("cannot read {}", filters::CONFIG))?;
        let all = self.nextest.list(SOAK_PROFILE, &self.selection.arguments())?;
        let unmatched = filters::unmatched_words(&config, &all).into_iter();
        Ok(unmatched.map(|word| format!("{} names `{word}`, but no test does", filters::CONFIG)).collect())
    }

    fn prepare_full_run(&self, resources: &mut TestResources<'_>) -> Result<()> {
        let stale = contracts::stale_since_checked(self.workspace)?;
        ensure!(stale.is_empty(), "{}", stale.join("\n"));
        // Installation mostly waits for the network, so it overlaps with the build.
        thread::scope(|scope| {
            let installation = scope.spawn(|| resources.provide_all());
            self.nextest.build(&self.selection.arguments())?;
            installation.join().map_err(|_| anyhow!("the installation panicked"))?
        })
    }

    fn run_steps(&self, socket: &Path) -> Result<TestRunOutcome> {
        let mut variables = vec![(provisioner::SOCKET_VARIABLE, OsString::from(socket))];
        let arguments = self.selection.arguments();
        if let Some(SoakSettings { secs, seed, binary }) = &self.options.soak {
            variables.push(("BOWLINE_SOAK_SECS", secs.to_string().into()));
            variables.push(("BOWLINE_SOAK_SEED", seed.to_string().into()));
            variables.extend(binary.iter().map(|binary| ("BOWLINE_SOAK_BINARY", binary.into())));
            return self.nextest.run(SOAK_PROFILE, &arguments, &variables);
        }
        match self.options.only {
            Some(TestGroup::Checks) => return self.nextest.run("checks", &arguments, &variables),
            Some(TestGroup::Release) => return self.nextest.run("release", &arguments, &variables),
            None => {}
        }
        let mut outcome = self.nextest.run("default", &arguments, &variables)?;
        if outcome.errors.is_empty() && self.selection.other_arguments.is_empty() {
            outcome.add(doctests::run(self.workspace, &self.packages)?);
        }
        Ok(outcome)
    }
}
