//! Converts a trigger's input into a record: validates it, assigns IDs and encrypts its secrets.
//!
//! This module writes nothing, and it finds every problem before assigning the first ID. Parts that a change
//! leaves as stored are not revalidated, so a trigger can always be renamed or disabled.

use bowline_deliveries::tables::{ActionRecord, BreakerSettings, PRIORITY_MAX, PRIORITY_MIN};
use bowline_deliveries::{ActionSettingsProcessor, ActionValidationContext};
use bowline_types::{TenantId, Timestamp};
use serde_json::{Map, Value};
use uuid::Uuid;

use super::identity::match_stored_actions;
use crate::input::{ActionInput, ConditionInput, TriggerChanges, TriggerInput, into_object};
use crate::rules::NODES_MAX;
use crate::tables::{ConditionRecord, TriggerRecord};
use crate::template_names::template_names;
use crate::{FieldProblem, TriggerError, endpoint_ref, rules};

/// The maximum number of actions per trigger.
const ACTIONS_MAX: usize = 32;

/// The maximum size of one action's settings.
const ACTION_BYTES_MAX: usize = 64 << 10;

/// The maximum total size of all actions' settings.
const ACTIONS_BYTES_MAX: usize = 512 << 10;

/// The record of a new trigger.
pub(super) fn new_record(
    tenant_id: TenantId,
    input: TriggerInput,
    actions: &dyn ActionSettingsProcessor,
    now: Timestamp,
) -> Result<TriggerRecord, TriggerError> {
    updated_record(blank_record(tenant_id, now), input, actions, now)
}

/// An empty record for a new trigger.
pub(super) fn blank_record(tenant_id: TenantId, now: Timestamp) -> TriggerRecord {
    TriggerRecord {
        trigger_id: Uuid::new_v4(),
        tenant_id,
        name: String::new(),
        description: None,
        chain_id: None,
        registry: None,
        enabled: true,
        is_stateful: false,
        breaker: BreakerSettings::default(),
        conditions: Vec::new(),
        actions: Vec::new(),
        created_at: now,
        updated_at: now,
        revision: 0,
        author: None,
    }
}

