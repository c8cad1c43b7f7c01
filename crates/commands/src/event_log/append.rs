//! `bowline append`: signs the lines of a file or of standard input, and appends them as events.
//!
//! Lines become events in input order, in batches, one request at a time. Memory use is bounded for any
//! input. A request that gets no response is retried, which is safe because the server accepts each event ID
//! only once. Accepted events are always reported, even if a later line is invalid.

pub(crate) mod import;
pub mod lines;
mod reader;
mod sender;

use std::fs;
use std::io::{self, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bowline_client::{ApiError, Call, Client, EncryptionKey, RECIPIENTS_MAX, Retries};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::{CommandContext, interrupt};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::local::{LocalAgent, SavedStreamDefaults, parse_agent_name};
use bowline_terminal::{output, progress};
use bowline_types::{EventId, StreamId};
use clap::Args;
use indicatif::ProgressBar;
use lines::PayloadLineDefaults;
use reader::{
    AppendInputSource, AppendLineReader, AppendReaderItem, BUFFERED_KIB_MAX, export_input_error, is_export,
};
use sender::{AppendBatchSender, AppendEventOrigin, AppendTally};
use serde_json::json;
use tokio::sync::{Semaphore, mpsc};

/// The maximum number of events per request under the server's default settings.
const BATCH_EVENTS_MAX: u64 = 1_000;

/// The number of events listed in table output. `--output json` lists more.
const EVENTS_SHOWN_MAX: usize = 10;

/// The default event type for payload-only lines.
const DEFAULT_EVENT_TYPE: &str = "line.appended";

#[derive(Debug, Args)]
#[command(after_help = "\
A line is one JSON value. An object that has event_type, entity_type, entity_id and payload gives those, and
optionally event_id, created_at, command_id and base_version; its other fields are ignored with a warning. Any other value is the
payload, with the types of the flags. Lines that carry event_id and created_at can be appended again safely: what is
on the line already counts as replayed, or with --encrypt-to is rejected as duplicate_event_id.

Examples:
  echo '{\"a\":1}' | bowline append
  bowline append orders.ndjson --event-type order.created --entity-type order --entity-id-field id")]
pub(crate) struct Options {
    /// A file with one JSON value per line; standard input if omitted or `-`
    file: Option<PathBuf>,
    #[command(flatten)]
    stream: StreamArgs,
    /// Sign as this agent; its key, DATA/agents/NAME.json, is created on first use
    #[arg(long, value_name = "NAME", default_value = "default", value_parser = parse_agent_name)]
    agent: String,
    /// Sign with the key in this file instead
    #[arg(long, value_name = "FILE", conflicts_with = "agent")]
    key_file: Option<PathBuf>,
    /// Maximum number of events per request
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=BATCH_EVENTS_MAX))]
    batch: u64,
    /// The event type for payload-only lines [default: line.appended]
    #[arg(long, value_name = "TYPE")]
    event_type: Option<String>,
    /// The entity type for payload-only lines
    #[arg(long, value_name = "TYPE", default_value = "line")]
    entity_type: String,
    /// The field with the entity id in payload-only lines [default: use the line number]
    #[arg(long, value_name = "FIELD")]
    entity_id_field: Option<String>,
    /// Append the file this many times; repeats get new event and command ids
    #[arg(long, value_name = "TIMES", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    repeat: u64,
    /// 1, or 2 to sign command_id and base_version as well
    #[arg(long, value_name = "VERSION", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=2))]
    signing_version: u32,
    /// Encrypt payloads to this public key from `bowline encryption keygen`; repeatable
    #[arg(long, value_name = "KEY")]
    encrypt_to: Vec<EncryptionKey>,
    /// Add the events to the story of this event or call
    #[arg(long, value_name = "ID")]
    caused_by: Option<EventId>,
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    if options.encrypt_to.len() > RECIPIENTS_MAX {
        return Err(CommandError::usage(format!("--encrypt-to accepts at most {RECIPIENTS_MAX} keys")));
    }
    let origin = if options.encrypt_to.is_empty() {
        AppendEventOrigin::Lines
    } else {
        AppendEventOrigin::EncryptedLines
    };
    let source = input_source(&options)?;
    context.wait_for_local_server().await?;
    let key_path =
        options.key_file.clone().unwrap_or_else(|| LocalAgent::path(context.data_folder(), &options.agent));
    let (agent, is_created) = LocalAgent::load_or_create(&key_path)?;
    if is_created {
        output::print_message(&format!(
            "created agent {} with a key in {}",
            agent.agent_id,
            key_path.display()
        ));
    }
    let stream = resolve_stream(context, options.stream)?;
    output::print_message(&format!("appending to tenant {} store {}", stream.tenant_id, stream.store_id));
    let client = context.client()?;
    let key = Call::register_agent(stream.tenant_id, agent.agent_id, agent.key_id, &agent.key)?;
    register_agent_key(&client, &key, &ProgressBar::hidden()).await.map_err(|failure| {
        match failure.code.as_deref() {
            Some("ALREADY_EXISTS") => failure.with_hint("create a new key with `bowline keys rotate`"),
            _ => failure,
        }
    })?;

    let bar = progress::bytes(context.quiet(), source.bytes());
    let defaults = PayloadLineDefaults {
        are_payloads: options.event_type.is_some() || options.entity_id_field.is_some(),
        event_type: options.event_type.unwrap_or_else(|| DEFAULT_EVENT_TYPE.to_owned()),
        entity_type: options.entity_type,
        entity_id_field: options.entity_id_field,
    };
    let batch = options.batch as usize;
    let (items, received) = mpsc::channel(2 * batch);
    let name = options.file.map_or_else(|| "standard input".to_owned(), |file| file.display().to_string());
    let reader = AppendLineReader {
        stream,
        agent,
        signing_version: options.signing_version,
        recipients: options.encrypt_to,
        defaults,
        name,
        ignored: std::cell::RefCell::default(),
        items,
        buffered: Arc::new(Semaphore::new(BUFFERED_KIB_MAX)),
    };
    reader.start(source)?;
    let sender = AppendBatchSender { client: &client, batch, bar: &bar, caused_by: options.caused_by };
    send(context, stream, &sender, received, origin).await
}

