//! `bowline import FILE`: verifies an export offline, then appends its events with their original IDs and
//! signatures.
//!
//! The events get new sequence numbers and receipts, in file order. An invalid file is rejected before
//! anything is sent. Importing a file again is safe, because events already in the event log count as
//! replayed.

use std::fs::File;
use std::io::BufRead as _;
use std::path::Path;
use std::sync::Arc;

use bowline_client::{Call, Client};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress, response};
use bowline_types::{StreamId, Timestamp, public_tenant};
use bowline_ves::{Envelope, ExportedKey, MlDsaSignature, erasure};
use clap::Args;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use super::reader::{AppendReaderItem, AppendReceiverClosed, BUFFERED_KIB_MAX, SignedLine};
use super::sender::{AppendBatchSender, AppendEventOrigin, RejectedLine};
use super::{BATCH_EVENTS_MAX, send};
use crate::event_log::product_import::{self, ProductImportArgs};
use crate::verify::export;

#[derive(Debug, Args)]
#[command(after_help = "\
The events keep their stream, ids and signatures, and get new numbers and receipts. Commitments are not imported:
`bowline commitments create` makes new ones. Importing a file again is safe.
Erased events and erasure events are skipped.
Webhooks are sent, but native actions such as approvals and payments are cancelled unless you pass --run-actions.

With --from, the command only reads the source, and writes to the store of this node's settings. Stop the node first.
Run it again to resume or to catch up. It exits with 1 if a row could not be imported. See docs/operations/migrating.md.

Example: copy a stream to another server:
  bowline export --out line.ndjson && bowline --url https://other.example import line.ndjson

Example: list what would differ after a switch from StateSet:
  bowline import --from stateset --dry-run postgres://reader@db.example/stateset_sequencer")]
pub(crate) struct Options {
    #[command(flatten)]
    export: export::Options,
    /// Maximum number of events per request
    #[arg(long, value_name = "COUNT", default_value_t = 500)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=BATCH_EVENTS_MAX))]
    batch: u64,
    /// Run triggers' native actions for these events, even if they ran at the source
    #[arg(long)]
    run_actions: bool,
    #[command(flatten)]
    product: ProductImportArgs,
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let path = options.export.file();
    let text = path.to_string_lossy();
    if let Some(product) = options.product.from {
        return Box::pin(product_import::run(context, product, &text, &options.product)).await;
    }
    if options.product.has_settings_file()
        || text.starts_with("postgres://")
        || text.starts_with("postgresql://")
    {
        return Err(CommandError::usage("a database URL and --config need --from")
            .with_hint("name the product, as in `bowline import --from stateset URL`"));
    }
    if path == Path::new("-") {
        return Err(CommandError::usage("an import reads its file twice, so it cannot use standard input")
            .with_hint("write the export to a file and pass the file name"));
    }
    let (export, verified) = tokio::task::block_in_place(|| {
        export::check(context, options.export.file(), &mut options.export.policy())
    })?;
    verified.warnings.iter().for_each(|warning| output::print_message(&format!("warning: {warning}")));
    let erased = export.erased_count();
    let report = export.summary;
    let events = output::pluralize(report.event_count, "event", "events");
    output::print_message(&format!(
        "the export is valid: {events} of tenant {} store {}",
        report.stream.tenant_id, report.stream.store_id
    ));
    if erased > 0 {
        let erased = output::pluralize(erased, "erased event", "erased events");
        output::print_message(&format!(
            "warning: skipping {erased}; later events get other numbers and entity versions than in the file"
        ));
    }
    let client = context.client()?;
    let unreadable =
        |error: std::io::Error| CommandError::usage(format!("cannot read {}: {error}", path.display()));
    if !options.run_actions
        && report.stream.tenant_id != public_tenant()
        && let Some(newest) = tokio::task::block_in_place(|| latest_created_at(path)).map_err(unreadable)?
    {
        announce_import(&client, report.stream, newest).await?;
    }
    let file = File::open(path).map_err(unreadable)?;
    let bar = progress::bytes(context.quiet(), file.metadata().ok().map(|found| found.len()));
    let batch = options.batch as usize;
    let (items, received) = mpsc::channel(2 * batch);
    let reader = ExportReader {
        stream: report.stream,
        items,
        buffered: Arc::new(Semaphore::new(BUFFERED_KIB_MAX)),
        runtime: Handle::current(),
    };
    reader.start(file)?;
    let sender = AppendBatchSender { client: &client, batch, bar: &bar, caused_by: None };
    let origin = AppendEventOrigin::Export { first: report.sequence_start };
    send(context, report.stream, &sender, received, origin).await
}

/// The latest `created_at` in an export.
fn latest_created_at(path: &Path) -> std::io::Result<Option<Timestamp>> {
    let mut newest = None;
    for text in bowline_files::JsonLinesReader::new(File::open(path)?).lines() {
        if let Ok(ImportedExportLine { event: Some(event), .. }) = serde_json::from_str(&text?)
            && let Ok(envelope) = Envelope::parse_stored(event.get())
        {
            newest = newest.max(envelope.created_at.parse().ok());
        }
    }
    Ok(newest)
}

