//! Marks imported events as history, whose actions have already run elsewhere.
//!
//! An import is announced before its first event. It covers the events that its stream receives afterwards and that were
//! created no later than its newest one, so live traffic continues and an interrupted import needs no cleanup.

use bowline_store::{StoreError, StoredEvent};
use bowline_types::{EventId, StreamId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{ActionError, CausationJournal, NewJournalEvent, names};

const ENTITY_TYPE: &str = names::IMPORT;
const PAGE_EVENTS: usize = 500;

/// Whether an event is another product's history, or a record of its import. No trigger may match it.
pub fn is_imported_history(event: &StoredEvent) -> bool {
    event.receipt.sequencer_id == names::IMPORT_SEQUENCER
        || event.envelope.stream.store_id == names::IMPORTS_STORE
}

/// The name of the shared record with the last block of an EVM chain that is history, and so matches no trigger.
pub fn chain_history_record(stream: StreamId) -> String {
    format!("chain_history/{stream}")
}

#[derive(Serialize, Deserialize)]
struct ImportAnnouncement {
    after_sequence: u64,
    created_until: Timestamp,
}

impl CausationJournal {
    /// Announces an import whose newest event was created at `created_until`.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub async fn announce_import(
        &self,
        stream: StreamId,
        created_until: Timestamp,
    ) -> Result<(), ActionError> {
        self.mark_import(stream).await?;
        let after_sequence = self.line().store.head(stream).await?.map_or(0, |head| head.head);
        let created_until = created_until.min(self.line().clock.now());
        let note = NewJournalEvent {
            stream: Self::stream(stream.tenant_id),
            signer: names::JOURNAL_SIGNER,
            event_id: Self::pointer_id(&format!("import/{stream}/{created_until}")),
            event_type: names::POINTER.to_owned(),
            entity: (ENTITY_TYPE.to_owned(), stream.store_id.to_string()),
            base_version: None,
            payload: json!(ImportAnnouncement { after_sequence, created_until }),
        };
        self.record(note).await.map(drop)
    }

    /// Whether an announced import covers an event.
    pub(crate) async fn is_imported(&self, stream: StreamId, event_id: EventId) -> Result<bool, StoreError> {
        let store = &self.line().store;
        let mut query = Self::entity_query(
            Self::stream(stream.tenant_id),
            ENTITY_TYPE,
            stream.store_id.to_string(),
            PAGE_EVENTS,
        );
        loop {
            let page = store.read(query.clone()).await?;
            if !page.events.is_empty()
                && let Some(event) = store.event(stream, event_id).await?
                && let Ok(created_at) = event.envelope.created_at.parse::<Timestamp>()
            {
                for note in &page.events {
                    let ImportAnnouncement { after_sequence, created_until } = Self::payload(note)?;
                    if event.receipt.sequence_number > after_sequence && created_at <= created_until {
                        return Ok(true);
                    }
                }
            }
            let Some(next) = page.next else { return Ok(false) };
            query.from = next;
        }
    }
}
