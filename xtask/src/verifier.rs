//! `cargo xtask verifier`: compiles the verifier to the WebAssembly module that is checked in.
//!
//! The Python package contains the module, the gateway embeds it, and npm's `prepare` copies it. A test run compiles nothing:
//! it verifies the checksums of the module and its sources. Only `--check` with the recorded compiler proves that the module
//! was built from them and from the locked dependencies.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result, ensure};

use crate::contracts::{Options, Rustc, put};
use crate::workspace::Workspace;

const MODULE: &str = "clients/python/src/bowline_ves/wasm/verifier.wasm";
const SUMS: &str = "crates/verify-wasm/SHA256SUMS";
const COMPILER: &str = "crates/verify-wasm/RUSTC_VERSION";
const CRATES: [&str; 7] = ["records", "tlog", "types", "verify", "verify-wasm", "ves", "workflow"];
const TARGET: &str = "wasm32-unknown-unknown";

/// Writes the module, or with `--check` compares it with a new build.
pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<bool> {
    let (root, target) = (workspace.root(), workspace.metadata()?.target_directory.into_std_path_buf());
    let bin = Rustc::find_or_install(&target)?.bin();
    let version = output(Command::new(bin.join("rustc")).arg("--version"))?;
    if options.check {
        let recorded = fs::read_to_string(root.join(COMPILER))?;
        ensure!(recorded == version, "{MODULE} can be compared only with {}", recorded.trim());
    }
    let module = compile(workspace, &bin, &target.join("verifier-build"))?;
    if options.check {
        let is_current = fs::read(root.join(MODULE))? == module;
        println!("{MODULE}: {}", if is_current { "current" } else { "stale; run `cargo xtask verifier`" });
        return Ok(is_current);
    }
    put(root, MODULE, &module)?;
    put(root, COMPILER, version.as_bytes())?;
    put(root, SUMS, sums(root)?.as_bytes())?;
    Ok(true)
}

/// Returns a message if a source or the module has changed since the module was built.
pub(crate) fn changed(root: &Path) -> Result<Option<String>> {
    let is_current = fs::read_to_string(root.join(SUMS)).ok() == Some(sums(root)?);
    Ok((!is_current).then(|| format!("{MODULE} is stale; run `cargo xtask verifier`")))
}

fn compile(workspace: &Workspace, bin: &Path, target: &Path) -> Result<Vec<u8>> {
    // Panic messages contain the paths of dependencies, which must not depend on this machine.
    let home = env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".cargo")));
    let mut flags = Vec::new();
    for registry in fs::read_dir(home.context("CARGO_HOME is not set")?.join("registry/src"))? {
        flags.push(format!("--remap-path-prefix={}=/crates", registry?.path().display()));
    }
    let mut cargo = Command::new(bin.join("cargo"));
    cargo.args([
        "rustc",
        "--locked",
        "--package=bowline-verify-wasm",
        "--profile=verifier",
        "--crate-type=cdylib",
        "--target",
        TARGET,
    ]);
    cargo.env("RUSTC", bin.join("rustc")).env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    cargo.env("CARGO_TARGET_DIR", target).env("CARGO_INCREMENTAL", "0").current_dir(workspace.root());
    ensure!(cargo.status().context("cannot run cargo")?.success(), "the verifier does not compile");
    Ok(fs::read(target.join(TARGET).join("verifier/bowline_verify_wasm.wasm"))?)
}

/// What `sha256sum` prints for the sources and the module.
fn sums(root: &Path) -> Result<String> {
    let folders = CRATES.map(|name| format!("crates/{name}/src"));
    let sources = output(Command::new("find").args(folders).args(["-name", "*.rs"]).current_dir(root))?;
    let mut paths: Vec<_> = sources.lines().chain([MODULE, COMPILER]).collect();
    paths.sort_unstable();
    output(Command::new("sha256sum").args(paths).current_dir(root))
}

fn output(command: &mut Command) -> Result<String> {
    let output =
        command.output().with_context(|| format!("cannot run {}", command.get_program().display()))?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_source_or_module_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let (root, sources) = (folder.path(), CRATES.map(|name| format!("crates/{name}/src/lib.rs")));
        let paths = sources.iter().map(String::as_str).chain([MODULE, COMPILER]);
        paths.clone().for_each(|path| put(root, path, b"before").unwrap());
        for path in paths {
            put(root, SUMS, sums(root).unwrap().as_bytes()).unwrap();
            assert_eq!(changed(root).unwrap(), None);
            put(root, path, b"after").unwrap();
            assert!(changed(root).unwrap().is_some(), "{path}");
        }
    }
}
