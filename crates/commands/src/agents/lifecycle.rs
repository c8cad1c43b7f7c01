//! Commands that suspend, resume, restart, disable, roll back, delete and invoke agents.
//!
//! The node decides whether an agent's state allows a change. Only deletion asks for confirmation.

use std::time::Duration;

use bowline_agents::responses::{AffectedCountResponse, AgentMessageResponse, HostedAgentResponse};
use bowline_agents::{ConversationId, MessageId, Performative};
use bowline_client::{Call, answers};
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Args;
use serde_json::{Value, json};

use super::api::{AgentApiClient, post};
use super::contents;
use super::messages::{MessageRequestBody, parse_content};
use super::units::parse_duration;

// One agent.
#[derive(Debug, Args)]
pub struct AgentArg {
    /// The agent's name or id
    pub agent: String,
}

// Agents selected by name or by filter.
#[derive(Debug, Args)]
pub struct AgentSelectionArgs {
    /// The agents' names or ids
    #[arg(value_name = "AGENT", required_unless_present_any = ["priority", "inactive_for"])]
    #[arg(conflicts_with_all = ["priority", "inactive_for"])]
    agents: Vec<String>,
    /// All agents of this priority: low, normal or high
    #[arg(long, value_name = "PRIORITY", value_parser = ["low", "normal", "high"])]
    priority: Option<String>,
    /// All agents that have been idle for this long, such as 1h
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    inactive_for: Option<Duration>,
}

#[derive(Debug, Args)]
pub struct DisableOptions {
    #[command(flatten)]
    one: AgentArg,
    /// How long to wait for the call in progress, such as 30s
    #[arg(long, alias = "grace-period", value_name = "DURATION", value_parser = parse_duration)]
    grace: Option<Duration>,
    /// Process the messages in its mailbox first
    #[arg(long)]
    drain: bool,
}

