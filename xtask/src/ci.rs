//! `cargo xtask ci`: runs the steps of `.ci/run` in this checkout, with its own target folder and Cargo settings.
//!
//! The steps are defined only in that script.

use anyhow::{Context, Result};

use crate::workspace::Workspace;

/// Returns whether every step passed.
pub(crate) fn run(workspace: &Workspace) -> Result<bool> {
    let status = workspace.cargo_tool(&workspace.root().join(".ci/run")).arg("--in-place").status();
    Ok(status.context("cannot run .ci/run")?.success())
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::os::unix::fs::PermissionsExt as _;
    use std::path::Path;
    use std::process::Command;
    use std::time::SystemTime;

    use super::*;

    fn script(name: &str) -> Command {
        Command::new(Workspace::find().unwrap().root().join(".ci").join(name))
    }

    fn shell(folder: &Path, line: &str) {
        assert!(Command::new("sh").args(["-ec", line]).current_dir(folder).status().unwrap().success());
    }

    #[test]
    fn a_failure_of_any_step_fails_the_run_and_is_named() {
        let programs = tempfile::tempdir().unwrap();
        let cargo = programs.path().join("cargo");
        shell(programs.path(), r#"printf '#!/bin/sh\ncase "$*" in $FAILING) exit 1;; esac\n' > cargo"#);
        fs::set_permissions(&cargo, fs::Permissions::from_mode(0o755)).unwrap();
        let path = format!("{}:{}", programs.path().display(), std::env::var("PATH").unwrap());
        let run = |failing| {
            script("run").arg("--in-place").env("PATH", &path).env("FAILING", failing).output().unwrap()
        };
        assert!(run("nothing").status.success());
        assert!(!String::from_utf8_lossy(&run("xtask check").stdout).contains("== tests"));
        for (failing, step) in [("xtask check", "check"), ("xtask test", "tests")] {
            let output = run(failing);
            assert!(!output.status.success(), "{step}");
            assert!(
                String::from_utf8_lossy(&output.stdout).contains(&format!("== {step} failed in ")),
                "{output:?}"
            );
        }
    }

    #[test]
    fn the_mirror_rewrites_exactly_the_files_whose_content_differs() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let mirror = |source| {
            assert!(script("mirror").args([path(source), path("mirror")]).status().unwrap().success())
        };
        let modified = |name| fs::metadata(path(name)).unwrap().modified().unwrap();
        shell(
            folder.path(),
            "git init -q first; cd first; echo 1 | tee same edited removed damaged; git add .
             git -c user.name=test -c user.email=test@example.com commit -qm first; git clone -q . ../second",
        );
        mirror("first");
        let before = modified("mirror/same");
        shell(
            folder.path(),
            "echo 2 | tee second/edited second/added mirror/damaged mirror/stray; rm second/removed
             mkdir mirror/target; touch mirror/target/built",
        );
        File::open(path("second/edited")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        mirror("second");
        shell(folder.path(), "diff -r -x .git -x target second mirror");
        assert_eq!(modified("mirror/same"), before);
        assert!(modified("mirror/edited") >= modified("mirror/target/built"));
    }
}
