//! `bowline message`: sends messages to agents, and traces them.
//!
//! A trace contains the hops that the node still retains; it evicts the oldest first. Message content is
//! JSON, and is sent exactly as typed.

use std::cmp::Reverse;
use std::time::Duration;

use bowline_agents::responses::{
    ConversationDetails, HostedAgentResponse, MessageHopResponse, MessageMatchCounts, MessageSentResponse,
    SocketEvent,
};
use bowline_agents::{Capability, ConversationId, MessageId, Performative};
use bowline_client::{Call, answers};
use bowline_terminal::columns::short_time;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{self, ApiResponseEnvelope, VerbatimJson};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};
use uuid::Uuid;

use super::api::{AgentApiClient, OrganizationArgs, PAGE_SIZE, get};
use super::contents;
use super::lifecycle::parse_performative;
use super::units::{format_cell, format_millis, parse_duration};

pub type HopList = ApiResponseEnvelope<Vec<MessageHopResponse>>;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    organization: OrganizationArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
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

#[derive(Debug, Args)]
pub struct SendOptions {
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
    #[arg(value_parser = parse_performative)]
    performative: Performative,
    /// The conversation [default: a new one]
    #[arg(long, alias = "conversation-id", value_name = "ID")]
    conversation: Option<ConversationId>,
    /// The delivery guarantee: exactly_once (the default), at_least_once or at_most_once
    #[arg(long, value_name = "WORD", value_parser = ["at_most_once", "at_least_once", "exactly_once"])]
    delivery: Option<String>,
    /// The priority: low, normal, high or critical
    #[arg(long, value_name = "WORD", value_parser = ["low", "normal", "high", "critical"])]
    priority: Option<String>,
    /// The message id; durable messages with the same id are deduplicated
    #[arg(long, value_name = "UUID")]
    id: Option<MessageId>,
    /// Write the message, and the messages that it causes in its conversation, to the event log as signed events
    #[arg(long)]
    audit: bool,
}

#[derive(Debug, Args)]
pub struct TraceOptions {
    /// The message
    #[arg(value_name = "MESSAGE", required_unless_present = "conversation", conflicts_with = "conversation")]
    message: Option<MessageId>,
    /// Trace an entire conversation instead
    #[arg(long, alias = "conversation-id", value_name = "ID")]
    conversation: Option<ConversationId>,
}

impl TraceOptions {
    /// Whether the response is a conversation, and not a list of hops.
    pub fn is_conversation(&self) -> bool {
        self.message.is_none()
    }

    /// Builds the request that fetches the trace.
    pub fn call(&self) -> Result<Call, CommandError> {
        match (&self.message, &self.conversation) {
            (Some(message), _) => Ok(get(&["messages", &message.to_string()])),
            (None, Some(conversation)) => Ok(get(&["conversations", conversation.as_str()])),
            (None, None) => Err(CommandError::usage("specify a message or a conversation")),
        }
    }
}

#[derive(Debug, Args)]
pub struct FilterOptions {
    /// Only messages in this conversation
    #[arg(long, alias = "conversation-id", value_name = "ID")]
    conversation: Option<ConversationId>,
    /// Only from this sender
    #[arg(long, value_name = "AGENT")]
    sender: Option<String>,
}

#[derive(Debug, Args)]
pub struct AnalyzeOptions {
    /// A regular expression, such as "timeout|error"
    #[arg(long, value_name = "PATTERN", default_value = "")]
    pattern: String,
    /// How far to look back
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    last: Duration,
}

/// A request body whose content is sent exactly as typed.
#[derive(Serialize)]
pub(super) struct MessageRequestBody {
    #[serde(flatten)]
    pub(super) members: Value,
    pub(super) content: Box<RawValue>,
}

