//! `bowline chain snapshots`: manages snapshots of the chain's state, and transfers them between machines as
//! single files.
//!
//! A file consists of the manifest on its first line, followed by the concatenated chunks. Each chunk is
//! verified against its hash, and the whole state against the root in the block header, so a truncated or
//! modified file is rejected with an error that names the chunk. An import replaces the state of a stopped
//! node. It reports who signed the header, and checks the signer if a key is given.

use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, ErrorKind, Read as _, Write as _};
use std::path::{Path, PathBuf};

use bowline_chain::responses::ChainSnapshotResponse;
use bowline_chain::{
    Account, ChainStateStore, Height, SnapshotError, SnapshotManifest, StateError, StateSettings,
    StateSnapshotStore,
};
use bowline_client::{Call, answers};
use bowline_node::DataFolder;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::operate::startup_errors::data_folder_failure;

/// The chain's folder in the data folder.
pub const FOLDER: &str = "chain";

/// The state file in that folder, which `--force` replaces.
const STATE_FILE: &str = "state.redb";

/// The maximum size of the manifest line, in bytes.
const MANIFEST_BYTES_MAX: u64 = 16 << 20;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// List the snapshots in the data folder; the node may be running
    List,
    /// Have the node write a snapshot of its last block
    Create,
    /// Export a snapshot to a file; the node may be running
    Export(ExportOptions),
    /// Import the state from a file; the node must be stopped
    Import(ImportOptions),
}

#[derive(Debug, Args)]
pub struct ExportOptions {
    /// The file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The snapshot's block [default: the newest]
    #[arg(long, value_name = "HEIGHT")]
    pub height: Option<Height>,
}

#[derive(Debug, Args)]
pub struct ImportOptions {
    /// The file
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// The key that must have signed the block's header
    #[arg(long, value_name = "HEX")]
    pub sequencer: Option<Account>,
    /// Replace the existing state; the node re-executes the later blocks in its event log
    #[arg(long)]
    pub force: bool,
}

pub(super) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    if !matches!(command, Command::Create) {
        context.reject_curl()?;
    }
    let data = context.data_folder();
    match command {
        Command::Create => return create(context).await,
        Command::List => {
            let listed = list(&data.join(FOLDER))?;
            match context.is_json() {
                true => {
                    let listed: Vec<_> = listed.iter().map(snapshot_json).collect();
                    output::line(&json!({ "data": listed }).to_string())?;
                }
                false => output::table(
                    ["height", "entries", "bytes", "state root"],
                    listed.iter().map(|one| {
                        let root = one.header.header.state_root.to_string();
                        [one.height.to_string(), one.entries.to_string(), total_bytes(one).to_string(), root]
                    }),
                )?,
            }
        }
        Command::Export(options) => {
            report(context, &export(data, &options, context.quiet())?, &options.file)?
        }
        Command::Import(options) => {
            let manifest = import(data, &options, context.quiet())?;
            report(context, &manifest, &options.file)?;
            if options.sequencer.is_none() {
                let sequencer = manifest.header.header.sequencer;
                output::print_message(&format!(
                    "note: {sequencer} signed its header; specify a trusted key with --sequencer"
                ));
            }
        }
    }
    Ok(CommandExitCode::Done)
}

async fn create(context: &CommandContext) -> CommandResult {
    let call = Call::post(&["api", "v1", "chain", "snapshots"], &json!({}))?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let created: ChainSnapshotResponse = answers::parse(&text)?;
    output::fields([
        ("height", created.height.to_string()),
        ("entries", created.entries.to_string()),
        ("state root", created.state_root),
    ])?;
    Ok(CommandExitCode::Done)
}

/// Returns the manifests of a chain folder's snapshots, oldest first. Unreadable ones are reported on stderr
/// and skipped.
pub fn list(chain: &Path) -> Result<Vec<SnapshotManifest>, CommandError> {
    let snapshots = StateSnapshotStore::new(chain);
    let mut manifests = Vec::new();
    for height in snapshots.list().map_err(to_failure)? {
        match snapshots.manifest(height) {
            Ok(manifest) => manifests.push(manifest),
            Err(error) => output::print_message(&format!(
                "warning: the snapshot of block {height} can't be used: {error}"
            )),
        }
    }
    Ok(manifests)
}

/// Describes a snapshot for JSON output.
pub fn snapshot_json(manifest: &SnapshotManifest) -> Value {
    let header = &manifest.header.header;
    json!({
        "height": manifest.height, "block_hash": header.hash().to_string(), "state_root": header.state_root.to_string(),
        "sequencer": header.sequencer, "entries": manifest.entries, "bytes": total_bytes(manifest),
    })
}

fn report(context: &CommandContext, manifest: &SnapshotManifest, file: &Path) -> Result<(), CommandError> {
    if context.is_json() {
        let mut document = snapshot_json(manifest);
        document["file"] = file.display().to_string().into();
        return output::line(&document.to_string());
    }
    output::fields([
        ("file", file.display().to_string()),
        ("height", manifest.height.to_string()),
        ("entries", manifest.entries.to_string()),
        ("state root", manifest.header.header.state_root.to_string()),
    ])
}

fn total_bytes(manifest: &SnapshotManifest) -> u64 {
    manifest.chunks.iter().map(|chunk| chunk.bytes).sum()
}

