//! `bowline message`: sends messages to agents, and traces messages.
//!
//! A trace has the hops that the node remembers; it forgets the oldest ones first. Contents are JSON, and are sent as
//! they were typed.

use std::cmp::Reverse;
use std::time::Duration;

use bowline_agents::{Capability, ConversationId, MessageId, Performative};
use bowline_client::{Call, answers};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};
use uuid::Uuid;

use super::acts::performative;
use super::api::{Api, OrganizationArgs, PAGE, entries, get};
use super::contents;
use super::units::{count, millis, parse_duration, text};
use crate::terminal::columns::short_time;
use crate::terminal::context::{Context, until_interrupted};
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;

/// `bowline message`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    organization: OrganizationArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Send a message to an agent, or to those with a capability
    Send {
        /// The message content, as JSON or text
        #[arg(default_value = "null")]
        content: String,
        #[command(flatten)]
        options: SendOptions,
    },
    /// Trace a message or conversation, with causes and effects in chronological order
    Trace(TraceOptions),
    /// Print messages as they are handled
    Stream(FilterOptions),
    /// List recent messages, newest first
    List(FilterOptions),
    /// Count messages whose metadata or errors match a pattern
    Analyze(AnalyzeOptions),
}

/// `bowline message send`.
#[derive(Debug, Args)]
pub(super) struct SendOptions {
    /// The receiver's name or id
    #[arg(long, value_name = "AGENT", required_unless_present = "capability", conflicts_with = "capability")]
    to: Option<String>,
    /// The capability that the receiver must have
    #[arg(long, value_name = "CAPABILITY")]
    capability: Option<Capability>,
    /// With --capability, send to all matching agents
    #[arg(long, requires = "capability")]
    broadcast: bool,
    /// The purpose of the message, such as request or inform
    #[arg(long = "type", alias = "performative", value_name = "WORD", default_value = "inform")]
    #[arg(value_parser = performative)]
    performative: Performative,
    /// The conversation [default: a new one]
    #[arg(long, alias = "conversation-id", value_name = "ID")]
    conversation: Option<ConversationId>,
    /// The delivery guarantee: at_most_once, at_least_once or exactly_once
    #[arg(long, value_name = "WORD", value_parser = ["at_most_once", "at_least_once", "exactly_once"])]
    delivery: Option<String>,
    /// The priority: low, normal, high or critical
    #[arg(long, value_name = "WORD", value_parser = ["low", "normal", "high", "critical"])]
    priority: Option<String>,
    /// The message id; durable messages with the same id are deduplicated
    #[arg(long, value_name = "UUID")]
    id: Option<MessageId>,
    /// Write the message, and the messages that it causes in its conversation, to the line as signed events
    #[arg(long)]
    audit: bool,
}

/// `bowline message trace`.
#[derive(Debug, Args)]
pub(super) struct TraceOptions {
    /// The message
    #[arg(value_name = "MESSAGE", required_unless_present = "conversation", conflicts_with = "conversation")]
    message: Option<MessageId>,
    /// Trace an entire conversation instead
    #[arg(long, alias = "conversation-id", value_name = "ID")]
    conversation: Option<ConversationId>,
}

impl TraceOptions {
    /// The call for the steps, and the member of its answer that has them.
    pub(super) fn call(&self) -> Result<(Call, &'static str), Failure> {
        match (&self.message, &self.conversation) {
            (Some(message), _) => Ok((get(&["messages", &message.to_string()]), "data")),
            (None, Some(conversation)) => Ok((get(&["conversations", conversation.as_str()]), "hops")),
            (None, None) => Err(Failure::usage("specify a message or a conversation")),
        }
    }
}

/// `bowline message stream|list`.
#[derive(Debug, Args)]
pub(super) struct FilterOptions {
    /// Only messages in this conversation
    #[arg(long, alias = "conversation-id", value_name = "ID")]
    conversation: Option<ConversationId>,
    /// Only from this sender
    #[arg(long, value_name = "AGENT")]
    sender: Option<String>,
}

/// `bowline message analyze`.
#[derive(Debug, Args)]
pub(super) struct AnalyzeOptions {
    /// A regular expression, such as "timeout|error"
    #[arg(long, value_name = "PATTERN", default_value = "")]
    pattern: String,
    /// How far to look back
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    last: Duration,
}

