//! `bowline approvals request`: creates an approval request, attaches documents and submits it. Also
//! implements `comment` and `withdraw`.
//!
//! A user who holds their own key signs each step locally. If a later step fails, the request remains as a
//! draft.

use std::path::PathBuf;

use bowline_approvals::responses::{Approval, WorkflowResponse};
use bowline_approvals::{Action, Record};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::output;
use clap::Args;
use serde_json::{Value, json};
use uuid::Uuid;

use super::documents::DocumentUpload;
use super::fields::RequestDataArgs;
use super::review::{RequestViewKind, ReviewRecordStore};
use super::{ApprovalsConnectionArgs, decide, parse_data, workflows};

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The workflow's name or id
    workflow: String,
    /// A short title for the request
    #[arg(long, value_name = "TEXT")]
    title: String,
    #[command(flatten)]
    content: RequestDataArgs,
    /// Makes the command safe to repeat: the same key returns the same request
    #[arg(long, value_name = "KEY", value_parser = parse_key)]
    idempotency_key: Option<String>,
    /// A document to attach; may be repeated
    #[arg(long, value_name = "FILE")]
    document: Vec<PathBuf>,
    /// Save it as a draft without submitting it
    #[arg(long)]
    draft: bool,
}

fn parse_key(key: &str) -> Result<String, &'static str> {
    if key.contains(char::is_control) {
        Err("it must not contain control characters")
    } else {
        Ok(key.to_owned())
    }
}

pub(super) async fn run(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    options: Options,
) -> CommandResult {
    context.reject_curl()?;
    let Options { workflow, title, content, idempotency_key, document, draft } = options;
    let uploads = document.iter().map(|path| DocumentUpload::read(path)).collect::<Result<Vec<_>, _>>()?;
    let workflow = workflows::find(context, listener, &workflow).await?;
    let fields = match content.has_fields() {
        true => {
            listener
                .fetch::<WorkflowResponse>(context, &listener.get(&["workflows", &workflow.to_string()]))
                .await?
                .fields
        }
        false => Vec::new(),
    };
    let values = content.apply(&Value::Null, &fields)?.unwrap_or_else(|| json!({}));
    let mut call = listener
        .post(&["workflow-instances"], &json!({ "workflowId": workflow, "title": title, "data": values }))?;
    if let Some(key) = idempotency_key {
        call = call.header("idempotency-key", key);
    }
    let is_typed = |_: Uuid, record: &Record| {
        matches!(&record.action, Action::Start { workflow_id, title: known, data: with, .. }
            if *workflow_id == workflow && *known == title && *with == values)
    };
    let response = decide::send_action(context, listener, &call, is_typed).await?;
    let Approval { id, .. } = parse_data(&response)?;
    let completed = attach_and_submit(context, listener, response, uploads, !draft).await;
    decide::warn_if_blocked(context, listener, id).await;
    let response = completed.inspect_err(|_| {
        output::print_message(&format!("{id} was created, but this command did not submit it"))
    })?;
    match ReviewRecordStore::open(context, listener).await {
        Ok(reviews) => reviews.display(context, &response, RequestViewKind::Result),
        // The request was created, so do not fail. A write-only API key has no views to record.
        Err(_) => super::print_response(context, &response, super::show::print_request),
    }
}

/// Attaches the missing documents, submits the draft, and returns the last response. Repeating the command
/// finishes an interrupted run, but leaves the request unchanged if anything other than these uploads has
/// happened to it.
async fn attach_and_submit(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    mut response: String,
    uploads: Vec<DocumentUpload>,
    submits: bool,
) -> Result<String, CommandError> {
    let started: Approval = parse_data(&response)?;
    let (attached, missing): (Vec<_>, Vec<_>) =
        uploads.into_iter().partition(|upload| upload.is_attached_to(&started));
    if !started.is_draft() || started.version != 1 + attached.len() as u64 {
        output::print_message("a request with this idempotency key already exists; nothing was changed");
        if !missing.is_empty() {
            output::print_message("warning: its documents differ from those given");
        }
        return Ok(response);
    }
    for upload in missing {
        response = upload.send(context, listener, started.id).await?;
    }
    let current: Approval = parse_data(&response)?;
    if submits && current.is_draft() {
        response = decide::submit(context, listener, &current).await?;
    }
    Ok(response)
}

/// Adds a comment to an approval.
pub(super) async fn comment(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    id: Uuid,
    text: String,
) -> CommandResult {
    context.reject_curl()?;
    let call =
        listener.post(&["workflow-instances", &id.to_string(), "comments"], &json!({ "text": text }))?;
    decide::send_and_print(context, listener, id, &call, &Action::Comment { text }).await
}

/// Withdraws the user's decision while the outcome is still pending.
pub(super) async fn withdraw(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    id: Uuid,
) -> CommandResult {
    context.reject_curl()?;
    let call = listener.post(&["workflow-instances", &id.to_string(), "withdraw"], &json!({}))?;
    decide::send_and_print(context, listener, id, &call, &Action::Withdraw).await
}
