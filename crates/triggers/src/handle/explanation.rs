//! The answer of a dry run: whether a trigger would fire on an event, and why or why not.
//!
//! It has the reason of each condition, in the words that the console and the command line show.

use bowline_types::{EventId, Timestamp};
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

/// Whether a trigger would fire on an event, and what decides that.
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
#[schema(as = DryRunResult)]
pub struct Explanation {
    /// Whether it would fire: everything of `scope` and of `conditions` holds.
    pub would_fire: bool,
    /// Jobs that would come of it.
    pub jobs: usize,
    /// The event.
    pub event: EventSummary,
    /// The checks of an event before any condition.
    pub scope: Vec<ScopeCheck>,
    /// Each condition.
    pub conditions: Vec<ConditionExplanation>,
    /// If a condition remembers earlier events: which ones it remembers here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<String>,
}

/// The event in a few words.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct EventSummary {
    /// Its id, if it is on the line.
    #[schema(value_type = Option<String>, format = "uuid")]
    pub event_id: Option<EventId>,
    /// Its number, if it is on the line.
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
    pub happened_at: Timestamp,
    /// Whether it says that the chain took an event back: then nothing fires.
    pub retraction: bool,
}

/// Something that is asked of an event before any condition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct ScopeCheck {
    /// `enabled`, `retraction`, `stream`, `chain_id`, `registry` or `created_at`.
    pub name: &'static str,
    /// Whether it is so.
    pub holds: bool,
    /// One sentence for a person.
    pub told: String,
}

/// One condition, and whether it holds.
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
pub struct ConditionExplanation {
    /// Its id; none within a group.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<Uuid>,
    /// Its type.
    pub condition_type: String,
    /// Whether it holds.
    pub holds: bool,
    /// One sentence for a person.
    pub told: String,
    /// The two values that were compared.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub compared: Option<Compared>,
    /// Its state before the event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_before: Option<Value>,
    /// Its state after the event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state_after: Option<Value>,
    /// The conditions of a group.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(no_recursion)]
    pub conditions: Vec<ConditionExplanation>,
}

/// A comparison.
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
#[schema(as = Comparison)]
pub struct Compared {
    /// The event's field, or what was computed.
    pub field: String,
    /// `eq`, `ne`, `gt`, `gte`, `lt`, `lte`, `in`, `contains` or `exists`.
    pub operator: &'static str,
    /// The event's value; null if it has none. Of one with more than 1,000 bytes of JSON, their beginning as a text.
    pub actual: Value,
    /// The trigger's condition.
    pub expected: Value,
}
