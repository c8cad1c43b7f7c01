//! The request and response types for endpoints.
//!
//! Unknown keys are rejected. `config` holds the settings of a `rest` action and is validated as such.

use bowline_deliveries::ActionSettingsProcessor;
use bowline_deliveries::tables::{BreakerRecord, BreakerState};
use bowline_types::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::input::{SignedBy, given, into_object, yes};
use crate::rules::signer::SIGNED_BY;
use crate::tables::{DisabledEndpoint, TriggerRecord};

/// A complete endpoint definition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EndpointInput {
    /// 1 to 255 characters.
    pub name: String,
    /// 1,000 characters at most.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// The organization's event types to subscribe to, such as `order.paid` or `order.*`. If empty, the endpoint receives only
    /// deliveries from triggers.
    #[serde(default)]
    pub event_types: Vec<String>,
    /// Limits `event_types` to the events that the node wrote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed_by: Option<SignedBy>,
    /// Whether the endpoint is enabled.
    #[serde(default = "yes")]
    pub enabled: bool,
    /// The settings of a `rest` action: `url`, `headers`, `body_template`, `signing_secrets`, `retry_secs`,
    /// `rate_limit_per_minute`, `record_outcome` and so on.
    pub config: Map<String, Value>,
}

/// An endpoint update. Omitted fields are unchanged, and `null` removes the description.
#[derive(Debug, Clone, Default, PartialEq, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct EndpointChanges {
    /// The name.
    pub name: Option<String>,
    /// The description.
    #[serde(deserialize_with = "given")]
    #[schema(value_type = Option<String>)]
    pub description: Option<Option<String>>,
    /// Replaces all event types.
    pub event_types: Option<Vec<String>>,
    /// Limits `event_types` to the events that the node wrote; `null` removes the limit.
    #[serde(deserialize_with = "given")]
    #[schema(value_type = Option<SignedBy>)]
    pub signed_by: Option<Option<SignedBy>>,
    /// Whether the endpoint is enabled.
    pub enabled: Option<bool>,
    /// Replaces all settings.
    pub config: Option<Map<String, Value>>,
}

/// An endpoint, with secrets masked.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct EndpointView {
    /// The endpoint's ID, which appears as `trigger_id` in its deliveries.
    pub id: Uuid,
    /// The display name.
    pub name: String,
    /// The description.
    pub description: Option<String>,
    /// The organization's event types that it subscribes to.
    pub event_types: Vec<String>,
    /// Limits `event_types` to the events that the node wrote.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signed_by: Option<SignedBy>,
    /// Whether the endpoint is enabled.
    pub enabled: bool,
    /// The settings.
    pub config: Map<String, Value>,
    /// The health of recent deliveries.
    pub health: EndpointHealth,
    /// Why the node disabled it; not set if it is enabled or was disabled by its organization.
    pub outage: Option<EndpointOutage>,
    /// When it was created.
    #[schema(value_type = String, format = "date-time")]
    pub created_at: Timestamp,
    /// When it was last changed.
    #[schema(value_type = String, format = "date-time")]
    pub updated_at: Timestamp,
    /// Increases with every change.
    pub revision: u64,
    /// Whether its deliveries are parked until an administrator adopts it, because the last API key of its author, or of the
    /// author of a trigger that sends to it, was revoked.
    pub needs_adoption: bool,
}

/// The health of an endpoint's recent deliveries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EndpointHealth {
    /// `healthy`; `failing` after a failure; `blocked` while its circuit breaker is open; or `recovering` while the breaker is half
    /// open.
    #[serde(deserialize_with = "crate::responses::keyword")]
    #[schema(value_type = String)]
    pub state: &'static std::primitive::str,
    /// Failures since the last success.
    pub failures_in_a_row: u32,
    /// The time of the last recorded failure.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub last_failure_at: Option<Timestamp>,
    /// When deliveries to it stopped.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub blocked_since: Option<Timestamp>,
}

/// Why the node disabled an endpoint. Deliveries resume when it is enabled.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EndpointOutage {
    /// `gone`: the receiver returned 410; `failing`: every attempt failed for days.
    #[serde(deserialize_with = "crate::responses::keyword")]
    #[schema(value_type = String)]
    pub reason: &'static std::primitive::str,
    /// When it was disabled.
    #[schema(value_type = String, format = "date-time")]
    pub disabled_at: Timestamp,
    /// When the continuous failures began.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub failing_since: Option<Timestamp>,
}

impl EndpointInput {
    /// Returns the input that would create this endpoint, with secrets masked.
    pub(crate) fn from_record(record: &TriggerRecord, actions: &dyn ActionSettingsProcessor) -> Self {
        Self {
            name: record.name.clone(),
            description: record.description.clone(),
            event_types: event_types(record),
            signed_by: record
                .conditions
                .iter()
                .any(|condition| condition.condition_type == SIGNED_BY)
                .then_some(SignedBy::Node),
            enabled: record.enabled,
            config: record
                .actions
                .first()
                .map(|action| into_object(actions.masked(action)))
                .unwrap_or_default(),
        }
    }

    /// Applies the fields that are set in `changes`.
    pub(crate) fn with_changes(self, changes: EndpointChanges) -> Self {
        Self {
            name: changes.name.unwrap_or(self.name),
            description: changes.description.unwrap_or(self.description),
            event_types: changes.event_types.unwrap_or(self.event_types),
            signed_by: changes.signed_by.unwrap_or(self.signed_by),
            enabled: changes.enabled.unwrap_or(self.enabled),
            config: changes.config.unwrap_or(self.config),
        }
    }
}

impl EndpointView {
    pub(crate) fn from_record(
        record: &TriggerRecord,
        breaker: Option<&BreakerRecord>,
        disabled: Option<&DisabledEndpoint>,
        actions: &dyn ActionSettingsProcessor,
    ) -> Self {
        let EndpointInput { name, description, event_types, signed_by, enabled, config } =
            EndpointInput::from_record(record, actions);
        Self {
            id: record.trigger_id,
            name,
            description,
            event_types,
            signed_by,
            enabled,
            config,
            health: EndpointHealth::from_breaker(breaker),
            outage: disabled.map(|disabled| EndpointOutage {
                reason: disabled.reason.as_str(),
                disabled_at: disabled.disabled_at,
                failing_since: disabled.failing_since,
            }),
            created_at: record.created_at,
            updated_at: record.updated_at,
            revision: record.revision,
            needs_adoption: record.is_author_revoked(),
        }
    }
}

impl EndpointHealth {
    fn from_breaker(breaker: Option<&BreakerRecord>) -> Self {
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

/// Returns the event types that the endpoint subscribes to, which are stored in its first condition.
fn event_types(record: &TriggerRecord) -> Vec<String> {
    let named = record.conditions.first().and_then(|condition| condition.value.as_deref());
    named.and_then(|types| serde_json::from_str(types).ok()).unwrap_or_default()
}
