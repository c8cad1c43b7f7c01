//! A request's data from the command line: `--values JSON` and `--field NAME=VALUE`.
//!
//! A value takes the type that the workflow declares, so `00123` stays text and `700` becomes a number. If the workflow
//! declares no fields, JSON numbers, booleans and quoted strings are read as such, and anything else is text.

use std::collections::BTreeSet;

use bowline_approvals::{Field, FieldType};
use bowline_terminal::exit::CommandError;
use bowline_types::json_value;
use clap::Args;
use serde_json::{Map, Value};

// The options that set a request's data.
#[derive(Debug, Args)]
pub(super) struct RequestDataArgs {
    /// All of the request's data, as JSON
    #[arg(long, value_name = "JSON", value_parser = parse_values)]
    values: Option<Value>,
    /// Set one field, or remove it with an empty value; may be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_assignment)]
    field: Vec<(String, String)>,
}

impl RequestDataArgs {
    pub(super) fn has_fields(&self) -> bool {
        !self.field.is_empty()
    }

    /// Returns the new data, or `None` if neither option was given.
    pub(super) fn apply(self, current: &Value, declared: &[Field]) -> Result<Option<Value>, CommandError> {
        if !self.has_fields() {
            return Ok(self.values);
        }
        let mut data = match self.values.unwrap_or_else(|| current.clone()) {
            Value::Object(members) => members,
            Value::Null => Map::new(),
            _ => return Err(CommandError::usage("--field requires the data to be a JSON object")),
        };
        let mut names = BTreeSet::new();
        for (name, text) in &self.field {
            let invalid = |problem: &str| CommandError::usage(format!("--field {name}={text}: {problem}"));
            let kind = declared.iter().find(|field| field.name == *name).map(|field| field.kind);
            if kind.is_none() && !declared.is_empty() && !data.contains_key(name) {
                let known: Vec<&str> = declared.iter().map(|field| field.name.as_str()).collect();
                return Err(invalid(&format!("unknown field; expected one of {}", known.join(", "))));
            }
            if !names.insert(name) {
                return Err(invalid("the field is given twice"));
            }
            if text.is_empty() {
                data.remove(name);
            } else {
                data.insert(name.clone(), parse_typed_value(text, kind).map_err(invalid)?);
            }
        }
        Ok(Some(data.into()))
    }
}

fn parse_typed_value(text: &str, kind: Option<FieldType>) -> Result<Value, &'static str> {
    let json = json_value(text).ok();
    match kind {
        Some(FieldType::Text | FieldType::Date | FieldType::Choice) => Ok(text.into()),
        Some(FieldType::Number) | None if json.is_some() && may_group_thousands(text) => Err(
            "the point is ambiguous; write thousands without it (12000), or add a zero to a fraction (12.3450)",
        ),
        Some(FieldType::Number) => json
            .filter(Value::is_number)
            .ok_or("expected a number such as 1234.5, without thousands separators"),
        Some(FieldType::Integer) => {
            json.filter(Value::is_i64).ok_or("expected a whole number, without thousands separators")
        }
        Some(FieldType::Boolean) => match text.to_ascii_lowercase().as_str() {
            "true" | "yes" => Ok(true.into()),
            "false" | "no" => Ok(false.into()),
            _ => Err("expected true or false"),
        },
        None => Ok(json
            .filter(|value| value.is_number() || value.is_boolean() || value.is_string())
            .unwrap_or_else(|| text.into())),
    }
}

/// Whether the point could be a thousands separator. In many locales, `12.000` means twelve thousand.
fn may_group_thousands(text: &str) -> bool {
    text.trim().trim_start_matches('-').split_once('.').is_some_and(|(whole, rest)| {
        matches!(whole.parse::<u16>(), Ok(1..=999))
            && rest.len() == 3
            && rest.bytes().all(|byte| byte.is_ascii_digit())
    })
}

fn parse_values(text: &str) -> Result<Value, String> {
    json_value(text).map_err(|error| format!("invalid JSON: {error}"))
}

fn parse_assignment(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) =
        text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}
