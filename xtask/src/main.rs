//! Bowline's build commands: `cargo xtask tidy`, `check`, `test`, `ci`, `soak`, `bench`, `size`, `release`,
//! `new-subsystem`, `contracts`, `verifier`, `console`, `lint` and `fixtures`.
//!
//! This file only parses the command line and maps the result to an exit code. Each command is in the module
//! of the same name. xtask depends on no workspace crate, so it still works when they fail to build. Results
//! go to stdout, and progress and errors to stderr.
//!
//! The exit code is 0 on success, 1 for a finding, a failed test or an error, and 2 for an invalid command
//! line.
#![allow(clippy::print_stdout, reason = "a command-line tool: stdout is where its results go")]

mod anvil;
mod bench;
mod check;
mod ci;
mod conda;
mod console;
mod contracts;
#[cfg(test)]
mod features;
mod fixtures;
mod lint;
mod moto;
mod new_subsystem;
mod npm;
mod packages;
mod postgres;
mod promtool;
mod python;
mod release;
mod seaweedfs;
mod size;
mod soak;
mod test;
mod tidy;
mod toolchains;
mod verifier;
mod workspace;

use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

use workspace::Workspace;

#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask", version, about, long_about = None)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Check the rules of the repository in seconds, without compiling anything
    ///
    /// Prints each finding as `path:line: fault; fix` and exits 1 if there is any.
    Tidy,
    /// Run every check except the test suite: format, tidy, linters, documentation links, fuzz targets and generated files
    ///
    /// Prints the time of each step, and the output and command of those that fail.
    Check,
    /// Run every test of the workspace on SQLite and PostgreSQL, with cargo-nextest
    ///
    /// Installs the programs that the selected tests need and starts private servers on free ports. The last line is
    /// `N passed, N failed`.
    Test(test::Options),
    /// Run `check` and then `test`, as CI does
    Ci,
    /// Search for faults for a long time: kill nodes, fail every system call of a store, fuzz the byte rules
    ///
    /// Repeats the experiments of an ordinary test run many times, or for every case. The last line is that of the
    /// tests; inputs that fuzzing finds are kept and named.
    Soak(soak::Options),
    /// Measure the release binary
    Bench {
        #[command(subcommand)]
        benchmark: bench::Benchmark,
    },
    /// Build the release binary, report the number of packages, and check its size against the budget
    Size(size::Options),
    /// Make a stripped binary, a Debian package, a wheel, an npm package and an image that `docker load` accepts
    ///
    /// Builds the release binary, checks its budgets, and writes the artifacts with their SHA-256 into the folder
    /// `release-artifacts` of the target folder. Needs no container engine.
    Release(release::Options),
    /// Make a new subsystem: a crate with tables, a projection, a route, a check and commands, registered everywhere
    ///
    /// Prints the files that are new or changed. The crate compiles and its tests pass; then make it your own.
    NewSubsystem(new_subsystem::Options),
    /// Compile the Solidity contracts into `contracts/artifacts`, and the SDKs' examples into the crates that run them
    ///
    /// Puts compilers from npm and from Debian's packages into the target folder. `cargo xtask test` fails if an artifact is stale.
    Contracts(contracts::Options),
    /// Compile the verifier to the WebAssembly module that the console and the clients run
    Verifier(contracts::Options),
    /// Build the web console from `console/` into `crates/gateway/console`
    ///
    /// Installs its packages from npm into `console/node_modules`, and fails if the files are over their budget.
    Console(console::Options),
    /// Lint and type-check Python, TypeScript, shell and SDK files, except those on the exemption list
    ///
    /// Installs ruff, mypy, Biome, tsc and ShellCheck when a file needs them. The configuration is in `xtask/lint`.
    Lint(lint::Options),
    /// Record the compatibility fixtures of a release into `fixtures/COMMIT`
    ///
    /// Runs that release on both stores and keeps its data, backups and proofs; see fixtures/README.md.
    Fixtures(fixtures::Options),
}

fn main() -> ExitCode {
    match run(Cli::parse()) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Runs one command. `Ok(false)` means that the command ran but its check failed.
fn run(cli: Cli) -> Result<bool> {
    let workspace = Workspace::find()?;
    match cli.command {
        Command::Tidy => tidy::run(&workspace),
        Command::Test(options) if options.no_run => test::prepare(&workspace).map(|()| true),
        Command::Test(options) => {
            let outcome = test::run(&workspace, &options)?;
            println!("{}", outcome.summary_line());
            Ok(outcome.is_success())
        }
        Command::Check => check::run(&workspace),
        Command::Ci => ci::run(&workspace),
        Command::Fixtures(options) => fixtures::run(&workspace, &options),
        Command::Lint(options) => lint::run(&workspace, &options),
        Command::Soak(options) => soak::run(&workspace, &options),
        Command::Bench { benchmark } => bench::run(&workspace, &benchmark),
        Command::Size(options) => size::run(&workspace, &options),
        Command::Release(options) => release::run(&workspace, &options),
        Command::NewSubsystem(options) => new_subsystem::run(&workspace, &options),
        Command::Contracts(options) => contracts::run(&workspace, &options),
        Command::Verifier(options) => verifier::run(&workspace, &options),
        Command::Console(options) => console::run(&workspace, &options),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn everything_after_two_dashes_goes_to_cargo_test() {
        let cli = Cli::try_parse_from([
            "xtask",
            "test",
            "--filter",
            "tail",
            "--",
            "-p",
            "bowline-event-log",
            "--",
            "--nocapture",
        ])
        .unwrap();
        let Command::Test(options) = cli.command else { panic!("not parsed as `test`") };
        assert_eq!(options.filter.as_deref(), Some("tail"));
        assert_eq!(options.cargo_args, ["-p", "bowline-event-log", "--", "--nocapture"]);
    }
}
