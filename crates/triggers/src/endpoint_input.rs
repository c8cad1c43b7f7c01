//! Endpoints as users write them and as they are shown.
//!
//! An unknown key is refused. The settings in `config` are those of a `rest` action, and are judged as such.

use bowline_deliveries::ActionRules;
use bowline_deliveries::tables::{BreakerRecord, BreakerState};
use bowline_types::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::input::{given, object, yes};
use crate::tables::{DisabledEndpoint, TriggerRecord};

/// An endpoint to be, as a whole.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EndpointInput {
    /// 1 to 255 characters.
    pub name: String,
    /// 1,000 characters at most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The types of the organization's own events that it gets, such as `order.paid` or `order.*`; without any it gets what
    /// triggers hand to it.
    #[serde(default)]
    pub event_types: Vec<String>,
    /// Whether anything is sent to it.
    #[serde(default = "yes")]
    pub enabled: bool,
    /// The settings of a `rest` action: `url`, `headers`, `body_template`, `signing_secrets`, `retry_secs`,
    /// `rate_limit_per_minute` and so on.
    pub config: Map<String, Value>,
}

/// Changes of an endpoint: a field that is absent stays, and `null` removes the description.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct EndpointChanges {
    /// The name.
    pub name: Option<String>,
    /// The description.
    #[serde(deserialize_with = "given")]
    #[schema(value_type = Option<String>)]
    pub description: Option<Option<String>>,
    /// All event types.
    pub event_types: Option<Vec<String>>,
    /// Whether anything is sent to it.
    pub enabled: Option<bool>,
    /// All settings.
    pub config: Option<Map<String, Value>>,
}

/// An endpoint as it is shown; secrets are masked.
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
pub struct EndpointView {
    /// Its name for machines, which its deliveries have as `trigger_id`.
    pub id: Uuid,
    /// Its name for people.
    pub name: String,
    /// Its purpose, in words.
    pub description: Option<String>,
    /// The types of the organization's own events that it gets.
    pub event_types: Vec<String>,
    /// Whether anything is sent to it.
    pub enabled: bool,
    /// The settings.
    pub config: Map<String, Value>,
    /// How its last deliveries went.
    pub health: EndpointHealth,
    /// Why the node has disabled it; none if it is enabled, or was disabled by its organization.
    pub outage: Option<EndpointOutage>,
    /// When it was made.
    #[schema(value_type = String, format = "date-time")]
    pub created_at: Timestamp,
    /// When it was last changed.
    #[schema(value_type = String, format = "date-time")]
    pub updated_at: Timestamp,
    /// Grows with every change.
    pub revision: u64,
}

/// How the last deliveries to an endpoint went.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct EndpointHealth {
    /// `healthy`; `failing` after a failure; `blocked` while its circuit breaker is open, and `recovering` while that one is
    /// tried out.
    pub state: &'static str,
    /// Failures since the last success.
    pub failures_in_a_row: u32,
    /// The time of the last failure that is remembered.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub last_failure_at: Option<Timestamp>,
    /// The time since which nothing is sent to it.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub blocked_since: Option<Timestamp>,
}

/// Why the node disabled an endpoint. It goes on once it is enabled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct EndpointOutage {
    /// `gone`: the receiver answered 410; `failing`: every attempt failed for days.
    pub reason: &'static str,
    /// When it was disabled.
    #[schema(value_type = String, format = "date-time")]
    pub disabled_at: Timestamp,
    /// The time since which every attempt had failed.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub failing_since: Option<Timestamp>,
}

impl EndpointInput {
    /// The input that makes this endpoint; its secrets are masked.
    pub(crate) fn of(record: &TriggerRecord, actions: &dyn ActionRules) -> Self {
        Self {
            name: record.name.clone(),
            description: record.description.clone(),
            event_types: event_types(record),
            enabled: record.enabled,
            config: record.actions.first().map(|action| object(actions.masked(action))).unwrap_or_default(),
        }
    }

    /// The same with what is named changed.
    pub(crate) fn changed(self, changes: EndpointChanges) -> Self {
        Self {
            name: changes.name.unwrap_or(self.name),
            description: changes.description.unwrap_or(self.description),
            event_types: changes.event_types.unwrap_or(self.event_types),
            enabled: changes.enabled.unwrap_or(self.enabled),
            config: changes.config.unwrap_or(self.config),
        }
    }
}

impl EndpointView {
    pub(crate) fn of(
        record: &TriggerRecord,
        breaker: Option<&BreakerRecord>,
        disabled: Option<&DisabledEndpoint>,
        actions: &dyn ActionRules,
    ) -> Self {
        let EndpointInput { name, description, event_types, enabled, config } =
            EndpointInput::of(record, actions);
        Self {
            id: record.trigger_id,
            name,
            description,
            event_types,
            enabled,
            config,
            health: EndpointHealth::of(breaker),
            outage: disabled.map(|disabled| EndpointOutage {
                reason: disabled.reason.as_str(),
                disabled_at: disabled.disabled_at,
                failing_since: disabled.failing_since,
            }),
            created_at: record.created_at,
            updated_at: record.updated_at,
            revision: record.revision,
        }
    }
}

impl EndpointHealth {
    fn of(breaker: Option<&BreakerRecord>) -> Self {
        let Some(breaker) = breaker else {
            return Self {
                state: "healthy",
                failures_in_a_row: 0,
                last_failure_at: None,
                blocked_since: None,
            };
        };
        let state = match (breaker.state, breaker.failure_count) {
            (BreakerState::Closed, 0) => "healthy",
            (BreakerState::Closed, _) => "failing",
            (BreakerState::Open, _) => "blocked",
            (BreakerState::HalfOpen, _) => "recovering",
        };
        Self {
            state,
            failures_in_a_row: breaker.failure_count,
            last_failure_at: breaker.last_failure_at,
            blocked_since: breaker.opened_at,
        }
    }
}

/// The types that the endpoint's only condition names.
fn event_types(record: &TriggerRecord) -> Vec<String> {
    let named = record.conditions.first().and_then(|condition| condition.value.as_deref());
    named.and_then(|types| serde_json::from_str(types).ok()).unwrap_or_default()
}
