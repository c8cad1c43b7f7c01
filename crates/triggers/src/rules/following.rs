//! The `not_followed_by` condition, which fires a trigger if an event is not followed by a matching event
//! within a time window.
//!
//! The first event is one that satisfies the trigger's other conditions. The follow-up is described by a
//! separate rule without actions, whose ID is derived from the trigger's, so the index finds it like any
//! other trigger. Deadlines, which determine the first event's outcome, are handled outside this module.

use bowline_types::{TenantId, Timestamp};
use serde_json::Value;
use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::duration::{INVALID_DURATION_MESSAGE, parse_duration_secs};
use super::field_cache::FieldCache;
use super::fields;
use super::node::ConditionNode;
use super::parse::{NODES_MAX, compile_conditions};
use super::size::trigger_bytes;
use super::trigger::{TriggerRule, intern_registry};
use crate::FieldProblem;
use crate::input::ConditionInput;
use crate::tables::{ConditionRecord, TriggerRecord};

/// The type of this condition.
pub(crate) const NOT_FOLLOWED_BY: &str = "not_followed_by";

const SETTINGS: [&str; 3] = ["time_window", "conditions", "same"];

/// The maximum number of unknown settings that an error lists.
const UNKNOWN_SETTINGS_MAX: usize = 8;

/// The maximum length of the correlation value that both events share. A longer value is hashed.
const SUBJECT_BYTES_MAX: usize = 128;

/// A compiled `not_followed_by` condition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NotFollowedByCondition {
    pub(crate) trigger_id: Uuid,
    pub(crate) condition_id: Uuid,
    pub(crate) tenant_id: TenantId,
    /// The trigger's creation time.
    pub(crate) created_at: Timestamp,
    /// How long after the first event the follow-up may arrive, in seconds.
    pub(crate) window_secs: i64,
    /// Whether the conditions on the follow-up test its signer.
    pub(crate) chooses_signer: bool,
    correlation: Correlation,
}

/// What a follow-up must have in common with the first event.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Correlation {
    Field(Box<str>),
    /// Only the stream.
    Nothing,
    /// The agent. This is the meaning of a stored condition without `same`.
    Agent,
}

/// The parsed settings of the condition.
struct NotFollowedBySettings {
    condition_id: Uuid,
    window_secs: i64,
    correlation: Correlation,
    nodes: Box<[ConditionNode]>,
}

impl NotFollowedByCondition {
    /// Compiles a trigger's `not_followed_by` condition and the rule that a follow-up event must match.
    /// Returns `None` if the trigger has no such condition.
    ///
    /// # Errors
    /// The condition is invalid.
    pub(crate) fn compile(record: &TriggerRecord) -> Result<Option<(Self, TriggerRule)>, Vec<FieldProblem>> {
        let Some(written) = parse_settings(record.registry.as_deref(), &record.conditions)? else {
            return Ok(None);
        };
        let NotFollowedBySettings { condition_id, window_secs, correlation, nodes } = written;
        let TriggerRecord { trigger_id, tenant_id, created_at, .. } = *record;
        let rule = TriggerRule {
            trigger_id: Self::rule_id(trigger_id),
            tenant_id,
            chain_id: record.chain_id,
            registry: record.registry.as_deref().map(intern_registry),
            created_at,
            conditions: nodes,
            is_stateful: false,
            actions: Box::default(),
        };
        let chooses_signer = rule.chooses_signer();
        Ok(Some((
            Self {
                trigger_id,
                condition_id,
                tenant_id,
                created_at,
                window_secs,
                chooses_signer,
                correlation,
            },
            rule,
        )))
    }

    /// The ID of the rule that a follow-up event must match.
    pub(crate) fn rule_id(trigger_id: Uuid) -> Uuid {
        Uuid::new_v5(&trigger_id, NOT_FOLLOWED_BY.as_bytes())
    }

