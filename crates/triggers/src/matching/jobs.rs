//! A match becomes jobs: one an action, under an id that is the same for the same occurrence for ever.
//!
//! The jobs of one event share its text. Where copies of it would fill the store, a job names the event instead, whose text is
//! read when the job is delivered.

use std::sync::Arc;

use bowline_deliveries::tables::NewJob;
use bowline_store::{LineStore, StoreError, StoredEvent};
use bowline_types::{EventId, LiteralValue, StreamId};
use serde_json::{Map, Value, json};
use uuid::Uuid;

use crate::rules::{Advance, Facts, Following, Rule, RuleAction, outline, unfollowed};
use crate::tables::{Retraction, Watch};
use crate::trigger_owner;

/// Bytes that the copies of one event's text take in its jobs at most.
const COPIED_BYTES_MAX: usize = 256 << 10;

/// The field of an event that nothing followed: the seconds in which nothing did.
const NOT_FOLLOWED: &str = "not_followed_secs";

/// The id of a job: trigger, action and occurrence decide it, so that it is an idempotency key.
pub(crate) fn job_id(trigger_id: Uuid, action_id: Uuid, occurrence: Uuid) -> Uuid {
    let mut name = [0; 32];
    let (action, what) = name.split_at_mut(16);
    action.copy_from_slice(action_id.as_bytes());
    what.copy_from_slice(occurrence.as_bytes());
    Uuid::new_v5(&trigger_id, &name)
}

/// The text of a job's event: the job's own, or the one that it names. None if that is not on the line, or its payload was
/// removed.
pub(crate) async fn event_of(store: &dyn LineStore, job: &NewJob) -> Result<Option<Arc<str>>, StoreError> {
    let Ok([LiteralValue(Value::Object(added))]) = serde_json::from_str::<[LiteralValue; 1]>(&job.event)
    else {
        return Ok(Some(Arc::clone(&job.event)));
    };
    let Some(event) = store.event(job.stream, job.event_id).await? else { return Ok(None) };
    // It was matched once, and has not changed since.
    let facts = Facts::of(&event).map_err(StoreError::Internal)?;
    Ok((!facts.is_blank()).then(|| text(&event, &facts, added)))
}

/// An event's fields, its place on the line, and what a trigger adds.
fn text(event: &StoredEvent, facts: &Facts, added: Map<String, Value>) -> Arc<str> {
    let mut fields = facts.fields.clone();
    let receipt = &event.receipt;
    fields.insert("event_id".to_owned(), event.envelope.event_id.to_string().into());
    fields.insert("sequence_number".to_owned(), receipt.sequence_number.into());
    fields.insert("sequenced_at".to_owned(), receipt.sequenced_at.to_string().into());
    fields.extend(added);
    // PostgreSQL has no text with a NUL in it; in JSON one is written as an escape, which is text.
    match facts.is_outline() {
        true => filled_in(&fields, event.envelope.payload.text()).into(),
        // Serializing values does not fail, and is faster than their `Display`.
        false => serde_json::to_string(&fields).unwrap_or_default().into(),
    }
}

/// The JSON of an outline's fields, with their lists and objects as the payload has them.
fn filled_in(fields: &Map<String, Value>, payload: &str) -> String {
    let written = outline::members(payload).unwrap_or_default();
    let members = fields.iter().map(|(name, value)| match written.get(name) {
        Some(whole) if value.is_array() || value.is_object() => format!("{}:{whole}", json!(name)),
        _ => format!("{}:{value}", json!(name)),
    });
    format!("{{{}}}", members.collect::<Vec<_>>().join(","))
}

/// What the receivers of a trigger hear of an event that says that a chain took another one back. A job names the event and
/// what it adds, as for a large one. With `awaited` they heard of the event only if nothing followed it.
pub(crate) fn retractions(
    event: &StoredEvent,
    facts: &Facts,
    rule: &Rule,
    awaited: Option<&Following>,
) -> Vec<Retraction> {
    let occurrence = event.envelope.event_id.uuid();
    let named =
        awaited.map_or(facts.occurrence, |awaited| unfollowed(awaited.condition_id, facts.occurrence));
    let wanted = rule.actions.iter().filter(|action| action.wants_retractions);
    let retractions = wanted.map(|action| {
        let told = job_id(action.owner_id, action.action_id, named);
        let added = json!([{
            "event_type": format!("{}.retracted", facts.event_type),
            "retracted_delivery": told,
        }]);
        let job = job(EventPlace::of(event), rule, action, added.to_string().into(), occurrence);
        Retraction { job, told }
    });
    retractions.collect()
}

