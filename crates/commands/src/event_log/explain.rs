//! `bowline explain EVENT`: shows an event's history as a timeline, an agent's state, or the outcome of an
//! agent message.
//!
//! The server verifies the event from its stored bytes. `export` and `verify` check it without trusting the
//! server.

use bowline_client::{Call, answers};
use bowline_gateway::responses::{EventExplanation, EventLifecycleStep};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::short_id::IdArg;
use bowline_types::{Code, EventId, StreamId};
use clap::Args;
use serde_json::{Map, Value};

use super::story;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The event's number in the stream, its id, or at least the first 8 digits of its id; or an agent's name, the
    /// id of a call, delivery, approval or message, or a transaction hash
    #[arg(value_name = "EVENT", value_parser = ExplainTarget::parse)]
    event: ExplainTarget,
    #[command(flatten)]
    stream: StreamArgs,
    /// Show all details of every chapter
    #[arg(long = "details")]
    figures: bool,
}

/// The subject of `bowline explain`.
#[derive(Debug, Clone)]
enum ExplainTarget {
    /// An event, or a message between agents.
    Event(EventRef),
    Transaction(bowline_ves::Hash),
    #[cfg(feature = "agents")]
    Agent(String),
}

impl ExplainTarget {
    fn parse(text: &str) -> Result<Self, String> {
        if let Ok(hash) = bowline_ves::Hash::parse_hex(text) {
            return Ok(Self::Transaction(hash));
        }
        match EventRef::parse(text) {
            Ok(event) => Ok(Self::Event(event)),
            #[cfg(feature = "agents")]
            Err(_) if text.parse::<bowline_agents::AgentName>().is_ok() => Ok(Self::Agent(text.to_owned())),
            Err(problem) => Err(problem),
        }
    }
}

/// A command-line reference to an event.
#[derive(Debug, Clone)]
pub(crate) enum EventRef {
    /// An ID or an ID prefix, which the server resolves.
    Id(String),
    Number(u64),
    /// Eight or more decimal digits, which may be a sequence number or an ID prefix. About one in 43 event
    /// IDs begins with eight decimal digits.
    NumberOrPrefix {
        number: u64,
        prefix: String,
    },
}

impl EventRef {
    /// The argument, if it has the form of a short ID.
    pub(crate) fn short_id(&self) -> Option<String> {
        let (Self::Id(text) | Self::NumberOrPrefix { prefix: text, .. }) = self else { return None };
        match text.parse() {
            Ok(IdArg::Short(prefix)) => Some(prefix),
            Ok(IdArg::Full(_)) | Err(_) => None,
        }
    }

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let number = text.parse().ok().filter(|number| *number > 0);
        let digits = text.bytes().filter(u8::is_ascii_hexdigit).count();
        let is_id = (8..=32).contains(&digits) && text.bytes().all(|b| b == b'-' || b.is_ascii_hexdigit());
        match (number, is_id) {
            (Some(number), true) => Ok(Self::NumberOrPrefix { number, prefix: text.to_owned() }),
            (Some(number), false) => Ok(Self::Number(number)),
            (None, true) => Ok(Self::Id(text.to_owned())),
            (None, false) => Err(
                "expected an event's number or its id, as shown by `bowline tail`; the first 8 digits of an id are enough"
                    .to_owned(),
            ),
        }
    }
}

/// Resolves a sequence number to an event ID, and returns an ID or prefix unchanged. Returns `None` if
/// `--curl` only printed the lookup.
async fn resolve_id_or_prefix(
    context: &CommandContext,
    event: EventRef,
    stream: StreamArgs,
) -> Result<Option<String>, CommandError> {
    let number = match event {
        EventRef::Id(event_id) => return Ok(Some(event_id)),
        EventRef::Number(number) => number,
        EventRef::NumberOrPrefix { number, prefix } => {
            if let Some(event_id) = Box::pin(match_prefix(context, &prefix, number, stream)).await? {
                return Ok(Some(event_id.to_string()));
            }
            number
        }
    };
    let call = event_call(context.stream(stream)?, number);
    let Some(text) = context.call(&call).await? else { return Ok(None) };
    let Some(found) = answers::parse::<answers::Page>(&text)?.events.pop() else {
        let problem = format!("the stream has no event {number}");
        return Err(CommandError::negative_result(problem)
            .with_hint("`bowline head` shows the last number of each stream"));
    };
    Ok(Some(found.event_id.to_string()))
}

