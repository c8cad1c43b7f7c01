//! Finds or installs a Rust toolchain that has the `wasm32-unknown-unknown` target.
//!
//! The toolchain on `PATH` is preferred, and rustup adds the target to it if necessary. If that fails, micromamba
//! installs conda-forge's Rust into the target folder. The default toolchain is never replaced.
//! Different compiler versions produce different bytes, so callers record [`Rustc::version`] with the output.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, anyhow, bail, ensure};

use crate::packages;
use crate::postgres::last_lines;

const TARGET: &str = "wasm32-unknown-unknown";
const CONDA_VERSION: &str = "1.96.0";
/// rustup downloads about 25 MB, and micromamba about 400 MB.
const RUSTUP_SECS_MAX: u32 = 120;
const CONDA_SECS_MAX: u32 = 900;
/// The exit code of `timeout` when the time limit is reached.
const TIMED_OUT: i32 = 124;
const LOG_LINES_SHOWN: usize = 15;

/// A compiler that can build WebAssembly modules.
pub(crate) struct Rustc {
    program: PathBuf,
    sysroot: PathBuf,
    /// The output of `rustc -vV`.
    verbose_version: String,
}

impl Rustc {
    /// Returns an installed toolchain, or installs one. `target` is Cargo's target folder.
    pub(crate) fn find_or_install(target: &Path) -> Result<Rustc> {
        let conda = target.join(format!("rust-wasm-{CONDA_VERSION}"));
        Self::on_path().or_else(|_| Self::in_conda(&conda)).or_else(|_| Self::install(&conda))
    }

    /// Compiles a crate whose source paths are relative to `root`.
    pub(super) fn compile(&self, root: &Path, arguments: &[&OsStr]) -> Result<()> {
        let root = root.canonicalize().with_context(|| format!("cannot resolve {}", root.display()))?;
        let mut command = Command::new(&self.program);
        command.current_dir(&root).args(["--target", TARGET, "--edition", "2021"]);
        // Panic messages contain paths. They must not depend on the repository's location, or on whether the standard
        // library's sources are installed.
        command.arg(format!("--remap-path-prefix={}=", root.display()));
        if let Some(commit) = self.verbose_version.lines().find_map(|line| line.strip_prefix("commit-hash: "))
        {
            let sources = self.sysroot.join("lib/rustlib/src/rust");
            command.arg(format!("--remap-path-prefix={}=/rustc/{commit}", sources.display()));
        }
        run(command.args(arguments), "rustc").map(drop)
    }

    /// This toolchain's `cargo clippy` for the WebAssembly target.
    pub(crate) fn clippy(&self) -> Command {
        // Called directly, because cargo would prefer the subcommand that rustup installed.
        let mut command = Command::new(self.program.with_file_name("cargo-clippy"));
        command.env("CARGO", self.program.with_file_name("cargo")).env("RUSTC", &self.program);
        command.args(["clippy", "--target", TARGET]);
        command
    }

    /// The folder that has this toolchain's `rustc` and `cargo`.
    pub(crate) fn bin(&self) -> PathBuf {
        self.sysroot.join("bin")
    }

    /// The version as `rustc --version` prints it.
    pub(super) fn version(&self) -> &str {
        self.verbose_version.lines().next().unwrap_or_default()
    }

    fn at(program: PathBuf) -> Result<Rustc> {
        let sysroot = PathBuf::from(run(Command::new(&program).arg("--print=sysroot"), "rustc")?.trim());
        let libraries = fs::read_dir(sysroot.join("lib/rustlib").join(TARGET).join("lib"));
        let has_target = libraries.is_ok_and(|mut entries| entries.next().is_some());
        ensure!(has_target, "{} does not have the target", program.display());
        let verbose_version = run(Command::new(&program).arg("-vV"), "rustc")?;
        Ok(Rustc { program, sysroot, verbose_version })
    }

    fn on_path() -> Result<Rustc> {
        Self::at(packages::on_path("rustc").context("rustc is not on PATH")?)
    }

    fn in_conda(folder: &Path) -> Result<Rustc> {
        ensure!(folder.join("installed").is_file(), "{} is incomplete", folder.display());
        Self::at(folder.join("bin/rustc"))
    }

    fn install(conda: &Path) -> Result<Rustc> {
        Self::install_with_rustup().or_else(|rustup_error| {
            Self::install_with_micromamba(conda).map_err(|conda_error| {
                anyhow!(
                    "no Rust toolchain with the {TARGET} target is available; run `rustup target add {TARGET}`, \
                     or install micromamba\n{rustup_error:#}\n{conda_error:#}"
                )
            })
        })
    }

    fn install_with_rustup() -> Result<Rustc> {
        let mut command = with_timeout("rustup", RUSTUP_SECS_MAX)?;
        eprintln!("rustup: adding the {TARGET} target");
        run(command.args(["target", "add", TARGET]), "rustup")?;
        Self::on_path()
    }

    fn install_with_micromamba(folder: &Path) -> Result<Rustc> {
        let mut command = with_timeout("micromamba", CONDA_SECS_MAX)?;
        eprintln!("micromamba: installing Rust {CONDA_VERSION} into {}", folder.display());
        if folder.exists() {
            fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))?;
        }
        command.args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge"]);
        command.arg("--prefix").arg(folder);
        command.args([format!("rust={CONDA_VERSION}"), format!("rust-std-{TARGET}={CONDA_VERSION}")]);
        run(&mut command, "micromamba")?;
        // Written last, so that an interrupted installation is repeated.
        fs::write(folder.join("installed"), CONDA_VERSION).context("cannot record the installation")?;
        Self::in_conda(folder)
    }
}

/// A command that is terminated after `secs_max`, so that an unreachable server cannot block the build.
fn with_timeout(program: &str, secs_max: u32) -> Result<Command> {
    let program = packages::on_path(program).with_context(|| format!("{program} is not installed"))?;
    let mut command = Command::new("timeout");
    // In the foreground, Ctrl-C still reaches the program.
    command.args(["--foreground", "--kill-after=5"]).arg(secs_max.to_string()).arg(program);
    Ok(command)
}

/// Runs a command that must succeed, and returns its standard output.
fn run(command: &mut Command, name: &str) -> Result<String> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("cannot run {name}"))?;
    ensure!(output.status.code() != Some(TIMED_OUT), "{name} timed out");
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        bail!("{name} failed with {}:\n{}", output.status, last_lines(&stderr, LOG_LINES_SHOWN));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_installer_is_terminated() {
        let error = run(with_timeout("sleep", 1).unwrap().arg("600"), "installer").unwrap_err();
        assert_eq!(error.to_string(), "installer timed out");
    }
}
