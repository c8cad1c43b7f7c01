//! Actions on approvals: the service checks the things that an action names, the approval decides, and the line takes one event.
//!
//! Events that the node signs for a person and events that the person has signed pass the same checks.

use bowline_types::{EventId, JSON_TREE_BYTES_MAX, Timestamp, json_tree_bytes, parse_foreign};
use bowline_ves::Envelope;
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::ToSchema;
use uuid::{Builder, Uuid};

use super::{Desk, HISTORY_BYTES_MAX, RACES_MAX, Statement, Written, busy, payload};
use crate::caller::{Caller, Signer};
use crate::definition::{Problem, problem_of_name};
use crate::entity::{APPROVAL, Workflow, stream_of};
use crate::instance::{EventPosition, Instance};
use crate::metrics;
use crate::objection::Objection;
use crate::record::{Action, Record};
use crate::refusal::Refusal;

const TEXT_CHARS_MAX: usize = 4_000;
const DATA_BYTES_MAX: usize = 64 << 10;
/// Bytes of memory that the data's values may take: a page of approvals has a hundred of them.
const DATA_TREE_BYTES_MAX: usize = 512 << 10;
/// Lists and objects within each other in the data. Parsers of JSON stop at 128, and an answer puts its own around the data.
const DATA_DEPTH_MAX: usize = 64;
/// Bytes of an event that a person has signed.
const SIGNED_BYTES_MAX: usize = 1 << 20;

/// An approval to be begun.
#[derive(Debug, Clone, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = NewApproval)]
pub struct NewInstance {
    /// The workflow, which former clients call the template.
    #[serde(alias = "templateId")]
    pub workflow_id: Uuid,
    /// Its subject, in words.
    pub title: String,
    /// The data that conditions are checked on.
    #[serde(default)]
    pub data: Value,
}

impl Desk {
    /// Begins an approval.
    ///
    /// # Errors
    /// The workflow can't be begun with, a field has no right value, or the line refuses.
    pub async fn start(&self, caller: &Caller, new: NewInstance) -> Result<Instance, Refusal> {
        let NewInstance { workflow_id, title, data } = new;
        let found: Option<Workflow> = self.at_head(caller.tenant_id, workflow_id).await?;
        let workflow = found.ok_or_else(|| Refusal::not_found("workflow"))?;
        let action = Action::Start {
            workflow_id,
            workflow_version: workflow.version,
            definition: Box::new(workflow.definition),
            title,
            data,
        };
        self.check(caller, &action).await?;
        let seen = Instance::unseen(workflow.hash);
        let record = Record { actor: caller.actor.clone(), on_behalf_of: None, seen, action, wallet: None };
        let id = ascending_id(self.now());
        // The first event has the approval's id, so that `explain` finds the approval by it.
        let written = self.write(caller, EventId::new(id), statement(id, &record)).await?;
        begun(id, &record, &written.ok_or_else(busy)?)
    }

    /// Applies the caller's action to an approval. After a concurrent action of another person it is decided again.
    ///
    /// # Errors
    /// It is not allowed, with the transitions that are; or the line refuses.
    pub async fn act(&self, caller: &Caller, id: Uuid, action: Action) -> Result<Instance, Refusal> {
        self.check(caller, &action).await?;
        for _ in 0..RACES_MAX {
            let instance = self.instance(caller, id).await?;
            let record = caller.record(&instance, action.clone());
            let record = record.and_then(|record| instance.judge(&record).map(|()| record));
            let record = record.map_err(|objection| caller.objected(&objection, &instance))?;
            let statement = statement(id, &record);
            require_room(caller, &instance, &record.action, statement.payload.len())?;
            if let Some(written) = self.write(caller, EventId::random(), statement).await? {
                return done(caller, instance, &record, &written);
            }
        }
        let instance = self.instance(caller, id).await?;
        Err(busy().with(json!({ "allowedTransitions": caller.allowed(&instance) })))
    }