/// Builds the record that replaces `before`.
pub(super) fn updated_record(
    before: TriggerRecord,
    input: TriggerInput,
    rules: &dyn ActionSettingsProcessor,
    now: Timestamp,
) -> Result<TriggerRecord, TriggerError> {
    let input = input.expanded();
    let mut problems = validate_fields(&input);
    let same_registry = input.registry == before.registry;
    if same_registry && input.chain_id == before.chain_id {
        problems.retain(|problem| problem.field != "chain_id");
    }
    let stored_bytes = before.actions.iter().map(|action| rules.masked(action).to_string().len()).sum();
    let excess = validate_limits(&input, ACTIONS_BYTES_MAX.max(stored_bytes));
    if !excess.is_empty() {
        // Stop here, because the checks below compare every new part with every stored one.
        problems.extend(excess);
        return Err(TriggerError::Invalid(problems));
    }
    let free = unreferenced_conditions(&before.conditions, &input.conditions, &mut problems);
    let mut conditions: Vec<ConditionRecord> = input.conditions.iter().map(condition_record).collect();
    let kept = match_stored_actions(&before, &input.actions, rules, &mut problems);
    let names = template_names(input.registry.as_deref());
    let scope = ActionValidationContext { tenant_id: before.tenant_id, template_names: names };
    for (index, (action, before)) in input.actions.iter().zip(&kept).enumerate() {
        let config = Value::Object(action.config.clone());
        let found =
            if same_registry && before.is_some_and(|stored| is_action_unchanged(action, stored, rules)) {
                Vec::new()
            } else if json_bytes(&action.config) > ACTION_BYTES_MAX {
                vec![FieldProblem::new("config", format!("has more than {ACTION_BYTES_MAX} bytes"))]
            } else if action.action_type == endpoint_ref::ENDPOINT {
                endpoint_ref::problems(&action.config)
            } else {
                rules.check(scope, &action.action_type, &config, *before)
            };
        let place = format!("actions[{index}]");
        if !(PRIORITY_MIN..=PRIORITY_MAX).contains(&action.priority) {
            let problem = format!("is {}; must be {PRIORITY_MIN} to {PRIORITY_MAX}", action.priority);
            problems.push(FieldProblem::new("priority", problem).with_prefix(&place));
        }
        problems.extend(found.into_iter().map(|problem| problem.with_prefix(&place)));
    }
    let keeps_conditions = same_registry && are_conditions_unchanged(&input.conditions, &before.conditions);
    let is_stateful = match keeps_conditions {
        true => before.is_stateful,
        false => validate_conditions(input.registry.as_deref(), &conditions, &mut problems),
    };
    if !problems.is_empty() {
        return Err(TriggerError::Invalid(problems));
    }
    match keeps_conditions {
        true => conditions.clone_from(&before.conditions),
        false => keep_condition_ids(free, &input.conditions, &mut conditions),
    }
    let mut actions = Vec::with_capacity(input.actions.len());
    for (index, (action, before)) in input.actions.into_iter().zip(kept).enumerate() {
        let action_id = before.map_or_else(Uuid::new_v4, |before| before.action_id);
        let is_empty = action.config.is_empty();
        let config = Value::Object(action.config);
        let unchanged = before.filter(|stored| rules.masked(stored) == config);
        let (config, sealed) = match (rules.seal(scope, action_id, &config, before), unchanged) {
            // Damaged settings are shown as empty. Like unreadable secrets, they are preserved, and each delivery reports them.
            (result, Some(stored)) if is_empty || result.is_err() => {
                (stored.config.clone(), stored.sealed.clone())
            }
            (Ok(sealed), _) => (sealed.config, sealed.sealed),
            (Err(problem), _) => {
                return Err(TriggerError::field(format!("actions[{index}].config"), problem));
            }
        };
        let ActionInput { action_type, priority, .. } = action;
        actions.push(ActionRecord { action_id, action_type, priority, config, sealed });
    }
    Ok(TriggerRecord {
        trigger_id: before.trigger_id,
        tenant_id: before.tenant_id,
        name: input.name,
        description: input.description,
        chain_id: input.chain_id,
        registry: input.registry,
        enabled: input.enabled,
        is_stateful,
        breaker: input.breaker.unwrap_or_default().apply_to(before.breaker),
        conditions,
        actions,
        // In another registry it counts as new, or it would fire for that registry's unmatched events. It must still look
        // changed, so that a restore carries the change over.
        created_at: match same_registry {
            true => before.created_at,
            false => before.created_at.max(Timestamp::from_micros(now.micros() - 1)),
        },
        updated_at: now,
        revision: before.revision,
        author: before.author,
    })
}

/// Whether an action equals the stored one, apart from a webhook's `enabled` switch.
fn is_action_unchanged(
    action: &ActionInput,
    stored: &ActionRecord,
    rules: &dyn ActionSettingsProcessor,
) -> bool {
    let without_switch = |mut config: Map<String, Value>| {
        if action.action_type == endpoint_ref::WEBHOOK {
            config.retain(|name, value| name != "enabled" || !value.is_boolean());
        }
        config
    };
    action.action_type == stored.action_type
        && without_switch(action.config.clone()) == without_switch(into_object(rules.masked(stored)))
}

fn are_conditions_unchanged(conditions: &[ConditionInput], stored: &[ConditionRecord]) -> bool {
    conditions.len() == stored.len()
        && conditions.iter().zip(stored).all(|(condition, stored)| {
            condition.id.is_none_or(|id| id == stored.condition_id)
                && condition.is_equivalent(&ConditionInput::from_record(stored))
        })
}

/// Validates new conditions, appending to `problems`, and returns whether they are stateful.
fn validate_conditions(
    registry: Option<&str>,
    conditions: &[ConditionRecord],
    problems: &mut Vec<FieldProblem>,
) -> bool {
    let compiled = rules::compile_conditions(registry, conditions);
    let following = rules::has_not_followed_by(registry, conditions);
    let is_stateful = compiled.as_ref().is_ok_and(|node| node.is_stateful())
        || following.as_ref().is_ok_and(|has_follow_up| *has_follow_up);
    problems.extend(compiled.err().into_iter().chain(following.err()).flatten());
    is_stateful
}

