//! `cargo xtask release` builds the distributable artifacts: a stripped binary, a Debian package, a wheel, an
//! npm package and a container image.
//!
//! No container engine is needed. The archives have fixed timestamps and sorted entries, so the same binary
//! produces identical bytes on every machine of one distribution. Nothing is uploaded or signed. `SHA256SUMS`
//! lists each file's hash. A binary that exceeds the budgets in `size.rs` is not released.

mod archive;
mod crates;
mod deb;
mod image;
mod install;
mod npm;
mod small_build;
mod tools;
mod wheel;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;

use crate::workspace::Workspace;
use crate::{size, test, verifier};

#[derive(Args)]
pub(crate) struct Options {
    /// Write into DIR instead of the folder `release-artifacts` of the target folder
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,

    /// Release this binary instead of building one
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,

    /// Also install each package and run the demos, build each Rust library from its crate file, run the tests of
    /// `test --only release`, and try the build without subsystems
    #[arg(long)]
    check: bool,
}

/// The name on PyPI and npm.
const PACKAGE: &str = size::PACKAGE;
const SUMMARY: &str = "A durable, ordered, provable event log in one binary";
const LICENCE: &str = "MIT OR Apache-2.0";
const LICENCE_FILES: [&str; 2] = ["LICENSE-MIT", "LICENSE-APACHE"];

/// Aliases under which the binary behaves like the programs that it replaces.
const PROGRAM_ALIASES: [&str; 6] =
    ["stateset-sequencer-admin", "casper-sidecar", "accumen", "accucli", "accustress", "caxton"];

/// The files that a package manager installs.
struct ReleasePackages {
    deb: PathBuf,
    wheel: PathBuf,
    npm: PathBuf,
}

/// The inputs shared by all artifacts.
struct ReleaseInputs<'a> {
    /// The repository root, which provides systemd units, settings and licenses.
    root: &'a Path,
    version: String,
    /// The stripped binary.
    binary: Vec<u8>,
}

impl ReleaseInputs<'_> {
    fn file(&self, path: &str) -> Result<Vec<u8>> {
        fs::read(self.root.join(path)).with_context(|| format!("cannot read {path}"))
    }

    fn text(&self, path: &str) -> Result<String> {
        fs::read_to_string(self.root.join(path)).with_context(|| format!("cannot read {path}"))
    }

    fn packages(&self, target: &Path, output: &Path) -> Result<ReleasePackages> {
        let deb = output.join(deb::file_name(&self.version)?);
        let npm = output.join(npm::file_name(&self.version)?);
        write(&deb, &deb::package(self)?)?;
        deb::verify(&deb)?;
        write(&npm, &npm::package(self)?)?;
        Ok(ReleasePackages { deb, wheel: wheel::write(self, target, output)?, npm })
    }
}

/// Builds all artifacts. If the binary exceeds its budget, builds none and returns `false`.
pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<bool> {
    if let Some(stale) = verifier::detect_changes(workspace)? {
        bail!(stale);
    }
    let binary = match &options.binary {
        Some(binary) => binary.clone(),
        None => size::build(workspace)?,
    };
    let target = workspace.metadata()?.target_directory.into_std_path_buf();
    let output = options.output.clone().unwrap_or_else(|| target.join("release-artifacts"));
    fs::create_dir_all(&output).with_context(|| format!("cannot make {}", output.display()))?;
    let version = version(workspace)?;
    let stripped = output.join(format!("bowline-{version}-{}-linux", std::env::consts::ARCH));
    tools::strip(&binary, &stripped)?;
    if !size::check(workspace, &stripped)? {
        fs::remove_file(&stripped).context("cannot remove a binary that is over its budget")?;
        return Ok(false);
    }
    let content = fs::read(&stripped).context("cannot read the stripped binary")?;
    let source = ReleaseInputs { root: workspace.root(), version, binary: content };
    let packages = source.packages(&target, &output)?;
    let image = output.join(image::file_name(&source.version)?);
    write(&image, &image::archive(&source, &image::ImageBaseLayer::from_host(&stripped)?)?)?;
    if options.check {
        install::check(&source, &packages, &target)?;
        crates::package(workspace, &[])?;
        let options = test::Options { only: Some(test::TestGroup::Release), ..test::Options::default() };
        let outcome = test::run(workspace, &options)?;
        ensure!(outcome.is_success(), "the release's tests: {}", outcome.summary_line());
        // This comes last, because it replaces the debug binary that the tests run.
        small_build::check(workspace, &target)?;
    }
    write_checksums(&output, &[&stripped, &packages.deb, &packages.wheel, &packages.npm, &image])?;
    println!("{}", output.display());
    Ok(true)
}

/// Builds only the image archive, from a stripped binary of any size.
pub(crate) fn image_archive(root: &Path, binary: &Path, version: &str) -> Result<Vec<u8>> {
    let content = fs::read(binary).with_context(|| format!("cannot read {}", binary.display()))?;
    let source = ReleaseInputs { root, version: version.to_owned(), binary: content };
    image::archive(&source, &image::ImageBaseLayer::from_host(binary)?)
}

fn version(workspace: &Workspace) -> Result<String> {
    let metadata = workspace.metadata()?;
    let package = metadata.packages.iter().find(|package| package.name.as_str() == "bowline-cli");
    Ok(package.context("the workspace has no bowline-cli")?.version.to_string())
}

fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    fs::write(path, bytes).with_context(|| format!("cannot write {}", path.display()))
}

/// Writes `SHA256SUMS` in the format that `sha256sum --check` reads.
fn write_checksums(folder: &Path, files: &[&Path]) -> Result<()> {
    let mut lines = String::new();
    for file in files {
        let bytes = fs::read(file).with_context(|| format!("cannot read {}", file.display()))?;
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let line = format!("{}  {name}\n", tools::sha256(&bytes)?);
        println!("{} bytes  {name}", bytes.len());
        lines.push_str(&line);
    }
    write(&folder.join("SHA256SUMS"), lines.as_bytes())
}
