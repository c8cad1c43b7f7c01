//! Determines whether the node may already have made a call in history that the database has lost.
//!
//! After a restore, restored jobs, timers and messages run again. Unless the restore accounts for all lost
//! calls, anything that follows from an earlier cause is in doubt. If there has been no such restore, this
//! module neither reads nor writes.

use bowline_store::{StoreError, StoredEvent};
use bowline_types::{EventId, StreamId, TenantId, Timestamp, public_tenant};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::calls::CLIENT_INITIATOR;
use crate::{ActionError, AutomationRegistry, CausationJournal, CausedBy, call};

/// The journal note for a story whose first event may repeat work done in lost history.
#[derive(Serialize, Deserialize)]
struct PossibleDuplicateWorkNote {
    pending_since: Timestamp,
}

impl AutomationRegistry {
    /// The earliest time at which a call may have been made in a lost history; `None` if that is ruled out.
    ///
    /// `path` ends with the call's direct cause. `pending_since` is the time of an agent's message or timer.
    ///
    /// # Errors
    /// The store failed.
    pub async fn possibly_executed_since(
        &self,
        tenant_id: TenantId,
        path: &[StoredEvent],
        pending_since: Option<Timestamp>,
    ) -> Result<Option<Timestamp>, StoreError> {
        let Some(unaccounted_until) = self.unaccounted_until() else { return Ok(None) };
        // A client decides for itself whether to continue a story, so ignore the causes before the last
        // client call: they cannot repeat this call by themselves.
        let causes = &path[path.iter().rposition(is_by_client).unwrap_or(0)..];
        let mut times: Vec<Timestamp> = causes.iter().map(first_seen_at).chain(pending_since).collect();
        if let Some(first) = causes.first()
            && let Some(note) = self
                .journal()
                .get(tenant_id, CausationJournal::pointer_id(&note_key(first.envelope.event_id)))
                .await?
        {
            times.push(CausationJournal::payload::<PossibleDuplicateWorkNote>(&note)?.pending_since);
        }
        Ok(times.into_iter().min().filter(|earliest| *earliest < unaccounted_until))
    }

    /// Propagates the doubt about an agent's message or timer to the story that its action is about to begin.
    /// Otherwise the event log would show only a new event.
    ///
    /// # Errors
    /// See [`CausationJournal::append_note`].
    pub async fn inherit_doubt(
        &self,
        tenant_id: TenantId,
        key: EventId,
        pending_since: Timestamp,
    ) -> Result<(), ActionError> {
        if self.unaccounted_until().is_some_and(|until| pending_since < until) {
            // The first events of a native action, a named call and a contract call.
            for first in [key, call::request_id(key.uuid()), CausationJournal::transaction_id(key, 0)] {
                self.journal()
                    .append_note(
                        tenant_id,
                        note_key(first),
                        json!(PossibleDuplicateWorkNote { pending_since }),
                    )
                    .await?;
            }
        }
        Ok(())
    }

    /// Whether an event is older than the latest restore, so that the lost history may have acted on it.
    ///
    /// # Errors
    /// The store failed.
    pub async fn precedes_restore(&self, stream: StreamId, event_id: EventId) -> Result<bool, StoreError> {
        let store = &self.journal().line().store;
        let Some(restored_at) = store.engine().continuity().restored_at() else { return Ok(false) };
        let event = store.event(stream, event_id).await?;
        Ok(event.is_none_or(|event| first_seen_at(&event) < restored_at))
    }

    fn unaccounted_until(&self) -> Option<Timestamp> {
        self.journal().line().store.engine().continuity().unaccounted_until()
    }
}

fn note_key(first: EventId) -> String {
    format!("doubt/{first}")
}

fn is_by_client(event: &StoredEvent) -> bool {
    CausedBy::of(&event.envelope).and_then(|cause| cause.via).is_some_and(|via| via.kind == CLIENT_INITIATOR)
}

/// Returns when an event was first seen. A chain's events are indexed again after a restore, so their
/// receipts do not show their age.
fn first_seen_at(event: &StoredEvent) -> Timestamp {
    let sequenced_at = event.receipt.sequenced_at;
    match event.envelope.created_at_timestamp() {
        Ok(created_at) if event.envelope.stream.tenant_id == public_tenant() => created_at.min(sequenced_at),
        _ => sequenced_at,
    }
}
