//! `bowline events`: shows one event, a page of events, or all that match a query.
//!
//! `list` fetches one page per invocation. `export` writes a whole range, which can also be verified.

mod query;

use bowline_client::answers::{Event, Page, RawPage};
use bowline_client::{Call, answers};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::columns::{short_time, truncate};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output::{self, CliOutputFormat, LINE_CHARS_MAX, sanitize};
use bowline_types::{TenantId, public_tenant};
use clap::{Args, Subcommand};
use serde::Deserialize;

use super::encryption::{DecryptArgs, parse_event};
use super::erasure;
use super::explain::{EventRef, resolve_full_id};

/// The maximum number of payload characters in a table.
const PAYLOAD_CHARS_MAX: usize = 80;
/// The length of an abbreviated event ID in the narrow format. It is more than `bowline explain` needs.
const ID_CHARS: usize = 13;
/// The maximum length of an event type in the narrow format.
const TYPE_CHARS_MAX: usize = 20;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Show one event with its receipt
    #[command(name = "show")]
    Get(GetOptions),
    /// Show events of a stream, oldest first
    List(ListOptions),
    /// Search events by payload fields; print lines, CSV, or hourly or daily counts
    Query(query::Options),
    /// Permanently remove payloads and their copies; proofs stay valid
    Erase(erasure::EraseOptions),
    /// List a stream's erasure requests and their progress
    Erasures(erasure::ListErasuresOptions),
}

#[derive(Debug, Args)]
#[command(after_help = "Example: keep an event and its receipt for `bowline verify`:\n  \
                        bowline events show EVENT_ID --output json > event.json")]
pub(crate) struct GetOptions {
    /// The event's number in the stream, its id, or at least the first 8 digits of its id
    #[arg(value_name = "EVENT", value_parser = EventRef::parse)]
    event: EventRef,
    #[command(flatten)]
    stream: StreamArgs,
    #[command(flatten)]
    keys: DecryptArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    #[command(flatten)]
    stream: StreamArgs,
    /// First sequence number
    #[arg(long, value_name = "SEQ", default_value_t = 1)]
    from: u64,
    /// Last sequence number
    #[arg(long, value_name = "SEQ")]
    to: Option<u64>,
    /// Maximum number of events; the server's limit also applies
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    limit: u64,
    /// Only events with this entity type
    #[arg(long, value_name = "TYPE")]
    entity_type: Option<String>,
    /// Only events for this entity
    #[arg(long, value_name = "ID")]
    entity_id: Option<String>,
    /// Only events of this type
    #[arg(long, value_name = "TYPE")]
    event_type: Option<String>,
    /// Include receipts; shown with --output json
    #[arg(long)]
    receipts: bool,
    #[command(flatten)]
    keys: DecryptArgs,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Get(options) => get(context, options).await,
        Command::List(options) => list(context, options).await,
        Command::Query(options) => query::run(context, options).await,
        Command::Erase(options) => Box::pin(erasure::erase(context, options)).await,
        Command::Erasures(options) => erasure::list(context, options).await,
    }
}

async fn get(context: &CommandContext, options: GetOptions) -> CommandResult {
    let decryptor = options.keys.load()?;
    let Some(id) = resolve_full_id(context, options.event, options.stream).await? else {
        return Ok(CommandExitCode::Done);
    };
    let call = Call::get(&["api", "v1", "ves", "events", &id]).stream(context.stream(options.stream)?);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let text = decryptor.decrypt_event(&text)?;
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let event = parse_event(&text)?;
    let payload = sanitize(payload_text(&event, &text)?, PAYLOAD_CHARS_MAX);
    output::fields([
        ("event", event.event_id.to_string()),
        ("sequence number", event.sequence_number.to_string()),
        ("sequenced at", event.sequenced_at.clone()),
        ("event type", event.event_type.clone()),
        ("entity", event.entity()),
        ("payload", payload),
    ])?;
    output::print_message("hashes, signature and receipt are in --output json");
    Ok(CommandExitCode::Done)
}

