//! Cancels a story again after a restore has removed its cancellation.

use bowline_causation::{CausationJournal, CausedBy, NewJournalEvent, names};
use bowline_runtime::async_trait;
use bowline_store::continuity::{CarryOverTable, ContinuityEntry, LastingChange};
use bowline_store::{StoreError, lasting_changes};
use bowline_subsystem::CarryOverHandler;
use bowline_types::{EventId, StreamId};
use serde_json::json;

/// The value is the stream and the ID of the story's first event.
pub(crate) const CANCELLATIONS: CarryOverTable = lasting_changes!("story_cancellation");

#[derive(Debug)]
pub(crate) struct CancellationCarryOver(pub(crate) CausationJournal);

#[async_trait]
impl CarryOverHandler for CancellationCarryOver {
    fn tables(&self) -> &'static [CarryOverTable] {
        &[CANCELLATIONS]
    }

    async fn apply(&self, _: &str, entry: &ContinuityEntry) -> Result<(), StoreError> {
        let journal = &self.0;
        let store = &journal.line().store;
        let engine = store.engine();
        let Some(change) = LastingChange::if_lost(&engine, CANCELLATIONS, entry).await? else {
            return Ok(());
        };
        let (stream, event_id): (StreamId, EventId) = change.value()?;
        if let Some(first) = store.event(stream, event_id).await? {
            let event = NewJournalEvent::entry(
                (change.tenant_id, CausationJournal::cancellation_id(&first)),
                names::STORY_CANCELLED,
                &CausedBy::event(&first),
                json!({ "story_id": event_id, "reason": "it was cancelled before the restore", "by": "a restore" }),
            );
            journal.mark_cancellation(change.tenant_id).await?;
            journal.append(event).await.map_err(|error| StoreError::Unavailable(error.to_string()))?;
        }
        change.save(&engine, CANCELLATIONS).await
    }
}