    /// Takes an event that the caller has signed.
    ///
    /// # Errors
    /// It is not the caller's, it is not allowed now, or the line refuses.
    pub async fn submit(&self, caller: &Caller, id: Uuid, event: &str) -> Result<Instance, Refusal> {
        let Signer::Own { key_id } = caller.signer else {
            return Err(Refusal::forbidden("the node holds this person's key and signs itself"));
        };
        if event.len() > SIGNED_BYTES_MAX || json_tree_bytes(event.as_bytes()) > JSON_TREE_BYTES_MAX {
            let message = format!("an event has {SIGNED_BYTES_MAX} bytes at most");
            return Err(Refusal::new(413, "PAYLOAD_TOO_LARGE", message));
        }
        let envelope = Envelope::parse(event).map_err(|error| Refusal::field("event", error.to_string()))?;
        let record: Record = parse_foreign(envelope.payload.text().as_bytes())
            .map_err(|error| Refusal::field("event.payload", error.to_string()))?;
        // Only transitions may be taken on behalf of an absent person.
        let is_shared = matches!(record.action, Action::Transition { .. });
        let is_the_callers = envelope.stream == stream_of(caller.tenant_id)
            && (envelope.entity_type.as_str(), &envelope.entity_id) == (APPROVAL, &id.to_string())
            && envelope.event_type == record.action.event_type()
            && (envelope.source_agent_id, envelope.agent_key_id) == (caller.actor.id, key_id)
            && envelope.base_version == Some(record.seen.version)
            && record.actor == caller.actor
            && record.on_behalf_of.as_ref().is_none_or(|absent| is_shared && caller.absent.contains(absent));
        if !is_the_callers {
            return Err(Refusal::field("event", "differs from the event that the node gave to sign"));
        }
        if let Some(wallet) = &record.wallet {
            let person = self.person(caller.tenant_id, caller.actor.id).await?;
            if person.is_none_or(|person| person.login != wallet.public_key) {
                return Err(Refusal::field("event", "has the signature of another person's wallet"));
            }
        }
        self.check(caller, &record.action).await?;
        if let Action::Start { .. } = record.action {
            if record.seen != Instance::unseen(record.seen.workflow) {
                return Err(Refusal::field("event", Objection::Stale.to_string()));
            }
            let (payload, bytes) = (envelope.payload_plain_hash, envelope.payload.text().len() as u64);
            let position = EventPosition { version: 1, number: 0, at: self.now(), payload, bytes };
            let begins = Instance::begin(id, &record, position);
            begins.map_err(|objection| Refusal::field("event", objection.to_string()))?;
            let written = self.append(envelope).await?;
            return begun(id, &record, &written.ok_or_else(busy)?);
        }
        let instance = self.instance(caller, id).await?;
        instance.judge(&record).map_err(|objection| caller.objected(&objection, &instance))?;
        require_room(caller, &instance, &record.action, envelope.payload.text().len())?;
        match self.append(envelope).await? {
            Some(written) => done(caller, instance, &record, &written),
            None => {
                let now = self.instance(caller, id).await?;
                Err(caller.objected(&Objection::Stale, &now))
            }
        }
    }

    /// Writes an action of the node itself, as which `who` acts; `false` if another event came first.
    pub(super) async fn note(
        &self,
        who: &Caller,
        instance: &Instance,
        event_id: EventId,
        action: Action,
    ) -> Result<bool, Refusal> {
        let (actor, seen) = (who.actor.clone(), instance.seen());
        let record = Record { actor, on_behalf_of: None, seen, action, wallet: None };
        let is_written = self.write(who, event_id, statement(instance.id, &record)).await?.is_some();
        if is_written {
            metrics::count(record.action.event_type());
        }
        Ok(is_written)
    }

    /// Whether the person or document that an action names exists and fits.
    pub(super) async fn check(&self, caller: &Caller, action: &Action) -> Result<(), Refusal> {
        let problems = problems(action);
        if !problems.is_empty() {
            return Err(Refusal::invalid(&problems));
        }
        match action {
            Action::Start { workflow_id, workflow_version, definition, .. } => {
                let found: Option<Workflow> = self.at_head(caller.tenant_id, *workflow_id).await?;
                let is_published = |workflow: &Workflow| {
                    !workflow.is_retired
                        && workflow.version == *workflow_version
                        && workflow.definition == **definition
                };
                match found.is_some_and(|workflow| is_published(&workflow)) {
                    true => Ok(()),
                    false => Err(Refusal::new(
                        409,
                        "WORKFLOW_NOT_PUBLISHED",
                        "the workflow was retired, or has a newer version",
                    )),
                }
            }
            Action::Document { sha256, bytes, .. } => {
                let content = self.content(caller.tenant_id, *sha256).await?;
                match content.is_some_and(|content| content.len() as u64 == *bytes) {
                    true => Ok(()),
                    false => Err(Refusal::not_found("document")),
                }
            }
            Action::Assign { person, name } => {
                let found = self.person(caller.tenant_id, *person).await?;
                match found.is_some_and(|found| found.is_active && found.name == *name) {
                    true => Ok(()),
                    false => Err(Refusal::not_found("person")),
                }
            }
            Action::AssignRole { role } => {
                match self.staff(caller.tenant_id, |_| true).await?.iter().any(|roles| roles.contains(role)) {
                    true => Ok(()),
                    false => Err(Refusal::not_found("role, or person with it")),
                }
            }
            _ => Ok(()),
        }
    }
}

