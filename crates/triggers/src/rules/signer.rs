//! The `signed_by` condition, and the search for triggers that need it.
//!
//! It compiles to a test of a field that is computed from the envelope. No other condition can name that field, and no payload
//! can set it, so a payload's own `signed_by` member remains ordinary data.

use super::compare::ExpectedValueRef;
use super::field_value::CachedField;
use super::following::follow_up_conditions;
use super::node::{ComparisonOperator, ConditionNode, ExpectedValue, FieldComparison};
use super::warnings::values;
use super::{LINE, compile_conditions};
use crate::ConditionInput;
use crate::tables::ConditionRecord;

/// The condition's type.
pub(crate) const SIGNED_BY: &str = "signed_by";

/// True for the node's events, and absent otherwise. Field names in conditions cannot contain a NUL.
pub(super) const SIGNER_FIELD: &str = "\0signed_by_node";

/// The value of [`SIGNER_FIELD`].
pub(super) static TRUE: serde_json::Value = serde_json::Value::Bool(true);

/// The event types that the node writes and that clients can also use, as prefixes with their suffixes.
pub(crate) const NODE_TYPES: [(&str, &str); 12] = [
    ("action", "requested succeeded failed rejected cancelled unknown resolved"),
    ("story", "cancelled"),
    (
        "approval",
        "approved rejected cancelled expired undetermined started transition assigned reassigned breached escalated \
         changed commented document rerouted resubmitted sent settled terminated withdrawn",
    ),
    ("workflow", "published retired"),
    ("person", "added back changed delegated invited joined set_sender signed_in"),
    ("contract", "called failed"),
    ("delivery", "succeeded failed"),
    ("endpoint", "disabled"),
    ("event", "retracted"),
    (
        "agent",
        "message_issued message deployed deployment_began deployment_ended failed removed restarted resumed rolled_back \
         state_lost stopped suspended",
    ),
    ("breaker", "activated reset"),
    ("bowline", "document_erased"),
];

/// Compiles the condition, or returns the invalid member and its problem.
pub(super) fn compile(
    input: &ConditionInput,
    registry: Option<&str>,
) -> Result<ConditionNode, (&'static str, &'static str)> {
    if registry != Some(LINE) {
        return Err(("condition_type", "`signed_by` requires the registry `line`"));
    }
    if input.field.is_some() || input.operator.is_some() || input.config.iter().flatten().next().is_some() {
        return Err(("condition_type", "`signed_by` accepts only `value`"));
    }
    if input.value.as_ref().is_none_or(|value| value != "node") {
        return Err(("value", "must be `node`"));
    }
    Ok(ConditionNode::Test(FieldComparison {
        field: SIGNER_FIELD.into(),
        operator: ComparisonOperator::Eq,
        expected: ExpectedValue::Flag(true),
    }))
}

/// Returns one of the node's own event types that the conditions select without checking the signer.
pub(crate) fn unguarded_type(registry: Option<&str>, conditions: &[ConditionRecord]) -> Option<String> {
    root_conditions(registry, conditions).iter().find_map(find_unguarded_type)
}

/// Compiles the conditions on the triggering event and those on the `not_followed_by` follow-up event.
fn root_conditions(registry: Option<&str>, conditions: &[ConditionRecord]) -> Vec<ConditionNode> {
    if registry != Some(LINE) {
        return Vec::new();
    }
    let second = follow_up_conditions(registry, conditions).map(|(node, _)| node);
    compile_conditions(registry, conditions).into_iter().chain(second).collect()
}

fn find_unguarded_type(node: &ConditionNode) -> Option<String> {
    match node {
        ConditionNode::All(nodes) | ConditionNode::Any(nodes) if !requires_signer(node) => {
            nodes.iter().find_map(find_unguarded_type)
        }
        ConditionNode::Test(test) if test.field == "event_type" => selected_type(test),
        ConditionNode::All(_)
        | ConditionNode::Any(_)
        | ConditionNode::Not(_)
        | ConditionNode::Test(_)
        | ConditionNode::Average(_)
        | ConditionNode::Rate(_) => None,
    }
}

fn requires_signer(node: &ConditionNode) -> bool {
    match node {
        ConditionNode::All(nodes) => nodes.iter().any(requires_signer),
        ConditionNode::Any(nodes) => nodes.iter().all(requires_signer),
        ConditionNode::Not(inner) => {
            matches!(&**inner, ConditionNode::Test(test) if test.field == SIGNER_FIELD)
        }
        ConditionNode::Test(FieldComparison { field, operator, .. }) => {
            (field == SIGNER_FIELD || field == "source_agent_id")
                && matches!(operator, ComparisonOperator::Eq | ComparisonOperator::In)
        }
        ConditionNode::Average(_) | ConditionNode::Rate(_) => false,
    }
}

/// Returns a node event type that the test selects. A pattern counts only if it spells out the prefix,
/// because a bare `*` does not target the node's events.
fn selected_type(FieldComparison { operator, expected, .. }: &FieldComparison) -> Option<String> {
    let is_named = |prefix: &str| {
        *operator != ComparisonOperator::Ne
            && values(expected)
                .iter()
                .any(|value| matches!(value, ExpectedValue::Text(text) if text.starts_with(prefix)))
    };
    NODE_TYPES
        .iter()
        .filter(|(prefix, _)| is_named(prefix))
        .flat_map(|(prefix, endings)| endings.split(' ').map(move |ending| format!("{prefix}.{ending}")))
        .find(|event_type| {
            ExpectedValueRef::from(expected).accepts(*operator, &CachedField::from_text(event_type))
        })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::warnings;
    use super::*;

    #[test]
    fn node_event_type_without_signed_by_gets_a_warning() {
        let of = |pattern: &str| json!({"condition_type": "event_type_matches", "value": [pattern]});
        let group =
            |kind: &str, inner: Value| json!({"condition_type": kind, "config": {"conditions": inner}});
        let field = |name: &str| json!({"condition_type": "field_match", "field": name, "value": "node"});
        let called = of("contract.called");
        let node = json!({"condition_type": "signed_by", "value": "node"});
        let awaited = json!({"condition_type": "not_followed_by", "config": {"time_window": "5m", "conditions": [called]}});
        for (conditions, count) in [
            (json!([called]), 1),
            (json!([of("approval.*")]), 1),
            (json!([called, field("signed_by")]), 1),
            (json!([called, field("agent_id")]), 1),
            (json!([called, group("or", json!([node, field("a")]))]), 1),
            (json!([called, node, awaited]), 1),
            (json!([called, node]), 0),
            (json!([called, field("source_agent_id")]), 0),
            (json!([called, group("not", json!([node]))]), 0),
            (json!([group("or", json!([of("order.paid"), group("and", json!([called, node]))]))]), 0),
            (json!([of("*")]), 0),
            (json!([of("delivery.scheduled")]), 0),
        ] {
            let inputs: Vec<ConditionInput> = serde_json::from_value(conditions.clone()).unwrap();
            assert_eq!(warnings(Some(LINE), &inputs).len(), count, "{conditions}");
        }
    }

    #[test]
    fn signed_by_condition_accepts_only_node_and_only_for_event_log_triggers() {
        let is_valid =
            |value: &str, registry| compile(&ConditionInput::new(SIGNED_BY, json!(value)), registry).is_ok();
        assert!(is_valid("node", Some(LINE)) && !is_valid("alice", Some(LINE)) && !is_valid("node", None));
    }
}
