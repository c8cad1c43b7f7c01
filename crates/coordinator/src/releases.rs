//! Signed releases, and the choice of which one a node runs.
//!
//! The installed program is never overwritten. It acts as a launcher: at every start it executes the release that the data
//! folder selects, and reverts a selection that keeps failing to start. A signature covers the version, the processor
//! architecture and the program's hash, and is checked against the node's own settings before anything is executed.

use std::env::consts::ARCH;
use std::fs::{self, File, Permissions};
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use bowline_runtime::STORAGE_LEVEL;
use bowline_ves::{AgentPublicKey, Hash, SecretKey, Signature};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::error::{Error, Result};
use crate::files;
use crate::member::CoordinatorMember;

/// The version under which this program runs when it is the installed one.
pub(crate) const VERSION: &str = concat!("v", env!("CARGO_PKG_VERSION"));
const FOLDER: &str = "releases";
const SELECTION_FILE: &str = "selection.json";
const PROGRAM_BYTES_MAX: u64 = 2 << 30;
const SIGNATURE_BYTES_MAX: u64 = 1 << 10;
const FAILED_STARTS_MAX: u32 = 2;
const TRIAL_TIME_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Serialize, Deserialize)]
struct ReleaseSelection {
    installed: String,
    current: String,
    previous: String,
    /// How often `current` has been started; `None` once it has joined the majority.
    unconfirmed_starts: Option<u32>,
}

impl ReleaseSelection {
    fn read(data: &Path) -> Result<Option<Self>> {
        let path = data.join(FOLDER).join(SELECTION_FILE);
        let parsed = files::read(&path)?.map(|text| serde_json::from_str(&text)).transpose();
        parsed.map_err(|error| Error::failed(format!("{}: {error}", path.display())))
    }

    fn write(&self, data: &Path) -> Result<()> {
        files::replace(&data.join(FOLDER).join(SELECTION_FILE), &serde_json::to_string(self)?)
    }
}

/// Validates a version, and adds a missing `v`. The result is safe as a file name.
///
/// # Errors
/// It is not of the form `v1.2.0`.
pub fn parse_version(text: &str) -> Result<String> {
    let number = text.strip_prefix('v').unwrap_or(text);
    let is_plain = number.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-+".contains(&byte));
    match is_plain && number.len() < 64 && number.starts_with(|first: char| first.is_ascii_digit()) {
        true => Ok(format!("v{number}")),
        false => Err(Error::invalid("expected a version such as v1.2.0")),
    }
}

/// Copies a program into a release source, signs the copy, and returns its path.
///
/// # Errors
/// A file cannot be read or written, or the release exists.
pub fn publish(source: &Path, program: &Path, version: &str, arch: &str, key: &SecretKey) -> Result<PathBuf> {
    let copy = source.join(source_path(version, arch));
    let signature = copy.with_extension("sig");
    if signature.exists() {
        return Err(Error::conflict(format!(
            "{} exists; delete it, or choose another version",
            signature.display()
        )));
    }
    let signed = key.sign(signed_message(program, version, arch)?.as_bytes());
    fs::create_dir_all(source.join(version)).map_err(files::error_with_path(source))?;
    if fs::canonicalize(program).ok() != fs::canonicalize(&copy).ok() {
        fs::copy(program, &copy).map_err(files::error_with_path(&copy))?;
    }
    fs::write(&signature, format!("{signed}\n")).map_err(files::error_with_path(&signature))?;
    Ok(copy)
}