/// Finds the event whose ID begins with `prefix`. Fails if the same digits are also the number of another event,
/// because a command such as `events erase` must never guess.
async fn match_prefix(
    context: &CommandContext,
    prefix: &str,
    number: u64,
    stream: StreamArgs,
) -> Result<Option<EventId>, CommandError> {
    let client = context.client()?;
    let event_id = match client.text(&explanation_call(prefix, stream)).await.map_err(CommandError::from) {
        Ok(text) => answers::parse::<EventExplanation>(&text)?.event_id,
        Err(failure) if is_not_found(&failure) => return Ok(None),
        Err(failure) => return Err(failure),
    };
    // Without a named or saved stream, the digits cannot be a number.
    let Ok(stream) = context.stream(stream) else { return Ok(Some(event_id)) };
    let page: answers::Page = answers::parse(&client.text(&event_call(stream, number)).await?)?;
    match page.events.first() {
        Some(other) if other.event_id != event_id => Err(CommandError::usage(format!(
            "{prefix} is both the number of event {} and the beginning of the ID {event_id}",
            other.event_id
        ))
        .with_hint("specify the event's full ID")),
        _ => Ok(Some(event_id)),
    }
}

fn event_call(stream: StreamId, number: u64) -> Call {
    Call::get(&["api", "v1", "ves", "events"])
        .stream(stream)
        .query("from", Some(number))
        .query("limit", Some(1))
}

fn is_not_found(failure: &CommandError) -> bool {
    failure.code.as_deref() == Some(Code::EventNotFound.as_str())
}

/// Resolves a reference to a full event ID. Returns `None` if `--curl` only printed the lookup.
pub(crate) async fn resolve_full_id(
    context: &CommandContext,
    event: EventRef,
    stream: StreamArgs,
) -> Result<Option<String>, CommandError> {
    let Some(id) = resolve_id_or_prefix(context, event, stream).await? else { return Ok(None) };
    if id.parse::<EventId>().is_ok() {
        return Ok(Some(id));
    }
    let call = Call::get(&["api", "v1", "ves", "events", &id, "explain"]).stream(context.stream(stream)?);
    let Some(text) = context.call(&call).await? else { return Ok(None) };
    Ok(Some(answers::parse::<EventExplanation>(&text)?.event_id.to_string()))
}

/// Like [`resolve_full_id`], but a prefix is searched in all streams unless one is named.
pub(crate) async fn resolve_full_id_in_any_stream(
    context: &CommandContext,
    event: EventRef,
    stream: StreamArgs,
) -> Result<Option<String>, CommandError> {
    let Some(id) = resolve_id_or_prefix(context, event, stream).await? else { return Ok(None) };
    if id.parse::<EventId>().is_ok() {
        return Ok(Some(id));
    }
    let Some(text) = context.call(&explanation_call(&id, stream)).await? else { return Ok(None) };
    Ok(Some(answers::parse::<EventExplanation>(&text)?.event_id.to_string()))
}

