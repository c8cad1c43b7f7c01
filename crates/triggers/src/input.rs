//! The request and response types for triggers.
//!
//! Unknown keys are rejected, so that a misspelled condition never matches everything.

use bowline_deliveries::ActionSettingsProcessor;
use bowline_deliveries::tables::{BreakerSettings, PRIORITY_MAX, PRIORITY_MIN};
use bowline_types::{Timestamp, json_value};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::rules::signer::SIGNED_BY;
use crate::tables::{ConditionRecord, TriggerRecord};

/// A complete trigger definition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TriggerInput {
    /// 1 to 255 characters.
    pub name: String,
    /// 1,000 characters at most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// Match only events from this chain. Defaults to all chains.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chain_id: Option<u64>,
    /// Match only events from this registry. Defaults to all chain registries. Only `line` matches the organization's own streams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub registry: Option<String>,
    /// Whether the trigger is enabled.
    #[serde(default = "yes")]
    pub enabled: bool,
    /// Shorthand for a `signed_by` condition, which is how responses show it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed_by: Option<SignedBy>,
    /// Conditions that must all hold; an empty list matches every event.
    #[serde(default)]
    pub conditions: Vec<ConditionInput>,
    /// The actions.
    #[serde(default)]
    pub actions: Vec<ActionInput>,
    /// Circuit breaker settings; defaults apply if omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub breaker: Option<BreakerInput>,
}

/// Who must have written an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SignedBy {
    /// The node, and not a client, an inbound source or an `append_event` action.
    Node,
}

/// A condition definition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = Condition)]
#[serde(deny_unknown_fields)]
pub struct ConditionInput {
    /// The condition to replace, preserving its ID and state. A condition identical to an existing one preserves both without this
    /// field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<Uuid>,
    /// The condition type, such as `agent_id_equals`.
    pub condition_type: String,
    /// The field: a name, a path such as `customer.country`, or a JSON pointer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
    /// The operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator: Option<String>,
    /// The value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
    /// Additional settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<Map<String, Value>>,
}

/// An action definition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = Action)]
#[serde(deny_unknown_fields)]
pub struct ActionInput {
    /// The action to replace, preserving its ID and any secrets that are sent back masked. Its undelivered events then use
    /// the new settings. Without an ID, an action continues a stored one only if no other could be meant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<Uuid>,
    /// `rest`, `telegram`, `slack`, `discord`, `pagerduty`, `email`, `mcp`, `nats`, or `endpoint` for one of the organization's
    /// endpoints. The native actions are `append_event`, `start_approval`, `send_to_agent` and `call_contract`.
    pub action_type: String,
    /// Priority among the organization's jobs, -10 to 10; higher values run first.
    #[serde(default)]
    pub priority: i32,
    /// Its settings.
    #[serde(default)]
    pub config: Map<String, Value>,
}

/// A trigger's circuit breaker settings. Omitted fields keep their current or default values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = BreakerSettings)]
#[serde(deny_unknown_fields)]
pub struct BreakerInput {
    /// Consecutive failures that open the breaker, 1 to 1,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure_threshold: Option<u32>,
    /// Seconds until it is half open, 60 to 604,800.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_timeout_seconds: Option<u32>,
    /// Trial deliveries allowed while half open, 1 to 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub half_open_max_calls: Option<u32>,
}

/// A trigger update. Omitted fields are unchanged, and `null` removes the chain, registry or description.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TriggerChanges {
    /// The name.
    pub name: Option<String>,
    /// The description.
    #[serde(deserialize_with = "given")]
    #[schema(value_type = Option<String>)]
    pub description: Option<Option<String>>,
    /// The chain.
    #[serde(deserialize_with = "given")]
    #[schema(value_type = Option<u64>)]
    pub chain_id: Option<Option<u64>>,
    /// The registry.
    #[serde(deserialize_with = "given")]
    #[schema(value_type = Option<String>)]
    pub registry: Option<Option<String>>,
    /// Whether the trigger is enabled.
    pub enabled: Option<bool>,
    /// Adds a `signed_by` condition unless there is one.
    pub signed_by: Option<SignedBy>,
    /// Replaces all conditions.
    pub conditions: Option<Vec<ConditionInput>>,
    /// Replaces all actions.
    pub actions: Option<Vec<ActionInput>>,
    /// The circuit breaker.
    pub breaker: Option<BreakerInput>,
}

/// A trigger, with secrets masked.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TriggerView {
    /// The trigger's ID.
    pub id: Uuid,
    /// The display name.
    pub name: String,
    /// The description.
    pub description: Option<String>,
    /// The chain filter.
    pub chain_id: Option<u64>,
    /// The registry filter.
    pub registry: Option<String>,
    /// Whether the trigger is enabled.
    pub enabled: bool,
    /// Whether any condition is stateful.
    pub is_stateful: bool,
    /// Conditions that must all hold.
    pub conditions: Vec<ConditionInput>,
    /// The actions.
    pub actions: Vec<ActionInput>,
    /// Circuit breaker settings.
    pub breaker: BreakerInput,
    /// When it was created.
    #[schema(value_type = String, format = "date-time")]
    pub created_at: Timestamp,
    /// When it was last changed.
    #[schema(value_type = String, format = "date-time")]
    pub updated_at: Timestamp,
    /// Increases with every change.
    pub revision: u64,
    /// Whether its deliveries are parked until an administrator adopts it, because its author's last API key was revoked.
    pub needs_adoption: bool,
}