/// The version and program that the installed program must execute instead of serving. Each call counts as one start.
///
/// # Errors
/// The selection cannot be read or written.
pub fn launch(data: &Path) -> Result<Option<(String, PathBuf)>> {
    // The node itself reports a data folder that it cannot use.
    if !data.join(FOLDER).is_dir() {
        return Ok(None);
    }
    let Some(mut selection) = ReleaseSelection::read(data)? else { return Ok(None) };
    if selection.installed != VERSION {
        tracing::info!(
            component = "cluster",
            release = selection.current,
            "A newly installed program replaces the downloaded release"
        );
        return files::remove(&data.join(FOLDER).join(SELECTION_FILE)).map(|()| None);
    }
    if let Some(starts) = selection.unconfirmed_starts {
        selection.unconfirmed_starts = Some(starts + 1);
        if starts >= FAILED_STARTS_MAX {
            tracing::error!(
                component = "cluster",
                release = selection.current,
                "The release does not start; reverting to the previous one"
            );
            selection.current = selection.previous.clone();
            selection.unconfirmed_starts = None;
        }
        selection.write(data)?;
    }
    let program = program_file(data, &selection.current);
    Ok((selection.current != VERSION).then_some((selection.current, program)))
}

/// Chooses the version for the next start.
pub(crate) fn select(data: &Path, running: &str, version: &str) -> Result<()> {
    if running == version {
        return Ok(());
    }
    let installed = installed_version(data)?;
    if version != installed && !program_file(data, version).is_file() {
        return Err(Error::conflict(format!("release {version} is no longer on this node")));
    }
    ReleaseSelection {
        installed,
        current: version.to_owned(),
        previous: running.to_owned(),
        unconfirmed_starts: Some(0),
    }
    .write(data)
}

