//! Reads, parses and signs lines on a dedicated thread, ahead of the request in flight.
//!
//! The read-ahead is bounded in both events and bytes, so a slow server applies backpressure instead of
//! filling memory. The thread ends at the end of the input, at the first unusable line, or when the receiver
//! is dropped.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _};
use std::path::PathBuf;
use std::sync::Arc;

use bowline_client::{Call, EncryptionKey, encrypt_event};
use bowline_files::decoding_reader;
use bowline_runtime::{Clock as _, SystemClock};
use bowline_terminal::exit::{CommandError, CommandExitCode};
use bowline_terminal::local::LocalAgent;
use bowline_terminal::output;
use bowline_types::{AgentId, CommandId, EventId, StreamId};
use bowline_ves::{Draft, Envelope, MlDsaSignature, sign_envelope, sign_envelope_v2};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::lines::{IgnoredFieldWarnings, PayloadLineDefaults, UnsignedLineEvent, parse_line};
use super::sender::RejectedLine;

/// The maximum length of a line in bytes. With its envelope, it must fit in a 10 MiB request body.
const LINE_BYTES_MAX: usize = 8 << 20;
/// The memory budget for signed events that await sending, in KiB. It must hold the longest line.
pub(super) const BUFFERED_KIB_MAX: usize = 16 << 10;
const READ_BUFFER_BYTES: usize = 256 << 10;

/// The source of lines.
#[derive(Debug)]
pub(super) enum AppendInputSource {
    Stdin,
    File { path: PathBuf, bytes: Option<u64>, repeat: u64 },
}

impl AppendInputSource {
    /// Total bytes to read, if known.
    pub(super) fn bytes(&self) -> Option<u64> {
        match self {
            Self::Stdin => None,
            Self::File { bytes, repeat, .. } => bytes.and_then(|bytes| bytes.checked_mul(*repeat)),
        }
    }

    /// Returns a function that opens the input, and the number of repetitions. Fails early if the file cannot
    /// be opened.
    fn open(self) -> Result<(InputOpener, u64), CommandError> {
        let (path, repeat) = match self {
            Self::Stdin => {
                return Ok((
                    Box::new(|| {
                        Ok(Box::new(BufReader::with_capacity(
                            READ_BUFFER_BYTES,
                            decoding_reader(io::stdin()),
                        )))
                    }),
                    1,
                ));
            }
            Self::File { path, repeat, .. } => (path, repeat),
        };
        let file = File::open(&path)
            .map_err(|error| CommandError::usage(format!("cannot read {}: {error}", path.display())))?;
        let mut first = Some(file);
        let open: InputOpener = Box::new(move || {
            let file = first.take().map_or_else(|| File::open(&path), Ok)?;
            Ok(Box::new(BufReader::with_capacity(READ_BUFFER_BYTES, decoding_reader(file))))
        });
        Ok((open, repeat))
    }
}

/// Opens the input from the beginning on each call.
type InputOpener = Box<dyn FnMut() -> io::Result<Box<dyn BufRead>> + Send>;

/// The reader's output, in the order of the lines.
pub(super) enum AppendReaderItem {
    Event(SignedLine),
    /// Registers the key that signed later events.
    AgentKey(Call),
    /// A line rejected locally, because the server would reject it for the same reason.
    Rejected(RejectedLine),
    /// An unusable line, which ends the input.
    Broken(CommandError),
}

/// One line as a signed envelope.
pub(super) struct SignedLine {
    pub(super) line: u64,
    pub(super) agent_id: AgentId,
    pub(super) event_id: EventId,
    pub(super) json: String,
    /// Bytes of input up to the end of this line.
    pub(super) offset: u64,
    /// Its share of the memory budget, released once the event has been sent.
    _permit: OwnedSemaphorePermit,
}

impl SignedLine {
    /// Serializes the event, and blocks until it fits in the memory budget.
    pub(super) fn reserve(
        runtime: &Handle,
        buffered: &Arc<Semaphore>,
        envelope: &Envelope,
        ml_dsa: Option<MlDsaSignature>,
        place: (u64, u64),
    ) -> Result<Self, AppendReceiverClosed> {
        let (line, offset) = place;
        let mut json = envelope.to_json();
        if let Some(signature) = ml_dsa {
            signature.attach(&mut json, envelope);
        }
        let kib = (json.len() / 1024 + 1).min(BUFFERED_KIB_MAX) as u32;
        let permit = runtime
            .block_on(Arc::clone(buffered).acquire_many_owned(kib))
            .map_err(|_| AppendReceiverClosed)?;
        let agent_id = envelope.source_agent_id;
        let event_id = envelope.event_id;
        Ok(Self { line, agent_id, event_id, json, offset, _permit: permit })
    }
}

/// Whether `text` starts like an export. Its events are already signed, so they cannot be appended as
/// payloads.
pub(super) fn is_export(text: &str) -> bool {
    text.starts_with("{\"bowline_export\":")
}

/// The error for an export passed to `append`.
pub(super) fn export_input_error() -> CommandError {
    CommandError::usage("this is an export, whose events are signed already")
        .with_hint("`bowline import FILE` verifies it and appends its events")
}

/// Turns lines into items.
pub(super) struct AppendLineReader {
    pub(super) stream: StreamId,
    pub(super) agent: LocalAgent,
    pub(super) signing_version: u32,
    /// Empty if payloads are not encrypted.
    pub(super) recipients: Vec<EncryptionKey>,
    pub(super) defaults: PayloadLineDefaults,
    /// The name of the input in error messages.
    pub(super) name: String,
    pub(super) ignored: RefCell<IgnoredFieldWarnings>,
    pub(super) items: mpsc::Sender<AppendReaderItem>,
    pub(super) buffered: Arc<Semaphore>,
}

