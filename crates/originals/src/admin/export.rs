//! `export-events`: reads a stream's events directly from the database, each with its hashes, signatures and
//! receipt.
//!
//! Each event can be verified from the output. For a self-contained file that proves a whole range, use
//! `bowline export` with a running node.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use bowline_commands::operate::direct::DirectlyOpenedStore;
use bowline_event_log::ErasureRecords;
use bowline_store::ReadQuery;
use bowline_terminal::context::until_interrupted;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::{Args, ValueEnum};
use tempfile::NamedTempFile;

use super::{DatabaseArgs, StreamArgs, store_failure};

/// The maximum number of events per read.
const PAGE_EVENTS: usize = 500;

/// The maximum payload bytes per read.
const PAGE_BYTES: usize = 4 << 20;

/// `export-events`.
#[derive(Debug, Args)]
pub(super) struct Options {
    #[command(flatten)]
    stream: StreamArgs,
    /// First sequence number
    #[arg(long, value_name = "SEQ", default_value_t = 1)]
    from: u64,
    /// Last sequence number [default: the head]
    #[arg(long, value_name = "SEQ")]
    to: Option<u64>,
    /// Write to this file [default: standard output]
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// A single array, or one event per line
    #[arg(long, value_enum, default_value = "json")]
    format: EventExportFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum EventExportFormat {
    Json,
    Ndjson,
}

pub(super) async fn run(
    database: &DatabaseArgs,
    direct: &DirectlyOpenedStore,
    options: Options,
) -> CommandResult {
    let to_failure = |error: io::Error| match error.kind() {
        io::ErrorKind::BrokenPipe => CommandError::broken_pipe(),
        _ => CommandError::usage(format!("cannot write the events: {error}")),
    };
    let count = match &options.output {
        None => {
            let mut sink = BufWriter::new(io::stdout());
            let count = until_interrupted(write(direct, &options, &mut sink)).await?;
            sink.flush().map_err(to_failure)?;
            count
        }
        // Write to a temporary file and rename it, so that a file with the final name is always complete.
        Some(path) => {
            let folder = path.parent().filter(|folder| *folder != Path::new("")).unwrap_or(Path::new("."));
            let file = NamedTempFile::new_in(folder).map_err(to_failure)?;
            let mut sink = BufWriter::new(file);
            let count = until_interrupted(write(direct, &options, &mut sink)).await?;
            let file = sink.into_inner().map_err(|error| to_failure(error.into_error()))?;
            file.as_file().sync_all().map_err(to_failure)?;
            let file: File = file.persist(path).map_err(|error| to_failure(error.error))?;
            drop(file);
            count
        }
    };
    if !database.json {
        let events = output::pluralize(count, "event", "events");
        output::print_message(&format!("{events} of stream {}", options.stream.stream()));
    }
    Ok(CommandExitCode::Done)
}

async fn write(
    direct: &DirectlyOpenedStore,
    options: &Options,
    sink: &mut (impl Write + Send),
) -> Result<u64, CommandError> {
    let to_failure = |error: io::Error| match error.kind() {
        io::ErrorKind::BrokenPipe => CommandError::broken_pipe(),
        _ => CommandError::usage(format!("cannot write the events: {error}")),
    };
    let array = options.format == EventExportFormat::Json;
    let mut count = 0;
    let mut next = Some(options.from.max(1));
    while let Some(from) = next {
        let mut query = ReadQuery::from(options.stream.stream(), from, PAGE_EVENTS);
        query.to = options.to;
        query.bytes_max = PAGE_BYTES;
        let page = direct.store.read(query).await.map_err(store_failure)?;
        let erasures =
            ErasureRecords::load(direct.store.as_ref(), &page.events).await.map_err(store_failure)?;
        for event in &page.events {
            let before = match (array, count) {
                (true, 0) => "[\n",
                (true, _) => ",\n",
                (false, 0) => "",
                (false, _) => "\n",
            };
            write!(sink, "{before}{}", erasures.event_json(event, true)).map_err(to_failure)?;
            count += 1;
        }
        next = page.next;
    }
    let end = match (array, count) {
        (true, 0) => "[]\n",
        (true, _) => "\n]\n",
        (false, 0) => "",
        (false, _) => "\n",
    };
    sink.write_all(end.as_bytes()).map_err(to_failure)?;
    Ok(count)
}
