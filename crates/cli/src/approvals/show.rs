//! Answers of the listener of approvals, as a person reads them.
//!
//! It prints what the listener says, and decides nothing.

use serde_json::Value;

use crate::terminal::exit::Failure;
use crate::terminal::output;

fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn rows(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The texts of a field of each item.
fn joined(list: &Value, field: &str) -> String {
    rows(list).map(|item| text(&item[field])).collect::<Vec<_>>().join(", ")
}

pub(super) fn workflows(data: &Value) -> Result<(), Failure> {
    if rows(data).next().is_none() {
        output::talk("there is no workflow yet: `bowline approvals templates --publish FILE`");
        return Ok(());
    }
    let fields = ["id", "name", "version", "status"];
    output::table(fields, rows(data).map(|workflow| fields.map(|field| text(&workflow[field]))))
}

pub(super) fn people(data: &Value) -> Result<(), Failure> {
    let fields = ["id", "name", "isActive"];
    output::table(
        ["id", "name", "may act"],
        rows(data).map(|person| fields.map(|field| text(&person[field]))),
    )
}

pub(super) fn delegate(name: Option<String>, data: &Value) -> Result<(), Failure> {
    match name {
        Some(person) => output::line(&format!("{person} decides for you until {}", text(&data["until"]))),
        None => output::line("no person decides for you"),
    }
}

pub(super) fn mailbox(data: &Value) -> Result<(), Failure> {
    match data["email"].as_str() {
        Some(email) => {
            let topics = rows(&data["about"]).map(text).collect::<Vec<_>>().join(", ");
            output::line(&format!("{email} gets messages: {topics}"))
        }
        None => output::line("you get no messages"),
    }
}

pub(super) fn instances(data: &Value) -> Result<(), Failure> {
    if rows(data).next().is_none() {
        output::talk("there is nothing");
        return Ok(());
    }
    let row = |instance: &Value| {
        [
            text(&instance["id"]),
            text(&instance["title"]),
            text(&instance["status"]),
            text(&instance["requester"]["name"]),
            text(&instance["dueAt"]),
            joined(&instance["availableTransitions"], "name"),
        ]
    };
    output::table(["id", "title", "status", "asked by", "due", "you may"], rows(data).map(row))
}

pub(super) fn instance(data: &Value) -> Result<(), Failure> {
    let documents = data["documents"].as_object().into_iter().flatten();
    let documents = documents.map(|(name, document)| format!("{name} ({})", text(&document["sha256"])));
    output::fields([
        ("id", text(&data["id"])),
        ("title", text(&data["title"])),
        ("status", text(&data["status"])),
        ("state", text(&data["currentState"]["name"])),
        ("workflow", format!("{}, version {}", text(&data["workflowName"]), text(&data["workflowVersion"]))),
        ("asked by", text(&data["requester"]["name"])),
        ("data", text(&data["data"])),
        ("said so far", joined(&data["votes"], "by")),
        ("documents", documents.collect::<Vec<_>>().join(", ")),
        ("due", text(&data["dueAt"])),
        ("on the chain", registered(&data["registration"])),
        ("you may", joined(&data["availableTransitions"], "name")),
    ])
}

/// The registration of an approval on a chain.
fn registered(registration: &Value) -> String {
    let told = ["status", "chain", "workflowId", "problem"].map(|field| text(&registration[field]));
    told.iter().filter(|part| !part.is_empty()).map(String::as_str).collect::<Vec<_>>().join(", ")
}

pub(super) fn problems(problems: &[Value]) -> Result<(), Failure> {
    if problems.is_empty() {
        return output::line("nothing is wrong with it");
    }
    let fields = ["path", "message"];
    output::table(fields, problems.iter().map(|problem| fields.map(|field| text(&problem[field]))))
}

pub(super) fn trail(data: &Value) -> Result<(), Failure> {
    let row = |line: &Value| {
        let away = match &line["onBehalfOf"] {
            Value::Null => String::new(),
            name => format!(" for {}", text(name)),
        };
        let who = format!("{}{away}", text(&line["actor"]));
        [text(&line["number"]), text(&line["at"]), who, text(&line["told"])]
    };
    output::table(["number", "at", "who", "what"], rows(data).map(row))
}
