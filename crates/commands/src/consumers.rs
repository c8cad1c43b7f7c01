//! `bowline consumers`: manages named cursors stored on the node, and provides a reader that runs a command
//! for each event.
//!
//! The server tracks batches and acknowledgements. No cursor state is stored locally.

mod follow;

use bowline_client::answers::Event;
use bowline_client::{Call, answers};
use bowline_consumers::responses::{Consumer, ConsumerBatch, InFlightBatch};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, response};
use bowline_types::TenantId;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::event_log::events::payload_text;

const PATH: [&str; 3] = ["api", "v1", "consumers"];

/// The maximum length in characters of the explanation for an empty batch, which lists the filters.
const EMPTY_REASON_CHARS_MAX: usize = 400;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Create a consumer for a stream
    Create(CreateOptions),
    /// Show consumers with their lag
    List(ListOptions),
    /// Fetch the next batch of events
    Next(NextOptions),
    /// Acknowledge a batch up to and including an event
    Ack(AckOptions),
    /// Move a consumer's cursor
    Reset(ResetOptions),
    /// Delete a consumer and its cursor
    Delete(DeleteOptions),
    /// Run a command for each event, and acknowledge the event if the command exits with 0
    Follow(follow::Options),
}

// A consumer by its name.
#[derive(Debug, Args)]
struct ConsumerArgs {
    /// The consumer's name
    #[arg(value_name = "NAME")]
    name: String,
    /// The consumer's tenant [default: the saved tenant]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
}

#[derive(Debug, Args)]
pub(crate) struct CreateOptions {
    /// Its name: letters, digits, `.`, `-` and `_`
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    stream: StreamArgs,
    /// The start position: `beginning`, `now`, or a sequence number
    #[arg(long, value_name = "START", default_value = "beginning", value_parser = parse_start)]
    from: Value,
    /// Only events of this type; may be repeated
    #[arg(long = "event-type", value_name = "TYPE")]
    event_types: Vec<String>,
    /// Only events about this type of entity
    #[arg(long, value_name = "TYPE")]
    entity_type: Option<String>,
    /// Only events about this entity
    #[arg(long, value_name = "ID", requires = "entity_type")]
    entity_id: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    /// The tenant [default: the saved tenant]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
    /// Only consumers of this store
    #[arg(long, value_name = "UUID")]
    store: Option<Uuid>,
}

#[derive(Debug, Args)]
pub(crate) struct NextOptions {
    #[command(flatten)]
    consumer: ConsumerArgs,
    #[command(flatten)]
    batch: BatchArgs,
    /// Seconds to wait for an event
    #[arg(long, value_name = "SECS", default_value_t = 0)]
    wait: u64,
}

// Batch limits.
#[derive(Debug, Clone, Copy, Args)]
struct BatchArgs {
    /// Maximum number of events
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    max: usize,
    /// Seconds after which another reader may take the batch over
    #[arg(long, value_name = "SECS", default_value_t = 60)]
    lease: u64,
}

#[derive(Debug, Args)]
pub(crate) struct AckOptions {
    #[command(flatten)]
    consumer: ConsumerArgs,
    /// The batch's token
    #[arg(value_name = "TOKEN")]
    token: Uuid,
    /// The sequence number of the last processed event
    #[arg(value_name = "SEQ")]
    number: u64,
}

#[derive(Debug, Args)]
pub(crate) struct ResetOptions {
    #[command(flatten)]
    consumer: ConsumerArgs,
    /// The next event: `beginning`, `now`, or a number
    #[arg(long, value_name = "START", value_parser = parse_start)]
    to: Value,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteOptions {
    #[command(flatten)]
    consumer: ConsumerArgs,
    #[command(flatten)]
    sure: YesArgs,
}

/// Parses a start position for the API: `beginning`, `now` or a sequence number.
fn parse_start(text: &str) -> Result<Value, String> {
    match text {
        "beginning" | "now" => Ok(text.into()),
        _ => text
            .parse::<u64>()
            .map(Value::from)
            .map_err(|_| "expected beginning, now, or a number".to_owned()),
    }
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Create(options) => create(context, options).await,
        Command::List(options) => list(context, options).await,
        Command::Next(options) => next(context, options).await,
        Command::Ack(options) => ack(context, options).await,
        Command::Reset(options) => reset(context, options).await,
        Command::Delete(options) => delete(context, options).await,
        Command::Follow(options) => follow::run(context, options).await,
    }
}

