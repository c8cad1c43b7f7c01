//! The compiler of the chain's Rust contracts: Debian 12's `rustc`, which has the target `wasm32-unknown-unknown`.
//!
//! The modules that are checked in can be compared only if everyone compiles them with the same release. Its packages are unpacked into
//! the target folder; nothing is installed, and the workspace's own compiler stays as it is.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::packages;
use crate::postgres::last_lines;

const RELEASE: &str = "1.63.0";

/// The compiler, its library for the target, and the linker; and behind them the libraries that a machine without LLVM lacks.
const PACKAGES: [&str; 12] = [
    "rustc",
    "libstd-rust-1.63",
    "libstd-rust-dev-wasm32",
    "lld-14",
    "libllvm14",
    "libbsd0",
    "libedit2",
    "libffi8",
    "libicu72",
    "libmd0",
    "libxml2",
    "libz3-4",
];
/// What a package brings along that nothing here needs.
const UNNEEDED: [&str; 2] = ["usr/share", "usr/lib/rustlib/wasm32-wasi"];
const MANUALLY: &str = "compile the contracts on Debian 12, whose packages have rustc 1.63.0";
const LOG_LINES_SHOWN: usize = 15;

/// An unpacked compiler.
pub(super) struct Rustc {
    folder: PathBuf,
}

impl Rustc {
    /// The compiler in the target folder.
    pub(super) fn find_or_unpack(target: &Path) -> Result<Rustc> {
        let folder = target.join(format!("rustc-{RELEASE}"));
        let rustc = Rustc { folder };
        if !rustc.folder.is_dir() {
            rustc.unpack(target)?;
        }
        Ok(rustc)
    }

    fn unpack(&self, target: &Path) -> Result<()> {
        packages::demand_apt_get(PACKAGES[0], MANUALLY)?;
        eprintln!("rustc {RELEASE}: unpacking Debian's packages into {}", self.folder.display());
        fs::create_dir_all(target).with_context(|| format!("cannot make {}", target.display()))?;
        // In the target folder, so that the last step is a rename.
        let scratch = tempfile::tempdir_in(target).context("cannot make a temporary directory for rustc")?;
        if download(scratch.path()).is_err() {
            packages::update_lists(PACKAGES[0])?;
            download(scratch.path()).context(MANUALLY)?;
        }
        let unpacked = scratch.path().join("unpacked");
        for entry in fs::read_dir(scratch.path()).context("cannot list the download")? {
            let package = entry.context("cannot list the download")?.path();
            if package.extension().is_some_and(|ending| ending == "deb") {
                run(Command::new("dpkg-deb").arg("-x").args([&package, &unpacked]), "dpkg-deb")?;
            }
        }
        for folder in UNNEEDED {
            fs::remove_dir_all(unpacked.join(folder))
                .with_context(|| format!("the packages have no {folder}"))?;
        }
        let said =
            run(Rustc { folder: unpacked.clone() }.command().arg("--version"), "rustc").context(MANUALLY)?;
        if !said.starts_with(&format!("rustc {RELEASE}")) {
            bail!("the packages have `{}`; {MANUALLY}", said.trim());
        }
        fs::rename(&unpacked, &self.folder).with_context(|| format!("cannot put {}", self.folder.display()))
    }

    /// Compiles a crate for the target. Paths of sources are relative to `root`: they are in the messages of panics, and wherever the
    /// repository is, the bytes must be the same.
    pub(super) fn compile(&self, root: &Path, arguments: &[&OsStr]) -> Result<()> {
        let root = root.canonicalize().with_context(|| format!("cannot resolve {}", root.display()))?;
        let linker = self.folder.join("usr/lib/llvm-14/bin/wasm-ld");
        let mut command = self.command();
        command.current_dir(&root).args(["--target", "wasm32-unknown-unknown", "--edition", "2021"]);
        command.arg(format!("--remap-path-prefix={}=", root.display()));
        command.arg("-Clinker-flavor=wasm-ld").arg(format!("-Clinker={}", linker.display()));
        run(command.args(arguments), "rustc").map(drop)
    }

    fn command(&self) -> Command {
        let tree = self.folder.join("usr");
        let libraries = tree.join(format!("lib/{}-linux-gnu", std::env::consts::ARCH));
        let mut command = Command::new(tree.join("bin/rustc"));
        command.arg("--sysroot").arg(&tree).env("LD_LIBRARY_PATH", libraries);
        command
    }
}

fn download(folder: &Path) -> Result<()> {
    let mut command = Command::new("apt-get");
    run(command.args(["download", "-q"]).args(PACKAGES).current_dir(folder), "apt-get download").map(drop)
}

/// What the command prints.
fn run(command: &mut Command, name: &str) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {name}"))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        bail!("{name} ended with {}:\n{}", output.status, last_lines(&said, LOG_LINES_SHOWN));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