/// Sends everything that a reader produces, and prints a summary.
async fn send(
    context: &CommandContext,
    stream: StreamId,
    sender: &AppendBatchSender<'_>,
    received: mpsc::Receiver<AppendReaderItem>,
    origin: AppendEventOrigin,
) -> CommandResult {
    let mut tally = AppendTally::new(origin);
    let outcome = tokio::select! {
        outcome = sender.send_all(received, &mut tally) => outcome,
        () = interrupt() => Err(CommandError::new(CommandExitCode::Interrupted, "interrupted")),
    };
    sender.bar.finish_and_clear();
    finish(context, stream, &tally, outcome)
}

fn input_source(options: &Options) -> Result<AppendInputSource, CommandError> {
    let Some(path) = options.file.as_deref().filter(|path| *path != Path::new("-")) else {
        if options.repeat > 1 {
            return Err(CommandError::usage("--repeat needs a file that can be read again")
                .with_hint("pass a file name instead of standard input"));
        }
        if io::stdin().is_terminal() {
            output::print_message("reading lines of JSON from the terminal; end with Ctrl-D");
        }
        return Ok(AppendInputSource::Stdin);
    };
    let found = fs::metadata(path)
        .map_err(|error| CommandError::usage(format!("cannot read {}: {error}", path.display())))?;
    if found.is_dir() {
        return Err(CommandError::usage(format!("{} is a folder", path.display()))
            .with_hint("specify a file of JSON lines"));
    }
    if found.is_file() && begins_as_export(path) {
        return Err(export_input_error());
    }
    // A pipe or a device has no length, so there is no progress bar.
    let bytes = found.is_file().then_some(found.len());
    Ok(AppendInputSource::File { path: path.to_owned(), bytes, repeat: options.repeat })
}