async fn list(context: &CommandContext, options: ListOptions) -> CommandResult {
    let decryptor = options.keys.load()?;
    let call = Call::get(&["api", "v1", "ves", "events"])
        .stream(context.stream(options.stream)?)
        .query("from", Some(options.from))
        .query("to", options.to)
        .query("limit", Some(options.limit))
        .query("entity_type", options.entity_type)
        .query("entity_id", options.entity_id)
        .query("event_type", options.event_type)
        .query("receipts", options.receipts.then_some(true));
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let text = decryptor.decrypt_page(text)?;
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let page: Page = answers::parse(&text)?;
    if page.events.is_empty() {
        output::print_message(&format!("no matching events; the head is {}", page.head_sequence));
    } else {
        output::line(&header_line())?;
        for event in answers::parse::<RawPage>(&text)?.events {
            output::line(&format_event_line(event.get())?)?;
        }
    }
    if let Some(next) = page.next {
        output::print_message(&format!(
            "there are more events up to {}; continue with --from {next}",
            page.head_sequence
        ));
    }
    Ok(CommandExitCode::Done)
}

/// Returns the header row for event lines.
fn header_line() -> String {
    format_columns(["NUMBER", "EVENT ID", "SEQUENCED AT", "EVENT TYPE", "ENTITY", "PAYLOAD"])
}

/// Formats an event as one line, of at most 80 characters unless the format is wide.
pub(crate) fn format_event_line(json: &str) -> Result<String, CommandError> {
    let event = parse_event(json)?;
    let payload = sanitize(payload_text(&event, json)?, PAYLOAD_CHARS_MAX);
    let id = event.event_id.to_string();
    let number = event.sequence_number.to_string();
    let at = sanitize(&event.sequenced_at, 40);
    let kind = sanitize(&event.event_type, 40);
    let entity = sanitize(&event.entity(), 60);
    Ok(match output::format() {
        CliOutputFormat::Table => {
            let id = id.chars().take(ID_CHARS).collect::<String>();
            // Omit the year, which is usually obvious.
            let at = short_time(&at).chars().skip("2025-".len()).collect::<String>();
            format_columns([&number, &id, &at, &truncate(&kind, TYPE_CHARS_MAX), &entity, &payload])
        }
        CliOutputFormat::Wide | CliOutputFormat::Json => {
            format_columns([&number, &id, &at, &kind, &entity, &payload])
        }
    })
}

/// Lays out cells at fixed widths. Lines are printed as they arrive, so the widths cannot be measured first.
fn format_columns([number, id, at, kind, entity, payload]: [&str; 6]) -> String {
    match output::format() {
        CliOutputFormat::Table => {
            let line = format!("{number:>6}  {id:<13}  {at:<14}  {kind:<13}  {entity}  {payload}");
            truncate(&line, LINE_CHARS_MAX)
        }
        CliOutputFormat::Wide | CliOutputFormat::Json => {
            format!("{number:>8}  {id:<36}  {at:<32}  {kind:<24}  {entity:<28}  {payload}")
        }
    }
}

/// An event's payload for a table, or the reason why it has none. `json` is the text of the same event.
pub(crate) fn payload_text<'e>(event: &'e Event, json: &str) -> Result<&'e str, CommandError> {
    #[derive(Deserialize)]
    struct PayloadRemovalFields {
        tenant_id: Option<TenantId>,
        payload_removed: Option<bool>,
    }
    let PayloadRemovalFields { tenant_id, payload_removed } = answers::parse(json)?;
    Ok(match payload_removed {
        Some(true) if tenant_id == Some(public_tenant()) => "(pruned)",
        Some(true) => "(erased)",
        _ => event.payload.as_ref().map_or("(encrypted)", |payload| payload.get()),
    })
}
