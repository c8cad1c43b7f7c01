//! The result of a dry run: whether a trigger would fire on an event, and why.
//!
//! It includes an explanation for each condition, which the console and the CLI display verbatim.

use bowline_types::{EventId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

/// Whether a trigger would fire on an event, and why.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = DryRunResult)]
pub struct Explanation {
    /// Whether it would fire, which requires every entry in `scope` and `conditions` to hold.
    pub would_fire: bool,
    /// Jobs that would be created.
    pub jobs: usize,
    /// The event.
    pub event: EventSummary,
    /// Checks applied to the event before any condition.
    pub scope: Vec<ScopeCheck>,
    /// Each condition.
    pub conditions: Vec<ConditionExplanation>,
    /// For stateful conditions, which earlier events the state includes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<String>,
}

/// A summary of the event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EventSummary {
    /// Its id, if it is in the event log.
    #[schema(value_type = Option<String>, format = "uuid")]
    pub event_id: Option<EventId>,
    /// Its sequence number, if it is in the event log.
    pub sequence_number: Option<u64>,
    /// Its type.
    pub event_type: String,
    /// Its chain.
    pub chain_id: Option<u64>,
    /// Its registry.
    pub registry: String,
    /// Its agent.
    pub agent_id: Option<String>,
    /// When it happened.
    #[schema(value_type = String, format = "date-time")]
    #[serde(deserialize_with = "crate::responses::any_year")]
    pub happened_at: Timestamp,
    /// Whether the event is a retraction, in which case nothing fires.
    pub retraction: bool,
}

/// A check applied to an event before any condition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScopeCheck {
    /// `enabled`, `retraction`, `stream`, `chain_id`, `registry`, `created_at` or `signer`.
    #[serde(deserialize_with = "crate::responses::keyword")]
    #[schema(value_type = String)]
    pub name: &'static std::primitive::str,
    /// Whether the check passes.
    pub holds: bool,
    /// A human-readable explanation.
    pub told: String,
}

/// One condition, and whether it holds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ConditionExplanation {
    /// Its ID; conditions within a group have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<Uuid>,
    /// Its type.
    pub condition_type: String,
    /// Whether it holds.
    pub holds: bool,
    /// A human-readable explanation.
    pub told: String,
    /// The two values that were compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compared: Option<ExplainedComparison>,
    /// Its state before the event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_before: Option<Value>,
    /// Its state after the event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_after: Option<Value>,
    /// The conditions of a group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(no_recursion)]
    pub conditions: Vec<ConditionExplanation>,
}

/// A comparison.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = Comparison)]
pub struct ExplainedComparison {
    /// The event field or computed value.
    pub field: String,
    /// `eq`, `ne`, `gt`, `gte`, `lt`, `lte`, `in`, `contains` or `exists`.
    #[serde(deserialize_with = "crate::responses::keyword")]
    #[schema(value_type = String)]
    pub operator: &'static std::primitive::str,
    /// The event's value; null if it has none. A value with more than 1,000 bytes of JSON is truncated and returned as a string.
    #[serde(deserialize_with = "crate::responses::literal")]
    pub actual: Value,
    /// The trigger's condition.
    #[serde(deserialize_with = "crate::responses::literal")]
    pub expected: Value,
}