/// Whether a file is an export. An unreadable file returns `false` here and is reported later.
fn begins_as_export(path: &Path) -> bool {
    let mut beginning = [0; 32];
    let read = fs::File::open(path).and_then(|mut file| file.read(&mut beginning));
    read.is_ok_and(|length| std::str::from_utf8(&beginning[..length]).is_ok_and(is_export))
}

fn resolve_stream(context: &CommandContext, args: StreamArgs) -> Result<StreamId, CommandError> {
    match (args.tenant, args.store) {
        (Some(tenant), Some(store)) => Ok(StreamId::new(tenant, store)),
        _ => Ok(SavedStreamDefaults::load_or_create(context.data_folder(), args)?.stream(args)),
    }
}

/// Registers the agent key with the server. If the credential may write but not register keys, this only
/// prints a note; should the key be unregistered, the events are then rejected with that reason.
async fn register_agent_key(client: &Client, call: &Call, bar: &ProgressBar) -> Result<(), CommandError> {
    let mut retries = Retries::default();
    loop {
        match client.text(call).await {
            Ok(_) => return Ok(()),
            Err(error) if error.status() == Some(403) => {
                bar.suspend(|| {
                    output::print_message(
                        "note: this API key may not register agent keys; assuming that the agent key is already registered",
                    );
                });
                return Ok(());
            }
            // If no connection can be made, the server is probably not running, so fail without retrying.
            Err(error @ ApiError::Unreachable { .. }) => return Err(error.into()),
            Err(error) => match retries.pause_after(&error) {
                Some(backoff) => {
                    report_retry(bar, &error, backoff);
                    tokio::time::sleep(backoff).await;
                }
                None => return Err(error.into()),
            },
        }
    }
}

/// Reports the appended events, whether or not the command succeeded.
fn finish(
    context: &CommandContext,
    stream: StreamId,
    tally: &AppendTally,
    outcome: Result<(), CommandError>,
) -> CommandResult {
    match context.is_json() {
        true => output::line(&summary_json(stream, tally).to_string())?,
        false => print_summary(stream, tally)?,
    }
    warn_if_renumbered(tally);
    if let Err(failure) = outcome {
        return Err(tally.with_unconfirmed(failure));
    }
    if tally.rejected == 0 {
        return Ok(CommandExitCode::Done);
    }
    let others = if tally.accepted + tally.replayed > 0 { "; the others are on the line" } else { "" };
    let next = match tally.origin {
        AppendEventOrigin::EncryptedLines
            if tally.rejections.iter().any(|line| line.reason == "duplicate_event_id") =>
        {
            "encryption is randomized, so lines that an earlier run appended are rejected as duplicate_event_id; \
             correct only the remaining rejected lines"
        }
        AppendEventOrigin::Lines
            if tally.rejections.iter().any(|line| line.reason == "duplicate_event_id") =>
        {
            "a line that an earlier run appended is a replay only with the same created_at; give it no new event_id, and \
             correct only the remaining rejected lines"
        }
        AppendEventOrigin::Lines
            if tally.rejections.iter().any(|line| line.reason.starts_with("schema_validation")) =>
        {
            "either correct the rejected lines and append them again, or change the schema and run \
             `bowline dead-letters retry --all`; doing both can append them twice"
        }
        AppendEventOrigin::Lines | AppendEventOrigin::EncryptedLines => {
            "correct the rejected lines and append them again"
        }
        AppendEventOrigin::Export { .. } => "fix the cause and import the file again",
    };
    output::print_message(&format!("next: {next}{others}"));
    Ok(CommandExitCode::No)
}

fn summary_json(stream: StreamId, tally: &AppendTally) -> serde_json::Value {
    json!({
        "tenant_id": stream.tenant_id,
        "store_id": stream.store_id,
        "accepted": tally.accepted,
        "replayed": tally.replayed,
        "rejected": tally.rejected,
        "head_sequence": tally.head_sequence,
        "events_per_sec": (tally.events_per_sec() * 10.0).round() / 10.0,
        "events": tally.events,
        "rejections": tally.rejections,
    })
}

