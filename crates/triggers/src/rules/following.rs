//! The condition on what does not follow: a trigger fires if no event of a kind comes within a time after another one.
//!
//! The first event is the one that satisfies the trigger's other conditions. The second kind is a rule of its own without
//! actions, under an id that is made of the trigger's, so that the index finds it as it finds any trigger. Time decides what
//! becomes of the first event, and not this file.

use bowline_types::{TenantId, Timestamp};
use serde_json::Value;
use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::duration::{SPAN_PROBLEM, span};
use super::field_cache::FieldCache;
use super::fields;
use super::node::Node;
use super::parse::{NODES_MAX, compile_conditions};
use super::size::trigger_bytes;
use super::trigger::{Rule, registry};
use crate::FieldProblem;
use crate::input::ConditionInput;
use crate::tables::{ConditionRecord, TriggerRecord};

/// The type of this condition.
pub(crate) const NOT_FOLLOWED_BY: &str = "not_followed_by";

const SETTINGS: [&str; 3] = ["time_window", "conditions", "same"];

/// Unknown settings that a refusal names at most.
const UNKNOWN_SETTINGS_MAX: usize = 8;

/// Bytes of what both events have in common at most; of a longer text the hash is kept.
const SUBJECT_BYTES_MAX: usize = 128;

/// What must not follow an event of a trigger.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Following {
    pub(crate) trigger_id: Uuid,
    pub(crate) condition_id: Uuid,
    pub(crate) tenant_id: TenantId,
    /// The trigger's.
    pub(crate) created_at: Timestamp,
    /// Seconds after the first event in which the second one may come.
    pub(crate) window_secs: i64,
    /// The field whose value both have; the agent if none.
    same: Option<Box<str>>,
}

/// The condition as it was written.
struct Written {
    condition_id: Uuid,
    window_secs: i64,
    same: Option<Box<str>>,
    nodes: Box<[Node]>,
}

impl Following {
    /// What must not follow an event of that trigger, with the rule that the second event passes; none if the trigger does not
    /// ask for it.
    ///
    /// # Errors
    /// The problems of the condition.
    pub(crate) fn compile(record: &TriggerRecord) -> Result<Option<(Self, Rule)>, Vec<FieldProblem>> {
        let Some(written) = read(record.registry.as_deref(), &record.conditions)? else { return Ok(None) };
        let Written { condition_id, window_secs, same, nodes } = written;
        let TriggerRecord { trigger_id, tenant_id, created_at, .. } = *record;
        let rule = Rule {
            trigger_id: Self::rule_id(trigger_id),
            tenant_id,
            chain_id: record.chain_id,
            registry: record.registry.as_deref().map(registry),
            created_at,
            conditions: nodes,
            is_stateful: false,
            actions: Box::default(),
        };
        Ok(Some((Self { trigger_id, condition_id, tenant_id, created_at, window_secs, same }, rule)))
    }

    /// The id of the rule that the second event passes.
    pub(crate) fn rule_id(trigger_id: Uuid) -> Uuid {
        Uuid::new_v5(&trigger_id, NOT_FOLLOWED_BY.as_bytes())
    }

    /// What both events have in common, as a key; none if the event does not have it.
    pub(crate) fn subject(&self, event: &FieldCache<'_>) -> Option<String> {
        let Some(same) = &self.same else { return Some(event.facts.subject.clone()) };
        event.subject(same, |value| {
            let text = match value {
                Value::String(text) => text.clone(),
                other => other.to_string(),
            };
            let is_kept = text.len() <= SUBJECT_BYTES_MAX && !text.contains(char::is_control);
            if is_kept { text } else { hex::encode(Sha256::digest(text.as_bytes())) }
        })
    }
}

/// Whether a trigger with these conditions asks for something that must not follow.
///
/// # Errors
/// The problems of that condition.
pub(crate) fn asks_for_following(
    registry: Option<&str>,
    conditions: &[ConditionRecord],
) -> Result<bool, Vec<FieldProblem>> {
    read(registry, conditions).map(|written| written.is_some())
}

/// The occurrence under which the jobs of an event are named that nothing followed. An endpoint may have got the event itself
/// already, and its job is another one.
pub(crate) fn unfollowed(condition_id: Uuid, occurrence: Uuid) -> Uuid {
    Uuid::new_v5(&condition_id, occurrence.as_bytes())
}

/// Bytes of memory that a trigger takes in a process that matches, with what must not follow its events.
///
/// # Errors
/// The problems of its conditions.
pub(crate) fn memory_of(record: &TriggerRecord) -> Result<u64, Vec<FieldProblem>> {
    let own = Rule::compile(record)?.bytes(record);
    let following = Following::compile(record)?;
    Ok(own + following.map_or(0, |(_, rule)| trigger_bytes(&rule, &[])))
}