/// The receiver was dropped.
pub(super) struct AppendReceiverClosed;

impl AppendLineReader {
    /// Opens the source and starts the thread, which is never joined: it may wait for input forever.
    pub(super) fn start(self, source: AppendInputSource) -> Result<(), CommandError> {
        let (open, repeat) = source.open()?;
        let runtime = Handle::current();
        std::thread::Builder::new()
            .name("append-reader".to_owned())
            .spawn(move || {
                // An error means that the sender has stopped, and the sender reports the cause.
                let _ = self.read_all(&runtime, open, repeat);
            })
            .map(drop)
            .map_err(|error| {
                CommandError::new(CommandExitCode::Usage, format!("cannot start a thread: {error}"))
            })
    }

    fn read_all(
        &self,
        runtime: &Handle,
        mut open: InputOpener,
        repeat: u64,
    ) -> Result<(), AppendReceiverClosed> {
        let mut offset = 0;
        for round in 0..repeat {
            let mut input = match open() {
                Ok(input) => input,
                Err(error) => return self.send_line_error(0, error.to_string()),
            };
            let mut line = 0;
            let mut buffer = Vec::new();
            loop {
                line += 1;
                buffer.clear();
                match input.by_ref().take(LINE_BYTES_MAX as u64 + 1).read_until(b'\n', &mut buffer) {
                    Ok(0) => break,
                    Ok(bytes) => offset += bytes as u64,
                    Err(error) => return self.send_line_error(line, error.to_string()),
                }
                if buffer.len() > LINE_BYTES_MAX {
                    return self.send_line_error(line, format!("it is longer than {LINE_BYTES_MAX} bytes"));
                }
                match self.item(runtime, &buffer, line, offset, round > 0)? {
                    Some(item @ AppendReaderItem::Broken(_)) => return self.send(item),
                    Some(item) => self.send(item)?,
                    None => {}
                }
            }
        }
        Ok(())
    }

    /// Converts one line into an item. Returns `None` for a blank line.
    fn item(
        &self,
        runtime: &Handle,
        bytes: &[u8],
        line: u64,
        offset: u64,
        fresh_ids: bool,
    ) -> Result<Option<AppendReaderItem>, AppendReceiverClosed> {
        let broken = |problem: String| {
            Ok(Some(AppendReaderItem::Broken(invalid_line_error(&self.name, line, &problem))))
        };
        let text = match std::str::from_utf8(bytes) {
            // Concatenated files may each start with a byte order mark.
            Ok(text) => text.trim_start_matches('\u{feff}').trim(),
            Err(_) => return broken("it is not UTF-8 text; save the file as UTF-8".to_owned()),
        };
        if text.is_empty() {
            return Ok(None);
        }
        if line == 1 && is_export(text) {
            return Ok(Some(AppendReaderItem::Broken(export_input_error())));
        }
        let mut event = match parse_line(text, line, &self.defaults) {
            Ok(event) => event,
            Err(problem) => return broken(problem),
        };
        self.ignored.borrow_mut().warn(line, &event);
        if line == 1 && !fresh_ids && text.starts_with('[') {
            output::print_message(
                "warning: line 1 is an array and becomes a single event; for one event per element, use `jq -c '.[]' FILE`",
            );
        }
        if fresh_ids {
            event.event_id = None;
            event.command_id = event.command_id.map(|_| CommandId::random());
        }
        let draft = self.draft(event);
        let event_id = draft.event_id;
        let sign = if self.signing_version == 2 { sign_envelope_v2 } else { sign_envelope };
        let mut envelope = match sign(draft, &self.agent.key) {
            Ok(envelope) => envelope,
            Err(rejection) => {
                let reason = rejection.reason();
                let message = rejection.message();
                let event_id = Some(event_id.to_string());
                return Ok(Some(AppendReaderItem::Rejected(RejectedLine {
                    line,
                    event_id,
                    reason,
                    message,
                })));
            }
        };
        if !self.recipients.is_empty() {
            envelope = match encrypt_event(envelope, &self.agent.key, &self.recipients) {
                Ok(encrypted) => encrypted,
                Err(error) => return broken(error.to_string()),
            };
        }
        SignedLine::reserve(runtime, &self.buffered, &envelope, None, (line, offset))
            .map(AppendReaderItem::Event)
            .map(Some)
    }

    fn draft(&self, event: UnsignedLineEvent) -> Draft {
        Draft {
            stream: self.stream,
            event_id: event.event_id.unwrap_or_else(EventId::random),
            source_agent_id: self.agent.agent_id,
            agent_key_id: self.agent.key_id,
            entity_type: event.entity_type,
            entity_id: event.entity_id,
            event_type: event.event_type,
            created_at: event.created_at.unwrap_or_else(|| SystemClock.now().to_string()),
            payload: event.payload,
            command_id: event.command_id,
            base_version: event.base_version,
        }
    }

    fn send_line_error(&self, line: u64, problem: String) -> Result<(), AppendReceiverClosed> {
        self.send(AppendReaderItem::Broken(invalid_line_error(&self.name, line, &problem)))
    }

    fn send(&self, item: AppendReaderItem) -> Result<(), AppendReceiverClosed> {
        self.items.blocking_send(item).map_err(|_| AppendReceiverClosed)
    }
}

fn invalid_line_error(name: &str, line: u64, problem: &str) -> CommandError {
    CommandError::usage(format!("{name}: line {line}: {problem}"))
        .with_hint("fix the line and append from there on; every line before it is reported above")
}
