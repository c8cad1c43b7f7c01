//! `bowline export`: writes a range of a stream to one file, and verifies it before renaming it into place.
//!
//! The download goes to a temporary file next to its destination, so a file with the final name is always
//! complete. A download that fails verification is kept under another name, as evidence.

use std::fs::File;
use std::io::{self, BufReader, Seek as _, Write};
use std::path::{Path, PathBuf};

use bowline_client::{ApiError, Call, Incoming};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress};
use bowline_ves::{ExportReport, TrustedKeys, verify_export};
use clap::Args;
use indicatif::ProgressBar;
use serde::Deserialize;
use tempfile::NamedTempFile;

use crate::checkpoints::CheckpointArgs;

/// The maximum size in bytes of an export's first line, which holds the sequencer's keys.
const HEADER_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Args)]
#[command(
    after_help = "Example: check the file on another machine, with the key that you know to be the sequencer's:\n  \
                        bowline verify export FILE --sequencer-key HEX"
)]
pub(crate) struct Options {
    #[command(flatten)]
    stream: StreamArgs,
    /// First sequence number [default: 1]
    #[arg(long, value_name = "SEQ")]
    from: Option<u64>,
    /// Last sequence number [default: the head; with a checkpoint, the last committed event]
    #[arg(long, value_name = "SEQ")]
    to: Option<u64>,
    /// Write to this file, `-` is stdout [default: STORE-FROM-TO.bowline.ndjson]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Do not verify the download
    #[arg(long)]
    no_verify: bool,
    #[command(flatten)]
    checkpoint: CheckpointArgs,
}

/// The fields of the first line that are used here.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
struct ExportHeaderFields {
    store_id: String,
    sequence_start: u64,
    sequence_end: u64,
    event_count: u64,
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let stream = context.stream(options.stream)?;
    let call = Call::get(&["api", "v1", "ves", "export"])
        .stream(stream)
        .query("from", options.from)
        .query("to", options.to);
    let call = options.checkpoint.add_to(call);
    let client = context.client()?;
    if context.print_if_curl(&client, &call) {
        return Ok(CommandExitCode::Done);
    }
    let incoming = options.checkpoint.retry_until_ready(async || Ok(client.open(&call).await?)).await?;
    let to_stdout = options.out.as_deref() == Some(Path::new("-"));
    if to_stdout && options.no_verify {
        let mut download = ExportDownload::new(context.quiet());
        until_interrupted(download.copy(incoming, &mut io::stdout())).await?;
        return Ok(CommandExitCode::Done);
    }
    let folder = match options.out.as_deref().and_then(Path::parent) {
        Some(folder) if !to_stdout && folder != Path::new("") => folder.to_owned(),
        _ if to_stdout => std::env::temp_dir(),
        _ => PathBuf::from("."),
    };
    let mut file = partial_file(&folder)?;
    let mut download = ExportDownload::new(context.quiet());
    let header = until_interrupted(download.copy(incoming, file.as_file_mut())).await?;
    if header.event_count == 0 {
        return Err(CommandError::negative_result("the stream has no events")
            .with_hint("`bowline head` lists the streams"));
    }
    let report = match options.no_verify {
        true => None,
        false => Some(verify_download(file.as_file_mut(), &header, context.quiet())),
    };
    if to_stdout {
        if restore_records(&client, stream).await.is_some() {
            output::print_message(
                "note: this stream was restored; also hand over the output of `bowline rewind records`",
            );
        }
        return copy_to_stdout(file.as_file_mut(), report);
    }
    let name = options.out.unwrap_or_else(|| header.file_name());
    let finalized = finalize_download(context, file, &name, report, &header)?;
    if let Some(records) = restore_records(&client, stream).await {
        let path = name.with_added_extension("restores.json");
        std::fs::write(&path, records).map_err(write_error)?;
        output::print_message(&format!(
            "note: this stream was restored; hand over {} too, and check both with `bowline verify files`",
            path.display()
        ));
    }
    Ok(finalized)
}