#[derive(Debug, Args)]
pub struct DeleteOptions {
    #[command(flatten)]
    pub one: AgentArg,
    /// Delete the agent even if it is running
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
pub struct InvokeOptions {
    #[command(flatten)]
    one: AgentArg,
    /// The message content, as JSON or text
    #[arg(default_value = "null")]
    content: String,
    /// The purpose of the message, such as request or query-ref
    #[arg(long, value_name = "WORD", default_value = "request", value_parser = parse_performative)]
    performative: Performative,
    /// How long to wait for the response, such as 10s; up to 28s with the node's default request timeout
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    timeout: Option<Duration>,
    /// The conversation [default: a new one]
    #[arg(long, alias = "conversation-id", value_name = "ID")]
    conversation: Option<ConversationId>,
    /// The delivery guarantee: exactly_once (the default), at_least_once or at_most_once
    #[arg(long, value_name = "WORD", value_parser = ["at_most_once", "at_least_once", "exactly_once"])]
    delivery: Option<String>,
    /// The message id; resending it only prints the original reply
    #[arg(long, alias = "id", value_name = "UUID")]
    message_id: Option<MessageId>,
    /// Like --message-id, with any text of up to 255 bytes
    #[arg(long, value_name = "KEY", conflicts_with = "message_id")]
    idempotency_key: Option<String>,
}

#[derive(Debug, Args)]
pub struct RestartOptions {
    #[command(flatten)]
    pub one: AgentArg,
    /// Start without the exported state; keys and timers are kept
    #[arg(long)]
    pub discard_state: bool,
}

#[derive(Debug, Args)]
pub struct RollbackOptions {
    #[command(flatten)]
    one: AgentArg,
    /// Proceed even if the previous version cannot take over the state
    #[arg(long)]
    allow_state_loss: bool,
}

/// Parses a performative (the purpose of a message) for clap.
pub(super) fn parse_performative(text: &str) -> Result<Performative, String> {
    text.parse().map_err(|_| {
        let words: Vec<&str> = Performative::ALL.iter().map(|one| one.as_str()).collect();
        format!("expected one of {}", words.join(", "))
    })
}

/// Suspends or resumes agents. `verb` is the last segment of the route.
pub async fn suspend_or_resume(
    api: &AgentApiClient<'_>,
    chosen: AgentSelectionArgs,
    verb: &str,
) -> CommandResult {
    if !chosen.agents.is_empty() {
        for agent in &chosen.agents {
            change_state(api, agent, verb, json!({})).await?;
        }
        return Ok(CommandExitCode::Done);
    }
    let mut body = json!({});
    if let Some(priority) = chosen.priority {
        body["priority"] = json!(priority);
    }
    if let Some(inactive) = chosen.inactive_for {
        body["inactive_secs"] = json!(inactive.as_secs());
    }
    let Some(answer) = api.request_text(post(&["agent-node", verb], &body)?).await? else {
        return Ok(CommandExitCode::Done);
    };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    let answer: AffectedCountResponse = answers::parse(&answer)?;
    let agents = output::pluralize(answer.count, "agent", "agents");
    output::line(&format!("{agents} {}", if verb == "suspend" { "suspended" } else { "resumed" }))?;
    Ok(CommandExitCode::Done)
}

/// Changes one agent, and prints its new state.
pub(super) async fn change_state(
    api: &AgentApiClient<'_>,
    agent: &str,
    verb: &str,
    body: Value,
) -> CommandResult {
    let Some(answer) = api.request_text(post(&["agents", agent, verb], &body)?).await? else {
        return Ok(CommandExitCode::Done);
    };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    let HostedAgentResponse { name, state, version, .. } = answers::parse(&answer)?;
    output::line(&format!("{name}: {}, version {version}", state.as_str()))?;
    Ok(CommandExitCode::Done)
}

pub async fn restart(api: &AgentApiClient<'_>, options: RestartOptions) -> CommandResult {
    change_state(api, &options.one.agent, "restart", json!({ "discard_state": options.discard_state })).await
}

pub async fn rollback(api: &AgentApiClient<'_>, options: RollbackOptions) -> CommandResult {
    change_state(api, &options.one.agent, "rollback", json!({ "allow_state_loss": options.allow_state_loss }))
        .await
}

pub async fn disable(api: &AgentApiClient<'_>, options: DisableOptions) -> CommandResult {
    let mut body = json!({ "drain": options.drain });
    if let Some(grace) = options.grace {
        body["grace_secs"] = json!(grace.as_secs());
    }
    change_state(api, &options.one.agent, "stop", body).await
}

/// Asks for confirmation, then deletes an agent.
pub(super) async fn delete(
    api: &AgentApiClient<'_>,
    options: DeleteOptions,
    confirmation: YesArgs,
) -> CommandResult {
    confirmation
        .confirm(api.context, &format!("the agent {} with its keys and versions", options.one.agent))
        .await?;
    delete_now(api, options).await
}

/// Deletes an agent without confirmation. Its queued messages become dead letters.
pub async fn delete_now(
    api: &AgentApiClient<'_>,
    DeleteOptions { one, force }: DeleteOptions,
) -> CommandResult {
    let call = Call::delete(&["api", "v1", "agents", &one.agent]).query("force", force.then_some(true));
    let Some(answer) = api.request_text(call).await? else { return Ok(CommandExitCode::Done) };
    match api.context.is_json() {
        true if answer.trim().is_empty() => output::line(&json!({ "deleted": one.agent }).to_string())?,
        true => output::line(&answer)?,
        false => output::line(&format!("{} deleted", one.agent))?,
    }
    Ok(CommandExitCode::Done)
}

/// Sends a message and prints the content of the reply. Exits with code 1 if the agent refuses or fails.
pub async fn invoke(api: &AgentApiClient<'_>, options: InvokeOptions) -> CommandResult {
    let mut members = json!({ "performative": options.performative });
    if let Some(timeout) = options.timeout {
        members["timeout_ms"] = json!(u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
    }
    if let Some(conversation) = options.conversation {
        members["conversation_id"] = json!(conversation);
    }
    if let Some(delivery) = options.delivery {
        members["delivery"] = json!(delivery);
    }
    if let Some(id) = options.message_id {
        members["message_id"] = json!(id);
    }
    let body = MessageRequestBody { members, content: parse_content(&options.content)? };
    let mut call = Call::post(&["api", "v1", "agents", &options.one.agent, "invoke"], &body)?;
    if let Some(key) = options.idempotency_key {
        call = call.header("idempotency-key", key);
    }
    let Some(answer) = api.request_text(call).await? else { return Ok(CommandExitCode::Done) };
    let message = contents::read::<AgentMessageResponse>(&answer)?;
    let content = contents::compact_content(&answer)?;
    let reply_performative = message.performative;
    let is_no = message.is_negative_reply();
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(if is_no { CommandExitCode::No } else { CommandExitCode::Done });
    }
    if is_no {
        let reason = output::sanitize(&content, REASON_CHARS_MAX);
        return Err(CommandError::negative_result(format!(
            "{} responded with {reply_performative}: {reason}",
            options.one.agent
        ))
        .with_hint(format!("check its logs with `bowline agent logs {}`", options.one.agent)));
    }
    output::line(&output::sanitize(&content, usize::MAX))?;
    Ok(CommandExitCode::Done)
}

/// The maximum number of characters shown of an agent's reason for refusing or failing.
const REASON_CHARS_MAX: usize = 400;
