//! Computes the fields in which a stored resource differs from its definition.
//!
//! A string is printed only if it appears literally in the file. Any other string is hidden, because it may
//! have come from an environment variable in this run or an earlier one.

use std::collections::BTreeSet;

use bowline_terminal::output;
use serde_json::Value;

use super::variables::ExpandedVariables;

const VALUE_CHARS_MAX: usize = 200;

pub(super) struct FieldDifference {
    path: String,
    before: Option<Value>,
    after: Option<Value>,
}

impl FieldDifference {
    /// A change whose values only the node knows.
    pub(super) fn hidden(path: &str) -> Self {
        Self { path: path.to_owned(), before: None, after: None }
    }

    pub(super) fn describe(&self, variables: &ExpandedVariables) -> String {
        let [before, after] = [&self.before, &self.after].map(|value| match value {
            Some(value) => output::sanitize(&render(value, variables), VALUE_CHARS_MAX),
            None => "(absent)".to_owned(),
        });
        match before == after {
            true => format!("{}: changed", self.path),
            false => format!("{}: {before} -> {after}", self.path),
        }
    }
}

pub(super) fn differences(before: &Value, after: &Value) -> Vec<FieldDifference> {
    differences_at("", Some(before), Some(after))
}

/// An object with just these members; missing ones are null.
#[cfg(feature = "triggers")]
pub(super) fn select_fields(value: &Value, members: &[&str]) -> Value {
    members.iter().map(|member| (*member, value[member].clone())).collect()
}

fn differences_at(path: &str, before: Option<&Value>, after: Option<&Value>) -> Vec<FieldDifference> {
    match (before, after) {
        _ if before == after => Vec::new(),
        (Some(Value::Object(before)), Some(Value::Object(after))) => {
            let names: BTreeSet<_> = before.keys().chain(after.keys()).collect();
            names
                .into_iter()
                .flat_map(|name| differences_at(&format!("{path}.{name}"), before.get(name), after.get(name)))
                .collect()
        }
        (Some(Value::Array(before)), Some(Value::Array(after))) => (0..before.len().max(after.len()))
            .flat_map(|index| {
                differences_at(&format!("{path}[{index}]"), before.get(index), after.get(index))
            })
            .collect(),
        _ => vec![FieldDifference {
            path: path.trim_start_matches('.').to_owned(),
            before: before.cloned(),
            after: after.cloned(),
        }],
    }
}

fn render(value: &Value, variables: &ExpandedVariables) -> String {
    match value {
        Value::String(text) if !variables.is_literal(text) => "(hidden)".to_owned(),
        Value::Array(items) => {
            let items: Vec<_> = items.iter().map(|item| render(item, variables)).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Object(members) => {
            let members: Vec<_> = members
                .iter()
                .map(|(name, member)| format!("{name}: {}", render(member, variables)))
                .collect();
            format!("{{{}}}", members.join(", "))
        }
        _ => value.to_string(),
    }
}
