//! `cargo xtask size`: reports the number of compiled packages and checks the size of the release binary.
//!
//! The number of packages has no limit. A build without the heavy subsystems must not compile their packages.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{fs, str};

use anyhow::{Context, Result, bail};
use clap::Args;

use crate::workspace::{RELEASE_TARGET, Workspace};

/// Packages that a build with only the event log must not compile.
#[cfg(test)]
const HEAVY_PACKAGES: [&str; 12] = [
    "bowline-anchor",
    "bowline-casper",
    "bowline-deliveries",
    "bowline-evm",
    "bowline-indexer",
    "bowline-outbound",
    "bowline-triggers",
    "alloy-primitives",
    "casper-types",
    "minijinja",
    "redis",
    "rmcp",
];
/// Size budget in bytes for the binary from `cargo build --release`, with all five systems and the WASM
/// engine.
const BINARY_BYTES_MAX: u64 = 160_000_000;

/// The prefix of the workspace's own packages.
const WORKSPACE_PACKAGE_PREFIX: &str = "bowline-";

/// The Cargo flag that leaves out the heavy subsystems.
pub(crate) const MINIMAL_BUILD_FLAG: &str = "--no-default-features";

pub(crate) const PACKAGE: &str = "bowline-cli";
const BINARY: &str = "bowline";

#[derive(Args)]
pub(crate) struct Options {
    /// Check this binary instead of building one
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
}

/// Builds and checks the binary. Returns `false` if a budget is exceeded.
pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<bool> {
    let binary = match &options.binary {
        Some(binary) => binary.clone(),
        None => build(workspace)?,
    };
    check(workspace, &binary)
}

/// Builds the release binary as a user does.
pub(crate) fn build(workspace: &Workspace) -> Result<PathBuf> {
    let mut command = workspace.cargo();
    command.args(["build", "--release", "--locked", "--package", PACKAGE]);
    let status = command.status().context("cannot run cargo build")?;
    if !status.success() {
        bail!("the release binary does not build; its errors are above");
    }
    Ok(workspace.metadata()?.target_directory.into_std_path_buf().join("release").join(BINARY))
}

/// Prints the package counts and the binary's size. Returns `false` if the size exceeds its budget.
pub(crate) fn check(workspace: &Workspace, binary: &std::path::Path) -> Result<bool> {
    let packages = count_packages(&cargo_tree(workspace, &[])?);
    let of_the_event_log = count_packages(&cargo_tree(workspace, &[MINIMAL_BUILD_FLAG])?);
    let bytes = fs::metadata(binary).with_context(|| format!("{} is not there", binary.display()))?.len();
    let (line, fits) = check_budget(
        "binary bytes",
        bytes,
        BINARY_BYTES_MAX,
        "find the part that grew, or check [profile.release]",
    );
    println!("packages: {packages}\npackages of the event log alone: {of_the_event_log}\n{line}");
    Ok(fits)
}

fn check_budget(name: &str, found: u64, max: u64, fix: &str) -> (String, bool) {
    match found <= max {
        true => (format!("{name}: {found} of {max}"), true),
        false => (format!("{name}: {found}, over the budget of {max}; {fix}"), false),
    }
}

/// Lists the packages compiled for the release binary, one per line, including build dependencies and macros.
fn cargo_tree(workspace: &Workspace, features: &[&str]) -> Result<String> {
    let mut command = workspace.cargo();
    command.args(["tree", "--locked", "--package", PACKAGE, "--edges", "normal,build"]);
    command.args(["--target", RELEASE_TARGET, "--prefix", "none", "--format", "{p}"]);
    command.args(features);
    command.env("CARGO_TERM_COLOR", "never");
    let output = command.output().context("cannot run cargo tree")?;
    if !output.status.success() {
        bail!(
            "`cargo tree` ended with {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(str::from_utf8(&output.stdout).context("`cargo tree` printed something else than UTF-8")?.to_owned())
}

/// Counts the packages in lines of the form `name v1.2.3 (path or macro) (*)`. Each version counts once, and
/// workspace packages are excluded.
fn count_packages(tree: &str) -> usize {
    let packages = tree.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        Some((words.next()?, words.next()?)).filter(|(name, _)| !name.starts_with(WORKSPACE_PACKAGE_PREFIX))
    });
    packages.collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_counts_once_for_each_version() {
        let tree =
            "bowline-cli v0.1.1 (crates/cli)\nsyn v2.0.1\nsyn v3.0.0\nserde v1.0.0\nserde v1.0.0 (*)\n\n";
        assert_eq!(count_packages(tree), 3);
    }

    #[test]
    fn exceeded_budget_message_includes_the_fix() {
        assert_eq!(check_budget("packages", 430, 430, "look"), ("packages: 430 of 430".to_owned(), true));
        let (line, fits) = check_budget("packages", 431, 430, "look");
        assert_eq!((line.as_str(), fits), ("packages: 431, over the budget of 430; look", false));
    }

    #[test]
    fn minimal_build_compiles_no_heavy_subsystem() {
        let workspace = Workspace::find().unwrap();
        let all = cargo_tree(&workspace, &[]).unwrap();
        let line = cargo_tree(&workspace, &[MINIMAL_BUILD_FLAG]).unwrap();
        let has = |tree: &str, name: &str| tree.lines().any(|line| line.split(' ').next() == Some(name));
        for name in HEAVY_PACKAGES {
            assert_eq!((has(&all, name), has(&line, name)), (true, false), "{name}");
        }
    }
}
