//! Builds the binary without subsystems, as the README's first command does, and runs it.
//!
//! The test suite only type-checks that build, because linking it would replace the binary that the other tests run.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::tools;
use crate::size::MINIMAL_BUILD_FLAG;
use crate::workspace::Workspace;

/// Commands that the build lacks, with the feature that their error must name.
const OMITTED_COMMANDS: [(&str, &str); 5] = [
    ("init project", "triggers"),
    ("agent list", "agents"),
    ("verify approval file", "approvals"),
    ("admin ves-commit-and-anchor", "anchor"),
    ("demo --story", "demo"),
];

pub(super) fn check(workspace: &Workspace, target: &Path) -> Result<()> {
    tools::run(
        workspace.cargo().args(["build", "--locked", MINIMAL_BUILD_FLAG]),
        "cargo build",
        "install Rust",
    )?;
    let folder = tempfile::tempdir()?;
    let bowline = |line: &str| {
        let mut command = Command::new(target.join("debug/bowline"));
        command.args(line.split(' ')).current_dir(&folder);
        command
    };
    for line in ["demo", "demo --witness"] {
        tools::run(&mut bowline(line), &format!("`bowline {line}`"), "build it")?;
    }
    for (line, feature) in OMITTED_COMMANDS {
        let output = bowline(line).output().context("cannot run bowline")?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(
            !output.status.success() && error.contains(&format!("--features {feature}`")),
            "`bowline {line}` does not name the feature `{feature}`: {error}"
        );
    }
    Ok(())
}
