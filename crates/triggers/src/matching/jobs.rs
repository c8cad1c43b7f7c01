//! Turns a match into jobs: one per action, with an ID that is stable for a given occurrence.
//!
//! The jobs of one event share its JSON text. If copies of that text would be too large to store, a job only references
//! the event, and the text is loaded at delivery time.

use std::sync::Arc;

use bowline_deliveries::tables::NewJob;
use bowline_event_log::authorship::is_node_store;
use bowline_store::{Engine, EventLogStore, StoreError, StoredEvent, shared_records};
use bowline_types::{EventId, LiteralValue, StreamId, public_tenant};
use serde_json::{Map, Value, json};
use uuid::Uuid;

use crate::rules::{
    EventFacts, NotFollowedByCondition, RuleAction, RuleOutcome, TriggerRule, expired_watch_occurrence,
    outline,
};
use crate::tables::{FollowUpWatch, RetractionJob};
use crate::trigger_owner;

/// Maximum total size of the copies of one event's text in its jobs.
const COPIED_BYTES_MAX: usize = 256 << 10;

/// The field added to an event whose `not_followed_by` window expired. Its value is the window's length in seconds.
const NOT_FOLLOWED_FIELD: &str = "not_followed_secs";

/// Makes the occurrence of a client's event depend on its store, because an event ID is unique only there.
///
/// Events that precede the migration of the database are exempt, so that matching one again creates no second job.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JobScope {
    unscoped_until_secs: i64,
}

impl JobScope {
    pub(super) async fn read(engine: Engine) -> Result<Self, StoreError> {
        let stored = shared_records::get(&engine, "triggers/unscoped_until").await?;
        let secs = stored.map(|secs| secs.parse().map_err(StoreError::damaged)).transpose()?;
        Ok(Self { unscoped_until_secs: secs.unwrap_or(i64::MIN) })
    }

    fn occurrence(self, stream: StreamId, happened_at: i64, occurrence: Uuid) -> Uuid {
        let is_clients = stream.tenant_id != public_tenant() && !is_node_store(stream.store_id);
        if is_clients && happened_at > self.unscoped_until_secs {
            Uuid::new_v5(&stream.store_id.uuid(), occurrence.as_bytes())
        } else {
            occurrence
        }
    }
}

/// Derives a job's ID from its trigger, action and occurrence, so that the ID serves as an idempotency key.
pub(crate) fn job_id(trigger_id: Uuid, action_id: Uuid, occurrence: Uuid) -> Uuid {
    let mut name = [0; 32];
    let (action, what) = name.split_at_mut(16);
    action.copy_from_slice(action_id.as_bytes());
    what.copy_from_slice(occurrence.as_bytes());
    Uuid::new_v5(&trigger_id, &name)
}

/// Returns the JSON text of a job's event, loading it if the job only has a reference. Returns `None` if the referenced
/// event is not in the event log or its payload was removed.
pub(crate) async fn load_event_text(
    store: &dyn EventLogStore,
    job: &NewJob,
) -> Result<Option<Arc<str>>, StoreError> {
    let Ok([LiteralValue(Value::Object(added))]) = serde_json::from_str::<[LiteralValue; 1]>(&job.event)
    else {
        return Ok(Some(Arc::clone(&job.event)));
    };
    let Some(event) = store.event(job.stream, job.event_id).await? else { return Ok(None) };
    // This cannot fail: the event was parsed when it was matched, and is immutable.
    let facts = EventFacts::from_event(&event).map_err(StoreError::Internal)?;
    Ok((!facts.is_blank()).then(|| serialize_event(&event, &facts, added)))
}

/// Serializes an event's fields, its position in the event log, and the fields that a trigger added.
fn serialize_event(event: &StoredEvent, facts: &EventFacts, added: Map<String, Value>) -> Arc<str> {
    let mut fields = facts.fields.clone();
    let receipt = &event.receipt;
    fields.insert("event_id".to_owned(), event.envelope.event_id.to_string().into());
    fields.insert("sequence_number".to_owned(), receipt.sequence_number.into());
    fields.insert("sequenced_at".to_owned(), receipt.sequenced_at.to_string().into());
    fields.extend(added);
    // PostgreSQL text cannot contain NUL. JSON escapes it, so this text is safe to store.
    match facts.is_outline() {
        true => serialize_outline(&fields, event.envelope.payload.text()).into(),
        // Serializing these values cannot fail, and is faster than `Display`.
        false => serde_json::to_string(&fields).unwrap_or_default().into(),
    }
}

/// Serializes the fields of an event that was parsed only as an outline, restoring its arrays and objects
/// from the original payload.
fn serialize_outline(fields: &Map<String, Value>, payload: &str) -> String {
    let written = outline::split_members(payload).unwrap_or_default();
    let members = fields.iter().map(|(name, value)| match written.get(name) {
        Some(whole) if value.is_array() || value.is_object() => format!("{}:{whole}", json!(name)),
        _ => format!("{}:{value}", json!(name)),
    });
    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
}