    /// Returns the key that correlates the two events, or `None` if this event lacks the field.
    pub(crate) fn subject(&self, event: &FieldCache<'_>) -> Option<String> {
        let same = match &self.correlation {
            Correlation::Field(same) => same,
            Correlation::Nothing => return Some(String::new()),
            Correlation::Agent => return Some(event.facts.subject.clone()),
        };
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

/// Whether new conditions include a `not_followed_by`.
///
/// # Errors
/// That condition is invalid.
pub(crate) fn has_not_followed_by(
    registry: Option<&str>,
    conditions: &[ConditionRecord],
) -> Result<bool, Vec<FieldProblem>> {
    let Some(written) = parse_settings(registry, conditions)? else { return Ok(false) };
    if written.correlation == Correlation::Agent {
        let index = conditions.iter().take_while(|record| record.condition_type != NOT_FOLLOWED_BY).count();
        let problem = "is required: name the field that both events share, such as `entity_id` or `agent_id`, or write \
                       `false` if any follow-up in the stream ends every wait";
        return Err(vec![FieldProblem::new(format!("conditions[{index}].config.same"), problem)]);
    }
    Ok(true)
}

/// Derives the occurrence ID for the jobs of an event that had no follow-up. It differs from the event's own,
/// because an endpoint may already have received the event itself through a separate job.
pub(crate) fn expired_watch_occurrence(condition_id: Uuid, occurrence: Uuid) -> Uuid {
    Uuid::new_v5(&condition_id, occurrence.as_bytes())
}

/// The memory that a trigger takes in a matching process, in bytes, including its follow-up rule.
///
/// # Errors
/// Its conditions are invalid.
pub(crate) fn trigger_memory_bytes(record: &TriggerRecord) -> Result<u64, Vec<FieldProblem>> {
    let own = TriggerRule::compile(record)?.bytes(record);
    let following = NotFollowedByCondition::compile(record)?;
    Ok(own + following.map_or(0, |(_, rule)| trigger_bytes(&rule, &[])))
}

/// The conditions on the follow-up event and the field that both events share, if the trigger has valid ones.
pub(super) fn follow_up_conditions(
    registry: Option<&str>,
    conditions: &[ConditionRecord],
) -> Option<(ConditionNode, Option<Box<str>>)> {
    let NotFollowedBySettings { nodes, correlation, .. } = parse_settings(registry, conditions).ok()??;
    let same = if let Correlation::Field(field) = correlation { Some(field) } else { None };
    Some((ConditionNode::All(nodes), same))
}

fn parse_settings(
    registry: Option<&str>,
    conditions: &[ConditionRecord],
) -> Result<Option<NotFollowedBySettings>, Vec<FieldProblem>> {
    let mut candidates =
        conditions.iter().enumerate().filter(|(_, record)| record.condition_type == NOT_FOLLOWED_BY);
    let Some((index, record)) = candidates.next() else { return Ok(None) };
    if let Some((second, _)) = candidates.next() {
        let field = format!("conditions[{second}].condition_type");
        return Err(vec![FieldProblem::new(field, "a trigger can have at most one `not_followed_by`")]);
    }
    let place = format!("conditions[{index}]");
    let mut problems = Vec::new();
    let mut reject =
        |field: &str, problem: &str| problems.push(FieldProblem::new(field, problem).with_prefix(&place));
    let input = ConditionInput::from_record(record);
    for (field, is_given) in [
        ("field", input.field.is_some()),
        ("operator", input.operator.is_some()),
        ("value", input.value.is_some()),
    ] {
        if is_given {
            reject(field, "is not used here: use `config`");
        }
    }
    let config = input.config.unwrap_or_default();
    for key in config.keys().filter(|key| !SETTINGS.contains(&key.as_str())).take(UNKNOWN_SETTINGS_MAX) {
        reject(&format!("config.{key}"), "is not a setting of not_followed_by");
    }
    let window_secs = config.get("time_window").and_then(Value::as_str).and_then(parse_duration_secs);
    if window_secs.is_none() {
        reject("config.time_window", INVALID_DURATION_MESSAGE);
    }
    let correlation = match config.get("same") {
        None | Some(Value::Null) => Correlation::Agent,
        Some(Value::Bool(false)) => Correlation::Nothing,
        Some(Value::String(field)) => {
            if let Err(problem) = fields::field_kind(field, registry) {
                reject("config.same", &problem);
            }
            Correlation::Field(field.as_str().into())
        }
        Some(_) => {
            reject("config.same", "must be a field name, or false");
            Correlation::Nothing
        }
    };
    let (nodes, found) = compile_follow_up(registry, config.get("conditions"));
    problems.extend(found.into_iter().map(|problem| problem.with_prefix(&format!("{place}.config"))));
    match (window_secs, nodes) {
        (Some(window_secs), Some(nodes)) if problems.is_empty() => Ok(Some(NotFollowedBySettings {
            condition_id: record.condition_id,
            window_secs,
            correlation,
            nodes,
        })),
        _ => Err(problems),
    }
}

/// Compiles the conditions on the follow-up event, or returns their problems.
fn compile_follow_up(
    registry: Option<&str>,
    given: Option<&Value>,
) -> (Option<Box<[ConditionNode]>>, Vec<FieldProblem>) {
    let Some(list) = given.and_then(Value::as_array).filter(|list| !list.is_empty()) else {
        return (None, vec![FieldProblem::new("conditions", "must be a list of conditions")]);
    };
    if list.len() > NODES_MAX {
        let problem = format!("has {} entries; the maximum is {NODES_MAX}", list.len());
        return (None, vec![FieldProblem::new("conditions", problem)]);
    }
    let mut records = Vec::with_capacity(list.len());
    let mut problems = Vec::new();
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
        Ok(ConditionNode::All(nodes)) => (Some(nodes), Vec::new()),
        Ok(node) => (Some(Box::new([node])), Vec::new()),
        Err(problems) => (None, problems),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn oversized_condition_reports_bounded_problems() {
        let mut config = json!({"time_window": "1h", "conditions": vec![0; 1_000]});
        config.as_object_mut().unwrap().extend((0..1_000).map(|key| (format!("k{key}"), Value::Null)));
        let condition = json!({"condition_type": NOT_FOLLOWED_BY, "config": config});
        let record = serde_json::from_value::<ConditionInput>(condition).unwrap().into_record(Uuid::nil());
        let problems = has_not_followed_by(None, &[record]).unwrap_err();
        assert_eq!(problems.len(), UNKNOWN_SETTINGS_MAX + 1);
        assert_eq!(problems.last().unwrap().field, "conditions[0].config.conditions");
    }
}
