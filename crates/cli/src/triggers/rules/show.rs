//! `bowline triggers show`: one trigger with its conditions and actions.
//! The server has masked its secrets.

use bowline_client::{Call, answers};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::list::Trigger;
use super::{One, PATH};
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;

/// Characters of a condition's or an action's settings.
const SETTINGS_CHARS_MAX: usize = 60;

#[derive(Debug, Deserialize)]
struct Answer {
    data: TriggerDetail,
}

#[derive(Debug, Deserialize)]
struct TriggerDetail {
    #[serde(flatten)]
    trigger: Trigger,
    organization_id: String,
    description: Option<String>,
    is_stateful: bool,
    breaker: Map<String, Value>,
    created_at: String,
    updated_at: String,
    revision: u64,
}

pub(super) async fn run(context: &Context, one: One) -> Outcome {
    let id = one.id.to_string();
    let call = Call::get(&[&PATH[..], &[&id]].concat());
    let Some(text) = context.call(&one.organization.on(call)).await? else { return Ok(Exit::Done) };
    print(context, &text)?;
    Ok(Exit::Done)
}

/// Prints a trigger that the server answered.
pub(super) fn print(context: &Context, text: &str) -> Result<(), Failure> {
    if context.is_json() {
        return output::line(text);
    }
    let Answer { data: shown } = answers::parse(text)?;
    // The parts again, with all their fields.
    let parts: Value = answers::parse(text)?;
    let word = |name: &str| shown.breaker.get(name).map(Value::to_string).unwrap_or_default();
    let threshold = shown.breaker.get("failure_threshold").and_then(Value::as_u64).unwrap_or(0);
    let breaker = format!(
        "opens after {}, tried again after {} s",
        output::counted(threshold, "failure", "failures"),
        word("recovery_timeout_seconds")
    );
    let mut fields = vec![
        ("trigger", shown.trigger.id.clone()),
        ("name", shown.trigger.name.clone()),
        ("organization", shown.organization_id),
        ("enabled", if shown.trigger.enabled { "yes" } else { "no" }.to_owned()),
        ("events", shown.trigger.scope()),
        ("remembers", if shown.is_stateful { "yes" } else { "no" }.to_owned()),
        ("breaker", breaker),
        ("created at", shown.created_at),
        ("updated at", format!("{} (revision {})", shown.updated_at, shown.revision)),
    ];
    fields.extend(shown.description.map(|text| ("description", text)));
    output::fields(fields)?;
    let list = |name: &str| parts["data"][name].as_array().cloned().unwrap_or_default();
    table(["condition", "type", "test", "settings"], list("conditions"), condition)?;
    table(["action", "type", "priority", "settings"], list("actions"), action)
}

fn table<const N: usize>(
    header: [&str; N],
    parts: Vec<Value>,
    row: fn(&Value) -> [String; N],
) -> Result<(), Failure> {
    if parts.is_empty() {
        return Ok(());
    }
    output::line("")?;
    output::table(header, parts.iter().map(row))
}

/// Field, operator and value share a cell, so that a narrow table has room for the value.
fn condition(part: &Value) -> [String; 4] {
    let test = ["field", "operator", "value"].map(|name| &part[name]);
    let test: Vec<String> = test.into_iter().filter(|value| !value.is_null()).map(cell).collect();
    let test = if test.is_empty() { "-".to_owned() } else { test.join(" ") };
    [cell(&part["id"]), cell(&part["condition_type"]), test, cell(&part["config"])]
}

fn action(part: &Value) -> [String; 4] {
    ["id", "action_type", "priority", "config"].map(|name| cell(&part[name]))
}

/// A value in a cell: text without quotes, null as a dash.
pub(super) fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => output::shown(text, SETTINGS_CHARS_MAX),
        other => output::shown(&other.to_string(), SETTINGS_CHARS_MAX),
    }
}