/// A body with a content that is sent as it was typed.
#[derive(Serialize)]
pub(super) struct Body {
    #[serde(flatten)]
    pub(super) members: Value,
    pub(super) content: Box<RawValue>,
}

/// JSON as it was typed; any other text as a JSON string.
pub(super) fn content(typed: &str) -> Result<Box<RawValue>, Failure> {
    match RawValue::from_string(typed.to_owned()) {
        Ok(content) => Ok(content),
        Err(error) if typed.trim_start().starts_with(['{', '[', '"']) => {
            Err(Failure::usage(format!("the content looks like JSON but is invalid: {error}"))
                .next("quote it for the shell, such as '{\"order\": 7}'"))
        }
        Err(_) => to_raw_value(typed).map_err(|error| Failure::usage(error.to_string())),
    }
}

pub(crate) async fn run(context: &Context, options: Options) -> Outcome {
    let api = Api::new(context, options.organization)?;
    match options.command {
        Command::Send { content, options } => send(&api, &content, options).await,
        Command::Trace(options) => trace(&api, &options).await,
        Command::Stream(options) => until_interrupted(Box::pin(stream(&api, options))).await,
        Command::List(options) => list(&api, options).await,
        Command::Analyze(options) => analyze(&api, options).await,
    }
}

/// Sends a message with a content as it was typed.
pub(super) async fn send(api: &Api<'_>, typed: &str, options: SendOptions) -> Outcome {
    let mut members = json!({ "performative": options.performative });
    let selection = options.broadcast.then(|| json!("broadcast"));
    for (name, value) in [
        ("to", options.to.map(Value::from)),
        ("capability", options.capability.map(|capability| json!(capability))),
        ("selection", selection),
        ("conversation_id", options.conversation.map(|conversation| json!(conversation))),
        ("delivery", options.delivery.map(Value::from)),
        ("priority", options.priority.map(Value::from)),
        ("message_id", options.id.map(|id| json!(id))),
        ("audit", options.audit.then_some(Value::Bool(true))),
    ] {
        if let Some(value) = value {
            members[name] = value;
        }
    }
    let body = Body { members, content: content(typed)? };
    let Some(answer) = api.text(Call::post(&["api", "v1", "messages"], &body)?).await? else {
        return Ok(Exit::Done);
    };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(Exit::Done);
    }
    let sent: Value = answers::parse(&answer)?;
    output::fields([
        ("message", text(&sent["message_id"])),
        ("conversation", text(&sent["conversation_id"])),
        ("status", text(&sent["status"])),
        ("delivered to", text(&sent["delivered_to"])),
    ])?;
    Ok(Exit::Done)
}

async fn trace(api: &Api<'_>, options: &TraceOptions) -> Outcome {
    let (call, member) = options.call()?;
    let Some(answer) = api.text(call).await? else { return Ok(Exit::Done) };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(Exit::Done);
    }
    let answer = contents::parse(&answer)?;
    print_hops(entries(&answer[member]))
}

/// Prints the trace of a message; false if the node knows no such message.
pub(super) async fn explain(api: &Api<'_>, id: &str) -> Result<bool, Failure> {
    // A node without agents has no messages either.
    let answer = api.ask(get(&["messages", id])).await.unwrap_or_default();
    let hops = entries(&answer["data"]);
    if hops.is_empty() {
        return Ok(false);
    }
    if api.context.is_json() {
        output::line(&answer.to_string())?;
    } else {
        print_hops(hops)?;
    }
    Ok(true)
}

async fn list(api: &Api<'_>, options: FilterOptions) -> Outcome {
    let Some(answer) = api.text(options.call(PAGE)).await? else { return Ok(Exit::Done) };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(Exit::Done);
    }
    let answer = contents::parse(&answer)?;
    print_hops(entries(&answer["data"]))
}

/// Prints hops as a table, each with its outcome.
fn print_hops(hops: &[Value]) -> Outcome {
    if hops.is_empty() {
        output::talk("the message is unknown to the node, or no longer retained");
        return Ok(Exit::No);
    }
    output::table(["at", "from", "to", "purpose", "waited", "took", "outcome"], hops.iter().map(hop_row))?;
    Ok(Exit::Done)
}

