//! Embeds the Git commit for `--version` and `/status`, and chooses how the binary is linked for tests.
//!
//! `BOWLINE_COMMIT` supplies the commit where the sources are not a Git checkout, as in the Docker build. Without either, the
//! commit is reported as unknown.

use std::path::Path;
use std::process::Command;

const COMMIT_HEX_DIGITS: usize = 12;
const FIXED_ADDRESSES_ENV_VAR: &str = "BUILD_WITH_FIXED_ADDRESSES";

fn main() {
    println!("cargo::rerun-if-env-changed=BOWLINE_COMMIT");
    let given = std::env::var("BOWLINE_COMMIT").ok().filter(|commit| !commit.is_empty());
    let mut commit = given.or_else(checked_out_commit).unwrap_or_default();
    assert!(commit.bytes().all(|byte| byte.is_ascii_hexdigit()), "BOWLINE_COMMIT must be a commit hash");
    commit.truncate(COMMIT_HEX_DIGITS);
    println!("cargo::rustc-env=BUILD_COMMIT={commit}");
    link_for_tests();
}

/// Links the binary at fixed addresses if the environment asks for it. The loader applies a million
/// relocations at each start of a position-independent debug build, and the tests start it thousands of
/// times. Fixed addresses need no relocations but give up address randomization, so only
/// `cargo xtask test` asks for them.
fn link_for_tests() {
    println!("cargo::rerun-if-env-changed={FIXED_ADDRESSES_ENV_VAR}");
    let is_debug = std::env::var("PROFILE").is_ok_and(|profile| profile == "debug");
    if is_debug && std::env::var_os(FIXED_ADDRESSES_ENV_VAR).is_some() {
        println!("cargo::rustc-link-arg=-no-pie");
    }
}

fn checked_out_commit() -> Option<String> {
    // Unpacked sources may be inside an unrelated repository.
    if !Path::new("../../.git").exists() {
        return None;
    }
    for name in ["HEAD", "refs/heads", "reftable"] {
        // Cargo reruns the script on every build if a watched path is missing.
        if let Some(path) = rev_parse(&["--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    rev_parse(&["HEAD"])
}

fn rev_parse(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("rev-parse").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