impl ConsumerArgs {
    /// The path of the consumer, or of an action on it.
    fn path<'a>(&'a self, action: &'a [&'a str]) -> Vec<&'a str> {
        PATH.into_iter().chain([self.name.as_str()]).chain(action.iter().copied()).collect()
    }

    /// Adds the consumer's tenant to a request. The server infers the tenant from the credential, unless that
    /// covers all tenants.
    fn with_tenant(&self, context: &CommandContext, call: Call) -> Call {
        call.query("tenant_id", context.tenant(self.tenant).ok())
    }
}

impl BatchArgs {
    fn call(
        self,
        context: &CommandContext,
        consumer: &ConsumerArgs,
        wait_secs: u64,
    ) -> Result<Call, CommandError> {
        let body = json!({ "max_events": self.max, "lease_secs": self.lease, "wait_secs": wait_secs });
        Ok(consumer.with_tenant(context, Call::post(&consumer.path(&["next"]), &body)?))
    }
}

/// Sends a request that returns a consumer, and prints the outcome.
async fn send_and_print(
    context: &CommandContext,
    call: &Call,
    describe: impl Fn(&Consumer) -> String,
) -> CommandResult {
    let Some(text) = context.call(call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let consumer: Consumer = response::data(&text)?;
    output::print_message(&describe(&consumer));
    Ok(CommandExitCode::Done)
}

async fn create(context: &CommandContext, options: CreateOptions) -> CommandResult {
    let stream = context.stream(options.stream)?;
    let body = json!({
        "name": options.name, "tenant_id": stream.tenant_id, "store_id": stream.store_id, "start": options.from,
        "event_types": options.event_types, "entity_type": options.entity_type, "entity_id": options.entity_id,
    });
    send_and_print(context, &Call::post(&PATH, &body)?, |consumer| {
        let events = output::pluralize(consumer.lag_events, "event", "events");
        format!(
            "consumer {} is ready, {events} behind; read with `bowline consumers next {0}`",
            consumer.name
        )
    })
    .await
}

async fn list(context: &CommandContext, options: ListOptions) -> CommandResult {
    let call = Call::get(&PATH)
        .query("tenant_id", context.tenant(options.tenant).ok())
        .query("store_id", options.store);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let consumers: Vec<Consumer> = response::data(&text)?;
    if consumers.is_empty() {
        output::print_message("there are no consumers; create one with `bowline consumers create`");
        return Ok(CommandExitCode::Done);
    }
    let rows = consumers.into_iter().map(|consumer| {
        let filters = format_filters(&consumer);
        let batch = consumer
            .batch
            .as_ref()
            .map_or_else(|| "-".to_owned(), |batch| format!("to {}", batch.last_sequence));
        let Consumer { name, store_id, acknowledged, lag_events, lag_secs, .. } = consumer;
        let age = format!("{lag_secs} s");
        [name, acknowledged.to_string(), lag_events.to_string(), age, batch, filters, store_id.to_string()]
    });
    output::table(["name", "done", "lag", "age", "batch", "filters", "store"], rows)?;
    Ok(CommandExitCode::Done)
}

fn format_filters(consumer: &Consumer) -> String {
    let entity = match (&consumer.entity_type, &consumer.entity_id) {
        (Some(entity_type), Some(id)) => Some(format!("{entity_type}/{id}")),
        (entity_type, _) => entity_type.clone(),
    };
    let filters: Vec<String> = consumer.event_types.iter().cloned().chain(entity).collect();
    if filters.is_empty() { "-".to_owned() } else { filters.join(", ") }
}

/// Explains why a consumer's next batch is empty.
fn empty_batch_reason(consumer: &Consumer) -> String {
    let Consumer { event_types, entity_type, acknowledged, lag_events, .. } = consumer;
    if let Some(InFlightBatch { last_sequence, lease_until }) = &consumer.batch {
        return format!("another reader has leased the events up to {last_sequence} until {lease_until}");
    }
    if !event_types.is_empty() || entity_type.is_some() {
        return format!(
            "no event after {acknowledged} has passed the filters yet: {}",
            format_filters(consumer)
        );
    }
    match lag_events {
        0 => format!("the stream has no event after {acknowledged} yet"),
        _ => format!("event {} has just arrived", acknowledged.saturating_add(1)),
    }
}

/// Fetches the consumer, and explains why its next batch is empty.
async fn fetch_empty_batch_reason(
    context: &CommandContext,
    consumer: &ConsumerArgs,
) -> Result<String, CommandError> {
    let call = consumer.with_tenant(context, Call::get(&consumer.path(&[])));
    let answer = context.client()?.text(&call).await?;
    let consumer: Consumer = response::data(&answer)?;
    Ok(output::sanitize(&empty_batch_reason(&consumer), EMPTY_REASON_CHARS_MAX))
}

async fn next(context: &CommandContext, options: NextOptions) -> CommandResult {
    let call = options.batch.call(context, &options.consumer, options.wait)?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let batch: ConsumerBatch = response::data(&text)?;
    let (Some(token), Some(last)) = (batch.token, batch.last_sequence) else {
        let absence = fetch_empty_batch_reason(context, &options.consumer).await;
        let absence = absence.unwrap_or_else(|_| "no event arrived before the timeout".to_owned());
        output::print_message(&format!("{absence}; use --wait to wait longer"));
        return Ok(CommandExitCode::No);
    };
    let mut rows = Vec::with_capacity(batch.events.len());
    for json in &batch.events {
        let event: Event = answers::parse(json.get())?;
        let payload = payload_text(&event, json.get())?.to_owned();
        rows.push([event.sequence_number.to_string(), event.entity(), event.event_type, payload]);
    }
    output::table(["seq", "entity", "event type", "payload"], rows)?;
    if batch.deliveries > 1 {
        output::print_message("another reader received these events but did not acknowledge them");
    }
    output::print_message(&format!(
        "after processing them: `bowline consumers ack {} {token} {last}`",
        options.consumer.name
    ));
    Ok(CommandExitCode::Done)
}

async fn ack(context: &CommandContext, options: AckOptions) -> CommandResult {
    let body = json!({ "token": options.token, "sequence_number": options.number });
    let call = Call::post(&options.consumer.path(&["ack"]), &body)?;
    send_and_print(context, &options.consumer.with_tenant(context, call), |consumer| {
        let left = output::pluralize(consumer.lag_events, "event", "events");
        format!("acknowledged up to event {}; {left} left", consumer.acknowledged)
    })
    .await
}

async fn reset(context: &CommandContext, options: ResetOptions) -> CommandResult {
    let call = Call::post(&options.consumer.path(&["reset"]), &json!({ "start": options.to }))?;
    send_and_print(context, &options.consumer.with_tenant(context, call), |consumer| {
        let next = consumer.acknowledged.saturating_add(1);
        format!("consumer {} resumes at event {next}", consumer.name)
    })
    .await
}

async fn delete(context: &CommandContext, options: DeleteOptions) -> CommandResult {
    let name = &options.consumer.name;
    options.sure.confirm(context, &format!("consumer {name}")).await?;
    let call = options.consumer.with_tenant(context, Call::delete(&options.consumer.path(&[])));
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    match context.is_json() {
        true => output::line(&text)?,
        false => output::print_message(&format!("consumer {name} is deleted")),
    }
    Ok(CommandExitCode::Done)
}