/// Writes a snapshot of a data folder to a file.
pub fn export(data: &Path, options: &ExportOptions, quiet: bool) -> Result<SnapshotManifest, CommandError> {
    let snapshots = StateSnapshotStore::new(&data.join(FOLDER));
    let newest = || -> Result<Height, CommandError> {
        let last = snapshots.list().map_err(to_failure)?.pop();
        last.ok_or_else(|| {
            CommandError::negative_result(format!("{} has no snapshot yet", data.display()))
                .with_hint("chain.snapshots.every sets the number of blocks between snapshots")
        })
    };
    let height = options.height.map_or_else(newest, Ok)?;
    let manifest = snapshots.manifest(height).map_err(to_failure)?;
    let failed = |error: std::io::Error| {
        CommandError::usage(format!("cannot write {}: {error}", options.file.display()))
    };
    let folder = options.file.parent().filter(|folder| !folder.as_os_str().is_empty());
    // Write to a temporary file, so that the export appears under its name only when complete.
    let part = tempfile::NamedTempFile::new_in(folder.unwrap_or(Path::new("."))).map_err(failed)?;
    let mut out = BufWriter::new(part);
    let head = serde_json::to_string(&manifest).map_err(|error| CommandError::usage(error.to_string()))?;
    writeln!(out, "{head}").map_err(failed)?;
    let bar = progress::bytes(quiet, Some(total_bytes(&manifest)));
    for index in 0..manifest.chunks.len() {
        let chunk = snapshots.chunk(&manifest, index).map_err(to_failure)?;
        out.write_all(&chunk).map_err(failed)?;
        bar.inc(chunk.len() as u64);
    }
    bar.finish_and_clear();
    let part = out.into_inner().map_err(|error| failed(error.into_error()))?;
    part.as_file().sync_all().map_err(failed)?;
    part.persist(&options.file).map_err(|error| failed(error.error))?;
    Ok(manifest)
}

/// Restores a data folder's chain state from a snapshot file.
pub fn import(data: &Path, options: &ImportOptions, quiet: bool) -> Result<SnapshotManifest, CommandError> {
    // Hold the folder's lock until the end, so that no node starts during the import.
    let folder = DataFolder::open(data).map_err(|error| data_folder_failure(&error))?;
    let chain = data.join(FOLDER);
    let state_file = chain.join(STATE_FILE);
    if state_file.exists() && !options.force {
        return Err(CommandError::negative_result(format!(
            "{} already contains chain state",
            data.display()
        ))
        .with_hint("--force replaces it; blocks on the node's line are kept and re-executed"));
    }
    let snapshots = StateSnapshotStore::new(&chain);
    // Read and check the file before removing the old state, so that a truncated or corrupt file leaves it
    // intact.
    let manifest = verify_and_store(&snapshots, options, quiet)?;
    if options.force {
        remove(&state_file)?;
    }
    let state =
        ChainStateStore::open(&chain, StateSettings::default()).map_err(|error| to_failure(error.into()))?;
    let restored = state.restore(&snapshots, manifest.height).map_err(to_failure)?;
    drop(folder);
    Ok(restored)
}

/// Verifies a snapshot file and adds it to the data folder's snapshots.
fn verify_and_store(
    snapshots: &StateSnapshotStore,
    options: &ImportOptions,
    quiet: bool,
) -> Result<SnapshotManifest, CommandError> {
    let path = options.file.display();
    let failed = |error: std::io::Error| match error.kind() {
        ErrorKind::UnexpectedEof => CommandError::negative_result(format!("{path} is truncated")),
        _ => CommandError::usage(format!("cannot read {path}: {error}")),
    };
    let mut file = BufReader::new(File::open(&options.file).map_err(failed)?);
    let mut head = String::new();
    file.by_ref().take(MANIFEST_BYTES_MAX).read_line(&mut head).map_err(failed)?;
    let manifest: SnapshotManifest = serde_json::from_str(&head).map_err(|error| {
        CommandError::usage(format!("{path} is not a valid snapshot: {error}"))
            .with_hint("create one with `bowline chain snapshots export FILE`")
    })?;
    let height = manifest.height;
    let sequencer = manifest.header.header.sequencer;
    if !manifest.header.verify() {
        return Err(CommandError::negative_result(format!(
            "the header of block {height} in {path} has no valid signature"
        )));
    }
    if options.sequencer.is_some_and(|known| known != sequencer) {
        return Err(CommandError::negative_result(format!(
            "{sequencer} signed the header of block {height}, but a different key was specified"
        )));
    }
    let chunks = manifest.chunks.clone();
    let incoming = snapshots.receive(manifest).map_err(to_failure)?;
    let bar = progress::bytes(quiet, Some(chunks.iter().map(|chunk| chunk.bytes).sum()));
    for (index, chunk) in chunks.iter().enumerate() {
        // The manifest has been validated, so this allocates at most 4 MiB.
        let mut bytes = vec![0; usize::try_from(chunk.bytes).unwrap_or_default()];
        file.read_exact(&mut bytes).map_err(failed)?;
        incoming.put(index, &bytes).map_err(to_failure)?;
        bar.inc(chunk.bytes);
    }
    bar.finish_and_clear();
    incoming.finish().map_err(to_failure)
}

fn remove(path: &Path) -> Result<(), CommandError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(CommandError::usage(format!("cannot remove {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}

pub(crate) fn to_failure(error: SnapshotError) -> CommandError {
    let failure = CommandError::negative_result(error.to_string());
    match error {
        SnapshotError::Missing(_) => {
            failure.with_hint("`bowline chain snapshots list` shows the available snapshots")
        }
        SnapshotError::Damaged { .. } => failure.with_hint("use another snapshot, or recreate this one"),
        SnapshotError::State(StateError::Locked) => failure.with_hint("stop the node first"),
        _ => failure,
    }
}