/// Keeps valid JSON exactly as typed, and encodes other text as a JSON string. Text that looks like JSON but
/// is invalid is an error.
pub(super) fn parse_content(typed: &str) -> Result<Box<RawValue>, CommandError> {
    match RawValue::from_string(typed.to_owned()) {
        Ok(content) => Ok(content),
        Err(error) if typed.trim_start().starts_with(['{', '[', '"']) => {
            Err(CommandError::usage(format!("the content looks like JSON but is invalid: {error}"))
                .with_hint("quote it for the shell, such as '{\"order\": 7}'"))
        }
        Err(_) => to_raw_value(typed).map_err(|error| CommandError::usage(error.to_string())),
    }
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let api = AgentApiClient::new(context, options.organization)?;
    match options.command {
        Command::Send { content, options } => send(&api, &content, options).await,
        Command::Trace(options) => trace(&api, &options).await,
        Command::Stream(options) => until_interrupted(Box::pin(stream(&api, options))).await,
        Command::List(options) => list(&api, options).await,
        Command::Analyze(options) => analyze(&api, options).await,
    }
}

/// Sends a message whose content is `typed`.
pub async fn send(api: &AgentApiClient<'_>, typed: &str, options: SendOptions) -> CommandResult {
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
    let body = MessageRequestBody { members, content: parse_content(typed)? };
    let Some(answer) = api.request_text(Call::post(&["api", "v1", "messages"], &body)?).await? else {
        return Ok(CommandExitCode::Done);
    };
    let sent: MessageSentResponse = answers::parse(&answer)?;
    if sent.status == "queued" {
        api.warn(format!(
            "the message is only on this member's disk until the partition heals; to make it durable, send it to a member of \
             the majority with --id {}",
            sent.message_id
        ));
    }
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    output::fields([
        ("message", format_cell(&sent.message_id)),
        ("conversation", format_cell(&sent.conversation_id)),
        ("status", format_cell(&sent.status)),
        ("delivered to", format_cell(&sent.delivered_to)),
    ])?;
    Ok(CommandExitCode::Done)
}

async fn trace(api: &AgentApiClient<'_>, options: &TraceOptions) -> CommandResult {
    let call = options.call()?;
    let Some(answer) = api.request_text(call).await? else { return Ok(CommandExitCode::Done) };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    match options.is_conversation() {
        true => print_hops(&contents::read::<ConversationDetails>(&answer)?.hops),
        false => print_hops(&contents::read::<HopList>(&answer)?.data),
    }
}

/// Prints the trace of a message. Returns `false` if the node has no such message.
pub(super) async fn explain(api: &AgentApiClient<'_>, id: &str) -> Result<bool, CommandError> {
    // A node without agents has no messages either.
    let Ok(answer) = api.request_json::<VerbatimJson<HopList>>(get(&["messages", id])).await else {
        return Ok(false);
    };
    let hops = &answer.data;
    if hops.is_empty() {
        return Ok(false);
    }
    if api.context.is_json() {
        output::line(&answer.document.to_string())?;
    } else {
        print_hops(hops)?;
    }
    Ok(true)
}

async fn list(api: &AgentApiClient<'_>, options: FilterOptions) -> CommandResult {
    let Some(answer) = api.request_text(options.call(PAGE_SIZE)).await? else {
        return Ok(CommandExitCode::Done);
    };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    let answer: HopList = contents::read(&answer)?;
    print_hops(&answer.data)
}

/// Prints hops as a table, each with its outcome.
fn print_hops(hops: &[MessageHopResponse]) -> CommandResult {
    if hops.is_empty() {
        output::print_message("the message is unknown to the node, or no longer retained");
        return Ok(CommandExitCode::No);
    }
    output::table(["at", "from", "to", "purpose", "waited", "took", "outcome"], hops.iter().map(hop_row))?;
    Ok(CommandExitCode::Done)
}