/// The file with the restore records that describe the stream, if there are any.
async fn restore_records(client: &bowline_client::Client, stream: bowline_types::StreamId) -> Option<String> {
    let call = Call::get(&["api", "v1", "restore-records"]).stream(stream);
    let text = client.text(&call).await.inspect_err(|error| {
        output::print_message(&format!("warning: cannot tell whether this stream was restored: {error}"));
    });
    let text = text.ok()?;
    let file = bowline_types::json_value(&text).ok()?;
    file["records"].as_array().is_some_and(|records| !records.is_empty()).then_some(text)
}

impl ExportHeaderFields {
    fn parse(line: &[u8]) -> Result<Self, CommandError> {
        serde_json::from_slice(line).map_err(|error| {
            ApiError::Unexpected { problem: format!("the export's first line: {error}") }.into()
        })
    }

    fn file_name(&self) -> PathBuf {
        // The ID comes from the server, so sanitize it before using it in a file name.
        let store: String = self
            .store_id
            .chars()
            .filter(|char| char.is_ascii_alphanumeric() || *char == '-')
            .take(64)
            .collect();
        PathBuf::from(format!("{store}-{}-{}.bowline.ndjson", self.sequence_start, self.sequence_end))
    }
}

/// A download whose progress is measured in lines.
struct ExportDownload {
    quiet: bool,
    /// The bytes of the first line received so far. The line is complete once `header` is set.
    first_line: Vec<u8>,
    header: Option<ExportHeaderFields>,
    bar: ProgressBar,
    lines: u64,
}

impl ExportDownload {
    fn new(quiet: bool) -> Self {
        Self { quiet, first_line: Vec::new(), header: None, bar: progress::count(quiet, None), lines: 0 }
    }

    /// Copies the whole response to `sink`. A broken connection is an error.
    async fn copy(
        &mut self,
        mut incoming: Incoming,
        sink: &mut (impl Write + Send),
    ) -> Result<ExportHeaderFields, CommandError> {
        while let Some(chunk) = incoming.chunk().await? {
            self.track_progress(&chunk)?;
            sink.write_all(&chunk).map_err(write_error)?;
        }
        sink.flush().map_err(write_error)?;
        self.bar.finish_and_clear();
        self.header.clone().ok_or_else(|| {
            ApiError::Unexpected { problem: "the export is truncated in its first line".to_owned() }.into()
        })
    }

    fn track_progress(&mut self, chunk: &[u8]) -> Result<(), CommandError> {
        self.lines += chunk.iter().filter(|byte| **byte == b'\n').count() as u64;
        let Some(header) = &self.header else { return self.read_header(chunk) };
        // Keys and commitments are lines as well, so the line count can exceed the event count.
        self.bar.set_position(self.lines.min(header.event_count));
        Ok(())
    }

    fn read_header(&mut self, chunk: &[u8]) -> Result<(), CommandError> {
        let end = chunk.iter().position(|byte| *byte == b'\n');
        self.first_line.extend_from_slice(&chunk[..end.unwrap_or(chunk.len())]);
        if self.first_line.len() > HEADER_BYTES_MAX {
            let problem = format!("the export's first line is longer than {HEADER_BYTES_MAX} bytes");
            return Err(ApiError::Unexpected { problem }.into());
        }
        if end.is_some() {
            let header = ExportHeaderFields::parse(&self.first_line)?;
            self.bar.finish_and_clear();
            self.bar =
                progress::count(self.quiet, Some(header.event_count)).with_message("events downloaded");
            self.header = Some(header);
        }
        Ok(())
    }
}

pub(super) fn partial_file(folder: &Path) -> Result<NamedTempFile, CommandError> {
    let mut builder = tempfile::Builder::new();
    builder.prefix(".bowline-export-").suffix(".partial");
    // Let the umask decide the permissions, because others may need to read the final file.
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o666));
    builder.tempfile_in(folder).map_err(|error| {
        CommandError::usage(format!("cannot write to {}: {error}", folder.display()))
            .with_hint("choose another folder with --out")
    })
}