/// Builds the retraction jobs that notify a trigger's receivers of a reorged event.
///
/// Each job references the event instead of copying it, as for a large event. If `awaited` is set, the original
/// delivery is the one that its `not_followed_by` watch would have fired.
pub(crate) fn retraction_jobs(
    event: &StoredEvent,
    facts: &EventFacts,
    rule: &TriggerRule,
    awaited: Option<&NotFollowedByCondition>,
) -> Vec<RetractionJob> {
    let occurrence = event.envelope.event_id.uuid();
    let original_occurrence = awaited
        .map_or(facts.occurrence, |awaited| expired_watch_occurrence(awaited.condition_id, facts.occurrence));
    let wanted = rule.actions.iter().filter(|action| action.wants_retractions);
    let retractions = wanted.map(|action| {
        let original_job_id = job_id(action.owner_id, action.action_id, original_occurrence);
        let added = json!([{
            "event_type": format!("{}.retracted", facts.event_type),
            "retracted_delivery": original_job_id,
        }]);
        let job = build_job(
            JobEventPosition::from_event(event),
            rule,
            action,
            added.to_string().into(),
            occurrence,
        );
        RetractionJob { job, original_job_id }
    });
    retractions.collect()
}

/// Builds a trigger's jobs for an expired watch. They only reference the event, which may be days old.
pub(crate) fn expired_watch_jobs(
    stream: StreamId,
    watch: &FollowUpWatch,
    rule: &TriggerRule,
    scope: JobScope,
) -> Vec<NewJob> {
    let place = JobEventPosition { stream, sequence_number: watch.sequence_number, event_id: watch.event_id };
    let added = json!([{ NOT_FOLLOWED_FIELD: watch.ends_at - watch.happened_at }]);
    let text: Arc<str> = added.to_string().into();
    let occurrence = scope.occurrence(stream, watch.happened_at, watch.occurrence);
    let named = expired_watch_occurrence(watch.condition_id, occurrence);
    rule.actions.iter().map(|action| build_job(place, rule, action, Arc::clone(&text), named)).collect()
}

/// An event's position in the event log.
#[derive(Debug, Clone, Copy)]
struct JobEventPosition {
    stream: StreamId,
    sequence_number: u64,
    event_id: EventId,
}

impl JobEventPosition {
    fn from_event(event: &StoredEvent) -> Self {
        Self {
            stream: event.envelope.stream,
            sequence_number: event.receipt.sequence_number,
            event_id: event.envelope.event_id,
        }
    }
}

/// Builds the job of one action for an event.
fn build_job(
    place: JobEventPosition,
    rule: &TriggerRule,
    action: &RuleAction,
    text: Arc<str>,
    occurrence: Uuid,
) -> NewJob {
    let JobEventPosition { stream, sequence_number, event_id } = place;
    NewJob {
        job_id: job_id(action.owner_id, action.action_id, occurrence),
        tenant_id: rule.tenant_id,
        owner: trigger_owner(action.owner_id),
        action_id: action.action_id,
        action_type: action.action_type.to_string(),
        priority: action.priority,
        stream,
        sequence_number,
        event_id,
        occurrence,
        event: text,
    }
}

/// Builds the jobs of one event, sharing its JSON text between them.
pub(crate) struct EventJobBuilder<'e> {
    event: &'e StoredEvent,
    facts: &'e EventFacts,
    scope: JobScope,
    /// Serialized once, for all triggers that add no fields.
    shared_text: Option<Arc<str>>,
    copied_bytes: usize,
}

impl<'e> EventJobBuilder<'e> {
    pub(crate) fn new(event: &'e StoredEvent, facts: &'e EventFacts, scope: JobScope) -> Self {
        Self { event, facts, scope, shared_text: None, copied_bytes: 0 }
    }

    /// Builds the jobs of one trigger that fired.
    pub(crate) fn build_jobs(&mut self, rule: &TriggerRule, outcome: &RuleOutcome) -> Vec<NewJob> {
        if rule.actions.is_empty() {
            return Vec::new();
        }
        let text = self.event_text(outcome, rule.actions.len());
        let place = JobEventPosition::from_event(self.event);
        let occurrence = self.scope.occurrence(place.stream, self.facts.happened_at, self.facts.occurrence);
        let jobs =
            rule.actions.iter().map(|action| build_job(place, rule, action, Arc::clone(&text), occurrence));
        jobs.collect()
    }

    /// Returns the event text to store in each of a trigger's `jobs` jobs, or a reference once the copies exceed
    /// [`COPIED_BYTES_MAX`].
    fn event_text(&mut self, outcome: &RuleOutcome, jobs: usize) -> Arc<str> {
        let plain = match &self.shared_text {
            Some(plain) => Arc::clone(plain),
            None => Arc::clone(self.shared_text.insert(serialize_event(self.event, self.facts, Map::new()))),
        };
        let mut added = Map::new();
        if let Some(average) = outcome.average {
            added.insert("ema_score".to_owned(), average.into());
        }
        if let Some(count) = outcome.count {
            added.insert("count".to_owned(), count.into());
        }
        self.copied_bytes = self.copied_bytes.saturating_add(plain.len().saturating_mul(jobs));
        if self.copied_bytes > COPIED_BYTES_MAX {
            return Value::Array(vec![Value::Object(added)]).to_string().into();
        }
        if added.is_empty() { plain } else { serialize_event(self.event, self.facts, added) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serialized_job_restores_nested_payload_values_omitted_for_matching() {
        let payload = r#"{"a": 5, "b": {"c": 1}, "d": ["x", {"e": 1}], "event_id": {"of": "the payload"}}"#;
        let fields = json!({"a": 5, "b": {}, "d": ["x"], "event_id": "ours", "count": 3});
        let text = serialize_outline(fields.as_object().unwrap(), payload);
        let whole = json!({"a": 5, "b": {"c": 1}, "d": ["x", {"e": 1}], "event_id": "ours", "count": 3});
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), whole);
    }
}