#[derive(Deserialize)]
struct ImportAnnouncementFields {
    cancels_actions: bool,
}

/// Tells the node that the events are historical, so that triggers do not run native actions for them.
async fn announce_import(client: &Client, stream: StreamId, newest: Timestamp) -> Result<(), CommandError> {
    let body = serde_json::json!({ "store_id": stream.store_id, "created_until": newest });
    let call = Call::post(&["api", "v1", "triggers", "imports"], &body)?
        .header("X-Organization-ID", stream.tenant_id.to_string());
    match client.text(&call).await {
        Ok(text) => {
            if response::data(&text).is_ok_and(|import: ImportAnnouncementFields| import.cancels_actions) {
                output::print_message(
                    "native actions will not run for these events; see `bowline deliveries list --state cancelled`",
                );
            }
        }
        Err(error) if matches!(error.status(), Some(404 | 405)) => {
            output::print_message(
                "warning: this server cannot mark imported events, so any triggers that it has will act on them",
            );
        }
        Err(error) if error.status() == Some(403) => {
            return Err(CommandError::from(error)
                .with_hint("use a key that can manage the organization's triggers, or pass --run-actions"));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// The fields of an export line that an import uses.
#[derive(Deserialize)]
struct ImportedExportLine<'a> {
    agent_key: Option<ExportedKey>,
    #[serde(borrow)]
    event: Option<&'a RawValue>,
}

/// Turns the lines of a verified export into items, on a dedicated thread.
struct ExportReader {
    stream: StreamId,
    items: mpsc::Sender<AppendReaderItem>,
    buffered: Arc<Semaphore>,
    runtime: Handle,
}

impl ExportReader {
    fn start(self, file: File) -> Result<(), CommandError> {
        std::thread::Builder::new()
            .name("import-reader".to_owned())
            .spawn(move || {
                // An error means that the sender has stopped, and the sender reports the cause.
                let _ = self.read_all(file);
            })
            .map(drop)
            .map_err(|error| {
                CommandError::new(CommandExitCode::Usage, format!("cannot start a thread: {error}"))
            })
    }

    fn read_all(&self, file: File) -> Result<(), AppendReceiverClosed> {
        let mut input = bowline_files::JsonLinesReader::new(file);
        let mut text = String::new();
        let mut offset = 0;
        for line in 1.. {
            text.clear();
            let item = match input.read_line(&mut text) {
                Ok(0) => return Ok(()),
                Ok(bytes) => {
                    offset += bytes as u64;
                    self.item(&text, (line, offset))?
                }
                Err(error) => Some(file_changed_error(line, &error.to_string())),
            };
            let is_broken = matches!(item, Some(AppendReaderItem::Broken(_)));
            if let Some(item) = item {
                self.items.blocking_send(item).map_err(|_| AppendReceiverClosed)?;
            }
            if is_broken {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Converts one line into an item. Returns `None` if the line is skipped.
    fn item(&self, text: &str, place: (u64, u64)) -> Result<Option<AppendReaderItem>, AppendReceiverClosed> {
        let (line, _) = place;
        let parsed: ImportedExportLine<'_> = match serde_json::from_str(text) {
            Ok(parsed) => parsed,
            Err(error) => return Ok(Some(file_changed_error(line, &error.to_string()))),
        };
        if let Some(key) = parsed.agent_key.filter(|key| key.agent_id != erasure::agent_id()) {
            let call = Call::register_exported_key(self.stream.tenant_id, &key);
            return Ok(Some(
                call.map_or_else(|error| AppendReaderItem::Broken(error.into()), AppendReaderItem::AgentKey),
            ));
        }
        let Some(event) = parsed.event else { return Ok(None) };
        let envelope = match Envelope::parse_stored(event.get()) {
            Ok(envelope) => envelope,
            Err(error) => return Ok(Some(file_changed_error(line, &error.to_string()))),
        };
        // Skip erasures, which are valid only with the original sequencer's key and sequence numbers.
        let is_erased = envelope.payload.is_removed() && envelope.stream.tenant_id != public_tenant();
        if is_erased || erasure::is_erasure(&envelope) {
            return Ok(None);
        }
        if envelope.payload.is_removed() {
            return Ok(Some(AppendReaderItem::Rejected(RejectedLine {
                line,
                event_id: Some(envelope.event_id.to_string()),
                reason: "payload_removed".to_owned(),
                message: "its payload was removed at the source, and only the hash is left".to_owned(),
            })));
        }
        let ml_dsa = match MlDsaSignature::of_event(event.get(), &envelope) {
            Ok(signature) => signature,
            Err(error) => return Ok(Some(file_changed_error(line, &error.to_string()))),
        };
        SignedLine::reserve(&self.runtime, &self.buffered, &envelope, ml_dsa, place)
            .map(AppendReaderItem::Event)
            .map(Some)
    }
}

/// Builds the error for an unreadable line. The file was just verified, so it must have changed since.
fn file_changed_error(line: u64, problem: &str) -> AppendReaderItem {
    AppendReaderItem::Broken(
        CommandError::usage(format!("the file changed while it was imported: line {line}: {problem}"))
            .with_hint("import it again when it is complete"),
    )
}