/// A new id of version 7 (RFC 9562). Such ids ascend with time, so the indexes of approvals grow at their ends, and a page of the
/// projection changes a few pages of each instead of one for each approval.
fn ascending_id(now: Timestamp) -> Uuid {
    let millis = u64::try_from(now.micros() / 1_000).unwrap_or_default();
    // The last ten bytes of a random id have its version and variant where the builder sets its own.
    let [_, _, _, _, _, _, random @ ..] = Uuid::new_v4().into_bytes();
    Builder::from_unix_timestamp_millis(millis, &random).into_uuid()
}

pub(super) fn statement(id: Uuid, record: &Record) -> Statement<'static> {
    Statement {
        entity_type: APPROVAL,
        id,
        event_type: record.action.event_type(),
        payload: payload(record),
        base_version: Some(record.seen.version),
    }
}

/// Refuses an action if the approval has no room for its event. The last quarter of the room is reserved for decisions,
/// so that comments and data can't prevent an approval's end.
pub(super) fn require_room(
    caller: &Caller,
    instance: &Instance,
    action: &Action,
    bytes: usize,
) -> Result<(), Refusal> {
    let is_decision = matches!(action, Action::Transition { .. });
    let bytes_max = if is_decision { HISTORY_BYTES_MAX } else { HISTORY_BYTES_MAX / 4 * 3 };
    match instance.bytes.saturating_add(bytes as u64) <= bytes_max as u64 {
        true => Ok(()),
        false => Err(caller.objected(&Objection::Full("8 MiB of events"), instance)),
    }
}

fn position(record: &Record, written: &Written) -> EventPosition {
    let Written { number, at, payload, bytes } = *written;
    EventPosition { version: record.seen.version + 1, number, at, payload, bytes }
}

/// The approval that an event has begun.
fn begun(id: Uuid, record: &Record, written: &Written) -> Result<Instance, Refusal> {
    metrics::count(record.action.event_type());
    Instance::begin(id, record, position(record, written))
        .map_err(|objection| Refusal::new(500, "INTERNAL_ERROR", objection.to_string()))
}

/// The approval after an event.
pub(super) fn done(
    caller: &Caller,
    mut instance: Instance,
    record: &Record,
    written: &Written,
) -> Result<Instance, Refusal> {
    metrics::count(record.action.event_type());
    match instance.take(record, position(record, written)) {
        Ok(()) => Ok(instance),
        Err(objection) => Err(caller.objected(&objection, &instance)),
    }
}

/// Texts and data that are too long, and names that are none.
fn problems(action: &Action) -> Vec<Problem> {
    let mut problems = Vec::new();
    let (name, text, data) = match action {
        Action::Start { title, data, .. } => (Some(("title", title)), None, Some(data)),
        Action::Transition { comment, .. } => (None, comment.as_ref(), None),
        Action::Comment { text } => (None, Some(text), None),
        Action::Document { name, .. } => (Some(("name", name)), None, None),
        Action::Change { data } => (None, None, Some(data)),
        Action::Resubmit { data } => (None, None, data.as_ref()),
        Action::Withdraw
        | Action::Assign { .. }
        | Action::AssignRole { .. }
        | Action::Breach
        | Action::Escalate { .. }
        | Action::Send(_)
        | Action::Settle { .. } => (None, None, None),
    };
    if let Some((field, name)) = name {
        problems.extend(problem_of_name(name).map(|problem| Problem::new(field, problem)));
    }
    if text.is_some_and(|text| text.chars().count() > TEXT_CHARS_MAX) {
        problems.push(Problem::new("comment", format!("takes {TEXT_CHARS_MAX} characters")));
    }
    if data.is_some_and(|data| depth(data) > DATA_DEPTH_MAX) {
        problems.push(Problem::new("data", format!("takes {DATA_DEPTH_MAX} levels of lists and objects")));
    }
    let data = data.map(Value::to_string).unwrap_or_default();
    if data.len() > DATA_BYTES_MAX {
        problems.push(Problem::new("data", format!("takes {DATA_BYTES_MAX} bytes as JSON")));
    } else if json_tree_bytes(data.as_bytes()) > DATA_TREE_BYTES_MAX {
        problems.push(Problem::new("data", "has too many values: attach them as a document"));
    }
    problems
}

/// Levels of lists and objects; 0 of any other value.
fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_deepest_branch_is_the_depth() {
        assert_eq!(
            [json!(1), json!({}), json!({"a": 1, "b": [[], {"c": []}]})].each_ref().map(depth),
            [0, 1, 4]
        );
    }
}