/// Time, sender, receiver, purpose, waiting time, handling time and outcome of a message.
pub(super) fn hop_row(hop: &Value) -> [String; 7] {
    let outcome = match &hop["problem"] {
        Value::Null => text(&hop["outcome"]),
        problem => format!("{}: {}", text(&hop["outcome"]), text(problem)),
    };
    [
        short_time(&text(&hop["at"])),
        text(&hop["sender"]),
        text(&hop["receiver"]),
        text(&hop["performative"]),
        millis(&hop["queued_ms"]),
        millis(&hop["handled_ms"]),
        outcome,
    ]
}

impl FilterOptions {
    fn call(&self, limit: usize) -> Call {
        get(&["messages"])
            .query("conversation_id", self.conversation.as_ref())
            .query("sender", self.sender.as_ref())
            .query("limit", Some(limit))
    }
}

/// Prints messages as they are handled, until Ctrl-C.
pub(super) async fn stream(api: &Api<'_>, options: FilterOptions) -> Outcome {
    api.context.refuse_curl()?;
    let sender = match options.sender {
        Some(id) if id.parse::<Uuid>().is_ok() => Some(text(&api.ask(get(&["agents", &id])).await?["name"])),
        name => name,
    };
    let wanted =
        [("sender", sender.map(Value::from)), ("conversation_id", options.conversation.map(|id| json!(id)))];
    let agents: Vec<&Value> = wanted[0].1.iter().collect();
    let mut socket = api.follow().await?;
    socket.send(json!({ "subscribe": { "agents": agents } }).to_string()).await?;
    while let Some(event) = socket.next().await? {
        let mut event = contents::parse(&event)?;
        let kind = event.as_object_mut().and_then(|event| event.remove("type")).unwrap_or_default();
        if kind == "missed" {
            let missed = text(&event["count"]);
            output::talk(&format!("messages are arriving too fast to display: {missed} skipped"));
        }
        let is_wanted =
            wanted.iter().all(|(member, value)| value.as_ref().is_none_or(|value| event[member] == *value));
        if kind != "message.sent" || !is_wanted {
            continue;
        }
        let line = match api.context.is_json() {
            true => event.to_string(),
            false => output::shown(&hop_row(&event).join("  "), usize::MAX),
        };
        output::line(&line)?;
        output::flush()?;
    }
    Err(Failure::new(Exit::Unreachable, "the node closed the stream").next("run the command again"))
}

pub(super) async fn analyze(api: &Api<'_>, options: AnalyzeOptions) -> Outcome {
    let call = get(&["agent-traces", "analysis"])
        .query("pattern", Some(&options.pattern))
        .query("last_secs", Some(options.last.as_secs()));
    let Some(answer) = api.text(call).await? else { return Ok(Exit::Done) };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(Exit::Done);
    }
    let found: Value = answers::parse(&answer)?;
    output::line(&format!("{} messages match", text(&found["total"])))?;
    for (member, title) in [
        ("by_agent", "agent"),
        ("by_performative", "purpose"),
        ("by_reason", "reason"),
        ("by_minute", "minute"),
    ] {
        let mut rows = counts(&found[member]);
        if member != "by_minute" {
            rows.sort_by_key(|(_, count)| Reverse(*count));
        }
        if !rows.is_empty() {
            output::line("")?;
            let rows = rows.into_iter().map(|(name, count)| [name.clone(), count.to_string()]);
            output::table([title, "messages"], rows)?;
        }
    }
    Ok(Exit::Done)
}

/// Names with their counts, by name.
fn counts(found: &Value) -> Vec<(&String, u64)> {
    found.as_object().into_iter().flatten().map(|(name, number)| (name, count(number))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_content_goes_as_it_was_typed_and_text_needs_no_quotes() {
        for (typed, sent) in
            [("{\"b\":1, \"a\":2}", "{\"b\":1, \"a\":2}"), ("7", "7"), ("hello there", "\"hello there\"")]
        {
            let body = Body { members: json!({ "to": "echo" }), content: content(typed).unwrap() };
            assert_eq!(
                serde_json::to_string(&body).unwrap(),
                format!("{{\"to\":\"echo\",\"content\":{sent}}}")
            );
        }
        assert!(content("{broken").unwrap_err().cause.contains("looks like JSON"));
    }
}