/// Whether a change adds nothing for matching to hold in memory, as when a trigger is renamed or disabled.
pub(super) fn adds_nothing(
    before: &TriggerRecord,
    after: &TriggerRecord,
    rules: &dyn ActionSettingsProcessor,
) -> bool {
    let settings = |action| rules.masked(action);
    (before.enabled || !after.enabled)
        && (&before.registry, &before.conditions) == (&after.registry, &after.conditions)
        && before.actions.iter().map(settings).eq(after.actions.iter().map(settings))
}

/// Applies the fields that are set in `changes`.
pub(super) fn apply_changes(input: TriggerInput, changes: TriggerChanges) -> TriggerInput {
    TriggerInput {
        name: changes.name.unwrap_or(input.name),
        description: changes.description.unwrap_or(input.description),
        chain_id: changes.chain_id.unwrap_or(input.chain_id),
        registry: changes.registry.unwrap_or(input.registry),
        enabled: changes.enabled.unwrap_or(input.enabled),
        signed_by: changes.signed_by,
        conditions: changes.conditions.unwrap_or(input.conditions),
        actions: changes.actions.unwrap_or(input.actions),
        breaker: changes.breaker.or(input.breaker),
    }
}

fn json_bytes(config: &Map<String, Value>) -> usize {
    serde_json::to_string(config).map_or(usize::MAX, |text| text.len())
}

/// Validates the fields other than conditions and actions.
fn validate_fields(input: &TriggerInput) -> Vec<FieldProblem> {
    let mut problems = Vec::new();
    let mut length = |field: &str, text: &str, min: usize, max: usize| {
        let count = text.chars().count();
        if count < min || count > max {
            problems.push(FieldProblem::new(
                field,
                format!("has {count} characters: {min} to {max} are allowed"),
            ));
        }
        if text.contains('\0') {
            problems.push(FieldProblem::new(field, "must not contain a NUL character"));
        }
    };
    length("name", &input.name, 1, 255);
    length("description", input.description.as_deref().unwrap_or_default(), 0, 1_000);
    if let Some(registry) = &input.registry {
        length("registry", registry, 1, 64);
    }
    if input.chain_id.is_some_and(|id| id == 0 || i64::try_from(id).is_err()) {
        problems.push(FieldProblem::new("chain_id", "is not a valid chain ID"));
    }
    if input.chain_id.is_some() && input.registry.as_deref() == Some(rules::LINE) {
        problems
            .push(FieldProblem::new("chain_id", "the organization's own streams do not belong to a chain"));
    }
    let named = match input.registry.as_deref() {
        Some(rules::CASPER) => {
            Some("Casper networks are identified by name: use a condition on the field `network`")
        }
        Some(rules::CHAIN) => {
            Some("contract chains are identified by name: use a condition on the field `chain_id`")
        }
        _ => None,
    };
    if input.chain_id.is_some()
        && let Some(problem) = named
    {
        problems.push(FieldProblem::new("chain_id", problem));
    }
    let breaker = input.breaker.unwrap_or_default();
    for (field, value, min, max) in [
        ("failure_threshold", breaker.failure_threshold, 1, 1_000),
        ("recovery_timeout_seconds", breaker.recovery_timeout_seconds, 60, 604_800),
        ("half_open_max_calls", breaker.half_open_max_calls, 1, 10),
    ] {
        if value.is_some_and(|value| value < min || value > max) {
            problems.push(FieldProblem::new(format!("breaker.{field}"), format!("must be {min} to {max}")));
        }
    }
    problems
}

