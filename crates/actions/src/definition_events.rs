//! Writes each change of a named action to the journal, where proofs and audits find the rule that applied to
//! a call.
//!
//! The row is written first, so no event reports a change that failed. If the change could not append its
//! event, admission does, so every call comes after the event of its definition.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

use bowline_causation::calls::CallError;
use bowline_causation::{CausationJournal, NewJournalEvent, names};
use bowline_types::{EventId, TenantId};
use bowline_workflow::call::{ActionDefinition, ActionDeletion, Change, REVISIONS_MAX};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::service::NamedActionService;
use crate::tables::actions::StoredAction;

const CACHED_EVENTS_MAX: usize = 10_000;

/// A cache of the definition events that are known to exist. The process restarts when the database loses
/// history, which clears the cache.
#[derive(Debug, Default)]
pub(crate) struct RecordedDefinitions(Mutex<HashSet<EventId>>);

impl NamedActionService {
    /// Appends the event of a stored definition, once.
    pub(crate) async fn record_definition(&self, action: &StoredAction) -> Result<(), CallError> {
        let Some(change) = &action.change else { return Ok(()) };
        let event_id = EventId::new(Uuid::new_v5(&action.version_id, json!(change).to_string().as_bytes()));
        if self.recorded_definitions.contains(event_id) {
            return Ok(());
        }
        if !self.journal().contains(action.tenant_id, event_id).await? {
            let entity_id = ActionDefinition::entity_id(&action.name, action.hash);
            let payload = json!(public_definition(action, change));
            let event = new_event(action.tenant_id, names::ACTION_DEFINED, entity_id, payload);
            self.journal().record(NewJournalEvent { event_id, ..event }).await?;
        }
        self.recorded_definitions.insert(event_id);
        Ok(())
    }

    /// Appends the event of a deletion.
    pub(crate) async fn record_deletion(
        &self,
        tenant_id: TenantId,
        action: String,
        by: String,
    ) -> Result<(), CallError> {
        let entity_id = format!("{action}/deleted");
        let deletion = ActionDeletion { action, change: Change { by, at: self.now() } };
        let event = new_event(tenant_id, names::ACTION_DELETED, entity_id, json!(deletion));
        self.journal().record(event).await?;
        Ok(())
    }
}

impl RecordedDefinitions {
    fn contains(&self, event_id: EventId) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).contains(&event_id)
    }

    fn insert(&self, event_id: EventId) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= CACHED_EVENTS_MAX {
            known.clear();
        }
        known.insert(event_id);
    }
}

fn public_definition(action: &StoredAction, change: &Change) -> ActionDefinition {
    let definition = &action.definition;
    let mut terms = definition.effect_settings();
    let mut revision = None;
    if definition.secrets.is_some() {
        let hashes =
            std::iter::successors(Some(definition.hash()), |hash| Some(ActionDefinition::revised(*hash)));
        revision =
            (0..=REVISIONS_MAX).zip(hashes).find(|(_, hash)| *hash == action.hash).map(|(count, _)| count);
    } else if let Some(members) = terms.as_object_mut() {
        members.remove("config");
    }
    ActionDefinition {
        action: action.name.clone(),
        hash: action.hash,
        terms: terms.to_string(),
        revision,
        callers: definition.callers.clone(),
        clients: definition.clients.clone(),
        change: change.clone(),
    }
}

fn new_event(tenant_id: TenantId, event_type: &str, entity_id: String, payload: Value) -> NewJournalEvent {
    NewJournalEvent {
        stream: CausationJournal::stream(tenant_id),
        signer: names::JOURNAL_SIGNER,
        event_id: EventId::new(Uuid::new_v4()),
        event_type: event_type.to_owned(),
        entity: (names::ACTION_DEFINITION.to_owned(), entity_id),
        base_version: None,
        payload,
    }
}