/// Records that the running version works, and deletes all releases except it and its predecessor.
pub(crate) fn confirm(data: &Path, running: &str) -> Result<()> {
    let pending = ReleaseSelection::read(data)?
        .filter(|selection| selection.current == running && selection.unconfirmed_starts.is_some());
    let Some(mut selection) = pending else { return Ok(()) };
    selection.unconfirmed_starts = None;
    selection.write(data)?;
    for entry in fs::read_dir(data.join(FOLDER))?.flatten() {
        if entry.path().is_dir() && entry.file_name() != running && entry.file_name() != *selection.previous {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

impl CoordinatorMember {
    pub(crate) fn require_release_source(&self) -> Result<()> {
        match self.config.upgrade.source.is_some() && !self.config.upgrade.keys.is_empty() {
            true => Ok(()),
            false => Err(Error::conflict(
                "set cluster.upgrade.source and cluster.upgrade.keys on every node; `cluster upgrade sign` prints both",
            )),
        }
    }

    /// Downloads a release, checks its signature, and checks that it runs on this machine and has its storage level.
    pub(crate) async fn stage_release(&self, version: &str) -> Result<()> {
        let version = parse_version(version)?;
        if version == installed_version(&self.data)? {
            return Ok(());
        }
        self.require_release_source()?;
        let upgrade = &self.config.upgrade;
        let folder = self.data.join(FOLDER);
        fs::create_dir_all(&folder)?;
        let scratch = tempfile::tempdir_in(&folder)?;
        let path = source_path(&version, ARCH);
        let program = scratch.path().join("bowline");
        let services = &self.dependencies.services;
        services
            .download(upgrade, &format!("{path}.sig"), &program.with_extension("sig"), SIGNATURE_BYTES_MAX)
            .await?;
        services.download(upgrade, &path, &program, PROGRAM_BYTES_MAX).await?;
        let checked = (program.clone(), version.clone(), upgrade.keys.clone());
        bowline_runtime::spawn_blocking(move || verify(&checked.0, &checked.1, &checked.2))
            .await
            .map_err(Error::failed)??;
        fs::set_permissions(&program, Permissions::from_mode(0o700))?;
        run_program(&program, &["--version"]).await.map_err(|error| {
            Error::invalid(format!("release {version} does not run on this machine: {error}"))
        })?;
        // A release below level 5 lacks the command.
        let level = run_program(&program, &["upgrade", "level"]).await.unwrap_or_default();
        if level.trim() != STORAGE_LEVEL.to_string() {
            return Err(Error::invalid(format!(
                "release {version} does not have this cluster's storage level {STORAGE_LEVEL}, so it cannot be rolled out; \
                 see docs/operations/upgrading.md"
            )));
        }
        fs::create_dir_all(folder.join(&version))?;
        fs::rename(program, program_file(&self.data, &version))?;
        File::open(folder.join(version))?.sync_all()?;
        Ok(File::open(folder)?.sync_all()?)
    }
}

/// Returns the standard output of a program that succeeds.
async fn run_program(program: &Path, arguments: &[&str]) -> Result<String> {
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(TRIAL_TIME_MAX, command.output()).await.map_err(Error::failed)??;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(Error::failed(format!("{} {:.200}", output.status, message.trim())));
    }
    String::from_utf8(output.stdout).map_err(Error::failed)
}

fn verify(program: &Path, version: &str, keys: &[String]) -> Result<()> {
    let signature = Signature::parse_hex(fs::read_to_string(program.with_extension("sig"))?.trim());
    let statement = signed_message(program, version, ARCH)?;
    let mut keys = keys.iter().filter_map(|key| AgentPublicKey::parse_hex(key).ok());
    match signature.is_ok_and(|signature| keys.any(|key| key.verify(statement.as_bytes(), &signature))) {
        true => Ok(()),
        false => Err(Error::invalid(format!(
            "release {version} has no valid signature from a key in cluster.upgrade.keys"
        ))),
    }
}

fn signed_message(program: &Path, version: &str, arch: &str) -> Result<String> {
    let mut file = File::open(program).map_err(files::error_with_path(program))?;
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 1 << 18];
    loop {
        match file.read(&mut buffer).map_err(files::error_with_path(program))? {
            0 => {
                return Ok(format!("bowline-release {version} {arch} {}", Hash::new(hash.finalize().into())));
            }
            size => hash.update(&buffer[..size]),
        }
    }
}

fn installed_version(data: &Path) -> Result<String> {
    Ok(ReleaseSelection::read(data)?.map_or_else(|| VERSION.to_owned(), |selection| selection.installed))
}

fn source_path(version: &str, arch: &str) -> String {
    format!("{version}/bowline-{arch}")
}

fn program_file(data: &Path, version: &str) -> PathBuf {
    data.join(FOLDER).join(version).join("bowline")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_binds_the_key_the_version_and_the_contents() {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("program");
        fs::write(&program, "code").unwrap();
        let [key, other] = [1, 2].map(|seed| SecretKey::from_seed([seed; 32]));
        let copy = publish(folder.path(), &program, "v9.0.0", ARCH, &key).unwrap();
        let is_valid = |version, key: &SecretKey| verify(&copy, version, &[key.public().to_string()]).is_ok();
        assert!(is_valid("v9.0.0", &key));
        assert!(!is_valid("v9.0.0", &other) && !is_valid("v9.0.1", &key));
        fs::write(&copy, "other code").unwrap();
        assert!(!is_valid("v9.0.0", &key));
    }

    #[test]
    fn a_release_that_never_confirms_its_start_is_reverted() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path();
        let starts = || [(); 4].map(|()| launch(data).unwrap().unwrap().0);
        assert!(select(data, VERSION, "v8").is_err());
        files::replace(&program_file(data, "v8"), "").unwrap();
        select(data, VERSION, "v8").unwrap();
        confirm(data, "v8").unwrap();
        assert_eq!(starts(), ["v8"; 4]);
        files::replace(&program_file(data, "v9"), "").unwrap();
        select(data, "v8", "v9").unwrap();
        assert_eq!(starts(), ["v9", "v9", "v8", "v8"]);
        select(data, "v8", VERSION).unwrap();
        assert_eq!(launch(data), Ok(None));
    }

    #[test]
    fn version_parsing_rejects_path_traversal() {
        assert_eq!(parse_version("1.2.0-rc.1").unwrap(), "v1.2.0-rc.1");
        for text in ["", "v", "..", "v1/../../x", "/bin/sh", "1\0", &"1".repeat(64)] {
            assert!(parse_version(text).is_err(), "{text}");
        }
    }
}
