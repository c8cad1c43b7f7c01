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

/// Prints a template's inferred outcomes and warnings to standard error.
pub(super) fn template_notes(data: &Value) {
    for inferred in rows(&data["inferredOutcomes"]) {
        let [state, name, outcome, reason] =
            ["state", "name", "outcome", "reason"].map(|field| whole(&inferred[field]));
        output::talk(&format!("inferred: state {state} ({name}) has the outcome {outcome}: {reason}"));
    }
    for warning in rows(&data["warnings"]) {
        output::talk(&format!("warning: {}: {}", whole(&warning["path"]), whole(&warning["message"])));
        if warning["path"] == "name" {
            output::talk(
                "to publish the next version of a workflow, use `--publish FILE --update [WORKFLOW]`",
            );
        }
    }
}

/// A value that is safe on a terminal and not shortened.
fn whole(value: &Value) -> String {
    output::shown(&text(value), usize::MAX)
}

/// Prints a request's fields and documents. They are what a person approves, so nothing is shortened.
pub(super) fn content(summary: &Value, documents: &Value) -> Result<(), Failure> {
    let fields = rows(summary).map(|line| (whole(&line["label"]), whole(&line["value"])));
    section("fields", fields.collect())?;
    let documents = documents.as_object().into_iter().flatten().map(|(name, document)| {
        (
            output::shown(name, usize::MAX),
            format!("{} bytes, SHA-256 {}", document["bytes"], whole(&document["sha256"])),
        )
    });
    section("documents", documents.collect())
}

fn section(title: &str, lines: Vec<(String, String)>) -> Result<(), Failure> {
    if !lines.is_empty() {
        output::line(title)?;
    }
    lines.iter().try_for_each(|(label, value)| output::line(&format!("  {label}: {value}")))
}

pub(super) fn blocked(data: &Value) -> Result<(), Failure> {
    if rows(data).next().is_none() {
        output::talk("no request is blocked");
    }
    rows(data).try_for_each(|request| {
        output::line(&format!("{}  {}", whole(&request["id"]), whole(&request["title"])))?;
        output::line(&format!("  {}", whole(&request["blockedReason"])))
    })
}

pub(super) fn mailbox(data: &Value) -> Result<(), Failure> {
    match data["email"].as_str() {
        Some(email) => {
            let topics = rows(&data["about"]).map(text).collect::<Vec<_>>().join(", ");
            output::line(&format!("{email} receives notifications: {topics}"))
        }
        None => output::line("notifications are off"),
    }
}

pub(super) fn instances(data: &Value) -> Result<(), Failure> {
    if rows(data).next().is_none() {
        output::talk("no results");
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
    let transitions = rows(&data["availableTransitions"])
        .map(|rule| format!("{} (--to {})", text(&rule["name"]), rule["toState"]));
    let lines = [
        ("id", text(&data["id"])),
        ("title", text(&data["title"])),
        ("status", text(&data["status"])),
        ("state", text(&data["currentState"]["name"])),
        ("workflow", format!("{}, version {}", text(&data["workflowName"]), text(&data["workflowVersion"]))),
        ("asked by", text(&data["requester"]["name"])),
        ("version", text(&data["version"])),
        ("votes cast", joined(&data["votes"], "by")),
        ("reassigned to", joined(&data["reassignedTo"], "name")),
        ("blocked", text(&data["blockedReason"])),
        ("due", text(&data["dueAt"])),
        ("on the chain", registered(&data["registration"])),
        ("you may", transitions.collect::<Vec<_>>().join(", ")),
    ];
    output::fields(lines.into_iter().filter(|(_, value)| !value.is_empty()))?;
    content(&data["summary"], &data["documents"])
}

/// The registration of an approval on a chain.
fn registered(registration: &Value) -> String {
    let told = ["status", "chain", "workflowId", "problem"].map(|field| text(&registration[field]));
    told.iter().filter(|part| !part.is_empty()).map(String::as_str).collect::<Vec<_>>().join(", ")
}

pub(super) fn problems(problems: &[Value]) -> Result<(), Failure> {
    if problems.is_empty() {
        return output::line("no problems found");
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
