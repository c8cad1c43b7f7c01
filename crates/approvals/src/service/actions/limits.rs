//! The limits on an action's text and data, which are checked before the workflow's rules.

use bowline_types::json_tree_bytes;
use serde_json::Value;

use crate::definition::{Problem, problem_of_name};
use crate::instance::ASSIGNEES_MAX;
use crate::record::Action;

const TEXT_CHARS_MAX: usize = 4_000;

const DATA_BYTES_MAX: usize = 64 << 10;

/// The maximum memory for a request's parsed data. One page of a list holds 100 requests.
const DATA_TREE_BYTES_MAX: usize = 512 << 10;

/// The maximum nesting depth of a request's data. JSON parsers stop at 128, and a response adds its own levels.
const DATA_DEPTH_MAX: usize = 64;

/// Validates an action's own fields: the sizes of texts and data, and the format of names.
pub(super) fn action_problems(action: &Action) -> Vec<Problem> {
    let mut problems = Vec::new();
    let (name, text, data) = match action {
        Action::Start { title, data, .. } => (Some(("title", title)), None, Some(data)),
        Action::Transition { comment, .. } => (None, comment.as_ref(), None),
        Action::Comment { text } => (None, Some(text), None),
        Action::Document { name, .. } => (Some(("name", name)), None, None),
        Action::Change { data } => (None, None, Some(data)),
        Action::Resubmit { data } => (None, None, data.as_ref()),
        Action::Withdraw
        | Action::Reassign { .. }
        | Action::Cancel { .. }
        | Action::Assign { .. }
        | Action::AssignRole { .. }
        | Action::Reroute { .. }
        | Action::VoidVote { .. }
        | Action::Breach
        | Action::Escalate { .. }
        | Action::Send(_)
        | Action::Settle { .. } => (None, None, None),
    };
    if let Action::Reassign { reason, .. } | Action::Cancel { reason } = action
        && (reason.trim().is_empty() || reason.chars().count() > TEXT_CHARS_MAX)
    {
        problems.push(Problem::new(
            "reason",
            format!("an administrator must give a reason of 1 to {TEXT_CHARS_MAX} characters"),
        ));
    }
    if matches!(action, Action::Reassign { approvers, .. } if !(1..=ASSIGNEES_MAX).contains(&approvers.len()))
    {
        problems.push(Problem::new("userIds", format!("expected 1 to {ASSIGNEES_MAX} people")));
    }
    if let Some((field, name)) = name {
        problems.extend(problem_of_name(name).map(|problem| Problem::new(field, problem)));
    }
    if text.is_some_and(|text| text.chars().count() > TEXT_CHARS_MAX) {
        problems.push(Problem::new("comment", format!("must have at most {TEXT_CHARS_MAX} characters")));
    }
    if data.is_some_and(|data| json_depth(data) > DATA_DEPTH_MAX) {
        problems.push(Problem::new(
            "data",
            format!("must have at most {DATA_DEPTH_MAX} levels of nested arrays and objects"),
        ));
    }
    let data = data.map(Value::to_string).unwrap_or_default();
    if data.len() > DATA_BYTES_MAX {
        problems.push(Problem::new("data", format!("must be at most {DATA_BYTES_MAX} bytes as JSON")));
    } else if json_tree_bytes(data.as_bytes()) > DATA_TREE_BYTES_MAX {
        problems.push(Problem::new("data", "has too many values: attach them as a document"));
    }
    problems
}

/// The nesting depth of arrays and objects; 0 for a scalar.
fn json_depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(json_depth).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(json_depth).max().unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_depth_is_that_of_the_deepest_branch() {
        assert_eq!(
            [json!(1), json!({}), json!({"a": 1, "b": [[], {"c": []}]})].each_ref().map(json_depth),
            [0, 1, 4]
        );
    }
}