/// The conditions on the follow-up event and the field that both events share, if the trigger has valid ones.
pub(super) fn follow_up(
    registry: Option<&str>,
    conditions: &[ConditionRecord],
) -> Option<(Node, Option<Box<str>>)> {
    let Written { nodes, same, .. } = read(registry, conditions).ok()??;
    Some((Node::All(nodes), same))
}

fn read(
    registry: Option<&str>,
    conditions: &[ConditionRecord],
) -> Result<Option<Written>, Vec<FieldProblem>> {
    let mut asked =
        conditions.iter().enumerate().filter(|(_, record)| record.condition_type == NOT_FOLLOWED_BY);
    let Some((index, record)) = asked.next() else { return Ok(None) };
    if let Some((second, _)) = asked.next() {
        let field = format!("conditions[{second}].condition_type");
        return Err(vec![FieldProblem::new(field, "a trigger can have at most one `not_followed_by`")]);
    }
    let place = format!("conditions[{index}]");
    let mut problems = Vec::new();
    let mut refuse =
        |field: &str, problem: &str| problems.push(FieldProblem::new(field, problem).under(&place));
    let input = ConditionInput::of(record);
    for (field, is_given) in [
        ("field", input.field.is_some()),
        ("operator", input.operator.is_some()),
        ("value", input.value.is_some()),
    ] {
        if is_given {
            refuse(field, "is not used here: use `config`");
        }
    }
    let config = input.config.unwrap_or_default();
    for key in config.keys().filter(|key| !SETTINGS.contains(&key.as_str())).take(UNKNOWN_SETTINGS_MAX) {
        refuse(&format!("config.{key}"), "is not a setting of not_followed_by");
    }
    let window_secs = config.get("time_window").and_then(Value::as_str).and_then(span);
    if window_secs.is_none() {
        refuse("config.time_window", SPAN_PROBLEM);
    }
    let same = match config.get("same") {
        None | Some(Value::Null) => None,
        Some(Value::String(field)) => {
            if let Err(problem) = fields::kind(field, registry) {
                refuse("config.same", &problem);
            }
            Some(field.as_str().into())
        }
        Some(_) => {
            refuse("config.same", "must be a field name");
            None
        }
    };
    let (nodes, found) = second_event(registry, config.get("conditions"));
    problems.extend(found.into_iter().map(|problem| problem.under(&format!("{place}.config"))));
    match (window_secs, nodes) {
        (Some(window_secs), Some(nodes)) if problems.is_empty() => {
            Ok(Some(Written { condition_id: record.condition_id, window_secs, same, nodes }))
        }
        _ => Err(problems),
    }
}

/// The conditions of the second event, or what is wrong with them.
fn second_event(registry: Option<&str>, given: Option<&Value>) -> (Option<Box<[Node]>>, Vec<FieldProblem>) {
    let Some(list) = given.and_then(Value::as_array).filter(|list| !list.is_empty()) else {
        return (None, vec![FieldProblem::new("conditions", "must be a list of conditions")]);
    };
    if list.len() > NODES_MAX {
        let problem = format!("has {} entries; the maximum is {NODES_MAX}", list.len());
        return (None, vec![FieldProblem::new("conditions", problem)]);
    }
    let (mut records, mut problems) = (Vec::with_capacity(list.len()), Vec::new());
    for (index, value) in list.iter().enumerate() {
        let problem = match serde_json::from_value::<ConditionInput>(value.clone()) {
            Ok(inner) if inner.id.is_some() => "a nested condition cannot have an id".to_owned(),
            Ok(inner) if inner.condition_type == NOT_FOLLOWED_BY => {
                "cannot be used as a condition on the follow-up event".to_owned()
            }
            Ok(inner) => {
                records.push(inner.into_record(Uuid::nil()));
                continue;
            }
            Err(error) => error.to_string(),
        };
        problems.push(FieldProblem::new(format!("conditions[{index}]"), problem));
    }
    if !problems.is_empty() {
        return (None, problems);
    }
    match compile_conditions(registry, &records) {
        Ok(node) if node.is_stateful() => {
            let problem = "must be stateless: `rate_limit` and `ema_threshold` are not allowed here";
            (None, vec![FieldProblem::new("conditions", problem)])
        }
        Ok(Node::All(nodes)) => (Some(nodes), Vec::new()),
        Ok(node) => (Some(Box::new([node])), Vec::new()),
        Err(problems) => (None, problems),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_long_condition_has_few_problems() {
        let mut config = json!({"time_window": "1h", "conditions": vec![0; 1_000]});
        config.as_object_mut().unwrap().extend((0..1_000).map(|key| (format!("k{key}"), Value::Null)));
        let condition = json!({"condition_type": NOT_FOLLOWED_BY, "config": config});
        let record = serde_json::from_value::<ConditionInput>(condition).unwrap().into_record(Uuid::nil());
        let problems = asks_for_following(None, &[record]).unwrap_err();
        assert_eq!(problems.len(), UNKNOWN_SETTINGS_MAX + 1);
        assert_eq!(problems.last().unwrap().field, "conditions[0].config.conditions");
    }
}
