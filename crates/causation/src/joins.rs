//! Lets events appended by clients join a story.
//!
//! An envelope has no field for a cause, so the node first appends `story.joined`, which names both signing
//! hashes. Joins are listed separately from [`CausationJournal::effects`], so an erasure never follows one. The cause
//! exists before the event, so no cycle can form.

use bowline_event_log::authorship::check_unreserved;
use bowline_store::{StoreError, StoredEvent};
use bowline_types::{EventId, TenantId, public_tenant};
use bowline_ves::{Envelope, Hash, event_signing_hash};
use serde_json::json;

use crate::{ActionError, CausationJournal, CausedBy, EventRef, Link, NewJournalEvent, names};

const KEY_PREFIX: &str = "joined/";

impl CausationJournal {
    /// Records the cause of an event that is about to be appended. Does nothing if the event is already in
    /// the log or already has a cause.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub async fn record_join(&self, envelope: &Envelope, caused_by: &CausedBy) -> Result<(), ActionError> {
        let Envelope { stream, event_id, .. } = *envelope;
        if !can_join(envelope) || self.line().store.event(stream, event_id).await?.is_some() {
            return Ok(());
        }
        let tenant_id = stream.tenant_id;
        let hash = event_signing_hash(envelope);
        let payload = json!({ "event": EventRef { tenant_id, store_id: stream.store_id, event_id, hash } });
        let mut join =
            NewJournalEvent::entry((tenant_id, join_id(hash)), Link::JOIN_EVENT, caused_by, payload);
        join.entity.1.insert_str(0, KEY_PREFIX);
        self.record(join).await.map(drop)
    }

    /// Returns up to `limit` `story.joined` events that name `cause`. If `cause` is itself such a join, also
    /// returns the event that it refers to, provided that the event was accepted.
    ///
    /// # Errors
    /// The store failed.
    pub async fn find_joins(
        &self,
        tenant_id: TenantId,
        cause: &StoredEvent,
        limit: usize,
    ) -> Result<Vec<StoredEvent>, StoreError> {
        let mut found = self
            .events_under_key(tenant_id, format!("{KEY_PREFIX}{}", cause.envelope.event_id), limit)
            .await?;
        if let Some(named) = Link::joined_event(&cause.envelope) {
            found.extend(self.line().store.event(named.stream(), named.event_id).await?);
        }
        found.retain(|effect| Link::joins(&cause.envelope, &effect.envelope));
        Ok(found)
    }

    /// Returns the first event of the story, if `entry` is that story's earliest journal entry.
    ///
    /// # Errors
    /// See [`Self::path_to`].
    pub async fn story_opened_by(&self, entry: &StoredEvent) -> Result<Option<StoredEvent>, StoreError> {
        let Envelope { stream, entity_id, .. } = &entry.envelope;
        let Ok(id) = entity_id.trim_start_matches(KEY_PREFIX).parse::<EventId>() else { return Ok(None) };
        for key in [id.to_string(), format!("{KEY_PREFIX}{id}")] {
            let page = self.line().store.read(Self::entity_query(*stream, names::CAUSE, key, 1)).await?;
            if page.events.iter().any(|first| first.receipt.sequence_number < entry.receipt.sequence_number) {
                return Ok(None);
            }
        }
        let Some(cause) = self.resolve_listed_cause(stream.tenant_id, id).await? else { return Ok(None) };
        let path = self.path_to(stream.tenant_id, cause).await?;
        // The steps of a request that a person started have no journal entries.
        let is_first = path.len() == 1
            || path.iter().all(|step| step.envelope.stream.store_id == names::APPROVALS_STORE);
        if is_first { Ok(path.into_iter().next()) } else { Ok(None) }
    }

    /// Finds the cause of an event that does not name one, using its join or the journal listing from before
    /// an erasure.
    pub(crate) async fn unnamed_cause(
        &self,
        tenant_id: TenantId,
        event: &StoredEvent,
    ) -> Result<Option<StoredEvent>, StoreError> {
        match can_join(&event.envelope) {
            true => self.get(tenant_id, join_id(event.signing_hash)).await,
            false => self.cause_of_erased(tenant_id, event).await,
        }
    }
}

fn can_join(envelope: &Envelope) -> bool {
    envelope.stream.tenant_id != public_tenant()
        && envelope.source_agent_id != names::DERIVED_SIGNER
        && check_unreserved(envelope).is_ok()
}

fn join_id(signing_hash: Hash) -> EventId {
    CausationJournal::pointer_id(&format!("{KEY_PREFIX}{signing_hash}"))
}
