//! The causes and effects of an ID: the tree that `bowline explain` prints, and `bowline prove`.
//!
//! A bundle is verified before it is written. Delivery states and agents' replies are shown, but are not part of the proof.

use std::collections::HashMap;
use std::path::PathBuf;

use bowline_causation::{EventRef, names};
use bowline_client::{Call, answers};
use bowline_stories::StoryView;
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, response};
use bowline_types::{Code, TenantId};
use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};

use super::explain;
use crate::checkpoints::CheckpointArgs;

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  bowline prove ID --out story.json\n  bowline verify bundle story.json")]
pub(crate) struct ProveOptions {
    /// The ID of an event, call, delivery, approval or message, an event's number, or a transaction hash
    id: String,
    /// The file to write [default: standard output]
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    stream: StreamArgs,
    #[command(flatten)]
    checkpoint: CheckpointArgs,
}

/// The fields of a traced message that are needed here. Builds without the `agents` feature also read it, and
/// lack the server's type.
#[derive(Deserialize)]
struct TracedMessageHop {
    message_id: String,
    conversation_id: String,
    performative: String,
    sender: String,
    receiver: String,
    problem: Option<String>,
    content: Value,
}

impl TracedMessageHop {
    /// What went wrong, if the message was not handled or reports a failure.
    fn failure(&self) -> Option<String> {
        let Self { performative, sender, receiver, problem, content, .. } = self;
        if ["refuse", "failure", "not-understood"].contains(&performative.as_str()) {
            return Some(format!("{sender} replied with `{performative}`: {content}"));
        }
        problem.as_ref().map(|problem| format!("{receiver} did not handle a message: {problem}"))
    }
}

pub(super) async fn prove(context: &CommandContext, options: ProveOptions) -> CommandResult {
    let ProveOptions { mut id, out, stream, checkpoint } = options;
    if let Ok(event) = explain::EventRef::parse(&id) {
        let Some(whole) = crate::step_ids::resolve(context, event, stream).await? else {
            return Ok(CommandExitCode::Done);
        };
        id = whole;
    }
    let request = async |id: &str| {
        let call = Call::post(&["api", "v1", "stories", id, "bundle"], &json!({}))?;
        let call = checkpoint.add_to(add_organization_header(stream.tenant, call));
        checkpoint.retry_until_ready(async || context.call(&call).await).await
    };
    let mut response = request(&id).await;
    if response.as_ref().is_err_and(is_inapplicable)
        && let Some(conversation) = conversation_of(context, stream.tenant, &id).await?
    {
        response = request(&conversation).await;
    }
    let Some(text) = response? else { return Ok(CommandExitCode::Done) };
    let steps =
        bowline_verify::bundle::verify(&text, &[]).map_err(bowline_verify::Error::from)?.steps.len() as u64;
    let Some(path) = out else { return output::line(&text).map(|()| CommandExitCode::Done) };
    let file = path.display().to_string();
    std::fs::write(&path, text + "\n")
        .map_err(|error| CommandError::usage(format!("cannot write {file}: {error}")))?;
    output::line(&match context.is_json() {
        true => json!({ "file": file, "steps": steps }).to_string(),
        false => format!("wrote the proof of {} to {file}", output::pluralize(steps, "step", "steps")),
    })?;
    Ok(CommandExitCode::Done)
}

/// Fetches the story of an ID. Returns `None` if there is none that this credential can access.
pub(super) async fn fetch(
    context: &CommandContext,
    tenant: Option<TenantId>,
    id: &str,
) -> Result<Option<StoryView>, CommandError> {
    let text = call_if_applicable(
        context,
        add_organization_header(tenant, Call::get(&["api", "v1", "stories", id])),
    )
    .await?;
    Ok(text.map(|text| answers::parse(&text)).transpose()?)
}

/// The conversation of a message between agents, if an action started it.
pub(super) async fn conversation_of(
    context: &CommandContext,
    tenant: Option<TenantId>,
    id: &str,
) -> Result<Option<String>, CommandError> {
    let hop = trace(context, tenant, id).await?.into_iter().find(|hop| hop.message_id == id);
    Ok(hop.map(|hop| hop.conversation_id).filter(|id| EventRef::of_conversation(TenantId::NIL, id).is_some()))
}

/// Fetches a message with its causes and effects, as far as the agent host still retains them.
async fn trace(
    context: &CommandContext,
    tenant: Option<TenantId>,
    id: &str,
) -> Result<Vec<TracedMessageHop>, CommandError> {
    let text = call_if_applicable(
        context,
        add_organization_header(tenant, Call::get(&["api", "v1", "messages", id])),
    )
    .await?;
    Ok(text.map(|text| response::data::<Vec<TracedMessageHop>>(&text)).transpose()?.unwrap_or_default())
}

/// Prints the steps as a tree that is indented only where it branches.
pub(crate) async fn print(context: &CommandContext, story: &StoryView) -> CommandResult {
    if context.is_json() {
        return output::line(&json!({ "story": story }).to_string()).map(|()| CommandExitCode::Done);
    }
    let mut indents = HashMap::new();
    for step in &story.steps {
        let is_branch = story.steps.iter().filter(|other| other.cause == step.cause).count() > 1;
        let outer: String = step.cause.and_then(|cause| indents.get(&cause)).cloned().unwrap_or_default();
        let (first, indent) =
            if is_branch { (format!("{outer}+- "), format!("{outer}   ")) } else { (outer.clone(), outer) };
        let marker = if step.event_id == story.subject { '>' } else { ' ' };
        output::line(&format!("{marker} {first}{}", output::sanitize(&step.summary, usize::MAX)))?;
        output::line(&format!("  {indent}  {}  {}", step.at, step.event_id))?;
        for delivery in &step.deliveries {
            if delivery.error.is_some() || !story.steps.iter().any(|step| step.event_id.uuid() == delivery.id)
            {
                let error = delivery.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
                let line =
                    format!("{} delivery {}: {}{error}", delivery.action_type, delivery.id, delivery.state);
                output::line(&format!("  {indent}  {}", output::sanitize(&line, usize::MAX)))?;
            }
        }
        if step.store_id == names::JOURNAL_STORE && step.event_type == names::MESSAGE_ISSUED {
            let hops = trace(context, Some(story.tenant_id), &step.event_id.to_string()).await?;
            for failure in hops.iter().filter_map(TracedMessageHop::failure) {
                output::line(&format!("  {indent}  {}", output::sanitize(&failure, usize::MAX)))?;
            }
        }
        indents.insert(step.event_id, indent);
    }
    if !story.is_complete {
        output::print_message("the story is too large to show whole; explain a later step");
    }
    Ok(CommandExitCode::Done)
}

async fn call_if_applicable(context: &CommandContext, call: Call) -> Result<Option<String>, CommandError> {
    context
        .call(&call)
        .await
        .or_else(|failure| if is_inapplicable(&failure) { Ok(None) } else { Err(failure) })
}

/// Whether the failure means that no story applies: the ID is unknown or of another kind, the credential is
/// limited to some stores, or the node lacks the route.
fn is_inapplicable(failure: &CommandError) -> bool {
    let codes = [
        Code::EventNotFound,
        Code::InvalidFieldValue,
        Code::InsufficientPermissions,
        Code::ResourceNotFound,
        Code::SubsystemDisabled,
    ];
    codes.iter().any(|code| failure.code.as_deref() == Some(code.as_str()))
}

pub(crate) fn add_organization_header(tenant: Option<TenantId>, call: Call) -> Call {
    tenant.into_iter().fold(call, |call, tenant| call.header("x-organization-id", tenant))
}