fn verify_download(
    file: &mut File,
    header: &ExportHeaderFields,
    quiet: bool,
) -> Result<ExportReport, CommandError> {
    file.rewind().map_err(write_error)?;
    let bar = progress::count(quiet, Some(header.event_count)).with_message("events verified");
    let report =
        verify_export(BufReader::with_capacity(1 << 20, file), &TrustedKeys::default(), |_| bar.inc(1));
    bar.finish_and_clear();
    report.map_err(|error| CommandError::negative_result(error.to_string()))
}

/// Copies a verified download to stdout.
fn copy_to_stdout(file: &mut File, report: Option<Result<ExportReport, CommandError>>) -> CommandResult {
    if let Some(Err(failure)) = report {
        return Err(failure.with_hint("nothing was written; --no-verify writes it as received"));
    }
    file.rewind().map_err(write_error)?;
    io::copy(file, &mut io::stdout().lock()).map_err(write_error)?;
    output::flush()?;
    Ok(CommandExitCode::Done)
}

/// Renames the download into place, or keeps it as evidence if it failed verification.
fn finalize_download(
    context: &CommandContext,
    file: NamedTempFile,
    name: &Path,
    report: Option<Result<ExportReport, CommandError>>,
    header: &ExportHeaderFields,
) -> CommandResult {
    if let Some(Err(failure)) = report {
        let evidence = keep_unverified(file, name)?;
        return Err(
            failure.with_hint(format!("the download is kept in {}; export again", evidence.display()))
        );
    }
    let verified = report.is_some();
    persist(file, name)?;
    if context.is_json() {
        output::line(
            &serde_json::json!({
                "file": name, "sequence_start": header.sequence_start, "sequence_end": header.sequence_end,
                "event_count": header.event_count, "verified": verified,
            })
            .to_string(),
        )?;
    } else {
        output::line(&name.display().to_string())?;
        let start = header.sequence_start;
        let end = header.sequence_end;
        let how = if verified { "verified" } else { "not verified" };
        let events = output::pluralize(header.event_count, "event", "events");
        output::print_message(&format!("{events}, {}, {how}", output::range(start, end)));
    }
    Ok(CommandExitCode::Done)
}

/// Keeps a download that failed verification next to its destination, and returns its path.
pub(super) fn keep_unverified(file: NamedTempFile, name: &Path) -> Result<PathBuf, CommandError> {
    let mut evidence = name.as_os_str().to_owned();
    evidence.push(".unverified");
    let evidence = PathBuf::from(evidence);
    persist(file, &evidence)?;
    Ok(evidence)
}

pub(super) fn persist(file: NamedTempFile, name: &Path) -> Result<(), CommandError> {
    file.as_file().sync_all().map_err(write_error)?;
    file.persist(name)
        .map(drop)
        .map_err(|error| CommandError::usage(format!("cannot write {}: {}", name.display(), error.error)))
}

pub(super) fn write_error(error: io::Error) -> CommandError {
    match error.kind() {
        io::ErrorKind::BrokenPipe => CommandError::broken_pipe(),
        _ => CommandError::usage(format!("cannot write the file: {error}"))
            .with_hint("free up disk space, or choose another --out"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_is_read_across_chunks_and_names_the_file() {
        let line = br#"{"bowline_export":1,"store_id":"../9a-b","sequence_start":3,"sequence_end":9,"event_count":7}"#;
        let mut download = ExportDownload::new(true);
        download.track_progress(&line[..20]).unwrap();
        assert_eq!(download.header, None);
        download.track_progress(&[&line[20..], b"\n{\"agent_key\":"].concat()).unwrap();
        let header = download.header.clone().unwrap();
        assert_eq!(header.file_name(), Path::new("9a-b-3-9.bowline.ndjson"));
        download.track_progress(b"{}}\n\n").unwrap();
        assert_eq!(download.lines, 3);
        assert!(ExportDownload::new(true).track_progress(b"[]\n").is_err());
    }
}
