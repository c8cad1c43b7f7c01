//! `bowline approvals request`: begins an approval, attaches documents, and submits it. Also comments, and decisions taken back.
//!
//! A person with a key of their own signs each of these steps here. What was begun stays as a draft if a later step fails.

use std::fs;
use std::path::{Path, PathBuf};

use bowline_approvals::Action;
use bowline_approvals::proof::hash_of_document;
use bowline_client::{Call, answers};
use bowline_types::json_value;
use clap::Args;
use serde::Deserialize;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{API, Listener, decide, show, told};
use crate::terminal::context::Context;
use crate::terminal::exit::{Failure, Outcome};
use crate::terminal::output;

/// Workflows that are asked for at a time.
const PAGE: usize = 100;

/// `bowline approvals request`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The workflow's name or id
    workflow: String,
    /// What you ask for, in a few words
    #[arg(long, value_name = "TEXT")]
    title: String,
    /// The data of the request, which the workflow's conditions look at, as JSON
    #[arg(long, value_name = "JSON", default_value = "{}", value_parser = parse_values)]
    values: Value,
    /// A document to attach; may be repeated
    #[arg(long, value_name = "FILE")]
    document: Vec<PathBuf>,
    /// Leave it as a draft, and submit nothing
    #[arg(long)]
    draft: bool,
}

fn parse_values(text: &str) -> Result<Value, String> {
    json_value(text).map_err(|error| format!("it is no JSON: {error}"))
}

#[derive(Deserialize)]
struct Begun {
    data: Known,
}

#[derive(Deserialize)]
struct Known {
    id: Uuid,
}

#[derive(Deserialize)]
struct Workflows {
    data: Vec<Workflow>,
    next: Option<u64>,
}

#[derive(Deserialize)]
struct Workflow {
    id: Uuid,
    name: String,
}

pub(super) async fn run(context: &Context, listener: &Listener, options: Options) -> Outcome {
    context.refuse_curl()?;
    let Options { workflow, title, values, document, draft } = options;
    let documents = document.iter().map(|path| read(path)).collect::<Result<Vec<_>, _>>()?;
    let workflow = find(context, listener, &workflow).await?;
    let call = listener
        .post(&["workflow-instances"], &json!({ "workflowId": workflow, "title": title, "data": values }))?;
    let is_typed = |_: Uuid, action: &Action| {
        matches!(action, Action::Start { workflow_id, title: known, data: with, .. }
            if *workflow_id == workflow && *known == title && *with == values)
    };
    let text = decide::acted(context, listener, &call, is_typed).await?;
    let Begun { data: Known { id } } = answers::parse(&text)?;
    let completed = complete(context, listener, id, documents, !draft).await;
    if completed.is_err() {
        output::talk(&format!("{id} was begun and stays a draft"));
    }
    told(context, &completed?.unwrap_or(text), show::instance)
}

/// Attaches documents to a draft and submits it; the last answer, if anything was to be done.
async fn complete(
    context: &Context,
    listener: &Listener,
    id: Uuid,
    documents: Vec<(String, Vec<u8>)>,
    submits: bool,
) -> Result<Option<String>, Failure> {
    let (approval, mut answer) = (id.to_string(), None);
    let act = async |call: Call, action: Action| {
        decide::acted(context, listener, &call, |asked, known| asked == id && *known == action).await
    };
    for (name, content) in documents {
        let (sha256, bytes) = (hash_of_document(&content), content.len() as u64);
        let path = [API.as_slice(), &["workflow-instances", &approval, "documents"]].concat();
        let call = listener.of(Call::post_bytes(&path, content.into()).query("name", Some(&name)));
        answer = Some(act(call, Action::Document { name, sha256, bytes }).await?);
    }
    if submits {
        let to_state = decide::find(context, listener, &approval, decide::Answer::Yes).await?;
        let body = json!({ "toState": to_state });
        let call = listener.post(&["workflow-instances", &approval, "transition"], &body)?;
        answer = Some(act(call, Action::Transition { to_state, comment: None }).await?);
    }
    Ok(answer)
}

/// Says something about an approval.
pub(super) async fn comment(context: &Context, listener: &Listener, id: Uuid, text: String) -> Outcome {
    context.refuse_curl()?;
    let call =
        listener.post(&["workflow-instances", &id.to_string(), "comments"], &json!({ "text": text }))?;
    decide::act(context, listener, id, &call, &Action::Comment { text }).await
}

/// Takes back the person's open decision.
pub(super) async fn withdraw(context: &Context, listener: &Listener, id: Uuid) -> Outcome {
    context.refuse_curl()?;
    let call = listener.post(&["workflow-instances", &id.to_string(), "withdraw"], &json!({}))?;
    decide::act(context, listener, id, &call, &Action::Withdraw).await
}

/// A document's name and its bytes.
fn read(path: &Path) -> Result<(String, Vec<u8>), Failure> {
    let unreadable = |problem: String| Failure::usage(format!("cannot read {}: {problem}", path.display()));
    let name = path.file_name().and_then(|name| name.to_str());
    let name = name.ok_or_else(|| unreadable("its name is no text".to_owned()))?;
    Ok((name.to_owned(), fs::read(path).map_err(|error| unreadable(error.to_string()))?))
}

/// The one workflow with that id or that name; capital letters don't count.
async fn find(context: &Context, listener: &Listener, workflow: &str) -> Result<Uuid, Failure> {
    if let Ok(id) = workflow.parse() {
        return Ok(id);
    }
    let (mut found, mut cursor) = (Vec::new(), None);
    loop {
        let call = listener.get(&["workflows"]).query("status", Some("PUBLISHED"));
        let call = call.query("limit", Some(PAGE)).query("cursor", cursor);
        let text = listener.call(context, &call).await?.unwrap_or_default();
        let Workflows { data, next } = answers::parse(&text)?;
        let named = data.into_iter().filter(|known| known.name.to_lowercase() == workflow.to_lowercase());
        found.extend(named.map(|known| known.id));
        cursor = next;
        if cursor.is_none() {
            break;
        }
    }
    match found.as_slice() {
        [only] => Ok(*only),
        [] => Err(Failure::no(format!("no workflow has the name {workflow}"))
            .next("`bowline approvals templates` lists all workflows")),
        several => {
            let ids = several.iter().map(Uuid::to_string).collect::<Vec<_>>().join(", ");
            Err(Failure::usage(format!("several workflows have the name {workflow}: {ids}"))
                .next("name the workflow by id"))
        }
    }
}
