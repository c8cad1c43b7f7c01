//! `cargo xtask fixtures`: records the stored data of a release, for compatibility tests.
//!
//! The release is driven only through its command line and its HTTP APIs, and must have every subsystem that the
//! recorder knows. A recording replaces the previous one only after the release itself has reopened it and returned
//! the data of every subsystem. `fixtures/README.md` describes the files.

mod actions;
mod cluster;
mod files;
pub(crate) mod http;
mod manifest;
mod mock;
mod process;
mod reads;
mod recording;
mod release;
mod session;
mod subsystems;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::anvil;
use crate::bench::builds::{ProductBuild, resolve_commit};
use crate::postgres::PrivatePostgres;
use crate::workspace::Workspace;
use manifest::RecordingManifest;
use recording::{FixtureRecorder, RecordedStoreKind};
use release::RecordedRelease;
use subsystems::ALL_SUBSYSTEMS;

/// The default output folder, relative to the repository root.
const FOLDER: &str = "fixtures";
/// Digits of the commit hash that name a release's folder.
const SHORT_HASH_CHARS: usize = 8;

#[derive(Args)]
pub(crate) struct Options {
    /// The commit or tag of the release
    commit: String,
    /// Use this `bowline` binary, which must be a build of COMMIT, instead of building one
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// The folder in which the release's folder is created [default: fixtures]
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<bool> {
    let commit = resolve_commit(workspace, &options.commit)?;
    let parent = options.output.clone().unwrap_or_else(|| workspace.root().join(FOLDER));
    let destination = parent.join(&commit[..SHORT_HASH_CHARS]);
    ensure!(
        !destination.exists() || destination.join(manifest::FILE).is_file(),
        "{} exists and is not a recording; remove it or choose another --output",
        destination.display()
    );
    release::check_namespaces()?;
    let build = match &options.binary {
        Some(binary) => ProductBuild::from_binary(binary)?,
        None => ProductBuild::from_commit(workspace, &commit)?,
    };
    let release = RecordedRelease { commit, binary: build.node, repository: workspace.root().to_owned() };

    fs::create_dir_all(&parent).with_context(|| format!("cannot create {}", parent.display()))?;
    let staging = tempfile::Builder::new().suffix(".tmp").tempdir_in(parent.canonicalize()?)?;
    let output = staging.path().join("recording");
    let scratch = tempfile::Builder::new().prefix("bowline-fixtures-").tempdir()?;
    record(workspace, &release, scratch.path(), &output).with_context(|| {
        format!("recording failed; the logs and data folders are in {}", scratch.keep().display())
    })?;
    if destination.exists() {
        fs::remove_dir_all(&destination)?;
    }
    fs::rename(&output, &destination)?;
    eprintln!("Recorded {}", destination.display());
    Ok(true)
}

fn record(workspace: &Workspace, release: &RecordedRelease, scratch: &Path, output: &Path) -> Result<()> {
    let defaults = process::stdout(release.command(scratch).args(["config", "dump", "--output", "json"]))?;
    subsystems::check_sections(&serde_json::from_slice(&defaults)?)?;
    let version = process::text(release.command(scratch).arg("--version"))?;

    let anvil = anvil::find_or_install(workspace.metadata()?.target_directory.as_std_path())?;
    let postgres = PrivatePostgres::start_for_tests()?;
    let recorder = FixtureRecorder { release, anvil: &anvil, postgres: &postgres, scratch, output };
    for store in RecordedStoreKind::ALL {
        recorder.record(store).with_context(|| format!("on {}", store.name()))?;
    }
    files::reject_paths(output, &[scratch, workspace.root(), &release.binary])?;

    let manifest = RecordingManifest {
        commit: release.commit.clone(),
        version: version.trim().to_owned(),
        subsystems: ALL_SUBSYSTEMS.iter().map(|subsystem| subsystem.name.to_owned()).collect(),
        files: files::checksums(output)?,
    };
    files::write_json(&output.join(manifest::FILE), &manifest)?;
    manifest.validate(output)
}
