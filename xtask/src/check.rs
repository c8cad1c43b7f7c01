//! `cargo xtask check`: everything that a change must pass except the test suite.
//!
//! These checks take minutes, and the suite much longer, so `.ci/run` starts with them. A failed step does not stop the later
//! ones: one run reports every problem. Each step is a Cargo command that can be repeated by itself, and a failure prints it.

use std::process::Command;
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, anyhow};

use crate::workspace::Workspace;

struct CheckStep {
    name: &'static str,
    /// The arguments of `cargo`, separated by spaces.
    arguments: &'static str,
    variables: &'static [(&'static str, &'static str)],
}

/// These run alone. Two take seconds, and the console's unit tests have short timeouts.
const FIRST_STEPS: [CheckStep; 3] = [
    CheckStep { name: "format", arguments: "fmt --all --check", variables: &[] },
    CheckStep { name: "tidy", arguments: "xtask tidy", variables: &[] },
    CheckStep { name: "console", arguments: "xtask console --check", variables: &[] },
];

/// These share the lock of Cargo's target folder, so they run in sequence.
const WORKSPACE_STEPS: [CheckStep; 4] = [
    CheckStep {
        name: "clippy",
        arguments: "clippy --workspace --all-targets --locked -- -D warnings",
        variables: &[],
    },
    CheckStep {
        name: "clippy-minimal",
        arguments: "clippy --package bowline-cli --no-default-features --locked -- -D warnings",
        variables: &[],
    },
    CheckStep {
        name: "doc-links",
        arguments: "doc --workspace --no-deps --document-private-items --locked",
        variables: &[
            // The tests share the build script of `cli` with this step, and another value would recompile that crate.
            ("BUILD_WITH_FIXED_ADDRESSES", "1"),
            ("RUSTDOC", "xtask/rustdoc-links.sh"),
            ("RUSTDOCFLAGS", "-A warnings -D rustdoc::broken_intra_doc_links"),
        ],
    },
    // It builds all tests, so the suite can start at once.
    CheckStep { name: "generated-files", arguments: "xtask test --only checks", variables: &[] },
];

/// These have their own target folders, and use the core that a chain of dependent crates leaves idle.
const CONCURRENT_STEPS: [CheckStep; 2] = [
    CheckStep { name: "lint", arguments: "xtask lint", variables: &[] },
    CheckStep {
        name: "fuzz-targets",
        arguments: "check --manifest-path fuzz/Cargo.toml --bins --locked --target-dir target/fuzz-check",
        // Nothing is linked, so libFuzzer need not be compiled from C++.
        variables: &[("CUSTOM_LIBFUZZER_PATH", "/dev/null"), ("CARGO_PROFILE_DEV_DEBUG", "false")],
    },
];

/// Returns whether every step passed.
pub(crate) fn run(workspace: &Workspace) -> Result<bool> {
    let failed = failed_steps(&|| workspace.cargo())?;
    match failed.as_slice() {
        [] => println!("check: passed"),
        names => println!("check: failed: {}", names.join(", ")),
    }
    Ok(failed.is_empty())
}

fn failed_steps(cargo: &(dyn Fn() -> Command + Sync)) -> Result<Vec<&'static str>> {
    let mut failed = run_in_sequence(cargo, &FIRST_STEPS)?;
    thread::scope(|scope| {
        let concurrent = scope.spawn(|| run_in_sequence(cargo, &CONCURRENT_STEPS));
        failed.extend(run_in_sequence(cargo, &WORKSPACE_STEPS)?);
        failed.extend(concurrent.join().map_err(|_| anyhow!("a check panicked"))??);
        Ok(failed)
    })
}

/// Returns the names of the steps that failed. Only their output is shown, in one piece, because other steps run concurrently.
fn run_in_sequence(cargo: &dyn Fn() -> Command, steps: &[CheckStep]) -> Result<Vec<&'static str>> {
    let mut failed = Vec::new();
    for CheckStep { name, arguments, variables } in steps {
        println!("== {name}");
        let started = Instant::now();
        let mut command = cargo();
        command.args(arguments.split(' ')).envs(variables.iter().copied());
        let output = command.output().context("cannot run cargo")?;
        let secs = started.elapsed().as_secs();
        if output.status.success() {
            println!("== {name} passed in {secs} s");
            continue;
        }
        let printed = [output.stderr, output.stdout].concat();
        let settings: String = variables.iter().map(|(name, value)| format!("{name}='{value}' ")).collect();
        println!(
            "{}== {name} failed in {secs} s: {settings}cargo {arguments}",
            String::from_utf8_lossy(&printed)
        );
        failed.push(*name);
    }
    Ok(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs the steps with a Cargo that fails if its arguments match the shell pattern.
    fn failed_with(pattern: &str) -> Vec<&'static str> {
        let cargo = || {
            let mut shell = Command::new("sh");
            shell.args(["-c", r#"case "$*" in $FAILING) exit 1;; esac"#, "cargo"]).env("FAILING", pattern);
            shell
        };
        failed_steps(&cargo).unwrap()
    }

    #[test]
    fn every_failed_step_is_named() {
        assert!(failed_with("nothing").is_empty());
        assert_eq!(failed_with("*").len(), 9);
        for (pattern, step) in [
            ("fmt *", "format"),
            ("xtask tidy", "tidy"),
            ("xtask console *", "console"),
            ("clippy --workspace *", "clippy"),
            ("* --no-default-features *", "clippy-minimal"),
            ("doc *", "doc-links"),
            ("xtask test *", "generated-files"),
            ("xtask lint", "lint"),
            ("check --manifest-path fuzz/*", "fuzz-targets"),
        ] {
            assert_eq!(failed_with(pattern), [step]);
        }
    }
}