/// Warns if imported events got different sequence numbers than they have in the file.
fn warn_if_renumbered(tally: &AppendTally) {
    let AppendEventOrigin::Export { first } = tally.origin else { return };
    let Some(here) = tally.events.iter().map(|event| event.sequence_number).min() else { return };
    if tally.accepted == 0 {
        return;
    }
    if here != first {
        output::print_message(&format!(
            "warning: the events start at number {here} on this server but at {first} in the file; their ids are the same"
        ));
    } else if tally.rejected > 0 {
        output::print_message(
            "warning: events after a rejected one are numbered differently than in the file",
        );
    }
}

fn print_summary(stream: StreamId, tally: &AppendTally) -> Result<(), CommandError> {
    if !tally.rejections.is_empty() {
        let rows = tally.rejections.iter();
        let rows = rows.map(|row| [row.line.to_string(), row.reason.clone(), row.message.clone()]);
        output::table(["line", "reason", "message"], rows)?;
        let unlisted = tally.rejected - tally.rejections.len() as u64;
        if unlisted > 0 {
            output::print_message(&format!(
                "and {}",
                output::pluralize(
                    unlisted,
                    "rejected line that is not listed",
                    "rejected lines that are not listed"
                )
            ));
        }
        output::line("")?;
    }
    if !tally.events.is_empty() {
        let rows = tally.events.iter().take(EVENTS_SHOWN_MAX);
        output::table(
            ["number", "event id"],
            rows.map(|row| [row.sequence_number.to_string(), row.event_id.to_string()]),
        )?;
        let unlisted = (tally.accepted + tally.replayed).saturating_sub(EVENTS_SHOWN_MAX as u64);
        if unlisted > 0 {
            // An export's stream is not the saved one, so the hint must name it.
            let of_stream = match tally.origin {
                AppendEventOrigin::Lines | AppendEventOrigin::EncryptedLines => String::new(),
                AppendEventOrigin::Export { .. } => {
                    format!(" --tenant {} --store {}", stream.tenant_id, stream.store_id)
                }
            };
            output::print_message(&format!(
                "and {unlisted} more; `bowline events list{of_stream}` shows them"
            ));
        }
        output::line("")?;
    }
    let head = tally.head_sequence.map_or_else(|| "-".to_owned(), |head| head.to_string());
    output::table(
        ["accepted", "replayed", "rejected", "head", "events/s"],
        [[
            tally.accepted.to_string(),
            tally.replayed.to_string(),
            tally.rejected.to_string(),
            head,
            format!("{:.0}", tally.events_per_sec()),
        ]],
    )
}

/// Updates the progress bar's message.
fn update_progress(bar: &ProgressBar, tally: &AppendTally) {
    bar.set_message(format!("{} appended, {} rejected", tally.accepted + tally.replayed, tally.rejected));
}

/// Reports on stderr that a request will be retried, and why.
fn report_retry(bar: &ProgressBar, error: &ApiError, backoff: Duration) {
    bar.suspend(|| output::print_message(&retry_message(error, backoff)));
}

fn retry_message(error: &ApiError, backoff: Duration) -> String {
    let seconds = backoff.as_secs_f64();
    match error.status() {
        Some(429) => format!("the server's rate limit is reached; waiting {seconds:.1} s"),
        _ => format!("{}; trying again in {seconds:.1} s", output::sanitize(&error.to_string(), 300)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_message_states_the_reason() {
        let refused = |status| ApiError::Refused {
            status,
            code: "X".to_owned(),
            message: "busy".to_owned(),
            request_id: None,
            details: None,
            retry_after: None,
        };
        let message_for = |status| retry_message(&refused(status), Duration::from_secs(12));
        assert_eq!(message_for(429), "the server's rate limit is reached; waiting 12.0 s");
        assert_eq!(message_for(503), "the server returned 503 X: busy; trying again in 12.0 s");
    }
}