/// Formats a hop's time, sender, receiver, performative, queue time, handling time and outcome.
pub fn hop_row(hop: &MessageHopResponse) -> [String; 7] {
    let outcome = match &hop.problem {
        None => hop.outcome.clone(),
        Some(problem) => format!("{}: {problem}", hop.outcome),
    };
    [
        short_time(&format_cell(&hop.at)),
        format_cell(&hop.sender),
        format_cell(&hop.receiver),
        format_cell(&hop.performative),
        format_millis(hop.queued_ms),
        format_millis(hop.handled_ms),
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
pub async fn stream(api: &AgentApiClient<'_>, options: FilterOptions) -> CommandResult {
    api.context.reject_curl()?;
    let sender = match options.sender {
        Some(id) if id.parse::<Uuid>().is_ok() => {
            Some(api.request_json::<HostedAgentResponse>(get(&["agents", &id])).await?.name.to_string())
        }
        name => name,
    };
    let agents = sender.as_slice();
    let mut socket = api.open_event_socket().await?;
    socket.send(json!({ "subscribe": { "agents": agents } }).to_string()).await?;
    while let Some(event) = socket.next().await? {
        let mut event = contents::parse(&event)?;
        let kind: SocketEvent = response::read(&event)?;
        if let SocketEvent::Missed { count } = kind {
            output::print_message(&format!("messages are arriving too fast to display: {count} skipped"));
        }
        if kind != SocketEvent::MessageSent {
            continue;
        }
        let hop: MessageHopResponse = response::read(&event)?;
        if sender.as_ref().is_some_and(|sender| *sender != hop.sender)
            || options.conversation.as_ref().is_some_and(|id| *id != hop.conversation_id)
        {
            continue;
        }
        if let Some(members) = event.as_object_mut() {
            members.remove("type");
        }
        let line = match api.context.is_json() {
            true => event.to_string(),
            false => output::sanitize(&hop_row(&hop).join("  "), usize::MAX),
        };
        output::line(&line)?;
        output::flush()?;
    }
    Err(CommandError::new(CommandExitCode::Unreachable, "the node closed the stream")
        .with_hint("run the command again"))
}

pub async fn analyze(api: &AgentApiClient<'_>, options: AnalyzeOptions) -> CommandResult {
    let call = get(&["agent-traces", "analysis"])
        .query("pattern", Some(&options.pattern))
        .query("last_secs", Some(options.last.as_secs()));
    let Some(answer) = api.request_text(call).await? else { return Ok(CommandExitCode::Done) };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    let found: MessageMatchCounts = answers::parse(&answer)?;
    output::line(&format!("{} messages match", format_cell(&found.total)))?;
    if let Some(since) = found.covered_since {
        api.warn(format!("this covers only the time since {since}, because the node has no earlier traces"));
    }
    for (counts, title) in [
        (found.by_agent, "agent"),
        (found.by_performative, "purpose"),
        (found.by_reason, "reason"),
        (found.by_minute, "minute"),
    ] {
        let mut rows = Vec::from_iter(counts);
        if title != "minute" {
            rows.sort_by_key(|(_, count)| Reverse(*count));
        }
        if !rows.is_empty() {
            output::line("")?;
            let rows = rows.into_iter().map(|(name, count)| [name, count.to_string()]);
            output::table([title, "messages"], rows)?;
        }
    }
    Ok(CommandExitCode::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_sent_verbatim_and_text_is_quoted() {
        for (typed, sent) in
            [("{\"b\":1, \"a\":2}", "{\"b\":1, \"a\":2}"), ("7", "7"), ("hello there", "\"hello there\"")]
        {
            let body = MessageRequestBody {
                members: json!({ "to": "echo" }),
                content: parse_content(typed).unwrap(),
            };
            assert_eq!(
                serde_json::to_string(&body).unwrap(),
                format!("{{\"to\":\"echo\",\"content\":{sent}}}")
            );
        }
        assert!(parse_content("{broken").unwrap_err().cause.contains("looks like JSON"));
    }
}