impl TriggerInput {
    /// The same trigger with `signed_by` as a condition, as it is stored.
    #[must_use]
    pub fn expanded(mut self) -> Self {
        if let Some(SignedBy::Node) = self.signed_by.take()
            && self.conditions.iter().all(|condition| condition.condition_type != SIGNED_BY)
        {
            self.conditions.push(ConditionInput::new(SIGNED_BY, "node".into()));
        }
        self
    }
}

impl TriggerView {
    pub(crate) fn from_record(record: &TriggerRecord, actions: &dyn ActionSettingsProcessor) -> Self {
        let masked_actions = record.actions.iter().map(|action| ActionInput {
            id: Some(action.action_id),
            action_type: action.action_type.clone(),
            priority: action.priority.clamp(PRIORITY_MIN, PRIORITY_MAX),
            config: into_object(actions.masked(action)),
        });
        Self {
            id: record.trigger_id,
            name: record.name.clone(),
            description: record.description.clone(),
            chain_id: record.chain_id,
            registry: record.registry.clone(),
            enabled: record.enabled,
            is_stateful: record.is_stateful,
            conditions: record.conditions.iter().map(ConditionInput::from_record).collect(),
            actions: masked_actions.collect(),
            breaker: BreakerInput::from_settings(record.breaker),
            created_at: record.created_at,
            updated_at: record.updated_at,
            revision: record.revision,
            needs_adoption: record.is_author_revoked(),
        }
    }

    /// Converts the view into the input that would create this trigger.
    pub fn into_input(self) -> TriggerInput {
        TriggerInput {
            name: self.name,
            description: self.description,
            chain_id: self.chain_id,
            registry: self.registry,
            enabled: self.enabled,
            signed_by: None,
            conditions: self.conditions,
            actions: self.actions,
            breaker: Some(self.breaker),
        }
    }
}

impl ConditionInput {
    /// Creates a condition with the given type and value.
    pub fn new(condition_type: &str, value: Value) -> Self {
        Self {
            id: None,
            condition_type: condition_type.to_owned(),
            field: None,
            operator: None,
            value: Some(value),
            config: None,
        }
    }

    /// Converts a stored condition back to its input form. This crate never stores invalid JSON, but if any
    /// is found it is shown as a string.
    pub(crate) fn from_record(record: &ConditionRecord) -> Self {
        let json = |text: &String| json_value(text).unwrap_or_else(|_| Value::String(text.clone()));
        Self {
            id: Some(record.condition_id),
            condition_type: record.condition_type.clone(),
            field: record.field.clone(),
            operator: record.operator.clone(),
            value: record.value.as_ref().map(json),
            config: record.config.as_ref().map(|config| into_object(json(config))),
        }
    }

    pub(crate) fn into_record(self, condition_id: Uuid) -> ConditionRecord {
        ConditionRecord {
            condition_id,
            condition_type: self.condition_type,
            field: self.field,
            operator: self.operator,
            value: self.value.map(|value| value.to_string()),
            config: self.config.map(|config| Value::Object(config).to_string()),
        }
    }

    /// Whether both conditions are equal, ignoring their IDs.
    pub(crate) fn is_equivalent(&self, other: &Self) -> bool {
        Self { id: None, ..self.clone() } == Self { id: None, ..other.clone() }
    }
}

impl BreakerInput {
    /// Creates an input with every field set from `settings`.
    pub fn from_settings(settings: BreakerSettings) -> Self {
        Self {
            failure_threshold: Some(settings.failure_threshold),
            recovery_timeout_seconds: Some(settings.recovery_secs),
            half_open_max_calls: Some(settings.half_open_calls_max),
        }
    }

    /// Overrides `settings` with the fields that are set in this input.
    pub(crate) fn apply_to(self, settings: BreakerSettings) -> BreakerSettings {
        BreakerSettings {
            failure_threshold: self.failure_threshold.unwrap_or(settings.failure_threshold),
            recovery_secs: self.recovery_timeout_seconds.unwrap_or(settings.recovery_secs),
            half_open_calls_max: self.half_open_max_calls.unwrap_or(settings.half_open_calls_max),
        }
    }
}

pub(crate) fn into_object(value: Value) -> Map<String, Value> {
    match value {
        Value::Object(map) => map,
        _ => Map::new(),
    }
}

pub(crate) fn yes() -> bool {
    true
}

/// Deserializes an optional field so that an explicit `null` is distinct from an absent key.
pub(crate) fn given<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}