/// The jobs of a trigger for an event that nothing followed. They name the event, which may have come days ago.
pub(crate) fn unfollowed_jobs(stream: StreamId, watch: &Watch, rule: &Rule) -> Vec<NewJob> {
    let place = EventPlace { stream, sequence_number: watch.sequence_number, event_id: watch.event_id };
    let added = json!([{ NOT_FOLLOWED: watch.ends_at - watch.happened_at }]);
    let text: Arc<str> = added.to_string().into();
    let named = unfollowed(watch.condition_id, watch.occurrence);
    rule.actions.iter().map(|action| job(place, rule, action, Arc::clone(&text), named)).collect()
}

/// Where an event is on the line.
#[derive(Debug, Clone, Copy)]
struct EventPlace {
    stream: StreamId,
    sequence_number: u64,
    event_id: EventId,
}

impl EventPlace {
    fn of(event: &StoredEvent) -> Self {
        Self {
            stream: event.envelope.stream,
            sequence_number: event.receipt.sequence_number,
            event_id: event.envelope.event_id,
        }
    }
}

/// The job of an action for an event.
fn job(place: EventPlace, rule: &Rule, action: &RuleAction, text: Arc<str>, occurrence: Uuid) -> NewJob {
    let EventPlace { stream, sequence_number, event_id } = place;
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

/// The text of an event for its jobs.
pub(crate) struct EventText<'e> {
    event: &'e StoredEvent,
    facts: &'e Facts,
    /// Written once for all triggers that add nothing to it.
    plain: Option<Arc<str>>,
    copied_bytes: usize,
}

impl<'e> EventText<'e> {
    pub(crate) fn new(event: &'e StoredEvent, facts: &'e Facts) -> Self {
        Self { event, facts, plain: None, copied_bytes: 0 }
    }

    /// The jobs of one trigger that fires.
    pub(crate) fn jobs(&mut self, rule: &Rule, advance: &Advance) -> Vec<NewJob> {
        if rule.actions.is_empty() {
            return Vec::new();
        }
        let text = self.text(advance, rule.actions.len());
        let (place, occurrence) = (EventPlace::of(self.event), self.facts.occurrence);
        let jobs = rule.actions.iter().map(|action| job(place, rule, action, Arc::clone(&text), occurrence));
        jobs.collect()
    }

    /// The event's data that this many jobs of one trigger keep.
    fn text(&mut self, advance: &Advance, jobs: usize) -> Arc<str> {
        let plain = match &self.plain {
            Some(plain) => Arc::clone(plain),
            None => Arc::clone(self.plain.insert(text(self.event, self.facts, Map::new()))),
        };
        let mut added = Map::new();
        if let Some(average) = advance.average {
            added.insert("ema_score".to_owned(), average.into());
        }
        if let Some(count) = advance.count {
            added.insert("count".to_owned(), count.into());
        }
        self.copied_bytes = self.copied_bytes.saturating_add(plain.len().saturating_mul(jobs));
        if self.copied_bytes > COPIED_BYTES_MAX {
            return Value::Array(vec![Value::Object(added)]).to_string().into();
        }
        if added.is_empty() { plain } else { text(self.event, self.facts, added) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_has_all_that_an_outline_leaves_out() {
        let payload = r#"{"a": 5, "b": {"c": 1}, "d": ["x", {"e": 1}], "event_id": {"of": "the payload"}}"#;
        let fields = json!({"a": 5, "b": {}, "d": ["x"], "event_id": "ours", "count": 3});
        let text = filled_in(fields.as_object().unwrap(), payload);
        let whole = json!({"a": 5, "b": {"c": 1}, "d": ["x", {"e": 1}], "event_id": "ours", "count": 3});
        assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), whole);
    }
}