/// Checks the conditions and actions against their count and size limits.
fn validate_limits(input: &TriggerInput, bytes_max: usize) -> Vec<FieldProblem> {
    let mut problems = Vec::new();
    let bytes: usize = input.actions.iter().map(|action| json_bytes(&action.config)).sum();
    if bytes > bytes_max {
        let problem = format!("settings total {bytes} bytes; the maximum is {ACTIONS_BYTES_MAX}");
        problems.push(FieldProblem::new("actions", problem));
    }
    if input.actions.len() > ACTIONS_MAX {
        problems.push(FieldProblem::new("actions", format!("must have at most {ACTIONS_MAX} entries")));
    }
    // One `not_followed_by` is allowed on top of the limit. Rule compilation also counts the conditions
    // inside groups.
    if input.conditions.len() > NODES_MAX + 1 {
        let problem = format!("has {} entries; the maximum is {NODES_MAX}", input.conditions.len());
        problems.push(FieldProblem::new("conditions", problem));
    }
    problems
}

/// Returns the stored conditions that the input does not reference by ID.
fn unreferenced_conditions(
    before: &[ConditionRecord],
    input: &[ConditionInput],
    problems: &mut Vec<FieldProblem>,
) -> Vec<ConditionInput> {
    let mut free: Vec<ConditionInput> = before.iter().map(ConditionInput::from_record).collect();
    for (index, condition) in input.iter().enumerate().filter(|(_, condition)| condition.id.is_some()) {
        match free.iter().position(|known| known.id == condition.id) {
            Some(place) => drop(free.remove(place)),
            None => problems.push(FieldProblem::new(
                format!("conditions[{index}].id"),
                "the trigger has no such condition, or it is listed twice",
            )),
        }
    }
    free
}

/// Builds a condition's record with its given ID, or with a new one.
fn condition_record(condition: &ConditionInput) -> ConditionRecord {
    condition.clone().into_record(condition.id.unwrap_or_else(Uuid::new_v4))
}

/// Gives each condition without an ID the ID of an equivalent unreferenced stored condition. Each comparison
/// copies both conditions, so they must already have passed the size limits.
fn keep_condition_ids(
    mut free: Vec<ConditionInput>,
    input: &[ConditionInput],
    records: &mut [ConditionRecord],
) {
    for (condition, record) in input.iter().zip(records).filter(|(condition, _)| condition.id.is_none()) {
        let place = free.iter().position(|known| known.is_equivalent(condition));
        if let Some(id) = place.and_then(|place| free.remove(place).id) {
            record.condition_id = id;
        }
    }
}

#[cfg(test)]
mod tests {
    use bowline_deliveries::{SealedActionConfig, SecretRotation};
    use serde_json::json;

    use super::*;

    /// Action rules that panic, to prove that an oversized input never reaches them.
    #[derive(Debug)]
    struct PanickingActionRules;

    impl ActionSettingsProcessor for PanickingActionRules {
        fn check(
            &self,
            _: ActionValidationContext<'_>,
            _: &str,
            _: &Value,
            _: Option<&ActionRecord>,
        ) -> Vec<FieldProblem> {
            panic!("an action is checked")
        }

        fn seal(
            &self,
            _: ActionValidationContext<'_>,
            _: Uuid,
            _: &Value,
            _: Option<&ActionRecord>,
        ) -> Result<SealedActionConfig, String> {
            panic!("an action is sealed")
        }

        fn with_secret(
            &self,
            _: TenantId,
            _: &ActionRecord,
            _: SecretRotation<'_>,
        ) -> Result<SealedActionConfig, String> {
            panic!("a secret is added")
        }

        fn masked(&self, _: &ActionRecord) -> Value {
            panic!("an action is masked")
        }
    }

    #[test]
    fn too_many_actions_or_conditions_are_rejected_before_each_is_validated() {
        for (field, part) in
            [("actions", json!({"action_type": "x"})), ("conditions", json!({"condition_type": "x"}))]
        {
            let input = serde_json::from_value(json!({"name": "n", field: vec![part; 100]})).unwrap();
            let refused =
                new_record(TenantId::random(), input, &PanickingActionRules, Timestamp::from_micros(0));
            let Err(TriggerError::Invalid(problems)) = refused else { panic!("{field} are taken") };
            assert_eq!(problems.iter().map(|problem| problem.field.as_str()).collect::<Vec<_>>(), [field]);
        }
    }
}