fn explanation_call(id: &str, stream: StreamArgs) -> Call {
    Call::get(&["api", "v1", "ves", "events", id, "explain"])
        .query("tenant_id", stream.tenant)
        .query("store_id", stream.store)
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let tenant = options.stream.tenant;
    let event = match options.event {
        ExplainTarget::Event(event) => event,
        ExplainTarget::Transaction(hash) => {
            return match story::fetch(context, tenant, &hash.to_string()).await? {
                Some(story) => story::print(context, &story).await,
                #[cfg(feature = "chain")]
                None => crate::chain::explain_transaction(context, &hash.to_string()).await,
                #[cfg(not(feature = "chain"))]
                None => Err(CommandError::negative_result("no action sent this transaction")),
            };
        }
        #[cfg(feature = "agents")]
        ExplainTarget::Agent(name) => {
            return crate::agents::explain(context, options.stream.tenant, name).await;
        }
    };
    let event_id = match event.short_id() {
        Some(_) => crate::step_ids::resolve(context, event, options.stream).await?,
        None => resolve_id_or_prefix(context, event, options.stream).await?,
    };
    let Some(event_id) = event_id else { return Ok(CommandExitCode::Done) };
    // The saved stream is not used for an ID, so the server searches every stream that the key may read.
    let call = explanation_call(&event_id, options.stream);
    let result = context.call(&call).await;
    if result.as_ref().is_err_and(is_not_found) {
        let conversation = story::conversation_of(context, tenant, &event_id).await?;
        if let Some(story) = story::fetch(context, tenant, conversation.as_ref().unwrap_or(&event_id)).await?
        {
            return story::print(context, &story).await;
        }
        #[cfg(feature = "agents")]
        if crate::agents::explain_message(context, tenant, &event_id).await? {
            return Ok(CommandExitCode::Done);
        }
    }
    let Some(text) = result? else { return Ok(CommandExitCode::Done) };
    let explanation: EventExplanation = answers::parse(&text)?;
    // A lifecycle stage (`chapter`) that fails verification results in exit code 1, for scripts.
    let is_valid = explanation.chapters.iter().all(|step| step.status != "wrong");
    let exit = if is_valid { CommandExitCode::Done } else { CommandExitCode::No };
    // Show the lifecycle stages even if the story cannot be traced, because they identify the corruption.
    let story = story::fetch(context, tenant, &explanation.event_id.to_string()).await;
    let exit = story.as_ref().map_or_else(CommandError::report, |_| exit);
    let story = story.ok().flatten().filter(|story| story.steps.len() > 1);
    if context.is_json() {
        let mut members: Map<String, Value> = answers::parse(&text)?;
        members.extend(story.map(|story| ("story".to_owned(), serde_json::json!(story))));
        output::line(&Value::Object(members).to_string())?;
        return Ok(exit);
    }
    let number = explanation.sequence_number.map(|number| format!(", number {number}")).unwrap_or_default();
    output::line(&format!(
        "event {} is {}{number} of stream {}/{}",
        explanation.event_id,
        output::sanitize(&explanation.state, 40),
        explanation.tenant_id,
        explanation.store_id
    ))?;
    let row = |step: &EventLifecycleStep| {
        let at = step.at.clone().unwrap_or_else(|| "-".to_owned());
        [at, step.name.clone(), step.status.clone(), step.told.clone()]
    };
    output::table(["when", "chapter", "", "what"], explanation.chapters.iter().map(row))?;
    if let Some(story) = &story {
        output::line("\nCauses and effects:")?;
        story::print(context, story).await?;
    }
    if options.figures {
        let detail_rows = explanation.chapters.iter().flat_map(|step| {
            step.details.iter().map(|(name, value)| {
                let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                [step.name.clone(), name.clone(), value]
            })
        });
        output::table(["chapter", "figure", "value"], detail_rows)?;
    } else {
        output::print_message("for all details, use --details or --output json");
    }
    Ok(exit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_named_by_its_number_or_its_id() {
        assert!(matches!(EventRef::parse("17"), Ok(EventRef::Number(17))));
        for id in ["64527dd3", "64527dd3-a654", "64527dd3-a654-4410-9327-e58a1492ce77"] {
            assert!(matches!(EventRef::parse(id), Ok(EventRef::Id(text)) if text == id), "{id}");
        }
        for wrong in ["0", "", "64527dd", "first", "64527dd3/a654"] {
            assert!(EventRef::parse(wrong).is_err(), "{wrong}");
        }
    }
}
